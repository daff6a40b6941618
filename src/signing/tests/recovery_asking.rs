//! State recovery (I8): what answers count for, damaged files, and what an unproven member gives.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::cluster::{Cluster, WALL, chain, id, prevote};
use super::process::{Damage, clone_of};
use crate::privval::{Dialect, RawBytes, RawMessage, Version};
use crate::protocol::{AnswerBody, Failure, Message, RawAnswerBody, RecoveryAnswer, RecoveryBody};
use crate::signing::{Input, RawVerdict, Verdict};
use crate::types::{Incarnation, MemberId};
use crate::watermark::{Mark, Record};

fn members() -> [MemberId; 3] {
    [1, 2, 3].map(id)
}

#[test]
fn a_refused_member_begins_above_what_was_recorded() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    for peer in [x, y] {
        cluster.asks(b, peer, Incarnation { number: 9, id: [5; 16] });
    }
    cluster.run();
    cluster.reboot(b);
    assert_eq!(cluster.incarnation_of(b).number, 2);
    let refused = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = Arc::clone(&refused);
    cluster.hold_back(move |_, _, message| {
        if let Message::RecoveryAnswer(RecoveryAnswer { asked, body: RecoveryBody::Refused(_) }) =
            message
        {
            seen.lock().unwrap().insert(asked.number);
        }
        false
    });
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    assert_eq!(*refused.lock().unwrap(), BTreeSet::from([2]), "and none of those between");
    let signed_incarnation = cluster.incarnation_of(b);
    assert!(signed_incarnation.number >= 10, "{signed_incarnation}");
    assert_eq!(cluster.disk(b).own, signed_incarnation);
    for peer in [x, y] {
        assert_eq!(cluster.disk(peer).incarnations[&b].incarnation(), signed_incarnation);
    }
    // x and b need each other now, and know as whom on the link that they have.
    cluster.kill(y);
    assert!(cluster.signs(b, prevote(5, 1, 6)) && cluster.signs(x, prevote(6, 1, 6)));
}

#[test]
fn who_is_refused_again_while_it_begins_above_is_not_stopped() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    for peer in [x, y] {
        cluster.asks(b, peer, Incarnation { number: 9, id: [5; 16] });
    }
    cluster.run();
    cluster.reboot(b);
    cluster.nodes.get_mut(&b).unwrap().slow_lives = true;
    cluster.join(b, &[x, y]);
    cluster.nodes.get_mut(&b).unwrap().slow_lives = false;
    cluster.run();
    assert_eq!(cluster.nodes[&b].superseded, None);
    assert!(cluster.is_state_current(b));
}

#[test]
fn a_member_that_has_lost_its_state_is_asked_again_as_soon_as_it_is_proven() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, lost, asks] = members();
    for member in [lost, asks] {
        cluster.crash(member);
    }
    let mut disk = cluster.disk(lost);
    disk.damage = Some(Damage::Unread);
    cluster.boot(lost, lost, disk);
    let disk = cluster.disk(asks);
    cluster.boot(asks, asks, disk);
    cluster.join(asks, &[x, lost]);
    assert!(!cluster.is_state_current(asks), "one of the two can say nothing yet");
    cluster.join(lost, &[x]);
    assert!(
        cluster.is_state_current(lost) && cluster.is_state_current(asks),
        "and no time has passed"
    );
}

#[test]
fn a_member_that_begins_anew_is_asked_again_at_once_by_one_that_it_has_answered_before() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    for member in [b, y] {
        cluster.reboot(member);
    }
    // The two answer each other, and only then x says that somewhere else one of them has begun.
    cluster.join(b, &[y]);
    cluster.asks(b, x, Incarnation { number: 9, id: [5; 16] });
    cluster.run();
    cluster.join(b, &[x]);
    assert!(cluster.is_state_current(b) && cluster.incarnation_of(b).number >= 10);
    cluster.join(y, &[x]);
    assert!(cluster.is_state_current(y), "and no time has passed");
}

#[test]
fn what_was_asked_before_a_quorum_was_proven_is_signed_as_soon_as_it_is() {
    let mut cluster = Cluster::whole_of_leaders(3);
    let [x, b, y] = members();
    for member in [b, y] {
        cluster.reboot(member);
        cluster.cut(x, member);
    }
    cluster.join(b, &[x]);
    cluster.join(y, &[x]);
    let ticket = cluster.ask(x, prevote(5, 1, 6), None);
    cluster.run();
    assert!(cluster.reply(x, ticket).is_none(), "nobody else is proven");
    cluster.join(b, &[y]);
    let reply = cluster.reply(x, ticket).expect("no time has passed");
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
}

