//! Decides when a staged key is activated. This module does no I/O: `node::key_state::activation`
//! queries the peers and notifies the engine.
//!
//! A cosigner activates the key with the old signer's state that its own operator has approved. It
//! does so once a threshold of cosigners have approved the same state or are already signing. The
//! remaining cosigners follow the peers that are signing. So does a cosigner whose chain was left
//! out of its configuration and has been added again.
//!
//! The approved state is only the operators' claim. The checks here reject a state that is known to
//! be stale, but cannot prove that the old signer has stopped.
//!
//! A *staged* key signs nothing until it gets that state, and has *begun* once it is active. A
//! *mark* is a height, round and step, with the signed content if known. A *floor* is a mark that
//! covers a whole height. Throughout, `own` is this cosigner's watermark record, and `last` is the
//! old signer's final state.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Action, Bytes, LastSigned};
use crate::types::{ChainId, Height, Hrs, KeyId, MemberId};
use crate::watermark::{
    InactiveReason, KeyState, Mark, PeerReport, Record, Stored, highest, is_floor, merge,
};

/// How far above the watermark a state without sign bytes may be, and still be assumed to belong to
/// this chain.
const MAX_HEIGHT_GAP: i64 = 1000;

/// A cosigner's report on a chain, for a peer whose key is staged.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BeginReply {
    /// The state that its operator has approved.
    approved: Option<LastSigned>,
    /// Its watermark record, if it is currently signing for the chain.
    signs: Option<Bytes>,
    /// Whether its key is active, even if it cannot sign at the moment.
    has_begun: bool,
    /// The last signature that it knows of.
    last_known: Option<Hrs>,
    /// When it last handed the key over or activated it. Earlier releases do not report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    handover_epoch: Option<u64>,
}

impl BeginReply {
    /// The reply as earlier releases can read it.
    pub fn without_epoch(self) -> Self {
        Self { handover_epoch: None, ..self }
    }

    /// The decoded watermark, if the peer is signing.
    fn stored(&self) -> Option<Stored> {
        Stored::from_bytes(&self.signs.as_ref()?.0)
    }

    fn is_activated_after(&self, own: &Record) -> bool {
        self.signs.is_some() && self.handover_epoch > Some(own.epochs().handover.0)
    }
}

/// Whether a migration can be aborted. The old signer may resume only if all lists are empty and
/// the cosigners have signed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AbortCheck {
    /// Cosigners whose key is active.
    pub begun: Vec<MemberId>,
    /// Cosigners whose key is staged, but approved. They activate it automatically once they hear
    /// from enough peers.
    pub approving: Vec<MemberId>,
    /// Cosigners that did not answer.
    #[serde(rename = "unheard")]
    pub unresponsive: Vec<MemberId>,
    /// The cosigners may have signed up to this height, round and step.
    pub signed: Option<Hrs>,
}

impl AbortCheck {
    pub fn is_safe(&self) -> bool {
        [&self.begun, &self.approving, &self.unresponsive].into_iter().all(Vec::is_empty)
            && self.signed.is_none()
    }
}

/// The replies of a key's holders.
pub struct BeginReplies(pub BTreeMap<MemberId, BeginReply>);

/// The states that the local operator has approved. They are kept only in memory, so that a stale
/// approval cannot reappear.
#[derive(Default)]
pub struct ApprovedStates(BTreeMap<ChainId, StateApproval>);

struct StateApproval {
    last: LastSigned,
    /// Whether the key has been activated here. Other operators are still shown the state, but this
    /// cosigner never activates the key with it again.
    is_used: bool,
}

