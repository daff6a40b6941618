//! Tests of the `key` table and the equivalent flags of `init`.

use super::*;
use crate::config::{ConfigError, Settings};

/// Parses a `cosigner.toml` that has these fields in its chain's `key`, on line 3.
fn settings(key: &str) -> Result<Settings, ConfigError> {
    let text = format!("[[chain]]\nid = \"c\"\nkey = {{ {key} }}\n");
    Settings::parse(&text, Path::new("/h/cosigner.toml"), Path::new("/h"))
}

fn source(key: &str) -> Source {
    match settings(key).unwrap_or_else(|error| panic!("{key}: {error}")).chains.remove(0).key {
        KeySource::Whole(source) => source,
        KeySource::Threshold => panic!("{key}"),
    }
}

#[track_caller]
fn assert_refused(key: &str, expected: &[&str]) -> String {
    let text = settings(key).err().unwrap_or_else(|| panic!("{key} is taken")).to_string();
    assert!(text.starts_with("/h/cosigner.toml:3: "), "{key}: {text}");
    for word in expected {
        assert!(text.contains(word), "{key}: no {word:?} in {text}");
    }
    text
}

const TOKEN: &str = "backend = \"pkcs11\", module = \"/m.so\"";

#[test]
fn reads_a_key_file_inside_and_outside_the_home() {
    for (path, found) in [("key.json", "/h/key.json"), ("/k/key.json", "/k/key.json")] {
        let read = source(&format!("backend = \"file\", path = \"{path}\""));
        assert_eq!(
            read,
            Source::File(FileSource { algorithm: Algorithm::Ed25519, path: found.into() })
        );
    }
}

#[test]
fn pkcs11_source_parses_every_token_key_and_pin_option() {
    let read = source(
        "backend = \"pkcs11\", module = \"m.so\", token_label = \"t\", key_label = \"k\", pin_file = \"pin\"",
    );
    let expected = Pkcs11Source {
        algorithm: Algorithm::Ed25519,
        module: "/h/m.so".into(),
        token: Token::Label("t".to_owned()),
        key_label: Some("k".to_owned()),
        key_id: None,
        pin: Pin::File("/h/pin".into()),
    };
    assert_eq!(read, Source::Pkcs11(expected));

    let read = source(&format!(
        "{TOKEN}, slot = 0, key_label = \"k\", key_id = \"01fF\", pin_env = \"A_1\""
    ));
    let expected = Pkcs11Source {
        algorithm: Algorithm::Ed25519,
        module: "/m.so".into(),
        token: Token::Slot(0),
        key_label: Some("k".to_owned()),
        key_id: Some(vec![1, 255]),
        pin: Pin::Env("A_1".to_owned()),
    };
    assert_eq!(read, Source::Pkcs11(expected));

    let Source::Pkcs11(read) =
        source(&format!("{TOKEN}, slot = 9, key_id = \"01\", pin = \"12 34\""))
    else {
        panic!();
    };
    assert_eq!(read.pin, Pin::Inline(Zeroizing::new("12 34".to_owned())));
    assert!(!format!("{read:?}").contains("12 34"));
}

#[test]
fn awskms_source_parses_with_and_without_optional_fields() {
    let bare = AwsKmsSource {
        algorithm: Algorithm::Ed25519,
        key_id: "alias/validator".to_owned(),
        region: None,
        profile: None,
        endpoint: None,
    };
    assert_eq!(
        source("backend = \"awskms\", key_id = \"alias/validator\""),
        Source::AwsKms(bare.clone())
    );

    let full = AwsKmsSource {
        region: Some("us-east-1".to_owned()),
        profile: Some("p".to_owned()),
        endpoint: Some("http://127.0.0.1:4566".to_owned()),
        ..bare
    };
    let read = source(
        "backend = \"awskms\", key_id = \"alias/validator\", region = \"us-east-1\", profile = \"p\", \
         endpoint = \"http://127.0.0.1:4566\"",
    );
    assert_eq!(read, Source::AwsKms(full));
}