#[test]
fn of_two_starts_with_one_number_the_lower_id_begins_above() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    let (clone, disk) = (clone_of(b), cluster.disk(b));
    cluster.crash(b);
    cluster.boot(b, b, disk.clone());
    cluster.boot(clone, b, disk);
    let (lower, higher) = (cluster.incarnation_of(b), cluster.incarnation_of(clone));
    assert!(lower.number == higher.number && lower < higher);
    cluster.join(clone, &[x, y]);
    assert_eq!(cluster.incarnation_of(clone), higher);
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    assert!(cluster.incarnation_of(b).number > higher.number);
}

#[test]
fn a_file_that_cannot_be_read_is_not_begun_anew_because_nobody_has_one() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    cluster.tamper = Some(|message, _, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given { watermarks, .. } = &mut answer.body
        {
            watermarks.clear();
        }
    });
    cluster.crash(b);
    let mut disk = cluster.disk(b);
    disk.damage = Some(Damage::Unread);
    cluster.boot(b, b, disk);
    cluster.join(b, &[x, y]);
    cluster.pass(Duration::from_secs(3));
    assert!(!cluster.is_state_current(b));
    assert_eq!(cluster.nodes[&b].writes.len(), 0);
    let why = cluster.nodes[&b].engine.snapshot().recovery.unwrap().missing;
    assert!(why[&y].as_ref().unwrap().contains("has no watermark for chain"), "{why:?}");
    // They are asked again: one of them may have it later.
    cluster.tamper = None;
    cluster.pass(Duration::from_secs(3));
    assert!(cluster.is_state_current(b));
}

#[test]
fn a_file_that_cannot_be_read_is_made_whole_from_what_the_others_know() {
    for (is_signed, damage) in [
        (false, Damage::Unread),
        (true, Damage::Unread),
        (true, Damage::Half(Box::new(Record::at_mark(Mark::signed(prevote(4, 1, 6)), WALL)))),
        (true, Damage::Half(Box::new(Record::at_mark(Mark::signed(prevote(5, 1, 6)), WALL)))),
    ] {
        let mut cluster = Cluster::of_leaders(2, 3);
        let [x, b, y] = members();
        cluster.crash(b);
        if is_signed {
            assert!(cluster.signs(x, prevote(5, 1, 6)));
        }
        let mut disk = cluster.disk(b);
        disk.damage = Some(damage);
        cluster.boot(b, b, disk);
        cluster.nodes.get_mut(&b).unwrap().slow_disk = true;
        cluster.join(b, &[x, y]);
        assert!(!cluster.is_state_current(b), "before it is written");
        cluster.nodes.get_mut(&b).unwrap().slow_disk = false;
        cluster.run();
        assert!(cluster.is_state_current(b));
        let expected = is_signed.then(|| prevote(5, 1, 6).hrs());
        assert_eq!(cluster.nodes[&b].file.record().hrs(), expected);
        assert!(cluster.signs(b, prevote(6, 1, 6)));
    }
}

#[test]
fn an_answer_further_up_than_a_height_may_jump_counts_as_not_given_and_is_named() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    assert!(cluster.signs(b, prevote(5, 1, 6)));
    cluster.crash(b);
    let disk = cluster.disk(b);
    cluster.tamper = Some(|message, from, _| {
        if let (Message::RecoveryAnswer(answer), true) = (message, from == id(3))
            && let RecoveryBody::Given { watermarks, .. } = &mut answer.body
        {
            watermarks[0].mark = Some(Mark::bytes_unknown(prevote(9_000_000, 1, 6).hrs()));
        }
    });
    cluster.boot(b, b, disk);
    cluster.join(b, &[x, y]);
    assert!(!cluster.is_state_current(b));
    let recovery = cluster.nodes[&b].engine.snapshot().recovery.unwrap();
    assert_eq!(recovery.counted.into_iter().collect::<Vec<_>>(), [x]);
    let why = recovery.missing[&y].clone().unwrap();
    assert!(why.contains("9000000") && why.contains("state raise"), "{why}");
    cluster.tamper = None;
    cluster.pass(Duration::from_millis(1100));
    assert!(cluster.is_state_current(b), "y was asked again");
    assert!(cluster.nodes[&b].file.record().hrs().unwrap().height < prevote(6, 1, 6).hrs().height);
}

const RAW: Dialect =
    Dialect { version: Version::V1, non_rp_extensions: false, raw_bytes: RawBytes::SignBytes };

#[test]
fn a_whole_key_signs_no_raw_bytes_before_its_member_is_proven() {
    let mut cluster = Cluster::whole_speaking(3, |_| RAW);
    let [x, b, y] = members();
    cluster.reboot(b);
    let message = RawMessage::Plain(b"hello, world".to_vec());
    let verdict = cluster.answer_raw(b, message.clone()).verdict;
    assert!(matches!(verdict, RawVerdict::NotNow(_)), "{verdict:?}");
    cluster.join(b, &[x, y]);
    let verdict = cluster.answer_raw(b, message).verdict;
    assert!(matches!(verdict, RawVerdict::Signed(_)), "{verdict:?}");
}

