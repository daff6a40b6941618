//! The machines that the manual names, as directories of this one.
//!
//! A block of commands runs in bash as it stands on the page, with other addresses and below another root. What would
//! change this machine, or needs another one, has a stand-in: `sudo`, `chown`, `useradd`, `ssh`, `scp`, `systemctl`.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use super::page;
use crate::support::process::{Process, tail};
use crate::support::wait::TIMEOUT;
use crate::support::{cluster, http, ports, secret, wait};

/// Where keys are split; the validator; three cosigners, and one that joins them.
const MACHINES: [&str; 6] =
    ["desk", "10.0.0.1", "10.0.0.11", "10.0.0.12", "10.0.0.13", "10.0.0.14"];

/// Run before each block. A file on another host is one below that host's directory, where `*` is expanded, too.
/// Variables that a block exports are there in the next one. For the service's user, a variable stands in for the
/// default home, which is outside the machine's directory. `scripts/day --changes` uses the real default.
const PRELUDE: &str = r#"
set -euo pipefail
sudo() { shift 2; COSIGNER_HOME=$PWD/../var/lib/cosigner "$@"; }
chown() { :; }
ssh() { ( cd "$MACHINES/${1#*@}/root"; shift; "$@" ) }
scp() {
    local it host path copied=()
    for it; do
        if [[ $it == *:* ]]; then
            host=${it%%:*} path=${it#*:}
            if [[ $path != /* ]]; then path=/root/$path; fi
            it=$MACHINES/${host#*@}$path
        fi
        copied+=($it)
    done
    cp "${copied[@]}"
}
if [[ -e ../exported ]]; then source ../exported; fi
trap 'export -p > "$HOME/../exported"' EXIT
"#;

/// The machines, each a directory with what is in `/` there.
pub struct Machines {
    /// Before the directories, so that all processes are gone when their files are removed.
    running: BTreeMap<&'static str, Process>,
    /// What the pages say, and what is there.
    addresses: Vec<(String, String)>,
    ops: BTreeMap<&'static str, SocketAddr>,
    root: TempDir,
    /// What a reboot empties.
    memory: TempDir,
}

impl Machines {
    pub fn new() -> Self {
        let temporary =
            |at| tempfile::Builder::new().prefix("cosigner-test.").tempdir_in(at).unwrap();
        let mut made = Self {
            running: BTreeMap::new(),
            addresses: Vec::new(),
            ops: BTreeMap::new(),
            root: temporary(env::temp_dir()),
            memory: temporary("/dev/shm".into()),
        };
        fs::create_dir(made.path("", "bin")).unwrap();
        symlink(cluster::binary(), made.path("", "bin/cosigner")).unwrap();
        for machine in MACHINES {
            for directory in ["root", "var/lib", "usr/local/bin"] {
                fs::create_dir_all(made.path(machine, directory)).unwrap();
            }
            made.ops.insert(machine, SocketAddr::from(([127, 0, 0, 1], ports::free())));
            made.stands_for(&format!("{machine}:2222"), &format!("127.0.0.1:{}", ports::free()));
        }
        // The node with the RPC is down. `chain_check/` has the tests with one that answers.
        made.stands_for("10.0.0.2:26657", &format!("127.0.0.1:{}", ports::free()));
        made
    }

    /// From now on, this is there where a page says that.
    pub fn stands_for(&mut self, page: &str, there: &str) {
        self.addresses.push((page.to_owned(), there.to_owned()));
    }

    /// A file of a machine.
    pub fn path(&self, machine: &str, path: &str) -> PathBuf {
        self.root.path().join(machine).join(path)
    }

    /// Writes a file that only its owner may read, with the directories that it needs.
    pub fn write(&self, machine: &str, path: &str, text: &str) {
        let path = self.path(machine, path);
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap()).unwrap();
        secret::write(&path, text);
    }

    /// With the addresses that are there, and every absolute path below the machine's directory, so that no page can
    /// change anything outside. Only libraries are this machine's own.
    fn here(&self, machine: &str, text: &str) -> String {
        let root = format!(" {}", self.path(machine, "").display());
        let text = text.replace(" /", &root).replace(&format!("{root}usr/lib/"), " /usr/lib/");
        let ops = ("127.0.0.1:2223".to_owned(), self.ops[machine].to_string());
        each_replaced(&text, &[self.addresses.as_slice(), &[ops]].concat())
    }

    /// What is in the memory of a machine, for its service or a login session.
    fn memory(&self, machine: &str, of: &str) -> PathBuf {
        let memory = self.memory.path().join(machine).join(of);
        DirBuilder::new().recursive(true).mode(0o700).create(&memory).unwrap();
        memory
    }

    fn bash(&self, machine: &str, script: &str) -> Command {
        let mut bash = Command::new("bash");
        let path = env::var("PATH").unwrap();
        bash.args(["-c", &format!("{PRELUDE}{}", self.here(machine, script))]);
        bash.env_clear().env("PATH", format!("{}:{path}", self.path("", "bin").display()));
        bash.env("HOME", self.path(machine, "root")).env("MACHINES", self.root.path());
        bash.env("COSIGNER_OPS_LISTEN", self.ops[machine].to_string());
        bash.env("XDG_RUNTIME_DIR", self.memory(machine, "login"));
        bash.envs([cluster::isolated_root()]);
        bash.current_dir(self.path(machine, "root"));
        bash
    }

    /// Types a block on a machine; returns what it printed. What a comment says that a command asks for is answered:
    /// `# asks to type: rejoin`.
    #[track_caller]
    pub fn run(&mut self, machine: &'static str, block: &str) -> String {
        let typed = block.lines().filter_map(|line| line.split_once("# asks to type: "));
        let typed = typed.map(|(_, word)| format!("{word}\n")).collect::<String>();
        self.run_typing(machine, block, &typed)
    }

    #[track_caller]
    pub fn run_typing(&mut self, machine: &'static str, block: &str, typed: &str) -> String {
        let (mut said, mut script) = (String::new(), String::new());
        for line in block.lines() {
            if let Some(asked) = line.strip_prefix("systemctl ") {
                said += &self.finish(machine, &std::mem::take(&mut script), typed);
                let asked = asked.split('#').next().unwrap().trim();
                match asked {
                    "enable --now cosigner" | "start cosigner" => self.start(machine),
                    "disable --now cosigner" | "stop cosigner" => self.stop(machine),
                    "restart cosigner" => {
                        self.stop(machine);
                        self.start(machine);
                    }
                    "reload cosigner" => {
                        said += &self.finish(machine, &unit_line("ExecReload"), "")
                    }
                    _ => assert!(!asked.ends_with("cosigner"), "systemctl {asked}"),
                }
            } else {
                script.push_str(line);
                script.push('\n');
            }
        }
        said + &self.finish(machine, &script, typed)
    }

    #[track_caller]
    fn finish(&self, machine: &str, script: &str, typed: &str) -> String {
        let mut bash = self.bash(machine, script);
        bash.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut running = bash.spawn().unwrap();
        // A script that reads nothing may have ended already.
        let _ = running.stdin.take().unwrap().write_all(typed.as_bytes());
        let done = running.wait_with_output().unwrap();
        let said = String::from_utf8_lossy(&done.stdout) + String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "on {machine}, {}:\n{script}\n{said}", done.status);
        said.into_owned()
    }

    /// Starts the cosigner of a machine, as the unit on the page does.
    pub fn start(&mut self, machine: &'static str) {
        self.start_by(machine, &unit_line("ExecStart"));
    }

    /// Starts it by a block that ends with `cosigner start`.
    pub fn start_by(&mut self, machine: &'static str, block: &str) {
        let mut bash = self.bash(machine, &block.replace("cosigner start", "exec cosigner start"));
        bash.env("RUNTIME_DIRECTORY", self.memory(machine, "service"));
        self.running.insert(machine, Process::start(bash, &self.path(machine, "log")));
    }

    pub fn stop(&mut self, machine: &'static str) {
        if let Some(mut process) = self.running.remove(machine) {
            let status = process.terminate();
            assert!(status.success(), "{machine}: {status}\n{}", tail(process.log(), 30));
        }
    }

    /// The machine loses what is in memory; nothing starts by itself.
    pub fn reboot(&mut self, machine: &'static str) {
        self.stop(machine);
        fs::remove_dir_all(self.memory.path().join(machine)).unwrap();
    }

    /// Waits until a cosigner is connected to all others; it may have no key yet.
    #[track_caller]
    pub fn wait_linked(&self, machine: &str) {
        self.wait_status(machine, |status| {
            Some(status["members"].as_array()?.iter().all(|member| member["connected"] == true))
        });
    }

    #[track_caller]
    fn wait_status(&self, machine: &str, says: impl Fn(&Value) -> Option<bool>) {
        let answer = || {
            let answer = http::get(self.ops[machine], "/status").ok()?;
            says(&serde_json::from_str(&answer.body).ok()?)
        };
        let log = || format!("{machine}: {}", tail(&self.path(machine, "log"), 30));
        wait::until(TIMEOUT, log, || answer() == Some(true));
    }

    /// Waits until a cosigner is ready to sign.
    #[track_caller]
    pub fn wait_ready(&self, machine: &str) {
        let answer = || http::get(self.ops[machine], "/readyz");
        let log = || format!("{machine}: {}", tail(&self.path(machine, "log"), 30));
        wait::until(TIMEOUT, log, || answer().is_ok_and(|answer| answer.status == 200));
    }

    /// Waits until a cosigner has started anew with one more chain, and is ready.
    #[track_caller]
    pub fn wait_serving(&self, machine: &str, chain: &str) {
        self.wait_status(machine, |status| {
            Some(status["chains"].as_array()?.iter().any(|it| it["id"] == chain))
        });
        self.wait_ready(machine);
    }

    /// Until it holds a key that waits for its old signer, and lacks nothing else.
    pub fn wait_for_begin(&self, machine: &str) {
        let said = || http::get(self.ops[machine], "/readyz").map(|answer| answer.body);
        let waits = |said: String| {
            (said.contains("ceiling_reached") || said.contains("the key is staged"))
                && !said.contains("state_fenced")
                && !said.contains("below_threshold")
        };
        wait::until(TIMEOUT, || tail(&self.path(machine, "log"), 30), || said().is_ok_and(waits));
    }

    pub fn wait_without_key(&self, machine: &str) {
        let answer = || http::get(self.ops[machine], "/readyz");
        let log = || format!("{machine}: {}", tail(&self.path(machine, "log"), 30));
        let is_led = |body: &str| body.lines().all(|line| line.starts_with("no_key"));
        wait::until(TIMEOUT, log, || answer().is_ok_and(|answer| is_led(&answer.body)));
    }
}

/// Replaces all of these in one pass: what was put there may look like another one of them.
fn each_replaced(text: &str, all: &[(String, String)]) -> String {
    let (mut replaced, mut rest) = (String::new(), text);
    loop {
        let found =
            all.iter().filter_map(|(page, there)| Some((rest.find(page.as_str())?, page, there)));
        // Of two that begin at one place, the longer one stands there.
        let next = found.min_by_key(|(at, page, _)| (*at, usize::MAX - page.len()));
        let Some((at, page, there)) = next else { return replaced + rest };
        replaced += &rest[..at];
        replaced += there;
        rest = &rest[at + page.len()..];
    }
}

#[test]
fn an_address_that_was_put_there_is_not_replaced_again() {
    let pair = |page: &str, there: &str| (page.to_owned(), there.to_owned());
    let all = [pair("10.0.0.1:2222", "127.0.0.1:22227"), pair("127.0.0.1:2222", "127.0.0.1:9")];
    let text = "10.0.0.1:2222 127.0.0.1:2222";
    assert_eq!(each_replaced(text, &all), "127.0.0.1:22227 127.0.0.1:9");
}

/// A command of the unit on the page.
fn unit_line(name: &str) -> String {
    let unit = page::block("docs/install.md", "# /etc/systemd/system/cosigner.service");
    let command =
        unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix("=/usr/local/bin/"));
    command.unwrap().to_owned()
}
