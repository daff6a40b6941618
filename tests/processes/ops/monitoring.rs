//! The dashboard and the alerts of `deploy/monitoring`, with a real Prometheus that scrapes real cosigners.
//! `scripts/test monitoring` installs it, and also runs `promtool` over `tests/fixtures/alert_tests.yml`.

mod prometheus;

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cosigner::ops::descriptions;
use cosigner::privval::proto::{SignBytesRequest, message::Sum};
use cosigner::privval::{Fields, VoteKind};
use serde_json::Value;

use crate::support::asker::{Ask, Asker, Ending, KINDS, Kind};
use crate::support::cluster::{CHAIN, Cluster, Shape, edit};
use crate::support::delay::Mesh;
use crate::support::findings::found;
use crate::support::node::content;
use crate::support::rig::Rig;
use crate::support::rpc::{Chain, serve, set_rpc};
use crate::support::trace::wrapped;
use crate::support::wait::TIMEOUT;
use crate::support::{ports, wait};
use prometheus::{JOB, Prometheus};

const ALERTS: &str = "deploy/monitoring/alerts.yml";
const DASHBOARD: &str = "deploy/monitoring/dashboard.json";

/// For an alert: the longest range and `for` of one, a sixtieth of them, and time for a busy machine.
const UNTIL_FIRING: Duration = Duration::from_secs(150);

/// An expression of the dashboard or of an alert.
struct Expression {
    place: String,
    text: String,
    /// What names its series: `{{instance}}`.
    legend: String,
}

/// Of all panels, with values in the place of the dashboard's variables.
fn dashboard() -> Vec<Expression> {
    let dashboard: Value = serde_json::from_str(&fs::read_to_string(DASHBOARD).unwrap()).unwrap();
    let mut found = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let text = target["expr"].as_str().unwrap().replace("$job", JOB);
            let text = text.replace("$chain_id", CHAIN).replace("$__rate_interval", "10s");
            assert!(!text.contains('$'), "{text}");
            let legend = target["legendFormat"].as_str().unwrap().to_owned();
            found.push(Expression { place: panel["title"].to_string(), text, legend });
        }
    }
    found
}

/// Of all alerts, as Prometheus has read them.
fn alerts(prometheus: &Prometheus) -> Vec<Expression> {
    let of = |rule: Value| Expression {
        place: rule["name"].to_string(),
        text: rule["query"].as_str().unwrap().to_owned(),
        legend: String::new(),
    };
    prometheus.rules().into_iter().map(of).collect()
}

