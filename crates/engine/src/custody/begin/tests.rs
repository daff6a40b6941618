//! Tests of the rules for activating a staged key, and for aborting a migration.

use cosigner_core::privval::{BlockId, Fields, Vote, VoteKind};
use cosigner_core::types::{Height, MemberId, Round, Timestamp, UnixMillis};
use cosigner_core::watermark::{InactiveReason, KeyEvent, transition};

use super::*;

const NOW: UnixMillis = UnixMillis(1);

/// Member 1 has a staged key. Member 2 replies with `second`, or does not answer.
fn abort_check(second: Option<(&ApprovedStates, Record)>) -> AbortCheck {
    let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());
    let reply = |approved: &ApprovedStates, own| {
        approved.reply(&chain(), KeyId::from_bytes([7; 32]), own, false)
    };
    let first = (one, reply(&ApprovedStates::default(), Record::staged(NOW)));
    let second = second.map(|(approved, own)| (two, reply(approved, own)));
    BeginReplies([first].into_iter().chain(second).collect()).abort_check(&[one, two].into())
}

fn chain() -> ChainId {
    ChainId::new("chain-1").unwrap()
}

fn up_to(height: i64) -> LastSigned {
    LastSigned::from_mark(
        &chain(),
        Record::floor(Height::new(height).unwrap(), NOW).mark().unwrap(),
    )
}

/// Replies of members 2, 3, …, whose keys are staged and who have approved these states.
fn replies<const N: usize>(approved: [LastSigned; N]) -> BeginReplies {
    let reply = |(id, last)| {
        let response = BeginReply {
            handover_epoch: None,
            handover_rank: None,
            approved: Some(last),
            signing_record: None,
            is_active: false,
            last_signature: None,
        };
        (MemberId::new(id).unwrap(), response)
    };
    BeginReplies((2..).zip(approved).map(reply).collect())
}

#[test]
fn state_is_rejected_if_a_later_one_is_approved() {
    let mut states = ApprovedStates::default();
    let later = up_to(7).hrs;
    let mut approve = |height, others| {
        states.approve(&chain(), up_to(height), Occasion::default(), None, &others, 2)
    };
    let second = MemberId::new(2).unwrap();

    assert_eq!(approve(3, replies([up_to(7)])), Err(StaleStateError::ApprovedBy(second, later)));
    assert_eq!(approve(3, replies([])), Ok(up_to(3)));
    assert_eq!(approve(7, replies([up_to(3)])), Ok(up_to(7)));
    assert_eq!(approve(3, replies([up_to(3)])), Err(StaleStateError::ApprovedHere(later)));

    assert!(states.agreed(&chain(), None, &replies([up_to(7), up_to(3)]), 2, None).is_some());
    assert!(states.agreed(&chain(), None, &replies([up_to(7), up_to(8)]), 2, None).is_none());
}

#[test]
fn recovered_key_counts_a_distant_approval_only_if_the_chain_has_passed_it() {
    let own = cosigner_core::added_key::lost_key(7, NOW);
    let is_agreed = |height, other, chain_height| {
        let (mut states, occasion) = (ApprovedStates::default(), Occasion::default());
        states.approve(&chain(), up_to(height), occasion, Some(&own), &replies([]), 2).unwrap();
        states.agreed(&chain(), Some(&own), &replies([up_to(other)]), 2, chain_height).is_some()
    };

    assert!(is_agreed(50_000, 100, Some(49_997)) && is_agreed(110, 100, None));
    assert!(!is_agreed(50_000, 100, Some(5000)) && !is_agreed(50_000, 100, None));
    assert!(!is_agreed(100, 50_000, Some(97)));
}

#[test]
fn peers_approvals_do_not_replace_the_local_approval() {
    let mut states = ApprovedStates::default();
    let peers = replies([up_to(7), up_to(7)]);
    assert_eq!(states.agreed(&chain(), None, &peers, 2, None), None);

    states.approve(&chain(), up_to(7), Occasion::default(), None, &peers, 2).unwrap();
    assert_eq!(states.agreed(&chain(), None, &peers, 2, None), Some(up_to(7).mark(&chain())));
}

