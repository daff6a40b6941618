//! When a key that waits for its old signer begins. Pure: `node::begin_keeper` asks the others and tells the engine.
//!
//! A member begins with the state that its own operator has approved, as soon as enough members to sign have the same word from theirs.
//! The others follow those that sign. So does a member whose chain was left out, and is back.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Bytes, LastSigned};
use crate::types::{ChainId, Hrs, KeyId, MemberId};
use crate::watermark::{Elsewhere, Mark, Record, Stored, Told, highest, is_floor, merge};

/// A state without sign bytes that is so many heights above the watermark, at most, counts as one of this chain.
const NEAR: i64 = 1000;

/// What a member says of a chain to one that waits.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BeginReply {
    /// The state that its operator has approved.
    approved: Option<LastSigned>,
    /// Its record, if it signs for the chain.
    signs: Option<Bytes>,
    /// Its record permits signatures, whether it can sign now or not.
    has_begun: bool,
    /// The last signature that it knows of.
    last_known: Option<Hrs>,
}

impl BeginReply {
    fn stored(&self) -> Option<Stored> {
        Stored::from_bytes(&self.signs.as_ref()?.0)
    }
}

/// Whether the old signer of a key may go on with it: only if nobody is named here, and nothing was signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WayBack {
    pub begun: Vec<MemberId>,
    /// They wait, but have an approval: they begin by themselves when they hear of enough others.
    pub approving: Vec<MemberId>,
    pub unheard: Vec<MemberId>,
    /// The cosigners may have signed up to this.
    pub signed: Option<Hrs>,
}

impl WayBack {
    pub fn is_open(&self) -> bool {
        [&self.begun, &self.approving, &self.unheard].into_iter().all(Vec::is_empty)
            && self.signed.is_none()
    }
}

/// What holders of a key have answered.
pub struct BeginReplies(pub BTreeMap<MemberId, BeginReply>);

/// The states that this member's operator has approved. They are in memory only: an old one never comes back.
#[derive(Default)]
pub struct ApprovedStates(BTreeMap<ChainId, Approved>);

struct Approved {
    last: LastSigned,
    /// The chain has begun here. Other operators are still shown the state; this member never begins with it again.
    is_used: bool,
}

/// Why a state cannot be the last one of the old signer.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotTheLast {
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
         own export. Use the state of the signer that ran last. If nothing has signed since, pass \
         --state-height with a height that the chain has not reached, or stop the cosigners and \
         run `cosigner state import` on each"
    )]
    OwnExport,
}

/// The last signature that a member knows of.
fn last_known(own: Option<&Record>) -> Option<Hrs> {
    own.filter(|record| !record.awaits_begin())?.hrs()
}

/// What a state means for a chain that has begun here.
#[derive(Debug, PartialEq, Eq)]
pub enum LateState {
    /// The watermark covers it.
    Covered,
    /// Another machine of the old signer has signed more, or something else, than was known at the begin: the watermark rises to this (I2).
    Raises(Mark),
    /// Nothing shows that it is of this chain, and a raise cannot be undone.
    Doubtful,
}

/// Whether a record permits nothing that contradicts this mark: no earlier step, and no other content at its own.
fn covers(record: &Record, mark: &Mark) -> bool {
    merge(Some(record), [Some(mark)], record.at()).is_none()
}

impl LateState {
    pub fn of(chain: &ChainId, last: &LastSigned, own: &Record) -> Self {
        let (mark, height) = (last.mark(chain), own.hrs().map_or(0, |it| it.height.get()));
        if covers(own, &mark) {
            return Self::Covered;
        }
        let is_near = last.hrs.height.get() <= height.saturating_add(NEAR) && !is_floor(last.hrs);
        if is_near || mark.fields().is_some() { Self::Raises(mark) } else { Self::Doubtful }
    }
}

impl BeginReplies {
    /// Those that have approved this state, or sign already.
    pub fn in_favour(&self, last: &LastSigned) -> Vec<MemberId> {
        self.members(|it| it.signs.is_some() || it.approved.as_ref() == Some(last))
    }

    pub fn do_all_sign(&self) -> bool {
        self.0.values().all(|it| it.signs.is_some())
    }

