//! The line by which the other members know one: `10.0.0.11:2222 sha256:…`.

use std::fmt;
use std::net::IpAddr;

use crate::cli::Failure;
use crate::config::{HostPort, ValueError};
use crate::types::CertificatePin;

const PIN: &str = "sha256:";
/// Of a certificate's hash.
const HEX_DIGITS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct MemberLine {
    pub(in crate::cli) address: HostPort,
    pub(in crate::cli) certificate: CertificatePin,
}

impl MemberLine {
    /// By address: IP addresses as numbers, then names.
    pub(in crate::cli) fn order(&self) -> (bool, Option<IpAddr>, HostPort) {
        let ip = self.address.host().parse().ok();
        (ip.is_none(), ip, self.address.clone())
    }
}

impl fmt::Display for MemberLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.address, self.certificate)
    }
}

/// Reads lines as people paste them from a mail or a chat: with quotes, marks of a citation, and line ends in other
/// places. Nothing that has a meaning is left out.
pub(in crate::cli) fn read_lines(text: &str) -> Result<Vec<MemberLine>, Failure> {
    // Brackets belong to IPv6 addresses.
    let is_mark = |c: char| !c.is_ascii_alphanumeric() && !"[]".contains(c);
    let words = text.split_whitespace().map(|word| word.trim_matches(is_mark));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let mut words = without_prose(&words).peekable();
    let mut lines: Vec<MemberLine> = Vec::new();
    while let Some(word) = words.next() {
        let address: HostPort = without_link(word).parse().map_err(|_| not_a_line(word))?;
        let mut pin = words.next().ok_or_else(|| lacks_certificate(&address))?.to_ascii_lowercase();
        if !pin.starts_with(PIN) {
            return Err(lacks_certificate(&address));
        }
        // A mail program may have broken the line within the digits.
        let is_hex = |word: &&str| word.bytes().all(|byte| byte.is_ascii_hexdigit());
        while pin.len() < PIN.len() + HEX_DIGITS
            && let Some(rest) = words.next_if(is_hex)
        {
            pin.push_str(&rest.to_ascii_lowercase());
        }
        let certificate: CertificatePin =
            pin.parse().map_err(|why: ValueError| Failure::usage(format!("{address}: {why}")))?;
        if let Some(other) = lines.iter().find(|other| other.address == address) {
            return Err(Failure::usage(format!(
                "two join requests have the address {}. Each cosigner needs one join request and \
                 its own address",
                other.address
            )));
        }
        if let Some(other) = lines.iter().find(|other| other.certificate == certificate) {
            return Err(Failure::usage(format!(
                "the join requests for {} and {address} have the same certificate, so they come \
                 from the same cosigner. Leave out the older request",
                other.address
            )));
        }
        lines.push(MemberLine { address, certificate });
    }
    if lines.is_empty() { Err(Failure::usage("no join request was found")) } else { Ok(lines) }
}

/// Leaves out the words of `join`'s output, or of a mail, around the lines. A word that could be part of a line stays, so that
/// a damaged line is refused.
fn without_prose<'w>(words: &'w [&'w str]) -> impl Iterator<Item = &'w str> {
    let has_line = words.iter().any(|word| word.to_ascii_lowercase().starts_with(PIN));
    let mut missing_digits = 0;
    words.iter().copied().filter(move |word| {
        if word.to_ascii_lowercase().starts_with(PIN) {
            missing_digits = (PIN.len() + HEX_DIGITS).saturating_sub(word.len());
            return true;
        }
        if missing_digits > 0 {
            missing_digits = missing_digits.saturating_sub(word.len());
            return true;
        }
        let port = word.rsplit_once(':').map(|(_, port)| port);
        !has_line
            || port.is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()))
                && !is_time(word)
    })
}

/// As in the date of a mail.
fn is_time(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_digit() || c == ':')
}

/// A chat program may have turned the address into a link.
fn without_link(word: &str) -> &str {
    word.rsplit_once("://").map_or(word, |(_, address)| address)
}

