//! Tracks the order in which a peer's incarnations were recorded, so that this cosigner can confirm
//! a [`StopRecord`](crate::state_current::StopRecord) of that peer (I8). It is kept only in memory.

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
    /// The boot record proves this cosigner's disk, although it waits for its own confirmers.
    has_boot_record: bool,
}

impl Predecessors {
    /// Notes that a later incarnation replaces `previous`. A stale disk may have missed others in
    /// between.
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

    /// Takes the plan of a state recovery that begins now. If two cosigners have named each other as
    /// confirmers, both must be able to answer before either is proven.
    pub fn begin_recovery(&mut self, plan: RecoveryPlan) {
        let has_boot_record = plan.resumption.is_some_and(|resumption| resumption.has_boot_record);
        self.predecessors = Predecessors { has_boot_record, ..Predecessors::default() };
    }

    /// The predecessor of the highest incarnation that is recorded for a peer.
    pub fn predecessor(&self, member: MemberId) -> Option<Predecessor> {
        let incarnation = *self.predecessors.replaced.get(&member)?;
        let was_seen_running = self.predecessors.seen_running.get(&member) == Some(&incarnation);
        Some(Predecessor { incarnation, was_seen_running })
    }
}
