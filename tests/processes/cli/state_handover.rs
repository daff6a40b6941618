//! `state ceiling`, `state export` and `state reset`, for cluster members and standalone signers.
//!
//! Each cluster member starts with its watermark at 12345/2/3 (height, round and step). These homes
//! have never run, so no boot record proves that their disks are current, and an export needs
//! `--disk-is-never-restored`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use cosigner_home::Home;
use serde_json::Value;
use support::ceremony::{
    self, CHAIN, Ceremony, CommandOutput, cosigner_with_stdin, split, state_show_json,
};
use support::standalone::StandaloneHome;
use support::states::Precommit;

/// `state reset` with an answer on standard input.
fn reset(ceremony: &Ceremony, chain: &str, typed: &str) -> CommandOutput {
    let home = ceremony.home(1).display().to_string();
    cosigner_with_stdin(typed, &["state", "reset", "--chain-id", chain, "--home", &home])
}

#[test]
fn ceiling_can_be_set_shown_changed_and_cleared() {
    let ceremony = split();
    assert_eq!(state_show_json(&ceremony)["ceiling"], Value::Null);
    let output = ceremony.state(1, &["ceiling", "--height", "20000"]).assert_success();
    assert!(output.contains("ceiling before: none\nceiling now: 20000\n"), "{output}");
    assert!(output.contains("the same ceiling on every cosigner of the cluster"), "{output}");
    assert_eq!(state_show_json(&ceremony)["ceiling"], 20_000);

    let text = ceremony.state(1, &["show"]).assert_success();
    assert!(text.contains("ceiling 20000, nothing above this height is signed"), "{text}");
    assert!(text.contains("active up to height 20000"), "{text}");
    assert!(ceremony.check(1).assert_success().contains("watermark 12345/2/3, ceiling 20000\n"));

    let output =
        ceremony.state(1, &["ceiling", "--chain-id", CHAIN, "--height", "12000"]).assert_success();
    assert!(output.contains("ceiling before: 20000\nceiling now: 12000\n"), "{output}");
    assert!(output.contains("will sign nothing for this chain"), "{output}");
    assert!(output.contains("Do NOT start the new signer just above the ceiling"), "{output}");

    let output = ceremony.state(1, &["ceiling", "--clear"]).assert_success();
    assert!(output.contains("ceiling before: 12000\nceiling now: none\n"), "{output}");
    assert_eq!(state_show_json(&ceremony)["ceiling"], Value::Null);
    assert_eq!(state_show_json(&ceremony)["watermark"]["height"], 12_345);
}

#[test]
fn ceiling_far_below_the_watermark_is_refused_unless_it_is_already_stored() {
    let ceremony = split();
    let set = |height| ceremony.state(1, &["ceiling", "--height", height]);
    for height in ["1234", "11344"] {
        set(height).assert_exit(3, &["more than 1000 below", "--height 12345"]);
        assert_eq!(state_show_json(&ceremony)["ceiling"], Value::Null);
    }
    set("11345").assert_success();

    ceremony.state(1, &["raise", "--height", "20000"]).assert_success();
    set("11345").assert_success();
    set("11346").assert_exit(3, &["more than 1000 below"]);
    assert_eq!(state_show_json(&ceremony)["ceiling"], 11_345);
    ceremony.state(1, &["ceiling", "--clear"]).assert_success();
}

#[test]
fn ceiling_survives_a_watermark_repair() {
    let ceremony = split();
    ceremony.state(1, &["ceiling", "--height", "20000"]).assert_success();
    let mut bytes = fs::read(ceremony.watermark(1)).unwrap();
    bytes[100] ^= 1;
    fs::write(ceremony.watermark(1), &bytes).unwrap();

    let refused = ceremony.state(1, &["ceiling", "--clear"]);
    refused.assert_exit(3, &["slot 0 is damaged", "Full command: cosigner state raise"]);
    ceremony.state(1, &["raise", "--height", "13000"]).assert_success();
    assert_eq!(state_show_json(&ceremony)["ceiling"], 20_000);
}