#[test]
fn reads_the_algorithm_of_a_whole_key_in_both_spellings() {
    let file = "backend = \"file\", path = \"k\"";
    let kms = "backend = \"awskms\", key_id = \"k\"";
    let token = &format!("{TOKEN}, slot = 1, key_label = \"k\", pin_env = \"A\"");

    for backend in [file, kms, token] {
        assert_eq!(source(backend).algorithm(), Algorithm::Ed25519);
        for algorithm in Algorithm::ALL {
            let text = format!("{backend}, algorithm = \"{algorithm}\"");
            if matches!(algorithm, Algorithm::MlDsa65 | Algorithm::Bls12381) && backend != file {
                assert_refused(&text, &[algorithm.name(), "Use a key file", "backend = \"file\""]);
                continue;
            }
            let read = source(&text);
            assert_eq!(read.algorithm(), algorithm);

            // The rendered table parses back to the same source.
            let shown = render(&KeySource::Whole(read.clone()), ShowPin::InFull);
            assert_eq!(source(shown.trim_matches(['{', '}', ' '])), read);
            let is_explicit = algorithm != Algorithm::Ed25519;
            assert_eq!(shown.contains("algorithm"), is_explicit, "{}", *shown);
        }
    }

    let read = source(&format!("{file}, algorithm = \"mldsa65\""));
    assert_eq!(read.algorithm(), Algorithm::MlDsa65);
    assert_refused(
        &format!("{file}, algorithm = \"rsa\""),
        &["`algorithm`", "secp256k1eth", "\"rsa\""],
    );
    assert_refused(&format!("{file}, algorithm = 1"), &["`algorithm`: expected a string"]);
}

#[test]
fn only_ed25519_and_bls_keys_can_be_split() {
    let threshold = "backend = \"threshold\", algorithm =";
    for algorithm in ["secp256k1", "secp256k1eth", "ml_dsa_65", "mldsa65"] {
        let expected =
            ["only Ed25519 and BLS12-381 keys can be split", "whole key", "or in a cluster"];
        assert_refused(&format!("{threshold} \"{algorithm}\""), &expected);
    }

    // An explicit Ed25519 is accepted. The error is only about the missing cluster.
    let text = settings(&format!("{threshold} \"ed25519\"")).unwrap_err().to_string();
    assert!(text.contains("needs a [node]"), "{text}");
}

#[test]
fn unknown_or_missing_backend_error_lists_the_backends() {
    let all = ["file", "pkcs11", "awskms", "vault", "threshold"];
    assert_refused("backend = \"ledger\"", &[&["\"ledger\""], all.as_slice()].concat());
    assert_refused("path = \"x\"", &[&["needs a `backend`"], all.as_slice()].concat());
    assert_refused("backend = 1", &["needs a `backend`"]);
}

#[test]
fn foreign_or_misspelt_backend_fields_are_refused_with_a_hint() {
    assert_refused(
        "backend = \"file\", path = \"x\", module = \"y\"",
        &["file backend does not accept `module`", "it takes `path`"],
    );
    assert_refused(
        "backend = \"threshold\", path = \"x\"",
        &["threshold backend does not accept `path`", "no other fields"],
    );
    assert_refused(
        "backend = \"file\", pth = \"x\"",
        &["not accept `pth`", "did you mean `path`?"],
    );
    assert_refused(
        "backend = \"awskms\", key_label = \"x\"",
        &["`key_id`, `region`, `profile`, `endpoint` and `algorithm`"],
    );
    assert_refused(&format!("{TOKEN}, pins = \"98765\""), &["did you mean `pin`?"]);
}

#[test]
fn key_source_error_names_the_line_of_the_invalid_field() {
    let text =
        "[[chain]]\nid = \"c\"\n[chain.key]\nbackend = \"file\"\npath = \"x\"\nregion = \"y\"\n";
    let refused = Settings::parse(text, Path::new("f"), Path::new("/"));
    let text = refused.unwrap_err().to_string();
    assert!(text.starts_with("f:6: the file backend does not accept `region`"), "{text}");
}

