//! The chain check: suspends a key if the chain shows that another signer is using it, or that the
//! cosigners' state is stale. The key then signs nothing until `cosigner resume`.
//!
//! Each cosigner runs an initial check before its first signature (`initial_check`), and one
//! cosigner at a time follows the new blocks (`follow`, `evidence`). When they find a vote from
//! this validator, they ask all cosigners that hold the key about it (`inquiry`), and
//! [`cosigner_core::provenance`] decides who signed it. A vote that is not known to be theirs is
//! stored and shared (`seen`), and reported if no cosigner remembers it (`unconfirmed`).
//!
//! All of this runs on the background runtime, and reaches a signing request in only two ways. The
//! `gate` makes requests wait for the initial check, and the [`Hold`] tells the engine which votes
//! to withhold.
//!
//! The check has limits. An RPC can hide a vote, and the other signer can cause a double sign
//! before its vote is found. When the check knows that it may have missed votes, it reports that in
//! its `observations`.
//!
//! The check reads only tokio's clock, which a test can pause. It reaches the chain through a
//! [`ChainReader`], the peers through a [`PeerTransport`], and the engine through its events.

pub(crate) mod calls;
mod evidence;
mod follow;
mod gate;
mod initial_check;
mod inquiry;
mod observations;
mod progress;
mod seen;
#[cfg(test)]
pub(crate) mod tests;
mod unconfirmed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cosigner_core::privval::{Fields, VoteEncoding};
use cosigner_core::provenance::{Hold, SignedVote};
use cosigner_core::types::{
    Algorithm, ChainId, Height, Hrs, KeyId, MemberId, PublicKey, Signature, UnixMillis, Verifier,
};
use cosigner_core::watermark::{Mark, Record};
use cosigner_engine::history::History;
use cosigner_engine::key_state::VoteEvidence;
use cosigner_engine::key_state::calls::KeyReport;
use cosigner_engine::signing::{ChainSnapshot, Input, Snapshot};
use cosigner_home::Home;
use cosigner_home::config::{ChainCheck, ChainSettings};
use cosigner_home::directory::{EncodedVote, SeenVotesFile};
use cosigner_net::peer::RaftChannels;
use cosigner_net::rpc::{ChainReader, UnverifiedVote};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use crate::runtime::event::EngineEvent;
use crate::runtime::peer_calls::{self, PeerCaller, PeerTransport};
use follow::Turn;
use gate::Gate;
pub(crate) use gate::KeyChanges;
use observations::ChainObservations;
use seen::{PeersAhead, Sightings};

/// How long one call may keep retrying after transient errors.
pub(crate) const RPC_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The RPC of one chain, and the results of its check.
pub(crate) struct WatchedChain {
    id: ChainId,
    mode: ChainCheck,
    key: KeyId,
    algorithm: Algorithm,
    verifier: Verifier,
    encoding: VoteEncoding,
    /// `None` without `rpc`. The cosigner then still answers its peers about votes, and examines
    /// the votes that they have found.
    reader: Option<ChainReader>,
    /// The URLs without their secrets.
    urls: String,
    history: History,
    events: UnboundedSender<EngineEvent>,
    gate: Gate,
    /// The hold that was last sent to the engine.
    hold: Mutex<Hold>,
    /// The verified votes that are not known to be the cosigners' own, and any evidence of a double
    /// sign. `file` stores them.
    sightings: watch::Sender<Sightings>,
    file: SeenVotesFile,
    /// The votes and evidence that peers report, and that this cosigner has yet to fetch.
    peers_ahead: watch::Sender<PeersAhead>,
    /// `Some` while it is this cosigner's turn to follow the blocks.
    turn: watch::Sender<Option<Turn>>,
    /// The blocks whose evidence has not been read yet.
    evidence_queue: watch::Sender<BTreeSet<i64>>,
    /// The unconfirmed votes about which some cosigners have yet to be asked.
    unconfirmed_queue: watch::Sender<Vec<SignedVote>>,
    observations: Mutex<ChainObservations>,
}

