//! `cosigner reload` applies either all changes or none. The process keeps its ID, and no vote is
//! lost.

mod paths;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, kill_process};

use support::cli::run_ok;
use support::cluster::{Cluster, ClusterSpec, command, edit};
use support::findings::wait_finding;
use support::holders::{admit, all_reshare, reload, reshare, reshare_pending};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::sites::Sites;
use support::votes::{signs, started};
use support::wait::TIMEOUT;
use support::{key, ports, wait};

const RELOAD_APPLIED: &str = "reload: applied";

/// Makes a harmless change to a cosigner's settings.
fn change_settings(cluster: &Cluster, id: usize) {
    edit(cluster, id, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        let ops = all["ops"].as_table_mut().unwrap();
        let hosts = ops.entry("hosts").or_insert(toml::Value::Array(Vec::new()));
        hosts.as_array_mut().unwrap().push("signer.example".into());
        all.to_string()
    });
}

fn spawn_command(cluster: &Cluster, id: usize, args: &[&str]) -> Child {
    let mut command = command();
    command.args(args).arg("--home").arg(cluster.home(id));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Waits for a command. Returns its exit code, and stderr followed by stdout.
fn wait_for_output(command: Child) -> (i32, String) {
    let finished = command.wait_with_output().unwrap();
    (
        finished.status.code().unwrap(),
        String::from_utf8([finished.stderr, finished.stdout].concat()).unwrap(),
    )
}

/// Runs a reload that must be refused, and returns its output.
fn refused_reload(cluster: &Cluster, id: usize) -> String {
    let (code, output) = wait_for_output(spawn_command(cluster, id, &["reload"]));
    assert!(
        code == 2 && output.ends_with("The previous configuration is still active.\n"),
        "{code}: {output}"
    );
    output
}

fn signal(cluster: &Cluster, id: usize, signal: Signal) {
    kill_process(Pid::from_raw(cluster.pid(id).try_into().unwrap()).unwrap(), signal).unwrap();
}

fn wait_logged(cluster: &Cluster, id: usize, words: &str) {
    wait::until(TIMEOUT, || cluster.log(id), || cluster.log(id).contains(words));
}

/// The time at which a cosigner last logged this message.
fn logged_at(cluster: &Cluster, id: usize, message: &str) -> String {
    let log = cluster.log(id);
    let line = log.lines().rfind(|line| line.contains(&format!("\"message\":\"{message}\"")));
    serde_json::from_str::<serde_json::Value>(line.unwrap()).unwrap()["timestamp"].to_string()
}

#[track_caller]
fn assert_were_offline_in_turn(cluster: &Cluster) {
    let mut downtimes =
        [1, 2, 3].map(|id| ["stopped", "started"].map(|message| logged_at(cluster, id, message)));
    downtimes.sort();
    assert!(downtimes.as_flattened().is_sorted(), "{downtimes:?}");
}

/// Cosigners that are reloaded at the same time restart one after another, and sign every vote.
#[test]
fn simultaneous_reloads_restart_one_at_a_time_and_lose_no_vote() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let mut second = MockNode::listen();
    second.verify_with(cluster.public_key());
    cluster.add_validator(&second.address());

    let is_done = AtomicBool::new(false);
    let height = std::thread::scope(|scope| {
        let voting = scope.spawn(|| {
            let heights = (2..).take_while(|_| !is_done.load(Ordering::Relaxed));
            heights.inspect(|height| signs(&mut mock_node, *height)).last().unwrap()
        });

        let output =
            [1, 2, 3].map(|id| spawn_command(&cluster, id, &["reload"])).map(wait_for_output);
        is_done.store(true, Ordering::Relaxed);
        for (code, output) in output {
            assert!(
                code == 0
                    && output.starts_with("changed: [[validator]]\n")
                    && output.ends_with("applied\n"),
                "{output}"
            );
        }
        voting.join().unwrap()
    });

    // The original processes are still running, so the restarts were in place.
    cluster.assert_running();
    assert_were_offline_in_turn(&cluster);

    let other = second.ask(&NodeRequest::new(Kind::Precommit, height, [2; 32]), TIMEOUT);
    assert!(matches!(other, SignOutcome::Refused(_)), "{other:?}");
    signs(&mut second, height + 1);
}

