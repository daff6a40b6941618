//! Tests which approvals count, and what the receipt for a complete set contains.
//!
//! A whole key may sign only after a majority of the cosigners, including the coordinator, have
//! approved the same bytes. The receipt `Approved` proves that.

use super::*;
use crate::privval::{BlockId, Version, Vote, VoteKind, sign_bytes};
use crate::types::{Height, PublicKey, Round, Timestamp};

const SESSION: SessionId = SessionId([1; 16]);
const EXTENSION: &[u8] = b"an extension";
const V2: Dialect = Dialect {
    version: Version::V2,
    non_rp_extensions: true,
    raw_bytes: crate::privval::RawBytes::Off,
};

fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

fn precommit(height: i64) -> Fields {
    Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        block_id: BlockId::new(Some([0xaa; 32]), 7, Some([0xbb; 32])),
        timestamp: Timestamp::new(1_704_164_645, 6).unwrap(),
    })
}

fn extension() -> Extension {
    Extension::new(EXTENSION)
}

fn member(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

fn incarnation(number: u64) -> Incarnation {
    Incarnation { number, id: [number as u8; 16] }
}

fn key() -> KeyId {
    PublicKey::ed25519([9; 32]).id()
}

/// A session that member 1 coordinates. Each member's incarnation number is 10 plus its ID.
fn subject(members: u64) -> ApprovalSubject {
    ApprovalSubject {
        session: SESSION,
        coordinator: member(1),
        asked: (1..=members).map(|id| (member(id), incarnation(10 + id))).collect(),
        chain: chain(),
        dialect: Dialect::default(),
        vote_encoding: VoteEncoding::default(),
        key: key(),
        fields: precommit(5),
        extension: Some(extension()),
        wants_vote: true,
    }
}

/// The approval of a member that agrees to everything in [`subject`].
fn approval_from(by: u64) -> Approval {
    let content = content_hash(&key(), &bytes().0, Some(&extension()));
    Approval { coordinator: member(1), content, incarnation: incarnation(10 + by) }
}

/// The sign bytes of the vote and of its extension.
fn bytes() -> (Vec<u8>, Vec<u8>) {
    let extension = extension().sign_bytes(&chain(), precommit(5).hrs());
    (sign_bytes(&chain(), &precommit(5)), extension)
}

/// The coordinator's own approval in a cluster of this size.
fn own_approval(members: u64) -> OwnApproval {
    let needed = usize::try_from(members / 2 + 1).unwrap();
    OwnApproval { session: SESSION, approval: approval_from(1), needed }
}

/// A set in a cluster of three that needs one more approval, from any peer.
fn almost_complete() -> ApprovalSet {
    let mut set = ApprovalSet::new(subject(3)).unwrap();
    set.add_own(&own_approval(3)).unwrap();
    set
}

/// Asserts that an approval is refused and leaves the set incomplete. Returns the fault.
fn refused(member: MemberId, session: SessionId, approval: &Approval) -> ApprovalFault {
    let mut set = almost_complete();
    let fault = set.add(member, session, approval).unwrap_err();
    assert!(set.complete().is_err());
    fault
}

#[test]
fn quorum_with_own_approval_yields_a_receipt_for_the_exact_bytes() {
    for (members, others) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2), (7, 3)] {
        let mut set = ApprovalSet::new(subject(members)).unwrap();
        set.add_own(&own_approval(members)).unwrap();
        for other in 2..2 + others {
            set = *set.complete().unwrap_err();
            set.add(member(other), SESSION, &approval_from(other)).unwrap();
        }

        let approved = set.complete().unwrap();
        let (vote, extension) = bytes();
        assert_eq!(approved.vote(), Some(vote.as_slice()));
        assert_eq!(approved.extension(), Some(extension.as_slice()));
        assert_eq!(approved.max_message_len(), vote.len());
    }
}

#[test]
fn a_quorum_without_the_own_approval_is_not_complete() {
    let mut set = ApprovalSet::new(subject(3)).unwrap();
    for other in [2, 3] {
        set.add(member(other), SESSION, &approval_from(other)).unwrap();
    }
    assert_eq!(set.approved().len(), 2);
    let mut set = *set.complete().unwrap_err();
    set.add_own(&own_approval(3)).unwrap();
    set.complete().unwrap();
}

#[test]
fn duplicate_approvals_from_a_cosigner_count_once() {
    let mut set = ApprovalSet::new(subject(5)).unwrap();
    set.add_own(&own_approval(5)).unwrap();
    for _ in 0..5 {
        set.add(member(2), SESSION, &approval_from(2)).unwrap();
        set.add_own(&own_approval(5)).unwrap();
    }
    assert!(set.complete().is_err());
}

#[test]
fn approvals_of_different_sessions_never_add_up() {
    let other = SessionId([2; 16]);
    assert_eq!(refused(member(2), other, &approval_from(2)), ApprovalFault::OtherSession);
    let mut set = ApprovalSet::new(subject(1)).unwrap();
    assert_eq!(
        set.add_own(&OwnApproval { session: other, ..own_approval(1) }),
        Err(ApprovalFault::OtherSession)
    );
    assert!(set.complete().is_err());
}

