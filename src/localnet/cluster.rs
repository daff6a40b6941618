//! Three cosigners around a split key, each a process of this program.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::process::{LOOK, complete, ended, failed, last_lines, start, temporary, wait_for};
use super::throwaway::free_address;
use super::{CHAIN, write_throwaway_key};
use crate::ops::Status;
use crate::rpc::get_local;

const ELECTION: Duration = Duration::from_secs(30);
/// How long a member may take to end before it is killed.
const GOODBYE: Duration = Duration::from_secs(5);
/// A directory that is always in memory, for a user without `XDG_RUNTIME_DIR`.
const MEMORY: &str = "/dev/shm";

/// Ends with its processes and files when it is dropped.
pub(super) struct Cluster {
    program: PathBuf,
    members: BTreeMap<u16, Member>,
    directory: TempDir,
    /// By what is there, a cosigner that is started again knows that its disk was not put back.
    memory: Option<TempDir>,
}

struct Member {
    home: PathBuf,
    log: PathBuf,
    ops: SocketAddr,
    process: Option<Child>,
}

/// What the cosigners logged about one precommit.
#[derive(Debug, Default)]
pub(super) struct Signed {
    pub(super) shares_of: Vec<u16>,
    /// From the request to the reply, at the cosigner that holds the validator's connection.
    pub(super) total_ms: Option<f64>,
}

impl Cluster {
    /// Splits a key, a fresh one if none is given, starts the cosigners and waits for a leader.
    pub(super) async fn start(validator: &str, key: Option<PathBuf>) -> io::Result<Self> {
        let program = std::env::current_exe().map_err(failed("cannot find the cosigner binary"))?;
        let directory = temporary(&std::env::temp_dir())?;
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let memory =
            runtime.into_iter().chain([MEMORY.into()]).find_map(|place| temporary(&place).ok());
        let key = match key {
            Some(key) => key,
            None => {
                let path = directory.path().join("priv_validator_key.json");
                write_throwaway_key(&path).map_err(failed("cannot write the throwaway key"))?;
                path
            }
        };
        let mut cluster = Self { program, members: BTreeMap::new(), directory, memory };
        cluster.split(validator, &key)?;
        for id in 1..=3 {
            cluster.start_member(id)?;
        }
        let look = || cluster.leader().map(Ok).or_else(|| cluster.ended().map(Err));
        let elected = wait_for(ELECTION, "the cluster did not elect a leader", look).await;
        elected.map_err(|what| cluster.ended_by(&what))?;
        Ok(cluster)
    }

    /// Makes the homes, as an operator would.
    fn split(&mut self, validator: &str, key: &Path) -> io::Result<()> {
        let directory = self.directory.path();
        let out = directory.join("shares");
        let mut split = self.command();
        split.args(["split-key", "--chain-id", CHAIN, "--threshold", "2", "--never-signed"]);
        split.args(["--validator", validator]).arg("--key-file").arg(key).arg("--out").arg(&out);
        for id in 1..=3 {
            split.arg("--cosigner").arg(free_address()?.to_string());
            let name = format!("cosigner-{id}");
            let (home, log) = (out.join(&name), directory.join(name + ".log"));
            self.members.insert(id, Member { home, log, ops: free_address()?, process: None });
        }
        // Ctrl-C is for this process alone.
        complete(split.process_group(0), "split-key")?;
        fs::remove_file(key).map_err(failed("cannot remove the key file"))
    }

