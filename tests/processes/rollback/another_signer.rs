//! What was signed with other shares, by another signer, or before a disk went back: none of it is signed again, whatever the
//! program has its operator do.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cli::told;
use crate::support::cluster::{CHAIN, Cluster, Shape, command, own_memory, trust_disk, typed};
use crate::support::holders::{admit, all_reshare, join, leave, without_reload};
use crate::support::refusal::assert_refused;
use crate::support::wait::TIMEOUT;
use crate::support::{disk, gave, key, wait};
use cosigner::keystore::Keystore;
use cosigner::types::{ChainId, Height, KeyId, MemberId, PublicKey, UnixMillis};
use cosigner::watermark::{self, Record, WatermarkFile};

/// A cluster that runs, with a validator that all members dial.
fn started(shape: Shape) -> (Cluster, Asker) {
    let mut asker = Asker::listen();
    let shape = shape.validator_of_all(&asker.address()).log_level(gave::LOG_LEVEL);
    let mut cluster = Cluster::new(shape.give_up_after("never"));
    asker.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_leader();
    (cluster, asker)
}

fn ask(asker: &mut Asker, height: i64, block: u8, limit: Duration) -> Ending {
    asker.ask(&Ask::new(Kind::Precommit, height, [block; 32]), limit)
}

#[track_caller]
fn signs(asker: &mut Asker, height: i64, block: u8) {
    let ending = ask(asker, height, block, TIMEOUT);
    assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
}

#[track_caller]
fn refuses(cluster: &Cluster, asker: &mut Asker, height: i64, block: u8) {
    assert_refused(cluster, asker, &Ask::new(Kind::Precommit, height, [block; 32]));
}

/// A `state` command on a home: its exit code, and all that it says.
fn state(cluster: &Cluster, id: usize, args: &[&str]) -> (Option<i32>, String) {
    said_to(cluster.home(id), cluster.memory(id), "", args)
}

/// The same in another environment, with something typed.
fn said_to(home: &Path, memory: &Path, typed: &str, args: &[&str]) -> (Option<i32>, String) {
    let mut state = command();
    state.env("XDG_RUNTIME_DIR", memory).arg("state").args(args).arg("--home").arg(home);
    state.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = state.spawn().unwrap();
    // One that asks for nothing may have ended.
    let _ = running.stdin.take().unwrap().write_all(typed.as_bytes());
    let done = running.wait_with_output().unwrap();
    let said = [done.stdout, done.stderr].concat();
    (done.status.code(), String::from_utf8(said).unwrap())
}

#[track_caller]
fn done(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let (code, said) = state(cluster, id, args);
    assert_eq!(code, Some(0), "{args:?}: {said}");
    said
}

fn stop_all(cluster: &mut Cluster) -> Vec<usize> {
    let running = cluster.running();
    running.iter().for_each(|id| cluster.terminate(*id));
    running
}

fn start(cluster: &mut Cluster, ids: &[usize]) {
    ids.iter().for_each(|id| cluster.start(*id));
    for id in ids {
        wait::some(TIMEOUT, || format!("member {id} to be free"), || is_free(cluster, *id));
    }
}

fn without_chains(cluster: &Cluster, id: usize) {
    crate::support::cluster::edit(cluster, id, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        all.retain(|table, _| !["chain", "validator"].contains(&table));
        all.to_string()
    });
}

/// Its witness is where the environment of each start says.
fn by_environment(home: &Path) {
    let settings = fs::read_to_string(home.join("cosigner.toml")).unwrap();
    let lines = settings.lines().filter(|line| !line.starts_with("witness_dir"));
    fs::write(home.join("cosigner.toml"), lines.collect::<Vec<_>>().join("\n")).unwrap();
}

/// Makes the home look like that of an earlier release, which counts no starts. The start count
/// would otherwise refuse the disk, and hide whether the boot record does.
fn forget_start_count(cluster: &Cluster) {
    fs::remove_file(cluster.home(1).join("state/last_start")).unwrap();
}

/// Whether a member waits for no answers any more.
fn is_free(cluster: &Cluster, id: usize) -> Option<()> {
    cluster.fenced(id).is_none().then_some(())
}

#[test]
fn whoever_has_no_share_exports_no_state() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    cluster.start_all();
    let (new, _) = admit(&mut cluster);
    cluster.terminate(new);
    let (code, said) = state(&cluster, new, &["export", "--chain-id", CHAIN]);
    assert_eq!(code, Some(3), "{said}");
    for says in ["has no share of the key", "Export from cosigners 1, 2 and 3"] {
        assert!(said.contains(says), "{said}");
    }
    // Whoever has one cannot know whether that member has got one since.
    cluster.terminate(1);
    let said = done(&cluster, 1, &["export"]);
    assert!(said.contains("Export from every cosigner in the member list"), "{said}");
}

/// Member 3 was away when 4 took its place, and comes back; 4 was not started again; the disk of 1 goes back to before that.
#[test]
fn former_shares_never_sign_beside_the_present_ones_of_a_member_that_was_not_started_again() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    cluster.kill(3);
    let (new, address) = admit(&mut cluster);
    let before = disk::snapshot(&mut cluster, 1, ".", "before");
    let change = ["--add", &address, "--remove", "3"];
    without_reload(&cluster, new, || all_reshare(&cluster, &[2, new, 1], &change));
    cluster.kill(1);
    disk::copy(&before, cluster.home(1));
    cluster.start(3);
    cluster.start(1);
    wait::some(TIMEOUT, || "what the others know".into(), || is_free(&cluster, 1));

    // Whoever is asked must not sign another block than the others have.
    cluster.kill(2);
    cluster.kill(new);
    refuses(&cluster, &mut asker, 20, 1);
    cluster.kill(1);
    cluster.kill(3);
    cluster.add_validator_at(&[new], &asker.address());
    cluster.start(2);
    cluster.start(new);
    signs(&mut asker, 20, 2);
    gave::assert_one_complete_content(&gave::collect(&cluster.logs()), 2);
}

#[test]
fn who_joins_or_comes_back_with_an_older_disk_keeps_to_the_ceiling() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 99, 1);
    stop_all(&mut cluster);
    let before = cluster.directory().join("before");
    disk::copy(cluster.home(1), &before);
    for id in [1, 2, 3] {
        done(&cluster, id, &["ceiling", "--height", "100"]);
    }
    start(&mut cluster, &[1, 2, 3]);
    signs(&mut asker, 100, 1);
    refuses(&cluster, &mut asker, 101, 1);
    cluster.terminate(1);
    disk::copy(&before, cluster.home(1));
    start(&mut cluster, &[1]);
    let ceiling = |cluster: &Cluster, id| cluster.status(id)["chains"][0]["ceiling"].clone();
    assert_eq!(ceiling(&cluster, 1), 100);
    let (new, address) = admit(&mut cluster);
    all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]);
    cluster.add_validator_at(&[new], &asker.address());
    cluster.terminate(new);
    start(&mut cluster, &[new]);
    assert_eq!(ceiling(&cluster, new), 100);
    leave(&mut cluster, &[2]);
    refuses(&cluster, &mut asker, 101, 2);

    // One member alone cannot lift it.
    let rest = stop_all(&mut cluster);
    let said = done(&cluster, 1, &["ceiling", "--clear"]);
    assert!(said.contains("before you start any of them"), "{said}");
    start(&mut cluster, &rest);
    assert_eq!(ceiling(&cluster, 1), 100, "the others bring it back");
    let rest = stop_all(&mut cluster);
    for id in &rest {
        done(&cluster, *id, &["ceiling", "--clear"]);
    }
    start(&mut cluster, &rest);
    signs(&mut asker, 101, 1);
}

