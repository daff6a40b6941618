//! Follows `docs/setup.md` until three cosigners are running with the node's key staged.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::machines::{Machines, RELAY_FILE};
use super::page::{self, Page};
use super::{CHAIN, COSIGNERS, approve_begin, with_passphrase};
use support::cli::run_ok;
use support::cluster::{Cluster, ClusterSpec};
use support::comet::{Comet, Signer};
use support::ports;
use support::wait::TIMEOUT;

const NODE: &str = "10.0.0.1";
const INIT: &str = "cosigner relay init";
const DOCTOR: &str = "sudo -u cosigner cosigner doctor";
const VERIFIED: &str = "accepts this cosigner, and is set up for the chain";
const CLUSTER_STEPS: [&str; 3] = ["scp -p", "umask 077", "chown"];

/// Calls `after_step` after each step that changes a machine.
pub fn with_relay(machines: &mut Machines, mut after_step: impl FnMut(&mut Machines)) {
    let mut page = Page::open("docs/setup.md");
    map_relay_address(machines, "10.0.0.1:26661");

    // The default ports may be in use on the machine that runs the test.
    let flags = "--node tcp://10.0.0.1:26659 --ops-listen 127.0.0.1:2223";
    let output = init_relay(machines, &format!("{} {flags}", page.take(INIT).trim_end()));
    machines.map_address("RELAY_ID", between(&output, "--validator noise://", '@'));
    after_step(machines);

    let output = create_cluster(machines, CLUSTER_STEPS.map(|prefix| page.take(prefix)));
    machines.map_address("SIGNER_ID", between(&output, "peer id     ", ':'));
    after_step(machines);

    init_relay(machines, &page.take(INIT));
    drop(page.take(DOCTOR));
    for machine in COSIGNERS {
        let report = doctor(machines, machine);
        assert!(
            report.contains(VERIFIED) && report.contains("unverified: the relay will"),
            "{report}"
        );
    }
    after_step(machines);
}

/// For the pages that dial the node itself.
pub fn without_relay(machines: &mut Machines) {
    let direct = |prefix| {
        let block = page::block("docs/setup.md", prefix);
        block.replace("noise://RELAY_ID@10.0.0.1:26661", "tcp://10.0.0.1:26659")
    };
    create_cluster(machines, CLUSTER_STEPS.map(direct));
}

/// Runs a block that creates and starts a relay, and returns the relay's address.
pub fn relay_for_running_cluster(machines: &mut Machines, block: &str) -> String {
    map_relay_address(machines, "10.0.0.1:26661");
    between(&init_relay_with_signer(machines, block), "address = \"", '"').to_owned()
}

/// Runs the first step of adding a chain, and maps the relay's ID for the following steps.
pub fn relay_for_new_chain(machines: &mut Machines, block: &str) {
    map_relay_address(machines, "10.0.0.4:26661");
    let block = block.replace(INIT, &format!("{INIT} --node tcp://10.0.0.4:26659"));
    let output = init_relay_with_signer(machines, &block);
    machines.map_address("RELAY_ID", between(&output, "noise://", '@'));
}

/// Fills in the peer ID of the running cosigners.
fn init_relay_with_signer(machines: &mut Machines, block: &str) -> String {
    let signer = machines.run(COSIGNERS[0], "sudo -u cosigner cosigner peer-id 2>/dev/null");
    let flags = format!("{} --ops-listen 127.0.0.1:2223", signer.trim());
    init_relay(machines, &block.replace("SIGNER_ID", &flags))
}

fn map_relay_address(machines: &mut Machines, address: &str) {
    machines.map_address(address, &format!("{}:{}", machines.node_ip(), ports::free()));
}

/// Returns the output of `split-key`.
fn create_cluster(machines: &mut Machines, [split, copy, start]: [String; 3]) -> String {
    machines.write("desk", "passphrase", "correct horse battery staple");
    let output = machines.run("desk", &split);
    machines.run("desk", &with_passphrase(&copy));
    let backup = fs::metadata(machines.path("desk", "root/cosigner-1.backup")).unwrap();
    assert_eq!(backup.permissions().mode() & 0o77, 0, "a backup holds a share");

    COSIGNERS.iter().for_each(|machine| drop(machines.run(machine, &start)));
    COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));
    output
}

