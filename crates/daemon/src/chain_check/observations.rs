//! Collects what the chain check reports in the status of one chain: signs of another signer, and
//! the blocks that the check has failed to read.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::provenance::SignedVote;
use cosigner_core::types::{Height, Hrs};
use cosigner_engine::history::{Blocks, InBlock};
use cosigner_engine::log::warn;
use cosigner_home::config::ChainCheck;
use cosigner_monitor::{ChainCheckStatus, RpcStatus, View};
use tokio::time::Instant;

use super::WatchedChain;
use super::progress::{Progress, Sample};

/// How long a vote that has not suspended the key is reported.
const REPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// How long connected cosigners may take to answer for a vote. A peer that has vanished still counts
/// as connected for 3 s.
const QUORUM_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// A validator that is voting this many heights after a double sign has survived it.
const EVIDENCE_REPORT_BLOCKS: i64 = 1000;

#[derive(Default)]
pub(super) struct ChainObservations {
    pub(super) rpc: RpcStatus,
    pub(super) counts: BTreeMap<InBlock, u64>,
    /// The blocks that this cosigner has checked while another one was counting them.
    pub(super) checked_only: Option<Blocks>,
    /// The newest block that the RPC has reported.
    pub(super) latest: Option<i64>,
    /// Why the initial check has not succeeded.
    pub(super) unchecked: Option<String>,
    /// The votes that this cosigner is asking its peers about, and does not know itself.
    pub(super) in_doubt: Vec<Hrs>,
    /// An unexplained vote, and since when a threshold of cosigners have been asked about it.
    pub(super) asking_quorum: Option<(SignedVote, Instant)>,
    pub(super) foreign: RecentVote,
    pub(super) unread_evidence: Option<i64>,
    /// A vote of which the cosigners cannot tell whether they signed it.
    unconfirmed: RecentVote,
    /// A vote that no cosigner signed, but that has no signature to verify.
    unverified: RecentVote,
    /// The last height that the cluster has signed.
    signed: Option<i64>,
    progress: Progress,
    /// The highest recent block whose commit could not be read.
    unread: Option<i64>,
}

/// The highest vote of some kind, while it is recent.
#[derive(Clone, Copy, Default)]
pub(super) struct RecentVote(Option<(Height, Instant)>);

impl RecentVote {
    /// Returns whether this is the first such vote in a while, so that it should be logged.
    pub(super) fn note(&mut self, height: Height) -> bool {
        let previous = self.height();
        self.0 = Some((previous.map_or(height, |previous| previous.max(height)), Instant::now()));
        previous.is_none()
    }

    /// Forgets a vote that an operator has dealt with.
    pub(super) fn clear_through(&mut self, height: Height) {
        self.0.take_if(|(noted, _)| *noted <= height);
    }

    pub(super) fn height(self) -> Option<Height> {
        self.0.filter(|(_, at)| at.elapsed() < REPORT_TIMEOUT).map(|(height, _)| height)
    }
}

impl WatchedChain {
    /// Takes the cluster's view, once a second.
    pub(crate) fn observe(&self, view: &View) {
        let statuses = view.chain_statuses(self.id.as_str());
        let signed = statuses.clone().filter_map(|(_, chain)| chain.last_signed.as_ref());
        let signed = signed.map(|last| last.height).max();
        self.take_turn(view, signed);
        self.note_progress(signed);

        if let Some((_, own)) = statuses.clone().find(|(member, _)| *member == view.me.get()) {
            self.compare_sightings(view, own);
        }
    }

    fn note_progress(&self, signed: Option<i64>) {
        let blocks = self.checked_blocks();
        let mut observations = self.observations();
        observations.signed = observations.signed.max(signed);
        if self.reader.is_none() || self.mode == ChainCheck::Off {
            return;
        }

        let checked = blocks.compared().map_or(0, |heights| heights.to);
        // A peer has taken over and is making progress, so the height from the local RPC is stale.
        if self.turn.borrow().is_none() && observations.progress.has_moved_to(checked) {
            observations.latest = None;
        }
        let tip = signed.max(observations.latest).unwrap_or(0);
        observations.progress.note(Sample { at: Instant::now(), tip, checked });
        observations.unread = blocks.recent_unknown().last();
    }

    /// The blocks that the check has read, here or on a peer.
    pub(super) fn checked_blocks(&self) -> Blocks {
        let checked_only = self.observations().checked_only.clone();
        checked_only.unwrap_or_else(|| self.history.blocks(&self.id))
    }

    pub(super) fn report_unconfirmed(&self, hrs: Hrs) {
        if self.observations().unconfirmed.note(hrs.height) {
            warn!(chain = %self.id, %hrs,
                "the cosigners cannot confirm that they signed a vote on the chain; signing above it");
        }
    }

    pub(super) fn report_unverified(&self, hrs: Hrs) {
        if self.observations().unverified.note(hrs.height) {
            warn!(chain = %self.id, %hrs,
                "a block lists a vote from this validator at a height that no cosigner signed");
        }
    }

    /// `None` without `rpc`.
    pub(crate) fn rpc_status(&self) -> Option<RpcStatus> {
        Some(RpcStatus {
            url: self.reader.as_ref()?.client.url(),
            ..self.observations().rpc.clone()
        })
    }

    /// Counts the blocks that this cosigner has compared, by outcome. `None` without `rpc`.
    pub(crate) fn counts(&self) -> Option<BTreeMap<InBlock, u64>> {
        self.reader.as_ref().map(|_| self.observations().counts.clone())
    }

    pub(crate) fn status(&self) -> ChainCheckStatus {
        let sightings = self.sightings.borrow().clone();
        let observations = self.observations();
        let is_current = |height: &i64| {
            observations.signed < Some(height.saturating_add(EVIDENCE_REPORT_BLOCKS))
        };
        let is_overdue = |(vote, since): &(SignedVote, Instant)| {
            sightings.votes.is_unexplained(vote) && since.elapsed() >= QUORUM_ANSWER_TIMEOUT
        };

        ChainCheckStatus {
            is_checked: self.gate.is_checked(),
            is_waiting: self.gate.is_waiting(),
            unchecked: observations.unchecked.clone().filter(|_| !self.gate.is_checked()),
            held_height: self.gate.held().map(Height::get),
            foreign_height: observations.foreign.height().map(Height::get),
            evidence_height: sightings.double_sign_height().map(Height::get).filter(is_current),
            seen_height: sightings.highest().map(|hrs| hrs.height.get()),
            unexplained_height: sightings.highest_unexplained().map(Height::get),
            is_answer_overdue: observations.asking_quorum.as_ref().is_some_and(is_overdue),
            unconfirmed_height: observations.unconfirmed.height().map(Height::get),
            unverified_height: observations.unverified.height().map(Height::get),
            stalled_height: observations.progress.stalled_height(),
            unread_height: observations.unread,
            unread_evidence_height: observations.unread_evidence,
        }
    }
}
