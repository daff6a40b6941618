//! Checks that the model checker (`tests/model`) and the code rely on the same safeguards.
//!
//! A condition is a safeguard in a model, and a guard is one in the code
//! (`tests/guards/guards.toml`). Each condition must be implemented by a guard, and each guard of
//! invariants I1 and I8 must name a condition, unless a reason is listed.
//!
//! The model checker itself checks that `tests/model/conditions.toml` lists all its conditions.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::guards::guards;
use crate::pages::read;

const LIST: &str = "tests/model/conditions.toml";

/// Marks a condition that a guard implements. Any other text is the reason why none does.
const GUARDED: &str = "guarded";

#[derive(Deserialize)]
struct Conditions {
    /// The reasons why a guard may have no condition, by the name that the guard refers to.
    unmodelled: BTreeMap<String, String>,
    /// By model and condition name, either `GUARDED` or the reason why the condition has no guard.
    #[serde(flatten)]
    models: BTreeMap<String, BTreeMap<String, String>>,
}

fn conditions() -> Conditions {
    toml::from_str(&read(LIST)).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn every_condition_has_a_guard_or_a_reason() {
    let mut guarded = BTreeSet::new();
    for (model, conditions) in conditions().models {
        for (condition, text) in conditions {
            assert!(!text.is_empty(), "{model}.{condition}: no reason");
            if text == GUARDED {
                guarded.insert(format!("{model}.{condition}"));
            }
        }
    }

    let kept: BTreeSet<String> = guards().into_iter().flat_map(|guard| guard.model).collect();
    let unguarded: Vec<_> = guarded.difference(&kept).collect();
    assert!(unguarded.is_empty(), "no guard has {unguarded:?} in its `model` field");
    let unknown: Vec<_> = kept.difference(&guarded).collect();
    assert!(unknown.is_empty(), "{LIST} does not list {unknown:?} as {GUARDED:?}");
}

#[test]
fn every_guard_of_i1_and_i8_has_a_condition_or_a_reason() {
    let reasons = conditions().unmodelled;
    for guard in guards() {
        let name = &guard.name;
        if let Some(reason) = &guard.unmodelled {
            assert!(guard.model.is_empty(), "{name} has both `model` and `unmodelled`");
            let is_explained = reasons.get(reason).is_some_and(|text| !text.is_empty());
            assert!(is_explained, "{name}: {LIST} has no reason {reason}");
        } else if matches!(guard.keeps.as_str(), "I1" | "I8") {
            assert!(!guard.model.is_empty(), "{name} needs `model` or `unmodelled`");
        }
    }
}
