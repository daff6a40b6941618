//! Lines, and the key or value that was probably meant.

use std::path::Path;

use toml::Spanned;
use zeroize::Zeroizing;

use super::error::{ConfigError, Line};
use crate::types::is_lookalike;

/// Where the lines of a file end. Made once for a file, so that thousands of tables take no longer each.
pub(super) struct Lines<'f> {
    file: &'f Path,
    ends: Vec<usize>,
}

impl<'f> Lines<'f> {
    pub(super) fn of(file: &'f Path, text: &str) -> Self {
        Self { file, ends: text.match_indices('\n').map(|(at, _)| at).collect() }
    }

    /// The line, from 1, of a byte offset.
    pub(super) fn at(&self, offset: usize) -> usize {
        self.ends.partition_point(|end| *end < offset) + 1
    }

    /// Where a value or a key begins.
    pub(super) fn line<T>(&self, it: &Spanned<T>) -> Line<'f> {
        Line { file: self.file, number: self.at(it.span().start) }
    }
}

pub(super) fn quoted(text: impl ToString) -> String {
    toml::Value::String(text.to_string()).to_string()
}

/// A text that may have a PIN in it, put together with room for all of it: what grows leaves copies behind.
pub(super) fn joined(parts: &[&str]) -> Zeroizing<String> {
    let length = parts.iter().map(|part| part.len()).sum();
    let mut text = Zeroizing::new(String::with_capacity(length));
    parts.iter().for_each(|part| text.push_str(part));
    text
}

/// Whether a TOML key may be shown. A secret in base64 or hex, in a file that was given by mistake, parses as one, too.
fn could_be_a_setting(key: &str) -> bool {
    let is_of_a_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    (1..=LONGEST_KEY).contains(&key.len()) && key.chars().all(is_of_a_name)
}

/// A secret of 32 bytes has 43 characters in base64.
const LONGEST_KEY: usize = 40;

/// Adds the nearest known key to serde's "unknown field `a`, expected one of `b`, `c`".
pub(super) fn with_suggestion(message: &str) -> String {
    if !message.starts_with("unknown field") {
        return message.to_owned();
    }
    let mut names = message.split('`').skip(1).step_by(2);
    let Some(unknown) = names.next() else { return message.to_owned() };
    if unknown.len() > LONGEST_KEY {
        return message.replacen(unknown, "…", 1);
    }
    match nearest(unknown, names) {
        Some(name) => format!("{message}; did you mean `{name}`?"),
        None => message.to_owned(),
    }
}

/// What is wrong with a value of another type, or of no form that TOML has, in words for people who know none of
/// them. `None` if the parser's own words will do. The value is not shown: it may be a PIN or a key.
pub(super) fn mistyped(message: &str, rest: &str) -> Option<String> {
    if let Some(odd) = rest.chars().next().filter(|c| is_lookalike(*c)) {
        let code = u32::from(odd);
        return Some(format!(
            "this line contains the character U+{code:04X}, which looks like a space, quote or \
             dash but is not valid TOML here; retype the line"
        ));
    }
    let wrong_type = message.strip_prefix("invalid type: ");
    if let Some((found, expected)) = wrong_type.and_then(|it| it.rsplit_once(", expected ")) {
        let kind = found.split(['"', '`']).next().unwrap_or_default().trim_end();
        let hint = match expected {
            "a map" => "; write the table in braces, as in { name = \"value\" }",
            "a sequence" => "; write the table with two brackets, as in [[chain]]",
            _ => "",
        };
        return Some(format!("expected {expected}, found {kind}{hint}"));
    }
    let unquoted =
        ["string values must be quoted", "invalid float", "invalid boolean", "invalid date"];
    unquoted
        .iter()
        .any(|known| message.starts_with(known))
        .then(|| "invalid value; put text in quotes, as in level = \"info\"".to_owned())
}

/// The key whose value begins at this offset: what stands before its equals sign.
pub(super) fn key_before(text: &str, offset: usize) -> Option<&str> {
    let before = text.get(..offset)?.lines().next_back()?;
    let key = before.trim_end().strip_suffix('=')?.trim_end();
    let key = key.rsplit([' ', '\t', '{', ',']).next()?;
    could_be_a_setting(key).then_some(key)
}