/// `state ceiling` needs either `--height` or `--clear`, and exclusive access to the home.
#[test]
fn state_ceiling_requires_one_flag_and_exclusive_access_to_the_home() {
    let ceremony = split();
    ceremony.state(1, &["ceiling"]).assert_exit(2, &["--height", "--clear"]);
    ceremony.state(1, &["ceiling", "--clear", "--height", "5"]).assert_exit(2, &["cannot be used"]);
    ceremony.state(1, &["ceiling", "--height", "0"]).assert_exit(2, &["a number from 1"]);
    let other = ["ceiling", "--chain-id", "other-1", "--clear"];
    ceremony.state(1, &other).assert_exit(2, &["other-1", CHAIN]);

    let held = Home::new(&ceremony.home(1)).lock().unwrap();
    let refused = ceremony.state(1, &["ceiling", "--height", "20000"]);
    refused.assert_exit(3, &["another process is using this home"]);
    drop(held);
    assert_eq!(state_show_json(&ceremony)["ceiling"], Value::Null);
}

/// Checks the field types that CometBFT's `LoadFilePV` expects, and returns height, round and step.
fn parse_file_pv(text: &str) -> (i64, i32, i8) {
    let state: Value = serde_json::from_str(text).unwrap();
    let object = state.as_object().unwrap();
    let known = ["height", "round", "step", "signature", "signbytes"];
    assert!(object.keys().all(|field| known.contains(&field.as_str())), "{text}");
    assert_eq!(object.contains_key("signature"), object.contains_key("signbytes"), "{text}");
    (
        object["height"].as_str().unwrap().parse().unwrap(),
        i32::try_from(object["round"].as_i64().unwrap()).unwrap(),
        i8::try_from(object["step"].as_i64().unwrap()).unwrap(),
    )
}

#[test]
fn state_export_without_a_signature_omits_sign_bytes_and_warns() {
    let ceremony = split();
    let exported = ceremony.state(1, &["export", "--disk-is-never-restored"]);
    assert_eq!(exported.code, 0, "{}", exported.stderr);
    assert_eq!(exported.stdout, "{\n  \"height\": \"12345\",\n  \"round\": 2,\n  \"step\": 3\n}\n");
    for expected in [
        "refuse to sign this exact step",
        "Keep this cosigner stopped",
        "from every cosigner (at least 2",
    ] {
        assert!(exported.stderr.contains(expected), "{}", exported.stderr);
    }

    // Sign bytes that are known from an import are not exported without a signature either.
    ceremony.write("s.json", &Precommit::new(CHAIN, 13_000, 1).cometbft());
    ceremony.state(1, &["import", "--from", "cometbft", &ceremony.path("s.json")]).assert_success();
    let text = ceremony
        .state(1, &["export", "--disk-is-never-restored", "--chain-id", CHAIN])
        .assert_success();
    assert_eq!((parse_file_pv(&text), text.contains("signbytes")), ((13_000, 0, 3), false));
}

#[test]
fn raised_watermark_is_exported_as_the_last_step_of_its_height() {
    let ceremony = split();
    ceremony.state(1, &["raise", "--height", "14000"]).assert_success();
    let exported = ceremony.state(1, &["export", "--disk-is-never-restored"]);
    assert!(exported.stderr.contains("at or below this height"), "{}", exported.stderr);
    assert_eq!(parse_file_pv(&exported.assert_success()), (14_000, i32::MAX, 3));
}

