//! What a run has measured: one row for each question, with its goal.

use std::time::Duration;

use serde::Serialize;

/// One line of the table.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// What was measured.
    pub(crate) name: String,
    /// How long each vote took, in ms, shortest first; empty where single votes were not timed.
    pub(crate) votes: Vec<f64>,
    /// What a vote takes at least on this machine in this run, in ms, at the median.
    pub(crate) floor: Option<f64>,
    /// What is judged.
    pub(crate) figures: Vec<Figure>,
}

/// One number and what it should be.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Figure {
    /// As `p50 / floor`.
    pub(crate) what: String,
    pub(crate) value: f64,
    /// As `ms`; empty for a ratio or a count.
    pub(crate) unit: &'static str,
    pub(crate) goal: Goal,
}

/// What a figure should be.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    AtMost(f64),
    AtLeast(f64),
    /// Said for its own sake.
    Told,
}

/// Something that happened while one vote was signed.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Moment {
    /// As `validator`, `member 1 (leader)`.
    pub(crate) place: String,
    /// As `share computed`.
    pub(crate) step: String,
    /// Since the validator began to ask, in µs.
    pub(crate) at: f64,
}

/// Where the time of one vote went.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Waterfall {
    /// What signed it, as `2-of-3`.
    pub(crate) name: String,
    /// The vote at the median, in order.
    pub(crate) moments: Vec<Moment>,
}

/// Everything that one run has brought.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    /// The machine, as `2 × Intel Xeon, Linux 6.1, ext4`.
    pub(crate) machine: String,
    /// As `2026-12-17`.
    pub(crate) date: String,
    pub(crate) rows: Vec<Row>,
    pub(crate) waterfalls: Vec<Waterfall>,
}

impl Row {
    /// A row of single votes.
    pub(crate) fn of_votes(name: impl Into<String>, took: &[Duration]) -> Self {
        let mut votes: Vec<f64> = took.iter().copied().map(milliseconds).collect();
        votes.sort_by(f64::total_cmp);
        Self { name: name.into(), votes, floor: None, figures: Vec::new() }
    }

    /// A row that only has figures.
    pub(crate) fn of_figures(name: impl Into<String>) -> Self {
        Self::of_votes(name, &[])
    }

    pub(crate) fn floor(mut self, floor: f64) -> Self {
        self.floor = Some(floor);
        self
    }

    pub(crate) fn figure(
        mut self,
        what: impl Into<String>,
        value: f64,
        unit: &'static str,
        goal: Goal,
    ) -> Self {
        self.figures.push(Figure { what: what.into(), value, unit, goal });
        self
    }

    /// The vote that so many percent did not take longer than, in ms; `None` without votes.
    pub(crate) fn percentile(&self, percent: usize) -> Option<f64> {
        let last = self.votes.len().checked_sub(1)?;
        self.votes.get(last * percent / 100).copied()
    }
}

impl Figure {
    /// Whether it is as good as wanted; `None` if nothing was.
    pub(crate) fn is_met(&self) -> Option<bool> {
        match self.goal {
            Goal::AtMost(most) => Some(self.value <= most),
            Goal::AtLeast(least) => Some(self.value >= least),
            Goal::Told => None,
        }
    }
}

pub(crate) fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// That which so many percent do not exceed, in ms.
pub(crate) fn percentile(durations: &[Duration], percent: usize) -> f64 {
    Row::of_votes("", durations).percentile(percent).expect("something was measured")
}
