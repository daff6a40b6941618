//! Asks the holders of a key whether they signed a vote, and answers the same calls from peers.
//!
//! The *holders* are the cosigners that sign with the key. Each *testifies* with a statement on
//! whether it agreed to the vote. The vote is *foreign* if enough holders deny it, *explained* if
//! the statements account for it, and otherwise *undecided*. A suspended key signs nothing until
//! `cosigner resume`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cosigner_core::provenance::{
    Claim, ForeignVote, Provenance, SignedVote, Statement, Testimony, judge,
};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tracing::error;

use super::{ChainChecker, FOREIGN_REPORT_TIMEOUT, WatchedChain};
use crate::config::ChainCheck;
use crate::custody::Bytes;
use crate::node::control::KeyReport;
use crate::node::runtime::event::Event;
use crate::privval::{parse_sign_bytes, sign_bytes};
use crate::rpc::UnverifiedVote;
use crate::signing::Input;
use crate::types::{ChainId, Height, Hrs, MemberId};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than [`ANSWER_TIMEOUT`], because a peer that receives a foreign vote first asks all
/// holders itself.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// A call between cosigners. Older releases refuse these calls, and so give no statement.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum CheckCall {
    Testify(ChainId, SentVote),
    /// Like `Testify`, for a vote of which only the height, round and step are known.
    TestifyStep(ChainId, Hrs),
    /// The caller has found this vote to be foreign. The receiver verifies that independently.
    Suspend(ChainId, SentVote),
    /// Asks whether the receiver's initial check has succeeded and its key is active.
    Vouch(ChainId),
    /// Resume above this height, if one is given, and report the state of the key.
    Resume(ChainId, Option<i64>),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum CheckReply {
    Statement(Statement),
    /// The peer's initial check has succeeded. `held` is a height that it refuses to sign.
    Vouched {
        held: Option<i64>,
    },
    Key(KeyReport),
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::node) struct SentVote {
    /// Always in the standard encoding, regardless of the chain's vote encoding.
    sign_bytes: Bytes,
    signature: Bytes,
}

impl SentVote {
    fn new(chain: &ChainId, vote: &SignedVote) -> Self {
        let signature = Bytes(vote.signature().as_bytes().to_vec());
        Self { sign_bytes: Bytes(sign_bytes(chain, vote.fields())), signature }
    }

    fn verify(self, chain: &WatchedChain) -> Option<SignedVote> {
        let (_, fields) = parse_sign_bytes(&self.sign_bytes.0).ok()?;
        chain.verify(&UnverifiedVote { fields, signature: self.signature.0 })
    }
}

type Replies<'c> = FuturesUnordered<BoxFuture<'c, (MemberId, Option<CheckReply>)>>;

/// This cosigner's statement, and the peers' statements that were needed for a verdict.
type Statements = (Statement, BTreeMap<MemberId, Statement>);

impl ChainChecker {
    /// Determines who signed a vote. A foreign vote suspends the key, here and on the other
    /// holders.
    pub(super) async fn examine(&self, chain: &WatchedChain, vote: &SignedVote) -> Provenance {
        let provenance = self.suspend_if_foreign(chain, vote).await;
        if provenance == Provenance::Foreign {
            let call = CheckCall::Suspend(chain.id.clone(), SentVote::new(&chain.id, vote));
            self.ask_holders(chain, &call).await.count().await;
        }
        provenance
    }

    /// Determines whether the cosigners can account for a vote whose signature cannot be verified.
    pub(super) async fn examine_step(&self, chain: &WatchedChain, hrs: Hrs) -> Provenance {
        let call = CheckCall::TestifyStep(chain.id.clone(), hrs);
        let statements = self.collect(chain, Claim::Step(hrs), &call).await;
        self.conclude(chain, hrs, statements.as_ref()).await
    }

    async fn suspend_if_foreign(&self, chain: &WatchedChain, vote: &SignedVote) -> Provenance {
        let hrs = vote.fields().hrs();
        let sent_vote = SentVote::new(&chain.id, vote);
        let call = CheckCall::Testify(chain.id.clone(), sent_vote);
        let statements = self.collect(chain, vote.claim(), &call).await;
        let proof =
            statements.as_ref().and_then(|(own, others)| ForeignVote::prove(vote, own, others));
        let Some(proof) = proof else {
            return self.conclude(chain, hrs, statements.as_ref()).await;
        };

        let previous = chain.observations().foreign.replace((hrs.height, Instant::now()));
        if previous.is_none_or(|(_, at)| at.elapsed() > FOREIGN_REPORT_TIMEOUT) {
            error!(
                chain = %chain.id, %hrs, chain_check = %chain.mode,
                "the chain has a vote from this key that the cosigners did not sign: another \
                 signer is using the key, or the cosigners' state is stale"
            );
        }

        if chain.mode.is_enforced() {
            // The send fails only if this process is stopping. The next process finds the vote
            // again.
            let _ =
                self.events.send(Event::Input(Input::Suspend(chain.id.clone(), Box::new(proof))));
        }
        Provenance::Foreign
    }

