//! Runs the next steps that commands print, and the manual's way in and out, where neither the
//! service nor the node is root.

use support::ceremony::key_file;
use support::mock_node::MockNode;
use support::network::namespaces::isolated_as_root;
use support::wait::{self, TIMEOUT};

use super::machines::Machines;
use super::page::{self, Page};
use super::{
    APPROVE, COSIGNERS, LAST_HEIGHT, assert_signs_after, cut_over, default_mock_node, setup,
    with_passphrase, write_node_files, write_whole_key_files,
};

const NODE: &str = "10.0.0.1";
const SETUP: &str = "docs/setup.md";

/// Machines whose node has signed with its own key file, and the mock that sends its requests.
pub fn machines_with_node() -> (Machines, MockNode) {
    let mut machines = Machines::with_users();
    let node = default_mock_node(&mut machines);
    write_node_files(&machines);
    machines.run(NODE, "chown -R gaia: .gaia/");
    machines.write("desk", "passphrase", "correct horse battery staple");
    (machines, node)
}

/// Takes the printed commands that start the service. They must be those of the manual.
fn take_start(steps: &mut Page) -> String {
    let start = steps.take("chown");
    assert_eq!(start, page::block(SETUP, "chown"));
    start
}

fn copy_homes(machines: &mut Machines, steps: &mut Page) {
    machines.run("desk", &steps.take("scp"));
    machines.run("desk", &steps.take("rm"));
}

fn start_all(machines: &mut Machines, steps: &mut Page) {
    let start = take_start(steps);
    COSIGNERS.iter().for_each(|machine| drop(machines.run(machine, &start)));
}

/// Runs a command on the relay's machine, and returns its output with its exit code.
fn ask_relay(machines: &mut Machines, command: &str) -> String {
    machines.run(NODE, &format!("unset COSIGNER_OPS_LISTEN; cosigner {command} || echo exit $?"))
}

fn wait_for_relay(machines: &mut Machines, expected: &str) {
    let log = machines.log(NODE);
    let shows = || ask_relay(machines, "status").contains(expected);
    wait::until(TIMEOUT, || format!("{expected}\n{log}"), shows);
}

#[test]
#[ignore = "needs root; step: users"]
fn printed_steps_of_split_key_and_the_relay_yield_a_cluster_that_signs() {
    isolated_as_root(|| {
        let (mut machines, mut node) = machines_with_node();
        assert!(ask_relay(&mut machines, "status").contains("exit 2"), "there is no relay yet");

        let init = page::block(SETUP, "cosigner relay init");
        let flags = "--node tcp://10.0.0.1:26659 --ops-listen 127.0.0.1:2223";
        let output = machines.run(NODE, &format!("{} {flags}", init.trim_end()));
        machines.map_address("RELAY_ID", setup::between(&output, "--validator noise://", '@'));
        assert!(ask_relay(&mut machines, "doctor").contains("--signer PEERID"));

        let mut steps = Page::printed(&machines.run("desk", &page::block(SETUP, "scp -p")));
        machines.run("desk", &with_passphrase(&steps.take("cosigner backup")));
        copy_homes(&mut machines, &mut steps);
        start_all(&mut machines, &mut steps);

        let mut relay = Page::printed(&machines.run(NODE, &steps.take("cosigner relay init")));
        let start = relay.take("systemctl");
        for command in ["status", "doctor"] {
            let stopped = ask_relay(&mut machines, command);
            assert!(stopped.contains(start.trim()) && stopped.contains("exit 1"), "{stopped}");
        }
        machines.run(NODE, &start);
        COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));
        let staged = ask_relay(&mut machines, "doctor");
        assert!(staged.contains("WARNING") && !staged.contains("exit"), "{staged}");

        // `scripts/test cutover` runs the manual's command.
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let cutover =
            steps.take("cosigner cutover").replace("DIR", ".gaia").replace("UNIT", "gaiad");
        assert_eq!(words(&cutover), words(&page::block(SETUP, "cosigner cutover")));
        cut_over(&mut machines, &COSIGNERS, "");
        assert_signs_after(&mut node, LAST_HEIGHT);

        wait_for_relay(
            &mut machines,
            &format!("{}  connected\n  cosigners  3 connected", node.address()),
        );
        assert!(ask_relay(&mut machines, "doctor --json").contains("\"findings\": []"));
        assert!(ask_relay(&mut machines, "status --chain-id juno-1").contains("exit 2"));
        let other_home = ask_relay(&mut machines, "status --home /var/lib/cosigner");
        assert!(!other_home.contains("relay cosmoshub-4"), "{other_home}");

        drop(node);
        wait_for_relay(&mut machines, "is not connected to its node");
        assert!(ask_relay(&mut machines, "doctor").contains("exit 1"));
    });
}

