//! Whole keys: approvals in the place of shares, and a key that is used with a complete set of them (I7).

use std::time::Duration;

use super::cluster::{Cluster, KeyIs, chain, id, incarnation, precommit, prevote, proposal};
use crate::privval::{Extension, Fields, extension_sign_bytes, sign_bytes};
use crate::protocol::{
    Answer, AnswerBody, Approval, ApprovalRequest, Carried, Declined, Failure, Forward, Message,
    Outcome, RequestId, Signed, Standing,
};
use crate::signing::{Input, Verdict};
use crate::types::{Incarnation, MemberId, SetupHash};
use crate::watermark::Denial;

fn signature(cluster: &Cluster, verdict: &Verdict, fields: &Fields) -> Vec<u8> {
    let (Verdict::Signed(signed) | Verdict::Repeated(signed)) = verdict else {
        panic!("{verdict:?}")
    };
    let Signed { signature, timestamp, .. } = signed;
    let bytes: &[u8; 64] = signature.as_bytes().try_into().unwrap();
    let signed = fields.with_timestamp(*timestamp);
    cluster.assert_verifies(&sign_bytes(&chain(), &signed), bytes);
    bytes.to_vec()
}

/// Requests for approvals that the leader has sent for these fields and that nobody has received yet.
fn asks_in_flight(cluster: &mut Cluster, fields: Fields) -> Vec<(MemberId, ApprovalRequest)> {
    cluster.ask(id(1), fields, None);
    let asks = cluster.wire.drain(..).filter_map(|(_, to, message)| match message {
        Message::ApprovalRequest(ask) => Some((to, ask)),
        _ => None,
    });
    asks.collect()
}

/// Runs one request for an approval at a member and returns what it answers, if it answers.
fn answer_to(cluster: &mut Cluster, to: MemberId, ask: ApprovalRequest) -> Option<AnswerBody> {
    cluster.deaf.insert(id(1));
    cluster.held.clear();
    cluster.wire.push_back((id(1), to, Message::ApprovalRequest(ask)));
    cluster.run();
    cluster.deaf.clear();
    cluster.held.drain(..).find_map(|(from, _, message)| match message {
        Message::Answer(answer) if from == to => Some(answer.body),
        _ => None,
    })
}

#[test]
fn signs_alone_and_in_clusters_of_every_size() {
    for n in [1, 2, 3, 4, 5, 15] {
        let mut cluster = Cluster::whole(n);
        for (height, at) in [(5, 1), (6, u64::from(n))] {
            let fields = prevote(height, 1, 6);
            let reply = cluster.answer(id(at), fields.clone(), None);
            assert!(matches!(reply.verdict, Verdict::Signed(_)), "{n}: {:?}", reply.verdict);
            signature(&cluster, &reply.verdict, &fields);
        }
    }
}

#[test]
fn survives_the_loss_of_fewer_than_half_and_signs_nothing_with_fewer_than_a_majority() {
    for (n, dead) in [(3_u64, 1_u64), (4, 1), (5, 2), (7, 3)] {
        let mut cluster = Cluster::whole(u16::try_from(n).unwrap());
        for dead in 0..dead {
            cluster.kill(id(n - dead));
        }
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{dead} of {n}");
        cluster.kill(id(n - dead));
        let ticket = cluster.ask(id(1), prevote(6, 1, 6), None);
        cluster.pass(Duration::from_millis(1100));
        let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
        assert!(matches!(verdict, Verdict::NotNow(_)), "{n}: {verdict:?}");
    }
}

