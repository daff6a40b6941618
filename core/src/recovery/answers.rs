//! Decides which answers a cosigner needs before it may sign, if its disk may be rolled back (I8).
//! This module is pure: it counts answers and returns the next step.
//!
//! Every signing set that included this cosigner must also include a peer that has answered. In a
//! 2-of-3 cluster, cosigner 1 may have signed with 2 or with 3, and only that peer knows it, so
//! both must answer. All peers that may have signed must answer while the holders are changing, or
//! if too few answers name the same holders as this disk.
//!
//! An exhaustive search (`tests/model` in the repository) has determined the conditions. Each has a
//! test that fails without it. They assume that the peers answer truthfully.

use std::collections::{BTreeMap, BTreeSet};

use super::{Holders, IncarnationLogs, entries};
use crate::added_key::without_undecided_stop;
use crate::protocol::{KnownSigners, KnownWatermark, PeerKnowledge, RecoveryAnswer, RecoveryBody};
use crate::state_current::Resumption;
use crate::types::{
    CertificatePin, ChainId, Hrs, Incarnation, KeyId, MemberId, Threshold, UnixMillis,
};
use crate::watermark::{InactiveReason, Mark, PeerReport};

/// The answers to the state recovery of one incarnation.
pub(super) struct RecoveryAnswers {
    me: MemberId,
    /// The minimum number of answers, normally n − t + 1. With one fewer, a signing set could exist
    /// in which no peer has answered.
    needed: usize,
    /// The incarnation that is recovering. Every answer must name it.
    asked: Incarnation,
    /// The members that may have signed, according to this cosigner's own disk.
    signers: KnownSigners,
    /// The holders of each split key, according to this cosigner's own disk.
    holders: BTreeMap<(ChainId, KeyId), Holders>,
    /// How many peers must report that a machine was replaced or that a member has left.
    required_reports: usize,
    /// The members whose disks have missed a start.
    stale: BTreeSet<MemberId>,
    received: BTreeMap<MemberId, PeerKnowledge>,
    /// The peers whose answers do not count, with the reasons.
    ignored: BTreeMap<MemberId, IgnoreReason>,
    /// The last chain with an unreadable watermark that no answer included.
    unknown_chain: Option<ChainId>,
}

/// Why a peer's answer does not count.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IgnoreReason {
    /// The peer reports a height that exceeds the allowed jump from this disk's watermark. The peer
    /// may be malicious.
    #[error(
        "it reports that chain {chain} has signed at {reported}, which exceeds the allowed height \
         jump from this disk's {own}. If the report is correct, stop this cosigner and run \
         `cosigner state raise --height H`"
    )]
    TooFar {
        /// The chain.
        chain: ChainId,
        /// The reported height, round and step.
        reported: Hrs,
        /// The height, round and step on this disk.
        own: Hrs,
    },
    /// The peer reports more chains than a cluster has. The peer may be malicious.
    #[error(
        "it reports {reported} chains and keys that are unknown to this cosigner, but the limit is \
         {most}"
    )]
    TooMany {
        /// The number of unknown chains and keys in the answer.
        reported: usize,
        /// The maximum that is accepted.
        most: usize,
    },
    /// No answer includes the chain, so the content of the unreadable file is lost.
    #[error(
        "it has no watermark for chain {chain}, and this cosigner's own is unreadable. Stop this \
         cosigner and run `cosigner state raise --height H` with a height that the chain has not \
         reached"
    )]
    MissingChain {
        /// The chain.
        chain: ChainId,
    },
    /// The machine that answered has been replaced, and this cosigner has not accepted the new one.
    #[error(
        "the other cosigners report that its machine was replaced, so the old machine must not run \
         again. The new machine's fingerprint is {certificate}. Check that another cosigner \
         lists it as a current or former certificate, then run \
         `cosigner certificate accept ID CERTIFICATE` here. If the address has changed, update \
         cluster.toml. See docs/operation.md#rotate-a-certificate"
    )]
    Replaced {
        /// The certificate of the new machine.
        certificate: CertificatePin,
    },
    /// Another process with the peer's member ID has started a later incarnation.
    #[error(
        "it answered as incarnation {reported}, but another process with its member ID has started \
         incarnation {known}"
    )]
    Superseded {
        /// The incarnation that has answered.
        reported: Incarnation,
        /// The highest known incarnation.
        known: Incarnation,
    },
}

