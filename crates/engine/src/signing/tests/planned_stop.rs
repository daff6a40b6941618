//! Restarts after a planned stop, whose stop record lets state recovery finish with one answer
//! fewer. The tests also replay the double signs that `tests/model` finds if a safety rule is
//! removed.
//!
//! Cosigner B stops while C is offline, and names A as its confirmer.

use std::collections::BTreeMap;

use cosigner_core::participant::KeyCommand;
use cosigner_core::types::{Height, MemberId};

use super::cluster::{Cluster, chain, id, prevote};
use super::process::{Disk, clone_of};
use super::starts;
use crate::protocol::Message;
use crate::signing::{Input, StopRecord};

/// A, B and C.
fn members() -> [MemberId; 3] {
    [1, 2, 3].map(id)
}

/// The disk of a cosigner after a planned stop.
#[derive(Clone)]
struct Image {
    member: MemberId,
    disk: Disk,
    record: StopRecord,
}

#[derive(Clone, Copy, PartialEq)]
enum After {
    Restart,
    Reboot,
}

impl Cluster {
    fn stop_without(&mut self, member: MemberId, offline: &[MemberId]) -> Image {
        offline.iter().for_each(|peer| self.cut(member, *peer));
        let record = self.stop(member).unwrap().record(&BTreeMap::new());
        Image { member, disk: self.disk(member), record }
    }

    /// Starts a process on the image's disk, and returns whether the answers of `peers` complete
    /// its state recovery.
    fn resumes(&mut self, seat: MemberId, image: &Image, after: After, peers: &[MemberId]) -> bool {
        let start =
            starts::stopped(self.key.members.clone(), image.record, after == After::Restart);
        self.start_process(seat, image.member, image.disk.clone(), true, start);
        self.join(seat, peers);
        self.is_state_current(seat)
    }

    fn restart(&mut self, seat: MemberId) {
        self.crash(seat);
        self.start_without_recovery(seat, self.disk(seat));
    }
}

#[test]
fn planned_reboots_resume_while_a_cosigner_is_offline() {
    for mut cluster in [Cluster::all_leaders(2, 3), Cluster::whole_all_leaders(3)] {
        let [a, b, c] = members();
        cluster.cut(a, c);

        for (height, (member, peer)) in (5..).zip([(b, a), (a, b), (b, a)]) {
            let image = cluster.stop_without(member, &[c]);
            assert!(cluster.resumes(member, &image, After::Reboot, &[peer]));
            assert!(cluster.signs(member, prevote(height, 1, 6)));
        }
    }
}

#[test]
fn stop_record_is_planned_only_if_it_is_needed_and_can_be_confirmed() {
    let confirmers = |(t, n), offline: &[u64]| {
        let mut cluster = Cluster::all_leaders(t, n);
        offline.iter().for_each(|peer| cluster.cut(id(1), id(*peer)));
        let stop = cluster.stop(id(1))?;
        Some(stop.confirmers().into_iter().map(MemberId::get).collect::<Vec<_>>())
    };

    assert_eq!(confirmers((2, 3), &[3]), Some(vec![2]));
    assert_eq!(confirmers((3, 5), &[2, 5]), Some(vec![3, 4]));
    assert_eq!(confirmers((2, 3), &[]), None);
    assert_eq!(confirmers((3, 5), &[5]), None, "three answers are enough");
    assert_eq!(confirmers((2, 3), &[2, 3]), None);
    assert_eq!(confirmers((3, 5), &[3, 4, 5]), None, "a recovery could miss the only confirmer");
    assert_eq!(confirmers((3, 4), &[3, 4]), None);
    assert_eq!(confirmers((4, 5), &[4, 5]), None, "it tolerates a malicious cosigner");
}

