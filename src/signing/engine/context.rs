//! The state that all parts of the engine share: the participant and the coordinator of this node,
//! its links, the time and the effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use super::faults::{Faults, of_answer, of_raw_answer};
use super::hindrance::Hindrance;
use super::reports::Misfits;
use super::{Cause, Effect, PeerSnapshot, Replica};
use crate::backend::KeyFault;
use crate::protocol::{LinkId, Message, Misbehaviour, Report, SignedIncarnation};
use crate::signing::coordinator::signing_session::SigningRequest;
use crate::signing::coordinator::{Coordinator, Present};
use crate::signing::verified;
use crate::types::{ChainId, Height, Hrs, Incarnation, KeyId, MemberId, Threshold, UnixMillis};
use crate::watermark::{Mark, Record, Transition};
use cosigner_core::key::ChainKey;
use cosigner_core::participant::{Caller, Participant, RawReadyResponse, ReadyResponse};

/// Why a member cannot sign whose shares were renewed without it, as after a restore of its `keys/`.
const FORMER_SHARE: &str = "its share does not match the other cosigners' shares: run \
    `cosigner reshare` on another cosigner";

/// The same for one whose settings and member list are from before its key was split.
const FORMER_KEY: &str = "it still uses the whole key, which has since been split: destroy the \
    whole key's file. Then restore the cosigner.toml, cluster.toml and keys/ that contain the \
    share, or replace the cosigner (see docs/membership.md)";

const HANDED_OVER_ONLY_HERE: &str = "it has the chain marked as another signer's, but other \
    cosigners do not: if you are handing the chain over, stop those cosigners too. If the other \
    signer is permanently stopped, run `cosigner approve` on the affected cosigner, or \
    `cosigner begin --state-height H` with a height that the chain has not reached";

const SUSPENDED_ONLY_HERE: &str =
    "its key is suspended while other cosigners are active: run `cosigner resume`";

/// One node as every part of its engine sees it.
pub(crate) struct Context {
    pub(crate) me: MemberId,
    pub(crate) members: BTreeSet<MemberId>,
    pub(crate) keys: BTreeMap<ChainId, Arc<ChainKey>>,
    pub(crate) participant: Participant,
    pub(crate) incarnations: BTreeMap<MemberId, SignedIncarnation>,
    pub(crate) coordinator: Coordinator,
    pub(crate) peers: BTreeMap<MemberId, Peer>,
    pub(crate) leader: Option<MemberId>,
    /// The present or last leader. It keeps coordinating until another one is known to lead.
    pub(crate) last_leader: Option<MemberId>,
    pub(crate) leader_lost: Option<Instant>,
    /// Why a whole key cannot be used here, and since when.
    pub(crate) key_faults: BTreeMap<ChainId, (KeyFault, Instant)>,
    pub(super) misfits: Misfits,
    pub(super) faults: Faults,
    pub(super) replica: Replica,
    pub(crate) effects: Vec<Effect>,
    pub(crate) now: Instant,
    pub(crate) wall: UnixMillis,
}

pub(crate) struct Peer {
    pub(crate) link: LinkId,
    /// The number of its requests that this node coordinates.
    pub(super) forwarded: usize,
    pub(crate) ping: Option<(u64, Instant)>,
    pub(crate) seen: PeerSnapshot,
}

impl Peer {
    pub(super) fn new(link: LinkId) -> Self {
        Self { link, forwarded: 0, ping: None, seen: PeerSnapshot::default() }
    }
}

impl Context {
    /// The coordinator, and what it knows of its surroundings during this event.
    pub(crate) const fn coordinating(&mut self) -> (&mut Coordinator, Present<'_>) {
        let present = Present { own: &self.participant, now: self.now, wall: self.wall };
        (&mut self.coordinator, present)
    }

    pub(crate) fn send(&mut self, to: MemberId, message: Message) {
        if let Some(peer) = self.peers.get(&to) {
            self.effects.push(Effect::Send { link: peer.link, message });
        }
    }

    pub(crate) fn send_on(&mut self, link: LinkId, message: Message) {
        self.effects.push(Effect::Send { link, message });
    }

