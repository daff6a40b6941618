//! Tests what a cosigner testifies about a vote, and when a vote is judged foreign.
//!
//! [`Testimony`] and [`Provenance`] define the terms.

use ed25519_dalek::{Signer as _, SigningKey};

use super::Testimony::{Agreed, BeforeReset, Covered, Denied, Expected, Unknown};
use super::*;
use crate::privval::{Vote, VoteKind};
use crate::types::{Algorithm, Height, PublicKey, Round, Timestamp, UnixMillis};
use crate::watermark::{KeyEvent, Mark, transition};

const SECONDS: i64 = 1_800_000_000;
const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

fn height(height: i64) -> Height {
    Height::new(height).unwrap()
}

/// A nil precommit, `later` seconds after [`NOW`].
fn vote(at: i64, later: i64) -> Fields {
    Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height: height(at),
        round: Round::new(0).unwrap(),
        block_id: None,
        timestamp: Timestamp::new(SECONDS + later, 0).unwrap(),
    })
}

fn claim(at: i64, later: i64) -> Claim {
    Claim::Vote(vote(at, later), VoteEncoding::default())
}

fn record(at: i64) -> Record {
    Record::at_mark(Mark::signed(vote(at, 0)), NOW)
}

fn after(record: &Record, event: KeyEvent<'_>) -> Record {
    transition(Some(record), event, NOW).unwrap().record().clone()
}

#[test]
fn a_cosigner_denies_only_votes_above_its_start_that_it_never_agreed_to() {
    let mut agreements = Agreements::above(record(5).hrs());
    [vote(6, 0), vote(6, 1), vote(8, 0)].iter().for_each(|vote| agreements.add(vote));

    let claims = [claim(5, 9), claim(6, 0), claim(6, 1), claim(6, 2), claim(7, 0), claim(9, 0)];
    let testimonies = claims.map(|claim| agreements.testify(&record(8), &claim));
    assert_eq!(testimonies, [Covered, Agreed, Agreed, Denied, Denied, Denied]);
}

#[test]
fn vote_evicted_from_the_agreements_is_not_denied() {
    let mut agreements = Agreements::above(None);
    let last = i64::try_from(MAX_AGREEMENTS).unwrap() + 2;
    (1..=last).for_each(|at| agreements.add(&vote(at, 0)));

    let testimonies = [claim(2, 0), claim(3, 0), claim(3, 1)]
        .map(|observed| agreements.testify(&record(last), &observed));
    assert_eq!(testimonies, [Covered, Agreed, Denied]);
}

#[test]
fn a_timestamp_that_is_not_signed_is_not_compared() {
    let mut agreements = Agreements::above(None);
    agreements.add(&vote(6, 1));
    let encoding = VoteEncoding::NoTimestamp;
    let observed = Claim::Vote(encoding.signed_fields(&vote(6, 2)), encoding);
    assert_eq!(agreements.testify(&record(6), &observed), Agreed);
}

#[test]
fn votes_expected_from_another_signer_are_not_denied() {
    let limited = after(&record(5), KeyEvent::SetCeiling(Some(height(7))));
    for (record, expected) in [
        (Record::staged(NOW), [Expected, Expected]),
        (after(&record(5), KeyEvent::HandOver), [Expected, Expected]),
        (after(&record(5), KeyEvent::LeaveOut), [Expected, Expected]),
        (after(&limited, KeyEvent::Suspend(&vote(6, 0))), [Denied, Expected]),
        (limited, [Denied, Expected]),
    ] {
        let agreements = Agreements::above(None);
        let testimonies =
            [claim(7, 0), claim(8, 0)].map(|claim| agreements.testify(&record, &claim));
        assert_eq!(testimonies, expected, "{record:?}");
    }
}

