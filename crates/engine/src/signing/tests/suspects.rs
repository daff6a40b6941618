//! Slow cosigners and disks: which peers the leader waits for, and when it hands over.
//!
//! The leader asks t cosigners for shares, and never relies only on a peer that is late.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::cheats::assert_is_signed;
use super::cluster::{Cluster, chain, id, prevote};
use crate::protocol::Message;
use crate::signing::{Bottleneck, Input, NodeEvent};

/// Connects a node to the leader, cosigner 1, and lets the cosigners measure their distances.
fn with_node(mut cluster: Cluster) -> Cluster {
    for event in [NodeEvent::Dialled { distance: Duration::ZERO }, NodeEvent::Accepted] {
        cluster.input(id(1), Input::Node { chain: chain(), address: "node".to_owned(), event });
    }
    cluster.advance(Duration::from_secs(6));
    cluster
}

/// Requests one vote per second at cosigner 1, while each write takes 200 ms on the `slow`
/// cosigners.
fn vote_with_slow_disks(cluster: &mut Cluster, slow: &[u64], heights: RangeInclusive<i64>) {
    for member in 1..=3 {
        cluster.at(id(member)).slow_watermark_writes = slow.contains(&member);
    }

    for height in heights {
        let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.advance(Duration::from_millis(200));
        for &member in slow {
            cluster.flush_watermark_writes(id(member));
        }
        cluster.advance(Duration::from_millis(800));
        assert_is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);
    }
}

/// After one late answer, a near peer is still asked, together with the distant one.
#[test]
fn near_peer_is_still_asked_after_one_late_answer() {
    let mut cluster = Cluster::new(2, 3);
    cluster.unresponsive = [id(3)].into();
    cluster.advance(Duration::from_millis(200));
    cluster.unresponsive.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.run();
    assert_eq!(cluster.answer(id(1), prevote(4, 1, 6), None).trace.signers, [id(1), id(2)]);

    cluster.unresponsive = [id(2)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(240));
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.unresponsive = [id(3)].into();
    cluster.run();

    let trace = cluster.answer(id(1), prevote(6, 1, 6), None).trace;
    assert_eq!((trace.sets, trace.signers), (2, vec![id(1), id(2)]));
}

#[test]
fn late_peer_is_avoided_until_it_is_needed() {
    let mut cluster = Cluster::new(2, 3);
    let signers = |cluster: &mut Cluster, height| {
        cluster.answer(id(1), prevote(height, 1, 6), None).trace.signers
    };
    assert_eq!(signers(&mut cluster, 1), [id(1), id(2)]);

    cluster.hold_back(|from, _, _| from == id(2));
    let ticket = cluster.ask(id(1), prevote(2, 1, 6), None);
    cluster.advance(Duration::from_millis(2));
    assert_is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);

    for height in 3..6 {
        cluster.advance(Duration::from_secs(3));
        assert_eq!(signers(&mut cluster, height), [id(1), id(3)]);
    }

    cluster.take_held();
    cluster.kill(id(3));
    assert_eq!(signers(&mut cluster, 6), [id(1), id(2)]);
}

/// The unused peer may have become fast, but finding out must not double the load.
#[test]
fn uniformly_slow_peers_cost_one_spare_set_per_second() {
    let mut cluster = Cluster::new(2, 3);
    let sets = (1..=50).map(|height| {
        cluster.hold_back(|_, _, message| matches!(message, Message::Answer(_)));
        let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.advance(Duration::from_millis(100));
        cluster.deliver_held();
        cluster.reply(id(1), ticket).expect("no reply").trace.sets
    });

    // Until their delay is known, both peers count as late.
    let sets: Vec<u32> = sets.collect();
    assert_eq!(sets[20..].iter().sum::<u32>(), 30 + 3, "{sets:?}");
}

/// If the distant peers all fall silent, each of them is tried within 600 ms, so a survivor is
/// found in time.
#[test]
fn every_distant_peer_is_tried_in_time_after_a_region_outage() {
    let mut cluster = Cluster::new(4, 7);
    let is_answer = |message: &Message| matches!(message, Message::Answer(_));
    for height in 1..20 {
        cluster.hold_back(move |from, _, message| from >= id(4) && is_answer(message));
        let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.advance(Duration::from_millis(150));
        cluster.deliver_held();
        assert_is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);
        cluster.advance(Duration::from_secs(1));
    }

    for survivor in 4..=7 {
        let mut waited = Duration::ZERO;
        let limit = Duration::from_millis(600);
        cluster.hold_back(|from, _, _| from >= id(4));
        cluster.ask(id(1), prevote(20 + i64::try_from(survivor).unwrap(), 1, 6), None);
        while !cluster
            .held
            .iter()
            .any(|(from, _, message)| *from == id(survivor) && is_answer(message))
        {
            assert!(waited < limit, "member {survivor} is not asked within {limit:?}");
            cluster.advance(Duration::from_millis(10));
            waited += Duration::from_millis(10);
        }
        cluster.advance(Duration::from_secs(1));
        cluster.deliver_held();
        cluster.advance(Duration::from_secs(5));
    }
}

