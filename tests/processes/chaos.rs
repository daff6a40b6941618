//! Chaos tests. Real cosigners are killed, paused and rolled back, and get wrong clocks and faulty
//! disks, while nodes request signatures for conflicting blocks. All random choices come from a
//! seed. `scripts/chaos` runs these tests for any length of time.
//!
//! After a run, the `oracle` module searches for a double sign in three sources: the signatures
//! that the nodes received, the partial signatures (or approvals, for a whole key) that each
//! cosigner logged, and the watermark files.

pub mod bad_disk;
pub mod beside;
pub mod drive;
mod drive_tests;
pub mod fault_injector;
pub mod figures;
pub mod full_disk;
pub mod limits;
pub mod load;
pub mod log_gap;
pub mod oracle;
mod oracle_tests;
pub mod power_cut;

use std::time::Duration;

use self::bad_disk::FAULTS;
use self::beside::PeripheralFaults;
use self::fault_injector::FaultInjector;
use self::figures::Figures;
use self::full_disk::SmallDisk;
use self::limits::{RunLimits, env_number};
use self::load::{IdleNodes, Load, LoadResults};
use self::log_gap::LogGap;
use self::oracle::History;
use self::power_cut::Recording;
use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::MockNode;
use support::rng::Rng;
use support::trace;
use support::wait::TIMEOUT;
use support::{double_sign_oracle, wait};

/// The block time of the simulated chain.
const BLOCK_INTERVAL: Duration = Duration::from_millis(100);