/// Why a state cannot be the old signer's final state.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaleStateError {
    #[error(
        "a cosigner knows of a later signature, {0}. Use the state of the signer that ran last, or \
         pass --state-height with a height that the chain has not reached"
    )]
    Signed(Hrs),
    #[error(
        "this cosigner has already approved a later state, {0}, and the highest state applies. Run \
         `cosigner approve` on the other cosigners. Only if the later state is wrong, run \
         `cosigner approve --withdraw` first"
    )]
    ApprovedHere(Hrs),
    #[error(
        "cosigner {0} has approved a later state, {1}, and the highest state applies. Run \
         `cosigner approve` on this cosigner. Only if the later state is wrong, run `cosigner \
         approve --withdraw` on cosigner {0} first"
    )]
    ApprovedBy(MemberId, Hrs),
    #[error(
        "this state shows no signature since the key was handed over, so it may be the cosigners' \
         own export, or the state of an earlier `cosigner begin`. Use the state of the signer that \
         ran last. If nothing has signed since, pass \
         --state-height with a height that the chain has not reached, or stop the cosigners and \
         run `cosigner state import` on each"
    )]
    OwnExport,
    #[error(
        "height 0 is only for a chain ID that `cosigner chain rename` has added for the first time. \
         Pass the old signer's state, or --state-height with a height that the chain has not reached"
    )]
    NotRenamed,
}

/// The last signature that a record shows. The watermark of a staged key is not a signature.
fn last_known(own: Option<&Record>) -> Option<Hrs> {
    own.filter(|record| !record.is_staged())?.hrs()
}

/// The effect of a state that arrives after the key was activated here.
#[derive(Debug, PartialEq, Eq)]
pub enum LateState {
    /// The watermark already covers the state.
    Covered,
    /// Another machine of the old signer signed more, or different content, than was known at
    /// activation. The watermark is raised to this mark (I2).
    Raises(Mark),
    /// Nothing shows that the state belongs to this chain, and a raise cannot be undone.
    Doubtful,
}

/// Whether `record` denies everything that conflicts with `mark`: earlier steps, and different
/// content at the same step.
fn covers(record: &Record, mark: &Mark) -> bool {
    merge(Some(record), [Some(mark)], record.at()).is_none()
}

impl LateState {
    pub fn classify(chain: &ChainId, last: &LastSigned, own: &Record) -> Self {
        let mark = last.mark(chain);
        let height = own.hrs().map_or(0, |hrs| hrs.height.get());
        if covers(own, &mark) {
            return Self::Covered;
        }

        let is_near =
            last.hrs.height.get() <= height.saturating_add(MAX_HEIGHT_GAP) && !is_floor(last.hrs);
        if is_near || mark.fields().is_some() { Self::Raises(mark) } else { Self::Doubtful }
    }
}

impl BeginReplies {
    /// The cosigners that have approved this state or are already signing.
    pub fn supporters(&self, last: &LastSigned) -> Vec<MemberId> {
        self.members(|reply| reply.signs.is_some() || reply.approved.as_ref() == Some(last))
    }

    /// Whether the peers show that a handover in `own`, if there is one, has been lifted since.
    fn have_taken_back(&self, own: &Record, needed: u16) -> bool {
        match own.state() {
            KeyState::HandedOver => {
                self.members(|reply| reply.is_activated_after(own)).len() >= needed.into()
            }
            KeyState::LeftOut => self.members(|peer| peer.has_begun).len() >= needed.into(),
            _ => true,
        }
    }

    /// The number of [`Self::supporters`] that count for `own`. A peer that was past `last` before a
    /// handover here shows that `last` is from an earlier occasion.
    fn count_support(&self, last: &LastSigned, own: Option<&Record>) -> usize {
        let handed_over = own.filter(|own| own.state() == KeyState::HandedOver);
        let stale = self.members(|reply| {
            reply.last_known >= Some(last.hrs)
                && reply.handover_epoch.is_some()
                && handed_over.is_some_and(|own| !reply.is_activated_after(own))
        });
        self.supporters(last).iter().filter(|member| !stale.contains(member)).count()
    }

    pub fn are_all_signing(&self) -> bool {
        self.0.values().all(|reply| reply.signs.is_some())
    }

