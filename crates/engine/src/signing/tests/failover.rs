//! Failover: cosigners that crash, hang or are slow, and changes of leader.
//!
//! Cosigner 1 starts as the leader. It asks t cosigners for shares, and avoids peers that were
//! recently late or have misbehaved. The verdict `NotNow` asks the node to retry, and `GivenUp`
//! gives it an error.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cosigner_core::types::Incarnation;

use super::cluster::{Cluster, chain, id, incarnation, link, precommit, prevote};
use crate::protocol::{AnswerBody, Failure, Message, Part, Standing};
use crate::signing::coordinator::member_table::MemberTable;
use crate::signing::{Input, SignVerdict};

#[test]
fn vote_is_signed_with_one_follower_down() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(2));
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)));
}

#[test]
fn survives_n_minus_t_dead_members() {
    for (t, n) in [(2_u16, 3_u16), (3, 5), (4, 7), (8, 15)] {
        let mut cluster = Cluster::new(t, n);
        for dead in 0..n - t {
            cluster.kill(id(u64::from(n - dead)));
        }
        let reply = cluster.answer(id(2), prevote(5, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{t} of {n}");
    }
}

#[test]
fn hung_peer_is_replaced_within_the_same_vote_request() {
    let mut cluster = Cluster::new(2, 3);
    for height in 1..4 {
        cluster.answer(id(1), prevote(height, 1, 6), None);
    }

    for hung in [2, 3] {
        cluster.unresponsive = [id(hung)].into();
        let ticket = cluster.ask(id(1), prevote(10 + i64::try_from(hung).unwrap(), 1, 6), None);
        cluster.advance(Duration::from_millis(120));
        let reply = cluster.reply(id(1), ticket).unwrap();
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)));
        assert!(!reply.trace.signers.contains(&id(hung)));
    }
}

#[test]
fn share_request_is_resent_when_a_link_is_replaced() {
    let mut cluster = Cluster::new(3, 4);
    cluster.kill(id(4));
    cluster.unresponsive = [id(3)].into();
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.reply(id(1), ticket).is_none());

    // The link was dead, and only one end had noticed.
    cluster.unresponsive.clear();
    cluster.held.clear();
    for (at, peer) in [(id(3), id(1)), (id(1), id(3))] {
        let up = Input::Up { peer, link: link(at, peer), incarnation: incarnation(peer) };
        cluster.input(at, up);
    }

    cluster.run();
    let reply = cluster.reply(id(1), ticket).expect("expected an immediate reply");
    assert_eq!(reply.trace.signers, [id(1), id(2), id(3)]);
}

#[test]
fn set_waiting_for_its_last_share_is_not_abandoned() {
    let mut cluster = Cluster::new(3, 4);
    cluster.unresponsive = [id(3)].into();
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    // New commitments arrive, which would open another set if the first had been abandoned.
    cluster.fill_pools();

    cluster.unresponsive.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.run();
    let trace = cluster.reply(id(1), ticket).expect("no reply").trace;
    assert_eq!((trace.sets, trace.signers), (1, [1, 2, 3].map(id).to_vec()));
}

/// A briefly busy cosigner is retried. One that stays busy is waited for only if it cannot be
/// replaced.
#[test]
fn busy_peer_is_retried_then_replaced_if_possible() {
    for (n, busy_ms, sets, signers) in [(3, 0, 2, [1, 2]), (3, 12, 3, [1, 3]), (2, 300, 6, [1, 2])]
    {
        let mut cluster = Cluster::new(2, n);
        cluster.tamper = Some(|message, from, _| {
            if from == id(2)
                && let Message::Answer(answer) = message
            {
                answer.body = AnswerBody::Failed(Failure::Busy);
            }
        });

        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.advance(Duration::from_millis(busy_ms));
        cluster.tamper = None;
        cluster.advance(Duration::from_millis(20));
        let trace = cluster.reply(id(1), ticket).expect("no reply").trace;
        assert_eq!((trace.sets, trace.signers), (sets, signers.map(id).to_vec()));
    }
}

