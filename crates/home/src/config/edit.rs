//! Edits the text of an existing `cosigner.toml`.
//!
//! `toml_edit` finds the position of each table and value, however the operator wrote it, and an
//! edit changes only those bytes. Printing the parsed document instead would change line endings,
//! regroup dotted keys, and leave unwiped copies of a PIN.
//!
//! Nothing here validates settings, so callers parse the result before they write it.

mod commented;
mod document;
#[cfg(test)]
mod tests;

use cosigner_core::types::ChainId;
use toml_edit::Item;
use zeroize::Zeroizing;

use super::ConfigError;
use super::text::{joined, quoted, setting_line};
use document::{Document, Entry};

pub use commented::{commented_out_chains, without_chain};

/// A setting to write.
pub(super) struct Assignment {
    pub(super) name: &'static str,
    /// The value in TOML syntax.
    pub(super) value: String,
    /// Written only if the setting gets a new line of its own.
    pub(super) comment: Option<&'static str>,
}

impl Assignment {
    pub(super) const fn new(name: &'static str, value: String) -> Self {
        Self { name, value, comment: None }
    }
}

/// What to do about a setting that the table already has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfSet {
    Keep,
    Replace,
}

/// Writes settings to a chain's table. New ones follow its `id`. Fails if the text has no such
/// table, unless there is nothing to write.
pub(super) fn with_chain_settings(
    text: &str,
    chain: &ChainId,
    assignments: &[Assignment],
    if_set: IfSet,
) -> Result<Zeroizing<String>, ConfigError> {
    if assignments.is_empty() {
        return Ok(joined(&[text]));
    }

    assign(text, chain, assignments, if_set).ok_or_else(|| {
        ConfigError::Refused(format!("the settings have no valid [[chain]] table for {chain}"))
    })
}

fn assign(
    text: &str,
    chain: &ChainId,
    assignments: &[Assignment],
    if_set: IfSet,
) -> Option<Zeroizing<String>> {
    let document = Document::parse(text)?;
    let entry = document.chain(chain)?;
    let id_end = entry.table().get("id")?.span()?.end;

    let mut edits = document.edits();
    for Assignment { name, value, comment } in assignments {
        match (entry.table().get(name), entry) {
            (Some(_), _) if if_set == IfSet::Keep => {}
            (Some(current), _) => edits.replace(current.as_value()?.span()?, &[value]),
            (None, Entry::Inline(_)) => edits.insert(id_end, &[", ", name, " = ", value]),
            (None, Entry::WithHeader(_)) => {
                let line = setting_line(name, value, *comment);
                edits.insert(document.line_end(id_end), &["\n", line.trim_end()]);
            }
        }
    }
    edits.apply()
}

/// Adds `[[chain]]` and `[[validator]]` tables at the end of the text. Where the text has an inline
/// array instead, such as `validator = []`, they become its last elements.
pub fn with_tables(settings: &str, tables: &str) -> Zeroizing<String> {
    // If either text is invalid, so is the result, and parsing it reports the line.
    add_tables(settings, tables).unwrap_or_else(|| joined(&[settings, "\n\n", tables]))
}

fn add_tables(settings: &str, tables: &str) -> Option<Zeroizing<String>> {
    let document = Document::parse(settings)?;
    let new = Document::parse(tables)?;
    let inline_array = |name: &str| document.root().get(name).and_then(Item::as_array);

    let mut edits = document.edits();
    if new.root().iter().all(|(name, _)| inline_array(name).is_none()) {
        edits.append(&["\n", tables]);
        return edits.apply();
    }

    for (name, item) in new.root() {
        for (index, table) in item.as_array_of_tables()?.iter().enumerate() {
            let Some(array) = inline_array(name) else {
                edits.append(&["\n[[", name, "]]\n", &setting_lines(&new, table.iter())?]);
                continue;
            };

            let end = match array.iter().last() {
                Some(last) => last.span()?.end,
                None => array.span()?.start + "[".len(),
            };
            let separator = if array.is_empty() && index == 0 { "" } else { ", " };
            edits.insert(end, &[separator, &new.inline_table(table)?]);
        }
    }
    edits.apply()
}

/// Returns a `[[chain]]` table for `to` with all settings of `from`, or `None` if the text has no
/// such chain.
pub fn copy_of_chain(text: &str, from: &ChainId, to: &ChainId) -> Option<Zeroizing<String>> {
    let document = Document::parse(text)?;
    let copied = document.chain(from)?.table().iter().filter(|(name, _)| *name != "id");
    let lines = setting_lines(&document, copied)?;
    Some(joined(&["\n[[chain]]\nid = ", &quoted(to), "\n", &lines]))
}

/// Renders settings of `document`, one per line.
fn setting_lines<'d>(
    document: &Document<'_>,
    settings: impl Iterator<Item = (&'d str, &'d Item)>,
) -> Option<Zeroizing<String>> {
    let mut lines = Zeroizing::new(String::new());
    for (name, item) in settings {
        lines = joined(&[&lines, name, " = ", &document.value(item)?, "\n"]);
    }
    Some(lines)
}