/// Adds the chain `other-1` to a stopped node alone. Returns its validator and its key.
fn add_other_chain(cluster: &Cluster) -> (Asker, PublicKey) {
    let (home, file) = (cluster.home(1), cluster.directory().join("other.json"));
    let public = PublicKey::ed25519(key::write_throwaway(&file));
    let mut asker = Asker::listen_for("other-1");
    asker.verify_with(public.clone());
    let tables = format!(
        "\n[[chain]]\nid = \"other-1\"\nkey = {{ backend = \"file\", path = \"{}\" }}\npublic_key = \"{}\"\n\n[[validator]]\n\
         chain_id = \"other-1\"\naddress = \"{}\"\n",
        file.display(),
        public.base64(),
        asker.address()
    );
    let settings = fs::read_to_string(home.join("cosigner.toml")).unwrap();
    fs::write(home.join("cosigner.toml"), settings + &tables).unwrap();
    done(cluster, 1, &["init", "--chain-id", "other-1", "--never-signed"]);
    (asker, public)
}

#[test]
fn an_older_disk_of_a_node_alone_is_older_for_a_chain_that_this_boot_has_not_seen() {
    let (mut cluster, mut first) = started(Shape::file(1));
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    let [without, with] = ["without", "with"].map(|name| cluster.directory().join(name));
    disk::copy(&home, &without);
    let (mut second, _) = add_other_chain(&cluster);
    disk::copy(&home, &with);
    cluster.start(1);
    signs(&mut second, 10, 1);
    cluster.terminate(1);
    cluster.reboot(1);
    disk::copy(&without, &home);
    cluster.start(1);
    signs(&mut first, 10, 1);
    cluster.terminate(1);

    disk::copy(&with, &home);
    done(&cluster, 1, &["raise", "--chain-id", CHAIN, "--height", "20"]);
    assert!(
        refused_start(cluster.start_command(1, &home)).contains("--chain-id other-1 --height H")
    );
    done(&cluster, 1, &["raise", "--chain-id", "other-1", "--height", "20"]);
    cluster.start(1);
    refuses(&cluster, &mut second, 10, 2);
    signs(&mut second, 21, 1);
}

/// The file of the chain that is out keeps the count of the older image, so that the newer one looks current for it.
#[test]
fn an_older_disk_of_a_node_alone_is_older_for_a_chain_that_was_out_in_this_boot() {
    let (mut cluster, _first) = started(Shape::file(1));
    cluster.terminate(1);
    let (home, settings) = (cluster.home(1).to_owned(), cluster.home(1).join("cosigner.toml"));
    let without = fs::read(&settings).unwrap();
    let (mut second, _) = add_other_chain(&cluster);
    let [monday, tuesday] = ["monday", "tuesday"].map(|name| cluster.directory().join(name));
    for (image, height) in [(&monday, 10), (&tuesday, 20)] {
        disk::copy(&home, image);
        cluster.start(1);
        signs(&mut second, height, 1);
        cluster.terminate(1);
    }
    disk::copy(&monday, &home);
    done(&cluster, 1, &["raise", "--chain-id", CHAIN, "--height", "25"]);
    fs::write(&settings, without).unwrap();
    for _ in 0..2 {
        cluster.reboot(1);
        cluster.start(1);
        cluster.wait_ready(1);
        cluster.terminate(1);
    }

    disk::copy(&tuesday, &home);
    assert!(
        refused_start(cluster.start_command(1, &home)).contains("--chain-id other-1 --height H")
    );
    done(&cluster, 1, &["raise", "--chain-id", CHAIN, "--height", "30"]);
    done(&cluster, 1, &["raise", "--chain-id", "other-1", "--height", "30"]);
    cluster.start(1);
    refuses(&cluster, &mut second, 20, 2);
    signs(&mut second, 31, 1);
}

/// What the refused start says is done for one chain, as for the other.
#[test]
fn a_node_alone_whose_disk_went_back_signs_for_no_chain_before_all_are_raised() {
    let (mut cluster, mut first) = started(Shape::file(1));
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    let (mut second, public) = add_other_chain(&cluster);
    cluster.start(1);
    signs(&mut first, 10, 1);
    signs(&mut second, 10, 1);
    cluster.terminate(1);
    let before = cluster.directory().join("before");
    disk::copy(&home, &before);
    cluster.start(1);
    signs(&mut first, 13, 1);
    signs(&mut second, 13, 1);
    cluster.terminate(1);
    disk::copy(&before, &home);

    let refused = |cluster: &mut Cluster, chains: &[&str]| {
        let said = cluster.log(1).len();
        cluster.start(1);
        assert_eq!(cluster.wait_ended(1).code(), Some(3));
        let said = cluster.log(1).split_off(said);
        for chain in [CHAIN, "other-1"] {
            let remedy = format!("--chain-id {chain} --height H");
            assert_eq!(said.contains(&remedy), chains.contains(&chain), "{chain}: {said}");
        }
        let rest = said.replace("remove the chain from cosigner.toml", "");
        assert!(!rest.to_lowercase().contains("remove"), "{said}");
    };
    refused(&mut cluster, &[CHAIN, "other-1"]);
    done(&cluster, 1, &["raise", "--chain-id", CHAIN, "--height", "20"]);
    refused(&mut cluster, &["other-1"]);
    // Nor is it enough that a lost file was never signed with, where the history is lost with it.
    for history in ["history-1", "history-2"] {
        cosigner::fs::remove_if_there(&home.join("state").join(history)).unwrap();
    }
    let lost = watermark::file_name(&ChainId::new("other-1").unwrap(), &public.id());
    fs::remove_file(home.join("state/watermarks").join(lost)).unwrap();
    done(&cluster, 1, &["init", "--chain-id", "other-1", "--never-signed"]);
    refused(&mut cluster, &["other-1"]);
    done(&cluster, 1, &["raise", "--chain-id", "other-1", "--height", "20"]);
    cluster.start(1);
    cluster.wait_ready(1);
    for asker in [&mut first, &mut second] {
        refuses(&cluster, asker, 13, 2);
        signs(asker, 21, 2);
    }
}

#[test]
fn a_node_alone_makes_no_watermark_anew_below_what_it_remembers() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 6, 1);
    cluster.terminate(1);
    let file = disk::watermark_file(cluster.home(1));
    let old_state = cluster.directory().join("priv_validator_state.json");
    fs::write(&old_state, r#"{"height": "6", "round": 0, "step": 2}"#).unwrap();
    let is_refused = |args: &[&str]| {
        let (code, said) = state(&cluster, 1, args);
        assert!(code == Some(3) && said.contains("the key signed at 6/0/3"), "{args:?}: {said}");
    };
    fs::write(&file, "damaged").unwrap();
    is_refused(&["raise", "--height", "5"]);
    fs::remove_file(&file).unwrap();
    is_refused(&["init", "--height", "5"]);
    is_refused(&["init", "--never-signed"]);
    is_refused(&["import", "--from", "cometbft", old_state.to_str().unwrap()]);
    done(&cluster, 1, &["init", "--height", "6"]);
    start(&mut cluster, &[1]);
    refuses(&cluster, &mut asker, 6, 2);
    signs(&mut asker, 7, 1);
}

