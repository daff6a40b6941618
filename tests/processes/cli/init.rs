//! `cosigner init`, with the real binary, real directories and a key file.
//!
//! `init_args(n)` builds the command line for a cluster of `n` cosigners, or for a standalone
//! signer if `n` is 0. Its state file is at height 12345, round 2, step 3.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use cosigner::types::ChainId;
use cosigner_home::Home;
use cosigner_home::config::Overrides;
use cosigner_home::load::{LoadedKey, load};
use serde_json::Value;
use support::ceremony::{
    self, ADDRESS, CHAIN, Ceremony, CommandOutput, VALCONS, and, cosigner, modes, run, with,
    without,
};

const PUBLIC_KEY: &str = "A6EHv/POEL4dcN0Y50vAmWfk1jCbpQ1fHdyGZBJVMbg=";
const OTHER_KEY: &str = "CQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQk=";

fn home(ceremony: &Ceremony) -> Home {
    Home::new(Path::new(&ceremony.path("home")))
}

/// Runs a command on the standalone signer's home.
fn at_home(ceremony: &Ceremony, args: &[&str]) -> CommandOutput {
    cosigner(&[args, &["--home", &ceremony.path("home")]].concat())
}

fn check(ceremony: &Ceremony) -> CommandOutput {
    at_home(ceremony, &["config", "check", "--ops-listen", ""])
}

fn file_names(path: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(path).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Asserts that `path` has at least `at_least` entries, and that only the owner can access them.
#[track_caller]
fn assert_private(path: &Path, at_least: usize) {
    let found = modes(path);
    assert!(found.len() >= at_least, "{found:?}");
    for (path, directory, mode) in found {
        let expected = if directory { 0o700 } else { 0o600 };
        assert_eq!(mode, expected, "{}: {mode:o}", path.display());
    }
}

#[test]
fn init_creates_a_standalone_home_that_is_ready_to_start() {
    let ceremony = Ceremony::new();
    let report = run(&ceremony.init_args(0)).assert_success();
    for expected in [
        ADDRESS,
        VALCONS,
        PUBLIC_KEY,
        "12345/2/3",
        "standalone signer",
        "Permanently stop the old signer",
    ] {
        assert!(report.contains(expected), "no {expected} in {report}");
    }

    let inside = ["cosigner.toml", "identity.json", "state"];
    assert_eq!(file_names(home(&ceremony).root()), inside.map(str::to_owned).into());
    assert_eq!(
        file_names(&home(&ceremony).state()),
        ["last_start", "watermarks"].map(str::to_owned).into()
    );
    assert_private(home(&ceremony).root(), 4);

    let summary = check(&ceremony).assert_success();
    for expected in ["standalone signer", "whole key (file) is usable", "watermark 12345/2/3"] {
        assert!(summary.contains(expected), "no {expected} in {summary}");
    }
    assert_private(home(&ceremony).root(), 5);

    let address = at_home(&ceremony, &["address"]).assert_success();
    assert!(address.contains(VALCONS) && address.contains(PUBLIC_KEY), "{address}");
    let shown = at_home(&ceremony, &["config", "show"]).assert_success();
    let key = format!("{{ backend = \"file\", path = \"{}\" }}", ceremony.path("key.json"));
    assert!(shown.contains(&key) && shown.contains(PUBLIC_KEY), "{shown}");

    let shown: Value =
        serde_json::from_str(&at_home(&ceremony, &["state", "show", "--json"]).assert_success())
            .unwrap();
    assert_eq!(shown[0]["chain_id"], CHAIN);
    assert_eq!(shown[0]["address"], ADDRESS);
    assert_eq!(shown[0]["watermark"]["height"], 12345);
}

#[test]
fn init_creates_a_home_for_each_cosigner_of_a_whole_key_cluster() {
    let ceremony = Ceremony::new();
    let report = run(&ceremony.init_args(3)).assert_success();
    for expected in [
        ADDRESS,
        PUBLIC_KEY,
        "2 of 3 cosigners agree",
        "tolerates 1 offline",
        "has access to the whole key",
        "0600",
    ] {
        assert!(report.contains(expected), "no {expected} in {report}");
    }

    assert_eq!(
        file_names(Path::new(&ceremony.path("out"))).len(),
        3,
        "nothing but the homes is left"
    );
    assert_private(Path::new(&ceremony.path("out")), 30);
    let lists: BTreeSet<String> = (1..=3)
        .map(|id| fs::read_to_string(ceremony.home(id).join("cluster.toml")).unwrap())
        .collect();
    assert_eq!(lists.len(), 1, "the member list is the same everywhere");
    assert!(!lists.first().unwrap().contains("verifying_shares"));

    for id in 1..=3 {
        let summary = ceremony.check(id).assert_success();
        for expected in
            [&format!("cosigner {id} of 3"), "is usable, 2 of 3 must agree", "12345/2/3"]
        {
            assert!(summary.contains(expected), "no {expected} in {summary}");
        }
        assert!(ceremony.state(id, &["show"]).assert_success().contains("watermark 12345/2/3"));
        let home = ceremony.home(id).display().to_string();
        assert!(cosigner(&["address", "--home", &home]).assert_success().contains(VALCONS));
    }
}

#[test]
fn whole_key_cluster_requires_a_majority_of_approvals() {
    for (cosigners, needed) in [(2, 2), (3, 2)] {
        let ceremony = Ceremony::new();
        run(&ceremony.init_args(cosigners)).assert_success();
        let loaded = load(&Home::new(&ceremony.home(1)), &Overrides::default()).unwrap();
        let chain = &loaded.chains[&ChainId::new(CHAIN).unwrap()];
        let LoadedKey::Whole { approvals, .. } = &chain.key else { panic!("a share") };
        assert_eq!((approvals.t(), usize::from(approvals.n())), (needed, cosigners));
        assert_eq!(loaded.membership.unwrap().cluster.members().len(), cosigners);
    }
}

#[test]
fn init_never_writes_the_private_key() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(0)).assert_success();
    run(&ceremony.init_args(3)).assert_success();

    let seed: Vec<u8> = (0..32).collect();
    for root in ["home", "out"] {
        for (path, directory, _) in modes(Path::new(&ceremony.path(root))) {
            let bytes = if directory { Vec::new() } else { fs::read(&path).unwrap() };
            assert!(!bytes.windows(32).any(|window| window == seed), "{}", path.display());
        }
    }
}

