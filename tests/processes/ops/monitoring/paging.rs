//! Which states page. Each row of the table has its own real cosigners, and one Prometheus evaluates the
//! unchanged `alerts.yml` over all of them, in real time.

use std::io::Write as _;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use support::cli::{output_of, run_ok};
use support::cluster::{Cluster, ClusterSpec, command, edit};
use support::mock_node::{Kind, NodeRequest};
use support::rig::Rig;
use support::rpc::set_rpc;
use support::script::at_once;
use support::wait;

use super::prometheus::{JOB, Prometheus};
use super::{ALERTS, ops_addresses};

const BLOCK_INTERVAL: Duration = Duration::from_secs(1);
/// A validator that has stopped voting must page within this time.
const PAGE_TIMEOUT: Duration = Duration::from_secs(180);
/// Above every height that [`prepare`] uses.
const FIRST_HEIGHT: i64 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Key {
    Active,
    Paused,
    UnapprovedPause,
    Staged,
    HandedOver,
    Suspended,
    Recovered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Votes {
    /// The cosigners make them if the key is active, and another signer otherwise.
    InBlocks,
    /// The node requests its votes from the cosigners, but the blocks lack them.
    Absent,
    /// The node requests nothing, and the blocks lack its votes.
    NodeDown,
    /// The node was also the RPC.
    NodeAndRpcDown,
    OutsideSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Quiet,
    /// Quiet, although blocks are missed.
    Unobservable,
    Page,
    /// Only for the foreign vote.
    OtherSigner,
}

/// The expected result with `rpc`, and without it where that makes sense.
const TABLE: [(Key, Votes, Expected, Option<Expected>); 21] = {
    use Expected::{OtherSigner, Page, Quiet, Unobservable};
    [
        (Key::Active, Votes::InBlocks, Quiet, Some(Quiet)),
        (Key::Active, Votes::Absent, Page, Some(Unobservable)),
        (Key::Active, Votes::NodeDown, Page, Some(Page)),
        // An active key is expected to sign, and this is what being jailed looks like.
        (Key::Active, Votes::OutsideSet, Page, None),
        (Key::Paused, Votes::InBlocks, Quiet, Some(Quiet)),
        (Key::Paused, Votes::Absent, Quiet, Some(Quiet)),
        // Nobody has asked for these three stops, so only the blocks can excuse them.
        (Key::UnapprovedPause, Votes::InBlocks, Quiet, Some(Page)),
        (Key::UnapprovedPause, Votes::Absent, Page, Some(Page)),
        (Key::Recovered, Votes::InBlocks, Quiet, Some(Page)),
        (Key::Recovered, Votes::Absent, Page, Some(Page)),
        (Key::Suspended, Votes::InBlocks, OtherSigner, Some(Page)),
        (Key::Suspended, Votes::Absent, Page, Some(Page)),
        (Key::Staged, Votes::InBlocks, Quiet, Some(Quiet)),
        (Key::Staged, Votes::Absent, Page, Some(Unobservable)),
        (Key::Staged, Votes::NodeAndRpcDown, Page, None),
        (Key::Staged, Votes::OutsideSet, Quiet, None),
        (Key::HandedOver, Votes::InBlocks, Quiet, Some(Quiet)),
        (Key::HandedOver, Votes::Absent, Page, Some(Page)),
        (Key::HandedOver, Votes::NodeDown, Page, Some(Unobservable)),
        (Key::HandedOver, Votes::NodeAndRpcDown, Page, None),
        (Key::HandedOver, Votes::OutsideSet, Quiet, None),
    ]
};

#[derive(Clone, Copy, Debug)]
struct Row {
    key: Key,
    votes: Votes,
    has_rpc: bool,
    expected: Expected,
}

impl Row {
    fn job(self) -> String {
        format!("{JOB}-{:?}-{:?}-{}", self.key, self.votes, self.has_rpc)
    }
}

/// Starts the cosigners of a row. Most rows have a standalone signer, because two cores cannot run
/// that many clusters.
fn prepare(row: Row) -> Rig {
    let is_cluster = row.key == Key::Recovered
        || (matches!(row.key, Key::Staged | Key::Paused)
            && row.votes == Votes::Absent
            && row.has_rpc);
    let spec = if is_cluster { ClusterSpec::new(2, 2) } else { ClusterSpec::file(1) }.in_memory();
    let mut rig = Rig::without_rpc(if row.key == Key::Staged { spec.state_later() } else { spec });
    if row.has_rpc || row.key == Key::Suspended {
        rig.cluster.ids().into_iter().for_each(|id| set_rpc(&rig.cluster, id, &rig.url));
    }
    rig.start_all();
    let last = if row.key == Key::Staged { rig.foreign(2, 9) } else { rig.sign(2) };
    rig.chain().commit(last);
    if row.has_rpc {
        rig.wait_compared(2);
    }

    let on_all = |rig: &Rig, line| {
        let reports = at_once(&rig.cluster, line);
        assert!(reports.iter().all(|report| report.code == 0), "{reports:?}");
    };
    match row.key {
        Key::Active => {}
        Key::Staged => rig.wait_state("staged"),
        Key::Paused => on_all(&rig, "chain pause --at-height 2"),
        Key::HandedOver => drop(run_ok(rig.cluster.home(1), &["chain", "export"], "")),
        Key::UnapprovedPause => {
            // The disk could now be a restored one, from a pause that was lifted.
            on_all(&rig, "chain pause --at-height 2");
            rig.cluster.terminate(1);
            rig.cluster.reboot(1);
            rig.cluster.start(1);
        }
        Key::Recovered => recover(&mut rig.cluster),
        Key::Suspended => {
            rig.commit(rig.foreign(4, 9));
            rig.wait_state("suspended");
            if !row.has_rpc {
                edit(&rig.cluster, 1, |text| text.replace("\nrpc = ", "\n# rpc = "));
                rig.cluster.restart(1);
            }
        }
    }
    rig
}

fn recover(cluster: &mut Cluster) {
    let commands = [1, 2].map(|id| {
        cluster.kill(id);
        let mut recover = command();
        recover.args(["state", "recover-cluster", "--wait", "60", "--home"]).arg(cluster.home(id));
        recover.stdout(Stdio::piped()).env("RUNTIME_DIRECTORY", cluster.boot_record_dir(id));
        recover
    });
    let children = commands.map(|mut command| {
        let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        writeln!(child.stdin.take().unwrap(), "recover").unwrap();
        child
    });
    for output in children.map(|child| child.wait_with_output().unwrap()) {
        assert!(output.status.success(), "{output:?}");
    }
    [1, 2].into_iter().for_each(|id| cluster.start(id));
}

fn make_block(rig: &mut Rig, row: Row, height: i64) {
    let request = NodeRequest::new(Kind::Precommit, height, [1; 32]);
    match row.votes {
        Votes::InBlocks if row.key == Key::Active => {
            let vote = rig.sign(height);
            rig.chain().commit(vote);
        }
        Votes::InBlocks => {
            // The blocks must outrank a forgotten node whose requests are denied.
            if row.has_rpc {
                rig.mock_node.ask(&request, BLOCK_INTERVAL);
            }
            let vote = rig.foreign(height, 9);
            rig.chain().commit(vote);
        }
        Votes::Absent => {
            rig.mock_node.ask(&request, BLOCK_INTERVAL);
            rig.chain().letters.push('a');
        }
        Votes::NodeDown => rig.chain().letters.push('a'),
        Votes::NodeAndRpcDown => rig.chain().fails_with = Some(502),
        Votes::OutsideSet => rig.chain().letters.push('-'),
    }
}

/// The critical alerts of a row that are in one of these states, or have been.
fn alerts(prometheus: &Prometheus, row: Row, states: &str, range: &str) -> Vec<String> {
    let labels = format!(r#"job="{}", severity="critical", alertstate=~"{states}""#, row.job());
    let series = match range {
        "" => format!("ALERTS{{{labels}}}"),
        _ => format!("max_over_time(ALERTS{{{labels}}}[{range}])"),
    };
    let found = prometheus.query(&format!("max by (alertname) ({series})")).unwrap();
    found.iter().map(|it| it["metric"]["alertname"].as_str().unwrap().to_owned()).collect()
}

/// Stops the chains, also if an assertion fails.
struct StopOnDrop<'f>(&'f AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs Prometheus, and minutes; step: monitoring"]
fn validator_pages_exactly_if_it_is_not_voting_and_not_paused() {
    let rows = TABLE.into_iter().flat_map(|(key, votes, with_rpc, without_rpc)| {
        let row = move |has_rpc, expected| Row { key, votes, has_rpc, expected };
        [Some(row(true, with_rpc)), without_rpc.map(|expected| row(false, expected))]
    });
    let rows: Vec<Row> = rows.flatten().collect();
    let mut rigs: Vec<Rig> = rows.iter().map(|row| prepare(*row)).collect();
    let jobs = rows.iter().zip(&rigs).map(|(row, rig)| (row.job(), ops_addresses(&rig.cluster)));
    let jobs: Vec<_> = jobs.collect();

    let should_stop = &AtomicBool::new(false);
    let screens: Vec<String> = thread::scope(|scope| {
        let stop = StopOnDrop(should_stop);
        let started = Instant::now();
        let run_chain = |(rig, row): (_, &Row)| {
            let (rig, row): (&mut Rig, Row) = (rig, *row);
            scope.spawn(move || {
                for height in (FIRST_HEIGHT..).take_while(|_| !should_stop.load(Ordering::Relaxed))
                {
                    make_block(rig, row, height);
                    thread::sleep(BLOCK_INTERVAL);
                }
                output_of(&rig.cluster, 1, &["status"])
            })
        };
        let chains: Vec<_> = rigs.iter_mut().zip(&rows).map(run_chain).collect();
        let prometheus = Prometheus::with_jobs(&fs::read_to_string(ALERTS).unwrap(), &jobs, "15s");

        let is_silent = |row: &&Row| {
            row.expected == Expected::Page
                && !alerts(&prometheus, **row, "firing", "")
                    .contains(&"CosignerVotesStopped".into())
        };
        let silent = || rows.iter().filter(is_silent).collect::<Vec<_>>();
        let describe = || format!("pages for {:#?}", silent());
        wait::until(PAGE_TIMEOUT.saturating_sub(started.elapsed()), describe, || {
            !rows.iter().any(|row| is_silent(&row))
        });

        // The slowest rule has fired by now, so any other would at least be pending.
        for row in rows.iter().filter(|row| row.expected != Expected::Page) {
            let is_foreign = row.expected == Expected::OtherSigner;
            let expected = Vec::from_iter(is_foreign.then_some("CosignerForeignVote"));
            assert_eq!(alerts(&prometheus, *row, "firing", "1h"), expected, "{row:?}");
            assert_eq!(alerts(&prometheus, *row, "pending|firing", ""), expected, "{row:?}");
        }

        drop(stop);
        chains.into_iter().map(|chain| chain.join().unwrap()).collect()
    });

    for (row, screen) in rows.iter().zip(screens) {
        let is_unobservable = row.expected == Expected::Unobservable;
        let is_seen = match row.votes {
            Votes::Absent => !is_unobservable,
            Votes::NodeDown => row.has_rpc,
            _ => false,
        };
        assert_eq!(
            screen.starts_with("The validator is not voting\n"),
            is_seen,
            "{row:?}\n{screen}"
        );
        if is_unobservable && row.key != Key::Active {
            assert!(screen.contains("its validator cannot be watched"), "{row:?}\n{screen}");
        }
    }
}