    async fn conclude(
        &self,
        chain: &WatchedChain,
        hrs: Hrs,
        statements: Option<&Statements>,
    ) -> Provenance {
        let verdict = statements.map_or(Provenance::Undecided, |(own, others)| judge(own, others));
        if verdict != Provenance::Undecided {
            return verdict;
        }

        // A peer on an older release gives no statement, but it reports its watermark.
        let Some((engine, _)) = self.snapshot(&chain.id).await else { return verdict };
        let peers_without_statement = engine.reachable.iter().filter(|(member, peer)| {
            peer.state_current && statements.is_none_or(|(_, others)| !others.contains_key(member))
        });
        let highest =
            peers_without_statement.filter_map(|(_, peer)| peer.watermarks.get(&chain.id)).max();
        if highest >= Some(&hrs) { Provenance::Explained } else { verdict }
    }

    /// Collects statements until further ones could not change the verdict.
    async fn collect(
        &self,
        chain: &WatchedChain,
        claim: Claim,
        call: &CheckCall,
    ) -> Option<Statements> {
        let own = self.testify(chain, claim).await?;
        let mut others = BTreeMap::new();
        if own.testimony == Testimony::Agreed {
            return Some((own, others));
        }

        let mut replies = self.ask_holders(chain, call).await;
        while let Some((member, reply)) = replies.next().await {
            if let Some(CheckReply::Statement(statement)) = reply {
                others.insert(member, statement);
            }

            let denials = others
                .values()
                .chain([&own])
                .filter(|statement| statement.testimony == Testimony::Denied);
            let can_be_foreign = denials.count() + replies.len() >= own.threshold.into();
            match judge(&own, &others) {
                Provenance::Foreign => break,
                Provenance::Explained if !can_be_foreign => break,
                _ => {}
            }
        }
        Some((own, others))
    }

    async fn testify(&self, chain: &WatchedChain, claim: Claim) -> Option<Statement> {
        let (reply, statement) = oneshot::channel();
        self.events.send(Event::Testify(chain.id.clone(), Box::new(claim), reply)).ok()?;
        statement.await.ok()?
    }

    /// Calls the other holders of the chain's key.
    pub(super) async fn ask_holders<'c>(
        &'c self,
        chain: &WatchedChain,
        call: &'c CheckCall,
    ) -> Replies<'c> {
        let Some(others) = &self.others else { return Replies::new() };
        let holders =
            self.snapshot(&chain.id).await.map(|(_, own)| own.holders).unwrap_or_default();
        let call_timeout =
            if matches!(call, CheckCall::Suspend(..)) { SUSPEND_TIMEOUT } else { ANSWER_TIMEOUT };

        let ask = |member| -> BoxFuture<'c, _> {
            Box::pin(async move {
                (member, others.ask(member, call, call_timeout).await.ok().flatten())
            })
        };
        holders.into_iter().filter(|member| *member != self.me).map(ask).collect()
    }

    pub(in crate::node) async fn answer(&self, call: CheckCall) -> Option<CheckReply> {
        match call {
            CheckCall::Testify(chain, vote) => {
                let chain = self.chains.get(&chain)?;
                self.testify(chain, vote.verify(chain)?.claim()).await.map(CheckReply::Statement)
            }
            CheckCall::TestifyStep(chain, hrs) => {
                let chain = self.chains.get(&chain)?;
                self.testify(chain, Claim::Step(hrs)).await.map(CheckReply::Statement)
            }
            CheckCall::Suspend(chain, vote) => {
                let chain =
                    self.chains.get(&chain).filter(|chain| chain.mode != ChainCheck::Off)?;
                if self.report(chain).await?.is_active {
                    self.suspend_if_foreign(chain, &vote.verify(chain)?).await;
                }
                self.report(chain).await.map(CheckReply::Key)
            }
            CheckCall::Vouch(chain) => {
                // A cosigner that only warns has not acted on what it found.
                let chain = self.chains.get(&chain).filter(|chain| chain.mode.is_enforced())?;
                let can_vouch = chain.gate.is_checked() && self.report(chain).await?.is_active;
                can_vouch.then(|| CheckReply::Vouched { held: chain.gate.held().map(Height::get) })
            }
            CheckCall::Resume(chain, above) => {
                self.resume(self.chains.get(&chain)?, above).await.map(CheckReply::Key)
            }
        }
    }
}
