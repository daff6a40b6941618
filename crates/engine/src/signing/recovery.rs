//! State recovery (I8): keeps a cosigner with a rolled-back disk from contradicting its earlier
//! signatures.
//!
//! A cosigner that cannot [prove] that its disk is current announces a new [incarnation], and asks
//! its peers what it has signed. Once enough peers have answered, it writes their highest
//! watermarks to disk. It then writes the [boot record], and only then signs. A peer answers only
//! after the new incarnation and the watermarks that it reports are durable.
//!
//! `cosigner_core::recovery` makes the decisions. This module sends the messages, orders the
//! writes, and answers the recovery requests of peers.
//!
//! Recovery relies on truthful answers. It cannot detect a resumed VM snapshot that includes
//! memory. If the operator vouches for the disk, it continues without the missing answers.
//!
//! [prove]: crate::signing::StateCurrent
//! [incarnation]: cosigner_core::types::Incarnation
//! [boot record]: cosigner_core::watermark::BootRecord

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::participant::Checkpoint;
use cosigner_core::protocol::Predecessor;
use cosigner_core::recovery::{
    AdoptError, AdoptedRecords, IgnoreReason, IncarnationLogs, Progress, Recovery, UnservedChains,
    UnservedKey, known_signers, plan_stop,
};
use cosigner_core::state_current::{Adoption, PlannedStop, RecoveryPlan, Start, StateCurrent};
use cosigner_core::types::{ChainId, Incarnation, MemberId, name_members};
use cosigner_core::watermark::{Record, Watermarked};

use crate::log::{error, info, warn};
use crate::protocol::{
    self, KnownWatermark, LinkId, Message, Misbehaviour, PeerKnowledge, RecoveryAnswer,
    RecoveryBody, SignedIncarnation,
};
use crate::signing::engine::context::Context;
use crate::signing::engine::io::{Effect, EngineOptions, RecoverySnapshot};

/// How long to wait for answers if the operator vouches for the disk. A running peer answers within
/// one round trip, and a link is redialled within two seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// This cosigner's state recovery, and its answers to the recovery requests of peers.
pub(crate) struct StateRecovery {
    signed_incarnation: SignedIncarnation,
    raft_generation: u64,
    cluster_recovery: Option<u64>,
    phase: Phase,
    /// The number of answers that are normally required.
    required_answers: usize,
    /// The highest incarnation of each peer in the answers so far.
    reported_incarnations: BTreeMap<MemberId, SignedIncarnation>,
    /// The latest incarnation of each peer that is durable on disk.
    stored: BTreeMap<MemberId, Incarnation>,
    /// Peers whose incarnation is being written.
    storing: BTreeSet<MemberId>,
    unserved: UnservedChains,
    /// The local state is lost or known to be stale, and has not been recovered from the peers yet.
    is_state_lost: bool,
    /// When to stop waiting for peers that have not answered.
    stop_waiting_at: Option<Instant>,
    /// Whether to announce this incarnation to each peer that connects.
    announces_incarnation: bool,
    pending: Vec<PendingAnswer>,
    /// The stop record that was needed when the shutdown began.
    stop_at_signal: Option<PlannedStop>,
}

enum Phase {
    /// The disk is proven to be current, so this cosigner may sign.
    StateCurrent,
    /// Answers are being collected from the peers.
    Asking(Box<Recovery>),
    /// A new incarnation is being written. The peers are then asked again.
    StoringIncarnation(RecoveryPlan),
    /// The recovered state is being written, together with these incarnations.
    Adopting(Adoption, BTreeMap<MemberId, Incarnation>),
    /// Everything is on disk; the boot record is being written.
    Proving(StateCurrent),
    /// A required write has failed. This process never signs.
    Failed,
    /// Another process with this member ID has started a later incarnation.
    Superseded,
}

/// Status text for a share holder that the local member list does not contain.
const UNLISTED_HOLDER_REASON: &str = "another cosigner reports that it holds a share, but it is missing from \
    this cosigner's cluster.toml. Stop this cosigner, add the missing member with \
    `cosigner member add`, and start this cosigner again";

