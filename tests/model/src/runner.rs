//! Runs the Stateright models of single procedures, such as a reshare. Each case is searched
//! exhaustively, and printed as one line of a table.
//!
//! Each condition (safety rule) of a model is shown to be necessary by a search that fails without
//! it. Properties are named after their violation, because the name is printed as the result.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::time::Instant;

use stateright::{Checker as _, Expectation, HasDiscoveries, Model};

use crate::search::{Limits, Summary};

/// The entry in the "without" column if no condition is removed.
pub const FULL_PROTOCOL: &str = "-";

/// The expected outcome of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// No property is violated, and every goal (a `sometimes` property) is reached.
    Holds,
    /// The search must find a violation, because a condition has been removed.
    Violated,
    /// The product is known to break this property.
    KnownFault(&'static str),
}

#[derive(Clone, Copy)]
pub struct Case<P> {
    pub name: &'static str,
    pub protocol: P,
}

/// A protocol with a list of cases, and conditions that can be removed.
pub trait Cases:
    Model<
        State: Clone + Debug + Hash + PartialEq + Send + Sync,
        Action: Clone + Debug + Display + PartialEq,
    > + Copy
    + Send
    + Sync
    + 'static
{
    type Condition: Copy + Debug;

    fn cases() -> Vec<Case<Self>>;

    /// Cases in which the product breaks a property, each with that property's name. The search
    /// must keep finding the violation until it is fixed and the case moves to [`Self::cases`].
    fn known_faults() -> Vec<(&'static str, Case<Self>)> {
        Vec::new()
    }

    /// Each condition, with a case that holds only with it.
    fn cases_without_a_condition() -> Vec<(Self::Condition, Case<Self>)>;

    fn without(self, condition: Self::Condition) -> Self;

    fn conditions() -> impl Iterator<Item = Self::Condition> {
        Self::cases_without_a_condition().into_iter().map(|(condition, _)| condition)
    }

    /// Searches every case exhaustively.
    fn check(runner: &Runner) {
        for Case { name, protocol } in Self::cases() {
            runner.run(FULL_PROTOCOL, name, Expected::Holds, |_| protocol);
        }
        for (property, Case { name, protocol }) in Self::known_faults() {
            runner.run("(KNOWN FAULT)", name, Expected::KnownFault(property), |_| protocol);
        }
    }

    /// Searches every case, then one without each condition.
    fn run(runner: &Runner) {
        Self::check(runner);
        for (condition, Case { name, protocol }) in Self::cases_without_a_condition() {
            let without = format!("{condition:?}");
            runner.run(&without, name, Expected::Violated, |_| protocol.without(condition));
        }
    }
}

pub struct Runner<'o> {
    /// Selects the conditions and cases whose names contain this text.
    only: &'o str,
    limits: Limits,
    prints_traces: bool,
    started: Instant,
    summary: Cell<Summary>,
}

impl<'o> Runner<'o> {
    /// Prints the heading.
    pub fn new(only: &'o str, limits: Limits, prints_traces: bool) -> Self {
        println!(
            "{:<30} {:<52} {:>9} {:>5} {:>7}  result",
            "without", "case", "states", "steps", "seconds"
        );
        Self { only, limits, prints_traces, started: Instant::now(), summary: Cell::default() }
    }

    /// Prints how many cases were searched.
    pub fn finish(self) -> Summary {
        let summary = self.summary.get();
        println!("{} cases, {:.0} s", summary.count, self.started.elapsed().as_secs_f64());
        summary
    }

    /// Searches a case, unless the filter excludes it. `model` receives the deadline, if there is
    /// one.
    pub fn run<M>(
        &self,
        without: &str,
        case: &str,
        expected: Expected,
        model: impl FnOnce(Option<Instant>) -> M,
    ) where
        M: Model + Send + Sync + 'static,
        M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
        M::Action: Clone + Debug + Display + PartialEq,
    {
        if !without.contains(self.only) && !case.contains(self.only) {
            return;
        }

        let started = Instant::now();
        let deadline = self.limits.deadline();
        let checker = model(deadline)
            .checker()
            .threads(self.limits.threads)
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_bfs()
            .join();

        // After the deadline a model offers no steps, so a trace cannot be replayed.
        let is_finished = deadline.is_none_or(|deadline| Instant::now() < deadline);
        let mut discoveries = if is_finished { checker.discoveries() } else { HashMap::new() };
        // Stateright reports reached goals and violations alike as discoveries. Remove the goals,
        // so that only violations remain.
        let mut goals = checker.model().properties();
        goals.retain(|property| property.expectation == Expectation::Sometimes);
        let reached = goals.iter().filter_map(|goal| discoveries.remove(goal.name)).count();

        let found = discoveries.into_iter().next();
        let steps = found.as_ref().map_or_else(Vec::new, |(_, path)| path.clone().into_actions());

        let (result, passed) = match (&found, expected) {
            (None, _) if !is_finished => ("NOT EXHAUSTED", false),
            (None, Expected::Holds) if reached < goals.len() => ("GOAL NOT REACHED", false),
            (None, Expected::Holds) => ("holds, exhausted", true),
            (None, Expected::Violated) => ("NO VIOLATION", false),
            (None, Expected::KnownFault(_)) => ("NOT FOUND", false),
            (Some((property, _)), Expected::KnownFault(known)) => (*property, *property == known),
            (Some((property, _)), expected) => (*property, expected == Expected::Violated),
        };

        let states = checker.unique_state_count();
        let seconds = started.elapsed().as_secs_f64();
        let count = steps.len();
        println!("{without:<30} {case:<52} {states:>9} {count:>5} {seconds:>7.1}  {result}");
        if self.prints_traces || !passed {
            let lines = steps.iter().enumerate();
            lines.for_each(|(number, step)| println!("  {:>3}. {step}", number + 1));
        }

        self.summary.set(self.summary.get().and(Summary { passed, count: 1 }));
    }
}
