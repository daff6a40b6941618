//! A key stays staged while the old signer runs. It is activated when enough operators have
//! approved the old signer's last state.
//!
//! A key that was handed over to another signer is reactivated in the same way.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cosigner::types::ChainId;
use cosigner_daemon::control::{ControlCall, Withdraw};
use cosigner_engine::call::Call;
use cosigner_engine::key_state::{
    Checkpoint, Command, CommandFailure, Conclusion, Progress, Request, StartingPoint,
};
use cosigner_home::Home;
use support::cli::{run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::findings::wait_finding;
use support::holders::{admit, all_reshare};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::rpc::{Chain, serve, set_rpc};
use support::staged::{has_staged_key, wait_recovered};
use support::states::Precommit;
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};
use support::{disk, key, ports};

/// Long enough for a cosigner to activate an approved key and to dial its node.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The last height of the old signer.
const LAST_HEIGHT: i64 = 21_000_000;

/// Cosigners with a staged key, their node, and the old signer's state file.
struct Migration {
    cluster: Cluster,
    mock_node: MockNode,
    state: String,
}

impl Migration {
    fn new(spec: ClusterSpec) -> Self {
        let mut mock_node = MockNode::listen();
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("key.json");
        let seed = key::write_with_seed(&file);
        let spec = if spec.is_split() { spec.key_file(file) } else { spec };
        let state = if spec.is_split() {
            Precommit::from_seed(seed, CHAIN, LAST_HEIGHT, 1).cometbft()
        } else {
            String::new()
        };

        let mut cluster = Cluster::new(spec.state_later().shared_node(&mock_node.address()));
        mock_node.verify_with(cluster.public_key());
        cluster.ids().into_iter().for_each(|id| cluster.start(id));
        cluster.ids().into_iter().for_each(|id| wait_recovered(&cluster, id));
        Self { cluster, mock_node, state }
    }

    fn begin(&self, id: usize) -> String {
        run_ok(self.cluster.home(id), &["begin", "--state-file", "-"], &self.state)
    }

    #[track_caller]
    fn assert_staged(&mut self) {
        assert!(
            self.mock_node.ask_public_key(DIAL_TIMEOUT).is_none(),
            "a cosigner with a staged key must not dial the node"
        );
        assert!(self.cluster.ids().into_iter().all(|id| has_staged_key(self.cluster.home(id))));
        assert_eq!(self.cluster.status(1)["chains"][0]["key_state"], "staged");
    }

    #[track_caller]
    fn assert_active(&mut self) {
        let outcome =
            self.mock_node.ask(&NodeRequest::new(Kind::Precommit, LAST_HEIGHT, [2; 32]), TIMEOUT);
        assert!(
            matches!(&outcome, SignOutcome::Refused(reason) if !reason.contains("ceiling")),
            "{outcome:?}"
        );
        signs(&mut self.mock_node, LAST_HEIGHT + 1);
    }
}

fn wait_active(cluster: &Cluster, id: usize) {
    wait::until(TIMEOUT, || cluster.log(id), || !has_staged_key(cluster.home(id)));
}

/// Sends a request as `begin` and `approve --withdraw` do, without waiting for the reply.
fn send_request<C: Call>(cluster: &Cluster, id: usize, request: &C) -> ControlCall<C> {
    ControlCall::send(&Home::new(cluster.home(id)), request).unwrap()
}

/// Starts `begin --state-height` on cosigner 1, and leaves it at its prompt.
fn begin_at_prompt(cluster: &Cluster) -> ControlCall<Request> {
    let start = StartingPoint::Height { height: LAST_HEIGHT, may_be_far_ahead: false };
    let request = Request::new(ChainId::new(CHAIN).unwrap(), Command::Begin(start));
    let mut call = send_request(cluster, 1, &request);
    while !matches!(call.next(TIMEOUT).unwrap(), Progress::Prompt(_)) {}
    call
}

/// Confirms the prompt, and returns the command's result.
fn confirm(mut call: ControlCall<Request>) -> Result<Conclusion, CommandFailure> {
    call.answer(true).unwrap();
    loop {
        if let Progress::Finished(result) = call.next(TIMEOUT).unwrap() {
            return result;
        }
    }
}

