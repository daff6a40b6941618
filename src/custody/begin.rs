//! When a key that waits for its old signer begins. Pure: `node::begin_keeper` asks the others and tells the engine.
//!
//! A member begins with the state that its own operator has approved, as soon as enough members to sign have the same word from theirs.
//! The others follow those that sign. So does a member whose chain was left out, and is back.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Bytes, LastSigned};
use crate::types::{ChainId, Hrs, KeyId, MemberId};
use crate::watermark::{Mark, Record, Stored, Told};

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

/// The last signature that a member knows of.
fn last_known(own: Option<&Record>) -> Option<Hrs> {
    own.filter(|record| !record.awaits_begin())?.hrs()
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
        let all = self.0.values().filter_map(|it| Stored::from_bytes(&it.signs.as_ref()?.0));
        all.filter(|it| it.chain == *chain && it.key == *key).map(|it| it.record.into()).collect()
    }

    /// The highest state that another operator has approved, unless this member knows of a later signature.
    pub fn highest_approved(&self, own: Option<&Record>) -> Option<&LastSigned> {
        let highest = self.0.values().filter_map(|it| it.approved.as_ref()).max_by_key(|it| it.hrs);
        highest.filter(|last| Some(last.hrs) >= last_known(own))
    }

    fn members(&self, says: impl Fn(&BeginReply) -> bool) -> Vec<MemberId> {
        self.0.iter().filter(|(_, it)| says(it)).map(|(member, _)| *member).collect()
    }
}

impl ApprovedStates {
    /// The old signer of a chain that waits here has stopped for good after `last`.
    ///
    /// # Errors
    /// The later signature that the `own` record knows of.
    pub fn approve(
        &mut self,
        chain: &ChainId,
        last: LastSigned,
        own: Option<&Record>,
    ) -> Result<(), Hrs> {
        if let Some(later) = last_known(own).filter(|known| last.hrs < *known) {
            return Err(later);
        }
        self.0.insert(chain.clone(), Approved { last, is_used: false });
        Ok(())
    }

    /// The mark at which this member begins, if it and the others are as many as are `needed` to sign.
    pub fn agreed(&self, chain: &ChainId, replies: &BeginReplies, needed: u16) -> Option<Mark> {
        let own_word = self.0.get(chain).filter(|it| !it.is_used).map(|it| &it.last);
        let is_enough = |last: &&LastSigned| replies.in_favour(last).len() + 1 >= needed.into();
        own_word.filter(is_enough).map(|last| last.mark(chain))
    }

    /// The chain does not wait here any more.
    pub fn note_begun(&mut self, chain: &ChainId) {
        self.0.entry(chain.clone()).and_modify(|it| it.is_used = true);
    }

    /// What this member tells another. `is_able`: nothing but its record could keep it from signing.
    pub fn reply(&self, chain: &ChainId, key: KeyId, own: Record, is_able: bool) -> BeginReply {
        let (has_begun, last_known) = (own.elsewhere().is_none(), last_known(Some(&own)));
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

    pub fn chains(&self) -> BTreeSet<ChainId> {
        self.0.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Height, UnixMillis};
    use crate::watermark::Elsewhere;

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

    #[test]
    fn the_old_signer_may_go_on_only_if_all_wait_unapproved_and_never_signed() {
        let (waiting, signed) =
            (Record::before_begin(NOW), Record::floor(Height::new(9).unwrap(), NOW));
        let (none, mut approved) = (ApprovedStates::default(), ApprovedStates::default());
        approved.approve(&chain(), LastSigned::of(&chain(), signed.mark().unwrap()), None).unwrap();
        assert!(way_back(Some((&none, waiting.clone()))).is_open());
        assert!(!way_back(None).is_open());
        assert!(!way_back(Some((&approved, waiting))).is_open());
        assert!(!way_back(Some((&none, Record::never_signed(NOW)))).is_open());
        assert!(
            !way_back(Some((&none, signed.with_elsewhere(Some(Elsewhere::LeftOut))))).is_open()
        );
    }
}
