//! Parses join requests, which have the form `10.0.0.11:2222 sha256:…`.

use std::fmt;
use std::net::IpAddr;

use cosigner_home::config::{HostPort, ValueError};

use crate::cli::Failure;
use crate::types::CertificatePin;

const FINGERPRINT_PREFIX: &str = "sha256:";
/// The length of a certificate fingerprint, without its prefix.
const FINGERPRINT_HEX_DIGITS: usize = 64;
/// A word this long could be an encoded key.
const MIN_SECRET_LENGTH: usize = 32;

/// A cosigner's address and certificate fingerprint, as its operator sends them to the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct JoinRequest {
    pub(in crate::cli) address: HostPort,
    pub(in crate::cli) certificate: CertificatePin,
}

impl JoinRequest {
    /// Orders by address: IP addresses first, in numeric order, and then host names.
    pub(in crate::cli) fn sort_key(&self) -> (bool, Option<IpAddr>, HostPort) {
        let ip = self.address.host().parse().ok();
        (ip.is_none(), ip, self.address.clone())
    }
}

impl fmt::Display for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.address, self.certificate)
    }
}

/// Parses join requests as people paste them from an email or a chat, with quotes, reply markers
/// and extra line breaks. A damaged request is refused rather than skipped.
pub(in crate::cli) fn parse_join_requests(text: &str) -> Result<Vec<JoinRequest>, Failure> {
    // Brackets belong to IPv6 addresses.
    let is_punctuation = |c: char| !c.is_ascii_alphanumeric() && !"[]".contains(c);
    let words = text.split_whitespace().map(|word| word.trim_matches(is_punctuation));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let mut words = without_prose(&words).peekable();

    let mut requests: Vec<JoinRequest> = Vec::new();
    while let Some(word) = words.next() {
        let address: HostPort =
            without_link(word).parse().map_err(|_| invalid_address_failure(word))?;
        let mut fingerprint =
            words.next().ok_or_else(|| missing_fingerprint_failure(&address))?.to_ascii_lowercase();
        if !fingerprint.starts_with(FINGERPRINT_PREFIX) {
            return Err(missing_fingerprint_failure(&address));
        }

        // An email client may have wrapped the line in the middle of the fingerprint.
        let is_hex = |word: &&str| word.bytes().all(|byte| byte.is_ascii_hexdigit());
        while fingerprint.len() < FINGERPRINT_PREFIX.len() + FINGERPRINT_HEX_DIGITS
            && let Some(rest) = words.next_if(is_hex)
        {
            fingerprint.push_str(&rest.to_ascii_lowercase());
        }
        let certificate: CertificatePin = fingerprint
            .parse()
            .map_err(|error: ValueError| Failure::usage(format!("{address}: {error}")))?;

        if let Some(other) = requests.iter().find(|other| other.address == address) {
            return Err(Failure::usage(format!(
                "two join requests have the address {}. Each cosigner needs one join request and \
                 its own address",
                other.address
            )));
        }
        if let Some(other) = requests.iter().find(|other| other.certificate == certificate) {
            return Err(Failure::usage(format!(
                "the join requests for {} and {address} have the same certificate, so they come \
                 from the same cosigner. Leave out the older request",
                other.address
            )));
        }

        requests.push(JoinRequest { address, certificate });
    }

    if requests.is_empty() {
        Err(Failure::usage("no join request was found"))
    } else {
        Ok(requests)
    }
}

/// Drops the words around the join requests, such as the output of `join` or the text of an email.
/// A word that could be part of a request is kept, so that a damaged request is refused.
fn without_prose<'w>(words: &'w [&'w str]) -> impl Iterator<Item = &'w str> {
    let has_fingerprint =
        words.iter().any(|word| word.to_ascii_lowercase().starts_with(FINGERPRINT_PREFIX));
    let mut missing_digits = 0;
    words.iter().copied().filter(move |word| {
        if word.to_ascii_lowercase().starts_with(FINGERPRINT_PREFIX) {
            missing_digits =
                (FINGERPRINT_PREFIX.len() + FINGERPRINT_HEX_DIGITS).saturating_sub(word.len());
            return true;
        }
        if missing_digits > 0 {
            missing_digits = missing_digits.saturating_sub(word.len());
            return true;
        }

        let port = word.rsplit_once(':').map(|(_, port)| port);
        let has_port = port.is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
        // Without any fingerprint, keep every word, so that the error names the first invalid one.
        !has_fingerprint || (has_port && !is_time(word))
    })
}

/// Whether a word is a time of day, as in the date of an email.
fn is_time(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_digit() || c == ':')
}

/// A chat program may have turned the address into a link.
fn without_link(word: &str) -> &str {
    word.rsplit_once("://").map_or(word, |(_, address)| address)
}

fn invalid_address_failure(word: &str) -> Failure {
    // The operator may have passed a key file by mistake, so do not echo what could be a secret.
    let may_be_secret = word.len() >= MIN_SECRET_LENGTH && !word.contains(['.', ':']);
    let word = if may_be_secret { "a long word".to_owned() } else { format!("{word:?}") };
    Failure::usage(format!(
        "{word} is not an address. A join request has the form `HOST:PORT sha256:…`, as printed by \
         `cosigner join` or `cosigner member new`"
    ))
}

fn missing_fingerprint_failure(address: &HostPort) -> Failure {
    Failure::usage(format!(
        "{address} is not followed by a certificate fingerprint (sha256:…). Copy the whole join \
         request from `cosigner join` or `cosigner member new`"
    ))
}

/// For tests/fuzz: the address and the fingerprint of each join request.
#[cfg(fuzzing)]
pub fn fuzz_join_requests(text: &str) -> Result<Vec<(HostPort, CertificatePin)>, Failure> {
    let requests = parse_join_requests(text)?.into_iter();
    Ok(requests.map(|request| (request.address, request.certificate)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pin(digit: char) -> String {
        format!("sha256:{}", String::from(digit).repeat(64))
    }

    fn read(text: &str) -> Vec<String> {
        parse_join_requests(text).unwrap().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn join_requests_are_parsed_from_pasted_text() {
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
    fn malformed_or_duplicate_join_requests_are_refused() {
        let [a, b] = ['a', 'b'].map(pin);
        for (text, expected) in [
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
            let refused = parse_join_requests(&text).unwrap_err().message;
            assert!(refused.contains(expected), "{text}: {refused}");
        }
    }

    #[test]
    fn join_requests_are_sorted_by_address() {
        let request = |address: &str| JoinRequest {
            address: address.parse().unwrap(),
            certificate: CertificatePin([1; 32]),
        };
        let sorted = ["9.0.0.1:2", "10.0.0.9:1", "10.0.0.9:2", "10.0.0.10:1", "[fd00::1]:1", "a:1"];
        let mut requests: Vec<JoinRequest> = sorted.iter().rev().copied().map(request).collect();
        requests.sort_by_key(JoinRequest::sort_key);
        let addresses: Vec<String> =
            requests.iter().map(|request| request.address.to_string()).collect();
        assert_eq!(addresses, sorted);
    }
}
