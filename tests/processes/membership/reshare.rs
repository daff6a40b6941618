//! Members get new shares of a key while it signs.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, Instant};

use cosigner::types::{Cluster as List, PublicKey};

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::ceremony::cosigner;
use crate::support::certificates::renew;
use crate::support::cli::told;
use crate::support::cluster::{CHAIN, Cluster, Shape, command};
use crate::support::holders::{self, reload, reshare};
use crate::support::rng::Rng;
use crate::support::votes::{Stop, Vote, vote_until};
use crate::support::wait::TIMEOUT;
use crate::support::{key, secret, wait};

fn slowest<'v>(votes: impl IntoIterator<Item = &'v Vote>) -> Duration {
    votes.into_iter().map(|(_, took)| *took).max().unwrap_or_default()
}

/// The member lists of all members, which are the same.
fn list(cluster: &Cluster) -> List {
    let lists = cluster.ids().into_iter().map(|id| {
        let path = cluster.home(id).join("cluster.toml");
        cosigner::config::parse_cluster(&fs::read_to_string(&path).unwrap(), &path).unwrap()
    });
    let mut lists: Vec<List> = lists.collect();
    let first = lists.remove(0);
    assert!(lists.iter().all(|list| *list == first), "{first:?}, {lists:?}");
    first
}

fn generation(cluster: &Cluster) -> u32 {
    list(cluster).keys().values().next().unwrap().generation
}

#[test]
fn a_cluster_signs_while_its_shares_are_renewed_and_former_ones_are_of_no_use() {
    let mut validator = Asker::listen();
    let shape = Shape::new(2, 3).validator_of_all(&validator.address());
    let mut cluster = Cluster::new(shape);
    validator.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_leader();
    let backup = cluster.directory().join("backup");
    let copy = std::process::Command::new("cp")
        .arg("-a")
        .arg(cluster.home(3).join("keys"))
        .arg(&backup)
        .status();
    assert!(copy.unwrap().success());

    let stopped = AtomicBool::new(false);
    let votes = thread::scope(|scope| {
        let votes = scope.spawn(|| vote_until(&stopped, &mut validator));
        let stop = Stop(&stopped);
        for round in 2..=6 {
            let said = reshare(&cluster, 1 + round % 3, &[]).unwrap();
            assert!(said.contains(&format!("shares      2-of-3, generation {round}\n")), "{said}");
        }
        // Another threshold is in force as soon as all operators want it, and can be taken back.
        for threshold in ["3", "2"] {
            let change = ["--chain-id", CHAIN, "--threshold", threshold];
            for (id, waits_for) in [(1, "cosigners 2 and 3"), (2, "cosigner 3")] {
                let said = holders::waits(&cluster, id, &change);
                assert!(
                    said.contains(&format!("Now run the same command on {waits_for}")),
                    "{said}"
                );
            }
            let said = reshare(&cluster, 3, &change).unwrap();
            assert!(said.contains(&format!("{threshold}-of-3")), "{said}");
            assert_eq!(cluster.status(1)["chains"][0]["threshold"].to_string(), threshold);
        }
        for id in cluster.ids() {
            cluster.restart(id);
            cluster.wait_ready(id);
            cluster.wait_all_linked();
        }
        assert_eq!(cluster.status(1)["chains"][0]["threshold"], 2);
        drop(stop);
        votes.join().unwrap()
    });
    println!("{} votes, none lost, the slowest took {:?}", votes.len(), slowest(&votes));
    assert_eq!(generation(&cluster), 8);

    cluster.terminate(3);
    let keys = cluster.home(3).join("keys");
    fs::rename(&keys, cluster.directory().join("newest")).unwrap();
    fs::rename(&backup, &keys).unwrap();
    let refused = cluster.start_command(3, cluster.home(3)).output().unwrap();
    let said = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(3), "{said}");
    assert!(said.contains("predates a reshare"), "{said}");
}

