//! Every cosigner reports a problem on every interface, and the suggested remedy fixes it. Each
//! test checks a healthy cluster, breaks something, reads the remedy, applies it, and checks again.

mod blocks;
mod machines;
mod members;
mod other_validator;
mod standing;

use std::fs;

use cosigner::types::PublicKey;
use serde_json::Value;
use support::cli::{output_of, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, command, edit};
use support::findings::{command_in, get, wait_finding};
use support::holders::{admit, reload, reshare, without_reload};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::staged::wait_recovered;
use support::wait::TIMEOUT;
use support::{disk, key, wait};

const SECOND: &str = "second-1";

/// The first finding with this code in a cosigner's `/status`.
fn finding_json(cluster: &Cluster, id: usize, code: &str) -> Option<Value> {
    let status = cluster.status(id);
    status["findings"].as_array()?.iter().find(|finding| finding["word"] == code).cloned()
}

/// The cosigner that a finding is about. Cosigner `id` must be reporting the finding.
#[track_caller]
fn affected_member(cluster: &Cluster, id: usize, code: &str) -> Value {
    finding_json(cluster, id, code).unwrap()["member"].clone()
}

/// A cluster (usually 2-of-3), its mock node, and the last signed height.
struct Scenario {
    cluster: Cluster,
    mock_node: MockNode,
    height: i64,
}

impl Scenario {
    /// Creates the cluster without starting it.
    fn new(spec: ClusterSpec) -> Self {
        let mut mock_node = MockNode::listen();
        let cluster = Cluster::new(spec.shared_node(&mock_node.address()));
        mock_node.verify_with(cluster.public_key());
        Self { cluster, mock_node, height: 0 }
    }

    /// Starts a healthy 2-of-3 cluster.
    fn start_default() -> Self {
        Self::new(ClusterSpec::new(2, 3)).started()
    }

    fn started(mut self) -> Self {
        self.cluster.start_all();
        self.assert_healthy();
        self
    }

    /// Adds a second chain to the stopped cosigners, and returns its mock node.
    fn add_second_chain(&self) -> MockNode {
        let file = self.cluster.directory().join("second.json");
        let mut mock_node = MockNode::listen_for(SECOND);
        mock_node.verify_with(PublicKey::ed25519(key::write_throwaway(&file)));

        let mut split = command();
        split.args(["split-key", "--chain-id", SECOND, "--threshold", "2", "--never-signed"]);
        split.args(["--validator", &mock_node.address(), "--key-file"]).arg(file).arg("--join");
        let homes = self.cluster.ids().into_iter().map(|id| self.cluster.home(id).to_owned());
        assert!(split.args(homes).output().unwrap().status.success());
        mock_node
    }

    #[track_caller]
    fn sign_next(&mut self) {
        self.height += 1;
        let signed =
            self.mock_node.ask(&NodeRequest::new(Kind::Precommit, self.height, [7; 32]), TIMEOUT);
        assert!(matches!(signed, SignOutcome::Signed(_)), "{signed:?}");
    }

    /// Gets a vote signed, and waits until no cosigner reports a finding other than those in
    /// `known`. If `known` is empty, it also checks `/readyz`, the status page, the metrics and
    /// `status`.
    #[track_caller]
    fn assert_healthy_except(&mut self, known: &[&str]) {
        self.sign_next();

        for id in self.cluster.ids() {
            let cluster = &self.cluster;
            let is_known = |finding: &Value| known.contains(&finding["word"].as_str().unwrap());
            let has_none =
                |status: Value| status["findings"].as_array().unwrap().iter().all(is_known);
            let is_healthy = || {
                get(cluster, id, "/readyz") == "ready\n"
                    && get(cluster, id, "/").contains("all is well")
                    && !get(cluster, id, "/metrics").contains("cosigner_finding{")
                    && !["WARNING", "PROBLEM"]
                        .iter()
                        .any(|level| output_of(cluster, id, &["status"]).contains(level))
            };

            let holds = || {
                cluster.try_status(id).is_some_and(has_none) && (!known.is_empty() || is_healthy())
            };
            wait::until(
                TIMEOUT,
                || format!("member {id}; it says {}", get(cluster, id, "/")),
                holds,
            );
        }
    }

