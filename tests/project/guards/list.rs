//! The list, as it stands in `guards.toml`.

use std::fs;

use serde::Deserialize;

use crate::code::root;

/// What is true in the copy while a guard is taken out.
const OUT: &str = "OUT";

/// One guard.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Guard {
    /// Names it, for `scripts/guards NAME`.
    pub name: String,
    /// The invariant, or what else it protects.
    pub keeps: String,
    /// What it says no to.
    pub what: String,
    /// Where it is.
    pub file: String,
    /// The code that it is.
    old: String,
    /// What is there without it.
    new: Option<String>,
    /// Instead: both in one.
    either: Option<String>,
    /// What else must be changed.
    #[serde(default)]
    also: Vec<Also>,
    /// What fails without it: all of these.
    pub tests: Vec<Test>,
}

/// A change that does no harm by itself.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Also {
    /// The guard's own if it is not said.
    file: Option<String>,
    old: String,
    new: String,
}

/// One change of the copy.
pub struct Edit {
    /// The file.
    pub file: String,
    /// Stands there exactly once.
    pub old: String,
    /// Comes into its place.
    pub new: String,
}

/// A test of the library, `NAME`, or of a file below `tests/processes/`, `FILE/NAME`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "String")]
pub struct Test {
    /// `lib` or the file's name.
    pub file: String,
    /// The function.
    pub name: String,
}

impl Guard {
    /// All that is changed so that it can be taken out while the program runs.
    pub fn edits(&self) -> Vec<Edit> {
        let Self { name, file, old, new, either, also, .. } = self;
        let out = format!("crate::is_out({name:?})");
        let both = match (new, either) {
            (Some(new), None) => {
                let both = format!("if {out} {{ {new} }} else {{ {old} }}");
                let is_statement = old.trim_end().ends_with([';', '}']);
                if is_statement { both } else { format!("({both})") }
            }
            (None, Some(either)) => either.replace(OUT, &out),
            _ => panic!("{name}: one of `new` and `either`"),
        };
        let own = Edit { file: file.clone(), old: old.clone(), new: both };
        let also = also.iter().map(|also| Edit {
            file: also.file.as_ref().unwrap_or(file).clone(),
            old: also.old.clone(),
            new: also.new.clone(),
        });
        std::iter::once(own).chain(also).collect()
    }
}

impl From<String> for Test {
    fn from(text: String) -> Self {
        let (file, name) = text.split_once('/').unwrap_or(("lib", &text));
        Self { file: file.to_owned(), name: name.to_owned() }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    guard: Vec<Guard>,
}

/// All of them, in the order of the list.
pub fn guards() -> Vec<Guard> {
    let text = fs::read_to_string(root().join("tests/guards/guards.toml")).unwrap();
    toml::from_str::<File>(&text).unwrap_or_else(|error| panic!("{error}")).guard
}
