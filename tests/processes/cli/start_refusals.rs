//! The conditions under which `start` refuses to run, with the real binary. A refusal exits with
//! code 3 (2 for configuration errors), gives a remedy, and leaves the home unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use cosigner_home::store::{Batch, Store};
use rustix::process::{Pid, Signal, kill_process};
use support::ceremony::{self, CHAIN, Ceremony, cosigner};

/// Every path below `path` with its permissions and, for a file, its content.
fn snapshot_tree(path: &Path) -> BTreeMap<PathBuf, (u32, Option<Vec<u8>>)> {
    let mut found = BTreeMap::new();
    let metadata = fs::metadata(path).unwrap();
    let bytes = metadata.is_file().then(|| fs::read(path).unwrap());
    found.insert(path.to_owned(), (metadata.permissions().mode(), bytes));
    if metadata.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            found.extend(snapshot_tree(&entry.unwrap().path()));
        }
    }
    found
}

/// Creates the homes, and opens home `id` once so that its lock file exists.
fn split(id: usize) -> Ceremony {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    ceremony.check(id).assert_success();
    ceremony
}

/// A snapshot of a home without sled's index files, which sled recreates at every opening.
fn snapshot_home(home: &Path) -> BTreeMap<PathBuf, (u32, Option<Vec<u8>>)> {
    let is_index = |path: &Path| path.file_name().unwrap().to_str().unwrap().starts_with("snap.");
    snapshot_tree(home).into_iter().filter(|(path, _)| !is_index(path)).collect()
}

