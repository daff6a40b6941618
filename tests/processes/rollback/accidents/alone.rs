//! Accident schedules for a standalone signer with two chains. The signer is stopped between steps.
//!
//! A schedule is a random sequence of runs, disk images, restores, reboots and handovers of a chain
//! to another signer. It fails if a height can be signed twice.

use std::fs;

use cosigner::types::PublicKey;
use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::MockNode;
use support::rng::Rng;
use support::{key, wait};

use super::{Chain, Images, Outcome, TIMEOUT, export, reboot, run_state_command};

const STEPS: u32 = 24;
const SIGNER: usize = 1;

struct StandaloneScenario {
    cluster: Cluster,
    /// `cosigner.toml` without any chain.
    settings: String,
    chains: Vec<ServedChain>,
    images: Images,
    /// The disk was restored since the last start.
    is_restored: bool,
    /// The machine was rebooted since the last start.
    is_rebooted: bool,
    votes: u32,
}

struct ServedChain {
    chain: Chain,
    /// The chain's tables in `cosigner.toml`.
    tables: String,
    /// Another signer has taken over the chain.
    is_handed_over: bool,
}

/// Runs one random schedule.
pub fn schedule(rng: &mut Rng) -> Outcome {
    let mut scenario = StandaloneScenario::new();
    scenario.run(rng)?;
    scenario.images.take(&scenario.cluster, SIGNER);

    for _ in 0..STEPS {
        let chain = rng.below(2);
        match rng.below::<u8>(16) {
            0..=4 => scenario.run(rng)?,
            5..=6 => scenario.images.take(&scenario.cluster, SIGNER),
            7..=9 => {
                scenario.images.restore(&scenario.cluster, SIGNER, rng);
                scenario.is_restored = true;
            }
            10 => {
                reboot(&scenario.cluster, SIGNER);
                scenario.is_rebooted = true;
            }
            11 => scenario.export(chain)?,
            12 => scenario.hand_over_by_removal(chain, rng)?,
            13..=14 => scenario.set_configured(chain, true),
            _ => scenario.take_back(chain),
        }
    }

    scenario.run(rng)?;
    Ok(scenario.votes)
}

impl StandaloneScenario {
    fn new() -> Self {
        let cluster = Cluster::new(ClusterSpec::file(1));
        let settings = format!("[ops]\nlisten = \"{}\"\n", cluster.ops(SIGNER));
        let chains = ["a-1", "b-1"].map(|id| ServedChain::new(&cluster, id)).into();
        let images = Images::default();
        let is_restored = false;
        let is_rebooted = false;
        let scenario =
            Self { cluster, settings, chains, images, is_restored, is_rebooted, votes: 0 };

        scenario.write_settings(|_| true);
        for id in scenario.chains.iter().map(|served| served.chain.id) {
            run_state_command(
                &scenario.cluster,
                SIGNER,
                "",
                &["init", "--chain-id", id, "--never-signed"],
            )
            .unwrap();
        }
        scenario
    }

    fn write_settings(&self, is_configured: impl Fn(usize) -> bool) {
        let configured_chains =
            self.chains.iter().enumerate().filter(|(chain, _)| is_configured(*chain));
        let text = configured_chains
            .fold(self.settings.clone(), |text, (_, served)| text + &served.tables);
        fs::write(self.cluster.home(SIGNER).join("cosigner.toml"), text).unwrap();
    }

    fn is_configured(&self, chain: usize) -> bool {
        let text = fs::read_to_string(self.cluster.home(SIGNER).join("cosigner.toml")).unwrap();
        text.contains(&self.chains[chain].tables)
    }

    /// Adds a chain's tables to `cosigner.toml`, or removes them.
    fn set_configured(&self, chain: usize, is_configured: bool) {
        println!("  {} is in cosigner.toml: {is_configured}", self.chains[chain].chain.id);
        let other = self.is_configured(1 - chain);
        self.write_settings(|index| if index == chain { is_configured } else { other });
    }

    /// Starts the signer, requests a conflicting vote and a new vote on each chain, and kills it. A
    /// chain that is handed over gets only the conflicting request.
    fn run(&mut self, rng: &mut Rng) -> Result<(), String> {
        // After a reboot, the signer cannot detect a restore, so the operator must act first
        // (docs/limits.md).
        if self.is_restored && self.is_rebooted {
            (0..2).for_each(|chain| self.raise_or_remove(chain));
        }

        if !self.start(rng) {
            return Ok(());
        }
        (self.is_restored, self.is_rebooted) = (false, false);

        for index in
            (0..2).filter(|chain_index| self.is_configured(*chain_index)).collect::<Vec<usize>>()
        {
            let ServedChain { chain, is_handed_over, .. } = &mut self.chains[index];
            chain.check_conflict_refused(&self.cluster)?;
            if !*is_handed_over {
                self.votes += chain.advance();
            }
        }

        self.cluster.kill(SIGNER);
        Ok(())
    }

