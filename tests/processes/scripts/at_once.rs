//! Runs each command for running cosigners on all of them at once, as an automation tool would, and
//! then again to check that the repeat changes nothing. The main scenarios run both on loopback and
//! with a round trip of 60 ms between the cosigners.

use support::cli::{run, run_ok};
use support::cluster::{CHAIN, ClusterSpec, edit};
use support::findings::wait_finding;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::script::{
    assert_idempotent_on_all, at_once, changes_all, changes_none, script, write_private,
};
use support::second_chain::{SECOND, SecondChain};
use support::sites::Sites;
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

fn start(round_trip_ms: u64) -> (Sites, MockNode) {
    let mut sites = Sites::proxied([round_trip_ms; 3]);
    let mut node = sites.add_node(1, &[1, 2, 3]);
    sites.cluster.start_all();
    signs(&mut node, 1);
    sites.cluster.wait_all_ready();
    (sites, node)
}

#[track_caller]
fn refuses(node: &mut MockNode, height: i64) {
    let outcome = node.ask(&NodeRequest::new(Kind::Precommit, height, [2; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Refused(_)), "height {height}: {outcome:?}");
}

fn pause_and_resume(round_trip_ms: u64) {
    let (sites, mut node) = start(round_trip_ms);
    let cluster = &sites.cluster;

    for height in [3, 5, 7] {
        // Without --wait, at least one command must see the result.
        let reports = at_once(cluster, "chain pause");
        assert!(reports.iter().all(|report| report.code == 0), "{reports:#?}");
        assert!(reports.iter().any(|report| report.state == "done"), "{reports:#?}");
        changes_none(cluster, "chain pause");
        refuses(&mut node, height);

        assert_idempotent_on_all(cluster, "chain resume --no-other-signer");
        signs(&mut node, height);
    }

    assert_idempotent_on_all(cluster, "chain pause --at-height 7");
    assert_idempotent_on_all(cluster, "resume --height 9");
    refuses(&mut node, 9);
    signs(&mut node, 10);
    for id in cluster.ids() {
        let status = || cluster.status(id).to_string();
        wait::until(TIMEOUT, status, || !status().contains("action_pending"));
    }
}

fn life_of_a_chain(round_trip_ms: u64) {
    let (sites, mut node) = start(round_trip_ms);
    let cluster = &sites.cluster;
    let mut second = SecondChain::new(cluster);
    second.split(cluster, &["--state-later"]);
    let passphrase = format!("--passphrase-file {}", second.path("passphrase"));

    let import = format!("share import {} {passphrase}", second.path("second/cosigner-{}.share"));
    assert_idempotent_on_all(cluster, &import);
    let begin = format!("begin --chain-id {SECOND} --state-height 50");
    assert_idempotent_on_all(cluster, &begin);
    signs(&mut second.mock_node, 51);
    changes_none(cluster, &begin);
    changes_none(cluster, &import);
    assert_idempotent_on_all(
        cluster,
        &format!("backup --out {} {passphrase}", second.path("{}.backup")),
    );

    let out = second.path("state-{}.json");
    assert_idempotent_on_all(
        cluster,
        &format!("chain export --chain-id {SECOND} --remove --out {out}"),
    );
    for id in cluster.ids() {
        let state = std::fs::read_to_string(out.replace("{}", &id.to_string())).unwrap();
        assert!(state.contains("\"height\": \"51\""), "{state}");
    }
    changes_none(cluster, &format!("chain remove --chain-id {SECOND}"));
    signs(&mut node, 2);
}

fn keys_and_members(round_trip_ms: u64) {
    let (sites, mut node) = start(round_trip_ms);
    let cluster = &sites.cluster;

    let options = "--validator unix://generated.sock --bech32-prefix lava@";
    assert_idempotent_on_all(
        cluster,
        &format!("keygen --chain-id generated-1 --threshold 2 {options}"),
    );
    assert_idempotent_on_all(cluster, "chain remove --chain-id generated-1");
    changes_all(cluster, &format!("reshare --chain-id {CHAIN}"));
    assert_idempotent_on_all(cluster, "propose --threshold 3 --yes");
    changes_all(cluster, "reshare --threshold 2");

    for id in cluster.ids() {
        edit(cluster, id, |text| text.replace("[ops]\n", "[ops]\nhosts = [\"new.example\"]\n"));
    }
    assert_idempotent_on_all(cluster, "reload");
    signs(&mut node, 2);
}

#[test]
fn pause_and_resume_on_loopback() {
    pause_and_resume(0);
}

#[test]
fn pause_and_resume_at_60_ms() {
    pause_and_resume(60);
}

#[test]
fn life_of_a_chain_on_loopback() {
    life_of_a_chain(0);
}

#[test]
fn life_of_a_chain_at_60_ms() {
    life_of_a_chain(60);
}

#[test]
fn keys_and_members_on_loopback() {
    keys_and_members(0);
}

#[test]
fn keys_and_members_at_60_ms() {
    keys_and_members(60);
}

#[test]
fn whole_key_leadership_and_address_commands_can_be_repeated() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);

    let target = if cluster.wait_leader() == 1 { 2 } else { 1 };
    assert_idempotent_on_all(&cluster, &format!("leader transfer --to {target}"));
    let address = cluster.status(1)["members"][0]["address"].as_str().unwrap().to_owned();
    let report = script(cluster.home(1), &format!("member address {address}"));
    assert!(report.is(0, "done", Some(false)), "{report:#?}");

    let home = cluster.home(1).display().to_string().replace("cosigner-1", "cosigner-{}");
    let key = format!("--backend file --path {}", second.path("second.json"));
    assert_idempotent_on_all(
        &cluster,
        &format!("init --join {home} --chain-id {SECOND} {key} --state-height 5"),
    );

    assert!(script(cluster.home(3), "drain --force").is(0, "done", Some(true)));
    cluster.wait_ended(3);
}