/// Names the relay's file, so that it moves below the machine's directory.
fn init_relay(machines: &mut Machines, block: &str) -> String {
    machines.run(NODE, &block.replace(INIT, &format!("{INIT} --config {RELAY_FILE}")))
}

/// Ignores the exit code, which also depends on the disk of the machine that runs the test.
fn doctor(machines: &mut Machines, machine: &'static str) -> String {
    machines.run(machine, &format!("{} || true", page::block("docs/setup.md", DOCTOR).trim_end()))
}

pub fn between<'t>(text: &'t str, before: &str, after: char) -> &'t str {
    text.split_once(before).expect(text).1.split_once(after).unwrap().0
}

/// The only validator of a chain, which halts if one vote is lost.
struct OldValidator {
    node: Comet,
    signer: Cluster,
    address: String,
}

impl OldValidator {
    fn start(machines: &mut Machines) -> Self {
        let mut node = Comet::init(false);
        node.set_genesis(CHAIN, 1);
        node.pace_blocks("200ms");
        let key = node.take_key();
        let content = fs::read_to_string(&key).unwrap();
        machines.write(NODE, "root/.gaia/config/priv_validator_key.json", &content);

        let at = format!("127.0.0.1:{}", ports::free());
        machines.map_address("10.0.0.1:26659", &at);
        let address = format!("tcp://{at}");
        let spec = ClusterSpec::file(1).chain(CHAIN).key_file(key).shared_node(&address);
        let mut signer = Cluster::new(spec);
        signer.start(1);
        node.start(&Signer::Remote(address.clone()));
        node.wait_blocks(2, TIMEOUT);
        Self { node, signer, address }
    }

    /// Restarts every process, and checks that the old signer has the node afterwards.
    fn survive_restarts(&mut self, machines: &mut Machines) {
        for machine in COSIGNERS {
            if machines.is_running(machine) {
                machines.run(machine, "systemctl restart cosigner");
                machines.wait_for_begin(machine);
            }
        }
        if machines.is_running(NODE) {
            machines.start_relay(NODE);
        }

        self.signer.terminate(1);
        self.signer.start(1);
        self.node.wait_blocks(2, TIMEOUT);
        let height = self.node.height();
        self.node.stop();
        self.node.start(&Signer::Remote(self.address.clone()));
        self.node.wait_height(height + 3, TIMEOUT);
    }
}

#[test]
#[ignore = "needs Go; step: node"]
fn no_restart_or_mistake_before_the_cutover_stops_the_old_signer() {
    let mut machines = Machines::new();
    let mut old = OldValidator::start(&mut machines);
    with_relay(&mut machines, |machines| old.survive_restarts(machines));

    let other_id = old.signer.peer_id(1);
    let settings = "/var/lib/cosigner/cosigner.toml";
    let closed = format!("127.0.0.1:{}", ports::free());
    for (machine, file, right, wrong, named) in [
        (NODE, RELAY_FILE, "SIGNER_ID", other_id.as_str(), "refuses the cosigner's identity"),
        (NODE, RELAY_FILE, CHAIN, "juno-1", "is set up for chain \"juno-1\""),
        (COSIGNERS[0], settings, "RELAY_ID", &other_id, "has another peer ID"),
        (COSIGNERS[0], settings, "10.0.0.1:26661", &closed, "is not listening"),
        (COSIGNERS[0], settings, "10.0.0.1:26661", "10.0.0.1:26659", "the port"),
    ] {
        machines.run(machine, &format!("sed -i.right 's|{right}|{wrong}|' {file}"));
        machines.start_relay(NODE);
        let report = doctor(&mut machines, COSIGNERS[0]);
        assert!(report.contains(named) && !report.contains(VERIFIED), "{named}: {report}");
        old.survive_restarts(&mut machines);
        machines.run(machine, &format!("mv {file}.right {file}"));
    }
    old.survive_restarts(&mut machines);

    old.signer.terminate(1);
    let state = machines.path(COSIGNERS[0], "root/state.json");
    run_ok(old.signer.home(1), &["state", "export", "--out", state.to_str().unwrap()], "");
    machines.run(COSIGNERS[0], "sudo -u cosigner cosigner begin --state-file state.json");
    approve_begin(&mut machines);
    old.node.wait_blocks(3, TIMEOUT);
}
