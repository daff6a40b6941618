//! Running cosigners follow the chain, and suspend a key that another signer uses.
//!
//! `rig.foreign(height, block)` is the other signer's precommit. The cluster's own precommits are
//! always for `block` 1, so 9 is a conflicting block.

use std::thread;

use support::cli::{output_of, run, run_ok};
use support::cluster::{Cluster, ClusterSpec, edit};
use support::findings::{get, wait_finding};
use support::mock_node::MockNode;
use support::rig::Rig;
use support::rpc::{SignedVote, set_rpc};
use support::script::script;
use support::second_chain::SecondChain;
use support::votes::signs;
use support::voting_chains::{Suspicions, VotingChains};
use support::wait::{self, TIMEOUT};
use support::{disk, holders};

#[test]
fn foreign_vote_suspends_the_key_until_resume() {
    // Only one cosigner reads the chain. The others verify what it has found.
    let rig = Rig::without_rpc(ClusterSpec::new(2, 3));
    set_rpc(&rig.cluster, 1, &rig.url);
    let mut rig = rig.started();
    let report = script(rig.cluster.home(1), "resume");
    assert!(report.is(0, "done", Some(false)), "{report:?}");

    // Both signers have signed the same block, so only the timestamp differs.
    rig.sign(3);
    rig.commit(rig.foreign(3, 1));
    rig.wait_state("suspended");
    let finding = wait_finding(&rig.cluster, 2, "key_suspended");
    assert!(finding.contains("block 3") && finding.contains("cosigner resume"), "{finding}");
    rig.wait_all(|chain| chain["suspended_height"] == 3);
    let readyz = || get(&rig.cluster, 3, "/readyz");
    wait::until(TIMEOUT, readyz, || {
        readyz().starts_with("ready\nchain cosigner-test-1: the key is suspended")
    });
    assert!(get(&rig.cluster, 3, "/metrics").contains("cosigner_foreign_vote_height{"));
    assert!(rig.refuses(4).contains("suspended"));

    // The suspension survives a power cut, although the RPC no longer shows the vote.
    rig.chain().votes.clear();
    rig.cluster.ids().into_iter().for_each(|id| rig.cluster.kill(id));
    rig.cluster.ids().into_iter().for_each(|id| rig.cluster.reboot(id));
    assert!(output_of(&rig.cluster, 2, &["state", "show"]).contains("suspended at height 3"));
    rig.start_all();
    rig.cluster.wait_leader();
    rig.refuses(5);

    let (code, text) = run(rig.cluster.home(1), &["resume", "--height", "4"], "");
    assert!(code == 3 && text.contains("the chain has reached height 5"), "{text}");

    rig.cluster.wait_peers_connected();
    let has_recovered = |id| rig.cluster.recovery_status(id).is_none();
    wait::until(
        TIMEOUT,
        || "state recovery".into(),
        || rig.cluster.ids().into_iter().all(has_recovered),
    );

    // The first `resume` above ran before this suspension. Repeating it must not lift the
    // suspension, so the command has to name its height with `--stopped-at`.
    assert_eq!(run(rig.cluster.home(1), &["resume"], "").0, 3);
    let (code, text) = rig.run_with_blocks(1, &["resume", "--stopped-at", "3"]);
    assert!(code == 0 && text.contains("is resumed"), "{text}");
    rig.wait_state("active");
    let resume_height = rig.watermark();
    assert!(
        resume_height > 4 + 5,
        "must skip five blocks without a vote and the undecided height: {resume_height}"
    );
    rig.refuses(resume_height);
    rig.sign(resume_height + 1);
}

#[test]
fn cosigner_offline_during_resume_catches_up_by_itself() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    rig.commit(rig.foreign(5, 9));
    rig.wait_state("suspended");
    rig.cluster.terminate(3);
    let text = run_ok(rig.cluster.home(1), &["resume", "--height", "8"], "");
    assert!(text.contains("no answer from cosigner 3"), "{text}");
    rig.sign_and_commit(9);

    rig.cluster.start(3);
    rig.wait_state("active");
    rig.cluster.terminate(1);
    rig.sign(10);
}

#[test]
fn resume_fails_if_its_write_fails() {
    let rig = Rig::new(ClusterSpec::new(2, 3)).started();
    rig.commit(rig.foreign(5, 9));
    rig.wait_state("suspended");
    let on_disk = || output_of(&rig.cluster, 1, &["state", "show"]);
    wait::until(TIMEOUT, on_disk, || on_disk().contains("suspended at height 5"));

    // A write fails if its file has been moved.
    let watermarks = rig.cluster.home(1).join("state/watermarks");
    std::fs::rename(&watermarks, watermarks.with_extension("moved")).unwrap();
    std::fs::create_dir(&watermarks).unwrap();

    let (code, text) = run(rig.cluster.home(1), &["resume", "--height", "8"], "");
    assert!(code == 1 && text.contains("NOT written"), "{text}");
    assert_eq!(rig.status(2)["key_state"], "suspended");
}

#[test]
fn suspension_survives_a_disk_restore() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    let image = disk::snapshot(&mut rig.cluster, 3, "state", "image");
    rig.commit(rig.foreign(5, 9));
    rig.wait_state("suspended");

    rig.cluster.kill(3);
    disk::restore_state(&rig.cluster, 3, &image);
    rig.cluster.start(3);
    wait::until(TIMEOUT, || rig.cluster.log(3), || rig.status(3)["key_state"] == "suspended");

    rig.cluster.terminate(2);
    run_ok(rig.cluster.home(1), &["resume", "--height", "8"], "");
    rig.sign(9);
}

