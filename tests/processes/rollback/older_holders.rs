//! Disks that go back to before a change of holders, without a reboot: what the witness knows does not prove them.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape, command};
use crate::support::disk;
use crate::support::holders::{admit, all_reshare, waits, without_reload};
use crate::support::wait::TIMEOUT;

/// Puts the copy back, and checks that its start waits for members that do not run.
fn asks_the_others(cluster: &mut Cluster, id: usize, copy: &std::path::Path) {
    for running in cluster.running() {
        cluster.kill(running);
    }
    disk::copy(copy, cluster.home(id));
    cluster.start(id);
    let why = crate::support::wait::some(TIMEOUT, || cluster.log(id), || cluster.fenced(id));
    assert!(why.contains("waiting for cosigner"), "{why}");
}

/// It holds a share, and does not serve the chain before its next start.
#[test]
fn of_a_member_that_got_a_share_and_was_not_started_again() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    cluster.start_all();
    cluster.wait_leader();
    let (new, address) = admit(&mut cluster);
    let copy = disk::snapshot(&mut cluster, new, ".", "before");
    without_reload(&cluster, new, || all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]));
    // Its watermarks do not give the copy away.
    disk::copy(&cluster.home(new).join("state/watermarks"), &copy.join("state/watermarks"));
    asks_the_others(&mut cluster, new, &copy);
}

/// Its new share is in force, and the command has not said so to all.
#[test]
fn of_a_member_whose_change_of_holders_broke_off() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    cluster.start_all();
    cluster.wait_leader();
    let (new, address) = admit(&mut cluster);
    let copy = disk::snapshot(&mut cluster, 1, ".", "before");
    for id in [new, 1, 2] {
        waits(&cluster, id, &["--add", &address]);
    }
    let mut last = command();
    last.args(["reshare", "--add", &address, "--home"]).arg(cluster.home(3));
    let mut running = last.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let said = BufReader::new(running.stderr.take().unwrap()).lines();
    for line in said.map_while(Result::ok) {
        if line.contains("the new shares are active") {
            cluster.kill(2);
        }
    }
    assert!(!running.wait().unwrap().success(), "member 2 cannot have ended it");
    asks_the_others(&mut cluster, 1, &copy);
}

/// No holders change here: a recovery begins with a file that was written less often than a backup of it.
#[test]
fn a_watermark_that_was_written_more_often_is_still_an_older_one() {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 2).validator_of_all(&asker.address()));
    asker.verify_with(cluster.public_key());
    let mut signs = |height| {
        let ending = asker.ask(&Ask::new(Kind::Prevote, height, [1; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Signed(_)), "{ending:?}");
    };
    cluster.start_all();
    let monday = disk::snapshot(&mut cluster, 1, "state", "monday");
    // So few that the file could be the own one, written a moment after the boot record.
    (1..9).for_each(&mut signs);
    let tuesday = fs::read(disk::watermark_file(cluster.home(1))).unwrap();
    cluster.kill(1);
    disk::put_back(&cluster, 1, &monday);
    cluster.start(1);
    signs(20);
    cluster.terminate(1);
    fs::write(disk::watermark_file(cluster.home(1)), tuesday).unwrap();
    let copy = cluster.directory().join("home");
    disk::copy(cluster.home(1), &copy);
    asks_the_others(&mut cluster, 1, &copy);
}

/// Somebody has copied it, in the place of one that was lost. Its numbers are higher, whatever it says.
#[test]
fn the_watermark_of_another_member_proves_nothing() {
    let mut cluster = Cluster::new(Shape::new(2, 2));
    cluster.start_all();
    // Its file counts on from the time of this start.
    cluster.kill(2);
    cluster.reboot(2);
    cluster.start(2);
    cluster.wait_all_ready();
    cluster.terminate(1);
    let [own, other] = [1, 2].map(|id| disk::watermark_file(cluster.home(id)));
    fs::copy(other, own).unwrap();
    let mut export = command();
    export.env("XDG_RUNTIME_DIR", cluster.memory(1)).args(["state", "export", "--home"]);
    let said = String::from_utf8(export.arg(cluster.home(1)).output().unwrap().stderr).unwrap();
    assert!(said.contains("this disk is unverified"), "{said}");
    let copy = cluster.directory().join("home");
    disk::copy(cluster.home(1), &copy);
    asks_the_others(&mut cluster, 1, &copy);
    assert!(
        cluster.log(1).contains("was not written by this cosigner's previous process"),
        "{}",
        cluster.log(1)
    );
}
