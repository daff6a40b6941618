//! Fuzzes what an operator writes, or pastes from another operator: RPC URLs, invitations, join
//! requests, the key list of `split-key --keys` and the relay's configuration. Accepted input must
//! round-trip. No error may reveal the password of an RPC, or the relay's identity.

use std::collections::BTreeSet;
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cosigner::cli::{fuzz_invitation, fuzz_join_requests, fuzz_key_list};
use cosigner::privval::noise::Identity;
use cosigner::relay::Config;
use cosigner::types::{CertificatePin, HostPort};
use cosigner_engine::chain::RpcUrl;
use cosigner_home::keystore::MAX_SHARES_PER_FILE;
use sha2::{Digest as _, Sha256};
use tempfile::NamedTempFile;

const PASSWORD: &str = "n0t-f0r-the-l0g";

/// The private key of the relay's identity, in base64.
const RELAY_KEY: &str =
    "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8DoQe/884Qvh1w3RjnS8CZZ+TWMJulDV8d3IZkElUxuA==";

/// A private file with `text`, in which `secret` replaces `$SECRET`. Only a line that sets `setting`
/// gets the secret, because an error may quote the values of other settings.
fn file_with(text: &str, setting: &str, secret: &str) -> NamedTempFile {
    let start = format!("{setting} = ");
    let lines = text.split_inclusive('\n').map(|line| {
        if line.starts_with(&start) { line.replace("$SECRET", secret) } else { line.to_owned() }
    });

    let mut file = NamedTempFile::new().unwrap();
    file.write_all(lines.collect::<String>().as_bytes()).unwrap();
    file
}

/// A string of several lines can turn the line with a secret into the value of another setting.
fn has_multiline_string(text: &str) -> bool {
    text.contains("'''") || text.contains(r#"""""#)
}

fn check_url(text: &str) {
    let Ok(url) = text.parse::<RpcUrl>() else { return };
    assert_eq!(url.expose(), text);

    // Only the origin is shown, and every call goes to it.
    let shown = url.to_string();
    let origin = shown.strip_suffix("/…").unwrap_or(&shown);
    assert!(!origin.split_once("://").unwrap().1.contains(['@', '/', '?', '#']), "{shown}");
    assert!(url.call_url("/status").starts_with(&format!("{origin}/")));
}

fn check_url_password(text: &str) {
    let text = text.replacen("://", &format!("://user:{PASSWORD}@"), 1);
    let shown = match text.parse::<RpcUrl>() {
        Ok(url) => format!("{url} {url:?}"),
        Err(error) => error.to_string(),
    };
    assert!(!shown.contains(PASSWORD), "{shown}");
}

fn check_invitation(content: &[u8]) {
    let checksum = Sha256::digest(content);
    fuzz_invitation(&format!("cosigner-1-{}", BASE64.encode([content, &checksum[..4]].concat())));
}

fn check_join_requests(text: &str) {
    let Ok(requests) = fuzz_join_requests(text) else { return };
    let addresses: BTreeSet<&HostPort> = requests.iter().map(|(address, _)| address).collect();
    let certificates: BTreeSet<_> = requests.iter().map(|(_, pin)| pin.0).collect();
    assert!(!requests.is_empty());
    assert_eq!((addresses.len(), certificates.len()), (requests.len(), requests.len()));

    for (address, certificate) in &requests {
        assert_eq!(address.to_string().parse::<HostPort>().as_ref(), Ok(address));
        assert_eq!(certificate.to_string().parse::<CertificatePin>().as_ref(), Ok(certificate));
    }
}

fn check_key_list(text: &str) {
    match fuzz_key_list(file_with(text, "rpc", PASSWORD).path()) {
        Ok(keys) => assert!((1..=MAX_SHARES_PER_FILE).contains(&keys)),
        Err(failure) => {
            let is_revealed = failure.message.contains(PASSWORD);
            assert!(!is_revealed || has_multiline_string(text), "{}", failure.message);
        }
    }
}

fn check_relay_config(text: &str) {
    match Config::read(file_with(text, "identity", RELAY_KEY).path()) {
        Ok(Config { settings, identity }) => {
            assert_eq!(settings.node.to_string().parse().ok(), Some(settings.node));
            assert_ne!(settings.listen, settings.ops_listen);
            let again = Identity::parse(identity.render().as_bytes()).unwrap();
            assert_eq!(again.peer_id(), identity.peer_id());
        }
        Err(error) => {
            // The error for an unknown key type quotes that type.
            let is_in_place = text.matches("$SECRET").count() == 1
                && text.contains(r#""value":"$SECRET""#)
                && !has_multiline_string(text);
            assert!(!error.to_string().contains(RELAY_KEY) || !is_in_place, "{error}");
        }
    }
}

/// The first byte selects what the rest is: an RPC URL (`u`), an invitation (`i`) or its decoded
/// bytes without the checksum (`d`), join requests (`j`), a key list (`k`) or the relay's
/// configuration (`r`).
pub fn run(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else { return };
    let text = String::from_utf8_lossy(bytes);
    if text.to_ascii_lowercase().contains(PASSWORD) || text.contains(RELAY_KEY) {
        return;
    }

    match kind {
        b'u' => {
            check_url(&text);
            check_url_password(&text);
        }
        b'i' => fuzz_invitation(&text),
        b'd' => check_invitation(bytes),
        b'j' => check_join_requests(&text),
        b'k' => check_key_list(&text),
        b'r' => check_relay_config(&text),
        _ => {}
    }
}
