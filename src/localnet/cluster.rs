//! The demo's cluster: three cosigner processes that share a split key.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use cosigner_monitor::Status;
use cosigner_net::ports::free_address;
use cosigner_net::rpc::get_local;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::process::{
    POLL_INTERVAL, describe_exit, last_lines, run_to_completion, spawn_logged, temp_dir_in,
    wait_for, with_context,
};
use super::{CHAIN, write_throwaway_key};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the cosigners have to exit after SIGTERM before they are killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// An in-memory directory, as a fallback for `XDG_RUNTIME_DIR`.
const FALLBACK_RUNTIME_DIR: &str = "/dev/shm";

/// The running cosigners. Dropping this stops their processes and removes their files.
pub(super) struct Cluster {
    binary: PathBuf,
    members: BTreeMap<u16, Member>,
    directory: TempDir,
    /// Holds the boot records, which show a restarted cosigner that its disk was not rolled back.
    runtime_dir: Option<TempDir>,
}

struct Member {
    home: PathBuf,
    log: PathBuf,
    ops: SocketAddr,
    process: Option<Child>,
}

/// What the cosigners logged about one precommit.
#[derive(Debug, Default)]
pub(super) struct PrecommitLog {
    /// The member IDs of the cosigners that contributed a signature share.
    pub(super) signers: Vec<u16>,
    /// The time from request to reply, measured by the cosigner that is connected to the node.
    pub(super) total_ms: Option<f64>,
}

impl Cluster {
    /// Splits the key in the file `key`, or a new key, then starts the cosigners and waits for a
    /// leader.
    ///
    /// The key file is **deleted** once it has been split, even if the caller supplied it.
    pub(super) async fn start(validator: &str, key: Option<PathBuf>) -> io::Result<Self> {
        let binary =
            std::env::current_exe().map_err(with_context("cannot find the cosigner binary"))?;
        let directory = temp_dir_in(&std::env::temp_dir())?;
        let xdg_runtime_dir = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let runtime_dir = xdg_runtime_dir
            .into_iter()
            .chain([FALLBACK_RUNTIME_DIR.into()])
            .find_map(|parent| temp_dir_in(&parent).ok());

        let key = match key {
            Some(key) => key,
            None => {
                let path = directory.path().join("priv_validator_key.json");
                write_throwaway_key(&path)
                    .map_err(with_context("cannot write the throwaway key"))?;
                path
            }
        };

        let mut cluster = Self { binary, members: BTreeMap::new(), directory, runtime_dir };
        cluster.split(validator, &key)?;
        for id in 1..=3 {
            cluster.start_member(id)?;
        }

        let poll = || cluster.leader().map(Ok).or_else(|| cluster.unexpected_exit().map(Err));
        let elected = wait_for(ELECTION_TIMEOUT, "the cluster did not elect a leader", poll).await;
        elected.map_err(|reason| cluster.error_with_logs(&reason))?;
        Ok(cluster)
    }

    /// Creates the home directories with `split-key`, and then deletes the key file.
    fn split(&mut self, validator: &str, key: &Path) -> io::Result<()> {
        let directory = self.directory.path();
        let out = directory.join("shares");
        let mut split = self.command();
        split.args(["split-key", "--chain-id", CHAIN, "--threshold", "2", "--never-signed"]);
        split.args(["--validator", validator]).arg("--key-file").arg(key).arg("--out").arg(&out);

        for id in 1..=3 {
            split.arg("--cosigner").arg(free_address()?.to_string());
            let name = format!("cosigner-{id}");
            let home = out.join(&name);
            let log = directory.join(name + ".log");
            self.members.insert(id, Member { home, log, ops: free_address()?, process: None });
        }

        // Use a separate process group, so that Ctrl-C reaches only this process.
        run_to_completion(split.process_group(0), "split-key")?;
        fs::remove_file(key).map_err(with_context("cannot remove the key file"))
    }

