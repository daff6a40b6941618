//! What was done and seen, as `scripts/chaos` shows it.

use std::collections::BTreeMap;

/// Counts of one run, by name.
pub struct Figures {
    of: &'static str,
    counts: BTreeMap<&'static str, u64>,
}

impl Figures {
    /// Of a run with this title.
    pub fn of(title: &'static str) -> Self {
        Self { of: title, counts: BTreeMap::new() }
    }

    /// One more.
    pub fn count(&mut self, name: &'static str) {
        self.add(name, 1);
    }

    /// So many more.
    pub fn add(&mut self, name: &'static str, more: u64) {
        *self.counts.entry(name).or_default() += more;
    }

    /// The highest of what it was and this.
    pub fn highest(&mut self, name: &'static str, value: u64) {
        let highest = self.counts.entry(name).or_default();
        *highest = value.max(*highest);
    }

    /// How many there are.
    pub fn get(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or_default()
    }

    /// A line for each, which `scripts/chaos` makes its table of.
    pub fn print(&self) {
        for (name, count) in &self.counts {
            println!("figure|{}|{name}|{count}", self.of);
        }
    }
}
