//! Helpers for TOML text: line numbers, quoting, and error messages that suggest a fix.

use std::path::Path;

use cosigner_core::types::is_lookalike;
use toml::Spanned;
use zeroize::Zeroizing;

use super::error::{ConfigError, Line};

/// The offsets of a file's line ends. They are computed once, so that finding a line stays fast in
/// a file with thousands of tables.
pub(super) struct Lines<'f> {
    file: &'f Path,
    ends: Vec<usize>,
}

impl<'f> Lines<'f> {
    pub(super) fn new(file: &'f Path, text: &str) -> Self {
        Self { file, ends: text.match_indices('\n').map(|(at, _)| at).collect() }
    }

    /// The 1-based line number of a byte offset.
    pub(super) fn number_at(&self, offset: usize) -> usize {
        self.ends.partition_point(|end| *end < offset) + 1
    }

    /// The line on which a key or value starts.
    pub(super) fn line<T>(&self, spanned: &Spanned<T>) -> Line<'f> {
        Line { file: self.file, number: self.number_at(spanned.span().start) }
    }
}

/// Formats the text as a TOML string.
pub fn quoted(text: impl ToString) -> String {
    toml::Value::String(text.to_string()).to_string()
}

/// Formats names and TOML values as an inline table.
pub(super) fn inline_table(entries: &[(String, String)]) -> String {
    let settings: Vec<String> =
        entries.iter().map(|(name, value)| format!("{name} = {value}")).collect();
    if settings.is_empty() { "{}".to_owned() } else { format!("{{ {} }}", settings.join(", ")) }
}

/// Formats a line that sets `name`. `value` is in TOML syntax, and comments start in one column.
pub(super) fn setting_line(name: &str, value: &str, comment: Option<&str>) -> String {
    let setting = format!("{name} = {value}");
    match comment {
        Some(comment) => format!("{setting:<40} # {comment}\n"),
        None => format!("{setting}\n"),
    }
}

/// Concatenates parts that may contain a PIN. The result is preallocated, because reallocation
/// would leave unwiped copies of the PIN.
pub(super) fn joined(parts: &[&str]) -> Zeroizing<String> {
    let length = parts.iter().map(|part| part.len()).sum();
    let mut text = Zeroizing::new(String::with_capacity(length));
    parts.iter().for_each(|part| text.push_str(part));
    text
}

/// Whether a TOML key is safe to show. If a file with a base64 or hex secret is passed by mistake,
/// the secret also parses as a key.
fn could_be_a_setting(key: &str) -> bool {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    (1..=MAX_SHOWN_KEY_BYTES).contains(&key.len()) && key.chars().all(is_name_char)
}

/// The longest key that an error shows. A 32-byte secret is longer: 43 characters in base64.
const MAX_SHOWN_KEY_BYTES: usize = 40;

/// Adds the nearest known key to serde's "unknown field `a`, expected one of `b`, `c`".
pub(super) fn with_suggestion(message: &str) -> String {
    if !message.starts_with("unknown field") {
        return message.to_owned();
    }

    let mut names = message.split('`').skip(1).step_by(2);
    let Some(unknown) = names.next() else { return message.to_owned() };
    if unknown.len() > MAX_SHOWN_KEY_BYTES {
        return message.replacen(unknown, "…", 1);
    }

    match nearest(unknown, names) {
        Some(name) => format!("{message}; did you mean `{name}`?"),
        None => message.to_owned(),
    }
}

/// Explains a wrong type or invalid TOML syntax without the parser's jargon. `rest` is the text
/// from the error's position onwards. Returns `None` if the parser's message is good enough. The
/// value is never shown, because it may be a PIN or a key.
pub(super) fn explain_bad_value(message: &str, rest: &str) -> Option<String> {
    if let Some(lookalike) = rest.chars().next().filter(|c| is_lookalike(*c)) {
        let code = u32::from(lookalike);
        return Some(format!(
            "this line contains the character U+{code:04X}, which looks like a space, quote or \
             dash but is not valid TOML here; retype the line"
        ));
    }

    let wrong_type = message.strip_prefix("invalid type: ");
    if let Some((found, expected)) = wrong_type.and_then(|detail| detail.rsplit_once(", expected "))
    {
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

/// The key of the value that starts at `offset`, if that key is safe to show.
pub(super) fn key_before(text: &str, offset: usize) -> Option<&str> {
    let before = text.get(..offset)?.lines().next_back()?;
    let key = before.trim_end().strip_suffix('=')?.trim_end();
    let key = key.rsplit([' ', '\t', '{', ',']).next()?;
    could_be_a_setting(key).then_some(key)
}

/// The known key that is closest to an unknown one, within an edit distance of two.
pub fn nearest<'n>(unknown: &str, known: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let nearest = known.map(|name| (strsim::levenshtein(unknown, name), name)).min();
    nearest.filter(|(distance, _)| *distance <= 2).map(|(_, name)| name)
}

/// Converts a parser error to one that names the file and line.
pub(super) fn from_toml(file: &Path, text: &str, error: &toml::de::Error) -> ConfigError {
    let line = error.span().map_or(1, |span| Lines::new(file, text).number_at(span.start));
    let message = explain_error(text, error);
    ConfigError::Text { file: file.to_owned(), line, message }
}

/// The parser's message, with the name of the affected key and a suggested fix.
fn explain_error(text: &str, error: &toml::de::Error) -> String {
    let rest = error.span().and_then(|span| text.get(span.start..)).unwrap_or_default();
    let message = explain_bad_value(error.message(), rest)
        .unwrap_or_else(|| with_suggestion(error.message()));
    match error.span().and_then(|span| key_before(text, span.start)) {
        Some(key) => format!("`{key}`: {message}"),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unquoted_value_error_gives_a_hint_without_showing_the_value() {
        for (text, expected) in [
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
            let message = explain_bad_value(error.message(), rest).unwrap();
            assert!(message.contains(expected) && !message.contains("98765"), "{text}: {message}");
        }

        let error = toml::from_str::<toml::Table>("a = 1\na = 2").unwrap_err();
        assert_eq!(explain_bad_value(error.message(), "a = 2"), None);
    }

    #[test]
    fn unknown_field_gets_a_suggestion_only_if_a_name_is_close() {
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

        let whole = "Zm9v".repeat(10) + "Zm9=";
        let cut = "Zm9v".repeat(8) + "Zm+vZm9vZm9=";
        for text in [format!("{whole}\n"), format!("{whole}="), cut, format!("[\"{whole}\"]")] {
            let message = explain_error(&text, &toml::from_str::<Settings>(&text).unwrap_err());
            assert!(!message.contains("Zm9"), "{text}: {message}");
        }
    }

    #[test]
    fn finds_the_line_of_an_offset() {
        let lines = Lines::new(Path::new("f"), "a\nb\nc");
        assert_eq!([0, 1, 2, 3, 4, 9].map(|offset| lines.number_at(offset)), [1, 1, 2, 2, 3, 3]);
    }
}