#[test]
fn state_export_and_import_round_trip() {
    let ceremony = split();
    for height in ["14000", "15000"] {
        ceremony.state(1, &["raise", "--height", height]).assert_success();
        let text = ceremony.state(1, &["export", "--disk-is-never-restored"]).assert_success();
        ceremony.write(height, &text);
        ceremony
            .state(2, &["import", "--from", "cometbft", &ceremony.path(height)])
            .assert_success();
        assert_eq!(
            ceremony.state(2, &["export", "--disk-is-never-restored"]).assert_success(),
            text
        );
    }

    let output = ceremony
        .state(1, &["import", "--from", "cometbft", &ceremony.path("15000")])
        .assert_success();
    assert!(output.contains("nothing to raise"), "{output}");
    let older = ceremony.state(1, &["import", "--from", "cometbft", &ceremony.path("14000")]);
    older.assert_exit(3, &["14000", "15000"]);
}

#[test]
fn ceiling_survives_an_export_and_reimport() {
    let ceremony = split();
    ceremony.state(1, &["ceiling", "--height", "20000"]).assert_success();
    let exported = ceremony.state(1, &["export", "--disk-is-never-restored"]).assert_success();
    assert_eq!(state_show_json(&ceremony)["key_state"], "handed_over");

    let raised = ceremony.state(1, &["ceiling", "--height", "30000"]);
    raised.assert_exit(3, &["handed over", "Nothing was changed"]);

    ceremony.write("back.json", &exported);
    ceremony
        .state(1, &["import", "--from", "cometbft", &ceremony.path("back.json")])
        .assert_success();
    let shown = ceremony.state(1, &["show"]).assert_success();
    assert!(shown.contains("ceiling 20000") && !shown.contains("handed over"), "{shown}");
}

#[test]
fn state_export_creates_a_private_file_and_never_overwrites() {
    let ceremony = split();
    let out = ceremony.path("exported.json");
    let exported = ceremony.state(1, &["export", "--disk-is-never-restored", "--out", &out]);
    assert_eq!((exported.code, exported.stdout.as_str()), (0, ""), "{}", exported.stderr);
    let before = fs::read_to_string(&out).unwrap();
    assert_eq!(parse_file_pv(&before), (12_345, 2, 3));
    assert_eq!(fs::metadata(&out).unwrap().permissions().mode() & 0o7777, 0o600);

    ceremony.state(1, &["raise", "--height", "14000"]).assert_success();
    ceremony
        .state(1, &["export", "--disk-is-never-restored", "--out", &out])
        .assert_exit(3, &["already exists", "another name"]);
    assert_eq!(fs::read_to_string(&out).unwrap(), before);

    let nowhere = ceremony.path("no/such/place.json");
    ceremony
        .state(1, &["export", "--disk-is-never-restored", "--out", &nowhere])
        .assert_exit(1, &["cannot write the file"]);
}

#[test]
fn state_export_refuses_a_home_in_use_or_a_damaged_watermark() {
    let ceremony = split();
    let held = Home::new(&ceremony.home(1)).lock().unwrap();
    ceremony
        .state(1, &["export", "--disk-is-never-restored"])
        .assert_exit(3, &["another process is using this home"]);
    drop(held);

    fs::write(ceremony.watermark(1), b"short").unwrap();
    let refused = ceremony.state(1, &["export", "--disk-is-never-restored"]);
    refused.assert_exit(3, &["has 5 bytes", "state raise"]);
    assert_eq!(refused.stdout, "");
}

#[test]
fn state_reset_requires_typing_the_chain_id() {
    let ceremony = split();
    ceremony.state(1, &["ceiling", "--height", "20000"]).assert_success();
    let before = fs::read(ceremony.watermark(1)).unwrap();

    for typed in ["", "\n", "yes\n", "test-chain-\n", "test-chain-1 \n", "test-chain-11\n"] {
        let refused = reset(&ceremony, CHAIN, typed);
        let expected =
            ["12345/2/3", "DOUBLE SIGN", "Stop all cosigners", "Nothing was changed", CHAIN];
        refused.assert_exit(3, &expected);
        assert_eq!(refused.stdout, "");
    }
    assert_eq!(fs::read(ceremony.watermark(1)).unwrap(), before);

    let output = reset(&ceremony, CHAIN, "test-chain-1\n").assert_success();
    assert!(output.contains("before: watermark 12345/2/3"), "{output}");
    let shown = state_show_json(&ceremony);
    assert_eq!((&shown["watermark"], &shown["ceiling"]), (&Value::Null, &Value::Null));
    let text = ceremony.check(1).assert_success();
    assert!(text.contains("never signed"), "{text}");
    assert_eq!(
        parse_file_pv(&ceremony.state(1, &["export", "--disk-is-never-restored"]).assert_success()),
        (0, 0, 0)
    );

    // The other homes are unchanged.
    assert!(ceremony.check(2).assert_success().contains("watermark 12345/2/3"));
}

