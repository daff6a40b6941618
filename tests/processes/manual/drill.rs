//! The drill of `docs/recovery.md`, with a DKG key and real nodes: all three machines are destroyed,
//! two backups are restored, and the third cosigner is replaced.

use std::time::Duration;

use super::machines::Machines;
use super::procedures::{ChangeSteps, value_after};
use super::{
    APPROVE, BACKUP, CHAIN, COSIGNERS, generated_key, keyless_cluster, page, with_passphrase,
};
use support::comet::{Comet, Signer};
use support::network::namespaces;
use support::ports;
use support::wait::{self, TIMEOUT};

pub const RECOVER: &str = "sudo -u cosigner cosigner state recover-cluster";
pub const ACTIVATE: &str = "systemctl enable --now cosigner\nsudo";
const PAGE: &str = "docs/recovery.md";
const PRINTED_ID: &str = "482913577";
const RESTORED: [&str; 2] = ["10.0.0.11", "10.0.0.12"];

#[test]
#[ignore = "needs Go; step: node"]
fn two_backups_of_a_dkg_key_recover_three_destroyed_machines() {
    drill(Machines::new());
}

#[test]
#[ignore = "needs Go and network namespaces; step: changes"]
fn two_backups_recover_three_destroyed_machines_at_a_distance() {
    namespaces::isolated(|| drill(Machines::distant(Duration::from_millis(200))));
}

fn drill(mut machines: Machines) {
    let mut nodes = [(); 2].map(|()| Comet::init(false));
    nodes[1].serve_rpc_on(machines.node_ip());
    let signer = format!("{}:{}", machines.node_ip(), ports::free());
    machines.map_address("10.0.0.1:26659", &signer);

    let keygen = keyless_cluster(&mut machines).take("sudo -u cosigner cosigner keygen");
    COSIGNERS.iter().for_each(|machine| machines.wait_without_key(machine));
    let keygen = format!("{} --rpc {}", keygen.trim_end(), nodes[1].rpc_url());
    let key = generated_key(&machines.run("10.0.0.11", &keygen));
    COSIGNERS.iter().for_each(|machine| machines.wait_all_can_sign(machine));

    // The other validator commits blocks alone.
    nodes[0].set_validator(&key);
    for (node, power) in nodes.iter().zip([1, 19]) {
        node.set_genesis(CHAIN, power);
        node.pace_blocks("1s");
    }
    Comet::join(&nodes);
    let [mut ours, mut other] = nodes;
    other.start(&Signer::Own);
    ours.start(&Signer::Remote(format!("tcp://{signer}")));
    let wait_for_vote = |when: &str| {
        let open = other.height() + 1;
        let has_voted = |height| height > open && other.precommit_flag(&key, height).is_some();
        wait::until(2 * TIMEOUT, || format!("our vote {when}"), || has_voted(other.height() - 1));
    };

    machines.write("desk", "passphrase", "correct horse battery staple");
    for machine in RESTORED {
        machines.run(machine, &with_passphrase(&page::block(PAGE, BACKUP)));
        machines.run(machine, "mv /var/tmp/cosigner-1.backup cosigner-2.backup");
    }
    wait_for_vote("after the backups");

    COSIGNERS.iter().for_each(|machine| machines.destroy(machine));
    recover(&mut machines);
    wait_for_vote("after the recovery");

    replace_third(&mut machines);
    machines.stop("10.0.0.11");
    wait_for_vote("with the new machine");

    ours.assert_healthy();
    other.wait_blocks(2, TIMEOUT);
    assert!(other.evidence().is_empty(), "{:?}", other.evidence());
}

fn recover(machines: &mut Machines) {
    let restore = page::block(PAGE, "cosigner restore");
    for machine in RESTORED {
        machines.reconnect(machine);
        machines.run(machine, &with_passphrase(restore.lines().next().unwrap()));
    }

    let recover = page::block(PAGE, RECOVER).replace(RECOVER, &format!("{RECOVER} --destroyed 3"));
    let (command, word) = recover.trim_end().split_once("# asks to type: ").unwrap();
    let first = machines.run_in_background(RESTORED[0], &format!("{command} --wait 60 <<<{word}"));
    let output = machines.run(RESTORED[1], &recover);
    let id = value_after(&output, "The cluster is recovered. Recovery ID:");
    first.wait_for(id);

    let activate = page::block(PAGE, ACTIVATE).replace(PRINTED_ID, id);
    let (start, begin) = activate.split_once('\n').unwrap();
    RESTORED.iter().for_each(|machine| drop(machines.run(machine, start)));
    RESTORED.iter().for_each(|machine| machines.wait_reasons(machine, <[_]>::is_empty));
    RESTORED.iter().for_each(|machine| drop(machines.run(machine, begin)));
}

fn replace_third(machines: &mut Machines) {
    let block = |prefix| page::block("docs/membership.md", prefix);
    let steps = ChangeSteps {
        approve: block(APPROVE),
        invite: block("sudo -u cosigner cosigner invite"),
        join: block("cosigner join"),
    };
    machines.reconnect("10.0.0.13");
    let replace = block("sudo -u cosigner cosigner propose --replace");
    steps.admit(machines, "10.0.0.13", &replace, &["10.0.0.12"]);
    machines.wait_all_can_sign("10.0.0.11");
}