    #[track_caller]
    fn assert_healthy(&mut self) {
        self.assert_healthy_except(&[]);
    }

    /// Runs the command in `text` that starts with `words`, with `height` for `H`. Returns its
    /// output.
    fn run(&self, id: usize, text: &str, words: &str, height: i64) -> String {
        let args = command_in(text, words).into_iter();
        let args: Vec<String> =
            args.map(|arg| if arg == "H" { height.to_string() } else { arg }).collect();
        run_ok(self.cluster.home(id), &args.iter().map(String::as_str).collect::<Vec<_>>(), "")
    }

    /// Stops all cosigners, runs the command on each, and starts them again.
    fn run_on_all_stopped(&mut self, text: &str, words: &str, height: i64) {
        let ids = self.cluster.ids();
        ids.iter().for_each(|id| self.cluster.terminate(*id));
        ids.iter().for_each(|id| drop(self.run(*id, text, words, height)));
        ids.iter().for_each(|id| self.cluster.start(*id));
        self.height = height;
    }

    /// Restarts a cosigner with changed settings.
    fn restart_with(&mut self, id: usize, change: impl FnOnce(String) -> String) {
        self.cluster.terminate(id);
        edit(&self.cluster, id, change);
        self.cluster.start(id);
    }

    /// Rotates the certificate of cosigner 2 with the commands that `certificate renew` prints, and
    /// restarts it.
    fn rotate_second_certificate(&mut self, text: &str) {
        let steps = self.run(2, text, "certificate renew", 0);
        for id in [1, 3] {
            self.run(id, &steps, "certificate accept", 0);
        }
        self.run(2, &steps, "certificate use", 0);
        self.restart_with(2, |same| same);
    }
}

/// Findings name the offline cosigners, and the status shows how many more may fail.
#[test]
fn offline_cosigners_and_remaining_redundancy_are_reported() {
    let mut scenario = Scenario::start_default();
    assert!(get(&scenario.cluster, 1, "/").contains("the cluster can lose 1 cosigner"));

    scenario.cluster.kill(3);
    for id in [1, 2] {
        let finding = wait_finding(&scenario.cluster, id, "member_away");
        assert!(
            finding.contains("start it") && finding.contains("do not reboot another"),
            "{finding}"
        );
    }

    scenario.cluster.kill(2);
    assert!(
        wait_finding(&scenario.cluster, 1, "below_threshold")
            .contains("cosigners 2 and 3 are down")
    );
    let is_logged = || {
        ["nothing can be signed", "neither a leader nor a quorum can be reached", "\"member_away\""]
            .iter()
            .all(|text| scenario.cluster.log(1).contains(text))
    };
    wait::until(TIMEOUT, || scenario.cluster.log(1), is_logged);

    scenario.cluster.start(2);
    scenario.cluster.start(3);
    scenario.cluster.wait_all_ready();
    scenario.assert_healthy();
}

/// A cluster without redundancy and a standalone signer both count as healthy.
#[test]
fn cluster_without_redundancy_and_standalone_signer_are_healthy() {
    for (spec, fact) in [
        (ClusterSpec::new(2, 2), "no redundancy left"),
        (ClusterSpec::file(1), "standalone signer"),
    ] {
        let scenario = Scenario::new(spec).started();
        assert!(get(&scenario.cluster, 1, "/").contains(fact));
    }
}