#[test]
fn a_node_alone_knows_an_older_watermark_by_its_history_also_after_a_reboot() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    let file = disk::watermark_file(cluster.home(1));
    let older = fs::read(&file).unwrap();
    start(&mut cluster, &[1]);
    signs(&mut asker, 6, 1);
    cluster.terminate(1);
    cluster.reboot(1);
    fs::write(&file, older).unwrap();
    let said = refused_start(cluster.start_command(1, cluster.home(1)));
    assert!(said.contains("gone back in time"), "{said}");
    let (code, said) = state(&cluster, 1, &["raise", "--height", "5"]);
    assert!(code == Some(3) && said.contains("the key signed at 6/0/3"), "{said}");
    done(&cluster, 1, &["raise", "--height", "6"]);
    start(&mut cluster, &[1]);
    refuses(&cluster, &mut asker, 6, 2);
    signs(&mut asker, 7, 1);

    // A test network that starts again is below the history, and no older disk.
    cluster.terminate(1);
    let reset = ["reset", "--chain-id", CHAIN];
    let (code, said) = said_to(cluster.home(1), cluster.memory(1), &format!("{CHAIN}\n"), &reset);
    assert_eq!(code, Some(0), "{said}");
    cluster.reboot(1);
    start(&mut cluster, &[1]);
    signs(&mut asker, 1, 1);
}

#[test]
fn whoever_makes_a_watermark_anew_is_told_to_think_of_another_signer() {
    let (mut cluster, _asker) = started(Shape::file(1));
    cluster.terminate(1);
    let file = disk::watermark_file(cluster.home(1));
    let warns = |args: &[&str]| {
        let (_, said) = state(&cluster, 1, args);
        said.contains("another signer now signs for this chain")
            || said.contains("another signer has taken over this chain")
    };
    assert!(!warns(&["raise", "--height", "5"]), "a whole file knows");
    fs::write(&file, "").unwrap();
    for args in [&["show"][..], &["show", "--json"], &["raise", "--height", "6"]] {
        assert!(warns(args), "{args:?}");
    }
    fs::remove_file(&file).unwrap();
    assert!(warns(&["init", "--height", "7"]));
    cluster.reboot(1);
    assert!(warns(&["raise", "--height", "8"]), "the disk may be older");
}

/// As a service, once by hand in a login session, and again as a service, with the disk of the first time.
#[test]
fn a_node_alone_is_known_wherever_it_was_started() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    by_environment(&home);
    let (service, login) = (cluster.memory(1).to_owned(), cluster.memory_of_another_machine());
    let start_in = |cluster: &mut Cluster, memory: &Path| {
        let mut start = cluster.start_command(1, &home);
        start.env("RUNTIME_DIRECTORY", memory);
        cluster.start_by(1, start);
    };
    let before = cluster.directory().join("before");
    start_in(&mut cluster, &service);
    signs(&mut asker, 5, 1);
    cluster.terminate(1);
    disk::copy(&home, &before);
    start_in(&mut cluster, &login);
    signs(&mut asker, 8, 1);
    cluster.terminate(1);
    disk::copy(&before, &home);
    start_in(&mut cluster, &service);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));

    // An image that was made while it ran in a login session, whose memory is gone since.
    done(&cluster, 1, &["raise", "--height", "8"]);
    start_in(&mut cluster, &service);
    signs(&mut asker, 9, 1);
    cluster.terminate(1);
    start_in(&mut cluster, &login);
    signs(&mut asker, 10, 1);
    disk::copy(&home, &before);
    signs(&mut asker, 11, 1);
    cluster.terminate(1);
    fs::remove_dir_all(&login).unwrap();
    disk::copy(&before, &home);
    start_in(&mut cluster, &service);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// The image is from before its first start, so it has no note of where the witness is.
#[test]
fn a_disk_that_went_back_is_refused_wherever_it_starts_and_after_a_reboot_until_it_is_raised() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    by_environment(&home);
    let image = cluster.directory().join("image");
    fs::remove_file(home.join("state/witness_dir")).unwrap();
    disk::copy(&home, &image);
    let memory = cluster.memory_of_another_machine();
    let [login, service, next_boot] = ["login", "service", "next"].map(|name| {
        let place = memory.join(name);
        DirBuilder::new().mode(0o700).create(&place).unwrap();
        place
    });
    let start_in = |cluster: &mut Cluster, unit: Option<&Path>, login: &Path| {
        let mut start = cluster.start_command(1, &home);
        start.env("XDG_RUNTIME_DIR", login);
        unit.map(|unit| start.env("RUNTIME_DIRECTORY", unit));
        cluster.start_by(1, start);
    };
    start_in(&mut cluster, None, &login);
    signs(&mut asker, 8, 1);
    cluster.terminate(1);

    disk::copy(&image, &home);
    start_in(&mut cluster, Some(&service), &login);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
    // A command that refuses the disk remembers it, too.
    disk::copy(&image, &home);
    let (code, said) = said_to(&home, &login, "", &["ceiling", "--height", "70"]);
    assert!(code == Some(3) && said.contains("gone back in time"), "{said}");
    start_in(&mut cluster, None, &next_boot);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
    let (code, said) = said_to(&home, &next_boot, "", &["raise", "--height", "8"]);
    assert_eq!(code, Some(0), "{said}");
    start_in(&mut cluster, None, &next_boot);
    refuses(&cluster, &mut asker, 8, 2);
    signs(&mut asker, 9, 1);
}

#[test]
fn nothing_is_exported_while_a_member_may_not_know_what_former_holders_have_signed() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    stop_all(&mut cluster);
    let unsettled = |former: Option<&BTreeSet<MemberId>>| {
        let keys = Keystore::open(&cluster.home(1).join("keys")).unwrap();
        keys.set_unsettled(&ChainId::new(CHAIN).unwrap(), former).unwrap();
    };
    unsettled(Some(&[1, 2, 3].map(|id| MemberId::new(id).unwrap()).into()));
    exports_nothing(&cluster, "`cosigner reshare`, repeat that command");
    unsettled(None);
    done(&cluster, 1, &["export"]);
}

#[test]
fn nothing_is_exported_by_a_member_that_has_heard_of_later_shares() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    stop_all(&mut cluster);
    let (dir, chain) = (cluster.home(1).join("state/watermarks"), ChainId::new(CHAIN).unwrap());
    let (mut file, ..) = WatermarkFile::open(&dir, &chain, &cluster.public_key().id()).unwrap();
    file.write(&file.record().clone().with_lowest(2)).unwrap();
    drop(file);
    exports_nothing(&cluster, "other cosigners have a newer share generation");
}

/// Member 1, neither its state nor a shard for Horcrux.
#[track_caller]
fn exports_nothing(cluster: &Cluster, why: &str) {
    let out = cluster.directory().join("exported.json");
    for export in [&["state", "export"][..], &["share", "export", "--to", "horcrux"]] {
        let flags = ["--chain-id", CHAIN, "--out", out.to_str().unwrap()];
        let (code, said) =
            crate::support::cli::run(cluster.home(1), &[export, &flags].concat(), "");
        assert!(code == 3 && said.contains(why) && !out.exists(), "{said}");
    }
}

