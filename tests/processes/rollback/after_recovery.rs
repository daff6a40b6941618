//! Keys that are added to a cluster after its recovery, also on restored cosigners.

use std::fs;
use std::path::PathBuf;

use cosigner::types::{ChainId, KeyId, UnixMillis};
use cosigner::watermark::{Record, WatermarkFile, file_name};
use serde_json::{Value, json};
use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::findings::wait_finding;
use support::key;
use support::script::{at_once, changes_all, changes_none, script};
use support::second_chain::{SECOND, SecondChain};
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

use super::backups::{assert_refuses, backup, lose_machine, restore};
use super::cluster_recovery::{
    ALL, assert_refused, back_up, begin, begin_on, import, lose_and_restore, recover, recovery_id,
    stop_all, try_recover,
};
use crate::keys::rename::wait_proven;

/// Moves a cosigner to a new machine with a current backup, and leaves it stopped.
fn move_machine(cluster: &mut Cluster, id: usize) {
    let name = format!("current-{id}.backup");
    backup(cluster, id, &name);
    lose_machine(cluster, id);
    assert_eq!(restore(cluster, id, &name, &[]).0, 0);
}

/// Makes a restored home look as if version 0.4.0 had written its backup.
fn forget_recovery(cluster: &Cluster, id: usize) {
    fs::remove_file(cluster.home(id).join("recovery.json")).unwrap();
}

/// A recovered cluster, share files for a key that it does not know, and the recovery ID.
fn recovered() -> (Cluster, SecondChain, u64) {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-height", "5"]);
    stop_all(&mut cluster);
    let id = recover(&mut cluster, &ALL, "");
    (cluster, second, id)
}

/// Imports the second key on a stopped cosigner, as its operator's answer says.
#[track_caller]
fn import_on(cluster: &Cluster, second: &SecondChain, member: usize, flags: &str) {
    let line = import(second, flags).replace("{}", &member.to_string());
    assert_eq!(script(cluster.home(member), &line).code, 0);
}

/// Gives a stopped cosigner the second key as version 0.4.0 does, with nothing in its ledger.
fn import_unmarked(cluster: &Cluster, second: &SecondChain, member: usize, recovery: u64) {
    import_on(cluster, second, member, &format!("--new-since-recovery {recovery}"));
    fs::remove_file(watermark_of(cluster, second, member)).unwrap();
    let (chain, dir) =
        (ChainId::new(SECOND).unwrap(), cluster.home(member).join("state/watermarks"));
    WatermarkFile::create(&dir, &chain, &key_of(second), &Record::never_signed(UnixMillis(1)))
        .unwrap();
}

fn key_of(second: &SecondChain) -> KeyId {
    key::public_of(second.path("second.json").as_ref()).id()
}

fn watermark_of(cluster: &Cluster, second: &SecondChain, member: usize) -> PathBuf {
    let name = file_name(&ChainId::new(SECOND).unwrap(), &key_of(second));
    cluster.home(member).join("state/watermarks").join(name)
}

fn second_key_state(cluster: &Cluster, member: usize) -> Value {
    let status = cluster.try_status(member).unwrap();
    let mut chains = status["chains"].as_array().unwrap().iter();
    chains.find(|chain| chain["id"] == SECOND).unwrap()["key_state"].clone()
}

fn start_proven(cluster: &mut Cluster, members: &[usize]) {
    members.iter().for_each(|id| cluster.start(*id));
    members.iter().for_each(|id| wait_proven(cluster, *id));
}

#[test]
fn one_operator_who_calls_a_lost_key_new_does_not_answer_for_a_restored_cosigner() {
    let (mut cluster, mut second, id) = recovered();
    cluster.terminate(1);
    import_on(&cluster, &second, 1, &format!("--new-since-recovery {id}"));
    start_proven(&mut cluster, &[1]);

    move_machine(&mut cluster, 2);
    forget_recovery(&cluster, 2);
    import_on(&cluster, &second, 2, "--wait 0");
    start_proven(&mut cluster, &[2]);

    second.refuses(6);
    begin_on(&cluster, [1, 2], SECOND, id);
    signs(&mut second.mock_node, 21);
}

