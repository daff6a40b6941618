//! The status page on the ops port, in a real browser with a real cluster. `scripts/test page`
//! installs Chromium.

mod browser;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde_json::json;

use browser::Browser;
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest};
use support::second_chain::add_chains;
use support::votes::signs;
use support::wait;
use support::wait::TIMEOUT;

/// If the page treated this as HTML, it would create elements and request an image.
const MARKUP: &str = "<img/src=x><b>b</b>";

/// JavaScript that returns the lowest contrast between any visible text and the background. WCAG AA
/// requires 4.5.
const CONTRAST: &str = "(() => {
    const light = (color) => {
        const [r, g, b] = color.match(/[\\d.]+/g).slice(0, 3).map((part) => part / 255)
            .map((part) => part <= .04045 ? part / 12.92 : ((part + .055) / 1.055) ** 2.4);
        return .2126 * r + .7152 * g + .0722 * b + .05;
    };
    const paper = light(getComputedStyle(document.body).backgroundColor);
    const texts = [...document.querySelectorAll('body *:not(script, style, noscript, circle + text)')].filter((element) =>
        [...element.childNodes].some((node) => node.nodeType === Node.TEXT_NODE && node.data.trim()));
    return Math.min(...texts.map((element) => {
        const style = getComputedStyle(element);
        const ink = light(element instanceof SVGElement ? style.fill : style.color);
        return Math.max(ink, paper) / Math.min(ink, paper);
    }));
})()";

/// A mock node that votes continuously.
struct VotingNode {
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl VotingNode {
    fn start(mut mock_node: MockNode, first_height: i64) -> Self {
        let should_stop = Arc::<AtomicBool>::default();
        let stop_flag = Arc::clone(&should_stop);

        let votes = move || {
            for height in (first_height..).take_while(|_| !stop_flag.load(Ordering::Relaxed)) {
                vote(&mut mock_node, height);
            }
        };

        Self { should_stop, thread: thread::spawn(votes) }
    }

    fn stop(self) {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
    }
}

/// Runs one height. A vote may fail on a busy machine, which the page then shows.
fn vote(mock_node: &mut MockNode, height: i64) {
    for kind in [Kind::Prevote, Kind::Precommit] {
        mock_node.ask(&NodeRequest::new(kind, height, [1; 32]), TIMEOUT);
    }
    thread::sleep(Duration::from_millis(40));
}

/// Runs `action` while the nodes keep using a cosigner, as real ones do between their votes.
fn while_connected(nodes: &mut [MockNode], action: impl FnOnce()) {
    let (running, ended) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
                nodes.iter_mut().for_each(|node| drop(node.ask_public_key(TIMEOUT)));
            }
        });
        action();
        drop(running);
    });
}

/// The page reports each problem while a cluster signs and loses cosigners.
#[test]
#[ignore = "needs Chromium; step: page"]
fn status_page_reports_problems_while_a_cluster_signs_and_loses_cosigners() {
    let mut mock_node = MockNode::listen();
    let mut wrong = MockNode::listen_for(MARKUP);
    let spec =
        ClusterSpec::new(2, 3).validator(2, mock_node.address()).validator(2, wrong.address());
    let mut cluster = Cluster::new(spec);
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();

    let origin = format!("http://{}/", cluster.ops(1));
    let mut browser = Browser::start();
    browser.emulate_screen(1100, false);
    browser.open(&origin);

    // A cosigner without a node still shows the whole cluster.
    while_connected(std::slice::from_mut(&mut mock_node), || {
        browser.wait_shown(&["live", "All is well", "3 of 3 cosigners", "No votes yet"]);
    });

    // The page shows the last 100 heights. The chain stays below that until the gap has been
    // examined, so that the gap cannot scroll away from a slow browser.
    (1..=70).for_each(|height| vote(&mut mock_node, height));
    let shows_route = || {
        // A cosigner disconnects from a node that is silent for long.
        mock_node.ask_public_key(TIMEOUT);
        browser.eval("document.body.innerText.includes('sends requests to cosigner 2')") == true
    };
    wait::until(TIMEOUT, || "the route of a request".into(), shows_route);
    browser.wait_shown(&["of 70 votes signed, median"]);
    assert!(
        browser.eval("document.querySelectorAll('.votes > .signed').length").as_u64() > Some(0)
    );
    browser.screenshot("light");

    (76..=80).for_each(|height| vote(&mut mock_node, height));
    browser.wait_shown(&["votes were missed", "Run cosigner explain", "of 80 votes signed"]);
    assert!(browser.eval(CONTRAST).as_f64() >= Some(4.5));

    // Use only the keyboard to select the newest vote, move to an older one, and open its details.
    while browser.eval("document.activeElement.parentNode.className") != "votes" {
        browser.press("Tab");
    }
    browser.press("ArrowLeft");
    browser.wait_shown(&["Height ", "What each cosigner did"]);
    while browser.eval("document.activeElement.nodeName") != "SUMMARY" {
        browser.press("Tab");
    }
    browser.press("Enter");
    browser.wait_shown(&["watermark written in"]);

    let voting = VotingNode::start(mock_node, 81);
    browser.emulate_screen(1100, true);
    assert!(browser.eval(CONTRAST).as_f64() >= Some(4.5));
    // A starting node exits if it gets no public key.
    assert_eq!(wrong.ask_public_key(TIMEOUT), None);
    drop(wrong);
    browser.wait_shown(&["validator_mismatch", MARKUP]);
    assert_eq!(browser.eval("document.querySelectorAll('img, b').length"), json!(0));
    browser.screenshot("dark");

    cluster.kill(3);
    let address = cluster.status(1)["members"][2]["address"].as_str().unwrap().to_owned();
    let offline_warning = format!("Cosigner 3 at {address} is offline or unreachable");
    browser.wait_shown(&[
        "Signing, with warnings",
        &offline_warning,
        "Start it",
        "2 of 3 cosigners",
    ]);
    browser.screenshot("member-killed");
    browser.emulate_screen(360, true);
    assert_eq!(browser.eval("document.documentElement.scrollWidth"), json!(360));
    browser.screenshot("phone");

    let (requests, complaints) = browser.requests_and_complaints();
    let is_foreign = |url: &&String| !url.starts_with(&origin) && !url.starts_with("data:");
    assert_eq!(requests.iter().find(is_foreign), None);
    assert_eq!(complaints, [""; 0]);

    // Stop the cosigner that serves the page.
    cluster.start(3);
    browser.wait_shown(&["3 of 3 cosigners"]);
    cluster.kill(1);
    browser.wait_shown(&["This cosigner is not responding", "another cosigner"]);
    cluster.start(1);
    browser.wait_shown(&["live", "3 of 3 cosigners"]);
    voting.stop();
}

