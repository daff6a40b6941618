//! `cosigner drain`, and the same care after SIGTERM.

use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape, command};
use crate::support::wait;
use crate::support::wait::TIMEOUT;

/// Time between two votes. Faster ones would reach the limit of a height jump.
const PACE: Duration = Duration::from_millis(10);

fn drain(cluster: &Cluster, id: usize, flags: &[&str]) -> Output {
    command().arg("drain").args(flags).arg("--home").arg(cluster.home(id)).output().unwrap()
}

fn assert_refused(output: &Output, says: &[&str]) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    for part in says {
        assert!(text.contains(part), "{part}: {text}");
    }
}

/// Whether a member that has ended knew that another one led.
fn has_seen_successor(cluster: &Cluster, id: usize) -> bool {
    let log = cluster.log(id);
    let mut leaders = log.lines().filter(|line| line.contains("the cluster has a leader"));
    let last: serde_json::Value = serde_json::from_str(leaders.next_back().unwrap()).unwrap();
    last["leader"].as_str().unwrap().parse::<usize>().unwrap() != id
}

fn precommit(height: i64) -> Ask {
    Ask::new(Kind::Precommit, height, [7; 32])
}

#[test]
fn a_member_that_leads_and_has_the_validator_is_drained_while_every_vote_is_signed() {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&asker.address()));
    cluster.start_all();
    asker.verify_with(cluster.public_key());
    assert!(matches!(asker.ask(&precommit(1), TIMEOUT), Ending::Signed(_)));
    let drained = wait::some(TIMEOUT, || "the validator's cosigner".into(), || cluster.holder());
    let lead = || {
        // A silent validator is let go, and another member would get it.
        assert!(asker.ask_public_key(TIMEOUT).is_some());
        let leading = cluster.wait_leader();
        if leading != drained {
            let mut transfer = command();
            transfer.args(["leader", "transfer", "--to", &drained.to_string(), "--home"]);
            transfer.arg(cluster.home(leading)).output().unwrap();
        }
        leading == drained
    };
    wait::until(TIMEOUT, || format!("member {drained} to lead"), lead);

    let finished = AtomicBool::new(false);
    let (said, height) = thread::scope(|scope| {
        let votes = scope.spawn(|| {
            let mut height = 1;
            while height == 1 || !finished.load(Ordering::SeqCst) {
                height += 1;
                let ending = asker.ask(&precommit(height), TIMEOUT);
                assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
                thread::sleep(PACE);
            }
            height
        });
        let said = drain(&cluster, drained, &[]);
        finished.store(true, Ordering::SeqCst);
        (said, votes.join().unwrap())
    });
    assert!(matches!(asker.ask(&precommit(height + 1), TIMEOUT), Ending::Signed(_)));
    let text = String::from_utf8(said.stdout).unwrap();
    assert!(said.status.success(), "{text}{}", String::from_utf8_lossy(&said.stderr));
    let lines: Vec<&str> = text.lines().collect();
    assert!(
        lines[0].ends_with(" is the leader") && !lines[0].contains(&drained.to_string()),
        "{text}"
    );
    assert!(lines[1].ends_with("disconnecting from its node"), "{text}");
    assert_eq!(lines[2..], ["stopped"]);
    // The command has waited for this: nothing is left to wait for.
    assert_eq!(cluster.ended(drained).and_then(|status| status.code()), Some(0));
}

#[test]
fn a_leader_hands_over_before_it_ends_by_sigterm() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    let leader = cluster.wait_leader();
    cluster.terminate(leader);
    assert!(has_seen_successor(&cluster, leader));
}

#[test]
fn a_member_without_which_the_others_cannot_sign_goes_on_unless_it_is_forced() {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&asker.address()));
    cluster.start_all();
    asker.verify_with(cluster.public_key());
    cluster.kill(3);
    let sees_it = || cluster.status(1)["members"][2]["connected"] == false;
    wait::until(TIMEOUT, || "member 1 to miss member 3".into(), sees_it);
    let says = ["needs 2 cosigners", "only cosigner 2 can sign", "--force"];
    assert_refused(&drain(&cluster, 1, &[]), &says);
    assert!(matches!(asker.ask(&precommit(1), TIMEOUT), Ending::Signed(_)));

    let forced = drain(&cluster, 1, &["--force"]);
    assert!(forced.status.success(), "{}", String::from_utf8_lossy(&forced.stderr));
    assert_eq!(cluster.wait_ended(1).code(), Some(0));
    assert_refused(&drain(&cluster, 1, &[]), &["no cosigner is listening"]);
}

#[test]
fn a_node_alone_is_stopped_only_by_force() {
    let mut cluster = Cluster::new(Shape::file(1));
    cluster.start(1);
    cluster.wait_ready(1);
    assert_refused(&drain(&cluster, 1, &[]), &["standalone signer", "--force"]);
    cluster.assert_running();
    assert!(drain(&cluster, 1, &["--force"]).status.success());
    assert_eq!(cluster.wait_ended(1).code(), Some(0));
}
