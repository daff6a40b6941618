//! Checks the models against `conditions.toml`, which lists their conditions. The guards in
//! `tests/guards/guards.toml` refer to that list.

use std::collections::BTreeSet;
use std::fmt::Debug;

const LIST: &str = include_str!("../conditions.toml");

/// Whether the section `section` lists exactly these conditions. Prints any difference.
pub fn is_complete(section: &str, conditions: impl IntoIterator<Item = impl Debug>) -> bool {
    let heading = format!("[{section}]");
    let lines = LIST.lines().skip_while(|line| *line != heading).skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    let listed: BTreeSet<&str> = lines.filter_map(|line| Some(line.split_once(" = ")?.0)).collect();

    let conditions: Vec<String> =
        conditions.into_iter().map(|condition| format!("{condition:?}")).collect();
    let conditions: BTreeSet<&str> = conditions.iter().map(String::as_str).collect();

    let different: Vec<_> = listed.symmetric_difference(&conditions).collect();
    if !different.is_empty() {
        println!("conditions.toml and the model differ in {heading}: {different:?}");
    }
    different.is_empty()
}
