//! The dashboard and the alerts of `deploy/monitoring`, with a real Prometheus that scrapes real
//! cosigners. `scripts/test monitoring` installs it, and also runs `promtool` over
//! `tests/fixtures/alert_tests.yml`.

mod paging;
mod prometheus;

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cosigner::privval::proto::{SignBytesRequest, message::Sum};
use cosigner::privval::{Fields, VoteKind};
use cosigner_monitor::descriptions;
use serde_json::Value;
use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::findings::wait_finding;
use support::mock_node::{KINDS, Kind, MockNode, NodeRequest, SignOutcome};
use support::network::Network;
use support::node::content;
use support::ports;
use support::rig::Rig;
use support::rpc::{Chain, serve, set_rpc};
use support::slashing::Slashing;
use support::trace::wrapped;
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

use prometheus::{JOB, Prometheus};

const ALERTS: &str = "deploy/monitoring/alerts.yml";
const DASHBOARD: &str = "deploy/monitoring/dashboard.json";

/// Covers an alert's longest range and `for` duration at 60 times the speed, plus a margin for a
/// busy machine.
const FIRING_TIMEOUT: Duration = Duration::from_secs(150);

/// An expression of the dashboard or of an alert.
struct Expression {
    /// The title of the panel or the name of the alert.
    place: String,
    text: String,
    /// The template that names the series, such as `{{instance}}`.
    legend: String,
}

/// The expressions of all panels, with the dashboard's variables substituted.
fn dashboard_expressions() -> Vec<Expression> {
    let dashboard: Value = serde_json::from_str(&fs::read_to_string(DASHBOARD).unwrap()).unwrap();

    let mut expressions = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let text = target["expr"].as_str().unwrap().replace("$job", JOB);
            let text = text.replace("$chain_id", CHAIN).replace("$__rate_interval", "10s");
            assert!(!text.contains('$'), "{text}");
            let legend = target["legendFormat"].as_str().unwrap().to_owned();
            expressions.push(Expression { place: panel["title"].to_string(), text, legend });
        }
    }
    expressions
}

/// The expressions of all alerts, as Prometheus has loaded them.
fn alert_expressions(prometheus: &Prometheus) -> Vec<Expression> {
    let to_expression = |rule: Value| Expression {
        place: rule["name"].to_string(),
        text: rule["query"].as_str().unwrap().to_owned(),
        legend: String::new(),
    };
    prometheus.rules().into_iter().map(to_expression).collect()
}

/// The metrics in an expression, each with its label matchers, such as
/// `cosigner_ready_state{state="ready"}`.
fn selectors(expression: &str) -> Vec<&str> {
    let starts = expression.match_indices("cosigner_").map(|(at, _)| &expression[at..]);
    starts
        .map(|rest| {
            let ends_name = |c: char| !c.is_ascii_lowercase() && c != '_';
            let end = rest.find(ends_name).unwrap_or(rest.len());
            let is_selected = rest[end..].starts_with('{');
            if is_selected { &rest[..=rest.find('}').unwrap()] } else { &rest[..end] }
        })
        .collect()
}

/// A chain has a series only for its current state and outcome. This selects that one instead,
/// after checking that the metric's description lists the selector's values.
fn with_any_value(selector: &str) -> String {
    let metrics = [("cosigner_chain_state", "state"), ("cosigner_vote_outcome", "outcome")];
    let found = metrics.into_iter().find(|(name, label)| {
        selector.starts_with(&format!("{name}{{{label}")) && !selector.contains(',')
    });
    let Some((name, label)) = found else { return selector.to_owned() };

    let help = descriptions().find(|metric| metric.name == name).unwrap().help;
    for value in selector.split('"').nth(1).unwrap().split('|') {
        assert!(help.split([' ', ',']).any(|word| word == value), "{selector}: {help}");
    }
    format!(r#"{name}{{{label}=~".+"}}"#)
}

/// The labels that an expression groups by, and those that its legend shows.
fn labels(expression: &Expression) -> BTreeSet<&str> {
    let mut labels = BTreeSet::new();
    for word in ["by (", "on (", "ignoring ("] {
        let lists = expression.text.split(word).skip(1).filter_map(|rest| rest.split(')').next());
        labels.extend(lists.flat_map(|list| list.split(", ")));
    }
    let shown = expression.legend.split("{{").skip(1);
    labels.extend(shown.filter_map(|rest| rest.split("}}").next()));
    labels
}

fn ops_addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.ids().into_iter().map(|id| cluster.ops(id)).collect()
}