/// The metrics of an expression, each with what selects its series: `cosigner_ready_state{state="ready"}`.
fn selectors(expression: &str) -> Vec<&str> {
    let starts = expression.match_indices("cosigner_").map(|(at, _)| &expression[at..]);
    starts
        .map(|rest| {
            let is_over = |c: char| !c.is_ascii_lowercase() && c != '_';
            let end = rest.find(is_over).unwrap_or(rest.len());
            let is_selected = rest[end..].starts_with('{');
            if is_selected { &rest[..=rest.find('}').unwrap()] } else { &rest[..end] }
        })
        .collect()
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

/// Whether the program has this metric.
fn is_exported(selector: &str) -> bool {
    let name = selector.split('{').next().unwrap();
    let ends = ["", "_total", "_bucket"];
    descriptions().any(|it| ends.iter().any(|end| name.strip_suffix(end) == Some(it.name)))
}

fn ops(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.ids().into_iter().map(|id| cluster.ops(id)).collect()
}

#[test]
#[ignore = "needs Prometheus; step: monitoring"]
fn every_expression_names_series_and_labels_of_a_real_scrape() {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&asker.address()));
    asker.verify_with(cluster.public_key());
    // A finding has a series only while it lasts.
    edit(&cluster, 3, |it| it.replace("[[chain]]", "[[chain]]\nbech32_prefix = \"osmo\""));
    // Compared blocks have series only with `rpc`.
    let chain = Arc::<Mutex<Chain>>::default();
    chain.lock().unwrap().letters.push_str("cc");
    let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));
    for id in cluster.ids() {
        set_rpc(&cluster, id, &url);
    }
    cluster.start_all();
    found(&cluster, 1, "settings_differ");
    let is_compared = || cluster.status(1)["chains"][0]["compared_height"] == 1;
    wait::until(TIMEOUT, || "the first block to be compared".into(), is_compared);
    for kind in KINDS {
        let ending = asker.ask(&Ask::new(kind, 1, [1; 32]), TIMEOUT);
        assert!(matches!(ending, Ending::Signed(_)), "{ending:?}");
    }
    let prometheus = Prometheus::start(&fs::read_to_string(ALERTS).unwrap(), &ops(&cluster));

    let mut seen = 0;
    for expression in dashboard().into_iter().chain(alerts(&prometheus)) {
        let Expression { place, text, .. } = &expression;
        let found =
            prometheus.query(text).unwrap_or_else(|error| panic!("{place}: {error}\n{text}"));
        let mut known = BTreeSet::from(["job".to_owned(), "instance".to_owned()]);
        let exported = || selectors(text).into_iter().filter(|selector| is_exported(selector));
        for selector in exported() {
            let series = prometheus.series(selector).unwrap();
            assert!(!series.is_empty(), "{place}: no series is {selector}");
            let names = series.iter().flat_map(|it| it.as_object().unwrap().keys().cloned());
            known.extend(names);
            seen += 1;
        }
        if exported().count() < selectors(text).len() {
            continue;
        }
        for label in labels(&expression) {
            assert!(known.contains(label), "{place}: no series has the label {label}\n{text}");
            let is_shown = expression.legend.contains(&format!("{{{{{label}}}}}"));
            let mut unnamed = found.iter().filter(|it| is_shown && it["metric"][label].is_null());
            assert!(unnamed.next().is_none(), "{place}: the legend's {label} is lost\n{text}");
        }
    }
    assert!(seen > 30, "{seen}: the search for metrics lost its way");
    for id in cluster.ids() {
        cluster.terminate(id);
    }
}

/// The rules with ranges and `for` a sixtieth as long: minutes are seconds.
fn hurried(rules: &str) -> String {
    let mut rules = rules.to_owned();
    for minutes in 1..60 {
        for before in ["[", "for: "] {
            let [now, then] = ["m", "s"].map(|unit| format!("{before}{minutes}{unit}"));
            rules = rules.replace(&now, &then);
        }
    }
    rules.replace("[1h]", "[1m]").replace("[1d]", "[24m]")
}

/// A validator in trouble: it votes at one height in ten, never prevotes for a block, and asks for another block
/// after each precommit.
struct Troubled {
    ends: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Troubled {
    fn begin(mut asker: Asker) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let has_ended = Arc::clone(&ends);
        let votes = move || {
            for height in (1..).step_by(10).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
                let fields: Fields = content::vote(VoteKind::Prevote, height, 0, None);
                let nil = Ask { fields, extension: None, non_rp: None };
                let blocks = [[1; 32], [2; 32]].map(|it| Ask::new(Kind::Precommit, height, it));
                for ask in [nil].iter().chain(&blocks) {
                    asker.ask(ask, Duration::from_secs(5));
                }
            }
        };
        Self { ends, thread: Some(thread::spawn(votes)) }
    }
}

impl Drop for Troubled {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        // Has panicked only if the test has.
        let _ = self.thread.take().unwrap().join();
    }
}

/// Waits until an alert fires with these labels, and looks whether its texts are whole.
fn wait_firing(prometheus: &Prometheus, name: &str, labels: &[(&str, &str)]) {
    let is_meant = |alert: &Value| {
        let of = &alert["labels"];
        of["alertname"] == name && labels.iter().all(|(label, value)| of[*label] == *value)
    };
    let look = || prometheus.firing().into_iter().find(is_meant);
    let alert = wait::some(UNTIL_FIRING, || format!("{name} {labels:?}"), look);
    let summary = alert["annotations"]["summary"].as_str().unwrap();
    assert!(!summary.contains("no value") && !summary.contains("error"), "{summary}");
    println!("{name}: {summary}");
}