/// All cosigners report a stale share until a reshare replaces it.
#[test]
fn stale_share_is_reported_by_all_cosigners_until_a_reshare() {
    let mut scenario = Scenario::start_default();
    let home = scenario.cluster.home(2).to_owned();
    let backup = scenario.cluster.directory().join("backup");
    disk::copy(&home, &backup);
    reshare(&scenario.cluster, 1, &[]).unwrap();
    scenario.assert_healthy();

    // Restore the keys from before the reshare, together with the matching member list.
    scenario.cluster.terminate(2);
    disk::copy(&backup.join("keys"), &home.join("keys"));
    fs::copy(backup.join("cluster.toml"), home.join("cluster.toml")).unwrap();
    scenario.cluster.start(2);

    let remedy = "run `cosigner reshare` on another cosigner";
    assert!(wait_finding(&scenario.cluster, 2, "former_share").contains(remedy));
    assert!(get(&scenario.cluster, 2, "/readyz").starts_with("former_share: "));
    let [finding, _] = [1, 3].map(|id| {
        let named = format!("chain {CHAIN}: cosigner 2 cannot sign");
        let current_finding = || wait_finding(&scenario.cluster, id, "member_unable");
        wait::some(TIMEOUT, current_finding, || {
            Some(current_finding()).filter(|text| text.contains(&named) && text.contains(remedy))
        })
    });

    let drain = command().args(["drain", "--home"]).arg(scenario.cluster.home(3)).output().unwrap();
    let refused = String::from_utf8(drain.stderr).unwrap();
    assert!(!drain.status.success() && refused.contains(remedy), "{refused}");

    scenario.run(1, &finding, "reshare", 0);
    scenario.assert_healthy();
    scenario.cluster.terminate(3);
    scenario.sign_next();
}

/// A cosigner with a previous certificate reports why its peers reject it, and the remedy works.
#[test]
fn cosigner_with_a_previous_certificate_reports_why_peers_reject_it() {
    let mut scenario = Scenario::start_default();
    let image = disk::snapshot(&mut scenario.cluster, 2, ".", "before");
    scenario.rotate_second_certificate("`cosigner certificate renew`");
    scenario.assert_healthy();

    scenario.cluster.terminate(2);
    disk::copy(&image, scenario.cluster.home(2));
    scenario.cluster.start(2);
    for id in [1, 3] {
        assert!(
            wait_finding(&scenario.cluster, id, "link_refused")
                .contains("previous certificate of cosigner 2")
        );
    }

    let finding = wait_finding(&scenario.cluster, 2, "link_refused");
    assert!(
        finding
            .contains("rejecting cosigner 2, which presents a certificate from before a rotation"),
        "{finding}"
    );

    let readyz = || get(&scenario.cluster, 2, "/readyz");
    wait::until(TIMEOUT, readyz, || !readyz().contains("start"));
    assert!(
        readyz().contains("certificate renew") && !readyz().contains("trust-disk"),
        "{}",
        readyz()
    );

    scenario.rotate_second_certificate(&finding);
    scenario.assert_healthy();
}

#[test]
fn unaccepted_certificate_is_reported_on_both_sides() {
    let mut scenario = Scenario::start_default();
    let steps = run_ok(scenario.cluster.home(2), &["certificate", "renew"], "");
    scenario.run(1, &steps, "certificate accept", 0);
    run_ok(scenario.cluster.home(2), &["certificate", "use", "--without", "3"], "");
    scenario.restart_with(2, |same| same);

    let [refused, refuses] = [2, 3].map(|id| wait_finding(&scenario.cluster, id, "link_refused"));
    assert_eq!(
        command_in(&refused, "certificate accept"),
        command_in(&refuses, "certificate accept")
    );
    wait_finding(&scenario.cluster, 1, "members_apart");

    scenario.run(3, &refused, "certificate accept", 0);
    scenario.assert_healthy();
}