#[test]
fn an_extension_is_signed_with_its_precommit_and_a_fresh_one_takes_fresh_approvals() {
    let mut cluster = Cluster::whole(3);
    let fields = precommit(5, 1, 6);
    let verify = |cluster: &Cluster, verdict: &Verdict, extension: &[u8]| {
        let (Verdict::Signed(signed) | Verdict::Repeated(signed)) = verdict else {
            panic!("{verdict:?}")
        };
        let hrs = fields.hrs();
        let message = extension_sign_bytes(&chain(), hrs.height, hrs.round, extension);
        let signature = &signed.extension_signature.as_ref().unwrap().replay_protected;
        cluster.assert_verifies(&message, signature.as_bytes().try_into().unwrap());
    };
    let first = cluster.answer(id(2), fields.clone(), Some(b"one")).verdict;
    verify(&cluster, &first, b"one");
    let again = cluster.answer(id(3), fields.clone(), Some(b"two")).verdict;
    verify(&cluster, &again, b"two");
    assert!(matches!(again, Verdict::Repeated(_)));
    let vote = signature(&cluster, &first, &fields);
    assert_eq!(vote, signature(&cluster, &again, &fields));
}

#[test]
fn an_extension_that_the_key_cannot_sign_is_refused_before_anything_is_written() {
    let mut cluster = Cluster::whole(3);
    let reply = cluster.answer(id(1), precommit(5, 1, 6), Some(&[7; 4097]));
    let Verdict::GivenUp(why) = reply.verdict else { panic!("{:?}", reply.verdict) };
    assert!(why.contains("at most 4096 bytes"), "{why}");
    let snapshot = cluster.nodes[&id(1)].engine.snapshot();
    assert_eq!(snapshot.chains[&chain()].watermark, None);
    assert_eq!(snapshot.chains[&chain()].key_fault, None, "the key itself is well");
}

#[test]
fn an_extension_of_just_the_length_that_the_key_signs_is_signed() {
    let mut cluster = Cluster::whole(3);
    let (fields, hrs) = (precommit(5, 1, 6), precommit(5, 1, 6).hrs());
    let length = |bytes: &[u8]| extension_sign_bytes(&chain(), hrs.height, hrs.round, bytes).len();
    let around = length(&[7; 4000]) - 4000;
    let longest = vec![7; 4096 - around];
    assert_eq!(length(&longest), 4096);
    let reply = cluster.answer(id(1), fields, Some(longest.as_slice()));
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn no_approval_leaves_before_its_watermark_is_on_disk() {
    let mut cluster = Cluster::whole(3);
    let (to, ask) = asks_in_flight(&mut cluster, prevote(5, 1, 6)).remove(0);
    cluster.nodes.get_mut(&to).unwrap().slow_disk = true;
    assert_eq!(answer_to(&mut cluster, to, ask.clone()), None);
    assert_eq!(answer_to(&mut cluster, to, ask), None, "nor a second one that waits for it");
    assert_eq!(cluster.nodes[&to].writes.len(), 1, "one write covers both");
    cluster.deaf.insert(id(1));
    cluster.write_all(to);
    cluster.run();
    let approvals = cluster.held.iter().filter(|(from, _, message)| {
        *from == to
            && matches!(message, Message::Answer(Answer { body: AnswerBody::Approval(_), .. }))
    });
    assert_eq!(approvals.count(), 2);
}

#[test]
fn the_key_is_not_used_without_the_signers_own_watermark_on_disk() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().slow_disk = true;
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.nodes[&id(1)].uses.is_empty(), "two others have approved; the own is missing");
    cluster.write_all(id(1));
    cluster.run();
    assert_eq!(cluster.nodes[&id(1)].uses.len(), 1);
}

#[test]
fn a_signer_whose_disk_hangs_lets_another_sign() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().slow_disk = true;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(400));
    let reply = cluster.reply(id(1), ticket).unwrap();
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.coordinator, id(2));
}

#[test]
fn a_signers_slow_disk_is_waited_for_a_moment_and_longer_where_nobody_else_can_sign() {
    for (n, time) in [(3, 250), (1, 900)] {
        let mut cluster = Cluster::whole(n);
        cluster.nodes.get_mut(&id(1)).unwrap().slow_disk = true;
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.pass(Duration::from_millis(time));
        cluster.write_all(id(1));
        cluster.run();
        let reply = cluster.reply(id(1), ticket).expect("no reply");
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
        assert_eq!(reply.coordinator, id(1));
    }
}

