//! A script may repeat `begin` or `resume` on all cosigners long after the first run. Such a repeat
//! must never lift a pause, suspension or handover that happened in between.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use cosigner::types::{ChainId, UnixMillis};
use cosigner::watermark::{KeyEvent, WatermarkFile, transition};
use cosigner_home::config::without_chain;
use support::cli::run_ok;
use support::cluster::{CHAIN, ClusterSpec, command, edit};
use support::rig::Rig;
use support::script::{Report, at_once, changes_all, changes_none, script, write_private};
use support::staged::wait_recovered;
use support::votes::started;
use support::wait::{self, TIMEOUT};

/// Runs a command on all cosigners at once, while the chain makes blocks.
fn with_blocks(rig: &Rig, line: &str) -> Vec<Report> {
    let cluster = &rig.cluster;
    rig.while_chain_grows(|| at_once(cluster, &format!("{line} --wait 60")))
}

#[track_caller]
fn assert_all_exit(reports: &[Report], code: i32) {
    assert!(reports.iter().all(|report| report.code == code), "{reports:#?}");
}

/// The height of a block that does not exist yet, and that the cosigners may sign.
fn next_height(rig: &Rig) -> i64 {
    let latest = i64::try_from(rig.chain().letters.len()).unwrap();
    latest.max(rig.watermark()) + 1
}

/// Suspends the key by putting a foreign vote on the chain, and returns the height of that vote.
fn suspend(rig: &Rig) -> i64 {
    let height = next_height(rig) + 1;
    rig.commit(rig.foreign(height, 9));
    rig.wait_state("suspended");
    height
}

fn staged() -> Rig {
    let mut rig = Rig::new(ClusterSpec::new(2, 3).state_later());
    rig.start_all();
    rig.cluster.ids().into_iter().for_each(|id| wait_recovered(&rig.cluster, id));
    rig
}

fn export(rig: &Rig) {
    let out = rig.cluster.directory().join("exported-{}.json");
    changes_all(&rig.cluster, &format!("chain export --out {}", out.display()));
}

/// Reloads these cosigners without the chain, and then with it. Only the removal is warned of.
fn drop_and_restore(rig: &Rig, ids: &[usize]) {
    let mut originals = Vec::new();
    for &id in ids {
        edit(&rig.cluster, id, |text| {
            originals.push((id, text.clone()));
            without_chain(&text, &ChainId::new(CHAIN).unwrap()).unwrap().to_string()
        });
        for command in [&["config", "check"][..], &["reload", "--force"]] {
            let output = run_ok(rig.cluster.home(id), command, "");
            assert!(output.contains(&format!("no longer has chain {CHAIN}")), "{output}");
        }
        let output = run_ok(rig.cluster.home(id), &["config", "check"], "");
        assert!(!output.contains("no longer has"), "{output}");
    }

    for (id, text) in originals {
        edit(&rig.cluster, id, |_| text);
        let output = run_ok(rig.cluster.home(id), &["reload", "--force"], "");
        assert!(!output.contains("no longer has"), "{output}");
    }

    rig.cluster.wait_peers_connected();
    for &id in ids {
        wait::until(TIMEOUT, || rig.cluster.log(id), || rig.cluster.recovery_status(id).is_none());
    }
}

#[test]
fn begin_after_the_cutover_does_not_take_own_votes_for_the_old_signers() {
    let mut rig = staged();
    let state = r#"{"height":"1","round":0,"step":3}"#;
    let begin =
        format!("begin --state-file {}", write_private(rig.cluster.directory(), "old.json", state));
    changes_all(&rig.cluster, &begin);
    (2..=4).for_each(|height| rig.sign_and_commit(height));
    changes_none(&rig.cluster, &begin);

    changes_all(&rig.cluster, "chain pause --at-height 4");
    changes_none(&rig.cluster, &begin);
    rig.refuses(5);
}

#[test]
fn begin_with_a_height_does_not_lift_a_handover_even_if_nothing_was_signed() {
    let mut rig = staged();
    changes_all(&rig.cluster, "begin --state-height 9");
    export(&rig);

    assert_all_exit(&at_once(&rig.cluster, "begin --state-height 9"), 2);
    rig.refuses(10);
    changes_all(&rig.cluster, "begin --state-height 10");
}

#[test]
fn begin_from_the_chain_lifts_a_later_handover_only_if_it_is_named() {
    let rig = staged();
    assert_all_exit(&with_blocks(&rig, "begin --from-chain"), 0);
    changes_none(&rig.cluster, "begin --from-chain");
    export(&rig);

    assert_all_exit(&at_once(&rig.cluster, "begin --from-chain"), 3);
    let named = format!("begin --from-chain --stopped-at {}", rig.watermark());
    assert_all_exit(&with_blocks(&rig, &named), 0);
    rig.wait_state("active");
}

#[test]
fn resume_lifts_a_later_suspension_or_pause_only_if_it_is_named() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    suspend(&rig);
    // Only one cosigner runs the first command.
    assert_eq!(rig.run_with_blocks(1, &["resume"]).0, 0);
    rig.sign_and_commit(next_height(&rig));

    let height = suspend(&rig);
    assert_all_exit(&at_once(&rig.cluster, "resume"), 3);
    let named = format!("resume --stopped-at {height}");
    assert_all_exit(&with_blocks(&rig, &named), 0);

    let ceiling = next_height(&rig);
    rig.sign_and_commit(ceiling);
    changes_all(&rig.cluster, &format!("chain pause --at-height {ceiling}"));
    for line in ["resume", &named] {
        assert_all_exit(&at_once(&rig.cluster, line), 3);
    }
    assert_all_exit(&with_blocks(&rig, &format!("resume --stopped-at {ceiling}")), 0);
}

