//! State recovery (I8). If the disk may have gone back in time, a starting member asks the others
//! what it has signed and adopts what they know. `cosigner_core::recovery` decides; this module sends
//! the messages, orders the writes, and answers the recoveries of others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{error, info, warn};

use crate::protocol::{
    self, KnownWatermark, LinkId, Message, Misbehaviour, RecoveryAnswer, RecoveryBody,
    SignedIncarnation,
};
use crate::signing::engine::context::Context;
use crate::signing::engine::io::{Effect, EngineOptions, RecoverySnapshot};
use crate::types::{ChainId, Hrs, Incarnation, MemberId, name_members};
use crate::watermark::{Record, Watermarked};
use cosigner_core::recovery::{
    Adopted, NotAdopted, PassedOver, Progress, Recovery, UnservedChains, UnservedKey, known_signers,
};
use cosigner_core::state_current::{Adoption, MustAsk, Start, StateCurrent};

/// How long to wait for all members. A member that is up answers within a round trip of its link,
/// and a link is dialled again within two seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The state recovery of this member, and its answers to those of others.
pub(crate) struct StateRecovery {
    signed_incarnation: SignedIncarnation,
    raft_generation: u64,
    phase: Phase,
    needed: usize,
    /// The highest incarnation of each other member in the answers so far.
    heard: BTreeMap<MemberId, SignedIncarnation>,
    stored: BTreeMap<MemberId, Incarnation>,
    /// Members whose incarnation is being written.
    storing: BTreeSet<MemberId>,
    unserved: UnservedChains,
    /// Own state is lost or known to be old, and not yet restored from the others.
    lost: bool,
    /// When to stop waiting for peers that have not answered.
    stop_waiting_at: Option<Instant>,
    /// Whether to announce this incarnation to each member that connects.
    tells_all: bool,
    pending: Vec<PendingAnswer>,
}

enum Phase {
    StateCurrent,
    Asking(Box<Recovery>),
    /// A new incarnation is being written, with which to ask again.
    Beginning(MustAsk),
    /// What was found is being written, with these incarnations.
    Adopting(Adoption, BTreeMap<MemberId, Incarnation>),
    /// Everything is on disk; the boot record is being written.
    Proving(StateCurrent),
    Failed,
    Superseded,
}

const UNLISTED: &str = "another cosigner reports that it holds a share, but it is missing from \
    this cosigner's cluster.toml. Stop this cosigner, add the missing member with \
    `cosigner member add`, and start this cosigner again";

/// Why the answer of a member is not enough.
const FORMER_SHARES: &str = "it answered, but its shares are stale, so it does not know which \
    cosigners have signed since. If this cosigner's disk was never rolled back or restored, stop \
    this cosigner, run `cosigner state trust-disk`, start it again, and run `cosigner reshare`";

/// Why more answers are needed than usual.
const UNCONFIRMED: &str = "its answer is also needed, because the other cosigners disagree about a \
    ceiling, a handover, a replaced machine or the share generation in use";

/// The same after a change of holders that this disk does not know.
const OTHER_HOLDERS: &str = "its answer is also needed, because the other cosigners and this disk \
    disagree about which cosigners hold shares. If it has left the cluster, never start it. \
    Instead, replace the cosigner that is waiting for it (see docs/membership.md)";

/// An answer to the state recovery of a peer. It waits until everything that it reports is on disk.
struct PendingAnswer {
    peer: MemberId,
    link: LinkId,
    signed: SignedIncarnation,
    watermarks: Vec<KnownWatermark>,
    /// The H/R/S that the file of each chain must reach first.
    until: Vec<(ChainId, Hrs)>,
}

/// A disk gives each number once. So it has gone back in time, or was copied, if two incarnations have the same.
fn share_a_number(one: Incarnation, other: Incarnation) -> bool {
    one.number == other.number && one != other
}