    /// From now on this member gives nothing together with an earlier incarnation of that one (I8). `false` if that is not new.
    pub(crate) fn record_incarnation(&mut self, signed: SignedIncarnation) -> bool {
        let (member, incarnation) = (signed.member(), signed.incarnation());
        self.participant.record_incarnation(member, incarnation);
        let is_new = self.incarnations.get(&member).is_none_or(|it| it.incarnation() < incarnation);
        if is_new {
            self.incarnations.insert(member, signed);
        }
        is_new
    }

    pub(crate) fn superseded(
        &self,
        named: impl Iterator<Item = (MemberId, Incarnation)>,
    ) -> Vec<SignedIncarnation> {
        let over = named.filter_map(|(member, incarnation)| {
            self.incarnations.get(&member).filter(|signed| signed.incarnation() > incarnation)
        });
        over.cloned().collect()
    }

    pub(crate) fn fault(&mut self, member: MemberId, kind: Misbehaviour) {
        if member != self.me {
            self.faults.note(member, kind, self.now);
        }
    }

    fn fault_on(&mut self, link: LinkId, kind: Option<Misbehaviour>) {
        let Some(kind) = kind else { return };
        let member = self.peers.iter().find(|(_, peer)| peer.link == link);
        if let Some((&member, _)) = member {
            self.fault(member, kind);
        }
    }

    // ---- coordinating ---------------------------------------------------------------------------

    /// Coordinates a request of a validator here or of another member.
    pub(crate) fn coordinate(&mut self, chain: &ChainId, request: SigningRequest) {
        let asked = request.fields.hrs();
        // Only a signature that could answer the request is worth its verification.
        self.learn_replicated(chain, Some(asked));
        self.observe_height(chain, asked.height);
        let (coordinator, present) = self.coordinating();
        coordinator.take_request(chain, request, present);
    }

    /// Tells the participant what others have signed, as far as that bears on a request.
    pub(super) fn before_the_rule(&mut self, chain: &ChainId, asked: Hrs) {
        self.catch_up(chain, Some(asked));
        self.observe_height(chain, asked.height);
    }

    /// Raises the watermark to the newest replicated signature, unless that is below `from`.
    ///
    /// A member that was not asked lags behind. It may be the last one to know of the signature, if the disks of those that made it
    /// have gone back (I8).
    pub(crate) fn catch_up(&mut self, chain: &ChainId, from: Option<Hrs>) {
        // A state recovery counts the writes of its own; and the record of a key that waits must stay what it is.
        let signs = |own: &&Record| self.participant.is_state_current() && own.state().is_active();
        let own = self.participant.record(chain).filter(signs);
        let Some((own, key)) = own.zip(self.keys.get(chain)) else { return };
        let is_ahead = |hrs| Some(hrs) > own.hrs() && Some(hrs) >= from;
        let ahead = (self.replica)(chain, &key.id, from).filter(|it| it.hrs().is_ok_and(is_ahead));
        if let Some(mark) = ahead.and_then(|entry| verified::replicated_mark(key, &entry)) {
            self.raise(chain.clone(), mark);
        }
    }

    /// Merges a mark into the record of a chain, as if another holder had told it.
    pub(super) fn raise(&mut self, chain: ChainId, last: Mark) {
        let (records, wall) = (vec![Record::at_mark(last, self.wall)], self.wall);
        self.change_record(chain, |own, chain| own.take_over(chain, records, 0, wall));
    }

    /// If a height is far above the record of this member, the rule first needs to know what others
    /// have signed.
    fn observe_height(&mut self, chain: &ChainId, asked: Height) {
        if !self.participant.is_far_ahead(chain, asked) {
            return;
        }
        self.learn_replicated(chain, None);
        if let Some(settled) = self.coordinator.settled(chain) {
            self.participant.observe(chain, settled);
        }
    }

    /// Learns the latest signature that Raft has replicated, if it is new here; with `only_at`, only one at that H/R/S.
    fn learn_replicated(&mut self, chain: &ChainId, only_at: Option<Hrs>) {
        let Some(key) = self.keys.get(chain) else { return };
        let Some(replicated) = (self.replica)(chain, &key.id, only_at) else { return };
        let known = self.coordinator.settled(chain).map(|settled| settled.fields().hrs());
        if replicated.hrs().is_ok_and(|hrs| Some(hrs) > known && only_at.is_none_or(|at| at == hrs))
            && let Some(verified) = verified::replicated(key, &replicated)
        {
            self.coordinator.learn(chain, verified);
        }
    }

