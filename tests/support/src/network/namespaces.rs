//! Network namespaces for the cosigners, joined by `router.py`.
//!
//! A process with several threads cannot enter a user namespace, so a test first runs itself again
//! in a new user and network namespace, the hub. That needs no root, and keeps every change away
//! from the host's network. The mock nodes listen in the hub, on one address for each site.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread;

use serde_json::json;

use super::{Host, Path};

const ROUTER: &str = include_str!("router.py");

/// Set in the hub, to the name of the network namespace that the process came from.
const OUTER_NAMESPACE: &str = "COSIGNER_TEST_OUTER_NAMESPACE";

const HUB_FLAGS: [&str; 2] = ["--map-root-user", "--net"];

const REQUIREMENTS: &str =
    "this needs python3, iproute2, util-linux, and permission to create user namespaces";

/// The last byte of the address from which the test reads status pages, without any delay.
const OBSERVER: u8 = 254;

/// The last byte of the nodes' address at a site is this number plus the site's.
const FIRST_NODES: usize = 100;

/// The last byte of the new address of a machine that has moved.
const MOVED: u8 = 99;

/// Several clusters can share the hub, each in its own subnet.
static NEXT_SUBNET: AtomicU8 = AtomicU8::new(0);

/// Runs the body of the current test in a hub of its own.
pub fn isolated(body: impl FnOnce()) {
    if is_in_hub() {
        return body();
    }

    rerun_current_test(unshared(&HUB_FLAGS));
}

/// Runs the body of the current test as the machine's own root, who can become other users. It gets
/// a network namespace in which every address of 10.0.0.0/24 is local.
pub fn isolated_as_root(body: impl FnOnce()) {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
    if is_in_hub() {
        bring_up(&[], "lo", [Ipv4Addr::new(10, 0, 0, 1)]);
        return body();
    }
    rerun_current_test(unshared(&["--net"]));
}

/// Runs the body of the current test with a loopback interface and an `/etc/hosts` of its own.
pub fn isolated_with_hosts(hosts: &str, body: impl FnOnce()) {
    if !is_in_hub() {
        let mut command = unshared(&["--map-root-user", "--net", "--mount"]);
        // Otherwise, glibc may return only the first address of a name.
        command.env("RESOLV_MULTI", "on");
        return rerun_current_test(command);
    }

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, hosts).unwrap();
    let mount = Command::new("mount").arg("--bind").arg(file.path()).arg("/etc/hosts").status();
    assert!(mount.unwrap().success(), "{REQUIREMENTS}");
    bring_up(&[], "lo", []);
    body();
}

fn rerun_current_test(mut command: Command) {
    // The test harness names each thread after its test.
    let test = thread::current().name().unwrap().to_owned();
    let output = command.args(["--exact", &test, "--include-ignored"]).output();
    let output = output.unwrap_or_else(|error| panic!("unshare: {error}; {REQUIREMENTS}"));
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(stdout.contains("running 1 test"), "{stderr}{REQUIREMENTS}");
    assert!(output.status.success(), "{stdout}{stderr}");
}

/// Whether this process was started by [`rerun_in_hub`].
pub fn is_in_hub() -> bool {
    env::var_os(OUTER_NAMESPACE).is_some_and(|outer| outer != current_namespace())
}