/// An approval is discarded if its command has exited before the cosigner handles it.
#[test]
fn begin_approval_is_discarded_if_its_command_has_exited() {
    let mut migration = Migration::new(ClusterSpec::file(1));
    let mut approving = begin_at_prompt(&migration.cluster);
    migration.cluster.pause(1);
    // SIGSTOP takes effect later, and a thread that is still running would read the answer.
    let threads = format!("/proc/{}/task", migration.cluster.pid(1));
    let is_stopped = |thread: std::io::Result<fs::DirEntry>| {
        let status = fs::read_to_string(thread.unwrap().path().join("status"));
        status.is_ok_and(|status| status.contains("T (stopped)"))
    };
    wait::until(TIMEOUT, || threads.clone(), || fs::read_dir(&threads).unwrap().all(is_stopped));
    approving.answer(true).unwrap();
    drop(approving);
    migration.cluster.resume(1);
    let log = || migration.cluster.log(1);
    wait::until(TIMEOUT, log, || log().contains("approved"));
    migration.assert_staged();
}

/// If `begin` gets no reply, it warns against restarting the old signer without a withdrawal.
#[test]
fn begin_without_a_reply_warns_against_restarting_the_old_signer() {
    let mut migration = Migration::new(ClusterSpec::file(1));
    migration.cluster.terminate(1);

    // A mock cosigner that dies in the middle of its reply.
    let socket = Home::new(migration.cluster.home(1)).control_socket();
    let listener = UnixListener::bind(socket).unwrap();
    let closing_server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).read_line(&mut String::new()).unwrap();
        stream.write_all(b"{").unwrap();
    });

    let (code, output) = run(migration.cluster.home(1), &["begin", "--state-height", "7"], "");
    assert!(
        code == 1 && output.contains("old signer unless `cosigner approve --withdraw`"),
        "{output}"
    );
    closing_server.join().unwrap();
}

#[test]
fn withdrawal_cancels_an_in_flight_begin_approval() {
    let migration = Migration::new(ClusterSpec::new(2, 3));
    let approving = begin_at_prompt(&migration.cluster);
    send_request(&migration.cluster, 1, &Withdraw).next(TIMEOUT).unwrap();

    let approved = confirm(approving);
    assert!(
        matches!(&approved, Err(CommandFailure::Usage(reason)) if reason.contains("withdrawn")),
        "{approved:?}"
    );

    let again = confirm(begin_at_prompt(&migration.cluster));
    assert!(matches!(again, Ok(Conclusion::Pending(_))), "{again:?}");
}

/// A cosigner with a staged key completes a restart while a peer is offline.
#[test]
fn cosigner_with_a_staged_key_restarts_while_a_peer_is_offline() {
    let mut migration = Migration::new(ClusterSpec::new(2, 3));
    migration.cluster.kill(3);
    migration.cluster.restart(1);
    wait_recovered(&migration.cluster, 1);
    migration.assert_staged();
}

