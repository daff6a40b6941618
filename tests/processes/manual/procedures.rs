//! The manual's procedures for a running validator. None may cost a vote or a manual restart.
//!
//! Each procedure is written once. It runs on loopback with mock nodes, and in the step `changes`
//! with real nodes and distant cosigners.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use cosigner::types::ChainId;
use cosigner_home::config::validator_table;
use support::network::namespaces;
use support::wait::{self, TIMEOUT};

use super::chain::{Chain, MockChain, RealChain};
use super::machines::Machines;
use super::page::{self, Page};
use super::{
    APPROVE, BACKUP, CHAIN, CHAIN_COMMAND, COSIGNERS, STATE_EXPORT, cut_over, import_osmosis_key,
    setup, split_without_relay, with_passphrase,
};

const PROPOSE: &str = "sudo -u cosigner cosigner propose";
const PRINTED_CEILING: i64 = 21_000_000;
const RELOAD: &str = "sudo -u cosigner cosigner reload";

#[test]
fn documented_reload_upgrade_rotation_and_address_change_lose_no_vote() {
    operate(&mut Validator::with_mock_nodes());
}

#[test]
fn documented_reshare_and_membership_changes_lose_no_vote() {
    change_members(&mut Validator::with_mock_nodes());
}

#[test]
fn documented_backup_and_restore_lose_no_vote() {
    back_up_and_restore(&mut Validator::with_mock_nodes());
}

#[test]
fn documented_addition_of_a_relay_loses_no_vote() {
    add_relay(&mut Validator::new(Machines::new(), MOCK_CHAIN, setup::without_relay));
}

#[test]
#[ignore = "needs Go and network namespaces; step: changes"]
fn documented_addition_of_a_relay_loses_no_vote_of_a_real_node_at_a_distance() {
    namespaces::isolated(|| {
        let machines = Machines::distant(Duration::from_millis(100));
        add_relay(&mut Validator::new(machines, REAL_CHAIN, setup::without_relay));
    });
}

#[test]
fn documented_chain_commands_lose_no_vote_on_another_chain() {
    let mut validator = Validator::with_mock_nodes();
    add_chain(&mut validator);
    pause_and_resume(&mut validator);
    move_out(&mut validator);

    // A mock node would wait for a signer indefinitely.
    validator.chains[0].stop_node();
    let remove = chain_block("remove").replace("osmosis-1", CHAIN);
    assert!(propose_and_approve(&mut validator.machines, &remove).contains("was removed"));
}

#[test]
#[ignore = "needs Go, network namespaces and minutes; step: changes"]
fn documented_procedures_lose_no_vote_of_real_nodes_at_a_distance() {
    namespaces::isolated(|| {
        let machines = Machines::distant(Duration::from_millis(100));
        let mut validator = Validator::new(machines, REAL_CHAIN, set_up_with_relay);
        add_chain(&mut validator);
        change_members(&mut validator);
        operate(&mut validator);
        back_up_and_restore(&mut validator);
        pause_and_resume(&mut validator);
        move_out(&mut validator);
    });
}

type NewChain = fn(&str, Ipv4Addr) -> Box<dyn Chain>;

const MOCK_CHAIN: NewChain = |id, ip| Box::new(MockChain::new(id, ip));
const REAL_CHAIN: NewChain = |id, ip| Box::new(RealChain::new(id, ip));

fn set_up_with_relay(machines: &mut Machines) {
    setup::with_relay(machines, |_| {});
}

/// Three cosigners, and the chains for which they sign.
struct Validator {
    /// Declared before the machines, so that the nodes stop while they still have a signer.
    chains: Vec<Box<dyn Chain>>,
    machines: Machines,
    new_chain: NewChain,
}

impl Validator {
    fn with_mock_nodes() -> Self {
        Self::new(Machines::new(), MOCK_CHAIN, set_up_with_relay)
    }

