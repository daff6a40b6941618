//! Collects the results of a run, and prints each one as soon as it is measured.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use crate::row::{Figure, Goal, Row, Waterfall};

/// A smaller sample would be meaningless.
const MIN_HEIGHTS: i64 = 10;

/// One run of the benchmark.
pub(crate) struct Run {
    /// The size of a sample.
    pub(crate) heights: i64,
    pub(crate) rows: Vec<Row>,
    pub(crate) waterfalls: Vec<Waterfall>,
}

impl Run {
    pub(crate) fn new(heights: i64) -> Self {
        Self { heights, rows: Vec::new(), waterfalls: Vec::new() }
    }

    /// The sample size for a measurement whose heights take `slowdown` times as long as usual.
    pub(crate) fn scaled_heights(&self, slowdown: i64) -> i64 {
        (self.heights / slowdown).max(MIN_HEIGHTS)
    }

    pub(crate) fn add(&mut self, row: Row) {
        let figures: Vec<String> = row.figures.iter().map(format_figure).collect();
        eprintln!("{}: {}", row.name, figures.join("; "));
        self.rows.push(row);
    }

    /// Measures all cases at the same time. Returns the names of the cases that could not be
    /// measured.
    pub(crate) fn concurrently<Case: ToString + Sync>(
        &mut self,
        cases: &[Case],
        measure: impl Fn(&mut Self, &Case) + Sync,
    ) -> Vec<String> {
        let heights = self.heights;
        let measure_one = |case: &Case| {
            let mut run = Self::new(heights);
            // The rows from before a panic are still useful.
            let outcome = catch_unwind(AssertUnwindSafe(|| measure(&mut run, case)));
            (run.rows, outcome.is_ok())
        };

        thread::scope(|scope| {
            let threads: Vec<_> =
                cases.iter().map(|case| scope.spawn(|| measure_one(case))).collect();
            let mut failed = Vec::new();
            for (case, thread) in cases.iter().zip(threads) {
                let (rows, is_measured) = thread.join().unwrap();
                self.rows.extend(rows);
                if !is_measured {
                    failed.push(case.to_string());
                }
            }
            failed
        })
    }
}

fn format_figure(figure: &Figure) -> String {
    let Figure { what, value, unit, .. } = figure;
    let missed = if figure.is_met() == Some(false) { " (missed)" } else { "" };
    format!("{what} {value:.3} {unit}").trim_end().to_owned() + missed
}

/// A goal derived from other figures, rounded to a hundredth of a millisecond.
pub(crate) fn at_most_ms(limit: f64) -> Goal {
    Goal::AtMost((limit * 100.0).round() / 100.0)
}

/// The highest latency that counts as no slower than `reference`. Both are in ms.
pub(crate) fn with_tolerance(reference: f64) -> f64 {
    1.1 * reference + 2.0
}

/// Reports a measurement that is not possible on this machine.
pub(crate) fn report_skipped(name: &str, reason: &str) {
    eprintln!("LEFT OUT: {name}, because {reason}");
}