/// A key stays staged until a threshold of operators has approved the same state.
#[test]
fn key_stays_staged_until_a_threshold_approves_the_same_state() {
    let mut migration = Migration::new(ClusterSpec::new(2, 3));
    let finding = wait_finding(&migration.cluster, 3, "key_staged");
    assert!(finding.contains("`cosigner cutover`"), "{finding}");

    let (_, output) = run(migration.cluster.home(1), &["doctor"], "");
    assert!(output.contains("the key is staged and signs nothing"), "{output}");

    let never_signed_state = migration.cluster.directory().join("never.json");
    fs::write(&never_signed_state, r#"{"height":"0","round":0,"step":0}"#).unwrap();
    let (code, output) = run(
        migration.cluster.home(1),
        &["begin", "--state-file", never_signed_state.to_str().unwrap()],
        "",
    );
    assert!(code == 3 && output.contains("never signed"), "{output}");

    // None of these activates the key: one approval, a declined prompt, or a different state.
    assert!(migration.begin(1).contains("`cosigner approve` on one more cosigner"));
    let (code, output) = run(migration.cluster.home(2), &["approve"], "n\n");
    assert!(
        code == 3
            && output.contains("cosigner 1 has approved")
            && output.contains("after 21000000/0/3"),
        "{output}"
    );
    let (code, output) = run(migration.cluster.home(3), &["begin", "--state-height", "7"], "");
    assert!(code == 2 && output.contains("cosigner 1 has approved a later state"), "{output}");
    run_ok(migration.cluster.home(3), &["begin", "--state-height", &LAST_HEIGHT.to_string()], "");
    migration.assert_staged();

    let withdraw = |cluster: &Cluster, id| run(cluster.home(id), &["approve", "--withdraw"], "");
    let (code, output) = withdraw(&migration.cluster, 1);
    assert!(
        code == 3
            && output.contains("DO NOT START")
            && output.contains("cosigner 3 has a pending approval"),
        "{output}"
    );
    let (code, output) = withdraw(&migration.cluster, 3);
    assert!(code == 0 && output.contains("may be started again"), "{output}");
    assert_eq!(
        run(migration.cluster.home(2), &["approve"], "y\n").0,
        2,
        "there is nothing to approve"
    );

    // The third cosigner activates the key without its own approval, even as the leader.
    let leader = migration.cluster.wait_leader();
    let [first, second] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    migration.begin(first);
    assert!(run_ok(migration.cluster.home(second), &["approve"], "y").contains("Start the node"));
    migration.assert_active();
    migration.cluster.wait_all_ready();

    assert!(migration.begin(leader).contains("is already active on this cosigner"));
    let (code, output) = withdraw(&migration.cluster, first);
    assert!(code == 3 && output.contains("too late"), "{output}");
    assert!(
        withdraw(&migration.cluster, leader).1.contains("no other signer"),
        "a cosigner that activated without its own approval must warn too"
    );

    // The finished cutover does not fail the withdrawal of an unrelated proposal.
    for proposal in [&["chain", "pause"][..], &["propose", "--threshold", "3", "--yes"]] {
        run_ok(migration.cluster.home(first), proposal, "");
        let (code, output) = withdraw(&migration.cluster, first);
        assert!(code == 0 && output.contains("approval withdrawn"), "{output}");
        assert!(output.contains("no other signer may sign for it"), "{output}");
    }
}

#[test]
fn restart_drops_a_begin_approval_and_an_offline_cosigner_catches_up() {
    let mut migration = Migration::new(ClusterSpec::new(2, 3));
    migration.begin(1);
    migration.cluster.restart(1);
    wait_recovered(&migration.cluster, 1);
    migration.begin(2);
    migration.assert_staged();

    migration.cluster.kill(3);
    let (code, output) = run(migration.cluster.home(1), &["approve", "--withdraw"], "");
    assert!(code == 3 && output.contains("cosigner 3 is not responding"), "{output}");
    let (code, output) =
        run(migration.cluster.home(1), &["begin", "--state-file", "-"], &migration.state);
    assert!(code == 0 && output.contains("WARNING: cosigner 3 is not responding"), "{output}");
    migration.assert_active();

    // Cosigner 3 catches up, however far the chain is above its staged watermark.
    migration.cluster.start(3);
    migration.cluster.wait_ready(3);
    migration.cluster.kill(1);
    signs(&mut migration.mock_node, LAST_HEIGHT + 2);
}

/// A start that fails on invalid settings still records that the disk was rolled back to before the
/// activation, so a start after a reboot is refused.
#[test]
fn failed_start_still_records_a_rollback_to_before_activation() {
    let mut migration = Migration::new(ClusterSpec::file(1));
    let image = disk::snapshot(&mut migration.cluster, 1, "state", "image");
    run_ok(migration.cluster.home(1), &["begin", "--state-height", &LAST_HEIGHT.to_string()], "");
    migration.assert_active();

    let cluster = &mut migration.cluster;
    cluster.terminate(1);
    disk::restore_state(cluster, 1, &image);
    edit(cluster, 1, |text| format!("misspelt = 1\n{text}"));
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(2));
    edit(cluster, 1, |text| text.replace("misspelt = 1\n", ""));

    cluster.reboot(1);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));
}

