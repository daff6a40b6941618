//! State recovery (I8) with real processes: restarts, reboots, power cuts, disks that went back, a copy that runs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::ceremony::{cosigner, cosigner_told};
use crate::support::cluster::{Cluster, Shape, trust_disk};
use crate::support::process::Process;
use crate::support::refusal::assert_refused;
use crate::support::wait::TIMEOUT;
use crate::support::{disk, gave, ports, wait};
use cosigner::home::{put_proven_in, put_trusted};
use cosigner::store::{Batch, Store};
use cosigner::watermark::BootId;

/// A reboot costs a round trip to each other member; the rest is what a busy machine needs to start.
const FENCE_AT_MOST: Duration = Duration::from_secs(10);

const BLOCK: [u8; 32] = [1; 32];
const OTHER_BLOCK: [u8; 32] = [2; 32];

/// A cluster with a validator for each member.
struct Scene {
    cluster: Cluster,
    askers: Vec<Asker>,
}

impl Scene {
    fn new(shape: Shape) -> Self {
        let mut askers: Vec<Asker> = (0..shape.members).map(|_| Asker::listen()).collect();
        let shape = askers
            .iter()
            .enumerate()
            .fold(shape.log_level(gave::LOG_LEVEL), |shape, (index, asker)| {
                shape.validator(index + 1, asker.address())
            });
        // Votes are refused here, and later ones are not to suffer for it.
        let cluster = Cluster::new(shape.give_up_after("never"));
        for asker in &mut askers {
            asker.verify_with(cluster.public_key());
        }
        Self { cluster, askers }
    }

    fn started(shape: Shape) -> Self {
        let mut scene = Self::new(shape);
        scene.cluster.start_all();
        scene.cluster.wait_leader();
        scene.cluster.wait_all_linked();
        scene
    }

    fn ask(&mut self, id: usize, height: i64, block: [u8; 32], limit: Duration) -> Ending {
        self.askers[id - 1].ask(&Ask::new(Kind::Prevote, height, block), limit)
    }

    /// The validator of a member gets a prevote of each of these heights signed.
    #[track_caller]
    fn signs(&mut self, id: usize, heights: std::ops::RangeInclusive<i64>) {
        for height in heights {
            let ending = self.ask(id, height, BLOCK, TIMEOUT);
            assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
        }
    }

    /// It gets no signature of another block.
    #[track_caller]
    fn refuses(&mut self, id: usize, height: i64) {
        let ask = Ask::new(Kind::Prevote, height, OTHER_BLOCK);
        assert_refused(&self.cluster, &mut self.askers[id - 1], &ask);
    }

    /// By what all processes say that they gave.
    fn no_double_sign(&self, logs: &[String]) {
        let given = gave::collect(logs);
        assert!(!given.is_empty());
        gave::assert_one_content_per_member(&given);
        gave::assert_one_complete_content(&given, self.cluster.quorum());
    }
}

#[test]
fn a_restart_on_a_machine_that_stayed_up_asks_nobody() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    for id in [2, 3] {
        scene.cluster.stop(id);
    }
    scene.cluster.restart(1);
    assert_eq!(scene.cluster.fenced(1), None);
    let status = scene.cluster.status(1);
    assert!(status.get("fence").is_none(), "{status}");
    scene.cluster.cont(2);
    scene.signs(1, 4..=5);
    let log = scene.cluster.log(1);
    assert!(!log.contains("to answer before signing"), "a restart has asked");
}

fn a_rebooted_member_is_proven_by_both_others(shape: Shape) {
    let mut scene = Scene::started(shape);
    scene.signs(1, 1..=3);
    scene.cluster.kill(1);
    let before = disk::watermark(scene.cluster.home(1));
    scene.cluster.reboot(1);
    let start = Instant::now();
    scene.cluster.start(1);
    scene.cluster.status(1);
    let unfenced = || scene.cluster.fenced(1).is_none();
    wait::until(TIMEOUT, || "the fence to end".into(), unfenced);
    let took = start.elapsed();
    println!("from start to proven after a reboot: {took:?}");
    assert!(took < FENCE_AT_MOST, "{took:?}");
    assert!(
        scene.cluster.log(1).contains("waiting for cosigners 2 and 3 to answer before signing")
    );
    assert!(disk::watermark(scene.cluster.home(1)) >= before, "a watermark went down");
    scene.cluster.wait_all_linked();
    scene.signs(1, 4..=5);
}

