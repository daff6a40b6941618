//! `state init`, `state raise` and `state show`, including the commands that error messages
//! suggest, run exactly as printed.
//!
//! Each home starts with its watermark at 12345/2/3 (height, round and step). A watermark file
//! holds two copies of its record, in slots of 4096 bytes.

use std::fs;

use cosigner_home::Home;
use serde_json::Value;
use support::ceremony::{self, CHAIN, Ceremony, cosigner, standalone_home};

fn split() -> Ceremony {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    ceremony
}

fn height(ceremony: &Ceremony, id: usize) -> Value {
    let shown: Value =
        serde_json::from_str(&ceremony.state(id, &["show", "--json"]).assert_success()).unwrap();
    shown[0]["watermark"]["height"].clone()
}

/// Flips one bit at each of these offsets in the watermark file.
fn corrupt_watermark(ceremony: &Ceremony, id: usize, offsets: &[usize]) {
    let path = ceremony.watermark(id);
    let mut bytes = fs::read(&path).unwrap();
    for offset in offsets {
        bytes[*offset] ^= 1;
    }
    fs::write(&path, bytes).unwrap();
}

/// Runs the command after "Full command: " in an error message, with `height` for H.
fn run_suggested_command(stderr: &str, height: &str) -> ceremony::CommandOutput {
    let (_, command) = stderr.split_once("Full command: cosigner ").unwrap();
    let words: Vec<&str> =
        command.split_whitespace().map(|word| if word == "H" { height } else { word }).collect();
    cosigner(&words)
}

#[test]
fn state_raise_never_lowers_the_watermark() {
    let ceremony = split();
    let raise =
        |height: &str| ceremony.state(1, &["raise", "--chain-id", CHAIN, "--height", height]);

    let before = fs::read(ceremony.watermark(1)).unwrap();
    for lower in ["1", "12344"] {
        raise(lower).assert_exit(3, &[CHAIN, "12345/2/3", "is never lowered", "has not reached"]);
    }
    assert_eq!(fs::read(ceremony.watermark(1)).unwrap(), before, "a refusal writes nothing");

    // Raising to the same height is allowed, because it also closes the rounds after 12345/2/3.
    let output = raise("12345").assert_success();
    assert!(output.contains("before: watermark 12345/2/3"), "{output}");
    assert!(output.contains("nothing at or below height 12345"), "{output}");
    assert!(output.contains("other cosigners to height 12345"), "{output}");

    raise("12345").assert_success();
    raise("20000").assert_success();
    raise("19999").assert_exit(3, &["20000", "is never lowered", "has not reached"]);
    assert_eq!(height(&ceremony, 1), 20000);
    assert!(ceremony.check(1).assert_success().contains("watermark 20000/max"));
    assert_eq!(height(&ceremony, 2), 12345, "other homes are not touched");
}

#[test]
fn state_raise_requires_a_valid_height_and_a_known_chain() {
    let ceremony = split();
    ceremony.state(1, &["raise", "--chain-id", CHAIN]).assert_exit(2, &["--height"]);
    for wrong in ["0", "-1", "9223372036854775808", "high"] {
        let height = format!("--height={wrong}");
        ceremony.state(1, &["raise", &height]).assert_exit(2, &["a number from 1"]);
    }
    let other = ["raise", "--chain-id", "other-1", "--height", "99999"];
    ceremony.state(1, &other).assert_exit(2, &["other-1", CHAIN]);

    // `--chain-id` is optional if there is only one chain.
    ceremony.state(1, &["raise", "--height", "99999"]).assert_success();
    assert_eq!(height(&ceremony, 1), 99999);
}

#[test]
fn suggested_command_repairs_a_watermark_with_one_damaged_slot() {
    let ceremony = standalone_home();
    corrupt_watermark(&ceremony, 1, &[100]);
    let refused = ceremony.check(1);
    refused.assert_exit(3, &["slot 0 is damaged", "12345/2/3"]);
    ceremony.state(1, &["show"]).assert_exit(3, &["slot 0 is damaged"]);

    // The damaged slot may be newer than the readable one, so the same height is not enough.
    run_suggested_command(&refused.stderr, "12345")
        .assert_exit(3, &["older than the lost part", "has not reached"]);
    ceremony.check(1).assert_exit(3, &["slot 0 is damaged"]);
    let output = run_suggested_command(&refused.stderr, "12400").assert_success();
    assert!(output.contains("before: damaged (readable part: watermark 12345/2/3)"), "{output}");
    assert!(ceremony.check(1).assert_success().contains("watermark 12400/max"));
}