    pub(crate) fn cause_of_failure(&self, chain: &ChainId) -> Cause {
        if self.hindrance().is_some() {
            Cause::NoQuorum
        } else if self.participant.has_stopped(chain) || self.coordinator.has_slow_disk(self.now) {
            Cause::Disk
        } else if self.key_faults.contains_key(chain) {
            Cause::Key
        } else {
            Cause::Late
        }
    }

    // ---- answering coordinators -----------------------------------------------------------------

    /// Sends ready responses to the coordinators that asked for them.
    pub(super) fn respond_all(&mut self, ready: impl IntoIterator<Item = ReadyResponse>) {
        for response in ready {
            self.respond(response);
        }
    }

    pub(super) fn respond(&mut self, ready: ReadyResponse) {
        let caller = ready.caller();
        let (answer, evidence) = ready.into_parts();
        match caller {
            Caller::Link(link) => {
                self.fault_on(link, of_answer(&answer.body));
                self.send_on(link, Message::Answer(answer));
            }
            Caller::Own => {
                let me = self.me;
                let (coordinator, present) = self.coordinating();
                coordinator.answer(me, answer, evidence, present);
            }
        }
    }

    pub(super) fn respond_raw(&mut self, ready: RawReadyResponse) {
        let (caller, answer) = ready.into_parts();
        match caller {
            Caller::Link(link) => {
                self.fault_on(link, of_raw_answer(&answer.body));
                self.send_on(link, Message::RawAnswer(answer));
            }
            Caller::Own => {
                let me = self.me;
                let (coordinator, present) = self.coordinating();
                coordinator.raw_answer(me, answer, present);
            }
        }
    }

    pub(super) fn report_superseded(&mut self, caller: Caller, over: Vec<SignedIncarnation>) {
        for later in over {
            match caller {
                Caller::Own => self.coordinator.member_begun(later.member(), later.incarnation()),
                Caller::Link(link) => self.send_on(link, Message::Superseded(later)),
            }
        }
    }

    /// Has the participant change the record of a chain, and writes what it returns.
    pub(super) fn change_record(
        &mut self,
        chain: ChainId,
        change: impl FnOnce(&mut Participant, &ChainId) -> Option<Transition>,
    ) {
        let next = change(&mut self.participant, &chain);
        self.effects.extend(next.map(|transition| Effect::Write { chain, transition }));
    }

    // ---- reports --------------------------------------------------------------------------------

    pub(super) fn report(&self, chain: ChainId, key: KeyId) -> Report {
        let fields =
            self.participant.record(&chain).and_then(Record::mark).and_then(Mark::fields).cloned();
        let settled = self.coordinator.settled(&chain);
        let same = settled.filter(|settled| Some(settled.fields()) == fields.as_ref());
        let signature = same.map(|settled| settled.signature().clone());
        let key_ready = self.keys.contains_key(&chain) && self.is_key_ready(&chain);
        let misfit = self.misfits.own(&chain, self.now).cloned();
        let (setups, unable) = (self.participant.setups(&chain), self.own_inability(&chain));
        let (unserved, now) = (!self.keys.contains_key(&chain), self.wall);
        let has_begun = self.participant.record(&chain).is_some_and(|it| it.state().is_active());
        Report {
            chain,
            key,
            fields,
            signature,
            key_ready,
            misfit,
            setups,
            unable,
            unserved,
            has_begun,
            now,
        }
    }

    /// Whether this member counts a chain as another signer's, while a member with a proven disk does not. Where all do, nothing has failed.
    fn is_handed_over_only_here(&self, chain: &ChainId) -> bool {
        let is_elsewhere = self.participant.record(chain).is_some_and(|it| !it.state().is_active());
        let goes_on = |peer: &Peer| peer.seen.state_current && peer.seen.begun.contains(chain);
        is_elsewhere && self.peers.values().any(goes_on)
    }

