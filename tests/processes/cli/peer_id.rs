//! The signer's identity for `noise://` nodes, with the real binary and real files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use support::ceremony::{Ceremony, cosigner, run, with, without};

/// The peer ID of the seed 00..1f.
const ID: &str = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";
const VALIDATOR: &str =
    "noise://12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB@127.0.0.1:26659";

/// An `identity.json` as cosmos/kms writes it.
fn identity_file() -> String {
    let seed: Vec<u8> = (0..32).collect();
    let public = "03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8";
    let value = BASE64.encode([seed, hex::decode(public).unwrap()].concat());
    format!(r#"{{"priv_key":{{"type":"tendermint/PrivKeyEd25519","value":"{value}"}}}}"#)
}

fn set_mode(path: &str, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn peer_id(home: &str) -> String {
    let output = cosigner(&["peer-id", "--home", home]).assert_success();
    let id = output.strip_suffix('\n').unwrap();
    assert!(id.starts_with("12D3KooW") && !id.contains('\n'), "{output:?}");
    id.to_owned()
}

/// Creates the home of a standalone signer that dials a `noise://` node.
fn standalone_home(ceremony: &Ceremony) -> String {
    let args = with(ceremony.init_args(0), "--validator", VALIDATOR);
    run(&args).assert_success();
    ceremony.path("home")
}

#[test]
fn split_key_gives_all_homes_one_identity_and_reports_it() {
    let ceremony = Ceremony::new();
    let report = ceremony.split_with("--validator", VALIDATOR).assert_success();
    let homes = [1, 2, 3].map(|id| ceremony.path(&format!("out/cosigner-{id}")));
    let id = peer_id(&homes[0]);
    for home in &homes {
        assert_eq!(peer_id(home), id);
        let file = format!("{home}/identity.json");
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o7777, 0o600);
        let checked = cosigner(&["config", "check", "--home", home]).assert_success();
        assert!(checked.contains(&format!("noise:// peer ID {id}")), "{checked}");
    }
    assert!(report.contains(&format!("peer id     {id}")), "{report}");
    assert!(
        report.contains(&format!("priv_validator_laddr = \"noise://{id}@127.0.0.1:26659\"")),
        "{report}"
    );

    // Without a `noise://` node, the identity is created but not reported.
    let plain = Ceremony::new();
    let report = plain.split().assert_success();
    assert!(!report.contains("peer id"), "{report}");
    assert_ne!(peer_id(&plain.path("out/cosigner-1")), id);
}

#[test]
fn init_gives_all_homes_of_a_whole_key_cluster_one_identity() {
    let ceremony = Ceremony::new();
    let report = run(&with(ceremony.init_args(3), "--validator", VALIDATOR)).assert_success();
    let ids = [1, 2, 3].map(|id| peer_id(&ceremony.path(&format!("out/cosigner-{id}"))));
    assert!(ids.iter().all(|id| *id == ids[0]));
    assert!(report.contains(&format!("peer id     {}", ids[0])), "{report}");
}

#[test]
fn standalone_init_creates_an_identity_or_keeps_an_existing_one() {
    let ceremony = Ceremony::new();
    let home = standalone_home(&ceremony);
    assert_ne!(peer_id(&home), ID);

    let ceremony = Ceremony::new();
    fs::create_dir(ceremony.path("home")).unwrap();
    ceremony.write("home/identity.json", &identity_file());
    let report = run(&with(ceremony.init_args(0), "--validator", VALIDATOR)).assert_success();
    assert!(
        report.contains(&format!("priv_validator_laddr = \"noise://{ID}@127.0.0.1:26659\"")),
        "{report}"
    );
    assert_eq!(peer_id(&ceremony.path("home")), ID);
    assert_eq!(fs::read_to_string(ceremony.path("home/identity.json")).unwrap(), identity_file());

    // An invalid identity file is refused, and neither used nor replaced.
    let ceremony = Ceremony::new();
    fs::create_dir(ceremony.path("home")).unwrap();
    ceremony.write("home/identity.json", "{}");
    run(&ceremony.init_args(0)).assert_exit(2, &["identity.json", "node_key.json"]);
    assert!(!Path::new(&ceremony.path("home/cosigner.toml")).exists());
}

#[test]
fn missing_identity_is_an_error_only_with_a_noise_node() {
    let ceremony = Ceremony::new();
    let home = standalone_home(&ceremony);
    let before = peer_id(&home);

    fs::remove_file(format!("{home}/identity.json")).unwrap();
    let remedy = format!("cosigner peer-id --new --home {home}");
    for command in [&["config", "check"][..], &["start"], &["peer-id"]] {
        let ended = cosigner(&[command, &["--home", &home]].concat());
        ended.assert_exit(2, &["identity.json", "not found", &remedy]);
    }

    let new_id = cosigner(&["peer-id", "--new", "--home", &home]).assert_success();
    assert_eq!(new_id.trim_end(), peer_id(&home));
    assert_ne!(new_id.trim_end(), before);
    cosigner(&["config", "check", "--home", &home]).assert_success();
    assert_eq!(cosigner(&["peer-id", "--new", "--home", &home]).assert_success(), new_id);
    assert_eq!(new_id.trim_end(), peer_id(&home));

    let plain = Ceremony::new();
    run(&without(plain.init_args(0), "--validator")).assert_success();
    let home = plain.path("home");
    fs::remove_file(format!("{home}/identity.json")).unwrap();
    let checked = cosigner(&["config", "check", "--home", &home]).assert_success();
    assert!(!checked.contains("noise"), "{checked}");

    // A `noise://` node on the command line also requires the identity.
    cosigner(&["config", "check", "--home", &home, "--validator", VALIDATOR])
        .assert_exit(2, &["peer-id --new"]);
}

#[test]
fn identity_with_loose_permissions_is_refused_with_a_chmod_hint() {
    let ceremony = Ceremony::new();
    let home = standalone_home(&ceremony);
    let file = format!("{home}/identity.json");
    for mode in [0o644, 0o604, 0o602] {
        set_mode(&file, mode);
        for command in [&["config", "check"][..], &["start"], &["peer-id"]] {
            let ended = cosigner(&[command, &["--home", &home]].concat());
            ended.assert_exit(3, &[&format!("mode {mode:04o}"), &format!("chmod 0600 {file}")]);
        }
    }

    set_mode(&file, 0o600);
    cosigner(&["config", "check", "--home", &home]).assert_success();
}

#[test]
fn identity_path_is_configurable_and_shown_by_config_show() {
    let ceremony = Ceremony::new();
    let home = standalone_home(&ceremony);
    let shown = cosigner(&["config", "show", "--home", &home]).assert_success();
    let line = shown.lines().find(|line| line.starts_with("noise.identity")).unwrap();
    assert!(
        line.contains(&format!("\"{home}/identity.json\"")) && line.ends_with("default"),
        "{line}"
    );

    ceremony.write("kms-identity.json", &identity_file());
    let path = format!("{home}/cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, format!("{text}\n[noise]\nidentity = \"../kms-identity.json\"\n")).unwrap();
    assert_eq!(peer_id(&home), ID);
    let shown = cosigner(&["config", "show", "--home", &home]).assert_success();
    let line = shown.lines().find(|line| line.starts_with("noise.identity")).unwrap();
    assert!(line.contains("../kms-identity.json") && line.ends_with("cosigner.toml"), "{line}");
    assert_eq!(cosigner(&["peer-id", "--new", "--home", &home]).assert_success().trim_end(), ID);
}

/// Without a home, `peer-id --new` creates nothing and names the commands that create a home.
#[test]
fn peer_id_new_requires_an_existing_home() {
    let ceremony = Ceremony::new();
    let nowhere = ceremony.path("nowhere");
    let expected =
        ["cosigner.toml: not found", "`cosigner split-key`", "`cosigner init`", "--home"];
    cosigner(&["peer-id", "--new", "--home", &nowhere]).assert_exit(2, &expected);
    assert!(!Path::new(&nowhere).exists());
}