#[test]
fn two_sets_are_opened_when_all_peers_are_suspect() {
    let mut cluster = Cluster::new(2, 3);
    cluster.unresponsive = [2, 3].map(id).into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(1100));

    cluster.held.clear();
    cluster.unresponsive = [id(2)].into();
    let reply = cluster.answer(id(1), prevote(6, 1, 6), None);
    assert_eq!((reply.trace.sets, reply.trace.signers), (2, vec![id(1), id(3)]));
}

/// If a cosigner reports that a peer is superseded, the next set keeps the reporter and drops the
/// peer.
#[test]
fn next_set_excludes_a_peer_reported_as_superseded() {
    let mut cluster = Cluster::new(3, 4);
    cluster.ask_recovery(id(2), Incarnation { number: 7, id: [0; 16] }, id(3));
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.trace.signers, [1, 3, 4].map(id));
}

/// An approval session does not wait for a superseded cosigner. That cosigner is silent here, so a
/// session that names its previous incarnation cannot reach a quorum.
#[test]
fn approval_session_does_not_wait_for_a_superseded_peer() {
    let newer = Incarnation { number: 7, id: [0; 16] };
    for informed in [vec![id(2)], vec![id(1), id(2)]] {
        let mut cluster = Cluster::whole(3);
        for member in informed {
            cluster.ask_recovery(id(3), newer, member);
            // A claim that the previous incarnation is still current changes nothing.
            let incarnation = incarnation(id(3));
            let state_current = true;
            let raft_generation = 1;
            let standing = Message::Standing(Standing {
                incarnation,
                state_current,
                raft_generation,
                recorded: Vec::new(),
            });
            cluster.deliver(id(3), id(1), standing);
        }

        cluster.unresponsive = [id(3)].into();
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
        assert_eq!(reply.coordinator, id(1));
    }
}

/// A recovered peer that announces another incarnation on the same link is excluded until it
/// reconnects.
#[test]
fn proven_peer_changing_incarnation_is_excluded_until_it_reconnects() {
    let me = id(1);
    let other = id(2);
    let newer = Incarnation { number: 7, id: [0; 16] };
    let mut member_table = MemberTable::new(me, incarnation(me), &[me, other].into());
    member_table.up(other, incarnation(other));
    member_table.record_standing(other, incarnation(other), true);
    assert!(member_table.reachable().contains_key(&other));

    for _ in 0..2 {
        member_table.record_standing(other, newer, true);
        assert!(
            member_table.is_superseded(other) && !member_table.reachable().contains_key(&other)
        );
    }

    member_table.up(other, newer);
    member_table.record_standing(other, newer, true);
    assert_eq!(member_table.reachable().get(&other), Some(&newer));
}

#[test]
fn coordinator_prefers_the_faster_peer() {
    let mut cluster = Cluster::new(2, 3);
    cluster.unresponsive = [id(2)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(12));

    cluster.unresponsive.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    // Cosigner 2 answers after 12 ms. The wait lets the suspicion for that expire.
    cluster.advance(Duration::from_secs(3));
    let reply = cluster.answer(id(1), prevote(6, 1, 6), None);
    assert_eq!(reply.trace.signers, [id(1), id(3)]);
}

#[test]
fn leader_with_a_hung_disk_signs_with_its_peers_shares() {
    let mut cluster = Cluster::new(2, 3);
    cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(120));
    let reply = cluster.reply(id(1), ticket).unwrap();
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)));
    assert_eq!(reply.trace.signers, [id(2), id(3)]);
}

#[test]
fn lowest_id_coordinates_without_a_leader() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(1));
    let reply = cluster.answer(id(3), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)));
    assert_eq!(reply.coordinator, id(2));
}

#[test]
fn request_is_rerouted_immediately_when_the_leader_dies() {
    let mut cluster = Cluster::new(2, 3);
    cluster.answer(id(3), prevote(4, 1, 6), None);
    cluster.unresponsive = [id(1)].into();
    let ticket = cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.run();
    cluster.kill(id(1));
    cluster.run();
    let reply = cluster.reply(id(3), ticket).unwrap();
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)));
}

#[test]
fn request_is_rerouted_in_time_when_the_leader_hangs() {
    let mut cluster = Cluster::new(2, 3);
    cluster.unresponsive = [id(1)].into();
    let ticket = cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(400));
    let reply = cluster.reply(id(3), ticket).unwrap();
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

