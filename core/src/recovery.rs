//! State recovery (I8): a cosigner whose disk may be rolled back asks its peers what it has signed,
//! and adopts their watermarks.
//!
//! Each attempt begins a new [incarnation]. Peers record it and then refuse earlier ones, which
//! shuts out other copies of the disk.
//!
//! [`Recovery::handle_answer`] checks and counts each answer. Once there are enough,
//! [`Recovery::adopt`] merges their watermarks and [limits] into the local records. The cosigner
//! may sign only when those records are on disk (see [`Adoption`]).
//!
//! Recovery relies on truthful answers. It rejects a watermark that is implausibly high, but cannot
//! detect one that is too low.
//!
//! - `answers` decides whose answers are needed.
//! - `former_holders` ignores the stops and approvals of members without a share.
//! - `incarnation_log` shows whether a disk has missed a start.
//! - `unserved` tracks and reports the chains that this cosigner does not sign for.
//!
//! [incarnation]: crate::types::Incarnation
//! [limits]: crate::watermark::Record#limits

mod answers;
#[cfg(test)]
mod answers_tests;
mod former_holders;
mod incarnation_log;
mod unserved;

use std::collections::{BTreeMap, BTreeSet};

use crate::added_key::{confirm, latest_recovery};
use crate::participant::Participant;
use crate::protocol::{KnownSigners, KnownWatermark, PeerKnowledge, RecoveryAnswer, RecoveryBody};
use crate::state_current::{Adoption, PlannedStop, RecoveryPlan};
use crate::types::{ChainId, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{JumpLimit, Mark, Record, Reports, Transition};
use answers::RecoveryAnswers;
pub use answers::{IgnoreReason, Progress};
pub(crate) use former_holders::Holders;
pub use incarnation_log::{IncarnationLog, IncarnationLogs, entries};
pub use unserved::{UnservedChains, UnservedKey, UnservedWatermark};

/// The maximum number of chains and keys in one answer that this cosigner does not know. Even from
/// 14 peers, all of them still fit into one answer of its own.
const MAX_UNKNOWN_CHAINS: usize = 256;

/// The state recovery of one incarnation of a cosigner.
pub struct Recovery {
    answers: RecoveryAnswers,
    plan: RecoveryPlan,
    cluster_recovery: Option<u64>,
}

/// The records that a recovery has adopted. All of them must be written.
pub struct AdoptedRecords {
    /// Tracks those writes, and yields the receipt once they are complete.
    pub adoption: Adoption,
    /// The records of the served chains.
    pub served: Vec<(ChainId, Transition)>,
    /// The records of all other chains.
    pub unserved: Vec<(ChainId, KeyId, Transition)>,
    /// Whether the records have lost their undecided approvals, if they had any.
    pub is_stale: bool,
}

/// What a recovery has found out about all records of a disk.
#[derive(Clone, Copy, Default)]
pub(crate) struct Findings {
    /// The ID of the latest cluster recovery.
    latest_recovery: Option<u64>,
    is_stale: bool,
}

impl Findings {
    /// The local record that is merged with the reports. `own` is `None` if it is lost.
    pub(crate) fn correct(
        self,
        own: Option<&Record>,
        reports: Reports<'_>,
        now: UnixMillis,
    ) -> Option<Record> {
        let own = confirm(own, self.latest_recovery, reports, now).or_else(|| own.cloned())?;
        Some(if self.is_stale { own.without_undecided_approvals() } else { own })
    }
}

/// Why a recovery adopts nothing yet.
#[derive(Debug, PartialEq, Eq)]
pub enum AdoptError {
    /// More peers must answer.
    TooFewAnswers,
    /// This chain's watermark is unreadable, and no answer includes the chain. The answers so far
    /// no longer count. A repeat for the same chain is reported as `TooFewAnswers`.
    UnknownToAll(ChainId),
}

/// The members that may have signed with any key, as far as this cosigner knows.
pub fn known_signers(participant: &Participant, unserved: &UnservedChains) -> KnownSigners {
    KnownSigners::from_keys(participant.signers().chain(unserved.signers()))
}

/// Decides whether a stopping cosigner writes a stop record. `online` are the connected peers with
/// proven disks, and `able` are the peers that it may name as confirmers.
pub fn plan_stop(
    participant: &Participant,
    unserved: &UnservedChains,
    online: &BTreeSet<MemberId>,
    able: &BTreeSet<MemberId>,
) -> Option<PlannedStop> {
    let signers = known_signers(participant, unserved);
    let stop = PlannedStop::new(participant.incarnation(), &signers, online, able);
    // With a threshold that tolerates a malicious cosigner, the confirmers could not sign anyway.
    stop.filter(|_| participant.is_state_current() && participant.required_limit_reports() == 1)
}

impl Recovery {
    /// Starts a recovery for this cosigner's new incarnation. `latest` is the cluster recovery that
    /// the disk shows, because a trusted disk may get no answer that does.
    pub fn new(me: MemberId, plan: RecoveryPlan, own: Incarnation, latest: Option<u64>) -> Self {
        Self { answers: RecoveryAnswers::new(me, plan.needed, own), plan, cluster_recovery: latest }
    }

    /// The plan for the next attempt after [`Progress::BeginAbove`]. A disk that has lost an
    /// incarnation is stale, even if its operator has vouched for it.
    pub const fn retry_plan(&self) -> RecoveryPlan {
        let mut plan = self.plan;
        plan.is_rolled_back = true;
        plan.is_operator_trusted = false;
        plan.resumption = None;
        plan
    }

    /// Processes a peer's answer. Returns `None` if the answer is implausible. It then does not
    /// count, and its sender is at fault.
    pub fn handle_answer(
        &mut self,
        from: MemberId,
        answer: RecoveryAnswer,
        participant: &Participant,
        unserved: &UnservedChains,
        now: UnixMillis,
    ) -> Option<Progress> {
        let reject_jump = |reported| reject_height_jump(participant, unserved, reported, now);
        if let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &answer.body
            && let Some(reason) = reject_too_many_chains(participant, unserved, watermarks)
                .or_else(|| watermarks.iter().find_map(reject_jump))
        {
            self.answers.ignore(from, reason);
            return None;
        }

        self.answers.set_signers(
            known_signers(participant, unserved),
            participant.required_limit_reports(),
        );
        self.answers.set_holders(participant.latest_holders());
        Some(match self.answers.add_answer(from, answer, participant.incarnations()) {
            Progress::Wait if self.is_confirmed(participant, now) => Progress::Enough,
            progress => progress,
        })
    }

    /// Whether there are enough answers to adopt them.
    pub fn is_enough(&self, participant: &Participant, now: UnixMillis) -> bool {
        self.is_confirmed(participant, now) || self.is_complete(participant, now)
    }

    /// Whether the answers cover everything that a stale disk could lack.
    fn is_complete(&self, participant: &Participant, now: UnixMillis) -> bool {
        self.answers.is_enough() && !self.waits_for_confirmation(participant, now)
    }

    /// Whether the peers have confirmed a planned stop, so that this disk is current.
    fn is_confirmed(&self, participant: &Participant, now: UnixMillis) -> bool {
        // A confirmer may report a limit that this disk lacks. Too few peers have answered to tell
        // whether it is outdated, or was set by a `state` command on a later copy of this disk.
        // Such a report prevents the confirmation, unless the boot record rules out a later copy.
        self.plan.resumption.is_some_and(|resumption| {
            self.answers.confirms(resumption)
                && (resumption.has_boot_record || !self.reports_new_limit(participant, now))
        })
    }

    /// Whether the answers would stop a key that this disk does not, or a local record is
    /// unreadable.
    fn reports_new_limit(&self, participant: &Participant, now: UnixMillis) -> bool {
        participant.keys().into_iter().any(|(chain, key)| {
            participant.would_restrict(&chain, &self.answers.reports_for(&chain, &key, now), now)
        })
    }

    /// The confirmers that have not answered yet. Empty if the planned stop cannot be confirmed.
    pub fn awaited_confirmers(&self) -> BTreeSet<MemberId> {
        let Some(resumption) = self.plan.resumption else { return BTreeSet::new() };
        let confirmation = |member: &MemberId| self.answers.confirmation(*member, resumption);

        let mut confirmers = resumption.stop.confirmers();
        let is_declined = confirmers.iter().any(|member| confirmation(member) == Some(false));
        confirmers.retain(|member| !is_declined && confirmation(member).is_none());
        confirmers
    }

    /// Whether enough peers have answered, but a missing answer could still confirm a limit or a
    /// replaced machine that too few have reported.
    pub fn waits_for_confirmation(&self, participant: &Participant, now: UnixMillis) -> bool {
        let reports_for = |chain: &ChainId, key: &_| self.answers.reports_for(chain, key, now);
        self.answers.is_enough()
            && !self.missing().is_empty()
            && (participant.has_unconfirmed_limit(reports_for, now)
                || self.answers.has_unconfirmed_replacement())
    }

    /// Adopts the highest watermark on this disk or in the answers for every chain and key, and the
    /// highest incarnation of every peer. It proceeds without enough answers only if the operator
    /// vouches for the disk, or if the peers have confirmed a planned stop.
    ///
    /// # Errors
    /// [`AdoptError`]. `participant` and `unserved` are then unchanged.
    pub fn adopt(
        &mut self,
        participant: &mut Participant,
        unserved: &mut UnservedChains,
        now: UnixMillis,
    ) -> Result<AdoptedRecords, AdoptError> {
        let is_incomplete = !self.is_complete(participant, now);
        let is_confirmed = self.is_confirmed(participant, now);
        if is_incomplete && !self.plan.is_operator_trusted && !is_confirmed {
            return Err(AdoptError::TooFewAnswers);
        }

        let has_missed_a_start = self.answers.find_stale_disks(participant.logs());
        let answers = &self.answers;
        let reports = |chain: &ChainId, key: &_| answers.reports_for(chain, key, now);

        // I2: an unreadable watermark file is never replaced by an empty one.
        let unknown = participant
            .unreadable_chains()
            .into_iter()
            .find(|(chain, key)| reports(chain, key).is_empty());
        if let Some((chain, _)) = unknown {
            let is_new = self.answers.ignore_all_lacking_chain(&chain);
            return Err(if is_new {
                AdoptError::UnknownToAll(chain)
            } else {
                AdoptError::TooFewAnswers
            });
        }

        let mut reported = answers.reported_chains();
        let recovery_in = |(chain, key): &(ChainId, KeyId)| {
            let peers = reports(chain, key);
            let records = peers.iter().map(|peer| &peer.record);
            latest_recovery(records, participant.required_limit_reports())
        };
        let latest = reported.iter().filter_map(recovery_in).max().or(self.cluster_recovery);
        let is_stale = self.plan.is_rolled_back || has_missed_a_start;
        let found = Findings { latest_recovery: latest, is_stale };

        let keys = participant.keys().into_iter();
        let merged = |(chain, key)| {
            let marks = answers.marks_for(&chain, &key);
            participant
                .merge(&chain, &reports(&chain, &key), &marks, 0, found, now)
                .map(|transition| (chain, transition))
        };
        let served: Vec<(ChainId, Transition)> = keys.filter_map(merged).collect();

        reported.retain(|(chain, key)| participant.key_id(chain) != Some(*key));
        let unserved = unserved.merge(reported, reports, found, now);

        for (member, incarnation) in answers.incarnations() {
            participant.record_incarnation(member, incarnation);
        }
        participant.merge_logs(answers.logged());
        // The operator's word is not enough, because another disk could recover below this number.
        if !is_incomplete || answers.meets_every_recovery() {
            participant.restart_own_log();
        }

        let writing = served
            .iter()
            .map(|(chain, _)| (chain.clone(), participant.last_write(chain)))
            .collect();
        let adoption = Adoption { writing, is_storing: true };
        Ok(AdoptedRecords { adoption, served, unserved, is_stale })
    }

    /// The minimum number of answers.
    pub const fn needed(&self) -> usize {
        self.plan.needed
    }

    /// The peers whose answers count.
    pub fn counted(&self) -> BTreeSet<MemberId> {
        self.answers.counted().collect()
    }

    /// The peers that may have signed, and whose answers are missing or insufficient.
    pub fn missing(&self) -> BTreeSet<MemberId> {
        self.answers.missing()
    }

    /// The peers whose answers do not count, with the reasons.
    pub const fn ignored(&self) -> &BTreeMap<MemberId, IgnoreReason> {
        self.answers.ignored()
    }
}

/// Rejects an answer with too many unknown chains. This cosigner must report everything that it
/// adopts, so a peer could otherwise make its answers too large to send.
fn reject_too_many_chains(
    participant: &Participant,
    unserved: &UnservedChains,
    watermarks: &[KnownWatermark],
) -> Option<IgnoreReason> {
    let is_known = |watermark: &&KnownWatermark| {
        participant.key_id(&watermark.chain) == Some(watermark.key)
            || unserved.record(&watermark.chain, &watermark.key).is_some()
    };
    let reported = watermarks.iter().filter(|watermark| !is_known(watermark)).count();
    (reported > MAX_UNKNOWN_CHAINS)
        .then_some(IgnoreReason::TooMany { reported, most: MAX_UNKNOWN_CHAINS })
}

/// Rejects a watermark so high that a malicious peer could use it to stop this cosigner
/// permanently.
fn reject_height_jump(
    participant: &Participant,
    unserved: &UnservedChains,
    reported: &KnownWatermark,
    now: UnixMillis,
) -> Option<IgnoreReason> {
    let reported_hrs = reported.mark.as_ref().map(Mark::hrs)?;
    let (own, limit) = match participant.readable_record(&reported.chain, &reported.key) {
        Some((record, limit)) => (record, limit),
        None => (unserved.record(&reported.chain, &reported.key)?, JumpLimit::default()),
    };

    let own_hrs = own.hrs()?;
    let is_plausible = own.allows_rise_to(reported_hrs.height, now, limit);
    let chain = reported.chain.clone();
    (!is_plausible).then_some(IgnoreReason::TooFar { chain, reported: reported_hrs, own: own_hrs })
}