/// Asserts that `start` is refused and does not change the home.
#[track_caller]
fn assert_start_refused(ceremony: &Ceremony, id: usize, code: i32, expected: &[&str]) {
    let before = snapshot_home(&ceremony.home(id));
    ceremony.start(id, &[]).assert_exit(code, expected);
    let after = snapshot_home(&ceremony.home(id));
    for (path, now) in &after {
        assert!(before.get(path) == Some(now), "{} has changed", path.display());
    }
    assert_eq!(before.len(), after.len(), "something is gone");
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn copy(from: &Path, to: &Path) {
    fs::remove_dir_all(to).unwrap();
    for (path, (mode, bytes)) in snapshot_tree(from) {
        let to = to.join(path.strip_prefix(from).unwrap());
        match bytes {
            Some(bytes) => fs::write(&to, bytes).unwrap(),
            None => fs::create_dir(&to).unwrap(),
        }
        set_mode(&to, mode & 0o7777);
    }
}

#[test]
fn start_refuses_a_missing_watermark() {
    let ceremony = split(1);
    fs::remove_file(ceremony.watermark(1)).unwrap();
    assert_start_refused(&ceremony, 1, 3, &[CHAIN, "does not exist", "cosigner state init --home"]);
}

#[test]
fn standalone_start_refuses_a_damaged_or_truncated_watermark() {
    let ceremony = ceremony::standalone_home();
    ceremony.check(1).assert_success();
    let intact = fs::read(ceremony.watermark(1)).unwrap();

    // A watermark file holds two copies of its record, in slots of 4096 bytes.
    for (offsets, expected) in [
        (vec![0], "slot 0 is damaged"),
        (vec![4096 + 479], "slot 1 is damaged"),
        (vec![17, 4096 + 40], "both slots are damaged"),
    ] {
        let mut bytes = intact.clone();
        for offset in offsets {
            bytes[offset] ^= 0x80;
        }
        fs::write(ceremony.watermark(1), bytes).unwrap();
        assert_start_refused(&ceremony, 1, 3, &[CHAIN, expected, "cosigner state raise --home"]);
    }

    fs::write(ceremony.watermark(1), &intact[..5000]).unwrap();
    assert_start_refused(&ceremony, 1, 3, &["has 5000 bytes", "cosigner state raise --home"]);
}

#[test]
fn start_refuses_keys_of_another_cosigner() {
    let ceremony = split(1);
    copy(&ceremony.home(2).join("keys"), &ceremony.home(1).join("keys"));
    assert_start_refused(
        &ceremony,
        1,
        3,
        &["keys of cosigner 2", "id = 1", "restore this cosigner's own keys/"],
    );

    // Changing the ID to match the keys does not help: now the state belongs to another member.
    ceremony.edit(1, "cosigner.toml", "id = 1", "id = 2");
    assert_start_refused(
        &ceremony,
        1,
        3,
        &["state belongs to cosigner 1", "this is cosigner 2", "own state/"],
    );
}

#[test]
fn start_refuses_a_damaged_keystore() {
    let ceremony = split(1);
    fs::write(ceremony.home(1).join("keys/db"), [0x5a; 9000]).unwrap();
    ceremony.start(1, &[]).assert_exit(3, &["cosigner-1/keys", "Restore keys/ (never state/)"]);
}

#[test]
fn start_refuses_state_of_another_cosigner_or_split() {
    let ceremony = split(1);
    let other = split(1);
    let own = ceremony.home(1).join("state");
    copy(&ceremony.home(2).join("state"), &own);
    fs::write(own.join("lock"), "").unwrap();
    set_mode(&own.join("lock"), 0o600);
    assert_start_refused(
        &ceremony,
        1,
        3,
        &["state belongs to cosigner 2", "this is cosigner 1", "own state/"],
    );
    copy(&other.home(1).join("state"), &own);
    assert_start_refused(
        &ceremony,
        1,
        3,
        &["a different key split", "created together with this keys/"],
    );
}

#[test]
fn start_refuses_state_without_incarnation_owner_or_database() {
    let ceremony = split(1);
    let path = ceremony.home(1).join("state/db");
    let intact = Store::open(&path).unwrap();
    let own = intact.get("incarnation", b"own").unwrap().unwrap();
    let owner = intact.get("incarnation", b"owner").unwrap().unwrap();
    drop(intact);

    let corrupt = |key: &[u8], value: &[u8], reason: &str| {
        let store = Store::open(&path).unwrap();
        let batch = Batch::new();
        let batch = match value {
            [] => batch.delete("incarnation", key),
            value => batch.put("incarnation", key, value),
        };
        store.commit_blocking(batch).unwrap();
        drop(store);
        assert_start_refused(
            &ceremony,
            1,
            3,
            &["state/db", reason, "Never restore state/ from a backup", "cosigner state rejoin"],
        );
    };

    corrupt(b"own", &[], "no record of this cosigner's incarnation");
    corrupt(b"own", &own[1..], "has 23 bytes instead of 24");
    corrupt(b"owner", &[], "no record of the state's owner");
    corrupt(b"owner", &owner[..33], "has 33 bytes instead of 34");

    fs::remove_dir_all(&path).unwrap();
    assert_start_refused(
        &ceremony,
        1,
        3,
        &["state/db", "Never restore state/ from a backup", "cosigner state rejoin"],
    );

    fs::remove_dir_all(ceremony.home(1).join("state")).unwrap();
    let expected = [
        "cosigner-1/state",
        "not found",
        "Never restore state/ from a backup",
        "cosigner state rejoin",
    ];
    assert_start_refused(&ceremony, 1, 3, &expected);
}

#[test]
fn start_refuses_an_edited_member_list() {
    let ceremony = Ceremony::new();
    ceremony.split_with("--threshold", "3").assert_success();
    ceremony.check(1).assert_success();

    ceremony.edit(1, "cluster.toml", "threshold = 3", "threshold = 2");
    assert_start_refused(
        &ceremony,
        1,
        3,
        &["threshold is 2-of-3, expected 3-of-3", "from another cosigner"],
    );

    ceremony.edit(1, "cluster.toml", "threshold = 2", "threshold = 3");
    let text = fs::read_to_string(ceremony.home(1).join("cluster.toml")).unwrap();
    let fingerprints = text.lines().filter(|line| line.starts_with("certificate"));
    for (member, fingerprint) in (1..).zip(fingerprints) {
        let other = format!("certificate = \"sha256:{}\"", "ab".repeat(32));
        ceremony.edit(1, "cluster.toml", fingerprint, &other);
        let expected = format!("certificate of cosigner {member} is sha256:abab");
        assert_start_refused(&ceremony, 1, 3, &[&expected, "from another cosigner"]);
        ceremony.edit(1, "cluster.toml", &other, fingerprint);
    }

    fs::remove_file(ceremony.home(1).join("cluster.toml")).unwrap();
    assert_start_refused(&ceremony, 1, 2, &["cluster.toml: not found", "from another cosigner"]);
}

#[test]
fn start_refuses_loose_permissions() {
    let ceremony = split(1);
    for (path, mode) in
        [("cosigner.toml", 0o644), ("keys", 0o755), ("state/watermarks", 0o711), ("keys/db", 0o644)]
    {
        let path = ceremony.home(1).join(path);
        let tight = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        set_mode(&path, mode);
        assert_start_refused(
            &ceremony,
            1,
            3,
            &[&format!("run: chmod 0{tight:o} {}", path.display())],
        );
        set_mode(&path, tight);
    }
}

/// A cosigner process, which is killed when dropped.
struct RunningCosigner(Child);

impl RunningCosigner {
    fn start(ceremony: &Ceremony, id: usize) -> Self {
        let mut command = support::cluster::command();
        command.args(["start", "--ops-listen", "", "--home"]).arg(ceremony.home(id));
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();

        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
        let started = lines.by_ref().any(|line| line.unwrap().contains(": started "));
        assert!(started, "the node has ended");

        // Keep draining the pipe, or logging would block the cosigner.
        std::thread::spawn(move || lines.for_each(drop));
        Self(child)
    }

    fn terminate(mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        self.0.wait().unwrap().code()
    }
}

impl Drop for RunningCosigner {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn start_refuses_a_home_used_by_another_process() {
    let ceremony = split(1);
    let running = RunningCosigner::start(&ceremony, 1);
    let expected = ["another process is using this home", "Stop the other process"];
    ceremony.start(1, &[]).assert_exit(3, &expected);
    ceremony.state(1, &["raise", "--height", "99999"]).assert_exit(3, &expected);
    ceremony.state(1, &["show"]).assert_success();
    assert_eq!(running.terminate(), Some(0));
    ceremony.check(1).assert_success();
}

#[test]
fn start_names_the_setting_of_a_listen_address_in_use() {
    let ceremony = split(1);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let home = ceremony.home(1).display().to_string();
    let ended = cosigner(&["start", "--home", &home, "--ops-listen", &address]);
    ended.assert_exit(2, &["[ops] listen", &address, "change [ops] listen"]);
    let _taken = TcpListener::bind(ceremony.address(0)).unwrap();
    ceremony.start(1, &[]).assert_exit(2, &["[node] listen", &ceremony.address(0)]);
}

#[test]
fn status_reports_that_the_cosigner_is_not_running() {
    let ceremony = split(1);
    let home = ceremony.home(1).display().to_string();
    let port = support::ports::free();
    let address = format!("127.0.0.1:{port}");
    let expected = ["no answer", address.as_str(), "not running"];
    for form in [&["--json"][..], &[]] {
        let ask = ["status", "--home", &home, "--ops-listen", &address];
        cosigner(&[&ask, form].concat()).assert_exit(1, &expected);
    }
    cosigner(&["status", "--home", &home, "--ops-listen", ""]).assert_exit(2, &["is disabled"]);
}

#[test]
fn config_show_prints_origins_and_accepts_per_module_log_levels() {
    let ceremony = split(1);
    let home = ceremony.home(1).display().to_string();
    let level = "warn,cosigner::raft=debug";
    let shown =
        cosigner(&["config", "show", "--home", &home, "--log-level", level]).assert_success();
    let origin = |key: &str| {
        let line = shown.lines().find(|line| line.starts_with(key)).unwrap();
        line.split_whitespace().last().unwrap().to_owned()
    };
    assert_eq!(origin("home"), "flag");
    assert_eq!(origin("node.id"), "cosigner.toml");
    assert_eq!(origin("log.level"), "flag");
    assert_eq!(origin("chain.\"test-chain-1\".give_up_after"), "default");
    assert!(shown.contains(level), "{shown}");
    ceremony.start(1, &["--log-level", "loud"]).assert_exit(2, &["--log-level", "not a log level"]);
}
