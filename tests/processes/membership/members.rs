//! Clusters whose members are set up before there is a key, either by one command or separately by
//! each owner.
//!
//! Owners exchange join requests. They confirm that their member lists match by comparing the
//! verification code, which is printed as `number`.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use serde_json::Value;
use support::ceremony::{CommandOutput, cosigner, cosigner_with_stdin, modes};
use support::cluster::{CHAIN, command};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::process::Process;
use support::wait::TIMEOUT;
use support::{http, key, ports, secret, wait};
use tempfile::TempDir;

/// Three home directories, and their cosigners on loopback.
struct Members {
    processes: Vec<Option<Process>>,
    ops: Vec<u16>,
    /// The addresses on which the cosigners listen for their peers.
    addresses: Vec<String>,
    root: TempDir,
    /// The runtime directories, which hold the boot records.
    runtime_dir: TempDir,
}

impl Members {
    fn new() -> Self {
        Self {
            processes: (0..3).map(|_| None).collect(),
            ops: (0..3).map(|_| ports::free()).collect(),
            addresses: (0..3).map(|_| ports::free_address().to_string()).collect(),
            root: tempfile::tempdir().unwrap(),
            runtime_dir: tempfile::tempdir_in("/dev/shm").unwrap(),
        }
    }

    /// Creates the homes with `init --members-only`.
    fn from_init() -> Self {
        let members = Self::new();
        let out = members.path("homes").display().to_string();
        let mut args = vec!["init", "--members-only", "--out", &out];
        args.extend(members.addresses.iter().flat_map(|address| ["--cosigner", address]));
        let output = cosigner(&args).assert_success();
        assert!(output.contains("no key yet") && output.contains("running, add a key"), "{output}");
        members
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn home(&self, index: usize) -> PathBuf {
        self.path(&format!("homes/cosigner-{}", index + 1))
    }

    /// Runs a command on one of the homes.
    fn run(&self, index: usize, args: &[&str]) -> CommandOutput {
        let home = self.home(index).display().to_string();
        cosigner(&[args, &["--home", &home]].concat())
    }

    fn start(&mut self, index: usize) {
        let runtime_dir = self.runtime_dir.path().join(index.to_string());
        DirBuilder::new().mode(0o700).recursive(true).create(&runtime_dir).unwrap();
        let mut start = command();
        start.arg("start").arg("--home").arg(self.home(index)).env("XDG_RUNTIME_DIR", runtime_dir);
        start.args(["--ops-listen", &format!("127.0.0.1:{}", self.ops[index])]);
        self.processes[index] = Some(Process::start(start, &self.path(&format!("{index}.log"))));
    }

    fn terminate(&mut self, index: usize) {
        assert!(self.processes[index].take().unwrap().terminate().success());
    }

    fn get(&self, index: usize, path: &str) -> Option<http::Answer> {
        http::get(([127, 0, 0, 1], self.ops[index]).into(), path).ok()
    }

    fn status(&self, index: usize) -> Option<Value> {
        serde_json::from_str(&self.get(index, "/status")?.body).ok()
    }

    /// Waits until all cosigners follow the same leader, and the missing key is their only reason
    /// for not being ready.
    fn wait_only_key_missing(&self) {
        let only_key_is_missing = || {
            let statuses: Option<Vec<Value>> = (0..3).map(|index| self.status(index)).collect();
            statuses.is_some_and(|all| {
                let leader = &all[0]["leader_id"];
                let same = all.iter().all(|status| status["leader_id"] == *leader);
                let only_key =
                    |status: &Value| status["not_ready"] == serde_json::json!(["no_key"]);
                !leader.is_null() && same && all.iter().all(only_key)
            })
        };

        wait::until(
            TIMEOUT,
            || "a leader, and no reason but no_key".to_owned(),
            only_key_is_missing,
        );
    }

    fn wait_ready(&self, index: usize) {
        let is_ready = || self.get(index, "/readyz").is_some_and(|answer| answer.status == 200);
        wait::until(TIMEOUT, || format!("member {} to be ready", index + 1), is_ready);
    }
}

/// Cosigners without a key run, report that the key is missing, and sign once they import shares.
#[test]
fn keyless_cosigners_report_the_missing_key_and_sign_after_import() {
    let mut members = Members::from_init();
    let check_output = members.run(0, &["config", "check", "--ops-listen", ""]).assert_success();
    assert!(
        check_output.contains("is ready to start") && check_output.contains("no key: "),
        "{check_output}"
    );

    (0..3).for_each(|index| members.start(index));
    members.wait_only_key_missing();
    let answer = members.get(0, "/readyz").unwrap();
    assert_eq!(answer.status, 503);
    assert!(answer.body.starts_with("no_key: generate a new key with `cosigner keygen`"));

    let ops = format!("127.0.0.1:{}", members.ops[0]);
    let status = members.run(0, &["status", "--ops-listen", &ops]).assert_success();
    assert!(status.contains("(no_key): generate a new key"), "{status}");
    let doctor = members.run(0, &["doctor", "--json", "--ops-listen", &ops]);
    let doctor: Value = serde_json::from_str(&doctor.stdout).unwrap();
    let findings = doctor["findings"].as_array().unwrap();
    assert!(findings.iter().any(|finding| finding["word"] == "no_key"), "{doctor}");
    members.run(0, &["explain", "5", "--ops-listen", &ops]).assert_exit(1, &["has no chain"]);
    members.run(1, &["address"]).assert_exit(2, &["has no chain yet"]);
    assert_eq!(members.run(1, &["state", "show"]).assert_success(), "no watermarks\n");

    // One cosigner restarts after SIGKILL, and another after a drain.
    members.processes[0].take().unwrap().kill();
    members.start(0);
    members.wait_only_key_missing();
    members.run(1, &["drain"]).assert_success();
    members.processes[1].take().unwrap().wait(TIMEOUT);
    members.run(1, &["state", "raise", "--height", "5"]).assert_exit(2, &["has no chain yet"]);
    members.start(1);
    members.wait_only_key_missing();

    // Import a key, in the same way as for an additional chain.
    let mut node = MockNode::listen();
    let [key, list, out, passphrase] = [
        members.path("key.json"),
        members.home(0).join("cluster.toml"),
        members.path("shares"),
        members.path("passphrase"),
    ];
    node.verify_with(cosigner::types::PublicKey::ed25519(key::write_throwaway(&key)));
    secret::write(&passphrase, "correct horse");

    let [key, list, out, passphrase] =
        [key, list, out, passphrase].map(|path| path.display().to_string());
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
        &node.address(),
        "--members",
        &list,
        "--out",
        &out,
        "--passphrase-file",
        &passphrase,
    ])
    .assert_success();

    for index in 0..3 {
        members.terminate(index);
        let share = format!("{out}/cosigner-{}.share", index + 1);
        members
            .run(index, &["share", "import", &share, "--passphrase-file", &passphrase])
            .assert_success();
        members.start(index);
    }

    let outcome = node.ask(&NodeRequest::new(Kind::Precommit, 1, [1; 32]), TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");
    (0..3).for_each(|index| members.wait_ready(index));
}