#[test]
fn activation_returns_the_approved_state_once() {
    let mut states = ApprovedStates::default();
    states.approve(&chain(), up_to(7), Occasion::default(), None, &replies([]), 2).unwrap();
    assert_eq!(states.note_activated(&chain()), Some(up_to(7).mark(&chain())));
    assert_eq!(states.note_activated(&chain()), None);
}

#[test]
fn state_below_a_signature_known_to_a_peer_is_rejected() {
    let mut others = replies([up_to(3)]);
    let later = up_to(7).hrs;
    others.0.values_mut().for_each(|reply| reply.last_signature = Some(later));
    let approved = ApprovedStates::default().approve(
        &chain(),
        up_to(3),
        Occasion::default(),
        None,
        &others,
        2,
    );
    assert_eq!(approved, Err(StaleStateError::Signed(later)));
}

#[test]
fn conflicting_states_at_one_step_leave_the_content_unknown() {
    let vote = |block| {
        let kind = VoteKind::Precommit;
        let height = Height::new(5).unwrap();
        let round = Round::new(0).unwrap();
        let block_id = BlockId::new(Some([block; 32]), 1, Some([block; 32]));
        let timestamp = Timestamp::new(1, 0).unwrap();
        let fields = Fields::Vote(Vote { kind, height, round, block_id, timestamp });
        LastSigned::from_mark(&chain(), &Mark::signed(fields))
    };

    let [one, other] = [1, 2].map(vote);
    let unknown = LastSigned::from_mark(&chain(), &Mark::bytes_unknown(one.hrs));
    let mut states = ApprovedStates::default();
    let mut approve = |last: &LastSigned, others| {
        states.approve(&chain(), last.clone(), Occasion::default(), None, &others, 2)
    };

    assert_eq!(approve(&one, replies([one.clone()])), Ok(one.clone()));
    assert_eq!(approve(&other, replies([])), Ok(unknown.clone()));

    let fresh = ApprovedStates::default().approve(
        &chain(),
        one,
        Occasion::default(),
        None,
        &replies([other]),
        2,
    );
    assert_eq!(fresh, Ok(unknown));
}

#[test]
fn peer_floor_does_not_hide_cosigners_activated_below_a_later_state() {
    let at =
        |height| Mark::bytes_unknown(Hrs { round: Round::new(0).unwrap(), ..up_to(height).hrs });

    let below = |third: Record| {
        let reply = |(id, own)| {
            let key = KeyId::from_bytes([7; 32]);
            (MemberId::new(id).unwrap(), ApprovedStates::default().reply(&chain(), key, own, true))
        };
        let all = [(2, Record::imported(at(5), NOW)), (3, third)];
        BeginReplies(all.map(reply).into()).active_below(&at(7))
    };

    assert_eq!(below(Record::imported(at(9), NOW)), []);
    assert_eq!(below(Record::floor(Height::new(9).unwrap(), NOW)), [MemberId::new(2).unwrap()]);
}

#[test]
fn abort_is_safe_only_if_all_keys_are_staged_unapproved_and_unused() {
    let staged_record = Record::staged(NOW);
    let signed = Record::floor(Height::new(9).unwrap(), NOW);
    let none = ApprovedStates::default();
    let mut approved = ApprovedStates::default();
    approved
        .approve(
            &chain(),
            up_to(9),
            Occasion::from_record(&staged_record),
            Some(&staged_record),
            &replies([]),
            2,
        )
        .unwrap();

    assert!(abort_check(Some((&none, staged_record.clone()))).is_safe());
    assert!(!abort_check(None).is_safe());
    assert!(!abort_check(Some((&approved, staged_record))).is_safe());
    assert!(!abort_check(Some((&none, Record::never_signed(NOW)))).is_safe());
    assert!(
        !abort_check(Some((&none, signed.with_inactive_reason(Some(InactiveReason::LeftOut)))))
            .is_safe()
    );
}

