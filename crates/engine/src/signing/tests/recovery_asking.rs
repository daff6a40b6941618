//! State recovery (I8) at the recovering cosigner: which answers count, how damaged files are
//! repaired, and what the cosigner refuses until its disk is current.
//!
//! Until it has adopted its peers' watermarks, the cosigner answers signing requests with `Fenced`.
//! In most tests, b is recovering, and x and y are its peers.
//!
//! `process.rs` has the helpers that start, reboot and clone a process.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cosigner_core::privval::{Dialect, RawBytes, RawMessage, Version};
use cosigner_core::types::{Incarnation, MemberId};
use cosigner_core::watermark::{Mark, Record};

use super::cluster::{Cluster, START_TIME, chain, id, prevote};
use super::process::{Damage, clone_of};
use crate::protocol::{
    AnswerBody, Failure, Message, PeerKnowledge, RawAnswerBody, RecoveryAnswer, RecoveryBody,
};
use crate::signing::{Input, RawVerdict, SignVerdict};

fn members() -> [MemberId; 3] {
    [1, 2, 3].map(id)
}

/// A cosigner whose incarnation is refused retries directly above the one that its peers have
/// recorded.
#[test]
fn refused_incarnation_is_retried_above_the_recorded_one() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = members();
    for peer in [x, y] {
        cluster.queue_recovery_request(b, peer, Incarnation { number: 9, id: [5; 16] });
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
    assert_eq!(*refused.lock().unwrap(), BTreeSet::from([2]), "only one refusal is expected");
    let current = cluster.incarnation_of(b);
    assert!(current.number >= 10, "{current}");
    assert_eq!(cluster.disk(b).own, current);
    for peer in [x, y] {
        assert_eq!(cluster.disk(peer).incarnations[&b].incarnation(), current);
    }

    // With y down, x and b need each other. They learned the new incarnation without reconnecting.
    cluster.kill(y);
    assert!(cluster.signs(b, prevote(5, 1, 6)) && cluster.signs(x, prevote(6, 1, 6)));
}

/// A second refusal, which arrives while the higher incarnation is being stored, does not stop the
/// cosigner.
#[test]
fn second_refusal_during_an_incarnation_retry_is_not_fatal() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = members();
    for peer in [x, y] {
        cluster.queue_recovery_request(b, peer, Incarnation { number: 9, id: [5; 16] });
    }
    cluster.run();

    cluster.reboot(b);
    cluster.cosigners.get_mut(&b).unwrap().slow_recovery_writes = true;
    cluster.join(b, &[x, y]);
    cluster.cosigners.get_mut(&b).unwrap().slow_recovery_writes = false;
    cluster.run();

    assert_eq!(cluster.cosigners[&b].superseded, None);
    assert!(cluster.is_state_current(b));
}

#[test]
fn peer_with_lost_state_is_asked_again_once_proven() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, lost, requester] = members();
    for member in [lost, requester] {
        cluster.crash(member);
    }
    let mut disk = cluster.disk(lost);
    disk.damage = Some(Damage::Unreadable);
    cluster.start_with_recovery(lost, lost, disk);
    let disk = cluster.disk(requester);
    cluster.start_with_recovery(requester, requester, disk);

    cluster.join(requester, &[x, lost]);
    assert!(!cluster.is_state_current(requester), "the damaged peer must not answer yet");

    cluster.join(lost, &[x]);
    assert!(
        cluster.is_state_current(lost) && cluster.is_state_current(requester),
        "recovery must not wait for a timer"
    );
}

/// A peer that moves to a higher incarnation is asked again immediately, although it has already
/// answered.
#[test]
fn peer_with_a_new_incarnation_is_asked_again_immediately() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = members();
    for member in [b, y] {
        cluster.reboot(member);
    }

    // Cosigners b and y answer each other. Only then does x report a higher incarnation of b.
    cluster.join(b, &[y]);
    cluster.queue_recovery_request(b, x, Incarnation { number: 9, id: [5; 16] });
    cluster.run();
    cluster.join(b, &[x]);
    assert!(cluster.is_state_current(b) && cluster.incarnation_of(b).number >= 10);

    cluster.join(y, &[x]);
    assert!(cluster.is_state_current(y), "recovery must not wait for a timer");
}

/// A request that is waiting for a quorum is signed as soon as enough peers have recovered.
#[test]
fn pending_request_is_signed_once_a_quorum_is_proven() {
    let mut cluster = Cluster::whole_all_leaders(3);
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
    let reply = cluster.reply(x, ticket).expect("expected an immediate reply");
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
}