/// At startup, a staged home looks the same as an image from before the activation, and the error
/// advises `state raise`. That must not activate the key, because the old signer may still be
/// running.
#[test]
fn repairing_a_rolled_back_disk_does_not_activate_a_staged_key() {
    let mut migration = Migration::new(ClusterSpec::file(1));
    let cluster = &mut migration.cluster;
    let image = disk::snapshot(cluster, 1, "state", "image");
    cluster.restart(1);
    wait_recovered(cluster, 1);
    cluster.terminate(1);
    disk::restore_state(cluster, 1, &image);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));

    let (_, output) = run(cluster.home(1), &["state", "show"], "");
    assert!(output.contains("WARNING: this disk was rolled back"), "{output}");
    let output = run_ok(cluster.home(1), &["state", "raise", "--height", "20"], "");
    assert!(output.contains("is still not active"), "{output}");

    cluster.start(1);
    wait_recovered(cluster, 1);
    run_ok(cluster.home(1), &["begin", "--state-height", &LAST_HEIGHT.to_string()], "");
    // The command returns at the approval, and after `state raise` the cosigner is already
    // connected.
    let is_lifted = || cluster.status(1)["chains"][0]["key_state"] == "active";
    wait::until(TIMEOUT, || cluster.log(1), is_lifted);
    migration.assert_active();
}

#[test]
fn whole_keys_can_be_staged_standalone_and_in_a_cluster() {
    for members in [1, 3] {
        let mut migration = Migration::new(ClusterSpec::file(members));
        migration.assert_staged();
        if members == 1 {
            let output = run_ok(migration.cluster.home(1), &["approve", "--withdraw"], "");
            assert!(output.contains("its old signer may be started again"), "{output}");
        }

        for id in 1..=migration.cluster.quorum() {
            run_ok(
                migration.cluster.home(id),
                &["begin", "--state-height", &LAST_HEIGHT.to_string()],
                "",
            );
        }
        migration.assert_active();
    }
}

/// A cosigner that joins while the key is staged gets a staged key too.
#[test]
fn key_stays_staged_when_a_new_cosigner_joins() {
    let mut migration = Migration::new(ClusterSpec::new(2, 3));
    let (new, _) = admit(&mut migration.cluster);
    all_reshare(&migration.cluster, &[1, 2, 3, new], &["--add", &new.to_string()]);
    migration.assert_staged();
}

#[test]
fn begin_refuses_a_state_older_than_a_vote_on_chain() {
    let mut cluster = Cluster::new(ClusterSpec::file(1).state_later());
    cluster.start(1);
    wait_recovered(&cluster, 1);
    let chain = Arc::<Mutex<Chain>>::default();
    let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));

    let begin = |height: &str, url: &str| {
        let file = format!(r#"{{"height":"{height}","round":0,"step":3}}"#);
        run(cluster.home(1), &["begin", "--state-file", "-", "--rpc", url], &file)
    };

    // The old signer is still running, stopped long ago, or was restarted for a while. Each letter
    // is its vote in one block (commit, nil or absent), and `vote` is its last height.
    let absent = "a".repeat(100);
    for (letters, vote) in [
        ("ccccaaan".to_owned(), 8),
        (format!("cccc{absent}"), 4),
        (format!("{absent}c{absent}"), 101),
    ] {
        chain.lock().unwrap().letters = letters;
        let (code, output) = begin("3", &url);
        assert!(
            code == 3 && output.contains(&format!("block {vote} has a vote from this validator")),
            "{output}"
        );
    }

    chain.lock().unwrap().letters = absent.repeat(11);
    let (code, output) = begin("3", &url);
    assert!(code == 3 && output.contains("to height 99 are too old to search"), "{output}");

    chain.lock().unwrap().letters = format!("cccc{absent}");
    let (code, output) = begin("106", &url);
    assert!(code == 1 && output.contains("the node is at height 104"), "{output}");

    // The old signer has voted above the newest block.
    let (code, output) =
        run(cluster.home(1), &["begin", "--state-height", "104", "--rpc", &url], "");
    assert!(code == 3 && output.contains("the chain has reached height 105"), "{output}");

    assert_eq!(
        begin("4", &format!("http://127.0.0.1:{}", ports::free())).0,
        1,
        "an unreachable RPC must fail"
    );
    chain.lock().unwrap().is_catching_up = true;
    let (code, output) = begin("4", &url);
    assert!(code == 1 && output.contains("still catching up"), "{output}");
    chain.lock().unwrap().is_catching_up = false;
    assert!(has_staged_key(cluster.home(1)));

    let (code, output) = begin("4", &url);
    assert!(code == 0 && output.contains("found no later vote"), "{output}");
}

