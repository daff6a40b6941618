//! Removes a chain by commenting out its tables, and finds the chains that were removed that way.

use std::ops::Range;

use cosigner_core::types::ChainId;
use toml_edit::{InlineTable, Item, RawString, Table};
use zeroize::Zeroizing;

use super::document::{Document, Edits, Entry};

/// Comments out the chain's `[[chain]]` and `[[validator]]` tables, so that they can be restored.
/// Returns `None` if the text is not TOML, or if [`commented_out_chains`] would miss the chain.
pub fn without_chain(text: &str, chain: &ChainId) -> Option<Zeroizing<String>> {
    let document = Document::parse(text)?;
    let own = document.chain(chain);

    let mut edits = document.edits();
    for entry in own.into_iter().chain(document.entries("validator", "chain_id", chain)) {
        match entry {
            Entry::WithHeader(table) => comment_out_table(&document, table, &mut edits)?,
            Entry::Inline(table) => comment_out_element(&document, table, &mut edits)?,
        }
    }

    edits.apply().filter(|next| own.is_none() || commented_out_chains(next).contains(chain))
}

/// Comments out a table and its sub-tables, such as `[chain.key]`, wherever they are.
fn comment_out_table(document: &Document<'_>, table: &Table, edits: &mut Edits<'_>) -> Option<()> {
    if !table.is_dotted() && !table.is_implicit() {
        let header = table.span()?;
        let values = table.get_values().into_iter().filter_map(|(_, value)| value.span());
        let end = values.map(|value| value.end).max().unwrap_or(header.end);
        comment_out_lines(document, document.line_start(header.start)..end, edits)?;
    }

    let mut sub_tables = table.iter().filter_map(|(_, item)| item.as_table());
    sub_tables.try_for_each(|sub_table| comment_out_table(document, sub_table, edits))
}

/// Comments out an element of an inline array with its comma, on lines of its own.
fn comment_out_element(
    document: &Document<'_>,
    table: &InlineTable,
    edits: &mut Edits<'_>,
) -> Option<()> {
    let text = document.text();
    let Range { start, mut end } = table.span()?;
    let after_spacing = table.decor().suffix().and_then(RawString::span).map_or(end, |gap| gap.end);
    if text.get(after_spacing..)?.starts_with(',') {
        end = after_spacing + ",".len();
    }

    if !text.get(document.line_start(start)..start)?.trim().is_empty() {
        edits.insert(start, &["\n"]);
    }
    comment_out_lines(document, start..end, edits)?;
    if has_toml(text.get(end..document.line_end(end))?) {
        edits.insert(end, &["\n"]);
    }
    Some(())
}

fn comment_out_lines(
    document: &Document<'_>,
    range: Range<usize>,
    edits: &mut Edits<'_>,
) -> Option<()> {
    let mut start = range.start;
    for line in document.text().get(range)?.split_inclusive('\n') {
        if has_toml(line) {
            edits.insert(start, &["# "]);
        }
        start += line.len();
    }
    Some(())
}

/// Whether a line is neither blank nor a comment.
fn has_toml(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim_start().starts_with('#')
}

/// The chains whose table is commented out, as [`without_chain`] leaves it.
pub fn commented_out_chains(text: &str) -> Vec<ChainId> {
    let mut chains = Vec::new();
    let mut is_in_chain = false;

    for line in text.trim_start_matches('\u{feff}').lines() {
        if has_toml(line) {
            is_in_chain = false;
            continue;
        }

        let comment = line.trim_start_matches(['#', ' ', '\t']);
        if comment.starts_with('{') || is_chain_header(comment) {
            is_in_chain = true;
        } else if comment.starts_with("[[") {
            is_in_chain = false;
        }

        if is_in_chain {
            let inline_settings = comment.split(['{', ',', '}']);
            chains.extend([comment].into_iter().chain(inline_settings).find_map(id_in));
        }
    }

    chains
}

fn is_chain_header(line: &str) -> bool {
    let name = line.strip_prefix("[[").and_then(|rest| rest.split_once("]]"));
    name.is_some_and(|(name, _)| name.trim().trim_matches(['"', '\'']) == "chain")
}

/// The value of an `id = "…"` setting.
fn id_in(setting: &str) -> Option<ChainId> {
    // A parser error would keep a copy of any other setting, which may contain a PIN.
    if !setting.trim_start_matches([' ', '\t', '"', '\'']).starts_with("id") {
        return None;
    }

    let document = Document::parse(setting)?;
    ChainId::new(document.root().get("id").and_then(Item::as_str)?).ok()
}
