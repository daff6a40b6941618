//! Members that die, hang or are slow; leaders that change.

use std::time::Duration;

use super::cluster::{Cluster, chain, id, incarnation, link, precommit, prevote};
use crate::protocol::{AnswerBody, Failure, Message, Part, Standing};
use crate::signing::coordinator::member_table::MemberTable;
use crate::signing::{Input, Verdict};
use crate::types::Incarnation;

#[test]
fn a_dead_follower_costs_nothing_but_a_new_set() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(2));
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, Verdict::Signed(_)));
}

#[test]
fn survives_n_minus_t_dead_members() {
    for (t, n) in [(2_u16, 3_u16), (3, 5), (4, 7), (8, 15)] {
        let mut cluster = Cluster::new(t, n);
        for dead in 0..n - t {
            cluster.kill(id(u64::from(n - dead)));
        }
        let reply = cluster.answer(id(2), prevote(5, 1, 6), None);
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{t} of {n}");
    }
}

#[test]
fn a_member_that_hangs_is_replaced_within_the_same_request() {
    let mut cluster = Cluster::new(2, 3);
    for height in 1..4 {
        cluster.answer(id(1), prevote(height, 1, 6), None);
    }
    for hung in [2, 3] {
        cluster.deaf = [id(hung)].into();
        let ticket = cluster.ask(id(1), prevote(10 + i64::try_from(hung).unwrap(), 1, 6), None);
        cluster.pass(Duration::from_millis(120));
        let reply = cluster.reply(id(1), ticket).unwrap();
        assert!(matches!(reply.verdict, Verdict::Signed(_)));
        assert!(!reply.trace.signers.contains(&id(hung)));
    }
}

#[test]
fn what_was_sent_over_a_link_that_is_replaced_is_sent_again() {
    let mut cluster = Cluster::new(3, 4);
    cluster.kill(id(4));
    cluster.deaf = [id(3)].into();
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.reply(id(1), ticket).is_none());

    // That link was dead, and only one end had noticed it.
    cluster.deaf.clear();
    cluster.held.clear();
    for (at, peer) in [(id(3), id(1)), (id(1), id(3))] {
        let up = Input::Up { peer, link: link(at, peer), incarnation: incarnation(peer) };
        cluster.input(at, up);
    }
    cluster.run();
    let reply = cluster.reply(id(1), ticket).expect("an answer, without a second's wait");
    assert_eq!(reply.trace.signers, [id(1), id(2), id(3)]);
}

#[test]
fn a_set_that_waits_for_its_last_share_is_not_given_up() {
    let mut cluster = Cluster::new(3, 4);
    cluster.deaf = [id(3)].into();
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    // New commitments come in: another set would be opened now if there was none.
    cluster.fill_pools();
    cluster.deaf.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.run();
    let trace = cluster.reply(id(1), ticket).expect("no reply").trace;
    assert_eq!((trace.sets, trace.signers), (1, [1, 2, 3].map(id).to_vec()));
}

#[test]
fn who_is_busy_for_a_moment_is_waited_for_and_who_stays_busy_only_where_nobody_else_can() {
    for (n, busy_ms, sets, signers) in [(3, 0, 2, [1, 2]), (3, 12, 3, [1, 3]), (2, 300, 6, [1, 2])]
    {
        let mut cluster = Cluster::new(2, n);
        cluster.tamper = Some(|message, from, _| {
            if let (Message::Answer(answer), true) = (message, from == id(2)) {
                answer.body = AnswerBody::Failed(Failure::Busy);
            }
        });
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.pass(Duration::from_millis(busy_ms));
        cluster.tamper = None;
        cluster.pass(Duration::from_millis(20));
        let trace = cluster.reply(id(1), ticket).expect("no reply").trace;
        assert_eq!((trace.sets, trace.signers), (sets, signers.map(id).to_vec()));
    }
}

#[test]
fn where_everybody_is_suspect_two_sets_are_asked_at_once() {
    let mut cluster = Cluster::new(2, 3);
    cluster.deaf = [2, 3].map(id).into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(1100));
    cluster.held.clear();
    cluster.deaf = [id(2)].into();
    let reply = cluster.answer(id(1), prevote(6, 1, 6), None);
    assert_eq!((reply.trace.sets, reply.trace.signers), (2, vec![id(1), id(3)]));
}