/// The known key that an unknown one was probably meant to be: at most two letters away.
pub fn nearest<'n>(unknown: &str, known: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let nearest = known.map(|name| (strsim::levenshtein(unknown, name), name)).min();
    nearest.filter(|(distance, _)| *distance <= 2).map(|(_, name)| name)
}

/// Makes a parser's error one that names file and line.
pub(super) fn from_toml(file: &Path, text: &str, error: &toml::de::Error) -> ConfigError {
    let line = error.span().map_or(1, |span| Lines::of(file, text).at(span.start));
    let message = explained(text, error);
    ConfigError::Text { file: file.to_owned(), line, message }
}

/// What the parser says, with the key that the value is of, and with what was probably meant.
fn explained(text: &str, error: &toml::de::Error) -> String {
    let rest = error.span().and_then(|span| text.get(span.start..)).unwrap_or_default();
    let message =
        mistyped(error.message(), rest).unwrap_or_else(|| with_suggestion(error.message()));
    match error.span().and_then(|span| key_before(text, span.start)) {
        Some(key) => format!("`{key}`: {message}"),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_without_quotes_is_told_how_to_be_written_and_not_shown() {
        for (text, says) in [
            ("listen = 127.0.0.1:2222", "in quotes"),
            ("pin = 98765x", "in quotes"),
            ("path = /run/key", "in quotes"),
            ("address = tcp://10.0.0.1:26659", "in quotes"),
            ("id =\u{a0}1", "U+00A0"),
            ("id = \u{201c}c-1\u{201d}", "U+201C"),
            ("id\u{2003}= 1", "U+2003"),
        ] {
            let error = toml::from_str::<toml::Table>(text).unwrap_err();
            let rest = text.get(error.span().unwrap().start..).unwrap();
            let said = mistyped(error.message(), rest).unwrap();
            assert!(said.contains(says) && !said.contains("98765"), "{text}: {said}");
        }
        let error = toml::from_str::<toml::Table>("a = 1\na = 2").unwrap_err();
        assert_eq!(mistyped(error.message(), "a = 2"), None);
    }

    #[test]
    fn suggests_the_nearest_key_and_nothing_far_away() {
        let near = with_suggestion("unknown field `listn`, expected one of `id`, `listen`");
        assert!(near.ends_with("did you mean `listen`?"), "{near}");
        let far = "unknown field `witness_dir`, expected one of `id`, `listen`";
        assert_eq!(with_suggestion(far), far);
    }

    #[test]
    fn finds_the_key_of_a_value() {
        let text = "[log]\nlevel = 3\n[[chain]]\nheight_jump = { most = -1 }\nid='a'";
        let key = |value: &str| key_before(text, text.find(value).unwrap());
        assert_eq!(key("3"), Some("level"));
        assert_eq!(key("-1"), Some("most"));
        assert_eq!(key("{ most"), Some("height_jump"));
        assert_eq!(key("'a'"), Some("id"));
        assert_eq!(key("[log]"), None);
        assert_eq!(key("most"), None);
        assert_eq!(key_before(text, 9999), None);
    }

    #[test]
    fn a_secret_is_not_shown_as_the_name_of_a_setting() {
        #[derive(Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Settings {}
        let (whole, cut) = ("Zm9v".repeat(10) + "Zm9=", "Zm9v".repeat(8) + "Zm+vZm9vZm9=");
        for text in [format!("{whole}\n"), format!("{whole}="), cut, format!("[\"{whole}\"]")] {
            let said = explained(&text, &toml::from_str::<Settings>(&text).unwrap_err());
            assert!(!said.contains("Zm9"), "{text}: {said}");
        }
    }

    #[test]
    fn finds_the_line_of_an_offset() {
        let lines = Lines::of(Path::new("f"), "a\nb\nc");
        assert_eq!([0, 1, 2, 3, 4, 9].map(|offset| lines.at(offset)), [1, 1, 2, 2, 3, 3]);
    }
}