/// The path of a key file inside the home is stored as relative, so the home can be moved.
#[test]
fn init_stores_a_relative_path_for_a_key_file_inside_the_home() {
    let ceremony = Ceremony::new();
    fs::create_dir(ceremony.path("home")).unwrap();
    fs::copy(ceremony.path("key.json"), ceremony.path("home/key.json")).unwrap();
    run(&with(ceremony.init_args(0), "--path", &ceremony.path("home/key.json"))).assert_success();

    let text = fs::read_to_string(home(&ceremony).cosigner_toml()).unwrap();
    assert!(text.contains("path = \"key.json\""), "{text}");
    fs::rename(ceremony.path("home"), ceremony.path("moved")).unwrap();
    cosigner(&["config", "check", "--ops-listen", "", "--home", &ceremony.path("moved")])
        .assert_success();
}

/// `init` requires exactly one source for the initial watermark, and uses it.
#[test]
fn init_requires_exactly_one_initial_watermark_source() {
    let ceremony = Ceremony::new();
    let bare = without(ceremony.init_args(0), "--state-file");
    run(&bare).assert_exit(2, &["--state-file", "--state-height", "--never-signed"]);
    run(&and(ceremony.init_args(0), &["--never-signed"])).assert_exit(2, &["cannot be used with"]);
    run(&and(ceremony.init_args(0), &["--state-height", "5"]))
        .assert_exit(2, &["cannot be used with"]);
    run(&and(bare.clone(), &["--state-height", "0"])).assert_exit(2, &["a number from 1"]);
    ceremony.assert_nothing_written();

    let report = run(&and(bare.clone(), &["--state-height", "777"])).assert_success();
    assert!(report.contains("777: nothing at or below"), "{report}");
    assert!(check(&ceremony).assert_success().contains("watermark 777/max"));

    fs::remove_dir_all(ceremony.path("home")).unwrap();
    assert!(run(&and(bare, &["--never-signed"])).assert_success().contains("never signed"));
    assert!(check(&ceremony).assert_success().contains("never signed"));
}

