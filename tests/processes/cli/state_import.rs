//! `state import`: the formats of all supported signers, imports of several files, and refusals.
//!
//! Except in the standalone test, each home starts with its watermark at 12345/2/3 (height, round
//! and step).

use std::fs;

use cosigner_home::Home;
use serde_json::{Value, json};
use support::ceremony::{CHAIN, Ceremony, CommandOutput, split, state_show_json};
use support::standalone::StandaloneHome;
use support::states::{Precommit, tmkms};

fn height(ceremony: &Ceremony) -> i64 {
    state_show_json(ceremony)["watermark"]["height"].as_i64().unwrap()
}

/// A watermark in round 0, as `state show --json` prints it.
fn watermark_at(height: i64, step: u8) -> Value {
    json!({ "height": height, "round": 0, "step": step })
}

/// Writes each `(name, text)` pair as a file, and imports the files into home 1.
fn import(ceremony: &Ceremony, from: &str, files: &[(&str, String)]) -> CommandOutput {
    let paths: Vec<String> = files
        .iter()
        .map(|(name, text)| {
            ceremony.write(name, text);
            ceremony.path(name)
        })
        .collect();
    let mut args = vec!["import", "--from", from];
    args.extend(paths.iter().map(String::as_str));
    ceremony.state(1, &args)
}

fn import_one(ceremony: &Ceremony, from: &str, text: String) -> CommandOutput {
    import(ceremony, from, &[("priv_validator_state.json", text)])
}

#[test]
fn state_import_raises_the_watermark_from_every_supported_format() {
    let ceremony = split();
    let signed = |height| Precommit::new(CHAIN, height, 1);
    let files = [
        ("cometbft", signed(13_000).cometbft(), signed(13_000).signbytes()),
        ("kms", signed(13_001).cometbft(), signed(13_001).signbytes()),
        ("horcrux", signed(13_002).horcrux(), signed(13_002).signbytes()),
        ("cometkms", signed(13_003).cometkms(), signed(13_003).signbytes()),
        ("cometkms", signed(13_004).cometbft(), signed(13_004).signbytes()),
    ];

    let mut last = "12345/2/3".to_owned();
    for (from, text, signbytes) in files {
        let output = import_one(&ceremony, from, text).assert_success();
        let now = format!("{}/0/3", height(&ceremony));
        assert!(output.contains(&format!("before: watermark {last}")), "{from}: {output}");
        assert!(output.contains(&format!("now: watermark {now}\n")), "{from}: {output}");
        assert!(output.contains("into every other cosigner"), "{output}");
        assert_eq!(state_show_json(&ceremony)["signbytes"], signbytes, "{from}");
        last = now;
    }
    assert!(ceremony.check(1).assert_success().contains("watermark 13004/0/3"));

    // tmkms stores no sign bytes, and counts steps from 0.
    let output = import_one(&ceremony, "tmkms", tmkms(13_005, 1)).assert_success();
    assert!(output.contains("now: watermark 13005/0/2, signed content unknown"), "{output}");
    assert_eq!(state_show_json(&ceremony)["signbytes"], Value::Null);
}

