//! Histories that decide whether a pause silences the alerts.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{ALL, CLEAR, Cluster, NONE, NOW, ceiling, height, lifted_without_the_last, raise};
use crate::types::Threshold;
use crate::watermark::ledger::SurvivingState;
use crate::watermark::{Record, Reports, doubt_pause, execute, transition};

impl Cluster {
    /// Runs `chain pause`, which a threshold has approved.
    fn pause(&mut self, members: &[usize], at: i64) -> &mut Self {
        let reports = Reports { peer_reports: &[], threshold: self.threshold, min_generation: 0 };
        for &member in members {
            let next = execute(&self.records[member], ceiling(at), reports, NOW).unwrap();
            self.records[member] = next.record().clone();
        }
        self
    }

    /// Rewrites the records as a reboot does, and as version 0.4.0 stores them.
    fn forget_approvals(&mut self, members: &[usize]) -> &mut Self {
        for &member in members {
            self.records[member] = doubt_pause(&self.records[member]).record().clone();
        }
        self
    }

    /// The cosigners that hold the approval.
    fn holders(&self) -> Vec<usize> {
        let is_holder = |at: &usize| self.records[*at].is_pause_approved(self.threshold);
        (0..self.records.len()).filter(is_holder).collect()
    }
}

#[test]
fn pause_is_approved_only_by_a_threshold_of_operators() {
    let mut cluster = Cluster::new(2, 3);
    assert_eq!(cluster.run(&[0], ceiling(9)).connect(ALL).signers(), NONE);
    assert_eq!(cluster.run(&[0], ceiling(9)).connect(ALL).holders(), NONE);
    assert_eq!(cluster.run(&[1], ceiling(9)).connect(&[0, 1]).holders(), [0, 1]);
    assert_eq!(cluster.connect(&[1, 2]).run(&[0], ceiling(9)).connect(ALL).holders(), ALL);
    assert_eq!(cluster.run(ALL, ceiling(9)).connect(ALL).holders(), ALL);

    assert_eq!(cluster.restore(0, None, ALL).holders(), ALL);
    assert_eq!(cluster.run(&[2], ceiling(8)).connect(ALL).holders(), NONE);
    assert_eq!(cluster.pause(&[0, 1], 8).connect(ALL).holders(), ALL);
}

#[test]
fn operator_who_agrees_to_lift_a_ceiling_no_longer_counts_for_it() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(&[0], ceiling(9)).connect(ALL).run(&[0], CLEAR);
    assert_eq!(cluster.run(&[1], ceiling(9)).connect(ALL).run(&[1], ceiling(9)).signers(), NONE);
    assert_eq!(cluster.connect(ALL).holders(), NONE);
}

#[test]
fn raised_ceiling_needs_its_own_approval() {
    let mut cluster = Cluster::new(2, 3);
    assert_eq!(cluster.pause(ALL, 9).run(&[0], ceiling(50)).connect(ALL).holders(), NONE);
    assert_eq!(cluster.run(&[1], ceiling(50)).connect(ALL).holders(), ALL);

    cluster.run(&[0], ceiling(70)).connect(ALL).run(&[1], ceiling(90)).connect(ALL);
    assert!(cluster.records[2].ceiling() > Some(height(50)));
    assert_eq!(cluster.holders(), NONE);
}

#[test]
fn ceiling_that_a_bare_threshold_raises_in_turn_is_approved() {
    for (t, n) in [(2, 2), (2, 3), (3, 4), (3, 5), (4, 6), (5, 7)] {
        let (mut cluster, all) = (Cluster::new(t, n), &Vec::from_iter(0..usize::from(n)));
        cluster.pause(all, 9).connect(all);
        for at in 0..t.into() {
            assert!(at == 0 || cluster.holders().is_empty(), "{at} of {t}-of-{n}");
            cluster.run(&[at], ceiling(50)).connect(all);
        }
        assert!(cluster.records.iter().all(|own| own.ceiling() == Some(height(50))));
        assert_eq!(&cluster.holders(), all, "{t}-of-{n}");
    }
}