/// Serves a mock RPC, and adds it to the settings of cosigner `id`. `letters` has the validator's
/// vote in each block: `c` for commit, `n` for nil and `a` for absent.
fn with_rpc(cluster: &Cluster, id: usize, letters: &str) -> Arc<Mutex<Chain>> {
    let chain = Arc::<Mutex<Chain>>::default();
    letters.clone_into(&mut chain.lock().unwrap().letters);
    let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));
    set_rpc(cluster, id, &url);
    chain
}

/// Waits until cosigner 1 has checked the blocks up to `height` for the validator's votes.
fn wait_compared(cluster: &Cluster, height: i64) {
    let has_seen = || {
        cluster.try_status(1).is_some_and(|status| status["chains"][0]["compared_height"] == height)
    };
    wait::until(TIMEOUT, || cluster.log(1), has_seen);
}

#[test]
fn observed_votes_still_block_activation_after_the_rpc_falls_behind() {
    let mut cluster = Cluster::new(ClusterSpec::file(1).state_later());
    let chain = with_rpc(&cluster, 1, "cccccc");
    cluster.start(1);
    wait_compared(&cluster, 5);

    // The RPC now shows a chain that is far behind.
    chain.lock().unwrap().letters = "c".to_owned();
    let begin_without_check = ["begin", "--state-file", "-", "--skip-chain-check"];
    let (code, output) = run(cluster.home(1), &begin_without_check, &state_at(4));
    assert!(code == 2 && output.contains("a vote from this validator in block 5"), "{output}");
    let home = cluster.home(1).to_owned();
    let prevote = r#"{"height":"5","round":0,"step":2}"#;
    assert_eq!(run(&home, &begin_without_check, prevote).0, 2);

    cluster.terminate(1);
    for args in
        [&["state", "import", "--from", "cometbft", "-"][..], &["state", "raise", "--height", "4"]]
    {
        let (code, output) = run(&home, args, prevote);
        assert!(code == 3 && output.contains("block 5 has a vote from this validator"), "{output}");
    }

    cluster.start(1);
    wait_recovered(&cluster, 1);
    assert_eq!(run(&home, &begin_without_check, &state_at(7)).0, 0);
}

#[test]
fn ceiling_cannot_be_cleared_below_votes_observed_on_chain() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::file(1));
    signs(&mut mock_node, 2);
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    run_ok(&home, &["state", "ceiling", "--height", "3"], "");

    let _chain = with_rpc(&cluster, 1, "cccccc");
    cluster.start(1);
    wait_compared(&cluster, 5);
    cluster.terminate(1);

    let (code, output) = run(&home, &["state", "ceiling", "--clear"], "");
    assert!(code == 3 && output.contains("block 5 has a vote from this validator"), "{output}");
    run_ok(&home, &["state", "raise", "--height", "8"], "");
    let output = run_ok(&home, &["state", "ceiling", "--clear"], "");
    assert!(output.contains("even if it has not signed yet"), "{output}");
}

/// A 2-of-3 cluster that has signed height 5, is stopped, and has exported its state.
fn handed_over() -> (Cluster, MockNode) {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    signs(&mut mock_node, 5);
    cluster.ids().into_iter().for_each(|id| cluster.terminate(id));
    for id in cluster.ids() {
        run_ok(cluster.home(id), &["state", "export", "--disk-is-never-restored"], "");
    }
    (cluster, mock_node)
}