/// If two processes start with the same incarnation number, the one with the lower ID moves to a
/// higher number.
#[test]
fn incarnation_tie_moves_the_lower_id_to_a_higher_number() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = members();
    let clone = clone_of(b);
    let disk = cluster.disk(b);
    cluster.crash(b);
    cluster.start_with_recovery(b, b, disk.clone());
    cluster.start_with_recovery(clone, b, disk);
    let lower = cluster.incarnation_of(b);
    let higher = cluster.incarnation_of(clone);
    assert!(lower.number == higher.number && lower < higher);

    cluster.join(clone, &[x, y]);
    assert_eq!(cluster.incarnation_of(clone), higher);

    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    assert!(cluster.incarnation_of(b).number > higher.number);
}

/// An unreadable watermark file is not recreated as empty if no peer has a watermark for the chain.
#[test]
fn unreadable_watermark_is_not_recreated_if_no_peer_has_one() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = members();
    cluster.tamper = Some(|message, _, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &mut answer.body
        {
            watermarks.clear();
        }
    });

    cluster.crash(b);
    let mut disk = cluster.disk(b);
    disk.damage = Some(Damage::Unreadable);
    cluster.start_with_recovery(b, b, disk);
    cluster.join(b, &[x, y]);
    cluster.advance(Duration::from_secs(3));

    assert!(!cluster.is_state_current(b));
    assert_eq!(cluster.cosigners[&b].writes.len(), 0);
    let missing = cluster.cosigners[&b].engine.snapshot().recovery.unwrap().missing;
    assert!(missing[&y].as_ref().unwrap().contains("has no watermark for chain"), "{missing:?}");

    // The peers are asked again, because one of them may have the watermark later.
    cluster.tamper = None;
    cluster.advance(Duration::from_secs(3));
    assert!(cluster.is_state_current(b));
}

/// A damaged watermark file is rewritten from the peers' answers before recovery completes.
#[test]
fn damaged_watermark_is_rebuilt_from_recovery_answers() {
    for (is_signed, damage) in [
        (false, Damage::Unreadable),
        (true, Damage::Unreadable),
        (
            true,
            Damage::OneSlotReadable(Box::new(Record::at_mark(
                Mark::signed(prevote(4, 1, 6)),
                START_TIME,
            ))),
        ),
        (
            true,
            Damage::OneSlotReadable(Box::new(Record::at_mark(
                Mark::signed(prevote(5, 1, 6)),
                START_TIME,
            ))),
        ),
    ] {
        let mut cluster = Cluster::all_leaders(2, 3);
        let [x, b, y] = members();
        cluster.crash(b);
        if is_signed {
            assert!(cluster.signs(x, prevote(5, 1, 6)));
        }

        let mut disk = cluster.disk(b);
        disk.damage = Some(damage);
        cluster.start_with_recovery(b, b, disk);
        cluster.cosigners.get_mut(&b).unwrap().slow_watermark_writes = true;
        cluster.join(b, &[x, y]);
        assert!(!cluster.is_state_current(b), "recovery must wait for the write");

        cluster.cosigners.get_mut(&b).unwrap().slow_watermark_writes = false;
        cluster.run();
        assert!(cluster.is_state_current(b));
        let expected = is_signed.then(|| prevote(5, 1, 6).hrs());
        assert_eq!(cluster.cosigners[&b].file.record().hrs(), expected);
        assert!(cluster.signs(b, prevote(6, 1, 6)));
    }
}

/// An answer beyond the height jump limit is ignored, and the status gives the reason.
#[test]
fn recovery_answer_beyond_the_height_jump_limit_is_ignored() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = members();
    assert!(cluster.signs(b, prevote(5, 1, 6)));
    cluster.crash(b);
    let disk = cluster.disk(b);

    cluster.tamper = Some(|message, from, _| {
        if from == id(3)
            && let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &mut answer.body
        {
            watermarks[0].mark = Some(Mark::bytes_unknown(prevote(9_000_000, 1, 6).hrs()));
        }
    });

    cluster.start_with_recovery(b, b, disk);
    cluster.join(b, &[x, y]);
    assert!(!cluster.is_state_current(b));
    let recovery = cluster.cosigners[&b].engine.snapshot().recovery.unwrap();
    assert_eq!(recovery.counted.into_iter().collect::<Vec<_>>(), [x]);
    let reason = recovery.missing[&y].clone().unwrap();
    assert!(reason.contains("9000000") && reason.contains("state raise"), "{reason}");

    cluster.tamper = None;
    cluster.advance(Duration::from_millis(1100));
    assert!(cluster.is_state_current(b), "y was asked again");
    assert!(
        cluster.cosigners[&b].file.record().hrs().unwrap().height < prevote(6, 1, 6).hrs().height
    );
}

const RAW: Dialect =
    Dialect { version: Version::V1, non_rp_extensions: false, raw_bytes: RawBytes::SignBytes };