#[test]
fn votes_of_the_chain_before_a_reset_are_not_denied() {
    let reset = after(&record(900), KeyEvent::Reset);
    let agreements = Agreements::above(None);
    let testimonies = [-5, 60, 61].map(|later| agreements.testify(&reset, &claim(900, later)));
    assert_eq!(testimonies, [BeforeReset, BeforeReset, Denied]);
}

#[test]
fn a_step_without_content_is_denied_only_if_nothing_was_signed_there() {
    let mut agreements = Agreements::above(record(4).hrs());
    [vote(5, 0), vote(7, 0)].iter().for_each(|vote| agreements.add(vote));
    let testimonies =
        [4, 5, 6, 8].map(|at| agreements.testify(&record(7), &Claim::Step(vote(at, 0).hrs())));
    assert_eq!(testimonies, [Covered, Agreed, Denied, Denied]);
}

/// A statement from a member in its first incarnation, with a threshold of three.
fn statement(member: u64, testimony: Testimony, setup: u8) -> Statement {
    let member = MemberId::new(member).unwrap();
    let incarnations = [(member, Incarnation { number: 1, id: [0; 16] })].into();
    Statement { member, incarnations, testimony, setup: [setup; 32], threshold: 3 }
}

#[test]
fn denial_from_a_superseded_incarnation_is_ignored() {
    for (number, expected) in [(1, Provenance::Foreign), (2, Provenance::Undecided)] {
        let [own, mut peer, copy] = [1, 2, 3].map(|member| statement(member, Denied, 1));
        peer.incarnations.insert(copy.member, Incarnation { number, id: [0; 16] });
        assert_eq!(
            judge(&own, &[peer, copy].map(|statement| (statement.member, statement)).into()),
            expected
        );
    }
}

#[test]
fn a_vote_is_foreign_only_if_a_threshold_with_the_same_shares_deny_it() {
    let judged = |own, others: &[(Testimony, u8)]| {
        let others =
            (2..).zip(others).map(|(id, &(testimony, setup))| statement(id, testimony, setup));
        judge(&statement(1, own, 1), &others.map(|other| (other.member, other)).collect())
    };

    assert_eq!(judged(Denied, &[(Denied, 1), (Denied, 1), (Agreed, 1)]), Provenance::Foreign);
    assert_eq!(judged(Unknown, &[(Denied, 1); 3]), Provenance::Foreign);
    assert_eq!(judged(Denied, &[(Denied, 1), (Covered, 1)]), Provenance::Unconfirmed);
    assert_eq!(judged(Denied, &[(Denied, 1), (Unknown, 1)]), Provenance::Undecided);
    assert_eq!(judged(Denied, &[(Denied, 1), (Denied, 2)]), Provenance::Undecided);
}

#[test]
fn cannot_tell_counts_only_with_a_threshold_of_cosigners_that_could_sign() {
    let judged = |others: &[Testimony]| {
        let others = (2..).zip(others).map(|(id, testimony)| statement(id, *testimony, 1));
        judge(&statement(1, Denied, 1), &others.map(|other| (other.member, other)).collect())
    };

    assert_eq!([Agreed, BeforeReset].map(|other| judged(&[other])), [Provenance::Explained; 2]);
    assert_eq!(judged(&[Covered, Covered]), Provenance::Unconfirmed);
    for others in [&[Covered][..], &[Covered, Expected], &[Denied, Expected], &[Covered, Unknown]] {
        assert_eq!(judged(others), Provenance::Undecided, "{others:?}");
    }
}

#[derive(Clone, Debug, PartialEq)]
struct Seen(Fields);

impl AsRef<Fields> for Seen {
    fn as_ref(&self) -> &Fields {
        &self.0
    }
}

fn seen(at: i64) -> Seen {
    Seen(vote(at, 0))
}

#[test]
fn clearing_one_unexplained_vote_clears_no_other() {
    let mut votes = SeenVotes::default();
    (5..=100).for_each(|at| votes.record(&seen(at), Denied, Provenance::Undecided));
    assert_eq!((votes.unexplained().len(), votes.highest()), (32, Some(&seen(100))));

    (6..=100).rev().for_each(|at| votes.record(&seen(at), Denied, Provenance::Explained));
    assert_eq!((votes.unexplained(), votes.highest()), (&[seen(5)][..], Some(&seen(5))));
}

