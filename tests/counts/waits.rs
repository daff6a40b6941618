//! Checks that each thread of a running cosigner blocks only on what the table in
//! `docs/internals/design.md` lists.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::calls::Call;
use super::traced::calls_while;
use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::trace;

const SIGN_TIMEOUT: Duration = Duration::from_secs(60);

/// Maps a fragment of a path to the table's name for that resource. The first match wins.
const RESOURCES: [(&str, &str); 9] = [
    (".watermark", "watermark file"),
    ("/state/watermarks", "watermark file"),
    (".witness", "boot record"),
    ("/state/db", "database"),
    (".log>", "standard error"),
    ("/proc", "kernel"),
    ("/sys", "kernel"),
    ("/shares/cosigner-", "home"),
    ("/etc/", "names"),
];

/// Descriptors that never block: non-blocking sockets, queues between threads, and memory.
const NON_BLOCKING_DESCRIPTORS: [&str; 7] =
    ["<TCP", "<UNIX-STREAM", "<UDP", "<NETLINK", "<anon_inode", "<socket:", "<pipe:"];

/// The resource on which a call may block, or `None` if the call does not concern a file.
fn blocking_resource(call: &Call) -> Option<String> {
    let (name, arguments) = call.text().split_once('(')?;
    let first = arguments.split(", ").next().unwrap_or_default();
    let has_descriptor =
        first.starts_with(|first: char| first.is_ascii_digit()) && first.contains('<');
    let has_file = has_descriptor || arguments.contains("\"/");
    if !has_file
        || name == "futex"
        || NON_BLOCKING_DESCRIPTORS.iter().any(|marker| first.contains(marker))
    {
        return None;
    }

    let found = RESOURCES.iter().find(|(part, _)| arguments.contains(part));
    Some(found.map_or_else(|| call.text().to_owned(), |(_, resource)| (*resource).to_owned()))
}

/// The resources on which a thread may block, by the prefix of its name.
fn table() -> BTreeMap<String, BTreeSet<String>> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/internals/design.md");
    let page = fs::read_to_string(page).unwrap();
    let (_, section) = page.split_once("## What a running cosigner waits for").unwrap();
    let rows = section.lines().skip_while(|line| !line.starts_with("| `"));

    let mut table = BTreeMap::new();
    for row in rows.take_while(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        for thread in cells[1].split(", ") {
            let name = thread.trim_matches('`').trim_end_matches(char::is_uppercase);
            let resources = cells[2]
                .split(", ")
                .filter(|resource| *resource != "–")
                .map(str::to_owned)
                .collect();
            table.insert(name.to_owned(), resources);
        }
    }
    table
}

#[test]
#[ignore = "needs strace and the release binary; step: traced-counts"]
fn threads_wait_only_for_documented_resources() {
    trace::require();
    let mut node = MockNode::listen();
    let named = node.address().replace("127.0.0.1", "localhost");
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&named));
    node.verify_with(cluster.public_key());
    cluster.start_all();

    let calls = calls_while(&cluster, || {
        for height in 1..20 {
            let outcome =
                node.ask(&NodeRequest::new(Kind::Precommit, height, [7; 32]), SIGN_TIMEOUT);
            assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
            for (id, page) in cluster.ids().into_iter().zip(["/status", "/metrics", "/readyz"]) {
                assert!(cluster.get(id, page).is_some());
            }
        }
    });

    let table = table();
    let mut seen = BTreeSet::new();
    for call in &calls {
        let Some(resource) = blocking_resource(call) else { continue };
        let row = table.iter().find(|(thread, _)| call.thread().starts_with(thread.as_str()));
        let is_named = row.is_some_and(|(_, resources)| resources.contains(&resource));
        assert!(
            is_named,
            "{} waits for what the page does not name: {}",
            call.thread(),
            call.text()
        );
        seen.insert(format!("{} waits for {resource}", call.thread()));
    }

    println!("{seen:#?}");
    assert!(seen.iter().any(|line| line.ends_with(" watermark file")), "nothing was signed");
}
