//! The `[service]` table of `cosigner.toml`, which configures the gRPC signer service.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use cosigner_core::types::{Algorithm, PublicKey};
use toml::Spanned;

use super::chain::{KeyTable, ParseContext, parse_key_source};
use crate::backend::Source;
use crate::config::descriptor::{Descriptor, Shown, field_type, settings};
use crate::config::key_source::{KeySource, ShowPin, render};
use crate::config::read::{Bind, Parsed, PublicKeyText, RawValue, public_key};
use crate::config::{Callers, CallersError, ConfigError};

const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2224);
const MAX_ID_BYTES: usize = 128;

#[derive(Clone, Debug)]
pub struct ServiceSettings {
    pub listen: SocketAddr,
    /// The server's certificate and private key, as absolute paths; `None` for plaintext on
    /// loopback.
    pub tls: Option<TlsFiles>,
    /// The keys that the service offers. There is at least one, and their IDs are unique.
    pub keys: Vec<ServiceKeySettings>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

#[derive(Clone, Debug)]
pub struct ServiceKeySettings {
    pub id: String,
    pub source: Source,
    /// The expected public key, if it is configured.
    pub public_key: Option<PublicKey>,
    pub callers: Callers,
}

settings! {
    struct RawService for ServiceSettings {
        /// The gRPC address. Any address other than loopback requires TLS.
        listen: Spanned<Parsed<Bind>> = Bind(DEFAULT_LISTEN) => {
            values: "address and port",
            show: |service| Shown::string(service.listen),
        }

        /// The PEM certificate chain. Set it together with `tls_key`.
        tls_cert: Option<Spanned<String>> => {
            values: "path",
            show: |service| {
                Shown::if_set(service.tls.as_ref(), |tls| Shown::string(tls.certificate.display()))
            },
        }

        /// The PEM private key.
        tls_key: Option<Spanned<String>> => {
            values: "path, permissions 0600",
            show: |service| {
                Shown::if_set(service.tls.as_ref(), |tls| Shown::string(tls.key.display()))
            },
        }

        /// One `[[service.key]]` per key.
        key: Option<Vec<RawServiceKey>> => {
            values: "tables",
            if_unset: "required",
        }
    }
}

settings! {
    struct RawServiceKey for ServiceKeySettings {
        /// The unique name that callers use.
        id: Spanned<String> => {
            values: "text of 1 to 128 bytes",
            if_unset: "required",
        }

        /// A [whole key](#key-backends) of type `ed25519`, `secp256k1` or `secp256k1eth`.
        key: KeyTable => {
            values: "table",
            if_unset: "required",
            show: |key| {
                Shown::toml(render(&KeySource::Whole(key.source.clone()), ShowPin::Hidden).as_str())
            },
        }

        /// The expected public key, which is served even while the backend is unreachable.
        public_key: Option<Spanned<Parsed<PublicKeyText>>> => {
            values: "base64",
            show: |key| {
                Shown::if_set(key.public_key.as_ref().map(PublicKey::base64), Shown::string)
            },
        }

        /// The [fingerprints](signer-service.md#certificates) of the permitted callers. A list
        /// requires TLS.
        callers: Option<Spanned<toml::Value>> => {
            values: r#"`"any"`, or a list such as `["sha256:c11a26c2…"]`"#,
            if_unset: r#"`"any"`; required with TLS"#,
            show: |key| Shown::string(&key.callers),
        }
    }
}

pub(super) fn parse_service(
    raw: Spanned<RawService>,
    context: &ParseContext<'_>,
) -> Result<ServiceSettings, ConfigError> {
    let lines = &context.lines;
    let table_line = lines.line(&raw);
    let raw = raw.into_inner();
    let listen_line = raw.listen.as_ref().map_or(table_line, |listen| lines.line(listen));
    let Bind(listen) = raw.listen();

    let incomplete_tls = |found: &Spanned<String>, what: &str| {
        lines
            .line(found)
            .refuse(format_args!("[service] has {what}; set both for TLS, or neither on loopback"))
    };
    let tls = match (raw.tls_cert, raw.tls_key) {
        (Some(certificate), Some(key)) => Some(TlsFiles {
            certificate: context.root.join(certificate.into_inner()),
            key: context.root.join(key.into_inner()),
        }),
        (Some(found), None) => return Err(incomplete_tls(&found, "tls_cert but no tls_key")),
        (None, Some(found)) => return Err(incomplete_tls(&found, "tls_key but no tls_cert")),
        (None, None) => None,
    };

    if tls.is_none() && !listen.ip().to_canonical().is_loopback() {
        return Err(listen_line.refuse(format_args!(
            "[service] listen = \"{listen}\" is not loopback, so it needs TLS. Set tls_cert and \
             tls_key to a PEM certificate and its key, and set `callers` in each [[service.key]] \
             to the clients' certificate fingerprints. Alternatively, listen on 127.0.0.1"
        )));
    }

    let mut ids = BTreeSet::new();
    let mut keys = Vec::new();
    for raw in raw.key.unwrap_or_default() {
        let line = lines.line(&raw.id);
        let key = parse_service_key(raw, tls.is_some(), context)?;
        if !ids.insert(key.id.clone()) {
            return Err(line.refuse(format_args!(
                "duplicate service key id {:?}; give one of the keys another id",
                key.id
            )));
        }
        keys.push(key);
    }
    if keys.is_empty() {
        return Err(table_line.refuse(
            "[service] has no key; add a [[service.key]] with `id` and `key`, or remove [service]",
        ));
    }

    Ok(ServiceSettings { listen, tls, keys })
}

fn parse_service_key(
    mut raw: RawServiceKey,
    has_tls: bool,
    context: &ParseContext<'_>,
) -> Result<ServiceKeySettings, ConfigError> {
    let line = context.lines.line(&raw.id);
    let id = raw.id.into_inner();
    if id.is_empty() || id.len() > MAX_ID_BYTES || id.chars().any(char::is_control) {
        return Err(line.refuse(format_args!(
            "a service key's id must have 1 to {MAX_ID_BYTES} bytes and no control characters; \
             found {id:?}"
        )));
    }

    let key_line = context.lines.line(&raw.key);
    let source = match parse_key_source(&mut raw.key, context)? {
        KeySource::Whole(source) => source,
        KeySource::Threshold => {
            return Err(key_line.refuse(format_args!(
                "service key {id:?} has backend = \"threshold\", which is only for consensus keys; \
                 use file, pkcs11, awskms or vault"
            )));
        }
    };
    let algorithm = source.algorithm();
    if matches!(algorithm, Algorithm::MlDsa65 | Algorithm::Bls12381) {
        return Err(key_line.refuse(format_args!(
            "service key {id:?} has algorithm = \"{algorithm}\", but the service supports only \
             \"ed25519\", \"secp256k1\" and \"secp256k1eth\""
        )));
    }

    let callers = match raw.callers {
        None if has_tls => {
            return Err(line.refuse(format_args!(
                "service key {id:?} has no callers. With TLS, list the certificate fingerprints of \
                 the allowed clients in callers = [\"sha256:…\"], or set callers = \"any\""
            )));
        }
        None => Callers::Any,
        Some(raw) => {
            let line = context.lines.line(&raw);
            let callers = parse_callers(raw.get_ref())
                .map_err(|error| line.refuse(format_args!("service key {id:?}: {error}")))?;
            if !has_tls && callers != Callers::Any {
                return Err(line.refuse(format_args!(
                    "service key {id:?} has callers, but clients cannot be identified without TLS. \
                     Set tls_cert and tls_key, or remove `callers` to let every process on this \
                     machine use the key"
                )));
            }
            callers
        }
    };

    let pinned = raw.public_key.as_ref();
    let public_key =
        pinned.map(|pinned| public_key(pinned, algorithm, &context.lines)).transpose()?;
    Ok(ServiceKeySettings { id, source, public_key, callers })
}

fn parse_callers(value: &toml::Value) -> Result<Callers, CallersError> {
    match value {
        toml::Value::String(word) if word == "any" => Ok(Callers::Any),
        toml::Value::Array(pins) => {
            let pins: Option<Vec<&str>> = pins.iter().map(toml::Value::as_str).collect();
            Callers::pinned(pins.ok_or(CallersError::InvalidFormat)?)
        }
        _ => Err(CallersError::InvalidFormat),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::Settings;

    const KEY: &str = "key = { backend = \"file\", path = \"k\" }";
    const TLS: &str = "tls_cert = \"c.pem\"\ntls_key = \"k.pem\"\n";

    fn parse(text: &str) -> Result<ServiceSettings, ConfigError> {
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h"))?;
        Ok(settings.service.unwrap())
    }

    #[track_caller]
    fn assert_refused(text: &str, line: usize, expected: &str) {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.starts_with(&format!("f:{line}: {expected}")), "{error}");
    }

    #[test]
    fn service_key_on_loopback_needs_only_an_id_and_a_backend() {
        let service = parse(&format!("[service]\n[[service.key]]\nid = \"a\"\n{KEY}\n")).unwrap();
        assert_eq!(service.listen, "127.0.0.1:2224".parse().unwrap());
        assert_eq!((service.tls, service.keys.len()), (None, 1));
        let key = &service.keys[0];
        assert_eq!((key.source.algorithm(), &key.callers), (Algorithm::Ed25519, &Callers::Any));
        assert!(matches!(&key.source, Source::File(file) if file.path == Path::new("/h/k")));
    }

    #[test]
    fn service_accepts_a_network_address_with_tls_and_callers() {
        let pin = format!("sha256:{}", "0f".repeat(32));
        let text = format!(
            "[service]\nlisten = \"0.0.0.0:2224\"\n{TLS}[[service.key]]\nid = \"a\"\ncallers = [\"{pin}\"]\n\
             key = {{ backend = \"file\", path = \"k\", algorithm = \"secp256k1eth\" }}\n\
             [[service.key]]\nid = \"b\"\ncallers = \"any\"\n{KEY}\n"
        );

        let service = parse(&text).unwrap();
        assert_eq!(service.tls.unwrap().certificate, Path::new("/h/c.pem"));
        assert_eq!(service.keys[0].callers, Callers::pinned([pin.as_str()]).unwrap());
        assert_eq!(service.keys[0].source.algorithm(), Algorithm::Secp256k1Eth);
        assert_eq!(service.keys[1].callers, Callers::Any);
    }

    #[test]
    fn service_refuses_plaintext_on_non_loopback_addresses() {
        for listen in ["10.0.0.1:1", "0.0.0.0:1", "[::]:1", "[::ffff:10.0.0.1]:1"] {
            let text = format!(
                "[service]\nlisten = \"{listen}\"\n[[service.key]]\nid = \"a\"\ncallers = \"any\"\n{KEY}\n"
            );
            assert_refused(
                &text,
                2,
                &format!("[service] listen = \"{listen}\" is not loopback, so it needs TLS"),
            );
        }

        for listen in ["127.0.0.5:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            let text =
                format!("[service]\nlisten = \"{listen}\"\n[[service.key]]\nid = \"a\"\n{KEY}\n");
            parse(&text).unwrap();
        }
    }

    #[test]
    fn service_callers_are_required_with_tls_and_refused_without_it() {
        let pin = format!("callers = [\"sha256:{}\"]", "0f".repeat(32));
        let with = |tls: &str, callers: &str| {
            format!("[service]\n{tls}[[service.key]]\nid = \"a\"\n{KEY}\n{callers}\n")
        };

        assert_refused(&with(TLS, ""), 5, "service key \"a\" has no callers");
        assert_refused(
            &with("", &pin),
            5,
            "service key \"a\" has callers, but clients cannot be identified",
        );

        for (callers, source) in [
            ("callers = []", CallersError::Empty),
            ("callers = \"all\"", CallersError::InvalidFormat),
            ("callers = [1]", CallersError::InvalidFormat),
            ("callers = [\"sha256:0f\"]", CallersError::InvalidFingerprint("sha256:0f".into())),
        ] {
            assert_refused(&with(TLS, callers), 7, &format!("service key \"a\": {source}"));
        }
    }

    #[test]
    fn service_refuses_partial_tls_and_unsupported_or_duplicate_keys() {
        let half = format!("[service]\ntls_key = \"k\"\n[[service.key]]\nid = \"a\"\n{KEY}\n");
        assert_refused(&half, 2, "[service] has tls_key but no tls_cert");
        assert_refused(
            &half.replace("tls_key", "tls_cert"),
            2,
            "[service] has tls_cert but no tls_key",
        );

        let with = |id: &str, key: &str| format!("[service]\n[[service.key]]\nid = {id}\n{key}\n");
        let share = with("\"a\"", "key = { backend = \"threshold\" }");
        assert_refused(&share, 4, "service key \"a\" has backend = \"threshold\"");
        let lattice = "key = { backend = \"file\", path = \"k\", algorithm = \"ml_dsa_65\" }";
        let expected = "service key \"a\" has algorithm = \"ml_dsa_65\"";
        assert_refused(&with("\"a\"", lattice), 4, expected);

        let twice = format!("{}[[service.key]]\nid = \"a\"\n{KEY}\n", with("\"a\"", KEY));
        assert_refused(&twice, 6, "duplicate service key id \"a\"");
        for id in ["\"\"", "\"a\\n\""] {
            let expected = "a service key's id must have 1 to 128 bytes and no control characters";
            assert_refused(&with(id, KEY), 3, expected);
        }

        assert_refused("[service]\n", 1, "[service] has no key");
        let pinned = format!("{}public_key = \"AAAA\"\n", with("\"a\"", KEY));
        assert_refused(&pinned, 5, "public_key: ed25519 public keys have 32 bytes, not 3");
    }
}