/// The next step after an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More answers are needed.
    Wait,
    /// A peer knows an incarnation with this number. Start a new one above it.
    BeginAbove(u64),
    /// There are enough answers: adopt them.
    Enough,
}

/// Whether `members` is known not to include `member`. An empty set means "unknown".
fn excludes(members: &BTreeSet<MemberId>, member: MemberId) -> bool {
    !members.is_empty() && !members.contains(&member)
}

impl RecoveryAnswers {
    pub(super) fn new(me: MemberId, needed: usize, asked: Incarnation) -> Self {
        Self {
            me,
            needed,
            asked,
            signers: KnownSigners::default(),
            holders: BTreeMap::new(),
            required_reports: 1,
            stale: BTreeSet::new(),
            received: BTreeMap::new(),
            ignored: BTreeMap::new(),
            unknown_chain: None,
        }
    }

    /// Updates the members that may have signed according to this disk, and the number of reports
    /// that confirm a replacement or a departure.
    pub(super) fn set_signers(&mut self, signers: KnownSigners, required_reports: usize) {
        self.signers = signers;
        self.required_reports = required_reports;
    }

    pub(super) fn set_holders(&mut self, holders: BTreeMap<(ChainId, KeyId), Holders>) {
        self.holders = holders;
    }

    /// Whether every signature that this cosigner may have contributed to is known to a peer that
    /// has answered.
    pub(super) fn is_enough(&self) -> bool {
        // A peer's machine was replaced, and this cosigner has not accepted the new one. It would
        // keep accepting the old machine, and the next rolled-back cosigner could then sign
        // together with this cosigner and that machine.
        if self.ignored.values().any(|reason| matches!(reason, IgnoreReason::Replaced { .. })) {
            return false;
        }

        let has_agreed = if self.signers.members.is_empty() && self.has_known_signers() {
            // This cosigner has no share, so it accepts any list of signers that enough peers agree
            // on.
            self.known_signers().any(|known| self.have_agreed_on(&known.members))
        } else {
            self.have_agreed_on(&self.signers.members)
        };
        if has_agreed && !self.signers.is_changing {
            return true;
        }

        // The holders are changing or disputed, so every possible signer must have answered.
        self.counted().count() >= self.needed
            && self.has_known_signers()
            && self.missing().is_empty()
    }

    /// Whether all confirmers of a planned stop report that no other incarnation has followed it.
    pub(super) fn confirms(&self, resumption: Resumption) -> bool {
        let has_confirmed = |member| self.confirmation(member, resumption) == Some(true);
        resumption.stop.meets_every_recovery(&self.signers)
            && resumption.stop.confirmers().into_iter().all(has_confirmed)
    }

    /// Whether a peer confirms a planned stop, or `None` if it has no answer that counts.
    pub(super) fn confirmation(&self, member: MemberId, resumption: Resumption) -> Option<bool> {
        let answer = self.received.get(&member).filter(|_| !self.ignored.contains_key(&member));
        let PeerKnowledge { signers, predecessor, replaced, .. } = answer?;

        let has_same_holders = signers.members == self.signers.members && !signers.is_changing;
        let is_next =
            predecessor.is_some_and(|predecessor| resumption.is_confirmed_by(predecessor));
        Some(has_same_holders && replaced.is_empty() && is_next)
    }

    /// Whether the peers that have not answered are too few to complete a recovery like this one.
    /// They may still confirm a planned stop, which limits.md lists as a risk of a trusted disk.
    pub(super) fn meets_every_recovery(&self) -> bool {
        self.has_known_signers() && self.missing().len() < self.needed
    }