    /// Checks whether the old signer may resume. `self` holds the replies of the `holders`,
    /// including the local cosigner.
    pub fn abort_check(&self, holders: &BTreeSet<MemberId>) -> AbortCheck {
        AbortCheck {
            begun: self.members(|reply| reply.has_begun),
            approving: self.members(|reply| !reply.has_begun && reply.approved.is_some()),
            unresponsive: holders
                .iter()
                .copied()
                .filter(|holder| !self.0.contains_key(holder))
                .collect(),
            signed: self.0.values().filter_map(|reply| reply.last_known).max(),
        }
    }

    /// The watermark records of the cosigners that are signing with this key.
    pub fn records(&self, chain: &ChainId, key: &KeyId) -> Vec<PeerReport> {
        let all = self.0.values().filter_map(BeginReply::stored);
        all.filter(|stored| stored.chain == *chain && stored.key == *key)
            .map(|stored| stored.record.into())
            .collect()
    }

    /// The highest state that another operator has approved, unless this cosigner knows of a later
    /// signature.
    pub fn highest_approved(&self, own: Option<&Record>) -> Option<&LastSigned> {
        let highest = self.approved().map(|(_, last)| last).max_by_key(|state| state.hrs);
        highest.filter(|last| Some(last.hrs) >= last_known(own))
    }

    /// Whether at least `needed` cosigners are already signing. If a threshold are, later votes on
    /// the chain are theirs, and a cosigner that activates the key now starts above their
    /// watermarks.
    pub fn has_begun(&self, needed: u16) -> bool {
        self.members(|reply| reply.signs.is_some()).len() >= needed.into()
    }

    /// The cosigners whose key is active and could sign again what the old signer has signed
    /// according to `last`.
    ///
    /// Empty if any cosigner has signed past `last`, because the chain has then passed it too. A
    /// floor (a height that the chain has not reached) says nothing about what was signed.
    pub fn active_below(&self, last: &Mark) -> Vec<MemberId> {
        let signed =
            self.0.values().filter(|reply| reply.has_begun).filter_map(|reply| reply.last_known);
        let has_signed_later = signed.filter(|hrs| !is_floor(*hrs)).any(|hrs| hrs > last.hrs());
        let is_below = |reply: &BeginReply| match reply.stored() {
            Some(stored) => !covers(&stored.record, last),
            None => reply.last_known < Some(last.hrs()),
        };
        self.members(|reply| {
            reply.has_begun && is_below(reply) && !has_signed_later && !is_floor(last.hrs())
        })
    }

    /// The last signature that any of the peers knows of, which dates from before the key returned
    /// to the cluster. `None` if a peer is signing, because the signature may then be a new one.
    fn last_known(&self) -> Option<Hrs> {
        if self.0.values().any(|reply| reply.signs.is_some()) {
            return None;
        }
        self.0.values().filter_map(|reply| reply.last_known).max()
    }

    fn approved(&self) -> impl Iterator<Item = (MemberId, &LastSigned)> {
        self.0.iter().filter_map(|(member, reply)| Some((*member, reply.approved.as_ref()?)))
    }

    /// The highest approved state above `last`, and the cosigner that reported it.
    fn later_than(&self, last: &LastSigned) -> Option<(MemberId, Hrs)> {
        let all = self.approved().map(|(member, state)| (member, state.hrs));
        all.filter(|(_, hrs)| *hrs > last.hrs).max_by_key(|(_, hrs)| *hrs)
    }

    fn members(&self, matches: impl Fn(&BeginReply) -> bool) -> Vec<MemberId> {
        self.0.iter().filter(|(_, reply)| matches(reply)).map(|(member, _)| *member).collect()
    }
}