#[test]
fn whole_key_signs_no_raw_bytes_during_state_recovery() {
    let mut cluster = Cluster::whole_with_dialects(3, |_| RAW);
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
fn unproven_cosigner_gives_no_shares_approvals_or_nonces() {
    for mut cluster in [Cluster::with_dialects(2, 2, |_| RAW), Cluster::whole_all_leaders(2)] {
        let x = id(1);
        let b = id(2);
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
        let mut requests = cluster.take_held();
        assert_eq!(requests.len(), 1 + usize::from(is_split));

        cluster.reboot(b);
        // Address the requests to the new incarnation, so that only the pending recovery can fail
        // them. No peer answers b, so it stays in recovery.
        let current = cluster.incarnation_of(b);
        for (_, _, message) in &mut requests {
            let sets = match message {
                Message::ShareRequest(request) => &mut request.sets,
                Message::RawShareRequest(request) => &mut request.sets,
                Message::ApprovalRequest(ask) => {
                    ask.asked.insert(b, current);
                    continue;
                }
                other => panic!("{other:?}"),
            };
            sets[0].signers.get_mut(&b).unwrap().incarnation = current;
        }

        cluster.connect(b, x);
        cluster.wire.retain(|(from, _, _)| *from == b);
        cluster.hold_back(move |from, _, _| from == b);
        while cluster.cosigners.get_mut(&b).unwrap().engine.idle(cluster.now) {}
        cluster.wire.extend(requests);
        cluster.run();

        let mut fenced_answers = 0;
        let mut others = Vec::new();
        for (_, _, message) in cluster.take_held() {
            match message {
                Message::Answer(answer) => {
                    assert_eq!(answer.body, AnswerBody::Failed(Failure::Fenced));
                    fenced_answers += 1;
                }
                Message::RawAnswer(answer) => {
                    assert_eq!(answer.body, RawAnswerBody::Failed(Failure::Fenced));
                    fenced_answers += 1;
                }
                other => others.push(other),
            }
        }

        assert_eq!(fenced_answers, 1 + usize::from(is_split));
        let nonces = |message: &Message| matches!(message, Message::Commitments(_));
        assert!(!others.iter().any(nonces), "{others:?}");
        assert_eq!(cluster.cosigners[&b].file.record().hrs(), None);
    }
}

/// A late recovery request for a peer's current incarnation does not exclude that peer from
/// signing.
#[test]
fn late_recovery_request_does_not_exclude_a_proven_peer() {
    for mut cluster in [Cluster::all_leaders(2, 3), Cluster::whole_all_leaders(3)] {
        let [x, b, y] = members();
        cluster.ask_recovery(b, cluster.incarnation_of(b), x);
        cluster.run();
        cluster.kill(y);
        let reply = cluster.answer(x, prevote(5, 1, 6), None);
        assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
    }
}

/// A peer that fails to store an incarnation does not answer, and answers the retry.
#[test]
fn recovery_request_is_answered_on_retry_after_a_failed_write() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = members();
    for peer in [x, y] {
        cluster.cosigners.get_mut(&peer).unwrap().slow_recovery_writes = true;
    }
    cluster.reboot(b);
    cluster.join(b, &[x, y]);

    for peer in [x, y] {
        cluster.cosigners.get_mut(&peer).unwrap().recovery_writes.clear();
        cluster.input(peer, Input::IncarnationNotStored(b));
        cluster.cosigners.get_mut(&peer).unwrap().slow_recovery_writes = false;
    }
    cluster.run();
    assert!(!cluster.is_state_current(b), "peers must not answer after a failed write");

    cluster.advance(Duration::from_secs(3));
    assert!(cluster.is_state_current(b));
}

#[test]
fn failed_recovery_write_leaves_the_cosigner_unproven() {
    for failure in [Input::AdoptionFailed, Input::WriteFailed { chain: chain() }] {
        let mut cluster = Cluster::all_leaders(2, 3);
        let [x, b, y] = members();
        let old = cluster.disk(b);
        assert!(cluster.signs(x, prevote(5, 1, 6)));

        cluster.crash(b);
        cluster.start_with_recovery(b, b, old);
        let cosigner = cluster.cosigners.get_mut(&b).unwrap();
        (cosigner.slow_watermark_writes, cosigner.slow_recovery_writes) = (true, true);
        cluster.join(b, &[x, y]);
        cluster.input(b, failure);

        // The cosigner stays in recovery even if the pending writes then succeed.
        let cosigner = cluster.cosigners.get_mut(&b).unwrap();
        (cosigner.slow_watermark_writes, cosigner.slow_recovery_writes) = (false, false);
        cluster.run();
        assert!(!cluster.is_state_current(b));
        assert!(cluster.cosigners[&b].engine.snapshot().recovery.unwrap().failed);
        assert!(cluster.signs(x, prevote(6, 1, 6)), "x and y must sign without b");
    }
}
