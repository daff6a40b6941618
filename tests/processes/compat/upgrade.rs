//! A cluster keeps signing during a rolling upgrade to the binary of this checkout, and during a
//! rolling downgrade to the previous release.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use std::{env, fs};

use support::cli::run;
use support::cluster::{CHAIN, Cluster, ClusterSpec, binary, command, command_of};
use support::mock_node::{KINDS, Kind, MockNode, NodeRequest, SignOutcome};
use support::staged::{has_staged_key, wait_recovered};
use support::votes::signs;
use support::voting_chains::{Suspicions, VotingChains};
use support::wait::TIMEOUT;
use support::{double_sign_oracle, wait};

/// The delay between two heights. A shorter one would reach the height jump limit.
const HEIGHT_INTERVAL: Duration = Duration::from_millis(50);
/// CometBFT waits one second for a vote before it continues with the next round.
const MAX_VOTE_LATENCY: Duration = Duration::from_secs(1);
/// The minimum number of heights that each mix of binaries signs under each leader.
const HEIGHTS_PER_LEADER: usize = 20;
/// The cosigner whose machine is also rebooted, so that it runs state recovery.
const REBOOTED_MEMBER: usize = 2;
/// At every multiple of this height, the node also requests a conflicting vote.
const CONFLICT_INTERVAL: i64 = 5;

/// The binary that a cosigner runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Released,
    Present,
}

impl Program {
    fn path(self) -> PathBuf {
        match self {
            Self::Present => binary(),
            Self::Released => env::var_os("COSIGNER_TEST_RELEASED")
                .expect("COSIGNER_TEST_RELEASED is the path that scripts/released prints")
                .into(),
        }
    }
}

/// The latency of each vote, in order.
#[derive(Default)]
struct Votes(Mutex<Vec<Duration>>);

impl Votes {
    fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    fn longest_since(&self, first: usize) -> Duration {
        self.0.lock().unwrap()[first..].iter().copied().max().unwrap_or_default()
    }

    /// Waits for `more` further votes.
    fn wait(&self, more: usize) {
        let count = self.count() + more;
        wait::until(TIMEOUT, || format!("{count} votes"), || self.count() >= count);
    }

    /// Requests three signatures per height until `finished` is set. Each request must be signed.
    fn cast(&self, mock_node: &mut MockNode, finished: &AtomicBool) {
        let mut height = 0;
        while height == 0 || !finished.load(Ordering::SeqCst) {
            height += 1;
            for kind in KINDS {
                let mut ask = NodeRequest::new(kind, height, [7; 32]);
                ask.extension = (kind == Kind::Precommit).then(|| vec![0xe7; 100]);
                let ending = mock_node.ask(&ask, TIMEOUT);
                assert!(matches!(ending, SignOutcome::Signed(_)), "{kind:?} {height}: {ending:?}");
                self.0.lock().unwrap().push(mock_node.took());
            }
            if height % CONFLICT_INTERVAL == 0 {
                let other =
                    mock_node.ask(&NodeRequest::new(Kind::Precommit, height, [8; 32]), TIMEOUT);
                assert!(
                    matches!(other, SignOutcome::Refused(_)),
                    "two blocks at {height}: {other:?}"
                );
            }
            thread::sleep(HEIGHT_INTERVAL);
        }
    }
}

/// Stops the voting when dropped, including during a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A cluster, and the binary that each cosigner runs.
struct MixedCluster<'a> {
    cluster: &'a mut Cluster,
    programs: [Program; 3],
    votes: &'a Votes,
}

impl MixedCluster<'_> {
    /// Stops a cosigner as the manual describes, and restarts it with the other binary.
    fn replace(&mut self, id: usize) {
        let votes = self.votes;
        let first = self.votes.count();
        let started_at = Instant::now();

        let current = self.programs[id - 1];
        drain(self.cluster, id, current);

        let next = match current {
            Program::Released => Program::Present,
            Program::Present => Program::Released,
        };

        // The first of these votes may have been requested before the stop.
        votes.wait(2);
        let stopped = votes.count();
        let longest_of_stop = votes.longest_since(first);

        if id == REBOOTED_MEMBER {
            self.cluster.reboot(id);
        }
        self.cluster.start_as(id, &next.path());
        self.programs[id - 1] = next;
        self.cluster.wait_ready(id);
        self.cluster.wait_peers_connected();

        // The leader coordinates signing, so each binary gets a turn as the leader.
        for leader in [id, id % 3 + 1] {
            self.make_leader(leader);
            votes.wait(HEIGHTS_PER_LEADER * KINDS.len());
        }

        println!(
            "member {id} replaced, now {:?}: {} votes in {:?}, the longest took {longest_of_stop:?} during the stop, {:?} \
             after it",
            self.programs,
            votes.count() - first,
            started_at.elapsed(),
            votes.longest_since(stopped),
        );
        let longest = votes.longest_since(first);
        assert!(longest <= MAX_VOTE_LATENCY, "a vote took {longest:?}");
    }

    /// Transfers leadership until `to` leads. On a busy machine, another cosigner may be elected.
    fn make_leader(&self, to: usize) {
        let leads = || {
            let leading = self.cluster.wait_leader();
            if leading != to {
                let mut transfer = command();
                transfer.args(["leader", "transfer", "--to", &to.to_string(), "--home"]);
                let output = transfer.arg(self.cluster.home(leading)).output().unwrap();
                assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
            }
            leading == to
        };
        wait::until(TIMEOUT, || format!("member {to} to lead"), leads);
    }
}