    /// What follows for the old signer, if these are the answers of the `holders`, this member included.
    pub fn way_back(&self, holders: &BTreeSet<MemberId>) -> WayBack {
        WayBack {
            begun: self.members(|it| it.has_begun),
            approving: self.members(|it| !it.has_begun && it.approved.is_some()),
            unheard: holders.iter().copied().filter(|it| !self.0.contains_key(it)).collect(),
            signed: self.0.values().filter_map(|it| it.last_known).max(),
        }
    }

    /// The records of those that sign with this key.
    pub fn records(&self, chain: &ChainId, key: &KeyId) -> Vec<Told> {
        let all = self.0.values().filter_map(BeginReply::stored);
        all.filter(|it| it.chain == *chain && it.key == *key).map(|it| it.record.into()).collect()
    }

    /// The highest state that another operator has approved, unless this member knows of a later signature.
    pub fn highest_approved(&self, own: Option<&Record>) -> Option<&LastSigned> {
        let highest = self.approved().map(|(_, last)| last).max_by_key(|it| it.hrs);
        highest.filter(|last| Some(last.hrs) >= last_known(own))
    }

    /// Whether so many sign already that the chain goes on. Later votes are theirs then, and whoever begins now begins above them.
    pub fn has_begun(&self, needed: u16) -> bool {
        self.members(|it| it.signs.is_some()).len() >= needed.into()
    }

    /// Those that have begun, and would sign again what the old signer has by this state. None if one is past it: then the chain is.
    /// A height that the chain has not reached says nothing of what was signed.
    pub fn begun_below(&self, last: &Mark) -> Vec<MemberId> {
        let signed = self.0.values().filter(|it| it.has_begun).filter_map(|it| it.last_known);
        let is_past = signed.filter(|hrs| !is_floor(*hrs)).any(|hrs| hrs > last.hrs());
        let is_below = |it: &BeginReply| match it.stored() {
            Some(stored) => !covers(&stored.record, last),
            None => it.last_known < Some(last.hrs()),
        };
        self.members(|it| it.has_begun && is_below(it) && !is_past && !is_floor(last.hrs()))
    }

    /// The last signature that one of them knows of, unless one signs: that is from before the chain came back.
    fn last_known(&self) -> Option<Hrs> {
        let is_from_before = self.0.values().all(|it| it.signs.is_none());
        self.0.values().filter_map(|it| it.last_known).max().filter(|_| is_from_before)
    }

    fn approved(&self) -> impl Iterator<Item = (MemberId, &LastSigned)> {
        self.0.iter().filter_map(|(member, it)| Some((*member, it.approved.as_ref()?)))
    }

    /// The latest approval of a state after this one.
    fn later_than(&self, last: &LastSigned) -> Option<(MemberId, Hrs)> {
        let all = self.approved().map(|(member, it)| (member, it.hrs));
        all.filter(|(_, hrs)| *hrs > last.hrs).max_by_key(|(_, hrs)| *hrs)
    }

    fn members(&self, says: impl Fn(&BeginReply) -> bool) -> Vec<MemberId> {
        self.0.iter().filter(|(_, it)| says(it)).map(|(member, _)| *member).collect()
    }
}

impl ApprovedStates {
    /// The old signer of a chain that waits here has stopped for good after `last`. It may have had several machines, whose states
    /// come one by one, here or to others: no lower one counts, and where two differ at one step, neither content does (I2).
    /// Returns what is approved now.
    ///
    /// # Errors
    /// [`NotTheLast`]; nothing has changed then.
    pub fn approve(
        &mut self,
        chain: &ChainId,
        last: LastSigned,
        own: Option<&Record>,
        replies: &BeginReplies,
    ) -> Result<LastSigned, NotTheLast> {
        let known = last_known(own).max(replies.last_known());
        if let Some(later) = known.filter(|it| last.hrs < *it) {
            return Err(NotTheLast::Signed(later));
        }
        // A floor is the operator's word. Where others sign, this member may have heard of their state.
        let is_exported = own.is_some_and(|own| own.elsewhere() == Some(Elsewhere::HandedOver));
        let is_first = !is_floor(last.hrs) && !replies.has_begun(1);
        if is_exported && is_first && known == Some(last.hrs) {
            return Err(NotTheLast::OwnExport);
        }
        let before = self.unused(chain);
        if let Some(later) = before.filter(|before| before.hrs > last.hrs) {
            return Err(NotTheLast::ApprovedHere(later.hrs));
        }
        if let Some((member, later)) = replies.later_than(&last) {
            return Err(NotTheLast::ApprovedBy(member, later));
        }
        let all = replies.approved().map(|(_, it)| it).chain(before).chain([&last]);
        let merged = highest(all.map(|it| Some(it.mark(chain))));
        let last = merged.map_or(last, |mark| LastSigned::of(chain, &mark));
        self.0.insert(chain.clone(), Approved { last: last.clone(), is_used: false });
        Ok(last)
    }

