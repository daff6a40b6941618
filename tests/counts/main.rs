//! What stands in the way of a vote, counted: messages, synchronous writes, system calls, wake-ups, allocations. No
//! times: a busy machine changes none of these, and a change that adds one is seen here.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]
#![allow(unreachable_pub, reason = "nothing outside uses this crate")]

mod calls;
mod engines;
#[path = "../support/mod.rs"]
mod support;
mod traced;
mod waits;

use crate::calls::Counts;
use crate::engines::{Engines, LEADER, Vote};
use crate::traced::{At, Seen};

/// It reads the request and the answer, and writes the order and the reply.
///
/// Three times it looks for more to do without sleeping: after each of those reads, and for the order to go out
/// before its own write begins. It waits for the answer, for its own disk, and once for nothing: setting an early
/// timer wakes the thread that sets it. The other wake-ups are the disk's thread, and back.
const OF_THE_LEADER: Counts = Counts { syncs: 1, reads: 2, writes: 2, waits: 6, wakes: 3 };

/// It reads the order and writes the answer; then it sleeps, while the leader still works.
const OF_THE_OTHER_SIGNER: Counts = Counts { syncs: 1, reads: 1, writes: 1, waits: 4, wakes: 3 };

/// The request comes from another member, and the reply goes there; then it sleeps, while that one still works.
const OF_THE_LEADER_FOR_ANOTHER: Counts =
    Counts { syncs: 1, reads: 2, writes: 2, waits: 7, wakes: 3 };

/// The one that forwards reads the request and the reply, and writes both. The order goes to it, too, or to the third
/// member: then that one sleeps and is woken as well.
const OF_BOTH_FOLLOWERS: Counts = Counts { syncs: 1, reads: 3, writes: 3, waits: 10, wakes: 5 };

/// The most of it that is the forwarding member's.
const OF_THE_FORWARDER: Counts = Counts { syncs: 1, reads: 3, writes: 3, waits: 7, wakes: 3 };

/// The disk's thread, and back, and itself for the timer: an Ed25519 key in a file needs no thread of its own.
const OF_A_NODE_ALONE: Counts = Counts { syncs: 1, reads: 1, writes: 1, waits: 3, wakes: 3 };

/// Upper bound on allocations in the leader's engine, from the request to the reply.
const MAX_LEADER_ALLOCATIONS: u64 = 92;

/// The same in the engine of the other signer, from the order to the answer.
const MAX_SIGNER_ALLOCATIONS: u64 = 37;

/// Votes whose allocations are counted.
const VOTES: i64 = 20;

/// How often a thread sleeps and is woken also depends on what is faster, a disk or another member: there can be
/// less of it on another machine, and never more. All else is exact.
fn assert_costs(seen: &Seen, whom: &str, members: &[usize], cost: Counts) {
    let found = seen.usual(members);
    let exact = |counts: Counts| (counts.syncs, counts.reads, counts.writes);
    assert!(
        exact(found) == exact(cost) && found.waits <= cost.waits && found.wakes <= cost.wakes,
        "a vote costs {whom} {found:?}, and not {cost:?}. One of them:\n{}",
        seen.table()
    );
}

#[test]
#[ignore = "needs strace and the release binary; step: traced-counts"]
fn a_vote_at_the_leader_costs_one_round_trip_and_one_write_of_each_signer() {
    let Some(seen) = Seen::of(At::Leader) else { return };
    assert_costs(&seen, "the leader", &[seen.leader], OF_THE_LEADER);
    assert_costs(&seen, "the other signer", &seen.followers(), OF_THE_OTHER_SIGNER);
}

#[test]
#[ignore = "needs strace and the release binary; step: traced-counts"]
fn a_vote_at_a_follower_costs_one_round_trip_more_and_no_further_write() {
    let Some(seen) = Seen::of(At::Follower) else { return };
    assert_costs(&seen, "the leader", &[seen.leader], OF_THE_LEADER_FOR_ANOTHER);
    assert_costs(&seen, "both followers", &seen.followers(), OF_BOTH_FOLLOWERS);
    let (found, most) = (seen.usual(&[seen.holder]), OF_THE_FORWARDER);
    assert!(
        found.waits <= most.waits && found.wakes <= most.wakes,
        "a vote costs the member that forwards it {found:?}, and not {most:?}. One of them:\n{}",
        seen.table()
    );
}

#[test]
#[ignore = "needs strace and the release binary; step: traced-counts"]
fn a_vote_of_a_key_file_alone_costs_one_write_and_wakes_nobody_but_its_disk() {
    let Some(seen) = Seen::of(At::Alone) else { return };
    assert_costs(&seen, "the node", &[seen.holder], OF_A_NODE_ALONE);
}

#[test]
fn between_members_a_vote_is_one_order_and_one_answer() {
    let mut engines = Engines::connected();
    for height in 1..=VOTES {
        assert_eq!(engines.vote(LEADER, height).messages, ["ShareRequest", "Answer"]);
    }
    for height in VOTES + 1..=2 * VOTES {
        let messages = engines.vote(LEADER + 1, height).messages;
        assert_eq!(messages, ["Forward", "ShareRequest", "Answer", "Forwarded"]);
    }
}

#[test]
fn a_vote_allocates_memory_as_often_as_before() {
    let mut engines = Engines::connected();
    let votes: Vec<Vote> = (1..=VOTES).map(|height| engines.vote(LEADER, height)).collect();
    // Some lists and tables are kept, and grow during one vote or another.
    let least = |of: fn(&Vote) -> u64| votes.iter().map(of).min().unwrap();
    let leader = least(|vote| vote.leader);
    let other = least(|vote| vote.others);
    assert!(leader <= MAX_LEADER_ALLOCATIONS, "the leader allocates {leader} times for a vote");
    assert!(other <= MAX_SIGNER_ALLOCATIONS, "the other signer allocates {other} times for a vote");
}
