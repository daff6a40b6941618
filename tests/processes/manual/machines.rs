//! Simulates the machines that the manual names, as local directories.
//!
//! A block of commands runs in bash as it appears on the page, except that addresses are replaced
//! and absolute paths move below the machine's directory. Commands that would change the host, or
//! that need another host, are simulated: `sudo`, `chown`, `ssh`, `scp` and `systemctl`. The
//! machines share the loopback interface, unless they are [distant](Machines::distant). Everything
//! runs as one user, unless they have [real users](Machines::with_users).

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::page;
use super::users::{self, Namespaces};
use support::cluster::has_no_stopped_key;
use support::network::Network;
use support::process::{Process, tail};
use support::staged::awaits_activation;
use support::wait::TIMEOUT;
use support::{cluster, http, ports, secret, wait};

/// The workstation that splits keys, the node, three cosigners, and a fourth that joins later.
const MACHINES: [&str; 6] =
    ["desk", "10.0.0.1", "10.0.0.11", "10.0.0.12", "10.0.0.13", "10.0.0.14"];

pub const RELAY_FILE: &str = "/etc/cosigner-relay/cosmoshub-4.toml";

/// Shell code that runs before each block.
///
/// `scp` maps a remote path to that host's directory, and expands `*` there. Exported variables
/// carry over to the next block, except `COSIGNER_OPS_LISTEN`, which follows the machine's address.
/// `sudo` sets `COSIGNER_HOME`, because the default home is outside the machine's directory.
/// `scripts/day --sdk` uses the real default.
const PRELUDE: &str = r#"
set -euo pipefail
sudo() { shift 2; COSIGNER_HOME=$PWD/../var/lib/cosigner "$@"; }
chown() { :; }
apt-get() { :; }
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
trap 'unset COSIGNER_OPS_LISTEN; export -p > "$HOME/../exported"' EXIT
"#;

/// The simulated machines. Each has a directory that stands for its `/`.
pub struct Machines {
    /// Declared before the directories, so that the processes exit before their files are removed.
    running: BTreeMap<&'static str, Process>,
    /// Pairs of an address in the manual and the local address that replaces it.
    addresses: Vec<(String, String)>,
    ops: BTreeMap<&'static str, SocketAddr>,
    /// The links between distant machines.
    network: Option<Network>,
    /// Present if the machines have real users.
    namespaces: Option<Namespaces>,
    root: TempDir,
    /// The in-memory directories, which a reboot erases.
    memory: TempDir,
}

impl Machines {
    pub fn new() -> Self {
        Self::with_network(None)
    }

    /// Gives each cosigner its own network namespace, `round_trip` away from the others. The nodes
    /// are beside the first. The caller must be inside `namespaces::isolated`.
    pub fn distant(round_trip: Duration) -> Self {
        let sites = MACHINES.iter().filter_map(|machine| site(machine));
        let network = Network::with_sites(sites.clone().count());
        sites.for_each(|site| network.move_away(site, round_trip));
        Self::with_network(Some(network))
    }

    /// Runs the service and the node as [`users`] of their own. The caller must be inside
    /// `namespaces::isolated_as_root`.
    pub fn with_users() -> Self {
        let mut machines = Self::new();
        machines.namespaces = Some(Namespaces::new(machines.root.path(), &MACHINES));
        for machine in MACHINES {
            let address = format!("{machine}:{}", ports::free());
            machines.map_address(&format!("{machine}:2222"), &address);
        }
        machines
    }

