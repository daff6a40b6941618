//! `split-key` and `config check`, with the real binary and real directories.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::types::ChainId;
use cosigner_home::Home;
use cosigner_home::keystore::Keystore;
use support::ceremony::{
    ADDRESS, CHAIN, Ceremony, VALCONS, cosigner, key_file, modes, run, without,
};

#[test]
fn split_key_creates_homes_that_are_ready_to_start() {
    let ceremony = Ceremony::new();
    let report = ceremony.split().assert_success();
    for expected in [ADDRESS, VALCONS, "A6EHv/POEL4dcN0Y50vAmWfk1jCbpQ1fHdyGZBJVMbg=", "2-of-3"] {
        assert!(report.contains(expected), "no {expected} in {report}");
    }
    assert!(report.contains("Stop the node, and keep it stopped"), "a key that has signed");

    let lists: BTreeSet<String> = (1..=3)
        .map(|id| fs::read_to_string(ceremony.home(id).join("cluster.toml")).unwrap())
        .collect();
    assert_eq!(lists.len(), 1, "the member list is the same everywhere");
    for id in 1..=3 {
        let summary = ceremony.check(id).assert_success();
        assert!(summary.contains(&format!("cosigner {id} of 3")), "{summary}");
        assert!(summary.contains("2-of-3, watermark 12345/2/3"), "{summary}");
        let home = ceremony.home(id).display().to_string();
        assert!(cosigner(&["address", "--home", &home]).assert_success().contains(VALCONS));
    }

    let left = fs::read_dir(ceremony.path("out")).unwrap().count();
    assert_eq!(left, 3, "nothing but the homes is left");
}

#[test]
fn split_key_output_is_accessible_only_to_its_owner() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    ceremony.check(1).assert_success();
    let found = modes(&ceremony.root.path().join("out"));
    assert!(found.len() > 30, "{found:?}");
    for (path, directory, mode) in found {
        let expected = if directory { 0o700 } else { 0o600 };
        assert_eq!(mode, expected, "{}: {mode:o}", path.display());
    }
}

#[test]
fn split_key_writes_shares_only_to_the_keystore_and_never_the_whole_key() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();

    let found = modes(&ceremony.root.path().join("out"));
    let files: Vec<(PathBuf, Vec<u8>)> = found
        .into_iter()
        .filter(|(_, directory, _)| !directory)
        .map(|(path, ..)| (path.clone(), fs::read(path).unwrap()))
        .collect();
    let holders = |secret: &[u8]| -> Vec<&Path> {
        let holds = |bytes: &[u8]| bytes.windows(secret.len()).any(|window| window == secret);
        files.iter().filter(|(_, bytes)| holds(bytes)).map(|(path, _)| path.as_path()).collect()
    };

    let seed: Vec<u8> = (0..32).collect();
    assert!(holders(&seed).is_empty());
    assert!(holders(&BASE64.encode(&seed).as_bytes()[..40]).is_empty());

    let chain = ChainId::new(CHAIN).unwrap();
    for id in 1..=3 {
        let home = Home::new(&ceremony.home(id));
        let cluster = home.cluster().unwrap();
        let keys = Keystore::open(&home.keys()).unwrap().keys(&cluster, [&chain]).unwrap();
        let share = holders(keys[&chain].share.to_bytes().as_slice());
        assert!(!share.is_empty());
        assert!(share.iter().all(|path| path.starts_with(home.keys())), "{share:?}");
    }
}

/// `split-key` starts from an empty watermark only with `--never-signed`.
#[test]
fn split_key_needs_never_signed_for_an_empty_watermark() {
    let ceremony = Ceremony::new();
    let mut args = ceremony.args();
    let index = args.iter().position(|arg| arg == "--state-file").unwrap();
    args.drain(index..index + 2);
    run(&args).assert_exit(2, &["--state-file", "--never-signed"]);
    ceremony.assert_nothing_written();

    args.push("--never-signed".to_owned());
    let report = run(&args).assert_success();
    assert!(report.contains("only for testing"), "{report}");
    assert!(ceremony.check(2).assert_success().contains("never signed"));
    args.extend(["--state-file".to_owned(), ceremony.path("state.json")]);
    run(&args).assert_exit(2, &["cannot be used with"]);
}