#[test]
fn key_source_refuses_missing_or_empty_fields() {
    assert_refused("backend = \"file\"", &["file backend needs `path`"]);
    assert_refused("backend = \"pkcs11\", slot = 1", &["pkcs11 backend needs `module`"]);
    assert_refused("backend = \"awskms\", region = \"x\"", &["awskms backend needs `key_id`"]);
    assert_refused(&format!("{TOKEN}, slot = 1, pin = \"1\""), &["needs `key_label` or `key_id`"]);
    assert_refused("backend = \"file\", path = \"\"", &["`path`: must not be empty"]);
    assert_refused(
        "backend = \"awskms\", key_id = \"k\", profile = \"\"",
        &["`profile`: must not be empty"],
    );
}

#[test]
fn pkcs11_source_requires_exactly_one_token_and_one_pin() {
    let rest = "key_label = \"k\", pin = \"98765\"";
    let token = ["exactly one of `token_label` and `slot`"];
    assert_refused(&format!("{TOKEN}, {rest}"), &[token.as_slice(), &["found none"]].concat());
    let both = assert_refused(&format!("{TOKEN}, {rest}, slot = 1, token_label = \"t\""), &token);
    assert!(both.ends_with("found `token_label` and `slot`"), "{both}");

    let rest = "key_label = \"k\", slot = 1";
    let pin = ["exactly one of `pin`, `pin_env` and `pin_file`"];
    assert_refused(&format!("{TOKEN}, {rest}"), &[pin.as_slice(), &["found none"]].concat());
    for (pins, found) in [
        ("pin = \"98765\", pin_env = \"A\"", "found `pin` and `pin_env`"),
        ("pin_env = \"A\", pin_file = \"f\"", "found `pin_env` and `pin_file`"),
        ("pin = \"98765\", pin_file = \"f\"", "found `pin` and `pin_file`"),
    ] {
        let text = assert_refused(&format!("{TOKEN}, {rest}, {pins}"), &pin);
        assert!(text.ends_with(found) && !text.contains("98765"), "{text}");
    }
}

#[test]
fn key_source_refuses_invalid_values() {
    let rest = "pin_env = \"A\", key_label = \"k\"";
    assert_refused(&format!("{TOKEN}, {rest}, slot = -1"), &["`slot`", "0 or more", "-1"]);
    assert_refused(
        &format!("{TOKEN}, {rest}, slot = \"1\""),
        &["`slot`: expected a number, found string"],
    );
    assert_refused("backend = \"file\", path = 7", &["`path`: expected a string, found integer"]);

    for wrong in ["0", "xyz", "0x01"] {
        let key = format!("{TOKEN}, slot = 1, pin_env = \"A\", key_id = \"{wrong}\"");
        assert_refused(&key, &["`key_id`", "hexadecimal", wrong]);
    }

    let kms = "backend = \"awskms\", key_id = \"k\"";
    for wrong in ["us east 1", "US-EAST-1", "a/b", "a.b"] {
        assert_refused(&format!("{kms}, region = \"{wrong}\""), &["`region`", "us-east-1", wrong]);
    }
    for wrong in ["http://kms.example", "kms.example", "ftp://a"] {
        assert_refused(
            &format!("{kms}, endpoint = \"{wrong}\""),
            &["`endpoint`", wrong, "https://"],
        );
    }
}

/// No error shows a PIN, even if it is malformed or in the wrong field.
#[test]
fn key_source_errors_never_show_a_pin() {
    let rest = "slot = 1, key_label = \"k\"";
    for pin in [
        "pin = 98765",
        "pin = [\"98765\"]",
        "pin_env = \"98765\"",
        "pin_env = \"98765-a\"",
        "pin_env = 98765",
        "pin_file = 98765",
        "pni = \"98765\"",
        "pin = \"98765\", pin_env = \"98765\"",
        "pin = \"98765\", slott = 1",
    ] {
        let text = assert_refused(&format!("{TOKEN}, {rest}, {pin}"), &[]);
        assert!(!text.contains("98765"), "{text}");
    }

    for chain in ["[[chain]]", "[service]\n[[service.key]]"] {
        for key in ["\"98765\"", "98765", "[\"98765\"]", "\"98765, expected 98765\""] {
            let text = format!("{chain}\nid = \"c\"\nkey = {key}\n");
            let text =
                Settings::parse(&text, Path::new("f"), Path::new("/")).unwrap_err().to_string();
            assert!(
                text.contains(" `key`: expected a map, found ") && !text.contains("98765"),
                "{text}"
            );
        }
    }

    let text = assert_refused(
        &format!("{TOKEN}, {rest}, pin_env = \"98765\""),
        &["name of an environment"],
    );
    assert!(text.contains("`pin_env`"), "{text}");
}

