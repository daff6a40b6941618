//! Sets up one cluster that signs for many chains, each with its own key and nodes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use cosigner::privval::{Fields, VoteKind};
use cosigner::types::PublicKey;
use support::cluster::{CHAIN, Cluster, binary, command_of};
use support::key;
use support::node::{Node, content};

/// A chain and its `VALIDATORS` mock nodes.
pub(crate) struct Chain<const VALIDATORS: usize> {
    id: String,
    pub(crate) key: PublicKey,
    /// `None` while a task has taken the nodes to run them.
    pub(crate) nodes: Option<[Node; VALIDATORS]>,
}

/// Creates the chains, and splits a key for each additional chain as an operator would.
pub(crate) async fn make_chains<const VALIDATORS: usize>(
    cluster: &Cluster,
    count: usize,
) -> Vec<Chain<VALIDATORS>> {
    make_chains_with(&binary(), cluster, count).await
}

/// Like [`make_chains`], for homes that another binary has created.
pub(crate) async fn make_chains_with<const VALIDATORS: usize>(
    binary: &Path,
    cluster: &Cluster,
    count: usize,
) -> Vec<Chain<VALIDATORS>> {
    let mut chains = Vec::new();
    for number in 0..count {
        let id = if number == 0 { CHAIN.to_owned() } else { format!("crowd-{number}") };
        let key = if number == 0 {
            cluster.public_key()
        } else {
            add_split_key(binary, cluster, &id, cluster.directory())
        };

        let mut nodes = Vec::new();
        for _ in 0..VALIDATORS {
            nodes.push(Node::listen("tcp://127.0.0.1:0", &id).await.unwrap());
        }
        let nodes: [Node; VALIDATORS] = nodes.try_into().unwrap();
        chains.push(Chain { id, key, nodes: Some(nodes) });
    }
    chains
}

fn add_split_key(binary: &Path, cluster: &Cluster, chain: &str, directory: &Path) -> PublicKey {
    let key_file = directory.join(format!("{chain}.json"));
    let public = key::write_throwaway(&key_file);

    let mut split = command_of(binary);
    split.args(["split-key", "--chain-id", chain, "--threshold", "2", "--never-signed"]);
    split
        .arg("--key-file")
        .arg(&key_file)
        .arg("--join")
        .args(cluster.ids().iter().map(|id| cluster.home(*id)));

    let output = split.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    PublicKey::ed25519(public)
}

/// Assigns the nodes to the cosigners round-robin, and writes them to each `cosigner.toml`.
pub(crate) fn configure<const VALIDATORS: usize>(cluster: &Cluster, chains: &[Chain<VALIDATORS>]) {
    let mut by_member: BTreeMap<usize, Vec<toml::Value>> = BTreeMap::new();
    for (number, chain) in chains.iter().enumerate() {
        for (index, node) in chain.nodes.iter().flatten().enumerate() {
            let mut entry = toml::Table::new();
            entry.insert("chain_id".into(), chain.id.clone().into());
            entry.insert("address".into(), node.address().into());
            by_member.entry(1 + (number + index) % 3).or_default().push(entry.into());
        }
    }

    for (id, validators) in by_member {
        let path = cluster.home(id).join("cosigner.toml");
        let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        config.insert("validator".into(), validators.into());
        fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
    }
}

/// The vote with this number, counting a prevote and a precommit per height from height `first`.
pub(crate) fn vote(first: i64, number: u64) -> Fields {
    let height = first + i64::try_from(number / 2).unwrap();
    let kind = if number.is_multiple_of(2) { VoteKind::Prevote } else { VoteKind::Precommit };
    content::vote(kind, height, 0, content::block(height.cast_unsigned()))
}
