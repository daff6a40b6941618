//! `cosigner leader`: who leads, and leadership that is handed over while a validator asks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cli::hand_over;
use crate::support::cluster::{Cluster, Shape, command};
use crate::support::wait::TIMEOUT;

/// Time between two votes. Faster ones would reach the limit of a height jump.
const PACE: Duration = Duration::from_millis(10);

/// What a command has said.
#[derive(Debug)]
struct Said {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Said {
    #[track_caller]
    fn refused(&self, code: i32, says: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        for part in says {
            assert!(self.err.contains(part), "{part}: {self:?}");
        }
    }
}

/// `cosigner leader …` on the machine of a member.
fn leader(cluster: &Cluster, id: usize, args: &[&str]) -> Said {
    let done = command().arg("leader").args(args).arg("--home").arg(cluster.home(id)).output();
    let done = done.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Said { code: done.status.code(), out: text(done.stdout), err: text(done.stderr) }
}

/// The member after this one, of three.
fn after(id: usize) -> usize {
    id % 3 + 1
}

#[test]
fn leadership_goes_to_the_member_that_is_named_and_else_to_another_one() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    let first = cluster.wait_leader();
    let said = leader(&cluster, first, &["transfer"]);
    assert_eq!(said.code, Some(0), "{said:?}");
    let second = cluster.wait_leader();
    assert_ne!(second, first);
    assert!(
        said.out.starts_with(&format!("cosigner {second} is now the leader (term ")),
        "{said:?}"
    );
    for id in [1, 2, 3] {
        hand_over(&cluster, id);
        let said = leader(&cluster, after(id), &[]);
        assert!(said.out.starts_with(&format!("cosigner {id} is the leader (term ")), "{said:?}");
        // Once more: it leads already, wherever that is said.
        let again = leader(&cluster, after(id), &["transfer", "--to", &id.to_string()]);
        assert!(
            again.out.starts_with(&format!("cosigner {id} is now the leader (term ")),
            "{again:?}"
        );
    }
}

#[test]
fn who_cannot_hand_over_says_why_and_where_to_ask() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    let leading = cluster.wait_leader();
    let (follower, other) = (after(leading), after(after(leading)));
    let address = cluster.status(follower)["leader_addr"].as_str().unwrap().to_owned();
    let leads = format!("cosigner {leading} is the leader");
    let told = format!("cosigner leader transfer --to {follower}");
    let to = follower.to_string();
    leader(&cluster, follower, &["transfer", "--to", &to]).refused(1, &[&leads, &address, &told]);
    leader(&cluster, leading, &["transfer", "--to", "9"]).refused(2, &["cosigner 9", "1, 2, 3"]);
    leader(&cluster, leading, &["transfer", "--to", "16"]).refused(2, &["between 1 and 15"]);

    let socket = cluster.home(follower).join("state/control");
    assert!(socket.exists());
    cluster.terminate(follower);
    assert!(!socket.exists(), "a clean end leaves no socket");
    leader(&cluster, follower, &["transfer"])
        .refused(1, &["no cosigner is listening", "cosigner status"]);
    leader(&cluster, follower, &[]).refused(1, &["no answer from"]);
    leader(&cluster, leading, &["transfer", "--to", &to]).refused(1, &[&leads_on(follower)]);

    // What a killed process leaves is replaced.
    let socket = cluster.home(other).join("state/control");
    cluster.kill(other);
    assert!(socket.exists());
    leader(&cluster, other, &["transfer"]).refused(1, &["no cosigner is listening"]);
    cluster.start(other);
    cluster.wait_ready(other);
    hand_over(&cluster, other);
}

/// What the leader says of a successor that is away.
fn leads_on(successor: usize) -> String {
    format!(
        "no other cosigner can take over, so this cosigner remains the leader: cosigner {successor}"
    )
}

#[test]
fn a_node_alone_leads_for_ever() {
    let mut cluster = Cluster::new(Shape::file(1));
    cluster.start(1);
    cluster.wait_ready(1);
    assert_eq!(
        leader(&cluster, 1, &[]).out,
        "this is a standalone signer, so there is no leader\n"
    );
    leader(&cluster, 1, &["transfer"]).refused(2, &["standalone signer"]);
}

/// Set when it is dropped, also by a panic.
struct Finished<'a>(&'a AtomicBool);

impl Drop for Finished<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn every_vote_is_signed_while_leadership_goes_over_three_times() {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator(1, asker.address()));
    cluster.start_all();
    asker.verify_with(cluster.public_key());
    hand_over(&cluster, 2);
    let finished = AtomicBool::new(false);
    thread::scope(|scope| {
        let votes = scope.spawn(|| {
            let mut height = 0;
            while height == 0 || !finished.load(Ordering::SeqCst) {
                height += 1;
                let ending = asker.ask(&Ask::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
                assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
                thread::sleep(PACE);
            }
            height
        });
        let finishing = Finished(&finished);
        for to in [3, 2, 3] {
            hand_over(&cluster, to);
        }
        drop(finishing);
        println!("{} votes signed meanwhile", votes.join().unwrap());
    });
}
