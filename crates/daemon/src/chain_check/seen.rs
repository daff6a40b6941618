//! Remembers the votes on a chain that are not known to be the cosigners' own, and any evidence of
//! a double sign. This module saves them to disk, and fetches them from the peers.
//!
//! It keeps asking the peers about an unexplained vote. Once no more answers are needed, the vote
//! is either the cosigners' own, or is kept as settled.
//!
//! Only votes with a valid signature are kept, so neither a peer nor an RPC can invent one.

use std::time::Duration;

use cosigner_core::provenance::{SeenVotes, SignedVote};
use cosigner_core::types::{Height, Hrs};
use cosigner_core::watermark::{KeyUse, Record};
use cosigner_engine::backoff::{Backoff, BackoffPolicy};
use cosigner_engine::log::error;
use cosigner_home::config::ChainCheck;
use cosigner_home::directory::StoredVotes;
use cosigner_monitor::{ChainStatus, View};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::calls::{PeerSightings, ShowSightings};
use super::{ChainChecker, WatchedChain};
use crate::runtime::peer_calls::PeerTransport;

/// How often the peers are asked about an unexplained vote.
const INQUIRY_INTERVAL: Duration = Duration::from_millis(100);
/// How often a vote is fetched again from peers that keep reporting it, or a failed write repeated.
const RETRY_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_millis(200),
    max_delay: Duration::from_secs(30),
    reset_after: Duration::from_secs(10),
};
/// While another signer is expected to vote in every block, its votes are saved only this often.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Sightings {
    pub(super) votes: SeenVotes<SignedVote>,
    /// The latest conflicting votes that a block has shown as evidence.
    pub(super) double_sign: Option<[SignedVote; 2]>,
}

impl Sightings {
    pub(super) fn highest(&self) -> Option<Hrs> {
        self.votes.highest().map(|vote| vote.fields().hrs())
    }

    pub(super) fn highest_unexplained(&self) -> Option<Height> {
        self.votes.unexplained().last().map(|vote| vote.fields().hrs().height)
    }

    pub(super) fn double_sign_height(&self) -> Option<Height> {
        self.double_sign.as_ref().map(|[vote, _]| vote.fields().hrs().height)
    }
}

/// The heights of a vote and of evidence that peers report, and that this cosigner lacks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PeersAhead {
    vote: Option<i64>,
    double_sign: Option<i64>,
}

impl WatchedChain {
    pub(super) fn update_sightings(&self, change: impl FnOnce(&mut Sightings)) {
        self.sightings.send_if_modified(|sightings| {
            let before = sightings.clone();
            change(sightings);
            *sightings != before
        });
        self.update_hold();
    }

    pub(super) fn load_sightings(&self, record: Option<&Record>) {
        let stored = self.file.read(record).unwrap_or_else(|error| {
            error!(chain = %self.id, file = %self.file.path().display(), why = %error,
                "cannot read which votes of another signer were seen; relying on the peers and the RPC");
            StoredVotes::default()
        });

        let verify = |vote| self.verify_encoded(vote);
        self.update_sightings(|Sightings { votes, double_sign }| {
            stored.settled.iter().filter_map(verify).for_each(|vote| votes.settle(&vote));
            for vote in stored.unexplained.iter().filter_map(verify) {
                match self.mode {
                    ChainCheck::Off => votes.settle(&vote),
                    _ => votes.add_unexplained(&vote),
                }
            }
            *double_sign = (stored.double_sign.as_ref())
                .and_then(|[first, second]| Some([verify(first)?, verify(second)?]));
        });
    }

    /// Marks a settled vote above the watermark as unexplained again, after the key's state has
    /// changed. For example, another signer's vote is harmless while the key is staged, but not
    /// once the key has been activated below that vote.
    pub(super) fn reopen_settled_vote(&self, record: &Record) {
        let may_conflict = |vote: &&SignedVote| {
            let hrs = vote.fields().hrs();
            self.mode != ChainCheck::Off
                && Some(hrs) > record.hrs()
                && record.state().permits(KeyUse::Vote(hrs.height))
        };
        self.update_sightings(|Sightings { votes, .. }| {
            if let Some(vote) = votes.settled().filter(may_conflict).cloned() {
                votes.add_unexplained(&vote);
            }
        });
    }

    /// Notices whether a peer reports a later vote, or later evidence, than this cosigner has.
    pub(super) fn compare_sightings(&self, view: &View, own: &ChainStatus) {
        let checks = view.chain_statuses(self.id.as_str()).map(|(_, status)| &status.chain_check);
        let vote = checks.clone().filter_map(|check| check.seen_height).max();
        let double_sign = checks.filter_map(|check| check.evidence_height).max();

        let watermark = own.watermark.map(|mark| mark.height);
        let known_double_sign = self.sightings.borrow().double_sign_height().map(Height::get);
        let ahead = PeersAhead {
            vote: vote.filter(|_| vote > own.chain_check.seen_height && vote >= watermark),
            double_sign: double_sign.filter(|_| double_sign > known_double_sign),
        };
        self.peers_ahead.send_if_modified(|known| std::mem::replace(known, ahead) != ahead);
    }

