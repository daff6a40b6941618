//! `cosigner backup` and `cosigner restore`.
//!
//! A backup holds keys and settings, but no watermarks. A restored cosigner gets them from its
//! peers, and signs nothing until then. A standalone signer needs a height from the operator. A
//! backup becomes obsolete after a change such as a reshare or a new chain.

use std::fs;
use std::path::PathBuf;

use support::cli::{output_of, run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::findings::{command_in, get, wait_finding};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::script::changes_all;
use support::second_chain::SecondChain;
use support::second_chain::add_chains;
use support::secret;
use support::staged::wait_recovered;
use support::votes::{signs, started, while_voting};
use support::wait::{self, TIMEOUT};

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.directory().join(name).display().to_string()
}

/// Writes a cosigner's backup to the file `name`, and returns the command's output.
pub fn backup(cluster: &Cluster, id: usize, name: &str) -> String {
    secret::write(path(cluster, "backup-passphrase"), "correct horse battery");
    let args = [
        "backup",
        "--out",
        &path(cluster, name),
        "--passphrase-file",
        &path(cluster, "backup-passphrase"),
    ];
    run_ok(cluster.home(id), &args, "")
}

pub fn restore(cluster: &Cluster, id: usize, name: &str, extra_args: &[&str]) -> (i32, String) {
    let args =
        ["restore", &path(cluster, name), "--passphrase-file", &path(cluster, "backup-passphrase")];
    run(cluster.home(id), &[&args[..], extra_args].concat(), "restore\n")
}

pub fn lose_machine(cluster: &mut Cluster, id: usize) {
    cluster.kill(id);
    cluster.reboot(id);
    fs::remove_dir_all(cluster.home(id)).unwrap();
}

#[track_caller]
pub fn assert_refuses(node: &mut MockNode, height: i64) {
    let outcome = node.ask(&NodeRequest::new(Kind::Precommit, height, [2; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Refused(_)), "height {height}: {outcome:?}");
}

/// Waits until the cosigner no longer reports its backup as obsolete.
fn wait_backup_current(cluster: &Cluster, id: usize) {
    let status = || cluster.try_status(id).unwrap_or_default();
    wait::until(
        TIMEOUT,
        || status().to_string(),
        || status()["inventory"].is_object() && status()["backup_obsolete"].is_null(),
    );
}

#[test]
fn cosigner_is_backed_up_while_signing_and_recovers_after_a_restore() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    let height = while_voting(&mut node, || drop(backup(&cluster, 2, "2.backup")));
    signs(&mut node, height + 10);
    lose_machine(&mut cluster, 2);

    let (code, text) = restore(&cluster, 2, "2.backup", &[]);
    assert!(code == 0 && text.contains("the backup is current"), "{text}");
    assert!(!text.contains("start none"), "{text}");
    assert_eq!(run_ok(cluster.home(2), &["state", "show"], ""), "no watermarks\n");

    // The restored cosigner signs nothing until both peers have reported their watermarks.
    cluster.terminate(3);
    cluster.start(2);
    cluster.wait_recovery_blocked_on(2, &[3]);
    cluster.start(3);
    cluster.wait_all_ready();
    assert_eq!(cluster.status(2)["chains"][0]["watermark"]["height"], height + 10);

    cluster.kill(1);
    assert_refuses(&mut node, height + 10);
    signs(&mut node, height + 11);
}

#[test]
fn restore_warns_against_a_start_if_another_cosigner_may_be_lost() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    for id in [2, 3] {
        backup(&cluster, id, &format!("{id}.backup"));
        lose_machine(&mut cluster, id);
    }

    // The other lost cosigner is first offline, and then running without its state.
    for (id, other) in [(2, 3), (3, 2)] {
        let (code, text) = restore(&cluster, id, &format!("{id}.backup"), &[]);
        assert!(code == 0 && text.contains(&format!("cosigner {other} is unreachable")), "{text}");
        assert!(text.contains("start none of them"), "{text}");
        if id == 2 {
            cluster.start(2);
            cluster.wait_recovery_blocked_on(2, &[3]);
        }
    }
}

