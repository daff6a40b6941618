//! Ties the model checker (`tests/model`) to the code through `tests/model/conditions.toml`. A
//! *condition* is a safety rule that a model depends on. A *guard* is a safety check in the
//! product's code, listed in `tests/guards/guards.toml`.
//!
//! Each condition must have a guard, or a reason why it has none. Each guard of the invariants I1
//! (no double sign) and I8 (no signing from a stale disk) must be modelled, or have a reason why it
//! is not. The model checker itself checks that the file lists all its conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde::Deserialize;

use crate::code::root;
use crate::guards::list::guards;

/// The conditions of each model, by name.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Conditions {
    /// Signing, restarts and state recovery.
    fence: BTreeMap<String, Enforcement>,
    /// Reshares and membership changes.
    handover: BTreeMap<String, Enforcement>,
    /// Handing the key over to another signer.
    another_signer: BTreeMap<String, Enforcement>,
    /// Operators' approval of a membership change.
    approval: BTreeMap<String, Enforcement>,
    /// Activating a key after its old signer has stopped.
    begin: BTreeMap<String, Enforcement>,
    /// Removing a chain from the settings.
    removal: BTreeMap<String, Enforcement>,
    /// Setting and lifting a handover or a maximum height.
    epochs: BTreeMap<String, Enforcement>,
    /// Detecting votes that another signer made with our key.
    chain_check: BTreeMap<String, Enforcement>,
    /// Keeping a vote that too few cosigners have answered for.
    unexplained: BTreeMap<String, Enforcement>,
    /// Suspending and resuming a key.
    suspension: BTreeMap<String, Enforcement>,
    /// Resuming after a planned stop.
    planned_stop: BTreeMap<String, Enforcement>,
    /// Repeating `begin` or `resume` after a later stop.
    repeat: BTreeMap<String, Enforcement>,
    /// Adding a new chain ID for a key.
    rename: BTreeMap<String, Enforcement>,
    outside: Vec<UnmodelledGuards>,
}

/// The guards that enforce a condition in the code, or the reason why there is none.
#[derive(Deserialize)]
#[serde(untagged)]
enum Enforcement {
    Guards(Vec<String>),
    Exempt(String),
}

/// Guards that enforce no condition of the model.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UnmodelledGuards {
    why: String,
    guards: Vec<String>,
}

#[test]
fn the_model_and_the_code_have_the_same_conditions() {
    let text = fs::read_to_string(root().join("tests/model/conditions.toml")).unwrap();
    let list: Conditions = toml::from_str(&text).unwrap_or_else(|error| panic!("{error}"));
    let guards = guards();
    let guard_names: BTreeSet<&str> = guards.iter().map(|guard| guard.name.as_str()).collect();

    let mut in_model = BTreeSet::new();
    let models = [
        &list.fence,
        &list.handover,
        &list.another_signer,
        &list.approval,
        &list.begin,
        &list.removal,
        &list.epochs,
        &list.chain_check,
        &list.unexplained,
        &list.suspension,
        &list.planned_stop,
        &list.repeat,
        &list.rename,
    ];
    for (condition, enforcement) in models.into_iter().flatten() {
        match enforcement {
            Enforcement::Guards(guards) => {
                assert!(!guards.is_empty(), "{condition}: no guard, and no reason");
                in_model.extend(guards.iter().map(String::as_str));
            }
            Enforcement::Exempt(reason) => assert!(!reason.is_empty(), "{condition}: no reason"),
        }
    }

    let mut outside = BTreeSet::new();
    for UnmodelledGuards { why: reason, guards } in &list.outside {
        assert!(!reason.is_empty(), "{guards:?}: no reason");
        outside.extend(guards.iter().map(String::as_str));
    }

    let referenced_names: BTreeSet<&str> = in_model.union(&outside).copied().collect();
    let unknown: Vec<_> = referenced_names.difference(&guard_names).collect();
    assert!(
        unknown.is_empty(),
        "conditions.toml names guards that are not in guards.toml: {unknown:?}"
    );
    let both: Vec<_> = in_model.intersection(&outside).collect();
    assert!(both.is_empty(), "guards listed as both modelled and unmodelled: {both:?}");

    let must_be_listed = |invariant: &str| matches!(invariant, "I1" | "I8");
    let missing = guards
        .iter()
        .filter(|guard| must_be_listed(&guard.keeps) && !referenced_names.contains(&*guard.name));
    let missing: Vec<_> = missing.map(|guard| &guard.name).collect();
    assert!(
        missing.is_empty(),
        "tests/model/conditions.toml lacks {missing:?}; its first lines say how to add a guard"
    );
}