/// If a later state is given to an inactive cosigner, the command names the peers that were
/// activated below it.
#[test]
fn begin_with_a_later_state_names_peers_activated_below_it() {
    let (mut cluster, mut mock_node) = handed_over();
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_recovered(&cluster, id));

    let homes = [1, 2, 3].map(|id| cluster.home(id).to_owned());
    let begin =
        |id: usize, height| run(&homes[id - 1], &["begin", "--state-file", "-"], &state_at(height));
    [1, 2].into_iter().for_each(|id| assert_eq!(begin(id, 10).0, 0));
    [1, 2].into_iter().for_each(|id| cluster.wait_ready(id));

    let (code, output) = begin(3, 13);
    assert!(code == 3 && output.contains("cosigners 1 and 2 can still double-sign"), "{output}");
    assert_eq!([1, 2].map(|id| begin(id, 13).0).last(), Some(&0));

    let outcome = mock_node.ask(&NodeRequest::new(Kind::Precommit, 13, [2; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Refused(_)), "{outcome:?}");
    signs(&mut mock_node, 14);
}

#[test]
fn handed_over_chain_returns_on_all_cosigners_with_a_threshold_of_approvals() {
    let (mut cluster, mut mock_node) = handed_over();
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_recovered(&cluster, id));

    let (code, output) = run(cluster.home(1), &["begin", "--state-height", "3"], "");
    assert!(code == 2 && output.contains("knows of a later signature"), "{output}");
    run_ok(cluster.home(1), &["begin", "--state-height", "40"], "");
    run_ok(cluster.home(2), &["approve"], "y");
    let is_active = || cluster.status(3)["chains"][0]["key_state"] == "active";
    wait::until(TIMEOUT, || cluster.log(3), is_active);
    cluster.terminate(1);

    let outcome = mock_node.ask(&NodeRequest::new(Kind::Precommit, 40, [2; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Refused(_)), "{outcome:?}");
    signs(&mut mock_node, 45);
}

#[test]
fn ceiling_set_before_a_handover_is_shown_and_can_be_cleared() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    signs(&mut mock_node, 5);
    cluster.ids().into_iter().for_each(|id| cluster.terminate(id));
    for id in cluster.ids() {
        run_ok(cluster.home(id), &["state", "ceiling", "--height", "10"], "");
        run_ok(cluster.home(id), &["state", "export", "--disk-is-never-restored"], "");
    }
    let shown = run_ok(cluster.home(1), &["state", "show"], "");
    assert!(shown.contains("handed over") && shown.contains("ceiling 10"), "{shown}");

    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_recovered(&cluster, id));
    let output = run_ok(cluster.home(1), &["begin", "--state-height", "40"], "");
    assert!(output.contains("has a ceiling of 10"), "{output}");
    let (_, status) = run(cluster.home(1), &["status"], "");
    assert!(status.contains("2-of-3  handed over  watermark "), "{status}");

    cluster.ids().into_iter().for_each(|id| cluster.terminate(id));
    for id in cluster.ids() {
        run_ok(cluster.home(id), &["state", "ceiling", "--clear"], "");
        let shown = run_ok(cluster.home(id), &["state", "show"], "");
        assert!(shown.contains("handed over") && !shown.contains("ceiling"), "{shown}");
        let (code, output) = run(cluster.home(id), &["state", "ceiling", "--clear"], "");
        assert_eq!(code, 3, "clearing a ceiling does not end a handover: {output}");
    }

    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_recovered(&cluster, id));
    for id in cluster.ids() {
        let output = run_ok(cluster.home(id), &["begin", "--state-height", "40"], "");
        assert!(!output.contains("ceiling"), "{output}");
    }
    cluster.wait_all_ready();
    signs(&mut mock_node, 41);
}