#[test]
#[ignore = "needs Prometheus and strace, and minutes; step: monitoring"]
fn each_alert_fires_by_the_fault_that_it_is_for() {
    let (mut asker, mut raw) = (Asker::listen(), Asker::listen());
    let away = format!("tcp://127.0.0.1:{}", ports::free());
    let shape = Shape::new(2, 3).validator_of_all(&asker.address()).validator_of_all(&away);
    // Only the first member would sign raw bytes, and asks the others to.
    let shape = shape.raw_bytes(&[1], "sign_bytes").validator(1, raw.address());
    let mut cluster = Cluster::new(shape);
    asker.verify_with(cluster.public_key());
    let mesh = Mesh::between(&cluster, Duration::ZERO);
    cluster.start(1);
    // Two of them, so that no vote can do without.
    for id in [2, 3] {
        let slow = ["-e", "trace=pwritev2", "-e", "inject=pwritev2:delay_enter=200000"];
        let start = cluster.start_command(id, cluster.home(id));
        cluster.start_by(id, wrapped(&start, &slow, &cluster.directory().join("trace")));
    }
    cluster.wait_all_linked();
    let rules = fs::read_to_string(ALERTS).unwrap();
    let prometheus = Prometheus::start(&hurried(&rules), &ops(&cluster));
    let at: Vec<String> = ops(&cluster).iter().map(ToString::to_string).collect();
    let mut fired = BTreeSet::new();
    let mut fires = |name: &'static str, labels: &[(&str, &str)]| {
        wait_firing(&prometheus, name, labels);
        fired.insert(format!("{name:?}"));
    };

    let votes = Troubled::begin(asker);
    raw.exchange(&Sum::SignBytesRequest(SignBytesRequest {
        value: b"bytes".to_vec(),
        ..SignBytesRequest::default()
    }));
    fires("CosignerMemberMisbehaves", &[("member", "1"), ("kind", "forbidden_bytes")]);
    fires("CosignerValidatorAway", &[("addr", &away)]);
    fires("CosignerFinding", &[("finding", "settings_differ"), ("peer", "1")]);
    fires("CosignerRequestsDenied", &[("reason", "conflicting_data"), ("chain_id", CHAIN)]);
    fires("CosignerDiskSlow", &[("job", JOB)]);
    if is_exported("cosigner_missed_precommits_total") {
        fires("CosignerVotesMissed", &[("severity", "critical")]);
        fires("CosignerVotesMissed", &[("severity", "warning")]);
    }
    if is_exported("cosigner_nil_votes_total") {
        fires("CosignerVotesNil", &[("chain_id", CHAIN)]);
    }

    for id in cluster.ids() {
        mesh.move_away(id, Duration::from_millis(700));
    }
    fires("CosignerSigningSlow", &[("chain_id", CHAIN)]);
    for id in cluster.ids() {
        mesh.move_away(id, Duration::ZERO);
    }
    mesh.cut_off(3);
    fires("CosignerLinkDown", &[("instance", &at[0]), ("peer", "3")]);
    fires("CosignerNotReady", &[("instance", &at[2]), ("state", "below_threshold")]);

    cluster.kill(3);
    fires("CosignerDown", &[("instance", &at[2])]);
    cluster.kill(2);
    fires("CosignerVotesStopped", &[("chain_id", CHAIN)]);
    drop(votes);

    let rig = Rig::new(Shape::file(1)).started();
    let of_rig = Prometheus::start(&hurried(&rules), &ops(&rig.cluster));
    rig.commit(rig.foreign(5, 9));
    wait_firing(&of_rig, "CosignerForeignVote", &[("chain_id", CHAIN), ("severity", "critical")]);
    fired.insert(format!("{:?}", "CosignerForeignVote"));

    let is_complete = |it: &Expression| selectors(&it.text).into_iter().all(is_exported);
    let left = alerts(&prometheus).into_iter().filter(is_complete).map(|it| it.place);
    assert_eq!(left.filter(|name| !fired.contains(name)).collect::<Vec<_>>(), [""; 0]);
}