impl StateRecovery {
    pub(crate) fn new(options: &mut EngineOptions, now: Instant) -> Self {
        let signed_incarnation = options.signed_incarnation.clone();
        let (phase, needed, lost, stop_waiting_at) = match options.start {
            Start::StateCurrent(_) => (Phase::StateCurrent, 0, false, None),
            Start::StateRecovery(must_ask) => {
                let stop_waiting_at = must_ask.is_operator_trusted().then(|| now + ANSWER_TIMEOUT);
                let recovery =
                    Recovery::new(options.me, must_ask, signed_incarnation.incarnation());
                let needed = recovery.needed();
                (Phase::Asking(Box::new(recovery)), needed, must_ask.is_lost(), stop_waiting_at)
            }
        };
        let others = options.incarnations.iter();
        let stored = others.map(|(&member, signed)| (member, signed.incarnation())).collect();
        let files = std::mem::take(&mut options.unconfigured_chains);
        let keys = std::mem::take(&mut options.unserved_keys);
        let unserved = UnservedChains::new(files, keys, options.members.len());
        let (storing, pending) = (BTreeSet::new(), Vec::new());
        Self {
            signed_incarnation,
            raft_generation: options.raft_generation,
            phase,
            needed,
            heard: BTreeMap::new(),
            stored,
            storing,
            unserved,
            lost,
            stop_waiting_at,
            tells_all: options.tells_all,
            pending,
        }
    }

    /// This member holds other shares than before of a chain that it does not serve, or has learnt what was signed.
    pub(crate) fn hold_unserved(&mut self, key: UnservedKey, record: Option<Record>) {
        self.unserved.hold(key, record);
    }

    /// Chains that this process does not serve, though this member has a share.
    pub(crate) fn unserved_shares(&self) -> Vec<ChainId> {
        self.unserved.shares().cloned().collect()
    }

    /// Why this process signs nothing for a chain that is not in its settings.
    pub(crate) fn why_unserved(&self, chain: &ChainId) -> String {
        if self.unserved.shares().any(|unserved| unserved == chain) {
            "it has a share but is not serving this chain yet: run `cosigner reload` on that \
             cosigner. If that does not help, copy the [[chain]] section from another cosigner's \
             cosigner.toml"
        } else if self.unserved.has_key(chain) {
            "it has no share: run `cosigner reshare` on another cosigner"
        } else {
            "its member list does not include this chain: stop that cosigner and run \
             `cosigner share import` with its share file. If there is no such file, replace the \
             cosigner, starting from an empty home directory (see docs/membership.md)"
        }
        .to_owned()
    }

    /// These members have left, or others have got their numbers.
    pub(crate) fn forget(&mut self, members: &BTreeSet<MemberId>) {
        self.stored.retain(|member, _| !members.contains(member));
        self.heard.retain(|member, _| !members.contains(member));
        self.storing.retain(|member| !members.contains(member));
        self.pending.retain(|pending| !members.contains(&pending.peer));
    }

    const fn is_state_current(&self) -> bool {
        matches!(self.phase, Phase::StateCurrent)
    }

    /// Sends a peer the standing of this member, and its recovery request if it is waiting for
    /// answers.
    pub(crate) fn introduce(&mut self, cx: &mut Context, peer: MemberId) {
        // It may have been away when others began theirs, or have joined since.
        let others = cx.incarnations.values().filter(|it| it.member() != peer);
        // Its own, too: a member that did not take part in the recovery has not recorded that.
        let own = self.is_state_current().then_some(&self.signed_incarnation);
        let recorded = others.filter(|it| it.member() != cx.me).chain(own).cloned().collect();
        let standing = protocol::Standing { recorded, ..self.standing() };
        cx.send(peer, Message::Standing(standing));
        if let Phase::Asking(answers) = &self.phase
            && !answers.counted().contains(&peer)
        {
            cx.send(peer, Message::AskRecovery(self.signed_incarnation.clone()));
        }
    }