    fn with_network(network: Option<Network>) -> Self {
        let temporary =
            |parent| tempfile::Builder::new().prefix("cosigner-test.").tempdir_in(parent).unwrap();
        let mut machines = Self {
            running: BTreeMap::new(),
            addresses: Vec::new(),
            ops: BTreeMap::new(),
            network,
            namespaces: None,
            root: temporary(env::temp_dir()),
            memory: temporary("/dev/shm".into()),
        };

        fs::create_dir(machines.path("", "bin")).unwrap();
        symlink(cluster::binary(), machines.path("", "bin/cosigner")).unwrap();
        for machine in MACHINES {
            for directory in ["root", "var/lib", "var/tmp"] {
                fs::create_dir_all(machines.path(machine, directory)).unwrap();
            }
            let ip = machines
                .distant_site(machine)
                .map_or(Ipv4Addr::LOCALHOST, |(network, site)| network.cosigner_ip(site));
            machines.ops.insert(machine, SocketAddr::from((ip, ports::free())));
            machines.map_address(&format!("{machine}:2222"), &format!("{ip}:{}", ports::free()));
        }

        // The nodes with an RPC are down. `chain_check/` has the tests with one that answers.
        for rpc in ["10.0.0.2:26657", "10.0.0.6:26657"] {
            machines.map_address(rpc, &format!("127.0.0.1:{}", ports::free()));
        }
        machines
    }

    /// Replaces the address `page` with `actual` in all blocks that run from now on.
    pub fn map_address(&mut self, page: &str, actual: &str) {
        self.addresses.retain(|(mapped, _)| mapped != page);
        self.addresses.push((page.to_owned(), actual.to_owned()));
    }

    /// The network and the site of a distant machine.
    fn distant_site(&self, machine: &str) -> Option<(&Network, usize)> {
        self.network.as_ref().zip(site(machine))
    }

    /// The address on which nodes must listen.
    pub fn node_ip(&self) -> Ipv4Addr {
        self.network.as_ref().map_or(Ipv4Addr::LOCALHOST, |network| network.node_ip(1))
    }

    /// Makes `10.0.0.99` the machine's address. Only a distant machine really gets a new one.
    pub fn move_to_new_address(&mut self, machine: &'static str) {
        let old = self.localize(machine, &format!("{machine}:2222"));
        let mut address: SocketAddr = old.parse().unwrap();
        if let Some((network, site)) = self.distant_site(machine) {
            address.set_ip(network.change_cosigner_ip(site).into());
        }

        self.ops.get_mut(machine).unwrap().set_ip(address.ip());
        self.map_address("10.0.0.99:2222", &address.to_string());
    }

    /// The local path of a file on `machine`.
    pub fn path(&self, machine: &str, path: &str) -> PathBuf {
        self.root.path().join(machine).join(path)
    }

