//! A real `cosigner relay` process.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::cluster::{CHAIN, Cluster, binary, command, command_of};
use super::process::{Process, tail};
use super::wait::{self, TIMEOUT};
use super::{http, ports};

pub struct Relay {
    process: Option<Process>,
    config: PathBuf,
    ops: SocketAddr,
    pub listen: SocketAddr,
    /// The address that cosigners dial.
    pub address: String,
    /// What `relay init` has printed.
    pub instructions: String,
}

impl Relay {
    /// Starts a relay for the node at `node`. All cosigners dial it from their next start.
    pub fn start_for(cluster: &Cluster, node: &str) -> Self {
        Self::start_at(cluster, node, Ipv4Addr::LOCALHOST.into())
    }

    /// Like [`Self::start_for`], on this address of the machine.
    pub fn start_at(cluster: &Cluster, node: &str, ip: IpAddr) -> Self {
        let mut relay = Self::init(cluster, CHAIN, node, ip);
        cluster.add_validator(&relay.address);
        relay.start();
        relay
    }

    /// Runs `relay init`, and takes the cosigners' address from its output.
    pub fn init(cluster: &Cluster, chain: &str, node: &str, ip: IpAddr) -> Self {
        let listen = SocketAddr::new(ip, ports::free());
        let ops = SocketAddr::from(([127, 0, 0, 1], ports::free()));
        let config = cluster.directory().join(format!("relay-{}.toml", listen.port()));

        let mut init = command();
        init.args(["relay", "init", "--chain-id", chain, "--node", node, "--config"]).arg(&config);
        init.args(["--listen", &listen.to_string(), "--ops-listen", &ops.to_string()]);
        let output = init.args(["--signer", &cluster.peer_id(1)]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        let text = String::from_utf8(output.stdout).unwrap();
        let address = text.lines().find_map(|line| line.trim().strip_prefix("address = "));
        let address = address.unwrap().trim_matches('"').to_owned();
        Self { process: None, config, ops, listen, address, instructions: text }
    }

    /// Starts the process, and waits until it is listening.
    pub fn start(&mut self) {
        self.start_as(&binary());
    }

    pub fn start_as(&mut self, program: &Path) {
        let starts = self.starts();
        let mut start = command_of(program);
        start.args(["relay", "start", "--config"]).arg(&self.config);
        self.process = Some(Process::start(start, &self.config.with_extension("log")));
        wait::until(TIMEOUT, || self.log(), || self.starts() > starts);
    }

    /// Stops the relay, repeats `relay init` with these flags, and starts it again.
    pub fn change(&mut self, chain: &str, flags: &[&str]) {
        self.process = None;
        let mut init = command();
        init.args(["relay", "init", "--chain-id", chain, "--config"]).arg(&self.config);
        let output = init.args(flags).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        self.start();
    }

    fn starts(&self) -> usize {
        let log = fs::read_to_string(self.config.with_extension("log")).unwrap_or_default();
        log.matches("relay started").count()
    }

    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }

    pub fn get(&self, path: &str) -> Option<http::Answer> {
        http::get(self.ops, path).ok()
    }

    /// The sum of the series of a metric that contain `label`. `name` has no prefix.
    pub fn metric(&self, name: &str, label: &str) -> u64 {
        let text = self.get("/metrics").unwrap().body;
        let prefix = format!("cosigner_relay_{name}{{");
        let series = text.lines().filter(|line| line.starts_with(&prefix) && line.contains(label));
        let values: Vec<u64> =
            series.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
        assert!(!values.is_empty(), "no {name} with {label} in\n{text}");
        values.into_iter().sum()
    }

    pub fn wait_cosigners(&self, count: u64) {
        let what = || format!("{count} cosigners at the relay:\n{}", self.log());
        wait::until(TIMEOUT, what, || self.metric("cosigners_connected", "") == count);
    }

    pub fn log(&self) -> String {
        tail(&self.config.with_extension("log"), 40)
    }
}