/// At a distance, asking the peers for the turn takes longer than the pause between two attempts.
#[test]
fn simultaneous_reloads_of_distant_cosigners_all_get_their_turn() {
    let mut sites = Sites::proxied([400, 400, 400]);
    let cluster = &mut sites.cluster;
    cluster.start_all();
    cluster.wait_all_ready();
    cluster.wait_peers_connected();

    cluster.ids().into_iter().for_each(|id| change_settings(cluster, id));
    let output = [1, 2, 3].map(|id| spawn_command(cluster, id, &["reload"])).map(wait_for_output);
    assert!(output.iter().all(|(code, _)| *code == 0), "{output:#?}");
    assert_were_offline_in_turn(cluster);
}

/// Cosigner 2 dials the signing link, so it is connected although cosigner 3 cannot call it.
#[test]
fn reload_corrects_the_wrong_address_of_a_connected_peer() {
    let (cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let wrong = format!("[node]\naddresses = {{ 2 = \"127.0.0.1:{}\" }}\n", ports::free());
    edit(&cluster, 3, |text| text.replacen("[node]\n", &wrong, 1));
    reload(&cluster, 3);
    cluster.wait_peers_connected();

    edit(&cluster, 3, |text| text.replacen(&wrong, "[node]\n", 1));
    let output = reload(&cluster, 3);
    assert!(output.lines().any(|line| line == "applied"), "{output}");
    signs(&mut mock_node, 2);
}

/// A reload with settings that cannot be applied is refused, and the cosigner does not restart.
#[test]
fn reload_refuses_unusable_settings_without_restarting() {
    let (cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let file = cluster.home(1).join("cosigner.toml");
    let before = fs::read_to_string(&file).unwrap();
    let write_settings = |text: String| fs::write(&file, text).unwrap();

    write_settings(format!("# A comment.\n{before}"));
    assert_eq!(reload(&cluster, 1), "nothing has changed\n");

    write_settings(before.replace("[ops]", "[ops]\nlistn = \"\""));
    let (_, checked) = wait_for_output(spawn_command(&cluster, 1, &["config", "check"]));
    assert!(
        checked.contains("listn") && refused_reload(&cluster, 1).starts_with(&checked),
        "{checked}"
    );

    write_settings(before.replace("id = 1\n", "id = 2\n"));
    assert!(refused_reload(&cluster, 1).contains("[node] id cannot be changed"));
    write_settings(before.replace("[node]", "[node]\nkeys_secret = \"prompt\""));
    assert!(refused_reload(&cluster, 1).contains("the passphrase must be typed again"));
    write_settings(before.replace("[node]", "[node]\nkeys_secret = \"file:gone\""));
    assert!(refused_reload(&cluster, 1).contains("gone"));

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    write_settings(
        before.replace(&cluster.ops(1).to_string(), &taken.local_addr().unwrap().to_string()),
    );
    assert!(refused_reload(&cluster, 1).contains("cannot bind"));

    assert!(!cluster.log(1).contains("\"stopped\""), "{}", cluster.log(1));
    let renewed = run_ok(cluster.home(2), &["reshare"], "");
    assert!(!renewed.contains("is not using its"), "{renewed}");
    signs(&mut mock_node, 2);
}

/// If the restart rejects the new settings, the cosigner continues with the previous ones.
#[test]
fn reload_falls_back_to_the_previous_settings_if_the_restart_fails() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::file(1));
    let file = cluster.home(1).join("cosigner.toml");
    let key = cluster.directory().join("second.json");
    let before = fs::read_to_string(&file).unwrap();
    let chain =
        format!("[[chain]]\nid = \"second-1\"\nkey = {{ backend = \"file\", path = {key:?} }}\n");

    fs::write(&file, format!("{before}\n{chain}")).unwrap();
    assert!(refused_reload(&cluster, 1).contains("the key of chain second-1"));
    key::write_throwaway(&key);
    assert!(refused_reload(&cluster, 1).contains("cosigner state init"), "it has no watermark");
    signs(&mut mock_node, 2);

    fs::write(&file, before).unwrap();
    assert_eq!(reload(&cluster, 1), "nothing has changed\n");
    change_settings(&cluster, 1);
    assert!(reload(&cluster, 1).contains("applied"));
    signs(&mut mock_node, 3);
    cluster.assert_running();
}