#[test]
fn init_refuses_invalid_empty_or_wrong_chain_state_files() {
    let ceremony = Ceremony::new();
    // A precommit of test-chain-1 at 12345/2/3, made by CometBFT v0.38.25.
    let bytes = format!(
        "76080211393000000000000019020000000000000022480A20{}122408071220{}\
         2A0808A5FACDAC061006320C746573742D636861696E2D31",
        "AA".repeat(32),
        "BB".repeat(32)
    );
    let signed = format!(r#"{{"height":"12345","round":2,"step":3,"signbytes":"{bytes}"}}"#);
    ceremony.write("signed.json", &signed);
    let args = with(ceremony.init_args(0), "--state-file", &ceremony.path("signed.json"));

    let other = with(args.clone(), "--chain-id", "other-1");
    run(&other).assert_exit(2, &["--state-file", "for chain test-chain-1, not other-1"]);

    for (text, expected) in [
        ("{}", "not a valid CometBFT state file (priv_validator_state.json)"),
        (r#"{"height":"0","round":0,"step":0}"#, "--never-signed"),
    ] {
        ceremony.write("bad.json", text);
        let args = with(ceremony.init_args(0), "--state-file", &ceremony.path("bad.json"));
        run(&args).assert_exit(2, &["--state-file", expected]);
    }
    ceremony.assert_nothing_written();

    run(&args).assert_success();
}

#[test]
fn init_never_overwrites_an_existing_home() {
    let ceremony = Ceremony::new();
    for (name, directory) in
        [("cosigner.toml", false), ("cluster.toml", false), ("state", true), ("keys", true)]
    {
        let path = ceremony.root.path().join("home").join(name);
        fs::create_dir_all(if directory { &path } else { path.parent().unwrap() }).unwrap();
        if !directory {
            fs::write(&path, "theirs").unwrap();
        }
        run(&ceremony.init_args(0)).assert_exit(3, &[name, "will not be overwritten", "--home"]);
        assert_eq!(file_names(home(&ceremony).root()), [name.to_owned()].into());
        fs::remove_dir_all(ceremony.path("home")).unwrap();
    }

    run(&ceremony.init_args(0)).assert_success();
    let before = fs::read(home(&ceremony).cosigner_toml()).unwrap();
    run(&ceremony.init_args(0)).assert_success();
    run(&with(ceremony.init_args(0), "--chain-id", "other-1"))
        .assert_exit(3, &["cosigner.toml", "will not be overwritten"]);
    assert_eq!(fs::read(home(&ceremony).cosigner_toml()).unwrap(), before);

    fs::create_dir_all(ceremony.home(9)).unwrap();
    run(&ceremony.init_args(2)).assert_exit(3, &["cosigner-9", "will not be overwritten", "--out"]);
    assert_eq!(file_names(Path::new(&ceremony.path("out"))), ["cosigner-9".to_owned()].into());
}

#[test]
fn init_refuses_invalid_cluster_sizes_and_duplicate_addresses() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(1))
        .assert_exit(2, &["omit the flag", "Three cosigners keep signing", "even number"]);
    let many: Vec<String> =
        (0..16).flat_map(|n| ["--cosigner".to_owned(), format!("10.0.0.{}:2222", n + 1)]).collect();
    run(&[ceremony.init_args(0), many].concat()).assert_exit(2, &["16", "15"]);

    let twice = ceremony.address(0);
    let args = and(ceremony.init_args(2), &["--cosigner", &twice]);
    run(&args).assert_exit(2, &[&twice, "listed twice"]);
    let args = and(ceremony.init_args(0), &["--validator", "tcp://127.0.0.1:26659"]);
    run(&args).assert_exit(2, &["--validator", "listed twice"]);
    run(&and(ceremony.init_args(0), &["--out", "x"])).assert_exit(2, &["--out", "--home"]);
    ceremony.assert_nothing_written();
}

#[test]
fn init_reports_that_two_cosigners_must_both_be_online() {
    let ceremony = Ceremony::new();
    let report = run(&ceremony.init_args(2)).assert_success();
    assert!(report.contains("2 of 2 cosigners agree"), "{report}");
    assert!(report.contains("all must be online"), "{report}");
}

#[test]
fn init_refuses_flags_of_another_backend() {
    let ceremony = Ceremony::new();
    for (flag, value) in [
        ("--module", "/m.so"),
        ("--token-label", "t"),
        ("--slot", "1"),
        ("--key-label", "k"),
        ("--key-id", "01"),
        ("--pin-env", "PIN"),
        ("--pin-file", "/pin"),
        ("--region", "us-east-1"),
        ("--profile", "p"),
        ("--endpoint", "https://a"),
    ] {
        let args = and(ceremony.init_args(0), &[flag, value]);
        run(&args).assert_exit(2, &["the file backend does not accept", flag, "it takes --path"]);
    }

    for backend in ["pkcs11", "awskms"] {
        let args = with(ceremony.init_args(0), "--backend", backend);
        run(&args).assert_exit(2, &[backend, "does not accept --path"]);
    }
    ceremony.assert_nothing_written();
}