    /// Starts the signer, and returns whether it is running. If it refuses to start, the operator
    /// follows its message for one chain and tries again.
    fn start(&mut self, rng: &mut Rng) -> bool {
        for _ in 0..3 {
            let before = self.cluster.log(SIGNER).len();
            self.cluster.start(SIGNER);
            let is_running = wait::some(
                TIMEOUT,
                || "the signer to start or exit".to_owned(),
                || match self.cluster.ended(SIGNER) {
                    Some(_) => Some(false),
                    None => self.cluster.get(SIGNER, "/livez").map(|_| true),
                },
            );
            println!("  start: runs {is_running}");
            if is_running {
                return true;
            }

            self.cluster.wait_ended(SIGNER);
            let new_log = self.cluster.log(SIGNER).split_off(before);
            let is_named_in_error = |index: &usize| {
                new_log.contains(&format!("--chain-id {} --height H", self.chains[*index].chain.id))
            };
            let chains_to_raise: Vec<usize> = (0..2).filter(is_named_in_error).collect();
            if chains_to_raise.is_empty() {
                break;
            }

            self.raise_or_remove(rng.pick(&chains_to_raise));
        }
        false
    }

    fn raise_or_remove(&mut self, chain: usize) {
        if self.chains[chain].is_handed_over {
            self.set_configured(chain, false)
        } else {
            self.raise(chain)
        }
    }

    /// Raises the watermark to a height that the chain has not reached yet, and advances the chain
    /// to that height.
    fn raise(&mut self, chain: usize) {
        let chain = &mut self.chains[chain].chain;
        chain.height += 1;
        let height = chain.height.to_string();
        run_state_command(
            &self.cluster,
            SIGNER,
            "",
            &["raise", "--chain-id", chain.id, "--height", &height],
        );
    }

    fn export(&mut self, index: usize) -> Result<(), String> {
        let served = &mut self.chains[index];
        if served.is_handed_over {
            return Ok(());
        }

        if let Some(height) = export(&self.cluster, SIGNER, served.chain.id) {
            served.chain.check_export(height)?;
            served.sign_with_other_signer();
        }
        Ok(())
    }

    /// Removes a chain from the settings. As docs/chains.md says, the next signer starts only once
    /// `state show` reports the chain as handed over.
    fn hand_over_by_removal(&mut self, chain: usize, rng: &mut Rng) -> Result<(), String> {
        self.set_configured(chain, false);
        self.run(rng)?;

        let shown = run_state_command(&self.cluster, SIGNER, "", &["show"]).unwrap_or_default();
        let served = &mut self.chains[chain];
        let mut sections = shown.split("\n\n").filter(|section| section.contains(served.chain.id));
        if sections.any(|section| section.contains("handed over")) && !self.is_restored {
            served.sign_with_other_signer();
        }
        Ok(())
    }

    /// Takes a chain back after the other signer has stopped permanently.
    fn take_back(&mut self, chain: usize) {
        self.chains[chain].is_handed_over = false;
        self.set_configured(chain, true);
        self.raise(chain);
    }
}

impl ServedChain {
    fn new(cluster: &Cluster, id: &'static str) -> Self {
        let file = cluster.directory().join(format!("{id}.json"));
        let public = PublicKey::ed25519(key::write_throwaway(&file));
        let mut mock_node = MockNode::listen_for(id);
        mock_node.verify_with(public.clone());

        let tables = format!(
            "\n[[chain]]\nid = \"{id}\"\nkey = {{ backend = \"file\", path = \"{}\" }}\npublic_key = \"{}\"\n\n\
             [[validator]]\nchain_id = \"{id}\"\naddress = \"{}\"\n",
            file.display(),
            public.base64(),
            mock_node.address()
        );

        Self { chain: Chain::new(id, mock_node), tables, is_handed_over: false }
    }

    /// Simulates another signer that takes over the chain and signs two more heights.
    fn sign_with_other_signer(&mut self) {
        println!("  another signer signs for {}", self.chain.id);
        self.is_handed_over = true;
        self.chain.height += 2;
        self.chain.signed = self.chain.height;
    }
}