fn drain(cluster: &mut Cluster, id: usize, program: Program) {
    run_as(cluster, id, program, "drain");
    assert_eq!(cluster.wait_ended(id).code(), Some(0));
}

/// Starts all cosigners on the previous release, and then upgrades and downgrades each in turn.
/// `homes_of` is the binary that creates the home directories.
fn upgrade_and_downgrade(spec: ClusterSpec, homes_of: Program) {
    let released = Program::Released.path();
    let mut mock_node = MockNode::listen();
    let spec = spec
        .made_by(&homes_of.path())
        .with_state_recovery()
        .log_level(double_sign_oracle::LOG_LEVEL);
    let mut cluster = Cluster::new(spec.shared_node(&mock_node.address()));

    for id in cluster.ids() {
        cluster.start_as(id, &released);
    }
    cluster.wait_all_ready();
    cluster.wait_peers_connected();
    mock_node.verify_with(cluster.public_key());

    let votes = Votes::default();
    let finished = AtomicBool::new(false);
    thread::scope(|scope| {
        let voter = scope.spawn(|| votes.cast(&mut mock_node, &finished));
        let finishing = StopOnDrop(&finished);
        let programs = [Program::Released; 3];
        let mut mix = MixedCluster { cluster: &mut cluster, programs, votes: &votes };
        for id in [1, 2, 3, 1, 2, 3] {
            mix.replace(id);
        }
        drop(finishing);
        voter.join().unwrap();
    });

    let releases = double_sign_oracle::collect(&cluster.logs());
    double_sign_oracle::assert_one_content_per_member(&releases);
    double_sign_oracle::assert_one_complete_content(&releases, cluster.quorum());
    println!("{} votes, none lost, the longest took {:?}", votes.count(), votes.longest_since(0));
}

#[test]
#[ignore = "needs the binary of the previous release; step: upgrade"]
fn threshold_cluster_signs_every_vote_during_upgrade_and_downgrade() {
    upgrade_and_downgrade(ClusterSpec::new(2, 3), Program::Released);
}

/// A cluster with a whole key also signs every vote during an upgrade and a downgrade.
#[test]
#[ignore = "needs the binary of the previous release; step: upgrade"]
fn whole_key_cluster_signs_every_vote_during_upgrade_and_downgrade() {
    upgrade_and_downgrade(ClusterSpec::file(3), Program::Present);
}

/// Each cosigner is drained as soon as the previous one is back, as a script would do.
#[test]
#[ignore = "needs the binary of the previous release; step: upgrade"]
fn upgrade_with_twenty_chains_at_a_distance_loses_no_vote_and_suspects_no_other_signer() {
    let released = Program::Released.path();
    let node = MockNode::listen();
    let mut spec = ClusterSpec::new(2, 3).made_by(&released).in_memory().with_state_recovery();
    spec.give_up_after = None;
    let mut cluster = Cluster::new(spec.shared_node(&node.address()));
    let mut chains = VotingChains::add_to(&cluster, node);
    cluster.ids().into_iter().for_each(|id| cluster.start_as(id, &released));
    cluster.wait_all_ready();
    chains.start_voting();
    let first = chains.wait_checked(&cluster, &[1, 2, 3]);

    // Cosigner 1 reads the blocks, so it is last to ask about the votes of the other two.
    let suspicions = [2, 3, 1].map(|id| {
        drain(&mut cluster, id, Program::Released);
        if id == REBOOTED_MEMBER {
            cluster.reboot(id);
        }
        cluster.start(id);
        let suspicions = Suspicions::watch(&cluster, id);
        cluster.wait_all_ready();
        cluster.wait_peers_connected();
        suspicions
    });

    // A vote is reported as unconfirmed within a few blocks.
    chains.wait_checked(&cluster, &[1, 2, 3]);
    let last = chains.wait_checked(&cluster, &[1, 2, 3]);
    Suspicions::assert_none(suspicions);
    chains.assert_no_vote_lost(first..=last);
}

#[test]
#[ignore = "needs the binary of the previous release; step: upgrade"]
fn cluster_with_one_older_cosigner_cuts_over_pauses_and_reshares() {
    cut_over_pause_and_reshare(&[3]);
}

