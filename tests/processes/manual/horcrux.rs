//! The files of a Horcrux cluster with two chains, and the manual's steps that migrate one chain.
//! Horcrux itself does not run. `scripts/test cutover` runs the page's cutover, so this one is by hand.

use std::sync::{Arc, Mutex};

use cosigner::frost::deal::deal;
use cosigner::types::{PublicKey, Threshold};
use ed25519_dalek::SigningKey;
use getrandom::SysRng;
use support::mock_node::MockNode;
use support::rpc;
use support::states::{Precommit, horcrux_shard};

use super::machines::Machines;
use super::page::{self, Page};
use super::{APPROVE, CHAIN, COSIGNERS, IMPORT, assert_signs_after, mock_node, with_passphrase};

const BEGIN: &str = "cosigner begin --home /var/lib/cosigner --chain-id cosmoshub-4 --from horcrux \
    --state-file $MACHINES/*/root/.horcrux/state/cosmoshub-4_*_state.json";
const MOVE_SHARD: &str =
    "mkdir -p .horcrux/old-signer; mv .horcrux/cosmoshub-4_shard.json .horcrux/old-signer/";

/// The blocks of steps 3 and 5.
pub struct Steps([String; 3]);

impl Steps {
    pub fn take(page: &mut Page) -> Self {
        Self([IMPORT, "cosigner backup", "shred"].map(|prefix| page.take(prefix)))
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
    [
        HorcruxChain::new(machines, CHAIN, 1, ["10.0.0.1:26659", "10.0.0.3:26657"]),
        HorcruxChain::new(machines, "osmosis-1", 2, ["10.0.0.4:26659", "10.0.0.5:26657"]),
    ]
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

    /// Runs the blocks with this chain's ID and addresses. `validator` is what the cosigners dial.
    pub fn migrate(&mut self, machines: &mut Machines, steps: &Steps, validator: &str) {
        let adapt = |block: &str| {
            let block = block.replace(CHAIN, self.id).replace("10.0.0.2:26657", self.addresses[1]);
            block.replace("noise://RELAY_ID@10.0.0.1:26661", validator)
        };
        let [import, backup, destroy] = steps.0.each_ref().map(|block| adapt(block));
        let [begin, move_shard] = [BEGIN, MOVE_SHARD].map(adapt);

        COSIGNERS.iter().for_each(|machine| machines.wait_linked(machine));
        let output = COSIGNERS.map(|machine| machines.run(machine, &import));
        assert!(output[0].contains("cosigner 2 has not imported the key yet"), "{output:?}");
        let next_steps = output[2].split_whitespace().collect::<Vec<_>>().join(" ");
        let (before_destroying, _) = next_steps.split_once("destroy").unwrap();
        assert!(before_destroying.contains("`cosigner cutover`"), "{next_steps}");
        COSIGNERS.iter().for_each(|machine| machines.wait_for_begin(machine));
        machines.write("desk", "passphrase", "correct horse battery staple");
        machines.run(COSIGNERS[0], &with_passphrase(&format!("{backup}rm cosigner.backup")));

        // The RPC exposes state files that were copied while Horcrux was still signing.
        self.vote_with_horcrux();
        let too_early = machines.run("10.0.0.11", &format!("{begin} || echo exit $?"));
        assert!(too_early.contains("exit 3"), "{too_early}");
        self.write_state(machines);

        let output = machines.run("10.0.0.11", &begin);
        assert!(output.contains(&format!("after {}/0/3", self.height)), "{output}");
        machines.run("10.0.0.12", &page::block("docs/migrate.md", APPROVE));
        COSIGNERS.iter().for_each(|machine| machines.wait_ready(machine));
        self.assert_signs_next();

        for machine in COSIGNERS {
            machines.run(machine, &format!("{move_shard}\n{destroy}"));
        }
    }

    #[track_caller]
    pub fn assert_signs_next(&mut self) {
        assert_signs_after(&mut self.node, self.height);
        self.height += 1;
    }
}