#[test]
fn peers_in_an_aborted_set_are_not_treated_as_late() {
    let mut cluster = Cluster::new(3, 5);
    cluster.input(id(1), Input::WriteFailed { chain: chain() });
    let reply = cluster.answer(id(1), prevote(1, 1, 6), None);
    assert_is_signed(&reply.verdict);
    assert_eq!(reply.trace.signers, [2, 3, 4].map(id));
}

#[test]
fn leader_signs_without_its_slow_disk_and_with_it_once_it_is_fast() {
    let mut cluster = with_node(Cluster::new(2, 3));
    vote_with_slow_disks(&mut cluster, &[1], 1..=15);
    assert_eq!(cluster.answer(id(1), prevote(16, 1, 6), None).trace.signers, [id(2), id(3)]);
    assert!(cluster.at(id(1)).transfers.is_empty());

    vote_with_slow_disks(&mut cluster, &[], 17..=22);
    let trace = cluster.answer(id(1), prevote(23, 1, 6), None).trace;
    assert_eq!((trace.sets, trace.signers[0]), (1, id(1)));
}

#[test]
fn leader_of_a_whole_key_hands_over_only_if_its_disk_stays_slower_than_the_others() {
    let cases =
        [(&[1][..], 10, true), (&[1], 1, false), (&[1, 2], 10, false), (&[1, 2, 3], 10, false)];
    for (slow, votes, hands_over) in cases {
        let mut cluster = with_node(Cluster::whole(3));
        vote_with_slow_disks(&mut cluster, slow, 1..=votes);
        vote_with_slow_disks(&mut cluster, &[], 11..=20);
        assert_eq!(!cluster.at(id(1)).transfers.is_empty(), hands_over, "{slow:?}, {votes}");
    }
}

#[test]
fn leader_of_a_whole_key_hands_over_if_its_disk_hangs() {
    let mut cluster = with_node(Cluster::whole(3));
    cluster.at(id(1)).slow_watermark_writes = true;
    let ticket = cluster.ask(id(1), prevote(1, 1, 6), None);
    cluster.advance(Duration::from_secs(4));
    assert_is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);
    assert_eq!(cluster.at(id(1)).transfers, [id(2)]);
}

#[test]
fn deputy_does_not_wait_for_the_late_leader_again_as_a_signer() {
    let mut cluster = Cluster::new(2, 3);
    cluster.measure_distances();
    cluster.answer(id(2), prevote(1, 1, 6), None);

    cluster.unresponsive = [id(1)].into();
    let ticket = cluster.ask(id(2), prevote(2, 1, 6), None);
    cluster.advance(Duration::from_millis(50));
    assert_eq!(cluster.reply(id(2), ticket).expect("no reply").trace.signers, [id(2), id(3)]);
}

#[test]
fn leader_that_was_late_at_the_relay_is_bypassed_only_while_it_is_unreachable() {
    let mut cluster = Cluster::new(2, 3);
    cluster.measure_distances();
    cluster.input(id(2), Input::LateAtRelay(id(1)));
    cluster.run();
    assert_eq!(cluster.answer(id(2), prevote(1, 1, 6), None).coordinator, id(1));

    // `answer` lets no time pass, so a request that waited for the leader would get no reply.
    cluster.unresponsive = [id(1)].into();
    cluster.input(id(2), Input::LateAtRelay(id(1)));
    for height in 2..6 {
        assert_eq!(
            cluster.answer(id(2), prevote(height, 1, 6), None).trace.signers,
            [id(2), id(3)]
        );
        cluster.advance(Duration::from_secs(1));
    }
}

#[test]
fn slow_disk_that_votes_need_is_reported_after_30_seconds_and_until_it_is_fast() {
    let mut cluster = with_node(Cluster::new(2, 3));
    cluster.kill(id(3));
    let mut bottleneck_after = |slow, heights| {
        vote_with_slow_disks(&mut cluster, slow, heights);
        Some(cluster.at(id(1)).engine.snapshot().chains[&chain()].slow_route?.bottleneck)
    };

    assert_eq!(bottleneck_after(&[2], 1..=29), None);
    assert_eq!(bottleneck_after(&[2], 30..=32), Some(Bottleneck::Disk(id(2))));
    assert_eq!(bottleneck_after(&[], 33..=34), None);
}
