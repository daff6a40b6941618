//! The chain check: stops a key if the chain shows that another signer uses it, or that this state is
//! stale.
//!
//! Each cosigner looks at the chain before it passes on the first request (`first_look`), and one
//! cosigner at a time follows the new blocks (`follow`). A vote of this validator that they find is
//! put to all holders (`inquiry`), and [`cosigner_core::provenance`] decides. All of this runs on the
//! background runtime. After the first look, a request only reads the `gate`.
//!
//! An RPC can hide a vote, and a running check is a race against the other signer.

mod first_look;
mod follow;
mod gate;
mod inquiry;
mod resume;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::provenance::SignedVote;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use super::event::Event;
use super::share_calls::{self, OtherMembers};
use crate::config::{ChainCheck, ChainSettings};
use crate::history::{History, InBlock};
use crate::ops::{ChainCheckStatus, RpcStatus};
use crate::privval::VoteEncoding;
use crate::rpc::{ChainReader, UnverifiedVote};
use crate::signing::{ChainSnapshot, Snapshot};
use crate::types::{Algorithm, ChainId, Height, MemberId, PublicKey, Signature, Verifier};
use follow::Turn;
use gate::Gate;

pub(super) use inquiry::CheckCall;
pub use resume::{KeyReport, KeyReports, ResumeRequest};

/// How long one call may wait for an RPC that limits its rate.
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a foreign vote that has not suspended the key is reported.
const FOREIGN_REPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// One chain: its RPC, and what was found there.
pub(super) struct WatchedChain {
    id: ChainId,
    mode: ChainCheck,
    algorithm: Algorithm,
    verifier: Verifier,
    encoding: VoteEncoding,
    /// `None` without `rpc`. Such a cosigner still testifies, and is suspended by the proof of another.
    reader: Option<ChainReader>,
    /// The URLs without their secrets.
    urls: String,
    gate: Gate,
    /// `Some` while it is this cosigner's turn to follow the blocks.
    turn: watch::Sender<Option<Turn>>,
    found: Mutex<Found>,
}

#[derive(Default)]
struct Found {
    rpc: RpcStatus,
    counts: BTreeMap<InBlock, u64>,
    /// Why the first look has not succeeded.
    unchecked: Option<String>,
    /// The last foreign vote, and when it was found.
    foreign: Option<(Height, Instant)>,
    /// The height of votes that are in a block as evidence.
    evidence: Option<Height>,
}

impl WatchedChain {
    pub(super) fn new(settings: &ChainSettings, key: &PublicKey) -> Result<Arc<Self>, String> {
        let reader = |urls| ChainReader::new(urls, RPC_RETRY_TIMEOUT, &settings.id, key);
        let reader = settings.rpc.as_ref().map(reader).transpose()?;
        Ok(Arc::new(Self {
            id: settings.id.clone(),
            mode: settings.chain_check,
            algorithm: key.algorithm(),
            verifier: Verifier::new(key).map_err(|error| error.to_string())?,
            encoding: settings.vote_encoding,
            gate: Gate::new(reader.is_some() && settings.chain_check.is_enforced()),
            reader,
            urls: settings.rpc.as_ref().map(ToString::to_string).unwrap_or_default(),
            turn: watch::Sender::new(None),
            found: Mutex::default(),
        }))
    }

    /// `None` without `rpc`.
    pub(super) fn rpc_status(&self) -> Option<RpcStatus> {
        Some(RpcStatus { url: self.reader.as_ref()?.client.url(), ..self.found().rpc.clone() })
    }

    /// The blocks that this cosigner has compared; `None` without `rpc`.
    pub(super) fn counts(&self) -> Option<BTreeMap<InBlock, u64>> {
        self.reader.as_ref().map(|_| self.found().counts.clone())
    }

    pub(super) fn status(&self) -> ChainCheckStatus {
        let found = self.found();
        let foreign = found.foreign.filter(|(_, at)| at.elapsed() < FOREIGN_REPORT_TIMEOUT);
        ChainCheckStatus {
            is_checked: self.gate.is_checked(),
            is_waiting: self.gate.is_waiting(),
            unchecked: found.unchecked.clone().filter(|_| !self.gate.is_checked()),
            held_height: self.gate.held().map(Height::get),
            foreign_height: foreign.map(|(height, _)| height.get()),
            evidence_height: found.evidence.map(Height::get),
        }
    }

    fn verify(&self, vote: &UnverifiedVote) -> Option<SignedVote> {
        let signature = Signature::new(self.algorithm, vote.signature.clone());
        SignedVote::verify(&self.id, &self.verifier, self.encoding, &vote.fields, &signature)
    }

    fn found(&self) -> MutexGuard<'_, Found> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks all chains of this cosigner.
pub(super) struct ChainChecker {
    me: MemberId,
    chains: BTreeMap<ChainId, Arc<WatchedChain>>,
    events: UnboundedSender<Event>,
    /// `None` for a standalone signer.
    others: Option<OtherMembers>,
}

impl ChainChecker {
    pub(super) fn start(
        me: MemberId,
        chains: impl Iterator<Item = Arc<WatchedChain>>,
        events: &UnboundedSender<Event>,
        history: &History,
        others: Option<OtherMembers>,
    ) -> Arc<Self> {
        let chains = chains.map(|chain| (chain.id.clone(), chain)).collect();
        let checker = Arc::new(Self { me, chains, events: events.clone(), others });

        for chain in checker.chains.values() {
            let (checker, chain, history) =
                (Arc::clone(&checker), Arc::clone(chain), history.clone());
            tokio::spawn(async move {
                let Some(reader) = &chain.reader else { return };
                tokio::join!(
                    checker.first_look(&chain, reader),
                    checker.follow(&chain, reader, &history)
                );
            });
        }
        checker
    }

    /// The engine's state, and that of one chain. `None` if this process is stopping.
    async fn snapshot(&self, chain: &ChainId) -> Option<(Snapshot, ChainSnapshot)> {
        let mut snapshot = share_calls::status(&self.events).await.ok()?.snapshot;
        let own = snapshot.chains.remove(chain)?;
        Some((snapshot, own))
    }
}