#[test]
fn a_rebooted_member_with_both_others_up_signs_again_at_once() {
    a_rebooted_member_is_proven_by_both_others(Shape::new(2, 3));
}

#[test]
fn a_rebooted_member_of_a_single_key_cluster_signs_again_at_once() {
    a_rebooted_member_is_proven_by_both_others(Shape::file(3));
}

/// As after a reboot of 1 while 3 is away.
fn blocked() -> Scene {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    for id in [3, 1] {
        scene.cluster.kill(id);
    }
    scene.cluster.reboot(1);
    scene.cluster.start(1);
    scene.cluster.wait_fenced_for(1, &[3]);
    scene
}

#[test]
fn a_rebooted_member_waits_for_the_one_that_is_away_and_names_it() {
    let mut scene = blocked();
    let line = scene.cluster.fenced(1).unwrap();
    assert_eq!(
        line,
        "state_fenced: 1 of 2 responses received, waiting for cosigner 3; start any cosigner that is offline"
    );
    // So does the one whose disk is current, and in its log somebody is called.
    let why = "cosigner 1 is up but may not sign until cosigner 3 answers; cosigner 3 is down";
    let says = || scene.cluster.get(2, "/readyz").is_some_and(|answer| answer.body.contains(why));
    wait::until(TIMEOUT, || format!("member 2 to say that {why}"), says);
    let calls = || {
        let log = scene.cluster.log(2);
        log.lines().any(|line| line.contains("ERROR") && line.contains(why))
    };
    wait::until(TIMEOUT, || "an error in the log of member 2".into(), calls);
    scene.refuses(1, 4);
    scene.refuses(2, 4);
    scene.cluster.start(3);
    scene.cluster.wait_all_ready();
    scene.cluster.wait_all_linked();
    scene.signs(1, 5..=6);
    scene.no_double_sign(&scene.cluster.logs());
}

#[test]
fn a_rebooted_member_whose_disk_is_trusted_signs_without_the_one_that_is_away() {
    let mut scene = blocked();
    scene.cluster.terminate(1);
    trust_disk(scene.cluster.home(1));
    scene.cluster.start(1);
    scene.cluster.wait_ready(1);
    scene.signs(1, 4..=6);
    assert!(
        scene
            .cluster
            .log(1)
            .contains("trusting this disk because `cosigner state trust-disk` was run")
    );
    // In this boot it needs no more of that; in the next one it was for one start only.
    scene.cluster.restart(1);
    scene.cluster.wait_ready(1);
    scene.signs(1, 7..=7);
    scene.cluster.kill(1);
    scene.cluster.reboot(1);
    scene.cluster.start(1);
    scene.cluster.wait_fenced_for(1, &[3]);
}

/// Writes into the state of a member that does not run, for what only another boot would do.
fn change_state(scene: &Scene, id: usize, change: impl Fn(Batch) -> Batch) {
    let db = scene.cluster.home(id).join("state/db");
    let state = Store::open(&db).unwrap();
    state.commit_blocking(change(Batch::new())).unwrap();
    drop(state);
    // Made by this test's process, whose umask is another one.
    for entry in fs::read_dir(db).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
        }
    }
}

