//! Asks the cosigners that hold a key whether they signed a vote that was found on the chain, and
//! acts on the verdict. If a threshold of them deny it, the vote is foreign: another signer made
//! it. An enforced check then suspends the key.
//!
//! [`Testimony`] lists the answers, and [`Provenance`] the verdicts.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::provenance::{
    Claim, ForeignVote, Provenance, SignedVote, Statement, Testimony, judge,
};
use cosigner_core::types::{Hrs, MemberId};
use cosigner_engine::call::PeerCall;
use cosigner_engine::history::Author;
use cosigner_engine::log::error;
use cosigner_engine::signing::KeyCommand;
use futures_util::StreamExt as _;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::calls::{Examine, Testify, TestifyStep};
use super::{ChainChecker, WatchedChain};
use crate::runtime::event::EngineEvent;
use crate::runtime::key_commands::queue;
use crate::runtime::peer_calls::PeerTransport;

/// Longer than a round trip between continents. After it, an undecided vote is unexplained.
const USUAL_ANSWER_TIME: Duration = Duration::from_millis(500);

/// This cosigner's statement, and the peers' statements that were needed for a verdict.
pub(super) struct Inquiry {
    own: Statement,
    others: BTreeMap<MemberId, Statement>,
}

impl Inquiry {
    pub(super) fn verdict(&self) -> Provenance {
        judge(&self.own, &self.others)
    }

    /// Whether this cosigner could sign at the vote's height, and still lacks answers.
    pub(super) fn is_open(&self) -> bool {
        self.verdict() == Provenance::Undecided && self.own.testimony != Testimony::Expected
    }

    /// Who made the vote, for the history. Unlike the verdict, this also attributes a vote to
    /// another signer if that signer was meant to make it, for example while the key was staged.
    pub(super) fn author(&self) -> Author {
        let did_not_sign = self.count(Testimony::Denied) + self.count(Testimony::Expected);
        match self.verdict() {
            Provenance::Explained => Author::Unremarkable,
            _ if did_not_sign >= self.own.threshold.into() => Author::Other,
            _ if self.own.testimony == Testimony::Covered => Author::Unremarkable,
            _ => Author::Unconfirmed,
        }
    }

    fn count(&self, testimony: Testimony) -> usize {
        let all = self.others.values().chain([&self.own]);
        all.filter(|statement| statement.testimony == testimony).count()
    }
}

/// Keeps this cosigner from signing at or below a vote while it asks its peers about it. Most such
/// votes are the cluster's own, so later steps are withheld only if the answers are overdue.
struct Doubt<'c> {
    chain: &'c WatchedChain,
    hrs: Hrs,
}

impl<'c> Doubt<'c> {
    fn raise(chain: &'c WatchedChain, hrs: Hrs) -> Self {
        chain.observations().in_doubt.push(hrs);
        chain.update_hold();
        Self { chain, hrs }
    }
}

impl Drop for Doubt<'_> {
    fn drop(&mut self) {
        let mut observations = self.chain.observations();
        if let Some(index) = observations.in_doubt.iter().position(|hrs| *hrs == self.hrs) {
            observations.in_doubt.swap_remove(index);
        }
        drop(observations);
        self.chain.update_hold();
    }
}

impl WatchedChain {
    /// Completes the engine's statement, because the engine forgets its votes at a restart. The
    /// history never overrules a denial, since it can survive a rollback of the watermark.
    pub(super) fn with_history(&self, claim: &Claim, mut statement: Statement) -> Statement {
        let is_covered = statement.testimony == Testimony::Covered;
        if is_covered && self.history.had_watermark(&self.id, self.key, claim) {
            statement.testimony = Testimony::Agreed;
        }
        statement
    }
}

impl<T: PeerTransport> ChainChecker<T> {
    /// Determines who signed a vote, and passes it on if it is not explained. The peers then judge
    /// it themselves, so it does not matter whether this cosigner's own share or key can be used.
    pub(super) async fn examine(&self, chain: &WatchedChain, vote: &SignedVote) -> Option<Inquiry> {
        let is_denied = |statement: &Statement| statement.testimony == Testimony::Denied;
        let concerns_peers = |inquiry: &Inquiry| {
            inquiry.verdict() != Provenance::Explained && inquiry.others.values().any(is_denied)
        };
        self.inquire(chain, vote, concerns_peers).await
    }

    /// Handles a vote that a peer could not explain. Depending on its own testimony, this cosigner
    /// starts its own inquiry, only remembers the vote, or ignores it.
    pub(super) async fn adopt(&self, chain: &WatchedChain, vote: &SignedVote) {
        match self.testify(chain, vote.claim()).await.map(|own| own.testimony) {
            Some(Testimony::Denied | Testimony::Unknown) if !chain.gate.is_suspended() => {
                // The peer that sent the vote may not reach all cosigners that this one reaches.
                let knows_foreign_vote = || chain.observations().foreign.height().is_some();
                let knew = knows_foreign_vote();
                self.inquire(chain, vote, |_| !knew && knows_foreign_vote()).await;
            }
            Some(Testimony::Denied | Testimony::Unknown | Testimony::Expected) => {
                chain.update_sightings(|sightings| sightings.votes.settle(vote));
            }
            Some(Testimony::Agreed | Testimony::BeforeReset | Testimony::Covered) | None => {}
        }
    }

