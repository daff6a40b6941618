//! Small histories of a cluster's records. `scripts/model convergence` searches all of them.

mod pause_approval;

use super::{Binding, Form, Ledger, Occasion, Stop, Stops};
use crate::types::{ChainId, Height, KeyId, MemberId, Threshold, UnixMillis};
use crate::watermark::pair::newest;
use crate::watermark::slot::{decode, encode};
use crate::watermark::{
    FileCondition, InactiveReason, KeyEvent, KeyState, PeerReport, Record, Reports, Stored, bind,
    converge, execute, holders_stopped_alone, transition,
};

/// The clock stands still, so it can order nothing.
const NOW: UnixMillis = UnixMillis(0);
const EXPORT: KeyEvent<'_> = KeyEvent::HandOver;
const CLEAR: KeyEvent<'_> = KeyEvent::SetCeiling(None);

fn height(height: i64) -> Height {
    Height::new(height).unwrap()
}

fn ceiling(at: i64) -> KeyEvent<'static> {
    KeyEvent::SetCeiling(Some(height(at)))
}

fn raise(to: i64) -> KeyEvent<'static> {
    KeyEvent::Raise(height(to), FileCondition::Current)
}

struct Cluster {
    records: Vec<Record>,
    threshold: Threshold,
}

impl Cluster {
    fn new(t: u16, n: u16) -> Self {
        Self {
            records: vec![Record::floor(height(5), NOW); n.into()],
            threshold: Threshold::new(t, n).unwrap(),
        }
    }

    /// Runs a `state` command.
    fn run(&mut self, members: &[usize], event: KeyEvent<'_>) -> &mut Self {
        for &at in members {
            self.records[at] =
                transition(Some(&self.records[at]), event, NOW).unwrap().record().clone();
        }
        self
    }

    fn peers(&self, at: usize, members: &[usize]) -> Vec<PeerReport> {
        members
            .iter()
            .filter(|peer| **peer != at)
            .map(|peer| self.records[*peer].clone().into())
            .collect()
    }

    fn reports<'a>(&self, peer_reports: &'a [PeerReport]) -> Reports<'a> {
        Reports { peer_reports, threshold: self.threshold, min_generation: 0 }
    }

    /// One cosigner merges the records of its connected peers.
    fn hear(&mut self, at: usize, from: &[usize]) -> &mut Self {
        if let Some(next) = converge(&self.records[at], self.reports(&self.peers(at, from)), NOW) {
            self.records[at] = next.record().clone();
        }
        self
    }

    fn connect(&mut self, members: &[usize]) -> &mut Self {
        for at in members.repeat(4) {
            self.hear(at, members);
        }
        self
    }

    fn restore(&mut self, at: usize, image: Option<&Record>, from: &[usize]) -> &mut Self {
        let peers = self.peers(at, from);
        let event = KeyEvent::Recover(self.reports(&peers));
        self.records[at] = transition(image, event, NOW).unwrap().record().clone();
        self
    }

    /// Restores a backup whose settings lack the chain.
    fn restore_unserved(&mut self, at: usize, from: &[usize]) -> &mut Self {
        let peers = self.peers(at, from);
        let event = KeyEvent::RecoverUnserved(self.reports(&peers));
        self.records[at] = transition(None, event, NOW).unwrap().record().clone();
        self
    }

    /// The fewest peers that complete a cosigner's state recovery.
    fn peers_needed_by(&self, at: usize) -> Vec<usize> {
        let n = self.records.len();
        (1..=Threshold::in_every_set(n)).map(|distance| (at + distance) % n).collect()
    }

    /// The cosigners that would sign any later height.
    fn signers(&self) -> Vec<usize> {
        (0..self.records.len()).filter(|at| self.records[*at].state() == KeyState::Active).collect()
    }
}

const ALL: &[usize] = &[0, 1, 2];
const NONE: [usize; 0] = [];

/// Cosigner 2 has missed the lifting of a stop.
fn lifted_without_the_last(stop: KeyEvent<'_>, lift: KeyEvent<'_>) -> Cluster {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(ALL, stop).connect(ALL).run(&[0, 1], lift).connect(&[0, 1]);
    assert_eq!(cluster.signers(), [0, 1]);
    cluster
}

