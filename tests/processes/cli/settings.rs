//! Settings from flags, environment variables, the file and defaults, and the output for people and
//! scripts, with the real binary.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use assert_cmd::Command;
use support::ceremony::{ADDRESS, Ceremony, CommandOutput, VALCONS, and, cosigner, run, without};

const VALCONSPUB: &str = "cosmosvalconspub1zcjduepq";
const PUBLIC_KEY: &str = "A6EHv/POEL4dcN0Y50vAmWfk1jCbpQ1fHdyGZBJVMbg=";

/// Runs the binary with these environment variables, and no other `COSIGNER_` variables.
fn with_variables(variables: &[(&str, &str)], args: &[&str]) -> CommandOutput {
    let mut command = Command::from_std(support::cluster::command());
    command.envs(variables.iter().copied()).args(args);
    command.timeout(Duration::from_secs(60)).output().unwrap().into()
}

/// Parses the output of `config show` into a map from key to value and origin.
fn parse_settings(text: &str) -> BTreeMap<String, (String, String)> {
    let row = |line: &str| {
        let (key, rest) = line.split_once("  ").unwrap();
        let (value, origin) = rest.trim().rsplit_once("  ").unwrap();
        (key.to_owned(), (value.trim().to_owned(), origin.trim().to_owned()))
    };
    text.lines().map(row).collect()
}

#[test]
fn config_show_names_the_origin_of_every_setting() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    ceremony.edit(1, "cosigner.toml", "# give_up_after = \"never\"", "give_up_after = \"3s\"");
    let home = ceremony.home(1).display().to_string();

    let variables = [
        ("COSIGNER_LOG_LEVEL", "debug"),
        ("COSIGNER_LOG_FORMAT", "json"),
        ("COSIGNER_HOME", &home),
    ];
    let args = ["config", "show", "--log-level", "warn", "--validator", "tcp://b:2,unix:///s"];
    let text = with_variables(&variables, &args).assert_success();
    let shown = parse_settings(&text);

    let assert_setting = |key: &str, value: &str, origin: &str| {
        let expected = (value.to_owned(), origin.to_owned());
        assert_eq!(shown.get(key), Some(&expected), "{key} in\n{text}");
    };
    assert_setting("home", &home, "COSIGNER_HOME");
    assert_setting("node.id", "1", "cosigner.toml");
    assert_setting("node.addresses", "{}", "default");
    assert_setting("log.level", "\"warn\"", "flag");
    assert_setting("log.format", "\"json\"", "COSIGNER_LOG_FORMAT");
    assert_setting("chain.\"test-chain-1\".give_up_after", "\"3s\"", "cosigner.toml");
    assert_setting("chain.\"test-chain-1\".privval_version", "\"v1\"", "default");
    assert_setting("chain.\"test-chain-1\".non_rp_extensions", "false", "default");
    assert_setting("chain.\"test-chain-1\".raw_bytes", "\"off\"", "default");
    assert_setting("chain.\"test-chain-1\".height_jump.most", "10000", "default");
    assert_setting("chain.\"test-chain-1\".bech32_prefix", "\"cosmos\"", "default");
    assert_setting("validator.\"test-chain-1\"", "\"unix:///s\"", "flag");
}

#[test]
fn config_check_summarizes_a_valid_home() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    let text = ceremony.check(2).assert_success();
    for expected in [
        "is ready to start.",
        "cosigner 2 of 3, listen address 127.0.0.1:",
        "health, status and metrics off",
        "cosigner 1 at 127.0.0.1:",
        "(this cosigner)",
        "chain test-chain-1: 2-of-3, watermark 12345/2/3",
        ADDRESS,
        VALCONS,
        "node tcp://127.0.0.1:26659 for chain test-chain-1",
    ] {
        assert!(text.contains(expected), "no {expected:?} in {text}");
    }
}

#[test]
fn unknown_environment_variable_causes_a_warning() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    let home = ceremony.home(1).display().to_string();
    let variables = [("COSIGNER_LOGLEVEL", "debug")];
    let expected = "COSIGNER_LOGLEVEL is set but not recognized: did you mean COSIGNER_LOG_LEVEL?";

    let args = ["config", "check", "--home", &home, "--ops-listen", ""];
    let checked = with_variables(&variables, &args);
    assert_eq!(checked.code, 0, "{}", checked.stderr);
    assert!(checked.stderr.contains(expected), "{}", checked.stderr);

    let shown = with_variables(&variables, &["config", "show", "--home", &home]);
    assert_eq!(shown.code, 0, "{}", shown.stderr);
    assert!(shown.stderr.contains(expected), "{}", shown.stderr);
    assert!(!shown.stdout.contains("LOGLEVEL"), "{}", shown.stdout);

    // The warning is also logged if the start is refused later.
    std::fs::remove_file(ceremony.watermark(1)).unwrap();
    let started = with_variables(&variables, &["start", "--home", &home, "--ops-listen", ""]);
    started.assert_exit(3, &["WARN", expected]);
}

