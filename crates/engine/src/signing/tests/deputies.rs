//! Deputies, which coordinate in place of the leader: a request bypasses a late leader, and goes to
//! the previous leader during an election.
//!
//! Cosigner 1 starts as the leader. Votes are written as `prevote(height, block, seconds)`.

use std::time::Duration;

use cosigner_core::types::{Hrs, MemberId};

use super::cheats::assert_is_signed;
use super::cluster::{Cluster, id, precommit, prevote};
use crate::protocol::Message;
use crate::signing::{Input, SignVerdict};

/// Holds back the requests forwarded to cosigner 1. All other messages reach it.
fn ignore_requests(cluster: &mut Cluster) {
    cluster.hold_back(|_, to, message| to == id(1) && matches!(message, Message::Forward(_)));
}

/// Requests a vote at cosigner 3. Returns the milliseconds until it is signed, and its coordinator.
fn signed_after(cluster: &mut Cluster, height: i64) -> (u64, MemberId) {
    let ticket = cluster.ask(id(3), prevote(height, 1, 6), None);
    cluster.run();
    for passed_ms in 0..1000 {
        if let Some(reply) = cluster.reply(id(3), ticket) {
            assert_is_signed(&reply.verdict);
            return (passed_ms, reply.coordinator);
        }
        cluster.advance(Duration::from_millis(1));
    }
    panic!("no reply")
}

/// Requests a different vote at each cosigner without advancing the clock, and returns the
/// coordinators.
fn coordinators(cluster: &mut Cluster, height: i64) -> [MemberId; 3] {
    [1, 2, 3].map(|at| {
        let reply =
            cluster.answer(id(at), prevote(height + i64::try_from(at).unwrap(), 1, 6), None);
        assert_is_signed(&reply.verdict);
        reply.coordinator
    })
}

/// The step of the last signature that the cosigner has submitted to Raft.
fn last_replicated(cluster: &Cluster, at: u64) -> Option<Hrs> {
    cluster.cosigners[&id(at)].replicated.last().map(|settled| settled.hrs().unwrap())
}

#[test]
fn leader_timeout_is_twice_its_usual_latency_within_bounds() {
    // The leader first answers `answered` requests, each after `after_ms`.
    for (answered, after_ms, waited_ms) in [(0, 0, 250), (1, 0, 50), (70, 80, 200)] {
        let mut cluster = Cluster::new(2, 3);
        for height in 1..=answered {
            ignore_requests(&mut cluster);
            let ticket = cluster.ask(id(3), prevote(height, 1, 6), None);
            cluster.advance(Duration::from_millis(after_ms));
            cluster.deliver_held();
            assert_eq!(cluster.reply(id(3), ticket).expect("no reply").coordinator, id(1));
        }

        ignore_requests(&mut cluster);
        assert_eq!(signed_after(&mut cluster, 100), (waited_ms, id(2)));
    }
}

/// A late leader is bypassed until it answers a request or a ping, or reconnects.
#[test]
fn late_leader_is_bypassed_until_it_responds_or_reconnects() {
    type Trigger = fn(&mut Cluster);
    let cases: [(&str, Trigger); 3] = [
        ("late answer", Cluster::deliver_held),
        ("answered ping", |cluster| {
            cluster.take_held();
            cluster.advance(Duration::from_secs(1));
        }),
        ("reconnect", |cluster| {
            cluster.take_held();
            cluster.connect(id(1), id(3));
            cluster.run();
        }),
    ];

    for (case, trigger) in cases {
        let mut cluster = Cluster::new(2, 3);
        ignore_requests(&mut cluster);
        assert_eq!(signed_after(&mut cluster, 1), (250, id(2)));
        assert_eq!(signed_after(&mut cluster, 2), (0, id(2)));

        trigger(&mut cluster);
        assert_eq!(signed_after(&mut cluster, 3), (0, id(1)), "{case}");
    }
}

#[test]
fn silent_leader_costs_only_one_timeout() {
    let mut cluster = Cluster::new(2, 3);
    cluster.hold_back(|from, to, message| match message {
        Message::Forward(_) => to == id(1),
        Message::Pong(_) => from == id(1),
        _ => false,
    });
    assert_eq!(signed_after(&mut cluster, 1), (250, id(2)));
    cluster.advance(Duration::from_secs(10));
    assert_eq!(signed_after(&mut cluster, 2), (0, id(2)));
}

/// A signature that arrives late clears the failures counted against the leader.
#[test]
fn late_signature_clears_the_leaders_failures() {
    for (is_answered, next) in [(true, 1), (false, 2)] {
        let mut cluster = Cluster::new(2, 3);
        for height in 1..=3 {
            ignore_requests(&mut cluster);
            assert_eq!(signed_after(&mut cluster, height), (250, id(2)));
            if is_answered {
                cluster.deliver_held();
            } else {
                cluster.take_held();
            }
            // The leader answers a ping in either case, so it is asked again.
            cluster.advance(Duration::from_secs(1));
        }

        assert_eq!(signed_after(&mut cluster, 4), (0, id(next)));
    }
}

/// During an election, the previous leader keeps coordinating without requesting the peers'
/// watermarks.
#[test]
fn previous_leader_continues_during_an_election_without_watermark_requests() {
    let mut cluster = Cluster::new(2, 3);
    cluster.set_leader(Some(id(3)));
    cluster.hold_back(|_, _, message| matches!(message, Message::AskWatermark { .. }));
    // The leader learns of the election before the cosigners that forward requests to it.
    cluster.input(id(3), Input::Leader(None));

    assert_eq!(coordinators(&mut cluster, 1), [id(3); 3]);
    cluster.set_leader(None);
    assert_eq!(coordinators(&mut cluster, 10), [id(3); 3]);
    assert_eq!(cluster.take_held(), []);
}

