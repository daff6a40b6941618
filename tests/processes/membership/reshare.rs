//! Resharing, DKG and manual membership changes while the cluster is signing.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::{Duration, Instant};

use cosigner::types::{Cluster as MemberList, PublicKey};
use serde_json::json;
use support::ceremony::cosigner;
use support::certificates::renew;
use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec, command};
use support::holders::{self, reload, reshare};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::rng::Rng;
use support::script::script;
use support::votes::{Stop, Vote, vote_until};
use support::wait::{self, TIMEOUT};
use support::{key, secret};

fn slowest<'v>(votes: impl IntoIterator<Item = &'v Vote>) -> Duration {
    votes.into_iter().map(|(_, took)| *took).max().unwrap_or_default()
}

/// Asserts that all cosigners have the same member list, and returns it.
fn member_list(cluster: &Cluster) -> MemberList {
    let lists = cluster.ids().into_iter().map(|id| {
        let path = cluster.home(id).join("cluster.toml");
        cosigner_home::config::parse_cluster(&fs::read_to_string(&path).unwrap(), &path).unwrap()
    });
    let mut lists: Vec<MemberList> = lists.collect();
    let first = lists.remove(0);
    assert!(lists.iter().all(|list| *list == first), "{first:?}, {lists:?}");
    first
}

fn generation(cluster: &Cluster) -> u32 {
    member_list(cluster).keys().values().next().unwrap().generation
}

/// A cluster signs every vote while it reshares, and refuses to start with previous shares.
#[test]
fn cluster_signs_during_reshare_and_refuses_previous_shares() {
    let mut node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).shared_node(&node.address());
    let mut cluster = Cluster::new(spec);
    node.verify_with(cluster.public_key());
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
        let votes = scope.spawn(|| vote_until(&stopped, &mut node));
        let stop = Stop(&stopped);
        for round in 2..=6 {
            let output = reshare(&cluster, 1 + round % 3, &[]).unwrap();
            assert!(
                output.contains(&format!("shares      2-of-3, generation {round}\n")),
                "{output}"
            );
        }

        // A new threshold is active as soon as all operators have requested it, and can be
        // reverted.
        for threshold in ["3", "2"] {
            let change = ["--chain-id", CHAIN, "--threshold", threshold];
            for (id, waits_for) in [(1, "cosigners 2 and 3"), (2, "cosigner 3")] {
                let output = holders::reshare_pending(&cluster, id, &change);
                assert!(
                    output.contains(&format!("Now run the same command on {waits_for}")),
                    "{output}"
                );
            }
            let output = reshare(&cluster, 3, &change).unwrap();
            assert!(output.contains(&format!("{threshold}-of-3")), "{output}");
            assert_eq!(cluster.status(1)["chains"][0]["threshold"].to_string(), threshold);
        }

        for id in cluster.ids() {
            cluster.restart(id);
            cluster.wait_ready(id);
            cluster.wait_peers_connected();
        }
        assert_eq!(cluster.status(1)["chains"][0]["threshold"], 2);
        drop(stop);
        votes.join().unwrap()
    });
    println!("{} votes, none lost, the slowest took {:?}", votes.len(), slowest(&votes));
    // The initial split, five reshares and two changes of the threshold.
    assert_eq!(generation(&cluster), 8);

    cluster.terminate(3);
    let keys = cluster.home(3).join("keys");
    fs::rename(&keys, cluster.directory().join("newest")).unwrap();
    fs::rename(&backup, &keys).unwrap();
    let refused = cluster.start_command(3, cluster.home(3)).output().unwrap();
    let output = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(3), "{output}");
    assert!(output.contains("predates a reshare"), "{output}");
}

