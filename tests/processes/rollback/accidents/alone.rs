//! A node alone with two chains. It is stopped between the steps of a schedule.

use std::fs;

use cosigner::types::PublicKey;

use super::{Chain, Images, Outcome, TIMEOUT, export, reboot, state};
use crate::support::asker::Asker;
use crate::support::cluster::{Cluster, Shape};
use crate::support::rng::Rng;
use crate::support::{key, wait};

const STEPS: u32 = 24;
const NODE: usize = 1;

struct Alone {
    cluster: Cluster,
    /// `cosigner.toml` without any chain.
    settings: String,
    chains: Vec<Served>,
    images: Images,
    /// The disk was restored since the last start.
    is_restored: bool,
    /// The machine was rebooted since the last start.
    is_rebooted: bool,
    votes: u32,
}

struct Served {
    chain: Chain,
    /// Its part of `cosigner.toml`.
    tables: String,
    /// Another signer signs for it.
    is_elsewhere: bool,
}

pub fn schedule(rng: &mut Rng) -> Outcome {
    let mut node = Alone::new();
    node.run(rng)?;
    node.images.take(&node.cluster, NODE);
    for _ in 0..STEPS {
        let chain = rng.below(2);
        match rng.below::<u8>(16) {
            0..=4 => node.run(rng)?,
            5..=6 => node.images.take(&node.cluster, NODE),
            7..=9 => {
                node.images.restore(&node.cluster, NODE, rng);
                node.is_restored = true;
            }
            10 => {
                reboot(&node.cluster, NODE);
                node.is_rebooted = true;
            }
            11 => node.export(chain)?,
            12 => node.hand_over_by_taking_out(chain, rng)?,
            13..=14 => node.list(chain, true),
            _ => node.take_back(chain),
        }
    }
    node.run(rng)?;
    Ok(node.votes)
}

impl Alone {
    fn new() -> Self {
        let cluster = Cluster::new(Shape::file(1));
        let settings = format!("[ops]\nlisten = \"{}\"\n", cluster.ops(NODE));
        let chains = ["a-1", "b-1"].map(|id| Served::new(&cluster, id)).into();
        let (images, is_restored, is_rebooted) = (Images::default(), false, false);
        let node = Self { cluster, settings, chains, images, is_restored, is_rebooted, votes: 0 };
        node.write_settings(|_| true);
        for id in node.chains.iter().map(|it| it.chain.id) {
            state(&node.cluster, NODE, "", &["init", "--chain-id", id, "--never-signed"]).unwrap();
        }
        node
    }

    fn write_settings(&self, is_listed: impl Fn(usize) -> bool) {
        let listed = self.chains.iter().enumerate().filter(|(chain, _)| is_listed(*chain));
        let text = listed.fold(self.settings.clone(), |text, (_, it)| text + &it.tables);
        fs::write(self.cluster.home(NODE).join("cosigner.toml"), text).unwrap();
    }

    fn is_listed(&self, chain: usize) -> bool {
        let text = fs::read_to_string(self.cluster.home(NODE).join("cosigner.toml")).unwrap();
        text.contains(&self.chains[chain].tables)
    }

    /// Puts the tables of a chain into `cosigner.toml`, or takes them out.
    fn list(&self, chain: usize, is_listed: bool) {
        println!("  {} is in cosigner.toml: {is_listed}", self.chains[chain].chain.id);
        let other = self.is_listed(1 - chain);
        self.write_settings(|it| if it == chain { is_listed } else { other });
    }

    /// Starts the node, asks for a conflicting vote and for a new one of each chain, and kills it.
    fn run(&mut self, rng: &mut Rng) -> Result<(), String> {
        // docs/restarts.md: after a reboot, nothing else notices an older disk.
        if self.is_restored && self.is_rebooted {
            (0..2).for_each(|chain| self.raise_or_take_out(chain));
        }
        if !self.start(rng) {
            return Ok(());
        }
        (self.is_restored, self.is_rebooted) = (false, false);
        for index in (0..2).filter(|it| self.is_listed(*it)).collect::<Vec<usize>>() {
            let Served { chain, is_elsewhere, .. } = &mut self.chains[index];
            chain.ask_in_conflict(&self.cluster)?;
            if !*is_elsewhere {
                self.votes += chain.advance();
            }
        }
        self.cluster.kill(NODE);
        Ok(())
    }