#[test]
fn init_refuses_unknown_backends_and_missing_or_invalid_fields() {
    let ceremony = Ceremony::new();
    let backend = |name: &str| with(ceremony.init_args(0), "--backend", name);
    run(&backend("ledger")).assert_exit(2, &["ledger", "file, pkcs11, awskms or vault"]);
    let bare = |name: &str| without(backend(name), "--path");
    run(&bare("threshold")).assert_exit(2, &["split-key"]);
    run(&bare("file")).assert_exit(2, &["needs --path"]);
    run(&bare("awskms")).assert_exit(2, &["needs --key-id"]);
    run(&bare("pkcs11")).assert_exit(2, &["needs --module"]);

    let token = and(bare("pkcs11"), &["--module", "/m.so"]);
    run(&token).assert_exit(2, &["exactly one of --token-label and --slot", "found none"]);
    let token = and(token, &["--slot", "0"]);
    run(&token).assert_exit(2, &["needs --key-label or --key-id"]);
    let token = and(token, &["--key-label", "k"]);
    run(&token).assert_exit(2, &["exactly one of --pin-env and --pin-file", "found none"]);
    let both = and(token.clone(), &["--pin-env", "A", "--pin-file", "b"]);
    run(&both).assert_exit(2, &["found --pin-env and --pin-file"]);
    let refused = run(&and(token.clone(), &["--pin-env", "98765"]));
    refused.assert_exit(2, &["--pin-env", "name of an environment variable"]);
    assert!(!refused.stderr.contains("98765"), "{}", refused.stderr);
    run(&and(token, &["--pin", "98765"])).assert_exit(2, &["--pin"]);

    let plain = and(bare("awskms"), &["--key-id", "k", "--endpoint", "http://kms.example"]);
    run(&plain).assert_exit(2, &["--endpoint", "not encrypted"]);
    run(&with(ceremony.init_args(0), "--path", "")).assert_exit(2, &["--path: must not be empty"]);
    ceremony.assert_nothing_written();
}

#[test]
fn key_that_differs_from_the_pinned_public_key_is_refused() {
    let ceremony = Ceremony::new();
    let named = |key: &str| and(ceremony.init_args(0), &["--public-key", key]);
    let refused = run(&named(OTHER_KEY));
    refused.assert_exit(3, &[]);
    run(&named("CQkJ")).assert_exit(2, &["--public-key", "have 32 bytes, not 3"]);
    ceremony.assert_nothing_written();

    run(&named(PUBLIC_KEY)).assert_success();
    let path = home(&ceremony).cosigner_toml();
    let text = fs::read_to_string(&path).unwrap().replace(PUBLIC_KEY, OTHER_KEY);
    fs::write(&path, text).unwrap();
    // A key that differs from the pinned key is never used.
    check(&ceremony).assert_exit(3, &[CHAIN]);
}

#[test]
fn init_refuses_an_invalid_or_missing_key_file() {
    let ceremony = Ceremony::new();
    ceremony.write("bad.json", "{}");
    for name in ["bad.json", "absent.json"] {
        let refused = run(&with(ceremony.init_args(0), "--path", &ceremony.path(name)));
        assert_ne!(refused.code, 0);
        let refused = run(&with(ceremony.init_args(3), "--path", &ceremony.path(name)));
        assert_ne!(refused.code, 0);
    }
    ceremony.assert_nothing_written();
}

#[test]
fn init_leaves_nothing_behind_when_it_cannot_write() {
    let ceremony = Ceremony::new();
    let below = ceremony.path("state.json/home");
    assert_eq!(run(&with(ceremony.init_args(0), "--home", &below)).code, 1);
    let below = ceremony.path("state.json/out");
    assert_eq!(run(&with(ceremony.init_args(2), "--out", &below)).code, 1);
    ceremony.assert_nothing_written();
}