#[test]
fn approvals_that_are_refused_for_a_moment_are_asked_for_again_soon() {
    let mut cluster = Cluster::whole(3);
    cluster.kill(id(3));
    cluster.tamper = Some(|message, _, _| {
        if let Message::Answer(answer) = message {
            answer.body = AnswerBody::Failed(Failure::Busy);
        }
    });
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(100));
    cluster.tamper = None;
    cluster.pass(Duration::from_millis(100));
    let reply = cluster.reply(id(1), ticket).expect("no reply");
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn a_member_approves_one_content_at_one_step_whoever_asks() {
    let mut cluster = Cluster::whole(3);
    let (to, ask) = asks_in_flight(&mut cluster, prevote(5, 1, 6)).remove(0);
    let conflict = ApprovalRequest { fields: prevote(5, 2, 6), ..ask.clone() };
    assert!(matches!(answer_to(&mut cluster, to, ask), Some(AnswerBody::Approval(_))));
    let refused = answer_to(&mut cluster, to, conflict);
    let conflicting = matches!(&refused, Some(AnswerBody::Denied(Denial::ConflictingData { .. })));
    assert!(conflicting, "{refused:?}");
}

#[test]
fn a_member_refuses_what_is_not_its_own_key_list_or_life() {
    let mut cluster = Cluster::whole(3);
    let (to, ask) = asks_in_flight(&mut cluster, prevote(5, 1, 6)).remove(0);
    let other = Incarnation { number: 0, id: [0; 16] };
    let mut not_me = ask.clone();
    not_me.asked.remove(&to);
    let mut not_the_coordinator = ask.clone();
    not_the_coordinator.asked.remove(&id(1));
    let mut stranger = ask.clone();
    stranger.asked.insert(id(9), other);
    let mut earlier_life = ask.clone();
    earlier_life.asked.insert(to, other);
    let extension_of_a_prevote =
        ApprovalRequest { extension: Some(Carried::Whole(Extension::new("x"))), ..ask.clone() };
    let other_setup = ApprovalRequest { setup: SetupHash([9; 32]), ..ask.clone() };
    let cases = [
        (not_me, Failure::Malformed),
        (not_the_coordinator, Failure::Malformed),
        (stranger, Failure::Malformed),
        (earlier_life, Failure::OtherIncarnation),
        (extension_of_a_prevote, Failure::Malformed),
        (other_setup, Failure::OtherSetup),
    ];
    for (case, failure) in cases {
        assert_eq!(answer_to(&mut cluster, to, case), Some(AnswerBody::Failed(failure)));
    }
    let mark = cluster.nodes[&to].engine.snapshot().chains[&chain()].watermark;
    assert_eq!(mark, None, "none of them has moved the watermark");
}

#[test]
fn a_session_that_names_a_superseded_life_of_another_member_gets_nothing() {
    let mut cluster = Cluster::whole(3);
    let (to, ask) = asks_in_flight(&mut cluster, prevote(5, 1, 6)).remove(0);
    let third = ask.asked.keys().copied().find(|&member| member != to && member != id(1)).unwrap();
    let newer = Incarnation { number: 2, id: [0; 16] };
    cluster.ask_recovery(third, newer, to);
    let answer = answer_to(&mut cluster, to, ask);
    assert_eq!(answer, Some(AnswerBody::Failed(Failure::SupersededSigner)));
}

#[test]
fn a_share_is_not_given_for_a_whole_key_nor_an_approval_for_a_split_one() {
    let mut split = Cluster::new(2, 3);
    let mut whole = Cluster::whole(3);
    let (to, ask) = asks_in_flight(&mut whole, prevote(5, 1, 6)).remove(0);
    let ask = ApprovalRequest { key: split.key.id, ..ask };
    assert_eq!(answer_to(&mut split, to, ask), Some(AnswerBody::Failed(Failure::Malformed)));
}

/// Turns every approval of members 2 and 3 into something that must not count.
fn spoil(cluster: &mut Cluster, tamper: fn(&mut Message, MemberId, MemberId)) -> Verdict {
    cluster.tamper = Some(tamper);
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(1100));
    cluster.reply(id(1), ticket).unwrap().verdict
}