#[test]
fn members_make_a_key_together_and_it_signs() {
    let mut validator = Asker::listen();
    let mut cluster = Cluster::new(Shape::without_key(3));
    for id in cluster.ids() {
        cluster.start(id);
    }
    cluster.wait_all_linked();
    let keygen = |cluster: &Cluster, threshold: &str| {
        let mut keygen = command();
        keygen.args(["keygen", "--chain-id", CHAIN, "--threshold", threshold, "--home"]);
        let done = keygen.arg(cluster.home(1)).output().unwrap();
        (done.status.code(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
    };
    let (code, said) = keygen(&cluster, "1");
    assert!(code == Some(1) && said.contains("1-of-3 threshold is unsafe"), "{said}");
    let (code, said) = keygen(&cluster, "2");
    assert!(code == Some(0) && said.contains("shares      2-of-3, generation 1"), "{said}");
    let (code, said) = keygen(&cluster, "2");
    assert!(code == Some(1) && said.contains("already has a key"), "{said}");

    // If all counted from 0, the file of one would fit the boot record of another.
    let shown = told(cluster.home(1), &["state", "show", "--json"], "");
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    assert!(shown[0]["writes"].as_u64().unwrap() > 1 << 40, "{shown}");

    let key = list(&cluster).keys().values().next().unwrap().public_key.clone();
    validator.verify_with(key);
    cluster.add_validator(&validator.address());
    for id in cluster.ids() {
        reload(&cluster, id);
    }
    cluster.wait_all_ready();
    let mut signs = |height| {
        let ending = validator.ask(&Ask::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
    };
    signs(1);
    reshare(&cluster, 3, &[]).unwrap();
    signs(2);
}

#[test]
fn killed_at_any_moment_the_same_command_finishes() {
    let mut validator = Asker::listen();
    let shape = Shape::new(2, 3).validator_of_all(&validator.address());
    let mut cluster = Cluster::new(shape);
    validator.verify_with(cluster.public_key());
    cluster.start_all();
    let mut rng = Rng::from_environment();
    for round in 1..=8 {
        let (killed, lead) = (1 + rng.below::<usize>(3), 1 + rng.below::<usize>(3));
        let moment = Duration::from_millis(rng.below(300));
        let mut run = command();
        run.arg("reshare").arg("--home").arg(cluster.home(lead));
        let mut run = run.stderr(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        // At any moment: that is the point.
        thread::sleep(moment);
        cluster.restart(killed);
        run.wait().unwrap();
        let mut signs = |height| {
            let ending = validator.ask(&Ask::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
            assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
        };
        signs(2 * round);
        cluster.wait_ready(killed);
        cluster.wait_all_linked();
        reshare(&cluster, lead, &[]).unwrap();
        assert!(generation(&cluster) > 1);
        signs(2 * round + 1);
    }
}

#[test]
fn says_who_is_missing_and_changes_nothing() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    cluster.start_all();
    let refused = reshare(&cluster, 1, &["--threshold", "1"]).unwrap_err();
    assert!(refused.contains("1-of-3 threshold is unsafe"), "{refused}");
    cluster.terminate(3);
    let refused = reshare(&cluster, 1, &[]).unwrap_err();
    assert!(refused.contains("cosigner 3 cannot be reached"), "{refused}");
    assert_eq!(generation(&cluster), 1);
    cluster.terminate(2);
    let refused = reshare(&cluster, 2, &[]).unwrap_err();
    assert!(refused.contains("no cosigner is listening"), "{refused}");
}

/// What is left of a member that `member replace` has made anew.
struct Replaced {
    /// Its former home.
    lost: PathBuf,
    /// The certificate of the new machine.
    pin: String,
    /// The end of its former settings, after the first `[[validator]]`.
    validators: String,
}

fn replace(cluster: &mut Cluster, id: usize) -> Replaced {
    cluster.kill(id);
    cluster.reboot(id);
    let (home, lost) = (cluster.home(id).to_owned(), cluster.directory().join("lost"));
    fs::rename(&home, &lost).unwrap();
    // The new machine has the list of another cosigner, and nothing else.
    fs::create_dir(&home).unwrap();
    fs::set_permissions(&home, Permissions::from_mode(0o700)).unwrap();
    fs::copy(cluster.home(1).join("cluster.toml"), home.join("cluster.toml")).unwrap();
    let said = told(&home, &["member", "replace", &id.to_string()], "replace");
    let pin = said.split_whitespace().find(|word| word.starts_with("sha256:")).unwrap();
    let settings = fs::read_to_string(lost.join("cosigner.toml")).unwrap();
    let (_, settings) = settings.split_once("[log]").unwrap();
    let (node, validators) = settings.split_once("[[validator]]").unwrap();
    fs::write(home.join("cosigner.toml"), format!("[log]{node}")).unwrap();
    Replaced { lost, pin: pin.to_owned(), validators: validators.to_owned() }
}

/// Otherwise member 3 and the old machine could prove an older disk of member 1, and sign with it.
#[test]
fn two_of_four_are_too_few_to_let_a_new_machine_in() {
    let validator = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(3, 4).validator_of_all(&validator.address()));
    cluster.start_all();
    let Replaced { pin, .. } = replace(&mut cluster, 4);
    let accept = |cluster: &Cluster, id| {
        told(cluster.home(id), &["certificate", "accept", "4", &pin], "");
    };
    accept(&cluster, 1);
    accept(&cluster, 2);
    cluster.start(4);
    let waits = || cluster.fenced(4).is_some_and(|it| it.contains("2 of 3 responses"));
    wait::until(TIMEOUT, || cluster.log(4), waits);
    accept(&cluster, 3);
    wait::until(TIMEOUT, || cluster.log(4), || cluster.fenced(4).is_none());
}

#[test]
fn another_machine_takes_the_place_of_one_that_is_lost_with_its_keys() {
    let mut validator = Asker::listen();
    let shape = Shape::new(2, 3).validator_of_all(&validator.address());
    let mut cluster = Cluster::new(shape);
    validator.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_all_linked();
    let mut signs = |height| {
        let ending = validator.ask(&Ask::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
    };
    signs(1);
    let Replaced { lost, pin, validators } = replace(&mut cluster, 3);
    let home = cluster.home(3).to_owned();
    signs(2);
    for other in [1, 2] {
        told(cluster.home(other), &["certificate", "accept", "3", &pin], "");
    }
    cluster.start(3);
    // As the lost one has said before.
    let is_current = || cluster.log(3).matches("ready to sign").count() == 2;
    wait::until(TIMEOUT, || cluster.log(3), is_current);
    let said = cluster.get(3, "/readyz").unwrap().body;
    assert!(said.contains("run `cosigner reshare` on another cosigner"), "{said}");
    let said = reshare(&cluster, 1, &[]).unwrap();
    assert!(said.contains("2-of-3, generation 2"), "{said}");
    signs(3);
    let path = home.join("cosigner.toml");
    let served = fs::read_to_string(&path).unwrap() + "\n[[validator]]" + &validators;
    fs::write(&path, served).unwrap();
    cluster.restart(3);
    cluster.wait_all_ready();
    cluster.wait_all_linked();

    // It signs like the others, and they let the lost one in no more.
    cluster.terminate(1);
    signs(4);
    cluster.start(1);
    cluster.wait_all_ready();
    // Its certificate is neither that of the list nor that in keys/ then.
    renew(&mut cluster, 3);
    let shown = told(cluster.home(1), &["certificate", "show", "--former"], "");
    assert!(shown.contains(&format!("former, refused now: {pin}")), "{shown}");
    cluster.terminate(3);
    let back = cluster.start_command(3, &lost);
    cluster.start_by(3, back);
    let is_known = || cluster.log(1).contains("is the former certificate of member 3");
    wait::until(TIMEOUT, || cluster.log(1), is_known);
    assert!(cluster.fenced(3).is_some());
    signs(5);
}

#[test]
fn a_cluster_grows_and_shrinks_while_it_signs() {
    let mut validator = Asker::listen();
    let address = validator.address();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&address));
    validator.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_all_linked();
    let stopped = AtomicBool::new(false);
    let (votes, away) = thread::scope(|scope| {
        let votes = scope.spawn(|| vote_until(&stopped, &mut validator));
        let stop = Stop(&stopped);
        for shares in ["3-of-4", "3-of-5"] {
            let (_, made) = holders::join(&mut cluster, &address);
            assert!(made.contains(shares), "{made}");
        }
        // Any three of them sign. CometBFT itself pauses where its signer goes.
        let stopping = Instant::now();
        cluster.terminate(1);
        cluster.terminate(2);
        thread::sleep(Duration::from_secs(1));
        cluster.start(1);
        cluster.start(2);
        cluster.wait_all_ready();
        holders::wait_linked(&cluster, 1, 5);
        let away = stopping..Instant::now();
        // And back, but to others.
        let made = holders::leave(&mut cluster, &[2, 5]);
        assert!(made.contains("2-of-3"), "{made}");
        drop(stop);
        (votes.join().unwrap(), away)
    });
    let changing = slowest(votes.iter().filter(|(begun, _)| !away.contains(begun)));
    let count = votes.len();
    println!(
        "{count} votes, none lost, the slowest took {changing:?} while members joined and left"
    );
    gets_another_chain(&mut cluster);
    // Members 1, 3 and 4 are left, which Horcrux could not be.
    cluster.terminate(4);
    let shard = cluster.directory().join("shard.json").display().to_string();
    let home = cluster.home(4).display().to_string();
    let export = ["share", "export", "--to", "horcrux", "--chain-id", CHAIN, "--out", &shard];
    cosigner(&[&export[..], &["--home", &home]].concat())
        .refused(3, &["consecutive IDs starting at 1"]);
    assert!(!Path::new(&shard).exists());
}

/// As `split-key --members` says, also for members whose numbers have gaps.
fn gets_another_chain(cluster: &mut Cluster) {
    let mut validator = Asker::listen_for("other-1");
    let path = |name| cluster.directory().join(name).display().to_string();
    let [key, passphrase, out] = ["other.json", "passphrase", "other"].map(path);
    validator.verify_with(PublicKey::ed25519(key::write_throwaway(Path::new(&key))));
    secret::write(&passphrase, "correct horse");
    let ids = cluster.running();
    let list = cluster.home(ids[0]).join("cluster.toml").display().to_string();
    let chain = ["split-key", "--chain-id", "other-1", "--threshold", "2", "--never-signed"];
    let from = ["--validator", &validator.address(), "--key-file", &key];
    let to = ["--members", &list, "--out", &out, "--passphrase-file", &passphrase];
    cosigner(&[&chain[..], &from, &to].concat()).done();
    for id in ids {
        cluster.terminate(id);
        let share = format!("{out}/cosigner-{id}.share");
        let import = ["share", "import", &share, "--passphrase-file", &passphrase];
        told(cluster.home(id), &import, "");
        cluster.start(id);
        cluster.wait_ready(id);
    }
    let ending = validator.ask(&Ask::new(Kind::Precommit, 1, [7; 32]), TIMEOUT);
    assert!(matches!(ending, Ending::Signed(_)), "{ending:?}");
}

#[test]
fn members_are_added_and_removed_beside_a_node_that_runs_or_is_stopped() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    // Member 2 has moved, as the settings of member 1 say.
    let path = cluster.home(1).join("cosigner.toml");
    let settings = fs::read_to_string(&path).unwrap();
    let address = cluster.status(1)["members"][1]["address"].as_str().unwrap().to_owned();
    let moved = address.replace("127.0.0.1", "localhost");
    let with = |addresses: &str| {
        let node = format!("[node]\naddresses = {{ 2 = \"{moved}\"{addresses} }}\n");
        fs::write(&path, settings.replace("[node]\n", &node)).unwrap();
    };
    with("");
    cluster.restart(1);
    cluster.wait_ready(1);
    holders::wait_linked(&cluster, 1, 3);

    let home = cluster.home(1).to_owned();
    let line = |port: u16| format!("127.0.0.1:{port} sha256:{}", format!("{port:x}").repeat(64));
    let listed = |cluster: &Cluster| {
        let members = cluster.status(1)["members"].clone();
        assert_eq!(members[1]["address"], moved);
        assert_eq!(members[1]["connected"], true, "its link stays");
        members.as_array().unwrap().len()
    };
    told(&home, &["member", "add", &line(4)], "");
    assert_eq!(listed(&cluster), 4);
    cluster.terminate(1);
    told(&home, &["member", "add", &line(5)], "");
    cluster.start(1);
    holders::wait_linked(&cluster, 1, 3);
    assert_eq!(listed(&cluster), 5);
    with(", 4 = \"127.0.0.1:9\"");
    let remove = |member| {
        let done = command().args(["member", "remove", member, "--home"]).arg(&home).output();
        String::from_utf8(done.unwrap().stderr).unwrap()
    };
    assert!(remove("4").contains("an entry for cosigner 4, which is being removed"));
    with("");
    assert_eq!(remove("4"), "");
    assert_eq!(listed(&cluster), 4);
    cluster.terminate(1);
    assert_eq!(remove("5"), "");
    cluster.start(1);
    holders::wait_linked(&cluster, 1, 3);
    assert_eq!(listed(&cluster), 3);
}

#[test]
fn another_cosigner_gets_a_share_in_the_place_of_one_that_stays_a_member() {
    let mut cluster = Cluster::split(3, 4);
    cluster.start_all();
    cluster.wait_all_linked();
    for (args, others, last) in
        [(["--remove", "4"], [4, 1, 2], 3), (["--replace", "3=4"], [3, 1, 2], 4)]
    {
        for id in others {
            holders::waits(&cluster, id, &args);
        }
        let made = reshare(&cluster, last, &args).unwrap();
        assert!(made.contains("2-of-3"), "{made}");
    }
    let refused = reshare(&cluster, 1, &["--add", "10.9.9.9:2222"]).unwrap_err();
    assert!(refused.contains("the member list has no cosigner at 10.9.9.9:2222"), "{refused}");
}