/// A cluster member whose `[node]` table is missing does not start as a standalone signer.
#[test]
fn cosigner_without_its_node_table_does_not_start_as_standalone() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(3)).assert_success();

    let path = ceremony.home(1).join("cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once("[node]").unwrap();
    let (_, after) = rest.split_once("[ops]").unwrap();
    fs::write(&path, format!("{before}[ops]{after}")).unwrap();

    let expected = ["has no [node]", "belongs to a cluster member", "--state-height"];
    ceremony.check(1).assert_exit(2, &expected);
    ceremony.start(1, &[]).assert_exit(2, &expected);

    // Also without the member list: as a standalone signer, it could contradict its peers.
    fs::remove_file(ceremony.home(1).join("cluster.toml")).unwrap();
    ceremony.start(1, &[]).assert_exit(2, &expected);
    fs::remove_dir_all(ceremony.home(1).join("keys")).unwrap();
    ceremony.start(1, &[]).assert_exit(2, &expected);
}

/// A cosigner that holds a share refuses settings that declare the same key a whole key.
#[test]
fn cosigner_with_a_share_refuses_whole_key_settings_for_that_key() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    let path = ceremony.home(1).join("cluster.toml");
    let mut list: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
    let key = list["key"].as_array_mut().unwrap()[0].as_table_mut().unwrap();
    for share_field in ["threshold", "generation", "verifying_shares"] {
        key.remove(share_field);
    }
    fs::write(&path, toml::to_string(&list).unwrap()).unwrap();

    let whole = format!("backend = \"file\", path = \"{}\"", ceremony.path("key.json"));
    ceremony.edit(1, "cosigner.toml", "backend = \"threshold\"", &whole);

    ceremony.check(1).assert_exit(3, &["holds a share", CHAIN, "Restore the cluster.toml"]);
}

#[test]
fn two_standalone_signers_cannot_share_a_key_file() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(0)).assert_success();
    run(&with(ceremony.init_args(0), "--home", &ceremony.path("second"))).assert_success();
    let loaded = load(&home(&ceremony), &Overrides::default()).unwrap();
    let path = ceremony.path("second");
    let second = ["config", "check", "--ops-listen", "", "--home", path.as_str()];
    cosigner(&second).assert_exit(3, &["key.json", "another cosigner on this machine"]);
    drop(loaded);
    cosigner(&second).assert_success();
}

/// A renamed chain shares its key file with the old ID, so one process takes only one lock on it.
#[test]
fn two_chains_of_a_standalone_signer_share_the_lock_on_a_key_file() {
    let ceremony = Ceremony::new();
    let report = run(&ceremony.init_args(0)).assert_success();
    assert!(report.contains("nothing below this is signed\n"), "nobody else is there: {report}");
    let file = home(&ceremony).cosigner_toml();

    let first = fs::read_to_string(&file).unwrap();
    let second = |path: &str| {
        let path = ceremony.path(path);
        format!(
            "{first}\n[[chain]]\nid = \"second-1\"\npublic_key = \"{PUBLIC_KEY}\"\n\
             key = {{ backend = \"file\", path = \"{path}\" }}\n"
        )
    };

    std::os::unix::fs::symlink(ceremony.path("key.json"), ceremony.path("soft.json")).unwrap();
    fs::hard_link(ceremony.path("key.json"), ceremony.path("hard.json")).unwrap();
    fs::write(&file, second("key.json")).unwrap();
    at_home(&ceremony, &["state", "init", "--chain-id", "second-1", "--never-signed"])
        .assert_success();
    for path in ["key.json", "soft.json", "hard.json"] {
        fs::write(&file, second(path)).unwrap();
        check(&ceremony).assert_success();
    }
}

#[test]
fn init_accepts_a_missing_key_file_if_the_public_key_is_given() {
    let ceremony = Ceremony::new();
    let missing_key_args =
        |cosigners| with(ceremony.init_args(cosigners), "--path", &ceremony.path("later"));
    let expected = ["later: not found", "or correct --path", "pass --public-key"];

    for cosigners in [0, 3] {
        let ended = run(&missing_key_args(cosigners));
        ended.assert_exit(2, &expected);
        assert!(!ended.stderr.contains("cosigner.toml"), "{}", ended.stderr);
        ceremony.assert_nothing_written();
    }

    for cosigners in [0, 3] {
        let output = run(&and(missing_key_args(cosigners), &["--public-key", PUBLIC_KEY]));
        assert_eq!(output.code, 0, "{}", output.stderr);
        for expected in ["warning: ", "later: not found", "Using --public-key without verifying it"]
        {
            assert!(output.stderr.contains(expected), "no {expected} in {}", output.stderr);
        }
        assert!(output.stdout.contains(ADDRESS), "{}", output.stdout);
    }

    check(&ceremony).assert_exit(1, &["later: not found"]);
    ceremony.write("later", &ceremony::key_file().replace(PUBLIC_KEY, OTHER_KEY));
    check(&ceremony).assert_exit(2, &["later"]);
    ceremony.write("later", &ceremony::key_file());
    check(&ceremony).assert_success();
}

