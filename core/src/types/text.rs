//! Cleans up text that other programs saved or that operators pasted.
//!
//! The text may be a secret. Functions that can handle secrets preallocate one buffer, which is
//! never reallocated and is wiped when dropped.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use zeroize::Zeroizing;

/// The UTF-8 byte-order mark, which Windows programs write at the start of a file.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Why a file's content is not text. The error never includes any of the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The file is UTF-16, as written by PowerShell's `>` and Notepad's "Unicode" option.
    #[error("the text is encoded as UTF-16, which some Windows programs use. Save it as UTF-8")]
    Utf16,
    /// The file is invalid UTF-8 for any other reason.
    #[error("the file is not UTF-8 text, so it is damaged or the wrong file")]
    NotText,
}

/// Why a value is invalid, as a message that says what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValueError(pub(crate) String);

impl ValueError {
    /// Creates an error with this message.
    pub const fn new(message: String) -> Self {
        Self(message)
    }
}

/// Strips a leading byte-order mark from a file's content.
#[must_use]
pub fn strip_bom(content: &[u8]) -> &[u8] {
    content.strip_prefix(BYTE_ORDER_MARK).unwrap_or(content)
}

/// Decodes a file's content as UTF-8, without its byte-order mark.
pub fn text_of(content: &[u8]) -> Result<&str, TextError> {
    if content.starts_with(b"\xff\xfe") || content.starts_with(b"\xfe\xff") {
        return Err(TextError::Utf16);
    }
    std::str::from_utf8(strip_bom(content)).map_err(|_| TextError::NotText)
}

/// Removes all ASCII whitespace, because encoded keys are often wrapped over several lines.
#[must_use]
pub fn without_space(text: &str) -> Zeroizing<String> {
    let mut joined = Zeroizing::new(String::with_capacity(text.len()));
    text.split_ascii_whitespace().for_each(|part| joined.push_str(part));
    joined
}

/// Decodes base64. The text may be wrapped over several lines, as the `base64` command writes it.
#[must_use]
pub fn base64_bytes(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let text = without_space(text);
    // The decoder needs room for whole groups, and a reallocation would leave an unwiped copy.
    let mut bytes = Zeroizing::new(Vec::with_capacity(text.len().saturating_add(3)));
    BASE64.decode_vec(text.as_bytes(), &mut bytes).ok()?;
    Some(bytes)
}

/// Replaces unnecessary JSON escapes, such as `\/` and `\u002B`, with the characters themselves. A
/// parser can then borrow strings from the buffer instead of copying a secret.
#[must_use]
pub fn plain_json(text: &str) -> Zeroizing<String> {
    let mut plain = Zeroizing::new(String::with_capacity(text.len()));
    let mut rest = text;

    while let Some((before, escape)) = rest.split_once('\\') {
        plain.push_str(before);
        if let Some((character, after)) = unescaped(escape) {
            plain.push(character);
            rest = after;
        } else {
            // Copy both characters, so that the second backslash of `\\` does not start an escape.
            plain.push('\\');
            let mut after = escape.chars();
            plain.extend(after.next());
            rest = after.as_str();
        }
    }

    plain.push_str(rest);
    plain
}

/// Decodes the escape after a backslash, and returns the character and the remaining text. Returns
/// `None` unless the character is printable ASCII that needs no escape.
fn unescaped(escape: &str) -> Option<(char, &str)> {
    if let Some(after) = escape.strip_prefix('/') {
        return Some(('/', after));
    }

    let (digits, after) = escape.strip_prefix('u')?.split_at_checked(4)?;
    let mut code = [0; 2];
    hex::decode_to_slice(digits, &mut code).ok()?;
    let character = char::from_u32(u16::from_be_bytes(code).into())?;

    let plain = matches!(character, ' '..='~') && !matches!(character, '"' | '\\');
    plain.then_some((character, after))
}

/// Whether a character is invisible, or is one that web pages and word processors substitute for a
/// space, a dash or a quote.
#[must_use]
pub const fn is_lookalike(character: char) -> bool {
    matches!(
        character,
        '\u{a0}' | '\u{ad}' | '\u{2000}'..='\u{206f}' | '\u{2212}' | '\u{3000}' | '\u{feff}'
    )
}

/// Truncates a text to `limit` bytes, and replaces control characters, which would garble logs and
/// terminals.
#[must_use]
pub fn printable(text: &str, limit: usize) -> String {
    let mut printable = String::with_capacity(text.len().min(limit));
    for character in text.chars() {
        let character = if character.is_control() { ' ' } else { character };
        if printable.len() + character.len_utf8() > limit {
            break;
        }
        printable.push(character);
    }
    printable
}

/// Quotes a word for a POSIX shell, if necessary.
pub fn shell_quote(word: &(impl ToString + ?Sized)) -> String {
    let word = word.to_string();
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word;
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_decoding_strips_a_utf8_bom_and_rejects_other_encodings() {
        assert_eq!(text_of(b"\xef\xbb\xbf{}"), Ok("{}"));
        assert_eq!(text_of("ü".as_bytes()), Ok("ü"));
        assert_eq!(text_of(b"\xff\xfe{\0}\0"), Err(TextError::Utf16));
        assert_eq!(text_of(b"\xfe\xff\0{\0}"), Err(TextError::Utf16));
        assert_eq!(text_of(b"\x80"), Err(TextError::NotText));
    }

    #[test]
    fn base64_is_read_in_one_line_or_several() {
        for text in ["AAECAw==", " AAEC\r\nAw==\n", "AAEC Aw=="] {
            assert_eq!(**base64_bytes(text).unwrap(), [0, 1, 2, 3]);
        }
        assert!(base64_bytes("AAECAw==AAECAw==").is_none(), "concatenated values must be rejected");
        assert!(base64_bytes("?").is_none());
        for bytes in 0..100 {
            let text = BASE64.encode(vec![7; bytes]);
            assert_eq!(base64_bytes(&text).unwrap().len(), bytes);
        }
    }

    #[test]
    fn plain_json_unescapes_ascii_without_changing_the_value() {
        let plain = |text| plain_json(text).to_string();
        assert_eq!(plain(r#"{"a\/b":"\u002b\u002F\u003d"}"#), r#"{"a/b":"+/="}"#);
        for same in
            [r#""\\/ \\u002b""#, r#""\"\n\u0022\u005c\u000a\u00e9""#, r"\u00", r"\u+02b", "\\"]
        {
            assert_eq!(plain(same), same);
        }
        for text in [r#""\\\/\u0041\\u0041\"\ud83d\ude00""#, r#""\u005c/\u00fc/""#] {
            let value = |text: &str| serde_json::from_str::<String>(text).unwrap();
            assert_eq!(value(&plain(text)), value(text));
        }
    }
}
