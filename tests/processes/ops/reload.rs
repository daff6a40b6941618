//! `cosigner reload`: all that has changed takes effect, or nothing does; the process keeps its id, and no vote is lost.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cli::told;
use crate::support::cluster::{Cluster, Shape, command, edit};
use crate::support::findings::found;
use crate::support::holders::{admit, all_reshare, reload, reshare, waits};
use crate::support::votes::{signs, started};
use crate::support::wait::TIMEOUT;
use crate::support::{key, ports, wait};

const IN_FORCE: &str = "reload: applied";

/// A change that does no harm.
fn change(cluster: &Cluster, id: usize) {
    edit(cluster, id, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        let ops = all["ops"].as_table_mut().unwrap();
        let hosts = ops.entry("hosts").or_insert(toml::Value::Array(Vec::new()));
        hosts.as_array_mut().unwrap().push("signer.example".into());
        all.to_string()
    });
}

fn begin(cluster: &Cluster, id: usize, args: &[&str]) -> Child {
    let mut command = command();
    command.args(args).arg("--home").arg(cluster.home(id));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// The exit code, and all that was said.
fn ended(command: Child) -> (i32, String) {
    let done = command.wait_with_output().unwrap();
    (done.status.code().unwrap(), String::from_utf8([done.stderr, done.stdout].concat()).unwrap())
}

fn refused(cluster: &Cluster, id: usize) -> String {
    let (code, said) = ended(begin(cluster, id, &["reload"]));
    assert!(
        code == 2 && said.ends_with("The previous configuration is still active.\n"),
        "{code}: {said}"
    );
    said
}

fn signal(cluster: &Cluster, id: usize, signal: Signal) {
    kill_process(Pid::from_raw(cluster.pid(id).try_into().unwrap()).unwrap(), signal).unwrap();
}

fn wait_logged(cluster: &Cluster, id: usize, words: &str) {
    wait::until(TIMEOUT, || cluster.log(id), || cluster.log(id).contains(words));
}

/// When a member last logged this message.
fn logged_at(cluster: &Cluster, id: usize, message: &str) -> String {
    let log = cluster.log(id);
    let line = log.lines().rfind(|line| line.contains(&format!("\"message\":\"{message}\"")));
    serde_json::from_str::<serde_json::Value>(line.unwrap()).unwrap()["timestamp"].to_string()
}

#[test]
fn members_that_are_told_at_once_take_turns_and_every_vote_is_signed() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let mut second = Asker::listen();
    second.verify_with(cluster.public_key());
    cluster.add_validator(&second.address());
    let is_done = AtomicBool::new(false);
    let height = std::thread::scope(|scope| {
        let voting = scope.spawn(|| {
            let heights = (2..).take_while(|_| !is_done.load(Ordering::Relaxed));
            heights.inspect(|height| signs(&mut asker, *height)).last().unwrap()
        });
        let said = [1, 2, 3].map(|id| begin(&cluster, id, &["reload"])).map(ended);
        is_done.store(true, Ordering::Relaxed);
        for (code, said) in said {
            assert!(
                code == 0
                    && said.starts_with("changed: [[validator]]\n")
                    && said.ends_with("applied\n"),
                "{said}"
            );
        }
        voting.join().unwrap()
    });
    // These are the processes that the test has started.
    cluster.assert_running();
    let mut away = [1, 2, 3].map(|id| ["stopped", "started"].map(|it| logged_at(&cluster, id, it)));
    away.sort();
    assert!(away.as_flattened().is_sorted(), "{away:?}");

    let other = second.ask(&Ask::new(Kind::Precommit, height, [2; 32]), TIMEOUT);
    assert!(matches!(other, Ending::Refused(_)), "{other:?}");
    signs(&mut second, height + 1);
}