    /// The mark at which this member begins, if it and the others are as many as are `needed` to sign, and none has a later state.
    pub fn agreed(&self, chain: &ChainId, replies: &BeginReplies, needed: u16) -> Option<Mark> {
        let own_word = self.unused(chain);
        let is_enough = |last: &&LastSigned| replies.in_favour(last).len() + 1 >= needed.into();
        let agreed = own_word.filter(is_enough);
        agreed.filter(|last| replies.later_than(last).is_none()).map(|last| last.mark(chain))
    }

    /// The approved state with which this member has not begun yet.
    pub fn unused(&self, chain: &ChainId) -> Option<&LastSigned> {
        self.0.get(chain).filter(|it| !it.is_used).map(|it| &it.last)
    }

    /// The chain does not wait here any more. Returns once the mark that was approved: a member that has followed others may be
    /// below it (I2).
    #[must_use]
    pub fn note_begun(&mut self, chain: &ChainId) -> Option<Mark> {
        let approved = self.unused(chain).map(|last| last.mark(chain));
        self.0.entry(chain.clone()).and_modify(|it| it.is_used = true);
        approved
    }

    /// What this member tells another. `is_able`: nothing but its record could keep it from signing.
    pub fn reply(&self, chain: &ChainId, key: KeyId, own: Record, is_able: bool) -> BeginReply {
        let (has_begun, last_known) = (own.state().is_active(), last_known(Some(&own)));
        let signs = is_able && has_begun;
        let approved = self.0.get(chain).filter(|it| signs || !it.is_used);
        let stored = Stored { chain: chain.clone(), key, seq: 0, record: own };
        BeginReply {
            approved: approved.map(|it| it.last.clone()),
            signs: stored.to_bytes().ok().filter(|_| signs).map(Bytes),
            has_begun,
            last_known,
        }
    }

    /// Takes back the approvals of chains that have not begun here. Returns whether there was one.
    pub fn withdraw(&mut self, has_begun: impl Fn(&ChainId) -> bool) -> bool {
        self.0.extract_if(.., |chain, _| !has_begun(chain)).count() > 0
    }

    /// Takes back an unused approval, if the old signer has voted after it. Returns whether it has.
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

    const NOW: UnixMillis = UnixMillis(1);

    /// Member 1 waits, and member 2 says this, or nothing.
    fn way_back(second: Option<(&ApprovedStates, Record)>) -> WayBack {
        let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let reply = |approved: &ApprovedStates, own| {
            approved.reply(&chain(), KeyId::from_bytes([7; 32]), own, false)
        };
        let first = (one, reply(&ApprovedStates::default(), Record::before_begin(NOW)));
        let second = second.map(|(approved, own)| (two, reply(approved, own)));
        BeginReplies([first].into_iter().chain(second).collect()).way_back(&[one, two].into())
    }

    fn chain() -> ChainId {
        ChainId::new("chain-1").unwrap()
    }

    fn up_to(height: i64) -> LastSigned {
        LastSigned::of(&chain(), Record::floor(Height::new(height).unwrap(), NOW).mark().unwrap())
    }

    /// Members from 2 on wait, and have approved these.
    fn replies<const N: usize>(approved: [LastSigned; N]) -> BeginReplies {
        let reply = |(id, last)| {
            let it = BeginReply {
                approved: Some(last),
                signs: None,
                has_begun: false,
                last_known: None,
            };
            (MemberId::new(id).unwrap(), it)
        };
        BeginReplies((2..).zip(approved).map(reply).collect())
    }