#[test]
#[ignore = "needs Chromium; step: page"]
fn twenty_chains_have_one_row_each_with_problems_first() {
    let offline = format!("tcp://127.0.0.1:{}", support::ports::free());
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&offline));
    let names: Vec<String> = (1..20).map(|number| format!("chain-{number:02}")).collect();
    let mut nodes = add_chains(&cluster, &names.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.start_all();

    for (number, node) in (1..).zip(&mut nodes) {
        // The node of the seventh chain skips three heights.
        let heights = (1..=8).filter(|height| number != 7 || !(3..=5).contains(height));
        heights.for_each(|height| signs(node, height));
    }

    let mut browser = Browser::start();
    browser.emulate_screen(1100, false);
    browser.open(&format!("http://{}/", cluster.ops(1)));
    let rows = "[...document.querySelectorAll('#rows button')]";
    while_connected(&mut nodes, || {
        browser.wait_shown(&["Chains", "warning: votes_missed", "3 of 8"]);
        let is_sorted = || {
            let names = browser.eval(&format!("{rows}.map((it) => it.textContent)"));
            assert_eq!(names.as_array().unwrap().len(), 20);
            [&names[0], &names[1], &names[2]] == [CHAIN, "chain-07", "chain-01"]
        };
        wait::until(TIMEOUT, || "the rows with findings to come first".into(), is_sorted);
    });

    let shown =
        "[...document.querySelectorAll('.chain:not([hidden]) h2')].map((it) => it.textContent)";
    browser.eval(&format!("{rows}.find((it) => it.textContent === 'chain-07').click()"));
    browser.wait_shown(&["5 of 8 votes signed"]);
    assert_eq!(browser.eval(shown), json!(["chain-07"]));
    assert!(browser.eval(CONTRAST).as_f64() >= Some(4.5));
    browser.screenshot("twenty-chains");

    browser.emulate_screen(360, true);
    assert_eq!(browser.eval("document.documentElement.scrollWidth"), json!(360));
    browser.screenshot("twenty-chains-phone");

    // In an outage, the cause comes first, and its consequences stay open across updates.
    cluster.kill(3);
    cluster.kill(2);
    cluster.reboot(2);
    cluster.start(2);
    browser.wait_shown(&[
        "Votes are not being signed",
        "1 of them cannot sign yet",
        "consequences",
    ]);
    let first =
        "document.querySelector('#concerns strong').textContent.startsWith('Cosigner 3 at')";
    wait::until(TIMEOUT, || "the cause to come first".into(), || browser.eval(first) == true);
    browser.eval("document.querySelector('#concerns summary').click()");
    let updated = browser.eval("lastUpdateTime");
    wait::until(TIMEOUT, || "an update".into(), || browser.eval("lastUpdateTime") != updated);
    browser.wait_shown(&["Too few cosigners can sign"]);
    assert_eq!(browser.eval("document.documentElement.scrollWidth"), json!(360));
    browser.screenshot("twenty-chains-outage");
    assert_eq!(browser.requests_and_complaints().1, [""; 0]);
}
