//! Members that sign on, and are not as they should be.

use std::fs;

use cosigner::privval::proto::{SignBytesRequest, message::Sum};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::{Day, TIMEOUT, found, get};
use crate::support::asker::Asker;
use crate::support::cli::told;
use crate::support::cluster::Shape;
use crate::support::holders::admit;
use crate::support::{disk, wait};

#[test]
fn a_member_whose_raft_has_stopped_is_named_until_it_is_restarted() {
    let mut day = Day::begin();
    // The watermark can still be written, but no entry of Raft.
    let most = Some(fs::metadata(disk::watermark_file(day.cluster.home(3))).unwrap().len());
    let pid = Pid::from_raw(day.cluster.pid(3).try_into().unwrap());
    prlimit(pid, Resource::Fsize, Rlimit { current: most, maximum: most }).unwrap();
    let has_stopped = || {
        day.signs();
        get(&day.cluster, 3, "/").contains("Raft has stopped")
    };
    wait::until(TIMEOUT, || "raft_stopped".to_owned(), has_stopped);
    assert!(found(&day.cluster, 1, "raft_stopped").contains("restart that cosigner"));
    day.cluster.restart(3);
    day.is_well();
}

#[test]
fn a_member_that_misbehaves_is_named_by_the_others_who_sign_without_it() {
    let mut raw = Asker::listen();
    let shape = Shape::new(2, 3).raw_bytes(&[1], "sign_bytes").validator(1, raw.address());
    let mut day = Day::prepared(shape);
    day.cluster.start_all();
    day.is_well_but(&["settings_differ"]);
    let request = SignBytesRequest { value: b"bytes".to_vec(), ..SignBytesRequest::default() };
    raw.exchange(&Sum::SignBytesRequest(request));
    let finding = found(&day.cluster, 2, "member_misbehaves");
    assert!(finding.contains("cosigner 1 misbehaves") && finding.contains("stop it"), "{finding}");
    day.cluster.terminate(1);
    day.signs();
}

#[test]
fn a_member_with_an_earlier_list_is_told_which_one_to_add() {
    let mut day = Day::begin();
    let (home, backup) = (day.cluster.home(2).to_owned(), day.cluster.directory().join("backup"));
    disk::copy(&home, &backup);
    let (_, address) = admit(&mut day.cluster);
    day.cluster.terminate(2);
    disk::copy(&backup.join("keys"), &home.join("keys"));
    fs::copy(backup.join("cluster.toml"), home.join("cluster.toml")).unwrap();
    day.cluster.start(2);
    let finding = found(&day.cluster, 1, "earlier_list");
    assert!(finding.contains("on cosigner 2, run `cosigner member add`"), "{finding}");

    let list = fs::read_to_string(day.cluster.home(1).join("cluster.toml")).unwrap();
    let mut after = list.split_once(&address).unwrap().1.split('"');
    let certificate = after.find(|it| it.starts_with("sha256:")).unwrap();
    told(&home, &["member", "add", &format!("{address} {certificate}")], "");
    day.is_well_but(&["no_key", "no_validator"]);
}