fn approval_of(message: &mut Message) -> Option<(&mut Answer, Approval)> {
    match message {
        Message::Answer(answer) => match answer.body {
            AnswerBody::Approval(approval) => Some((answer, approval)),
            _ => None,
        },
        _ => None,
    }
}

#[test]
fn approvals_that_name_anything_else_do_not_count() {
    let spoilers: [fn(&mut Message, MemberId, MemberId); 3] = [
        |message, _, _| {
            if let Some((answer, approval)) = approval_of(message) {
                answer.body = AnswerBody::Approval(Approval { content: [9; 32], ..approval });
            }
        },
        |message, from, _| {
            if let Some((answer, approval)) = approval_of(message) {
                answer.body = AnswerBody::Approval(Approval { coordinator: from, ..approval });
            }
        },
        |message, from, _| {
            if let Some((answer, approval)) = approval_of(message) {
                let incarnation = Incarnation { number: 9, ..incarnation(from) };
                answer.body = AnswerBody::Approval(Approval { incarnation, ..approval });
            }
        },
    ];
    for spoiler in spoilers {
        let mut cluster = Cluster::whole(3);
        cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
        let verdict = spoil(&mut cluster, spoiler);
        assert!(matches!(verdict, Verdict::NotNow(_)), "{verdict:?}");
        assert!(cluster.nodes[&id(1)].uses.is_empty(), "the key was used");
    }
}

#[test]
fn approvals_of_different_sessions_never_add_up() {
    // Of five, member 2 approves in the first session only, member 3 in the second only.
    let mut cluster = Cluster::whole(5);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    for dead in [4, 5] {
        cluster.kill(id(dead));
    }
    cluster.deaf = [id(3)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.nodes[&id(1)].uses.is_empty(), "two of five");
    let (_, _, first) = cluster.held.remove(0);
    // The third comes back; a new session is opened, of which the second hears nothing.
    cluster.deaf = [id(2)].into();
    let (three, one) = (id(3), id(1));
    cluster.cut(one, three);
    cluster.connect(one, three);
    cluster.run();
    assert!(cluster.nodes[&id(1)].uses.is_empty(), "two of five, and one of another session");
    // Nor does the late answer to the first session count.
    cluster.deliver(one, three, first);
    cluster.run();
    assert!(cluster.nodes[&id(1)].uses.is_empty());
}

#[test]
fn a_signature_of_other_bytes_never_leaves() {
    let mut alone = Cluster::whole(1);
    alone.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Lying;
    let reply = alone.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, Verdict::NotNow(_)), "{:?}", reply.verdict);
    let fault = alone.nodes[&id(1)].engine.snapshot().chains[&chain()].key_fault.clone();
    assert_eq!(fault.unwrap().word(), "bad_signature");
    // Another member's key is asked instead, and its signature is the one that leaves.
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Lying;
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    assert_eq!(reply.coordinator, id(2));
}

#[test]
fn a_member_whose_key_is_broken_lets_another_sign_and_hands_leadership_over() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Broken;
    for (height, at) in [(5, 1), (6, 2), (7, 3)] {
        let reply = cluster.answer(id(at), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
        assert_ne!(reply.coordinator, id(1));
    }
    cluster.pass(Duration::from_millis(900));
    assert_eq!(cluster.nodes[&id(1)].stepped_down, 0, "it may be well in a moment");
    cluster.pass(Duration::from_millis(1600));
    assert_eq!(cluster.nodes[&id(1)].stepped_down, 1);
    // It works again: the leader signs again.
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Well;
    cluster.input(id(1), Input::KeyHealth { chain: chain(), health: Ok(()) });
    let reply = cluster.answer(id(1), prevote(8, 1, 6), None);
    assert_eq!(reply.coordinator, id(1));
}

#[test]
fn where_no_key_works_the_cause_is_in_the_answer() {
    for n in [1, 3] {
        let mut cluster = Cluster::whole(n);
        for member in 1..=u64::from(n) {
            cluster.nodes.get_mut(&id(member)).unwrap().key_is = KeyIs::Broken;
        }
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        let Verdict::NotNow(why) = reply.verdict else { panic!("{:?}", reply.verdict) };
        assert!(why.contains("cannot be reached: gone"), "{why}");
        cluster.pass(Duration::from_secs(3));
        let stays = cluster.nodes.values().all(|node| node.stepped_down == 0);
        assert!(stays, "no other leader could sign");
    }
}