    /// Follows `docs/setup.md` and `docs/migrate.md`.
    fn new(mut machines: Machines, new_chain: NewChain, set_up: fn(&mut Machines)) -> Self {
        let mut chain = new_chain(CHAIN, machines.node_ip());
        machines.map_address("10.0.0.1:26659", &chain.signer_address());
        machines.map_address("10.0.0.2:26657", &chain.rpc_address());
        machines.write("10.0.0.1", "root/.gaia/config/priv_validator_key.json", &chain.key_file());

        set_up(&mut machines);
        move_in(&mut machines, chain.as_mut());
        Self { chains: vec![chain], machines, new_chain }
    }

    /// Runs `procedure`, and asserts that every chain had our vote throughout.
    #[track_caller]
    fn without_lost_votes(&mut self, name: &str, procedure: impl FnOnce(&mut Machines)) {
        let before: Vec<i64> = self.chains.iter().map(|chain| chain.height()).collect();
        procedure(&mut self.machines);

        // Some effects are delayed, such as a cosigner's restart in place.
        self.chains[0].pass_blocks(3);
        self.machines.assert_none_has_exited();
        for (chain, before) in self.chains.iter().zip(before) {
            let heights = before + 1..=chain.height();
            let lost: Vec<i64> = heights.filter(|height| chain.has_lost_vote(*height)).collect();
            assert!(lost.is_empty(), "{name}: {} lacks our vote at {lost:?}", chain.id());
        }
    }

    /// Like [`Self::without_lost_votes`], except on the last chain, which `procedure` gets.
    #[track_caller]
    fn on_last_chain(&mut self, name: &str, procedure: impl FnOnce(&mut Machines, &mut dyn Chain)) {
        let mut chain = self.chains.pop().unwrap();
        self.without_lost_votes(name, |machines| procedure(machines, chain.as_mut()));
        self.chains.push(chain);
    }
}

/// The cutover of `docs/migrate.md`.
fn move_in(machines: &mut Machines, chain: &mut dyn Chain) {
    COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));
    machines.run("10.0.0.1", "rm -r .gaia");
    machines.write("10.0.0.1", "root/.gaia/config/priv_validator_key.json", &chain.key_file());
    machines.write("10.0.0.1", "root/.gaia/data/priv_validator_state.json", &chain.stop_node());

    cut_over(machines, &COSIGNERS, &format!("--chain-id {}", chain.id()));
    chain.start_with_cosigners();
    chain.pass_blocks(2);
    chain.wait_for_vote();
}

/// The first steps of `docs/chains.md`.
fn add_chain(validator: &mut Validator) {
    let chain = (validator.new_chain)("osmosis-1", validator.machines.node_ip());
    validator.machines.map_address("10.0.0.4:26659", &chain.signer_address());
    validator.machines.map_address("10.0.0.6:26657", &chain.rpc_address());
    validator.machines.write("desk", "root/osmosis_key.json", &chain.key_file());
    validator.chains.push(chain);

    validator.on_last_chain("add a chain", |machines, chain| {
        import_osmosis_key(machines, &split_without_relay());
        move_in(machines, chain);
    });
}

/// The four steps of `docs/relay.md`.
fn add_relay(validator: &mut Validator) {
    let chain = ChainId::new(CHAIN).unwrap();
    let section = |address: &str| validator_table(&chain, &address);
    let direct = section(&format!("tcp://{}", validator.chains[0].signer_address()));
    let replace_direct = |machines: &mut Machines, machine, sections: &str| {
        let path = machines.path(machine, "var/lib/cosigner/cosigner.toml");
        let settings = fs::read_to_string(&path).unwrap();
        assert!(settings.contains(&direct), "{settings}");
        fs::write(path, settings.replace(&direct, sections)).unwrap();
        machines.run(machine, RELOAD);
    };

    let status = "sudo -u cosigner cosigner status";
    let is_relay_in_state =
        |line: &str, state| line.contains("noise://") && line.split(' ').any(|word| word == state);

    validator.without_lost_votes("add a relay", |machines| {
        let init = Page::open("docs/relay.md").take("cosigner relay init");
        let relay = section(&setup::relay_for_running_cluster(machines, &init));
        for machine in COSIGNERS {
            replace_direct(machines, machine, &format!("{direct}{relay}"));
        }

        let reaches_node =
            |line: &str| is_relay_in_state(line, "waiting") || is_relay_in_state(line, "connected");
        for machine in COSIGNERS {
            let what = || "the relay to reach the node".to_owned();
            wait::until(TIMEOUT, what, || machines.run(machine, status).lines().any(reaches_node));
        }

        let [others @ .., last] = COSIGNERS;
        others.into_iter().for_each(|machine| replace_direct(machines, machine, ""));
        machines.wait_all_can_sign(last);
        machines.run(last, "sudo -u cosigner cosigner drain\nsystemctl start cosigner");
        machines.wait_ready(last);

        let uses_relay = |line: &str| is_relay_in_state(line, "connected");
        wait::until(
            TIMEOUT,
            || "the node to take the relay".to_owned(),
            || {
                let screens = COSIGNERS.map(|it| machines.run(it, status));
                screens.concat().lines().any(uses_relay)
            },
        );
        replace_direct(machines, last, "");
    });
}