#[test]
#[ignore = "needs root; step: users"]
fn printed_steps_of_init_yield_a_standalone_signer_that_signs() {
    isolated_as_root(|| {
        let (mut machines, mut node) = machines_with_node();
        let signer = COSIGNERS[0];
        write_whole_key_files(&machines, signer);
        let init = page::block("docs/whole-keys.md", "install -d");
        let mut steps = Page::printed(&machines.run(signer, &init));

        machines.run(signer, &take_start(&mut steps));
        let cutover = steps.take("cosigner cutover");
        assert!(cutover.contains(&format!("--no-relay {}", node.address())), "{cutover}");
        cut_over(&mut machines, &[signer], "");
        assert_signs_after(&mut node, LAST_HEIGHT);
    });
}

#[test]
#[ignore = "needs root; step: users"]
fn printed_steps_of_init_yield_a_whole_key_cluster_that_signs() {
    isolated_as_root(|| {
        let (mut machines, mut node) = machines_with_node();
        machines.write("desk", "root/key.json", &key_file());
        let init = page::block("docs/whole-keys.md", "cosigner init");
        let init = init
            .replace("awskms --key-id alias/validator --region us-east-1", "file --path key.json");
        let mut steps = Page::printed(&machines.run("desk", &init));

        copy_homes(&mut machines, &mut steps);
        for machine in COSIGNERS {
            machines.run("desk", &format!("scp -p key.json root@{machine}:/var/lib/cosigner/"));
        }
        start_all(&mut machines, &mut steps);
        assert_signs_after(&mut node, 21_000_000);
    });
}

#[test]
#[ignore = "needs root; step: users"]
fn printed_steps_start_a_cluster_without_a_key() {
    const PAGE: &str = "docs/members-first.md";
    isolated_as_root(|| {
        let mut machines = Machines::with_users();
        let mut steps = Page::printed(&machines.run("desk", &page::block(PAGE, "cosigner init")));
        copy_homes(&mut machines, &mut steps);
        start_all(&mut machines, &mut steps);
        COSIGNERS.iter().for_each(|machine| machines.wait_without_key(machine));

        // With several operators.
        let mut machines = Machines::with_users();
        let requests = COSIGNERS.map(|machine| {
            let new = page::block(PAGE, "install -d").replace(COSIGNERS[0], machine);
            machines.run(machine, &new).lines().next().unwrap().to_owned()
        });
        for machine in COSIGNERS {
            machines.write(machine, "root/lines.txt", &requests.join("\n"));
            let list = page::block(PAGE, "sudo -u cosigner cosigner member list");
            let mut steps = Page::printed(&machines.run(machine, &list));
            machines.run(machine, &take_start(&mut steps));
        }
        COSIGNERS.iter().for_each(|machine| machines.wait_without_key(machine));
    });
}

#[test]
#[ignore = "needs root; step: users"]
fn documented_setup_and_move_out_leave_a_node_that_can_start() {
    isolated_as_root(|| {
        let (mut machines, mut node) = machines_with_node();
        setup::with_relay(&mut machines, |_| {});
        cut_over(&mut machines, &COSIGNERS, "");
        assert_signs_after(&mut node, LAST_HEIGHT);

        let block = |prefix| page::block("docs/migrate/out.md", prefix);
        machines.run(NODE, &block("systemctl stop"));
        let screen = machines.run_in_background(NODE, &block("ssh"));
        screen.wait_for("Waiting");
        machines.run(COSIGNERS[1], &block(APPROVE));
        screen.wait_for("was removed from all cosigners");

        machines.write(NODE, "root/priv_validator_key.json", &key_file());
        machines.run(NODE, &block("install"));
    });
}
