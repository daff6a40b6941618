//! One more key enters members that run, while every vote of their first chain is signed.

use std::fs::{self};
use std::path::Path;

use cosigner::config::{parse_cluster, render_cluster};
use cosigner::types::{ChainId, Threshold};
use cosigner::watermark::peek;

use crate::support::asker::Asker;
use crate::support::cli::{run, told};
use crate::support::cluster::{Cluster, Shape};
use crate::support::findings::found;
use crate::support::holders::{leave, reload};
use crate::support::second_chain::{SECOND, Second};
use crate::support::service::file_key;
use crate::support::staged::{wait_proven, waits};
use crate::support::states::Precommit;
use crate::support::votes::{signs, started, while_voting};
use crate::support::wait::TIMEOUT;
use crate::support::{key, ports, wait};

#[test]
fn a_dealt_key_enters_by_one_command_on_each_member() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let mut second = Second::new(&cluster);
    fs::write(second.path("state.json"), Precommit::by(second.seed, SECOND, 500, 1).cometbft())
        .unwrap();
    second.split(&cluster, &["--state-file", &second.path("state.json")]);
    while_voting(&mut asker, || {
        let said = second.import_all(&cluster);
        assert!(
            said.contains("cosigner 3 has not imported the key yet")
                && said.contains("2-of-3, generation 1"),
            "{said}"
        );
        second.refuses(500);
        signs(&mut second.asker, 501);
    });
    // The same processes, with the settings of the files.
    cluster.assert_running();
    assert!(
        cluster.ids().into_iter().all(|id| cluster.status(id).to_string().contains("osmovalcons"))
    );
    assert_eq!(second.import(&cluster, 2).0, 0, "once more changes nothing");
    signs(&mut second.asker, 502);
}

#[test]
fn a_key_that_waits_disturbs_no_other_chain() {
    let (cluster, mut asker) = started(Shape::new(2, 3));
    let mut second = Second::new(&cluster);
    second.split(&cluster, &["--state-later"]);
    while_voting(&mut asker, || {
        assert!(second.import_all(&cluster).contains("run `cosigner begin`"));
        cluster.ids().into_iter().for_each(|id| wait_proven(&cluster, id));
        assert!(cluster.ids().into_iter().all(|id| waits(cluster.home(id))));
        found(&cluster, 1, "key_staged");
        assert!(!cluster.status(1).to_string().contains("validator_away"));
        assert_eq!(
            run(cluster.home(3), &["begin", "--state-height", "800000"], "").0,
            2,
            "which chain?"
        );
        told(cluster.home(3), &["begin", "--chain-id", SECOND, "--state-height", "800000"], "");
        told(cluster.home(1), &["approve"], "y");
        second.refuses(800_000);
        signs(&mut second.asker, 800_001);
    });
}

#[test]
fn files_do_not_bring_a_chain_back_that_has_left() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    let mut second = Second::new(&cluster);
    let settings = |id| cluster.home(id).join("cosigner.toml");
    let before = [1, 2, 3].map(|id| fs::read(settings(id)).unwrap());
    second.split(&cluster, &["--state-height", "5"]);
    second.import_all(&cluster);
    signs(&mut second.asker, 6);
    for (id, before) in (1..).zip(before) {
        fs::write(settings(id), before).unwrap();
        reload(&cluster, id);
    }
    let (code, said) = second.import(&cluster, 1);
    assert!(code == 3 && said.contains("another signer may have used it"), "{said}");
    cluster.terminate(1);
    told(cluster.home(1), &["member", "drop-key", SECOND], SECOND);
    cluster.start(1);
    cluster.wait_ready(1);
    let (code, said) = second.import(&cluster, 1);
    assert!(code == 3 && said.contains("Create the file again"), "{said}");
}

#[test]
fn who_has_imported_while_stopped_is_followed_that_way() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    let second = Second::new(&cluster);
    second.split(&cluster, &["--never-signed"]);
    cluster.terminate(1);
    assert!(second.import(&cluster, 1).1.contains("stop each in turn and import its share"));
    cluster.start(1);
    cluster.wait_all_linked();
    let (code, said) = second.import(&cluster, 2);
    assert!(code == 1 && said.contains("while stopped, do the same"), "{said}");
}

#[test]
fn a_whole_key_enters_when_all_members_name_the_same() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let mut second = Second::new(&cluster);
    key::write_throwaway(&second.directory.join("other.json"));
    while_voting(&mut asker, || {
        assert!(
            second
                .name_whole(&cluster, 1, "second.json", "70")
                .1
                .contains("Run the same command on the other cosigners")
        );
        second.name_whole(&cluster, 2, "second.json", "90");
        let (code, said) = second.name_whole(&cluster, 3, "other.json", "70");
        assert!(code == 1 && said.contains("belong to different keys"), "{said}");
        assert!(
            !fs::read_to_string(cluster.home(1).join("cluster.toml")).unwrap().contains(SECOND)
        );
        let (code, said) = second.name_whole(&cluster, 3, "second.json", "70");
        assert_eq!(code, 0, "{said}");
        second.refuses(90);
        signs(&mut second.asker, 91);
    });
    cluster.assert_running();
}

