//! The state that all parts of the engine share: this cosigner's participant and coordinator, its
//! links, the time and the pending effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::fs::shell_quote;
use cosigner_core::key::ChainKey;
use cosigner_core::participant::{Caller, Participant, RawReadyResponse, ReadyResponse};
use cosigner_core::types::{
    ChainId, Height, Hrs, Incarnation, KeyId, MemberId, Threshold, UnixMillis,
};
use cosigner_core::watermark::{KeyState, Mark, Record};

use super::faults::{Faults, misbehaviour_from_answer, misbehaviour_from_raw_answer};
use super::io::{Cause, Effect, PeerSnapshot, Replica};
use super::quorum_shortfall::QuorumShortfall;
use super::reports::SettingsMismatches;
use crate::protocol::{KnownWatermark, LinkId, Message, Misbehaviour, Report, SignedIncarnation};
use crate::signing::coordinator::signing_session::SigningRequest;
use crate::signing::coordinator::{Coordinator, EventContext, REQUEST_TIMEOUT};
use crate::signing::distance::RoundTrips;
use crate::signing::local_delays::LocalDelays;
use crate::signing::placement::route::ChainRoute;
use crate::signing::{KeyFault, verified};

/// A failed request is blamed on a disk whose writes take this long.
const SLOW_DISK_DELAY: Duration = Duration::from_millis(150);

/// Status text for a cosigner that missed a reshare, or whose `keys/` was restored from before one.
const STALE_SHARE_REASON: &str = "its share does not match the other cosigners' shares: run \
    `cosigner reshare` on another cosigner";

/// Status text for a new cosigner whose peers have withheld their RPC URLs.
const NO_RPC_REASON: &str = "its chain check is required, and its `rpc` is only a placeholder: set \
    `rpc` in its cosigner.toml, and run `cosigner reload`";

/// Status text for a cosigner whose settings and member list predate the split of its key.
const STALE_WHOLE_KEY_REASON: &str = "it still uses the whole key, which has since been split: destroy the \
    whole key's file. Then restore the cosigner.toml, cluster.toml and keys/ that contain the \
    share, or replace the cosigner (see docs/membership.md)";

/// Status text for a key that is inactive on this cosigner, but active on others.
fn inactive_only_here(chain: &ChainId, state: KeyState) -> String {
    if matches!(state, KeyState::Suspended(_)) {
        return format!(
            "its key is suspended while other cosigners are active: make sure that no other signer \
             uses the key, then run `cosigner resume --chain-id {chain}`",
            chain = shell_quote(&chain)
        );
    }
    format!(
        "its key is {state} while other cosigners are active: if you are handing the chain over, \
         stop those cosigners too. If the other signer is permanently stopped, run `cosigner \
         approve --chain-id {chain}` on the affected cosigner. If nothing is pending, start the \
         offline cosigners, or run `cosigner begin` there. See docs/migrate.md#the-cutover-by-hand",
        chain = shell_quote(&chain)
    )
}

/// One cosigner's state, as every part of its engine sees it.
pub(crate) struct Context {
    pub(crate) me: MemberId,
    pub(crate) members: BTreeSet<MemberId>,
    pub(crate) keys: BTreeMap<ChainId, Arc<ChainKey>>,
    pub(crate) participant: Participant,
    pub(crate) incarnations: BTreeMap<MemberId, SignedIncarnation>,
    pub(crate) coordinator: Coordinator,
    pub(crate) peers: BTreeMap<MemberId, Peer>,
    pub(crate) leader: Option<MemberId>,
    /// The current or previous leader. It keeps coordinating until a new leader is known.
    pub(crate) last_leader: Option<MemberId>,
    /// Since when there has been no leader.
    pub(crate) leader_lost: Option<Instant>,
    pub(in crate::signing) delays: LocalDelays,
    pub(crate) routes: BTreeMap<ChainId, ChainRoute>,
    /// Why a whole key cannot be used here, and since when.
    pub(crate) key_faults: BTreeMap<ChainId, (KeyFault, Instant)>,
    pub(super) mismatches: SettingsMismatches,
    pub(super) faults: Faults,
    pub(super) replica: Replica,
    pub(crate) effects: Vec<Effect>,
    pub(crate) now: Instant,
    pub(crate) wall: UnixMillis,
}

pub(crate) struct Peer {
    pub(crate) link: LinkId,
    /// The number of the peer's requests that this cosigner is coordinating.
    pub(super) forwarded: usize,
    /// The number and send time of the unanswered ping, if there is one.
    pub(crate) ping: Option<(u64, Instant)>,
    pub(crate) round_trips: RoundTrips,
    /// The latest record of each key that the peer has sent on this link.
    pub(super) key_states: BTreeMap<ChainId, KnownWatermark>,
    pub(crate) status: PeerSnapshot,
}

