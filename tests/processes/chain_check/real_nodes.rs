//! The chain check with real CometBFT nodes. It must suspend a key that another signer uses, and no
//! other key.

use std::path::PathBuf;
use std::{env, fs};

use cosigner_home::config::parse_cluster;
use serde_json::Value;
use support::cli::run_ok;
use support::cluster::{Cluster, ClusterSpec, edit};
use support::comet::{Comet, Signer};
use support::network::Network;
use support::wait::{self, TIMEOUT};
use support::{disk, holders, ports};

fn chain_status(cluster: &Cluster, id: usize) -> Value {
    cluster.try_status(id).map_or(Value::Null, |status| status["chains"][0].clone())
}

fn wait_state(cluster: &Cluster, state: &str) {
    for id in cluster.ids() {
        wait::until(
            TIMEOUT,
            || cluster.log(id),
            || chain_status(cluster, id)["key_state"] == state,
        );
    }
}

/// Builds a cluster from disk images of `original`. Only its addresses differ.
fn clone_cluster(original: &mut Cluster, spec: ClusterSpec) -> Cluster {
    let clone = Cluster::new(spec);
    let path = clone.home(1).join("cluster.toml");
    let list = parse_cluster(&fs::read_to_string(&path).unwrap(), &path).unwrap();
    let addresses: toml::Table = list
        .members()
        .iter()
        .map(|(id, member)| (id.to_string(), member.address.clone().into()))
        .collect();

    for id in clone.ids() {
        for part in ["keys", "state"] {
            let image = disk::snapshot(original, id, part, &format!("{part}-{id}"));
            disk::copy(&image, &clone.home(id).join(part));
        }
        fs::copy(original.home(id).join("cluster.toml"), clone.home(id).join("cluster.toml"))
            .unwrap();

        let line = format!("[node]\naddresses = {}\n", toml::Value::from(addresses.clone()));
        edit(&clone, id, |text| text.replacen("[node]\n", &line, 1));
        // On another machine, the directory of the original's boot record would not exist.
        fs::remove_file(clone.home(id).join("state/witness_dir")).unwrap();
        clone.reboot(id);
    }
    clone
}

#[test]
#[ignore = "needs Go; step: node"]
fn clone_never_signs_and_a_second_signer_suspends_within_two_blocks() {
    let mut nodes: Vec<Comet> = (0..4).map(|_| Comet::init(false)).collect();
    Comet::join(&nodes);
    let mut standby = nodes[1].follower();
    let mut clones_node = nodes[1].follower();
    nodes.iter().chain([&standby, &clones_node]).for_each(|node| node.set_timeout_commit("1s"));

    let key = nodes[0].take_key();
    let rpc = nodes[1].rpc_url();
    let spec = |address: &str| {
        ClusterSpec::new(2, 3)
            .key_file(key.clone())
            .shared_node(address)
            .chain_setting("rpc", rpc.clone())
    };

    let address = format!("tcp://{}", ports::free_address());
    let mut cluster = Cluster::new(spec(&address));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    nodes[0].start(&Signer::Remote(address));
    nodes[1..].iter_mut().for_each(|node| node.start(&Signer::Own));

    let has_voted = |cluster: &Cluster, node: &Comet| {
        let last = node.height() - 1;
        last > 0 && !node.missed(&cluster.public_key(), last).contains(&last)
    };
    wait::until(TIMEOUT, || cluster.log(1), || has_voted(&cluster, &nodes[1]));

    // A second cluster is started from images of the disks, with a node of its own.
    let address = format!("tcp://{}", ports::free_address());
    let mut clone = clone_cluster(&mut cluster, spec(&address));
    nodes[1].wait_blocks(2, TIMEOUT);
    clone.ids().into_iter().for_each(|id| clone.start(id));
    clones_node.start(&Signer::Remote(address));

    let is_refused = |id| chain_status(&clone, id)["counts"]["denied"].as_u64() > Some(0);
    wait::until(TIMEOUT, || clone.log(1), || clone.ids().into_iter().any(is_refused));
    assert!(clone.ids().into_iter().all(|id| chain_status(&clone, id)["counts"]["signed"] == 0));
    wait_state(&cluster, "active");
    drop((clones_node, clone));

    // The validator's node fails, and a standby with the key file takes over.
    nodes[0].kill();
    nodes[1].wait_blocks(2, TIMEOUT);
    let height_before_standby = nodes[1].height() - 1;
    fs::copy(&key, standby.key_file()).unwrap();
    standby.start(&Signer::Own);
    wait_state(&cluster, "suspended");
    let stopped_at = nodes[1].height();

    // A precommit for height H is visible in block H + 1.
    let missed = nodes[1].missed(&cluster.public_key(), stopped_at - 1);
    let suspended_at = chain_status(&cluster, 1)["suspended_height"].as_i64().unwrap();
    let first_foreign = (height_before_standby..suspended_at)
        .find(|height| !missed.contains(height))
        .unwrap_or(suspended_at);
    let visible_at = first_foreign + 1;
    println!(
        "the foreign vote was visible in block {visible_at}, and all had stopped at {stopped_at}"
    );
    assert!(stopped_at <= visible_at + 2);

    standby.kill();
    run_ok(cluster.home(2), &["resume"], "");
    wait_state(&cluster, "active");
}