#[test]
fn reshare_or_new_chain_makes_a_backup_obsolete_and_restore_names_the_fix() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    backup(&cluster, 2, "first.backup");
    run_ok(cluster.home(1), &["reshare"], "");
    assert!(
        wait_finding(&cluster, 1, "backup_obsolete")
            .contains(&format!("cosigner 2 is obsolete: chain {CHAIN} was reshared"))
    );
    cluster.terminate(2);
    assert!(output_of(&cluster, 2, &["doctor"]).contains("the last backup is obsolete"));

    cluster.start(2);
    lose_machine(&mut cluster, 2);
    let (code, text) = restore(&cluster, 2, "first.backup", &[]);
    assert!(
        code == 0
            && text.contains("OBSOLETE")
            && text.contains("run `cosigner reshare` on another"),
        "{text}"
    );

    cluster.start(2);
    wait_finding(&cluster, 2, "former_share");
    run_ok(cluster.home(1), &["reshare"], "");
    cluster.wait_all_ready();
    signs(&mut node, 2);

    backup(&cluster, 2, "second.backup");
    wait_backup_current(&cluster, 2);

    let second = SecondChain::new(&cluster);
    second.split(&cluster, &["--never-signed"]);
    second.import_all(&cluster);
    assert!(wait_finding(&cluster, 2, "backup_obsolete").contains("chain second-1 was added"));

    lose_machine(&mut cluster, 2);
    let text = restore(&cluster, 2, "second.backup", &[]).1;
    assert!(text.contains("chain second-1 was added") && text.contains("cosigner join"), "{text}");

    // The cosigner can sign for the first chain, but it is never ready.
    cluster.start(2);
    let lacks_share = || {
        let Some(readyz) = cluster.get(2, "/readyz") else { return false };
        assert_eq!(readyz.status, 503, "{}", readyz.body);
        readyz.body.starts_with("share_missing: chain second-1")
    };
    wait::until(TIMEOUT, || cluster.log(2), lacks_share);
    for id in cluster.ids() {
        assert!(wait_finding(&cluster, id, "home_obsolete").contains("chain second-1 was added"));
    }
    assert!(!output_of(&cluster, 2, &["status"]).contains("can lose"));

    // It also names the cause while its state recovery is stuck.
    cluster.kill(3);
    cluster.kill(2);
    cluster.reboot(2);
    cluster.start(2);
    assert!(wait_finding(&cluster, 2, "home_obsolete").contains("chain second-1 was added"));
}

#[test]
fn cosigner_restored_from_before_a_removal_is_ready_and_one_command_removes_the_chain() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    let mut retired = add_chains(&cluster, &["retired-1"]).remove(0);
    cluster.start_all();
    signs(&mut retired, 1);
    backup(&cluster, 2, "2.backup");

    let earlier_settings =
        [2, 3].map(|id| fs::read(cluster.home(id).join("cosigner.toml")).unwrap());
    changes_all(&cluster, "chain remove --chain-id retired-1");
    let wait_removed = |cluster: &Cluster, id| {
        let is_done = |status: serde_json::Value| {
            status["chains"].as_array().unwrap().len() == 1
                && status["ready"] == true
                && status["findings"] == serde_json::json!([])
        };
        let holds = || cluster.try_status(id).is_some_and(is_done);
        wait::until(TIMEOUT, || output_of(cluster, id, &["status"]), holds);
    };
    cluster.ids().into_iter().for_each(|id| wait_removed(&cluster, id));

    lose_machine(&mut cluster, 2);
    let (code, text) = restore(&cluster, 2, "2.backup", &[]);
    assert!(code == 0 && !text.contains("current"), "{text}");
    cluster.start(2);
    wait::until(TIMEOUT, || cluster.log(2), || cluster.status(2)["ready"] == true);

    let command = command_in(&text, "chain remove");
    for id in cluster.ids() {
        assert_eq!(command_in(&wait_finding(&cluster, id, "settings_differ"), "chain"), command);
    }
    // The same state follows if the others have dropped the chain by accident, so it must page.
    let unseen = "cosigner_vote_outcome{chain_id=\"retired-1\",outcome=\"unseen\"} 1";
    wait::until(
        TIMEOUT,
        || get(&cluster, 2, "/metrics"),
        || get(&cluster, 2, "/metrics").contains(unseen),
    );
    run_ok(cluster.home(2), &command.iter().map(String::as_str).collect::<Vec<_>>(), "");
    cluster.ids().into_iter().for_each(|id| wait_removed(&cluster, id));
    let removed = "cosigner_chain_state{chain_id=\"retired-1\",state=\"removed\"} 1";
    let metrics = || cluster.get(2, "/metrics").unwrap().body;
    wait::until(TIMEOUT, metrics, || metrics().contains(removed));

    // Two cosigners get their earlier settings back. They reach the threshold, so both approve.
    for (id, settings) in [2, 3].into_iter().zip(earlier_settings) {
        fs::write(cluster.home(id).join("cosigner.toml"), settings).unwrap();
        run_ok(cluster.home(id), &["reload"], "");
    }
    for id in [2, 3] {
        wait_recovered(&cluster, id);
        assert_eq!(command_in(&wait_finding(&cluster, id, "ceiling_reached"), "chain"), command);
    }
    run_ok(cluster.home(2), &["chain", "remove", "--chain-id", "retired-1"], "");
    run_ok(cluster.home(3), &["approve", "--chain-id", "retired-1"], "y\n");
    cluster.ids().into_iter().for_each(|id| wait_removed(&cluster, id));
    signs(&mut node, 1);
}