#[test]
fn what_cannot_take_effect_changes_nothing() {
    let (cluster, mut asker) = started(Shape::new(2, 3));
    let file = cluster.home(1).join("cosigner.toml");
    let before = fs::read_to_string(&file).unwrap();
    let with = |text: String| fs::write(&file, text).unwrap();

    with(format!("# A comment.\n{before}"));
    assert_eq!(reload(&cluster, 1), "nothing has changed\n");
    with(before.replace("[ops]", "[ops]\nlistn = \"\""));
    let (_, checked) = ended(begin(&cluster, 1, &["config", "check"]));
    assert!(checked.contains("listn") && refused(&cluster, 1).starts_with(&checked), "{checked}");
    with(before.replace("id = 1\n", "id = 2\n"));
    assert!(refused(&cluster, 1).contains("[node] id cannot be changed"));
    with(before.replace("[node]", "[node]\nkeys_secret = \"prompt\""));
    assert!(refused(&cluster, 1).contains("the passphrase must be typed again"));
    with(before.replace("[node]", "[node]\nkeys_secret = \"file:gone\""));
    assert!(refused(&cluster, 1).contains("gone"));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    with(before.replace(&cluster.ops(1).to_string(), &taken.local_addr().unwrap().to_string()));
    assert!(refused(&cluster, 1).contains("cannot bind"));

    assert!(!cluster.log(1).contains("\"stopped\""), "{}", cluster.log(1));
    let renewed = told(cluster.home(2), &["reshare"], "");
    assert!(!renewed.contains("is not using its"), "{renewed}");
    signs(&mut asker, 2);
}

#[test]
fn a_start_that_refuses_the_new_settings_goes_on_with_those_from_before() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    let (file, key) =
        (cluster.home(1).join("cosigner.toml"), cluster.directory().join("second.json"));
    let before = fs::read_to_string(&file).unwrap();
    let chain =
        format!("[[chain]]\nid = \"second-1\"\nkey = {{ backend = \"file\", path = {key:?} }}\n");
    fs::write(&file, format!("{before}\n{chain}")).unwrap();
    assert!(refused(&cluster, 1).contains("the key of chain second-1"));
    key::write_throwaway(&key);
    assert!(refused(&cluster, 1).contains("cosigner state init"), "it has no watermark");
    signs(&mut asker, 2);

    fs::write(&file, before).unwrap();
    assert_eq!(reload(&cluster, 1), "nothing has changed\n");
    change(&cluster, 1);
    assert!(reload(&cluster, 1).contains("applied"));
    signs(&mut asker, 3);
    cluster.assert_running();
}

#[test]
fn a_member_that_is_needed_waits_for_the_others_unless_it_is_forced() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    cluster.terminate(3);
    let is_gone = || cluster.status(1)["members"][2]["connected"] == false;
    wait::until(TIMEOUT, || cluster.log(1), is_gone);
    change(&cluster, 1);
    let waiting = begin(&cluster, 1, &["reload"]);
    wait_logged(&cluster, 1, "only cosigner 2 can sign");
    assert!(found(&cluster, 2, "action_pending").contains("cosigner 1: a reload is waiting"));
    signs(&mut asker, 2);
    assert!(!cluster.log(1).contains(IN_FORCE));

    change(&cluster, 2);
    assert!(told(cluster.home(2), &["reload", "--force"], "").contains("applied"));
    cluster.start(3);
    let (code, said) = ended(waiting);
    assert!(code == 0 && said.contains("waiting: chain"), "{said}");
    signs(&mut asker, 3);
}

#[test]
fn sighup_reloads_and_the_process_stays_what_it_was() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    let shown = |cluster: &Cluster| {
        ["comm", "cmdline"]
            .map(|it| fs::read_to_string(format!("/proc/{}/{it}", cluster.pid(1))).unwrap())
    };
    let before = shown(&cluster);
    change(&cluster, 1);
    signal(&cluster, 1, Signal::HUP);
    wait_logged(&cluster, 1, IN_FORCE);
    assert_eq!(shown(&cluster), before);
    let other = asker.ask(&Ask::new(Kind::Precommit, 1, [2; 32]), TIMEOUT);
    assert!(matches!(other, Ending::Refused(_)), "{other:?}");
    signs(&mut asker, 2);
    cluster.assert_running();
}

/// It hands its leadership over first, which takes a moment.
#[test]
fn a_node_that_is_stopped_while_it_reloads_stays_stopped() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    let leader = cluster.wait_leader();
    change(&cluster, leader);
    signal(&cluster, leader, Signal::HUP);
    wait_logged(&cluster, leader, "this cosigner will restart");
    signal(&cluster, leader, Signal::TERM);
    cluster.wait_ended(leader);
}

#[test]
fn reload_waits_for_a_cosigner_that_is_restarting_but_not_for_a_stopped_one() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));

    // A restart in place leaves the same socket behind, but for too short a time to test.
    cluster.kill(1);
    let mut command = begin(&cluster, 1, &["reload"]);
    let mut notes = BufReader::new(command.stderr.take().unwrap()).lines();
    let first = notes.next().unwrap().unwrap();
    assert!(first.contains("waiting for the cosigner to start"), "{first}");
    cluster.start(1);
    assert_eq!(ended(command), (0, "nothing has changed\n".to_owned()));

    cluster.terminate(1);
    let (code, said) = ended(begin(&cluster, 1, &["reload"]));
    assert!(
        code == 1 && said.contains("no cosigner is listening") && !said.contains("waiting"),
        "{said}"
    );
}

