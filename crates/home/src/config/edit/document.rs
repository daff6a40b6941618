//! A TOML text with the position of each table and value, and changes to its bytes.

use std::ops::Range;

use cosigner_core::types::ChainId;
use toml_edit::{InlineTable, Item, Table, TableLike, Value};
use zeroize::{Zeroize as _, Zeroizing};

use crate::config::text::joined;

/// A parsed text. Its strings are wiped on drop, because one of them may be a PIN.
pub(super) struct Document<'t> {
    text: &'t str,
    root: Table,
}

/// An element of an array of tables.
#[derive(Clone, Copy)]
pub(super) enum Entry<'d> {
    /// Written as `[[name]]`.
    WithHeader(&'d Table),
    /// Written as `name = [{ … }]`.
    Inline(&'d InlineTable),
}

/// Changes to ranges of a text. All positions refer to the original text.
pub(super) struct Edits<'t> {
    text: &'t str,
    changes: Vec<(Range<usize>, Zeroizing<String>)>,
    lacks_final_newline: bool,
}

impl<'t> Document<'t> {
    pub(super) fn parse(text: &'t str) -> Option<Self> {
        Some(Self { text, root: toml_edit::Document::parse(text).ok()?.into_table() })
    }

    pub(super) const fn root(&self) -> &Table {
        &self.root
    }

    pub(super) fn chain(&self, chain: &ChainId) -> Option<Entry<'_>> {
        self.entries("chain", "id", chain).pop()
    }

    /// The tables in `array` whose `key` names the chain.
    pub(super) fn entries(&self, array: &str, key: &str, chain: &ChainId) -> Vec<Entry<'_>> {
        let mut entries: Vec<Entry<'_>> = match self.root.get(array) {
            Some(Item::ArrayOfTables(tables)) => tables.iter().map(Entry::WithHeader).collect(),
            Some(Item::Value(Value::Array(values))) => {
                values.iter().filter_map(Value::as_inline_table).map(Entry::Inline).collect()
            }
            _ => Vec::new(),
        };
        entries
            .retain(|entry| entry.table().get(key).and_then(Item::as_str) == Some(chain.as_str()));
        entries
    }

    /// A value as the operator wrote it. A table in any form becomes an inline table.
    pub(super) fn value(&self, item: &Item) -> Option<Zeroizing<String>> {
        match item.as_table_like() {
            Some(table) => self.inline_table(table),
            None => Some(joined(&[self.text.get(item.span()?)?])),
        }
    }

    pub(super) fn inline_table(&self, table: &dyn TableLike) -> Option<Zeroizing<String>> {
        let mut text = joined(&["{"]);
        for (index, (name, item)) in table.iter().enumerate() {
            let separator = if index == 0 { " " } else { ", " };
            text = joined(&[&text, separator, name, " = ", &self.value(item)?]);
        }
        Some(joined(&[&text, " }"]))
    }

    /// The start of the line that contains `offset`, after any byte order mark.
    pub(super) fn line_start(&self, offset: usize) -> usize {
        let before = self.text.get(..offset).unwrap_or_default();
        before.rfind('\n').map_or_else(
            || before.len() - before.trim_start_matches('\u{feff}').len(),
            |newline| newline + 1,
        )
    }

    /// The end of the line that contains `offset`, before its line ending.
    pub(super) fn line_end(&self, offset: usize) -> usize {
        let rest = self.text.get(offset..).unwrap_or_default();
        offset + rest.lines().next().map_or(0, str::len)
    }

    pub(super) const fn text(&self) -> &'t str {
        self.text
    }

    pub(super) fn edits(&self) -> Edits<'t> {
        let lacks_final_newline = !self.text.is_empty() && !self.text.ends_with('\n');
        Edits { text: self.text, changes: Vec::new(), lacks_final_newline }
    }
}

impl Drop for Document<'_> {
    fn drop(&mut self) {
        wipe(std::mem::take(&mut self.root).into_inline_table().into());
    }
}

fn wipe(value: Value) {
    match value {
        Value::String(text) => text.into_value().zeroize(),
        Value::Array(values) => values.into_iter().for_each(wipe),
        Value::InlineTable(table) => table.into_iter().for_each(|(_, value)| wipe(value)),
        _ => {}
    }
}

impl<'d> Entry<'d> {
    pub(super) fn table(self) -> &'d dyn TableLike {
        match self {
            Self::WithHeader(table) => table,
            Self::Inline(table) => table,
        }
    }
}

impl Edits<'_> {
    /// Replaces a range with the joined parts, which get the line endings of the text.
    pub(super) fn replace(&mut self, range: Range<usize>, parts: &[&str]) {
        let mut new = joined(parts);

        // In a multi-line string, the line ending is part of the value.
        let has_multiline_string = new.contains("\"\"\"") || new.contains("'''");
        if self.text.contains("\r\n") && !has_multiline_string {
            let lines = new.split('\n').flat_map(|line| ["\r\n", line.trim_end_matches('\r')]);
            new = joined(&lines.skip(1).collect::<Vec<_>>());
        }

        self.changes.push((range, new));
    }

    /// Insertions at the same offset keep their order.
    pub(super) fn insert(&mut self, offset: usize, parts: &[&str]) {
        self.replace(offset..offset, parts);
    }

    /// Adds lines below the last one.
    pub(super) fn append(&mut self, parts: &[&str]) {
        if std::mem::take(&mut self.lacks_final_newline) {
            self.insert(self.text.len(), &["\n"]);
        }
        self.insert(self.text.len(), parts);
    }

    /// Returns the changed text, or `None` if two ranges overlap.
    pub(super) fn apply(mut self) -> Option<Zeroizing<String>> {
        self.changes.sort_by_key(|(range, _)| range.start);

        let mut parts = Vec::new();
        let mut copied = 0;
        for (range, new) in &self.changes {
            parts.extend([self.text.get(copied..range.start)?, new.as_str()]);
            copied = range.end;
        }
        parts.push(self.text.get(copied..)?);

        Some(joined(&parts))
    }
}