/// Status text for a peer whose answer is insufficient because its shares are stale.
const STALE_SHARES_REASON: &str = "it answered, but its shares are stale, so it does not know which \
    cosigners have signed since. If this cosigner's disk was never rolled back or restored, stop \
    this cosigner, run `cosigner state trust-disk`, start it again, and reshare";

/// Status text for a peer whose answer is needed to confirm what too few peers have reported.
const UNCONFIRMED_REASON: &str = "its answer is also needed, because the other cosigners disagree about a \
    ceiling, a handover, a replaced machine or the share generation in use";

/// Why a peer is awaited after a planned stop.
const CONFIRMER_REASON: &str = "it must confirm the planned stop";

/// Status text for a peer whose answer is needed because the share holders have changed, and this
/// disk has no record of the change.
const CHANGED_HOLDERS_REASON: &str = "its answer is also needed, because the other cosigners and this disk \
    disagree about which cosigners hold shares; if it has left the cluster, never start it, but \
    replace the cosigner that is waiting for it";

const DROPPED_APPROVALS: &str = "this disk's approvals to activate or resume the key no longer count, \
    because it may have been restored or copied. If the key stays stopped and no other signer has it, \
    repeat the command";

/// An answer to a peer's recovery request. It is held back until everything that it reports is on
/// disk.
struct PendingAnswer {
    peer: MemberId,
    link: LinkId,
    signed: SignedIncarnation,
    watermarks: Vec<KnownWatermark>,
    /// From the same moment as `watermarks`, because they show whether those are stale.
    logs: IncarnationLogs,
    predecessor: Option<Predecessor>,
    /// What the file of each chain must hold first.
    must_be_durable: Vec<(ChainId, Checkpoint)>,
}

/// Whether two different incarnations have the same number. A disk issues each number once, so this
/// proves that it was rolled back or copied.
fn is_number_reused(one: Incarnation, other: Incarnation) -> bool {
    one.number == other.number && one != other
}

impl StateRecovery {
    pub(crate) fn new(options: &mut EngineOptions, now: Instant) -> Self {
        let signed_incarnation = options.signed_incarnation.clone();
        let (phase, required_answers, is_state_lost, stop_waiting_at) = match options.start {
            Start::StateCurrent(_) => (Phase::StateCurrent, 0, false, None),
            Start::StateRecovery(plan) => {
                let stop_waiting_at = plan.is_operator_trusted().then(|| now + ANSWER_TIMEOUT);
                let own = signed_incarnation.incarnation();
                let recovery = Recovery::new(options.me, plan, own, options.cluster_recovery);
                let needed = recovery.needed();
                (Phase::Asking(Box::new(recovery)), needed, plan.is_lost(), stop_waiting_at)
            }
        };

        let others = options.incarnations.iter();
        let stored = others.map(|(&member, signed)| (member, signed.incarnation())).collect();

        let files = std::mem::take(&mut options.unconfigured_chains);
        let keys = std::mem::take(&mut options.unserved_keys);
        let unserved = UnservedChains::new(files, keys, options.members.len());

        Self {
            signed_incarnation,
            raft_generation: options.raft_generation,
            cluster_recovery: options.cluster_recovery,
            phase,
            required_answers,
            reported_incarnations: BTreeMap::new(),
            stored,
            storing: BTreeSet::new(),
            unserved,
            is_state_lost,
            stop_waiting_at,
            announces_incarnation: options.announces_incarnation,
            pending: Vec::new(),
            stop_at_signal: None,
        }
    }

    /// Updates the key and record of a chain that this cosigner does not serve, after its shares
    /// have changed or it has learned what was signed.
    pub(crate) fn update_unserved(&mut self, key: UnservedKey, record: Option<Record>) {
        self.unserved.update_key(key, record);
    }

    /// Chains that this cosigner holds a share for, but does not serve.
    pub(crate) fn unserved_shares(&self) -> Vec<ChainId> {
        self.unserved.shares().cloned().collect()
    }

    pub(crate) fn unserved_watermarks(&self) -> impl Iterator<Item = KnownWatermark> {
        self.unserved.watermarks()
    }