#[test]
fn the_same_bytes_join_a_use_of_the_key_that_is_under_way() {
    let mut cluster = Cluster::whole(1);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    let first = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(1100));
    let Verdict::NotNow(why) = cluster.reply(id(1), first).unwrap().verdict else { panic!() };
    assert!(why.contains("did not answer in time"), "not that members are missing: {why}");
    let second = cluster.ask(id(1), prevote(5, 1, 9), None);
    cluster.run();
    assert_eq!(cluster.nodes[&id(1)].uses.len(), 1, "one call for both");
    assert!(cluster.use_one(id(1)));
    assert!(cluster.nodes[&id(1)].uses.is_empty(), "and none after it");
    let verdict = cluster.reply(id(1), second).unwrap().verdict;
    signature(&cluster, &verdict, &prevote(5, 1, 6));
}

#[test]
fn of_votes_that_wait_for_the_key_the_highest_is_signed_next_and_the_others_are_told_so() {
    let mut cluster = Cluster::whole(1);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    let tickets = [5, 6, 7].map(|height| cluster.ask(id(1), prevote(height, 1, 6), None));
    cluster.run();
    let overtaken = cluster.reply(id(1), tickets[1]).expect("no reply").verdict;
    let Verdict::NotNow(why) = overtaken else { panic!("{overtaken:?}") };
    assert!(why.contains("a later request overtook"), "{why}");
    cluster.use_all(id(1));
    for (ticket, height) in [(tickets[0], 5), (tickets[2], 7)] {
        let verdict = cluster.reply(id(1), ticket).expect("no reply").verdict;
        signature(&cluster, &verdict, &prevote(height, 1, 6));
    }
}

#[test]
fn a_vote_that_waits_for_the_key_does_not_overtake_itself_when_it_is_asked_for_again() {
    let mut cluster = Cluster::whole(1);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.ask(id(1), prevote(6, 1, 6), None);
    cluster.pass(Duration::from_millis(1100));
    let again = cluster.ask(id(1), prevote(6, 1, 6), None);
    cluster.run();
    assert!(cluster.reply(id(1), again).is_none(), "it waits as before");
    cluster.use_all(id(1));
    let verdict = cluster.reply(id(1), again).expect("no reply").verdict;
    signature(&cluster, &verdict, &prevote(6, 1, 6));
}

#[test]
fn a_member_whose_disk_is_not_proven_yet_lets_another_one_use_the_key() {
    let mut cluster = Cluster::whole_of_leaders(3);
    cluster.hold_back(|_, to, it| to == id(1) && matches!(it, Message::RecoveryAnswer(_)));
    cluster.reboot_unproven(id(1), &[id(2), id(3)]);
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    assert_ne!(reply.coordinator, id(1));
}

/// One answer is too few for the proof, and the member that it reaches can reach the third.
#[test]
fn a_member_whose_disk_is_not_proven_yet_asks_one_that_can_reach_the_others() {
    for mut cluster in [Cluster::whole_of_leaders(3), Cluster::new(2, 3)] {
        cluster.lead(Some(id(2)));
        cluster.reboot_unproven(id(1), &[id(2)]);
        let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
        signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
        assert_eq!(reply.coordinator, id(2));
    }
}

#[test]
fn a_member_whose_disk_is_not_proven_blames_nobody_who_cannot_sign_without_it() {
    for mut cluster in [Cluster::whole_of_leaders(3), Cluster::new(2, 3)] {
        cluster.kill(id(3));
        cluster.reboot_unproven(id(1), &[id(2)]);
        for height in 5..10 {
            let ticket = cluster.ask(id(1), prevote(height, 1, 6), None);
            cluster.pass(Duration::from_millis(1100));
            assert!(cluster.reply(id(1), ticket).is_some());
        }
        assert!(cluster.nodes[&id(1)].engine.snapshot().faults.is_empty());
    }
}