/// `--join` adds a split key and a whole key to homes that have no key yet.
#[test]
fn join_adds_keys_to_keyless_homes() {
    let members = Members::from_init();
    let key = members.path("key.json");
    key::write_throwaway(&key);
    let key = key.display().to_string();
    let homes = [0, 1, 2].map(|index| members.home(index).display().to_string());
    let [a, b, c] = homes.each_ref().map(String::as_str);
    let split = ["split-key", "--key-file", &key, "--threshold", "2", "--chain-id", "split-1"];
    cosigner(&[&split, ["--never-signed", "--join", a, b, c].as_slice()].concat()).assert_success();

    let whole = members.path("whole.json");
    key::write_throwaway(&whole);
    let whole = whole.display().to_string();
    let init = ["init", "--backend", "file", "--path", &whole, "--chain-id", "whole-1"];
    cosigner(&[&init, ["--never-signed", "--join", a, b, c].as_slice()].concat()).assert_success();

    for index in 0..3 {
        let check_output =
            members.run(index, &["config", "check", "--ops-listen", ""]).assert_success();
        assert!(check_output.contains("chain split-1: 2-of-3, never signed"), "{check_output}");
        assert!(
            check_output.contains("chain whole-1: whole key (file) is usable"),
            "{check_output}"
        );
        assert!(!check_output.contains("no key: "), "{check_output}");
    }
}