#[test]
fn a_rebooted_member_whose_disk_is_never_restored_waits_for_nobody() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    for id in [3, 1] {
        scene.cluster.kill(id);
    }
    let settings = scene.cluster.home(1).join("cosigner.toml");
    let text = fs::read_to_string(&settings).unwrap();
    let never = text.replacen("[node]\n", "[node]\ndisk_is_never_restored = true\n", 1);
    fs::write(&settings, never).unwrap();
    for heights in [4..=5, 6..=7] {
        scene.cluster.reboot(1);
        change_state(&scene, 1, |batch| put_proven_in(batch, BootId([7; 16])));
        scene.cluster.start(1);
        scene.cluster.wait_ready(1);
        scene.signs(1, heights);
        scene.cluster.kill(1);
    }
    assert!(scene.cluster.log(1).contains("because of disk_is_never_restored"));
    // In one boot the boot record knows better.
    let old = scene.cluster.directory().join("old");
    disk::copy(&scene.cluster.home(1).join("state"), &old);
    scene.cluster.start(1);
    scene.cluster.wait_ready(1);
    scene.signs(1, 8..=8);
    scene.cluster.kill(1);
    disk::put_back(&scene.cluster, 1, &old);
    scene.cluster.start(1);
    scene.cluster.wait_fenced_for(1, &[3]);
    scene.no_double_sign(&scene.cluster.logs());
}

#[test]
fn a_watermark_made_by_hand_is_asked_for_also_where_the_disk_is_never_restored() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    for id in [3, 1] {
        scene.cluster.kill(id);
    }
    let home = scene.cluster.home(1);
    let settings = home.join("cosigner.toml");
    let text = fs::read_to_string(&settings).unwrap();
    let never = text.replacen("[node]\n", "[node]\ndisk_is_never_restored = true\n", 1);
    fs::write(&settings, never).unwrap();
    scene.cluster.reboot(1);
    change_state(&scene, 1, |batch| put_proven_in(batch, BootId([7; 16])));
    for file in fs::read_dir(home.join("state/watermarks")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    let home = home.to_str().unwrap().to_owned();
    cosigner(&["state", "init", "--home", &home, "--never-signed"]).done();
    scene.cluster.start(1);
    scene.cluster.wait_fenced_for(1, &[3]);
    assert!(scene.cluster.log(1).contains("ignoring disk_is_never_restored"));
    scene.no_double_sign(&scene.cluster.logs());
}

#[test]
fn a_rollback_that_a_command_has_found_overrides_disk_is_never_restored() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    scene.cluster.kill(3);
    let image = disk::snapshot(&mut scene.cluster, 1, "state", "image");
    scene.signs(1, 4..=5);
    scene.cluster.kill(1);
    disk::put_back(&scene.cluster, 1, &image);

    let home = scene.cluster.home(1).to_str().unwrap().to_owned();
    let export = cosigner(&["state", "export", "--home", &home]);
    export.refused(3, &["this disk was rolled back"]);

    let settings = scene.cluster.home(1).join("cosigner.toml");
    let text = fs::read_to_string(&settings).unwrap();
    let never = text.replacen("[node]\n", "[node]\ndisk_is_never_restored = true\n", 1);
    fs::write(&settings, never).unwrap();
    scene.cluster.reboot(1);
    change_state(&scene, 1, |batch| put_proven_in(batch, BootId([7; 16])));
    scene.cluster.start(1);
    scene.cluster.wait_fenced_for(1, &[3]);
    let log = scene.cluster.log(1);
    assert!(log.contains("ignoring disk_is_never_restored"), "{log}");
    assert!(
        log.contains("found to be rolled back") && !log.contains("does not depend on an answer"),
        "{log}"
    );
}

#[test]
fn new_homes_and_those_after_a_power_cut_wait_until_all_three_run() {
    let mut scene = Scene::new(Shape::new(2, 3).asking());
    let mut height = 1;
    for cut in 0..3 {
        for id in [1, 2] {
            scene.cluster.start(id);
        }
        for (id, other) in [(1, 2), (2, 1)] {
            scene.cluster.wait_fenced_for(id, &[3]);
            let answered = scene.cluster.status(id)["fence"]["answered"].clone();
            assert_eq!(answered, serde_json::json!([other]), "after {cut} power cuts");
        }
        scene.cluster.start(3);
        scene.cluster.wait_all_ready();
        scene.signs(1, height..=height + 2);
        height += 3;
        for id in scene.cluster.ids() {
            scene.cluster.kill(id);
            scene.cluster.reboot(id);
        }
    }
    scene.no_double_sign(&scene.cluster.logs());
}