    /// Why this process signs nothing for a chain that is not in its settings.
    pub(crate) fn unserved_reason(&self, chain: &ChainId) -> String {
        if self.unserved.shares().any(|unserved| unserved == chain) {
            "it has a share but is not serving this chain yet: run `cosigner reload` on that \
             cosigner. If that does not help, copy the [[chain]] section from another cosigner's \
             cosigner.toml"
        } else if self.unserved.has_key(chain) {
            "it has no share: run `cosigner reshare` on another cosigner"
        } else {
            "its member list does not include this chain: stop that cosigner and run \
             `cosigner share import` with its share file, or repeat the rename of a renamed chain. \
             If there is no such file, replace the cosigner. See \
             docs/membership.md#replace-a-cosigner"
        }
        .to_owned()
    }

    /// Drops all state about these member IDs, because their members have left or the IDs were
    /// reassigned.
    pub(crate) fn forget(&mut self, members: &BTreeSet<MemberId>) {
        self.stored.retain(|member, _| !members.contains(member));
        self.reported_incarnations.retain(|member, _| !members.contains(member));
        self.storing.retain(|member| !members.contains(member));
        self.pending.retain(|pending| !members.contains(&pending.peer));
    }

    pub(crate) fn begin_shutdown(&mut self, cx: &Context) {
        self.stop_at_signal = self.plan_stop(cx);
    }

    /// The stop record that this cosigner needs if it stops now. If too few peers are left to
    /// confirm it, it names those from the beginning of the shutdown, because this machine's own
    /// network may have stopped since.
    pub(crate) fn plan_stop(&self, cx: &Context) -> Option<PlannedStop> {
        let online = cx.peers.iter().filter(|(_, peer)| peer.status.state_current);
        let online = online.map(|(member, _)| *member).collect();

        let naming = |able: &_| plan_stop(&cx.participant, &self.unserved, &online, able);
        naming(&online).or_else(|| naming(&self.stop_at_signal?.confirmers()))
    }

    const fn is_state_current(&self) -> bool {
        matches!(self.phase, Phase::StateCurrent)
    }

    const fn has_finished_asking(&self) -> bool {
        matches!(self.phase, Phase::Adopting(..) | Phase::Proving(_) | Phase::StateCurrent)
    }

    /// Sends a peer this cosigner's incarnation and whether its disk is proven (its `Standing`),
    /// and the recovery request if that peer's answer is still missing.
    pub(crate) fn introduce(&mut self, cx: &mut Context, peer: MemberId) {
        // Include the recorded incarnations: the peer may have been offline when they started, or
        // may have joined since.
        let others = cx.incarnations.values().filter(|other| other.member() != peer);
        // Include this cosigner's own: a peer that missed the recovery has not recorded it.
        let own = self.has_finished_asking().then_some(&self.signed_incarnation);
        let recorded =
            others.filter(|signed| signed.member() != cx.me).chain(own).cloned().collect();
        let standing = protocol::Standing { recorded, ..self.standing() };
        cx.send(peer, Message::Standing(standing));

        if let Phase::Asking(recovery) = &self.phase
            && !recovery.counted().contains(&peer)
        {
            cx.send(peer, Message::AskRecovery(self.signed_incarnation.clone()));
        }
    }

    /// Announces this incarnation to a peer that may have missed the recovery. The peer records it,
    /// or replies with a later one.
    fn announce_incarnation(&mut self, cx: &mut Context, peer: MemberId) {
        if self.announces_incarnation && self.has_finished_asking() {
            let standing = self.standing();
            cx.send(peer, Message::AskRecovery(self.signed_incarnation.clone()));
            // Send this last: a peer that receives a recovery request assumes that the sender's
            // disk is unproven.
            cx.send(peer, Message::Standing(standing));
        }
    }

    fn standing(&self) -> protocol::Standing {
        let Self { signed_incarnation, raft_generation, phase, .. } = self;
        let state_current = matches!(phase, Phase::StateCurrent);
        protocol::Standing {
            incarnation: signed_incarnation.incarnation(),
            state_current,
            raft_generation: *raft_generation,
            recorded: Vec::new(),
        }
    }