#[test]
#[ignore = "needs Prometheus; step: monitoring"]
fn dashboard_and_alert_expressions_use_only_scraped_series_and_labels() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&mock_node.address()));
    mock_node.verify_with(cluster.public_key());

    // A finding has a series only while it lasts.
    edit(&cluster, 3, |text| text.replace("[[chain]]", "[[chain]]\nbech32_prefix = \"osmo\""));
    // Compared blocks have series only with `rpc`.
    let chain = Arc::<Mutex<Chain>>::default();
    chain.lock().unwrap().letters.push_str("cc");
    chain.lock().unwrap().slashing = Some(Slashing { missed: 16, ..Slashing::default() });
    let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));
    for id in cluster.ids() {
        set_rpc(&cluster, id, &url);
    }

    cluster.start_all();
    wait_finding(&cluster, 1, "settings_differ");
    wait_finding(&cluster, 1, "jail_near");
    let is_compared = || cluster.status(1)["chains"][0]["compared_height"] == 1;
    wait::until(TIMEOUT, || "the first block to be compared".into(), is_compared);

    for kind in KINDS {
        let ending = mock_node.ask(&NodeRequest::new(kind, 1, [1; 32]), TIMEOUT);
        assert!(matches!(ending, SignOutcome::Signed(_)), "{ending:?}");
    }
    // The RPC does not follow, so the chain check falls behind.
    mock_node.ask(&NodeRequest::new(Kind::Precommit, 8, [1; 32]), TIMEOUT);
    wait_finding(&cluster, 1, "chain_check_blind");
    let prometheus =
        Prometheus::start(&fs::read_to_string(ALERTS).unwrap(), &ops_addresses(&cluster));

    let mut seen = 0;
    for expression in dashboard_expressions().into_iter().chain(alert_expressions(&prometheus)) {
        let Expression { place, text, .. } = &expression;
        let found =
            prometheus.query(text).unwrap_or_else(|error| panic!("{place}: {error}\n{text}"));

        let mut known = BTreeSet::from(["job".to_owned(), "instance".to_owned()]);
        for selector in selectors(text) {
            let current = with_any_value(selector);
            let series = prometheus.series(&current).unwrap();
            assert!(!series.is_empty(), "{place}: no series is {selector}");
            let names =
                series.iter().flat_map(|label_set| label_set.as_object().unwrap().keys().cloned());
            known.extend(names);
            seen += 1;
        }

        for label in labels(&expression) {
            assert!(known.contains(label), "{place}: no series has the label {label}\n{text}");
            let is_shown = expression.legend.contains(&format!("{{{{{label}}}}}"));
            let mut unnamed =
                found.iter().filter(|result| is_shown && result["metric"][label].is_null());
            assert!(unnamed.next().is_none(), "{place}: the legend's {label} is lost\n{text}");
        }
    }

    // Guard against a `selectors` that finds nothing, which would make every check above pass.
    assert!(seen > 30, "{seen}: the search for metrics lost its way");
    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

/// Speeds the rules up 60 times, so that minutes in ranges and `for` become seconds. A wait of a
/// day is cut short.
fn accelerated(rules: &str) -> String {
    let mut rules = rules.to_owned();
    for minutes in 1..60 {
        for before in ["[", "for: "] {
            let [now, then] = ["m", "s"].map(|unit| format!("{before}{minutes}{unit}"));
            rules = rules.replace(&now, &then);
        }
    }
    let rules = rules.replace("interval: 15s", "interval: 500ms");
    rules.replace("[1h]", "[1m]").replace("[1d]", "[24m]").replace("for: 1d", "for: 2s")
}

/// A faulty mock node. It votes at one height in ten, prevotes only nil, and requests a conflicting
/// block after each precommit.
struct FaultyNode {
    should_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FaultyNode {
    fn start(mut mock_node: MockNode) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&should_stop);

        let votes = move || {
            for height in (1..).step_by(10).take_while(|_| !stop_flag.load(Ordering::Relaxed)) {
                let fields: Fields = content::vote(VoteKind::Prevote, height, 0, None);
                let nil = NodeRequest { fields, extension: None, non_rp: None };
                let blocks = [[1; 32], [2; 32]]
                    .map(|block| NodeRequest::new(Kind::Precommit, height, block));
                for ask in [nil].iter().chain(&blocks) {
                    mock_node.ask(ask, Duration::from_secs(5));
                }
            }
        };

        Self { should_stop, thread: Some(thread::spawn(votes)) }
    }
}

impl Drop for FaultyNode {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        // The thread panics only if the test has already failed.
        let _ = self.thread.take().unwrap().join();
    }
}

/// Waits until an alert fires with these labels, and checks that its summary was rendered
/// correctly.
fn wait_firing(prometheus: &Prometheus, name: &str, labels: &[(&str, &str)]) {
    let is_expected = |alert: &Value| {
        let actual = &alert["labels"];
        actual["alertname"] == name && labels.iter().all(|(label, value)| actual[*label] == *value)
    };
    let find_alert = || prometheus.firing().into_iter().find(is_expected);
    let alert = wait::some(FIRING_TIMEOUT, || format!("{name} {labels:?}"), find_alert);

    let summary = alert["annotations"]["summary"].as_str().unwrap();
    assert!(!summary.contains("no value") && !summary.contains("error"), "{summary}");
    println!("{name}: {summary}");
}