    /// Whether the node runs. If it refuses, the operator follows the message for one chain, and tries again.
    fn start(&mut self, rng: &mut Rng) -> bool {
        for _ in 0..3 {
            let before = self.cluster.log(NODE).len();
            self.cluster.start(NODE);
            let runs = wait::some(
                TIMEOUT,
                || "the start".to_owned(),
                || match self.cluster.ended(NODE) {
                    Some(_) => Some(false),
                    None => self.cluster.get(NODE, "/livez").map(|_| true),
                },
            );
            println!("  start: runs {runs}");
            if runs {
                return true;
            }
            self.cluster.wait_ended(NODE);
            let said = self.cluster.log(NODE).split_off(before);
            let is_named = |it: &usize| {
                said.contains(&format!("--chain-id {} --height H", self.chains[*it].chain.id))
            };
            let named: Vec<usize> = (0..2).filter(is_named).collect();
            if named.is_empty() {
                break;
            }
            self.raise_or_take_out(rng.pick(&named));
        }
        false
    }

    fn raise_or_take_out(&mut self, chain: usize) {
        match self.chains[chain].is_elsewhere {
            true => self.list(chain, false),
            false => self.raise(chain),
        }
    }

    /// To a height that the chain has not reached. Then the chain passes it.
    fn raise(&mut self, chain: usize) {
        let chain = &mut self.chains[chain].chain;
        chain.height += 1;
        let height = chain.height.to_string();
        state(&self.cluster, NODE, "", &["raise", "--chain-id", chain.id, "--height", &height]);
    }

    fn export(&mut self, index: usize) -> Result<(), String> {
        let served = &mut self.chains[index];
        if served.is_elsewhere {
            return Ok(());
        }
        if let Some(height) = export(&self.cluster, NODE, served.chain.id) {
            served.chain.check_export(height)?;
            served.sign_elsewhere();
        }
        Ok(())
    }

    /// docs/chains.md: the next signer begins when `state show` says that the chain is handed over.
    fn hand_over_by_taking_out(&mut self, chain: usize, rng: &mut Rng) -> Result<(), String> {
        self.list(chain, false);
        self.run(rng)?;
        let shown = state(&self.cluster, NODE, "", &["show"]).unwrap_or_default();
        let served = &mut self.chains[chain];
        let mut of_chain = shown.split("\n\n").filter(|part| part.contains(served.chain.id));
        if of_chain.any(|part| part.contains("handed over")) && !self.is_restored {
            served.sign_elsewhere();
        }
        Ok(())
    }

    /// The other signer stops for good.
    fn take_back(&mut self, chain: usize) {
        self.chains[chain].is_elsewhere = false;
        self.list(chain, true);
        self.raise(chain);
    }
}

impl Served {
    fn new(cluster: &Cluster, id: &'static str) -> Self {
        let file = cluster.directory().join(format!("{id}.json"));
        let public = PublicKey::ed25519(key::write_throwaway(&file));
        let mut asker = Asker::listen_for(id);
        asker.verify_with(public.clone());
        let tables = format!(
            "\n[[chain]]\nid = \"{id}\"\nkey = {{ backend = \"file\", path = \"{}\" }}\npublic_key = \"{}\"\n\n\
             [[validator]]\nchain_id = \"{id}\"\naddress = \"{}\"\n",
            file.display(),
            public.base64(),
            asker.address()
        );
        Self { chain: Chain::new(id, asker), tables, is_elsewhere: false }
    }

    fn sign_elsewhere(&mut self) {
        println!("  another signer signs for {}", self.chain.id);
        self.is_elsewhere = true;
        self.chain.height += 2;
        self.chain.signed = self.chain.height;
    }
}