#[test]
fn an_approval_for_another_coordinator_does_not_count() {
    let approval = Approval { coordinator: member(3), ..approval_from(2) };
    let expected = member(1);
    let found = member(3);
    let fault = ApprovalFault::OtherCoordinator { expected, found };
    assert_eq!(refused(member(2), SESSION, &approval), fault);
}

#[test]
fn an_approval_of_other_bytes_does_not_count() {
    let vote = bytes().0;
    let extension = extension();
    let other_vote = sign_bytes(&chain(), &precommit(6));
    let other_key = PublicKey::ed25519([8; 32]).id();

    for content in [
        content_hash(&key(), &other_vote, Some(&extension)),
        content_hash(&key(), &vote, None),
        content_hash(&key(), &vote, Some(&Extension::new("another extension"))),
        content_hash(&key(), &vote, Some(&extension.clone().with_non_rp(""))),
        content_hash(&other_key, &vote, Some(&extension)),
    ] {
        let approval = Approval { content, ..approval_from(2) };
        assert_eq!(refused(member(2), SESSION, &approval), ApprovalFault::OtherContent);
    }
}

#[test]
fn content_hash_separates_vote_extension_and_absent_extension() {
    let hash = |vote: &[u8], extension| content_hash(&key(), vote, extension);
    let empty = Extension::new("");
    let c = Extension::new("c");
    let bc = Extension::new("bc");
    assert_ne!(hash(b"v", None), hash(b"v", Some(&empty)));
    assert_ne!(hash(b"ab", Some(&c)), hash(b"a", Some(&bc)));
}

#[test]
fn approval_from_a_cosigner_that_was_not_asked_is_rejected() {
    assert_eq!(refused(member(4), SESSION, &approval_from(4)), ApprovalFault::NotAsked(member(4)));
}

#[test]
fn approval_from_another_incarnation_is_rejected() {
    let expected = incarnation(12);
    let found = incarnation(13);
    let approval = Approval { incarnation: found, ..approval_from(2) };
    let fault = ApprovalFault::OtherIncarnation { expected, found };
    assert_eq!(refused(member(2), SESSION, &approval), fault);

    // The same incarnation number with another random ID.
    let found = Incarnation { id: [0; 16], ..expected };
    let approval = Approval { incarnation: found, ..approval_from(2) };
    let fault = ApprovalFault::OtherIncarnation { expected, found };
    assert_eq!(refused(member(2), SESSION, &approval), fault);
}

#[test]
fn own_approval_cannot_be_added_as_a_peer_approval() {
    let mut set = ApprovalSet::new(subject(1)).unwrap();
    assert_eq!(set.add(member(1), SESSION, &approval_from(1)), Err(ApprovalFault::NotWatermarked));
    assert!(set.complete().is_err());
}

#[test]
fn receipt_omits_the_vote_when_only_the_extension_is_requested() {
    let mut set = ApprovalSet::new(ApprovalSubject { wants_vote: false, ..subject(1) }).unwrap();
    set.add_own(&own_approval(1)).unwrap();
    let approved = set.complete().unwrap();
    let (_, extension) = bytes();
    assert_eq!(approved.vote(), None);
    assert_eq!(approved.extension(), Some(extension.as_slice()));
    assert_eq!(approved.max_message_len(), extension.len());
}

#[test]
fn receipt_without_an_extension_holds_only_the_vote() {
    let mut set = ApprovalSet::new(ApprovalSubject { extension: None, ..subject(1) }).unwrap();
    let content = content_hash(&key(), &bytes().0, None);
    set.add_own(&OwnApproval {
        approval: Approval { content, ..approval_from(1) },
        ..own_approval(1)
    })
    .unwrap();
    let approved = set.complete().unwrap();
    assert_eq!((approved.vote(), approved.extension()), (Some(bytes().0.as_slice()), None));
}

#[test]
fn receipt_holds_a_non_rp_extension_only_if_enabled() {
    for raw in ["", "raw bytes"] {
        let extension = Some(extension().with_non_rp(raw));
        let off = ApprovalSubject { extension: extension.clone(), ..subject(1) };
        assert_eq!(ApprovalSet::new(off).unwrap_err(), RawRefused::NonRpExtensions);

        let on = ApprovalSubject { extension: extension.clone(), dialect: V2, ..subject(1) };
        let mut set = ApprovalSet::new(on).unwrap();
        let content = content_hash(&key(), &bytes().0, extension.as_ref());
        set.add_own(&OwnApproval {
            approval: Approval { content, ..approval_from(1) },
            ..own_approval(1)
        })
        .unwrap();
        let approved = set.complete().unwrap();
        assert_eq!(approved.non_rp(), Some(raw.as_bytes()));
        assert_eq!(approved.extension(), Some(bytes().1.as_slice()));
    }
}

#[test]
fn receipt_never_holds_a_vote_as_a_non_rp_extension() {
    let vote = sign_bytes(&ChainId::new("another-chain").unwrap(), &precommit(9));
    let extension = Some(extension().with_non_rp(vote));
    let refused = ApprovalSet::new(ApprovalSubject { extension, dialect: V2, ..subject(1) });
    assert_eq!(refused.unwrap_err(), RawRefused::Consensus("canonical vote"));
}