    /// Handles a peer's report of its incarnation, and of whether its disk is proven.
    pub(crate) fn on_standing(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        standing: protocol::Standing,
    ) {
        let protocol::Standing { incarnation, state_current, raft_generation, recorded } = standing;
        recorded.into_iter().for_each(|signed| self.on_superseded(cx, signed));

        // Inform a superseded process at once, not only when it takes part in a request.
        let later_incarnations = cx.later_incarnations(std::iter::once((peer, incarnation)));
        for signed in later_incarnations {
            cx.send(peer, Message::Superseded(signed));
        }

        cx.effects.push(Effect::RaftGeneration { member: peer, raft_generation });
        cx.coordinator.record_standing(peer, incarnation, state_current);
        if state_current {
            cx.participant.saw_running(peer, incarnation);
        }

        // A peer that has lost its state answers only after its own recovery, so ask it again at
        // that point.
        let changed = cx.peers.get_mut(&peer).is_some_and(|known| {
            let was_proven = std::mem::replace(&mut known.status.state_current, state_current);
            known.status.incarnation.replace(incarnation) != Some(incarnation)
                || (state_current && !was_proven)
        });
        if changed {
            self.ask_again(cx, Some(peer));
            self.announce_incarnation(cx, peer);
            cx.coordinator.retry(cx.now);
        }
    }

    /// Handles a signed report that a member has started an incarnation.
    ///
    /// A later incarnation of this cosigner means that another copy of it is running, or that this
    /// disk was rolled back. The current incarnation must then never sign again.
    pub(crate) fn on_superseded(&mut self, cx: &mut Context, signed: SignedIncarnation) {
        let member = signed.member();
        let incarnation = signed.incarnation();
        if member != cx.me {
            self.record(cx, signed);
            return cx.coordinator.record_new_incarnation(member, incarnation);
        }

        let own = self.signed_incarnation.incarnation();
        let is_reused =
            matches!(self.phase, Phase::Asking(_)) && is_number_reused(incarnation, own);
        if incarnation <= own && !is_reused {
            return;
        }

        match self.phase {
            // Recovery is still in progress, so it can restart with a higher incarnation.
            Phase::Asking(_) => self.restart_above(cx, incarnation.number),
            Phase::StoringIncarnation(_) | Phase::Superseded => {}
            _ => {
                error!(%own, begun = %incarnation, "superseded: another process with this member \
                    ID has started a later incarnation; stopping");
                self.phase = Phase::Superseded;
                cx.participant.stop_signing();
                cx.effects.push(Effect::Superseded { own, begun: incarnation });
            }
        }
    }

    /// Records a peer's incarnation, and stores it if it is new. This cosigner then refuses to sign
    /// with that peer's earlier incarnations.
    fn record(&mut self, cx: &mut Context, signed: SignedIncarnation) {
        let member = signed.member();
        if cx.record_incarnation(signed) {
            self.store_incarnation(cx, member);
        }
    }

    /// Whether a write that state recovery needs has failed. This process then never signs, but a
    /// restart may help.
    pub(crate) const fn has_failed_to_start(&self) -> bool {
        matches!(self.phase, Phase::Failed)
    }