#[test]
#[ignore = "needs the binary of the previous release; step: upgrade"]
fn cluster_with_one_upgraded_cosigner_cuts_over_pauses_and_reshares() {
    cut_over_pause_and_reshare(&[1, 2]);
}

fn is_pause_approved(cluster: &Cluster, id: usize) -> bool {
    cluster.status(id)["chains"][0]["pause_approved"] == true
}

fn run_as(cluster: &Cluster, id: usize, program: Program, line: &str) {
    let mut command = command_of(&program.path());
    let output = command.args(line.split(' ')).arg("--home").arg(cluster.home(id)).output();
    let output = output.unwrap();
    assert!(output.status.success(), "cosigner {id}: {line}: {output:?}");
}

/// The cosigners in `older` run the previous release. Each one's commands come from its own binary.
fn cut_over_pause_and_reshare(older: &[usize]) {
    let program = |id| if older.contains(&id) { Program::Released } else { Program::Present };
    let released = Program::Released.path();
    let mut node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).made_by(&released).with_state_recovery().state_later();
    let mut cluster = Cluster::new(spec.shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    cluster.ids().into_iter().for_each(|id| cluster.start_as(id, &program(id).path()));
    cluster.ids().into_iter().for_each(|id| wait_recovered(&cluster, id));

    let run_on = |id: usize, line: &str| run_as(&cluster, id, program(id), line);
    let count_ceilings = || {
        let has_ceiling =
            |id: &usize| run(cluster.home(*id), &["state", "show"], "").1.contains("ceiling");
        cluster.ids().into_iter().filter(has_ceiling).count()
    };

    [3, 1].into_iter().for_each(|id| run_on(id, "begin --state-height 9"));
    signs(&mut node, 10);
    wait::until(TIMEOUT, || cluster.log(2), || !has_staged_key(cluster.home(2)));

    for (height, order) in [(11, [3, 1]), (12, [2, 3])] {
        order.into_iter().for_each(|id| run_on(id, "chain pause"));
        assert_eq!(count_ceilings(), 3);
        order.into_iter().for_each(|id| run_on(id, "resume --no-other-signer"));
        assert_eq!(count_ceilings(), 0);
        run_on(order[0], "reshare");
        signs(&mut node, height);
    }

    thread::scope(|scope| {
        [1, 2].map(|id| drop(scope.spawn(move || run_on(id, "chain pause --wait 30"))))
    });
    assert_eq!(count_ceilings(), 3);
    for id in cluster.ids().into_iter().filter(|id| !older.contains(id)) {
        wait::until(TIMEOUT, || cluster.log(id), || is_pause_approved(&cluster, id));
    }

    let rpc = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", rpc.local_addr().unwrap());
    run_on(1, &format!("keygen --chain-id new-1 --threshold 2 --rpc {url}"));
    let settings = |id| fs::read_to_string(cluster.home(id).join("cosigner.toml")).unwrap();
    assert!(cluster.ids().into_iter().all(|id| settings(id).contains(&url)));
}

#[test]
#[ignore = "needs the binary of the previous release; step: upgrade"]
fn pause_of_the_previous_release_is_confirmed_after_the_second_upgrade() {
    let released = Program::Released.path();
    let mut node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).made_by(&released).with_state_recovery();
    let mut cluster = Cluster::new(spec.shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    cluster.ids().into_iter().for_each(|id| cluster.start_as(id, &released));
    cluster.wait_all_ready();
    signs(&mut node, 1);

    for id in [2, 3] {
        run_as(&cluster, id, Program::Released, "chain pause --at-height 2");
    }
    signs(&mut node, 2);

    for id in [1, 2] {
        cluster.terminate(id);
        cluster.start(id);
        wait_recovered(&cluster, id);
    }
    let has_state = |state: &str| cluster.status(1)["chains"][0]["stopped"] == state;
    wait::until(TIMEOUT, || cluster.log(1), || has_state("unapproved_pause"));

    run_as(&cluster, 1, Program::Present, "chain pause");
    run_as(&cluster, 3, Program::Released, &format!("approve --yes --chain-id {CHAIN}"));
    wait::until(TIMEOUT, || cluster.log(1), || has_state("paused"));

    // The previous release writes a boot record for a disk that may be restored.
    cluster.kill(1);
    cluster.reboot(1);
    let typed = cluster.directory().join("typed");
    fs::write(&typed, "trust\n").unwrap();
    let mut trust = command_of(&released);
    trust.args(["state", "trust-disk", "--home"]).arg(cluster.home(1));
    let output = trust.stdin(fs::File::open(typed).unwrap()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.start(1);
    wait_recovered(&cluster, 1);
    assert!(!is_pause_approved(&cluster, 1));
}