#[test]
fn answered_and_expected_votes_are_kept_but_not_unexplained() {
    for (own, verdict, is_kept, is_unexplained) in [
        (Denied, Provenance::Foreign, true, false),
        (Denied, Provenance::Unconfirmed, true, false),
        (Expected, Provenance::Undecided, true, false),
        (Unknown, Provenance::Foreign, true, true),
        (Covered, Provenance::Undecided, false, false),
        (Expected, Provenance::Explained, false, false),
    ] {
        let mut votes = SeenVotes::default();
        [9, 7].into_iter().for_each(|at| votes.record(&seen(at), own, verdict));
        assert_eq!(votes.highest(), is_kept.then_some(&seen(9)), "{own:?} {verdict:?}");
        assert_eq!(!votes.unexplained().is_empty(), is_unexplained, "{own:?} {verdict:?}");
    }
}

#[test]
fn suspended_key_still_waits_for_an_unexplained_vote() {
    let suspended = after(&record(5), KeyEvent::Suspend(&vote(7, 0)));
    let hold = Hold { unexplained: Some(height(7)), ..Hold::default() };
    assert_eq!(hold.withholds(&suspended, height(8)), Some(Withheld::Unexplained(height(7))));
    assert_eq!(Hold::default().withholds(&suspended, height(8)), None);
}

#[test]
fn cosigner_without_a_required_rpc_gives_no_share_but_passes_requests_on() {
    let hold = Hold { lacks_required_rpc: true, ..Hold::default() };
    let next = vote(8, 0).hrs();
    assert_eq!(hold.withholds(&record(5), next.height), Some(Withheld::NoRpc));
    assert_eq!(hold.delays(&record(5), next), None);

    let hold = Hold { unexplained: Some(height(7)), ..hold };
    assert_eq!(hold.delays(&record(5), next), Some(Withheld::Unexplained(height(7))));
}

#[test]
fn first_check_expires_with_an_activation_or_the_end_of_a_pause() {
    let checked = record(5);
    let hold = Hold { required: Some(FirstCheck(Some(checked.epochs()))), ..Hold::default() };
    let paused = after(&checked, KeyEvent::SetCeiling(Some(height(9))));
    let handed_over = after(&checked, KeyEvent::HandOver);
    for record in [&checked, &paused, &handed_over] {
        assert_eq!(hold.withholds(record, height(8)), None, "{record:?}");
    }

    let last = Mark::signed(vote(7, 0));
    let activated = after(&handed_over, KeyEvent::Activate { last: &last, active: &[] });
    for record in [after(&paused, KeyEvent::SetCeiling(None)), activated] {
        assert_eq!(hold.withholds(&record, height(8)), Some(Withheld::Unchecked), "{record:?}");
    }
}

#[test]
fn only_a_signature_of_this_key_for_this_chain_is_proof() {
    let key = SigningKey::from_bytes(&[7; 32]);
    let verifier = Verifier::new(&PublicKey::ed25519(key.verifying_key().to_bytes())).unwrap();
    let encoding = VoteEncoding::default();
    let chain = ChainId::new("c").unwrap();
    let signed = key.sign(&encoding.sign_bytes(&chain, &vote(5, 0)));
    let signature = Signature::new(Algorithm::Ed25519, signed.to_bytes());
    let verify = |chain: &str, fields| {
        let chain = ChainId::new(chain).unwrap();
        SignedVote::verify(&chain, &verifier, encoding, &fields, &signature)
    };

    assert_eq!(verify("c", vote(5, 0)).unwrap().claim(), claim(5, 0));
    assert_eq!([verify("d", vote(5, 0)), verify("c", vote(5, 1))], [None, None]);
}
