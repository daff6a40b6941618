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

/// A session that member 1 coordinates; each member lives its tenth life.
fn approving(members: u64) -> Approving {
    Approving {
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

/// What a member gives that agrees to all of [`approving`].
fn given(by: u64) -> Approval {
    let content = content_hash(&key(), &bytes().0, Some(&extension()));
    Approval { coordinator: member(1), content, incarnation: incarnation(10 + by) }
}

fn bytes() -> (Vec<u8>, Vec<u8>) {
    let extension = extension().sign_bytes(&chain(), precommit(5).hrs());
    (sign_bytes(&chain(), &precommit(5)), extension)
}

/// The own approval, where there are so many members.
fn own(members: u64) -> OwnApproval {
    let needed = usize::try_from(members / 2 + 1).unwrap();
    OwnApproval { session: SESSION, approval: given(1), needed }
}

/// One approval short of a quorum of three, and complete with any other member's.
fn almost() -> ApprovalSet {
    let mut set = ApprovalSet::new(approving(3)).unwrap();
    set.add_own(&own(3)).unwrap();
    set
}

/// That an approval is refused, and that the set is as incomplete as before.
fn refused(member: MemberId, session: SessionId, approval: &Approval) -> ApprovalFault {
    let mut set = almost();
    let fault = set.add(member, session, approval).unwrap_err();
    assert!(set.complete().is_err());
    fault
}

#[test]
fn a_quorum_with_the_own_approval_makes_a_receipt_of_exactly_the_bytes() {
    for (members, others) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2), (7, 3)] {
        let mut set = ApprovalSet::new(approving(members)).unwrap();
        set.add_own(&own(members)).unwrap();
        for other in 2..2 + others {
            set = *set.complete().unwrap_err();
            set.add(member(other), SESSION, &given(other)).unwrap();
        }
        let approved = set.complete().unwrap();
        let (vote, extension) = bytes();
        assert_eq!(approved.vote(), Some(vote.as_slice()));
        assert_eq!(approved.extension(), Some(extension.as_slice()));
        assert_eq!(approved.longest(), vote.len());
    }
}

#[test]
fn a_quorum_without_the_own_approval_is_not_complete() {
    let mut set = ApprovalSet::new(approving(3)).unwrap();
    for other in [2, 3] {
        set.add(member(other), SESSION, &given(other)).unwrap();
    }
    assert_eq!(set.approved().len(), 2);
    let mut set = *set.complete().unwrap_err();
    set.add_own(&own(3)).unwrap();
    set.complete().unwrap();
}

#[test]
fn the_same_member_counts_once() {
    let mut set = ApprovalSet::new(approving(5)).unwrap();
    set.add_own(&own(5)).unwrap();
    for _ in 0..5 {
        set.add(member(2), SESSION, &given(2)).unwrap();
        set.add_own(&own(5)).unwrap();
    }
    assert!(set.complete().is_err());
}

#[test]
fn approvals_of_different_sessions_never_add_up() {
    let other = SessionId([2; 16]);
    assert_eq!(refused(member(2), other, &given(2)), ApprovalFault::OtherSession);
    let mut set = ApprovalSet::new(approving(1)).unwrap();
    assert_eq!(
        set.add_own(&OwnApproval { session: other, ..own(1) }),
        Err(ApprovalFault::OtherSession)
    );
    assert!(set.complete().is_err());
}

#[test]
fn an_approval_for_another_coordinator_does_not_count() {
    let approval = Approval { coordinator: member(3), ..given(2) };
    let (expected, found) = (member(1), member(3));
    let fault = ApprovalFault::OtherCoordinator { expected, found };
    assert_eq!(refused(member(2), SESSION, &approval), fault);
}

#[test]
fn an_approval_of_other_bytes_does_not_count() {
    let (vote, extension) = (bytes().0, extension());
    let other_vote = sign_bytes(&chain(), &precommit(6));
    let other_key = PublicKey::ed25519([8; 32]).id();
    for content in [
        content_hash(&key(), &other_vote, Some(&extension)),
        content_hash(&key(), &vote, None),
        content_hash(&key(), &vote, Some(&Extension::new("another extension"))),
        content_hash(&key(), &vote, Some(&extension.clone().with_non_rp(""))),
        content_hash(&other_key, &vote, Some(&extension)),
    ] {
        let approval = Approval { content, ..given(2) };
        assert_eq!(refused(member(2), SESSION, &approval), ApprovalFault::OtherContent);
    }
}