    /// Writes a file that only its owner may read, with the directories that it needs.
    pub fn write(&self, machine: &str, path: &str, text: &str) {
        let path = self.path(machine, path);
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap()).unwrap();
        secret::write(&path, text);
    }

    /// Replaces the addresses in `text`, and moves its absolute paths below the machine's
    /// directory, so that a page cannot change files outside it. Only `/usr/lib/` still refers to
    /// the host. A mount namespace needs no other paths.
    fn localize(&self, machine: &str, text: &str) -> String {
        let mut text = text.to_owned();
        if self.namespaces.is_none() {
            let root = format!(" {}", self.path(machine, "").display());
            text = text.replace(" /", &root).replace(&format!("{root}usr/lib/"), " /usr/lib/");
        }
        let ops = ("127.0.0.1:2223".to_owned(), self.ops[machine].to_string());
        replace_all(&text, &[self.addresses.as_slice(), &[ops]].concat())
    }

    /// The in-memory runtime directory of a machine's service or login session.
    fn runtime_dir(&self, machine: &str, session: &str) -> PathBuf {
        let memory = self.memory.path().join(machine).join(session);
        DirBuilder::new().recursive(true).mode(0o700).create(&memory).unwrap();
        memory
    }

    fn bash(&self, machine: &str, script: &str) -> Command {
        let launcher = self.distant_site(machine).map(|(network, site)| network.launcher(site));
        let mut bash = Command::new("env");
        let path = env::var("PATH").unwrap();
        bash.args(launcher.unwrap_or_default());
        bash.args(self.namespaces.iter().flat_map(|namespaces| namespaces.launcher(machine)));
        let users = if self.namespaces.is_some() { users::PRELUDE } else { "" };
        bash.args(["bash", "-c", &format!("{PRELUDE}{users}{}", self.localize(machine, script))]);
        bash.env_clear().env("PATH", format!("{}:{path}", self.path("", "bin").display()));
        bash.env("HOME", self.path(machine, "root")).env("MACHINES", self.root.path());
        bash.env("COSIGNER_OPS_LISTEN", self.ops[machine].to_string());
        if self.namespaces.is_none() {
            bash.env("XDG_RUNTIME_DIR", self.runtime_dir(machine, "login"));
            bash.envs([cluster::isolated_root()]);
        }
        bash.current_dir(self.path(machine, "root"));
        bash
    }

    /// Runs a block on a machine, and returns its output. A comment such as `# asks to type:
    /// rejoin` supplies the answer to a prompt.
    #[track_caller]
    pub fn run(&mut self, machine: &'static str, block: &str) -> String {
        let typed = block.lines().filter_map(|line| line.split_once("# asks to type: "));
        let typed = typed.map(|(_, word)| format!("{word}\n")).collect::<String>();
        self.run_typing(machine, block, &typed)
    }

    /// Runs a block with `typed` as its standard input, and simulates its `systemctl` lines.
    #[track_caller]
    pub fn run_typing(&mut self, machine: &'static str, block: &str, typed: &str) -> String {
        let mut output = String::new();
        let mut script = String::new();

        for line in block.lines() {
            if let Some(action) = line.strip_prefix("systemctl ") {
                output += &self.run_script(machine, &std::mem::take(&mut script), typed);
                let action = action.split('#').next().unwrap().trim();
                match action {
                    "enable --now cosigner" | "start cosigner" => self.start(machine),
                    "disable --now cosigner" | "stop cosigner" => self.stop(machine),
                    "restart cosigner" => {
                        self.stop(machine);
                        self.start(machine);
                    }
                    _ if action.starts_with("enable --now cosigner-relay@") => {
                        self.start_relay(machine);
                    }
                    "enable --now gaiad" | "start gaiad" if self.namespaces.is_some() => {
                        self.run_script(machine, users::START_NODE, "");
                    }
                    "reload cosigner" => {
                        output += &self.run_script(machine, &unit_line("ExecReload"), "")
                    }
                    _ => assert!(!action.ends_with("cosigner"), "systemctl {action}"),
                }
            } else {
                script.push_str(line);
                script.push('\n');
            }
        }

        output + &self.run_script(machine, &script, typed)
    }

    /// Starts a command that waits for others, as if in a second terminal.
    pub fn run_in_background(&mut self, machine: &'static str, command: &str) -> Screen {
        self.run(
            machine,
            &format!(": >screen; ( {} ) >screen 2>&1 </dev/null &", command.trim_end()),
        );
        Screen(self.path(machine, "root/screen"))
    }

    #[track_caller]
    fn run_script(&self, machine: &str, script: &str, typed: &str) -> String {
        let mut bash = self.bash(machine, script);
        bash.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut running = bash.spawn().unwrap();
        // A script that does not read its input may have exited already.
        let _ = running.stdin.take().unwrap().write_all(typed.as_bytes());

        let result = running.wait_with_output().unwrap();
        let output =
            String::from_utf8_lossy(&result.stdout) + String::from_utf8_lossy(&result.stderr);
        assert!(result.status.success(), "on {machine}, {}:\n{script}\n{output}", result.status);
        output.into_owned()
    }

    /// Starts a machine's cosigner with the command of the packaged systemd unit.
    pub fn start(&mut self, machine: &'static str) {
        let command = unit_line("ExecStart");
        if self.namespaces.is_some() {
            self.spawn(machine, self.bash(machine, &users::as_service(&command)));
        } else {
            self.start_by(machine, &command);
        }
    }

    /// Starts a machine's cosigner with a block that ends in `cosigner start`.
    pub fn start_by(&mut self, machine: &'static str, block: &str) {
        let mut bash = self.bash(machine, &block.replace("cosigner start", "exec cosigner start"));
        bash.env("RUNTIME_DIRECTORY", self.runtime_dir(machine, "service"));
        self.spawn(machine, bash);
    }

    fn spawn(&mut self, machine: &'static str, bash: Command) {
        self.running.insert(machine, Process::start(bash, &self.path(machine, "log")));
    }

    /// Starts or restarts the relay, and waits until it is listening.
    pub fn start_relay(&mut self, machine: &'static str) {
        self.stop(machine);
        self.start_by(machine, &format!("exec cosigner relay start --config {RELAY_FILE}"));
        let is_alive = || http::get(self.ops[machine], "/livez").is_ok();
        wait::until(TIMEOUT, || self.log(machine), is_alive);
    }

    pub fn is_running(&self, machine: &str) -> bool {
        self.running.contains_key(machine)
    }

    pub fn stop(&mut self, machine: &'static str) {
        if let Some(mut process) = self.running.remove(machine) {
            let status = process.terminate();
            assert!(status.success(), "{machine}: {status}\n{}", tail(process.log(), 30));
        }
    }

    /// Stops the cosigner and erases the machine's memory. The cosigner is not started again.
    pub fn reboot(&mut self, machine: &'static str) {
        self.stop(machine);
        self.erase_memory(machine);
    }

    fn erase_memory(&mut self, machine: &'static str) {
        match &mut self.namespaces {
            Some(namespaces) => namespaces.boot(machine),
            None => fs::remove_dir_all(self.memory.path().join(machine)).unwrap(),
        }
    }

    /// Loses a machine with its disk. A distant machine does not even close its connections.
    pub fn destroy(&mut self, machine: &'static str) {
        if let Some((network, site)) = self.distant_site(machine) {
            network.vanish(site);
        }
        self.running.remove(machine).unwrap().kill();
        self.erase_memory(machine);
        fs::remove_dir_all(self.path(machine, "var/lib/cosigner")).unwrap();
    }

    /// Puts an empty machine in the place of a destroyed one.
    pub fn reconnect(&self, machine: &str) {
        if let Some((network, site)) = self.distant_site(machine) {
            network.heal(site);
        }
    }

    #[track_caller]
    pub fn assert_none_has_exited(&mut self) {
        for (machine, process) in &mut self.running {
            assert_eq!(process.ended(), None, "{machine}: {}", tail(process.log(), 30));
        }
    }

    /// The last lines of a cosigner's log.
    pub fn log(&self, machine: &str) -> String {
        format!("{machine}: {}", tail(&self.path(machine, "log"), 30))
    }

    /// The number of membership changes that the cosigners on this machine have completed.
    pub fn completed_changes(&self, machine: &str) -> usize {
        let log = fs::read_to_string(self.path(machine, "log")).unwrap_or_default();
        log.matches("the approved change is complete").count()
    }

    /// Waits until a cosigner is connected to all its peers. It may have no key yet.
    #[track_caller]
    pub fn wait_linked(&self, machine: &str) {
        self.wait_status(machine, |status| {
            Some(status["members"].as_array()?.iter().all(|member| member["connected"] == true))
        });
    }

    /// Waits until every peer has reported to this cosigner that it can sign. Readiness does not
    /// imply this, because it needs only a quorum.
    #[track_caller]
    pub fn wait_all_can_sign(&self, machine: &str) {
        self.wait_status(machine, |status| {
            let count = |cosigners: &Value| cosigners.as_array().map(Vec::len);
            let mut chains = status["chains"].as_array()?.iter();
            chains.try_fold(true, |all, chain| {
                Some(all && count(&chain["able"])? == count(&chain["holders"])?)
            })
        });
    }

    /// Waits until a cosigner has restarted without a removed chain.
    #[track_caller]
    pub fn wait_chain_unloaded(&self, machine: &str, id: &str) {
        self.wait_status(machine, |status| {
            Some(status["chains"].as_array()?.iter().all(|chain| chain["id"] != id))
        });
    }

    #[track_caller]
    pub fn wait_status(&self, machine: &str, condition: impl Fn(&Value) -> Option<bool>) {
        let answer = || {
            let answer = http::get(self.ops[machine], "/status").ok()?;
            condition(&serde_json::from_str(&answer.body).ok()?)
        };
        let log = || self.log(machine);
        wait::until(TIMEOUT, log, || answer() == Some(true));
    }

    /// Waits until the reasons why a cosigner is not ready are as expected.
    #[track_caller]
    pub fn wait_reasons(&self, machine: &str, is_expected: impl Fn(&[Value]) -> bool) {
        self.wait_status(machine, |status| Some(is_expected(status["not_ready"].as_array()?)));
    }

    /// Waits until a cosigner is ready to sign.
    #[track_caller]
    pub fn wait_ready(&self, machine: &str) {
        self.wait_status(machine, |status| {
            Some(status["ready"] == true && has_no_stopped_key(status))
        });
    }

    /// Waits until a cosigner has restarted with `chain`, and is ready.
    #[track_caller]
    pub fn wait_serving(&self, machine: &str, chain: &str) {
        self.wait_status(machine, |status| {
            Some(status["chains"].as_array()?.iter().any(|entry| entry["id"] == chain))
        });
        self.wait_ready(machine);
    }

    /// Waits until a cosigner has a staged key, has finished state recovery and reaches the
    /// threshold.
    pub fn wait_for_begin(&self, machine: &str) {
        self.wait_status(machine, |status| Some(awaits_activation(status)));
    }

    /// Waits until all of a cosigner's keys are active. Unlike readiness, this needs no node.
    #[track_caller]
    pub fn wait_activated(&self, machine: &str) {
        self.wait_status(machine, |status| {
            Some(status["chains"].as_array()?.iter().all(|chain| chain["stopped"].is_null()))
        });
    }

    /// Waits until `/readyz` reports no reason other than `no_key`.
    pub fn wait_without_key(&self, machine: &str) {
        let answer = || http::get(self.ops[machine], "/readyz");
        let log = || self.log(machine);
        let lacks_only_key = |body: &str| body.lines().all(|line| line.starts_with("no_key"));
        wait::until(TIMEOUT, log, || answer().is_ok_and(|answer| lacks_only_key(&answer.body)));
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if thread::panicking() {
            self.root.disable_cleanup(true);
            println!("--- kept for inspection: {}", self.root.path().display());
        }
    }
}