#[test]
fn suggested_command_repairs_an_unreadable_watermark() {
    let ceremony = standalone_home();
    corrupt_watermark(&ceremony, 1, &[100, 4196]);
    let refused = ceremony.check(1);
    refused.assert_exit(3, &["both slots are damaged"]);
    run_suggested_command(&refused.stderr, "12400").assert_success();
    assert_eq!(height(&ceremony, 1), 12400);

    fs::OpenOptions::new().write(true).open(ceremony.watermark(1)).unwrap().set_len(77).unwrap();
    let refused = ceremony.check(1);
    refused.assert_exit(3, &["has 77 bytes"]);
    run_suggested_command(&refused.stderr, "12500").assert_success();
    assert!(ceremony.check(1).assert_success().contains("watermark 12500/max"));
}

/// A cluster member normally recovers the watermark from its peers at startup. `raise` is for the
/// case that they do not know it.
#[test]
fn damaged_watermark_in_a_cluster_is_reported_and_can_be_raised() {
    let ceremony = split();
    corrupt_watermark(&ceremony, 1, &[100]);
    let checked = ceremony.check(1).assert_success();
    assert!(checked.contains("damaged: state recovery runs at the next start"), "{checked}");
    ceremony.state(1, &["show"]).assert_exit(3, &["slot 0 is damaged"]);

    ceremony.state(1, &["raise", "--height", "12400"]).assert_success();
    let checked = ceremony.check(1).assert_success();
    assert!(checked.contains("watermark 12400/max") && !checked.contains("damaged"), "{checked}");
}

#[test]
fn missing_watermark_is_created_by_state_init_but_not_by_raise() {
    let ceremony = split();
    fs::remove_file(ceremony.watermark(1)).unwrap();
    let refused = ceremony.check(1);
    refused.assert_exit(3, &["does not exist", "state init"]);
    let raise = ceremony.state(1, &["raise", "--height", "12400"]);
    raise.assert_exit(3, &["does not exist", "state init"]);

    run_suggested_command(&refused.stderr, "12400").assert_success();
    assert!(ceremony.check(1).assert_success().contains("watermark 12400/max"));
    let again = ceremony.state(1, &["init", "--height", "12500"]);
    again.assert_exit(3, &["already exists", "state raise"]);
}

#[test]
fn state_raise_refuses_a_home_in_use() {
    let ceremony = split();
    let held = Home::new(&ceremony.home(1)).lock().unwrap();
    let refused = ceremony.state(1, &["raise", "--height", "99999"]);
    refused.assert_exit(3, &["another process is using this home", "Stop the other process"]);
    drop(held);
    assert_eq!(height(&ceremony, 1), 12345);
}

#[test]
fn state_raise_and_init_refuse_state_of_another_cosigner() {
    let ceremony = split();
    let one = ceremony.home(1).join("state");
    let two = ceremony.home(2).join("state");
    fs::remove_dir_all(&one).unwrap();
    fs::rename(&two, &one).unwrap();

    let raise = ceremony.state(1, &["raise", "--height", "99999"]);
    raise.assert_exit(3, &["state belongs to cosigner 2", "this is cosigner 1"]);
    assert_eq!(height(&ceremony, 1), 12345);

    fs::remove_file(ceremony.watermark(1)).unwrap();
    let init = ceremony.state(1, &["init", "--height", "99999"]);
    init.assert_exit(3, &["state belongs to cosigner 2", "this is cosigner 1"]);

    // `state init` also refuses to create a watermark if the state database is lost.
    fs::remove_dir_all(one.join("db")).unwrap();
    let init = ceremony.state(1, &["init", "--height", "99999"]);
    init.assert_exit(3, &["state/db", "Never restore state/ from a backup"]);
}