#[test]
fn split_key_refuses_unsafe_or_unreachable_thresholds() {
    let ceremony = Ceremony::new();
    ceremony
        .split_with("--threshold", "1")
        .assert_exit(2, &["1-of-3 threshold is unsafe", "at least 2-of-3"]);
    ceremony.split_with("--threshold", "4").assert_exit(2, &["4 cannot be reached by 3"]);
    ceremony.split_with("--threshold", "0").assert_exit(2, &["unsafe"]);

    let mut many = ceremony.args();
    for number in 0..13 {
        many.extend(["--cosigner".to_owned(), format!("10.0.0.{number}:2222")]);
    }
    run(&many).assert_exit(2, &["at most 15 cosigners, not 16"]);

    let mut one = ceremony.args();
    let index = one.iter().position(|arg| arg == "--cosigner").unwrap();
    one.drain(index..index + 4);
    let index = one.iter().position(|arg| arg == "--threshold").unwrap();
    one[index + 1] = "1".to_owned();
    run(&one).assert_exit(2, &["whole key"]);
    ceremony.assert_nothing_written();
}

#[test]
fn split_key_refuses_invalid_or_duplicate_addresses() {
    let ceremony = Ceremony::new();
    for (address, expected) in [
        ("0.0.0.0:2222", "cannot be dialled"),
        ("[::]:2222", "cannot be dialled"),
        (":2222", "has no host"),
        ("10.0.0.1", "has no port"),
        ("10.0.0.1:99999", "between 1 and 65535"),
        ("http://10.0.0.1:1", "not a valid host name or IP"),
    ] {
        ceremony.split_with("--cosigner", address).assert_exit(2, &["--cosigner", expected]);
    }

    let twice = ceremony.address(1);
    ceremony.split_with("--cosigner", &twice).assert_exit(2, &[&twice, "listed twice"]);
    ceremony
        .split_with("--validator", "noise://x@10.0.0.1:1")
        .assert_exit(2, &["is not a valid peer ID"]);
    ceremony.split_with("--validator", "10.0.0.1:1").assert_exit(2, &["tcp://", "unix://"]);

    let mut args = ceremony.args();
    args.extend(["--validator".to_owned(), "tcp://127.0.0.1:26659".to_owned()]);
    run(&args).assert_exit(2, &["--validator", "listed twice"]);
    ceremony.split_with("--chain-id", "").assert_exit(2, &["--chain-id", "empty"]);
    ceremony.assert_nothing_written();
}

#[test]
fn split_key_refuses_invalid_or_inconsistent_key_files() {
    let ceremony = Ceremony::new();
    let text = key_file();
    let private = text.split('"').find(|word| word.len() == 88).unwrap().to_owned();
    for (from, to, expected) in [
        ("PrivKeyEd25519", "PrivKeySecp256k1", "priv_key is Secp256k1"),
        ("PubKeyEd25519", "PubKeySecp256k1", "pub_key is Secp256k1"),
        (private.as_str(), "AAAA", "64 bytes in base64"),
        (private.as_str(), "???", "64 bytes in base64"),
        ("\"AAEC", "\"BAEC", "halves of priv_key do not match"),
        ("\"A6EH", "\"B6EH", "mixes two different keys"),
        ("56475AA7", "56475AA8", "does not match the key's address"),
        ("priv_key", "private", "not a priv_validator_key.json"),
    ] {
        let text = key_file().replace(from, to);
        assert_ne!(text, key_file(), "{from}");
        ceremony.write("bad.json", &text);
        let path = ceremony.path("bad.json");
        let ended = ceremony.split_with("--key-file", &path);
        ended.assert_exit(2, &["--key-file", expected]);
        assert!(!ended.stderr.contains(&private), "{}", ended.stderr);
    }

    let path = ceremony.path("absent.json");
    ceremony.split_with("--key-file", &path).assert_exit(2, &["--key-file", &path, "cannot read"]);
    ceremony.assert_nothing_written();
}

