//! Signing sessions for [raw bytes]. They need no watermark, no Raft and no leader.
//!
//! The cosigner that is connected to the node coordinates. Each signer receives the request as the
//! node sent it, builds the bytes itself, and checks them against its own settings
//! ([`RawAllowed`]). Every signer therefore refuses anything that could be a vote, whatever the
//! coordinator claims. A whole key signs only after the same check.
//!
//! [`RawAllowed`]: cosigner_core::privval::RawAllowed
//! [raw bytes]: super::raw

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use cosigner_core::frost::FrostError;
use cosigner_core::key::ChainKey;
use cosigner_core::privval::{RawAllowed, RawBytes, RawMessage};
use cosigner_core::types::{ChainId, LineLimit, MemberId, Signature};

use super::bls_collector::BlsCollector;
use super::open_sets::OpenSets;
use crate::protocol::{RawShareRequest, SessionId, SetShare, SigningSet};

/// How a request for raw bytes ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RawVerdict {
    Signed(Signature),
    /// `refused`: these bytes are never signed, and asking again does not help.
    Refused(String),
    /// `failed`: the node should retry.
    NotNow(String),
}

/// The answer to a request for raw bytes.
#[derive(Debug)]
pub struct RawReply {
    /// The ticket of the request.
    pub ticket: u64,
    pub verdict: RawVerdict,
    /// For the log line.
    pub trace: RawRequestTrace,
}

/// The data of the log line for a request for raw bytes. It never contains the bytes.
#[derive(Clone, Debug)]
pub struct RawRequestTrace {
    pub chain: ChainId,
    /// The value of `raw_bytes` that permits this kind of request.
    pub form: RawBytes,
    /// Length of the signed bytes. 0 if they were not built.
    pub length: usize,
    /// SHA-256 of the signed bytes.
    pub digest: Option<[u8; 32]>,
    pub received: Instant,
    pub settled: Option<Instant>,
    /// Members whose shares are in the signature.
    pub signers: Vec<MemberId>,
    pub sets: u32,
    /// Members that sent an invalid share.
    pub culprits: Vec<MemberId>,
}

pub(crate) struct RawSigningRequest {
    pub(crate) ticket: u64,
    pub(crate) chain: ChainId,
    pub(crate) message: RawMessage,
    pub(crate) received: Instant,
    pub(crate) deadline: Instant,
}

/// All open sessions, and the limits on log lines about members.
#[derive(Default)]
pub(crate) struct RawQueue {
    pub(crate) sessions: Vec<RawSigningSession>,
    pub(crate) log_limits: BTreeMap<MemberId, LineLimit>,
}

pub(crate) struct RawSigningSession {
    pub(crate) id: SessionId,
    pub(crate) ticket: u64,
    pub(crate) key: Arc<ChainKey>,
    pub(crate) message: RawMessage,
    /// The bytes over which the signature must verify (I5).
    pub(crate) bytes: Vec<u8>,
    pub(crate) deadline: Instant,
    /// The FROST signing sets. Each produces one signature.
    pub(crate) sets: OpenSets,
    /// Used instead of `sets` for a split BLS key.
    pub(crate) bls_shares: Option<BlsCollector>,
    /// Members that can no longer take part.
    pub(crate) excluded: BTreeSet<MemberId>,
    pub(crate) refusals: BTreeMap<MemberId, String>,
    pub(crate) hedge_at: Option<Instant>,
    pub(crate) trace: RawRequestTrace,
}

impl RawVerdict {
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Signed(_) => "signed",
            Self::Refused(_) => "refused",
            Self::NotNow(_) => "failed",
        }
    }
}

impl RawRequestTrace {
    pub(crate) fn new(request: &RawSigningRequest, allowed: Option<&RawAllowed>) -> Self {
        use sha2::{Digest as _, Sha256};
        let bytes = allowed.map(RawAllowed::as_bytes);
        Self {
            chain: request.chain.clone(),
            form: match request.message {
                RawMessage::Plain(_) => RawBytes::SignBytes,
                RawMessage::Celestia { .. } => RawBytes::Celestia,
            },
            length: bytes.map_or(0, <[u8]>::len),
            digest: bytes.map(|bytes| Sha256::digest(bytes).into()),
            received: request.received,
            settled: None,
            signers: Vec::new(),
            sets: 0,
            culprits: Vec::new(),
        }
    }
}

impl RawSigningSession {
    /// Members that may still answer.
    pub(crate) fn late(&self) -> BTreeSet<MemberId> {
        self.bls_shares.as_ref().map_or_else(|| self.sets.late(), BlsCollector::late)
    }

    pub(crate) fn is_live(&self) -> bool {
        self.bls_shares.as_ref().map_or_else(
            || self.sets.has_live(),
            |collector| collector.is_live(self.key.threshold.t()),
        )
    }

    /// Records that a member sends no signature share in these sets, or in any set if none is
    /// named. Returns whether it was asked for one.
    pub(crate) fn stop_waiting_for(&mut self, member: MemberId, sets: &[u32]) -> bool {
        let was_asked = self.late().contains(&member);
        match &mut self.bls_shares {
            Some(collector) => {
                collector.stop_waiting_for(member);
                was_asked
            }
            None => self.sets.end(member, sets),
        }
    }

    pub(crate) fn request(&self, sets: Vec<SigningSet>) -> RawShareRequest {
        let chain = self.key.chain.clone();
        let key = self.key.id;
        let setup = self.key.setup;
        RawShareRequest { session: self.id, chain, key, setup, message: self.message.clone(), sets }
    }

    /// Stores one share. Returns the signature once it is complete and verified. An error names the
    /// members whose shares are invalid.
    pub(crate) fn add_share(
        &mut self,
        member: MemberId,
        share: SetShare,
    ) -> Result<Option<Signature>, FrostError> {
        self.sets.add_share(member, share.set, share.share, None);
        let message = || Some(Cow::Borrowed(self.bytes.as_slice()));
        let key = &self.key;
        let signature = self
            .sets
            .aggregate(share.set, key, message, |package, shares| key.aggregate(package, shares))?;
        if let Some(instance) = signature.as_ref().and(self.sets.instance(share.set)) {
            self.trace.signers = instance.commitments.keys().copied().collect();
        }
        Ok(signature)
    }
}
