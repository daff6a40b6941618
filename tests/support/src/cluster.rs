//! A cluster of real `cosigner` processes on loopback, set up with `split-key` or `init`.
//!
//! Each cosigner has its own tmpfs directory for its boot record. As in the settings, `validator`
//! means a CometBFT node.

use std::env;
use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;

use cosigner::types::PublicKey;
use serde_json::Value;
use tempfile::TempDir;

use super::cluster_spec::{configure, make_homes};
use super::process::{Process, tail};
use super::wait::TIMEOUT;
use super::{http, key, ports, wait};

pub use super::cluster_spec::{Backend, ClusterSpec, Mode};

/// The chain that every test cluster signs for.
pub const CHAIN: &str = "cosigner-test-1";

struct Member {
    home: PathBuf,
    log: PathBuf,
    ops: SocketAddr,
    /// The in-memory directory that holds the boot record.
    runtime_dir: PathBuf,
    process: Option<Process>,
    is_paused: bool,
    /// The command prefix, such as `nsenter`, that runs a program on the cosigner's simulated
    /// machine. Empty on loopback.
    launcher: Vec<String>,
}

impl Member {
    fn new(home: PathBuf, log: PathBuf, ops: SocketAddr, runtime_dir: PathBuf) -> Self {
        Self { home, log, ops, runtime_dir, process: None, is_paused: false, launcher: Vec::new() }
    }
}

/// A test cluster. Member IDs start at 1, as in the configuration.
pub struct Cluster {
    /// Declared before the directories, so that the processes are killed before their files are
    /// removed.
    members: Vec<Member>,
    public_key: PublicKey,
    quorum: usize,
    environment: Vec<(String, String)>,
    log_level: &'static str,
    directory: Option<TempDir>,
    /// The in-memory parent directory of the cosigners' boot records.
    runtime_dir: TempDir,
}

/// The binary under test: `COSIGNER_TEST_BINARY` if it is set, otherwise the one that Cargo built.
/// The variable lets unoptimised tests exercise the release build.
pub fn binary() -> PathBuf {
    // Cargo puts test binaries into `deps/`, below the directory of the product's binary.
    let built = || env::current_exe().unwrap().parent().unwrap().with_file_name("cosigner");
    env::var_os("COSIGNER_TEST_BINARY").map_or_else(built, PathBuf::from)
}

thread_local! {
    /// The default runtime directory for a test's commands. Each test runs in its own thread.
    static OWN_MEMORY: TempDir = tempfile::tempdir_in(TMPFS_DIR).unwrap();
}

/// The current test's in-memory runtime directory.
pub fn own_memory() -> PathBuf {
    OWN_MEMORY.with(|runtime_dir| runtime_dir.path().to_owned())
}

/// The environment variable that keeps a debug build out of the real `/run` and
/// `/dev/shm/cosigner-UID`, where it would find the boot records of other runs.
pub fn isolated_root() -> (&'static str, PathBuf) {
    let root = own_memory().join("root");
    fs::create_dir_all(root.join("dev/shm")).unwrap();
    ("BOOT_RECORD_TEST_ROOT", root)
}

/// An isolated `cosigner` command. It inherits no `COSIGNER_` or `AWS_` variables, and keeps its
/// boot records apart from those of the user's cosigners and of other tests.
pub fn command() -> Command {
    command_of(&binary())
}