/// A state file for a precommit at `height`, without sign bytes.
fn state_at(height: i64) -> String {
    format!(r#"{{"height":"{height}","round":0,"step":3}}"#)
}

#[test]
fn later_state_raises_an_active_key_and_names_cosigners_still_below() {
    for members in [1, 3] {
        let mut migration = Migration::new(ClusterSpec::file(members));
        let begin = |id, state: &str| {
            run(migration.cluster.home(id), &["begin", "--state-file", "-"], state)
        };
        (1..=migration.cluster.quorum())
            .for_each(|id| assert_eq!(begin(id, &state_at(LAST_HEIGHT - 3)).0, 0));
        migration.cluster.ids().into_iter().for_each(|id| wait_active(&migration.cluster, id));

        // A state that is far ahead may belong to another chain.
        let (code, output) = begin(1, &state_at(LAST_HEIGHT + 1000));
        assert!(code == 2 && output.contains("is already active on this cosigner"), "{output}");

        for id in migration.cluster.ids() {
            let (code, output) = begin(id, &state_at(LAST_HEIGHT));
            assert!(output.contains("was already activated from an earlier state"), "{output}");
            assert_eq!(
                code == 3 && output.contains("3 can still double-sign"),
                id < members,
                "{output}"
            );
            assert_eq!(begin(id, &state_at(LAST_HEIGHT)).0, code, "a repeat must exit alike");
        }
        migration.assert_active();
    }
}

/// Each command waits one second for the hung cosigner, and the key is activated meanwhile.
#[test]
fn later_state_is_applied_during_activation() {
    let mut migration = Migration::new(ClusterSpec::file(3));
    migration.cluster.pause(3);
    let homes = [1, 2].map(|id| migration.cluster.home(id));
    for height in [LAST_HEIGHT - 3, LAST_HEIGHT] {
        let begin = move |home| run(home, &["begin", "--state-file", "-"], &state_at(height));
        std::thread::scope(|both| drop(homes.map(|home| both.spawn(move || begin(home)))));
    }
    let both_are_raised = || homes.iter().all(|home| disk::watermark(home) == (LAST_HEIGHT, 0, 3));
    wait::until(TIMEOUT, || migration.cluster.log(1), both_are_raised);
}

/// A later state is not confirmed unless it has been written to the watermark file.
#[test]
fn later_state_is_not_confirmed_until_written_to_disk() {
    let migration = Migration::new(ClusterSpec::file(1));
    let begin =
        |height| run(migration.cluster.home(1), &["begin", "--state-file", "-"], &state_at(height));
    assert_eq!(begin(LAST_HEIGHT - 3).0, 0);
    wait_active(&migration.cluster, 1);

    // Replace the file, so that the process's writes no longer reach the file at this path.
    let file = disk::watermark_file(migration.cluster.home(1));
    let copy = migration.cluster.directory().join("copy");
    fs::copy(&file, &copy).and_then(|_| fs::rename(&copy, &file)).unwrap();

    for _ in 0..2 {
        let (code, output) = begin(LAST_HEIGHT);
        assert!(code != 0 && output.contains("was NOT written to disk"), "{output}");
    }
}

/// If a later state file leaves the content of the last step uncertain, nothing is signed at that
/// step.
#[test]
fn later_state_with_uncertain_content_blocks_signing_at_its_step() {
    let mut migration = Migration::new(ClusterSpec::new(2, 3));
    [1, 2].into_iter().for_each(|id| drop(migration.begin(id)));
    migration.cluster.ids().into_iter().for_each(|id| wait_active(&migration.cluster, id));
    // This file does not say which block it was.
    let begin = |id| {
        run(migration.cluster.home(id), &["begin", "--state-file", "-"], &state_at(LAST_HEIGHT))
    };
    // The command exits with code 3 until every cosigner has the later state.
    assert_eq!([1, 2, 3].map(|id| begin(id).0), [3, 3, 0]);
    let outcome =
        migration.mock_node.ask(&NodeRequest::new(Kind::Precommit, LAST_HEIGHT, [1; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Refused(_)), "{outcome:?}");
}

#[test]
fn begin_refuses_its_own_export_of_a_raised_watermark() {
    let (mut cluster, _mock_node) = started(ClusterSpec::file(1));
    cluster.terminate(1);
    run_ok(cluster.home(1), &["state", "raise", "--height", "20"], "");
    let file = cluster.directory().join("state.json").display().to_string();
    run_ok(cluster.home(1), &["state", "export", "--out", &file], "");

    cluster.start(1);
    wait_recovered(&cluster, 1);
    let (code, output) = run(cluster.home(1), &["begin", "--state-file", &file], "");
    assert!(code == 2 && output.contains("may be the cosigners' own export"), "{output}");
    run_ok(cluster.home(1), &["begin", "--state-height", "21"], "");
}

#[test]
fn begin_refuses_its_own_export_of_a_signed_state() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::file(1));
    signs(&mut mock_node, 5);
    cluster.terminate(1);
    let out = cluster.directory().join("state.json").display().to_string();
    run_ok(cluster.home(1), &["state", "export", "--disk-is-never-restored", "--out", &out], "");

    cluster.start(1);
    wait_recovered(&cluster, 1);
    let (code, output) = run(cluster.home(1), &["begin", "--state-file", &out], "");
    assert!(code == 2 && output.contains("it may be the cosigners' own export"), "{output}");
}

