//! Remembers, for each peer, the incarnation that this cosigner had recorded directly before the
//! current one. It is stored with that incarnation. Whether it was seen running is kept only in
//! memory.
//!
//! A peer that starts with a [`StopRecord`](crate::state_current::StopRecord) asks for that
//! predecessor. If it is the incarnation that stopped, no other copy of the peer has been recorded
//! here in between (I8).

use std::collections::BTreeMap;

use super::Participant;
use crate::protocol::Predecessor;
use crate::state_current::RecoveryPlan;
use crate::types::{Incarnation, MemberId};

#[derive(Default)]
pub(super) struct Predecessors {
    /// The last incarnation of each peer that this process has seen signing.
    seen_running: BTreeMap<MemberId, Incarnation>,
    /// The incarnation that each peer's recorded one has replaced.
    replaced: BTreeMap<MemberId, Incarnation>,
    /// Whether this cosigner is resuming from a planned stop of its own, with a boot record that
    /// shows that its disk was not restored. Its records of its peers are then complete.
    has_boot_record: bool,
}

impl Predecessors {
    /// Notes that a later incarnation replaces `previous`. If this cosigner's own disk may be
    /// stale, it may have missed others in between, so the predecessor becomes unknown.
    pub(super) fn replace(&mut self, member: MemberId, previous: Incarnation, is_proven: bool) {
        if is_proven || self.has_boot_record {
            self.replaced.insert(member, previous);
        } else {
            self.replaced.remove(&member);
        }
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.seen_running.remove(&member);
        self.replaced.remove(&member);
    }
}

impl Participant {
    /// Notes that this process is connected to a peer whose disk is proven.
    pub fn saw_running(&mut self, member: MemberId, incarnation: Incarnation) {
        self.predecessors.seen_running.insert(member, incarnation);
    }

    /// Notes that a peer runs an earlier release, which may continue an incarnation after its stop.
    pub fn saw_earlier_release(&mut self, member: MemberId) {
        self.predecessors.forget(member);
    }

    /// Forgets all predecessors, because this cosigner begins a state recovery. With a boot record,
    /// it may note new ones before that ends. Otherwise two cosigners that have named each other as
    /// confirmers could not confirm each other's stops.
    ///
    /// What this process has seen running does not come from its disk, and is kept. A restored
    /// cosigner begins a second recovery on the same links, so its peers would not report it again.
    pub fn begin_recovery(&mut self, plan: RecoveryPlan) {
        self.predecessors.replaced.clear();
        self.predecessors.has_boot_record =
            plan.resumption.is_some_and(|resumption| resumption.has_boot_record);
    }

    /// Takes the predecessor that an earlier process has stored with a peer's recorded incarnation.
    pub fn recall_predecessor(&mut self, member: MemberId, predecessor: Incarnation) {
        self.predecessors.replace(member, predecessor, self.is_state_current());
    }

    /// The predecessor of the highest incarnation that is recorded for a peer.
    pub fn predecessor(&self, member: MemberId) -> Option<Predecessor> {
        let incarnation = *self.predecessors.replaced.get(&member)?;
        let was_seen_running = self.predecessors.seen_running.get(&member) == Some(&incarnation);
        Some(Predecessor { incarnation, was_seen_running })
    }
}