/// A command that runs the current executable in a new hub.
pub fn rerun_in_hub(arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Command {
    let mut command = unshared(&HUB_FLAGS);
    command.args(arguments.into_iter().map(Into::into));
    command
}

/// A command that runs the current executable in new namespaces.
fn unshared(flags: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args(flags).arg(env::current_exe().unwrap());
    command.env(OUTER_NAMESPACE, current_namespace());
    command
}

fn current_namespace() -> OsString {
    fs::read_link("/proc/self/ns/net").unwrap().into()
}

/// The machines of one cluster, and the router between them.
pub(super) struct Subnet {
    number: u8,
    router: Mutex<Helper>,
    /// For each cosigner, a process that keeps its namespace alive across restarts.
    machines: Vec<Helper>,
    /// The one cosigner whose address has changed.
    moved: OnceLock<usize>,
}

impl Subnet {
    pub(super) fn new(sites: usize) -> Self {
        assert!(is_in_hub(), "a routed network must be created inside `namespaces::isolated`");
        let number = NEXT_SUBNET.fetch_add(1, Ordering::Relaxed);
        // Without `arp off`, the hub would answer on the router's ports and bypass the router.
        let add_port = |site: usize, peer: &str| {
            let port = format!("port{number}-{site}");
            ip(&[], &format!("link add {port} up arp off type veth peer name {peer}"));
            port
        };

        let hub = format!("hub{number}");
        let mut ports = vec![add_port(0, &hub)];
        // The first address is the source of the hub's own connections.
        let observer = Ipv4Addr::new(10, 77, number, OBSERVER);
        let nodes = (1..=sites).map(|site| address_in(number, Host::Nodes(site)));
        bring_up(&[], &hub, [observer].into_iter().chain(nodes));

        let mut machines = Vec::new();
        for id in 1..=sites {
            let mut machine = Helper::start("unshare", &["--net", "cat"]);
            // `cat` echoes the line only after it has entered the namespace.
            machine.exchange("");
            ports.push(add_port(id, &format!("eth0 netns {}", machine.child.id())));
            bring_up(&machine.launcher(), "eth0", [address_in(number, Host::Cosigner(id))]);
            machines.push(machine);
        }

        let mut arguments = vec!["-c", ROUTER];
        arguments.extend(ports.iter().map(String::as_str));
        let router = Mutex::new(Helper::start("python3", &arguments));
        let subnet = Self { number, router, machines, moved: OnceLock::new() };
        // The answer shows that the router has opened its ports.
        subnet.set_path(Host::Cosigner(1), Host::Nodes(1), Path::default());
        subnet
    }

    pub(super) fn address(&self, host: Host) -> Ipv4Addr {
        if self.moved.get().is_some_and(|id| host == Host::Cosigner(*id)) {
            return Ipv4Addr::new(10, 77, self.number, MOVED);
        }
        address_in(self.number, host)
    }

    /// Gives a cosigner's machine another address. The router has no paths for the new address
    /// until they are set again.
    pub(super) fn change_address(&self, id: usize) {
        let launcher = self.launcher(id);
        ip(&launcher, "address flush dev eth0");
        self.moved.set(id).expect("only one machine can move");
        bring_up(&launcher, "eth0", [self.address(Host::Cosigner(id))]);
    }

    /// The command prefix that runs a program in a cosigner's network namespace.
    pub(super) fn launcher(&self, id: usize) -> Vec<String> {
        self.machines[id - 1].launcher()
    }

    /// Returns when the router has applied the change.
    pub(super) fn set_path(&self, from: Host, to: Host, path: Path) {
        let path = json!({
            "delay": path.delay.as_secs_f64(),
            "jitter": path.jitter.as_secs_f64(),
            "loss": if path.is_cut { 1.0 } else { path.loss },
            "max_bytes": path.max_bytes,
        });
        let command = json!({ "from": self.address(from), "to": self.address(to), "path": path });
        self.router.lock().unwrap().exchange(&command.to_string());
    }
}

fn address_in(subnet: u8, host: Host) -> Ipv4Addr {
    let last = match host {
        Host::Cosigner(id) => id,
        Host::Nodes(site) => FIRST_NODES + site,
    };
    Ipv4Addr::new(10, 77, subnet, u8::try_from(last).unwrap())
}

fn bring_up(launcher: &[String], interface: &str, addresses: impl IntoIterator<Item = Ipv4Addr>) {
    for address in addresses {
        ip(launcher, &format!("address add {address}/24 dev {interface}"));
    }
    for interface in [interface, "lo"] {
        ip(launcher, &format!("link set {interface} up"));
    }
}

/// Runs `ip` through a launcher, or in the hub if the launcher is empty.
fn ip(launcher: &[String], arguments: &str) {
    let mut command = Command::new("env");
    // Some distributions install `ip` outside an ordinary user's PATH.
    command.env("PATH", format!("{}:/usr/sbin:/sbin", env::var("PATH").unwrap()));
    let output = command.args(launcher).arg("ip").args(arguments.split(' ')).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {arguments}: {stderr}{REQUIREMENTS}");
}

/// A child that answers each line on its stdin. It exits with the test, which holds that pipe.
struct Helper {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl Helper {
    fn start(program: &str, arguments: &[&str]) -> Self {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child =
            command.spawn().unwrap_or_else(|error| panic!("{program}: {error}; {REQUIREMENTS}"));
        let answers = BufReader::new(child.stdout.take().unwrap());
        Self { child, answers }
    }

    fn exchange(&mut self, line: &str) {
        let sent = writeln!(self.child.stdin.as_mut().unwrap(), "{line}");
        let answered = sent.and_then(|()| self.answers.read_line(&mut String::new()));
        assert!(matches!(answered, Ok(1..)), "a network helper has exited; {REQUIREMENTS}");
    }

    /// The command prefix that runs a program in this child's network namespace.
    fn launcher(&self) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net=/proc/{}/ns/net", self.child.id())]
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
