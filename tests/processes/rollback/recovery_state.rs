//! State recovery (I8) with real processes: a state that is lost, damaged or raised, and a node that has nobody to ask.

use std::fs;
use std::process::Stdio;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{CHAIN, Cluster, Shape, command, typed};
use crate::support::refusal::assert_refused;
use crate::support::wait::TIMEOUT;
use crate::support::{disk, gave, wait};

const BLOCK: [u8; 32] = [1; 32];

/// All validators are at member 1.
fn started(shape: Shape) -> (Cluster, Asker) {
    let mut asker = Asker::listen();
    let shape = shape.validator(1, asker.address()).log_level(gave::LOG_LEVEL);
    let mut cluster = Cluster::new(shape.give_up_after("never"));
    asker.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_leader();
    (cluster, asker)
}

#[track_caller]
fn sign(asker: &mut Asker, heights: std::ops::RangeInclusive<i64>) {
    for height in heights {
        let ending = asker.ask(&Ask::new(Kind::Prevote, height, BLOCK), TIMEOUT);
        assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
    }
}

#[track_caller]
fn refuse(cluster: &Cluster, asker: &mut Asker, height: i64) {
    assert_refused(cluster, asker, &Ask::new(Kind::Prevote, height, [2; 32]));
}

/// What a command for a stopped member says when it is refused, with exit code 3.
#[track_caller]
fn refused(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let mut command = command();
    command.args(args).arg("--home").arg(cluster.home(id)).stdin(Stdio::null());
    let done = command.output().unwrap();
    let said = String::from_utf8(done.stderr).unwrap();
    assert_eq!(done.status.code(), Some(3), "{args:?}: {said}");
    said
}

/// What `state …` says.
#[track_caller]
fn state(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let done = command().arg("state").args(args).arg("--home").arg(cluster.home(id)).output();
    let done = done.unwrap();
    assert!(done.status.success(), "{args:?}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

/// Waits until a member's Raft has applied as much as every other's.
fn wait_raft_follows(cluster: &Cluster, id: usize) {
    let follows = || {
        let applied = |id: usize| cluster.status(id)["raft_applied"].as_u64();
        let others = cluster.running().into_iter().map(applied).max().flatten();
        others.is_some() && applied(id) >= others
    };
    wait::until(TIMEOUT, || format!("Raft of member {id} to follow"), follows);
}

/// 3 comes back without anything that it knew; then each of the others is away in turn.
fn comes_back(mut cluster: Cluster, mut asker: Asker) {
    cluster.start(3);
    cluster.wait_all_ready();
    assert!(cluster.log(3).contains("ready to sign"));
    assert_eq!(disk::watermark(cluster.home(3)).0, 5, "what the others know");
    cluster.wait_all_linked();
    sign(&mut asker, 6..=8);
    // It follows the log before it votes, and until then the other two are both needed for a leader.
    let votes = || cluster.status(3)["raft_voter"] == true;
    wait::until(TIMEOUT, || "member 3 to vote in elections".into(), votes);
    cluster.kill(2);
    cluster.wait_leader();
    refuse(&cluster, &mut asker, 8);
    sign(&mut asker, 9..=11);
    cluster.start(2);
    cluster.wait_all_ready();
    let leader = cluster.wait_leader();
    let other = if leader == 1 { 2 } else { leader };
    cluster.restart(other);
    cluster.wait_all_ready();
    cluster.wait_leader();
    sign(&mut asker, 12..=14);
    wait_raft_follows(&cluster, 3);
    // Proven once, it is a member like any other: its restart asks nobody.
    cluster.restart(3);
    assert_eq!(cluster.fenced(3), None);
    cluster.wait_all_ready();
    let given = gave::collect(&cluster.logs());
    gave::assert_one_content_per_member(&given);
    gave::assert_one_complete_content(&given, cluster.quorum());
}

fn a_member_rejoins(shape: Shape) {
    let (mut cluster, mut asker) = started(shape);
    sign(&mut asker, 1..=5);
    let said = refused(&cluster, 3, &["state", "rejoin"]);
    assert!(said.contains("the state already exists"), "{said}");
    cluster.kill(3);
    cluster.reboot(3);
    fs::remove_dir_all(cluster.home(3).join("state")).unwrap();
    let said = refused(&cluster, 3, &["start"]);
    assert!(said.contains("cosigner state rejoin"), "{said}");
    // A word that is not the one that is asked for changes nothing.
    let said = refused(&cluster, 3, &["state", "rejoin"]);
    assert!(said.contains("Nothing was changed"), "{said}");
    assert!(!cluster.home(3).join("state").exists());
    typed(cluster.home(3), "rejoin", "rejoin");
    comes_back(cluster, asker);
}

#[test]
fn a_member_whose_state_is_lost_rejoins_and_takes_over_what_the_others_know() {
    a_member_rejoins(Shape::new(2, 3));
}

#[test]
fn around_a_whole_key_a_member_whose_state_is_lost_rejoins() {
    a_member_rejoins(Shape::file(3));
}

#[test]
fn a_cluster_of_two_has_a_leader_again_after_each_has_rejoined() {
    let (mut cluster, mut asker) = started(Shape::new(2, 2));
    for (id, height) in [(2, 5), (1, 6), (2, 7)] {
        sign(&mut asker, height..=height);
        cluster.kill(id);
        fs::remove_dir_all(cluster.home(id).join("state")).unwrap();
        typed(cluster.home(id), "rejoin", "rejoin");
        cluster.start(id);
        cluster.wait_all_ready();
        wait_raft_follows(&cluster, id);
        refuse(&cluster, &mut asker, height);
    }
}

#[test]
fn the_leader_says_how_a_member_with_a_state_from_before_its_rejoin_gets_ready() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    sign(&mut asker, 1..=5);
    let before = disk::snapshot(&mut cluster, 3, "state", "before");
    let rejoin = |cluster: &mut Cluster| {
        cluster.kill(3);
        fs::remove_dir_all(cluster.home(3).join("state")).unwrap();
        typed(cluster.home(3), "rejoin", "rejoin");
    };
    rejoin(&mut cluster);
    cluster.start(3);
    cluster.wait_all_ready();
    wait::until(TIMEOUT, || cluster.log(3), || cluster.status(3)["role"] != "learner");
    cluster.kill(3);
    disk::put_back(&cluster, 3, &before);
    cluster.start(3);
    let is_said =
        || [1, 2].iter().any(|id| cluster.log(*id).contains("`cosigner state rejoin` on it again"));
    wait::until(TIMEOUT, || cluster.log(1), is_said);
    rejoin(&mut cluster);
    comes_back(cluster, asker);
}

#[test]
fn a_member_rejoins_from_a_new_machine_with_its_keys_and_settings_alone() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    sign(&mut asker, 1..=5);
    cluster.kill(3);
    disk::replace_machine(&cluster, 3);
    let said = refused(&cluster, 3, &["start"]);
    assert!(said.contains("cosigner state rejoin"), "{said}");
    typed(cluster.home(3), "rejoin", "rejoin");
    comes_back(cluster, asker);
}

