//! Input files and values with the quirks that editors, Windows, copy and paste, and other programs
//! introduce. Each is either read as intended, or refused with the cause and a remedy.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use support::ceremony::{
    ADDRESS, CHAIN, Ceremony, CommandOutput, and, cosigner, key_file, run, split, standalone_home,
    with, without,
};

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Runs `init` with `content` as the key file, and then removes the home.
fn init_key(ceremony: &Ceremony, content: &str) -> CommandOutput {
    ceremony.write("other.key", content);
    let ended = run(&with(ceremony.init_args(0), "--path", &ceremony.path("other.key")));
    let _ = fs::remove_dir_all(ceremony.path("home"));
    ended
}

/// The 64 bytes of the private key in the key file.
fn private_key() -> Vec<u8> {
    let file: Value = serde_json::from_str(&key_file()).unwrap();
    BASE64.decode(file["priv_key"]["value"].as_str().unwrap()).unwrap()
}

#[test]
fn key_files_are_accepted_with_line_wraps_crlf_bom_and_escapes() {
    let ceremony = Ceremony::new();
    let base64 = BASE64.encode(private_key());
    let (first, second) = base64.split_at(76);
    for content in [
        format!("{first}\n{second}\n"),
        format!("{BYTE_ORDER_MARK}{first}\r\n{second}\r\n"),
        format!("{BYTE_ORDER_MARK}{}", key_file().replace('\n', "\r\n")),
        key_file().replace('/', "\\/").replace('=', "\\u003D"),
    ] {
        let report = init_key(&ceremony, &content).assert_success();
        assert!(report.contains(ADDRESS), "{report}");
    }

    ceremony.write("key.json", &format!("{BYTE_ORDER_MARK}{}", key_file().replace('/', "\\/")));
    ceremony.split().assert_success();
}