/// All cosigners report when two home directories are on each other's machines.
#[test]
fn swapped_home_directories_are_reported_by_all_cosigners() {
    let mut scenario = Scenario::start_default();
    let listen = |scenario: &Scenario, id| {
        let text = fs::read_to_string(scenario.cluster.home(id).join("cosigner.toml")).unwrap();
        text.parse::<toml::Table>().unwrap()["node"]["listen"].as_str().unwrap().to_owned()
    };
    let swap = |scenario: &mut Scenario| {
        let one = listen(scenario, 1);
        let two = listen(scenario, 2);
        scenario.cluster.terminate(2);
        scenario.restart_with(1, |text| text.replace(&one, &two));
        edit(&scenario.cluster, 2, |text| text.replace(&two, &one));
        scenario.cluster.start(2);
    };

    swap(&mut scenario);
    for id in scenario.cluster.ids() {
        let finding = wait_finding(&scenario.cluster, id, "wrong_address");
        assert!(
            finding.contains("directories of cosigners 1 and 2 are on each other's machines"),
            "{finding}"
        );
    }

    swap(&mut scenario);
    // Cosigner 3 refuses a vote that arrives before its peers are back.
    scenario.cluster.wait_all_ready();
    scenario.assert_healthy();
}

/// With two chains, findings name the chain that one cosigner lacks or whose node is offline.
#[test]
fn findings_name_the_chain_that_a_cosigner_lacks_or_whose_node_is_offline() {
    let scenario = Scenario::new(ClusterSpec::new(2, 3));
    let mut second = scenario.add_second_chain();
    let mut scenario = scenario.started();
    let mut signs_second = |height| {
        let signed = second.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), TIMEOUT);
        assert!(matches!(signed, SignOutcome::Signed(_)), "{signed:?}");
    };
    signs_second(1);

    let original = fs::read_to_string(scenario.cluster.home(3).join("cosigner.toml")).unwrap();
    scenario.restart_with(3, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        for (table, field) in [("chain", "id"), ("validator", "chain_id")] {
            all[table]
                .as_array_mut()
                .unwrap()
                .retain(|entry| entry[field].as_str() != Some(SECOND));
        }
        all.to_string()
    });

    for id in scenario.cluster.ids() {
        let finding = wait_finding(&scenario.cluster, id, "member_unable");
        assert!(finding.contains(SECOND) && finding.contains("[[chain]]"), "{finding}");
    }
    signs_second(2);

    scenario.restart_with(3, |_| original);
    scenario.assert_healthy();
    let explained = output_of(&scenario.cluster, 1, &["explain", "--missed"]);
    assert!(explained.contains(CHAIN) && explained.contains(SECOND), "{explained}");

    let address = second.address();
    drop(second);
    for id in scenario.cluster.ids() {
        let current_finding = || wait_finding(&scenario.cluster, id, "validator_away");
        wait::until(TIMEOUT, current_finding, || {
            current_finding().starts_with(&format!("chain {SECOND}: the node at {address}"))
        });
    }

    let _restarted_node = MockNode::listen_on(&address);
    scenario.assert_healthy();
}

#[test]
fn differing_settings_are_reported_with_their_values() {
    let mut scenario = Scenario::start_default();
    let line = "[[chain]]\nbech32_prefix = \"osmo\"";
    scenario.restart_with(3, |text| text.replace("[[chain]]", line));
    let finding = wait_finding(&scenario.cluster, 1, "settings_differ");
    assert!(
        finding.contains(
            "cosigner 3 has different settings (bech32_prefix = \"osmo\" there, \"cosmos\" here"
        ),
        "{finding}"
    );

    scenario.restart_with(3, |text| text.replace(line, "[[chain]]"));
    scenario.assert_healthy();
}

