//! Raft tests and their shared fixtures.

mod cluster;
mod distance;
mod entries;
mod faults;
mod leader_transfer;
mod offline;
mod released_json;
mod suite;

use cosigner_core::privval::{BlockId, Fields, Vote, VoteKind, sign_bytes};
use cosigner_core::types::{Algorithm, ChainId, Height, KeyId, Round, Signature, Timestamp};
use cosigner_engine::protocol::SettledSignature;

use super::*;

/// Builds a settled precommit. `variant` distinguishes two precommits at the same height.
pub(super) fn settled(chain: &str, height: i64, variant: u8) -> SettledSignature {
    let chain = ChainId::new(chain).unwrap();
    let fields = Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        block_id: Some(BlockId {
            hash: Some([variant; 32]),
            parts_total: 1,
            parts_hash: Some([2; 32]),
        }),
        timestamp: Timestamp::new(1_700_000_000, 0).unwrap(),
    });

    SettledSignature {
        sign_bytes: sign_bytes(&chain, &fields),
        chain,
        key: key(),
        signature: Signature::new(Algorithm::Ed25519, vec![variant; 64]),
    }
}

fn log_id(term: u64, leader: u64, index: u64) -> types::LogId {
    openraft::testing::log_id::<types::TypeConfig>(term, leader, index)
}

pub(super) fn key() -> KeyId {
    KeyId::from_bytes([5; 32])
}