#[test]
fn a_member_whose_disk_is_not_proven_asks_nobody_for_an_approval_and_says_so_at_once() {
    for linked in [vec![id(2), id(3)], vec![id(2)]] {
        let mut cluster = Cluster::whole_of_leaders(3);
        cluster.hold_back(|from, to, it| match it {
            Message::RecoveryAnswer(_) => to == id(1),
            it => {
                from == id(1) && matches!(it, Message::ApprovalRequest(_) | Message::Forwarded(_))
            }
        });
        cluster.reboot_unproven(id(1), &linked);
        cluster.held.clear();
        let forward = Forward {
            id: RequestId(7),
            chain: chain(),
            fields: prevote(5, 1, 6),
            extension: None,
            deadline_ms: 1000,
            deputy: true,
        };
        cluster.deliver(id(2), id(1), Message::Forward(forward));
        cluster.run();
        let [(_, _, Message::Forwarded(answer))] = &cluster.held[..] else {
            panic!("linked to {linked:?}: {:?}", cluster.held)
        };
        let is_said = |outcome: &Outcome| matches!(outcome, Err(Declined::KeyUnavailable(why)) if why.contains("state recovery has not completed"));
        assert!(is_said(&answer.outcome), "{:?}", answer.outcome);
    }
}

#[test]
fn of_two_members_whose_disks_are_not_proven_neither_asks_the_other() {
    let mut cluster = Cluster::new(3, 5);
    cluster.lead(Some(id(3)));
    for rebooted in [1, 2] {
        cluster.kill(id(rebooted));
        cluster.reboot(id(rebooted));
        cluster.input(id(rebooted), Input::Leader(None));
    }
    cluster.hold_back(|_, _, message| matches!(message, Message::RecoveryAnswer(_)));
    cluster.join(id(1), &[id(2), id(3), id(4), id(5)]);
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    assert_eq!(reply.coordinator, id(3));
}

/// While nothing comes from the second member the third makes the quorum, as soon as it can.
#[test]
fn a_member_is_asked_when_its_disk_is_proven_and_not_before() {
    for mut cluster in [Cluster::whole_of_leaders(3), Cluster::new(2, 3)] {
        cluster.lead(Some(id(1)));
        cluster.reboot(id(3));
        cluster.hold_back(|_, to, message| match message {
            Message::ApprovalRequest(_) | Message::ShareRequest(_) => to == id(2),
            Message::RecoveryAnswer(_) => to == id(3),
            _ => false,
        });
        let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
        cluster.join(id(3), &[id(1), id(2)]);
        assert!(!cluster.is_state_current(id(3)));
        for (from, to, message) in cluster.caught() {
            if matches!(message, Message::RecoveryAnswer(_)) {
                cluster.deliver(from, to, message);
            }
        }
        cluster.pass(Duration::from_millis(300));
        let reply = cluster.reply(id(1), ticket).expect("it waits for the second member");
        signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    }
}

#[test]
fn a_lower_vote_whose_approvals_come_late_does_not_take_the_place_of_a_higher_one() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    cluster.hold_back(|_, _, message| matches!(message, Message::Answer(_)));
    cluster.ask(id(1), prevote(6, 1, 6), None);
    cluster.run();
    cluster.catch = None;
    cluster.ask(id(1), prevote(7, 1, 6), None);
    cluster.run();
    cluster.deliver_held();
    assert!(cluster.use_one(id(1)), "the first");
    let next = cluster.nodes[&id(1)].uses[0].vote();
    assert_eq!(next, Some(sign_bytes(&chain(), &prevote(7, 1, 6)).as_slice()));
}

#[test]
fn a_signature_that_comes_after_its_request_has_ended_answers_the_repeat() {
    let mut cluster = Cluster::whole(1);
    cluster.answer(id(1), prevote(4, 1, 6), None);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    let first = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(1100));
    assert!(matches!(cluster.reply(id(1), first).unwrap().verdict, Verdict::NotNow(_)));
    cluster.use_all(id(1));
    let reply = cluster.answer(id(1), prevote(5, 1, 6), None);
    assert!(matches!(reply.verdict, Verdict::Repeated(_)), "{:?}", reply.verdict);
}