#[test]
fn raise_on_further_cosigners_keeps_the_approval() {
    let (mut cluster, all) = (Cluster::new(3, 5), &[0, 1, 2, 3, 4]);
    cluster.pause(all, 9).connect(all);
    cluster.run(&[0], ceiling(50)).connect(all).run(&[1], ceiling(50)).connect(all);
    assert_eq!(cluster.run(&[2, 3], ceiling(50)).connect(&[0, 1, 2]).holders(), [0, 1, 2]);
    assert_eq!(cluster.connect(all).holders(), all);
}

#[test]
fn resume_without_the_last_raiser_ends_the_approval() {
    let (mut cluster, all) = (Cluster::new(3, 4), &[0, 1, 2, 3]);
    cluster.pause(all, 9).connect(all);
    (0..3).for_each(|at| _ = cluster.run(&[at], ceiling(50)).connect(all));
    cluster.run(&[0, 1, 3], CLEAR).connect(&[0, 1, 3]);

    assert_eq!(cluster.connect(all).run(&[0], ceiling(50)).connect(all).signers(), NONE);
    assert_eq!(cluster.holders(), NONE);
}

#[test]
fn approval_of_a_lifted_pause_does_not_cover_the_next() {
    let mut cluster = lifted_without_the_last(ceiling(9), CLEAR);
    assert_eq!(cluster.run(&[0], ceiling(9)).connect(ALL).holders(), NONE);
    assert_eq!(cluster.signers(), NONE);

    // A repeat makes the lifted pause provisional again.
    let mut cluster = lifted_without_the_last(ceiling(9), CLEAR);
    assert_eq!(cluster.run(&[0, 2], ceiling(9)).connect(ALL).holders(), NONE);
    assert_eq!(cluster.pause(&[0, 2], 9).connect(ALL).holders(), ALL);
}

#[test]
fn pause_that_returns_in_two_of_two_is_not_approved() {
    let (mut cluster, both) = (Cluster::new(2, 2), &[0, 1]);
    let image = cluster.pause(both, 9).connect(both).records[1].clone();
    assert_eq!(cluster.run(both, CLEAR).connect(both).signers(), both);

    assert_eq!(cluster.restore(1, Some(&image), both).signers(), [0]);
    assert_eq!(cluster.holders(), NONE);
    assert_eq!(cluster.connect(both).holders(), NONE);
    assert_eq!(cluster.pause(both, 9).connect(both).holders(), both);
}

#[test]
fn pause_that_returns_without_an_approval_or_a_final_number_is_not_approved() {
    let (mut cluster, both) = (Cluster::new(2, 2), &[0, 1]);
    let image = cluster.run(both, ceiling(9)).forget_approvals(both).records[1].clone();
    cluster.connect(both).run(both, CLEAR).connect(both);
    assert_eq!(cluster.restore(1, Some(&image), both).signers(), [0]);
    assert_eq!(cluster.holders(), NONE);
}

#[test]
fn pause_that_returns_does_not_count_as_a_second_approval() {
    let (mut cluster, both) = (Cluster::new(2, 2), &[0, 1]);
    let provisional = cluster.run(&[1], ceiling(9)).records[1].clone();
    let before_approval = cluster.connect(both).records[1].clone();
    let approved = cluster.pause(both, 9).connect(both).records[1].clone();
    let resumed = cluster.run(both, CLEAR).connect(both).records.clone();

    for image in [provisional, before_approval, approved] {
        cluster.records.clone_from(&resumed);
        cluster.run(&[0], ceiling(9)).restore(1, Some(&image), both).connect(both);
        assert_eq!(cluster.signers(), NONE);
        assert_eq!(cluster.holders(), NONE);
    }
}

#[test]
fn pause_that_returns_beside_a_peer_that_has_lost_its_disk_is_not_approved() {
    let (mut cluster, both) = (Cluster::new(2, 2), &[0, 1]);
    let image = cluster.pause(both, 9).connect(both).records[1].clone();
    cluster.run(both, CLEAR).connect(both).restore(0, None, both);

    // The peer reboots too, and hears of the pause first.
    let peer = cluster.records[0].clone();
    cluster.records[1] = image.clone();
    cluster.restore(0, Some(&peer), both).restore(1, Some(&image), both);
    assert_eq!(cluster.connect(both).signers(), NONE);
    assert_eq!(cluster.holders(), NONE);
    assert_eq!(cluster.run(&[0], ceiling(9)).connect(both).holders(), NONE);
}

