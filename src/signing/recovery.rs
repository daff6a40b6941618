//! State recovery (I8). If the disk may have gone back in time, a starting member asks the others
//! what it has signed and adopts what they know. It gives nothing until that is on disk. This
//! module also answers the recoveries of others.

mod answers;
#[cfg(test)]
mod answers_tests;
mod unserved;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{error, info, warn};

use crate::protocol::{
    self, KnownSigners, KnownWatermark, LinkId, Message, Misbehaviour, RecoveryAnswer,
    RecoveryBody, SignedIncarnation,
};
use crate::signing::engine::{Context, Effect, EngineOptions};
use crate::signing::state_current::StateCurrent;
use crate::types::{ChainId, Hrs, Incarnation, MemberId, name_members};
use crate::watermark::{JumpLimit, Mark, Record};
pub use answers::PassedOver;
use answers::{Progress, RecoveryAnswers};
use unserved::UnservedChains;
pub use unserved::{UnconfiguredChain, UnservedKey};

/// How long to wait for all members. A member that is up answers within a round trip of its link,
/// and a link is dialled again within two seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How an engine starts.
pub enum Start {
    /// The disk is already proven to be current.
    StateCurrent(StateCurrent),
    /// The peers must be asked.
    StateRecovery {
        /// Answers needed for the proof: n − t + 1.
        needed: usize,
        /// Some of its own state cannot be read. It then answers no recovery of others before it is
        /// proven.
        lost: bool,
        /// The operator vouches for this disk. After a few seconds, the answers received by then
        /// are enough.
        is_operator_trusted: bool,
    },
}

impl Start {
    /// The proof that the disk is current, if there already is one.
    pub(super) const fn state_current(&self) -> Option<StateCurrent> {
        match self {
            Self::StateCurrent(state_current) => Some(*state_current),
            Self::StateRecovery { .. } => None,
        }
    }
}

/// What `/status` and `/readyz` show of an unfinished state recovery.
#[derive(Clone, Debug, Default)]
pub struct RecoverySnapshot {
    /// Answers needed.
    pub needed: usize,
    /// Members whose answers count.
    pub counted: BTreeSet<MemberId>,
    /// Members whose answer is missing or does not count, with the reason.
    pub missing: BTreeMap<MemberId, Option<String>>,
    /// A write has failed, so this process can never prove its disk.
    pub failed: bool,
}

/// The state recovery of this member, and its answers to those of others.
pub(super) struct StateRecovery {
    signed_incarnation: SignedIncarnation,
    raft_generation: u64,
    phase: Phase,
    needed: usize,
    /// Incarnations of other members that are on disk.
    stored: BTreeMap<MemberId, Incarnation>,
    /// Members whose incarnation is being written.
    storing: BTreeSet<MemberId>,
    unserved: UnservedChains,
    /// Own state is lost and not yet restored from the others.
    lost: bool,
    /// When to stop waiting for peers that have not answered.
    stop_waiting_at: Option<Instant>,
    /// Enough have answered, but all are heard about a chain that comes back, until then.
    hears_all_until: Option<Instant>,
    /// Whether to announce this incarnation to each member that connects.
    tells_all: bool,
    pending: Vec<PendingAnswer>,
}

enum Phase {
    StateCurrent,
    Asking(RecoveryAnswers),
    /// A new incarnation is being written.
    Beginning,
    Adopting {
        /// Chains whose files are being written.
        writing: BTreeSet<ChainId>,
        /// Incarnations that are being written, with the files of chains that are not configured.
        /// `None` once they are on disk.
        storing: Option<BTreeMap<MemberId, Incarnation>>,
    },
    /// Everything is on disk; the boot record is being written.
    Proving,
    Failed,
    Superseded,
}

/// Why a member cannot be asked.
const UNLISTED: &str = "another member says that it has a share, and this cosigner's cluster.toml does not have it: \
     stop this cosigner, run `cosigner member add`, and start it again";

/// Why the answer of a member is not enough.
const FORMER_SHARES: &str = "it has answered, but its shares are former ones, so it does not know who has signed since; if this disk was \
     never put back, stop this cosigner, run `cosigner state trust-disk`, start it, and run `cosigner reshare`";

