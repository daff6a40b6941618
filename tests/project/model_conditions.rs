//! Ties the model to the code through `tests/model/conditions.toml`.
//!
//! Each condition that the model needs must have a guard in the code, or a reason why it has none.
//! Each guard of I1 and I8 must be in the model, or have a reason why it is not. The model itself
//! checks that the file lists all its conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde::Deserialize;

use crate::code::root;
use crate::guards::list::guards;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Conditions {
    fence: BTreeMap<String, Enforcement>,
    handover: BTreeMap<String, Enforcement>,
    another_signer: BTreeMap<String, Enforcement>,
    approval: BTreeMap<String, Enforcement>,
    begin: BTreeMap<String, Enforcement>,
    removal: BTreeMap<String, Enforcement>,
    epochs: BTreeMap<String, Enforcement>,
    chain_check: BTreeMap<String, Enforcement>,
    outside: Vec<Outside>,
}

/// The guards that enforce a condition in the code, or the reason why there is none.
#[derive(Deserialize)]
#[serde(untagged)]
enum Enforcement {
    By(Vec<String>),
    ByNoGuard(String),
}

/// Guards that enforce no condition of the model.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Outside {
    why: String,
    guards: Vec<String>,
}

#[test]
fn the_model_and_the_code_have_the_same_conditions() {
    let text = fs::read_to_string(root().join("tests/model/conditions.toml")).unwrap();
    let list: Conditions = toml::from_str(&text).unwrap_or_else(|error| panic!("{error}"));
    let guards = guards();
    let known: BTreeSet<&str> = guards.iter().map(|guard| guard.name.as_str()).collect();

    let mut in_model = BTreeSet::new();
    let parts = [
        &list.fence,
        &list.handover,
        &list.another_signer,
        &list.approval,
        &list.begin,
        &list.removal,
        &list.epochs,
        &list.chain_check,
    ];
    for (condition, enforcement) in parts.into_iter().flatten() {
        match enforcement {
            Enforcement::By(guards) => {
                assert!(!guards.is_empty(), "{condition}: no guard, and no reason");
                in_model.extend(guards.iter().map(String::as_str));
            }
            Enforcement::ByNoGuard(reason) => assert!(!reason.is_empty(), "{condition}: no reason"),
        }
    }

    let mut outside = BTreeSet::new();
    for Outside { why: reason, guards } in &list.outside {
        assert!(!reason.is_empty(), "{guards:?}: no reason");
        outside.extend(guards.iter().map(String::as_str));
    }

    let named: BTreeSet<&str> = in_model.union(&outside).copied().collect();
    let unknown: Vec<_> = named.difference(&known).collect();
    assert!(
        unknown.is_empty(),
        "conditions.toml names guards that are not in guards.toml: {unknown:?}"
    );
    let both: Vec<_> = in_model.intersection(&outside).collect();
    assert!(both.is_empty(), "in the model and outside of it: {both:?}");

    let must_be_listed = |keeps: &str| matches!(keeps, "I1" | "I8");
    let missing =
        guards.iter().filter(|guard| must_be_listed(&guard.keeps) && !named.contains(&*guard.name));
    let missing: Vec<_> = missing.map(|guard| &guard.name).collect();
    assert!(
        missing.is_empty(),
        "tests/model/conditions.toml lacks {missing:?}; its first lines say how to add a guard"
    );
}