impl ApprovedStates {
    /// Records that the old signer of a staged key has stopped permanently after `last`. Returns
    /// the state that is now approved.
    ///
    /// The old signer may have had several machines, whose states arrive one by one, here or at a
    /// peer. Only the highest state counts. If two states differ at the same step, neither content
    /// may be signed again (I2).
    ///
    /// # Errors
    /// [`StaleStateError`], in which case nothing has changed.
    pub fn approve(
        &mut self,
        chain: &ChainId,
        last: LastSigned,
        own: Option<&Record>,
        replies: &BeginReplies,
        needed: u16,
    ) -> Result<LastSigned, StaleStateError> {
        let known = last_known(own).max(replies.last_known());
        if let Some(later) = known.filter(|hrs| last.hrs < *hrs) {
            return Err(StaleStateError::Signed(later));
        }

        // The activation would keep the floor of such a key, and silently deny height 1.
        let is_imported = |own: &Record| own.is_staged() && !own.is_staged_at_genesis();
        if last.hrs.height == Height::GENESIS && own.is_some_and(is_imported) {
            return Err(StaleStateError::NotRenamed);
        }

        // Reject the cosigners' own export. A floor is exempt, because it is the operator's
        // explicit claim. The check is also skipped if a peer is signing, because this cosigner may
        // have learned that peer's state.
        let is_exported =
            own.is_some_and(|own| own.inactive_reason() == Some(InactiveReason::HandedOver));
        let is_first = !is_floor(last.hrs) && !replies.has_begun(1);
        if is_exported && is_first && known == Some(last.hrs) {
            return Err(StaleStateError::OwnExport);
        }

        // An activation raises the watermark to its state. A state that is not above the watermark
        // may therefore be a repeated command, which must not lift a later handover.
        let may_be_repeat =
            |own: &Record| own.hrs() >= Some(last.hrs) && !replies.have_taken_back(own, needed);
        if own.is_some_and(may_be_repeat) {
            return Err(StaleStateError::OwnExport);
        }

        let before = self.unused(chain);
        if let Some(later) = before.filter(|before| before.hrs > last.hrs) {
            return Err(StaleStateError::ApprovedHere(later.hrs));
        }
        if let Some((member, later)) = replies.later_than(&last) {
            return Err(StaleStateError::ApprovedBy(member, later));
        }

        let all = replies.approved().map(|(_, state)| state).chain(before).chain([&last]);
        let merged = highest(all.map(|state| Some(state.mark(chain))));
        let last = merged.map_or(last, |mark| LastSigned::from_mark(chain, &mark));

        self.0.insert(chain.clone(), StateApproval { last: last.clone(), is_used: false });
        Ok(last)
    }

    /// The mark at which to activate the key. It requires a local approval, `needed` supporters
    /// including this cosigner, and no later approved state on any peer.
    pub fn agreed(
        &self,
        chain: &ChainId,
        own: Option<&Record>,
        replies: &BeginReplies,
        needed: u16,
    ) -> Option<Mark> {
        let own_approval = self.unused(chain);
        let is_enough = |last: &&LastSigned| replies.count_support(last, own) + 1 >= needed.into();
        let agreed = own_approval.filter(is_enough);
        agreed.filter(|last| replies.later_than(last).is_none()).map(|last| last.mark(chain))
    }

    /// The approved state, unless the key has already been activated here.
    pub fn unused(&self, chain: &ChainId) -> Option<&LastSigned> {
        self.0.get(chain).filter(|approval| !approval.is_used).map(|approval| &approval.last)
    }

    /// Records that the key is no longer staged. Returns the approved mark, only once, because a
    /// cosigner that followed its peers may still be below it (I2).
    #[must_use]
    pub fn note_activated(&mut self, chain: &ChainId) -> Option<Mark> {
        let approved = self.unused(chain).map(|last| last.mark(chain));
        self.0.entry(chain.clone()).and_modify(|approval| approval.is_used = true);
        approved
    }

