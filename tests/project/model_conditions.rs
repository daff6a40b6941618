//! The model and the code are held to one list, `tests/model/conditions.toml`: what the model cannot do without, a guard
//! keeps in the code, and what a guard keeps, the model has. The model itself checks that all its conditions are there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde::Deserialize;

use crate::code::root;
use crate::guards::list::guards;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Conditions {
    fence: BTreeMap<String, Kept>,
    handover: BTreeMap<String, Kept>,
    another_signer: BTreeMap<String, Kept>,
    approval: BTreeMap<String, Kept>,
    begin: BTreeMap<String, Kept>,
    removal: BTreeMap<String, Kept>,
    epochs: BTreeMap<String, Kept>,
    chain_check: BTreeMap<String, Kept>,
    outside: Vec<Outside>,
}

/// What keeps a condition in the code.
#[derive(Deserialize)]
#[serde(untagged)]
enum Kept {
    By(Vec<String>),
    ByNoGuard(String),
}

/// Guards that keep no condition of the model.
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
    for (condition, kept) in parts.into_iter().flatten() {
        match kept {
            Kept::By(guards) => {
                assert!(!guards.is_empty(), "{condition}: no guard, and no reason");
                in_model.extend(guards.iter().map(String::as_str));
            }
            Kept::ByNoGuard(why) => assert!(!why.is_empty(), "{condition}: no reason"),
        }
    }
    let mut outside = BTreeSet::new();
    for Outside { why, guards } in &list.outside {
        assert!(!why.is_empty(), "{guards:?}: no reason");
        outside.extend(guards.iter().map(String::as_str));
    }

    let named: BTreeSet<&str> = in_model.union(&outside).copied().collect();
    let gone: Vec<_> = named.difference(&known).collect();
    assert!(gone.is_empty(), "conditions.toml names guards that are not in guards.toml: {gone:?}");
    let both: Vec<_> = in_model.intersection(&outside).collect();
    assert!(both.is_empty(), "in the model and outside of it: {both:?}");
    let is_kept = |keeps: &str| matches!(keeps, "I1" | "I8");
    let missing =
        guards.iter().filter(|guard| is_kept(&guard.keeps) && !named.contains(&*guard.name));
    let missing: Vec<_> = missing.map(|guard| &guard.name).collect();
    assert!(
        missing.is_empty(),
        "tests/model/conditions.toml lacks {missing:?}; its first lines say how to add a guard"
    );
}
