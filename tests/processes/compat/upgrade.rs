//! A cluster that signs while its members are replaced, one after the other, by the program of this
//! checkout, and then again by that of the release before it.

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use std::{env, fs};

use crate::support::asker::{Ask, Asker, Ending, KINDS, Kind};
use crate::support::cli::run;
use crate::support::cluster::{Cluster, Shape, binary, command};
use crate::support::second_chain::Second;
use crate::support::votes::signs;
use crate::support::wait::TIMEOUT;
use crate::support::{gave, wait};

/// Time between two heights. Faster ones would reach the limit of a height jump.
const PACE: Duration = Duration::from_millis(50);
/// CometBFT gives a vote one second before it goes on to the next round.
const IN_TIME: Duration = Duration::from_secs(1);
/// Heights that each mix of programs signs, and more while a member is replaced.
const HEIGHTS: usize = 20;
/// The member whose machine is rebooted meanwhile: it asks the others what it has signed.
const REBOOTED: usize = 2;
/// So often somebody asks for another block at a height that is signed.
const EVERY: i64 = 5;

/// A program of a member.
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

/// What a validator has waited for each vote, in order.
#[derive(Default)]
struct Votes(Mutex<Vec<Duration>>);

impl Votes {
    fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    fn longest_since(&self, first: usize) -> Duration {
        self.0.lock().unwrap()[first..].iter().copied().max().unwrap_or_default()
    }

    /// Waits for so many more.
    fn wait(&self, more: usize) {
        let count = self.count() + more;
        wait::until(TIMEOUT, || format!("{count} votes"), || self.count() >= count);
    }

    /// Three votes for each height, until told to stop. All must be signed in time.
    fn cast(&self, asker: &mut Asker, finished: &AtomicBool) {
        let mut height = 0;
        while height == 0 || !finished.load(Ordering::SeqCst) {
            height += 1;
            for kind in KINDS {
                let mut ask = Ask::new(kind, height, [7; 32]);
                ask.extension = (kind == Kind::Precommit).then(|| vec![0xe7; 100]);
                let ending = asker.ask(&ask, TIMEOUT);
                assert!(matches!(ending, Ending::Signed(_)), "{kind:?} {height}: {ending:?}");
                self.0.lock().unwrap().push(asker.took());
            }
            if height % EVERY == 0 {
                let other = asker.ask(&Ask::new(Kind::Precommit, height, [8; 32]), TIMEOUT);
                assert!(matches!(other, Ending::Refused(_)), "two blocks at {height}: {other:?}");
            }
            thread::sleep(PACE);
        }
    }
}

/// Ends the votes when it is dropped, also by a panic.
struct Finished<'a>(&'a AtomicBool);

impl Drop for Finished<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A cluster, and which program each member runs.
struct Mix<'a> {
    cluster: &'a mut Cluster,
    programs: [Program; 3],
    votes: &'a Votes,
}

impl Mix<'_> {
    /// Stops a member as the manual says, and starts its home with the other program.
    fn replace(&mut self, id: usize) {
        let (votes, first, began) = (self.votes, self.votes.count(), Instant::now());
        let next = match self.programs[id - 1] {
            // It does not know `drain`.
            Program::Released => {
                self.cluster.terminate(id);
                Program::Present
            }
            Program::Present => {
                let drained =
                    command().arg("drain").arg("--home").arg(self.cluster.home(id)).output();
                let drained = drained.unwrap();
                assert!(drained.status.success(), "{}", String::from_utf8_lossy(&drained.stderr));
                assert_eq!(self.cluster.wait_ended(id).code(), Some(0));
                Program::Released
            }
        };
        // One of them may have been asked for before.
        votes.wait(2);
        let (stopped, longest_of_stop) = (votes.count(), votes.longest_since(first));
        if id == REBOOTED {
            self.cluster.reboot(id);
        }
        self.cluster.start_as(id, &next.path());
        self.programs[id - 1] = next;
        self.cluster.wait_ready(id);
        self.cluster.wait_all_linked();
        // Whoever leads coordinates the votes: each program has its turn.
        for leader in [id, id % 3 + 1] {
            self.lead(leader);
            votes.wait(HEIGHTS * KINDS.len());
        }
        println!(
            "member {id} replaced, now {:?}: {} votes in {:?}, the longest took {longest_of_stop:?} during the stop, {:?} \
             after it",
            self.programs,
            votes.count() - first,
            began.elapsed(),
            votes.longest_since(stopped),
        );
        let longest = votes.longest_since(first);
        assert!(longest <= IN_TIME, "a vote took {longest:?}");
    }

    /// Transfers leadership until this member leads: on a busy machine another one may be elected.
    fn lead(&self, to: usize) {
        let leads = || {
            let leading = self.cluster.wait_leader();
            if leading != to {
                let mut transfer = command();
                transfer.args(["leader", "transfer", "--to", &to.to_string(), "--home"]);
                let done = transfer.arg(self.cluster.home(leading)).output().unwrap();
                assert!(matches!(done.status.code(), Some(0 | 1)), "{done:?}");
            }
            leading == to
        };
        wait::until(TIMEOUT, || format!("member {to} to lead"), leads);
    }
}