    /// Asks about a vote whose signature cannot be verified. The verdict can suspend no key.
    pub(super) async fn examine_step(&self, chain: &WatchedChain, hrs: Hrs) -> Option<Inquiry> {
        let call = TestifyStep(chain.id.clone(), hrs);
        let own = self.testify(chain, Claim::Step(hrs)).await?;
        Some(self.collect(chain, &Claim::Step(hrs), own, &call, |_| {}).await)
    }

    /// Collects the statements about a vote, suspends the key if they prove the vote foreign, and
    /// stores the verdict. If `should_pass_on` returns true, the peers then examine the vote too.
    async fn inquire(
        &self,
        chain: &WatchedChain,
        vote: &SignedVote,
        should_pass_on: impl FnOnce(&Inquiry) -> bool,
    ) -> Option<Inquiry> {
        let hrs = vote.fields().hrs();
        let is_unexplained = || chain.sightings.borrow().votes.is_unexplained(vote);
        let was_unexplained = is_unexplained();
        let was_settled = chain.sightings.borrow().votes.settled() == Some(vote);
        let record = |inquiry: &Inquiry| {
            let (own, verdict) = (inquiry.own.testimony, inquiry.verdict());
            chain.update_sightings(|sightings| sightings.votes.record(vote, own, verdict));
        };

        let own = self.testify(chain, vote.claim()).await?;
        let is_in_doubt = matches!(own.testimony, Testimony::Denied | Testimony::Unknown);
        let _doubt = is_in_doubt.then(|| Doubt::raise(chain, hrs));

        let call = Testify(chain.id.clone(), chain.encode(vote));
        let inquiry = self.collect(chain, &vote.claim(), own, &call, record).await;

        let denies = inquiry.own.testimony == Testimony::Denied;
        if denies && let Some(proof) = ForeignVote::prove(vote, &inquiry.own, &inquiry.others) {
            self.suspend(chain, proof);
        }
        let is_news = (denies || was_unexplained) && !was_settled;
        if is_news && inquiry.verdict() == Provenance::Unconfirmed {
            chain.queue_unconfirmed(vote);
        }

        // A suspended cosigner still forwards requests to its peers, which could sign them. While
        // the vote is stored as unexplained, it withholds them instead. So store a foreign verdict
        // only after the peers have had the chance to suspend the key too.
        let waits_for_peers = inquiry.verdict() == Provenance::Foreign && is_unexplained();
        if !waits_for_peers {
            record(&inquiry);
        }
        if should_pass_on(&inquiry) {
            let call = Examine(chain.id.clone(), chain.encode(vote));
            self.ask_holders(chain, &call).await.count().await;
        }
        if waits_for_peers {
            record(&inquiry);
        }
        Some(inquiry)
    }

    fn suspend(&self, chain: &WatchedChain, proof: ForeignVote) {
        let hrs = proof.vote().fields().hrs();
        if chain.observations().foreign.note(hrs.height) {
            error!(
                chain = %chain.id, %hrs, chain_check = %chain.mode,
                "the chain has a vote from this key that the cosigners did not sign: another \
                 signer is using the key, or the cosigners' state is stale"
            );
        }

        if chain.mode.is_enforced() {
            // Store the vote first. If the initial check is running this inquiry, the suspension
            // cancels it before the verdict is stored.
            if !chain.gate.is_suspended() {
                chain.update_sightings(|sightings| sightings.votes.add_unexplained(proof.vote()));
            }
            // If the write fails, the chain stops here, and the next process finds the vote again.
            drop(queue(&self.events, &chain.id, KeyCommand::Suspend(Box::new(proof))));
        }
    }

    /// Collects statements until further ones could not change the verdict. A slow peer may still
    /// prove the vote foreign, so `on_interim` gets what is known before that peer answers.
    async fn collect(
        &self,
        chain: &WatchedChain,
        claim: &Claim,
        own: Statement,
        call: &impl PeerCall<Reply = Statement>,
        on_interim: impl Fn(&Inquiry),
    ) -> Inquiry {
        let mut inquiry = Inquiry { own, others: BTreeMap::new() };
        if inquiry.own.testimony == Testimony::Agreed {
            return inquiry;
        }

        // The peers are asked even about a vote from the history, so that it hides no denials.
        inquiry.own = chain.with_history(claim, inquiry.own);
        let mut replies = self.ask_holders(chain, call).await;
        loop {
            let Ok(next) = timeout(USUAL_ANSWER_TIME, replies.next()).await else {
                on_interim(&inquiry);
                continue;
            };
            let Some((member, reply)) = next else { break };
            inquiry.others.extend(reply.ok().map(|statement| (member, statement)));

            let possible_denials = inquiry.count(Testimony::Denied) + replies.len();
            let can_be_foreign = possible_denials >= inquiry.own.threshold.into();
            match inquiry.verdict() {
                Provenance::Foreign => break,
                Provenance::Explained | Provenance::Unconfirmed if !can_be_foreign => break,
                Provenance::Explained | Provenance::Unconfirmed => on_interim(&inquiry),
                Provenance::Undecided => {}
            }
        }
        inquiry
    }

    pub(super) async fn testify(&self, chain: &WatchedChain, claim: Claim) -> Option<Statement> {
        let (reply, statement) = oneshot::channel();
        self.events.send(EngineEvent::Testify(chain.id.clone(), Box::new(claim), reply)).ok()?;
        statement.await.ok()?
    }
}