/// A validator with two nodes, whose cluster is disrupted repeatedly.
struct Soak {
    cluster: Cluster,
    network: Network,
    nodes: [Comet; 2],
    addresses: [String; 2],
    disruptions: usize,
}

impl Soak {
    /// Lets the cosigners examine some blocks, and asserts that none was suspended or is still
    /// withholding signatures.
    fn observe(&mut self) {
        self.cluster.wait_all_ready();
        self.nodes[0].wait_blocks(20, TIMEOUT);
        for id in self.cluster.running() {
            let is_explained =
                |status: &Value| status["chain_check"]["unexplained_height"].is_null();
            let status = || Some(chain_status(&self.cluster, id)).filter(is_explained);
            let status = wait::some(TIMEOUT, || self.cluster.log(id), status);
            let check = &status["chain_check"];
            let has_no_alarm = status["suspended_height"].is_null()
                && check["foreign_height"].is_null()
                && check["held_height"].is_null();
            assert!(has_no_alarm, "member {id}: {status}");
        }
        self.disruptions += 1;
    }

    /// Cuts a cosigner off until it has read votes that the others signed without it.
    fn partition(&mut self, id: usize) {
        self.network.cut_off(id);
        let compared = || chain_status(&self.cluster, id)["compared_height"].as_i64();
        let height = self.nodes[0].height() + 10;
        wait::until(TIMEOUT, || self.cluster.log(id), || compared() >= Some(height));
    }

