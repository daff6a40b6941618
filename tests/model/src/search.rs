//! Runs one search of the main model. It is breadth first, so it finds the shortest trace.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use stateright::{Checker as _, HasDiscoveries, Model as _};

use crate::mutation::Mutation;
use crate::mutation_cases::Expected;
use crate::properties::{NOT_STUCK, ONE_SIGNATURE, SIGNED};
use crate::protocol::Protocol;
use crate::state::{OriginalIds, Slot};
use crate::steps::Step;

pub struct Limits {
    /// The time limit for each search. Without one, a search runs to completion.
    pub seconds: Option<u64>,
    pub threads: usize,
}

impl Limits {
    /// The deadline for a search that starts now.
    pub fn deadline(&self) -> Option<Instant> {
        self.seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds))
    }
}

/// The combined result of several searches.
#[derive(Clone, Copy)]
pub struct Summary {
    pub passed: bool,
    pub count: usize,
}

impl Default for Summary {
    fn default() -> Self {
        Self { passed: true, count: 0 }
    }
}

impl Summary {
    pub const fn and(self, other: Self) -> Self {
        Self { passed: self.passed && other.passed, count: self.count + other.count }
    }
}

pub struct Outcome {
    pub states: usize,
    pub depth: usize,
    pub seconds: f64,
    /// The search ended before its deadline.
    pub finished: bool,
    /// Some state had a complete signature. A search in which nothing is signed proves nothing.
    pub has_signed: bool,
    pub found: Option<Counterexample>,
}

/// A violated property, and the trace that leads to it.
pub struct Counterexample {
    pub property: &'static str,
    /// Each step, with the members' original IDs at that point.
    pub steps: Vec<(OriginalIds, Step)>,
    /// The index that stands for a cloned cosigner in `steps`.
    clone_slot: Slot,
}

/// Searches until a property is violated, all states are visited, or the deadline passes. If
/// `without` removes a safety rule, only the property that is then expected to fail is checked.
pub fn search(
    protocol: Protocol,
    without: Option<(Mutation, Expected)>,
    limits: &Limits,
) -> Outcome {
    let started = Instant::now();
    let deadline = limits.deadline();
    let mutation = without.map(|(mutation, _)| mutation);
    let only_property = without
        .map(|(_, expected)| if expected == Expected::Stuck { NOT_STUCK } else { ONE_SIGNATURE });
    let protocol = Protocol { mutation, deadline, only_property, ..protocol };

    let clone_slot = protocol.clone_slot();
    let search_ended = Arc::clone(&protocol.search_ended);
    let checker = protocol
        .checker()
        .threads(limits.threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let finished = deadline.is_none_or(|deadline| Instant::now() < deadline);
    search_ended.store(true, Ordering::Relaxed);

    let mut discoveries = checker.discoveries();
    let has_signed = discoveries.remove(SIGNED).is_some();
    let found = discoveries.into_iter().next().map(|(property, path)| {
        let steps = path.into_vec().into_iter();
        let steps = steps.filter_map(|(state, step)| Some((state.original_ids, step?))).collect();
        Counterexample { property, steps, clone_slot }
    });

    Outcome {
        states: checker.unique_state_count(),
        depth: checker.max_depth(),
        seconds: started.elapsed().as_secs_f64(),
        finished,
        has_signed,
        found,
    }
}

impl Outcome {
    pub fn print_trace(&self) {
        let Some(found) = &self.found else { return };
        println!("  violated: {}", found.property);
        for (number, (original_ids, step)) in found.steps.iter().enumerate() {
            println!("  {:>3}. {}", number + 1, step.describe(original_ids, found.clone_slot));
        }
    }
}