#[test]
fn stop_spreads_and_is_lifted_only_by_a_threshold() {
    for (stop, lift) in [(ceiling(9), CLEAR), (EXPORT, raise(20))] {
        let mut cluster = Cluster::new(2, 3);
        assert_eq!(cluster.run(&[0], stop).connect(ALL).signers(), NONE);
        assert_eq!(cluster.run(&[1], lift).connect(ALL).signers(), NONE);
        assert_eq!(cluster.run(&[2], lift).connect(ALL).signers(), ALL);
    }
}

#[test]
fn one_peer_passes_a_lifting_on_with_its_floor() {
    let mut cluster = lifted_without_the_last(EXPORT, raise(20));
    assert_eq!(cluster.connect(&[1, 2]).signers(), ALL);
    assert_eq!(cluster.records[2].hrs().unwrap().height, height(20));
}

#[test]
fn restored_disk_does_not_bring_a_lifted_stop_back() {
    for is_lost in [false, true] {
        let mut cluster = lifted_without_the_last(ceiling(9), CLEAR);
        let image = Some(cluster.records[2].clone()).filter(|_| !is_lost);
        assert_eq!(cluster.restore(1, image.as_ref(), ALL).connect(ALL).signers(), ALL);
    }
}

/// Cosigners 1 and 2 approve a lifting while they are stopped, and return to their earlier disks.
/// Their images with the approvals are restored later.
fn restore_undone_approvals(cluster: &mut Cluster, lift: KeyEvent<'_>) {
    for at in [1, 2] {
        let image = transition(Some(&cluster.records[at]), lift, NOW).unwrap().record().clone();
        cluster.restore(at, Some(&image.without_undecided_approvals()), ALL).connect(ALL);
    }
}

#[test]
fn approvals_on_stale_disks_lift_nothing_until_they_are_repeated() {
    for (stop, lift, again) in [(ceiling(9), CLEAR, CLEAR), (EXPORT, raise(20), raise(21))] {
        let mut cluster = Cluster::new(2, 3);
        restore_undone_approvals(cluster.run(ALL, stop).connect(ALL), lift);
        assert_eq!(cluster.signers(), NONE);
        assert_eq!(cluster.run(&[1, 2], again).connect(ALL).signers(), ALL);
    }
}

#[test]
fn approvals_on_stale_disks_do_not_activate_a_staged_key() {
    for (t, n) in [(2, 2), (2, 3), (3, 4), (3, 5), (4, 6)] {
        let mut cluster = Cluster::new(t, n);
        cluster.records.fill(Record::staged(NOW));
        let all = Vec::from_iter(0..usize::from(n));
        let staged = Record::staged(NOW);
        let image = transition(Some(&staged), raise(20), NOW).unwrap().record().clone();

        for at in 0..all.len() {
            let answering = cluster.peers_needed_by(at);
            cluster.restore(at, Some(&image.clone().without_undecided_approvals()), &answering);
            assert_eq!(cluster.signers(), NONE, "{t} of {n}, cosigner {at}");
            assert_eq!(cluster.connect(&all).signers(), NONE, "{t} of {n}, cosigner {at}");
        }
    }
}

#[test]
fn signing_key_survives_the_loss_of_an_old_approval() {
    for (t, n) in [(2, 2), (2, 3), (3, 4)] {
        let mut cluster = Cluster::new(t, n);
        let online = Vec::from_iter(0..usize::from(t));
        let image = cluster.run(&[0], EXPORT).run(&[0], raise(6)).records[0].clone();
        assert!(image.ledger().is_undecided());

        cluster.restore(0, Some(&image.without_undecided_approvals()), &online).connect(&online);
        assert_eq!(cluster.signers().len(), usize::from(n), "{t} of {n}");
    }
}

#[test]
fn stale_disk_without_its_approval_learns_the_lifting() {
    for (stop, lift) in [(ceiling(9), CLEAR), (EXPORT, raise(20))] {
        let mut cluster = Cluster::new(2, 3);
        let image = cluster.run(ALL, stop).connect(ALL).run(&[0], lift).records[0].clone();
        cluster.run(&[1], lift).connect(ALL);
        cluster.restore(0, Some(&image.without_undecided_approvals()), ALL);
        assert_eq!(cluster.connect(ALL).signers(), ALL);
    }
}

#[test]
fn export_on_all_outnumbers_an_approval_that_no_peer_has_heard_of() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(&[0], EXPORT).run(&[0], raise(6)).run(ALL, EXPORT).connect(ALL);
    assert_eq!(cluster.run(&[1], raise(20)).connect(ALL).signers(), NONE);
}

