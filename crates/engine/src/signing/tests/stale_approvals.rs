//! An approval counts only from a disk that has missed no start of its cosigner.

use std::time::Duration;

use cosigner_core::recovery::IncarnationLog;
use cosigner_core::types::{Height, MemberId};
use cosigner_core::watermark::KeyState;

use super::cluster::{Cluster, id, precommit};
use super::commands::unpause;
use super::process::Disk;
use crate::protocol::Message;
use crate::signing::KeyCommand;

const B: u64 = 3;

impl Cluster {
    fn paused(t: u16, n: u16) -> Self {
        let mut cluster = Self::all_leaders(t, n);
        assert!(cluster.signs(id(1), precommit(5, 1, 6)));
        for seat in cluster.seats() {
            cluster.command(seat, KeyCommand::Pause { ceiling: Height::new(6).unwrap(), after: 0 });
        }
        cluster.run();
        cluster
    }

    fn peers_of(&self, seat: MemberId) -> Vec<MemberId> {
        let is_peer = |peer: &MemberId| *peer != seat && self.cosigners[peer].alive;
        self.seats().into_iter().filter(is_peer).collect()
    }

    fn isolate(&mut self, seat: MemberId) {
        self.peers_of(seat).into_iter().for_each(|peer| self.cut(seat, peer));
    }

    /// Boots a cosigner on `disk`, and connects it to nobody.
    fn boot_alone(&mut self, seat: MemberId, disk: Disk) {
        self.isolate(seat);
        self.crash(seat);
        self.start_with_recovery(seat, seat, disk);
    }

    fn restore(&mut self, seat: MemberId, disk: Disk) {
        self.boot_alone(seat, disk);
        self.join(seat, &self.peers_of(seat));
        assert!(self.is_state_current(seat));
    }

    /// The disk after a start that all peers have answered, and that has died before it adopts that.
    fn interrupted_start(&mut self, seat: MemberId, disk: Disk) -> Disk {
        self.boot_alone(seat, disk);
        self.at(seat).slow_watermark_writes = true;
        self.join(seat, &self.peers_of(seat));
        assert!(self.has_approved(seat) && !self.is_state_current(seat));

        self.isolate(seat);
        self.crash(seat);
        self.disk(seat)
    }

    fn start_on_trust(&mut self, seat: MemberId, disk: Disk, answering: &[MemberId]) {
        self.isolate(seat);
        self.trust_disk(seat, seat, disk);
        self.join(seat, answering);
        self.advance(Duration::from_secs(6));
        assert!(self.is_state_current(seat));
    }

    /// A disk with an approval that no peer has heard of. Failed starts have raised its incarnation
    /// above any that the peers will know.
    fn approved_disk(&mut self, seat: MemberId) -> Disk {
        self.isolate(seat);
        self.command(seat, unpause(30));
        self.run();
        (0..5).for_each(|_| self.reboot(seat));
        assert!(self.has_approved(seat));
        self.disk(seat)
    }

    /// An image with an approval that a restore has undone.
    fn undone_approval(&mut self, seat: MemberId) -> Disk {
        let before = self.disk(seat);
        let image = self.approved_disk(seat);
        self.restore(seat, before);
        image
    }

    fn has_approved(&self, seat: MemberId) -> bool {
        self.cosigners[&seat].file.record().ledger().is_undecided()
    }

    fn is_lifted(&self) -> bool {
        self.cosigners.values().any(|it| it.file.record().ledger().pauses.lifted > 0)
    }
}

#[test]
fn undone_approvals_lift_nothing_although_their_first_start_is_interrupted() {
    let mut cluster = Cluster::paused(2, 3);
    for (seat, image) in [2, 3].map(|member| (id(member), cluster.undone_approval(id(member)))) {
        let image = cluster.interrupted_start(seat, image);
        cluster.restore(seat, image);
        assert!(!cluster.has_approved(seat));
    }
    assert!(!cluster.is_lifted());
}

#[test]
fn undone_approval_is_dropped_although_all_peers_have_rebooted() {
    let mut cluster = Cluster::paused(2, 3);
    let image = cluster.undone_approval(id(B));

    cluster.boot_alone(id(B), image);
    [1, 2].map(id).into_iter().for_each(|peer| cluster.boot_alone(peer, cluster.disk(peer)));
    cluster.join(id(B), &[id(1), id(2)]);

    assert!(cluster.is_state_current(id(B)) && !cluster.has_approved(id(B)));
}