    pub(crate) fn snapshot(&self, cx: &Context) -> Option<RecoverySnapshot> {
        let mut snapshot = RecoverySnapshot {
            needed: self.required_answers,
            is_lost: self.is_state_lost,
            ..RecoverySnapshot::default()
        };
        match &self.phase {
            Phase::StateCurrent => return None,
            Phase::Failed | Phase::Superseded => snapshot.failed = true,
            Phase::Adopting(..) | Phase::Proving(_) => {}
            // The peers are asked again for the new incarnation, so no answer counts yet.
            Phase::StoringIncarnation(_) => {
                let others = cx.members.iter().filter(|&&member| member != cx.me);
                snapshot.missing = others.map(|&member| (member, None)).collect();
            }
            Phase::Asking(recovery) if !recovery.awaited_confirmers().is_empty() => {
                let with_reason = |member| (member, Some(CONFIRMER_REASON.to_owned()));
                snapshot.missing =
                    recovery.awaited_confirmers().into_iter().map(with_reason).collect();
                snapshot.counted = recovery.counted();
                snapshot.needed = snapshot.counted.len() + snapshot.missing.len();
            }
            Phase::Asking(recovery) => {
                snapshot.counted = recovery.counted();
                let others = cx.members.iter().filter(|&&member| member != cx.me);
                let missing = others.filter(|&member| !snapshot.counted.contains(member));

                let is_unconfirmed = recovery.waits_for_confirmation(&cx.participant, cx.wall);
                let has_usual_number = snapshot.counted.len() >= self.required_answers
                    && recovery.ignored().is_empty();
                let reason_for = |member| match recovery.ignored().get(member) {
                    Some(cause) => Some(cause.to_string()),
                    None if is_unconfirmed => Some(UNCONFIRMED_REASON.to_owned()),
                    None => has_usual_number.then(|| CHANGED_HOLDERS_REASON.to_owned()),
                };
                snapshot.missing = missing.map(|member| (*member, reason_for(member))).collect();

                let others = recovery.missing().into_iter().filter_map(|member| {
                    let reason = if !cx.members.contains(&member) {
                        UNLISTED_HOLDER_REASON
                    } else if snapshot.counted.contains(&member) {
                        STALE_SHARES_REASON
                    } else {
                        return None;
                    };
                    Some((member, Some(reason.to_owned())))
                });
                snapshot.missing.extend(others);
            }
        }

        Some(snapshot)
    }

    // ---- asking peers ---------------------------------------------------------------------------

    /// Repeats the recovery request to every peer whose answer does not count yet. A `restarted`
    /// peer is asked too, because its earlier answer stops counting once its new incarnation is
    /// known.
    pub(crate) fn ask_again(&mut self, cx: &mut Context, restarted: Option<MemberId>) {
        let Phase::Asking(recovery) = &self.phase else { return };
        let counted = recovery.counted();

        // Reports about a replaced machine mean something different once its certificate is
        // accepted here, so all peers are asked again.
        let is_replaced = |cause| matches!(cause, &IgnoreReason::Replaced { .. });
        let asks_all = recovery.ignored().values().any(is_replaced);
        let is_asked =
            |peer: &MemberId| asks_all || !counted.contains(peer) || restarted == Some(*peer);

        let missing: Vec<MemberId> = cx.peers.keys().copied().filter(is_asked).collect();
        for peer in missing {
            cx.send(peer, Message::AskRecovery(self.signed_incarnation.clone()));
        }
    }

    /// Handles a peer's answer to this cosigner's recovery request.
    pub(crate) fn on_recovery_answer(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        answer: RecoveryAnswer,
    ) {
        let Phase::Asking(recovery) = &mut self.phase else {
            // A peer that missed the recovery may know of a later incarnation of this cosigner.
            if self.announces_incarnation
                && let RecoveryBody::Refused(signed) = answer.body
            {
                self.on_superseded(cx, signed);
            }
            return;
        };

        let answer = answer.map(|signed| {
            let member = signed.member();
            let incarnation = signed.incarnation();
            if member != cx.me
                && self
                    .reported_incarnations
                    .get(&member)
                    .is_none_or(|known| known.incarnation() < incarnation)
            {
                self.reported_incarnations.insert(member, signed);
            }
            (member, incarnation)
        });

        let was_resuming = !recovery.awaited_confirmers().is_empty();
        match recovery.handle_answer(peer, answer, &cx.participant, &self.unserved, cx.wall) {
            // The answer is invalid. `/readyz` shows the reason.
            None => cx.fault(peer, Misbehaviour::WrongRecoveryAnswer),
            Some(Progress::Wait) if was_resuming && recovery.awaited_confirmers().is_empty() => {
                warn!(
                    "the planned stop was not confirmed, so a normal state recovery is needed. A \
                     confirmer has restarted since, knows a later start of this cosigner, or disagrees \
                     about the members or the state of a key"
                )
            }
            Some(Progress::Wait) => {}
            Some(Progress::BeginAbove(number)) => self.restart_above(cx, number),
            Some(Progress::Enough) => self.adopt_if_enough(cx),
        }
    }

