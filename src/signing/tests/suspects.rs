//! Slow cosigners and disks: which peers the leader waits for, and when it steps down.
//!
//! The leader asks t cosigners for shares, and never relies only on a peer that was recently late.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::cheats::assert_is_signed;
use super::cluster::{Cluster, chain, id, incarnation, prevote};
use crate::protocol::Message;
use crate::signing::Input;
use crate::signing::coordinator::member_table::MemberTable;

/// Requests one vote per second at the leader, cosigner 1, while each write takes 200 ms on the
/// `slow` cosigners. Returns how often the leader has stepped down in total.
fn count_step_downs(cluster: &mut Cluster, slow: &[u64], heights: RangeInclusive<i64>) -> usize {
    for &member in slow {
        cluster.cosigners.get_mut(&id(member)).unwrap().slow_watermark_writes = true;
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

    cluster.cosigners[&id(1)].stepped_down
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
fn late_peer_is_avoided_until_it_responds() {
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
        // Lateness alone makes a peer suspect for only two seconds.
        cluster.advance(Duration::from_secs(3));
        assert_eq!(signers(&mut cluster, height), [id(1), id(3)]);
    }

    cluster.take_held();
    cluster.advance(Duration::from_secs(1));
    assert_eq!(signers(&mut cluster, 6), [id(1), id(2)], "a pong must end the suspicion");
}

/// Peers with uniformly high latency are not suspect once that latency is known.
#[test]
fn uniformly_slow_peers_are_not_suspect() {
    let mut cluster = Cluster::new(2, 3);
    for height in 1..20 {
        cluster.hold_back(|_, _, message| matches!(message, Message::Answer(_)));
        let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.advance(Duration::from_millis(60));
        cluster.deliver_held();
        let trace = cluster.reply(id(1), ticket).expect("no reply").trace;
        if height == 1 {
            // Their latency was not yet known, so both peers counted as late.
            cluster.advance(Duration::from_secs(3));
        } else {
            assert_eq!(trace.sets, 1, "height {height}");
        }
    }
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

/// A single disk stall does not make the leader step down.
#[test]
fn single_disk_stall_does_not_make_the_leader_step_down() {
    let mut cluster = Cluster::new(2, 3);
    assert_eq!(count_step_downs(&mut cluster, &[1], 1..=1), 0);
    cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = false;
    assert_eq!(count_step_downs(&mut cluster, &[], 2..=60), 0);
}

/// Two slow writes that overlap count as one stall.
#[test]
fn overlapping_slow_writes_count_as_one_stall() {
    let me = id(1);
    let other = id(2);
    let ms = Duration::from_millis;
    let mut member_table = MemberTable::new(me, incarnation(me), &[me, other].into());
    member_table.up(other, incarnation(other));
    member_table.record_standing(other, incarnation(other), true);

    let end = Instant::now() + ms(1000);
    for took in [1000, 500] {
        member_table.sample(me, ms(took), end);
    }
    assert!(!member_table.has_slow_disk(end));
    member_table.sample(me, ms(500), end + ms(600));
    assert!(member_table.has_slow_disk(end + ms(600)), "another stall");
}

#[test]
fn leader_with_a_hung_disk_steps_down() {
    for mut cluster in [Cluster::new(2, 3), Cluster::whole(3)] {
        count_step_downs(&mut cluster, &[], 1..=3);
        cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = true;
        let ticket = cluster.ask(id(1), prevote(4, 1, 6), None);
        cluster.advance(Duration::from_millis(2500));
        assert_is_signed(&cluster.reply(id(1), ticket).expect("no reply").verdict);
        assert_eq!(cluster.cosigners[&id(1)].stepped_down, 1);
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
fn leader_with_a_slow_disk_steps_down_once_a_minute() {
    let mut cluster = Cluster::new(2, 3);
    assert_eq!(count_step_downs(&mut cluster, &[1], 1..=60), 1);
    assert_eq!(count_step_downs(&mut cluster, &[1], 61..=80), 2);
}

/// A leader with a slow disk stays leader if every peer is equally slow or offline.
#[test]
fn slow_leader_stays_if_all_peers_are_slow_or_offline() {
    for (slow, offline) in [(&[1, 2, 3][..], None), (&[1, 2][..], Some(3))] {
        let mut cluster = Cluster::new(2, 3);
        if let Some(offline) = offline {
            cluster.kill(id(offline));
        }
        assert_eq!(count_step_downs(&mut cluster, slow, 1..=10), 0, "slow: {slow:?}");
    }
}