    /// Builds the reply for a peer. `is_ready_to_sign` means that only the record could prevent
    /// this cosigner from signing.
    pub fn reply(
        &self,
        chain: &ChainId,
        key: KeyId,
        own: Record,
        is_ready_to_sign: bool,
    ) -> BeginReply {
        let has_begun = own.state().is_active();
        let last_known = last_known(Some(&own));
        let signs = is_ready_to_sign && has_begun;
        let approved = self.0.get(chain).filter(|approval| signs || !approval.is_used);
        let handover_epoch = Some(own.epochs().handover.0);
        let stored = Stored { chain: chain.clone(), key, seq: 0, record: own };

        BeginReply {
            approved: approved.map(|approval| approval.last.clone()),
            signs: stored.to_bytes().ok().filter(|_| signs).map(Bytes),
            has_begun,
            last_known,
            handover_epoch,
        }
    }

    /// The approvals that can still activate a key.
    pub fn actions(&self) -> Vec<Action> {
        let unused = self.0.iter().filter(|(_, approval)| !approval.is_used);
        unused
            .map(|(chain, approval)| Action::Activate(chain.clone(), approval.last.clone()))
            .collect()
    }

    /// Withdraws the approvals of chains that are not active here, and returns them.
    pub fn withdraw(&mut self, has_begun: impl Fn(&ChainId) -> bool) -> Vec<Action> {
        let withdrawn = self.0.extract_if(.., |chain, _| !has_begun(chain));
        withdrawn.map(|(chain, approval)| Action::Activate(chain, approval.last)).collect()
    }

    /// Withdraws an unused approval if the old signer has voted after it. Returns whether it was
    /// withdrawn.
    pub fn withdraw_below(&mut self, chain: &ChainId, vote: Hrs) -> bool {
        let is_stale = self.unused(chain).is_some_and(|last| last.hrs < vote);
        is_stale && self.0.remove(chain).is_some()
    }

