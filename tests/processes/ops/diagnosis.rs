//! The diagnosis as a whole, with 20 chains that are voting. For each fault, and for pairs of them,
//! the first finding must name the fault on every cosigner that can know it, and its remedy must
//! bring all chains back.

mod faults;

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use faults::Fault;
use support::cli::{output_of, run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::findings::{command_in, get, wait_finding};
use support::key;
use support::mock_node::MockNode;
use support::network::Network;
use support::paced_node::{Pace, PacedNode};
use support::rig::Rig;
use support::second_chain::add_chains;
use support::wait::{self, TIMEOUT};

const BLOCK_INTERVAL: Duration = Duration::from_secs(3);

/// A 2-of-3 cluster with a voting node for each of its chains.
struct Site {
    /// Each chain ID with its running node, or with `Err(address)` while that node is down.
    nodes: Vec<(String, Result<PacedNode, String>)>,
    pace: Pace,
    cluster: Cluster,
    network: Network,
}

fn add_nineteen_chains(cluster: &Cluster) -> Vec<(String, MockNode)> {
    let names: Vec<String> = (1..20).map(|number| format!("zone-{number:02}")).collect();
    let nodes = add_chains(cluster, &names.iter().map(String::as_str).collect::<Vec<_>>());
    names.into_iter().zip(nodes).collect()
}

fn findings(cluster: &Cluster, id: usize) -> Vec<Value> {
    let status = cluster.try_status(id);
    status.map(|status| status["findings"].as_array().unwrap().clone()).unwrap_or_default()
}

/// Whether a cosigner's first finding has this code. It may not have any finding yet.
fn starts_with(cluster: &Cluster, id: usize, code: &str) -> bool {
    findings(cluster, id).first().is_some_and(|first| first["word"] == code)
}

/// The chains whose remedy for a `placement` finding is a restart of their node.
fn nodes_to_restart(status: &Value) -> impl Iterator<Item = String> {
    let asks_for_restart = |found: &&Value| {
        found["word"] == "placement"
            && found["remedy"].as_str().unwrap().starts_with("restart the node")
    };
    let findings = status["findings"].as_array().unwrap().iter().filter(asks_for_restart);
    findings.map(|found| found["chain_id"].as_str().unwrap().to_owned())
}

impl Site {
    fn start() -> Self {
        let mut first = MockNode::listen();
        let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&first.address()));
        first.verify_with(cluster.public_key());
        let mut nodes = add_nineteen_chains(&cluster);
        nodes.push((CHAIN.to_owned(), first));
        let network = Network::proxied(&cluster);
        cluster.start_all();

        let pace = Pace::new(1, BLOCK_INTERVAL);
        let nodes = nodes.into_iter().map(|(id, node)| (id, Ok(PacedNode::start(node, pace))));
        let mut site = Self { nodes: nodes.collect(), pace, cluster, network };
        site.wait_healthy();
        site
    }

    fn node(&mut self, chain: &str) -> &mut Result<PacedNode, String> {
        &mut self.nodes.iter_mut().find(|(id, _)| id == chain).unwrap().1
    }

    fn stop_node(&mut self, chain: &str) {
        let address = self.node(chain).as_ref().unwrap().address().to_owned();
        *self.node(chain) = Err(address);
    }

    fn start_node(&mut self, chain: &str) {
        let mut node = MockNode::listen_as(self.node(chain).as_ref().err().unwrap(), chain);
        node.verify_with(match chain {
            CHAIN => self.cluster.public_key(),
            _ => key::public_of(&self.cluster.directory().join(format!("{chain}.json"))),
        });
        *self.node(chain) = Ok(PacedNode::start(node, self.pace));
    }

    /// Waits until all chains sign again. The votes that a fault has cost stay a warning.
    fn wait_healthy(&mut self) {
        let signed = |node: &PacedNode| node.votes().iter().filter(|it| it.took.is_some()).count();
        let nodes = || self.nodes.iter().map(|(id, node)| (id, node.as_ref().unwrap()));
        let before: Vec<usize> = nodes().map(|(_, node)| signed(node)).collect();
        for ((chain, node), before) in nodes().zip(before) {
            let describe = || format!("{chain} to sign: {}", get(&self.cluster, 1, "/"));
            wait::until(TIMEOUT, describe, || signed(node) > before);
        }

        let chains = self.nodes.len();
        let is_past =
            |found: &Value| found["word"] == "votes_missed" && found["level"] == "warning";
        let is_healthy = |status: Value| {
            status["ready"] == true
                && status["chains"].as_array().unwrap().len() == chains
                && status["findings"].as_array().unwrap().iter().all(is_past)
        };

        // A fault during a handover can leave a node misplaced until it restarts.
        let mut restarted = BTreeSet::new();
        for id in self.cluster.ids() {
            while let Some(chain) = wait::some(
                TIMEOUT,
                || get(&self.cluster, id, "/"),
                || {
                    let status = self.cluster.try_status(id)?;
                    let chain = nodes_to_restart(&status).find(|chain| !restarted.contains(chain));
                    (chain.is_some() || is_healthy(status)).then_some(chain)
                },
            ) {
                self.stop_node(&chain);
                self.start_node(&chain);
                restarted.insert(chain);
            }
        }
    }

    /// Waits until the first finding on cosigner `id` names one of the faults, and each fault is
    /// reported as a root cause. Returns the remedy for each. A fault that is only a symptom of
    /// another needs no finding, and may have `None`.
    fn wait_diagnosis(&self, id: usize, faults: &[Fault]) -> Vec<Option<String>> {
        let describe = || format!("{faults:?} on cosigner {id}: {}", get(&self.cluster, id, "/"));
        wait::some(TIMEOUT, describe, || {
            let findings = findings(&self.cluster, id);
            let first = findings.first()?;
            faults.iter().find(|fault| fault.is_named_by(first))?;

            let remedy = |fault: &Fault| {
                let mut causes = findings.iter().filter(|found| found["caused_by"].is_null());
                let cause = causes.find(|found| fault.is_named_by(found));
                let remedy = cause.map(|cause| cause["remedy"].as_str().unwrap().to_owned());
                (remedy.is_some() || fault.is_symptom()).then_some(remedy)
            };
            faults.iter().map(remedy).collect()
        })
    }

    /// Injects the faults in order, checks the diagnosis, and follows the remedies in reverse.
    fn check(&mut self, faults: &[Fault]) {
        println!("{faults:?}");
        faults.iter().for_each(|fault| fault.inject(self));

        let remedies = self.wait_diagnosis(1, faults);
        self.wait_diagnosis(2, faults);
        // When cosigner 3 is cut off, it sees its peers as offline. When it is killed or frozen, it
        // cannot be asked.
        if faults.contains(&Fault::CutOff) {
            let is_alone = || starts_with(&self.cluster, 3, "member_away");
            wait::until(TIMEOUT, || get(&self.cluster, 3, "/"), is_alone);
        } else if !faults.iter().any(|fault| fault.cosigner() == Some(3)) {
            self.wait_diagnosis(3, faults);
        }

        for (fault, remedy) in faults.iter().zip(remedies).rev() {
            fault.follow(self, &remedy.unwrap_or_default());
        }
        self.wait_healthy();
    }
}