/// A second home for the same chain and key, which has another one besides.
#[test]
fn two_homes_of_a_machine_never_sign_with_one_key_beside_each_other() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    let copy = cluster.directory().join("copy");
    let memory = cluster.memory(1).to_owned();
    disk::copy(cluster.home(1), &copy);
    let settings = fs::read_to_string(copy.join("cosigner.toml")).unwrap();
    let mut settings: toml::Table = settings.parse().unwrap();
    let chains = settings["chain"].as_array_mut().unwrap();
    let name = "priv_validator_key.json";
    fs::copy(cluster.directory().join(name), copy.join(name)).unwrap();
    chains[0]["key"]["path"] = name.into();
    let mut second = chains[0].clone();
    let public = key::write_throwaway(&copy.join("another.json"));
    second["key"]["path"] = "another.json".into();
    second["public_key"] = PublicKey::ed25519(public).base64().into();
    second["id"] = "another-1".into();
    chains.push(second);
    fs::write(copy.join("cosigner.toml"), settings.to_string()).unwrap();
    let init = ["init", "--chain-id", "another-1", "--never-signed"];
    assert_eq!(said_to(&copy, &memory, "", &init).0, Some(0));
    cluster.start(1);
    signs(&mut asker, 4, 1);
    let mut beside = cluster.start_command(1, &copy);
    let beside = beside.args(["--ops-listen", ""]).output().unwrap();
    let said = String::from_utf8(beside.stderr).unwrap();
    assert_eq!(beside.status.code(), Some(3), "{said}");
    assert!(said.contains("another cosigner process is already running on this machine"), "{said}");
    // Nor is it made ready for that.
    let raise = ["raise", "--chain-id", CHAIN, "--height", "9"];
    let (code, said) = said_to(&copy, &memory, "", &raise);
    assert_eq!(code, Some(3), "{said}");
    assert!(said.contains("another cosigner process is already running on this machine"), "{said}");
}

/// An older image of the disk is put back, its chain is taken out as the refusal says, and another signer goes on; then a newer
/// image comes back. It is the same after a reboot, which forgets what the machine has seen.
#[test]
fn no_other_image_of_a_disk_brings_a_chain_back_that_a_node_alone_has_left_out() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    let images = [1..=2, 3..=30].map(|heights| {
        let name = format!("at-{}", heights.end());
        heights.for_each(|height| signs(&mut asker, height, 1));
        disk::snapshot(&mut cluster, 1, ".", &name)
    });
    let check = |cluster: &Cluster| {
        let mut check = command();
        check.env("XDG_RUNTIME_DIR", cluster.memory(1)).args(["config", "check", "--home"]);
        check.arg(cluster.home(1)).output().unwrap().status.code()
    };
    cluster.terminate(1);
    for is_rebooted in [false, true] {
        if is_rebooted {
            cluster.reboot(1);
        }
        disk::copy(&images[0], cluster.home(1));
        let is_unfit = check(&cluster) == Some(3);
        assert_eq!(is_unfit, !is_rebooted, "after a reboot nothing has seen this disk");
        fs::write(cluster.home(1).join("cosigner.toml"), "").unwrap();
        let stopped = cluster.start_command(1, cluster.home(1)).output().unwrap();
        assert_eq!(stopped.status.code(), Some(2));
        // Nor does the image that was refused count as current now.
        let settings = fs::read(images[0].join("cosigner.toml")).unwrap();
        fs::write(cluster.home(1).join("cosigner.toml"), settings).unwrap();
        assert_eq!(check(&cluster) == Some(3), !is_rebooted);
        disk::copy(&images[1], cluster.home(1));
        cluster.start(1);
        assert_eq!(cluster.wait_ended(1).code(), Some(3), "{is_rebooted}: {}", cluster.log(1));
    }
}

/// A node without a chain that serves callers over gRPC goes on running.
#[test]
fn a_node_alone_that_has_only_service_keys_left_remembers_its_chain() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    let image = disk::snapshot(&mut cluster, 1, ".", "image");
    cluster.terminate(1);
    let path = cluster.home(1).join("cosigner.toml");
    let mut settings: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
    settings.remove("chain");
    settings.remove("validator");
    key::write_throwaway(&cluster.home(1).join("relayer.json"));
    let service = "[service]\nlisten = \"127.0.0.1:0\"\n[[service.key]]\nid = \"relayer\"\n\
                   key = { backend = \"file\", path = \"relayer.json\" }\n";
    fs::write(&path, format!("{settings}\n{service}")).unwrap();
    cluster.start(1);
    wait::some(TIMEOUT, || cluster.log(1), || cluster.log(1).contains("handed over").then_some(()));
    cluster.terminate(1);
    disk::copy(&image, cluster.home(1));
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// The witness directory of both is the same.
#[test]
fn a_node_alone_does_not_sign_beside_a_cluster_that_has_its_key() {
    let (cluster, mut asker) = started(Shape::file(2));
    signs(&mut asker, 3, 1);
    let mut beside = cluster.start_command(1, &second_home(&cluster));
    beside.env("RUNTIME_DIRECTORY", cluster.memory(1));
    let said = refused_start(beside);
    assert!(said.contains("another cosigner process is already running on this machine"), "{said}");
}

/// It does not start without, so another signer may have the key meanwhile.
#[test]
fn the_only_chain_of_a_node_alone_comes_back_only_with_what_was_signed_since() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    let path = cluster.home(1).join("cosigner.toml");
    let with = fs::read_to_string(&path).unwrap();
    fs::write(&path, "").unwrap();
    for says in [true, false] {
        assert_eq!(done(&cluster, 1, &["show"]).contains("handed over"), !says);
        let stopped = cluster.start_command(1, cluster.home(1)).output().unwrap();
        let said = String::from_utf8(stopped.stderr).unwrap();
        assert_eq!(stopped.status.code(), Some(2), "{said}");
        assert!(said.contains("no [[chain]]") && said.contains("handed over") == says, "{said}");
    }
    fs::write(&path, with).unwrap();
    cluster.start(1);
    refuses(&cluster, &mut asker, 4, 2);
    cluster.terminate(1);
    done(&cluster, 1, &["raise", "--height", "4"]);
    cluster.start(1);
    signs(&mut asker, 5, 1);
}

/// The start fails where it would write the mark. Had it died a moment later, `state show` would let another signer begin.
#[test]
fn no_disk_from_before_a_chain_was_taken_out_is_current_once_a_start_has_set_out_to_mark_it() {
    for shape in [Shape::file(1), Shape::new(2, 3)] {
        let (mut cluster, mut asker) = started(shape);
        signs(&mut asker, 3, 1);
        let is_alone = stop_all(&mut cluster).len() == 1;
        let path = cluster.home(1).join("cosigner.toml");
        let with = fs::read_to_string(&path).unwrap();
        without_chains(&cluster, 1);
        let locked = fs::File::open(disk::watermark_file(cluster.home(1))).unwrap();
        locked.lock().unwrap();
        cluster.start(1);
        assert!(!cluster.wait_ended(1).success());
        drop(locked);
        fs::write(&path, with).unwrap();
        cluster.start(1);
        match is_alone {
            true => assert_eq!(cluster.wait_ended(1).code(), Some(3)),
            false => cluster.wait_fenced_for(1, &[2, 3]),
        }
    }
}

#[test]
fn a_node_alone_takes_no_command_for_a_chain_that_is_out_as_one_for_the_other() {
    let cluster = Cluster::new(Shape::file(1));
    let (out, key) = (ChainId::new("out-1").unwrap(), KeyId::from_bytes([1; 32]));
    let record =
        Record::floor(Height::new(10).unwrap(), UnixMillis(1)).with_ceiling(Height::new(12).ok());
    WatermarkFile::create(&cluster.home(1).join("state/watermarks"), &out, &key, &record).unwrap();
    let export = ["state", "export", "--disk-is-never-restored"];
    for (args, says) in [
        (&export[..], "several chains found, so pass --chain-id"),
        (&["begin", "--state-height", "15"], "several chains found, so pass --chain-id"),
        (&["state", "ceiling", "--clear"], "several chains found, so pass --chain-id"),
        (&["state", "export", "--chain-id", "out-1"], "add its [[chain]] table back"),
    ] {
        let (code, said) = crate::support::cli::run(cluster.home(1), args, "");
        assert!(code == 2 && said.contains(says), "{said}");
    }
}

