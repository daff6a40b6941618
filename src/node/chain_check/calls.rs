//! The calls of the chain check between cosigners: sending them, and answering them.

use std::collections::BTreeSet;
use std::time::Duration;

use cosigner_core::provenance::{Claim, Statement};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};

use super::{ChainChecker, WatchedChain};
use crate::config::ChainCheck;
use crate::home::EncodedVote;
use crate::node::control::KeyReport;
use crate::node::runtime::peer_calls::CallError;
use crate::types::{ChainId, Height, Hrs, MemberId};
use crate::wire_text::Refusal;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than [`ANSWER_TIMEOUT`], because a peer that examines a vote asks all holders itself.
const EXAMINE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum CheckCall {
    Testify(ChainId, EncodedVote),
    /// Like `Testify`, for a vote of which only the height, round and step are known.
    TestifyStep(ChainId, Hrs),
    /// The caller cannot explain this vote. The receiver judges it independently.
    #[serde(rename = "suspend")]
    Examine(ChainId, EncodedVote),
    /// Asks for the highest vote that is not known to be the cosigners' own, and for any evidence.
    ShowSightings(ChainId),
    /// Asks whether the receiver's initial check has succeeded, and nothing is in doubt since.
    Vouch(ChainId),
    /// Resume above this height, if one is given, and report the state of the key.
    Resume(ChainId, Option<i64>),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum CheckReply {
    Statement(Statement),
    Sightings {
        highest: Option<EncodedVote>,
        double_sign: Option<[EncodedVote; 2]>,
    },
    /// The peer's initial check has succeeded. `held` is a height that it refuses to sign.
    Vouched {
        held: Option<i64>,
    },
    Key(KeyReport),
    /// What any release answers to a call that it does not accept.
    Refused(String),
}

/// The outcome of a call to one peer.
pub(super) enum PeerReply {
    Given(CheckReply),
    /// The peer runs a release without this call.
    UnknownCall,
    Missing,
}

type Replies<'c> = FuturesUnordered<BoxFuture<'c, (MemberId, PeerReply)>>;

impl ChainChecker {
    /// Calls the holders of the chain's key that are connected. The others could only time out.
    pub(super) async fn ask_holders<'c>(
        &'c self,
        chain: &WatchedChain,
        call: &'c CheckCall,
    ) -> Replies<'c> {
        let Some((engine, mut own)) = self.snapshot(&chain.id).await else { return Replies::new() };
        own.holders.retain(|member| engine.reachable.contains_key(member));
        self.ask(own.holders, call)
    }

    /// Calls these cosigners, except the local one.
    pub(super) fn ask<'c>(
        &'c self,
        members: BTreeSet<MemberId>,
        call: &'c CheckCall,
    ) -> Replies<'c> {
        let Some(others) = &self.others else { return Replies::new() };
        let limit =
            if matches!(call, CheckCall::Examine(..)) { EXAMINE_TIMEOUT } else { ANSWER_TIMEOUT };

        let ask = |member| -> BoxFuture<'c, _> {
            Box::pin(async move {
                let reply = match others.try_ask(member, call, limit).await {
                    Ok(Some(CheckReply::Refused(text)))
                        if Refusal::from_peer(&text) == Refusal::UnknownRequest =>
                    {
                        PeerReply::UnknownCall
                    }
                    Err(CallError::UnknownCall) => PeerReply::UnknownCall,
                    Ok(Some(reply)) => PeerReply::Given(reply),
                    Ok(None) | Err(CallError::NoAnswer(_)) => PeerReply::Missing,
                };
                (member, reply)
            })
        };
        members.into_iter().filter(|member| *member != self.me).map(ask).collect()
    }

    pub(in crate::node) async fn answer(&self, call: CheckCall) -> Option<CheckReply> {
        match call {
            CheckCall::Testify(chain, vote) => {
                let chain = self.chains.get(&chain)?;
                let claim = chain.verify_encoded(&vote)?.claim();
                self.testify(chain, claim).await.map(CheckReply::Statement)
            }
            CheckCall::TestifyStep(chain, hrs) => {
                let chain = self.chains.get(&chain)?;
                self.testify(chain, Claim::Step(hrs)).await.map(CheckReply::Statement)
            }
            CheckCall::Examine(chain, vote) => {
                let chain =
                    self.chains.get(&chain).filter(|chain| chain.mode != ChainCheck::Off)?;
                self.adopt(chain, &chain.verify_encoded(&vote)?).await;
                self.report(chain).await.map(CheckReply::Key)
            }
            CheckCall::ShowSightings(chain) => {
                let chain = self.chains.get(&chain)?;
                let sightings = chain.sightings.borrow();
                let encode = |vote| chain.encode(vote);
                Some(CheckReply::Sightings {
                    highest: sightings.votes.highest().map(encode),
                    double_sign: sightings
                        .double_sign
                        .as_ref()
                        .map(|pair| pair.each_ref().map(encode)),
                })
            }
            CheckCall::Vouch(chain) => {
                // A cosigner that only warns has not acted on what it found.
                let chain = self.chains.get(&chain).filter(|chain| chain.mode.is_enforced())?;
                let is_checked = self.report(chain).await?.is_active && chain.gate.is_checked();
                let hold = chain.hold();
                let can_vouch = is_checked && hold.unexplained.is_none() && hold.in_doubt.is_none();
                can_vouch.then(|| CheckReply::Vouched { held: chain.gate.held().map(Height::get) })
            }
            CheckCall::Resume(chain, above) => {
                self.resume(self.chains.get(&chain)?, above).await.map(CheckReply::Key)
            }
        }
    }
}