/// The cosigners generate a key by DKG, sign with it, and reshare it.
#[test]
fn dkg_key_signs_before_and_after_a_reshare() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::without_key(3));
    for id in cluster.ids() {
        cluster.start(id);
    }
    cluster.wait_peers_connected();

    let keygen = |cluster: &Cluster, threshold: &str| {
        let mut keygen = command();
        keygen.args(["keygen", "--chain-id", CHAIN, "--threshold", threshold, "--home"]);
        let done = keygen.arg(cluster.home(1)).output().unwrap();
        (done.status.code(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
    };
    let (code, output) = keygen(&cluster, "1");
    assert!(code == Some(1) && output.contains("1-of-3 threshold is unsafe"), "{output}");
    let (code, output) = keygen(&cluster, "2");
    assert!(code == Some(0) && output.contains("shares      2-of-3, generation 1"), "{output}");
    let repeated = script(cluster.home(1), &format!("keygen --chain-id {CHAIN} --threshold 2"));
    assert!(repeated.is(0, "done", Some(false)), "{repeated:?}");
    let (code, output) = keygen(&cluster, "3");
    assert!(code == Some(1) && output.contains("already has a key"), "{output}");

    // A new watermark file starts at a high write count. If all counts began at 0, one cosigner's
    // file would match another's boot record.
    let shown = run_ok(cluster.home(1), &["state", "show", "--json"], "");
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    assert!(shown[0]["writes"].as_u64().unwrap() > 1 << 40, "{shown}");

    let key = member_list(&cluster).keys().values().next().unwrap().public_key.clone();
    node.verify_with(key);
    cluster.add_validator(&node.address());
    for id in cluster.ids() {
        reload(&cluster, id);
    }
    cluster.wait_all_ready();

    let mut signs = |height| {
        let outcome = node.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
    };
    signs(1);
    reshare(&cluster, 3, &[]).unwrap();
    signs(2);
}

/// Whenever a cosigner is killed during a reshare, signing continues and repeating the command
/// completes the reshare.
#[test]
fn reshare_interrupted_by_a_kill_completes_when_repeated() {
    let mut node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).shared_node(&node.address());
    let mut cluster = Cluster::new(spec);
    node.verify_with(cluster.public_key());
    cluster.start_all();

    let mut rng = Rng::from_environment();
    for round in 1..=8 {
        let victim = 1 + rng.below::<usize>(3);
        let initiator = 1 + rng.below::<usize>(3);
        let moment = Duration::from_millis(rng.below(300));

        let mut run = command();
        run.arg("reshare").arg("--home").arg(cluster.home(initiator));
        let mut run = run.stderr(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        // The sleep is deliberate: the cosigner is killed at a random moment.
        thread::sleep(moment);
        cluster.restart(victim);
        run.wait().unwrap();

        let mut signs = |height| {
            let outcome = node.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
            assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
        };
        signs(2 * round);

        cluster.wait_ready(victim);
        cluster.wait_peers_connected();
        reshare(&cluster, initiator, &[]).unwrap();
        assert!(generation(&cluster) > 1);
        signs(2 * round + 1);
    }
}

/// A reshare that cannot run reports the reason, such as an offline cosigner, and changes nothing.
#[test]
fn refused_reshare_reports_the_reason_and_changes_nothing() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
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

/// What a test needs to know about a member after `member replace`.
struct ReplacedMember {
    /// The home directory of the lost machine.
    lost_home: PathBuf,
    /// The fingerprint of the new machine's certificate.
    fingerprint: String,
    /// The rest of the previous settings, after the first `[[validator]]`.
    validators: String,
}

/// Simulates the loss of a cosigner's machine, and runs `member replace` on a new one.
fn replace(cluster: &mut Cluster, id: usize) -> ReplacedMember {
    cluster.kill(id);
    cluster.reboot(id);
    let home = cluster.home(id).to_owned();
    let lost_home = cluster.directory().join("lost");
    fs::rename(&home, &lost_home).unwrap();

    // The new machine has only a copy of a peer's member list.
    fs::create_dir(&home).unwrap();
    fs::set_permissions(&home, Permissions::from_mode(0o700)).unwrap();
    fs::copy(cluster.home(1).join("cluster.toml"), home.join("cluster.toml")).unwrap();
    let output = run_ok(&home, &["member", "replace", &id.to_string()], "replace");
    let fingerprint = output.split_whitespace().find(|word| word.starts_with("sha256:")).unwrap();

    let settings = fs::read_to_string(lost_home.join("cosigner.toml")).unwrap();
    let (_, settings) = settings.split_once("[log]").unwrap();
    let (node, validators) = settings.split_once("[[validator]]").unwrap();
    fs::write(home.join("cosigner.toml"), format!("[log]{node}")).unwrap();
    ReplacedMember {
        lost_home,
        fingerprint: fingerprint.to_owned(),
        validators: validators.to_owned(),
    }
}

/// In a 3-of-4 cluster, a replacement needs answers from all three peers. Otherwise cosigner 3 and
/// the old machine could vouch for a stale disk of cosigner 1, and sign with it.
#[test]
fn replacement_in_a_3_of_4_cluster_needs_all_three_peers() {
    let node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(3, 4).shared_node(&node.address()));
    cluster.start_all();

    let ReplacedMember { fingerprint, .. } = replace(&mut cluster, 4);
    let accept = |cluster: &Cluster, id| {
        run_ok(cluster.home(id), &["certificate", "accept", "4", &fingerprint], "");
    };

    accept(&cluster, 1);
    accept(&cluster, 2);
    cluster.start(4);
    let is_waiting = || {
        let recovery = &cluster.status(4)["fence"];
        recovery["answered"] == json!([1, 2]) && recovery["missing"][0]["id"] == 3
    };
    wait::until(TIMEOUT, || cluster.log(4), is_waiting);
    assert!(cluster.recovery_status(4).is_some());

    accept(&cluster, 3);
    wait::until(TIMEOUT, || cluster.log(4), || cluster.recovery_status(4).is_none());
}