#[test]
fn restore_does_not_stop_a_key_that_only_a_threshold_has_had_since_the_previous_release() {
    let (mut cluster, mut second, id) = recovered();
    back_up(&cluster, &[2]);
    stop_all(&mut cluster);
    [1, 2].into_iter().for_each(|member| import_unmarked(&cluster, &second, member, id));
    start_proven(&mut cluster, &ALL);
    signs(&mut second.mock_node, 6);

    // The backup predates the key.
    lose_and_restore(&mut cluster, &[2]);
    forget_recovery(&cluster, 2);
    import_on(&cluster, &second, 2, "--wait 0");
    start_proven(&mut cluster, &[2]);
    assert_refuses(&mut second.mock_node, 6);
    signs(&mut second.mock_node, 7);

    move_machine(&mut cluster, 2);
    let repair = script(cluster.home(2), &format!("state init --height 5 --chain-id {SECOND}"));
    assert_eq!(repair.code, 0, "{repair:?}");
    start_proven(&mut cluster, &[2]);
    signs(&mut second.mock_node, 8);
}

#[test]
fn restored_cosigners_do_not_sign_for_a_lost_chain_from_its_old_state() {
    let (mut cluster, mut second, id) = recovered();
    for member in [1, 2] {
        move_machine(&mut cluster, member);
        assert_refused(&[second.import(&cluster, member)], 3, &format!("`--recovery {id}`"));

        forget_recovery(&cluster, member);
        assert_eq!(second.import(&cluster, member).0, 0);
        cluster.start(member);
        wait_proven(&cluster, member);
        assert!(cluster.home(member).join("recovery.json").exists());
    }

    second.refuses(6);
    let old_begin = format!("begin --chain-id {SECOND} --state-height 5");
    assert_eq!(script(cluster.home(1), &old_begin).code, 3);
    begin_on(&cluster, [1, 2], SECOND, id);
    signs(&mut second.mock_node, 21);
}

#[test]
fn import_on_a_restored_cosigner_does_not_stop_a_key_that_is_signing() {
    let (mut cluster, mut second, id) = recovered();
    back_up(&cluster, &[1]);
    stop_all(&mut cluster);
    for member in ALL {
        import_on(&cluster, &second, member, &format!("--new-since-recovery {id}"));
    }
    start_proven(&mut cluster, &ALL);
    signs(&mut second.mock_node, 6);

    for flags in ["--wait 0".to_owned(), format!("--recovery {id}")] {
        lose_and_restore(&mut cluster, &[1]);
        if !flags.contains("--recovery") {
            forget_recovery(&cluster, 1);
        }
        import_on(&cluster, &second, 1, &flags);
        start_proven(&mut cluster, &[1]);
    }
    cluster.kill(3);
    assert_refuses(&mut second.mock_node, 6);
    signs(&mut second.mock_node, 7);
}

#[test]
fn repairing_an_unchecked_watermark_does_not_skip_its_check() {
    let (mut cluster, mut second, _) = recovered();
    for (member, repair) in [(1, "raise --height 5"), (2, "init --height 5")] {
        move_machine(&mut cluster, member);
        forget_recovery(&cluster, member);
        import_on(&cluster, &second, member, "--wait 0");

        let watermark = watermark_of(&cluster, &second, member);
        if repair.starts_with("raise") {
            fs::write(watermark, "damaged").unwrap();
        } else {
            fs::remove_file(watermark).unwrap();
        }
        let repaired = script(cluster.home(member), &format!("state {repair} --chain-id {SECOND}"));
        assert_eq!(repaired.code, 0, "{repaired:?}");

        start_proven(&mut cluster, &[member]);
        assert_eq!(second_key_state(&cluster, member), "recovered");
    }
    second.refuses(6);
}

#[test]
fn stop_of_an_import_does_not_spread_before_its_state_recovery_ends() {
    let (mut cluster, mut second, id) = recovered();
    stop_all(&mut cluster);
    for member in [1, 2] {
        import_on(&cluster, &second, member, &format!("--new-since-recovery {id}"));
    }
    start_proven(&mut cluster, &ALL);
    signs(&mut second.mock_node, 6);

    // Cosigner 3 cannot finish while cosigner 2 is frozen, but it answers cosigner 1.
    cluster.kill(3);
    import_on(&cluster, &second, 3, &format!("--recovery {id}"));
    cluster.kill(1);
    cluster.pause(2);
    for member in [1, 3] {
        cluster.reboot(member);
        cluster.start(member);
    }
    let answered = || cluster.try_status(1).unwrap_or_default()["fence"]["answered"].clone();
    wait::until(TIMEOUT, || cluster.log(1), || answered() == json!([3]));
    cluster.resume(2);
    ALL.into_iter().for_each(|member| wait_proven(&cluster, member));
    signs(&mut second.mock_node, 7);
}