fn not_a_line(word: &str) -> Failure {
    // The file may be that of a key.
    let may_be_secret = word.len() >= 32 && !word.contains(['.', ':']);
    let word = if may_be_secret { "a long word".to_owned() } else { format!("{word:?}") };
    Failure::usage(format!(
        "{word} is not an address. A join request has the form `HOST:PORT sha256:…`, as printed by \
         `cosigner join` or `cosigner member new`"
    ))
}

fn lacks_certificate(address: &HostPort) -> Failure {
    Failure::usage(format!(
        "{address} is not followed by a certificate fingerprint (sha256:…). Copy the whole join \
         request from `cosigner join` or `cosigner member new`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pin(digit: char) -> String {
        format!("sha256:{}", String::from(digit).repeat(64))
    }

    fn read(text: &str) -> Vec<String> {
        read_lines(text).unwrap().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn lines_are_read_as_people_paste_them() {
        let [a, b] = ['a', 'b'].map(pin);
        let expected = [format!("10.0.0.1:2222 {a}"), format!("[fd00::1]:2222 {b}")];
        let broken = a.replacen("aaaa", "aaaa\n> ", 1);
        for text in [
            format!("{}\n{}\n", expected[0], expected[1]),
            format!("\u{feff}{}\r\n\r\n  {}", expected[0], expected[1]),
            format!("> 10.0.0.1:2222\n> {a}\n>\n> [fd00::1]:2222\n> {b}"),
            format!("> 10.0.0.1:2222 {broken}\n> [FD00::1]:2222\u{a0}{}", b.to_uppercase()),
            format!("\"{}\", '{}',", expected[0], expected[1]),
            format!(
                "line    {}\nnumber  1234 5678 9012 3456 7890\nline    {}",
                expected[0], expected[1]
            ),
            format!(
                "At 10:15, Ann wrote:\ntcp://{}\nand <http://[fd00::1]:2222> {b}\nBye",
                expected[0]
            ),
            format!("- \u{201c}{}\u{201d}\n- `{}`.", expected[0], expected[1]),
        ] {
            assert_eq!(read(&text), expected, "{text}");
        }
    }

    #[test]
    fn what_is_not_a_line_or_not_of_a_member_of_its_own_is_refused() {
        let [a, b] = ['a', 'b'].map(pin);
        for (text, says) in [
            (String::new(), "no join request"),
            ("10.0.0.1:2222".to_owned(), "is not followed by a certificate"),
            (format!("{a} 10.0.0.1:2222"), "is not an address"),
            (format!("10.0.0.1 {a}"), "is not an address"),
            ("QUJD".repeat(11), "a long word is not an address"),
            (format!("0.0.0.0:2222 {a}"), "is not an address"),
            (format!("10.0.0.1:2222 10.0.0.2:2222 {a}"), "10.0.0.1:2222 is not followed"),
            (format!("10.0.0.1:2222 {}", a.strip_suffix("aa").unwrap()), "64 hex digits"),
            (format!("10.0.0.1:2222 {a}a"), "64 hex digits"),
            (format!("10.0.0.1:2222 {a} 10.0.0.2:2222"), "10.0.0.2:2222 is not followed"),
            (format!("10.0.0.1:2222 {a} 10.0.0.1:2222 {b}"), "two join requests have the address"),
            (format!("10.0.0.1:2222 {a} 10.0.0.2:2222 {a}"), "the same certificate"),
            (format!("10.0.0.1:2222 {a} 10.0.0.1:2222 {a}"), "two join requests have the address"),
        ] {
            let refused = read_lines(&text).unwrap_err().message;
            assert!(refused.contains(says), "{text}: {refused}");
        }
    }

    #[test]
    fn numbers_follow_from_the_addresses() {
        let line = |address: &str| MemberLine {
            address: address.parse().unwrap(),
            certificate: CertificatePin([1; 32]),
        };
        let sorted = ["9.0.0.1:2", "10.0.0.9:1", "10.0.0.9:2", "10.0.0.10:1", "[fd00::1]:1", "a:1"];
        let mut lines: Vec<MemberLine> = sorted.iter().rev().copied().map(line).collect();
        lines.sort_by_key(MemberLine::order);
        let addresses: Vec<String> = lines.iter().map(|line| line.address.to_string()).collect();
        assert_eq!(addresses, sorted);
    }
}
