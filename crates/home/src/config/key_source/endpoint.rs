//! Validates the URL of a backend: `endpoint` for AWS KMS, and `url` for Vault.

use crate::config::{HostPort, ValueError};

/// Accepts only `https://`, and `http://` to a loopback address.
pub(super) fn check_endpoint(url: &str) -> Result<(), ValueError> {
    let (encrypted, rest) = match url.split_once("://") {
        Some(("https", rest)) => (true, rest),
        Some(("http", rest)) => (false, rest),
        _ if url.contains('@') => return Err(credentials_error()),
        _ => {
            // A query may hold a token.
            let url = url.split('?').next().unwrap_or_default();
            return Err(ValueError::new(format!(
                "{url:?} is not a URL; use https://host or https://host:port (http:// is allowed \
                 only for a loopback address)"
            )));
        }
    };

    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if authority.contains('@') {
        return Err(credentials_error());
    }
    if authority.contains(['?', '#']) || path.contains(['?', '#']) {
        // The URL is not shown, because a query may hold a token.
        return Err(ValueError::new(
            "the URL must not have a query or a fragment; use https://host:port".to_owned(),
        ));
    }

    // A colon starts the port, unless it is inside the brackets of an IPv6 address.
    let has_port = authority.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
    let with_port = match (has_port, encrypted) {
        (true, _) => authority.to_owned(),
        (false, true) => format!("{authority}:443"),
        (false, false) => format!("{authority}:80"),
    };
    let host: HostPort = with_port.parse()?;

    if encrypted || host.loopback().is_some() {
        return Ok(());
    }
    Err(ValueError::new(format!(
        "{url:?} is not encrypted and is not a loopback address, so an attacker on the network \
         could read the credentials and impersonate the server. Use https:// or a loopback \
         address"
    )))
}

/// Does not show the URL, because there may be a password before the @.
fn credentials_error() -> ValueError {
    ValueError::new(
        "expected a URL without a user (user@host); set `profile` for AWS credentials, or \
         `token_file` for Vault"
            .to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_refused(url: &str, expected: &str) {
        let error = check_endpoint(url).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{url:?}{expected}")), "{error}");
    }

    #[test]
    fn endpoint_accepts_https_anywhere_and_http_on_loopback() {
        for url in [
            "https://kms.us-east-1.amazonaws.com",
            "https://kms.example:4566/",
            "https://10.0.0.1",
            "https://[fd00::1]:8443",
            "http://127.0.0.1:4566",
            "http://localhost:4566/kms",
            "http://localhost",
            "http://[::1]",
            "http://[::1]:4566",
        ] {
            assert_eq!(check_endpoint(url), Ok(()), "{url}");
        }
    }

    #[test]
    fn endpoint_refuses_plaintext_http_to_remote_hosts() {
        for url in [
            "http://kms.example",
            "http://10.0.0.1:4566",
            "http://127.0.0.1.example:1",
            "http://localhost.example",
            "http://[fd00::1]:80",
            "http://[::ffff:127.0.0.1]:80",
        ] {
            assert_refused(url, " is not encrypted");
        }
    }

    #[test]
    fn endpoint_refuses_malformed_urls() {
        for url in ["", "kms.example", "ftp://a", "HTTPS://a", "https:/a", "://a"] {
            assert_refused(url, " is not a URL");
        }

        for (url, expected) in [
            ("https://", "\":443\" has no host"),
            ("https:///a", "\":443\" has no host"),
            ("https://:443", "\":443\" has no host"),
            ("https://a:0", "\"a:0\": the port"),
            ("https://0.0.0.0", "\"0.0.0.0:443\" means all interfaces"),
        ] {
            let error = check_endpoint(url).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{url}: {error}");
        }

        for url in ["https://a?b", "https://a/b?c", "https://a/#b", "http://127.0.0.1#@b"] {
            assert!(check_endpoint(url).is_err(), "{url}");
        }
    }

    #[test]
    fn endpoint_errors_never_show_credentials() {
        // A loopback name in front of the @ is not the host.
        for url in [
            "https://user:secret@kms.example",
            "HTTPS://user:secret@kms.example",
            "http://127.0.0.1@kms.example",
        ] {
            let error = check_endpoint(url).unwrap_err().to_string();
            assert!(error.starts_with("expected a URL without a user"), "{error}");
            assert!(!error.contains("secret") && !error.contains("127.0.0.1"), "{error}");
        }
    }
}
