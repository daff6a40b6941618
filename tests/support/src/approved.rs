//! Builds a standalone signer's `Approved` the way the product does, with a watermark on disk.
//!
//! The library's unit tests include this file too.

#![allow(dead_code, unreachable_pub, missing_docs, reason = "each user takes another part")]
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use cosigner_core::approvals::{ApprovalSet, ApprovalSubject, Approved};
use cosigner_core::frost::HedgeSecret;
use cosigner_core::key::{ChainKey, WholeKeyInfo};
use cosigner_core::participant::{Caller, InitialChainState, Participant};
use cosigner_core::privval::{
    BlockId, Dialect, Extension, Fields, Vote, VoteEncoding, VoteKind, sign_bytes,
};
use cosigner_core::protocol::{ApprovalRequest, CarriedExtension, SessionId};
use cosigner_core::state_current::StateCurrent;
use cosigner_core::types::{
    ChainId, Height, Incarnation, MemberId, PublicKey, Round, SetupHash, Threshold, Timestamp,
    UnixMillis,
};
use cosigner_core::watermark::{JumpLimit, Record, WatermarkFile};
use getrandom::SysRng;

/// An approval, and the bytes that it allows to be signed.
pub struct ApprovedVote {
    pub approved: Approved,
    pub vote: Vec<u8>,
    pub extension: Option<Vec<u8>>,
}

/// Approves a precommit at `height`, with an optional extension. `dir` must be an empty directory.
pub fn precommit(
    dir: &Path,
    key: &PublicKey,
    height: i64,
    extension: Option<Vec<u8>>,
) -> ApprovedVote {
    let chain = ChainId::new("test-chain-1").unwrap();
    let height = Height::new(height).unwrap();
    let round = Round::new(0).unwrap();
    let fields = Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height,
        round,
        block_id: BlockId::new(Some([0xaa; 32]), 7, Some([0xbb; 32])),
        timestamp: Timestamp::new(1_704_164_645, 6).unwrap(),
    });

    let now = UnixMillis(1_704_164_645_000);
    WatermarkFile::create(dir, &chain, &key.id(), &Record::never_signed(now)).unwrap();
    let (mut file, record, receipt) = WatermarkFile::open(dir, &chain, &key.id()).unwrap();

    let me = MemberId::new(1).unwrap();
    let incarnation = Incarnation { number: 1, id: [1; 16] };
    let session = SessionId([7; 16]);
    let setup = SetupHash([0; 32]);
    let whole_key = ChainKey::whole(WholeKeyInfo {
        chain: chain.clone(),
        public_key: key.clone(),
        approvals: Threshold::STANDALONE,
        setup,
        members: [me].into(),
        message_limit: None,
    });

    let initial_state = InitialChainState {
        key: Arc::new(whole_key.unwrap()),
        record: Some(record),
        receipt: Some(receipt),
        height_jump: JumpLimit::default(),
        hold: cosigner_core::provenance::Hold::default(),
    };
    let current = StateCurrent::standalone([], &BTreeMap::new(), &BTreeMap::new()).ok();
    let hedge = HedgeSecret::random(&mut SysRng).unwrap();
    let mut participant =
        Participant::new(me, incarnation, BTreeMap::new(), current, hedge, vec![initial_state]);

    let vote = sign_bytes(&chain, &fields);
    let extension = extension.map(Extension::new);
    let extension_bytes =
        extension.as_ref().map(|extension| extension.sign_bytes(&chain, fields.hrs()));
    let asked = BTreeMap::from([(me, incarnation)]);
    let request = ApprovalRequest {
        session,
        chain: chain.clone(),
        key: key.id(),
        setup,
        fields: fields.clone(),
        extension: extension.clone().map(CarriedExtension::Whole),
        asked: asked.clone(),
    };

    let record = participant.approval(Caller::Own, me, request, now).write.unwrap();
    let (_, evidence) =
        participant.written(&chain, file.commit(&record).unwrap()).remove(0).into_parts();

    let mut set = ApprovalSet::new(ApprovalSubject {
        session,
        coordinator: me,
        asked,
        chain,
        dialect: Dialect::default(),
        vote_encoding: VoteEncoding::default(),
        key: key.id(),
        fields,
        extension,
        wants_vote: true,
    })
    .unwrap();
    set.add_own(&evidence.into_approval().unwrap()).unwrap();
    ApprovedVote { approved: set.complete().unwrap(), vote, extension: extension_bytes }
}