#[test]
fn who_has_answered_late_is_suspect_for_it() {
    // Member 2 is asked at once, member 3 ten milliseconds later.
    for (late_ms, sets) in [(55, 1), (65, 2)] {
        let mut cluster = Cluster::new(2, 3);
        cluster.deaf = [2, 3].map(id).into();
        cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.pass(Duration::from_millis(late_ms));
        cluster.deaf.clear();
        cluster.wire.extend(std::mem::take(&mut cluster.held));
        cluster.run();
        let trace = cluster.answer(id(1), prevote(6, 1, 6), None).trace;
        assert_eq!(trace.sets, sets, "after {late_ms} ms");
    }
}

#[test]
fn who_says_that_another_signer_is_superseded_signs_without_that_one() {
    let mut cluster = Cluster::new(3, 4);
    cluster.ask_recovery(id(2), Incarnation { number: 7, id: [0; 16] }, id(3));
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.trace.signers, [1, 3, 4].map(id));
}

/// It is silent then, so that no quorum comes of the session that names its earlier incarnation.
#[test]
fn no_session_waits_for_a_member_whose_life_is_over() {
    let newer = Incarnation { number: 7, id: [0; 16] };
    for told in [vec![id(2)], vec![id(1), id(2)]] {
        let mut cluster = Cluster::whole(3);
        for member in told {
            cluster.ask_recovery(id(3), newer, member);
            // Nor does it help to say that the earlier one goes on.
            let (incarnation, state_current, raft_generation) = (incarnation(id(3)), true, 1);
            let standing = Message::Standing(Standing {
                incarnation,
                state_current,
                raft_generation,
                recorded: Vec::new(),
            });
            cluster.deliver(id(3), id(1), standing);
        }
        cluster.deaf = [id(3)].into();
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
        assert_eq!(reply.coordinator, id(1));
    }
}

#[test]
fn a_process_that_was_proven_and_says_that_it_is_another_is_not_asked_before_its_next_link() {
    let (me, other) = (id(1), id(2));
    let newer = Incarnation { number: 7, id: [0; 16] };
    let mut member_table = MemberTable::new(me, incarnation(me), &[me, other].into());
    member_table.up(other, incarnation(other));
    member_table.present(other, incarnation(other), true);
    assert!(member_table.reachable().contains_key(&other));
    for _ in 0..2 {
        member_table.present(other, newer, true);
        assert!(
            member_table.is_superseded(other) && !member_table.reachable().contains_key(&other)
        );
    }
    member_table.up(other, newer);
    member_table.present(other, newer, true);
    assert_eq!(member_table.reachable().get(&other), Some(&newer));
}

#[test]
fn of_two_members_the_faster_one_is_asked() {
    let mut cluster = Cluster::new(2, 3);
    cluster.deaf = [id(2)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(12));
    cluster.deaf.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    // Member 2 has answered after 12 ms, and is no longer suspect for it.
    cluster.pass(Duration::from_secs(3));
    let reply = cluster.answer(id(1), prevote(6, 1, 6), None);
    assert_eq!(reply.trace.signers, [id(1), id(3)]);
}

#[test]
fn a_leader_whose_disk_hangs_lets_the_others_sign() {
    let mut cluster = Cluster::new(2, 3);
    cluster.nodes.get_mut(&id(1)).unwrap().slow_disk = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(120));
    let reply = cluster.reply(id(1), ticket).unwrap();
    assert!(matches!(reply.verdict, Verdict::Signed(_)));
    assert_eq!(reply.trace.signers, [id(2), id(3)]);
}

#[test]
fn without_a_leader_the_lowest_member_coordinates() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(1));
    let reply = cluster.answer(id(3), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, Verdict::Signed(_)));
    assert_eq!(reply.coordinator, id(2));
}

#[test]
fn a_request_at_a_leader_that_dies_is_sent_elsewhere_at_once() {
    let mut cluster = Cluster::new(2, 3);
    cluster.answer(id(3), prevote(4, 1, 6), None);
    cluster.deaf = [id(1)].into();
    let ticket = cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.run();
    cluster.kill(id(1));
    cluster.run();
    let reply = cluster.reply(id(3), ticket).unwrap();
    assert!(matches!(reply.verdict, Verdict::Signed(_)));
}