#[test]
fn state_reset_requires_a_known_chain_and_exclusive_access_to_the_home() {
    let ceremony = split();
    ceremony.state(1, &["reset"]).assert_exit(2, &["--chain-id"]);
    reset(&ceremony, "other-1", "other-1\n").assert_exit(2, &["other-1", CHAIN]);

    let held = Home::new(&ceremony.home(1)).lock().unwrap();
    let refused = reset(&ceremony, CHAIN, "test-chain-1\n");
    refused.assert_exit(3, &["another process is using this home"]);
    drop(held);
    assert!(ceremony.check(1).assert_success().contains("watermark 12345/2/3"));

    fs::remove_file(ceremony.watermark(1)).unwrap();
    reset(&ceremony, CHAIN, "test-chain-1\n").assert_exit(3, &["state init"]);
}

#[test]
fn state_handover_commands_have_an_example_in_their_help() {
    for command in ["import", "export", "ceiling", "reset"] {
        let help = ceremony::cosigner(&["state", command, "--help"]).assert_success();
        let example = format!("cosigner state {command} --");
        assert!(help.contains("Example") && help.contains(&example), "{help}");
    }
}

#[test]
fn state_handover_commands_work_on_a_standalone_signer() {
    let standalone = StandaloneHome::new();
    standalone.state(&["init", "--height", "100"]).assert_success();
    let output = standalone.state(&["ceiling", "--height", "200"]).assert_success();
    assert!(output.contains("ceiling now: 200") && !output.contains("cluster"), "{output}");
    let output = standalone.state(&["raise", "--height", "150"]).assert_success();
    assert!(!output.contains("cluster"), "{output}");
    let text = standalone.state(&["show"]).assert_success();
    assert!(text.contains("watermark 150/max") && text.contains("ceiling 200"), "{text}");

    let exported = standalone.state(&["export", "--disk-is-never-restored"]);
    assert!(exported.stderr.contains("Keep this cosigner stopped"), "{}", exported.stderr);
    assert!(!exported.stderr.contains("cosigners can sign"), "{}", exported.stderr);
    let text = exported.assert_success();
    assert_eq!(parse_file_pv(&text), (150, i32::MAX, 3));

    let exported = standalone.write("exported.json", &text);
    let output = standalone.state(&["import", "--from", "cometbft", &exported]).assert_success();
    assert!(output.contains("nothing to raise"), "{output}");

    let reset = ["reset", "--chain-id", CHAIN];
    standalone.state_with_stdin("no\n", &reset).assert_exit(3, &["Nothing was changed"]);
    let refused = standalone.state_with_stdin("no\n", &reset);
    assert!(!refused.stderr.contains("Stop all cosigners"), "{}", refused.stderr);
    assert!(!refused.stderr.contains("HANDED OVER"), "{}", refused.stderr);

    standalone.state(&["export", "--disk-is-never-restored"]).assert_success();
    standalone.state_with_stdin("no\n", &reset).assert_exit(3, &["THIS CHAIN IS HANDED OVER"]);
    standalone.state_with_stdin("test-chain-1\n", &reset).assert_success();
    assert!(standalone.state(&["show"]).assert_success().contains("never signed"));

    let output = standalone.state(&["import", "--from", "cometbft", &exported]).assert_success();
    assert!(output.contains("now: watermark 150/max"), "{output}");
}