/// Separate owners get the same member list from their join requests.
#[test]
fn separate_owners_build_the_same_member_list_from_join_requests() {
    let mut members = Members::new();
    DirBuilder::new().mode(0o700).create(members.path("homes")).unwrap();

    let new =
        |index: usize, address: &str| members.run(index, &["member", "new", "--address", address]);
    let lines: Vec<String> =
        (0..3).map(|index| new(index, &members.addresses[index]).assert_success()).collect();
    assert_eq!(
        new(0, &members.addresses[0]).assert_success(),
        lines[0],
        "a rerun must keep the identity"
    );
    let modes = modes(&members.home(0));
    assert!(modes.iter().all(|(_, _, mode)| mode & 0o77 == 0), "{modes:?}");
    members
        .run(0, &["start"])
        .assert_exit(2, &["has no member list yet", "`cosigner member list`"]);

    let all = lines.concat();
    let [a, b, c] = [&lines[0], &lines[1], &lines[2]];
    let home = members.home(0).display().to_string();
    let list =
        |index: usize, lines: &[&str]| members.run(index, &[&["member", "list"], lines].concat());
    list(0, &[]).assert_exit(2, &["pass the join requests"]);
    list(0, &["nowhere.txt"]).assert_exit(1, &["could not read nowhere.txt"]);
    list(0, &[b, c]).assert_exit(2, &["this cosigner's join request", "is missing"]);
    list(0, &[a]).assert_exit(2, &["got only one join request"]);
    list(0, &[a, b, &c.replace("127.0.0.1", "10.0.0.1")])
        .assert_exit(2, &["which the other cosigners cannot reach"]);

    // Join requests are accepted on stdin, in quotes, in a file, and in any order.
    let file = members.path("lines.txt");
    fs::write(&file, format!("> {}", all.replace('\n', "\r\n> "))).unwrap();
    let output = [
        cosigner_with_stdin(&all, &["member", "list", "--home", &home, "-"]).assert_success(),
        list(1, &[c, &format!("\"{}\"", a.trim()), b]).assert_success(),
        list(2, &[&file.display().to_string()]).assert_success(),
    ];

    let verification_code = |output: &str| {
        let line = output.lines().find_map(|line| line.strip_prefix("number    "));
        line.unwrap_or_else(|| panic!("no verification code in {output}")).to_owned()
    };
    assert!(
        output.iter().all(|printed| verification_code(printed) == verification_code(&output[0])),
        "{output:?}"
    );
    let text = |index: usize| fs::read_to_string(members.home(index).join("cluster.toml")).unwrap();
    assert!(text(0) == text(1) && text(1) == text(2));
    assert!(!members.home(0).join("member.key").exists());

    let shown = list(1, &[]).assert_success();
    assert!(
        output[1].starts_with(&shown) && shown.matches("(this cosigner)").count() == 1,
        "{shown}"
    );
    assert_eq!(list(1, &[b, a, c]).assert_success(), shown);
    list(1, &[a, b]).assert_exit(3, &["already has a member list"]);
    new(1, "127.0.0.1:1").assert_exit(3, &["already exists"]);

    (0..3).for_each(|index| members.start(index));
    members.wait_only_key_missing();
    members.terminate(2);
    members.start(2);
    members.wait_only_key_missing();
}