#[test]
fn pause_from_before_the_upgrade_needs_a_confirmation() {
    let mut cluster = Cluster::new(2, 3);
    cluster.run(&[0], ceiling(9)).connect(ALL).forget_approvals(ALL);
    assert_eq!(cluster.connect(ALL).holders(), NONE);
    assert!(!cluster.records[0].is_pause_approved(Threshold::STANDALONE));

    assert_eq!(cluster.run(&[0], ceiling(9)).connect(ALL).holders(), NONE);
    assert_eq!(cluster.pause(&[1, 2], 9).connect(ALL).holders(), ALL);
}

#[test]
fn approval_outlasts_a_raised_watermark() {
    let mut cluster = Cluster::new(2, 3);
    assert_eq!(cluster.pause(ALL, 9).run(ALL, raise(9000)).connect(ALL).holders(), ALL);
}

#[test]
fn ceiling_far_below_the_watermark_needs_a_confirmation() {
    for (watermark, expected) in [(1009, ALL), (1010, &NONE)] {
        let mut cluster = Cluster::new(2, 3);
        cluster.run(&[2], raise(watermark)).run(ALL, ceiling(9));
        assert_eq!(cluster.records[2].is_pause_approved(Threshold::STANDALONE), watermark == 1009);
        assert_eq!(cluster.connect(ALL).holders(), expected);
        assert_eq!(cluster.pause(ALL, 9).run(&[0], raise(9000)).connect(ALL).holders(), ALL);
    }
}

#[test]
fn pause_from_before_a_cluster_recovery_is_not_approved() {
    let mut cluster = Cluster::new(2, 3);
    let state = SurvivingState::from_record(&cluster.pause(ALL, 90).records[0]);
    let image = cluster.pause(ALL, 80).records[2].clone();
    cluster.records.fill(state.ledger(20).applied_to(Record::never_signed(NOW)));
    assert_eq!(cluster.connect(ALL).holders(), NONE);

    // The recovery has not seen the number of the image's pause.
    assert_eq!(cluster.restore(2, Some(&image), ALL).connect(ALL).holders(), NONE);

    cluster.records.iter_mut().for_each(|own| *own = own.clone().with_inactive_reason(None));
    assert_eq!(cluster.connect(ALL).pause(ALL, 80).connect(ALL).holders(), ALL);
}

#[test]
fn doubt_ends_every_approval_except_that_of_a_new_ceiling_command() {
    let own = Cluster::new(2, 3).run(&[0], ceiling(9)).records[0].clone();
    let doubted = doubt_pause(&own).record().clone();
    assert!(
        own.is_pause_approved(Threshold::STANDALONE)
            && !doubted.is_pause_approved(Threshold::STANDALONE)
    );
    assert_eq!(doubted.ceiling(), Some(height(9)));

    for (event, expected) in [(raise(20), false), (ceiling(9), true)] {
        let next = transition(Some(&own), event, NOW).unwrap().doubting_pause();
        assert_eq!(next.record().is_pause_approved(Threshold::STANDALONE), expected);
    }
}

#[test]
fn cosigner_that_has_missed_a_resume_passes_no_approval_on() {
    let mut cluster = Cluster::new(2, 3);
    let before = cluster.records.clone();
    let paused = cluster.pause(ALL, 9).connect(ALL).records.clone();

    for images in [before, paused] {
        cluster.records[..2].clone_from_slice(&images[..2]);
        cluster.forget_approvals(&[0, 1]).connect(ALL);
        assert_eq!(cluster.signers(), NONE);
        assert_eq!(cluster.holders(), [2]);
    }
}