#[test]
fn a_request_at_a_leader_that_hangs_is_sent_elsewhere_in_time() {
    let mut cluster = Cluster::new(2, 3);
    cluster.deaf = [id(1)].into();
    let ticket = cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(400));
    let reply = cluster.reply(id(3), ticket).unwrap();
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn a_new_leader_signs_what_the_old_one_has_begun_with_its_timestamp() {
    let mut cluster = Cluster::new(2, 3);
    // The share request reaches a follower, which records it; the leader dies before it hears of it.
    cluster.deaf = [id(1)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    cluster.kill(id(1));
    cluster.deaf.clear();
    cluster.lead(Some(id(3)));
    let at = if cluster.nodes[&id(2)].file.record().mark().is_some() { 3 } else { 2 };
    cluster.lead(Some(id(at)));
    let reply = cluster.answer(id(at), prevote(5, 1, 60), None);
    match reply.verdict {
        Verdict::Signed(signed) => assert_eq!(signed.timestamp.seconds(), 6),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_member_that_leads_again_waits_for_what_others_have_begun_since() {
    let mut cluster = Cluster::new(2, 3);
    cluster.lead(Some(id(2)));
    cluster.kill(id(1));
    cluster.lead(Some(id(3)));
    cluster.promise_alone(id(3), prevote(5, 1, 6));
    // The request is there before any answer of member 3.
    for at in [2, 3] {
        cluster.input(id(at), Input::Leader(Some(id(2))));
    }
    let verdict = cluster.answer(id(2), prevote(5, 1, 60), None).verdict;
    let Verdict::Signed(signed) = verdict else { panic!("{verdict:?}") };
    assert_eq!(signed.timestamp.seconds(), 6);
}

#[test]
fn a_successor_repeats_the_signature_that_a_follower_forwarded() {
    let mut cluster = Cluster::new(2, 3);
    let first = cluster.answer(id(2), precommit(5, 1, 6), None).verdict;
    let Verdict::Signed(first) = first else { panic!("{first:?}") };
    cluster.kill(id(1));
    cluster.lead(Some(id(2)));
    let again = cluster.answer(id(3), precommit(5, 1, 66), None).verdict;
    assert_eq!(again, Verdict::Repeated(first));
}

#[test]
fn a_request_without_a_quorum_is_asked_for_again_then_given_up_on() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(2));
    cluster.kill(id(3));
    let mut verdicts = Vec::new();
    for _ in 0..5 {
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.pass(Duration::from_millis(1100));
        verdicts.push(cluster.reply(id(1), ticket).unwrap().verdict);
    }
    assert!(matches!(verdicts[0], Verdict::NotNow(_)), "{verdicts:?}");
    assert!(matches!(verdicts[1], Verdict::NotNow(_)));
    assert!(matches!(verdicts[4], Verdict::GivenUp(_)));
    let nodes = [id(2), id(3)];
    for node in nodes {
        cluster.nodes.get_mut(&node).unwrap().alive = true;
    }
    cluster.connect_all();
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, Verdict::Signed(_)));
}

#[test]
fn a_request_without_a_quorum_says_who_has_not_answered_or_that_too_few_are_there() {
    let mut cluster = Cluster::new(2, 3);
    cluster.deaf = [2, 3].map(id).into();
    for (height, expected) in
        [(5, "no answer from cosigners 2 and 3"), (6, "cosigners 2 and 3 are down")]
    {
        let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.pass(Duration::from_millis(1100));
        let verdict = cluster.reply(id(1), ticket).expect("no reply").verdict;
        assert!(matches!(&verdict, Verdict::NotNow(why) if why.contains(expected)), "{verdict:?}");
        cluster.kill(id(2));
        cluster.kill(id(3));
    }
}

#[test]
fn lets_validators_go_once_per_loss_of_leader_and_quorum() {
    let mut cluster = Cluster::new(2, 3);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.nodes[&id(3)].disconnect_validators, 0);
    cluster.kill(id(1));
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.nodes[&id(3)].disconnect_validators, 0, "two of three are a quorum");
    cluster.kill(id(2));
    cluster.pass(Duration::from_millis(1400));
    assert_eq!(cluster.nodes[&id(3)].disconnect_validators, 0);
    cluster.pass(Duration::from_secs(20));
    assert_eq!(cluster.nodes[&id(3)].disconnect_validators, 1);
}