#[test]
fn earlier_approval_does_not_count_for_a_repeated_stop() {
    for repeated_on in [0, 1] {
        let mut cluster = Cluster::new(2, 3);
        cluster.run(ALL, ceiling(9)).connect(ALL).run(&[0], CLEAR).connect(ALL);
        cluster.run(&[repeated_on], ceiling(9)).connect(ALL);
        assert_eq!(cluster.run(&[2], CLEAR).connect(ALL).signers(), NONE);
    }
}

#[test]
fn approval_keeps_the_stop_for_a_peer_that_missed_it() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(&[0, 1], ceiling(9)).connect(&[0, 1]).run(&[0], CLEAR);
    assert_eq!(cluster.connect(&[0, 2]).signers(), NONE);
}

#[test]
fn stop_that_is_withdrawn_before_a_start_does_not_spread() {
    let mut cluster = Cluster::new(2, 3);
    assert_eq!(cluster.run(&[0], EXPORT).run(&[0], raise(6)).connect(&[0, 1]).signers(), ALL);
}

#[test]
fn missed_lifting_does_not_lift_a_new_stop() {
    let mut cluster = lifted_without_the_last(ceiling(9), CLEAR);
    assert_eq!(cluster.run(&[0, 2], ceiling(9)).connect(&[1, 2]).signers(), [1]);
    assert_eq!(cluster.connect(ALL).signers(), NONE);
}

#[test]
fn ceiling_is_raised_one_cosigner_at_a_time() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(ALL, ceiling(9)).connect(ALL);
    for (at, expected) in [(0, 9), (1, 50)] {
        cluster.run(&[at], ceiling(50)).connect(ALL);
        assert!(cluster.records.iter().all(|own| own.ceiling() == Some(height(expected))));
    }
}

#[test]
fn one_malicious_cosigner_of_four_neither_imposes_nor_lifts_a_stop() {
    let (mut cluster, all) = (Cluster::new(3, 4), &[0, 1, 2, 3]);
    assert_eq!(cluster.run(&[3], ceiling(9)).connect(all).signers(), [0, 1, 2]);

    cluster.run(all, ceiling(9)).connect(all);
    let pauses =
        Stops { approved: u64::MAX, contested: u64::MAX, lifted: u64::MAX, ..Stops::default() };
    cluster.records[3] =
        Ledger { pauses, ..Ledger::default() }.applied_to(Record::never_signed(NOW));
    assert_eq!(cluster.connect(all).signers(), [3]);

    // It has not used up the numbers.
    for (event, signers) in [(CLEAR, 4), (ceiling(9), 1)].repeat(2) {
        assert_eq!(cluster.run(ALL, event).connect(all).signers().len(), signers);
    }
}

#[test]
fn repeated_pause_takes_the_number_of_a_cosigner_that_has_lowered_its_ceiling() {
    let (mut cluster, all) = (Cluster::new(3, 4), &[0, 1, 2, 3]);
    cluster.run(&[3], ceiling(10)).run(all, ceiling(9)).connect(all);
    for at in 0..3 {
        let peers = cluster.peers(at, all);
        let next = execute(&cluster.records[at], ceiling(9), cluster.reports(&peers), NOW);
        cluster.records[at] = next.unwrap().record().clone();
    }
    assert_eq!(cluster.connect(ALL).run(ALL, CLEAR).connect(ALL).connect(all).signers(), all);
}

#[test]
fn approved_pause_does_not_let_a_malicious_cosigner_use_up_the_numbers() {
    let cluster = Cluster::new(3, 4);
    let pauses = Stops { held: vec![Stop { number: u64::MAX, level: 9 }], ..Stops::default() };
    let lie = Ledger { pauses, ..Ledger::default() }.applied_to(Record::never_signed(NOW));
    let next = execute(&cluster.records[0], ceiling(9), cluster.reports(&[lie.into()]), NOW);
    assert!(Occasion::from_record(next.unwrap().record()).pause < u64::MAX >> 16);
}