#[test]
fn empty_environment_variables_count_as_unset() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    let home = ceremony.home(1).display().to_string();
    let empty = [
        "COSIGNER_HOME",
        "COSIGNER_VALIDATOR",
        "COSIGNER_OPS_LISTEN",
        "COSIGNER_LOG_LEVEL",
        "COSIGNER_LOG_FORMAT",
        "COSIGNER_PASSPHRASE_FILE",
        "COSIGNER_LOGLEVEL",
    ]
    .map(|name| (name, ""));

    let ended = with_variables(&empty, &["config", "show", "--home", &home]);
    assert_eq!((ended.code, ended.stderr.as_str()), (0, ""));
    let shown = parse_settings(&ended.stdout);
    let assert_setting = |key: &str, value: &str, origin: &str| {
        let expected = (value.to_owned(), origin.to_owned());
        assert_eq!(shown.get(key), Some(&expected), "{key} in\n{}", ended.stdout);
    };
    assert_setting("ops.listen", "\"\"", "COSIGNER_OPS_LISTEN");
    assert_setting("validator.\"test-chain-1\"", "\"tcp://127.0.0.1:26659\"", "cosigner.toml");
    assert_setting("log.format", "\"text\"", "cosigner.toml");

    with_variables(&empty, &["config", "check", "--home", &home]).assert_success();
    // `start` gets as far as checking the home.
    std::fs::remove_file(ceremony.watermark(1)).unwrap();
    with_variables(&empty, &["start", "--home", &home]).assert_exit(3, &["watermark"]);

    // On the command line an empty value is a mistake.
    let flag = ["config", "show", "--home", &home, "--validator", ""];
    with_variables(&[], &flag)
        .assert_exit(2, &["tcp://host:port, unix:///path/to/socket or noise://PEERID@host:port"]);
}

/// A negative `height_jump` is refused, and the error does not print `i64::MAX`.
#[test]
fn negative_height_jump_is_refused_without_printing_i64_max() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    let jump = "[[chain]]\nheight_jump = { most = -1 }";
    ceremony.edit(1, "cosigner.toml", "[[chain]]", jump);
    let ended = ceremony.check(1);
    ended.assert_exit(2, &["`most`", "`-1`", "a number, 0 or more"]);
    assert!(!ended.stderr.contains("9223"), "{}", ended.stderr);
}

#[test]
fn address_prints_every_format() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(0)).assert_success();
    let home = ceremony.path("home");
    let address = |more: &[&str]| cosigner(&[&["address", "--home", &home], more].concat());
    let formatted = |format: &str| address(&["--format", format]).assert_success();
    assert_eq!(formatted("hex"), format!("{ADDRESS}\n"));
    assert_eq!(formatted("valcons"), format!("{VALCONS}\n"));
    assert!(formatted("valconspub").starts_with(VALCONSPUB), "{}", formatted("valconspub"));

    let json =
        format!("{{\"@type\":\"/cosmos.crypto.ed25519.PubKey\",\"key\":\"{PUBLIC_KEY}\"}}\n");
    assert_eq!(formatted("json"), json);
    let comet = format!("{{\"type\":\"tendermint/PubKeyEd25519\",\"value\":\"{PUBLIC_KEY}\"}}\n");
    assert_eq!(formatted("comet"), comet);

    let all = address(&[]).assert_success();
    assert_eq!(all, formatted("all"));
    assert!(all.ends_with(&json), "{all}");

    let osmo = address(&["--format", "valcons", "--prefix", "osmo"]).assert_success();
    assert!(osmo.starts_with("osmovalcons1"), "{osmo}");
    address(&["--format", "bech64"]).assert_exit(2, &["bech64"]);
    address(&["--prefix", "os mo"]).assert_exit(2, &["lower-case"]);
}

#[test]
fn bech32_prefix_is_stored_once_and_used_by_later_commands() {
    let ceremony = Ceremony::new();
    let args = and(without(ceremony.init_args(0), "--validator"), &["--bech32-prefix", "osmo"]);
    let report = run(&args).assert_success();
    assert!(report.contains("osmovalcons1"), "{report}");

    let home = ceremony.path("home");
    let text = std::fs::read_to_string(format!("{home}/cosigner.toml")).unwrap();
    assert!(text.contains("\nbech32_prefix = \"osmo\""), "{text}");
    for args in [["address", "--home", &home].as_slice(), &["config", "check", "--home", &home]] {
        let args = if args[0] == "config" {
            [args, &["--ops-listen", ""]].concat()
        } else {
            args.to_vec()
        };
        let text = cosigner(&args).assert_success();
        assert!(text.contains("osmovalcons1"), "{text}");
    }

    let report = run(&and(ceremony.args(), &["--bech32-prefix", "juno"])).assert_success();
    assert!(report.contains("junovalcons1"), "{report}");
    let home = ceremony.home(3).display().to_string();
    assert!(cosigner(&["address", "--home", &home]).assert_success().contains("junovalcons1"));

    let odd = and(without(ceremony.init_args(0), "--validator"), &["--bech32-prefix", "a b"]);
    run(&odd).assert_exit(2, &["lower-case letters"]);
}

#[test]
fn shell_completions_and_man_pages_are_generated() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        assert!(
            cosigner(&["completions", shell]).assert_success().contains("split-key"),
            "{shell}"
        );
    }
    cosigner(&["completions", "tcsh"]).assert_exit(2, &["tcsh"]);

    assert!(cosigner(&["man"]).assert_success().contains(".TH cosigner 1"));
    let ceremony = Ceremony::new();
    let out = ceremony.path("man1");
    assert!(cosigner(&["man", "--out", &out]).assert_success().contains(&out));
    let page = std::fs::read_to_string(format!("{out}/cosigner-config-check.1")).unwrap();
    assert!(page.contains(".TH cosigner-config-check 1"), "{page}");

    // The pages must be readable by all, although the process's umask is 077.
    let deep = ceremony.path("share/man/man1");
    cosigner(&["man", "--out", &deep]).assert_success();
    for name in ["man1", "share", "share/man", "share/man/man1", "share/man/man1/cosigner.1"] {
        let mode = std::fs::metadata(ceremony.path(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, if name.ends_with(".1") { 0o644 } else { 0o755 }, "{name}");
    }
}
