//! Crashes, restarts, clones and reconnects the processes of a test cluster.
//!
//! Each process has a seat in the `Cluster`: its member ID, or another ID for a clone. A process
//! that starts with a boot record signs at once. After a reboot, it first runs state recovery.

use std::sync::Arc;
use std::time::Duration;

use super::cluster::{Cluster, id, link};
use super::driver::Process;
pub(super) use super::driver::{Damage, Disk};
use cosigner_core::privval::Fields;
use cosigner_core::types::{Incarnation, MemberId};

use super::starts;
use crate::protocol::{Message, RecoveryAnswer, SignedIncarnation};
use crate::signing::{Input, PlannedStop, SignVerdict, Start};

impl Cluster {
    /// A connected cluster with a split key, in which each cosigner believes that it is the leader,
    /// and so coordinates its own requests.
    pub(super) fn all_leaders(t: u16, n: u16) -> Self {
        let mut cluster = Self::unconnected(t, n, Some(Duration::from_secs(3)));
        cluster.connect_everyone();
        cluster
    }

    /// Like [`Self::all_leaders`], with a whole key.
    pub(super) fn whole_all_leaders(n: u16) -> Self {
        let mut cluster = Self::whole(n);
        cluster.connect_everyone();
        cluster
    }

    fn connect_everyone(&mut self) {
        let all = self.seats();
        for (index, &a) in all.iter().enumerate() {
            self.input(a, Input::Leader(Some(a)));
            for &b in all.iter().skip(index + 1) {
                self.connect(a, b);
            }
        }
        self.run();
    }

    /// A copy of the seat's disk. Pending writes are not included.
    pub(super) fn disk(&self, seat: MemberId) -> Disk {
        let cosigner = &self.cosigners[&seat];
        Disk { watermark: cosigner.bytes.content(), damage: None, ..cosigner.disk.clone() }
    }

    /// Stops the process, so its pending writes are lost. Its peers do not notice yet.
    pub(super) fn crash(&mut self, seat: MemberId) {
        self.at(seat).alive = false;
    }

    /// Stops the process as SIGTERM does. Its peers do not notice yet.
    pub(super) fn stop(&mut self, seat: MemberId) -> Option<PlannedStop> {
        let successor = self.process_of(seat, self.disk(seat), starts::proven());
        let engine = self.cosigners.remove(&seat)?.engine;

        // A seat always has a process, so leave a dead one.
        self.spawn(seat, successor);
        self.crash(seat);
        engine.stop()
    }

    /// Starts a process of the member `of` on `disk`, without a boot record. The process stores a
    /// new incarnation and runs state recovery.
    pub(super) fn start_with_recovery(&mut self, seat: MemberId, of: MemberId, disk: Disk) {
        let lost = disk.damage.is_some();
        self.start_process(seat, of, disk, true, starts::unproven(self.key.members.clone(), lost));
    }

    /// Crashes the process, and boots it again on the same disk.
    pub(super) fn reboot(&mut self, seat: MemberId) {
        self.crash(seat);
        let disk = self.disk(seat);
        self.start_with_recovery(seat, seat, disk);
    }

    /// Reboots the process and connects it to `linked`, and asserts that state recovery still lacks
    /// answers. The process knows no leader, because Raft starts only once the disk is current.
    pub(super) fn reboot_into_pending_recovery(&mut self, seat: MemberId, linked: &[MemberId]) {
        self.reboot(seat);
        self.input(seat, Input::Leader(None));
        self.join(seat, linked);
        assert!(!self.is_state_current(seat));
    }

    /// Starts a process on `disk` with a boot record that proves the disk. The incarnation is
    /// unchanged.
    pub(super) fn start_without_recovery(&mut self, seat: MemberId, disk: Disk) {
        let of = self.cosigners[&seat].member;
        self.start_process(seat, of, disk, false, starts::proven());
    }

    /// Like [`Self::start_with_recovery`], but the operator vouches for the disk at every boot.
    pub(super) fn trust_disk(&mut self, seat: MemberId, of: MemberId, disk: Disk) {
        self.start_process(seat, of, disk, true, starts::trusted(self.key.members.clone()));
    }

    pub(super) fn start_process(
        &mut self,
        seat: MemberId,
        of: MemberId,
        mut disk: Disk,
        new_incarnation: bool,
        start: Start,
    ) {
        self.id_counter += 1;
        if new_incarnation {
            let number = disk.own.number + 1;
            disk.own = Incarnation { number, id: self.new_id() };
        }

        self.spawn(seat, self.process_of(of, disk, start));
        self.input(seat, Input::Leader(Some(of)));
    }