#[test]
fn split_key_refuses_unreadable_invalid_or_empty_state_files() {
    let ceremony = Ceremony::new();
    for (text, expected) in [
        ("{}", "not a valid CometBFT state file (priv_validator_state.json)"),
        (r#"{"height":"-1","round":0,"step":1}"#, "negative"),
        (r#"{"height":"5","round":0,"step":4}"#, "step 4"),
        (r#"{"height":"0","round":0,"step":0}"#, "--never-signed"),
        (r#"{"height":"0","round":1,"step":3}"#, "is inconsistent"),
    ] {
        ceremony.write("bad.json", text);
        let path = ceremony.path("bad.json");
        ceremony.split_with("--state-file", &path).assert_exit(2, &["--state-file", expected]);
    }

    let path = ceremony.path("absent.json");
    ceremony.split_with("--state-file", &path).assert_exit(2, &["--state-file", &path]);
    ceremony.assert_nothing_written();
}

#[test]
fn split_key_never_overwrites_a_home() {
    let ceremony = Ceremony::new();
    fs::create_dir_all(ceremony.home(9)).unwrap();
    ceremony.split().assert_exit(3, &["cosigner-9", "will not be overwritten"]);
    fs::remove_dir(ceremony.home(9)).unwrap();
    ceremony.split().assert_success();
    let before = fs::read(ceremony.home(1).join("cluster.toml")).unwrap();
    ceremony.split().assert_success();
    assert_eq!(fs::read(ceremony.home(1).join("cluster.toml")).unwrap(), before);
    assert_eq!(fs::read_dir(ceremony.path("out")).unwrap().count(), 3);
}

#[test]
fn split_key_fails_cleanly_when_the_output_path_is_below_a_file() {
    let ceremony = Ceremony::new();
    let below = ceremony.path("key.json/out");
    assert_eq!(ceremony.split_with("--out", &below).code, 1);
    assert_eq!(fs::read_to_string(ceremony.path("key.json")).unwrap(), key_file());
}

/// The suggested `priv_validator_laddr` is the dialled address if that is private, and otherwise
/// the wildcard address.
#[test]
fn suggested_node_listen_address_is_a_wildcard_unless_private() {
    for (validator, listens) in
        [("10.0.0.1", "10.0.0.1"), ("198.51.100.7", "0.0.0.0"), ("[2001:db8::7]", "[::]")]
    {
        let split = Ceremony::new().split_with("--validator", &format!("tcp://{validator}:26659"));
        let expected = format!("priv_validator_laddr = \"tcp://{listens}:26659\"");
        assert!(split.stdout.contains(&expected), "{}", split.stdout);
    }
}

#[test]
fn split_key_warns_about_a_world_readable_key_file() {
    let ceremony = Ceremony::new();
    let loose = fs::Permissions::from_mode(0o644);
    fs::set_permissions(ceremony.path("key.json"), loose).unwrap();
    let ended = ceremony.split();
    assert!(ended.stderr.contains("warning: ") && ended.stderr.contains("permissions 0644"));
    ended.assert_success();
}

#[test]
fn config_check_fails_on_a_missing_watermark_until_state_init() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    fs::remove_file(ceremony.watermark(1)).unwrap();
    ceremony.check(1).assert_exit(3, &[CHAIN, "does not exist", "cosigner state init"]);

    let home = ceremony.home(1).display().to_string();
    let init = |more: &[&str]| cosigner(&[&["state", "init", "--home", &home], more].concat());
    init(&["--chain-id", CHAIN]).assert_exit(2, &["--height", "--never-signed"]);
    init(&["--chain-id", CHAIN, "--height", "0"]).assert_exit(2, &["a number from 1"]);
    init(&["--chain-id", "other-1", "--height", "9"]).assert_exit(2, &["other-1", CHAIN]);
    init(&["--chain-id", CHAIN, "--height", "777"]).assert_success();
    assert!(ceremony.check(1).assert_success().contains("watermark 777/"));
    init(&["--chain-id", CHAIN, "--never-signed"]).assert_exit(3, &["already exists"]);

    let shown = cosigner(&["state", "show", "--json", "--home", &home]).assert_success();
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    assert_eq!(shown[0]["chain_id"], CHAIN);
    assert_eq!(shown[0]["address"], ADDRESS);
    assert_eq!(shown[0]["watermark"]["height"], 777);
}

/// A home is refused if its `state/db`, `state/` or `keys/` is missing.
#[test]
fn config_check_refuses_a_home_with_missing_state_or_keys() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    fs::remove_dir_all(ceremony.home(1).join("state/db")).unwrap();
    ceremony.check(1).assert_exit(3, &["state/db", "Never restore state/ from a backup"]);
    fs::remove_dir_all(ceremony.home(2).join("state")).unwrap();
    ceremony.check(2).assert_exit(3, &["cosigner-2/state", "not found"]);
    fs::remove_dir_all(ceremony.home(3).join("keys")).unwrap();
    ceremony.check(3).assert_exit(3, &["cosigner-3/keys", "not found"]);
}

#[test]
fn config_check_refuses_keys_of_another_cosigner() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    let one = ceremony.home(1).join("keys");
    let two = ceremony.home(2).join("keys");
    let aside = ceremony.root.path().join("aside");

    fs::rename(&one, &aside).unwrap();
    fs::rename(&two, &one).unwrap();
    fs::rename(&aside, &two).unwrap();

    ceremony
        .check(1)
        .assert_exit(3, &["id = 1", "keys of cosigner 2", "restore this cosigner's own keys/"]);
    ceremony.check(2).assert_exit(3, &["id = 2", "keys of cosigner 1"]);
}

#[test]
fn config_check_refuses_keys_from_another_split() {
    let ours = Ceremony::new();
    let theirs = Ceremony::new();
    ours.split().assert_success();
    theirs.split().assert_success();
    fs::remove_dir_all(ours.home(1).join("keys")).unwrap();
    fs::rename(theirs.home(1).join("keys"), ours.home(1).join("keys")).unwrap();
    ours.check(1).assert_exit(3, &["cluster.toml", "certificate of cosigner 1"]);
}

#[test]
fn config_check_refuses_member_list_edits_other_than_addresses() {
    let ceremony = Ceremony::new();
    ceremony.split_with("--threshold", "3").assert_success();
    let address = ceremony.address(1);
    let moved = "10.9.9.9:2222";
    ceremony.edit(1, "cluster.toml", &address, moved);
    ceremony.check(1).assert_success();

    ceremony.edit(1, "cluster.toml", "threshold = 3", "threshold = 2");
    let expected =
        ["cluster.toml", "threshold is 2-of-3, expected 3-of-3", "from another cosigner"];
    ceremony.check(1).assert_exit(3, &expected);
    ceremony.edit(1, "cluster.toml", "threshold = 2", "threshold = 1");
    ceremony.check(1).assert_exit(2, &["cluster.toml:", "1-of-3 threshold is unsafe"]);

    let text = fs::read_to_string(ceremony.home(2).join("cluster.toml")).unwrap();
    let fingerprint = text.lines().filter(|line| line.starts_with("certificate")).nth(2).unwrap();
    ceremony.edit(
        2,
        "cluster.toml",
        fingerprint,
        &format!("certificate = \"sha256:{}\"", "ab".repeat(32)),
    );
    ceremony
        .check(2)
        .assert_exit(3, &["certificate of cosigner 3 is sha256:abab", "expected sha256:"]);

    ceremony.edit(3, "cluster.toml", "generation = 1", "generation = 2");
    ceremony.check(3).assert_exit(3, &["reshare (share generation 1, but cluster.toml has 2)"]);
}

#[test]
fn config_check_refuses_loose_permissions_with_a_chmod_hint() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    for (path, mode) in
        [("cosigner.toml", 0o644), ("keys", 0o755), ("state", 0o711), ("keys/db", 0o604)]
    {
        let path = ceremony.home(1).join(path);
        let tight = fs::metadata(&path).unwrap().permissions();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        let expected = format!("chmod 0{:o} {}", tight.mode() & 0o777, path.display());
        ceremony.check(1).assert_exit(3, &[&expected]);
        fs::set_permissions(&path, tight).unwrap();
    }
    ceremony.check(1).assert_success();
}

