//! What each thread of a running node may have to wait for: only what the table of `docs/internals/design.md` says.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::calls::Call;
use super::traced::calls_while;
use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape};
use crate::support::trace;

const PATIENCE: Duration = Duration::from_secs(60);

/// The page's names of what a call can wait for, by a part of its path. The first that fits counts.
const THINGS: [(&str, &str); 9] = [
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

/// Sockets that nobody waits for, queues between threads, and memory.
const NEVER_WAITS: [&str; 7] =
    ["<TCP", "<UNIX-STREAM", "<UDP", "<NETLINK", "<anon_inode", "<socket:", "<pipe:"];

/// What a call may wait for. `None` if it does not concern files.
fn thing(call: &Call) -> Option<String> {
    let (name, arguments) = call.text().split_once('(')?;
    let first = arguments.split(", ").next().unwrap_or_default();
    let has_descriptor =
        first.starts_with(|first: char| first.is_ascii_digit()) && first.contains('<');
    let has_file = has_descriptor || arguments.contains("\"/");
    if !has_file || name == "futex" || NEVER_WAITS.iter().any(|it| first.contains(it)) {
        return None;
    }
    let found = THINGS.iter().find(|(part, _)| arguments.contains(part));
    Some(found.map_or_else(|| call.text().to_owned(), |(_, thing)| (*thing).to_owned()))
}

/// By the beginning of a thread's name: what it may wait for.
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
            let things = cells[2].split(", ").filter(|it| *it != "–").map(str::to_owned).collect();
            table.insert(name.to_owned(), things);
        }
    }
    table
}

#[test]
#[ignore = "needs strace and the release binary; step: traced-counts"]
fn no_thread_waits_for_anything_that_the_page_does_not_name() {
    if !trace::is_possible("what threads wait for") {
        return;
    }
    let mut asker = Asker::listen();
    let named = asker.address().replace("127.0.0.1", "localhost");
    let mut cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&named));
    asker.verify_with(cluster.public_key());
    cluster.start_all();
    let calls = calls_while(&cluster, || {
        for height in 1..20 {
            let ending = asker.ask(&Ask::new(Kind::Precommit, height, [7; 32]), PATIENCE);
            assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
            for (id, page) in cluster.ids().into_iter().zip(["/status", "/metrics", "/readyz"]) {
                assert!(cluster.get(id, page).is_some());
            }
        }
    });
    let Some(calls) = calls else { return };
    let (table, mut seen) = (table(), BTreeSet::new());
    for call in &calls {
        let Some(thing) = thing(call) else { continue };
        let may = table.iter().find(|(thread, _)| call.thread().starts_with(thread.as_str()));
        let is_named = may.is_some_and(|(_, things)| things.contains(&thing));
        assert!(
            is_named,
            "{} waits for what the page does not name: {}",
            call.thread(),
            call.text()
        );
        seen.insert(format!("{} waits for {thing}", call.thread()));
    }
    println!("{seen:#?}");
    assert!(seen.iter().any(|it| it.ends_with(" watermark file")), "nothing was signed");
}