#[test]
fn lowest_id_coordinates_when_the_previous_leader_is_down() {
    let mut cluster = Cluster::new(2, 3);
    cluster.set_leader(Some(id(3)));
    cluster.set_leader(None);
    cluster.kill(id(3));
    let reply = cluster.answer(id(2), prevote(1, 1, 6), None);
    assert_is_signed(&reply.verdict);
    assert_eq!(reply.coordinator, id(1));
}

#[test]
fn previous_leader_stops_coordinating_once_another_is_elected() {
    let mut cluster = Cluster::new(2, 3);
    cluster.set_leader(Some(id(3)));
    // Cosigner 2 has not learned of the new leader.
    for at in [1, 3] {
        cluster.input(id(at), Input::Leader(Some(id(1))));
    }
    assert_eq!(coordinators(&mut cluster, 1), [id(1); 3]);
}

#[test]
fn vote_with_two_coordinators_gets_one_signature() {
    let mut cluster = Cluster::new(2, 3);
    // The deputy's report of its signature has not reached the leader when the leader signs.
    cluster.drop_filter = Some(|message| match message {
        Message::Watermark(report) => report.signature.is_some(),
        _ => false,
    });

    ignore_requests(&mut cluster);
    let ticket = cluster.ask(id(3), prevote(1, 1, 6), None);
    cluster.run();
    cluster.advance(Duration::from_millis(250));
    let first = cluster.reply(id(3), ticket).expect("no reply");
    assert_eq!(first.coordinator, id(2));
    let SignVerdict::Signed(first) = first.verdict else { panic!("{:?}", first.verdict) };

    cluster.deliver_held();
    // The leader answers requests again.
    cluster.connect(id(1), id(3));
    cluster.run();
    let again = cluster.answer(id(3), prevote(1, 1, 6), None);
    assert_eq!(again.verdict, SignVerdict::Repeated(first));
    assert_eq!(cluster.answer(id(3), prevote(2, 1, 6), None).coordinator, id(1));
}

#[test]
fn deputy_signature_reaches_every_other_cosigner() {
    for (other, offline) in [(2, 3), (3, 2)] {
        let mut cluster = Cluster::new(2, 3);
        cluster.set_leader(None);
        let first = cluster.answer(id(1), precommit(5, 1, 6), None).verdict;
        let SignVerdict::Signed(first) = first else { panic!("{first:?}") };

        cluster.kill(id(1));
        cluster.kill(id(offline));
        let again = cluster.answer(id(other), precommit(5, 1, 66), None).verdict;
        assert_eq!(again, SignVerdict::Repeated(first));
    }
}

#[test]
fn leader_replicates_a_signature_reported_by_a_deputy() {
    let mut cluster = Cluster::new(2, 3);
    ignore_requests(&mut cluster);
    assert_eq!(signed_after(&mut cluster, 1), (250, id(2)));
    assert_eq!(last_replicated(&cluster, 1), Some(prevote(1, 1, 6).hrs()));
}

#[test]
fn new_leader_replicates_an_earlier_deputy_signature() {
    for received_report in [false, true] {
        let mut cluster = Cluster::new(2, 3);
        cluster.set_leader(None);
        if !received_report {
            cluster.drop_filter = Some(|message| matches!(message, Message::Watermark(_)));
        }
        assert_is_signed(&cluster.answer(id(1), prevote(1, 1, 6), None).verdict);

        cluster.drop_filter = None;
        cluster.set_leader(Some(id(3)));
        let replicated = last_replicated(&cluster, 3);
        assert_eq!(replicated, Some(prevote(1, 1, 6).hrs()), "heard: {received_report}");
    }
}

/// A cosigner caches signatures from its peers' reports only while there is no leader.
#[test]
fn reported_signatures_are_cached_only_without_a_leader() {
    for (leader, is_cached) in [(Some(id(1)), false), (None, true)] {
        let mut cluster = Cluster::new(2, 3);
        cluster.set_leader(leader);
        let reply = cluster.answer(id(1), precommit(5, 1, 6), None);
        assert_eq!(reply.trace.signers, [id(1), id(2)]);
        // Every second, each cosigner reports what it has signed.
        cluster.advance(Duration::from_secs(1));

        cluster.kill(id(1));
        cluster.kill(id(2));
        assert_eq!(cluster.signs(id(3), precommit(5, 1, 6)), is_cached);
    }
}

#[test]
fn reply_reports_whether_the_coordinator_was_a_deputy() {
    let mut cluster = Cluster::new(2, 3);
    let mut height = 0;
    let mut coordinated = |cluster: &mut Cluster, at| {
        height += 1;
        let reply = cluster.answer(id(at), prevote(height, 1, 6), None);
        assert_is_signed(&reply.verdict);
        (reply.coordinator, reply.deputy)
    };

    for at in [1, 3] {
        assert_eq!(coordinated(&mut cluster, at), (id(1), false));
    }

    cluster.set_leader(None);
    for at in [1, 3] {
        assert_eq!(coordinated(&mut cluster, at), (id(1), true));
    }

    cluster.set_leader(Some(id(2)));
    for at in [1, 3] {
        assert_eq!(coordinated(&mut cluster, at), (id(2), false));
    }

    cluster.kill(id(2));
    for at in [1, 3] {
        assert_eq!(coordinated(&mut cluster, at), (id(1), true));
    }
}