/// `docs/operation.md`.
fn operate(validator: &mut Validator) {
    let mut page = Page::open("docs/operation.md");

    let reload = page.take(RELOAD);
    validator.without_lost_votes("reload all cosigners at once", |machines| {
        let id = format!("\nid = \"{CHAIN}\"\n");
        for machine in COSIGNERS {
            let path = machines.path(machine, "var/lib/cosigner/cosigner.toml");
            let settings = fs::read_to_string(&path).unwrap();
            fs::write(path, settings.replace(&id, &format!("{id}give_up_after = \"30s\"\n")))
                .unwrap();
        }
        let screens = COSIGNERS.map(|machine| machines.run_in_background(machine, &reload));
        screens.iter().for_each(|screen| drop(screen.wait_for("\napplied\n")));
        COSIGNERS.iter().for_each(|machine| machines.wait_ready(machine));
        assert!(machines.run("10.0.0.11", &reload).contains("nothing has changed"));
    });

    let [upgrade, check] = ["drain", "status"]
        .map(|command| page.take(&format!("sudo -u cosigner cosigner {command}")));
    validator.without_lost_votes("upgrade", |machines| {
        for machine in COSIGNERS {
            machines.wait_all_can_sign(machine);
            assert!(machines.run(machine, &upgrade).contains("stopped"));
            machines.wait_ready(machine);
            assert!(machines.run(machine, &check).contains("\"ready\":true"));
        }
    });

    let announce = page.take("sudo -u cosigner cosigner member address");
    validator.without_lost_votes("change an address", |machines| {
        machines.wait_all_can_sign("10.0.0.12");
        machines.stop("10.0.0.12");
        machines.move_to_new_address("10.0.0.12");
        machines.start("10.0.0.12");
        // Until the announcement, cosigner 1 dials the previous address.
        machines.wait_ready("10.0.0.12");
        assert!(machines.run("10.0.0.12", &announce).contains("All cosigners now use"));
        machines.wait_linked("10.0.0.12");
    });

    let rotate = page.take(PROPOSE);
    validator.without_lost_votes("rotate a certificate", |machines| {
        let changes = machines.completed_changes("10.0.0.12");
        let output = machines.run_typing("10.0.0.12", &rotate, "y\n");
        let approve = page::block("docs/membership.md", APPROVE);
        for machine in ["10.0.0.11", "10.0.0.13"] {
            machines.run_typing(machine, &approve, value_after(&output, "number"));
        }
        wait_for_change(machines, "10.0.0.12", changes);
        machines.wait_ready("10.0.0.12");
    });
}