#[test]
fn a_boot_record_that_a_new_state_does_not_know_of_proves_no_image() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    let home = cluster.home(1).to_owned();
    // Its boot record is in a place that every start of this user finds.
    by_environment(&home);
    fs::remove_file(home.join("state/witness_dir")).unwrap();
    start(&mut cluster, &[1, 2, 3]);
    cluster.terminate(1);
    let image = cluster.directory().join("image");
    disk::copy(&home, &image);
    fs::remove_dir_all(home.join("state")).unwrap();
    typed(&home, "rejoin", "rejoin");
    let mut elsewhere = cluster.start_command(1, &home);
    elsewhere.env("RUNTIME_DIRECTORY", cluster.memory_of_another_machine());
    cluster.start_by(1, elsewhere);
    wait::some(TIMEOUT, || cluster.log(1), || is_free(&cluster, 1));
    stop_all(&mut cluster);
    disk::copy(&image, &home);
    let (code, said) = state(&cluster, 1, &["export"]);
    assert!(code == Some(3) && said.contains("this disk is unverified"), "{said}");
}

#[test]
fn a_boot_record_in_a_place_of_the_settings_proves_no_image_after_an_older_one_has_run() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    let (home, memory) = (cluster.home(1).to_owned(), cluster.memory(1).display().to_string());
    start(&mut cluster, &[1, 2, 3]);
    let [older, newer] = ["older", "newer"].map(|name| cluster.directory().join(name));
    cluster.terminate(1);
    disk::copy(&home, &older);
    let chosen = cluster.memory_of_another_machine().display().to_string();
    crate::support::cluster::edit(&cluster, 1, |text| text.replace(&memory, &chosen));
    start(&mut cluster, &[1]);
    cluster.terminate(1);
    disk::copy(&home, &newer);
    disk::copy(&older, &home);
    start(&mut cluster, &[1]);
    stop_all(&mut cluster);
    disk::copy(&newer, &home);
    let (code, said) = state(&cluster, 1, &["export"]);
    assert!(code == Some(3) && said.contains("can make the new signer double-sign"), "{said}");
}

#[test]
fn a_member_whose_settings_are_empty_hands_nothing_over() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    fs::write(cluster.home(1).join("cosigner.toml"), "").unwrap();
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(2));
    let files = watermark::list(&cluster.home(1).join("state/watermarks")).unwrap();
    assert_eq!(files[0].as_ref().unwrap().record.elsewhere(), None);
}

#[test]
fn a_node_alone_exports_no_disk_that_nothing_has_seen_since_a_reboot() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    cluster.reboot(1);
    let (code, said) = state(&cluster, 1, &["export"]);
    assert_eq!(code, Some(3), "{said}");
    assert!(said.contains("--state-height"), "{said}");
    assert!(done(&cluster, 1, &["export", "--disk-is-never-restored"]).contains("\"3\""));
}

#[test]
fn what_a_command_writes_after_a_reboot_does_not_make_a_disk_current_nor_does_an_image_from_before_it()
 {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    cluster.reboot(1);
    let before = cluster.directory().join("before");
    disk::copy(cluster.home(1), &before);
    done(&cluster, 1, &["ceiling", "--height", "3"]);
    let (code, said) = state(&cluster, 1, &["export"]);
    assert_eq!(code, Some(3), "{said}");
    disk::copy(&before, cluster.home(1));
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// The image is from before its first start, so it has no note of where the boot record is.
#[test]
fn a_command_that_cannot_see_the_boot_record_does_not_make_an_older_disk_look_new() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    let image = cluster.directory().join("image");
    signs(&mut asker, 2, 1);
    cluster.terminate(1);
    disk::copy(cluster.home(1), &image);
    cluster.start(1);
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    disk::copy(&image, cluster.home(1));
    forget_start_count(&cluster);
    fs::remove_file(cluster.home(1).join("state/witness_dir")).unwrap();
    let roots = cluster.memory_of_another_machine();
    for height in ["1000", "999"] {
        let (code, said) = said_to(cluster.home(1), &roots, "", &["ceiling", "--height", height]);
        assert_eq!(code, Some(0), "{said}");
    }
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// The older one of two images is put back, which nobody can know, and signs; then the newer one, which was written more
/// often.
#[test]
fn a_node_alone_tells_two_images_of_its_disk_apart() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    let images = [1..=3, 4..=20].map(|heights| {
        let name = format!("at-{}", heights.end());
        heights.for_each(|height| signs(&mut asker, height, 1));
        disk::snapshot(&mut cluster, 1, ".", &name)
    });
    cluster.terminate(1);
    cluster.reboot(1);
    disk::copy(&images[0], cluster.home(1));
    cluster.start(1);
    signs(&mut asker, 26, 1);
    cluster.terminate(1);
    disk::copy(&images[1], cluster.home(1));
    forget_start_count(&cluster);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

#[test]
fn nobody_goes_on_from_the_export_of_a_disk_that_may_be_old() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 90, 1);
    cluster.terminate(1);
    let before = cluster.directory().join("before");
    disk::copy(cluster.home(1), &before);
    // Proven, also twice.
    for _ in 0..2 {
        assert!(done(&cluster, 1, &["export"]).contains("\"90\""));
    }
    done(&cluster, 1, &["raise", "--height", "90"]);
    cluster.start(1);
    cluster.wait_all_linked();
    cluster.wait_ready(1);
    signs(&mut asker, 100, 1);
    cluster.terminate(1);
    disk::copy(&before, cluster.home(1));
    let never_restored = ["export", "--disk-is-never-restored"];
    for args in [&never_restored[..1], &never_restored] {
        let (code, said) = state(&cluster, 1, args);
        assert_eq!(code, Some(3), "{said}");
        assert!(
            said.contains("this disk was rolled back") && said.contains("--state-height"),
            "{said}"
        );
    }
    cluster.reboot(1);
    let (code, said) = state(&cluster, 1, &never_restored);
    assert!(code == Some(3) && said.contains("this disk was rolled back"), "it is noted: {said}");
    disk::copy(&before, cluster.home(1));
    let (code, said) = state(&cluster, 1, &["export"]);
    assert_eq!(code, Some(3), "{said}");
    assert!(said.contains("this disk is unverified"), "{said}");
    assert!(done(&cluster, 1, &never_restored).contains("\"90\""), "the operator's word");
}

/// As in a container without the directory of the witness.
#[test]
fn a_command_says_where_an_older_disk_would_still_count_as_current() {
    let (mut cluster, _) = started(Shape::new(2, 3));
    cluster.wait_ready(1);
    cluster.terminate(1);
    let (memory, away) = (cluster.memory(1), cluster.memory(1).with_extension("away"));
    fs::rename(memory, &away).unwrap();
    let ceiling = |height| done(&cluster, 1, &["ceiling", "--height", height]);
    assert!(ceiling("200").contains("cannot find the boot record of this cosigner's last start"));
    let _ = fs::remove_dir_all(memory);
    fs::rename(&away, memory).unwrap();
    assert!(!ceiling("201").contains("boot record"));
}