/// A cosigner that the quorum needs delays its reload until its peers are back, unless it is
/// forced.
#[test]
fn reload_waits_while_the_quorum_needs_the_cosigner_unless_forced() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    cluster.terminate(3);
    let is_gone = || cluster.status(1)["members"][2]["connected"] == false;
    wait::until(TIMEOUT, || cluster.log(1), is_gone);

    change_settings(&cluster, 1);
    let waiting = spawn_command(&cluster, 1, &["reload"]);
    wait_logged(&cluster, 1, "only cosigner 2 can sign");
    assert!(
        wait_finding(&cluster, 2, "action_pending").contains("cosigner 1: a reload is waiting")
    );
    signs(&mut mock_node, 2);
    assert!(!cluster.log(1).contains(RELOAD_APPLIED));

    change_settings(&cluster, 2);
    assert!(run_ok(cluster.home(2), &["reload", "--force"], "").contains("applied"));
    cluster.start(3);
    let (code, output) = wait_for_output(waiting);
    assert!(code == 0 && output.contains("waiting: chain"), "{output}");
    signs(&mut mock_node, 3);
}

#[test]
fn sighup_reloads_in_place_and_keeps_the_command_line() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::file(1));
    let shown = |cluster: &Cluster| {
        ["comm", "cmdline"]
            .map(|file| fs::read_to_string(format!("/proc/{}/{file}", cluster.pid(1))).unwrap())
    };
    let before = shown(&cluster);

    change_settings(&cluster, 1);
    signal(&cluster, 1, Signal::HUP);
    wait_logged(&cluster, 1, RELOAD_APPLIED);
    assert_eq!(shown(&cluster), before);

    let other = mock_node.ask(&NodeRequest::new(Kind::Precommit, 1, [2; 32]), TIMEOUT);
    assert!(matches!(other, SignOutcome::Refused(_)), "{other:?}");
    signs(&mut mock_node, 2);
    cluster.assert_running();
}

/// SIGTERM during a reload stops the cosigner instead of restarting it. The test uses the leader,
/// whose leadership transfer leaves time for the signal.
#[test]
fn sigterm_during_a_reload_stops_the_cosigner() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    let leader = cluster.wait_leader();
    change_settings(&cluster, leader);
    signal(&cluster, leader, Signal::HUP);
    wait_logged(&cluster, leader, "this cosigner will restart");
    signal(&cluster, leader, Signal::TERM);
    cluster.wait_ended(leader);
}

#[test]
fn reload_waits_for_a_cosigner_that_is_restarting_but_not_for_a_stopped_one() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));

    // A restart in place leaves the same socket behind, but for too short a time to test.
    cluster.kill(1);
    let mut command = spawn_command(&cluster, 1, &["reload"]);
    let mut notes = BufReader::new(command.stderr.take().unwrap()).lines();
    let first = notes.next().unwrap().unwrap();
    assert!(first.contains("waiting for the cosigner to start"), "{first}");
    cluster.start(1);
    assert_eq!(wait_for_output(command), (0, "nothing has changed\n".to_owned()));

    cluster.terminate(1);
    let (code, output) = wait_for_output(spawn_command(&cluster, 1, &["reload"]));
    assert!(
        code == 1 && output.contains("no cosigner is listening") && !output.contains("waiting"),
        "{output}"
    );
}

/// A new member uses its first share even if it restarts before the share becomes active.
#[test]
fn first_share_is_used_even_if_it_becomes_active_after_a_restart() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    let (new, address) = admit(&mut cluster);
    let add = ["--add", address.as_str()];
    [new, 1, 2].into_iter().for_each(|id| drop(reshare_pending(&cluster, id, &add)));

    let mut last = spawn_command(&cluster, 3, &["reshare", "--add", &address]);
    for line in BufReader::new(last.stderr.take().unwrap()).lines().map_while(Result::ok) {
        if line.contains("verified and stored") {
            cluster.kill(new);
        }
    }
    last.wait().unwrap();

    cluster.start(new);
    let finish = || reshare(&cluster, 3, &[]);
    wait::until(TIMEOUT, || format!("{:?}", finish()), || finish().is_ok());
    assert_eq!(cluster.status(new)["chains"].as_array().unwrap().len(), 1, "{}", cluster.log(new));
}