#[test]
fn staged_key_cannot_be_exported_or_reset() {
    let mut migration = Migration::new(ClusterSpec::new(2, 3));
    migration.cluster.terminate(1);

    let out = migration.cluster.directory().join("exported.json");
    for export in [&["state", "export"][..], &["share", "export", "--to", "horcrux"]] {
        let flags =
            ["--chain-id", CHAIN, "--disk-is-never-restored", "--out", out.to_str().unwrap()];
        let (code, output) = run(migration.cluster.home(1), &[export, &flags].concat(), "");
        assert!(code == 3 && output.contains("the key is still staged"), "{output}");
        assert!(!out.exists());
    }

    let (code, output) =
        run(migration.cluster.home(1), &["state", "reset", "--chain-id", CHAIN], CHAIN);
    assert!(
        code == 3
            && output.contains("nothing to reset")
            && has_staged_key(migration.cluster.home(1)),
        "{output}"
    );
}

#[test]
fn waiting_begin_does_not_approve_again_after_a_restart() {
    let Migration { mut cluster, .. } = Migration::new(ClusterSpec::new(2, 3));
    let home = cluster.home(1).to_owned();
    let waiting = std::thread::spawn(move || {
        run(&home, &["begin", "--state-height", "7", "--wait", "40"], "")
    });
    wait_finding(&cluster, 1, "action_pending");

    cluster.kill(1);
    cluster.start(1);
    let (code, output) = waiting.join().unwrap();
    assert!(code == 3 && output.contains("withdrawn or lost"), "{output}");
}

#[test]
fn withdrawal_cancels_a_begin_at_its_prompt_before_or_after_a_restart() {
    let Migration { mut cluster, .. } = Migration::new(ClusterSpec::file(1));
    let start = StartingPoint::Height { height: 7, may_be_far_ahead: false };
    let request = Request::new(ChainId::new(CHAIN).unwrap(), Command::Begin(start));

    let mut first = send_request(&cluster, 1, &request);
    while !matches!(first.next(TIMEOUT).unwrap(), Progress::Prompt(_)) {}
    run_ok(cluster.home(1), &["approve", "--withdraw"], "");
    cluster.kill(1);
    cluster.start(1);
    wait_recovered(&cluster, 1);

    let assert_cancelled = |checkpoint| {
        let again = Request { checkpoint: Some(checkpoint), ..request.clone() };
        let reply = format!("{:?}", send_request(&cluster, 1, &again).next(TIMEOUT));
        assert!(reply.contains("was cancelled"), "{reply}");
    };
    let Ok(Progress::Checkpoint(last)) = first.next(TIMEOUT) else { panic!("no checkpoint") };
    assert_cancelled(last);

    run_ok(cluster.home(1), &["approve", "--withdraw"], "");
    assert_cancelled(Checkpoint::default());
}