#[test]
fn key_flags_are_validated_like_settings_and_named_as_flags() {
    let fields = |backend: &str, values: &[(&str, &str)]| {
        let value =
            |(name, value): &(&str, &str)| ((*name).to_owned(), Value::String((*value).to_owned()));
        let values = values.iter().map(value).collect();
        KeyFields::new(backend, values, Spelling::Flags).source(Path::new("/w"))
    };
    let text = |backend: &str, values: &[(&str, &str)]| {
        fields(backend, values).unwrap_err().error.to_string()
    };

    let found = fields("file", &[("path", "k")]).unwrap();
    assert_eq!(
        found,
        KeySource::Whole(Source::File(FileSource {
            algorithm: Algorithm::Ed25519,
            path: "/w/k".into()
        }))
    );

    assert_eq!(text("file", &[]), "the file backend needs --path");
    let foreign = text("file", &[("path", "k"), ("token_label", "t")]);
    assert_eq!(
        foreign,
        "the file backend does not accept --token-label; it takes --path and --algorithm"
    );

    let pin = text("pkcs11", &[("module", "m"), ("token_label", "t"), ("key_label", "k")]);
    assert_eq!(pin, "the pkcs11 backend takes exactly one of --pin-env and --pin-file; found none");
}

const VAULT: &str = r#"backend = "vault", url = "https://v", key_name = "k", token_file = "t""#;

#[test]
fn vault_source_is_normalised_and_rendered() {
    let shown = |source| render(&KeySource::Whole(source), ShowPin::Hidden).to_string();
    let relative = |source| with_paths(&source, |path| path.strip_prefix("/h").unwrap().into());
    assert_eq!(shown(relative(source(VAULT))), format!("{{ {VAULT} }}"));

    let full = VAULT.replace("//v", "//v/") + r#", mount = "/a/b/", ca_file = "c""#;
    let expected = VAULT.replace("key_name", r#"mount = "a/b", key_name"#);
    assert_eq!(shown(relative(source(&full))), format!(r#"{{ {expected}, ca_file = "c" }}"#));
}

#[test]
fn vault_url_must_be_encrypted_or_on_loopback() {
    assert_refused(&VAULT.replace("https", "http"), &["`url`", "not encrypted"]);
    source(&VAULT.replace("https://v", "http://127.0.0.1:8200"));
}

#[test]
fn invalid_vault_fields_are_refused_without_showing_a_token() {
    let token = "hvs.0123456789abcdefghijklmn";
    for (key, expected) in [
        (VAULT.replace("//v", "//v/v1/transit"), "without /v1"),
        (VAULT.replace("//v", "//v/a b"), "`url`"),
        (VAULT.replace("//v", &format!("//v?token={token}")), "query"),
        (VAULT.replace("//v", &format!("//{token}@v")), "`token_file`"),
        (VAULT.replace("\"k\"", "\"transit/keys/k\""), "`key_name`"),
        (VAULT.replace("\"t\"", &format!("{token:?}")), "not the token itself"),
        (format!("{VAULT}, token = {token:?}"), "does not accept `token`"),
        (format!("{VAULT}, mount = \"a/../sys\""), "`mount`"),
        (format!("{VAULT}, mount = \"/\""), "`mount`"),
        (format!("{VAULT}, algorithm = \"secp256k1\""), "only ed25519"),
    ] {
        assert!(!assert_refused(&key, &[expected]).contains(token), "{key}");
    }
}