    /// The entries in the logs of the counted answers. An entry of another member than the sender
    /// counts only up to an incarnation that its member has signed.
    pub(super) fn logged(&self) -> Vec<(MemberId, Incarnation)> {
        let mut logged = Vec::new();
        for (sender, answer) in self.counted_by_member() {
            let is_plausible = |(member, entry): &(MemberId, Incarnation)| {
                let is_above = |(signer, signed): &(_, _)| signer == member && signed >= entry;
                member == sender || answer.incarnations.iter().any(is_above)
            };
            logged.extend(entries(&answer.logs).filter(is_plausible));
            // This is all that an older release reports.
            logged.extend(answer.predecessor.map(|previous| (self.me, previous.incarnation)));
        }
        logged
    }

    /// Compares each member's log of itself with the others' logs of it, so that the approvals of
    /// stale peers are no longer reported. Returns whether this cosigner's disk is stale.
    pub(super) fn find_stale_disks(&mut self, own: &IncarnationLogs) -> bool {
        let logged: Vec<_> = self.logged().into_iter().chain(entries(own)).collect();
        let peers = self.received.iter().map(|(member, answer)| (*member, &answer.logs));
        let stale = peers.chain([(self.me, own)]).filter_map(|(member, logs)| {
            let log = logs.get(&member)?;
            logged.iter().any(|(of, entry)| *of == member && log.lacks(*entry)).then_some(member)
        });

        self.stale = stale.collect();
        self.stale.contains(&self.me)
    }

    /// Whether enough peers have reported exactly these signers, with no change in progress.
    fn have_agreed_on(&self, signers: &BTreeSet<MemberId>) -> bool {
        // An empty list does not count as agreement. It may come from a new member on an older
        // release, which reports only the chains that it serves.
        let agrees = |(member, answer): &(&MemberId, &PeerKnowledge)| {
            let reported = &answer.signers;
            let is_signer = signers.is_empty() || signers.contains(member);
            reported.members == *signers && !reported.is_changing && is_signer
        };

        // If this disk names no signers, the number of answers must also suit the reported list.
        let needed = if self.signers.members.is_empty() && !signers.is_empty() {
            self.needed.max(Threshold::in_every_set(signers.len()))
        } else {
            self.needed
        };
        self.counted_by_member().filter(agrees).count() >= needed
    }

    /// Whether this disk or a counted answer names any signer.
    fn has_known_signers(&self) -> bool {
        self.known_signers().next().is_some()
    }

    /// The peers that must still answer if too few agree with this disk: every member that this
    /// disk or any counted answer names as a possible signer.
    pub(super) fn missing(&self) -> BTreeSet<MemberId> {
        let all = self.known_signers().flat_map(|known| known.members.iter().copied());
        let counted: BTreeSet<MemberId> = self
            .counted()
            .filter(|member| !self.has_lost_its_share(*member))
            .chain([self.me])
            .collect();
        all.filter(|member| !counted.contains(member)).collect()
    }

    /// Whether a member's shares are retired although no answer says that it has left. Such a
    /// member does not know who has signed since. A member without a share of the active generation
    /// has left, even while its peers still list it as a possible signer.
    fn has_lost_its_share(&self, member: MemberId) -> bool {
        self.reports_retired_shares(member) && self.count_departure_reports(member) == 0
    }

    /// Whether the member's own answer says that its shares are retired. `ChainState::signers`
    /// encodes this as an empty list with `is_changing` set.
    fn reports_retired_shares(&self, member: MemberId) -> bool {
        let reported = self.received.get(&member).map(|answer| &answer.signers);
        reported.is_some_and(|reported| reported.members.is_empty() && reported.is_changing)
    }

    /// Whether a member has no active share. Its own answer or this disk is sufficient evidence,
    /// because no other peer may have answered. Otherwise enough peers must report it.
    fn holds_no_share(&self, member: MemberId) -> bool {
        let is_confirmed = self.count_departure_reports(member) >= self.required_reports;
        is_confirmed
            || self.reports_retired_shares(member)
            || excludes(&self.signers.present, member)
    }

    /// How many answers say that a member has no share, or none of the active generation.
    fn count_departure_reports(&self, member: MemberId) -> usize {
        let reported = self.counted_answers().map(|answer| &answer.signers);
        reported
            .filter(|reported| {
                excludes(&reported.members, member) || excludes(&reported.present, member)
            })
            .count()
    }

