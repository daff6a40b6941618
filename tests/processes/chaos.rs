//! Real processes that die, hang, forget and are lied to by their clocks and disks, while validators ask
//! for blocks in conflict. `scripts/chaos` runs this for as long as wanted; the choices come from a seed.
//!
//! The oracle: what validators got, what every process says that it gave, and the watermark files.

pub mod bad_disk;
pub mod beside;
pub mod drive;
mod drive_tests;
pub mod figures;
pub mod full_disk;
pub mod limits;
pub mod load;
pub mod oracle;
mod oracle_tests;
pub mod power_cut;
pub mod trouble;

use std::time::Duration;

use self::bad_disk::FAULTS;
use self::beside::Beside;
use self::figures::Figures;
use self::full_disk::SmallDisk;
use self::limits::{Limits, number};
use self::load::{Load, Seen, Validators};
use self::oracle::Eras;
use self::power_cut::Recording;
use self::trouble::Trouble;
use crate::support::asker::Asker;
use crate::support::cluster::{Cluster, Shape};
use crate::support::rng::Rng;
use crate::support::trace;
use crate::support::wait::TIMEOUT;
use crate::support::{gave, wait};

/// One height in so much time.
const PACE: Duration = Duration::from_millis(100);

/// Kills, stops, reboots, disks of the past and wrong clocks, as long as the limits say.
fn survives(title: &'static str, shape: Shape) {
    let mut rng = Rng::from_environment();
    let (validators, shape) = Validators::of(shape.log_level(gave::LOG_LEVEL));
    let mut cluster = Cluster::new(shape);
    cluster.start_all();
    let load = validators.ask_on(&cluster, &mut rng, PACE);
    let mut trouble = Trouble::new(cluster, &load, Figures::of(title), rng);
    trouble.run(&Limits::from_environment());

    let Trouble { cluster, mut figures, eras, .. } = trouble;
    let seen = judge(cluster, load, &eras, &mut figures);
    figures.print();
    // Else nothing was tested.
    assert!(seen.signed * 5 >= seen.asked, "only {} of {} votes signed", seen.signed, seen.asked);
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn shares_of_three_survive_kills_stops_reboots_old_disks_and_wrong_clocks() {
    survives("2-of-3", Shape::new(2, 3));
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn shares_of_five_survive_kills_stops_reboots_old_disks_and_wrong_clocks() {
    survives("3-of-5", Shape::new(3, 5));
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn three_around_a_whole_key_survive_kills_stops_reboots_old_disks_and_wrong_clocks() {
    survives("whole key of 3", Shape::file(3));
}

/// What came back, and the end of a cluster that is as it should be.
fn judge(mut cluster: Cluster, load: Load, eras: &Eras, figures: &mut Figures) -> Seen {
    let seen = load.finish();
    for id in cluster.ids() {
        cluster.terminate(id);
    }
    let given = oracle::judge(&cluster, eras, &seen);
    figures.add("votes asked", seen.asked);
    figures.add("votes signed", seen.signed);
    figures.add("votes denied", seen.denied);
    figures.add("votes failed", seen.failed);
    figures.add("votes not answered in 1 s", seen.silent);
    figures.add("shares or approvals given", u64::try_from(given).unwrap());
    figures.add("double signs", 0);
    seen
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn a_member_whose_disk_is_slow_stuck_failing_or_full_costs_the_others_nothing() {
    if !trace::is_possible("disks that are slow, stuck or failing") {
        return;
    }
    let mut rng = Rng::from_environment();
    let (validators, shape) = Validators::of(Shape::new(2, 3).log_level(gave::LOG_LEVEL));
    let mut cluster = Cluster::new(shape);
    cluster.start_all();
    let load = validators.ask_on(&cluster, &mut rng, PACE);
    let mut figures = Figures::of("2-of-3");
    let lasting = Duration::from_millis(700);
    for _ in 0..number("COSIGNER_CHAOS_ROUNDS", 1) {
        for fault in FAULTS {
            let with = (&mut rng, &mut figures);
            bad_disk::meet(&mut cluster, &load, fault, lasting, with);
        }
    }
    cluster.wait_all_ready();
    judge(cluster, load, &Eras::new(), &mut figures);
    figures.print();
}

/// All three disks are full: nothing but watermarks can be written.
#[test]
#[ignore = "needs a minute; step: chaos"]
fn members_sign_on_full_disks_and_go_on_when_there_is_room_again() {
    let mut rng = Rng::from_environment();
    let (validators, shape) = Validators::of(Shape::new(2, 3).log_level(gave::LOG_LEVEL));
    let mut cluster = Cluster::new(shape);
    let disks: Vec<_> =
        cluster.ids().iter().map_while(|id| SmallDisk::under(&cluster, *id)).collect();
    if disks.len() < cluster.ids().len() {
        return;
    }
    cluster.start_all();
    let load = validators.ask_on(&cluster, &mut rng, PACE);
    let mut figures = Figures::of("2-of-3");
    let signs = |why: &str, more: u64| {
        let before = load.seen().signed;
        let signed = || load.seen().signed >= before + more;
        wait::until(TIMEOUT, || format!("{more} signatures {why}"), signed);
    };
    signs("before", 5);
    for disk in &disks {
        disk.fill();
        figures.count("disks filled");
    }
    let before = load.seen().signed;
    signs("on full disks", 100);
    figures.add("votes signed on full disks", load.seen().signed - before);

    // A start needs room for its database, and says so.
    cluster.restart(1);
    let ended = cluster.wait_ended(1);
    println!("a start on a full disk: {ended}\n{}", tail(&cluster.log(1)));
    assert!(full_disk::says_full(&cluster.log(1)), "{}", tail(&cluster.log(1)));
    signs("of the two others", 20);
    disks.iter().for_each(SmallDisk::free);
    cluster.start(1);
    cluster.wait_all_ready();
    signs("with room again", 20);
    judge(cluster, load, &Eras::new(), &mut figures);
    figures.print();
}

/// Whatever happens to logs, memory and large packets: two healthy members sign every vote.
#[test]
#[ignore = "needs a minute; step: chaos"]
fn nothing_beside_the_signing_costs_a_vote() {
    let mut asker = Asker::listen();
    let cluster = Cluster::new(
        Shape::new(2, 3)
            .validator_of_all(&asker.address())
            .log_level(gave::LOG_LEVEL)
            .give_up_after("never"),
    );
    asker.verify_with(cluster.public_key());
    let Some(beside) = Beside::start(cluster) else { return };
    let lasting = Duration::from_secs(number("COSIGNER_CHAOS_SECONDS", 6));
    beside.try_out(&mut asker, lasting, &mut Rng::from_environment()).print();
}

fn tail(log: &str) -> &str {
    log.lines().last().unwrap_or_default()
}

/// `COSIGNER_CHAOS_IMAGES` power cuts in all, 100 if absent.
fn survives_power_cuts(title: &'static str, shape: Shape) {
    if !trace::is_possible("power cuts") {
        return;
    }
    let images = number("COSIGNER_CHAOS_IMAGES", 100).div_ceil(2);
    let mut rng = Rng::from_environment();
    // So that a longer run has more different instants, too.
    let seconds = 4 + (images / 100).min(30);
    let recording = Recording::make(shape, Duration::from_secs(seconds), &mut rng);
    let mut figures = Figures::of(title);
    recording.look_at_every_share(&mut rng, &mut figures);
    recording.cut(images, &mut rng, &mut figures);
    let lost = recording.lost_by_a_lying_drive(30, &mut rng);
    assert!(lost > 10, "a drive that keeps nothing has lost a watermark only {lost} times");
    figures.print();
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn a_member_starts_after_a_power_cut_at_any_instant_with_all_that_it_gave() {
    survives_power_cuts("2-of-3", Shape::new(2, 3));
}

#[test]
#[ignore = "needs a minute; step: chaos"]
fn around_a_whole_key_a_member_starts_after_a_power_cut_with_all_that_it_gave() {
    survives_power_cuts("whole key of 3", Shape::file(3));
}