#[test]
fn with_five_members_a_reboot_needs_three_of_the_others() {
    let mut scene = Scene::started(Shape::new(3, 5));
    scene.signs(1, 1..=2);
    for id in [5, 1] {
        scene.cluster.kill(id);
    }
    scene.cluster.reboot(1);
    scene.cluster.start(1);
    scene.cluster.wait_ready(1);
    scene.signs(1, 3..=4);
    for id in [4, 1] {
        scene.cluster.kill(id);
    }
    scene.cluster.reboot(1);
    scene.cluster.start(1);
    scene.cluster.wait_fenced_for(1, &[4, 5]);
    let line = scene.cluster.fenced(1).unwrap();
    assert!(line.contains("2 of 3 responses"), "{line}");
    scene.cluster.start(5);
    scene.cluster.wait_all_ready();
    scene.signs(1, 5..=6);
    scene.no_double_sign(&scene.cluster.logs());
}

/// 1 and 2 sign what 3 does not see; 1 forgets it. Without a state recovery 1 and 3 would sign another block there.
fn a_disk_that_went_back_learns_what_it_has_forgotten(shape: Shape, rebooted: bool) {
    let mut scene = Scene::started(shape);
    scene.signs(1, 1..=2);
    let old = disk::snapshot(&mut scene.cluster, 1, "state", "old-state");
    scene.cluster.kill(3);
    scene.signs(1, 3..=5);
    scene.cluster.kill(1);
    disk::put_back(&scene.cluster, 1, &old);
    assert!(disk::watermark(scene.cluster.home(1)) < (3, 0, 0));
    if rebooted {
        scene.cluster.reboot(1);
    }
    scene.cluster.start(3);
    scene.cluster.start(1);
    scene.cluster.wait_ready(1);
    let log = scene.cluster.log(1);
    assert_eq!(log.contains("this disk has gone back in time"), !rebooted);
    assert_eq!(disk::watermark(scene.cluster.home(1)), (5, 0, 2), "what 2 knows");

    scene.cluster.kill(2);
    scene.cluster.wait_leader();
    for height in [3, 4, 5] {
        scene.refuses(1, height);
        scene.refuses(3, height);
    }
    scene.signs(1, 6..=7);
    scene.no_double_sign(&scene.cluster.logs());
}

#[test]
fn a_disk_put_back_in_the_same_boot_is_seen_by_the_witness_and_learns_from_its_peers() {
    a_disk_that_went_back_learns_what_it_has_forgotten(Shape::new(2, 3), false);
}

#[test]
fn a_disk_put_back_with_its_machine_learns_from_its_peers() {
    a_disk_that_went_back_learns_what_it_has_forgotten(Shape::new(2, 3), true);
}

#[test]
fn around_a_whole_key_a_disk_put_back_in_the_same_boot_learns_from_its_peers() {
    a_disk_that_went_back_learns_what_it_has_forgotten(Shape::file(3), false);
}

#[test]
fn around_a_whole_key_a_disk_put_back_with_its_machine_learns_from_its_peers() {
    a_disk_that_went_back_learns_what_it_has_forgotten(Shape::file(3), true);
}

/// Somebody puts an old state back, starts from it, and then thinks better of it.
#[test]
fn a_disk_put_back_behind_a_start_that_only_answered_asks_again() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=2);
    let old = disk::snapshot(&mut scene.cluster, 1, "state", "old-state");
    scene.cluster.kill(2);
    scene.signs(1, 3..=4);
    scene.cluster.kill(1);
    let newest = scene.cluster.directory().join("newest-state");
    disk::copy(&scene.cluster.home(1).join("state"), &newest);

    // With 2 away it is not proven, and answers 3 all the same.
    for state in [&old, &newest] {
        disk::put_back(&scene.cluster, 1, state);
        scene.cluster.start(1);
        let waits = scene.cluster.fenced(1).expect("nothing proves this disk");
        assert!(waits.contains("cosigner 2"), "{waits}");
        scene.cluster.kill(1);
    }
    scene.cluster.start(1);
    scene.cluster.start(2);
    scene.cluster.wait_all_ready();
    scene.refuses(1, 4);
    scene.signs(1, 5..=6);
    scene.no_double_sign(&scene.cluster.logs());
}