#[test]
fn the_operators_word_for_a_disk_does_not_come_back_with_an_image_of_it() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    cluster.terminate(3);
    cluster.terminate(1);
    cluster.reboot(1);
    trust_disk(cluster.home(1));
    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);
    start(&mut cluster, &[1]);
    signs(&mut asker, 20, 1);
    cluster.terminate(1);
    disk::copy(&image, cluster.home(1));
    cluster.terminate(2);
    // What the witness knows is not all that speaks against it.
    cluster.reboot(1);
    cluster.start(3);
    cluster.start(1);
    cluster.wait_fenced_for(1, &[2]);
    // Twice: a disk that is trusted waits 5 s for the others.
    refuses(&cluster, &mut asker, 20, 2);
    refuses(&cluster, &mut asker, 20, 2);
}

/// The word is given in a login shell, whose memory is elsewhere than the service's.
/// The disk moves to another machine, where its operator answers for it. Then an image of it is put back on the first machine,
/// which was not rebooted and still has the witness of that image.
#[test]
fn the_operators_word_for_a_disk_on_one_machine_ends_what_another_machine_knew_of_it() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    by_environment(&home);
    let image = cluster.directory().join("image");
    disk::copy(&home, &image);
    let (first, away) = (cluster.memory(1).to_owned(), cluster.memory(1).with_extension("away"));
    fs::rename(&first, &away).unwrap();
    let second = cluster.memory_of_another_machine();
    let start_on = |cluster: &mut Cluster, memory: &Path| {
        let mut start = cluster.start_command(1, &home);
        start.env("RUNTIME_DIRECTORY", memory).env("XDG_RUNTIME_DIR", memory);
        cluster.start_by(1, start);
    };
    cluster.terminate(3);
    let (code, said) = said_to(&home, &second, "trust\n", &["trust-disk"]);
    assert_eq!(code, Some(0), "{said}");
    start_on(&mut cluster, &second);
    signs(&mut asker, 20, 1);
    // Whoever was away hears of it, also from a later start.
    cluster.terminate(1);
    start_on(&mut cluster, &second);
    cluster.start(3);
    cluster.wait_all_linked();
    cluster.terminate(1);
    cluster.terminate(2);
    disk::copy(&image, &home);
    fs::rename(&away, &first).unwrap();
    start_on(&mut cluster, &first);
    // Member 3 may have the signature through Raft, so a refusal alone would show nothing.
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
    refuses(&cluster, &mut asker, 20, 2);
}

/// The image has missed so little that the writes of one command make up for it.
#[test]
fn a_disk_that_went_back_is_not_trusted_whatever_commands_have_written_since() {
    let (mut cluster, mut asker) = started(Shape::new(2, 2));
    signs(&mut asker, 10, 1);
    let image = disk::snapshot(&mut cluster, 1, "state", "image");
    signs(&mut asker, 11, 1);
    cluster.terminate(1);
    disk::put_back(&cluster, 1, &image);
    done(&cluster, 1, &["ceiling", "--height", "1000"]);
    let (code, said) = said_to(cluster.home(1), cluster.memory(1), "trust\n", &["trust-disk"]);
    assert!(code == Some(3) && said.contains("this disk was rolled back"), "{said}");
}

#[test]
fn a_disk_that_a_command_has_refused_is_not_trusted_after_a_reboot() {
    for first in ["trust-disk", "export"] {
        let (mut cluster, mut asker) = started(Shape::new(2, 2));
        signs(&mut asker, 10, 1);
        let image = disk::snapshot(&mut cluster, 1, "state", "image");
        signs(&mut asker, 11, 1);
        stop_all(&mut cluster);
        disk::put_back(&cluster, 1, &image);
        for command in [first, "trust-disk"] {
            let (code, said) = said_to(cluster.home(1), cluster.memory(1), "trust\n", &[command]);
            assert!(
                code == Some(3) && said.contains("this disk was rolled back"),
                "{first}: {said}"
            );
            cluster.reboot(1);
        }
    }
}

/// Each start writes to the disk, so that it looks newer and newer.
#[test]
fn a_disk_that_went_back_is_not_trusted_however_often_it_was_started() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    cluster.terminate(3);
    signs(&mut asker, 10, 1);
    cluster.terminate(1);
    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);
    cluster.start(1);
    cluster.wait_ready(1);
    signs(&mut asker, 11, 1);
    signs(&mut asker, 12, 1);
    cluster.terminate(1);
    disk::copy(&image, cluster.home(1));
    for _ in 0..8 {
        let (code, said) = said_to(cluster.home(1), cluster.memory(1), "trust\n", &["trust-disk"]);
        assert_eq!(code, Some(3), "{said}");
        assert!(said.contains("this disk was rolled back"), "{said}");
        cluster.start(1);
        cluster.wait_fenced_for(1, &[3]);
        cluster.terminate(1);
    }
}

/// Member 2 has not heard of the last signature, and the two that gave it would prove each other.
#[test]
fn a_disk_that_is_known_to_be_old_does_not_answer_for_a_lost_one() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let image = disk::snapshot(&mut cluster, 1, "state", "image");
    cluster.terminate(2);
    signs(&mut asker, 10, 1);
    [1, 3].into_iter().for_each(|id| cluster.terminate(id));
    disk::put_back(&cluster, 1, &image);
    disk::replace_machine(&cluster, 3);
    assert_eq!(said_to(cluster.home(3), cluster.memory(3), "rejoin\n", &["rejoin"]).0, Some(0));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    // The boot record says so at first, and the disk itself after a reboot.
    for _ in 0..2 {
        cluster.wait_fenced_for(1, &[3]);
        cluster.wait_fenced_for(3, &[1]);
        refuses(&cluster, &mut asker, 10, 2);
        cluster.terminate(1);
        cluster.reboot(1);
        cluster.start(1);
    }
}

/// The start that finds it out begins a later incarnation itself, and a reboot empties the boot record.
#[test]
fn a_disk_that_another_member_has_shown_to_be_old_is_not_trusted_before_it_is_proven() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    let image = cluster.directory().join("image");
    let reboot = |cluster: &mut Cluster| {
        cluster.terminate(1);
        cluster.reboot(1);
    };
    let trust =
        |cluster: &Cluster| said_to(cluster.home(1), cluster.memory(1), "trust\n", &["trust-disk"]);
    reboot(&mut cluster);
    disk::copy(cluster.home(1), &image);
    for _ in 0..2 {
        cluster.start(1);
        cluster.wait_ready(1);
        reboot(&mut cluster);
    }
    cluster.terminate(3);
    disk::copy(&image, cluster.home(1));
    cluster.start(1);
    cluster.wait_fenced_for(1, &[3]);
    reboot(&mut cluster);
    let (code, said) = trust(&cluster);
    assert!(code == Some(3) && said.contains("this disk was rolled back"), "{said}");
    cluster.start(3);
    cluster.start(1);
    cluster.wait_ready(1);
    reboot(&mut cluster);
    assert_eq!(trust(&cluster).0, Some(0));
}

#[test]
fn the_operators_word_for_a_disk_is_known_wherever_a_start_runs() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    by_environment(&home);
    let login = cluster.memory_of_another_machine();
    let (code, said) = said_to(&home, &login, "trust\n", &["trust-disk"]);
    assert_eq!(code, Some(0), "{said}");
    let image = cluster.directory().join("image");
    disk::copy(&home, &image);
    start(&mut cluster, &[1]);
    cluster.terminate(2);
    signs(&mut asker, 20, 1);
    cluster.terminate(1);
    cluster.terminate(3);
    disk::copy(&image, &home);
    cluster.start(2);
    let mut by_hand = cluster.start_command(1, &home);
    by_hand.env("XDG_RUNTIME_DIR", &login);
    cluster.start_by(1, by_hand);
    cluster.wait_fenced_for(1, &[3]);
    refuses(&cluster, &mut asker, 20, 2);
}