    pub fn chains(&self) -> BTreeSet<ChainId> {
        self.0.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::privval::{BlockId, Fields, Vote, VoteKind};
    use crate::types::{Height, Round, Timestamp, UnixMillis};
    use crate::watermark::{Event, transition};

    const NOW: UnixMillis = UnixMillis(1);

    /// Member 1 has a staged key. Member 2 replies with `second`, or does not answer.
    fn abort_check(second: Option<(&ApprovedStates, Record)>) -> AbortCheck {
        let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let reply = |approved: &ApprovedStates, own| {
            approved.reply(&chain(), KeyId::from_bytes([7; 32]), own, false)
        };
        let first = (one, reply(&ApprovedStates::default(), Record::staged(NOW)));
        let second = second.map(|(approved, own)| (two, reply(approved, own)));
        BeginReplies([first].into_iter().chain(second).collect()).abort_check(&[one, two].into())
    }

    fn chain() -> ChainId {
        ChainId::new("chain-1").unwrap()
    }

    fn up_to(height: i64) -> LastSigned {
        LastSigned::from_mark(
            &chain(),
            Record::floor(Height::new(height).unwrap(), NOW).mark().unwrap(),
        )
    }

    /// Replies of members 2, 3, …, whose keys are staged and who have approved these states.
    fn replies<const N: usize>(approved: [LastSigned; N]) -> BeginReplies {
        let reply = |(id, last)| {
            let response = BeginReply {
                handover_epoch: None,
                approved: Some(last),
                signs: None,
                has_begun: false,
                last_known: None,
            };
            (MemberId::new(id).unwrap(), response)
        };
        BeginReplies((2..).zip(approved).map(reply).collect())
    }

    #[test]
    fn state_is_rejected_if_a_later_one_is_approved() {
        let mut states = ApprovedStates::default();
        let later = up_to(7).hrs;
        let mut approve =
            |height, others| states.approve(&chain(), up_to(height), None, &others, 2);
        let second = MemberId::new(2).unwrap();

        assert_eq!(
            approve(3, replies([up_to(7)])),
            Err(StaleStateError::ApprovedBy(second, later))
        );
        assert_eq!(approve(3, replies([])), Ok(up_to(3)));
        assert_eq!(approve(7, replies([up_to(3)])), Ok(up_to(7)));
        assert_eq!(approve(3, replies([up_to(3)])), Err(StaleStateError::ApprovedHere(later)));

        assert!(states.agreed(&chain(), None, &replies([up_to(7), up_to(3)]), 2).is_some());
        assert!(states.agreed(&chain(), None, &replies([up_to(7), up_to(8)]), 2).is_none());
    }

    #[test]
    fn peers_approvals_do_not_replace_the_local_approval() {
        let mut states = ApprovedStates::default();
        let peers = replies([up_to(7), up_to(7)]);
        assert_eq!(states.agreed(&chain(), None, &peers, 2), None);

        states.approve(&chain(), up_to(7), None, &peers, 2).unwrap();
        assert_eq!(states.agreed(&chain(), None, &peers, 2), Some(up_to(7).mark(&chain())));
    }

    #[test]
    fn activation_returns_the_approved_state_once() {
        let mut states = ApprovedStates::default();
        states.approve(&chain(), up_to(7), None, &replies([]), 2).unwrap();
        assert_eq!(states.note_activated(&chain()), Some(up_to(7).mark(&chain())));
        assert_eq!(states.note_activated(&chain()), None);
    }

    #[test]
    fn state_below_a_signature_known_to_a_peer_is_rejected() {
        let mut others = replies([up_to(3)]);
        let later = up_to(7).hrs;
        others.0.values_mut().for_each(|reply| reply.last_known = Some(later));
        let approved = ApprovedStates::default().approve(&chain(), up_to(3), None, &others, 2);
        assert_eq!(approved, Err(StaleStateError::Signed(later)));
    }

    #[test]
    fn conflicting_states_at_one_step_leave_the_content_unknown() {
        let vote = |block| {
            let kind = VoteKind::Precommit;
            let height = Height::new(5).unwrap();
            let round = Round::new(0).unwrap();
            let block_id = BlockId::new(Some([block; 32]), 1, Some([block; 32]));
            let timestamp = Timestamp::new(1, 0).unwrap();
            let fields = Fields::Vote(Vote { kind, height, round, block_id, timestamp });
            LastSigned::from_mark(&chain(), &Mark::signed(fields))
        };

        let [one, other] = [1, 2].map(vote);
        let unknown = LastSigned::from_mark(&chain(), &Mark::bytes_unknown(one.hrs));
        let mut states = ApprovedStates::default();
        let mut approve =
            |last: &LastSigned, others| states.approve(&chain(), last.clone(), None, &others, 2);

        assert_eq!(approve(&one, replies([one.clone()])), Ok(one.clone()));
        assert_eq!(approve(&other, replies([])), Ok(unknown.clone()));

        let fresh = ApprovedStates::default().approve(&chain(), one, None, &replies([other]), 2);
        assert_eq!(fresh, Ok(unknown));
    }

    #[test]
    fn peer_floor_does_not_hide_cosigners_activated_below_a_later_state() {
        let at = |height| {
            Mark::bytes_unknown(Hrs { round: Round::new(0).unwrap(), ..up_to(height).hrs })
        };

        let below = |third: Record| {
            let reply = |(id, own)| {
                let key = KeyId::from_bytes([7; 32]);
                (
                    MemberId::new(id).unwrap(),
                    ApprovedStates::default().reply(&chain(), key, own, true),
                )
            };
            let all = [(2, Record::imported(at(5), NOW)), (3, third)];
            BeginReplies(all.map(reply).into()).active_below(&at(7))
        };

        assert_eq!(below(Record::imported(at(9), NOW)), []);
        assert_eq!(below(Record::floor(Height::new(9).unwrap(), NOW)), [MemberId::new(2).unwrap()]);
    }

    #[test]
    fn abort_is_safe_only_if_all_keys_are_staged_unapproved_and_unused() {
        let staged_record = Record::staged(NOW);
        let signed = Record::floor(Height::new(9).unwrap(), NOW);
        let none = ApprovedStates::default();
        let mut approved = ApprovedStates::default();
        approved.approve(&chain(), up_to(9), None, &replies([]), 2).unwrap();

        assert!(abort_check(Some((&none, staged_record.clone()))).is_safe());
        assert!(!abort_check(None).is_safe());
        assert!(!abort_check(Some((&approved, staged_record))).is_safe());
        assert!(!abort_check(Some((&none, Record::never_signed(NOW)))).is_safe());
        assert!(
            !abort_check(Some((&none, signed.with_inactive_reason(Some(InactiveReason::LeftOut)))))
                .is_safe()
        );
    }

    /// A record at the end of `height`, after an event at the time `at`.
    fn after(height: i64, event: Event<'_>, at: u64) -> Record {
        let own = Record::floor(Height::new(height).unwrap(), NOW);
        transition(Some(&own), event, UnixMillis(at)).unwrap().record().clone()
    }

    /// Replies of members 2, 3, …, which were activated above `height` at these times.
    fn activated<const N: usize>(height: i64, times: [u64; N]) -> BeginReplies {
        let reply = |(id, at)| {
            let last = up_to(height).mark(&chain());
            let event = Event::Activate { last: &last, active: &[] };
            let own = transition(Some(&Record::staged(NOW)), event, UnixMillis(at)).unwrap();
            let key = KeyId::from_bytes([7; 32]);
            let reply = ApprovedStates::default().reply(&chain(), key, own.record().clone(), true);
            (MemberId::new(id).unwrap(), reply)
        };
        BeginReplies((2..).zip(times).map(reply).collect())
    }

    #[test]
    fn repeated_state_does_not_lift_a_later_handover() {
        let approve = |own: &Record, height, peers| {
            ApprovedStates::default().approve(&chain(), up_to(height), Some(own), &peers, 2).is_ok()
        };
        let [exported, left_out] =
            [Event::HandOver, Event::LeaveOut].map(|event| after(7, event, 50));

        for own in [&exported, &left_out] {
            assert!(!approve(own, 7, replies([])));
            assert!(approve(own, 8, replies([])));
        }
        assert!(!approve(&exported, 7, activated(7, [40, 60])));
        assert!(approve(&exported, 7, activated(7, [60, 60])));
        assert!(!approve(&left_out, 7, activated(7, [40])));
        assert!(approve(&left_out, 7, activated(7, [40, 40])));
    }

    #[test]
    fn exported_state_is_rejected_by_a_cosigner_that_missed_the_last_signature() {
        let exported = Hrs { round: Round::new(0).unwrap(), ..up_to(7).hrs };
        let last = LastSigned::from_mark(&chain(), &Mark::bytes_unknown(exported));
        let mut peers = replies([up_to(3)]);
        peers.0.values_mut().for_each(|reply| reply.last_known = Some(exported));

        let own = after(3, Event::HandOver, 50);
        let approved = ApprovedStates::default().approve(&chain(), last, Some(&own), &peers, 2);
        assert_eq!(approved, Err(StaleStateError::OwnExport));
    }

    #[test]
    fn peer_that_was_past_the_state_before_a_handover_does_not_support_it() {
        let own = after(3, Event::HandOver, 50);
        let mut states = ApprovedStates::default();
        states.approve(&chain(), up_to(7), Some(&own), &replies([]), 2).unwrap();

        assert_eq!(states.agreed(&chain(), Some(&own), &activated(7, [40]), 2), None);
        assert!(states.agreed(&chain(), Some(&own), &activated(7, [60]), 2).is_some());
    }
}