/// The output of a command that is running in the background.
pub struct Screen(PathBuf);

impl Screen {
    /// Waits until the command has printed `text`, and returns all its output.
    #[track_caller]
    pub fn wait_for(&self, text: &str) -> String {
        let read = || fs::read_to_string(&self.0).unwrap();
        wait::until(TIMEOUT, read, || read().contains(text));
        read()
    }
}

/// The site of a cosigner's machine. The other machines have none.
fn site(machine: &str) -> Option<usize> {
    machine.strip_prefix("10.0.0.1")?.parse().ok()
}

/// Applies all replacements in one pass, because an inserted address may match another pattern.
fn replace_all(text: &str, replacements: &[(String, String)]) -> String {
    let mut replaced = String::new();
    let mut rest = text;
    loop {
        let found = replacements
            .iter()
            .filter_map(|(page, actual)| Some((rest.find(page.as_str())?, page, actual)));
        // If two patterns match at the same offset, the longer one wins.
        let next = found.min_by_key(|(offset, page, _)| (*offset, usize::MAX - page.len()));
        let Some((offset, page, actual)) = next else { return replaced + rest };

        replaced += &rest[..offset];
        replaced += actual;
        rest = &rest[offset + page.len()..];
    }
}

#[test]
fn replace_all_does_not_replace_its_own_output() {
    let pair = |page: &str, actual: &str| (page.to_owned(), actual.to_owned());
    let all = [pair("10.0.0.1:2222", "127.0.0.1:22227"), pair("127.0.0.1:2222", "127.0.0.1:9")];
    let text = "10.0.0.1:2222 127.0.0.1:2222";
    assert_eq!(replace_all(text, &all), "127.0.0.1:22227 127.0.0.1:9");
}

/// Returns a command, such as `ExecStart`, of the packaged systemd unit, without its directory.
fn unit_line(name: &str) -> String {
    let unit = page::text("deploy/systemd/cosigner.service");
    let command = unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix("=/usr/bin/"));
    command.unwrap().to_owned()
}