impl Peer {
    pub(super) fn new(link: LinkId, last_distance: Option<Duration>) -> Self {
        Self {
            link,
            forwarded: 0,
            ping: None,
            round_trips: RoundTrips::resume(last_distance),
            key_states: BTreeMap::new(),
            status: PeerSnapshot::default(),
        }
    }
}

impl Context {
    /// Borrows the coordinator together with the context of the current event.
    pub(crate) const fn coordinating(&mut self) -> (&mut Coordinator, EventContext<'_>) {
        let event = EventContext { participant: &self.participant, now: self.now, wall: self.wall };
        (&mut self.coordinator, event)
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.members.len() == 1
    }

    /// The cosigner to which the leader has assigned the chain, if any.
    pub(crate) fn assigned(&self, chain: &ChainId) -> Option<MemberId> {
        self.routes.get(chain)?.assigned
    }

    /// The round trip to a peer, or zero if it is unknown.
    pub(crate) fn distance(&self, member: MemberId) -> Duration {
        self.peers.get(&member).map(|peer| peer.round_trips.distance()).unwrap_or_default()
    }

    /// How long one try at signing a request may take. The fixed part covers one round trip. Two
    /// more are needed if the request is forwarded to a coordinator that must first collect the
    /// peers' watermarks.
    pub(crate) fn request_timeout(&self) -> Duration {
        let farthest = self.peers.values().map(|peer| peer.round_trips.distance()).max();
        REQUEST_TIMEOUT + farthest.unwrap_or_default() * 2
    }

    pub(crate) fn send(&mut self, to: MemberId, message: Message) {
        if let Some(peer) = self.peers.get(&to) {
            self.effects.push(Effect::Send { link: peer.link, message });
        }
    }

    pub(crate) fn send_on(&mut self, link: LinkId, message: Message) {
        self.effects.push(Effect::Send { link, message });
    }

    /// Records a member's incarnation. This cosigner then refuses to sign with that member's
    /// earlier incarnations (I8). Returns `false` if this or a later incarnation was already
    /// recorded.
    pub(crate) fn record_incarnation(&mut self, signed: SignedIncarnation) -> bool {
        let member = signed.member();
        let incarnation = signed.incarnation();
        self.participant.record_incarnation(member, incarnation);
        let is_new =
            self.incarnations.get(&member).is_none_or(|known| known.incarnation() < incarnation);
        if is_new {
            self.incarnations.insert(member, signed);
        }
        is_new
    }

    /// The recorded incarnations that supersede any of the `named` ones.
    pub(crate) fn later_incarnations(
        &self,
        named: impl Iterator<Item = (MemberId, Incarnation)>,
    ) -> Vec<SignedIncarnation> {
        let later = named.filter_map(|(member, incarnation)| {
            self.incarnations.get(&member).filter(|signed| signed.incarnation() > incarnation)
        });
        later.cloned().collect()
    }

    pub(crate) fn fault(&mut self, member: MemberId, kind: Misbehaviour) {
        if member != self.me {
            self.faults.record(member, kind, self.now);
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

    /// Coordinates a request from a local node or from a peer.
    pub(crate) fn coordinate(&mut self, chain: &ChainId, request: SigningRequest) {
        let asked = request.fields.hrs();
        // Only a signature that could answer the request is worth its verification.
        self.learn_replicated(chain, Some(asked));
        self.observe_height(chain, asked.height);
        let (coordinator, event) = self.coordinating();
        coordinator.on_request(chain, request, event);
    }

    /// Updates the participant with what peers have signed, before it applies the double-sign rule
    /// to a request.
    pub(super) fn catch_up_for_request(&mut self, chain: &ChainId, asked: Hrs) {
        self.catch_up(chain, Some(asked));
        self.observe_height(chain, asked.height);
    }

    /// Raises the watermark to the newest replicated signature, unless that is below `from`.
    ///
    /// A cosigner that was not in the signing set lags behind. If the signers' disks are rolled
    /// back, it may be the only one that still knows of the signature (I8).
    pub(crate) fn catch_up(&mut self, chain: &ChainId, from: Option<Hrs>) {
        // Do not write during state recovery, which would mistake the write for one of its own. The
        // record of an inactive key must not change either.
        let may_write =
            |own: &&Record| self.participant.is_state_current() && own.state().is_active();
        let Some(own) = self.participant.record(chain).filter(may_write) else { return };
        let Some(key) = self.keys.get(chain) else { return };

        let is_ahead = |hrs| Some(hrs) > own.hrs() && Some(hrs) >= from;
        let ahead =
            (self.replica)(chain, &key.id, from).filter(|entry| entry.hrs().is_ok_and(is_ahead));
        if let Some(mark) = ahead.and_then(|entry| verified::replicated_mark(key, &entry)) {
            let next = self.participant.raise(chain, &mark, self.wall);
            self.effects
                .extend(next.map(|transition| Effect::Write { chain: chain.clone(), transition }));
        }
    }

    /// If a height is far above this cosigner's watermark, shows the participant the latest known
    /// signature, so that the rule can judge the height jump.
    fn observe_height(&mut self, chain: &ChainId, asked: Height) {
        if !self.participant.is_far_ahead(chain, asked) {
            return;
        }
        self.learn_replicated(chain, None);
        if let Some(settled) = self.coordinator.settled(chain) {
            self.participant.observe(chain, settled);
        }
    }

    /// Learns the latest signature that Raft has replicated, if it is new here. With `only_at`, it
    /// accepts only a signature at that H/R/S.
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
        if self.quorum_shortfall_of(chain).is_some() {
            Cause::NoQuorum
        } else if self.participant.has_stopped(chain)
            || self.delays.disk(self.now) >= Some(SLOW_DISK_DELAY)
        {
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
                self.fault_on(link, misbehaviour_from_answer(&answer.body));
                self.send_on(link, Message::Answer(answer));
            }
            Caller::Own => {
                let me = self.me;
                let (coordinator, event) = self.coordinating();
                coordinator.answer(me, answer, evidence, event);
            }
        }
    }

