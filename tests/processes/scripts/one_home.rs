//! Commands that create a home directory or change that of a stopped cosigner. Each runs twice, to
//! check that a script can safely repeat it.

use std::fs;

use clap::Command;

use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::code::rust_code;
use support::script::{assert_idempotent, script, script_typing, write_private};
use support::{key, ports};

#[test]
fn commands_that_create_homes_accept_only_the_same_request_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    key::write_throwaway(&path("key.json"));
    let key = path("key.json").display().to_string();
    let members = "--cosigner 10.0.0.1:2222 --cosigner 10.0.0.2:2222 --cosigner 10.0.0.3:2222";

    let whole = format!("init --chain-id c-1 --backend file --path {key}");
    let split = format!("split-key --chain-id c-1 --key-file {key} --threshold 2");
    let cluster = |name: &str| format!("{members} --out {}", path(name).display());
    for line in [
        whole.clone(),
        format!("{whole} {}", cluster("whole")),
        format!("{split} {}", cluster("split")),
    ] {
        assert_idempotent(&path("home"), &format!("{line} --state-height 5"), "");
        for other in ["--state-height 6", "--state-later"] {
            assert_eq!(script(&path("home"), &format!("{line} {other}")).code, 3, "{line} {other}");
        }
    }

    assert_idempotent(&path("home"), &format!("init --members-only {}", cluster("empty")), "");
    let homes = [1, 2, 3].map(|id| path(&format!("empty/cosigner-{id}")).display().to_string());
    assert_idempotent(
        &path("empty/cosigner-1"),
        &format!("{split} --never-signed --join {}", homes.join(" ")),
        "",
    );

    fs::remove_file(path("home/identity.json")).unwrap();
    let signer = assert_idempotent(&path("home"), "peer-id --new", "").message;
    let relay = format!("relay init --chain-id c-1 --listen 127.0.0.1:1 --signer {signer}");
    assert_idempotent(
        &path("home"),
        &format!("{relay} --config {}", path("relay.toml").display()),
        "",
    );
}

#[test]
fn state_commands_can_be_repeated() {
    let cluster = Cluster::new(ClusterSpec::file(1));
    let (home, directory) = (cluster.home(1), cluster.directory());
    let state = write_private(directory, "old.json", r#"{"height":"7","round":0,"step":3}"#);

    assert_idempotent(home, &format!("state import --from cometbft {state}"), "");
    assert_idempotent(home, "state raise --height 9", "");
    assert_idempotent(home, "state ceiling --height 20", "");
    assert_idempotent(home, "state ceiling --clear", "");
    let out = directory.join("new.json");
    assert_idempotent(
        home,
        &format!("state export --disk-is-never-restored --out {}", out.display()),
        "",
    );

    let reset = script_typing(home, &format!("state reset --chain-id {CHAIN}"), CHAIN);
    assert!(reset.is(0, "done", Some(true)), "{reset:#?}");
    assert!(script(home, "state trust-disk").is(0, "done", Some(false)));
    for watermark in fs::read_dir(home.join("state/watermarks")).unwrap() {
        fs::remove_file(watermark.unwrap().path()).unwrap();
    }
    assert_idempotent(home, "state init --height 30", "");
}

#[test]
fn key_and_certificate_commands_can_be_repeated() {
    let cluster = Cluster::new(ClusterSpec::new(2, 3));
    let (home, directory) = (cluster.home(1), cluster.directory());
    let passphrase = write_private(directory, "passphrase", "eight or more letters");
    let export = format!("share export --chain-id {CHAIN} --out {}", directory.display());
    assert_idempotent(home, &format!("{export}/share --passphrase-file {passphrase}"), "");
    assert_idempotent(home, &format!("{export}/shard --to horcrux --disk-is-never-restored"), "");

    let keys = [2, 3].map(|id| cluster.home(id).join("keys").display().to_string()).join(" ");
    let combine = format!("share combine --chain-id {CHAIN} --out {passphrase}.key {keys}");
    assert_eq!([(); 2].map(|()| script_typing(home, &combine, CHAIN).code), [0, 3]);

    assert_idempotent(home, "certificate renew", "");
    assert_idempotent(home, "certificate cancel", "");
    assert_idempotent(home, &format!("certificate accept 2 sha256:{}", "ab".repeat(32)), "");
    assert_idempotent(home, "certificate cancel 2", "");
    run_ok(home, &["certificate", "renew"], "");
    assert_idempotent(home, "certificate use --without 2 --without 3", "");

    let secret = write_private(directory, "secret", &"0123456789abcdef".repeat(4));
    edit(&cluster, 1, |text| {
        text.replace("[node]\n", &format!("[node]\nkeys_secret = \"file:{secret}\"\n"))
    });
    assert_idempotent(home, "keys encrypt", "");
    assert_idempotent(home, "keys decrypt", "");
}

#[test]
fn member_commands_can_be_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let home = |id: usize| directory.path().join(id.to_string());
    let new = |id| format!("member new --address 127.0.0.1:{}", 2220 + id);
    let requests = [1, 2, 3, 4].map(|id| assert_idempotent(&home(id), &new(id), "").message);
    let first = write_private(directory.path(), "first", &requests[..3].join("\n"));
    let fourth = write_private(directory.path(), "fourth", &requests[3]);

    assert_idempotent(&home(1), &format!("member list {first}"), "");
    assert!(script(&home(1), &new(1)).is(0, "done", Some(false)));
    assert_idempotent(&home(1), &format!("member add {fourth}"), "");
    for id in [4, 5] {
        fs::create_dir_all(home(id)).unwrap();
        fs::copy(home(1).join("cluster.toml"), home(id).join("cluster.toml")).unwrap();
    }
    assert_idempotent(&home(4), "member join", "");
    assert_idempotent(&home(1), "member remove 4", "");

    // These replace something that is lost, so they refuse to run on what exists.
    assert_eq!(
        [(); 2].map(|()| script_typing(&home(5), "member replace 3", "replace").code),
        [0, 3]
    );
    fs::remove_dir_all(home(4).join("state")).unwrap();
    assert_eq!([(); 2].map(|()| script_typing(&home(4), "state rejoin", "rejoin").code), [0, 3]);

    let invitation = run_ok(&home(1), &["invite"], "");
    let line = format!(
        "join --address 127.0.0.1:{} {}",
        ports::free(),
        invitation.lines().next().unwrap()
    );
    let waiting = script(&home(6), &line);
    assert!(
        waiting.is(0, "pending", Some(true)) && waiting.message.contains("number"),
        "{waiting:#?}"
    );
    assert_eq!(script(&home(6), &line).message, waiting.message);
}

/// A command that accepts `--wait` is meant for scripts.
#[test]
fn every_command_with_the_flags_for_scripts_is_tested() {
    fn collect(command: &Command, names: &mut Vec<String>) {
        if command.get_arguments().any(|flag| flag.get_id() == "wait") {
            names.push(command.get_bin_name().unwrap().replacen("cosigner ", "", 1));
        }
        command.get_subcommands().for_each(|inner| collect(inner, names));
    }
    let mut names = Vec::new();
    collect(&cosigner::cli::program(), &mut names);
    assert!(names.len() > 40, "{names:?}");

    let tests =
        rust_code(&["tests"]).into_values().filter(|text| text.contains("support::script::"));
    let tests: String = tests.collect();
    names.retain(|name| ![" ", "\""].iter().any(|end| tests.contains(&format!("\"{name}{end}"))));
    // tests/cutover/run.py has the machines that this one needs.
    names.retain(|name| name != "cutover");
    assert!(names.is_empty(), "{names:?}");
}