/// Large packets do not get through to member 3, and pings do.
#[test]
fn a_chain_that_fails_here_is_left_to_others_that_can_sign_it() {
    let mut cluster = Cluster::new(2, 3);
    cluster.hold_back(|from, to, message| {
        let is_small =
            matches!(message, Message::Ping(_) | Message::Pong(_) | Message::Standing(_));
        (from == id(3) || to == id(3)) && !is_small
    });
    let mut sent_away = Vec::new();
    for height in 1..=40 {
        cluster.ask(id(3), prevote(height, 1, 6), None);
        cluster.pass(Duration::from_secs(1));
        sent_away.push(cluster.nodes[&id(3)].disconnect_validators);
    }
    assert_eq!((sent_away[2], sent_away[9], sent_away[28], sent_away[39]), (0, 1, 1, 2));
    assert_eq!(cluster.nodes[&id(1)].disconnect_validators, 0);
}

#[test]
fn an_empty_pool_asks_for_nonces_and_signs_all_the_same() {
    let mut cluster = Cluster::unconnected(2, 3, None);
    cluster.tamper = Some(|message, _, _| {
        if let Message::Commitments(list) = message {
            list.truncate(1);
        }
    });
    cluster.connect_all();
    cluster.lead(Some(id(1)));
    for height in 1..100 {
        let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
        cluster.pass(Duration::from_millis(50));
        let reply = cluster.reply(id(1), ticket).unwrap();
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "height {height}");
    }
}

#[test]
fn nonces_are_replaced_as_they_are_used_and_nobody_has_to_ask_for_them() {
    let mut cluster = Cluster::new(2, 2);
    cluster.hold_back(|_, _, message| matches!(message, Message::NeedCommitments(_)));
    for height in 1..80 {
        let reply = cluster.answer(id(1), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "height {height}");
    }
    assert_eq!(cluster.caught(), []);
    let ready = cluster.nodes[&id(1)].engine.snapshot().chains[&chain()].nonces_ready;
    assert!(ready >= 16, "{ready}: a quarter of a full pool, though there was no idle time");
}

#[test]
fn a_member_that_keeps_its_extension_share_back_is_replaced() {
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
        cluster.pass(Duration::from_millis(300));
        let reply = cluster.reply(id(1), ticket).expect("answered in time");
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
    }
}

#[test]
fn whoever_answers_at_last_makes_a_set_though_all_were_late() {
    let mut cluster = Cluster::new(3, 5);
    // Everybody is late, until the leader has asked all there are and knows no further set.
    cluster.deaf = [2, 3, 4, 5].map(id).into();
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(300));
    // Of two sets, one member each turns out to be alive.
    cluster.deaf = [3, 5].map(id).into();
    let held = std::mem::take(&mut cluster.held);
    cluster.wire.extend(held);
    cluster.pass(Duration::from_millis(400));
    let reply = cluster.reply(id(1), ticket).expect("three of five are a quorum");
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn garbage_for_commitments_does_not_stop_a_request() {
    let mut cluster = Cluster::unconnected(2, 3, None);
    cluster.tamper = Some(|message, from, _| {
        if let (Message::Commitments(list), true) = (message, from == id(1)) {
            list.iter_mut().for_each(|commitment| commitment.0 = [0xff; 64]);
        }
    });
    cluster.connect_all();
    cluster.lead(Some(id(2)));
    for height in 1..20 {
        // Nothing is decoded in idle time: the garbage is met when a set is opened.
        let list = vec![crate::frost::RawCommitment([0xff; 64]); 4];
        cluster.wire.push_back((id(1), id(2), Message::Commitments(list)));
        cluster.run();
        let reply = cluster.answer(id(2), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "height {height}");
    }
}

