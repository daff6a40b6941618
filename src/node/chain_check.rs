//! The chain check: suspends a key if the chain shows that another signer is using it, or that the
//! cosigners' state is stale.
//!
//! Each cosigner runs an initial check before it passes on the first request (`initial_check`), and
//! one cosigner at a time follows the new blocks (`follow`). When they find a vote from this
//! validator, they ask all holders about it (`inquiry`), and [`cosigner_core::provenance`] decides
//! who signed it. All of this runs on the background runtime. After the initial check, a request
//! only reads the `gate`.
//!
//! The check has limits. An RPC can hide a vote, and the other signer can cause a double sign
//! before its vote is found.
//!
//! A key's *holders* are the cosigners that sign with it. A *foreign* vote has a valid signature
//! from the key, but the holders did not sign it. A *suspended* key signs nothing until `cosigner
//! resume`.

mod follow;
mod gate;
mod initial_check;
mod inquiry;
mod resume;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::provenance::SignedVote;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use crate::config::{ChainCheck, ChainSettings};
use crate::history::{History, InBlock};
use crate::node::runtime::event::Event;
use crate::node::runtime::peer_calls::{self, PeerCaller};
use crate::ops::{ChainCheckStatus, RpcStatus};
use crate::privval::VoteEncoding;
use crate::rpc::{ChainReader, UnverifiedVote};
use crate::signing::{ChainSnapshot, Snapshot};
use crate::types::{Algorithm, ChainId, Height, MemberId, PublicKey, Signature, Verifier};
use follow::Turn;
use gate::Gate;

pub(in crate::node) use inquiry::CheckCall;

/// How long one call may wait for an RPC that limits its rate.
const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a foreign vote that has not suspended the key is reported.
const FOREIGN_REPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// The RPC of one chain, and the results of its check.
pub(in crate::node) struct WatchedChain {
    id: ChainId,
    mode: ChainCheck,
    algorithm: Algorithm,
    verifier: Verifier,
    encoding: VoteEncoding,
    /// `None` without `rpc`. The cosigner then still answers its peers about votes, and suspends
    /// its key when a peer reports a vote that proves to be foreign.
    reader: Option<ChainReader>,
    /// The URLs without their secrets.
    urls: String,
    gate: Gate,
    /// `Some` while it is this cosigner's turn to follow the blocks.
    turn: watch::Sender<Option<Turn>>,
    observations: Mutex<ChainObservations>,
}

#[derive(Default)]
struct ChainObservations {
    rpc: RpcStatus,
    counts: BTreeMap<InBlock, u64>,
    /// Why the initial check has not succeeded.
    unchecked: Option<String>,
    /// The last foreign vote, and when it was found.
    foreign: Option<(Height, Instant)>,
    /// The height of the last double sign that a block has shown as evidence.
    evidence: Option<Height>,
}

impl WatchedChain {
    pub(in crate::node) fn new(
        settings: &ChainSettings,
        key: &PublicKey,
    ) -> Result<Arc<Self>, String> {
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
            observations: Mutex::default(),
        }))
    }

    /// `None` without `rpc`.
    pub(in crate::node) fn rpc_status(&self) -> Option<RpcStatus> {
        Some(RpcStatus {
            url: self.reader.as_ref()?.client.url(),
            ..self.observations().rpc.clone()
        })
    }

    /// Counts the blocks that this cosigner has compared, by outcome. `None` without `rpc`.
    pub(in crate::node) fn counts(&self) -> Option<BTreeMap<InBlock, u64>> {
        self.reader.as_ref().map(|_| self.observations().counts.clone())
    }

    pub(in crate::node) fn status(&self) -> ChainCheckStatus {
        let observations = self.observations();
        let foreign = observations.foreign.filter(|(_, at)| at.elapsed() < FOREIGN_REPORT_TIMEOUT);
        ChainCheckStatus {
            is_checked: self.gate.is_checked(),
            is_waiting: self.gate.is_waiting(),
            unchecked: observations.unchecked.clone().filter(|_| !self.gate.is_checked()),
            held_height: self.gate.held().map(Height::get),
            foreign_height: foreign.map(|(height, _)| height.get()),
            evidence_height: observations.evidence.map(Height::get),
        }
    }

    fn verify(&self, vote: &UnverifiedVote) -> Option<SignedVote> {
        let signature = Signature::new(self.algorithm, vote.signature.clone());
        SignedVote::verify(&self.id, &self.verifier, self.encoding, &vote.fields, &signature)
    }

    fn observations(&self) -> MutexGuard<'_, ChainObservations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks all chains of this cosigner.
pub(in crate::node) struct ChainChecker {
    me: MemberId,
    chains: BTreeMap<ChainId, Arc<WatchedChain>>,
    events: UnboundedSender<Event>,
    /// `None` for a standalone signer.
    others: Option<PeerCaller>,
}

impl ChainChecker {
    pub(in crate::node) fn start(
        me: MemberId,
        chains: impl Iterator<Item = Arc<WatchedChain>>,
        events: &UnboundedSender<Event>,
        history: &History,
        others: Option<PeerCaller>,
    ) -> Arc<Self> {
        let chains = chains.map(|chain| (chain.id.clone(), chain)).collect();
        let checker = Arc::new(Self { me, chains, events: events.clone(), others });

        for chain in checker.chains.values() {
            let checker = Arc::clone(&checker);
            let chain = Arc::clone(chain);
            let history = history.clone();
            tokio::spawn(async move {
                let Some(reader) = &chain.reader else { return };
                tokio::join!(
                    checker.run_initial_check(&chain, reader),
                    checker.follow(&chain, reader, &history)
                );
            });
        }
        checker
    }

    /// Returns snapshots of the engine and of one chain. `None` if this process is stopping.
    async fn snapshot(&self, chain: &ChainId) -> Option<(Snapshot, ChainSnapshot)> {
        let mut snapshot = peer_calls::status(&self.events).await.ok()?.snapshot;
        let own = snapshot.chains.remove(chain)?;
        Some((snapshot, own))
    }
}