#[test]
fn undone_approval_is_dropped_although_each_peer_was_restored_since() {
    let mut cluster = Cluster::paused(3, 5);
    let old = [1, 2, 4, 5].map(|member| (id(member), cluster.disk(id(member))));
    let image = cluster.undone_approval(id(B));

    let image = cluster.interrupted_start(id(B), image);
    old.into_iter().for_each(|(seat, disk)| cluster.restore(seat, disk));
    cluster.restore(id(B), image);

    assert!(!cluster.has_approved(id(B)));
}

#[test]
fn undone_approval_is_dropped_although_no_peer_has_seen_the_undoing_start_end() {
    let mut cluster = Cluster::paused(2, 3);
    let before = cluster.disk(id(B));
    let image = cluster.approved_disk(id(B));

    cluster.drop_filter = Some(|message| matches!(message, Message::Standing(_)));
    cluster.restore(id(B), before);
    cluster.drop_filter = None;
    cluster.restore(id(B), image);

    assert!(!cluster.has_approved(id(B)));
}

#[test]
fn undone_approval_is_dropped_although_its_disk_has_started_on_trust() {
    for answering in [&[][..], &[id(1)]] {
        let mut cluster = Cluster::paused(3, 5);
        let before = cluster.disk(id(B));
        let approved = cluster.approved_disk(id(B));
        [2, 4, 5].into_iter().for_each(|peer| cluster.cut(id(1), id(peer)));
        cluster.start_on_trust(id(B), approved, answering);
        assert!(cluster.has_approved(id(B)));

        let image = cluster.disk(id(B));
        cluster.crash(id(1));
        cluster.restore(id(B), before);
        cluster.restore(id(B), image);
        assert!(!cluster.has_approved(id(B)));
    }
}

#[test]
fn approval_survives_any_number_of_trusted_starts_that_can_sign() {
    let mut cluster = Cluster::paused(2, 3);
    cluster.isolate(id(1));
    cluster.crash(id(1));

    let mut disk = cluster.approved_disk(id(B));
    for _ in 0..=IncarnationLog::MAX_LEN {
        cluster.start_on_trust(id(B), disk, &[id(2)]);
        disk = cluster.disk(id(B));
    }
    assert!(cluster.has_approved(id(B)));
}

#[test]
fn approval_counts_on_a_restored_disk_that_has_recovered_since() {
    let mut cluster = Cluster::paused(2, 3);
    let image = cluster.undone_approval(id(B));
    cluster.restore(id(B), image);

    let approved = cluster.approved_disk(id(B));
    cluster.restore(id(B), approved);

    assert!(cluster.has_approved(id(B)));
}

#[test]
fn undone_approval_does_not_count_in_an_answer_to_a_recovering_peer() {
    let mut cluster = Cluster::paused(2, 3);
    let image = cluster.undone_approval(id(B));
    let approved = cluster.approved_disk(id(1));

    cluster.boot_alone(id(B), image);
    cluster.boot_alone(id(1), approved);
    cluster.join(id(1), &[id(2), id(B)]);

    assert!(cluster.is_state_current(id(1)) && cluster.has_approved(id(1)));
    assert!(!cluster.is_lifted());
}

#[test]
fn undone_approval_does_not_count_in_an_answer_that_waits_for_its_senders_recovery() {
    let mut cluster = Cluster::paused(2, 3);
    let image = cluster.undone_approval(id(B));
    let approved = cluster.approved_disk(id(1));

    cluster.boot_alone(id(B), image);
    cluster.boot_alone(id(1), approved);
    cluster.at(id(B)).slow_recovery_writes = true;
    cluster.join(id(2), &[id(1), id(B)]);
    cluster.join(id(1), &[id(B)]);
    assert!(!cluster.has_approved(id(B)) && !cluster.is_state_current(id(1)));

    cluster.flush_recovery_writes(id(B));
    cluster.run();
    assert!(cluster.is_state_current(id(1)) && !cluster.is_lifted());
}

#[test]
fn approvals_survive_failed_starts() {
    let mut cluster = Cluster::paused(2, 3);
    for seat in [id(2), id(B)] {
        cluster.restore(seat, cluster.disk(seat));
        let approved = cluster.approved_disk(seat);
        cluster.boot_alone(seat, approved);
        cluster.join(seat, &[id(1)]);
        cluster.restore(seat, cluster.disk(seat));
    }

    assert!(cluster.cosigners.values().all(|it| it.file.record().state() == KeyState::Active));
    assert!(cluster.signs(id(1), precommit(31, 1, 6)));
}