#[test]
fn restore_rejects_a_wrong_passphrase_a_truncated_file_or_an_existing_home() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    backup(&cluster, 1, "1.backup");
    let fails = |cluster: &Cluster, name, extra_args: &[&str], code, expected: &str| {
        let (exit_code, text) = restore(cluster, 1, name, extra_args);
        assert!(exit_code == code && text.contains(expected), "{exit_code}: {text}");
    };
    fails(&cluster, "1.backup", &[], 3, "already exists");

    cluster.start(1);
    lose_machine(&mut cluster, 1);
    let backup_bytes = fs::read(path(&cluster, "1.backup")).unwrap();
    fs::write(path(&cluster, "cut.backup"), &backup_bytes[..backup_bytes.len() - 1]).unwrap();
    fails(&cluster, "cut.backup", &[], 2, "truncated or damaged");
    fails(&cluster, "backup-passphrase", &[], 2, "not created by `cosigner backup`");
    fails(&cluster, "1.backup", &["--state-height", "5"], 2, "Omit --state-height");
    secret::write(path(&cluster, "backup-passphrase"), "another passphrase");
    fails(&cluster, "1.backup", &[], 2, "wrong passphrase");
    assert!(!cluster.home(1).exists());
}

#[test]
fn shares_that_do_not_match_the_member_list_are_not_backed_up() {
    let (cluster, _node) = started(ClusterSpec::new(2, 3));
    backup(&cluster, 2, "first.backup");
    run_ok(cluster.home(1), &["reshare"], "");

    // Combine the shares from before the reshare with the member list from after it.
    let old = cluster.directory().join("old");
    let passphrase = path(&cluster, "backup-passphrase");
    run_ok(
        &old,
        &["restore", &path(&cluster, "first.backup"), "--passphrase-file", &passphrase],
        "restore",
    );
    fs::copy(cluster.home(2).join("cluster.toml"), old.join("cluster.toml")).unwrap();

    let out = path(&cluster, "second.backup");
    let (code, text) = run(&old, &["backup", "--out", &out, "--passphrase-file", &passphrase], "");
    assert!(code != 0 && text.contains("predates a reshare"), "{text}");
    assert!(!fs::exists(out).unwrap());
}

#[test]
fn encrypted_keys_stay_encrypted_in_a_backup_and_sign_after_a_restore() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    cluster.terminate(2);
    let keys_secret = path(&cluster, "keys.secret");
    secret::write(&keys_secret, "0123456789abcdef0123456789abcdef");
    edit(&cluster, 2, |text| {
        text.replace("[node]\n", &format!("[node]\nkeys_secret = \"file:{keys_secret}\"\n"))
    });
    run_ok(cluster.home(2), &["keys", "encrypt"], "");

    assert!(
        backup(&cluster, 2, "2.backup")
            .contains("Not in the backup: the secret that encrypts keys/")
    );

    cluster.start(2);
    lose_machine(&mut cluster, 2);
    assert_eq!(restore(&cluster, 2, "2.backup", &[]).0, 0);
    cluster.start(2);
    cluster.wait_all_ready();
    cluster.kill(1);
    signs(&mut node, 2);
}

#[test]
fn a_standalone_signer_is_restored_with_its_key_file_and_only_with_a_height() {
    let (mut cluster, mut node) = started(ClusterSpec::file(1));
    assert!(backup(&cluster, 1, "outside.backup").contains("(outside the home directory)"));

    // Move the key file into the home directory.
    let mut original_key_path = PathBuf::new();
    edit(&cluster, 1, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        let path =
            std::mem::replace(&mut all["chain"][0]["key"]["path"], "secrets/key.json".into());
        original_key_path = path.as_str().unwrap().into();
        all.to_string()
    });
    fs::create_dir(cluster.home(1).join("secrets")).unwrap();
    fs::rename(original_key_path, cluster.home(1).join("secrets/key.json")).unwrap();
    secret::write(cluster.home(1).join("secrets/unused.json"), "");

    let text = backup(&cluster, 1, "1.backup");
    assert!(text.contains("secrets/unused.json") && !text.contains("secrets/key.json"), "{text}");
    signs(&mut node, 5);
    lose_machine(&mut cluster, 1);

    for extra_args in [&[][..], &["--state-height", "another-1=9"]] {
        let (code, text) = restore(&cluster, 1, "1.backup", extra_args);
        assert!(
            code == 2 && text.contains("--state-height") && !cluster.home(1).exists(),
            "{text}"
        );
    }

    assert_eq!(restore(&cluster, 1, "1.backup", &["--state-height", "9"]).0, 0);
    cluster.start(1);
    assert_refuses(&mut node, 9);
    signs(&mut node, 10);

    lose_machine(&mut cluster, 1);
    assert_eq!(restore(&cluster, 1, "1.backup", &["--state-later"]).0, 0);
    assert!(run_ok(cluster.home(1), &["state", "show"], "").contains("staged"));
}
