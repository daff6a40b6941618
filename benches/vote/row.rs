//! The results of a run: one row per measurement, with its goals.

use std::time::Duration;

use serde::Serialize;

/// One line of the table.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// What was measured.
    pub(crate) name: String,
    /// The latency of each vote in ms, ascending. Empty if individual votes were not timed.
    pub(crate) votes: Vec<f64>,
    /// The median floor in ms: the least time that a vote can take on this machine in this run.
    pub(crate) floor: Option<f64>,
    /// The values that are compared with goals.
    pub(crate) figures: Vec<Figure>,
}

/// A measured value and its goal.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Figure {
    /// For example, `p50 / floor`.
    pub(crate) what: String,
    pub(crate) value: f64,
    /// For example, `ms`. Empty for a ratio or a count.
    pub(crate) unit: &'static str,
    pub(crate) goal: Goal,
}

/// The target for a figure.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    AtMost(f64),
    AtLeast(f64),
    /// The figure has no target.
    #[serde(rename = "told")]
    Informational,
}

/// One step in signing a vote.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct TimedStep {
    /// For example, `validator` or `member 1 (leader)`.
    pub(crate) place: String,
    /// For example, `share computed`.
    pub(crate) step: String,
    /// The time since the node started its request, in µs.
    pub(crate) at: f64,
}

/// The timeline of one vote.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Waterfall {
    /// The kind of cluster, for example `2-of-3`.
    pub(crate) name: String,
    /// The steps of the median vote, in order.
    pub(crate) moments: Vec<TimedStep>,
}

/// All results of one run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    /// For example, `2 × Intel Xeon, Linux 6.1, ext4`.
    pub(crate) machine: String,
    /// For example, `2026-12-17`.
    pub(crate) date: String,
    pub(crate) rows: Vec<Row>,
    pub(crate) waterfalls: Vec<Waterfall>,
}

impl Row {
    /// A row of individually timed votes.
    pub(crate) fn from_votes(name: impl Into<String>, took: &[Duration]) -> Self {
        let mut votes: Vec<f64> = took.iter().copied().map(milliseconds).collect();
        votes.sort_by(f64::total_cmp);
        Self { name: name.into(), votes, floor: None, figures: Vec::new() }
    }

    /// A row that only has figures.
    pub(crate) fn without_votes(name: impl Into<String>) -> Self {
        Self::from_votes(name, &[])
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

    /// The latency at this percentile in ms, or `None` if the row has no votes.
    pub(crate) fn percentile(&self, percent: usize) -> Option<f64> {
        let last = self.votes.len().checked_sub(1)?;
        self.votes.get(last * percent / 100).copied()
    }
}

impl Figure {
    /// Whether the goal is met, or `None` if there is no goal.
    pub(crate) fn is_met(&self) -> Option<bool> {
        match self.goal {
            Goal::AtMost(max) => Some(self.value <= max),
            Goal::AtLeast(min) => Some(self.value >= min),
            Goal::Informational => None,
        }
    }
}

pub(crate) fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// The duration at this percentile, in ms.
pub(crate) fn percentile(durations: &[Duration], percent: usize) -> f64 {
    Row::from_votes("", durations).percentile(percent).expect("something was measured")
}