    /// Times how long a quorum takes to answer for one unexplained vote. Without a quorum, the
    /// question cannot reach enough cosigners, so that time does not count.
    fn time_answers(&self, has_quorum: bool) {
        let votes = self.sightings.borrow().votes.clone();
        let asking = &mut self.observations().asking_quorum;
        let continued = asking.take().filter(|(vote, _)| votes.is_unexplained(vote));
        let new = || Some((votes.unexplained().first()?.clone(), Instant::now()));
        *asking = continued.or_else(new).filter(|_| has_quorum);
    }

    async fn save_sightings(&self) {
        let mut saved = Sightings::default();
        let mut backoff = Backoff::default();
        let mut current = self.sightings.subscribe();
        while let Ok(next) = current.wait_for(|next| *next != saved).await.map(|next| next.clone())
        {
            let encode = |vote| self.encode(vote);
            let stored = StoredVotes {
                unexplained: next.votes.unexplained().iter().map(encode).collect(),
                settled: next.votes.settled().map(encode),
                double_sign: next.double_sign.as_ref().map(|pair| pair.each_ref().map(encode)),
            };

            let file = self.file.clone();
            if let Ok(Err(error)) = spawn_blocking(move || file.write(&stored)).await {
                error!(chain = %self.id, why = %error,
                    "cannot store which votes of another signer were seen");
                let retry_at = backoff.record_failure(RETRY_BACKOFF, Instant::now().into_std());
                sleep_until(retry_at.into()).await;
                continue;
            }
            saved = next;

            let is_urgent = |next: &Sightings| {
                next.votes.unexplained() != saved.votes.unexplained()
                    || next.double_sign != saved.double_sign
            };
            // Either way, the next change is saved at once.
            let _ = timeout(SAVE_INTERVAL, current.wait_for(is_urgent)).await;
        }
    }
}

impl<T: PeerTransport> ChainChecker<T> {
    pub(super) async fn keep_sightings(&self, chain: &WatchedChain) {
        if chain.mode != ChainCheck::Off {
            tokio::join!(
                chain.save_sightings(),
                self.resolve_unexplained(chain),
                self.resolve_unconfirmed(chain),
                self.fetch_when_behind(chain)
            );
        }
    }

    async fn resolve_unexplained(&self, chain: &WatchedChain) {
        let mut sightings = chain.sightings.subscribe();
        let unexplained = |sightings: &Sightings| sightings.votes.unexplained().to_vec();
        while let Ok(mut votes) = sightings
            .wait_for(|sightings| sightings.highest_unexplained().is_some())
            .await
            .map(|sightings| unexplained(&sightings))
        {
            let has_quorum = self.can_sign(chain).await;
            chain.time_answers(has_quorum);

            // Ask about the highest vote first. If too few peers answer, the other calls are
            // pointless.
            let Some(highest) = votes.pop() else { continue };
            let Some(inquiry) = self.examine(chain, &highest).await else { return };
            if !inquiry.is_open() {
                join_all(votes.iter().map(|vote| self.examine(chain, vote))).await;
            }
            chain.time_answers(has_quorum);
            sleep(INQUIRY_INTERVAL).await;
        }
    }

    async fn fetch_when_behind(&self, chain: &WatchedChain) {
        let mut ahead = chain.peers_ahead.subscribe();
        let mut backoff = Backoff::default();
        while ahead.wait_for(|ahead| *ahead != PeersAhead::default()).await.is_ok() {
            self.fetch_sightings(chain).await;
            let retry_at = backoff.record_failure(RETRY_BACKOFF, Instant::now().into_std());
            // Either way, the loop checks again what the peers report.
            let _ = timeout_at(retry_at.into(), ahead.changed()).await;
        }
    }

    /// Merges what the connected peers have seen.
    pub(super) async fn fetch_sightings(&self, chain: &WatchedChain) {
        let call = ShowSightings(chain.id.clone());
        let mut replies = self.ask_holders(chain, &call).await;
        while let Some((_, reply)) = replies.next().await {
            let Ok(PeerSightings { highest, double_sign }) = reply else {
                continue;
            };

            let verify = |vote: &_| chain.verify_encoded(vote);
            if let Some([Some(first), Some(second)]) =
                double_sign.map(|pair| pair.each_ref().map(verify))
            {
                chain.record_double_sign(&[first, second]);
            }
            let is_later =
                |vote: &SignedVote| Some(vote.fields().hrs()) > chain.sightings.borrow().highest();
            if let Some(vote) = highest.as_ref().and_then(verify).filter(is_later) {
                self.adopt(chain, &vote).await;
            }
        }
    }
}