/// A file that is not a validator key is refused with the cause, and its content is not printed.
#[test]
fn invalid_key_file_is_refused_without_printing_its_content() {
    let ceremony = Ceremony::new();
    let base64 = BASE64.encode(private_key());
    let node_key =
        format!(r#"{{"priv_key":{{"type":"tendermint/PrivKeyEd25519","value":"{base64}"}}}}"#);

    for (content, expected) in [("", "is empty"), (&node_key, "pub_key"), (&base64[4..], "bytes")] {
        let refused = init_key(&ceremony, content);
        refused.assert_exit(2, &["other.key", expected]);
        assert!(!refused.stderr.contains(&base64[4..20]), "{}", refused.stderr);
    }

    // A key file without `pub_key` is accepted if it matches `--public-key`.
    let public = BASE64.encode(&private_key()[32..]);
    ceremony.write("node.key", &node_key);
    let args = with(ceremony.init_args(0), "--path", &ceremony.path("node.key"));
    let other = BASE64.encode([7; 32]);
    assert_ne!(run(&and(args.clone(), &["--public-key", &other])).code, 0);
    ceremony.assert_nothing_written();
    run(&and(args, &["--public-key", &public])).assert_success();
}

#[test]
fn chain_id_with_quotes_whitespace_or_lookalike_characters_is_refused() {
    let ceremony = Ceremony::new();
    for (id, expected) in [
        ("\"test-chain-1\"", "quotes"),
        ("test-chain-1 ", "whitespace"),
        (" test-chain-1", "whitespace"),
        ("test-chain-1\u{200b}", "U+200B"),
        ("test-chain\u{2011}1", "U+2011"),
    ] {
        run(&with(ceremony.init_args(0), "--chain-id", id)).assert_exit(2, &[expected, "genesis"]);
        ceremony.split_with("--chain-id", id).assert_exit(2, &[expected, "genesis"]);
    }
    ceremony.assert_nothing_written();
}

/// Typos in the settings are reported, while a byte order mark and CRLF are accepted.
#[test]
fn settings_typos_are_reported_but_bom_and_crlf_are_accepted() {
    let ceremony = split();
    let file = ceremony.home(1).join("cosigner.toml");
    let base = fs::read_to_string(&file).unwrap();
    let listen = ceremony.address(0);

    for (from, to, expected) in [
        (format!("\"{listen}\""), listen, "in quotes"),
        ("id = 1".to_owned(), "id =\u{a0}1".to_owned(), "U+00A0"),
        (format!("id = \"{CHAIN}\""), format!("id = \u{201c}{CHAIN}\u{201d}"), "U+201C"),
        (format!("id = \"{CHAIN}\""), format!("id = \"{CHAIN} \""), "whitespace"),
    ] {
        ceremony.edit(1, "cosigner.toml", &from, &to);
        ceremony.check(1).assert_exit(2, &["cosigner.toml:", expected]);
        fs::write(&file, &base).unwrap();
    }

    fs::write(&file, format!("{BYTE_ORDER_MARK}{}", base.replace('\n', "\r\n"))).unwrap();
    ceremony.check(1).assert_success();
}

#[test]
fn oversized_files_are_refused_and_long_values_are_truncated_in_errors() {
    let ceremony = standalone_home();
    let file = ceremony.home(1).join("cosigner.toml");
    let base = fs::read_to_string(&file).unwrap();
    let level = format!("level = \"{}\"", "x".repeat(3_000_000));
    fs::write(&file, base.replace("level = \"info\"", &level)).unwrap();
    let refused = ceremony.check(1);
    refused.assert_exit(2, &["`level`", "use error, warn, info"]);
    assert!(refused.stderr.len() < 50_000, "{} bytes", refused.stderr.len());

    fs::write(&file, format!("{base}{}", "\n".repeat(5_000_000))).unwrap();
    ceremony.check(1).assert_exit(2, &["cosigner.toml", "larger than 4194304 bytes"]);

    let long = fs::File::create(ceremony.path("state.json")).unwrap();
    long.set_len(1 << 30).unwrap();
    let split = ceremony.split_with("--out", &ceremony.path("new"));
    split.assert_exit(2, &["--state-file", "larger than 4194304 bytes"]);
}

#[test]
fn legacy_state_files_are_read_and_a_quoted_round_suggests_other_formats() {
    let ceremony = standalone_home();
    let block = r#"{"hash":"AA","part_set_header":{"total":1,"hash":"BB"}}"#;
    let older =
        format!(r#"{BYTE_ORDER_MARK}{{"height":"13000","round":"0","step":2,"block_id":{block}}}"#);
    ceremony.write("older.json", &older);
    let path = ceremony.path("older.json");
    let output = ceremony.state(1, &["import", "--from", "tmkms", &path]).assert_success();
    assert!(output.contains("13000/0/3"), "{output}");

    ceremony.write("state.json", r#"{"height": "13001", "round": "0", "step": 3}"#);
    let new = ceremony.path("new");
    for args in [with(ceremony.args(), "--out", &new), with(ceremony.init_args(0), "--home", &new)]
    {
        run(&args)
            .assert_exit(2, &["--state-file", "--from tmkms", "--from horcrux", "--state-later"]);
    }

    ceremony.write("state.json", r#"{"height": "13001", "round": 99999999999, "step": 3}"#);
    ceremony.split_with("--out", &new).assert_exit(2, &["\"99999999999\" is not a valid round"]);
}

#[test]
fn share_file_copied_as_text_is_reported_and_passphrase_is_trimmed() {
    let ceremony = split();
    ceremony.write("passphrase", &format!("{BYTE_ORDER_MARK}correct horse battery\r\n\n"));
    let passphrase = ceremony.path("passphrase");
    let home = ceremony.home(1).display().to_string();
    let share = ceremony.path("1.share");
    let export = ["share", "export", "--home", &home, "--chain-id", CHAIN, "--out", &share];
    cosigner(&[export.as_slice(), &["--passphrase-file", &passphrase]].concat()).assert_success();

    let bytes = fs::read(&share).unwrap();
    let text: Vec<u8> = bytes
        .iter()
        .flat_map(|&byte| if byte == b'\n' { vec![b'\r', b'\n'] } else { vec![byte] })
        .collect();
    let marked = [BYTE_ORDER_MARK.as_bytes(), &bytes].concat();
    for damaged in [text, marked] {
        fs::write(&share, damaged).unwrap();
        let import = ["share", "import", "--home", &home, "--passphrase-file", &passphrase, &share];
        cosigner(&import).assert_exit(2, &["copied as text", "in binary mode"]);
    }
}

/// `--bech32-prefix` also accepts the longer and upper-case forms that other programs use.
#[test]
fn bech32_prefix_accepts_suffixed_and_uppercase_forms() {
    let ceremony = Ceremony::new();
    for prefix in ["osmovalconspub", "osmovalcons", "osmopub", "OSMO"] {
        let args = and(without(ceremony.init_args(0), "--validator"), &["--bech32-prefix", prefix]);
        let report = run(&args).assert_success();
        assert!(report.contains(" osmovalcons1"), "{report}");
        fs::remove_dir_all(ceremony.path("home")).unwrap();
    }
}

/// The first three prefixes belong to live networks. The last needs escaping in TOML.
#[test]
fn bech32_prefix_may_contain_punctuation() {
    let ceremony = Ceremony::new();
    let home = ceremony.path("home");
    for prefix in ["lava@", "addr_safro", "did:com:", "<a'\"\\#1>"] {
        let args = and(without(ceremony.init_args(0), "--validator"), &["--bech32-prefix", prefix]);
        let report = run(&args).assert_success();
        let address = cosigner(&["address", "--home", &home, "--format", "valcons"]);
        let address = address.assert_success();

        assert!(address.starts_with(&format!("{prefix}valcons1")), "{address}");
        assert!(report.contains(&address), "{report}");
        fs::remove_dir_all(&home).unwrap();
    }
}

#[test]
fn identity_file_with_bom_and_escapes_gives_the_same_peer_id() {
    let ceremony = standalone_home();
    let home = ceremony.home(1);
    let id = || cosigner(&["peer-id", "--home", &home.display().to_string()]).assert_success();
    let before = id();
    let file = home.join("identity.json");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{BYTE_ORDER_MARK}{}", text.replace('/', "\\/"))).unwrap();
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(id(), before);
}