#[test]
fn cosigner_is_stopped_alone_if_its_peers_do_not_adopt_its_stop() {
    let all = &[0, 1, 2, 3];
    let stopped_alone = |cluster: &Cluster| {
        let holders = (1..).map(|id| MemberId::new(id).unwrap()).zip(cluster.records.clone());
        holders_stopped_alone(&holders.collect(), cluster.threshold)
    };
    let last = [MemberId::new(4).unwrap()].into();

    for (stop, lift) in [(ceiling(9), CLEAR), (EXPORT, raise(20))] {
        assert_eq!(stopped_alone(Cluster::new(3, 4).run(&[3], stop).connect(all)), last);
        assert!(stopped_alone(Cluster::new(3, 4).run(&[2, 3], stop)).is_empty());

        // A missed lifting is no stop.
        let mut cluster = Cluster::new(3, 4);
        cluster.run(all, stop).connect(all).run(ALL, lift).connect(ALL);
        assert!(stopped_alone(&cluster).is_empty());
    }

    let mut cluster = Cluster::new(3, 4);
    assert_eq!(stopped_alone(cluster.run(all, ceiling(50)).run(&[3], ceiling(9))), last);
    assert!(stopped_alone(Cluster::new(3, 4).run(&[3], KeyEvent::LeaveOut)).is_empty());

    let mut cluster = Cluster::new(3, 4);
    cluster.records[3] = cluster.records[3].clone().suspended(height(5));
    assert_eq!(stopped_alone(&cluster), last);
}

#[test]
fn missing_settings_stop_only_their_cosigner() {
    let mut cluster = Cluster::new(2, 3);
    assert_eq!(cluster.run(&[2], KeyEvent::LeaveOut).connect(&[1, 2]).signers(), [0, 1]);
    assert_eq!(cluster.connect(ALL).signers(), ALL);
}

#[test]
fn state_recovery_does_not_reactivate_a_key() {
    let mut cluster = Cluster::new(2, 3);
    let left_out = cluster.run(&[2], KeyEvent::LeaveOut).records[2].clone();
    assert_eq!(cluster.restore(2, Some(&left_out), ALL).signers(), [0, 1]);
}

#[test]
fn removal_on_all_survives_a_restore_and_ends_with_a_threshold() {
    let mut cluster = Cluster::new(2, 3);
    let image = cluster.records[0].clone();
    assert_eq!(cluster.run(ALL, KeyEvent::LeaveOut).restore(0, Some(&image), ALL).signers(), NONE);
    assert_eq!(cluster.run(&[0, 1], raise(20)).connect(ALL).signers(), ALL);
}

#[test]
fn missed_lifting_does_not_activate_a_key_that_the_peers_have_removed_since() {
    let mut cluster = Cluster::new(3, 5);
    cluster.run(&[0], EXPORT).connect(&[0, 1, 2, 3, 4]).run(ALL, raise(20)).connect(&[0, 1, 2, 3]);
    assert_eq!(cluster.run(&[0, 1, 2, 3], KeyEvent::LeaveOut).connect(&[3, 4]).signers(), NONE);
}

#[test]
fn first_use_survives_the_loss_of_each_disk_and_names_only_its_stop() {
    let mut cluster = Cluster::new(2, 3);
    let own = &cluster.run(ALL, ceiling(9)).connect(ALL).records[0];
    let binding = Binding { occasion: Occasion::from_record(own), at_unix_ms: 0 };
    cluster.records[0] = bind(own, Form::Resume, binding).record().clone();
    let is_permitted = |cluster: &Cluster| {
        let own = &cluster.records[0];
        own.ledger().first_use(Form::Resume).unwrap().occasion.permits(Form::Resume, own)
    };

    assert!(is_permitted(
        cluster.restore(2, None, ALL).restore(1, None, ALL).restore(0, None, ALL)
    ));
    assert!(!is_permitted(cluster.run(ALL, CLEAR).connect(ALL).run(ALL, ceiling(9))));
}