#[test]
fn home_in_use_allows_checks_but_refuses_state_init() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    let held = Home::new(&ceremony.home(1)).lock().unwrap();
    assert!(ceremony.check(1).assert_success().contains("The cosigner is running"));
    let home = ceremony.home(1).display().to_string();
    let init = ["state", "init", "--home", &home, "--chain-id", CHAIN, "--never-signed"];
    cosigner(&init).assert_exit(3, &["another process is using this home"]);
    cosigner(&["state", "show", "--home", &home]).assert_success();
    drop(held);
    ceremony.check(1).assert_success();
}

#[test]
fn config_check_reports_invalid_settings_with_file_and_line() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    ceremony.edit(1, "cosigner.toml", "listen = ", "listn = ");
    ceremony.check(1).assert_exit(2, &["cosigner.toml:4: ", "did you mean `listen`?"]);
    ceremony.edit(2, "cosigner.toml", "\"threshold\"", "\"ledger\"");
    ceremony
        .check(2)
        .assert_exit(2, &["cosigner.toml:", "ledger", "file, pkcs11, awskms or vault"]);
    ceremony.edit(2, "cosigner.toml", "\"ledger\"", "\"file\", path = \"key.json\"");
    ceremony.check(2).assert_exit(2, &["cosigner.toml", "lists a split key", "\"threshold\""]);
    ceremony.edit(3, "cosigner.toml", "id = 3", "id = 4");
    ceremony.check(3).assert_exit(2, &["id = 4", "lists only cosigners 1, 2 and 3"]);
    let nowhere = ceremony.path("nowhere");
    cosigner(&["config", "check", "--home", &nowhere])
        .assert_exit(2, &["cosigner.toml: not found"]);
}