#[test]
fn a_state_made_anew_is_blocked_while_another_member_is_away_and_answers_nobody() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    sign(&mut asker, 1..=5);
    for id in [2, 3] {
        cluster.kill(id);
        cluster.reboot(id);
    }
    fs::remove_dir_all(cluster.home(3).join("state")).unwrap();
    typed(cluster.home(3), "rejoin", "rejoin");
    cluster.start(3);
    cluster.wait_fenced_for(3, &[2]);
    // 2 asks, too, and needs 3, which knows nothing.
    cluster.start(2);
    cluster.wait_ready(3);
    cluster.wait_all_ready();
    assert_eq!(disk::watermark(cluster.home(3)).0, 5);
    sign(&mut asker, 6..=8);
}

#[test]
fn what_is_lost_or_cannot_be_read_is_not_trusted() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    sign(&mut asker, 1..=5);
    cluster.kill(3);
    disk::damage(&disk::watermark_file(cluster.home(3)), &[100, 4196]);
    let said = refused(&cluster, 3, &["state", "trust-disk"]);
    assert!(said.contains("cannot be trusted"), "{said}");
    fs::remove_dir_all(cluster.home(3).join("state")).unwrap();
    typed(cluster.home(3), "rejoin", "rejoin");
    let said = refused(&cluster, 3, &["state", "trust-disk"]);
    assert!(said.contains("there is nothing to trust"), "{said}");
    comes_back(cluster, asker);
}

#[test]
fn a_node_alone_does_not_rejoin() {
    let cluster = Cluster::new(Shape::file(1));
    fs::remove_dir_all(cluster.home(1).join("state")).unwrap();
    let said = refused(&cluster, 1, &["state", "rejoin"]);
    assert!(said.contains("standalone signer") && said.contains("--state-height"), "{said}");
    assert!(!cluster.home(1).join("state").exists());
    let said = refused(&cluster, 1, &["start"]);
    assert!(said.contains("--state-height"), "{said}");
}

