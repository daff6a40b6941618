//! Counts the work on a vote's critical path: messages, synchronous writes, system calls, wake-ups
//! and allocations.
//!
//! Unlike timings, these counts do not depend on the machine's speed, so any change that adds one is
//! detected. The traced ones need idle cores, because a late share makes the leader ask another
//! cosigner.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(unreachable_pub, reason = "nothing outside uses this crate")]

mod calls;
mod engines;
mod traced;
mod waits;

use crate::calls::Counts;
use crate::engines::{Engines, LEADER, VoteCost};
use crate::traced::{EntryPoint, TracedVotes};

/// The leader reads the node's request and the share, and writes the share request and the reply.
///
/// It polls three times without sleeping: after each read, and to let the share request go out
/// before its own disk write begins. It sleeps for the share, for its own disk, and once
/// spuriously, because setting an earlier timer wakes the thread that sets it. The other two
/// wake-ups are to the disk thread and back.
const LEADER_COST: Counts = Counts { syncs: 1, reads: 2, writes: 2, waits: 6, wakes: 3 };

/// The other signer reads the share request and writes the share. It then sleeps while the leader
/// is still working.
const OTHER_SIGNER_COST: Counts = Counts { syncs: 1, reads: 1, writes: 1, waits: 4, wakes: 3 };

/// The leader's cost for a forwarded request. After its reply, it sleeps while the forwarding
/// cosigner is still working.
const FORWARDED_LEADER_COST: Counts = Counts { syncs: 1, reads: 2, writes: 2, waits: 7, wakes: 3 };

/// The forwarding cosigner reads and writes both the request and the reply. The share request goes
/// either to the same cosigner or to the third one, which then also sleeps and is woken.
const BOTH_FOLLOWERS_COST: Counts = Counts { syncs: 1, reads: 3, writes: 3, waits: 10, wakes: 5 };

/// The most that the forwarding cosigner contributes to the cost of both followers.
const MAX_FORWARDER_COST: Counts = Counts { syncs: 1, reads: 3, writes: 3, waits: 7, wakes: 3 };

/// A standalone signer wakes its disk thread, is woken by it, and wakes itself for the timer. An
/// Ed25519 key in a file needs no thread of its own.
const STANDALONE_COST: Counts = Counts { syncs: 1, reads: 1, writes: 1, waits: 3, wakes: 3 };

/// Upper bound on allocations in the leader's engine, from the request to the reply.
const MAX_LEADER_ALLOCATIONS: u64 = 92;

/// Upper bound on allocations in the other signer's engine, from the share request to the share.
const MAX_SIGNER_ALLOCATIONS: u64 = 37;

/// The number of votes whose allocations are counted.
const VOTES: i64 = 20;

/// Asserts exact counts of syncs, reads and writes. Waits and wake-ups are only upper bounds,
/// because they depend on whether the disk or a peer is faster.
fn assert_costs(trace: &TracedVotes, role: &str, members: &[usize], cost: Counts) {
    let found = trace.typical(members);
    let exact = |counts: Counts| (counts.syncs, counts.reads, counts.writes);
    assert!(
        exact(found) == exact(cost) && found.waits <= cost.waits && found.wakes <= cost.wakes,
        "a vote costs {role} {found:?}, and not {cost:?}. One of them:\n{}",
        trace.table()
    );
}

#[test]
#[ignore = "needs strace and the release binary; step: traced-counts"]
fn vote_at_the_leader_costs_one_round_trip_and_one_write_per_signer() {
    let trace = TracedVotes::record(EntryPoint::Leader);
    assert_costs(&trace, "the leader", &[trace.leader], LEADER_COST);
    assert_costs(&trace, "the other signer", &trace.followers(), OTHER_SIGNER_COST);
}

#[test]
#[ignore = "needs strace and the release binary; step: traced-counts"]
fn vote_at_a_follower_costs_one_more_round_trip_and_no_extra_write() {
    let trace = TracedVotes::record(EntryPoint::Follower);
    assert_costs(&trace, "the leader", &[trace.leader], FORWARDED_LEADER_COST);
    assert_costs(&trace, "both followers", &trace.followers(), BOTH_FOLLOWERS_COST);

    let found = trace.typical(&[trace.holder]);
    let max = MAX_FORWARDER_COST;
    assert!(
        found.waits <= max.waits && found.wakes <= max.wakes,
        "a vote costs the member that forwards it {found:?}, and not {max:?}. One of them:\n{}",
        trace.table()
    );
}

/// A standalone signer with a key file needs one synchronous write per vote, and no thread other
/// than the disk's.
#[test]
#[ignore = "needs strace and the release binary; step: traced-counts"]
fn standalone_vote_costs_one_write_and_wakes_only_the_disk_thread() {
    let trace = TracedVotes::record(EntryPoint::Standalone);
    assert_costs(&trace, "the node", &[trace.holder], STANDALONE_COST);
}

/// A vote takes one share request and one answer, plus one round trip if it is forwarded.
#[test]
fn vote_takes_one_share_request_and_one_answer() {
    let mut engines = Engines::connected();
    for height in 1..=VOTES {
        assert_eq!(engines.vote(LEADER, height).messages, ["ShareRequest", "Answer"]);
    }

    for height in VOTES + 1..=2 * VOTES {
        let messages = engines.vote(LEADER + 1, height).messages;
        assert_eq!(messages, ["Forward", "ShareRequest", "Answer", "Forwarded"]);
    }
}

/// The number of allocations per vote has not regressed.
#[test]
fn allocations_per_vote_stay_within_the_limit() {
    let mut engines = Engines::connected();
    let votes: Vec<VoteCost> = (1..=VOTES).map(|height| engines.vote(LEADER, height)).collect();
    // Take the minimum, because some reused collections grow during an occasional vote.
    let minimum = |count: fn(&VoteCost) -> u64| votes.iter().map(count).min().unwrap();
    let leader = minimum(|vote| vote.leader_allocations);
    let other = minimum(|vote| vote.follower_allocations);
    assert!(leader <= MAX_LEADER_ALLOCATIONS, "the leader allocates {leader} times for a vote");
    assert!(other <= MAX_SIGNER_ALLOCATIONS, "the other signer allocates {other} times for a vote");
}