#[test]
fn export_of_an_earlier_handover_is_refused_to_a_script() {
    let (mut cluster, _node) = started(ClusterSpec::file(1));
    cluster.terminate(1);
    let directory = cluster.home(1).join("state/watermarks");
    let (chain, key) = (ChainId::new(CHAIN).unwrap(), cluster.public_key().id());
    let (mut file, own, _) = WatermarkFile::open(&directory, &chain, &key).unwrap();
    file.commit(&transition(Some(&own), KeyEvent::HandOver, UnixMillis(1)).unwrap()).unwrap();
    drop(file);
    cluster.start(1);
    wait_recovered(&cluster, 1);

    let out = cluster.directory().join("state.json");
    let report = script(cluster.home(1), &format!("chain export --out {}", out.display()));
    assert!(report.code == 3 && report.message.contains("already exported"), "{report:#?}");
    assert!(!out.exists());
}

#[test]
fn chain_that_a_reload_drops_is_named_and_returns_only_with_approvals() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    drop_and_restore(&rig, &[1, 2, 3]);
    run_ok(rig.cluster.home(1), &["begin", "--state-height", "4"], "");
    rig.refuses(5);

    assert_all_exit(&with_blocks(&rig, "begin --from-chain"), 0);
    rig.sign(next_height(&rig));
}

#[test]
fn staged_or_suspended_chain_that_a_reload_drops_is_named_and_keeps_its_state() {
    let rig = staged();
    drop_and_restore(&rig, &[1]);
    rig.wait_state("staged");

    changes_all(&rig.cluster, "begin --state-height 9");
    suspend(&rig);
    drop_and_restore(&rig, &[1]);
    rig.wait_state("suspended");
}

#[test]
fn chain_that_only_one_cosigner_has_kept_is_neither_done_nor_taken_back_by_a_repeat() {
    let rig = staged();
    let begin = "begin --state-height 9";
    changes_all(&rig.cluster, begin);
    drop_and_restore(&rig, &[1, 2]);

    rig.wait_state("handed_over");
    assert_all_exit(&at_once(&rig.cluster, begin), 2);
    assert_all_exit(&at_once(&rig.cluster, "resume"), 2);

    changes_all(&rig.cluster, "begin --state-height 10");
}

#[test]
fn first_use_is_known_without_the_cosigner_that_ran_it() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    suspend(&rig);
    assert_eq!(rig.run_with_blocks(1, &["resume"]).0, 0);
    rig.sign_and_commit(next_height(&rig));

    suspend(&rig);
    rig.cluster.kill(1);
    assert_all_exit(&at_once(&rig.cluster, "resume --wait 10"), 3);
}

#[test]
fn waiting_resume_ends_with_its_timeout_or_its_suspension() {
    let rig = Rig::new(ClusterSpec::new(2, 3)).started();
    changes_all(&rig.cluster, "chain pause --at-height 900");
    let above = (suspend(&rig) + 2).to_string();
    let [first, third] = [1, 3].map(|id| rig.cluster.home(id));
    assert!(script(third, "resume --wait 1").is(1, "failed", None));

    // The chain makes no blocks, so only the other command can end the wait.
    let mut waiting = command()
        .args(["resume", "--wait", "60", "--home"])
        .arg(third)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(waiting.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("waiting for 5 new blocks")));
    run_ok(first, &["resume", "--height", &above], "");
    assert!(waiting.wait().unwrap().success());
}

#[test]
fn last_cosigner_has_nothing_to_do_once_the_others_have_taken_a_chain_back() {
    let mut rig = staged();
    changes_all(&rig.cluster, "begin --state-height 5");
    export(&rig);
    for id in [1, 2] {
        run_ok(rig.cluster.home(id), &["begin", "--state-height", "6"], "");
    }
    rig.sign(7);

    rig.wait_state("active");
    let report = script(rig.cluster.home(3), "begin --from-chain --wait 60");
    assert!(report.is(0, "done", Some(false)), "{report:#?}");
    rig.cluster.kill(1);
    rig.sign(8);
}

#[test]
fn resume_on_all_cosigners_lifts_a_suspension_and_leaves_the_pause_beneath_it() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    changes_all(&rig.cluster, "chain pause --at-height 900");
    suspend(&rig);

    // No run can finish before the chain grows, so all of them start during the suspension.
    let start = |id| {
        let mut resume = command();
        resume.args(["resume", "--home"]).arg(rig.cluster.home(id));
        let mut child = resume
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("new blocks")));
        child
    };
    let runs = [1, 2, 3].map(start);
    let outputs = rig.while_chain_grows(|| runs.map(|run| run.wait_with_output().unwrap()));
    assert!(outputs.iter().all(|output| output.status.success()), "{outputs:#?}");

    assert_all_exit(&at_once(&rig.cluster, "resume"), 3);
    rig.sign_and_commit(next_height(&rig));
    rig.refuses(901);
}