    /// A command for this binary, without the environment variables that may be meant for a real
    /// cosigner on this machine.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("COSIGNER_") {
                command.env_remove(name);
            }
        }

        command.env_remove("RUNTIME_DIRECTORY").env_remove("XDG_RUNTIME_DIR");
        if let Some(runtime_dir) = &self.runtime_dir {
            command.env("XDG_RUNTIME_DIR", runtime_dir.path());
        }

        command
    }

    pub(super) fn start_member(&mut self, id: u16) -> io::Result<()> {
        let mut command = self.command();
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        command.args(["start", "--ends-with-parent", &std::process::id().to_string()]);
        command.arg("--home").arg(&member.home);
        command.args(["--ops-listen", &member.ops.to_string(), "--log-format", "json"]);
        command.args(["--log-level", "info,cosigner::gave=debug"]);

        let started = spawn_logged(&mut command, &member.log);
        member.process =
            Some(started.map_err(with_context(format!("cannot start cosigner {id}")))?);
        Ok(())
    }

    /// Kills a cosigner with SIGKILL.
    pub(super) fn kill_member(&mut self, id: u16) -> io::Result<()> {
        let member = self.members.get_mut(&id);
        let Some(mut process) = member.and_then(|member| member.process.take()) else {
            return Ok(());
        };
        let killed = process.kill().and_then(|()| process.wait());
        killed.map(|_| ()).map_err(with_context(format!("cannot kill cosigner {id}")))
    }

    /// Describes the exit of a cosigner that has stopped unexpectedly, if any has.
    fn unexpected_exit(&mut self) -> Option<String> {
        let mut members = self.members.iter_mut();
        members.find_map(|(id, member)| {
            describe_exit(member.process.as_mut(), &format!("cosigner {id}"))
        })
    }

    /// The URL of the first cosigner's status page.
    pub(super) fn status_page_url(&self) -> String {
        let first = self.members.values().next();
        first.map_or_else(String::new, |member| format!("http://{}/", member.ops))
    }

    /// The leader as reported by a running cosigner, provided that the leader is running too.
    pub(super) fn leader(&self) -> Option<u16> {
        let is_running =
            |id: &u16| self.members.get(id).is_some_and(|member| member.process.is_some());
        self.members.values().filter(|member| member.process.is_some()).find_map(|member| {
            let status: Status =
                serde_json::from_str(&get_local(member.ops, "/status").ok()?).ok()?;
            status.leader_id.filter(is_running)
        })
    }

    /// Reads the signers and duration of this height's precommit from the logs. The cosigners log
    /// shortly after they reply, so this polls briefly.
    pub(super) fn precommit(&self, height: i64) -> PrecommitLog {
        let mut precommit = self.logged_precommit(height);
        for _ in 0..MAX_LOG_POLLS {
            // Each cosigner writes its log at its own pace.
            if precommit.total_ms.is_some() && precommit.signers.len() > 1 {
                break;
            }
            std::thread::sleep(LOG_POLL_INTERVAL);
            precommit = self.logged_precommit(height);
        }

        precommit
    }

    fn logged_precommit(&self, height: i64) -> PrecommitLog {
        let mut precommit = PrecommitLog::default();
        for (&id, member) in &self.members {
            for line in last_lines(&member.log, 60) {
                let Ok(line) = serde_json::from_str::<LogLine>(&line) else { continue };
                let mut hrs = line.hrs.split('/');
                // `hrs` is height/round/step, and step 3 is the precommit.
                if hrs.next() != Some(&height.to_string()) || hrs.next_back() != Some("3") {
                    continue;
                }

                if line.message == "gave a share" && !precommit.signers.contains(&id) {
                    precommit.signers.push(id);
                } else if ["signed", "repeated"].contains(&line.message.as_str()) {
                    precommit.total_ms = line.total_ms;
                }
            }
        }

        precommit
    }

    /// Builds an error from the reason and the last lines of each cosigner's log.
    pub(super) fn error_with_logs(&self, reason: &str) -> io::Error {
        let mut text = format!("{reason}\n");
        for (id, member) in &self.members {
            let lines = last_lines(&member.log, 15).join("\n");
            text += &format!("\n---- cosigner {id}\n{lines}\n");
        }
        io::Error::other(text)
    }
}

/// How many times the logs are reread while a line is missing.
const MAX_LOG_POLLS: u32 = 20;
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The fields of a JSON log line that the demo uses.
#[derive(serde::Deserialize)]
struct LogLine {
    message: String,
    hrs: String,
    total_ms: Option<f64>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut running: Vec<Child> =
            self.members.values_mut().filter_map(|member| member.process.take()).collect();
        for process in &running {
            // This fails only if the process has already exited.
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
        }

        let started_at = Instant::now();
        while started_at.elapsed() < SHUTDOWN_TIMEOUT {
            running.retain_mut(|process| matches!(process.try_wait(), Ok(None)));
            if running.is_empty() {
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
        }

        for mut process in running {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