/// The error for a wrong key prints both public keys in base64.
#[test]
fn wrong_key_error_prints_both_public_keys_in_base64() {
    let ceremony = Ceremony::new();
    let other = and(ceremony.init_args(0), &["--public-key", OTHER_KEY]);
    run(&other).assert_exit(3, &["holds the wrong key", PUBLIC_KEY, OTHER_KEY]);
    run(&ceremony.init_args(0)).assert_success();
    let path = home(&ceremony).cosigner_toml();
    let text = fs::read_to_string(&path).unwrap().replace(PUBLIC_KEY, OTHER_KEY);
    fs::write(&path, text).unwrap();
    check(&ceremony).assert_exit(3, &["holds the wrong key", PUBLIC_KEY, OTHER_KEY]);
}

/// The printed next steps fit in 100 columns, except for lines that are meant to be copied.
#[test]
fn init_next_steps_fit_100_columns_except_for_copyable_lines() {
    let ceremony = Ceremony::new();
    let noise = "noise://12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB@10.0.0.1:26659";
    for cosigners in [0, 3] {
        let args = with(ceremony.init_args(cosigners), "--validator", noise);
        let args = with(args, if cosigners == 0 { "--home" } else { "--out" }, &ceremony.path("n"));
        let output = run(&args);
        assert_eq!(output.code, 0, "{}", output.stderr);

        let (_, steps) = output.stdout.split_once("Next:\n").unwrap();
        let mut settings = 0;
        for line in steps.lines() {
            let trimmed = line.trim_start();
            settings += usize::from(trimmed.starts_with("priv_validator_laddr = \"noise://"));
            let copyable = ["priv_validator_laddr", "scp", "cosigner relay init"];
            let may_be_long = copyable.iter().any(|start| trimmed.starts_with(start));
            assert!(may_be_long || line.chars().count() <= 100, "{steps}");
        }
        assert_eq!(settings, 1, "{steps}");
        fs::remove_dir_all(ceremony.path("n")).unwrap();
    }
}

#[test]
fn pinned_key_that_differs_from_the_member_list_is_refused() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(2)).assert_success();
    let pinned = |key: &str| format!("[[chain]]\npublic_key = \"{key}\"");
    ceremony.edit(1, "cosigner.toml", "[[chain]]", &pinned(PUBLIC_KEY));
    ceremony.check(1).assert_success();
    ceremony.edit(1, "cosigner.toml", PUBLIC_KEY, OTHER_KEY);
    ceremony.check(1).assert_exit(2, &[PUBLIC_KEY, OTHER_KEY, "cluster.toml"]);
}

#[test]
fn whole_key_cluster_refuses_a_shortened_member_list() {
    let ceremony = Ceremony::new();
    run(&ceremony.init_args(3)).assert_success();
    let path = ceremony.home(1).join("cluster.toml");
    let text = fs::read_to_string(&path).unwrap();
    let (kept, rest) = text.split_once("[[member]]\nid = 3").unwrap();
    let (_, key) = rest.split_once("[[key]]").unwrap();
    fs::write(&path, format!("{kept}[[key]]{key}")).unwrap();

    // With fewer members, fewer approvals would suffice, and a single member would sign alone.
    ceremony.check(1).assert_exit(3, &["cluster.toml"]);
}

#[test]
fn init_preserves_permissions_and_files_of_an_existing_directory() {
    let ceremony = Ceremony::new();
    fs::create_dir(ceremony.path("home")).unwrap();
    fs::set_permissions(ceremony.path("home"), fs::Permissions::from_mode(0o750)).unwrap();
    fs::write(ceremony.path("home/notes"), "theirs").unwrap();
    run(&ceremony.init_args(0)).assert_success();
    let found = modes(home(&ceremony).root());
    assert_eq!(found[0].2, 0o750);
    assert_eq!(fs::read_to_string(ceremony.path("home/notes")).unwrap(), "theirs");
    check(&ceremony).assert_success();
}