#[test]
fn an_unproven_member_gives_neither_share_nor_raw_share_nor_approval_nor_nonces() {
    for mut cluster in [Cluster::speaking(2, 2, |_| RAW), Cluster::whole_of_leaders(2)] {
        let (x, b) = (id(1), id(2));
        cluster.input(x, Input::Leader(Some(x)));
        cluster.hold_back(move |_, to, message| {
            let is_raw = matches!(message, Message::RawShareRequest(_));
            to == b
                && (is_raw
                    || matches!(message, Message::ShareRequest(_) | Message::ApprovalRequest(_)))
        });
        cluster.ask(x, prevote(5, 1, 6), None);
        let is_split = !cluster.key.is_whole();
        if is_split {
            cluster.ask_raw(x, RawMessage::Plain(b"hello, world".to_vec()));
        }
        cluster.run();
        let mut requests = cluster.caught();
        assert_eq!(requests.len(), 1 + usize::from(is_split));
        cluster.reboot(b);
        // Nobody is told that it is proven, and nobody answers it.
        let signed_incarnation = cluster.incarnation_of(b);
        for (_, _, message) in &mut requests {
            let sets = match message {
                Message::ShareRequest(request) => &mut request.sets,
                Message::RawShareRequest(request) => &mut request.sets,
                Message::ApprovalRequest(ask) => {
                    ask.asked.insert(b, signed_incarnation);
                    continue;
                }
                other => panic!("{other:?}"),
            };
            sets[0].signers.get_mut(&b).unwrap().incarnation = signed_incarnation;
        }
        cluster.connect(b, x);
        cluster.wire.retain(|(from, _, _)| *from == b);
        cluster.hold_back(move |from, _, _| from == b);
        while cluster.nodes.get_mut(&b).unwrap().engine.idle(cluster.now) {}
        cluster.wire.extend(requests);
        cluster.run();
        let (mut is_recovering, mut others) = (0, Vec::new());
        for (_, _, message) in cluster.caught() {
            match message {
                Message::Answer(answer) => {
                    assert_eq!(answer.body, AnswerBody::Failed(Failure::Fenced));
                    is_recovering += 1;
                }
                Message::RawAnswer(answer) => {
                    assert_eq!(answer.body, RawAnswerBody::Failed(Failure::Fenced));
                    is_recovering += 1;
                }
                other => others.push(other),
            }
        }
        assert_eq!(is_recovering, 1 + usize::from(is_split));
        let nonces = |message: &Message| matches!(message, Message::Commitments(_));
        assert!(!others.iter().any(nonces), "{others:?}");
        assert_eq!(cluster.nodes[&b].file.record().hrs(), None);
    }
}

#[test]
fn a_question_that_comes_after_the_proof_leaves_nobody_out() {
    for mut cluster in [Cluster::of_leaders(2, 3), Cluster::whole_of_leaders(3)] {
        let [x, b, y] = members();
        cluster.ask_recovery(b, cluster.incarnation_of(b), x);
        cluster.run();
        cluster.kill(y);
        let reply = cluster.answer(x, prevote(5, 1, 6), None);
        assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
    }
}

#[test]
fn a_start_that_could_not_be_recorded_is_answered_when_it_asks_again() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    for peer in [x, y] {
        cluster.nodes.get_mut(&peer).unwrap().slow_lives = true;
    }
    cluster.reboot(b);
    cluster.join(b, &[x, y]);
    for peer in [x, y] {
        cluster.nodes.get_mut(&peer).unwrap().incarnations.clear();
        cluster.input(peer, Input::IncarnationNotStored(b));
        cluster.nodes.get_mut(&peer).unwrap().slow_lives = false;
    }
    cluster.run();
    assert!(!cluster.is_state_current(b), "what is not on disk is not answered");
    cluster.pass(Duration::from_secs(3));
    assert!(cluster.is_state_current(b));
}

#[test]
fn a_member_that_cannot_write_what_its_recovery_has_found_is_never_proven_and_says_so() {
    for failure in [Input::AdoptionFailed, Input::WriteFailed { chain: chain() }] {
        let mut cluster = Cluster::of_leaders(2, 3);
        let [x, b, y] = members();
        let old = cluster.disk(b);
        assert!(cluster.signs(x, prevote(5, 1, 6)));
        cluster.crash(b);
        cluster.boot(b, b, old);
        let node = cluster.nodes.get_mut(&b).unwrap();
        (node.slow_disk, node.slow_lives) = (true, true);
        cluster.join(b, &[x, y]);
        cluster.input(b, failure);
        // Whatever is written after all is not enough.
        let node = cluster.nodes.get_mut(&b).unwrap();
        (node.slow_disk, node.slow_lives) = (false, false);
        cluster.run();
        assert!(!cluster.is_state_current(b));
        assert!(cluster.nodes[&b].engine.snapshot().recovery.unwrap().failed);
        assert!(cluster.signs(x, prevote(6, 1, 6)), "x and y need it for nothing");
    }
}