/// A new leader completes the previous leader's unfinished vote with the original timestamp.
#[test]
fn new_leader_completes_an_unfinished_vote_with_its_timestamp() {
    let mut cluster = Cluster::new(2, 3);
    // A follower records the share request, and the leader crashes before it gets the answer.
    cluster.unresponsive = [id(1)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    cluster.kill(id(1));
    cluster.unresponsive.clear();

    cluster.set_leader(Some(id(3)));
    let at = if cluster.cosigners[&id(2)].file.record().mark().is_some() { 3 } else { 2 };
    cluster.set_leader(Some(id(at)));

    let reply = cluster.answer(id(at), prevote(5, 1, 60), None);
    match reply.verdict {
        SignVerdict::Signed(signed) => assert_eq!(signed.timestamp.seconds(), 6),
        other => panic!("{other:?}"),
    }
}

/// A re-elected leader first collects the peers' watermarks, and so reuses their timestamp.
#[test]
fn reelected_leader_collects_watermarks_before_signing() {
    let mut cluster = Cluster::new(2, 3);
    cluster.set_leader(Some(id(2)));
    cluster.kill(id(1));
    cluster.set_leader(Some(id(3)));
    cluster.record_locally(id(3), prevote(5, 1, 6));

    // The request arrives before any watermark report from cosigner 3.
    for at in [2, 3] {
        cluster.input(id(at), Input::Leader(Some(id(2))));
    }
    let verdict = cluster.answer(id(2), prevote(5, 1, 60), None).verdict;
    let SignVerdict::Signed(signed) = verdict else { panic!("{verdict:?}") };
    assert_eq!(signed.timestamp.seconds(), 6);
}

#[test]
fn new_leader_repeats_a_signature_that_it_relayed_as_follower() {
    let mut cluster = Cluster::new(2, 3);
    let first = cluster.answer(id(2), precommit(5, 1, 6), None).verdict;
    let SignVerdict::Signed(first) = first else { panic!("{first:?}") };

    cluster.kill(id(1));
    cluster.set_leader(Some(id(2)));
    let again = cluster.answer(id(3), precommit(5, 1, 66), None).verdict;
    assert_eq!(again, SignVerdict::Repeated(first));
}

/// Without a quorum, requests first get `NotNow` and later `GivenUp`. Signing resumes with the
/// quorum.
#[test]
fn requests_without_a_quorum_get_not_now_then_given_up() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(2));
    cluster.kill(id(3));

    let mut verdicts = Vec::new();
    for _ in 0..5 {
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.advance(Duration::from_millis(1100));
        verdicts.push(cluster.reply(id(1), ticket).unwrap().verdict);
    }

    assert!(matches!(verdicts[0], SignVerdict::NotNow(_)), "{verdicts:?}");
    assert!(matches!(verdicts[1], SignVerdict::NotNow(_)));
    assert!(matches!(verdicts[4], SignVerdict::GivenUp(_)));

    let peers = [id(2), id(3)];
    for cosigner in peers {
        cluster.cosigners.get_mut(&cosigner).unwrap().alive = true;
    }
    cluster.connect_all();
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)));
}

#[test]
fn quorum_failure_names_the_silent_or_offline_cosigners() {
    let mut cluster = Cluster::new(2, 3);
    cluster.unresponsive = [2, 3].map(id).into();
    for (height, expected) in
        [(5, "no answer from cosigners 2 and 3"), (6, "cosigners 2 and 3 are down")]
    {
        let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.advance(Duration::from_millis(1100));
        let verdict = cluster.reply(id(1), ticket).expect("no reply").verdict;
        assert!(
            matches!(&verdict, SignVerdict::NotNow(reason) if reason.contains(expected)),
            "{verdict:?}"
        );
        cluster.kill(id(2));
        cluster.kill(id(3));
    }
}

#[test]
fn nearly_empty_nonce_pool_is_refilled_while_signing() {
    let mut cluster = Cluster::unconnected(2, 3, None);
    cluster.tamper = Some(|message, _, _| {
        if let Message::Commitments(list) = message {
            list.truncate(1);
        }
    });
    cluster.connect_all();
    cluster.set_leader(Some(id(1)));

    for height in 1..100 {
        let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.advance(Duration::from_millis(50));
        let reply = cluster.reply(id(1), ticket).unwrap();
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "height {height}");
    }
}

