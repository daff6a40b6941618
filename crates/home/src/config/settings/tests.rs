//! Tests of parsing, validating and overriding `cosigner.toml`.

use std::collections::BTreeMap;

use cosigner_core::types::{Algorithm, CertificatePin, ClusterKey, Member, MemberId, PublicKey};

use super::*;
use crate::config::GiveUp;

const FULL_CONFIG: &str = r#"
[node]
id = 1
listen = "0.0.0.0:2222"
addresses = { 2 = "10.0.0.99:2222" }

[ops]
listen = ""

[log]
level = "debug"
format = "json"

[[chain]]
id = "cosmoshub-4"
key = { backend = "threshold" }
give_up_after = "never"

[[chain]]
id = "osmosis-1"
key = { backend = "threshold" }

[[validator]]
chain_id = "cosmoshub-4"
address = "tcp://10.0.0.1:26659"

[[validator]]
chain_id = "cosmoshub-4"
address = "unix://run/privval.sock"
"#;

const MINIMAL_CONFIG: &str = "[node]\nid = 1\nlisten = \"0.0.0.0:2222\"\n\
                     [[chain]]\nid = \"c\"\nkey = { backend = \"threshold\" }\n";

fn parse(text: &str) -> Result<Settings, ConfigError> {
    Settings::parse(text, Path::new("/h/cosigner.toml"), Path::new("/h"))
}

fn refusal(text: &str) -> String {
    parse(text).unwrap_err().to_string()
}

#[test]
fn reads_every_key_of_the_documented_file() {
    let settings = parse(FULL_CONFIG).unwrap();
    let node = settings.node.as_ref().unwrap();
    assert_eq!(node.id.get(), 1);
    let moved = node.addresses.get(&MemberId::new(2).unwrap()).unwrap();
    assert_eq!(moved.to_string(), "10.0.0.99:2222");

    assert_eq!(settings.ops_listen, None);
    assert_eq!(settings.log.level.as_str(), "debug");
    assert_eq!(settings.log.format, LogFormat::Json);

    assert_eq!(settings.chains[0].give_up_after, GiveUp::Never);
    assert_eq!(settings.chains[1].give_up_after, GiveUp::default());
    let sockets: Vec<String> = settings.validators.iter().map(|v| v.address.to_string()).collect();
    assert_eq!(sockets, ["tcp://10.0.0.1:26659", "unix:///h/run/privval.sock"]);
}

#[test]
fn omitted_settings_get_their_defaults() {
    let settings = parse(MINIMAL_CONFIG).unwrap();
    assert_eq!(settings.ops_listen, Some("127.0.0.1:2223".parse().unwrap()));
    assert_eq!(settings.log.level.as_str(), "info");
    assert_eq!(settings.log.format, LogFormat::Text);
    assert!(settings.validators.is_empty());
}

#[test]
fn non_rp_extensions_require_privval_v2() {
    let text = refusal(&format!("{MINIMAL_CONFIG}non_rp_extensions = true\n"));
    assert!(text.starts_with("/h/cosigner.toml:7: chain c has non_rp_extensions"), "{text}");
    let text = refusal(&format!("{MINIMAL_CONFIG}privval_version = \"v3\"\n"));
    assert!(text.contains("\"v2\""), "{text}");
}

#[test]
fn unknown_setting_is_refused_with_its_line_and_a_suggestion() {
    let text = refusal(&MINIMAL_CONFIG.replace("listen =", "listn ="));
    assert!(text.starts_with("/h/cosigner.toml:3: unknown field `listn`"), "{text}");
    assert!(text.ends_with("did you mean `listen`?"), "{text}");
    let text = refusal(&MINIMAL_CONFIG.replace("[[chain]]", "witness_di = \"/run\"\n[[chain]]"));
    assert!(text.starts_with("/h/cosigner.toml:4: unknown field `witness_di`"), "{text}");
}