    /// Why this member takes part in no signature of a chain that it serves, whoever coordinates, and what to do.
    fn own_inability(&self, chain: &ChainId) -> Option<String> {
        if self.participant.has_stopped(chain) {
            let why = "its watermark could not be written: repair its disk or free up space, then \
                restart the cosigner";
            return Some(why.to_owned());
        }
        let is_over = self.participant.is_over(chain);
        let why = if is_over && self.is_whole(chain) { FORMER_KEY } else { FORMER_SHARE };
        let former = (is_over || self.coordinator.has_former_shares(chain)).then_some(why);
        let is_suspended = self.participant.record(chain).and_then(Record::suspended_at).is_some();
        let inactive = if is_suspended { SUSPENDED_ONLY_HERE } else { HANDED_OVER_ONLY_HERE };
        former.or(self.is_handed_over_only_here(chain).then_some(inactive)).map(str::to_owned)
    }

    /// The same for any member that is up, as far as is known here.
    pub(super) fn inability(&self, chain: &ChainId, member: MemberId) -> Option<String> {
        if member == self.me {
            return self.own_inability(chain);
        }
        let said = self.peers.get(&member)?.seen.unable.get(chain).cloned();
        // Whoever has former shares finds that all others have other ones.
        let is_apart =
            self.coordinator.is_apart(chain, member) && !self.coordinator.has_former_shares(chain);
        said.or_else(|| is_apart.then(|| FORMER_SHARE.to_owned()))
    }

    pub(crate) fn is_whole(&self, chain: &ChainId) -> bool {
        self.keys.get(chain).is_some_and(|key| key.is_whole())
    }

    /// Whether this member could sign with its whole key, as far as it knows: both its access to
    /// the key and its watermark work. If the key is split: whether its shares fit those of the others.
    pub(crate) fn is_key_ready(&self, chain: &ChainId) -> bool {
        let is_former =
            self.participant.is_over(chain) || self.coordinator.has_former_shares(chain);
        if is_former || self.is_handed_over_only_here(chain) {
            return false;
        }
        let is_hindered =
            || self.key_faults.contains_key(chain) || self.participant.has_stopped(chain);
        !(self.is_whole(chain) && is_hindered())
    }

    /// Reachable members that can sign with this key, as far as they have reported.
    pub(crate) fn others_ready<'p>(
        &'p self,
        chain: &'p ChainId,
    ) -> impl Iterator<Item = MemberId> + 'p {
        let ready = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.seen.key_ready.get(chain).copied().unwrap_or(true));
        ready.map(|(&member, _)| member)
    }

    /// Why a chain cannot be signed for, if one cannot: that with the highest threshold.
    pub(crate) fn hindrance(&self) -> Option<Hindrance> {
        if self.keys.is_empty() {
            return self.hindrance_of(None);
        }
        let hindered = self.keys.values().filter_map(|key| {
            self.hindrance_of(Some(key)).map(|hindrance| (key.threshold.t(), hindrance))
        });
        hindered.max_by_key(|(threshold, _)| *threshold).map(|(_, hindrance)| hindrance)
    }

    fn hindrance_of(&self, key: Option<&Arc<ChainKey>>) -> Option<Hindrance> {
        let (members, threshold) =
            key.map_or((&self.members, 1), |key| (&key.members, key.threshold.t()));
        let is_absent = |member: &MemberId| *member != self.me && !self.peers.contains_key(member);
        let absent: BTreeSet<MemberId> = members.iter().copied().filter(is_absent).collect();
        let unproven = self.peers.iter().filter(|(_, peer)| !peer.seen.state_current);
        let unproven = unproven.map(|(&member, _)| member);
        let me = (!self.participant.is_state_current()).then_some(self.me);
        let unproven: BTreeSet<MemberId> =
            unproven.chain(me).filter(|member| members.contains(member)).collect();
        let unable = members.difference(&absent).filter(|member| !unproven.contains(member));
        let unable = key.into_iter().flat_map(|key| {
            unable.clone().filter_map(|&it| Some((it, self.inability(&key.chain, it)?)))
        });
        let unable: BTreeMap<MemberId, String> = unable.collect();
        let is_unserved = |member: &MemberId| {
            let peer = self.peers.get(member).zip(key);
            peer.is_some_and(|(peer, key)| peer.seen.unserved.contains(&key.chain))
        };
        // The chain is being added, or taken out: nothing has failed.
        if absent.is_empty() && unproven.is_empty() && unable.keys().all(is_unserved) {
            return None;
        }
        let answers = Threshold::in_every_set(self.members.len());
        Hindrance::of(members, absent, unproven, unable, threshold.into(), answers)
    }
}