    /// A new process with the member, key and settings of the one at `seat`.
    fn process_of(&self, seat: MemberId, disk: Disk, start: Start) -> Process {
        let cosigner = &self.cosigners[&seat];
        Process {
            member: cosigner.member,
            key: Arc::clone(&cosigner.key),
            disk,
            start,
            give_up_after: cosigner.give_up_after,
            keep_open: Duration::ZERO,
            seed: self.id_counter,
        }
    }

    /// Connects two seats, replacing any existing link between their members.
    pub(super) fn connect(&mut self, a: MemberId, b: MemberId) {
        for (at, peer) in [(a, b), (b, a)] {
            let incarnation = self.incarnation_of(peer);
            let member = self.cosigners[&peer].member;
            self.input(at, Input::Up { peer: member, link: link(at, peer), incarnation });
        }
    }

    /// Disconnects two seats.
    pub(super) fn cut(&mut self, a: MemberId, b: MemberId) {
        for (at, peer) in [(a, b), (b, a)] {
            let member = self.cosigners[&peer].member;
            self.input(at, Input::Down { peer: member, link: link(at, peer) });
        }
    }

    /// Connects a seat to `others`, and runs until the cluster is idle.
    pub(super) fn join(&mut self, seat: MemberId, others: &[MemberId]) {
        for &other in others {
            self.connect(seat, other);
        }
        self.run();
    }

    pub(super) fn incarnation_of(&self, seat: MemberId) -> Incarnation {
        self.cosigners[&seat].engine.snapshot().incarnation
    }

    pub(super) fn is_state_current(&self, seat: MemberId) -> bool {
        self.cosigners[&seat].engine.snapshot().recovery.is_none()
    }

    /// Holds back the messages that match the filter, until [`Self::deliver_held`].
    pub(super) fn hold_back(
        &mut self,
        filter: impl Fn(MemberId, MemberId, &Message) -> bool + 'static,
    ) {
        self.hold_filter = Some(Box::new(filter));
    }

    /// Stops holding back messages, and delivers the held ones, even if their sender has crashed.
    pub(super) fn deliver_held(&mut self) {
        self.hold_filter = None;
        self.wire.extend(self.held.drain(..));
        self.run();
    }

    /// Stops holding back messages, and returns the held ones without delivering them.
    pub(super) fn take_held(&mut self) -> Vec<(MemberId, MemberId, Message)> {
        self.hold_filter = None;
        self.held.drain(..).collect()
    }

    /// Queues a state recovery request, as if another process of `from` had started `incarnation`.
    pub(super) fn queue_recovery_request(
        &mut self,
        from: MemberId,
        to: MemberId,
        incarnation: Incarnation,
    ) {
        let signed_incarnation = SignedIncarnation::unsigned(from, incarnation);
        self.wire.push_back((from, to, Message::AskRecovery(signed_incarnation)));
    }

    /// Runs the cluster, and intercepts and returns the state recovery answers that the seat sends.
    pub(super) fn recovery_answers_of(&mut self, seat: MemberId) -> Vec<RecoveryAnswer> {
        self.hold_back(move |from, _, message| {
            from == seat && matches!(message, Message::RecoveryAnswer(_))
        });
        self.run();
        let answers = self.take_held().into_iter().filter_map(|(_, _, message)| match message {
            Message::RecoveryAnswer(answer) => Some(answer),
            _ => None,
        });
        answers.collect()
    }

    /// Requests a signature at a seat, and returns whether it arrives within one attempt.
    pub(super) fn signs(&mut self, at: MemberId, fields: Fields) -> bool {
        let ticket = self.ask(at, fields, None);
        self.advance(Duration::from_millis(1100));
        let verdict = self.reply(at, ticket).expect("no reply").verdict;
        matches!(verdict, SignVerdict::Signed(_) | SignVerdict::Repeated(_))
    }

    /// Makes the cosigner write `fields` to its watermark, and discards its messages so that no
    /// peer learns of it.
    pub(super) fn record_locally(&mut self, at: MemberId, fields: Fields) {
        self.hold_back(move |from, _, _| from == at);
        self.ask(at, fields.clone(), None);
        self.run();
        self.take_held();
        assert_eq!(
            self.cosigners[&at].file.record().hrs(),
            Some(fields.hrs()),
            "the vote must be in the watermark"
        );
    }
}

/// The seat for a second process of `member`.
pub(super) fn clone_of(member: MemberId) -> MemberId {
    id(u64::from(member.get()) + 10)
}
