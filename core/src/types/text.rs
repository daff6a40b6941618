//! Text as other programs save it and people copy it. What is made from it here may be a secret: it stands in
//! one buffer, which never grows and is wiped when dropped.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use zeroize::Zeroizing;

/// What Windows programs write before a text in UTF-8.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Why the content of a file is no text. Nothing of it is in here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// What PowerShell's `>` and Notepad's "Unicode" make.
    #[error("the text is encoded as UTF-16, which some Windows programs use. Save it as UTF-8")]
    Utf16,
    /// Anything else.
    #[error("the file is not UTF-8 text, so it is damaged or the wrong file")]
    NotText,
}

/// Why a value was refused: a sentence that says what to write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValueError(pub(crate) String);

impl ValueError {
    /// With this text.
    pub const fn new(why: String) -> Self {
        Self(why)
    }
}

/// The content of a file without a byte-order mark.
#[must_use]
pub fn without_mark(content: &[u8]) -> &[u8] {
    content.strip_prefix(BYTE_ORDER_MARK).unwrap_or(content)
}

/// The text in a file, without a byte-order mark.
pub fn text_of(content: &[u8]) -> Result<&str, TextError> {
    if content.starts_with(b"\xff\xfe") || content.starts_with(b"\xfe\xff") {
        return Err(TextError::Utf16);
    }
    std::str::from_utf8(without_mark(content)).map_err(|_| TextError::NotText)
}

/// The same text without white space: keys are kept in lines, too.
#[must_use]
pub fn without_space(text: &str) -> Zeroizing<String> {
    let mut joined = Zeroizing::new(String::with_capacity(text.len()));
    text.split_ascii_whitespace().for_each(|part| joined.push_str(part));
    joined
}

/// The bytes of a text in base64, in one line or, as `base64` writes it, in several.
#[must_use]
pub fn base64_bytes(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let text = without_space(text);
    // A decoder wants room for whole groups.
    let mut bytes = Zeroizing::new(Vec::with_capacity(text.len().saturating_add(3)));
    BASE64.decode_vec(text.as_bytes(), &mut bytes).ok()?;
    Some(bytes)
}

/// The same JSON with the characters themselves where a program has written escapes for plain ones, `\/` and
/// `\u002B` say. Strings can then be read where they stand, and a secret is not copied.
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
            // Both characters, so that the second one of `\\` begins no escape.
            plain.push('\\');
            let mut after = escape.chars();
            plain.extend(after.next());
            rest = after.as_str();
        }
    }
    plain.push_str(rest);
    plain
}

/// The plain character that an escape stands for, and what follows. `None` for what has to stay escaped.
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

/// Whether a character is one that web pages and word processors put where a space, a dash or a quote was
/// meant, or one that cannot be seen.
#[must_use]
pub const fn is_lookalike(character: char) -> bool {
    matches!(
        character,
        '\u{a0}' | '\u{ad}' | '\u{2000}'..='\u{206f}' | '\u{2212}' | '\u{3000}' | '\u{feff}'
    )
}

/// Shortens a text to this many bytes, and replaces control characters, which would garble logs and terminals.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_no_part_of_a_text() {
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
        assert!(base64_bytes("AAECAw==AAECAw==").is_none(), "two of them");
        assert!(base64_bytes("?").is_none());
        for bytes in 0..100 {
            let text = BASE64.encode(vec![7; bytes]);
            assert_eq!(base64_bytes(&text).unwrap().len(), bytes);
        }
    }

    #[test]
    fn escapes_of_plain_characters_are_taken_out_of_json_and_it_says_the_same() {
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