/// A finding names a cosigner whose identity differs, because a Noise node would reject it.
#[test]
fn cosigner_with_a_different_noise_identity_is_reported() {
    let mut scenario = Scenario::new(ClusterSpec::new(2, 3));
    let id = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB";
    scenario.cluster.add_validator(&format!("noise://{id}@127.0.0.1:{}", support::ports::free()));
    scenario.cluster.start_all();
    scenario.assert_healthy_except(&["relay_away"]);

    let [first, third] = [1, 3].map(|id| scenario.cluster.home(id).join("identity.json"));
    let other = Cluster::new(ClusterSpec::new(2, 3));
    fs::copy(other.home(1).join("identity.json"), &third).unwrap();
    scenario.restart_with(3, |same| same);
    assert!(
        wait_finding(&scenario.cluster, 1, "identity_differs").contains("Copy its identity.json")
    );

    fs::copy(first, third).unwrap();
    scenario.restart_with(3, |same| same);
    scenario.assert_healthy_except(&["relay_away"]);
}

/// The findings for a height jump and for a handover suggest a working command with `--chain-id`.
#[test]
fn height_jump_and_handover_findings_suggest_a_command_with_the_chain_id() {
    let mut scenario = Scenario::start_default();

    // Denials and signatures are compared at a resolution of one second, so retry until the denial
    // is the later one.
    let is_denied = |scenario: &mut Scenario| {
        let ending =
            scenario.mock_node.ask(&NodeRequest::new(Kind::Precommit, 900_000, [7; 32]), TIMEOUT);
        assert!(matches!(ending, SignOutcome::Refused(_)), "{ending:?}");
        finding_json(&scenario.cluster, 1, "height_jump").is_some()
    };
    wait::until(TIMEOUT, || "height_jump".to_owned(), || is_denied(&mut scenario));
    let finding = wait_finding(&scenario.cluster, 2, "height_jump");
    scenario.run_on_all_stopped(&finding, "state raise --chain-id", 900_001);
    scenario.assert_healthy_except(&["votes_missed"]);

    scenario.run_on_all_stopped("`cosigner state export`", "state export", scenario.height);
    scenario.height += 1;
    scenario.cluster.ids().into_iter().for_each(|id| wait_recovered(&scenario.cluster, id));
    let finding = wait_finding(&scenario.cluster, 1, "ceiling_reached");
    assert!(finding.contains("`cosigner chain remove --chain-id"), "{finding}");

    // The remedy takes the key back only if the node still needs it.
    let request = NodeRequest::new(Kind::Precommit, scenario.height, [7; 32]);
    let ending = scenario.mock_node.ask(&request, TIMEOUT);
    assert!(matches!(ending, SignOutcome::Refused(_)), "{ending:?}");
    let finding = || wait_finding(&scenario.cluster, 1, "ceiling_reached");
    wait::until(TIMEOUT, finding, || finding().contains("`cosigner begin"));
    let finding = finding();
    for id in scenario.cluster.ids() {
        scenario.run(id, &finding, "begin --chain-id", scenario.height);
    }
    scenario.assert_healthy_except(&["votes_missed"]);
}

/// Findings report a node that stops requesting votes, and the heights that it has skipped.
#[test]
fn silent_node_and_its_skipped_heights_are_reported() {
    let mut scenario = Scenario::start_default();
    (0..25).for_each(|_| scenario.sign_next());
    assert!(wait_finding(&scenario.cluster, 2, "votes_stopped").contains("check the node's log"));

    scenario.height += 3;
    scenario.sign_next();
    for id in scenario.cluster.ids() {
        // The last vote counts only once the cosigner that answered the node has reported it.
        let finding = || wait_finding(&scenario.cluster, id, "votes_missed");
        wait::until(TIMEOUT, finding, || finding().contains("3 of the last 30 votes were missed"));
        assert!(scenario.run(id, &finding(), "explain", 0).contains("never asked"));
    }

    (0..100).for_each(|_| scenario.sign_next());
    scenario.assert_healthy();
}

