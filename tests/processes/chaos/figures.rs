//! The statistics of a chaos run, which `scripts/chaos` displays.

use std::collections::BTreeMap;

/// The named counters of one run.
pub struct Figures {
    title: &'static str,
    counts: BTreeMap<&'static str, u64>,
}

impl Figures {
    /// Creates empty counters for the run with this title.
    pub fn new(title: &'static str) -> Self {
        Self { title, counts: BTreeMap::new() }
    }

    pub fn increment(&mut self, name: &'static str) {
        self.add(name, 1);
    }

    pub fn add(&mut self, name: &'static str, amount: u64) {
        *self.counts.entry(name).or_default() += amount;
    }

    /// Raises a counter to `value` if it is lower.
    pub fn record_max(&mut self, name: &'static str, value: u64) {
        let highest = self.counts.entry(name).or_default();
        *highest = value.max(*highest);
    }

    /// Returns a counter, or 0 if it was never set.
    pub fn get(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or_default()
    }

    /// Prints one line per counter. `scripts/chaos` builds its table from these lines.
    pub fn print(&self) {
        for (name, count) in &self.counts {
            println!("figure|{}|{name}|{count}", self.title);
        }
    }
}