#[test]
fn pending_action_is_reported_waited_for_and_withdrawn() {
    let (cluster, _node) = started(ClusterSpec::new(2, 3));
    let [first, second] = [1, 2].map(|id| cluster.home(id));

    assert!(script(first, "chain pause").is(0, "pending", Some(true)));
    assert!(script(first, "chain pause --wait 1").is(1, "pending", Some(true)));
    assert!(script(first, "reshare --threshold 3").is(0, "pending", Some(true)));
    let is_listed = || cluster.status(1).to_string().contains("`cosigner reshare` of chain");
    wait::until(TIMEOUT, || wait_finding(&cluster, 1, "action_pending"), is_listed);

    let refused = script(second, "approve --yes");
    assert!(refused.is(2, "failed", None), "{refused:#?}");
    assert!(refused.message.contains(CHAIN) && refused.message.contains("--chain-id"));

    assert!(script(first, "approve --withdraw").is(0, "done", Some(true)));
    let again = script(first, "approve --withdraw");
    assert!(again.is(0, "done", Some(false)), "{again:#?}");
    assert_eq!(run(second, &["approve"], "y").0, 2);
}

#[test]
fn unseen_approval_refuses_to_choose_between_a_cutover_and_a_membership_change() {
    let (cluster, _node) = started(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-later"]);
    let passphrase = write_private(cluster.directory(), "same", "eight or more letters");
    let file = second.path("second/cosigner-{}.share");
    changes_all(&cluster, &format!("share import {file} --passphrase-file {passphrase}"));

    run_ok(cluster.home(1), &["begin", "--chain-id", SECOND, "--state-height", "9"], "");
    run_ok(cluster.home(1), &["propose", "--threshold", "3", "--yes"], "");
    let (code, output) = run(cluster.home(2), &["approve", "--yes"], "");
    assert!(
        code == 2 && output.contains("`cosigner begin`") && output.contains("`cosigner propose`"),
        "{output}"
    );

    let report = script(cluster.home(2), &format!("approve --yes --chain-id {SECOND} --wait 30"));
    assert!(report.is(0, "done", Some(true)), "{report:#?}");
}

#[test]
fn export_and_removal_never_report_success_while_the_chain_is_served() {
    let (cluster, mut node) = started(ClusterSpec::new(2, 3));
    let out = cluster.directory().join("state.json");
    let export = format!("chain export --out {} --wait 1", out.display());
    assert!(script(cluster.home(1), &export).is(1, "pending", Some(true)));
    assert!(!out.exists());

    let chain = cosigner::types::ChainId::new(CHAIN).unwrap();
    edit(&cluster, 2, |text| {
        cosigner_home::config::without_chain(&text, &chain).unwrap().to_string()
    });
    let report = script(cluster.home(2), &format!("chain remove --chain-id {CHAIN}"));
    assert!(report.is(1, "failed", None), "{report:#?}");
    signs(&mut node, 2);
}

#[test]
fn waiting_commands_block_no_others_and_approve_again_after_a_restart() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    let (home, pause) = (cluster.home(1).to_owned(), "chain pause --at-height 9 --wait 60");

    std::thread::scope(|scope| {
        let runs = [(); 6].map(|()| scope.spawn(|| script(&home, pause)));
        let have_approved =
            || cluster.log(1).matches("approved a chain action").count() == runs.len();
        wait::until(TIMEOUT, || cluster.log(1), have_approved);

        cluster.kill(1);
        cluster.start(1);
        wait_finding(&cluster, 1, "action_pending");
        cluster.wait_peers_connected();
        let second = script(cluster.home(2), pause);
        for report in runs.map(|run| run.join().unwrap()).into_iter().chain([second]) {
            assert!(report.is(0, "done", Some(true)), "{report:?}");
        }
    });
}