/// Why more answers are needed than usual.
const UNCONFIRMED: &str =
    "it has to answer, too: the others disagree about a ceiling, a handover or the shares in use";

/// Most chains and keys in one answer that are unknown here. With 14 peers, all of them still fit
/// into one answer of this member.
const MOST_UNKNOWN_CHAINS: usize = 256;

/// An answer to the state recovery of a peer. It waits until everything that it reports is on disk.
struct PendingAnswer {
    peer: MemberId,
    link: LinkId,
    signed: SignedIncarnation,
    watermarks: Vec<KnownWatermark>,
    /// The H/R/S that the file of each chain must reach first.
    until: Vec<(ChainId, Hrs)>,
}

/// The members that can have signed with any key, as far as this one knows.
fn signers(cx: &Context, unserved: &UnservedChains) -> KnownSigners {
    KnownSigners::of_all(cx.participant.signers().chain(unserved.signers()))
}

/// Whether a limit that too few have told may yet be confirmed by a member that has not answered.
fn waits_for_confirmation(cx: &Context, answers: &RecoveryAnswers) -> bool {
    let told = |chain: &ChainId, key: &_| answers.told(chain, key, cx.wall);
    !answers.missing().is_empty() && cx.participant.has_unconfirmed_limit(told, cx.wall)
}