#[test]
fn the_content_tells_an_empty_extension_from_none_and_a_vote_from_its_extension() {
    let hash = |vote: &[u8], extension| content_hash(&key(), vote, extension);
    let (empty, c, bc) = (Extension::new(""), Extension::new("c"), Extension::new("bc"));
    assert_ne!(hash(b"v", None), hash(b"v", Some(&empty)));
    assert_ne!(hash(b"ab", Some(&c)), hash(b"a", Some(&bc)));
}

#[test]
fn a_member_that_was_not_asked_does_not_count() {
    assert_eq!(refused(member(4), SESSION, &given(4)), ApprovalFault::NotAsked(member(4)));
}

#[test]
fn another_life_of_a_member_does_not_count() {
    let (expected, found) = (incarnation(12), incarnation(13));
    let approval = Approval { incarnation: found, ..given(2) };
    let fault = ApprovalFault::OtherIncarnation { expected, found };
    assert_eq!(refused(member(2), SESSION, &approval), fault);
    // Of the same number, drawn twice.
    let found = Incarnation { id: [0; 16], ..expected };
    let approval = Approval { incarnation: found, ..given(2) };
    let fault = ApprovalFault::OtherIncarnation { expected, found };
    assert_eq!(refused(member(2), SESSION, &approval), fault);
}

#[test]
fn the_own_approval_never_counts_as_another_members() {
    let mut set = ApprovalSet::new(approving(1)).unwrap();
    assert_eq!(set.add(member(1), SESSION, &given(1)), Err(ApprovalFault::NotWatermarked));
    assert!(set.complete().is_err());
}

#[test]
fn the_vote_is_left_out_where_only_a_fresh_extension_is_wanted() {
    let mut set = ApprovalSet::new(Approving { wants_vote: false, ..approving(1) }).unwrap();
    set.add_own(&own(1)).unwrap();
    let approved = set.complete().unwrap();
    let (_, extension) = bytes();
    assert_eq!(approved.vote(), None);
    assert_eq!(approved.extension(), Some(extension.as_slice()));
    assert_eq!(approved.longest(), extension.len());
}

#[test]
fn without_an_extension_there_is_only_the_vote() {
    let mut set = ApprovalSet::new(Approving { extension: None, ..approving(1) }).unwrap();
    let content = content_hash(&key(), &bytes().0, None);
    set.add_own(&OwnApproval { approval: Approval { content, ..given(1) }, ..own(1) }).unwrap();
    let approved = set.complete().unwrap();
    assert_eq!((approved.vote(), approved.extension()), (Some(bytes().0.as_slice()), None));
}

#[test]
fn a_receipt_holds_an_extension_without_replay_protection_only_where_the_settings_allow_it() {
    for raw in ["", "raw bytes"] {
        let extension = Some(extension().with_non_rp(raw));
        let off = Approving { extension: extension.clone(), ..approving(1) };
        assert_eq!(ApprovalSet::new(off).unwrap_err(), RawRefused::NonRpExtensions);
        let on = Approving { extension: extension.clone(), dialect: V2, ..approving(1) };
        let mut set = ApprovalSet::new(on).unwrap();
        let content = content_hash(&key(), &bytes().0, extension.as_ref());
        set.add_own(&OwnApproval { approval: Approval { content, ..given(1) }, ..own(1) }).unwrap();
        let approved = set.complete().unwrap();
        assert_eq!(approved.non_rp(), Some(raw.as_bytes()));
        assert_eq!(approved.extension(), Some(bytes().1.as_slice()));
    }
}

#[test]
fn a_receipt_never_holds_a_vote_as_an_extension_without_replay_protection() {
    let vote = sign_bytes(&ChainId::new("another-chain").unwrap(), &precommit(9));
    let extension = Some(extension().with_non_rp(vote));
    let refused = ApprovalSet::new(Approving { extension, dialect: V2, ..approving(1) });
    assert_eq!(refused.unwrap_err(), RawRefused::Consensus("canonical vote"));
}