#[test]
fn a_first_share_is_used_also_where_it_comes_into_force_after_a_restart() {
    let (mut cluster, _asker) = started(Shape::new(2, 3));
    let (new, address) = admit(&mut cluster);
    let add = ["--add", address.as_str()];
    [new, 1, 2].into_iter().for_each(|id| drop(waits(&cluster, id, &add)));
    let mut last = begin(&cluster, 3, &["reshare", "--add", &address]);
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
fn a_share_that_arrives_is_used_at_once() {
    let (mut cluster, mut asker) = started(Shape::new(2, 3));
    let (new, address) = admit(&mut cluster);
    all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]);
    assert!(cluster.log(new).contains(IN_FORCE), "{}", cluster.log(new));
    cluster.kill(1);
    signs(&mut asker, 2);

    // So is that of a new key, by all members.
    cluster.start(1);
    cluster.wait_ready(1);
    told(cluster.home(2), &["keygen", "--chain-id", "second-1", "--threshold", "3"], "");
    for id in cluster.ids() {
        assert_eq!(cluster.status(id)["chains"].as_array().unwrap().len(), 2, "member {id}");
    }

    // Nobody waits for a chain that he takes out.
    for id in cluster.ids() {
        edit(&cluster, id, |text| {
            let mut all: toml::Table = text.parse().unwrap();
            all["chain"].as_array_mut().unwrap().retain(|it| it["id"].as_str() != Some("second-1"));
            all.to_string()
        });
        assert!(reload(&cluster, id).contains("applied"));
    }
    signs(&mut asker, 3);
    cluster.assert_running();
}

#[test]
fn a_reload_is_refused_if_the_file_of_a_service_key_is_gone() {
    let (mut cluster, mut asker) = started(Shape::file(1));
    let file = cluster.directory().join("relayer.json");
    key::write_throwaway(&file);
    let service = format!(
        "[service]\nlisten = '127.0.0.1:{}'\n[[service.key]]\nid = 'relayer'\nkey = {{ backend = 'file', path = {file:?} }}\n",
        ports::free()
    );
    edit(&cluster, 1, |text| format!("{text}\n{service}"));
    assert!(told(cluster.home(1), &["reload"], "").contains("applied"));

    fs::remove_file(&file).unwrap();
    change(&cluster, 1);
    assert!(refused(&cluster, 1).contains("service key relayer"));
    signs(&mut asker, 2);
    cluster.assert_running();
}

#[test]
fn a_reload_is_refused_if_it_listens_on_the_address_of_another_machine() {
    let (cluster, _asker) = started(Shape::file(1));
    let own = cluster.ops(1);
    edit(&cluster, 1, |text| text.replace(&own.to_string(), &format!("192.0.2.1:{}", own.port())));
    assert!(refused(&cluster, 1).contains("192.0.2.1 is not an address of this machine"));
}

#[cfg(feature = "pkcs11")]
#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn a_reload_is_refused_if_the_key_in_a_token_could_not_be_opened_again() {
    use crate::support::softhsm::{PIN, SoftHsm};

    let token = SoftHsm::imported([42; 32]);
    let (cluster, mut asker) = started(Shape::alone(token.backend()));
    change(&cluster, 1);

    fs::remove_file(token.pin_file()).unwrap();
    assert!(refused(&cluster, 1).contains(token.pin_file().to_str().unwrap()));
    token.write_pin("a wrong one");
    assert!(refused(&cluster, 1).contains("has already rejected this PIN"));
    token.write_pin(PIN);
    edit(&cluster, 1, |text| text.replace("key_label = \"", "key_label = \"mistyped-"));
    assert!(refused(&cluster, 1).contains("mistyped-"));
    signs(&mut asker, 2);

    edit(&cluster, 1, |text| text.replace("mistyped-", ""));
    assert!(told(cluster.home(1), &["reload"], "").contains("applied"));
    signs(&mut asker, 3);

    // A key that fails already must not keep the operator from reloading.
    token.pull_out();
    found(&cluster, 1, "key_unavailable");
    change(&cluster, 1);
    assert!(told(cluster.home(1), &["reload"], "").contains("applied"));
}