    pub(super) fn respond_raw(&mut self, ready: RawReadyResponse) {
        let (caller, answer) = ready.into_parts();
        match caller {
            Caller::Link(link) => {
                self.fault_on(link, misbehaviour_from_raw_answer(&answer.body));
                self.send_on(link, Message::RawAnswer(answer));
            }
            Caller::Own => {
                let me = self.me;
                let (coordinator, event) = self.coordinating();
                coordinator.raw_answer(me, answer, event);
            }
        }
    }

    /// Informs a coordinator of incarnations that supersede the ones in its request.
    pub(super) fn report_superseded(
        &mut self,
        caller: Caller,
        later_incarnations: Vec<SignedIncarnation>,
    ) {
        for later in later_incarnations {
            match caller {
                Caller::Own => {
                    self.coordinator.record_new_incarnation(later.member(), later.incarnation())
                }
                Caller::Link(link) => self.send_on(link, Message::Superseded(later)),
            }
        }
    }

    // ---- reports --------------------------------------------------------------------------------

    pub(super) fn report(&self, chain: ChainId, key: KeyId) -> Report {
        let fields =
            self.participant.record(&chain).and_then(Record::mark).and_then(Mark::fields).cloned();
        let settled = self.coordinator.settled(&chain);
        let same = settled.filter(|settled| Some(settled.fields()) == fields.as_ref());
        let signature = same.map(|settled| settled.signature().clone());

        let key_ready = self.keys.contains_key(&chain) && self.is_key_ready(&chain);
        let mismatch = self.mismatches.current(&chain, self.now).cloned();
        let setups = self.participant.setups(&chain);
        let unable = self.own_inability(&chain);
        let unserved = !self.keys.contains_key(&chain);
        let now = self.wall;
        let is_activated =
            self.participant.record(&chain).is_some_and(|record| record.state().is_active());

        Report {
            chain,
            key,
            fields,
            signature,
            key_ready,
            mismatch,
            setups,
            unable,
            unserved,
            is_activated,
            now,
        }
    }

    /// Whether the key is inactive here, while it is active on a peer with a proven disk. A key
    /// that is inactive on all cosigners is not a fault.
    fn is_inactive_only_here(&self, chain: &ChainId) -> bool {
        let is_signing =
            |peer: &Peer| peer.status.state_current && peer.status.active_chains.contains(chain);
        self.is_inactive(chain) && self.peers.values().any(is_signing)
    }

    fn is_inactive_everywhere(&self, chain: &ChainId) -> bool {
        self.is_inactive(chain) && !self.is_inactive_only_here(chain)
    }

    fn is_inactive(&self, chain: &ChainId) -> bool {
        self.participant.record(chain).is_some_and(|record| !record.state().is_active())
    }

    /// Why this cosigner cannot sign for a chain that it serves, with any coordinator, and the
    /// remedy.
    fn own_inability(&self, chain: &ChainId) -> Option<String> {
        if self.participant.has_stopped(chain) {
            let reason = "its watermark could not be written: repair its disk or free up space, then \
                restart the cosigner";
            return Some(reason.to_owned());
        }

        let is_retired = self.participant.is_key_retired(chain);
        let reason = if is_retired && self.is_whole(chain) {
            STALE_WHOLE_KEY_REASON
        } else if is_retired || self.coordinator.has_stale_shares(chain) {
            STALE_SHARE_REASON
        } else if self.is_inactive_only_here(chain) {
            return Some(inactive_only_here(chain, self.participant.record(chain)?.state()));
        } else if self.participant.lacks_required_rpc(chain) {
            NO_RPC_REASON
        } else {
            return None;
        };
        Some(reason.to_owned())
    }