#[test]
fn peers_that_vanish_during_the_shutdown_do_not_prevent_a_stop_record() {
    let [a, b, c] = members();
    let confirmers = |offline_at_signal: &[MemberId], offline_at_exit: &[MemberId]| {
        let mut cluster = Cluster::all_leaders(2, 3);
        offline_at_signal.iter().for_each(|peer| cluster.cut(b, *peer));
        cluster.at(b).engine.begin_shutdown();
        cluster.join(b, offline_at_signal);
        offline_at_exit.iter().for_each(|peer| cluster.cut(b, *peer));
        cluster.stop(b).map(|stop| Vec::from_iter(stop.confirmers()))
    };

    assert_eq!(confirmers(&[c], &[a, c]), Some(vec![a]));
    assert_eq!(confirmers(&[], &[c]), Some(vec![a]));
    assert_eq!(confirmers(&[c], &[a]), Some(vec![c]));
    assert_eq!(confirmers(&[c], &[]), None);
    assert_eq!(confirmers(&[], &[a, c]), None);
}

#[test]
fn cosigner_in_state_recovery_plans_no_stop() {
    let [a, b, _] = members();
    let mut cluster = Cluster::all_leaders(2, 3);
    cluster.reboot_into_pending_recovery(b, &[a]);
    assert_eq!(cluster.stop(b), None);
}

#[test]
fn stop_record_resumes_only_once() {
    for after in [After::Restart, After::Reboot] {
        let [a, b, c] = members();
        let mut cluster = Cluster::all_leaders(2, 3);
        cluster.cut(a, c);
        let mut image = cluster.stop_without(b, &[c]);
        assert!(cluster.resumes(b, &image, after, &[a]));

        cluster.cut(b, a);
        cluster.join(b, &[c]);
        assert!(cluster.signs(b, prevote(5, 1, 6)));

        // A start whose number is new to A is not refused for that.
        cluster.crash(b);
        image.disk.own.number += 5;
        assert!(!cluster.resumes(b, &image, after, &[a]));
        assert!(!cluster.signs(a, prevote(5, 2, 6)));
    }
}

#[test]
fn only_the_named_peers_confirm_a_stop() {
    let [_, b, c] = members();
    let mut cluster = Cluster::all_leaders(2, 3);
    let image = cluster.stop_without(b, &[c]);
    assert!(!cluster.resumes(b, &image, After::Reboot, &[c]));

    let mut cluster = Cluster::all_leaders(3, 5);
    let image = cluster.stop_without(b, &[id(4), id(5)]);
    assert!(!cluster.resumes(b, &image, After::Reboot, &[id(1), id(4)]));
    cluster.join(b, &[id(3)]);
    assert!(cluster.is_state_current(b));
}

#[test]
fn restarted_peer_confirms_a_stop_only_with_the_boot_record() {
    for (after, expected) in [(After::Restart, true), (After::Reboot, false)] {
        let [a, b, c] = members();
        let mut cluster = Cluster::all_leaders(2, 3);
        let image = cluster.stop_without(b, &[c]);
        cluster.restart(a);
        assert_eq!(cluster.resumes(b, &image, after, &[a]), expected);
    }
}

#[test]
fn restored_peer_confirms_a_later_stop() {
    let [a, b, c] = members();
    let mut cluster = Cluster::all_leaders(2, 3);
    let old = cluster.disk(a);
    for _ in 0..2 {
        cluster.reboot(a);
        cluster.join(a, &[b, c]);
    }

    // The peers refuse its first incarnation, so the process begins a second recovery.
    cluster.crash(a);
    cluster.start_with_recovery(a, a, old);
    cluster.join(a, &[b, c]);
    cluster.cut(a, c);

    let image = cluster.stop_without(b, &[c]);
    assert!(cluster.resumes(b, &image, After::Reboot, &[a]));
}