    /// Applies the disruption for this round: a restart, reboot, reload, reshare, rollback, power
    /// cut, change of members or threshold, partition, or loss of the quorum.
    fn disrupt(&mut self, round: usize) {
        let cluster = &mut self.cluster;
        let ids = [1, 2, 3];
        let id = ids[round / 10 % 3];
        let others = ids.into_iter().filter(|other| *other != id);
        match round % 10 {
            0 => cluster.restart(id),
            1 => {
                cluster.kill(id);
                cluster.reboot(id);
                cluster.start(id);
            }
            2 => {
                let line = format!("[[chain]]\nbech32_prefix = \"round{round}\"\n");
                let unset = |text: String| {
                    text.lines()
                        .filter(|setting| !setting.starts_with("bech32_prefix"))
                        .map(|setting| format!("{setting}\n"))
                        .collect::<String>()
                };
                edit(cluster, id, |text| unset(text).replacen("[[chain]]\n", &line, 1));
                holders::reload(cluster, id);
            }
            3 => drop(holders::reshare(cluster, id, &[]).unwrap()),
            4 => {
                let image = disk::snapshot(cluster, id, "state", "image");
                self.nodes[0].wait_blocks(20, TIMEOUT);
                cluster.kill(id);
                disk::restore_state(cluster, id, &image);
                cluster.start(id);
            }
            5 => {
                ids.into_iter().for_each(|id| cluster.kill(id));
                ids.into_iter().for_each(|id| cluster.reboot(id));
                ids.into_iter().for_each(|id| cluster.start(id));
            }
            7 => {
                self.partition(id);
                self.network.heal(id);
            }
            // Cosigner `id` sees votes while it is cut off. Their signers are killed and forget
            // them, and then return one at a time.
            8 => {
                self.partition(id);
                others.clone().for_each(|other| self.cluster.kill(other));
                self.network.heal(id);
                for other in others {
                    self.cluster.start(other);
                    self.observe();
                }
            }
            9 => {
                others.clone().for_each(|other| cluster.kill(other));
                let is_alone = || chain_status(cluster, id)["able"].as_array().unwrap().len() == 1;
                wait::until(TIMEOUT, || cluster.log(id), is_alone);
                others.for_each(|other| cluster.start(other));
            }
            // Join only once: a second joiner would get the same member ID, which `Cluster` cannot
            // reuse.
            _ if round == 6 => {
                let (new, _) = holders::join(cluster, &self.addresses[0]);
                self.observe();
                holders::leave(&mut self.cluster, &[new]);
            }
            _ => {
                holders::all_reshare(cluster, &ids, &["--threshold", "3"]);
                self.observe();
                holders::all_reshare(&self.cluster, &ids, &["--threshold", "2"]);
            }
        }
        self.observe();
    }
}

/// Upgrades, restarts, rollbacks, reshares and partitions never cause a false suspension, and voting
/// resumes without an operator after each.
#[test]
#[ignore = "needs Go, an earlier release and minutes; step: soak"]
fn cluster_disruptions_never_cause_a_false_suspension() {
    let blocks: i64 =
        env::var("COSIGNER_TEST_BLOCKS").map_or(2000, |blocks| blocks.parse().unwrap());
    let released_binary: PathBuf =
        env::var_os("COSIGNER_TEST_RELEASED").expect("a path from scripts/released").into();

    let first = Comet::init(false);
    let second = first.follower();
    let mut nodes = [first, second];
    for node in &nodes {
        node.set_timeout_commit("20ms");
        // Otherwise the second node falls behind, and never asks for the same votes.
        node.set_consensus("peer_gossip_sleep_duration", "3ms");
    }

    let addresses =
        [format!("tcp://{}", ports::free_address()), format!("tcp://{}", ports::free_address())];
    let spec = ClusterSpec::new(2, 3).made_by(&released_binary).key_file(nodes[0].take_key());
    let spec = spec.chain_setting("rpc", nodes[0].rpc_url());
    let mut cluster = Cluster::new(spec.shared_node(&addresses[0]).shared_node(&addresses[1]));
    let network = Network::proxied(&cluster);
    cluster.ids().into_iter().for_each(|id| cluster.start_as(id, &released_binary));
    for (node, address) in nodes.iter_mut().zip(&addresses) {
        node.start(&Signer::Remote(address.clone()));
    }

    let mut soak = Soak { cluster, network, nodes, addresses, disruptions: 0 };
    for id in [3, 1, 2] {
        soak.observe();
        soak.cluster.terminate(id);
        soak.cluster.start(id);
        soak.observe();
        soak.partition(id);
        soak.network.heal(id);
    }

    for round in 0.. {
        if soak.nodes[0].height() >= blocks {
            break;
        }
        soak.disrupt(round);
        let next = soak.nodes[0].height() + blocks / 100;
        while soak.nodes[0].height() < next {
            soak.nodes[0].wait_blocks(10, TIMEOUT);
        }
    }

    let height = soak.nodes[0].height();
    let is_compared = || chain_status(&soak.cluster, 1)["compared_height"].as_i64() >= Some(height);
    wait::until(TIMEOUT, || soak.cluster.log(1), is_compared);
    soak.observe();
    soak.nodes.iter_mut().for_each(Comet::assert_healthy);
    println!(
        "{height} blocks, {} troubles, no suspension; the second node is at {}",
        soak.disruptions,
        soak.nodes[1].height()
    );
}