#[test]
fn a_damaged_watermark_of_a_member_is_made_whole_by_the_others() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let mut height = 1;
    for offsets in [&[100][..], &[4196], &[100, 4196]] {
        sign(&mut asker, height..=height + 2);
        height += 3;
        cluster.kill(3);
        let file = disk::watermark_file(cluster.home(3));
        disk::damage(&file, offsets);
        cluster.start(3);
        cluster.wait_all_ready();
        assert_eq!(disk::watermark(cluster.home(3)).0, height - 1, "{offsets:?}");
    }
    assert!(cluster.log(3).contains("the watermark is damaged or missing"));
    cluster.wait_all_linked();
    cluster.kill(2);
    cluster.wait_leader();
    refuse(&cluster, &mut asker, height - 1);
    sign(&mut asker, height..=height + 2);
}

#[test]
fn after_state_raise_ceiling_and_import_the_next_start_asks() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    sign(&mut asker, 1..=3);
    cluster.terminate(1);
    let file = cluster.directory().join("consensus.json");
    fs::write(&file, r#"{"height":"20","round":"0","step":1,"block_id":null}"#).unwrap();
    let file = file.display().to_string();
    let import = ["import", "--from", "tmkms", "--chain-id", CHAIN, &file];
    cluster.kill(3);
    let commands: [&[&str]; 3] =
        [&["raise", "--height", "10"], &["ceiling", "--height", "1000"], &import];
    for args in commands {
        state(&cluster, 1, args);
        cluster.start(1);
        cluster.wait_fenced_for(1, &[3]);
        cluster.start(3);
        cluster.wait_all_ready();
        cluster.kill(3);
        cluster.terminate(1);
        // Proven by its peers, it is so in this boot.
        cluster.start(1);
        assert_eq!(cluster.fenced(1), None, "{args:?}");
        cluster.terminate(1);
    }
    assert_eq!(disk::watermark(cluster.home(1)).0, 20);
}

/// A node alone after it has signed at heights 1 to 5, and its watermark file as it was at height 2.
fn alone() -> (Cluster, Asker, Vec<u8>) {
    let (mut cluster, mut asker) = started(Shape::file(1));
    sign(&mut asker, 1..=2);
    let file = disk::watermark_file(cluster.home(1));
    let old = fs::read(file).unwrap();
    sign(&mut asker, 3..=5);
    cluster.terminate(1);
    (cluster, asker, old)
}

#[test]
fn a_node_alone_refuses_a_disk_that_this_boot_has_seen_further() {
    let (mut cluster, mut asker, old) = alone();
    // As it was it starts.
    cluster.start(1);
    cluster.wait_ready(1);
    cluster.terminate(1);
    fs::write(disk::watermark_file(cluster.home(1)), old).unwrap();
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));
    let log = cluster.log(1);
    let (_, said) = log.rsplit_once("this disk has gone back in time").unwrap();
    assert!(said.contains("--height H"), "{said}");
    assert_eq!(disk::watermark(cluster.home(1)).0, 2, "a refusal writes nothing");
    // Nor does a command that would make the old disk look newer than it is.
    let args = ["state", "ceiling", "--height", "1000"];
    let mut ceiling = cluster.start_command(1, cluster.home(1));
    let memory = ceiling.get_envs().find(|(name, _)| *name == "XDG_RUNTIME_DIR").unwrap().1;
    let memory = memory.unwrap().to_owned();
    ceiling = command();
    let done = ceiling.args(args).arg("--home").arg(cluster.home(1)).env("XDG_RUNTIME_DIR", memory);
    let done = done.output().unwrap();
    let refused = String::from_utf8(done.stderr).unwrap();
    assert_eq!(done.status.code(), Some(3), "{refused}");
    assert!(refused.contains("this disk has gone back in time"), "{refused}");

    // What it says.
    state(&cluster, 1, &["raise", "--height", "7"]);
    cluster.start(1);
    cluster.wait_ready(1);
    refuse(&cluster, &mut asker, 7);
    sign(&mut asker, 8..=9);
}

/// After a reboot nothing contradicts it: this is what cannot be saved with one machine.
#[test]
fn a_node_alone_goes_by_its_disk_after_a_reboot() {
    let (mut cluster, mut asker, _) = alone();
    cluster.reboot(1);
    cluster.start(1);
    cluster.wait_ready(1);
    refuse(&cluster, &mut asker, 5);
    sign(&mut asker, 6..=7);
}

#[test]
fn a_damaged_watermark_of_a_node_alone_is_refused() {
    let (mut cluster, _, _) = alone();
    disk::damage(&disk::watermark_file(cluster.home(1)), &[100]);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));
    let log = cluster.log(1);
    assert!(log.contains("slot 0 is damaged") && log.contains("cosigner state raise"), "{log}");
}