#[test]
fn a_key_that_a_member_offers_over_grpc_does_not_enter() {
    let first = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&first.address()));
    let second = Second::new(&cluster);
    let (key, port) = (file_key("oracle", &second.path("second.json"), "ed25519"), ports::free());
    let settings = cluster.home(3).join("cosigner.toml");
    let service = format!("\n[service]\nlisten = \"127.0.0.1:{port}\"\n{key}");
    fs::write(&settings, fs::read_to_string(&settings).unwrap() + &service).unwrap();
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.wait_all_linked();
    second.split(&cluster, &["--never-signed"]);
    let (code, said) = second.import(&cluster, 3);
    assert!(code == 2 && said.contains("this key is service key \"oracle\""), "{said}");
}

#[test]
fn no_height_begins_a_key_that_waits_on_one_member() {
    let cluster = Cluster::new(Shape::new(2, 3));
    let second = Second::new(&cluster);
    second.split(&cluster, &["--state-later"]);
    let (file, passphrase) = (second.path("second/cosigner-3.share"), second.path("passphrase"));
    let (code, said) = run(
        cluster.home(3),
        &["share", "import", &file, "--passphrase-file", &passphrase, "--state-height", "15"],
        "",
    );
    assert!(code == 2 && said.contains("leave out --state-height"), "{said}");
}

#[test]
fn a_member_that_has_lost_one_of_two_shares_starts_with_the_other() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let second = Second::new(&cluster);
    second.split(&cluster, &["--never-signed"]);
    second.import_all(&cluster);
    // As between the two keys of a removal.
    cluster.terminate(3);
    let path = cluster.home(3).join("cluster.toml");
    let list = parse_cluster(&fs::read_to_string(&path).unwrap(), &path).unwrap();
    let mut key = list.keys()[&ChainId::new(SECOND).unwrap()].clone();
    key.verifying_shares.pop_last();
    (key.threshold, key.generation) = (Threshold::new(2, 2).ok(), 2);
    fs::write(&path, render_cluster(&list.with_key(key).unwrap())).unwrap();
    cluster.start(3);
    cluster.wait_ready(3);
    cluster.kill(1);
    signs(&mut asker, 2);
}

#[test]
fn a_whole_key_that_has_left_the_list_is_over_when_it_comes_back_split_for_other_members() {
    [false, true].into_iter().for_each(comes_back_split);
}

#[test]
fn a_whole_key_that_has_left_the_list_while_it_waited_stays_out() {
    after_a_whole_key(&["--state-later"]);
}

/// A whole key has entered with this state, has left the list, and is refused by fewer members.
fn after_a_whole_key(state: &[&str]) -> (Cluster, Asker, Second) {
    let (mut cluster, asker) = started(Shape::new(2, 3));
    let second = Second::new(&cluster);
    let settings = [1, 2, 3].map(|id| cluster.home(id).join("cosigner.toml"));
    let before = settings.each_ref().map(|file| fs::read(file).unwrap());
    (1..=3).for_each(|id| drop(second.name_whole_with(&cluster, id, "second.json", state)));
    for (id, (file, before)) in (1..).zip(settings.iter().zip(before)) {
        fs::write(file, before).unwrap();
        reload(&cluster, id);
        cluster.terminate(id);
        told(cluster.home(id), &["member", "drop-key", SECOND], SECOND);
        cluster.start(id);
        wait::until(
            TIMEOUT,
            || cluster.log(id),
            || cluster.get(id, "/status").is_some_and(|it| !it.body.contains("state_fenced")),
        );
    }
    cluster.wait_all_ready();
    leave(&mut cluster, &[3]);
    let again: &[&str] = if state == ["--state-later"] { state } else { &["--state-height", "50"] };
    second.name_whole_with(&cluster, 1, "second.json", again);
    let (code, said) = second.name_whole_with(&cluster, 2, "second.json", again);
    assert!(code == 1 && said.contains("was dropped from the member list"), "{said}");
    (cluster, asker, second)
}

fn comes_back_split(is_stopped: bool) {
    let (mut cluster, _asker, second) = after_a_whole_key(&["--state-height", "5"]);
    second.split(&cluster, &["--state-height", "50"]);
    let (chain, key) =
        (ChainId::new(SECOND).unwrap(), key::public_of(&second.directory.join("second.json")).id());
    let lowest =
        |home: &Path| peek(&home.join("state/watermarks"), &chain, &key).unwrap().record.lowest();
    assert_eq!(lowest(cluster.home(1)), 0);
    for id in [1, 2] {
        if is_stopped {
            cluster.terminate(id);
        }
        let (code, said) = second.import(&cluster, id);
        // Until its own import, member 2 remembers the whole key that it was given.
        assert!(
            code == 0 || (id == 1 && said.contains("Import the correct shard on that cosigner")),
            "{said}"
        );
    }
    assert_eq!([1, 2].map(|id| lowest(cluster.home(id))), [1, 1]);
}