    /// Adopts the answers if they suffice. Even if the operator vouches for the disk, this waits
    /// while another peer may still confirm a [limit] that too few peers have reported.
    ///
    /// [limit]: cosigner_core::watermark::Record#limits
    fn adopt_if_enough(&mut self, cx: &mut Context) {
        if matches!(&self.phase, Phase::Asking(recovery) if recovery.is_enough(&cx.participant, cx.wall))
        {
            self.adopt(cx);
        }
    }

    /// Stops waiting for missing answers if the operator vouches for this disk.
    pub(crate) fn stop_waiting_if_due(&mut self, cx: &mut Context) {
        let Phase::Asking(recovery) = &self.phase else { return };

        if self.stop_waiting_at.is_some_and(|at| cx.now >= at) {
            let counted = recovery.counted();
            let silent = name_members(
                cx.members.iter().filter(|member| **member != cx.me && !counted.contains(member)),
            );
            warn!(
                "continuing without an answer from {silent}, because of disk_is_never_restored or `cosigner state trust-disk`"
            );
            self.adopt(cx);
        }
    }

    /// Restarts the recovery with an incarnation above `number`. The peers know an incarnation that
    /// this disk does not, so its state counts as lost.
    fn restart_above(&mut self, cx: &mut Context, number: u64) {
        let Phase::Asking(recovery) = &self.phase else { return };
        let number = number.max(self.signed_incarnation.incarnation().number).saturating_add(1);

        info!(
            number,
            "the other cosigners know a later incarnation of this cosigner than its disk records; \
             starting a higher one"
        );
        if !self.is_state_lost {
            warn!(
                "this disk has gone back in time (it was rolled back), or a copy of this home \
                 directory has run"
            );
        }

        self.is_state_lost = true;
        self.phase = Phase::StoringIncarnation(recovery.retry_plan());
        self.stop_waiting_at = None;
        cx.effects.push(Effect::BeginIncarnation { number });
    }

    /// Asks all peers again, now that this cosigner's new incarnation is on disk.
    pub(crate) fn on_own_incarnation_stored(
        &mut self,
        cx: &mut Context,
        signed: SignedIncarnation,
    ) {
        let Phase::StoringIncarnation(plan) = self.phase else { return };

        let incarnation = signed.incarnation();
        cx.participant.begin_incarnation(incarnation);
        cx.participant.begin_recovery(plan);
        cx.coordinator.record_standing(cx.me, incarnation, false);
        self.signed_incarnation = signed;
        let recovery = Recovery::new(cx.me, plan, incarnation, self.cluster_recovery);
        self.phase = Phase::Asking(Box::new(recovery));

        let peers: Vec<MemberId> = cx.peers.keys().copied().collect();
        for peer in peers {
            self.introduce(cx, peer);
        }
    }

    /// Merges the answers into the local state, and requests the writes that make it durable.
    fn adopt(&mut self, cx: &mut Context) {
        let Phase::Asking(recovery) = &mut self.phase else { return };
        let (mut approved, _) = cx.participant.watermarks_to_report();
        approved.extend(self.unserved.watermarks());
        approved.retain(|known| known.ledger.as_ref().is_some_and(|ledger| ledger.is_undecided()));

        let adopted = recovery.adopt(&mut cx.participant, &mut self.unserved, cx.wall);
        let AdoptedRecords { adoption, served, unserved, is_stale } = match adopted {
            Ok(adopted) => adopted,
            Err(AdoptError::TooFewAnswers) => return,
            Err(AdoptError::UnknownToAll(chain)) => {
                return warn!(%chain, "its watermark cannot be read, and no other cosigner has one. \
                    Stop this cosigner and run `cosigner state raise --height H` with a height \
                    that the chain has not reached");
            }
        };

        let counted = recovery.counted();
        if !counted.is_empty() {
            info!("{} answered; applying the reported state", name_members(&counted));
        }
        for KnownWatermark { chain, .. } in approved.iter().filter(|_| is_stale) {
            warn!(%chain, "{DROPPED_APPROVALS}");
        }
        cx.effects.extend(
            served.into_iter().map(|(chain, transition)| Effect::Write { chain, transition }),
        );

        for signed in std::mem::take(&mut self.reported_incarnations).into_values() {
            cx.record_incarnation(signed);
        }
        let incarnations: Vec<SignedIncarnation> = cx.incarnations.values().cloned().collect();
        let storing =
            incarnations.iter().map(|signed| (signed.member(), signed.incarnation())).collect();

        // Write everything before the boot record, which proves the disk.
        let logs = cx.participant.logs().clone();
        cx.effects.push(Effect::Adopt { incarnations, logs, unconfigured_chains: unserved });
        self.phase = Phase::Adopting(adoption, storing);
    }

