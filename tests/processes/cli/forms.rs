//! Files and values as people, Windows and other programs save or type them: read as they are meant, or refused
//! with the cause and what to do.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;

use crate::support::ceremony::{
    ADDRESS, CHAIN, Ceremony, Ended, alone, and, cosigner, key_file, run, split, with, without,
};

const MARK: &str = "\u{feff}";

/// `init` with this as its key file; nothing is left of the home.
fn init_key(ceremony: &Ceremony, content: &str) -> Ended {
    ceremony.write("other.key", content);
    let ended = run(&with(ceremony.init_args(0), "--path", &ceremony.path("other.key")));
    let _ = fs::remove_dir_all(ceremony.path("home"));
    ended
}

/// The 64 bytes of the private key in the key file.
fn private() -> Vec<u8> {
    let file: Value = serde_json::from_str(&key_file()).unwrap();
    BASE64.decode(file["priv_key"]["value"].as_str().unwrap()).unwrap()
}

#[test]
fn a_key_is_read_from_every_form_in_which_programs_keep_it() {
    let ceremony = Ceremony::new();
    let base64 = BASE64.encode(private());
    let (first, second) = base64.split_at(76);
    for content in [
        format!("{first}\n{second}\n"),
        format!("{MARK}{first}\r\n{second}\r\n"),
        format!("{MARK}{}", key_file().replace('\n', "\r\n")),
        key_file().replace('/', "\\/").replace('=', "\\u003D"),
    ] {
        let report = init_key(&ceremony, &content).done();
        assert!(report.contains(ADDRESS), "{report}");
    }
    ceremony.write("key.json", &format!("{MARK}{}", key_file().replace('/', "\\/")));
    ceremony.split().done();
}

