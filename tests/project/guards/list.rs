//! Parses the list of guards in `guards.toml`.
//!
//! Mutation tests disable each guard in a scratch copy of the project, where the injected function
//! `is_guard_disabled(name)` says whether it is disabled.

use serde::Deserialize;

use crate::pages::read;

/// The placeholder in `either` for the condition that the guard is disabled.
const DISABLED_PLACEHOLDER: &str = "OUT";

/// A condition in the product's code that enforces an invariant.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Guard {
    /// The name for `scripts/guards NAME`.
    pub name: String,
    /// The invariant or other property that the guard protects.
    pub keeps: String,
    /// What the guard rejects.
    pub what: String,
    /// The conditions of the model checker that the guard implements, as `MODEL.Condition`.
    #[serde(default)]
    pub model: Vec<String>,
    /// If `model` is empty, the name of a reason for that in `tests/model/conditions.toml`.
    pub unmodelled: Option<String>,
    /// The file that contains the guard.
    pub file: String,
    /// The guard's code.
    old: String,
    /// The code that replaces `old` when the guard is disabled.
    new: Option<String>,
    /// An alternative to `new`: code for both cases, which branches on `DISABLED_PLACEHOLDER`.
    either: Option<String>,
    /// Further edits that disabling the guard requires.
    #[serde(default)]
    also: Vec<SupportingEdit>,
    /// The tests that must all fail without the guard.
    pub tests: Vec<Test>,
}

/// A supporting edit. It must be harmless while the guard is enabled.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SupportingEdit {
    /// Defaults to the guard's file.
    file: Option<String>,
    old: String,
    new: String,
}

/// One text replacement in the scratch copy.
pub struct Edit {
    pub file: String,
    /// The text to replace, which must occur exactly once.
    pub old: String,
    pub new: String,
}

/// A library test, written `NAME`, or a test below `tests/processes/`, written `FILE/NAME`. The
/// simulation counts as the file `simulation`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "String")]
pub struct Test {
    /// `lib` or the file's name.
    pub file: String,
    /// The name of the test function.
    pub name: String,
}

impl Guard {
    /// The edits that make it possible to disable the guard at run time.
    pub fn edits(&self) -> Vec<Edit> {
        let Self { name, file, old, new, either, also, .. } = self;
        let is_disabled = format!("crate::is_guard_disabled({name:?})");
        let switchable = match (new, either) {
            (Some(new), None) => {
                let switchable = format!("if {is_disabled} {{ {new} }} else {{ {old} }}");
                let is_statement = old.trim_end().ends_with([';', '}']);
                if is_statement { switchable } else { format!("({switchable})") }
            }
            (None, Some(either)) => either.replace(DISABLED_PLACEHOLDER, &is_disabled),
            _ => panic!("{name}: set exactly one of `new` and `either`"),
        };

        let own = Edit { file: file.clone(), old: old.clone(), new: switchable };
        let also = also.iter().map(|also| Edit {
            file: also.file.as_ref().unwrap_or(file).clone(),
            old: also.old.clone(),
            new: also.new.replace(DISABLED_PLACEHOLDER, &is_disabled),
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

/// All guards, in the order of the list.
pub fn guards() -> Vec<Guard> {
    let text = read("tests/guards/guards.toml");
    toml::from_str::<File>(&text).unwrap_or_else(|error| panic!("{error}")).guard
}