/// Started by hand in another environment, then the disk is put back, then the service starts again.
#[test]
fn a_disk_put_back_to_before_a_start_with_another_witness_asks_again() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=2);
    scene.cluster.kill(1);
    let home = scene.cluster.home(1).to_owned();
    let (newest, settings) = (scene.cluster.directory().join("newest"), home.join("cosigner.toml"));
    disk::copy(&home.join("state"), &newest);
    let served = fs::read(&settings).unwrap();
    let elsewhere = scene.cluster.memory_of_another_machine();
    set(&home, "witness_dir", || elsewhere.display().to_string());
    scene.cluster.start(1);
    scene.cluster.wait_all_ready();
    scene.signs(1, 3..=4);

    scene.cluster.kill(1);
    disk::put_back(&scene.cluster, 1, &newest);
    fs::write(&settings, served).unwrap();
    scene.cluster.kill(2);
    scene.cluster.start(1);
    let waits = scene.cluster.fenced(1).expect("no witness proves this disk");
    assert!(waits.contains("cosigner 2"), "{waits}");
}

/// Changes each of these settings of a home.
fn set(home: &Path, name: &str, value: impl Fn() -> String) {
    let path = home.join("cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    let start = format!("{name} = ");
    let changed = |line: &str| {
        if line.starts_with(&start) {
            format!("{start}\"{}\"\n", value())
        } else {
            format!("{line}\n")
        }
    };
    fs::write(&path, text.lines().map(changed).collect::<String>()).unwrap();
}

/// Starts a copy of a member's home beside it, on another machine or on the same.
fn start_clone(scene: &mut Scene, id: usize, same_machine: bool) -> Process {
    let home = disk::snapshot(&mut scene.cluster, id, ".", "clone");
    // Elsewhere than the one that it is a copy of.
    set(&home, "listen", || format!("127.0.0.1:{}", ports::free()));
    let mut start = scene.cluster.start_command(id, &home);
    if !same_machine {
        let memory = scene.cluster.memory_of_another_machine();
        set(&home, "witness_dir", || memory.display().to_string());
        // There is no such directory there.
        fs::remove_file(home.join("state/witness_dir")).unwrap();
        start.env("XDG_RUNTIME_DIR", &memory);
    }
    Process::start(start, &scene.cluster.directory().join("clone.log"))
}

fn of_a_home_and_its_copy_one_goes_on(shape: Shape) {
    let mut scene = Scene::started(shape);
    scene.signs(1, 1..=3);
    let mut clone = start_clone(&mut scene, 1, false);
    let log =
        |scene: &Scene| fs::read_to_string(scene.cluster.directory().join("clone.log")).unwrap();
    // Both dial the same validator, and all three ask all the time.
    let mut height = 4;
    let end = Instant::now() + TIMEOUT;
    while scene.cluster.ended(1).is_none() {
        assert!(Instant::now() < end, "the original still runs");
        for id in [1, 2] {
            let block = [u8::try_from(id).unwrap(); 32];
            scene.ask(id, height, block, Duration::from_millis(500));
        }
        height += 1;
    }
    let status = scene.cluster.wait_ended(1);
    assert_eq!(status.code(), Some(3), "{status}");
    assert!(scene.cluster.log(1).contains("another process of this cosigner has started"));
    wait::until(
        TIMEOUT,
        || "the copy to be proven".into(),
        || log(&scene).contains("ready to sign"),
    );
    scene.signs(1, height + 1..=height + 3);
    assert!(clone.ended().is_none(), "{}", log(&scene));

    // The right one starts again: now the copy is told.
    scene.cluster.start(1);
    height += 4;
    let end = Instant::now() + TIMEOUT;
    while clone.ended().is_none() {
        assert!(Instant::now() < end, "the copy still runs");
        scene.ask(1, height, BLOCK, Duration::from_millis(500));
        height += 1;
    }
    assert_eq!(clone.wait(TIMEOUT).code(), Some(3), "{}", log(&scene));
    scene.cluster.wait_all_ready();
    scene.signs(2, height + 1..=height + 2);
    // Each process keeps to one content. The superseded one may have agreed to another in its last moment, and
    // then nobody completes it: counted as the one member that they are, no two contents have enough.
    let mut logs = scene.cluster.logs();
    logs.push(log(&scene));
    let mut given = gave::collect(&logs);
    gave::assert_one_content_per_member(&given);
    for of_the_clone in given.iter_mut().filter(|gave| gave.member == logs.len()) {
        of_the_clone.member = 1;
    }
    gave::assert_one_complete_content(&given, scene.cluster.quorum());
}

#[test]
fn of_a_home_and_its_copy_on_another_machine_one_goes_on() {
    of_a_home_and_its_copy_one_goes_on(Shape::new(2, 3));
}

/// The lock of the boot record says that the right one runs: it is not stopped by its copy.
#[test]
fn a_copy_on_the_same_machine_is_refused_and_stops_nobody() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    let mut clone = start_clone(&mut scene, 1, true);
    let status = clone.wait(TIMEOUT);
    let said = fs::read_to_string(scene.cluster.directory().join("clone.log")).unwrap();
    assert_eq!(status.code(), Some(3), "{said}");
    assert!(said.contains("another cosigner process is already running on this machine"), "{said}");
    // The operator's word does not help a copy either.
    let home = scene.cluster.directory().join("clone").display().to_string();
    let refused = cosigner_told("trust\n", &["state", "trust-disk", "--home", &home]);
    refused.refused(3, &["another cosigner process is already running on this machine"]);
    scene.signs(1, 4..=6);
    scene.cluster.assert_running();
}