/// Like [`command`], for another binary or for a wrapper that runs `cosigner`.
pub fn command_of(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_remove("RUNTIME_DIRECTORY").env("XDG_RUNTIME_DIR", own_memory());
    command.env_remove("STATE_DIRECTORY").envs([isolated_root()]);
    for (name, _) in env::vars_os() {
        if ["COSIGNER_", "AWS_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// A directory that is always in memory.
const TMPFS_DIR: &str = "/dev/shm";

/// Configures the directory of a cosigner's boot record.
fn set_boot_record_dir(home: &Path, dir: &Path) {
    let path = home.join("cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    let line = format!("[node]\nwitness_dir = \"{}\"\n", dir.display());
    assert!(text.contains("[node]\n"), "{text}");
    fs::write(&path, text.replacen("[node]\n", &line, 1)).unwrap();
}

/// Runs `state trust-disk`, so that the next start does not wait for peers.
pub fn trust_disk(home: &Path) {
    confirm_state_command(home, "trust-disk", "trust");
}

/// Runs a `state` subcommand, and types `word` at its confirmation prompt.
pub fn confirm_state_command(home: &Path, subcommand: &str, word: &str) {
    let mut command = command();
    command.args(["state", subcommand, "--home"]).arg(home).stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    writeln!(child.stdin.take().unwrap(), "{word}").unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

impl Cluster {
    /// A t-of-n cluster with a throwaway key, not yet started.
    pub fn split(threshold: usize, members: usize) -> Self {
        Self::new(ClusterSpec::new(threshold, members))
    }

    /// Creates the homes with `split-key` or `init`, and gives each cosigner its own ports.
    pub fn new(spec: ClusterSpec) -> Self {
        let directory = if spec.in_memory { TMPFS_DIR.into() } else { env::temp_dir() };
        let directory =
            tempfile::Builder::new().prefix("cosigner-test.").tempdir_in(directory).unwrap();
        let key_file = spec.key_file.clone().unwrap_or_else(|| {
            let path = directory.path().join("priv_validator_key.json");
            key::write_throwaway_of(spec.algorithm, &path);
            path
        });
        let runtime_dir =
            tempfile::Builder::new().prefix("cosigner-test.").tempdir_in(TMPFS_DIR).unwrap();

        let out = directory.path().join("shares");
        make_homes(&spec, &key_file, &out);

        let members = (1..=spec.members)
            .map(|id| {
                let home = out.join(format!("cosigner-{id}"));
                let ops = SocketAddr::from(([127, 0, 0, 1], ports::free()));
                configure(&home, ops, &spec, id);
                let runtime_dir = runtime_dir.path().join(id.to_string());
                DirBuilder::new().mode(0o700).create(&runtime_dir).unwrap();
                if spec.is_cluster() {
                    set_boot_record_dir(&home, &runtime_dir);
                    if spec.trusted {
                        trust_disk(&home);
                    }
                }
                let log = directory.path().join(format!("cosigner-{id}.log"));
                Member::new(home, log, ops, runtime_dir)
            })
            .collect();

        let (quorum, public_key, environment) = match spec.mode {
            Mode::Threshold(threshold) => (threshold, key::public_of(&key_file), Vec::new()),
            Mode::File | Mode::WithoutKey => {
                (spec.members / 2 + 1, key::public_of(&key_file), Vec::new())
            }
            Mode::Backend(backend) => {
                (spec.members / 2 + 1, backend.public_key, backend.environment)
            }
        };
        Self {
            members,
            public_key,
            quorum,
            environment,
            log_level: spec.log_level,
            directory: Some(directory),
            runtime_dir,
        }
    }

    /// Adds a machine with an empty home, an `[ops] listen` address and its own boot record
    /// directory. Returns its ID.
    pub fn add_machine(&mut self) -> usize {
        let id = self.members.len() + 1;
        let home = self.directory().join("shares").join(format!("cosigner-{id}"));
        let ops = SocketAddr::from(([127, 0, 0, 1], ports::free()));
        let runtime_dir = self.runtime_dir.path().join(id.to_string());
        DirBuilder::new().mode(0o700).create(&runtime_dir).unwrap();
        DirBuilder::new().mode(0o700).create(&home).unwrap();

        let log = self.directory().join(format!("cosigner-{id}.log"));
        self.members.push(Member::new(home, log, ops, runtime_dir));
        id
    }

    /// Moves a cosigner to a machine with this address, from its next start.
    pub fn move_to(&mut self, id: usize, ip: IpAddr, launcher: Vec<String>) {
        let loopback = self.ops(id);
        let ops = SocketAddr::new(ip, loopback.port());
        edit(self, id, |text| text.replace(&loopback.to_string(), &ops.to_string()));
        self.members[id - 1].ops = ops;
        self.members[id - 1].launcher = launcher;
    }

    /// The number of cosigners that a signature needs.
    pub fn quorum(&self) -> usize {
        self.quorum
    }

    /// Sends a `GET` to a cosigner's `[ops] listen` address.
    pub fn get(&self, id: usize, path: &str) -> Option<http::Answer> {
        http::get(self.member(id).ops, path).ok()
    }

    /// A cosigner's `[ops] listen` address.
    pub fn ops(&self, id: usize) -> SocketAddr {
        self.member(id).ops
    }

    /// The validator's public key.
    pub fn public_key(&self) -> PublicKey {
        self.public_key.clone()
    }

    /// The directory that holds the homes and logs.
    pub fn directory(&self) -> &Path {
        self.directory.as_ref().unwrap().path()
    }

    /// Simulates a reboot by erasing a cosigner's boot record. The cosigner must not be running.
    pub fn reboot(&self, id: usize) {
        let member = self.member(id);
        assert!(member.process.is_none(), "cosigner {id} must exit before a reboot");
        fs::remove_dir_all(&member.runtime_dir).unwrap();
        DirBuilder::new().mode(0o700).create(&member.runtime_dir).unwrap();
    }

    /// Creates the boot record directory of a machine outside the cluster.
    pub fn other_boot_record_dir(&self) -> PathBuf {
        let runtime_dir = self.runtime_dir.path().join("other");
        DirBuilder::new().mode(0o700).create(&runtime_dir).unwrap();
        runtime_dir
    }

    /// Builds a command that starts `home` on the machine of member `id`.
    pub fn start_command(&self, id: usize, home: &Path) -> Command {
        self.start_command_of(&binary(), id, home)
    }

    fn start_command_of(&self, program: &Path, id: usize, home: &Path) -> Command {
        let mut words = self.member(id).launcher.iter().map(Path::new).chain([program]);
        let mut start = command_of(words.next().unwrap());
        start.args(words);
        start.arg("start").arg("--home").arg(home);
        start.args(["--log-format", "json", "--log-level", self.log_level]);
        start.envs(self.environment.iter().cloned());
        // This variable is the only way to place a standalone signer's boot record.
        start.env("XDG_RUNTIME_DIR", &self.member(id).runtime_dir);
        start
    }

    pub fn home(&self, id: usize) -> &Path {
        &self.member(id).home
    }

    /// A cosigner's identity for `noise://` nodes, as `peer-id` prints it.
    pub fn peer_id(&self, id: usize) -> String {
        let output = command().arg("peer-id").arg("--home").arg(self.home(id)).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    }

    /// Makes every cosigner also dial the node at `address`, from its next start.
    pub fn add_validator(&self, address: &str) {
        self.add_validator_at(&self.ids(), address);
    }

    /// Like [`Self::add_validator`], for the given members only.
    pub fn add_validator_at(&self, ids: &[usize], address: &str) {
        self.add_validator_for(CHAIN, ids, address);
    }

    /// Like [`Self::add_validator_at`], for any chain.
    pub fn add_validator_for(&self, chain: &str, ids: &[usize], address: &str) {
        for &id in ids {
            let path = self.home(id).join("cosigner.toml");
            let mut text = fs::read_to_string(&path).unwrap().replace("validator = []\n", "");
            text.push_str(&format!(
                "\n[[validator]]\nchain_id = \"{chain}\"\naddress = \"{address}\"\n"
            ));
            fs::write(&path, text).unwrap();
        }
    }

    /// All member IDs, from 1 to n.
    pub fn ids(&self) -> Vec<usize> {
        (1..=self.members.len()).collect()
    }

    /// The IDs of the cosigners that are running and not paused by [`Self::pause`].
    pub fn running(&self) -> Vec<usize> {
        let is_running =
            |id: &usize| self.member(*id).process.is_some() && !self.member(*id).is_paused;
        self.ids().into_iter().filter(is_running).collect()
    }

    fn member(&self, id: usize) -> &Member {
        &self.members[id - 1]
    }

    fn process(&self, id: usize) -> &Process {
        self.member(id).process.as_ref().unwrap_or_else(|| panic!("cosigner {id} is not running"))
    }

    fn take_process(&mut self, id: usize) -> Process {
        let member = &mut self.members[id - 1];
        member.is_paused = false;
        member.process.take().unwrap_or_else(|| panic!("cosigner {id} is not running"))
    }

    pub fn start(&mut self, id: usize) {
        self.start_by(id, self.start_command(id, self.home(id)));
    }

    /// Starts a cosigner with another binary.
    pub fn start_as(&mut self, id: usize, program: &Path) {
        self.start_by(id, self.start_command_of(program, id, self.home(id)));
    }

    /// Starts a cosigner with a command derived from [`Self::start_command`].
    pub fn start_by(&mut self, id: usize, start: Command) {
        let member = self.member(id);
        assert!(member.process.is_none(), "cosigner {id} is already running");
        let process = Process::start(start, &member.log);
        self.members[id - 1].process = Some(process);
    }

    /// The directory of a cosigner's boot record.
    pub fn boot_record_dir(&self, id: usize) -> &Path {
        &self.member(id).runtime_dir
    }

    /// Starts all cosigners, and waits until they are ready and connected to each other.
    pub fn start_all(&mut self) {
        self.start_all_as(&binary());
    }

    /// Like [`Self::start_all`], with another binary.
    pub fn start_all_as(&mut self, program: &Path) {
        for id in self.ids() {
            self.start_as(id, program);
        }
        self.wait_all_ready();
        self.wait_peers_connected();
    }

    /// `kill -9`.
    pub fn kill(&mut self, id: usize) {
        self.take_process(id).kill();
    }

    /// Kills a cosigner with `kill -9`, and starts it again.
    pub fn restart(&mut self, id: usize) {
        self.kill(id);
        self.start(id);
    }

    /// Pauses a cosigner with SIGSTOP.
    pub fn pause(&mut self, id: usize) {
        self.process(id).stop();
        self.members[id - 1].is_paused = true;
    }

    /// Resumes a cosigner with SIGCONT.
    pub fn resume(&mut self, id: usize) {
        self.process(id).cont();
        self.members[id - 1].is_paused = false;
    }

    /// Sends SIGTERM, and asserts a clean exit.
    pub fn terminate(&mut self, id: usize) {
        let status = self.take_process(id).terminate();
        assert_eq!(status.code(), Some(0), "member {id} after SIGTERM: {status}");
    }

    /// Waits for a cosigner to exit by itself.
    pub fn wait_ended(&mut self, id: usize) -> ExitStatus {
        self.take_process(id).wait(TIMEOUT)
    }

    /// The exit status of a cosigner, if it has exited by itself.
    pub fn ended(&mut self, id: usize) -> Option<ExitStatus> {
        let process = self.members[id - 1].process.as_mut()?;
        process.ended()
    }

    /// The `state_fenced` line of `/readyz`, which says what state recovery is waiting for. `None`
    /// if the cosigner is not in state recovery.
    pub fn recovery_status(&self, id: usize) -> Option<String> {
        let answer =
            wait::some(TIMEOUT, || format!("/readyz of member {id}"), || self.get(id, "/readyz"));
        let line = answer.body.lines().find(|line| line.starts_with("state_fenced"));
        assert!(line.is_none() || answer.status == 503, "{}", answer.status);
        line.map(str::to_owned)
    }

    /// Waits until a cosigner reports that its state recovery is waiting for exactly the `missing`
    /// peers.
    pub fn wait_recovery_blocked_on(&self, id: usize, missing: &[usize]) {
        let names: Vec<String> = missing.iter().map(|id| format!("cosigner {id}")).collect();
        let expected =
            format!("waiting for {}; start any cosigner that is offline", names.join(", "));
        let is_waiting = || self.recovery_status(id).is_some_and(|line| line.contains(&expected));
        wait::until(
            TIMEOUT,
            || format!("cosigner {id} to be in state recovery, {expected}"),
            is_waiting,
        );
    }

    /// A cosigner's log so far.
    pub fn log(&self, id: usize) -> String {
        let log = fs::read(&self.member(id).log).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Panics if a cosigner that should be running has exited.
    pub fn assert_running(&mut self) {
        for (index, member) in self.members.iter_mut().enumerate() {
            if let Some(status) = member.process.as_mut().and_then(Process::ended) {
                panic!("cosigner {} exited unexpectedly: {status}", index + 1);
            }
        }
    }

    pub fn pid(&self, id: usize) -> u32 {
        self.process(id).pid()
    }

    /// Resident memory in KiB.
    pub fn resident_kib(&self, id: usize) -> u64 {
        self.process(id).resident_kib()
    }

    /// Peak resident memory in KiB.
    pub fn peak_kib(&self, id: usize) -> u64 {
        self.process(id).peak_kib()
    }

    /// `GET /status`, or `None` if the cosigner does not answer.
    pub fn try_status(&self, id: usize) -> Option<Value> {
        let answer = http::get(self.member(id).ops, "/status").ok()?;
        serde_json::from_str(&answer.body).ok()
    }

    /// `GET /status`, retried until the cosigner answers.
    pub fn status(&self, id: usize) -> Value {
        wait::some(TIMEOUT, || format!("/status of member {id}"), || self.try_status(id))
    }

    /// Whether a cosigner is ready and has something to sign for.
    /// `no_validator` is ignored, because a standby cosigner waits in the node's accept backlog.
    /// So is `watermark_ahead`, which ends only when the test signs above the watermark.
    pub fn can_sign(&self, id: usize) -> bool {
        self.try_status(id).is_some_and(|status| {
            let mut codes = status["not_ready"].as_array().unwrap().iter();
            codes.all(|code| code == "no_validator" || code == "watermark_ahead")
                && has_no_stopped_key(&status)
        })
    }

    /// Waits until the cosigner is able to sign, and knows a leader.
    pub fn wait_ready(&mut self, id: usize) {
        let ops = self.ops(id);
        let what = || {
            format!(
                "member {id} to be ready: {:?}",
                http::get(ops, "/readyz").map(|answer| answer.body)
            )
        };
        wait::until(TIMEOUT, what, || {
            self.assert_running();
            self.can_sign(id) && self.leader_seen_by(id).is_some()
        });
    }

    /// Waits until all running cosigners are able to sign.
    pub fn wait_all_ready(&mut self) {
        for id in self.running() {
            self.wait_ready(id);
        }
    }

    /// Whether the cosigner reports that it is connected to all its peers.
    fn is_linked(&self, id: usize) -> bool {
        let members = self.status(id)["members"].as_array().cloned().unwrap_or_default();
        members.iter().all(|member| member["connected"] == true)
    }

    /// Waits until every cosigner is connected to every other. All of them must be running.
    ///
    /// A cosigner that cannot reach the leader coordinates its own requests, and what it signs is
    /// not replicated.
    pub fn wait_peers_connected(&self) {
        let all_linked = || self.ids().into_iter().all(|id| self.is_linked(id));
        wait::until(TIMEOUT, || "all members to be connected".into(), all_linked);
    }

    /// Waits until a cosigner has noticed that these peers are offline.
    pub fn wait_offline(&self, id: usize, peers: &[usize]) {
        let has_noticed = || {
            let status = self.status(id);
            peers.iter().all(|peer| status["members"][peer - 1]["connected"] == false)
        };
        wait::until(TIMEOUT, || format!("cosigner {id} to lose {peers:?}"), has_noticed);
    }

    /// Waits until all running cosigners agree on a running leader, and returns its ID.
    pub fn wait_leader(&self) -> usize {
        wait::some(
            TIMEOUT,
            || "a leader that all running members agree on".into(),
            || {
                let running = self.running();
                let reported_leaders: Vec<_> =
                    running.iter().map(|id| self.leader_seen_by(*id)).collect();
                let leader = reported_leaders.first().copied().flatten()?;
                let agreed = reported_leaders.iter().all(|id| *id == Some(leader))
                    && running.contains(&leader);
                agreed.then_some(leader)
            },
        )
    }

    /// The leader according to one cosigner.
    pub fn leader_seen_by(&self, id: usize) -> Option<usize> {
        let leader = &self.try_status(id)?["leader_id"];
        leader
            .as_u64()
            .and_then(|id| usize::try_from(id).ok())
            .or_else(|| leader.as_str()?.parse().ok())
    }

    /// The cosigner that currently holds a node's connection.
    pub fn holder(&self) -> Option<usize> {
        self.running().into_iter().find(|id| {
            self.try_status(*id).is_some_and(|status| {
                let validators = status["validators"].as_array().cloned().unwrap_or_default();
                validators.iter().any(|validator| validator["connected"] == Value::Bool(true))
            })
        })
    }

    /// The logs of all cosigners, in the order of their IDs.
    pub fn logs(&self) -> Vec<String> {
        self.ids().into_iter().map(|id| self.log(id)).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }

        for (index, member) in self.members.iter().enumerate() {
            println!("--- end of the log of member {}\n{}", index + 1, tail(&member.log, 40));
        }
        if let Some(directory) = self.directory.take() {
            println!("--- kept for inspection: {}", directory.keep().display());
        }
    }
}

/// Rewrites a cosigner's `cosigner.toml`.
pub fn edit(cluster: &Cluster, id: usize, change: impl FnOnce(String) -> String) {
    let path = cluster.home(id).join("cosigner.toml");
    fs::write(&path, change(fs::read_to_string(&path).unwrap())).unwrap();
}

/// Whether no chain in a status is stopped, apart from staged keys beside an active one. A stopped
/// chain leaves a cosigner ready, so readiness does not show that an activation has finished.
pub fn has_no_stopped_key(status: &Value) -> bool {
    let stops = || status["chains"].as_array().unwrap().iter().map(|chain| &chain["stopped"]);
    let has_active_key = stops().any(Value::is_null);
    stops().all(|stop| stop.is_null() || (stop == "staged" && has_active_key))
}
