//! The files of a Horcrux cluster with two chains, and the manual's steps that migrate one chain.
//! Horcrux itself does not run.

use std::fs;
use std::sync::{Arc, Mutex};

use cosigner::frost::deal::deal;
use cosigner::types::{PublicKey, Threshold};
use ed25519_dalek::SigningKey;
use getrandom::SysRng;
use support::mock_node::MockNode;
use support::rpc;
use support::states::{Precommit, horcrux_shard};

use super::machines::Machines;
use super::page::Page;
use super::{APPROVE, CHAIN, CHAIN_COMMAND, COSIGNERS, assert_signs_after, mock_node};

/// The blocks of steps 2 to 5.
pub struct Steps([String; 6]);

impl Steps {
    pub fn take(page: &mut Page) -> Self {
        let prefixes =
            ["cosigner share", "systemctl stop", "for i in", APPROVE, CHAIN_COMMAND, "shred"];
        Self(prefixes.map(|prefix| page.take(prefix)))
    }
}

pub struct HorcruxChain {
    id: &'static str,
    seed: [u8; 32],
    /// The addresses of the node and the RPC, as the operator types them.
    addresses: [&'static str; 2],
    node: MockNode,
    blocks: Arc<Mutex<rpc::Chain>>,
    /// The last height that any signer has signed.
    height: i64,
}

/// Writes Horcrux's files on all machines.
pub fn install(machines: &mut Machines) -> [HorcruxChain; 2] {
    let chains = [
        HorcruxChain::new(machines, CHAIN, 1, ["10.0.0.1:26659", "10.0.0.3:26657"]),
        HorcruxChain::new(machines, "osmosis-1", 2, ["10.0.0.4:26659", "10.0.0.5:26657"]),
    ];

    let line = |chain: &HorcruxChain| format!("- privValAddr: {}\n", chain.node.address());
    let config = format!("chainNodes:\n{}", chains.each_ref().map(line).concat());
    for machine in COSIGNERS {
        machines.write(machine, "root/.horcrux/config.yaml", &config);
    }
    chains
}

impl HorcruxChain {
    fn new(
        machines: &mut Machines,
        id: &'static str,
        number: u8,
        addresses: [&'static str; 2],
    ) -> Self {
        let seed = [number; 32];
        let dealt = deal(&seed, Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap();
        for (machine, member) in COSIGNERS.into_iter().zip(1..) {
            let shard = format!("root/.horcrux/{id}_shard.json");
            machines.write(machine, &shard, &horcrux_shard(&dealt, member));
        }

        let key = PublicKey::ed25519(SigningKey::from_bytes(&seed).verifying_key().to_bytes());
        let blocks = Arc::new(Mutex::new(rpc::Chain { id: Some(id), ..rpc::Chain::default() }));
        let url = rpc::serve(&blocks, hex::encode_upper(key.address()));
        machines.map_address(addresses[1], url.trim_start_matches("http://"));
        let node = mock_node(machines, addresses[0], id, key);

        let mut chain = Self { id, seed, addresses, node, blocks, height: 100 * i64::from(number) };
        chain.vote_with_horcrux();
        chain.write_state(machines);
        chain
    }

    /// Adds a block with the validator's vote, and one without.
    fn vote_with_horcrux(&mut self) {
        self.height += 1;
        self.blocks.lock().unwrap().letters = "c".repeat(self.height.try_into().unwrap()) + "a";
    }

    /// Only the second machine has the last vote.
    fn write_state(&self, machines: &Machines) {
        for (machine, behind) in COSIGNERS.into_iter().zip([1, 0, 9]) {
            let last = Precommit::from_seed(self.seed, self.id, self.height - behind, 1);
            let path = |kind: &str| format!("root/.horcrux/state/{}_{kind}_state.json", self.id);
            machines.write(machine, &path("priv_validator"), &last.horcrux());
            machines.write(machine, &path("share_sign"), &last.share());
        }
    }

    /// Runs the blocks with this chain's ID and addresses.
    pub fn migrate(&mut self, machines: &mut Machines, steps: &Steps) {
        let [node, rpc] = self.addresses;
        let [import, retire, begin, approve, list, destroy] = steps.0.each_ref().map(|block| {
            let block = block.replace(CHAIN, self.id);
            block.replace("10.0.0.1:26659", node).replace("10.0.0.2:26657", rpc)
        });

        COSIGNERS.iter().for_each(|machine| machines.wait_linked(machine));
        let output = COSIGNERS.map(|machine| machines.run(machine, &import));
        assert!(output[0].contains("cosigner 2 has not imported the key yet"), "{output:?}");
        let next_steps = output[2].split_whitespace().collect::<Vec<_>>().join(" ");
        let (before_destroying, _) = next_steps.split_once("destroy").unwrap();
        assert!(
            before_destroying.contains("final state files to `cosigner begin`"),
            "{next_steps}"
        );
        COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));

        // The RPC exposes state files that were copied while Horcrux was still signing.
        self.vote_with_horcrux();
        let too_early = machines.run("10.0.0.11", &format!("{} || echo exit $?", begin.trim_end()));
        assert!(too_early.contains("exit 3"), "{too_early}");
        self.write_state(machines);

        for machine in COSIGNERS {
            machines.run(machine, &retire);
            assert_eq!(self.horcrux_has_shard_and_node(machines, machine), [false; 2]);
        }

        let output = machines.run("10.0.0.11", &begin);
        assert!(output.contains(&format!("after {}/0/3", self.height)), "{output}");
        machines.run("10.0.0.12", &approve);
        COSIGNERS.iter().for_each(|machine| machines.wait_ready(machine));
        self.assert_signs_next();

        assert!(machines.run("10.0.0.11", &list).contains(self.id));
        for machine in COSIGNERS {
            machines.run(machine, &destroy);
        }
    }

    fn horcrux_has_shard_and_node(&self, machines: &Machines, machine: &str) -> [bool; 2] {
        let home = machines.path(machine, "root/.horcrux");
        let config = fs::read_to_string(home.join("config.yaml")).unwrap();
        let has_shard = home.join(format!("{}_shard.json", self.id)).exists();
        [has_shard, config.contains(&self.node.address())]
    }

    pub fn assert_served_by_horcrux(&self, machines: &Machines) {
        for machine in COSIGNERS {
            assert_eq!(self.horcrux_has_shard_and_node(machines, machine), [true; 2]);
        }
    }

    #[track_caller]
    pub fn assert_signs_next(&mut self) {
        assert_signs_after(&mut self.node, self.height);
        self.height += 1;
    }
}