#[test]
fn new_shares_are_used_without_a_manual_reload() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let (new, address) = admit(&mut cluster);
    all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]);
    assert!(cluster.log(new).contains(RELOAD_APPLIED), "{}", cluster.log(new));
    cluster.kill(1);
    signs(&mut mock_node, 2);

    // All cosigners also use the shares of a new key immediately.
    cluster.start(1);
    cluster.wait_ready(1);
    run_ok(cluster.home(2), &["keygen", "--chain-id", "second-1", "--threshold", "3"], "");
    for id in cluster.ids() {
        assert_eq!(cluster.status(id)["chains"].as_array().unwrap().len(), 2, "member {id}");
    }

    // A reload does not wait for the quorum of a chain that it removes.
    for id in cluster.ids() {
        edit(&cluster, id, |text| {
            let mut all: toml::Table = text.parse().unwrap();
            all["chain"]
                .as_array_mut()
                .unwrap()
                .retain(|chain| chain["id"].as_str() != Some("second-1"));
            all.to_string()
        });
        assert!(reload(&cluster, id).contains("applied"));
    }

    signs(&mut mock_node, 3);
    cluster.assert_running();
}

#[test]
fn a_reload_is_refused_if_the_file_of_a_service_key_is_gone() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::file(1));
    let file = cluster.directory().join("relayer.json");
    key::write_throwaway(&file);

    let service = format!(
        "[service]\nlisten = '127.0.0.1:{}'\n[[service.key]]\nid = 'relayer'\nkey = {{ backend = 'file', path = {file:?} }}\n",
        ports::free()
    );
    edit(&cluster, 1, |text| format!("{text}\n{service}"));
    assert!(run_ok(cluster.home(1), &["reload"], "").contains("applied"));

    fs::remove_file(&file).unwrap();
    change_settings(&cluster, 1);
    assert!(refused_reload(&cluster, 1).contains("service key relayer"));
    signs(&mut mock_node, 2);
    cluster.assert_running();
}

#[test]
fn a_reload_is_refused_if_the_listen_address_is_not_local() {
    let (cluster, _mock_node) = started(ClusterSpec::file(1));
    let own = cluster.ops(1);
    edit(&cluster, 1, |text| text.replace(&own.to_string(), &format!("192.0.2.1:{}", own.port())));
    assert!(refused_reload(&cluster, 1).contains("192.0.2.1 is not an address of this machine"));
}

#[cfg(feature = "pkcs11")]
#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn a_reload_is_refused_if_the_key_in_a_token_could_not_be_opened_again() {
    use support::softhsm::{PIN, SoftHsm};

    let token = SoftHsm::imported([42; 32]);
    let (cluster, mut mock_node) = started(ClusterSpec::standalone(token.backend()));
    change_settings(&cluster, 1);

    fs::remove_file(token.pin_file()).unwrap();
    assert!(refused_reload(&cluster, 1).contains(token.pin_file().to_str().unwrap()));
    token.write_pin("a wrong one");
    assert!(refused_reload(&cluster, 1).contains("has already rejected this PIN"));
    token.write_pin(PIN);
    edit(&cluster, 1, |text| text.replace("key_label = \"", "key_label = \"mistyped-"));
    assert!(refused_reload(&cluster, 1).contains("mistyped-"));
    signs(&mut mock_node, 2);

    edit(&cluster, 1, |text| text.replace("mistyped-", ""));
    assert!(run_ok(cluster.home(1), &["reload"], "").contains("applied"));
    signs(&mut mock_node, 3);

    // A key that is already failing must not keep the operator from reloading.
    token.empty_slot();
    wait_finding(&cluster, 1, "key_unavailable");
    change_settings(&cluster, 1);
    assert!(run_ok(cluster.home(1), &["reload"], "").contains("applied"));
}