/// `docs/membership.md`. The cluster ends as it began, as 2-of-3.
fn change_members(validator: &mut Validator) {
    let mut page = Page::open("docs/membership.md");

    let reshare = page.take("sudo -u cosigner cosigner reshare");
    validator.without_lost_votes("reshare", |machines| {
        assert!(machines.run("10.0.0.12", &reshare).contains("2-of-3, generation 2"));
    });

    let steps = ChangeSteps {
        approve: page.take(APPROVE),
        invite: page.take("sudo -u cosigner cosigner invite"),
        join: page.take("cosigner join"),
    };
    let [add, replace, remove, threshold] = [PROPOSE; 4].map(|prefix| page.take(prefix));
    let both = ["10.0.0.12", "10.0.0.13"];

    // The accident itself may cost votes, if the machine held a node's connection.
    validator.machines.destroy("10.0.0.13");
    for chain in &validator.chains {
        chain.pass_blocks(3);
        chain.wait_for_vote();
    }
    validator.machines.reconnect("10.0.0.13");
    validator.without_lost_votes("replace a lost machine", |machines| {
        steps.admit(machines, "10.0.0.13", &replace, &["10.0.0.12"]);
    });
    validator.without_lost_votes("sign with the new machine", |machines| {
        machines.wait_all_can_sign("10.0.0.11");
        machines.stop("10.0.0.11");
    });
    validator.machines.start("10.0.0.11");
    validator.machines.wait_all_can_sign("10.0.0.11");

    validator.without_lost_votes("add a cosigner", |machines| {
        steps.admit(machines, "10.0.0.14", &add, &both);
    });
    validator.without_lost_votes("remove a cosigner", |machines| {
        steps.change(machines, &remove, &both);
        machines.stop("10.0.0.14");
    });

    for (propose, expected) in [(&threshold, "3-of-3"), (&threshold.replace('3', "2"), "2-of-3")] {
        validator.without_lost_votes("change the threshold", |machines| {
            steps.change(machines, propose, &both);
            let list = machines.run("10.0.0.11", "sudo -u cosigner cosigner member list");
            assert!(list.contains(expected), "{list}");
        });
    }
}

/// The blocks that all membership changes share. Cosigner 1 proposes each change.
pub struct ChangeSteps {
    pub approve: String,
    pub invite: String,
    pub join: String,
}