#[test]
fn a_successor_signs_exactly_what_a_dead_signer_had_begun() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    assert_eq!(cluster.nodes[&id(1)].uses.len(), 1, "approved, and not signed");
    cluster.kill(id(1));
    cluster.lead(Some(id(2)));
    let conflict = cluster.answer(id(3), prevote(5, 2, 6), None).verdict;
    assert!(matches!(conflict, Verdict::Denied(Denial::ConflictingData { .. })), "{conflict:?}");
    let verdict = cluster.answer(id(3), prevote(5, 1, 9), None).verdict;
    let Verdict::Signed(signed) = &verdict else { panic!("{verdict:?}") };
    assert_eq!(signed.timestamp, prevote(5, 1, 6).timestamp());
}

#[test]
fn repeats_regressions_and_conflicts_are_ruled_on_as_with_shares() {
    for n in [1, 3] {
        let mut cluster = Cluster::whole(n);
        let first = cluster.answer(id(1), proposal(5, 1, 6), None).verdict;
        assert!(matches!(first, Verdict::Signed(_)));
        let again = cluster.answer(id(1), proposal(5, 1, 6), None).verdict;
        assert!(matches!(again, Verdict::Repeated(_)));
        let conflict = cluster.answer(id(1), proposal(5, 2, 6), None).verdict;
        assert!(matches!(conflict, Verdict::Denied(Denial::ConflictingData { .. })));
        let lower = cluster.answer(id(1), prevote(4, 1, 6), None).verdict;
        assert!(matches!(lower, Verdict::Denied(Denial::HeightRegression { .. })));
        let far = cluster.answer(id(1), prevote(1_000_000, 1, 6), None).verdict;
        assert!(matches!(far, Verdict::Denied(Denial::HeightJump { .. })));
    }
}

#[test]
fn a_forwarded_request_that_no_key_can_sign_says_so_to_its_member() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Broken;
    cluster.deaf = [id(3)].into();
    cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.run();
    let told = cluster.held.iter().any(|(_, _, message)| {
        matches!(message, Message::Forwarded(forwarded)
            if matches!(forwarded.outcome, Err(Declined::KeyUnavailable(_))))
    });
    assert!(told);
}

#[test]
fn a_member_whose_watermark_failed_lets_another_sign_and_hands_leadership_over() {
    let mut cluster = Cluster::whole(3);
    cluster.input(id(1), Input::WriteFailed { chain: chain() });
    for (height, at) in [(5, 1), (6, 2), (7, 1)] {
        let reply = cluster.answer(id(at), prevote(height, 1, 6), None);
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
        assert_eq!(reply.coordinator, id(2));
    }
    cluster.pass(Duration::from_millis(2500));
    assert_eq!(cluster.nodes[&id(1)].stepped_down, 1);
}

#[test]
fn a_signature_that_comes_after_its_request_went_elsewhere_is_taken_all_the_same() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    cluster.nodes.get_mut(&id(2)).unwrap().key_is = KeyIs::Slow;
    let ticket = cluster.ask(id(3), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(450));
    assert_eq!(cluster.nodes[&id(2)].uses.len(), 1, "it was sent to a deputy, too");
    assert!(cluster.reply(id(3), ticket).is_none());
    cluster.use_all(id(1));
    cluster.run();
    let reply = cluster.reply(id(3), ticket).unwrap();
    signature(&cluster, &reply.verdict, &prevote(5, 1, 6));
    assert_eq!(reply.coordinator, id(1));
}