#[test]
fn state_import_never_lowers_the_watermark_and_is_idempotent() {
    let ceremony = split();
    let newest = Precommit::new(CHAIN, 13_000, 1);
    import_one(&ceremony, "cometbft", newest.cometbft()).assert_success();
    let before = fs::read(ceremony.watermark(1)).unwrap();

    let lower = [
        ("cometbft", Precommit::new(CHAIN, 12_999, 1).cometbft(), "12999/0/3"),
        ("tmkms", tmkms(13_000, 1), "13000/0/2"),
        ("cometbft", r#"{"height":"0","round":0,"step":0}"#.to_owned(), "never signed"),
    ];
    for (from, text, expected) in lower {
        let refused = import_one(&ceremony, from, text);
        refused.assert_exit(3, &[CHAIN, "13000/0/3", expected, "is never lowered"]);
    }

    let output = import_one(&ceremony, "cometbft", newest.cometbft()).assert_success();
    assert!(output.contains("nothing to raise: watermark 13000/0/3\n"), "{output}");
    assert_eq!(fs::read(ceremony.watermark(1)).unwrap(), before, "nothing was written");
}

#[test]
fn state_import_uses_the_highest_of_several_files() {
    let ceremony = split();
    let files = [
        ("c_priv_validator_state.json", Precommit::new(CHAIN, 13_000, 1).horcrux()),
        ("1_share_sign_state.json", Precommit::new(CHAIN, 13_001, 1).share()),
        ("2_share_sign_state.json", Precommit::new(CHAIN, 13_002, 1).share()),
        ("3_share_sign_state.json", Precommit::new(CHAIN, 12_000, 1).share()),
    ];
    let output = import(&ceremony, "horcrux", &files).assert_success();
    for line in ["1_share_sign_state.json: watermark 13001/0/3", "now: watermark 13002/0/3\n"] {
        assert!(output.contains(line), "{output}");
    }
    assert_eq!(
        state_show_json(&ceremony)["signbytes"],
        Precommit::new(CHAIN, 13_002, 1).signbytes()
    );
}

#[test]
fn state_import_drops_sign_bytes_that_conflict_at_the_same_step() {
    let ceremony = split();
    let one_block = Precommit::new(CHAIN, 13_000, 1);
    let other = Precommit::new(CHAIN, 13_000, 2);
    let files = [
        ("1_share_sign_state.json", one_block.share()),
        ("2_share_sign_state.json", other.share()),
    ];
    import(&ceremony, "horcrux", &files).assert_success();
    let shown = state_show_json(&ceremony);
    assert_eq!(shown["watermark"], watermark_at(13_000, 3));
    assert_eq!(shown["signbytes"], Value::Null);

    // Importing one of the two again does not make the content known.
    import_one(&ceremony, "cometbft", one_block.cometbft()).assert_success();
    assert_eq!(state_show_json(&ceremony), shown);

    // The same applies if the home and the imported file disagree.
    import_one(&ceremony, "cometbft", Precommit::new(CHAIN, 13_001, 1).cometbft()).assert_success();
    import_one(&ceremony, "cometbft", Precommit::new(CHAIN, 13_001, 2).cometbft()).assert_success();
    assert_eq!(
        (height(&ceremony), state_show_json(&ceremony)["signbytes"].clone()),
        (13_001, Value::Null)
    );
}

#[test]
fn state_import_refuses_another_chain_or_key() {
    let ceremony = split();
    let before = fs::read(ceremony.watermark(1)).unwrap();

    let foreign = Precommit::new("other-1", 13_000, 1);
    let refused = import_one(&ceremony, "cometbft", foreign.cometbft());
    refused.assert_exit(3, &["priv_validator_state.json", "other-1", CHAIN, "state raise"]);
    let refused = import(&ceremony, "horcrux", &[("1_share_sign_state.json", foreign.share())]);
    refused.assert_exit(3, &["other-1", CHAIN]);

    let theirs = Precommit::from_seed([7; 32], CHAIN, 13_000, 1);
    for (from, text) in [("cometbft", theirs.cometbft()), ("horcrux", theirs.horcrux())] {
        let refused = import_one(&ceremony, from, text);
        refused.assert_exit(3, &["13000/0/3", "another key"]);
    }

    // One invalid file fails the whole import.
    let files =
        [("a.json", Precommit::new(CHAIN, 13_000, 1).cometbft()), ("b.json", theirs.cometbft())];
    import(&ceremony, "cometbft", &files).assert_exit(3, &["b.json", "another key"]);
    assert_eq!(fs::read(ceremony.watermark(1)).unwrap(), before, "nothing was written");
}

#[test]
fn state_import_checks_the_file_name_if_there_are_no_sign_bytes() {
    let ceremony = split();
    let refused = import(&ceremony, "tmkms", &[("other-1-consensus.json", tmkms(13_000, 2))]);
    refused.assert_exit(3, &["is for chain other-1", &format!("copy it to {CHAIN}.json")]);
    assert_eq!(height(&ceremony), 12_345);
    import(&ceremony, "tmkms", &[(&format!("{CHAIN}.json"), tmkms(13_000, 2))]).assert_success();

    // The chain ID in the sign bytes takes precedence over the file name.
    let signed = Precommit::new(CHAIN, 13_001, 1).cometbft();
    import(&ceremony, "cometbft", &[("other-1_priv_validator_state.json", signed)])
        .assert_success();
    assert_eq!(height(&ceremony), 13_001);
}

/// An invalid state file is refused, and the error suggests `state raise` instead.
#[test]
fn state_import_refuses_an_invalid_file_and_suggests_state_raise() {
    let ceremony = split();
    let cases = [
        ("cometbft", tmkms(13_000, 2), "CometBFT state file (priv_validator_state.json)"),
        (
            "tmkms",
            Precommit::new(CHAIN, 13_000, 1).cometbft(),
            "tmkms state file (priv_validator_state.json)",
        ),
        (
            "horcrux",
            "{}".to_owned(),
            "Horcrux state file (priv_validator_state.json or share_sign_state.json)",
        ),
        (
            "cometkms",
            r#"{"is_leader":true}"#.to_owned(),
            "CometKMS state file (priv_validator_state.json)",
        ),
        ("kms", r#"{"height":"5","round":0,"step":7}"#.to_owned(), "step 7"),
    ];
    for (from, text, expected) in cases {
        import_one(&ceremony, from, text).assert_exit(2, &[expected, "state raise --height H"]);
    }

    let state = Precommit::new(CHAIN, 13_000, 1).horcrux();
    import(&ceremony, "horcrux", &[("state.json", state)])
        .assert_exit(2, &["_share_sign_state.json"]);
    import(&ceremony, "kms", &[("long.json", " ".repeat(70_000))]).assert_exit(2, &["65536 bytes"]);
    let nowhere = ceremony.path("nowhere.json");
    ceremony.state(1, &["import", "--from", "kms", &nowhere]).assert_exit(2, &["nowhere.json"]);
    ceremony.state(1, &["import", "--from", "kms"]).assert_exit(2, &["FILE"]);
    ceremony.state(1, &["import", "--from", "vault", &nowhere]).assert_exit(2, &["tmkms"]);
    assert_eq!(height(&ceremony), 12_345);
}

#[test]
fn state_import_creates_a_missing_watermark_unless_the_file_is_unused() {
    let ceremony = split();
    fs::remove_file(ceremony.watermark(1)).unwrap();
    let fresh = r#"{"height":"0","round":0,"step":0}"#.to_owned();
    import_one(&ceremony, "cometbft", fresh)
        .assert_exit(3, &["never signed", "init --never-signed"]);
    ceremony.check(1).assert_exit(3, &["does not exist"]);

    let output = import_one(&ceremony, "tmkms", tmkms(13_000, 2)).assert_success();
    assert!(output.contains("created watermark 13000/0/3"), "{output}");
    assert!(ceremony.check(1).assert_success().contains("watermark 13000/0/3"));
}

#[test]
fn state_import_refuses_a_damaged_watermark() {
    let ceremony = split();
    fs::write(ceremony.watermark(1), b"short").unwrap();
    let refused = import_one(&ceremony, "tmkms", tmkms(13_000, 2));
    refused.assert_exit(3, &["has 5 bytes", "state raise", "Full command: cosigner state raise"]);
    assert_eq!(fs::read(ceremony.watermark(1)).unwrap(), b"short");
}

#[test]
fn state_import_keeps_the_ceiling_and_refuses_a_home_in_use() {
    let ceremony = split();
    ceremony.state(1, &["ceiling", "--height", "14000"]).assert_success();
    import_one(&ceremony, "tmkms", tmkms(13_000, 2)).assert_success();
    ceremony.state(1, &["raise", "--height", "13500"]).assert_success();
    assert_eq!(state_show_json(&ceremony)["ceiling"], 14_000);

    let held = Home::new(&ceremony.home(1)).lock().unwrap();
    import_one(&ceremony, "tmkms", tmkms(13_600, 2))
        .assert_exit(3, &["another process is using this home"]);
    drop(held);
    assert_eq!(height(&ceremony), 13_500);
}

#[test]
fn standalone_state_import_creates_but_never_lowers_the_watermark() {
    let standalone = StandaloneHome::new();
    let import = |text: &str| {
        let path = standalone.write("priv_validator_state.json", text);
        standalone.state(&["import", "--from", "cometbft", &path])
    };
    let watermark = || {
        let shown = standalone.state(&["show", "--json"]).assert_success();
        serde_json::from_str::<Value>(&shown).unwrap()[0]["watermark"].clone()
    };

    let theirs = Precommit::from_seed([7; 32], CHAIN, 100, 1);
    import(&theirs.cometbft()).assert_exit(3, &["another key"]);
    let output = import(&Precommit::new(CHAIN, 100, 1).cometbft()).assert_success();
    assert_eq!(watermark(), watermark_at(100, 3));
    assert!(!output.contains("other cosigner"), "{output}");

    let refused = import(&Precommit::new(CHAIN, 99, 1).cometbft());
    refused.assert_exit(3, &["99/0/3", "100/0/3", "is never lowered"]);
    import(&Precommit::new(CHAIN, 101, 1).cometbft()).assert_success();
    assert_eq!(watermark(), watermark_at(101, 3));
}