impl ChangeSteps {
    /// Makes a change that needs no new machine.
    fn change(&self, machines: &mut Machines, propose: &str, approvers: &[&'static str]) {
        let changes = self.agree(machines, propose, approvers, "y");
        changes
            .into_iter()
            .for_each(|(machine, before)| wait_for_change(machines, machine, before));
    }

    /// Makes a change in which the machine `new` joins.
    pub fn admit(
        &self,
        machines: &mut Machines,
        new: &'static str,
        propose: &str,
        approvers: &[&'static str],
    ) {
        let invitation = machines.run("10.0.0.11", &self.invite);
        let invitation = invitation.lines().next().unwrap();
        let join = self.join.replace("10.0.0.14", new).replace("INVITATION", invitation);
        let screen = machines.run_in_background(new, &format!("timeout 120 {join}"));

        let output = screen.wait_for("Waiting");
        let fingerprint = value_after(&output, "line").split(' ').nth(1).unwrap();
        let propose = propose.replace("10.0.0.14", new).replace("sha256:…", fingerprint);
        let mut changes = self.agree(machines, &propose, approvers, value_after(&output, "number"));
        changes.push((new, machines.completed_changes(new)));

        screen.wait_for("Start it");
        machines.start(new);
        changes
            .into_iter()
            .for_each(|(machine, before)| wait_for_change(machines, machine, before));
        machines.wait_ready(new);
    }

    /// Proposes and approves. Returns how many changes each participant had completed before.
    fn agree(
        &self,
        machines: &mut Machines,
        propose: &str,
        approvers: &[&'static str],
        typed: &str,
    ) -> Vec<(&'static str, usize)> {
        let participants = ["10.0.0.11"].iter().chain(approvers);
        let changes = participants.map(|it| (*it, machines.completed_changes(it))).collect();

        machines.run_typing("10.0.0.11", propose, typed);
        for machine in approvers {
            machines.run_typing(machine, &self.approve, typed);
        }
        changes
    }
}

/// `docs/recovery.md`.
fn back_up_and_restore(validator: &mut Validator) {
    let back_up = with_passphrase(&page::block("docs/recovery.md", BACKUP));
    let restore = with_passphrase(&page::block("docs/recovery.md", "cosigner restore"));

    validator.without_lost_votes("back up", |machines| {
        machines.run("10.0.0.12", &back_up);
        machines.run("10.0.0.12", "mv /var/tmp/cosigner-1.backup cosigner-2.backup");
    });
    validator.without_lost_votes("restore a lost disk", |machines| {
        machines.wait_all_can_sign("10.0.0.12");
        machines.reboot("10.0.0.12");
        fs::remove_dir_all(machines.path("10.0.0.12", "var/lib/cosigner")).unwrap();
        let output = machines.run("10.0.0.12", &restore);
        assert!(output.contains("the backup is current"), "{output}");
        machines.wait_ready("10.0.0.12");
    });
}

/// `docs/chains.md`, on the chain that [`add_chain`] has added.
fn pause_and_resume(validator: &mut Validator) {
    validator.on_last_chain("pause and resume a chain", |machines, chain| {
        machines.wait_all_can_sign("10.0.0.11");
        let list = machines.run("10.0.0.11", &chain_block("list"));
        assert!(list.contains("3, need 2"), "{list}");

        let ceiling = chain.reachable_ceiling();
        let height = ceiling.unwrap_or(PRINTED_CEILING).to_string();
        let pause = chain_block("pause").replace(&PRINTED_CEILING.to_string(), &height);
        assert!(propose_and_approve(machines, &pause).contains("is paused"));
        if let Some(ceiling) = ceiling {
            chain.pass_blocks(ceiling + 1 - chain.height());
            assert!(!chain.has_lost_vote(ceiling) && chain.has_lost_vote(ceiling + 1));
        }

        assert!(propose_and_approve(machines, &chain_block("resume")).contains("is resumed"));
        chain.wait_for_vote();
    });
}

/// `docs/migrate/out.md`, on the chain that [`add_chain`] has added.
fn move_out(validator: &mut Validator) {
    let mut page = Page::open("docs/migrate/out.md");
    // `documented_export_from_stopped_cosigners_moves_the_key` runs this.
    drop(page.take(STATE_EXPORT));
    validator.on_last_chain("move a chain out", |machines, chain| {
        machines.run("10.0.0.1", &page.take("systemctl stop"));
        chain.stop_node();
        machines.write("10.0.0.1", "root/priv_validator_key.json", &chain.key_file());

        let export = page.take("ssh").replace(CHAIN, chain.id());
        let screen = machines.run_in_background("10.0.0.1", &export);
        screen.wait_for("Waiting");
        machines.run("10.0.0.12", &page.take(APPROVE));
        screen.wait_for("The next signer may start now");
        screen.wait_for("was removed from all cosigners");
        COSIGNERS.iter().for_each(|machine| machines.wait_chain_unloaded(machine, chain.id()));
        COSIGNERS.iter().for_each(|machine| machines.wait_all_can_sign(machine));

        machines.run("10.0.0.1", &page.take("install"));
        let state = machines.path("10.0.0.1", "root/.gaia/data/priv_validator_state.json");
        chain.continue_with_key_file(&fs::read_to_string(state).unwrap());
    });
    validator.chains.pop();
}

fn chain_block(command: &str) -> String {
    page::block("docs/chains.md", &format!("{CHAIN_COMMAND} {command}"))
}

/// Runs a `chain` command on cosigner 1, and returns the output of its approval on cosigner 2.
fn propose_and_approve(machines: &mut Machines, command: &str) -> String {
    COSIGNERS.iter().for_each(|machine| machines.wait_linked(machine));
    machines.run("10.0.0.11", command);
    machines.run("10.0.0.12", &page::block("docs/migrate/out.md", APPROVE))
}

/// Returns the rest of the first line that starts with `label`.
pub fn value_after<'s>(output: &'s str, label: &str) -> &'s str {
    output.lines().find_map(|line| line.strip_prefix(label)).unwrap().trim()
}

/// Waits until the machine has completed more changes than `before`.
fn wait_for_change(machines: &Machines, machine: &str, before: usize) {
    let is_complete = || machines.completed_changes(machine) > before;
    wait::until(2 * TIMEOUT, || machines.log(machine), is_complete);
}