#[test]
fn trusted_disk_checks_a_repaired_watermark_against_its_own_recovery() {
    let (mut cluster, second, id) = recovered();
    stop_all(&mut cluster);
    import_on(&cluster, &second, 1, &format!("--recovery {id}"));

    // Only recovery.json is left to show the recovery.
    for file in fs::read_dir(cluster.home(1).join("state/watermarks")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    cluster.reboot(1);
    for chain in [CHAIN, SECOND] {
        let repair = script(cluster.home(1), &format!("state init --height 5 --chain-id {chain}"));
        assert_eq!(repair.code, 0, "{repair:?}");
    }
    run_ok(cluster.home(1), &["state", "trust-disk"], "trust\n");

    start_proven(&mut cluster, &[1]);
    assert_eq!(second_key_state(&cluster, 1), "recovered");
}

#[test]
fn second_recovery_from_backups_gets_a_higher_id_and_stores_it_at_once() {
    let (mut cluster, _, _) = recovered();
    // No random ID could exceed this one.
    let earlier = 1_u64 << 40;
    back_up(&cluster, &ALL);
    lose_and_restore(&mut cluster, &ALL);
    let file = cluster.home(1).join("recovery.json");
    fs::write(&file, format!(r#"{{"id":{earlier}}}"#)).unwrap();

    let id = recovery_id(&try_recover(&cluster, &ALL, "--wait 60"));
    assert!(id > earlier + 1, "{id}");
    assert_eq!(fs::read_to_string(file).unwrap(), format!(r#"{{"id":{id}}}"#));
}

#[test]
fn running_cosigner_refuses_a_key_that_its_command_line_has_accepted() {
    let (cluster, second, id) = recovered();
    let line = import(&second, &format!("--new-since-recovery {id}"));
    let import_on = |id: usize| script(cluster.home(id), &line.replace("{}", &id.to_string()));
    assert_eq!([1, 2].map(|id| import_on(id).state), ["pending", "pending"]);

    fs::write(cluster.home(1).join("recovery.json"), "damaged").unwrap();
    let last = import_on(3);
    assert!(last.code == 1 && last.message.contains("recovery.json"), "{last:?}");
}

#[test]
fn rename_after_a_recovery_names_it_although_the_old_id_has_signed() {
    let (mut cluster, mut provider) = started(ClusterSpec::new(2, 3));
    stop_all(&mut cluster);
    let id = recover(&mut cluster, &ALL, "");
    changes_all(&cluster, &begin(CHAIN, id, 20));
    signs(&mut provider, 21);

    let rename = |to: &str| format!("chain rename --chain-id {CHAIN} --to {to}");
    let from_genesis = |chain: &str| format!("begin --chain-id {chain} --state-height 0");
    let advice = format!("pass `--recovery {id}`");
    for old in [rename("lost-1"), format!("{} --new-since-recovery {}", rename("lost-1"), id - 1)] {
        let reports = at_once(&cluster, &old);
        let is_refused = reports.iter().all(|it| it.code == 3 && it.message.contains(&advice));
        assert!(is_refused, "{old}: {reports:#?}");
    }

    // One operator names the recovery, another only approves, and the third does nothing.
    let lost = format!("{} --recovery {id}", rename("lost-1"));
    assert_eq!(script(cluster.home(1), &lost).state, "pending");
    let approval = script(cluster.home(2), &format!("approve --yes --chain-id {CHAIN} --wait 60"));
    assert!(approval.is(0, "done", Some(true)), "{approval:?}");
    assert!(wait_finding(&cluster, 3, "key_recovered").contains("lost-1"));
    changes_none(&cluster, &rename("lost-1"));
    let reports = at_once(&cluster, &from_genesis("lost-1"));
    assert!(reports.iter().all(|report| report.code == 3), "{reports:#?}");
    changes_all(&cluster, &begin("lost-1", id, 600));

    // An operator who only approves is shown the proposer's answer.
    let new = format!("{} --new-since-recovery {id}", rename("new-1"));
    assert_eq!(script(cluster.home(1), &new).state, "pending");
    let approval = script(cluster.home(2), &format!("approve --yes --chain-id {CHAIN} --wait 60"));
    assert!(approval.is(0, "done", Some(true)), "{approval:?}");
    assert!(approval.stderr.contains("never had the key for chain new-1"), "{approval:?}");
    changes_none(&cluster, &new);
    changes_all(&cluster, &from_genesis("new-1"));
}