#[test]
fn disks_from_before_a_lower_threshold_take_no_approval_from_one_cosigner() {
    let mut cluster = Cluster::new(3, 3);
    cluster.pause(ALL, 9).connect(ALL);

    // Cosigners 0 and 1 have changed to 2-of-3, have resumed, and were restored.
    assert_eq!(cluster.forget_approvals(&[0, 1]).connect(ALL).holders(), [2]);
}

#[test]
fn approval_ends_when_fewer_holders_would_suffice() {
    let (mut cluster, rest) = (Cluster::new(2, 3), &[1, 2]);
    cluster.pause(ALL, 9).connect(ALL);

    // Cosigners 0 and 1 have resumed, and were restored. Then cosigner 0 is removed.
    cluster.forget_approvals(&[0, 1]).threshold = Threshold::new(2, 2).unwrap();
    assert_eq!(cluster.holders(), NONE);
    assert_eq!(cluster.connect(rest).holders(), NONE);
    assert_eq!(cluster.pause(rest, 9).connect(rest).holders(), rest);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Pause,
    Resume,
    SetCeiling,
    Connect,
    TakeImages,
    Restore,
    RestoreFirstImages,
    ChangeThreshold,
}

/// Cosigners that miss a step. IDs outside the cluster stand for nobody.
fn any_absent() -> impl Strategy<Value = Vec<usize>> {
    prop::collection::vec(0..4_usize, 0..4)
}

/// A step, and the cosigners that miss it unless they are the usual ones of its history.
fn any_step() -> impl Strategy<Value = (Step, Option<Vec<usize>>)> {
    let steps = &[
        Step::Pause,
        Step::Resume,
        Step::SetCeiling,
        Step::Connect,
        Step::TakeImages,
        Step::Restore,
        Step::RestoreFirstImages,
        Step::ChangeThreshold,
    ];
    (prop::sample::select(steps), prop::option::of(any_absent()))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn quiet_pause_is_wanted_by_a_threshold_of_operators(
        (t, n) in prop::sample::select(&[(2, 2), (2, 3), (3, 3), (3, 4), (3, 5), (4, 6)]),
        usually_absent in any_absent(),
        steps in prop::collection::vec(any_step(), 8..24),
    ) {
        let mut cluster = Cluster::new(t, n);
        let first_images = cluster.records.clone();
        let mut images = first_images.clone();
        let is_quiet = |it: &Cluster| it.holders().len() >= Threshold::in_every_set(n.into());

        // The operators who have asked for the pause, and have not resumed since.
        let mut wanted_by = BTreeSet::<usize>::new();

        for (step, absent) in steps {
            let absent = absent.as_ref().unwrap_or(&usually_absent);
            let members: &Vec<usize> = &(0..n.into()).filter(|at| !absent.contains(at)).collect();
            let has_quorum = members.len() >= cluster.threshold.t().into();
            match step {
                Step::Pause if has_quorum => {
                    cluster.connect(members).pause(members, 9).connect(members);
                    wanted_by.extend(members);
                    prop_assert!(is_quiet(&cluster));
                }
                Step::Resume if has_quorum => {
                    cluster.connect(members).run(members, CLEAR).connect(members);
                    wanted_by.retain(|at| !members.contains(at));
                }
                Step::SetCeiling => {
                    cluster.run(members, ceiling(9));
                    wanted_by.extend(members);
                }
                Step::TakeImages => images.clone_from(&cluster.records),
                Step::Restore | Step::RestoreFirstImages => {
                    let from = if matches!(step, Step::Restore) { &images } else { &first_images };
                    members.iter().for_each(|at| cluster.records[*at] = from[*at].clone());
                    cluster.forget_approvals(members);
                }
                Step::ChangeThreshold => {
                    let next = if cluster.threshold.t() == t { n } else { t };
                    cluster.threshold = Threshold::new(next, n).unwrap();
                }
                Step::Connect | Step::Pause | Step::Resume => _ = cluster.connect(members),
            }

            if wanted_by.len() < t.into() {
                let mut healed = Cluster { records: cluster.records.clone(), ..cluster };
                healed.connect(&Vec::from_iter(0..n.into()));
                prop_assert!(!is_quiet(&cluster) && !is_quiet(&healed));
            }
        }
    }
}