#[test]
#[ignore = "needs Prometheus and strace, and minutes; step: monitoring"]
fn each_alert_fires_on_its_fault() {
    let mut mock_node = MockNode::listen();
    let mut raw = MockNode::listen();
    let offline = format!("tcp://127.0.0.1:{}", ports::free());
    let spec = ClusterSpec::new(2, 3).shared_node(&mock_node.address()).shared_node(&offline);
    // Only cosigner 1 allows raw bytes, so it asks its peers for something that they forbid.
    let spec = spec.raw_bytes(&[1], "sign_bytes").validator(1, raw.address());
    let mut cluster = Cluster::new(spec);
    mock_node.verify_with(cluster.public_key());

    let network = Network::proxied(&cluster);
    cluster.start(1);
    // Slow down two disks, so that every vote needs a slow one.
    for id in [2, 3] {
        let slow = ["-e", "trace=pwritev2", "-e", "inject=pwritev2:delay_enter=200000"];
        let start = cluster.start_command(id, cluster.home(id));
        cluster.start_by(id, wrapped(&start, &slow, &cluster.directory().join("trace")));
    }
    cluster.wait_peers_connected();

    let rules = fs::read_to_string(ALERTS).unwrap();
    let prometheus = Prometheus::start(&accelerated(&rules), &ops_addresses(&cluster));
    let instances: Vec<String> = ops_addresses(&cluster).iter().map(ToString::to_string).collect();
    let mut fired = BTreeSet::new();
    let mut fires = |name: &'static str, labels: &[(&str, &str)]| {
        wait_firing(&prometheus, name, labels);
        fired.insert(format!("{name:?}"));
    };

    let votes = FaultyNode::start(mock_node);
    raw.exchange(&Sum::SignBytesRequest(SignBytesRequest {
        value: b"bytes".to_vec(),
        ..SignBytesRequest::default()
    }));
    fires("CosignerMemberMisbehaves", &[("member", "1"), ("kind", "forbidden_bytes")]);
    fires("CosignerValidatorAway", &[("addr", &offline)]);
    fires("CosignerFinding", &[("finding", "settings_differ"), ("peer", "1")]);
    fires("CosignerRequestsDenied", &[("reason", "conflicting_data"), ("chain_id", CHAIN)]);
    fires("CosignerDiskSlow", &[("job", JOB)]);
    fires("CosignerVotesMissed", &[("severity", "critical")]);
    fires("CosignerVotesMissed", &[("severity", "warning")]);
    fires("CosignerVotesNil", &[("chain_id", CHAIN)]);

    for id in cluster.ids() {
        network.move_away(id, Duration::from_millis(700));
    }
    fires("CosignerSigningSlow", &[("chain_id", CHAIN)]);
    for id in cluster.ids() {
        network.move_away(id, Duration::ZERO);
    }
    network.cut_off(3);
    fires("CosignerLinkDown", &[("instance", &instances[0]), ("peer", "3")]);
    fires("CosignerNotReady", &[("instance", &instances[2]), ("state", "below_threshold")]);

    cluster.kill(3);
    fires("CosignerDown", &[("instance", &instances[2])]);
    cluster.kill(2);
    fires("CosignerVotesStopped", &[("chain_id", CHAIN)]);
    drop(votes);

    let rig = Rig::new(ClusterSpec::file(1));
    rig.chain().slashing = Some(Slashing { missed: 16, ..Slashing::default() });
    let rig = rig.started();
    let rig_prometheus = Prometheus::start(&accelerated(&rules), &ops_addresses(&rig.cluster));
    wait_firing(&rig_prometheus, "CosignerJailNear", &[("chain_id", CHAIN)]);
    fired.insert(format!("{:?}", "CosignerJailNear"));

    rig.commit(rig.foreign(5, 9));
    wait_firing(
        &rig_prometheus,
        "CosignerForeignVote",
        &[("chain_id", CHAIN), ("severity", "critical")],
    );
    fired.insert(format!("{:?}", "CosignerForeignVote"));

    // The RPC reports a later block, but none of the commits before it.
    rig.chain().fails_at = Some("/commit");
    rig.chain().letters.push_str("aaaaa");
    wait_firing(&rig_prometheus, "CosignerChainCheckBlind", &[("chain_id", CHAIN)]);
    fired.insert(format!("{:?}", "CosignerChainCheckBlind"));

    drop((rig_prometheus, rig));
    assert_pause_raises_its_alert(&rules);
    fired.insert(format!("{:?}", "CosignerPauseForgotten"));

    let left = alert_expressions(&prometheus).into_iter().map(|alert| alert.place);
    assert_eq!(left.filter(|name| !fired.contains(name)).collect::<Vec<_>>(), [""; 0]);
}

fn assert_pause_raises_its_alert(rules: &str) {
    let (cluster, mut node) = started(ClusterSpec::file(1));
    signs(&mut node, 3);
    run_ok(cluster.home(1), &["chain", "pause", "--at-height", "3"], "");

    let prometheus = Prometheus::start(&accelerated(rules), &ops_addresses(&cluster));
    wait_firing(&prometheus, "CosignerPauseForgotten", &[("chain_id", CHAIN)]);
}