#[test]
fn config_check_detects_a_listen_port_in_use() {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    let _taken = TcpListener::bind(ceremony.address(0)).unwrap();
    ceremony.check(1).assert_exit(2, &["[node] listen", &ceremony.address(0)]);
}

/// Without any cosigners, the error names the three flags that specify them.
#[test]
fn split_key_without_cosigners_lists_the_flags_that_specify_them() {
    let ceremony = Ceremony::new();
    let mut args = ceremony.args();
    while args.iter().any(|arg| arg == "--cosigner") {
        args = without(args, "--cosigner");
    }
    run(&args)
        .assert_exit(2, &["--cosigner <HOST:PORT>", "--join <HOME>", "--members <CLUSTER_TOML>"]);
    ceremony.assert_nothing_written();
}

#[test]
fn only_the_help_command_lists_every_command() {
    let [short, full] = ["--help", "help"].map(|word| cosigner(&[word]).assert_success());

    assert!(short.lines().count() < 24 && !short.contains("member replace"), "{short}");
    assert!(full.contains("\n  member replace ") && full.contains("--home"), "{full}");
}

#[test]
fn main_commands_have_an_example_in_their_help() {
    for command in [
        vec!["split-key"],
        vec!["init"],
        vec!["start"],
        vec!["status"],
        vec!["state", "show"],
        vec!["state", "init"],
        vec!["state", "raise"],
        vec!["address"],
        vec!["config", "check"],
        vec!["config", "show"],
        vec!["version"],
    ] {
        let help = cosigner(&[command.as_slice(), &["--help"]].concat()).assert_success();
        assert!(help.contains("Example"), "{command:?}: {help}");
    }
    assert!(cosigner(&["version"]).assert_success().starts_with("cosigner 0."));
}
