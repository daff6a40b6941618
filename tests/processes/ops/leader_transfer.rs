//! `cosigner leader`: showing the leader, and transferring leadership while a node requests votes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use support::cli::transfer_leadership;
use support::cluster::{Cluster, ClusterSpec, command};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::wait::TIMEOUT;

/// Faster votes would reach the height jump limit.
const VOTE_INTERVAL: Duration = Duration::from_millis(10);

/// The exit code and output of a command.
#[derive(Debug)]
struct LeaderOutput {
    code: Option<i32>,
    out: String,
    err: String,
}

impl LeaderOutput {
    #[track_caller]
    fn assert_refused(&self, code: i32, expected: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        for part in expected {
            assert!(self.err.contains(part), "{part}: {self:?}");
        }
    }
}

/// Runs `cosigner leader …` on a cosigner's machine.
fn leader(cluster: &Cluster, id: usize, args: &[&str]) -> LeaderOutput {
    let output = command().arg("leader").args(args).arg("--home").arg(cluster.home(id)).output();
    let output = output.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    LeaderOutput { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

/// The next member ID in a cluster of three, wrapping around.
fn next_member(id: usize) -> usize {
    id % 3 + 1
}

/// Leadership goes to the cosigner that `--to` names, or to any other one without `--to`.
#[test]
fn leadership_transfers_to_the_named_cosigner_or_by_default_to_any_peer() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    let first = cluster.wait_leader();

    let output = leader(&cluster, first, &["transfer"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let second = cluster.wait_leader();
    assert_ne!(second, first);
    assert!(
        output.out.starts_with(&format!("cosigner {second} is now the leader (term ")),
        "{output:?}"
    );

    for id in [1, 2, 3] {
        transfer_leadership(&cluster, id);
        let output = leader(&cluster, next_member(id), &[]);
        assert!(
            output.out.starts_with(&format!("cosigner {id} is the leader (term ")),
            "{output:?}"
        );

        // A transfer to the current leader succeeds, even on a follower.
        let again = leader(&cluster, next_member(id), &["transfer", "--to", &id.to_string()]);
        assert!(
            again.out.starts_with(&format!("cosigner {id} is now the leader (term ")),
            "{again:?}"
        );
    }
}

/// A refused transfer reports the reason, and on a follower also where to run the command.
#[test]
fn refused_leader_transfer_reports_the_reason_and_where_to_run_it() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    let leading = cluster.wait_leader();
    let follower = next_member(leading);
    let other = next_member(next_member(leading));

    let address = cluster.status(follower)["leader_addr"].as_str().unwrap().to_owned();
    let names_leader = format!("cosigner {leading} is the leader");
    let remedy = format!("cosigner leader transfer --to {follower}");
    let to = follower.to_string();
    leader(&cluster, follower, &["transfer", "--to", &to])
        .assert_refused(1, &[&names_leader, &address, &remedy]);
    leader(&cluster, leading, &["transfer", "--to", "9"])
        .assert_refused(2, &["cosigner 9", "1, 2, 3"]);
    leader(&cluster, leading, &["transfer", "--to", "16"]).assert_refused(2, &["between 1 and 15"]);

    let socket = cluster.home(follower).join("state/control");
    assert!(socket.exists());
    cluster.terminate(follower);
    assert!(!socket.exists(), "a clean end leaves no socket");
    leader(&cluster, follower, &["transfer"])
        .assert_refused(1, &["no cosigner is listening", "cosigner status"]);
    leader(&cluster, follower, &[]).assert_refused(1, &["no answer from"]);
    leader(&cluster, leading, &["transfer", "--to", &to])
        .assert_refused(1, &[&no_successor_message(follower)]);

    // The socket that a killed process leaves behind is replaced at the next start.
    let socket = cluster.home(other).join("state/control");
    cluster.kill(other);
    assert!(socket.exists());
    leader(&cluster, other, &["transfer"]).assert_refused(1, &["no cosigner is listening"]);
    cluster.start(other);
    cluster.wait_ready(other);
    transfer_leadership(&cluster, other);
}

/// The leader's error message when the requested successor is offline.
fn no_successor_message(successor: usize) -> String {
    format!(
        "no other cosigner can take over, so this cosigner remains the leader: cosigner {successor}"
    )
}

/// A standalone signer has no leader, and refuses a transfer.
#[test]
fn standalone_signer_has_no_leader_and_refuses_a_transfer() {
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    cluster.start(1);
    cluster.wait_ready(1);
    assert_eq!(
        leader(&cluster, 1, &[]).out,
        "this is a standalone signer, so there is no leader\n"
    );
    leader(&cluster, 1, &["transfer"]).assert_refused(2, &["standalone signer"]);
}

/// Sets the flag when it is dropped, even during a panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn every_vote_is_signed_during_three_leadership_transfers() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).validator(1, mock_node.address()));
    cluster.start_all();
    mock_node.verify_with(cluster.public_key());
    transfer_leadership(&cluster, 2);

    let finished = AtomicBool::new(false);
    thread::scope(|scope| {
        let votes = scope.spawn(|| {
            let mut height = 0;
            while height == 0 || !finished.load(Ordering::SeqCst) {
                height += 1;
                let ending =
                    mock_node.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
                assert!(matches!(ending, SignOutcome::Signed(_)), "height {height}: {ending:?}");
                thread::sleep(VOTE_INTERVAL);
            }
            height
        });

        let finishing = SetOnDrop(&finished);
        for to in [3, 2, 3] {
            transfer_leadership(&cluster, to);
        }
        drop(finishing);
        println!("{} votes signed meanwhile", votes.join().unwrap());
    });
}