impl WatchedChain {
    /// `record` is `None` if the watermark file cannot be read.
    pub(crate) fn new(
        reader: Option<ChainReader>,
        settings: &ChainSettings,
        key: &PublicKey,
        record: Option<&Record>,
        home: &Home,
        history: &History,
        events: &UnboundedSender<EngineEvent>,
    ) -> Result<Arc<Self>, String> {
        let chain = Self {
            id: settings.id.clone(),
            mode: settings.chain_check,
            key: key.id(),
            algorithm: key.algorithm(),
            verifier: Verifier::new(key).map_err(|error| error.to_string())?,
            encoding: settings.vote_encoding,
            gate: Gate::new(reader.is_some() && settings.chain_check.is_enforced()),
            reader,
            urls: settings.rpc.as_ref().map(ToString::to_string).unwrap_or_default(),
            history: history.clone(),
            events: events.clone(),
            hold: Mutex::default(),
            sightings: watch::Sender::default(),
            file: SeenVotesFile::new(home, &settings.id, &key.id()),
            peers_ahead: watch::Sender::default(),
            turn: watch::Sender::new(None),
            evidence_queue: watch::Sender::default(),
            unconfirmed_queue: watch::Sender::default(),
            observations: Mutex::default(),
        };

        // In the required mode, the engine reports that it cannot sign.
        if settings.needs_own_rpc && matches!(chain.mode, ChainCheck::On | ChainCheck::Warn) {
            chain.observations().unchecked = Some("its `rpc` is only a placeholder".to_owned());
        }
        chain.load_sightings(record);
        record.into_iter().for_each(|record| chain.note_record(record));
        Ok(Arc::new(chain))
    }

    /// Call this with each watermark record that was written. An activation restarts the check.
    pub(crate) fn note_record(&self, record: &Record) {
        if let Some(content) = record.mark().and_then(Mark::fields) {
            self.history.note_watermark(&self.id, self.key, content);
        }

        if self.gate.note_record(record) {
            self.reopen_settled_vote(record);
            if let Some(height) = record.resumed_through() {
                self.observations().foreign.clear_through(height);
            }
        }
    }

    /// What the engine must withhold now.
    pub(crate) fn hold(&self) -> Hold {
        if !self.mode.is_enforced() {
            return Hold::default();
        }

        let held_height = self.gate.held();
        let lacks_required_rpc = self.lacks_required_rpc();
        let is_required = self.mode == ChainCheck::Required && !lacks_required_rpc;
        let required = is_required.then(|| self.gate.first_check());
        let in_doubt = self.observations().in_doubt.iter().max().copied();
        let sightings = self.sightings.borrow();
        let unexplained = sightings.highest_unexplained();
        let highest_seen = sightings.highest();
        Hold { unexplained, highest_seen, in_doubt, held_height, required, lacks_required_rpc }
    }

    /// Whether this cosigner signs nothing until its operator has set `rpc`.
    pub(crate) fn lacks_required_rpc(&self) -> bool {
        self.mode == ChainCheck::Required && self.reader.is_none()
    }

    /// Sends the engine a changed hold. The lock keeps the messages in order.
    fn update_hold(&self) {
        let mut sent = self.hold.lock().unwrap_or_else(PoisonError::into_inner);
        let hold = self.hold();
        if std::mem::replace(&mut *sent, hold) != hold {
            // The send fails only if this process is stopping.
            let _ = self.events.send(EngineEvent::Input(Input::Hold(self.id.clone(), hold)));
        }
    }

    fn verify(&self, vote: &UnverifiedVote) -> Option<SignedVote> {
        self.verify_parts(&vote.fields, &vote.signature)
    }

    fn verify_encoded(&self, vote: &EncodedVote) -> Option<SignedVote> {
        self.verify_parts(&vote.fields()?, vote.signature())
    }

    fn verify_parts(&self, fields: &Fields, signature: &[u8]) -> Option<SignedVote> {
        let signature = Signature::new(self.algorithm, signature.to_vec());
        SignedVote::verify(&self.id, &self.verifier, self.encoding, fields, &signature)
    }