    /// Why a cosigner cannot sign for a chain, as far as is known here. `None` if it is not
    /// connected.
    pub(super) fn inability(&self, chain: &ChainId, member: MemberId) -> Option<String> {
        if member == self.me {
            return self.own_inability(chain);
        }
        let reported = self.peers.get(&member)?.status.unable.get(chain).cloned();
        // If this cosigner's own shares are stale, every peer appears to have different ones.
        let is_stale = self.coordinator.has_other_generation(chain, member)
            && !self.coordinator.has_stale_shares(chain);
        reported.or_else(|| is_stale.then(|| STALE_SHARE_REASON.to_owned()))
    }

    pub(crate) fn is_whole(&self, chain: &ChainId) -> bool {
        self.keys.get(chain).is_some_and(|key| key.is_whole())
    }

    /// Whether this cosigner's key is usable, as far as it knows. Its shares must not be stale, and
    /// the key must not be inactive only here or lack a required RPC. For a whole key, the backend
    /// and the watermark file must also work.
    pub(crate) fn is_key_ready(&self, chain: &ChainId) -> bool {
        let is_stale =
            self.participant.is_key_retired(chain) || self.coordinator.has_stale_shares(chain);
        if is_stale
            || self.is_inactive_only_here(chain)
            || self.participant.lacks_required_rpc(chain)
        {
            return false;
        }

        let has_fault =
            || self.key_faults.contains_key(chain) || self.participant.has_stopped(chain);
        !(self.is_whole(chain) && has_fault())
    }

    /// Connected peers that have not reported their key as unusable.
    pub(crate) fn others_ready<'p>(
        &'p self,
        chain: &'p ChainId,
    ) -> impl Iterator<Item = MemberId> + 'p {
        let ready = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.status.key_ready.get(chain).copied().unwrap_or(true));
        ready.map(|(&member, _)| member)
    }

    /// Why too few cosigners can sign, if that is so for any chain. Of several such chains, it
    /// describes the one with the highest threshold.
    pub(crate) fn quorum_shortfall(&self) -> Option<QuorumShortfall> {
        if self.keys.is_empty() {
            return self.quorum_shortfall_for(None);
        }
        let shortfalls = self.keys.values().filter_map(|key| {
            self.quorum_shortfall_for(Some(key)).map(|shortfall| (key.threshold.t(), shortfall))
        });
        shortfalls.max_by_key(|(threshold, _)| *threshold).map(|(_, shortfall)| shortfall)
    }

    /// Why too few cosigners can sign for this chain, if that is so.
    pub(crate) fn quorum_shortfall_of(&self, chain: &ChainId) -> Option<QuorumShortfall> {
        self.quorum_shortfall_for(self.keys.get(chain))
    }

    fn quorum_shortfall_for(&self, key: Option<&Arc<ChainKey>>) -> Option<QuorumShortfall> {
        let (members, threshold) =
            key.map_or((&self.members, 1), |key| (&key.members, key.threshold.t()));
        let is_absent = |member: &MemberId| *member != self.me && !self.peers.contains_key(member);
        let absent: BTreeSet<MemberId> = members.iter().copied().filter(is_absent).collect();

        let unproven = self.peers.iter().filter(|(_, peer)| !peer.status.state_current);
        let unproven = unproven.map(|(&member, _)| member);
        let me = (!self.participant.is_state_current()).then_some(self.me);
        let unproven: BTreeSet<MemberId> =
            unproven.chain(me).filter(|member| members.contains(member)).collect();

        let unable = members.difference(&absent).filter(|member| !unproven.contains(member));
        let unable = key.into_iter().flat_map(|key| {
            unable.clone().filter_map(|&member| Some((member, self.inability(&key.chain, member)?)))
        });
        let mut unable: BTreeMap<MemberId, String> = unable.collect();

        let is_unserved = |member: &MemberId| {
            let peer = self.peers.get(member).zip(key);
            peer.is_some_and(|(peer, key)| peer.status.unserved.contains(&key.chain))
        };
        // Peers need not serve a chain that nobody signs for. They may have removed it.
        if key.is_some_and(|key| self.is_inactive_everywhere(&key.chain)) {
            unable.retain(|member, _| !is_unserved(member));
        }
        // The chain is being added or removed, which is not a fault.
        if absent.is_empty() && unproven.is_empty() && unable.keys().all(is_unserved) {
            return None;
        }

        let answers = Threshold::in_every_set(self.members.len());
        QuorumShortfall::new(members, absent, unproven, unable, threshold.into(), answers)
    }
}