/// Its tables are taken out of `cosigner.toml`, another signer has the key for a while, and they are put back.
#[test]
fn a_chain_that_was_away_signs_only_after_it_was_told_what_was_signed_since() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 100, 1);
    let settings = |cluster: &Cluster, id| cluster.home(id).join("cosigner.toml");
    let without = |text: &str| {
        let mut all: toml::Table = text.parse().unwrap();
        all.remove("chain");
        all.remove("validator");
        all.to_string()
    };
    // One member alone may leave it out: the others sign, and say so when it comes back.
    let with = fs::read_to_string(settings(&cluster, 3)).unwrap();
    cluster.terminate(3);
    fs::write(settings(&cluster, 3), without(&with)).unwrap();
    cluster.reboot(3);
    start(&mut cluster, &[3]);
    signs(&mut asker, 101, 1);
    cluster.terminate(3);
    let said = done(&cluster, 3, &["show"]);
    assert!(
        said.contains("handed over"),
        "whatever the others say while it leaves the chain out: {said}"
    );
    fs::write(settings(&cluster, 3), &with).unwrap();
    start(&mut cluster, &[3]);
    let has_followed = || cluster.status(3)["chains"][0]["ceiling"].is_null();
    wait::until(TIMEOUT, || cluster.log(3), has_followed);

    let all = stop_all(&mut cluster);
    let with: Vec<String> =
        all.iter().map(|id| fs::read_to_string(settings(&cluster, *id)).unwrap()).collect();
    for (id, text) in all.iter().zip(&with) {
        fs::write(settings(&cluster, *id), without(text)).unwrap();
    }
    start(&mut cluster, &all);
    stop_all(&mut cluster);
    for (id, text) in all.iter().zip(&with) {
        fs::write(settings(&cluster, *id), text).unwrap();
    }
    start(&mut cluster, &all);
    refuses(&cluster, &mut asker, 200, 2);
    assert!(cluster.logs().iter().any(|log| log.contains("handed over to another signer")));
    stop_all(&mut cluster);
    let said = done(&cluster, 1, &["show"]);
    assert!(said.contains("handed over to another signer"), "{said}");
    for id in &all {
        done(&cluster, *id, &["raise", "--height", "200"]);
    }
    start(&mut cluster, &all);
    refuses(&cluster, &mut asker, 200, 2);
    signs(&mut asker, 201, 2);
}

#[test]
fn power_cuts_do_not_stop_a_chain_that_one_cosigner_leaves_out() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    cluster.terminate(3);
    without_chains(&cluster, 3);
    start(&mut cluster, &[3]);

    for height in [11, 12] {
        power_cut(&mut cluster);
        signs(&mut asker, height, 1);
    }
}

fn power_cut(cluster: &mut Cluster) {
    for id in [1, 2, 3] {
        cluster.kill(id);
        cluster.reboot(id);
    }
    start(cluster, &[3, 1, 2]);
}

/// The key state and the ceiling of a member, as `state show --json` prints them.
fn limits(cluster: &Cluster, id: usize) -> (String, Option<i64>) {
    let shown = done(cluster, id, &["show", "--json"]);
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    (shown[0]["key_state"].as_str().unwrap().to_owned(), shown[0]["ceiling"].as_i64())
}

/// Sets a limit on all of 2-of-3, and lifts it on members 1 and 2. Only member 1 has a node.
fn lifted_on_two(set: &[&str], lift: &[&str]) -> (Cluster, Asker) {
    let mut asker = Asker::listen();
    let shape = Shape::new(2, 3).validator(1, asker.address()).log_level(gave::LOG_LEVEL);
    let mut cluster = Cluster::new(shape.give_up_after("never"));
    asker.verify_with(cluster.public_key());
    cluster.start_all();
    signs(&mut asker, 10, 1);

    for id in stop_all(&mut cluster) {
        done(&cluster, id, set);
    }
    for id in [1, 2] {
        done(&cluster, id, lift);
    }
    start(&mut cluster, &[1, 2, 3]);
    (cluster, asker)
}

#[test]
fn a_cosigner_that_is_still_handed_over_does_not_stop_a_chain_that_came_back() {
    let (mut cluster, mut asker) = lifted_on_two(&["export"], &["raise", "--height", "20"]);
    signs(&mut asker, 21, 1);
    power_cut(&mut cluster);
    signs(&mut asker, 22, 1);
    assert_eq!(limits(&cluster, 3).0, "handed_over", "only its own operator takes that back");

    // A new export counts again, also on a cosigner that was handed over already.
    stop_all(&mut cluster);
    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);
    for id in [1, 3] {
        done(&cluster, id, &["export"]);
    }
    disk::copy(&image, cluster.home(1));
    start(&mut cluster, &[1, 2, 3]);
    assert_eq!(limits(&cluster, 1).0, "handed_over");
    refuses(&cluster, &mut asker, 23, 1);
}

#[test]
fn a_ceiling_that_one_cosigner_has_kept_does_not_come_back_to_the_others() {
    let (mut cluster, mut asker) =
        lifted_on_two(&["ceiling", "--height", "10"], &["ceiling", "--clear"]);
    power_cut(&mut cluster);
    assert_eq!([1, 2, 3].map(|id| limits(&cluster, id).1), [None, None, Some(10)]);

    crate::support::cli::hand_over(&cluster, 1);
    signs(&mut asker, 11, 1);
}

#[test]
fn a_trusted_disk_does_not_take_a_lifted_ceiling_back_from_its_only_peer() {
    let (mut cluster, mut asker) =
        lifted_on_two(&["ceiling", "--height", "10"], &["ceiling", "--clear"]);
    for id in [1, 2] {
        cluster.kill(id);
        cluster.reboot(id);
    }
    trust_disk(cluster.home(1));

    start(&mut cluster, &[1]);
    start(&mut cluster, &[2]);
    assert_eq!([1, 2, 3].map(|id| limits(&cluster, id).1), [None, None, Some(10)]);

    crate::support::cli::hand_over(&cluster, 1);
    signs(&mut asker, 11, 1);
}

#[test]
fn a_ceiling_that_only_one_cosigner_has_cleared_comes_back_to_it() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    for id in stop_all(&mut cluster) {
        done(&cluster, id, &["ceiling", "--height", "10"]);
    }
    done(&cluster, 1, &["ceiling", "--clear"]);

    start(&mut cluster, &[1, 2, 3]);
    assert_eq!(limits(&cluster, 1).1, Some(10));
    refuses(&cluster, &mut asker, 11, 1);
}

#[test]
fn a_chain_that_all_have_taken_out_stays_out_while_one_disk_after_the_other_is_restored() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    let all = stop_all(&mut cluster);
    let image = |id: usize| cluster.directory().join(format!("image-{id}"));
    let images: Vec<PathBuf> = all.iter().copied().map(image).collect();
    for (id, image) in all.iter().zip(&images) {
        disk::copy(cluster.home(*id), image);
        without_chains(&cluster, *id);
    }
    start(&mut cluster, &all);

    for (id, image) in all.iter().zip(&images) {
        cluster.kill(*id);
        cluster.reboot(*id);
        disk::copy(image, cluster.home(*id));
        start(&mut cluster, &[*id]);
        assert_eq!(cluster.status(*id)["chains"][0]["key_state"], "handed_over");
    }
    refuses(&cluster, &mut asker, 11, 1);
}