/// Findings guide a new member through each step, and the member adopts its peers' chain settings.
#[test]
fn findings_guide_a_new_member_which_adopts_the_chain_settings() {
    let mut scenario =
        Scenario::new(ClusterSpec::new(2, 3).chain_setting("bech32_prefix", "osmo")).started();
    let (new, _) = admit(&mut scenario.cluster);
    let finding = wait_finding(&scenario.cluster, new, "no_key");
    assert!(!finding.contains("keygen"), "{finding}");

    without_reload(&scenario.cluster, new, || {
        for id in scenario.cluster.ids() {
            scenario.run(id, &finding, "reshare --add", 0);
        }
    });

    for (id, code) in [(new, "no_key"), (1, "member_unable")] {
        let current_finding = || wait_finding(&scenario.cluster, id, code);
        wait::until(TIMEOUT, current_finding, || {
            current_finding().to_lowercase().contains("run `cosigner reload`")
        });
    }

    reload(&scenario.cluster, new);
    scenario.assert_healthy();
    assert!(output_of(&scenario.cluster, new, &["address"]).contains("osmovalcons"));
}

/// A vote that was delayed by an outage counts as missed, and `explain` names the outage.
#[test]
fn vote_delayed_by_an_outage_counts_as_missed_and_explain_names_the_cause() {
    let mut scenario = Scenario::new(ClusterSpec::new(2, 3).give_up_after("never")).started();
    let holder = scenario.cluster.holder().unwrap();
    let others: Vec<usize> =
        scenario.cluster.ids().into_iter().filter(|id| *id != holder).collect();
    others.iter().for_each(|id| scenario.cluster.kill(*id));

    let cluster = &mut scenario.cluster;
    let mock_node = &mut scenario.mock_node;
    std::thread::scope(|scope| {
        scope.spawn(|| mock_node.ask(&NodeRequest::new(Kind::Precommit, 2, [7; 32]), TIMEOUT));
        // The outage is logged after 10 s.
        let is_long = || cluster.log(holder).contains("nothing can be signed:");
        wait::until(TIMEOUT, || cluster.log(holder), is_long);
        others.iter().for_each(|id| cluster.start(*id));
    });

    scenario.height = 2;
    scenario.assert_healthy();
    let explained = output_of(&scenario.cluster, others[0], &["explain", "2"]);
    assert!(
        explained.contains("cannot be reached") && !explained.contains("in time"),
        "{explained}"
    );

    let listed = output_of(&scenario.cluster, holder, &["explain", "--missed"]);
    assert!(listed.starts_with("2  no quorum"), "{listed}");
}

#[test]
fn watermark_ahead_of_the_chain_is_reported() {
    let mut scenario = Scenario::start_default();
    let on_stopped = |scenario: &mut Scenario, id, args: &[&str]| {
        scenario.cluster.terminate(id);
        run_ok(scenario.cluster.home(id), args, "");
        scenario.cluster.start(id);
        scenario.cluster.wait_ready(id);
    };

    on_stopped(&mut scenario, 3, &["state", "raise", "--height", "50"]);
    scenario.sign_next();
    let finding = wait_finding(&scenario.cluster, 1, "watermark_ahead");
    assert!(finding.contains("height 50"), "{finding}");
    assert_eq!(affected_member(&scenario.cluster, 1, "watermark_ahead"), 3);
    assert!(output_of(&scenario.cluster, 1, &["status"]).contains("no redundancy left"));
    assert!(
        output_of(&scenario.cluster, 1, &["drain"])
            .contains("signs nothing up to its watermark at height 50")
    );

    scenario.height = 50;
    scenario.assert_healthy_except(&["votes_missed"]);
}

/// In 3-of-4, one cosigner's ceiling does not spread.
#[test]
fn differing_ceiling_is_reported() {
    let mut cluster = Cluster::new(ClusterSpec::new(3, 4));
    run_ok(cluster.home(3), &["state", "ceiling", "--height", "90"], "");
    cluster.ids().into_iter().for_each(|id| cluster.start(id));

    assert!(wait_finding(&cluster, 1, "settings_differ").contains("90 there, none here"));
}
