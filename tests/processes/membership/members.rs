//! A cluster whose members are there before its key: made at once, or each by its own owner.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::ceremony::{Ended, cosigner, cosigner_told, free_ports, modes};
use crate::support::cluster::{CHAIN, command};
use crate::support::process::Process;
use crate::support::wait::TIMEOUT;
use crate::support::{http, key, ports, secret, wait};

/// Three homes on loopback, and what runs with them.
struct Members {
    processes: Vec<Option<Process>>,
    ops: Vec<u16>,
    /// Where the members listen for each other.
    addresses: Vec<String>,
    root: TempDir,
    /// For the boot records.
    memory: TempDir,
}

impl Members {
    fn new() -> Self {
        Self {
            processes: (0..3).map(|_| None).collect(),
            ops: (0..3).map(|_| ports::free()).collect(),
            addresses: free_ports(3).iter().map(|port| format!("127.0.0.1:{port}")).collect(),
            root: tempfile::tempdir().unwrap(),
            memory: tempfile::tempdir_in("/dev/shm").unwrap(),
        }
    }

    /// Homes by `init --members-only`.
    fn made_at_once() -> Self {
        let members = Self::new();
        let out = members.path("homes").display().to_string();
        let mut args = vec!["init", "--members-only", "--out", &out];
        args.extend(members.addresses.iter().flat_map(|address| ["--cosigner", address]));
        let said = cosigner(&args).done();
        assert!(said.contains("no key yet") && said.contains("running, add a key"), "{said}");
        members
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn home(&self, at: usize) -> PathBuf {
        self.path(&format!("homes/cosigner-{}", at + 1))
    }

    /// A command on one of the homes.
    fn run(&self, at: usize, args: &[&str]) -> Ended {
        let home = self.home(at).display().to_string();
        cosigner(&[args, &["--home", &home]].concat())
    }

    fn start(&mut self, at: usize) {
        let memory = self.memory.path().join(at.to_string());
        DirBuilder::new().mode(0o700).recursive(true).create(&memory).unwrap();
        let mut start = command();
        start.arg("start").arg("--home").arg(self.home(at)).env("XDG_RUNTIME_DIR", memory);
        start.args(["--ops-listen", &format!("127.0.0.1:{}", self.ops[at])]);
        self.processes[at] = Some(Process::start(start, &self.path(&format!("{at}.log"))));
    }

    fn end(&mut self, at: usize) {
        assert!(self.processes[at].take().unwrap().terminate().success());
    }

    fn get(&self, at: usize, path: &str) -> Option<http::Answer> {
        http::get(([127, 0, 0, 1], self.ops[at]).into(), path).ok()
    }

    fn status(&self, at: usize) -> Option<Value> {
        serde_json::from_str(&self.get(at, "/status")?.body).ok()
    }

    /// Waits until every member follows the same leader, and is not ready for nothing but the key.
    fn wait_for_key_alone(&self) {
        let is_led = || {
            let statuses: Option<Vec<Value>> = (0..3).map(|at| self.status(at)).collect();
            statuses.is_some_and(|all| {
                let leader = &all[0]["leader_id"];
                let same = all.iter().all(|status| status["leader_id"] == *leader);
                let only_key =
                    |status: &Value| status["not_ready"] == serde_json::json!(["no_key"]);
                !leader.is_null() && same && all.iter().all(only_key)
            })
        };
        wait::until(TIMEOUT, || "a leader, and no reason but no_key".to_owned(), is_led);
    }

    fn wait_ready(&self, at: usize) {
        let is_ready = || self.get(at, "/readyz").is_some_and(|answer| answer.status == 200);
        wait::until(TIMEOUT, || format!("member {} to be ready", at + 1), is_ready);
    }
}

#[test]
fn members_without_a_key_run_say_what_is_missing_and_get_one() {
    let mut members = Members::made_at_once();
    let checked = members.run(0, &["config", "check", "--ops-listen", ""]).done();
    assert!(checked.contains("is ready to start") && checked.contains("no key: "), "{checked}");
    (0..3).for_each(|at| members.start(at));
    members.wait_for_key_alone();
    let answer = members.get(0, "/readyz").unwrap();
    assert_eq!(answer.status, 503);
    assert!(answer.body.starts_with("no_key: generate a new key with `cosigner keygen`"));

    let ops = format!("127.0.0.1:{}", members.ops[0]);
    let status = members.run(0, &["status", "--ops-listen", &ops]).done();
    assert!(status.contains("NOT READY  no_key: "), "{status}");
    let doctor = members.run(0, &["doctor", "--ops-listen", &ops]);
    assert!(doctor.stdout.contains("the running cosigner has no key yet"), "{}", doctor.stdout);
    members.run(0, &["explain", "5", "--ops-listen", &ops]).refused(1, &["has no chain"]);
    members.run(1, &["address"]).refused(2, &["has no chain yet"]);
    assert_eq!(members.run(1, &["state", "show"]).done(), "no watermarks\n");

    // After kill -9 one comes back, and after a drain another.
    members.processes[0].take().unwrap().kill();
    members.start(0);
    members.wait_for_key_alone();
    members.run(1, &["drain"]).done();
    members.processes[1].take().unwrap().wait(TIMEOUT);
    members.run(1, &["state", "raise", "--height", "5"]).refused(2, &["has no chain yet"]);
    members.start(1);
    members.wait_for_key_alone();

    // A key moves in, as one more chain does.
    let mut validator = Asker::listen();
    let [key, list, out, passphrase] = [
        members.path("key.json"),
        members.home(0).join("cluster.toml"),
        members.path("shares"),
        members.path("passphrase"),
    ];
    validator.verify_with(cosigner::types::PublicKey::ed25519(key::write_throwaway(&key)));
    secret::write(&passphrase, "correct horse");
    let [key, list, out, passphrase] =
        [key, list, out, passphrase].map(|it| it.display().to_string());
    cosigner(&[
        "split-key",
        "--key-file",
        &key,
        "--chain-id",
        CHAIN,
        "--threshold",
        "2",
        "--never-signed",
        "--validator",
        &validator.address(),
        "--members",
        &list,
        "--out",
        &out,
        "--passphrase-file",
        &passphrase,
    ])
    .done();
    for at in 0..3 {
        members.end(at);
        let share = format!("{out}/cosigner-{}.share", at + 1);
        members.run(at, &["share", "import", &share, "--passphrase-file", &passphrase]).done();
        members.start(at);
    }
    let ending = validator.ask(&Ask::new(Kind::Precommit, 1, [1; 32]), TIMEOUT);
    assert!(matches!(ending, Ending::Signed(_)), "{ending:?}");
    (0..3).for_each(|at| members.wait_ready(at));
}

#[test]
fn a_key_joins_homes_without_one() {
    let members = Members::made_at_once();
    let key = members.path("key.json");
    key::write_throwaway(&key);
    let key = key.display().to_string();
    let homes = [0, 1, 2].map(|at| members.home(at).display().to_string());
    let [a, b, c] = homes.each_ref().map(String::as_str);
    let split = ["split-key", "--key-file", &key, "--threshold", "2", "--chain-id", "split-1"];
    cosigner(&[&split, ["--never-signed", "--join", a, b, c].as_slice()].concat()).done();
    let whole = members.path("whole.json");
    key::write_throwaway(&whole);
    let whole = whole.display().to_string();
    let init = ["init", "--backend", "file", "--path", &whole, "--chain-id", "whole-1"];
    cosigner(&[&init, ["--never-signed", "--join", a, b, c].as_slice()].concat()).done();
    for at in 0..3 {
        let checked = members.run(at, &["config", "check", "--ops-listen", ""]).done();
        assert!(checked.contains("chain split-1: 2-of-3, never signed"), "{checked}");
        assert!(checked.contains("chain whole-1: whole key (file) is usable"), "{checked}");
        assert!(!checked.contains("no key: "), "{checked}");
    }
}

#[test]
fn members_of_several_owners_make_the_same_list_from_their_lines() {
    let mut members = Members::new();
    DirBuilder::new().mode(0o700).create(members.path("homes")).unwrap();
    let new = |at: usize, address: &str| members.run(at, &["member", "new", "--address", address]);
    let lines: Vec<String> = (0..3).map(|at| new(at, &members.addresses[at]).done()).collect();
    assert_eq!(new(0, &members.addresses[0]).done(), lines[0], "the identity stays");
    let modes = modes(&members.home(0));
    assert!(modes.iter().all(|(_, _, mode)| mode & 0o77 == 0), "{modes:?}");
    members.run(0, &["start"]).refused(2, &["has no member list yet", "`cosigner member list`"]);

    let all = lines.concat();
    let [a, b, c] = [&lines[0], &lines[1], &lines[2]];
    let home = members.home(0).display().to_string();
    let list = |at: usize, lines: &[&str]| members.run(at, &[&["member", "list"], lines].concat());
    list(0, &[]).refused(2, &["pass the join requests"]);
    list(0, &["nowhere.txt"]).refused(1, &["could not read nowhere.txt"]);
    list(0, &[b, c]).refused(2, &["this cosigner's join request", "is missing"]);
    list(0, &[a]).refused(2, &["got only one join request"]);
    list(0, &[a, b, &c.replace("127.0.0.1", "10.0.0.1")])
        .refused(2, &["which the other cosigners cannot reach"]);

    // By standard input, quoted, as a file, and in any order.
    let file = members.path("lines.txt");
    fs::write(&file, format!("> {}", all.replace('\n', "\r\n> "))).unwrap();
    let said = [
        cosigner_told(&all, &["member", "list", "--home", &home, "-"]).done(),
        list(1, &[c, &format!("\"{}\"", a.trim()), b]).done(),
        list(2, &[&file.display().to_string()]).done(),
    ];
    let number = |said: &str| {
        let line = said.lines().find_map(|line| line.strip_prefix("number    "));
        line.unwrap_or_else(|| panic!("no number in {said}")).to_owned()
    };
    assert!(said.iter().all(|it| number(it) == number(&said[0])), "{said:?}");
    let text = |at: usize| fs::read_to_string(members.home(at).join("cluster.toml")).unwrap();
    assert!(text(0) == text(1) && text(1) == text(2));
    assert!(!members.home(0).join("member.key").exists());

    let shown = list(1, &[]).done();
    assert!(said[1].starts_with(&shown) && shown.matches("(this one)").count() == 1, "{shown}");
    assert_eq!(list(1, &[b, a, c]).done(), shown);
    list(1, &[a, b]).refused(3, &["already has a member list"]);
    new(1, "127.0.0.1:1").refused(3, &["already exists"]);

    (0..3).for_each(|at| members.start(at));
    members.wait_for_key_alone();
    members.end(2);
    members.start(2);
    members.wait_for_key_alone();
}