#[test]
fn a_chain_given_up_on_recovers_though_no_attempt_is_as_fast_as_its_answers() {
    let mut cluster = Cluster::new(2, 3);
    cluster.deaf = [1, 2].map(id).into();
    for _ in 0..5 {
        cluster.ask(id(3), prevote(5, 1, 6), None);
        cluster.pass(Duration::from_millis(1100));
    }
    cluster.held.clear();
    cluster.nodes.get_mut(&id(3)).unwrap().replies.clear();
    // Now all answer again, but no sooner than after 150 ms.
    let given_up = cluster.ask(id(3), prevote(6, 1, 6), None);
    cluster.pass(Duration::from_millis(150));
    let reply = cluster.reply(id(3), given_up).expect("answered at once");
    assert!(matches!(reply.verdict, Verdict::GivenUp(_)));
    cluster.deaf.clear();
    let held = std::mem::take(&mut cluster.held);
    cluster.wire.extend(held);
    cluster.pass(Duration::from_secs(1));
    assert!(cluster.reply(id(3), given_up).is_none(), "one answer for one request");
    cluster.deaf = [1, 2].map(id).into();
    let next = cluster.ask(id(3), prevote(7, 1, 6), None);
    cluster.pass(Duration::from_millis(150));
    assert!(cluster.reply(id(3), next).is_none(), "the validator is let wait again");
    cluster.deaf.clear();
    let held = std::mem::take(&mut cluster.held);
    cluster.wire.extend(held);
    cluster.run();
    let reply = cluster.reply(id(3), next).expect("signed");
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn a_chain_given_up_on_takes_a_signature_that_comes_within_a_moment() {
    let mut cluster = Cluster::new(2, 3);
    cluster.deaf = [1, 2].map(id).into();
    for _ in 0..5 {
        cluster.ask(id(3), prevote(5, 1, 6), None);
        cluster.pass(Duration::from_millis(1100));
    }
    let ticket = cluster.ask(id(3), prevote(6, 1, 6), None);
    cluster.pass(Duration::from_millis(50));
    cluster.input(id(3), Input::Timer);
    cluster.deaf.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.run();
    let reply = cluster.reply(id(3), ticket).expect("no reply");
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn a_request_that_nobody_answers_is_to_be_asked_again() {
    let mut cluster = Cluster::new(3, 5);
    cluster.deaf = [1, 2, 3, 4].map(id).into();
    let ticket = cluster.ask(id(5), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(1001));
    let verdict = cluster.reply(id(5), ticket).expect("no reply").verdict;
    let Verdict::NotNow(why) = verdict else { panic!("{verdict:?}") };
    assert!(why.contains("did not answer in time"), "{why}");
}

#[test]
fn requests_that_were_forwarded_together_get_each_its_answer() {
    let mut cluster = Cluster::new(2, 3);
    let tickets = [5, 6].map(|height| cluster.ask(id(2), prevote(height, 1, 6), None));
    cluster.run();
    for ticket in tickets {
        let reply = cluster.reply(id(2), ticket).expect("no reply");
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
    }
}

#[test]
fn a_request_that_waits_for_watermarks_survives_a_change_of_leader() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(1));
    // Member 2, the deputy, has asked what others signed; the answer is on its way.
    cluster.deaf = [id(2)].into();
    let ticket = cluster.ask(id(2), prevote(5, 1, 6), None);
    cluster.run();
    cluster.lead(Some(id(3)));
    cluster.deaf.clear();
    cluster.wire.extend(std::mem::take(&mut cluster.held));
    cluster.pass(Duration::from_millis(300));
    let reply = cluster.reply(id(2), ticket).expect("answered within 300 ms");
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn a_request_is_tried_again_while_its_validator_waits_and_answered_once() {
    for is_abandoned in [false, true] {
        let mut cluster = Cluster::unconnected(2, 3, None);
        cluster.nodes.get_mut(&id(1)).unwrap().engine.keep_open(crate::signing::KEEP_OPEN);
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.pass(Duration::from_millis(1500));
        assert!(
            cluster.nodes[&id(1)].replies.is_empty(),
            "an attempt has failed, and nobody is told"
        );
        if is_abandoned {
            cluster.input(id(1), Input::Abandoned(ticket));
        }
        cluster.pass(Duration::from_millis(1500));
        cluster.connect(id(1), id(2));
        cluster.pass(Duration::from_secs(5));
        let verdicts: Vec<&str> =
            cluster.nodes[&id(1)].replies.iter().map(|it| it.verdict.word()).collect();
        assert_eq!(verdicts, [if is_abandoned { "failed" } else { "signed" }]);
    }
}