#[test]
fn cosigner_lost_with_its_keys_is_replaced_by_a_new_machine() {
    let mut node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).shared_node(&node.address());
    let mut cluster = Cluster::new(spec);
    node.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_peers_connected();

    let mut signs = |height| {
        let outcome = node.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
    };
    signs(1);

    let ReplacedMember { lost_home, fingerprint, validators } = replace(&mut cluster, 3);
    let home = cluster.home(3).to_owned();
    signs(2);
    for other in [1, 2] {
        run_ok(cluster.home(other), &["certificate", "accept", "3", &fingerprint], "");
    }

    cluster.start(3);
    // The log already has this line once, from the lost machine.
    let is_current = || cluster.log(3).matches("ready to sign").count() == 2;
    wait::until(TIMEOUT, || cluster.log(3), is_current);
    let output = cluster.get(3, "/readyz").unwrap().body;
    assert!(output.contains("run `cosigner reshare` on another cosigner"), "{output}");

    let output = reshare(&cluster, 1, &[]).unwrap();
    assert!(output.contains("2-of-3, generation 2"), "{output}");
    signs(3);

    let path = home.join("cosigner.toml");
    let new_settings = fs::read_to_string(&path).unwrap() + "\n[[validator]]" + &validators;
    fs::write(&path, new_settings).unwrap();
    cluster.restart(3);
    cluster.wait_all_ready();
    cluster.wait_peers_connected();

    // The new machine signs like its peers, which no longer accept the lost one.
    cluster.terminate(1);
    signs(4);
    cluster.start(1);
    cluster.wait_all_ready();

    // Rotate, so that the current certificate is neither the one in the member list nor the one in
    // `keys/`.
    renew(&mut cluster, 3);
    let shown = run_ok(cluster.home(1), &["certificate", "show", "--former"], "");
    assert!(shown.contains(&format!("former, refused now: {fingerprint}")), "{shown}");

    cluster.terminate(3);
    let start_lost_home = cluster.start_command(3, &lost_home);
    cluster.start_by(3, start_lost_home);
    let is_known = || cluster.log(1).contains("is the former certificate of member 3");
    wait::until(TIMEOUT, || cluster.log(1), is_known);
    assert!(cluster.recovery_status(3).is_some());
    signs(5);
}

#[test]
fn a_cluster_grows_and_shrinks_while_it_signs() {
    let mut node = MockNode::listen();
    let address = node.address();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&address));
    node.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_peers_connected();

    let stopped = AtomicBool::new(false);
    let (votes, outage) = thread::scope(|scope| {
        let votes = scope.spawn(|| vote_until(&stopped, &mut node));
        let stop = Stop(&stopped);
        for shares in ["3-of-4", "3-of-5"] {
            let (_, report) = holders::join(&mut cluster, &address);
            assert!(report.contains(shares), "{report}");
        }

        // Any three of the five can sign. CometBFT itself pauses when its signer disconnects, so
        // this period is excluded from the latency below.
        let stopping = Instant::now();
        cluster.terminate(1);
        cluster.terminate(2);
        thread::sleep(Duration::from_secs(1));
        cluster.start(1);
        cluster.start(2);
        cluster.wait_all_ready();
        holders::wait_linked(&cluster, 1, 5);
        let outage = stopping..Instant::now();

        // Shrink back to three, but to a different three.
        let report = holders::leave(&mut cluster, &[2, 5]);
        assert!(report.contains("2-of-3"), "{report}");
        drop(stop);
        (votes.join().unwrap(), outage)
    });

    let slowest_vote =
        slowest(votes.iter().filter(|(requested_at, _)| !outage.contains(requested_at)));
    let count = votes.len();
    println!(
        "{count} votes, none lost, the slowest took {slowest_vote:?} while members joined and left"
    );

    add_another_chain(&mut cluster);

    // Members 1, 3 and 4 remain, and Horcrux cannot represent IDs with gaps.
    cluster.terminate(4);
    let shard = cluster.directory().join("shard.json").display().to_string();
    let home = cluster.home(4).display().to_string();
    let export = ["share", "export", "--to", "horcrux", "--chain-id", CHAIN, "--out", &shard];
    cosigner(&[&export[..], &["--home", &home]].concat())
        .assert_exit(3, &["consecutive IDs starting at 1"]);
    assert!(!Path::new(&shard).exists());
}