    /// Continues after the incarnations and the watermark files of unconfigured chains are on disk.
    pub(crate) fn on_adopted(&mut self, cx: &mut Context) {
        // Only the adopted incarnations count as stored. Later ones have their own writes.
        if let Phase::Adopting(adoption, storing) = &mut self.phase {
            self.stored.append(storing);
            adoption.stored();
        }
        self.prove_if_written(cx);
    }

    pub(crate) fn file_written(&mut self, cx: &mut Context, receipt: &Watermarked) {
        if let Phase::Adopting(adoption, _) = &mut self.phase {
            adoption.written(receipt);
            self.prove_if_written(cx);
        }
    }

    /// Writes the boot record once everything that the recovery changes is on disk.
    #[expect(clippy::disallowed_methods, reason = "receipt source: state recovery has ended")]
    fn prove_if_written(&mut self, cx: &mut Context) {
        if let Phase::Adopting(adoption, _) = &self.phase
            && let Some(state_current) = adoption.complete()
        {
            self.phase = Phase::Proving(state_current);
            cx.effects.push(Effect::Prove);
        }
    }

    /// A write that the recovery needs has failed. This process cannot know what its disk holds.
    pub(crate) fn write_failed(&mut self) {
        let unproven = !matches!(self.phase, Phase::StateCurrent | Phase::Superseded);
        if unproven {
            error!("cannot write the state recovered from the other cosigners. Repair the disk");
            self.phase = Phase::Failed;
        }
    }

    /// Starts signing, now that the recovered state and the boot record are written. Returns
    /// `false` if the recovery was not waiting for the boot record.
    pub(crate) fn on_proven(&mut self, cx: &mut Context) -> bool {
        let Phase::Proving(state_current) = self.phase else { return false };

        info!(incarnation = %self.signed_incarnation.incarnation(), "state recovery is complete: ready to sign");
        self.phase = Phase::StateCurrent;
        self.is_state_lost = false;

        cx.participant.begin_signing(state_current);
        cx.coordinator.record_standing(cx.me, self.signed_incarnation.incarnation(), true);
        cx.coordinator.retry(cx.now);
        true
    }

    // ---- answering peers ------------------------------------------------------------------------

    /// Handles the recovery request of a peer that has started a new incarnation.
    ///
    /// From now on, this cosigner refuses to sign with that peer's earlier incarnations. The answer
    /// is sent once the incarnation, and every watermark that the answer reports, is on disk.
    pub(crate) fn on_recovery_request(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        link: LinkId,
        signed: SignedIncarnation,
    ) {
        // A peer may ask only for itself. A cosigner that has lost its own state must not answer,
        // because it may have forgotten signatures.
        if signed.member() != peer || (self.is_state_lost && !self.is_state_current()) {
            return;
        }

        let asked = signed.incarnation();
        if let Some(known) = cx.incarnations.get(&peer)
            && known.incarnation() > asked
        {
            let body = RecoveryBody::Refused(known.clone());
            return cx.send_on(link, Message::RecoveryAnswer(RecoveryAnswer { asked, body }));
        }

        // If the peer has reused an incarnation number, report that but still answer.
        let forgotten =
            cx.incarnations.get(&peer).filter(|known| is_number_reused(known.incarnation(), asked));
        if let Some(forgotten) = forgotten.cloned() {
            cx.send_on(link, Message::Superseded(forgotten));
        }

        cx.record_incarnation(signed.clone());
        cx.coordinator.record_standing(peer, asked, false);

        // The answer must also cover replicated signatures that this cosigner took no part in.
        let served: Vec<ChainId> = cx.keys.keys().cloned().collect();
        served.iter().for_each(|chain| cx.catch_up(chain, None));
        let (mut watermarks, must_be_durable) = cx.participant.watermarks_to_report();
        watermarks.extend(self.unserved.watermarks());

        self.pending.retain(|pending| pending.peer != peer);
        self.pending.push(PendingAnswer {
            peer,
            link,
            signed: signed.clone(),
            watermarks,
            logs: cx.participant.logs().clone(),
            predecessor: cx.participant.predecessor(peer),
            must_be_durable,
        });
        self.store_incarnation(cx, peer);
        self.send_answers(cx);
    }