#[test]
fn peer_whose_answer_was_lost_confirms_again_only_from_a_current_disk() {
    for (after, expected) in [(After::Restart, true), (After::Reboot, false)] {
        let [a, b, c] = members();
        let mut cluster = Cluster::all_leaders(2, 3);
        let image = cluster.stop_without(b, &[c]);
        cluster.hold_back(|_, _, message| matches!(message, Message::RecoveryAnswer(_)));
        assert!(!cluster.resumes(b, &image, After::Restart, &[a]));
        assert!(!cluster.take_held().is_empty());

        match after {
            After::Restart => cluster.restart(a),
            After::Reboot => cluster.reboot(a),
        }
        cluster.join(b, &[a]);
        assert_eq!(cluster.is_state_current(b), expected);
    }
}

#[test]
fn two_cosigners_that_stop_at_once_confirm_each_other() {
    let [a, b, c] = members();
    let mut cluster = Cluster::all_leaders(2, 3);
    let images = [a, b].map(|member| cluster.stop_without(member, &[c]));

    assert!(!cluster.resumes(a, &images[0], After::Restart, &[]));
    assert!(cluster.resumes(b, &images[1], After::Restart, &[a]));
    assert!(cluster.signs(a, prevote(5, 1, 6)));
}

#[test]
fn peer_whose_disk_may_be_stale_confirms_no_stop() {
    let [a, b, c] = members();
    let mut cluster = Cluster::all_leaders(2, 3);
    let old = cluster.disk(a);
    let image = cluster.stop_without(b, &[c]);
    assert!(cluster.resumes(clone_of(b), &image, After::Reboot, &[a]));

    cluster.crash(a);
    cluster.start_with_recovery(a, a, old);
    assert!(!cluster.resumes(b, &image, After::Restart, &[a]));
}

#[test]
fn stop_is_not_confirmed_after_its_cosigner_was_refused_for_its_release() {
    let [a, b, c] = members();
    let mut cluster = Cluster::all_leaders(2, 3);
    let image = cluster.stop_without(b, &[c]);

    cluster.input(a, Input::UnsupportedRelease(b));
    assert!(!cluster.resumes(b, &image, After::Reboot, &[a]));
}

/// Stops B. Then A signs height 5 with C, and runs a command.
fn stopped_before(command: Option<KeyCommand>) -> (Cluster, Image) {
    let [a, b, c] = members();
    let mut cluster = Cluster::all_leaders(2, 3);
    let image = cluster.stop_without(b, &[c]);
    cluster.cut(a, b);
    assert!(cluster.signs(a, prevote(5, 1, 6)));
    command.into_iter().for_each(|command| cluster.command(a, command));
    cluster.run();
    (cluster, image)
}

fn limits() -> [KeyCommand; 2] {
    [
        KeyCommand::Pause { ceiling: Height::new(9).unwrap(), after: 0 },
        KeyCommand::HandOver { after: 0 },
    ]
}

#[test]
fn resuming_cosigner_adopts_the_watermark_of_its_confirmer() {
    let [a, b, _] = members();
    let (mut cluster, image) = stopped_before(None);
    assert!(cluster.resumes(b, &image, After::Reboot, &[a]));
    let own = &cluster.cosigners[&b].engine.snapshot().chains[&chain()];
    assert_eq!(own.watermark, Some(prevote(5, 1, 6).hrs()));
}

#[test]
fn limit_of_a_confirmer_makes_a_rebooted_cosigner_wait() {
    let [a, b, _] = members();
    for limit in limits() {
        let (mut cluster, image) = stopped_before(Some(limit));
        assert!(!cluster.resumes(b, &image, After::Reboot, &[a]));
    }
}

#[test]
fn limit_of_a_confirmer_spreads_to_a_restarted_process() {
    let [a, b, c] = members();
    for limit in limits() {
        let (mut cluster, image) = stopped_before(Some(limit));
        assert!(cluster.resumes(b, &image, After::Restart, &[a]));
        cluster.join(b, &[c]);
        assert!(!cluster.signs(b, prevote(10, 1, 6)));
    }
}