impl StateRecovery {
    /// Takes its part of the options.
    pub(super) fn new(options: &mut EngineOptions, now: Instant) -> Self {
        let signed_incarnation = options.signed_incarnation.clone();
        let (phase, needed, lost, stop_waiting_at) = match options.start {
            Start::StateCurrent(_) => (Phase::StateCurrent, 0, false, None),
            Start::StateRecovery { needed, lost, is_operator_trusted } => {
                let stop_waiting_at = is_operator_trusted.then(|| now + ANSWER_TIMEOUT);
                let incarnation = signed_incarnation.incarnation();
                let answers = RecoveryAnswers::new(options.me, needed, incarnation);
                (Phase::Asking(answers), needed, lost, stop_waiting_at)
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
            stored,
            storing,
            unserved,
            lost,
            stop_waiting_at,
            hears_all_until: None,
            tells_all: options.tells_all,
            pending,
        }
    }

    /// This member holds other shares than before of a chain that it does not serve, or has learnt what was signed.
    pub(super) fn hold_unserved(&mut self, key: UnservedKey, record: Option<Record>) {
        self.unserved.hold(key, record);
    }

    /// Chains that this process does not serve, though this member has a share.
    pub(super) fn unserved_shares(&self, me: MemberId) -> Vec<ChainId> {
        self.unserved.shares_of(me).cloned().collect()
    }

    /// Why this process signs nothing for a chain that is not in its settings.
    pub(super) fn why_unserved(&self, chain: &ChainId, me: MemberId) -> String {
        match self.unserved.shares_of(me).any(|unserved| unserved == chain) {
            true => "it has a share and does not serve this chain yet: restart it, and if that does not help, copy the [[chain]] \
                     of another cosigner.toml to its own",
            false => "it has no share: run `cosigner reshare` on another cosigner, then restart it",
        }
        .to_owned()
    }

    /// These members have left, or others have got their numbers.
    pub(super) fn forget(&mut self, members: &BTreeSet<MemberId>) {
        self.stored.retain(|member, _| !members.contains(member));
        self.storing.retain(|member| !members.contains(member));
        self.pending.retain(|pending| !members.contains(&pending.peer));
    }

    const fn is_state_current(&self) -> bool {
        matches!(self.phase, Phase::StateCurrent)
    }

    /// Sends a peer the standing of this member, and its recovery request if it is waiting for
    /// answers.
    pub(super) fn introduce(&mut self, cx: &mut Context, peer: MemberId) {
        // It may have been away when others began theirs, or have joined since.
        let others = cx.participant.incarnations.values().filter(|it| it.member() != peer);
        // Its own, too: a member that did not take part in the recovery has not recorded that.
        let own = self.is_state_current().then_some(&self.signed_incarnation);
        let recorded = others.filter(|it| it.member() != cx.me).chain(own).cloned().collect();
        let standing = protocol::Standing { recorded, ..self.standing() };
        cx.send(peer, Message::Standing(standing));
        if let Phase::Asking(answers) = &self.phase
            && !answers.counted().any(|member| member == peer)
        {
            cx.send(peer, Message::AskRecovery(self.signed_incarnation.clone()));
        }
    }

    /// Announces this incarnation to a member that may not have taken part in the recovery. The
    /// member records it, or replies with a later one.
    fn announce_incarnation(&mut self, cx: &mut Context, peer: MemberId) {
        let asks_no_more =
            matches!(self.phase, Phase::Adopting { .. } | Phase::Proving | Phase::StateCurrent);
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

    pub(super) fn member_stands(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        standing: protocol::Standing,
    ) {
        let protocol::Standing { incarnation, state_current, raft_generation, recorded } = standing;
        recorded.into_iter().for_each(|signed| self.superseded(cx, signed));
        // Inform a superseded process at once, not only when it takes part in a request.
        let over = cx.participant.superseded(std::iter::once((peer, incarnation)));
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
    pub(super) fn superseded(&mut self, cx: &mut Context, signed: SignedIncarnation) {
        let (member, incarnation) = (signed.member(), signed.incarnation());
        if member != cx.me {
            self.record(cx, signed);
            return cx.coordinator.member_begun(member, incarnation);
        }
        let own = self.signed_incarnation.incarnation();
        if incarnation <= own {
            return;
        }
        match self.phase {
            // This start is still recovering, so it can continue above that incarnation.
            Phase::Asking(_) => self.begin_above(cx, incarnation.number),
            Phase::Beginning | Phase::Superseded => {}
            _ => {
                error!(%own, begun = %incarnation, "superseded: another process of this member has begun a later incarnation; stopping");
                self.phase = Phase::Superseded;
                cx.participant.state_current = None;
                cx.effects.push(Effect::Superseded { own, begun: incarnation });
            }
        }
    }

    /// From now on this member gives nothing together with an earlier incarnation of that one.
    fn record(&mut self, cx: &mut Context, signed: SignedIncarnation) {
        let (member, incarnation) = (signed.member(), signed.incarnation());
        let known = cx.participant.incarnations.get(&member).map(SignedIncarnation::incarnation);
        if known < Some(incarnation) {
            cx.participant.incarnations.extend([(member, signed)]);
            self.store_incarnation(cx, member);
        }
    }

    /// Whether a write that this start needs has failed. This process then never signs, but a
    /// restart may help.
    #[must_use]
    pub(super) const fn has_failed_to_start(&self) -> bool {
        matches!(self.phase, Phase::Failed)
    }

    pub(super) fn snapshot(&self, cx: &Context) -> Option<RecoverySnapshot> {
        let mut snapshot = RecoverySnapshot { needed: self.needed, ..RecoverySnapshot::default() };
        match &self.phase {
            Phase::StateCurrent => return None,
            Phase::Failed | Phase::Superseded => snapshot.failed = true,
            Phase::Beginning | Phase::Adopting { .. } | Phase::Proving => {}
            Phase::Asking(answers) => {
                snapshot.counted = answers.counted().collect();
                let others = cx.members.iter().filter(|&&member| member != cx.me);
                let missing = others.filter(|&member| !snapshot.counted.contains(member));
                let is_unconfirmed = answers.is_enough() && waits_for_confirmation(cx, answers);
                let why = |member| match answers.passed_over().get(member) {
                    Some(why) => Some(why.to_string()),
                    None => is_unconfirmed.then(|| UNCONFIRMED.to_owned()),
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
    pub(super) fn ask_again(&mut self, cx: &mut Context, anew: Option<MemberId>) {
        let Phase::Asking(answers) = &self.phase else { return };
        let counted: BTreeSet<MemberId> = answers.counted().collect();
        let is_asked = |peer: &MemberId| !counted.contains(peer) || anew == Some(*peer);
        let missing: Vec<MemberId> = cx.peers.keys().copied().filter(is_asked).collect();
        for peer in missing {
            cx.send(peer, Message::AskRecovery(self.signed_incarnation.clone()));
        }
    }

    pub(super) fn peer_answers(
        &mut self,
        cx: &mut Context,
        peer: MemberId,
        answer: RecoveryAnswer,
    ) {
        let implausible = match &answer.body {
            RecoveryBody::Given { watermarks, .. } => self
                .too_many(cx, watermarks)
                .or_else(|| watermarks.iter().find_map(|reported| self.implausible(cx, reported))),
            RecoveryBody::Refused(_) => None,
        };
        let Phase::Asking(answers) = &mut self.phase else {
            // A member that did not take part in the recovery may know of a later process of this
            // one.
            if self.tells_all
                && let RecoveryBody::Refused(signed) = answer.body
            {
                self.superseded(cx, signed);
            }
            return;
        };
        if let Some(why) = implausible {
            // `/readyz` shows why.
            answers.pass_over(peer, why);
            return cx.fault(peer, Misbehaviour::WrongRecoveryAnswer);
        }
        answers.know_signers(signers(cx, &self.unserved), cx.participant.limit_tellers());
        match answers.answer(peer, answer, &cx.participant.incarnations) {
            Progress::Wait => {}
            Progress::BeginAbove(number) => self.begin_above(cx, number),
            Progress::Enough => self.hear_all(cx),
        }
    }

    /// Whether the others have gone on with a chain that comes back is best known to all of them together.
    fn hear_all(&mut self, cx: &mut Context) {
        let Phase::Asking(answers) = &self.phase else { return };
        let heard = answers.counted().count().saturating_add(1);
        if !answers.is_enough() || waits_for_confirmation(cx, answers) {
            return;
        }
        let until = *self.hears_all_until.get_or_insert(cx.now + ANSWER_TIMEOUT);
        if heard >= cx.members.len() || cx.now >= until || !cx.participant.has_left_out() {
            self.adopt(cx);
        }
    }

    /// Stops waiting for missing answers if the operator vouches for this disk.
    pub(super) fn stop_waiting(&mut self, cx: &mut Context) {
        if self.hears_all_until.is_some() {
            self.hear_all(cx);
        }
        let Phase::Asking(answers) = &self.phase else { return };
        if self.stop_waiting_at.is_some_and(|at| cx.now >= at) {
            let counted: BTreeSet<MemberId> = answers.counted().chain([cx.me]).collect();
            let silent = name_members(cx.members.iter().filter(|it| !counted.contains(it)));
            warn!(
                "continuing without an answer from {silent}, because of disk_is_never_restored or `cosigner state trust-disk`"
            );
            self.adopt(cx);
        }
    }

    /// Limits the unknown chains in one answer. This member must report everything that it adopts
    /// to others, and no peer may fill its answers up.
    fn too_many(&self, cx: &Context, watermarks: &[KnownWatermark]) -> Option<PassedOver> {
        let is_own = |it: &&KnownWatermark| {
            cx.participant.key_id(&it.chain) == Some(it.key)
                || self.unserved.record(&it.chain, &it.key).is_some()
        };
        let reported = watermarks.iter().filter(|it| !is_own(it)).count();
        (reported > MOST_UNKNOWN_CHAINS)
            .then_some(PassedOver::TooMany { reported, most: MOST_UNKNOWN_CHAINS })
    }

    /// Rejects an answer with which a dishonest member could stop this one for good.
    fn implausible(&self, cx: &Context, reported: &KnownWatermark) -> Option<PassedOver> {
        let at = reported.mark.as_ref().map(Mark::hrs)?;
        let (own, limit) = match cx.participant.readable(&reported.chain, &reported.key) {
            Some((record, limit)) => (record, limit),
            None => (self.unserved.record(&reported.chain, &reported.key)?, JumpLimit::default()),
        };
        let own_at = own.hrs()?;
        let is_plausible = own.allows_rise_to(at.height, cx.wall, limit);
        let chain = reported.chain.clone();
        (!is_plausible).then_some(PassedOver::TooFar { chain, reported: at, own: own_at })
    }

    fn begin_above(&mut self, cx: &mut Context, number: u64) {
        let number = number.max(self.signed_incarnation.incarnation().number).saturating_add(1);
        info!(
            number,
            "the others know a later incarnation of this member than this disk does: beginning one above it"
        );
        self.phase = Phase::Beginning;
        // A disk that has lost an incarnation is outdated, so the answers are required after all.
        self.stop_waiting_at = None;
        self.hears_all_until = None;
        cx.effects.push(Effect::BeginIncarnation { number });
    }

    /// A new incarnation of this member is on disk: asks all peers with it.
    pub(super) fn incarnation_begun(&mut self, cx: &mut Context, signed: SignedIncarnation) {
        let Phase::Beginning = self.phase else { return };
        let incarnation = signed.incarnation();
        let answers = RecoveryAnswers::new(cx.me, self.needed, incarnation);
        cx.participant.incarnation = incarnation;
        cx.coordinator.member_present(cx.me, incarnation, false);
        self.signed_incarnation = signed;
        self.phase = Phase::Asking(answers);
        let peers: Vec<MemberId> = cx.peers.keys().copied().collect();
        for peer in peers {
            self.introduce(cx, peer);
        }
    }

    /// I2: an unreadable watermark file is never replaced by an empty one. Returns a chain that no
    /// answer knows.
    fn unknown_to_all(&self, cx: &Context, answers: &RecoveryAnswers) -> Option<ChainId> {
        let unread = cx.participant.unread_chains();
        unread.into_iter().find_map(|(chain, key)| {
            answers.told(&chain, &key, cx.wall).is_empty().then_some(chain)
        })
    }

    /// Discards all answers, so that the peers are asked until one of them knows the chain.
    fn pass_over_all(&mut self, chain: &ChainId) {
        let Phase::Asking(answers) = &mut self.phase else { return };
        if answers.pass_over_ignorant(chain) {
            warn!(%chain, "its watermark cannot be read, and no other cosigner has one: stop this cosigner and run `cosigner state raise`");
        }
    }

    /// There are enough answers: adopts the highest watermark among this disk and the answers, for
    /// every chain and key.
    fn adopt(&mut self, cx: &mut Context) {
        let Phase::Asking(answers) = &self.phase else { return };
        if let Some(chain) = self.unknown_to_all(cx, answers) {
            return self.pass_over_all(&chain);
        }
        let counted: Vec<MemberId> = answers.counted().collect();
        if !counted.is_empty() {
            info!("{} answered: adopting what they know", name_members(&counted));
        }
        // Chains in the settings: each has an open watermark file.
        let mut writing = BTreeSet::new();
        for chain in cx.participant.chain_ids() {
            let key = cx.participant.key_id(&chain);
            let told = key.map(|key| answers.told(&chain, &key, cx.wall)).unwrap_or_default();
            if let Some(record) = cx.participant.merge(&chain, &told, 0, cx.wall) {
                writing.insert(chain.clone());
                cx.effects.push(Effect::Write { chain, record });
            }
        }
        // Chains that are not in the settings.
        let mut reported = answers.reported_chains();
        reported.retain(|(chain, key)| cx.participant.key_id(chain) != Some(*key));
        let told = |chain: &ChainId, key: &_| answers.told(chain, key, cx.wall);
        let unconfigured_chains = self.unserved.merge(reported, told, cx.wall);
        // Incarnations: a later one of any member supersedes the recorded one.
        for (member, signed) in answers.incarnations() {
            let known =
                cx.participant.incarnations.get(&member).map(SignedIncarnation::incarnation);
            if known < Some(signed.incarnation()) {
                cx.participant.incarnations.insert(member, signed);
            }
        }
        let incarnations: Vec<SignedIncarnation> =
            cx.participant.incarnations.values().cloned().collect();
        let storing =
            incarnations.iter().map(|signed| (signed.member(), signed.incarnation())).collect();
        // Write everything before the boot record, which proves the disk.
        cx.effects.push(Effect::Adopt { incarnations, unconfigured_chains });
        self.phase = Phase::Adopting { writing, storing: Some(storing) };
    }

    /// Incarnations and the files of chains that are not configured are on disk.
    pub(super) fn adopted(&mut self, cx: &mut Context) {
        // Only these incarnations: later ones have a write of their own.
        if let Phase::Adopting { storing, .. } = &mut self.phase {
            self.stored.extend(storing.take().unwrap_or_default());
        }
        self.prove_if_written(cx);
    }

    /// The file of a chain is written. It must be the write of the recovery, because an unproven
    /// member gives nothing.
    pub(super) fn file_written(&mut self, cx: &mut Context, chain: &ChainId) {
        if let Phase::Adopting { writing, .. } = &mut self.phase {
            writing.remove(chain);
            self.prove_if_written(cx);
        }
    }

    /// Writes the boot record once everything that the recovery changes is on disk.
    fn prove_if_written(&mut self, cx: &mut Context) {
        let Phase::Adopting { writing, storing } = &self.phase else { return };
        if storing.is_some() || !writing.is_empty() {
            return;
        }
        self.phase = Phase::Proving;
        cx.effects.push(Effect::Prove);
    }

    /// A write that the recovery needs has failed. This process cannot know what its disk holds.
    pub(super) fn write_failed(&mut self) {
        let unproven = !matches!(self.phase, Phase::StateCurrent | Phase::Superseded);
        if unproven {
            error!("what the others have reported could not be written: repair the disk");
            self.phase = Phase::Failed;
        }
    }

    /// Disk and boot record are written: this member signs from now on. `false` if nothing has
    /// changed.
    pub(super) fn state_current(&mut self, cx: &mut Context, state_current: StateCurrent) -> bool {
        if !matches!(self.phase, Phase::Proving) {
            return false;
        }
        info!(incarnation = %self.signed_incarnation.incarnation(), "this disk is current: ready to sign");
        self.phase = Phase::StateCurrent;
        self.lost = false;
        cx.participant.state_current = Some(state_current);
        cx.coordinator.member_present(cx.me, self.signed_incarnation.incarnation(), true);
        cx.coordinator.retry(cx.now);
        true
    }

    // ---- answering the others -------------------------------------------------------------------

    /// A member has begun an incarnation and asks what this one knows. Earlier incarnations get
    /// nothing from now on. The answer leaves once that, and everything that was given before, is
    /// on disk.
    pub(super) fn peer_asks(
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
        if let Some(known) = cx.participant.incarnations.get(&peer)
            && known.incarnation() > asked
        {
            let body = RecoveryBody::Refused(known.clone());
            return cx.send_on(link, Message::RecoveryAnswer(RecoveryAnswer { asked, body }));
        }
        cx.participant.incarnations.insert(peer, signed.clone());
        cx.coordinator.member_present(peer, asked, false);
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
        let Some(signed) = cx.participant.incarnations.get(&member) else { return };
        let stored = self.stored.get(&member);
        if stored < Some(&signed.incarnation()) && self.storing.insert(member) {
            cx.effects.push(Effect::StoreIncarnation(signed.clone()));
        }
    }

    /// The incarnation of a member is on disk, and in the boot record if there is one.
    pub(super) fn incarnation_stored(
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
        let Some(signed) = cx.participant.incarnations.get(&member).cloned() else { return };
        let peers: Vec<MemberId> = cx.peers.keys().copied().collect();
        for peer in peers {
            cx.send(peer, Message::Superseded(signed.clone()));
        }
    }

    /// The incarnation could not be written. The member may ask again.
    pub(super) fn incarnation_not_stored(&mut self, member: MemberId) {
        self.storing.remove(&member);
    }

    /// Sends the answers for which everything is on disk.
    pub(super) fn send_answers(&mut self, cx: &mut Context) {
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
            let incarnations = cx.participant.incarnations.values().cloned().collect();
            let watermarks = pending.watermarks;
            let signers = signers(cx, &self.unserved);
            let replaced = BTreeMap::new();
            let body =
                RecoveryBody::Given { incarnation, watermarks, incarnations, signers, replaced };
            cx.send_on(pending.link, Message::RecoveryAnswer(RecoveryAnswer { asked, body }));
        }
    }
}