#[test]
fn ledger_is_bounded() {
    let mut cluster = Cluster::new(2, 3);
    for at in 9..30 {
        cluster.run(&[0], ceiling(at)).connect(ALL);
    }
    assert_eq!(cluster.records[1].ceiling(), Some(height(9)));
    assert!(cluster.records[1].ledger().pauses.is_bounded());

    fn largest<L: Copy>(level: L) -> Stops<L> {
        let number = u64::MAX;
        Stops {
            held: vec![Stop { number, level }; 3],
            approved: number,
            contested: number,
            lifted: number,
            approved_date: number,
            ..Stops::default()
        }
    }
    let (pauses, handovers) = (largest(i64::MAX), largest(InactiveReason::HandedOver));
    let recovery = Some(super::RecoveryStop { id: u64::MAX, was_stopped: false });
    let (left_out, new_since) = (Some(u64::MAX), Some(u64::MAX));
    let mut ledger = Ledger {
        pauses,
        pause_approval: Some((i64::MAX, u64::MAX, u64::MAX, u64::MAX, 8).into()),
        handovers,
        left_out,
        is_dropped: true,
        first_uses: [None; 3],
        recovery,
        new_since,
        in_use_since: new_since,
        unchecked: Some(super::Unchecked::Addition),
    };
    let record = ledger
        .clone()
        .applied_to(Record::never_signed(NOW))
        .with_resumed_through(Some(height(i64::MAX)));
    ledger.first_uses =
        [Some(Binding { occasion: Occasion::from_record(&record), at_unix_ms: u64::MAX }); 3];
    let json = serde_json::to_vec(&ledger).unwrap();
    assert!(json.len() < Ledger::MAX_BYTES, "{} bytes", json.len());
    assert_eq!(Ledger::from_bytes(&json).as_ref(), Some(&ledger));

    ledger.pauses.held.push(Stop { number: 1, level: 1 });
    assert_eq!(Ledger::from_bytes(&serde_json::to_vec(&ledger).unwrap()), None);
}

#[test]
fn torn_write_neither_loses_the_ledger_nor_separates_a_lifting_from_its_floor() {
    let cluster = lifted_without_the_last(EXPORT, raise(20));
    let (lifted, stopped) = (&cluster.records[0], &cluster.records[2]);
    let slot = |seq, record: &Record| {
        let (chain, key) = (ChainId::new("c").unwrap(), KeyId::from_bytes([1; 32]));
        encode(&Stored { chain, key, seq, record: record.clone() }).unwrap()
    };

    let only_ledger_written = [&slot(2, stopped)[..512], &slot(4, lifted)[512..]].concat();
    assert_eq!(decode(&only_ledger_written).unwrap().record.ledger().handovers.lifted, 0);

    let only_record_written =
        [&slot(4, lifted)[..512], &slot(2, lifted)[512..], &slot(3, lifted)].concat();
    assert_eq!(newest(&only_record_written).unwrap().record.ledger(), lifted.ledger());
}

#[test]
fn lost_state_is_left_out_with_a_peer_unless_another_is_signing() {
    let active = Record::floor(height(5), NOW);
    let record = active.clone().with_inactive_reason(Some(InactiveReason::LeftOut));
    let peers = [PeerReport { record, is_served: false }, active.into()];

    for (answers, expected) in [(1, KeyState::LeftOut), (2, KeyState::Active)] {
        let reports = Reports {
            peer_reports: &peers[..answers],
            threshold: Threshold::new(2, 3).unwrap(),
            min_generation: 0,
        };
        assert_eq!(
            transition(None, KeyEvent::Recover(reports), NOW).unwrap().record().state(),
            expected
        );
    }
}

#[test]
fn malicious_cosigner_cannot_prolong_a_handover_by_leaving_the_chain_out() {
    let (mut cluster, all) = (Cluster::new(3, 4), &[0, 1, 2, 3]);
    cluster.run(ALL, EXPORT).connect(ALL);

    for at in 0..3 {
        let lie = Ledger { left_out: Some(u64::MAX), ..Ledger::default() };
        cluster.records[3] = lie.applied_to(Record::never_signed(NOW));
        cluster.run(&[at], raise(20)).connect(all);
    }
    assert!(cluster.signers().starts_with(ALL));
}

/// The record of a key that each `KeyState`, and a cluster recovery, can leave.
fn in_every_state() -> [Record; 6] {
    let active = Record::floor(height(5), NOW);
    let after = |event| transition(Some(&active), event, NOW).unwrap().record().clone();
    let suspended = active.clone().suspended(height(5));
    let recovered = crate::added_key::lost_key(20, NOW);
    [after(EXPORT), after(KeyEvent::LeaveOut), Record::staged(NOW), suspended, recovered, active]
}

fn removed(own: &Record) -> Record {
    let reports =
        Reports { peer_reports: &[], threshold: Threshold::new(2, 3).unwrap(), min_generation: 0 };
    execute(own, KeyEvent::LeaveOut, reports, NOW).unwrap().record().clone()
}