/// A record at the end of `height`, after an event at the time `at`.
fn after(height: i64, event: KeyEvent<'_>, at: u64) -> Record {
    let own = Record::floor(Height::new(height).unwrap(), NOW);
    transition(Some(&own), event, UnixMillis(at)).unwrap().record().clone()
}

/// Replies of members 2, 3, …, which were activated above `height` at these times.
fn activated<const N: usize>(height: i64, times: [u64; N]) -> BeginReplies {
    let reply = |(id, at)| {
        let last = up_to(height).mark(&chain());
        let event = KeyEvent::Activate { last: &last, active: &[] };
        let own = transition(Some(&Record::staged(NOW)), event, UnixMillis(at)).unwrap();
        let key = KeyId::from_bytes([7; 32]);
        let reply = ApprovedStates::default().reply(&chain(), key, own.record().clone(), true);
        (MemberId::new(id).unwrap(), BeginReply { handover_rank: None, ..reply })
    };
    BeginReplies((2..).zip(times).map(reply).collect())
}

#[test]
fn repeated_state_does_not_lift_a_later_handover() {
    let approve = |own: &Record, height, peers| {
        ApprovedStates::default()
            .approve(&chain(), up_to(height), Occasion::from_record(own), Some(own), &peers, 2)
            .is_ok()
    };
    let [exported, left_out] =
        [KeyEvent::HandOver, KeyEvent::LeaveOut].map(|event| after(7, event, 50));

    for own in [&exported, &left_out] {
        assert!(!approve(own, 7, replies([])));
        assert!(approve(own, 8, replies([])));
    }
    assert!(!approve(&exported, 7, activated(7, [40, 60])));
    assert!(approve(&exported, 7, activated(7, [60, 60])));
    assert!(!approve(&left_out, 7, activated(7, [40])));
    assert!(approve(&left_out, 7, activated(7, [40, 40])));
}

#[test]
fn exported_state_is_rejected_by_a_cosigner_that_missed_the_last_signature() {
    let exported = Hrs { round: Round::new(0).unwrap(), ..up_to(7).hrs };
    let last = LastSigned::from_mark(&chain(), &Mark::bytes_unknown(exported));
    let mut peers = replies([up_to(3)]);
    peers.0.values_mut().for_each(|reply| reply.last_signature = Some(exported));

    let own = after(3, KeyEvent::HandOver, 50);
    let approved = ApprovedStates::default().approve(
        &chain(),
        last,
        Occasion::from_record(&own),
        Some(&own),
        &peers,
        2,
    );
    assert_eq!(approved, Err(StaleStateError::OwnExport));
}

#[test]
fn peer_that_was_past_the_state_before_a_handover_does_not_support_it() {
    let own = after(3, KeyEvent::HandOver, 50);
    let mut states = ApprovedStates::default();
    states
        .approve(&chain(), up_to(7), Occasion::from_record(&own), Some(&own), &replies([]), 2)
        .unwrap();

    assert_eq!(states.agreed(&chain(), Some(&own), &activated(7, [40]), 2, None), None);
    assert!(states.agreed(&chain(), Some(&own), &activated(7, [60]), 2, None).is_some());
}

#[test]
fn activation_counts_by_its_number_whatever_the_clocks_say() {
    let own = after(7, KeyEvent::HandOver, 50);
    let is_approved = |time, rank| {
        let mut peers = activated(7, [time, time]);
        peers.0.values_mut().for_each(|peer| peer.handover_rank = Some(rank));
        ApprovedStates::default()
            .approve(&chain(), up_to(7), Occasion::from_record(&own), Some(&own), &peers, 2)
            .is_ok()
    };

    assert!(is_approved(40, 2));
    assert!(!is_approved(60, 0));
}