    /// Whether this disk or any counted answer names the member as a signer, or none names any
    /// signer. The member's own answer is not enough: once it has dropped the key, it names no
    /// signers, not even itself.
    fn can_have_signed(&self, member: MemberId) -> bool {
        !self.has_known_signers()
            || self.known_signers().any(|known| known.members.contains(&member))
    }

    fn known_signers(&self) -> impl Iterator<Item = &KnownSigners> {
        let reported = self.counted_answers().map(|answer| &answer.signers);
        std::iter::once(&self.signers).chain(reported).filter(|known| !known.members.is_empty())
    }

    /// Processes an answer. `recorded` holds the incarnations that this cosigner has recorded. Only
    /// the newest answer of each peer counts.
    pub(super) fn add_answer(
        &mut self,
        from: MemberId,
        answer: RecoveryAnswer,
        recorded: &BTreeMap<MemberId, Incarnation>,
    ) -> Progress {
        // An answer to another incarnation proves nothing about the current one.
        if answer.asked != self.asked || from == self.me {
            return Progress::Wait;
        }

        let given = match answer.body {
            RecoveryBody::Refused(later) => return self.check_own_incarnation(&[later]),
            RecoveryBody::Given(given) => given,
        };
        let progress = self.check_own_incarnation(&given.incarnations);
        if progress != Progress::Wait {
            return progress;
        }

        self.received.insert(from, given);
        self.ignored.remove(&from);
        self.ignore_superseded(recorded);
        self.ignore_replaced();

        if self.is_enough() { Progress::Enough } else { Progress::Wait }
    }

    /// Records an answer that does not count.
    pub(super) fn ignore(&mut self, from: MemberId, reason: IgnoreReason) {
        self.received.remove(&from);
        self.ignored.insert(from, reason);
    }

    /// Ignores all answers so far, because none includes a chain whose file is unreadable. Returns
    /// `false` if the previous call was for the same chain.
    pub(super) fn ignore_all_lacking_chain(&mut self, chain: &ChainId) -> bool {
        for member in self.counted().collect::<Vec<_>>() {
            self.ignore(member, IgnoreReason::MissingChain { chain: chain.clone() });
        }
        self.unknown_chain.replace(chain.clone()).as_ref() != Some(chain)
    }

    /// Checks for a later incarnation of this cosigner. Either another process has started it, or
    /// this disk has lost it.
    fn check_own_incarnation(&self, incarnations: &[(MemberId, Incarnation)]) -> Progress {
        let later = incarnations
            .iter()
            .find(|(member, incarnation)| *member == self.me && *incarnation > self.asked);
        later.map_or(Progress::Wait, |(_, later)| Progress::BeginAbove(later.number))
    }

    /// Ignores the answers of superseded processes, because their disks may be stale.
    fn ignore_superseded(&mut self, recorded: &BTreeMap<MemberId, Incarnation>) {
        for (&member, &PeerKnowledge { incarnation: reported, .. }) in &self.received {
            let all = self.received.values().flat_map(|answer| &answer.incarnations);
            let others = all.filter(|(other, _)| *other == member).map(|(_, known)| known);
            if let Some(&known) =
                others.chain(recorded.get(&member)).max().filter(|highest| **highest > reported)
            {
                self.ignored.insert(member, IgnoreReason::Superseded { reported, known });
            }
        }
    }

    /// Ignores the answers of replaced machines, which do not know what their replacements have
    /// signed.
    fn ignore_replaced(&mut self) {
        self.ignored.retain(|_, reason| !matches!(reason, IgnoreReason::Replaced { .. }));

        let replaced_members = self.received.values().flat_map(|answer| answer.replaced.keys());
        for &member in replaced_members.filter(|member| **member != self.me) {
            let others = self.received.iter().filter(|(reporter, _)| **reporter != member);
            let reported: Vec<_> =
                others.filter_map(|(_, answer)| answer.replaced.get(&member)).collect();
            if let Some(&&certificate) = reported.first()
                && reported.len() >= self.required_reports
            {
                self.ignored.insert(member, IgnoreReason::Replaced { certificate });
            }
        }
    }