#[test]
fn what_is_no_validators_key_is_refused_by_its_cause_and_never_shown() {
    let ceremony = Ceremony::new();
    let base64 = BASE64.encode(private());
    let node_key =
        format!(r#"{{"priv_key":{{"type":"tendermint/PrivKeyEd25519","value":"{base64}"}}}}"#);
    for (content, says) in [("", "is empty"), (&node_key, "pub_key"), (&base64[4..], "bytes")] {
        let refused = init_key(&ceremony, content);
        refused.refused(2, &["other.key", says]);
        assert!(!refused.stderr.contains(&base64[4..20]), "{}", refused.stderr);
    }
    // Where the public key is known, it says whose key that is.
    let public = BASE64.encode(&private()[32..]);
    ceremony.write("node.key", &node_key);
    let args = with(ceremony.init_args(0), "--path", &ceremony.path("node.key"));
    let other = BASE64.encode([7; 32]);
    assert_ne!(run(&and(args.clone(), &["--public-key", &other])).code, 0);
    ceremony.nothing_written();
    run(&and(args, &["--public-key", &public])).done();
}

#[test]
fn a_chain_id_that_is_copied_with_something_around_it_is_refused_where_it_is_typed() {
    let ceremony = Ceremony::new();
    for (id, says) in [
        ("\"test-chain-1\"", "quotes"),
        ("test-chain-1 ", "whitespace"),
        (" test-chain-1", "whitespace"),
        ("test-chain-1\u{200b}", "U+200B"),
        ("test-chain\u{2011}1", "U+2011"),
    ] {
        run(&with(ceremony.init_args(0), "--chain-id", id)).refused(2, &[says, "genesis"]);
        ceremony.split_with("--chain-id", id).refused(2, &[says, "genesis"]);
    }
    ceremony.nothing_written();
}

#[test]
fn a_slip_in_the_settings_is_named_and_what_windows_adds_is_none() {
    let ceremony = split();
    let file = ceremony.home(1).join("cosigner.toml");
    let base = fs::read_to_string(&file).unwrap();
    let listen = ceremony.address(0);
    for (from, to, says) in [
        (format!("\"{listen}\""), listen, "in quotes"),
        ("id = 1".to_owned(), "id =\u{a0}1".to_owned(), "U+00A0"),
        (format!("id = \"{CHAIN}\""), format!("id = \u{201c}{CHAIN}\u{201d}"), "U+201C"),
        (format!("id = \"{CHAIN}\""), format!("id = \"{CHAIN} \""), "whitespace"),
    ] {
        ceremony.edit(1, "cosigner.toml", &from, &to);
        ceremony.check(1).refused(2, &["cosigner.toml:", says]);
        fs::write(&file, &base).unwrap();
    }
    fs::write(&file, format!("{MARK}{}", base.replace('\n', "\r\n"))).unwrap();
    ceremony.check(1).done();
}

#[test]
fn files_that_are_far_too_long_are_not_read_whole_nor_shown_whole() {
    let ceremony = alone();
    let file = ceremony.home(1).join("cosigner.toml");
    let base = fs::read_to_string(&file).unwrap();
    let level = format!("level = \"{}\"", "x".repeat(3_000_000));
    fs::write(&file, base.replace("level = \"info\"", &level)).unwrap();
    let refused = ceremony.check(1);
    refused.refused(2, &["`level`", "use error, warn, info"]);
    assert!(refused.stderr.len() < 50_000, "{} bytes", refused.stderr.len());
    fs::write(&file, format!("{base}{}", "\n".repeat(5_000_000))).unwrap();
    ceremony.check(1).refused(2, &["cosigner.toml", "larger than 4194304 bytes"]);
    let long = fs::File::create(ceremony.path("state.json")).unwrap();
    long.set_len(1 << 30).unwrap();
    let split = ceremony.split_with("--out", &ceremony.path("new"));
    split.refused(2, &["--state-file", "larger than 4194304 bytes"]);
}

#[test]
fn state_files_of_older_programs_are_read_and_a_round_in_quotes_names_them() {
    let ceremony = alone();
    let block = r#"{"hash":"AA","part_set_header":{"total":1,"hash":"BB"}}"#;
    let older = format!(r#"{MARK}{{"height":"13000","round":"0","step":2,"block_id":{block}}}"#);
    ceremony.write("older.json", &older);
    let path = ceremony.path("older.json");
    let done = ceremony.state(1, &["import", "--from", "tmkms", &path]).done();
    assert!(done.contains("13000/0/3"), "{done}");
    ceremony.write("state.json", r#"{"height": "13001", "round": "0", "step": 3}"#);
    let new = ceremony.path("new");
    for args in [with(ceremony.args(), "--out", &new), with(ceremony.init_args(0), "--home", &new)]
    {
        run(&args).refused(2, &["--state-file", "--from tmkms", "--from horcrux", "--state-later"]);
    }
    ceremony.write("state.json", r#"{"height": "13001", "round": 99999999999, "step": 3}"#);
    ceremony.split_with("--out", &new).refused(2, &["\"99999999999\" is not a valid round"]);
}

#[test]
fn a_share_file_that_was_copied_as_text_says_so_and_a_passphrase_has_no_line_end() {
    let ceremony = split();
    ceremony.write("passphrase", &format!("{MARK}correct horse battery\r\n\n"));
    let passphrase = ceremony.path("passphrase");
    let (home, share) = (ceremony.home(1).display().to_string(), ceremony.path("1.share"));
    let export = ["share", "export", "--home", &home, "--chain-id", CHAIN, "--out", &share];
    cosigner(&[export.as_slice(), &["--passphrase-file", &passphrase]].concat()).done();
    let bytes = fs::read(&share).unwrap();
    let text: Vec<u8> = bytes
        .iter()
        .flat_map(|&byte| if byte == b'\n' { vec![b'\r', b'\n'] } else { vec![byte] })
        .collect();
    let marked = [MARK.as_bytes(), &bytes].concat();
    for damaged in [text, marked] {
        fs::write(&share, damaged).unwrap();
        let import = ["share", "import", "--home", &home, "--passphrase-file", &passphrase, &share];
        cosigner(&import).refused(2, &["copied as text", "in binary mode"]);
    }
}

#[test]
fn a_prefix_as_other_programs_are_told_it_is_the_chains_own() {
    let ceremony = Ceremony::new();
    for prefix in ["osmovalconspub", "osmovalcons", "osmopub", "OSMO"] {
        let args = and(without(ceremony.init_args(0), "--validator"), &["--bech32-prefix", prefix]);
        let report = run(&args).done();
        assert!(report.contains(" osmovalcons1"), "{report}");
        fs::remove_dir_all(ceremony.path("home")).unwrap();
    }
}

#[test]
fn an_identity_with_a_byte_order_mark_and_escapes_is_the_same_one() {
    let ceremony = alone();
    let home = ceremony.home(1);
    let id = || cosigner(&["peer-id", "--home", &home.display().to_string()]).done();
    let (before, file) = (id(), home.join("identity.json"));
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{MARK}{}", text.replace('/', "\\/"))).unwrap();
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(id(), before);
}