/// The command could not invalidate the boot record, which would go on proving the copy.
#[test]
fn a_command_does_not_write_to_a_copy_while_the_original_is_running() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    let copy = disk::snapshot(&mut scene.cluster, 1, "", "copy");
    let before = fs::read(disk::watermark_file(&copy)).unwrap();

    for command in ["raise", "ceiling"] {
        cosigner(&["state", command, "--home", copy.to_str().unwrap(), "--height", "100"])
            .refused(3, &["another cosigner process is already running on this machine"]);
    }
    assert_eq!(fs::read(disk::watermark_file(&copy)).unwrap(), before);
    scene.signs(1, 4..=5);
}

#[test]
fn what_was_trusted_before_a_reboot_is_trusted_no_more() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    for id in [1, 3] {
        scene.cluster.kill(id);
    }
    scene.cluster.reboot(1);
    trust_disk(scene.cluster.home(1));
    scene.cluster.reboot(1);
    change_state(&scene, 1, |batch| put_trusted(batch, BootId([7; 16])));
    scene.cluster.start(1);
    scene.cluster.wait_fenced_for(1, &[3]);
    assert!(scene.cluster.log(1).contains("the machine has rebooted since it was run"));
}

#[test]
fn around_a_whole_key_one_of_a_home_and_its_copy_goes_on() {
    of_a_home_and_its_copy_one_goes_on(Shape::file(3));
}

/// The member with the highest number dials nobody: its copy, at another address, reaches nobody either.
#[test]
fn a_copy_that_reaches_nobody_signs_nothing() {
    let mut scene = Scene::started(Shape::new(2, 3));
    scene.signs(1, 1..=3);
    let mut clone = start_clone(&mut scene, 3, false);
    let log = scene.cluster.directory().join("clone.log");
    let waits = || fs::read_to_string(&log).unwrap().contains("to answer before signing");
    wait::until(TIMEOUT, || "the copy to ask".into(), waits);
    scene.signs(1, 4..=8);
    scene.signs(3, 9..=9);
    assert!(clone.ended().is_none());
    scene.cluster.assert_running();
    let said = fs::read_to_string(&log).unwrap();
    assert!(!said.contains("cosigner::gave") && !said.contains("ready to sign"), "{said}");
}