    fn encode(&self, vote: &SignedVote) -> EncodedVote {
        EncodedVote::new(&self.id, vote)
    }

    fn observations(&self) -> MutexGuard<'_, ChainObservations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A block's time. An unknown time counts as very early.
fn unix_millis(time: Option<SystemTime>) -> UnixMillis {
    let time = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    UnixMillis(time.and_then(|time| time.as_millis().try_into().ok()).unwrap_or(0))
}

/// Checks all chains of this cosigner.
pub(crate) struct ChainChecker<T = RaftChannels> {
    me: MemberId,
    chains: BTreeMap<ChainId, Arc<WatchedChain>>,
    events: UnboundedSender<EngineEvent>,
    peers: PeerCaller<T>,
}

impl<T: PeerTransport> ChainChecker<T> {
    fn new(chains: impl Iterator<Item = Arc<WatchedChain>>, peers: &PeerCaller<T>) -> Self {
        let chains = chains.map(|chain| (chain.id.clone(), chain)).collect();
        Self { me: peers.me, chains, events: peers.events.clone(), peers: peers.clone() }
    }

    pub(crate) fn start(
        chains: impl Iterator<Item = Arc<WatchedChain>>,
        peers: &PeerCaller<T>,
    ) -> Arc<Self> {
        let checker = Arc::new(Self::new(chains, peers));
        for chain in checker.chains.values() {
            let checker = Arc::clone(&checker);
            let chain = Arc::clone(chain);
            tokio::spawn(async move { checker.watch(&chain).await });
        }
        checker
    }

    pub(crate) fn key_changes(&self) -> KeyChanges {
        KeyChanges::new(self.chains.values().map(|chain| &chain.gate))
    }

    async fn watch(&self, chain: &WatchedChain) {
        let read_chain = async {
            let Some(reader) = &chain.reader else { return };
            tokio::join!(
                self.run_initial_checks(chain, reader),
                self.follow(chain, reader),
                self.read_evidence(chain, reader)
            );
        };
        tokio::join!(read_chain, self.keep_sightings(chain));
    }

    pub(crate) fn evidence(&self, chain: &ChainId) -> VoteEvidence {
        let Some(chain) = self.chains.get(chain) else { return VoteEvidence::default() };
        let sightings = chain.sightings.borrow();
        VoteEvidence {
            highest: sightings.highest(),
            double_sign_height: sightings.double_sign_height(),
        }
    }

    pub(crate) fn dismiss_foreign_votes(&self, chain: &ChainId, through: Height) {
        if let Some(chain) = self.chains.get(chain) {
            chain.observations().foreign.clear_through(through);
        }
    }

    /// Reports the state of the key. `None` until the disk is proven to be current.
    async fn report(&self, chain: &WatchedChain) -> Option<KeyReport> {
        let (engine, own) = self.snapshot(&chain.id).await?;
        let record = own.record.filter(|_| engine.recovery.is_none())?;
        Some(KeyReport::new(&record, &self.evidence(&chain.id)))
    }

    /// The height of a vote after `last`. Besides the verified votes, this includes any that a block
    /// merely lists, so it may be the cosigners' own.
    pub(crate) fn vote_after(&self, chain: &ChainId, last: Hrs) -> Option<i64> {
        let verified = self.evidence(chain).highest.filter(|seen| *seen > last);
        let listed = self.chains.get(chain)?.history.blocks(chain).vote_after(Some(last));
        listed.max(verified.map(|seen| seen.height.get()))
    }

    /// Returns snapshots of the engine and of one chain. `None` if this process is stopping.
    async fn snapshot(&self, chain: &ChainId) -> Option<(Snapshot, ChainSnapshot)> {
        let mut snapshot = peer_calls::status(&self.events).await.ok()?.snapshot;
        let own = snapshot.chains.remove(chain)?;
        Some((snapshot, own))
    }
}
