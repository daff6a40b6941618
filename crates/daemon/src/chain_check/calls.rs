//! The calls between cosigners for the chain check, which searches a chain for votes that another
//! signer has made with the validator's key. This file declares the calls, and sends and answers
//! them.

use std::time::Duration;

use cosigner_core::provenance::{Claim, Statement};
use cosigner_core::types::{ChainId, Height, Hrs};
use cosigner_engine::call::CallError::{self, NotReady};
use cosigner_engine::call::PeerCall;
use cosigner_engine::key_state::calls::KeyReport;
use cosigner_engine::peer_call;
use cosigner_home::config::ChainCheck;
use cosigner_home::directory::EncodedVote;
use serde::{Deserialize, Serialize};

use super::{ChainChecker, WatchedChain};
use crate::runtime::peer_calls::{PeerTransport, Replies};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than [`ANSWER_TIMEOUT`], because a peer that examines a vote asks all holders itself.
const EXAMINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks whether the receiver agreed to sign this vote.
#[derive(Serialize, Deserialize)]
pub(crate) struct Testify(pub(super) ChainId, pub(super) EncodedVote);
peer_call!(Testify: "testify" => Statement: "statement", ANSWER_TIMEOUT);

/// Like [`Testify`], for a vote of which only the height, round and step are known.
#[derive(Serialize, Deserialize)]
pub(crate) struct TestifyStep(pub(super) ChainId, pub(super) Hrs);
peer_call!(TestifyStep: "testify_step" => Statement: "statement", ANSWER_TIMEOUT);

/// The caller cannot explain this vote. The receiver judges it independently.
#[derive(Serialize, Deserialize)]
pub(crate) struct Examine(pub(super) ChainId, pub(super) EncodedVote);
peer_call!(Examine: "suspend" => KeyReport: "key", EXAMINE_TIMEOUT);

/// Asks what the receiver has seen of another signer on this chain.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShowSightings(pub(super) ChainId);
peer_call!(ShowSightings: "show_sightings" => PeerSightings: "sightings", ANSWER_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub(crate) struct PeerSightings {
    /// The highest vote that is not known to be the cosigners' own.
    pub(super) highest: Option<EncodedVote>,
    pub(super) double_sign: Option<[EncodedVote; 2]>,
}

/// Asks whether the caller may rely on the receiver's initial check instead of finishing its own.
/// The receiver agrees only if that check has succeeded, and no vote is waiting for a verdict.
#[derive(Serialize, Deserialize)]
pub(crate) struct Vouch(pub(super) ChainId);
peer_call!(Vouch: "vouch" => Vouched: "vouched", ANSWER_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub(crate) struct Vouched {
    /// A height that the peer refuses to sign.
    pub(super) held: Option<i64>,
}

impl<T: PeerTransport> ChainChecker<T> {
    /// Calls the connected peers that hold the chain's key. A call to any other could only time
    /// out.
    pub(super) async fn ask_holders<'c, C: PeerCall>(
        &'c self,
        chain: &WatchedChain,
        call: &'c C,
    ) -> Replies<'c, C> {
        let Some((engine, mut own)) = self.snapshot(&chain.id).await else {
            return Replies::<C>::new();
        };
        own.holders.retain(|member| engine.reachable.contains_key(member));
        self.peers.ask_each(own.holders, call)
    }

    fn chain(&self, chain: &ChainId) -> Result<&WatchedChain, CallError> {
        self.chains.get(chain).map(AsRef::as_ref).ok_or(NotReady)
    }

    pub(crate) async fn testify_to_vote(
        &self,
        Testify(chain, vote): Testify,
    ) -> Result<Statement, CallError> {
        let chain = self.chain(&chain)?;
        let claim = chain.verify_encoded(&vote).ok_or(NotReady)?.claim();
        self.answer(chain, claim).await
    }

    pub(crate) async fn testify_to_step(
        &self,
        TestifyStep(chain, hrs): TestifyStep,
    ) -> Result<Statement, CallError> {
        self.answer(self.chain(&chain)?, Claim::Step(hrs)).await
    }

    async fn answer(&self, chain: &WatchedChain, claim: Claim) -> Result<Statement, CallError> {
        let statement = self.testify(chain, claim.clone()).await.ok_or(NotReady)?;
        Ok(chain.with_history(&claim, statement))
    }

    pub(crate) async fn examine_for_peer(
        &self,
        Examine(chain, vote): Examine,
    ) -> Result<KeyReport, CallError> {
        let chain = self.chain(&chain)?;
        if chain.mode == ChainCheck::Off {
            return Err(NotReady);
        }
        self.adopt(chain, &chain.verify_encoded(&vote).ok_or(NotReady)?).await;
        self.report(chain).await.ok_or(NotReady)
    }

    pub(crate) async fn show_sightings(
        &self,
        ShowSightings(chain): ShowSightings,
    ) -> Result<PeerSightings, CallError> {
        let chain = self.chain(&chain)?;
        let sightings = chain.sightings.borrow();
        let encode = |vote| chain.encode(vote);
        Ok(PeerSightings {
            highest: sightings.votes.highest().map(encode),
            double_sign: sightings.double_sign.as_ref().map(|pair| pair.each_ref().map(encode)),
        })
    }

    pub(crate) async fn vouch(&self, Vouch(chain): Vouch) -> Result<Vouched, CallError> {
        let chain = self.chain(&chain)?;
        // A cosigner that only warns has not acted on what it found.
        if !chain.mode.is_enforced() {
            return Err(NotReady);
        }

        let is_active = self.report(chain).await.ok_or(NotReady)?.is_active;
        let is_checked = is_active && chain.gate.is_checked();
        let hold = chain.hold();
        let can_vouch = is_checked && hold.unexplained.is_none() && hold.in_doubt.is_none();
        can_vouch.then(|| Vouched { held: chain.gate.held().map(Height::get) }).ok_or(NotReady)
    }
}