#[test]
fn removal_in_any_state_is_a_stop_that_one_restored_cosigner_cannot_lift() {
    for own in in_every_state() {
        let stopped = removed(&own);
        assert!(stopped.is_removed() && !own.is_removed(), "{own:?}");
        assert_eq!(removed(&stopped), stopped);
        assert!(
            !Occasion::from_record(&own).permits_begin(&stopped)
                || own.state() == KeyState::LeftOut
        );
        assert_eq!(
            (stopped.is_staged(), stopped.suspended_at(), stopped.recovery_stop()),
            (own.is_staged(), own.suspended_at(), own.recovery_stop())
        );
        let is_exportable = |own| transition(Some(own), EXPORT, NOW).is_ok();
        assert_eq!(is_exportable(&stopped), is_exportable(&own));

        let mut cluster = Cluster::new(2, 3);
        cluster.records.fill(stopped);
        cluster.restore(2, Some(&own), &[0, 1]);
        if own.suspended_at().is_some() {
            cluster.run(&[2], KeyEvent::Resume(height(9)));
        }
        assert_eq!(cluster.connect(ALL).signers(), NONE, "{own:?}");

        let last = Record::floor(height(30), NOW);
        let begin = KeyEvent::Activate { last: last.mark().unwrap(), active: &[] };
        assert_eq!(cluster.run(&[2], begin).connect(ALL).signers(), NONE, "{own:?}");
        assert_eq!(cluster.run(&[1], begin).connect(ALL).signers(), ALL, "{own:?}");
    }
}

#[test]
fn suspended_chain_that_most_settings_have_dropped_is_not_resumed() {
    let mut cluster = Cluster::new(2, 3);
    cluster.records.fill(Record::floor(height(5), NOW).suspended(height(5)));
    cluster.run(&[0, 1], KeyEvent::LeaveOut).connect(ALL);
    assert_eq!(cluster.records[0].state(), KeyState::Suspended(height(5)));
    assert_eq!(cluster.run(ALL, KeyEvent::Resume(height(9))).connect(ALL).signers(), NONE);
}

#[test]
fn chain_that_is_dropped_before_its_lifting_is_confirmed_needs_new_approvals() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(ALL, EXPORT).connect(ALL).run(ALL, raise(20));
    assert!(cluster.records.iter().all(|record| record.ledger().needs_no_approval()));

    cluster.run(ALL, KeyEvent::LeaveOut);
    assert!(!cluster.records.iter().any(|record| record.ledger().needs_no_approval()));
    assert_eq!(cluster.connect(ALL).signers(), NONE);
    assert_eq!(cluster.run(&[0, 1], raise(30)).connect(ALL).signers(), ALL);
}

#[test]
fn one_cosigner_that_drops_a_chain_before_its_lifting_is_confirmed_stops_nobody() {
    for recovers in [false, true] {
        let mut cluster = Cluster::new(2, 3);
        cluster.run(ALL, EXPORT).connect(ALL).run(ALL, raise(20)).run(&[0], KeyEvent::LeaveOut);
        if recovers {
            let own = cluster.records[1].clone();
            cluster.restore(1, Some(&own), ALL);
        }
        assert_eq!(cluster.connect(ALL).signers(), ALL, "{recovers}");
    }
}

#[test]
fn chain_that_all_have_dropped_stays_inactive_although_one_has_missed_a_lifting() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(ALL, EXPORT).connect(ALL).run(&[1, 2], raise(20));
    let image = cluster.records[2].clone();

    cluster.run(ALL, KeyEvent::LeaveOut).restore(2, Some(&image), ALL);
    assert_eq!(cluster.connect(&[0, 2]).signers(), NONE);
}

#[test]
fn dropped_chain_does_not_return_with_a_lifting_that_was_missed() {
    for knows_the_stop in [false, true] {
        let mut cluster = Cluster::new(2, 3);
        let stopped = if knows_the_stop { ALL } else { &[1, 2] };
        cluster.run(stopped, EXPORT).connect(stopped).run(&[1, 2], raise(20)).connect(&[1, 2]);

        cluster.run(&[0, 1], KeyEvent::LeaveOut);
        assert_eq!(cluster.connect(&[0, 2]).signers(), [2], "{knows_the_stop}");
        assert_eq!(cluster.connect(ALL).signers(), NONE, "{knows_the_stop}");
        assert_eq!(cluster.run(&[1, 2], raise(30)).connect(ALL).signers(), ALL);
    }
}