    /// Whether an answer still counts although some peers, but too few, report that its machine was
    /// replaced.
    pub(super) fn has_unconfirmed_replacement(&self) -> bool {
        self.counted().any(|member| {
            self.received.values().any(|answer| answer.replaced.contains_key(&member))
        })
    }

    /// The peers whose answers count.
    pub(super) fn counted(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.counted_by_member().map(|(member, _)| *member)
    }

    /// The peers whose answers do not count, with the reasons.
    pub(super) const fn ignored(&self) -> &BTreeMap<MemberId, IgnoreReason> {
        &self.ignored
    }

    /// Every chain and key in the answers that count.
    pub(super) fn reported_chains(&self) -> BTreeSet<(ChainId, KeyId)> {
        let all = self.counted_answers().flat_map(|answer| &answer.watermarks);
        all.map(|reported| (reported.chain.clone(), reported.key)).collect()
    }

    /// The watermarks of one chain and key in all counted answers.
    pub(super) fn marks_for(&self, chain: &ChainId, key: &KeyId) -> Vec<Mark> {
        self.records_of(chain, key).filter_map(|(_, reported)| reported.mark.clone()).collect()
    }

    fn records_of(
        &self,
        chain: &ChainId,
        key: &KeyId,
    ) -> impl Iterator<Item = (&MemberId, &KnownWatermark)> {
        let all = self.counted_by_member().flat_map(|(member, answer)| {
            answer.watermarks.iter().map(move |watermark| (member, watermark))
        });
        all.filter(move |(_, reported)| reported.chain == *chain && reported.key == *key)
    }

    /// The reports that decide the state of one chain and key. They can lack a former holder's
    /// watermark, so the caller must also adopt [`Self::marks_for`].
    pub(super) fn reports_for(
        &self,
        chain: &ChainId,
        key: &KeyId,
        now: UnixMillis,
    ) -> Vec<PeerReport> {
        let to_report = |(member, reported): (&MemberId, &KnownWatermark)| {
            // `is_idle` means that the peer does not sign for the chain, and `elsewhere` is why its
            // key is inactive. A new member treats every chain as left out (not configured) until
            // it has a share. That says nothing about the cosigners that are signing.
            let has_no_share = reported.is_idle && !self.can_have_signed(*member);
            let elsewhere = reported
                .elsewhere
                .filter(|reason| !has_no_share || *reason != InactiveReason::LeftOut);

            // A removed member may not know that it was removed, or that the others have since
            // stopped serving the chain.
            let is_idle = reported.is_idle || self.holds_no_share(*member);
            let ledger = reported.ledger.clone().filter(|_| elsewhere == reported.elsewhere);
            let known = KnownWatermark { elsewhere, ledger, is_idle, ..reported.clone() };
            let PeerReport { record, is_served } = known.to_report(now);
            let is_stale = self.stale.contains(member);
            let record = if is_stale { record.without_undecided_approvals() } else { record };
            let peer = PeerReport { record, is_served };
            (*member, without_undecided_stop(peer, now))
        };

        let mut reports: Vec<_> = self.records_of(chain, key).map(to_report).collect();
        if let Some(holders) = self.holders.get(&(chain.clone(), *key)) {
            holders.retain_reports(&mut reports);
        }
        reports.into_iter().map(|(_, report)| report).collect()
    }

    /// Every incarnation of a peer in any answer, including ignored answers.
    pub(super) fn incarnations(&self) -> impl Iterator<Item = (MemberId, Incarnation)> + '_ {
        let all = self.received.values().flat_map(|answer| &answer.incarnations);
        all.copied().filter(|(member, _)| *member != self.me)
    }

    fn counted_answers(&self) -> impl Iterator<Item = &PeerKnowledge> {
        self.counted_by_member().map(|(_, answer)| answer)
    }

    fn counted_by_member(&self) -> impl Iterator<Item = (&MemberId, &PeerKnowledge)> {
        self.received.iter().filter(|(member, _)| !self.ignored.contains_key(member))
    }
}