    /// Writes a peer's newest incarnation. At most one write per peer is in flight, however often
    /// the peer restarts.
    fn store_incarnation(&mut self, cx: &mut Context, member: MemberId) {
        let Some(signed) = cx.incarnations.get(&member) else { return };
        let stored = self.stored.get(&member);
        if stored < Some(&signed.incarnation()) && self.storing.insert(member) {
            let predecessor = cx.participant.predecessor(member).map(|known| known.incarnation);
            let log = cx.participant.logs().get(&member).cloned().unwrap_or_default();
            cx.effects.push(Effect::StoreIncarnation { signed: signed.clone(), predecessor, log });
        }
    }

    /// Continues after a peer's incarnation is on disk, and in the boot record if there is one.
    pub(crate) fn incarnation_stored(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        incarnation: Incarnation,
    ) {
        self.stored.insert(member, incarnation);
        self.storing.remove(&member);
        self.store_incarnation(cx, member);
        self.broadcast_incarnation(cx, member);
        self.send_answers(cx);
    }

    /// Broadcasts a member's new incarnation. The member may be unable to reach some peers that an
    /// older copy of its disk can reach.
    fn broadcast_incarnation(&self, cx: &mut Context, member: MemberId) {
        let Some(signed) = cx.incarnations.get(&member).cloned() else { return };
        let peers: Vec<MemberId> = cx.peers.keys().copied().collect();
        for peer in peers {
            cx.send(peer, Message::Superseded(signed.clone()));
        }
    }

    /// Handles a failed write of a peer's incarnation. The peer may ask again.
    pub(crate) fn incarnation_not_stored(&mut self, member: MemberId) {
        self.storing.remove(&member);
    }

    /// Sends the answers for which everything is on disk.
    pub(crate) fn send_answers(&mut self, cx: &mut Context) {
        if self.pending.is_empty() {
            return;
        }

        for pending in std::mem::take(&mut self.pending) {
            let asked = pending.signed.incarnation();
            let is_stored = self.stored.get(&pending.peer) >= Some(&asked);
            let durable =
                |(chain, at): &(ChainId, Checkpoint)| cx.participant.is_durable(chain, *at);
            if !is_stored || !pending.must_be_durable.iter().all(durable) {
                self.pending.push(pending);
                continue;
            }

            let incarnation = self.signed_incarnation.incarnation();
            let incarnations = cx.incarnations.values().cloned().collect();
            let mut signers = known_signers(&cx.participant, &self.unserved);
            // Even without a key, this cosigner knows the current members. Report them, so that a
            // removed member does not count as serving a chain.
            if signers.present.is_empty() {
                signers.present.clone_from(&cx.members);
            }

            // Not sent: the receiver derives `replaced` when it verifies the incarnations.
            let replaced = BTreeMap::new();
            let body = RecoveryBody::Given(PeerKnowledge {
                incarnation,
                watermarks: pending.watermarks,
                incarnations,
                signers,
                replaced,
                predecessor: pending.predecessor,
                logs: pending.logs,
            });
            cx.send_on(pending.link, Message::RecoveryAnswer(RecoveryAnswer { asked, body }));
        }
    }
}