#[test]
fn suspended_key_refuses_resuming_below_the_vote() {
    let rig = Rig::new(ClusterSpec::new(2, 3)).started();
    rig.commit(rig.foreign(5, 9));
    rig.wait_state("suspended");

    rig.chain().fails_with = Some(502);
    let (code, text) = run(rig.cluster.home(1), &["resume", "--height", "5"], "");
    assert!(code == 3 && text.contains("block 5 already exists"), "{text}");
}

#[test]
fn replayed_or_forged_votes_do_not_suspend_a_key() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    let mut votes: Vec<SignedVote> = vec![rig.sign(3)];
    for id in rig.cluster.ids() {
        rig.cluster.restart(id);
        rig.cluster.wait_all_ready();
        votes.push(rig.sign(3 + i64::try_from(id).unwrap()));
    }
    holders::reshare(&rig.cluster, 1, &[]).unwrap();
    votes.push(rig.sign(7));

    // The RPC has lagged, and now shows all these votes. Then it shows two forged votes.
    let reused_signature =
        SignedVote { fields: rig.foreign(8, 1).fields, signature: votes[0].signature.clone() };
    let invalid = SignedVote { signature: vec![7; 64], ..rig.foreign(9, 1) };
    let evidence = [votes[0].clone(), votes[1].clone()];
    {
        let mut chain = rig.chain();
        votes.into_iter().chain([reused_signature, invalid]).for_each(|vote| chain.commit(vote));
        chain.evidence.insert(9, evidence);
        chain.open_prevote = Some((10, 0));
    }
    rig.wait_compared(9);

    rig.sign(10);
    rig.wait_all(|chain| {
        chain["key_state"] == "active" && chain["chain_check"]["evidence_height"].is_null()
    });
}

#[test]
fn foreign_votes_above_the_ceiling_do_not_suspend_the_key() {
    let mut rig = Rig::new(ClusterSpec::file(1));
    run_ok(rig.cluster.home(1), &["state", "ceiling", "--height", "6"], "");
    rig.start_all();
    rig.sign_and_commit(6);
    rig.commit(rig.foreign(7, 9));
    rig.wait_check(1, "seen_height", 7);
    assert_eq!(rig.status(1)["key_state"], "active");
    rig.sign(6);
}

#[test]
fn a_suspension_stops_only_its_own_chain() {
    let rig = Rig::new(ClusterSpec::new(2, 3)).started();
    rig.cluster.wait_peers_connected();
    let mut second = SecondChain::new(&rig.cluster);
    second.split(&rig.cluster, &["--never-signed"]);
    second.import_all(&rig.cluster);
    signs(&mut second.mock_node, 1);

    rig.chain().commit(rig.foreign(4, 9));
    rig.wait_state("suspended");
    signs(&mut second.mock_node, 2);
}

#[test]
fn warn_setting_reaches_the_chain_check() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3).chain_setting("chain_check", "warn")).started();
    let own = rig.sign(3);
    let foreign = rig.foreign(3, 9);
    rig.commit(own.clone());
    assert!(rig.status(1)["chain_check"]["foreign_height"].is_null());

    let mut chain = rig.chain();
    chain.evidence.insert(4, [own, foreign]);
    chain.letters.push('a');
    drop(chain);
    assert!(wait_finding(&rig.cluster, 2, "double_sign_evidence").contains("at height 3"));
    wait_finding(&rig.cluster, 2, "foreign_vote");
    rig.wait_state("active");
    rig.sign(6);
}

#[test]
#[ignore = "keeps both cores busy; step: heavy"]
fn reloads_and_the_loss_of_a_cosigner_lose_no_vote_and_suspect_no_other_signer() {
    let node = MockNode::listen();
    let mut spec = ClusterSpec::new(2, 3).in_memory().with_state_recovery();
    spec.give_up_after = None;
    let mut cluster = Cluster::new(spec.shared_node(&node.address()));
    let mut chains = VotingChains::add_to(&cluster, node);
    cluster.start_all();
    cluster.wait_all_ready();
    chains.start_voting();
    let first = chains.wait_checked(&cluster, &[1, 2, 3]);
    let suspicions = [1, 2, 3].map(|id| Suspicions::watch(&cluster, id));

    for host in ["a.example", "b.example"] {
        thread::scope(|scope| {
            for id in cluster.ids() {
                edit(&cluster, id, |text| {
                    let mut all: toml::Table = text.parse().unwrap();
                    all["ops"].as_table_mut().unwrap().insert("hosts".into(), vec![host].into());
                    all.to_string()
                });
                let home = cluster.home(id);
                scope.spawn(move || run_ok(home, &["reload"], ""));
            }
        });
        chains.wait_checked(&cluster, &[1, 2, 3]);
    }

    // First the cosigner that reads the blocks, then one that signs.
    for (lost, others) in [(1, [2, 3]), (3, [1, 2])] {
        cluster.kill(lost);
        chains.wait_checked(&cluster, &others);
        cluster.reboot(lost);
        cluster.start(lost);
        chains.wait_checked(&cluster, &[1, 2, 3]);
    }
    let last = chains.wait_checked(&cluster, &[1, 2, 3]);

    // A cosigner that is cut off sees votes that nobody explains to it. It can also keep a node
    // waiting for longer than a block.
    chains.network.cut_off(1);
    cluster.wait_offline(1, &[2, 3]);
    let is_unexplained = || get(&cluster, 1, "/status").contains("vote_unexplained");
    wait::until(TIMEOUT, || cluster.log(1), is_unexplained);
    chains.network.heal(1);
    cluster.wait_peers_connected();
    chains.wait_checked(&cluster, &[1, 2, 3]);

    Suspicions::assert_none(suspicions);
    chains.assert_no_vote_lost(first..=last);
}
