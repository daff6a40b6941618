//! One search, breadth first: what is found is found by the fewest steps.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stateright::{Checker as _, HasDiscoveries, Model as _};

use crate::guards::Expected;
use crate::mutation::Mutation;
use crate::properties::{NOT_STUCK, ONE_SIGNATURE, SIGNED};
use crate::protocol::Protocol;
use crate::state::{Names, Slot};
use crate::steps::Step;

pub struct Limits {
    /// For each search. Without it, a search runs to its end.
    pub seconds: Option<u64>,
    pub threads: usize,
}

impl Limits {
    /// When a search that starts now has to give up.
    pub fn deadline(&self) -> Option<Instant> {
        self.seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds))
    }
}

/// What has come out of several searches.
#[derive(Clone, Copy)]
pub struct Searched {
    pub is_right: bool,
    pub count: usize,
}

impl Default for Searched {
    fn default() -> Self {
        Self { is_right: true, count: 0 }
    }
}

impl Searched {
    pub const fn and(self, other: Self) -> Self {
        Self { is_right: self.is_right && other.is_right, count: self.count + other.count }
    }
}

pub struct Seen {
    pub states: usize,
    pub depth: usize,
    pub seconds: f64,
    /// Every state that can be reached was.
    pub finished: bool,
    pub has_signed: bool,
    pub found: Option<Found>,
}

/// What must not be, and how it came about.
pub struct Found {
    pub property: &'static str,
    /// What the members were called when each step was taken.
    pub steps: Vec<(Names, Step)>,
    copy: Slot,
}

/// Searches until something is found that must not be; without a condition, until that is found which follows.
pub fn search(protocol: Protocol, without: Option<(Mutation, Expected)>, limits: &Limits) -> Seen {
    let began = Instant::now();
    let until = limits.deadline();
    let mutation = without.map(|(mutation, _)| mutation);
    let sought = without
        .map(|(_, expected)| if expected == Expected::Stuck { NOT_STUCK } else { ONE_SIGNATURE });
    let protocol = Protocol { mutation, until, sought, ..protocol };
    let copy = protocol.copy();
    let searched = Arc::clone(&protocol.searched);
    let checker = protocol
        .checker()
        .threads(limits.threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let finished = until.is_none_or(|until| Instant::now() < until);
    searched.store(true, Ordering::Relaxed);
    let mut discoveries = checker.discoveries();
    let has_signed = discoveries.remove(SIGNED).is_some();
    let found = discoveries.into_iter().next().map(|(property, path)| {
        let steps = path.into_vec().into_iter();
        let steps = steps.filter_map(|(state, step)| Some((state.names, step?))).collect();
        Found { property, steps, copy }
    });
    Seen {
        states: checker.unique_state_count(),
        depth: checker.max_depth(),
        seconds: began.elapsed().as_secs_f64(),
        finished,
        has_signed,
        found,
    }
}

impl Seen {
    pub fn tell(&self) {
        let Some(found) = &self.found else { return };
        println!("  not so: {}", found.property);
        for (number, (names, step)) in found.steps.iter().enumerate() {
            println!("  {:>3}. {}", number + 1, step.tell(names, found.copy));
        }
    }
}