#[test]
fn a_link_that_flaps_begins_a_live_session_anew_once() {
    let mut cluster = Cluster::whole(5);
    cluster.deaf = [id(2), id(3), id(4), id(5)].into();
    cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.run();
    let link = crate::protocol::LinkId(100 + 5);
    let asked = |cluster: &Cluster| {
        let asks =
            cluster.held.iter().filter(|(_, _, it)| matches!(it, Message::ApprovalRequest(_)));
        asks.count()
    };
    let before = asked(&cluster);
    cluster.input(id(1), Input::Down { peer: id(5), link });
    for _ in 0..5 {
        let (peer, link) = (id(4), crate::protocol::LinkId(100 + 4));
        let incarnation = incarnation(peer);
        cluster.input(id(1), Input::Up { peer, link, incarnation });
        let standing = Message::Standing(Standing {
            incarnation,
            state_current: true,
            raft_generation: 1,
            recorded: Vec::new(),
        });
        cluster.deliver(peer, id(1), standing);
        cluster.run();
    }
    assert_eq!(asked(&cluster), before + 3, "members 2, 3 and 4, once more");
}

#[test]
fn a_key_that_hangs_is_given_up_on_in_time_for_another_member_to_sign() {
    let mut cluster = Cluster::whole(3);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(600));
    let reply = cluster.reply(id(1), ticket).unwrap();
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.coordinator, id(2));
    let fault = cluster.nodes[&id(1)].engine.snapshot().chains[&chain()].key_fault.clone();
    assert_eq!(fault.unwrap().word(), "no_answer");
    // It comes back, and is well again.
    cluster.use_all(id(1));
    assert!(cluster.nodes[&id(1)].replicated.is_empty(), "that step has its signature");
    assert_eq!(cluster.nodes[&id(1)].engine.snapshot().chains[&chain()].key_fault, None);
}

#[test]
fn an_extension_is_signed_once_by_a_key_that_is_always_late() {
    for n in [1, 3] {
        let mut cluster = Cluster::whole(n);
        for node in cluster.nodes.values_mut() {
            node.key_is = KeyIs::Slow;
        }
        let ask = |cluster: &mut Cluster, extension: &'static [u8]| {
            let ticket = cluster.ask(id(1), precommit(5, 1, 6), Some(extension));
            cluster.run();
            ticket
        };
        for extension in [b"one", b"two"] {
            // The request ends before any key has signed.
            let ticket = ask(&mut cluster, extension);
            cluster.pass(Duration::from_secs(2));
            let reply = cluster.reply(id(1), ticket).unwrap();
            assert!(matches!(reply.verdict, Verdict::NotNow(_)), "{:?}", reply.verdict);
            cluster.use_all(id(1));
            cluster.run();
            // It is asked for again: the key is not used again, and another extension is not
            // answered with this signature.
            let ticket = ask(&mut cluster, extension);
            assert!(cluster.nodes[&id(1)].uses.is_empty(), "{n} members");
            let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
            let (Verdict::Signed(signed) | Verdict::Repeated(signed)) = &verdict else {
                panic!("{n} members: {verdict:?}")
            };
            let signature = &signed.extension_signature.as_ref().unwrap().replay_protected;
            let hrs = precommit(5, 1, 6).hrs();
            let message = extension_sign_bytes(&chain(), hrs.height, hrs.round, extension);
            cluster.assert_verifies(&message, signature.as_bytes().try_into().unwrap());
        }
        // At another height the same extension is signed anew.
        cluster.ask(id(1), precommit(6, 1, 6), None);
        cluster.run();
        cluster.use_all(id(1));
        cluster.run();
        cluster.ask(id(1), precommit(6, 1, 6), Some(b"two"));
        cluster.run();
        assert_eq!(cluster.nodes[&id(1)].uses.len(), 1, "{n} members");
    }
}

#[test]
fn a_chain_that_is_given_up_on_says_why_before_it_has_failed_again() {
    let mut cluster = Cluster::whole(1);
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Broken;
    cluster.answer(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_secs(3));
    let verdict = cluster.answer(id(1), prevote(5, 1, 6), None).verdict;
    assert!(matches!(&verdict, Verdict::GivenUp(why) if why.contains("gone")), "{verdict:?}");
    cluster.nodes.get_mut(&id(1)).unwrap().key_is = KeyIs::Slow;
    let ticket = cluster.ask(id(1), prevote(5, 1, 6), None);
    cluster.pass(Duration::from_millis(150));
    let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
    assert!(matches!(&verdict, Verdict::GivenUp(why) if why.contains("gone")), "{verdict:?}");
}