/// At first all members run the release before this one.
fn replaces_every_member_and_goes_back(shape: Shape, homes_of: Program) {
    let released = Program::Released.path();
    let mut asker = Asker::listen();
    let shape = shape.made_by(&homes_of.path()).asking().log_level(gave::LOG_LEVEL);
    let mut cluster = Cluster::new(shape.validator_of_all(&asker.address()));
    for id in cluster.ids() {
        cluster.start_as(id, &released);
    }
    cluster.wait_all_ready();
    cluster.wait_all_linked();
    asker.verify_with(cluster.public_key());
    let (votes, finished) = (Votes::default(), AtomicBool::new(false));
    thread::scope(|scope| {
        let casting = scope.spawn(|| votes.cast(&mut asker, &finished));
        let finishing = Finished(&finished);
        let programs = [Program::Released; 3];
        let mut mix = Mix { cluster: &mut cluster, programs, votes: &votes };
        for id in [1, 2, 3, 1, 2, 3] {
            mix.replace(id);
        }
        drop(finishing);
        casting.join().unwrap();
    });
    let given = gave::collect(&cluster.logs());
    gave::assert_one_content_per_member(&given);
    gave::assert_one_complete_content(&given, cluster.quorum());
    println!("{} votes, none lost, the longest took {:?}", votes.count(), votes.longest_since(0));
}

#[test]
#[ignore = "needs the program of an earlier release; step: upgrade"]
fn every_vote_is_signed_while_the_members_are_upgraded_and_downgraded() {
    replaces_every_member_and_goes_back(Shape::new(2, 3), Program::Released);
}

#[test]
#[ignore = "needs the program of an earlier release; step: upgrade"]
fn every_vote_is_signed_while_the_members_around_a_whole_key_are() {
    replaces_every_member_and_goes_back(Shape::file(3), Program::Present);
}

#[test]
#[ignore = "needs the program of an earlier release; step: upgrade"]
fn what_an_earlier_release_does_not_know_is_refused_before_anything_is_stored() {
    let (released, mut asker) = (Program::Released.path(), Asker::listen());
    let mut cluster = Cluster::new(
        Shape::new(2, 3).made_by(&released).asking().validator_of_all(&asker.address()),
    );
    asker.verify_with(cluster.public_key());
    [1, 2].into_iter().for_each(|id| cluster.start(id));
    cluster.start_as(3, &released);
    cluster.wait_all_ready();
    cluster.wait_all_linked();
    let stored = |id| {
        ["cluster.toml", "cosigner.toml"].map(|file| fs::read(cluster.home(id).join(file)).unwrap())
    };
    let before = [1, 2, 3].map(stored);

    let (code, said) = run(cluster.home(1), &["propose", "--threshold", "3", "--yes"], "");
    assert!(code == 2 && said.contains("upgrade cosigner 3 first"), "{said}");
    assert_eq!(run(cluster.home(2), &["approve", "--yes"], "").0, 2, "there is nothing to approve");
    let second = Second::new(&cluster);
    second.split(&cluster, &["--state-later"]);
    let said = [1, 2, 3].map(|id| second.import(&cluster, id));
    assert!(
        said[1].1.contains("cosigner 3")
            && said.iter().any(|it| it.1.contains("release"))
            && said[2].0 != 0,
        "{said:?}"
    );

    let keygen = ["keygen", "--chain-id", "bls-1", "--threshold", "2", "--algorithm", "bls12_381"];
    let (code, said) = run(cluster.home(1), &keygen, "");
    assert!(code != 0 && said.contains("cosigner 3") && said.contains("release"), "{said}");

    assert!([1, 2, 3].map(stored) == before);
    cluster.kill(2);
    signs(&mut asker, 1);
}