/// Adds a chain with `split-key --members`, which must also work if the member IDs have gaps.
fn add_another_chain(cluster: &mut Cluster) {
    let mut node = MockNode::listen_for("other-1");
    let path = |name| cluster.directory().join(name).display().to_string();
    let [key, passphrase, out] = ["other.json", "passphrase", "other"].map(path);
    node.verify_with(PublicKey::ed25519(key::write_throwaway(Path::new(&key))));
    secret::write(&passphrase, "correct horse");

    let ids = cluster.running();
    let list = cluster.home(ids[0]).join("cluster.toml").display().to_string();
    let chain = ["split-key", "--chain-id", "other-1", "--threshold", "2", "--never-signed"];
    let from = ["--validator", &node.address(), "--key-file", &key];
    let to = ["--members", &list, "--out", &out, "--passphrase-file", &passphrase];
    cosigner(&[&chain[..], &from, &to].concat()).assert_success();

    for id in ids {
        cluster.terminate(id);
        let share = format!("{out}/cosigner-{id}.share");
        let import = ["share", "import", &share, "--passphrase-file", &passphrase];
        run_ok(cluster.home(id), &import, "");
        cluster.start(id);
        cluster.wait_ready(id);
    }

    let outcome = node.ask(&NodeRequest::new(Kind::Precommit, 1, [7; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");
}

/// `member add` and `member remove` work whether the cosigner is running or stopped.
#[test]
fn member_add_and_remove_work_on_a_running_or_stopped_cosigner() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();

    // The settings of cosigner 1 override the address of cosigner 2.
    let path = cluster.home(1).join("cosigner.toml");
    let settings = fs::read_to_string(&path).unwrap();
    let address = cluster.status(1)["members"][1]["address"].as_str().unwrap().to_owned();
    let override_address = address.replace("127.0.0.1", "localhost");
    let write_overrides = |addresses: &str| {
        let node = format!("[node]\naddresses = {{ 2 = \"{override_address}\"{addresses} }}\n");
        fs::write(&path, settings.replace("[node]\n", &node)).unwrap();
    };
    write_overrides("");
    cluster.restart(1);
    cluster.wait_ready(1);
    holders::wait_linked(&cluster, 1, 3);

    let home = cluster.home(1).to_owned();
    let join_request =
        |port: u16| format!("127.0.0.1:{port} sha256:{}", format!("{port:x}").repeat(64));
    let member_count = |cluster: &Cluster| {
        let members = cluster.status(1)["members"].clone();
        assert_eq!(members[1]["address"], override_address);
        assert_eq!(members[1]["connected"], true, "cosigner 2 must stay connected");
        members.as_array().unwrap().len()
    };

    run_ok(&home, &["member", "add", &join_request(4)], "");
    assert_eq!(member_count(&cluster), 4);
    cluster.terminate(1);
    run_ok(&home, &["member", "add", &join_request(5)], "");
    cluster.start(1);
    holders::wait_linked(&cluster, 1, 3);
    assert_eq!(member_count(&cluster), 5);

    write_overrides(", 4 = \"127.0.0.1:9\"");
    let remove = |member| {
        let done = command().args(["member", "remove", member, "--home"]).arg(&home).output();
        String::from_utf8(done.unwrap().stderr).unwrap()
    };
    assert!(remove("4").contains("an entry for cosigner 4, which is being removed"));
    write_overrides("");
    assert_eq!(remove("4"), "");
    assert_eq!(member_count(&cluster), 4);

    cluster.terminate(1);
    assert_eq!(remove("5"), "");
    cluster.start(1);
    holders::wait_linked(&cluster, 1, 3);
    assert_eq!(member_count(&cluster), 3);
}

/// A share can move to another cosigner while its previous holder stays in the member list.
#[test]
fn share_moves_to_another_cosigner_while_its_holder_stays_a_member() {
    let mut cluster = Cluster::split(3, 4);
    cluster.start_all();
    cluster.wait_peers_connected();

    for (args, others, last) in
        [(["--remove", "4"], [4, 1, 2], 3), (["--replace", "3=4"], [3, 1, 2], 4)]
    {
        for id in others {
            holders::reshare_pending(&cluster, id, &args);
        }
        let report = reshare(&cluster, last, &args).unwrap();
        assert!(report.contains("2-of-3"), "{report}");
    }

    let refused = reshare(&cluster, 1, &["--add", "10.9.9.9:2222"]).unwrap_err();
    assert!(refused.contains("the member list has no cosigner at 10.9.9.9:2222"), "{refused}");
}