    /// This program, without what is meant for another cosigner on this machine.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("COSIGNER_") {
                command.env_remove(name);
            }
        }
        command.env_remove("RUNTIME_DIRECTORY").env_remove("XDG_RUNTIME_DIR");
        if let Some(memory) = &self.memory {
            command.env("XDG_RUNTIME_DIR", memory.path());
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
        let started = start(&mut command, &member.log);
        member.process = Some(started.map_err(failed(format!("cannot start cosigner {id}")))?);
        Ok(())
    }

    /// `kill -9`.
    pub(super) fn kill_member(&mut self, id: u16) -> io::Result<()> {
        let member = self.members.get_mut(&id);
        let Some(mut process) = member.and_then(|member| member.process.take()) else {
            return Ok(());
        };
        let killed = process.kill().and_then(|()| process.wait());
        killed.map(|_| ()).map_err(failed(format!("cannot kill cosigner {id}")))
    }

    /// How a member has ended by itself, if one has.
    fn ended(&mut self) -> Option<String> {
        let mut members = self.members.iter_mut();
        members.find_map(|(id, it)| ended(it.process.as_mut(), &format!("cosigner {id}")))
    }

    /// Where a member shows how the cluster is.
    pub(super) fn page(&self) -> String {
        let first = self.members.values().next();
        first.map_or_else(String::new, |member| format!("http://{}/", member.ops))
    }

    /// Who leads, as a member that runs sees it.
    pub(super) fn leader(&self) -> Option<u16> {
        let runs = |id: &u16| self.members.get(id).is_some_and(|it| it.process.is_some());
        self.members.values().filter(|member| member.process.is_some()).find_map(|member| {
            let status: Status =
                serde_json::from_str(&get_local(member.ops, "/status").ok()?).ok()?;
            status.leader_id.filter(runs)
        })
    }

    /// Who took part in the precommit of this height, and how long it took. Cosigners write their logs a moment after the
    /// answer, so this looks again for a while.
    pub(super) fn precommit(&self, height: i64) -> Signed {
        let mut signed = self.logged_precommit(height);
        for _ in 0..LOOKS_AT_LOGS {
            // Each cosigner writes its log at its own pace.
            if signed.total_ms.is_some() && signed.shares_of.len() > 1 {
                break;
            }
            std::thread::sleep(BETWEEN_LOOKS);
            signed = self.logged_precommit(height);
        }
        signed
    }

    fn logged_precommit(&self, height: i64) -> Signed {
        let mut signed = Signed::default();
        for (&id, member) in &self.members {
            for line in last_lines(&member.log, 60) {
                let Ok(line) = serde_json::from_str::<Line>(&line) else { continue };
                let mut hrs = line.hrs.split('/');
                if hrs.next() != Some(&height.to_string()) || hrs.next_back() != Some("3") {
                    continue;
                }
                if line.message == "gave a share" && !signed.shares_of.contains(&id) {
                    signed.shares_of.push(id);
                } else if ["signed", "repeated"].contains(&line.message.as_str()) {
                    signed.total_ms = line.total_ms;
                }
            }
        }
        signed
    }

    /// Why it all ended, with the ends of the logs.
    pub(super) fn ended_by(&self, what: &str) -> io::Error {
        let mut text = format!("{what}\n");
        for (id, member) in &self.members {
            let lines = last_lines(&member.log, 15).join("\n");
            text += &format!("\n---- cosigner {id}\n{lines}\n");
        }
        io::Error::other(text)
    }
}

/// How often the logs are read again for a line that is not there yet.
const LOOKS_AT_LOGS: u32 = 20;
/// The pause before each time.
const BETWEEN_LOOKS: Duration = Duration::from_millis(10);

/// The fields of a log line that are shown.
#[derive(serde::Deserialize)]
struct Line {
    message: String,
    hrs: String,
    total_ms: Option<f64>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut running: Vec<Child> =
            self.members.values_mut().filter_map(|member| member.process.take()).collect();
        for process in &running {
            // Fails only if it has ended already.
            let _ = kill_process(Pid::from_child(process), Signal::TERM);
        }
        let begun = Instant::now();
        while begun.elapsed() < GOODBYE {
            running.retain_mut(|process| matches!(process.try_wait(), Ok(None)));
            if running.is_empty() {
                return;
            }
            std::thread::sleep(LOOK);
        }
        for mut process in running {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