/// A second home with a copy of the key of a node alone.
fn second_home(cluster: &Cluster) -> PathBuf {
    let (home, copy) = (cluster.directory().join("alone"), cluster.directory().join("copy.json"));
    fs::copy(cluster.directory().join("priv_validator_key.json"), &copy).unwrap();
    let mut init = command();
    init.args(["init", "--chain-id", CHAIN, "--backend", "file", "--state-height", "9", "--path"]);
    assert!(init.arg(copy).arg("--home").arg(&home).output().unwrap().status.success());
    home
}

/// A start that must be refused: what it says.
#[track_caller]
fn refused_start(mut start: Command) -> String {
    start.args(["--ops-listen", ""]).stderr(Stdio::piped());
    let mut running = start.spawn().unwrap();
    let began = Instant::now();
    while running.try_wait().unwrap().is_none() && began.elapsed() < Duration::from_secs(20) {
        std::thread::sleep(Duration::from_millis(10));
    }
    // It has ended, unless it signs.
    let _ = running.kill();
    let ended = running.wait_with_output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(ended.status.code(), Some(3), "{said}");
    said
}

/// One was started by hand, the other one by a unit.
#[test]
fn two_nodes_alone_with_one_key_see_each_other_wherever_their_witnesses_are() {
    let (cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    let mut beside = cluster.start_command(1, &second_home(&cluster));
    beside.env("RUNTIME_DIRECTORY", cluster.memory_of_another_machine());
    let said = refused_start(beside);
    assert!(said.contains("another cosigner process is already running on this machine"), "{said}");
    signs(&mut asker, 4, 1);
}

/// Its disk was written far more often than that of the member.
#[test]
fn the_image_of_a_node_alone_does_not_start_on_a_machine_that_has_become_a_member() {
    let mut cluster = Cluster::new(Shape::file(2));
    let home = second_home(&cluster);
    // The members count their writes from the time of this start, and keep to that at the next one.
    start(&mut cluster, &[1, 2]);
    stop_all(&mut cluster);
    let (code, said) = said_to(&home, &own_memory(), "", &["raise", "--height", "10"]);
    assert_eq!(code, Some(0), "{said}");
    cluster.start_all();
    cluster.wait_leader();
    stop_all(&mut cluster);
    let mut image = cluster.start_command(1, &home);
    image.env("RUNTIME_DIRECTORY", cluster.memory(1));
    assert!(refused_start(image).contains("gone back in time"));
}

#[test]
fn repairing_a_watermark_does_not_take_a_chain_back_from_another_signer() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    done(&cluster, 1, &["export"]);
    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);
    disk::damage(&disk::watermark_file(cluster.home(1)), &[40]);
    // Damaged; older than this machine has seen it; restored with a reboot.
    for height in ["9", "10", "11"] {
        let said = done(&cluster, 1, &["raise", "--height", height]);
        assert!(said.contains("still not active, because another signer may have it"), "{said}");
        assert!(done(&cluster, 1, &["show"]).contains("handed over"));
        if height != "11" {
            disk::copy(&image, cluster.home(1));
        }
        if height == "10" {
            cluster.reboot(1);
        }
    }
    let said = done(&cluster, 1, &["raise", "--height", "11"]);
    assert!(
        said.contains("and is now active") && said.contains("This cosigner signs again"),
        "{said}"
    );
    cluster.start(1);
    signs(&mut asker, 12, 1);
}

#[test]
fn a_chain_whose_file_could_not_be_read_when_it_was_taken_out_must_be_raised() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    let (file, settings) = (disk::watermark_file(&home), home.join("cosigner.toml"));
    let [with, whole] = [&settings, &file].map(|path| fs::read(path).unwrap());
    fs::write(&file, "").unwrap();
    fs::write(&settings, "").unwrap();
    assert_eq!(cluster.start_command(1, &home).output().unwrap().status.code(), Some(2));
    fs::write(&file, whole).unwrap();
    fs::write(&settings, with).unwrap();
    cluster.reboot(1);
    assert!(refused_start(cluster.start_command(1, &home)).contains("state raise"));
    done(&cluster, 1, &["raise", "--height", "9"]);
    cluster.start(1);
    signs(&mut asker, 10, 1);
}

#[test]
fn an_older_disk_is_refused_for_a_chain_whose_file_was_damaged_in_this_boot() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    signs(&mut asker, 3, 1);
    cluster.terminate(1);
    let (home, before) = (cluster.home(1).to_owned(), cluster.directory().join("before"));
    disk::copy(&home, &before);
    disk::damage(&disk::watermark_file(&home), &[40]);
    // Another chain in its place.
    let settings = fs::read_to_string(home.join("cosigner.toml")).unwrap();
    fs::write(home.join("cosigner.toml"), settings.replace(CHAIN, "other-1")).unwrap();
    done(&cluster, 1, &["init", "--never-signed"]);
    cluster.reboot(1);
    cluster.start(1);
    wait::some(TIMEOUT, || cluster.log(1), || cluster.try_status(1));
    cluster.terminate(1);
    disk::copy(&before, &home);
    forget_start_count(&cluster);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

#[test]
fn a_member_that_was_removed_with_the_last_key_brings_no_chain_back() {
    let (mut cluster, mut asker) = started(Shape::file(3));
    signs(&mut asker, 3, 1);
    cluster.terminate(2);
    signs(&mut asker, 5, 1);
    let image = disk::snapshot(&mut cluster, 1, ".", "image");
    // Member 3 is given up, and goes on serving the chain.
    stop_all(&mut cluster);
    for id in [1, 2] {
        without_chains(&cluster, id);
        start(&mut cluster, &[id]);
        cluster.terminate(id);
        told(cluster.home(id), &["member", "remove", "3"], "");
    }
    disk::copy(&image, cluster.home(1));
    cluster.reboot(1);
    cluster.start(3);
    cluster.start(2);
    start(&mut cluster, &[1]);
    assert!(done(&cluster, 1, &["show"]).contains("handed over"), "{}", cluster.log(1));
}

/// Members 2 and 3 have left, and were started again without the chain. The disk of 1 goes back to before 4 and 5 joined.
#[test]
fn members_that_have_left_prove_no_disk() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    signs(&mut asker, 10, 1);
    let image = disk::snapshot(&mut cluster, 1, ".", "image");
    cluster.wait_all_ready();
    for leaving in [2, 3] {
        join(&mut cluster, &asker.address());
        let mut ids = cluster.running();
        ids.sort_by_key(|id| *id != leaving);
        all_reshare(&cluster, &ids, &["--remove", &leaving.to_string()]);
        cluster.terminate(leaving);
        let stay = cluster.running();
        stay.iter().for_each(|id| {
            drop(told(cluster.home(*id), &["member", "remove", &leaving.to_string()], ""))
        });
    }
    signs(&mut asker, 20, 1);
    stop_all(&mut cluster);
    disk::copy(&image, cluster.home(1));
    cluster.reboot(1);
    for id in [2, 3] {
        without_chains(&cluster, id);
        cluster.start(id);
    }
    cluster.start(1);
    let has_answers =
        || cluster.try_status(1).filter(|it| it["fence"]["answered"] != serde_json::json!([]));
    wait::some(TIMEOUT, || cluster.log(1), has_answers);
    refuses(&cluster, &mut asker, 20, 2);
    assert!(cluster.fenced(1).is_some(), "{}", cluster.log(1));
}