/// Injects kills, pauses, reboots, disk rollbacks and wrong clocks until the [`RunLimits`] are
/// reached, then runs the oracle.
fn assert_survives_faults(title: &'static str, spec: ClusterSpec) {
    let mut rng = Rng::from_environment();
    let (nodes, spec) = IdleNodes::for_cluster(spec.log_level(double_sign_oracle::LOG_LEVEL));
    let mut cluster = Cluster::new(spec);
    cluster.start_all();

    let load = nodes.start_load(&cluster, &mut rng, BLOCK_INTERVAL);
    let mut injector = FaultInjector::new(cluster, &load, Figures::new(title), rng);
    injector.run(&RunLimits::from_environment());

    let FaultInjector { cluster, mut figures, history, .. } = injector;
    let results = stop_and_check(cluster, load, &history, &mut figures);
    figures.print();

    // A run in which almost nothing is signed proves nothing.
    assert!(
        results.signed * 5 >= results.requests,
        "only {} of {} votes signed",
        results.signed,
        results.requests
    );
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn two_of_three_cluster_survives_crashes_rollbacks_and_clock_skew() {
    assert_survives_faults("2-of-3", ClusterSpec::new(2, 3));
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn three_of_five_cluster_survives_crashes_rollbacks_and_clock_skew() {
    assert_survives_faults("3-of-5", ClusterSpec::new(3, 5));
}

/// Three cosigners that use one whole key survive the same faults as a cluster with shares.
#[test]
#[ignore = "needs a minute; step: chaos"]
fn whole_key_cluster_survives_crashes_rollbacks_and_clock_skew() {
    assert_survives_faults("whole key of 3", ClusterSpec::file(3));
}

/// Stops the load and the cluster, runs the oracle, and adds the totals to `figures`.
fn stop_and_check(
    mut cluster: Cluster,
    load: Load,
    history: &History,
    figures: &mut Figures,
) -> LoadResults {
    let results = load.finish();
    for id in cluster.ids() {
        cluster.terminate(id);
    }

    let totals = oracle::assert_safety(&cluster, history, &results);

    figures.add("votes asked", results.requests);
    figures.add("votes signed", results.signed);
    figures.add("votes denied", results.denied);
    figures.add("votes failed", results.failed);
    figures.add("votes not answered in 1 s", results.timed_out);
    figures.add("shares or approvals given", u64::try_from(totals.releases).unwrap());
    figures.add("signatures whose log lines a kill lost", u64::try_from(totals.unlogged).unwrap());
    figures.add("double signs", 0);
    results
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn cluster_keeps_signing_with_one_slow_stuck_failing_or_full_disk() {
    trace::require();

    let mut rng = Rng::from_environment();
    let (nodes, spec) =
        IdleNodes::for_cluster(ClusterSpec::new(2, 3).log_level(double_sign_oracle::LOG_LEVEL));
    let mut cluster = Cluster::new(spec);
    cluster.start_all();
    let load = nodes.start_load(&cluster, &mut rng, BLOCK_INTERVAL);

    let mut figures = Figures::new("2-of-3");
    let mut history = History::default();
    let duration = Duration::from_millis(700);
    for _ in 0..env_number("COSIGNER_CHAOS_ROUNDS", 1) {
        for fault in FAULTS {
            let context = (&mut rng, &mut figures, &mut history.log_gaps);
            bad_disk::inject(&mut cluster, &load, fault, duration, context);
        }
    }

    cluster.wait_all_ready();
    stop_and_check(cluster, load, &history, &mut figures);
    figures.print();
}

/// With all three disks full, only the watermarks can be written, which is enough to keep signing.
#[test]
#[ignore = "needs a minute; step: chaos"]
fn cluster_signs_on_full_disks_and_recovers_when_space_is_freed() {
    let mut rng = Rng::from_environment();
    let (nodes, spec) =
        IdleNodes::for_cluster(ClusterSpec::new(2, 3).log_level(double_sign_oracle::LOG_LEVEL));
    let mut cluster = Cluster::new(spec);
    let disks: Vec<_> =
        cluster.ids().iter().map(|id| SmallDisk::for_state(&cluster, *id)).collect();

    cluster.start_all();
    let load = nodes.start_load(&cluster, &mut rng, BLOCK_INTERVAL);
    let mut figures = Figures::new("2-of-3");

    let wait_for_signatures = |phase: &str, more: u64| {
        let before = load.results().signed;
        let signed = || load.results().signed >= before + more;
        wait::until(TIMEOUT, || format!("{more} signatures {phase}"), signed);
    };

    wait_for_signatures("before the disks fill up", 5);
    for disk in &disks {
        disk.fill();
        figures.increment("disks filled");
    }

    let before = load.results().signed;
    wait_for_signatures("on full disks", 100);
    figures.add("votes signed on full disks", load.results().signed - before);

    // A starting cosigner needs space for its database, so it exits and reports the full disk.
    cluster.kill(1);
    let log_gaps = vec![LogGap::after_kill(&cluster, 1)];
    cluster.start(1);
    let exit_status = cluster.wait_ended(1);
    println!("a start on a full disk: {exit_status}\n{}", last_line(&cluster.log(1)));
    assert!(full_disk::reports_full_disk(&cluster.log(1)), "{}", last_line(&cluster.log(1)));
    wait_for_signatures("from the other two cosigners", 20);

    disks.iter().for_each(SmallDisk::free);
    cluster.start(1);
    cluster.wait_all_ready();
    wait_for_signatures("after space is freed", 20);

    stop_and_check(cluster, load, &History { log_gaps, ..History::default() }, &mut figures);
    figures.print();
}

/// Faults in logging, the boot record's memory and the network, and stray signals, cost no vote
/// while two cosigners are healthy.
#[test]
#[ignore = "needs a minute; step: chaos"]
fn peripheral_faults_cause_no_missed_votes() {
    let mut mock_node = MockNode::listen();
    let cluster = Cluster::new(
        ClusterSpec::new(2, 3)
            .shared_node(&mock_node.address())
            .log_level(double_sign_oracle::LOG_LEVEL)
            .give_up_after("never"),
    );
    mock_node.verify_with(cluster.public_key());

    let faults = PeripheralFaults::start(cluster);
    let duration = Duration::from_secs(env_number("COSIGNER_CHAOS_SECONDS", 6));
    faults.run(&mut mock_node, duration, &mut Rng::from_environment()).print();
}

fn last_line(log: &str) -> &str {
    log.lines().last().unwrap_or_default()
}

/// Checks the cosigner on disk images after simulated power cuts. `COSIGNER_CHAOS_IMAGES` (default
/// 100) is the total for both tests that call this function.
fn assert_survives_power_cuts(title: &'static str, spec: ClusterSpec) {
    trace::require();

    let images = env_number("COSIGNER_CHAOS_IMAGES", 100).div_ceil(2);
    let mut rng = Rng::from_environment();
    // A run with more images records for longer, so that it has more distinct instants to cut at.
    let seconds = 4 + (images / 100).min(30);
    let recording = Recording::record(spec, Duration::from_secs(seconds), &mut rng);

    let mut figures = Figures::new(title);
    recording.assert_durable_before_release(&mut rng, &mut figures);
    recording.check_power_cuts(images, &mut rng, &mut figures);

    // A control: if the drive ignores syncs, many of about 30 cuts must lose a watermark.
    let lost = recording.count_losses_without_sync(30, &mut rng);
    assert!(lost > 10, "a drive that ignores syncs lost a watermark only {lost} times");
    figures.print();
}

/// After a power cut at any instant, a cosigner starts, and its watermark covers every share that
/// it released.
#[test]
#[ignore = "needs a minute; step: chaos"]
fn watermark_covers_every_released_share_after_a_power_cut() {
    assert_survives_power_cuts("2-of-3", ClusterSpec::new(2, 3));
}

/// After a power cut, a cosigner with a whole key starts, and its watermark covers every approval
/// that it released.
#[test]
#[ignore = "needs a minute; step: chaos"]
fn whole_key_watermark_covers_every_approval_after_a_power_cut() {
    assert_survives_power_cuts("whole key of 3", ClusterSpec::file(3));
}