#[test]
fn missed_activation_and_one_dropped_chain_stop_nobody() {
    for is_staged in [false, true] {
        for recovers in [false, true] {
            let mut cluster = Cluster::new(2, 3);
            if is_staged {
                cluster.records.fill(Record::staged(NOW));
            } else {
                cluster.run(ALL, EXPORT);
            }

            cluster.connect(ALL).run(&[0, 1], raise(20)).run(&[0], KeyEvent::LeaveOut);
            if recovers {
                let own = cluster.records[1].clone();
                cluster.restore(1, Some(&own), ALL);
            }
            assert_eq!(cluster.connect(ALL).signers(), ALL, "{is_staged}, {recovers}");
        }
    }
}

#[test]
fn cosigner_that_has_dropped_a_chain_counts_for_its_removal_despite_a_missed_lifting() {
    let mut cluster = lifted_without_the_last(EXPORT, raise(20));
    let image = cluster.records[0].clone();

    cluster.run(ALL, KeyEvent::LeaveOut);
    assert_eq!(cluster.restore(0, Some(&image), ALL).signers(), NONE);
}

#[test]
fn suspended_chain_that_all_have_dropped_is_not_resumed_after_each_was_restored() {
    let mut cluster = Cluster::new(2, 3);
    cluster.records.fill(Record::floor(height(5), NOW).suspended(height(5)));
    cluster.run(ALL, KeyEvent::LeaveOut);
    for at in ALL {
        cluster.restore_unserved(*at, ALL);
    }
    assert_eq!(cluster.run(ALL, KeyEvent::Resume(height(9))).connect(ALL).signers(), NONE);
}

#[test]
fn cosigner_that_is_restored_without_a_chain_has_dropped_it() {
    let mut cluster = lifted_without_the_last(EXPORT, raise(20));
    cluster.connect(ALL).restore_unserved(0, ALL).run(&[1], KeyEvent::LeaveOut);
    assert_eq!(cluster.connect(&[0, 2]).signers(), [2]);
}

#[test]
fn activation_is_not_undone_while_its_approvals_are_on_the_way() {
    let (mut cluster, all) = (Cluster::new(3, 5), &[0, 1, 2, 3, 4]);
    let before = cluster.run(all, EXPORT).connect(all).run(all, KeyEvent::LeaveOut).records.clone();
    let after = cluster.run(ALL, raise(20)).connect(ALL).records.clone();

    cluster.records[1..3].clone_from_slice(&before[1..3]);
    cluster.hear(4, all).hear(4, all);

    cluster.records[1..3].clone_from_slice(&after[1..3]);
    assert_eq!(cluster.connect(all).signers(), all);
}

#[test]
fn cosigner_that_has_the_chain_back_before_an_activation_follows_one_peer() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(ALL, KeyEvent::LeaveOut).connect(ALL).run(&[1, 2], raise(20)).connect(&[1, 2]);
    assert_eq!(cluster.connect(&[0, 2]).signers(), ALL);
}

#[test]
fn missed_lifting_is_no_approval_by_a_cosigner_that_has_dropped_the_chain() {
    let mut cluster = lifted_without_the_last(EXPORT, raise(20));
    let ledger = cluster.run(&[2], KeyEvent::LeaveOut).connect(&[1, 2]).records[2].ledger();
    assert_eq!(ledger.handovers.lifted, 1);
    assert!(!ledger.is_awaiting_activation());
}

#[test]
fn approval_from_before_a_chain_was_dropped_does_not_count() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(ALL, EXPORT).connect(ALL).run(&[1], raise(20));
    cluster.run(ALL, KeyEvent::LeaveOut).connect(&[0, 2]);

    let own = cluster.run(&[2], raise(20)).records[2].clone();
    assert_eq!(cluster.restore(2, Some(&own), ALL).connect(&[0, 2]).signers(), NONE);
}

#[test]
fn dropped_chain_does_not_return_although_all_report_the_missed_lifting() {
    let mut cluster = lifted_without_the_last(EXPORT, raise(20));
    cluster.run(&[1, 2], KeyEvent::LeaveOut);

    let peers = cluster.peers(2, ALL);
    let next = converge(&cluster.records[2], cluster.reports(&peers), NOW).unwrap();
    assert!(!next.record().state().is_active());
}