impl Drop for Site {
    /// Each node stops at its next height, so they are stopped together.
    fn drop(&mut self) {
        if !thread::panicking() {
            thread::scope(|scope| {
                self.nodes.drain(..).for_each(|node| drop(scope.spawn(move || drop(node))));
            });
        }
    }
}

#[test]
#[ignore = "needs the processor to itself; step: diagnosis"]
fn first_finding_names_each_fault_and_its_remedy_helps() {
    let mut site = Site::start();
    for fault in Fault::ALL.into_iter().filter(|fault| !fault.is_symptom()) {
        site.check(&[fault]);
    }
}

#[test]
#[ignore = "takes many minutes; step: fault-pairs"]
fn first_finding_names_one_of_each_pair_of_faults_and_the_remedies_help() {
    let mut site = Site::start();
    for (position, first) in Fault::ALL.into_iter().enumerate() {
        for second in Fault::ALL.into_iter().skip(position + 1) {
            // Two faults of the same cosigner are not combined.
            if first.cosigner().is_none() || first.cosigner() != second.cosigner() {
                site.check(&[first, second]);
            }
        }
    }
}

#[test]
#[ignore = "needs the processor to itself; step: diagnosis"]
fn total_outage_is_one_problem_and_a_paused_chain_blocks_no_restart() {
    let mut site = Site::start();
    let outage = [Fault::Offline, Fault::Rebooted];
    outage.iter().for_each(|fault| fault.inject(&mut site));

    for id in [1, 2] {
        let screen = || output_of(&site.cluster, id, &["status"]);
        wait::until(TIMEOUT, screen, || {
            let screen = screen();
            let causes = ["PROBLEM  ", "WARNING  "].map(|level| screen.matches(level).count());
            causes == [1, 0]
                && screen.contains("PROBLEM  cosigner 3 at")
                && screen.contains("as a result: 20 chains (")
                && screen.matches("PROBLEM: member_away\n").count() == 20
        });
    }
    site.cluster.start(3);
    site.wait_healthy();

    // Each listed height has the verdict of the outage, also when it is explained alone.
    let missed = get(&site.cluster, 1, "/missed?chain_id=zone-10");
    let gaps = serde_json::from_str::<Value>(&missed).unwrap()["gaps"].take();
    assert!(gaps.as_array().unwrap().iter().any(|gap| gap["verdict"] == "no_quorum"), "{missed}");
    for gap in gaps.as_array().unwrap() {
        for height in gap["from"].as_i64().unwrap()..=gap["to"].as_i64().unwrap() {
            let single =
                get(&site.cluster, 1, &format!("/explain?chain_id=zone-10&height={height}"));
            assert_eq!(serde_json::from_str::<Value>(&single).unwrap()["verdict"], gap["verdict"]);
        }
    }

    Fault::Paused.inject(&mut site);
    site.wait_diagnosis(1, &[Fault::Paused]);
    for id in site.cluster.ids() {
        let drain = || run(site.cluster.home(id), &["drain"], "").0 == 0;
        wait::until(TIMEOUT, || format!("cosigner {id} to be drained"), drain);
        site.cluster.wait_ended(id);
        site.cluster.start(id);
        for id in site.cluster.ids() {
            let is_ready = || get(&site.cluster, id, "/readyz").starts_with("ready\n");
            wait::until(TIMEOUT, || get(&site.cluster, id, "/readyz"), is_ready);
        }
    }
    let paused = "cosigner_chain_state{chain_id=\"zone-01\",state=\"paused\"} 1";
    wait::until(TIMEOUT, || paused.into(), || get(&site.cluster, 3, "/metrics").contains(paused));
}

/// The nodes do not vote here, because the mock RPC would have to follow them.
#[test]
fn suspension_comes_before_an_offline_cosigner_and_leaves_the_others_ready() {
    let rig = Rig::new(ClusterSpec::new(2, 3));
    let _nodes = add_nineteen_chains(&rig.cluster);
    let mut rig = rig.started();
    rig.commit(rig.foreign(5, 9));
    rig.wait_state("suspended");
    rig.cluster.kill(3);

    for id in [1, 2] {
        wait_finding(&rig.cluster, id, "member_away");
        let holds = || {
            starts_with(&rig.cluster, id, "key_suspended")
                && rig.cluster.status(id)["ready"] == true
        };
        wait::until(TIMEOUT, || get(&rig.cluster, id, "/"), holds);
    }

    rig.cluster.start(3);
    wait::until(TIMEOUT, || rig.cluster.log(3), || rig.cluster.status(3)["ready"] == true);
    let resume = command_in(&wait_finding(&rig.cluster, 1, "key_suspended"), "resume");
    let resume: Vec<&str> = resume.iter().map(String::as_str).collect();
    rig.while_chain_grows(|| run_ok(rig.cluster.home(1), &resume, "y\n"));
    rig.wait_state("active");
}