#[test]
fn used_nonces_are_replenished_without_a_request() {
    let mut cluster = Cluster::new(2, 2);
    cluster.hold_back(|_, _, message| matches!(message, Message::NeedCommitments(_)));
    for height in 1..80 {
        let reply = cluster.answer(id(1), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "height {height}");
    }

    assert_eq!(cluster.take_held(), []);
    let ready = cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].nonces_ready;
    assert!(ready >= 16, "{ready}: a quarter of a full pool, though there was no idle time");
}

#[test]
fn failing_random_number_generator_does_not_keep_the_engine_busy() {
    let mut cluster = Cluster::new(2, 2);
    cluster.at(id(2)).is_rng_broken.store(true, Ordering::Relaxed);
    // Use enough nonces for the pool to need a batch.
    for height in 1..=20 {
        let reply = cluster.answer(id(1), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "height {height}");
    }
    assert!((0..1000).any(|_| !cluster.idle(id(2))), "the idle work never ends");

    cluster.at(id(2)).is_rng_broken.store(false, Ordering::Relaxed);
    assert!(cluster.idle(id(2)), "nonces are generated again");
}

#[test]
fn peer_withholding_its_extension_share_is_replaced() {
    let mut cluster = Cluster::new(3, 4);
    cluster.tamper = Some(|message, from, _| {
        if let Message::Answer(answer) = message
            && from == id(2)
            && let AnswerBody::Shares(shares) = &mut answer.body
        {
            shares.retain(|share| share.part == Part::Vote);
        }
    });

    for height in 1..4 {
        let ticket = cluster.ask(id(1), precommit(height, 1, 6), Some(b"extension"));
        cluster.advance(Duration::from_millis(300));
        let reply = cluster.reply(id(1), ticket).expect("answered in time");
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
    }
}

/// If every peer is late, the leader forms a new set from the peers that finally answer.
#[test]
fn late_peers_that_finally_answer_form_a_new_set() {
    let mut cluster = Cluster::new(3, 5);
    // Every peer is late, until the leader has asked them all and has no further set to try.
    cluster.unresponsive = [2, 3, 4, 5].map(id).into();
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(300));

    // One cosigner from each of the two sets turns out to be alive.
    cluster.unresponsive = [3, 5].map(id).into();
    let held = std::mem::take(&mut cluster.held);
    cluster.wire.extend(held);
    cluster.advance(Duration::from_millis(400));
    let reply = cluster.reply(id(1), ticket).expect("three of five are a quorum");
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn undecodable_commitments_do_not_block_a_request() {
    let mut cluster = Cluster::unconnected(2, 3, None);
    cluster.tamper = Some(|message, from, _| {
        if from == id(1)
            && let Message::Commitments(list) = message
        {
            list.iter_mut().for_each(|commitment| commitment.0 = [0xff; 64]);
        }
    });
    cluster.connect_all();
    cluster.set_leader(Some(id(2)));

    for height in 1..20 {
        // No idle time passes, so the invalid commitments are first decoded when a set is opened.
        let list = vec![cosigner_core::frost::RawCommitment([0xff; 64]); 4];
        cluster.wire.push_back((id(1), id(2), Message::Commitments(list)));
        cluster.run();
        let reply = cluster.answer(id(2), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "height {height}");
    }
}