    /// Announces this incarnation to a member that may not have taken part in the recovery. The
    /// member records it, or replies with a later one.
    fn announce_incarnation(&mut self, cx: &mut Context, peer: MemberId) {
        let asks_no_more =
            matches!(self.phase, Phase::Adopting(..) | Phase::Proving(_) | Phase::StateCurrent);
        if self.tells_all && asks_no_more {
            let standing = self.standing();
            cx.send(peer, Message::AskRecovery(self.signed_incarnation.clone()));
            // Send this last: a member that receives the recovery request assumes that the sender
            // is unproven.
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

    pub(crate) fn member_stands(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        standing: protocol::Standing,
    ) {
        let protocol::Standing { incarnation, state_current, raft_generation, recorded } = standing;
        recorded.into_iter().for_each(|signed| self.superseded(cx, signed));
        // Inform a superseded process at once, not only when it takes part in a request.
        let over = cx.superseded(std::iter::once((peer, incarnation)));
        for signed in over {
            cx.send(peer, Message::Superseded(signed));
        }
        cx.effects.push(Effect::RaftGeneration { member: peer, raft_generation });
        cx.coordinator.member_present(peer, incarnation, state_current);
        // A member that has lost its own state answers only once it is proven, so ask it again
        // then.
        let changed = cx.peers.get_mut(&peer).is_some_and(|known| {
            let was_proven = std::mem::replace(&mut known.seen.state_current, state_current);
            known.seen.incarnation.replace(incarnation) != Some(incarnation)
                || (state_current && !was_proven)
        });
        if changed {
            self.ask_again(cx, Some(peer));
            self.announce_incarnation(cx, peer);
            cx.coordinator.retry(cx.now);
        }
    }

    /// Another member reports, with a signature, that a member has begun an incarnation. If it is a
    /// later one of this very member, another process of it runs, or this disk has gone back: this
    /// process must not sign any more.
    pub(crate) fn superseded(&mut self, cx: &mut Context, signed: SignedIncarnation) {
        let (member, incarnation) = (signed.member(), signed.incarnation());
        if member != cx.me {
            self.record(cx, signed);
            return cx.coordinator.member_begun(member, incarnation);
        }
        let own = self.signed_incarnation.incarnation();
        let is_forgotten =
            matches!(self.phase, Phase::Asking(_)) && share_a_number(incarnation, own);
        if incarnation <= own && !is_forgotten {
            return;
        }
        match self.phase {
            // This start is still recovering, so it can continue above that incarnation.
            Phase::Asking(_) => self.begin_above(cx, incarnation.number),
            Phase::Beginning(_) | Phase::Superseded => {}
            _ => {
                error!(%own, begun = %incarnation, "superseded: another process with this member \
                    ID has started a later incarnation; stopping");
                self.phase = Phase::Superseded;
                cx.participant.stop_signing();
                cx.effects.push(Effect::Superseded { own, begun: incarnation });
            }
        }
    }

    /// From now on this member gives nothing together with an earlier incarnation of that one.
    fn record(&mut self, cx: &mut Context, signed: SignedIncarnation) {
        let member = signed.member();
        if cx.record_incarnation(signed) {
            self.store_incarnation(cx, member);
        }
    }

    /// Whether a write that this start needs has failed. This process then never signs, but a
    /// restart may help.
    pub(crate) const fn has_failed_to_start(&self) -> bool {
        matches!(self.phase, Phase::Failed)
    }

    pub(crate) fn snapshot(&self, cx: &Context) -> Option<RecoverySnapshot> {
        let mut snapshot = RecoverySnapshot { needed: self.needed, ..RecoverySnapshot::default() };
        match &self.phase {
            Phase::StateCurrent => return None,
            Phase::Failed | Phase::Superseded => snapshot.failed = true,
            Phase::Beginning(_) | Phase::Adopting(..) | Phase::Proving(_) => {}
            Phase::Asking(answers) => {
                snapshot.counted = answers.counted();
                let others = cx.members.iter().filter(|&&member| member != cx.me);
                let missing = others.filter(|&member| !snapshot.counted.contains(member));
                let is_unconfirmed = answers.waits_for_confirmation(&cx.participant, cx.wall);
                let has_usual_number =
                    snapshot.counted.len() >= self.needed && answers.passed_over().is_empty();
                let why = |member| match answers.passed_over().get(member) {
                    Some(why) => Some(why.to_string()),
                    None if is_unconfirmed => Some(UNCONFIRMED.to_owned()),
                    None => has_usual_number.then(|| OTHER_HOLDERS.to_owned()),
                };
                snapshot.missing = missing.map(|member| (*member, why(member))).collect();
                let others = answers.missing().into_iter().filter_map(|member| {
                    let why = match cx.members.contains(&member) {
                        false => UNLISTED,
                        true if snapshot.counted.contains(&member) => FORMER_SHARES,
                        true => return None,
                    };
                    Some((member, Some(why.to_owned())))
                });
                snapshot.missing.extend(others);
            }
        }
        Some(snapshot)
    }

    // ---- asking the others ----------------------------------------------------------------------

    /// Asks all members again whose answers do not count yet, and one that has restarted: its
    /// earlier answer stops counting once its new incarnation is known.
    pub(crate) fn ask_again(&mut self, cx: &mut Context, anew: Option<MemberId>) {
        let Phase::Asking(answers) = &self.phase else { return };
        let counted = answers.counted();
        // What the others told of a replaced machine reads differently once its certificate is accepted here.
        let is_replaced = |why| matches!(why, &PassedOver::Replaced { .. });
        let asks_all = answers.passed_over().values().any(is_replaced);
        let is_asked = |peer: &MemberId| asks_all || !counted.contains(peer) || anew == Some(*peer);
        let missing: Vec<MemberId> = cx.peers.keys().copied().filter(is_asked).collect();
        for peer in missing {
            cx.send(peer, Message::AskRecovery(self.signed_incarnation.clone()));
        }
    }

    pub(crate) fn peer_answers(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        answer: RecoveryAnswer,
    ) {
        let Phase::Asking(recovery) = &mut self.phase else {
            // A member that did not take part in the recovery may know of a later process of this
            // one.
            if self.tells_all
                && let RecoveryBody::Refused(signed) = answer.body
            {
                self.superseded(cx, signed);
            }
            return;
        };
        let answer = answer.map(|signed| {
            let (member, incarnation) = (signed.member(), signed.incarnation());
            if member != cx.me
                && self.heard.get(&member).is_none_or(|it| it.incarnation() < incarnation)
            {
                self.heard.insert(member, signed);
            }
            (member, incarnation)
        });
        match recovery.hear(peer, answer, &cx.participant, &self.unserved, cx.wall) {
            // `/readyz` shows why.
            None => cx.fault(peer, Misbehaviour::WrongRecoveryAnswer),
            Some(Progress::Wait) => {}
            Some(Progress::BeginAbove(number)) => self.begin_above(cx, number),
            Some(Progress::Enough) => self.adopt_if_enough(cx),
        }
    }

    /// Also where the operator vouches for this disk, a limit that too few have told may yet be confirmed.
    fn adopt_if_enough(&mut self, cx: &mut Context) {
        if matches!(&self.phase, Phase::Asking(it) if it.is_enough(&cx.participant, cx.wall)) {
            self.adopt(cx);
        }
    }

    /// Stops waiting for missing answers if the operator vouches for this disk.
    pub(crate) fn stop_waiting(&mut self, cx: &mut Context) {
        let Phase::Asking(recovery) = &self.phase else { return };
        if self.stop_waiting_at.is_some_and(|at| cx.now >= at) {
            let counted = recovery.counted();
            let silent =
                name_members(cx.members.iter().filter(|it| **it != cx.me && !counted.contains(it)));
            warn!(
                "continuing without an answer from {silent}, because of disk_is_never_restored or `cosigner state trust-disk`"
            );
            self.adopt(cx);
        }
    }

    fn begin_above(&mut self, cx: &mut Context, number: u64) {
        let Phase::Asking(recovery) = &self.phase else { return };
        let number = number.max(self.signed_incarnation.incarnation().number).saturating_add(1);
        info!(
            number,
            "the other cosigners know a later incarnation of this cosigner than its disk records; \
             starting a higher one"
        );
        if !self.lost {
            warn!(
                "this disk has gone back in time (it was rolled back), or a copy of this home \
                 directory has run"
            );
        }
        self.lost = true;
        self.phase = Phase::Beginning(recovery.again());
        self.stop_waiting_at = None;
        cx.effects.push(Effect::BeginIncarnation { number });
    }

    /// A new incarnation of this member is on disk: asks all peers with it.
    pub(crate) fn incarnation_begun(&mut self, cx: &mut Context, signed: SignedIncarnation) {
        let Phase::Beginning(must_ask) = self.phase else { return };
        let incarnation = signed.incarnation();
        cx.participant.begin_incarnation(incarnation);
        cx.coordinator.member_present(cx.me, incarnation, false);
        self.signed_incarnation = signed;
        self.phase = Phase::Asking(Box::new(Recovery::new(cx.me, must_ask, incarnation)));
        let peers: Vec<MemberId> = cx.peers.keys().copied().collect();
        for peer in peers {
            self.introduce(cx, peer);
        }
    }

    /// Has what the answers know written to the disk.
    fn adopt(&mut self, cx: &mut Context) {
        let Phase::Asking(recovery) = &mut self.phase else { return };
        let Adopted { adoption, served, unserved } = match recovery.adopt(
            &mut cx.participant,
            &mut self.unserved,
            cx.wall,
        ) {
            Ok(adopted) => adopted,
            Err(NotAdopted::TooFewAnswers) => return,
            Err(NotAdopted::UnknownToAll(chain)) => {
                return warn!(%chain, "its watermark cannot be read, and no other cosigner has one. \
                    Stop this cosigner and run `cosigner state raise --height H` with a height \
                    that the chain has not reached");
            }
        };
        let counted = recovery.counted();
        if !counted.is_empty() {
            info!("{} answered; applying the reported state", name_members(&counted));
        }
        cx.effects.extend(
            served.into_iter().map(|(chain, transition)| Effect::Write { chain, transition }),
        );
        for signed in std::mem::take(&mut self.heard).into_values() {
            cx.record_incarnation(signed);
        }
        let incarnations: Vec<SignedIncarnation> = cx.incarnations.values().cloned().collect();
        let storing =
            incarnations.iter().map(|signed| (signed.member(), signed.incarnation())).collect();
        // Write everything before the boot record, which proves the disk.
        cx.effects.push(Effect::Adopt { incarnations, unconfigured_chains: unserved });
        self.phase = Phase::Adopting(adoption, storing);
    }

    /// Incarnations and the files of chains that are not configured are on disk.
    pub(crate) fn adopted(&mut self, cx: &mut Context) {
        // Only these incarnations: later ones have a write of their own.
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

    /// Disk and boot record are written: this member signs from now on. `false` if nothing has
    /// changed.
    pub(crate) fn proven(&mut self, cx: &mut Context) -> bool {
        let Phase::Proving(state_current) = self.phase else { return false };
        info!(incarnation = %self.signed_incarnation.incarnation(), "state recovery is complete: ready to sign");
        self.phase = Phase::StateCurrent;
        self.lost = false;
        cx.participant.begin_signing(state_current);
        cx.coordinator.member_present(cx.me, self.signed_incarnation.incarnation(), true);
        cx.coordinator.retry(cx.now);
        true
    }

    // ---- answering the others -------------------------------------------------------------------

    /// A member has begun an incarnation and asks what this one knows. Earlier incarnations get
    /// nothing from now on. The answer leaves once that, and everything that was given before, is
    /// on disk.
    pub(crate) fn peer_asks(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        link: LinkId,
        signed: SignedIncarnation,
    ) {
        if signed.member() != peer || (self.lost && !self.is_state_current()) {
            return;
        }
        let asked = signed.incarnation();
        if let Some(known) = cx.incarnations.get(&peer)
            && known.incarnation() > asked
        {
            let body = RecoveryBody::Refused(known.clone());
            return cx.send_on(link, Message::RecoveryAnswer(RecoveryAnswer { asked, body }));
        }
        // No refusal: a member of 0.2.0 or before would wait for ever.
        let forgotten =
            cx.incarnations.get(&peer).filter(|it| share_a_number(it.incarnation(), asked));
        if let Some(forgotten) = forgotten.cloned() {
            cx.send_on(link, Message::Superseded(forgotten));
        }
        cx.record_incarnation(signed.clone());
        cx.coordinator.member_present(peer, asked, false);
        let served: Vec<ChainId> = cx.keys.keys().cloned().collect();
        served.iter().for_each(|chain| cx.catch_up(chain, None));
        let (mut watermarks, until) = cx.participant.promised();
        watermarks.extend(self.unserved.watermarks());
        self.pending.retain(|pending| pending.peer != peer);
        self.pending.push(PendingAnswer { peer, link, signed: signed.clone(), watermarks, until });
        self.store_incarnation(cx, peer);
        self.send_answers(cx);
    }

    /// Writes the newest incarnation of a member. There is one write at a time, however often the
    /// member restarts.
    fn store_incarnation(&mut self, cx: &mut Context, member: MemberId) {
        let Some(signed) = cx.incarnations.get(&member) else { return };
        let stored = self.stored.get(&member);
        if stored < Some(&signed.incarnation()) && self.storing.insert(member) {
            cx.effects.push(Effect::StoreIncarnation(signed.clone()));
        }
    }

    /// The incarnation of a member is on disk, and in the boot record if there is one.
    pub(crate) fn incarnation_stored(
        &mut self,
        cx: &mut Context,
        member: MemberId,
        incarnation: Incarnation,
    ) {
        self.stored.insert(member, incarnation);
        self.storing.remove(&member);
        self.store_incarnation(cx, member);
        self.pass_on(cx, member);
        self.send_answers(cx);
    }

    /// Tells all others that a member has begun anew: it may not reach them, and an older copy of its disk may do so.
    fn pass_on(&self, cx: &mut Context, member: MemberId) {
        let Some(signed) = cx.incarnations.get(&member).cloned() else { return };
        let peers: Vec<MemberId> = cx.peers.keys().copied().collect();
        for peer in peers {
            cx.send(peer, Message::Superseded(signed.clone()));
        }
    }

    /// The incarnation could not be written. The member may ask again.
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
            let durable = |(chain, hrs): &(ChainId, Hrs)| cx.participant.is_durable(chain, *hrs);
            if !is_stored || !pending.until.iter().all(durable) {
                self.pending.push(pending);
                continue;
            }
            let incarnation = self.signed_incarnation.incarnation();
            let incarnations = cx.incarnations.values().cloned().collect();
            let watermarks = pending.watermarks;
            let mut signers = known_signers(&cx.participant, &self.unserved);
            // Without a key, this member still knows who is no member any more, and must not count as serving a chain.
            if signers.present.is_empty() {
                signers.present.clone_from(&cx.members);
            }
            let replaced = BTreeMap::new();
            let body =
                RecoveryBody::Given { incarnation, watermarks, incarnations, signers, replaced };
            cx.send_on(pending.link, Message::RecoveryAnswer(RecoveryAnswer { asked, body }));
        }
    }
}