    #[test]
    fn no_state_counts_beside_a_later_one() {
        let (mut states, later) = (ApprovedStates::default(), up_to(7).hrs);
        let mut approve = |height, others| states.approve(&chain(), up_to(height), None, &others);
        let second = MemberId::new(2).unwrap();
        assert_eq!(approve(3, replies([up_to(7)])), Err(NotTheLast::ApprovedBy(second, later)));
        assert_eq!(approve(3, replies([])), Ok(up_to(3)));
        assert_eq!(approve(7, replies([up_to(3)])), Ok(up_to(7)));
        assert_eq!(approve(3, replies([up_to(3)])), Err(NotTheLast::ApprovedHere(later)));
        assert!(states.agreed(&chain(), &replies([up_to(7), up_to(3)]), 2).is_some());
        assert!(states.agreed(&chain(), &replies([up_to(7), up_to(8)]), 2).is_none());
    }

    #[test]
    fn an_approval_still_counts_when_the_chain_has_begun_without_it() {
        let mut states = ApprovedStates::default();
        states.approve(&chain(), up_to(7), None, &replies([])).unwrap();
        assert_eq!(states.note_begun(&chain()), Some(up_to(7).mark(&chain())));
        assert_eq!(states.note_begun(&chain()), None);
    }

    #[test]
    fn no_state_counts_below_a_signature_that_another_member_knows_of() {
        let (mut others, later) = (replies([up_to(3)]), up_to(7).hrs);
        others.0.values_mut().for_each(|it| it.last_known = Some(later));
        let approved = ApprovedStates::default().approve(&chain(), up_to(3), None, &others);
        assert_eq!(approved, Err(NotTheLast::Signed(later)));
    }

    #[test]
    fn two_states_of_one_step_leave_no_content_to_sign_again() {
        let vote = |block| {
            let kind = VoteKind::Precommit;
            let (height, round) = (Height::new(5).unwrap(), Round::new(0).unwrap());
            let block_id = BlockId::new(Some([block; 32]), 1, Some([block; 32]));
            let timestamp = Timestamp::new(1, 0).unwrap();
            let fields = Fields::Vote(Vote { kind, height, round, block_id, timestamp });
            LastSigned::of(&chain(), &Mark::signed(fields))
        };
        let [one, other] = [1, 2].map(vote);
        let unknown = LastSigned::of(&chain(), &Mark::bytes_unknown(one.hrs));
        let mut states = ApprovedStates::default();
        let mut approve = |last: &LastSigned, it| states.approve(&chain(), last.clone(), None, &it);
        assert_eq!(approve(&one, replies([one.clone()])), Ok(one.clone()));
        assert_eq!(approve(&other, replies([])), Ok(unknown.clone()));
        let anew = ApprovedStates::default().approve(&chain(), one, None, &replies([other]));
        assert_eq!(anew, Ok(unknown));
    }

    #[test]
    fn a_floor_of_one_member_does_not_hide_those_that_have_begun_below_a_late_state() {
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
            let all = [(2, Record::moved_in(at(5), NOW)), (3, third)];
            BeginReplies(all.map(reply).into()).begun_below(&at(7))
        };
        assert_eq!(below(Record::moved_in(at(9), NOW)), []);
        assert_eq!(below(Record::floor(Height::new(9).unwrap(), NOW)), [MemberId::new(2).unwrap()]);
    }

    #[test]
    fn the_old_signer_may_go_on_only_if_all_wait_unapproved_and_never_signed() {
        let (waiting, signed) =
            (Record::before_begin(NOW), Record::floor(Height::new(9).unwrap(), NOW));
        let (none, mut approved) = (ApprovedStates::default(), ApprovedStates::default());
        approved.approve(&chain(), up_to(9), None, &replies([])).unwrap();
        assert!(way_back(Some((&none, waiting.clone()))).is_open());
        assert!(!way_back(None).is_open());
        assert!(!way_back(Some((&approved, waiting))).is_open());
        assert!(!way_back(Some((&none, Record::never_signed(NOW)))).is_open());
        assert!(
            !way_back(Some((&none, signed.with_elsewhere(Some(Elsewhere::LeftOut))))).is_open()
        );
    }
}