/// A chain in the `GivenUp` state recovers even if every signature arrives after its request was
/// answered.
#[test]
fn given_up_chain_recovers_even_if_every_signature_is_late() {
    let mut cluster = Cluster::new(2, 3);
    cluster.unresponsive = [1, 2].map(id).into();
    for _ in 0..5 {
        cluster.ask(id(3), prevote(5, 1, 6), None);
        cluster.advance(Duration::from_millis(1100));
    }
    cluster.held.clear();
    cluster.cosigners.get_mut(&id(3)).unwrap().replies.clear();

    // The peers answer again, but only after 150 ms.
    let given_up = cluster.ask(id(3), prevote(6, 1, 6), None);
    cluster.advance(Duration::from_millis(150));
    let reply = cluster.reply(id(3), given_up).expect("answered at once");
    assert!(matches!(reply.verdict, SignVerdict::GivenUp(_)));

    cluster.unresponsive.clear();
    let held = std::mem::take(&mut cluster.held);
    cluster.wire.extend(held);
    cluster.advance(Duration::from_secs(1));
    assert!(cluster.reply(id(3), given_up).is_none(), "one answer for one request");

    cluster.unresponsive = [1, 2].map(id).into();
    let next = cluster.ask(id(3), prevote(7, 1, 6), None);
    cluster.advance(Duration::from_millis(150));
    assert!(cluster.reply(id(3), next).is_none(), "the request must stay pending");

    cluster.unresponsive.clear();
    let held = std::mem::take(&mut cluster.held);
    cluster.wire.extend(held);
    cluster.run();
    let reply = cluster.reply(id(3), next).expect("signed");
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn given_up_chain_accepts_a_prompt_signature() {
    let mut cluster = Cluster::new(2, 3);
    cluster.unresponsive = [1, 2].map(id).into();
    for _ in 0..5 {
        cluster.ask(id(3), prevote(5, 1, 6), None);
        cluster.advance(Duration::from_millis(1100));
    }

    let ticket = cluster.ask(id(3), prevote(6, 1, 6), None);
    cluster.advance(Duration::from_millis(50));
    cluster.input(id(3), Input::Timer);

    cluster.unresponsive.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.run();
    let reply = cluster.reply(id(3), ticket).expect("no reply");
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn unanswered_request_times_out_with_not_now() {
    let mut cluster = Cluster::new(3, 5);
    cluster.unresponsive = [1, 2, 3, 4].map(id).into();
    let ticket = cluster.ask(id(5), prevote(5, 1, 6), None);
    cluster.advance(Duration::from_millis(1001));
    let verdict = cluster.reply(id(5), ticket).expect("no reply").verdict;
    let SignVerdict::NotNow(reason) = verdict else { panic!("{verdict:?}") };
    assert!(reason.contains("did not answer in time"), "{reason}");
}

#[test]
fn concurrent_forwarded_requests_are_each_answered() {
    let mut cluster = Cluster::new(2, 3);
    let tickets = [5, 6].map(|height| cluster.ask(id(2), prevote(height, 1, 6), None));
    cluster.run();
    for ticket in tickets {
        let reply = cluster.reply(id(2), ticket).expect("no reply");
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
    }
}

#[test]
fn a_request_that_waits_for_watermarks_survives_a_change_of_leader() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(1));
    // Cosigner 2, the deputy, has requested its peers' watermarks, and the answer is still in
    // flight.
    cluster.unresponsive = [id(2)].into();
    let ticket = cluster.ask(id(2), prevote(5, 1, 6), None);
    cluster.run();

    cluster.set_leader(Some(id(3)));
    cluster.unresponsive.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.advance(Duration::from_millis(300));
    let reply = cluster.reply(id(2), ticket).expect("answered within 300 ms");
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn open_request_is_retried_until_abandoned_and_answered_once() {
    for is_abandoned in [false, true] {
        let mut cluster = Cluster::unconnected(2, 3, None);
        cluster.cosigners.get_mut(&id(1)).unwrap().engine.keep_open(crate::signing::KEEP_OPEN);
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.advance(Duration::from_millis(1020));
        assert!(
            cluster.cosigners[&id(1)].replies.is_empty(),
            "a failed attempt must not be reported to the node"
        );

        // Only a cosigner that has already let go once keeps a request open for the full time.
        cluster.advance(Duration::from_secs(2));
        assert!(cluster.reply(id(1), ticket).is_some());
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.advance(Duration::from_millis(1500));

        if is_abandoned {
            cluster.input(id(1), Input::Abandoned(ticket));
        }
        cluster.advance(Duration::from_millis(1500));
        cluster.connect(id(1), id(2));
        cluster.advance(Duration::from_secs(5));

        let verdicts: Vec<&str> =
            cluster.cosigners[&id(1)].replies.iter().map(|reply| reply.verdict.name()).collect();
        assert_eq!(verdicts, [if is_abandoned { "failed" } else { "signed" }]);
    }
}