#[test]
fn standalone_signer_config_requires_a_whole_key() {
    let standalone = MINIMAL_CONFIG.replace("[node]\nid = 1\nlisten = \"0.0.0.0:2222\"\n", "");
    let text = refusal(&standalone);
    assert!(text.starts_with("/h/cosigner.toml:3: chain c has key"), "{text}");
    assert!(text.contains("needs a [node]"), "{text}");

    let whole = standalone.replace("\"threshold\"", "\"file\", path = \"k\"");
    let settings = parse(&whole).unwrap();
    assert!(settings.node.is_none());
    assert_eq!(settings.chains[0].public_key, None);
}

#[test]
fn public_key_setting_is_accepted_only_for_whole_keys() {
    let key = "key = { backend = \"threshold\" }\n";
    let pinned = |key: &str, value: &str| {
        parse(&MINIMAL_CONFIG.replace(
            "key = { backend = \"threshold\" }\n",
            &format!("{key}public_key = {value}\n"),
        ))
    };
    let whole = "key = { backend = \"file\", path = \"k\" }\n";
    let base64 = "\"CQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQk=\"";

    let settings = pinned(whole, base64).unwrap();
    assert_eq!(settings.chains[0].public_key, Some(PublicKey::ed25519([9; 32])));

    let text = pinned(key, base64).unwrap_err().to_string();
    assert!(text.starts_with("/h/cosigner.toml:7: public_key is for whole keys only"), "{text}");

    for (invalid, expected) in [
        ("\"CQk=\"", "have 32 bytes, not 2"),
        ("\"???\"", "a public key in base64"),
        ("\"\"", "have 32 bytes, not 0"),
        ("7", "a string"),
    ] {
        let text = pinned(whole, invalid).unwrap_err().to_string();
        assert!(text.starts_with("/h/cosigner.toml:7: "), "{text}");
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn public_key_setting_is_parsed_with_the_keys_algorithm() {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    // The curve's generator.
    let point = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
    let point = hex::decode(point).unwrap();
    let pinned = |algorithm: Algorithm, bytes: &[u8]| {
        parse(&MINIMAL_CONFIG.replace(
            "key = { backend = \"threshold\" }\n",
            &format!(
                "key = {{ backend = \"file\", path = \"k\", algorithm = \"{algorithm}\" }}\n\
                 public_key = \"{}\"\n",
                BASE64.encode(bytes)
            ),
        ))
    };

    for algorithm in Algorithm::ALL {
        let bytes = vec![2; algorithm.public_key_bytes()];
        let expected = PublicKey::new(algorithm, bytes.clone()).unwrap();
        let settings = pinned(algorithm, &bytes).unwrap();
        assert_eq!(settings.chains[0].public_key, Some(expected));
        let text = pinned(algorithm, &[2; 40]).unwrap_err().to_string();
        assert!(text.starts_with("/h/cosigner.toml:7: public_key: "), "{text}");
        assert!(text.contains(algorithm.name()) && text.contains("not 40"), "{text}");
    }

    // CometBFT v2 shows this key uncompressed.
    let key = PublicKey::new(Algorithm::Secp256k1Eth, point).unwrap();
    let settings = pinned(Algorithm::Secp256k1Eth, &key.uncompressed().unwrap()).unwrap();
    assert_eq!(settings.chains[0].public_key, Some(key));
}

#[test]
fn algorithm_must_match_the_member_list() {
    let members = (1..=3).map(|n: u8| Member {
        id: MemberId::new(n.into()).unwrap(),
        address: format!("10.0.0.{n}:2222"),
        certificate: CertificatePin([n; 32]),
    });
    let key = ClusterKey {
        chain: ChainId::new("c").unwrap(),
        public_key: PublicKey::new(Algorithm::Secp256k1Eth, vec![2; 33]).unwrap(),
        threshold: None,
        generation: 1,
        verifying_shares: BTreeMap::new(),
    };
    let cluster = Cluster::new(1, members.collect(), vec![key]).unwrap();

    let against = |algorithm: &str| {
        let text = format!(
            "[node]\nid = 1\nlisten = \"0.0.0.0:2222\"\n[[chain]]\nid = \"c\"\n\
             key = {{ backend = \"file\", path = \"k\"{algorithm} }}\n"
        );
        parse(&text).unwrap().check_against(&cluster, Path::new("/h/cosigner.toml"))
    };

    against(", algorithm = \"secp256k1eth\"").unwrap();
    for (algorithm, name) in [("", "ed25519"), (", algorithm = \"secp256k1\"", "secp256k1")] {
        let text = against(algorithm).unwrap_err().to_string();
        let set = format!("algorithm = \"{name}\"");
        assert!(text.contains(&set) && text.contains("set algorithm = \"secp256k1eth\""), "{text}");
    }
}

#[test]
fn public_key_and_key_kind_must_match_the_member_list() {
    let member = |n: u8| Member {
        id: MemberId::new(n.into()).unwrap(),
        address: format!("10.0.0.{n}:2222"),
        certificate: CertificatePin([n; 32]),
    };
    let key = ClusterKey {
        chain: ChainId::new("c").unwrap(),
        public_key: PublicKey::ed25519([9; 32]),
        threshold: None,
        generation: 1,
        verifying_shares: BTreeMap::new(),
    };
    let cluster = Cluster::new(1, [1, 2].map(member).to_vec(), vec![key]).unwrap();

    let mut settings =
        parse(&MINIMAL_CONFIG.replace("threshold\"", "file\", path = \"k\"")).unwrap();
    let check = |settings: &Settings| settings.check_against(&cluster, Path::new("f"));
    let refused = |settings: &Settings| check(settings).unwrap_err().to_string();

    check(&settings).unwrap();
    settings.chains[0].public_key = Some(PublicKey::ed25519([9; 32]));
    check(&settings).unwrap();

    settings.chains[0].public_key = Some(PublicKey::ed25519([8; 32]));
    let text = refused(&settings);
    assert!(text.starts_with("f: chain c has public_key = \"CAgICAg"), "{text}");
    assert!(text.contains("but cluster.toml has \"CQkJCQk"), "{text}");

    let text = refused(&parse(MINIMAL_CONFIG).unwrap());
    assert!(text.starts_with("f: cluster.toml lists a whole key for chain c"), "{text}");
    let text = refused(&parse(&MINIMAL_CONFIG.replace("\"c\"", "\"d\"")).unwrap());
    assert!(text.starts_with("f: cluster.toml has no [[key]] for chain d; it has keys for c."));
}

#[test]
fn invalid_setting_values_are_refused_with_an_explanation() {
    let cases = [
        ("id = 1", "id = 0", ":2: ", "between 1 and 15"),
        ("id = 1", "id = 16", ":2: ", "16"),
        ("0.0.0.0:2222", "2222", ":3: ", "ip:port"),
        ("id = \"c\"", "id = \"\"", ":5: ", "empty"),
    ];
    for (from, to, line, expected) in cases {
        let text = refusal(&MINIMAL_CONFIG.replacen(from, to, 1));
        assert!(text.contains(line) && text.contains(expected), "{to}: {text}");
    }

    for (extra, expected) in [
        ("[log]\nlevel = \"loud\"\n", "not a log level"),
        ("[log]\nformat = \"xml\"\n", "not a log format"),
        ("[ops]\nlisten = \"x\"\n", "ip:port"),
        ("[[validator]]\nchain_id = \"c\"\naddress = \"noise://x@a:1\"\n", "not a valid peer ID"),
        ("[noise]\nidentify = \"a\"\n", "did you mean `identity`?"),
        ("[[validator]]\nchain_id = \"d\"\naddress = \"tcp://a:1\"\n", "no [[chain]]"),
        (
            "[[chain]]\nid = \"c\"\nkey = { backend = \"threshold\" }\n",
            "duplicate [[chain]] entry for c",
        ),
    ] {
        let text = refusal(&format!("{MINIMAL_CONFIG}{extra}"));
        assert!(text.contains(expected), "{extra}: {text}");
    }

    let text = refusal(&format!("{MINIMAL_CONFIG}height_jump = {{ most = 5, per_second = 0 }}\n"));
    assert!(text.contains(":7: ") && text.contains("a number from 1"), "{text}");
    assert!(refusal("").starts_with("/h/cosigner.toml: no [[chain]] is configured. Add one"));
}

#[test]
fn cluster_config_may_have_no_chains() {
    let mut settings = parse("[node]\nid = 1\nlisten = \"0.0.0.0:2222\"\n").unwrap();
    assert!(settings.chains.is_empty() && settings.validators.is_empty());
    let overrides =
        Overrides { validators: vec!["tcp://b:2".parse().unwrap()], ..Overrides::default() };
    let refused = settings.apply_overrides(&overrides, Path::new("/h")).unwrap_err().to_string();
    assert!(refused.contains("none is configured yet"), "{refused}");
}

#[test]
fn duplicate_node_address_is_refused() {
    let validator = "[[validator]]\nchain_id = \"c\"\naddress = \"tcp://a:1\"\n";
    let text = refusal(&format!("{MINIMAL_CONFIG}{validator}{validator}"));
    let expected = "/h/cosigner.toml:11: duplicate [[validator]] entry for tcp://a:1; remove one";
    assert_eq!(text, expected);
}

#[test]
fn flags_override_the_settings_file() {
    let mut settings = parse(MINIMAL_CONFIG).unwrap();
    let overrides = Overrides {
        validators: vec!["tcp://b:2".parse().unwrap(), "unix://s".parse().unwrap()],
        ops_listen: Some("127.0.0.1:9".parse().unwrap()),
        log_level: Some("warn".parse().unwrap()),
        log_format: Some(LogFormat::Json),
    };
    settings.apply_overrides(&overrides, Path::new("/h")).unwrap();

    let sockets: Vec<String> = settings.validators.iter().map(|v| v.address.to_string()).collect();
    assert_eq!(sockets, ["tcp://b:2", "unix:///h/s"]);
    assert_eq!(settings.ops_listen, Some("127.0.0.1:9".parse().unwrap()));
    assert_eq!(settings.log.level.as_str(), "warn");
    assert_eq!(settings.log.format, LogFormat::Json);
}

#[test]
fn validator_flag_is_refused_when_several_chains_are_configured() {
    let mut settings = parse(FULL_CONFIG).unwrap();
    let overrides =
        Overrides { validators: vec!["tcp://b:2".parse().unwrap()], ..Overrides::default() };
    let refused = settings.apply_overrides(&overrides, Path::new("/h")).unwrap_err().to_string();
    assert!(refused.starts_with("--validator (or COSIGNER_VALIDATOR)"), "{refused}");
    assert!(refused.contains("2 are configured. Add [[validator]]"), "{refused}");
}

const VALIDATOR: &str = "[[validator]]\nchain_id = \"c\"\naddress = \"tcp://a:1\"\n";

#[test]
fn misspelt_setting_in_any_table_gets_its_line_and_a_suggestion() {
    let height_jump = "height_jump = { mst = 1 }\n";
    let pkcs11 = "key = { backend = \"pkcs11\", module = \"m\", tokn_label = \"a\" }";
    let whole = MINIMAL_CONFIG.replace("key = { backend = \"threshold\" }", pkcs11);
    for (text, line, found, suggestion) in [
        (format!("{MINIMAL_CONFIG}[lgo]\nlevel = \"info\"\n"), 7, "lgo", "log"),
        (MINIMAL_CONFIG.replace("listen =", "lisen ="), 3, "lisen", "listen"),
        (format!("{MINIMAL_CONFIG}[ops]\nlisten = \"\"\nlistenn = \"\"\n"), 9, "listenn", "listen"),
        (format!("{MINIMAL_CONFIG}[log]\nlevl = \"info\"\n"), 8, "levl", "level"),
        (format!("{MINIMAL_CONFIG}giveup_after = \"3s\"\n"), 7, "giveup_after", "give_up_after"),
        (format!("{MINIMAL_CONFIG}{height_jump}"), 7, "mst", "most"),
        (whole, 6, "tokn_label", "token_label"),
        (format!("{MINIMAL_CONFIG}{VALIDATOR}chain-id = \"c\"\n"), 10, "chain-id", "chain_id"),
    ] {
        let refusal = refusal(&text);
        assert!(refusal.starts_with(&format!("/h/cosigner.toml:{line}: ")), "{text}\n{refusal}");
        assert!(refusal.contains(&format!("`{found}`")), "{text}\n{refusal}");
        assert!(refusal.ends_with(&format!("did you mean `{suggestion}`?")), "{text}\n{refusal}");
    }
}

#[test]
fn invalid_value_error_names_the_line_key_and_allowed_values() {
    for (text, line, key, allowed) in [
        (MINIMAL_CONFIG.replace("id = 1", "id = 16"), 2, "id", "between 1 and 15"),
        (MINIMAL_CONFIG.replace("id = 1", "id = \"one\""), 2, "id", "a member ID from 1 to 15"),
        (MINIMAL_CONFIG.replace("\"0.0.0.0:2222\"", "2222"), 3, "listen", "ip:port"),
        (MINIMAL_CONFIG.replace("\"0.0.0.0:2222\"", "true"), 3, "listen", "ip:port"),
        (MINIMAL_CONFIG.replace("\"0.0.0.0:2222\"", "[]"), 3, "listen", "expected a string"),
        (
            format!("{MINIMAL_CONFIG}[log]\nlevel = 3\n"),
            8,
            "level",
            "error, warn, info, debug or trace",
        ),
        (format!("{MINIMAL_CONFIG}[log]\nformat = \"xml\"\n"), 8, "format", "\"text\" or \"json\""),
        (format!("{MINIMAL_CONFIG}[ops]\nlisten = \":2223\"\n"), 8, "listen", "ip:port"),
        (format!("{MINIMAL_CONFIG}give_up_after = 3\n"), 7, "give_up_after", "\"3s\""),
        (format!("{MINIMAL_CONFIG}give_up_after = \"2h\"\n"), 7, "give_up_after", "\"never\""),
        (
            format!("{MINIMAL_CONFIG}give_up_after = \"61m\"\n"),
            7,
            "give_up_after",
            "between 1ms and 1h",
        ),
        (format!("{MINIMAL_CONFIG}privval_version = 2\n"), 7, "privval_version", "\"v2\""),
        (
            format!("{MINIMAL_CONFIG}non_rp_extensions = 1\n"),
            7,
            "non_rp_extensions",
            "expected a boolean",
        ),
        (format!("{MINIMAL_CONFIG}raw_bytes = true\n"), 7, "raw_bytes", "celestia"),
        (format!("{MINIMAL_CONFIG}height_jump = 5\n"), 7, "height_jump", "{ most = 10000"),
        (
            format!("{MINIMAL_CONFIG}height_jump = {{ most = -1 }}\n"),
            7,
            "most",
            "a number, 0 or more",
        ),
        (
            format!("{MINIMAL_CONFIG}height_jump = {{ per_second = 4294967296 }}\n"),
            7,
            "per_second",
            "a number from 1 to 4294967295",
        ),
        (format!("{MINIMAL_CONFIG}bech32_prefix = \"Cosmos\"\n"), 7, "bech32_prefix", "lower-case"),
        (format!("{MINIMAL_CONFIG}{}", VALIDATOR.replace("tcp://", "")), 9, "address", "tcp://"),
    ] {
        let refusal = refusal(&text);
        let prefix = format!("/h/cosigner.toml:{line}: `{key}`: ");
        assert!(refusal.starts_with(&prefix), "{text}\n{refusal}");
        assert!(refusal.contains(allowed), "{text}\n{refusal}");
    }
}

#[test]
fn malformed_table_error_shows_the_correct_syntax() {
    let text = refusal(&MINIMAL_CONFIG.replace("[[chain]]", "[chain]"));
    assert!(text.contains("two brackets, as in [[chain]]"), "{text}");
    let text = refusal("log = 3\n");
    assert!(text.starts_with("/h/cosigner.toml:1: `log`: "), "{text}");
    assert!(text.contains("a table [log]"), "{text}");
}
