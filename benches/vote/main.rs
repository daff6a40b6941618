//! Measures vote latency with real `cosigner` processes on loopback. Healthy clusters are compared
//! with the floor: the time of the round trips and disk writes that every vote needs on this
//! machine. Other groups measure cosigners that die, hang, are distant or are restarted.
//!
//! Each figure is printed with its goal. A missed goal does not fail the run, because the machine
//! may be busy, but a group that cannot be measured does. `-- --help` lists the flags.
//!
//! Some flags run another measurement instead of the groups. `--compare` compares binaries.
//! `--crowd` measures how misbehaving chains slow down the others. `--distance` measures how soon
//! distant cosigners move the leader and the node's connection to the fastest site, and `--steady`
//! checks that both then stay there. `--relay-failures` makes cosigners fail behind a relay.
//! `--packet-loss` measures votes over lossy links, and `--recovery` after a short fault.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod chain_check;
mod chains;
mod compare;
mod crowd;
mod disk;
mod distance;
mod far;
mod floor;
mod healthy;
mod holder;
mod idle;
mod leaders;
mod load;
mod log;
mod machine;
mod many;
mod members;
mod picture;
mod planned;
mod raw_bytes;
mod relay;
mod row;
mod run;
mod site;
mod slow_disk;
mod start;
mod table;
mod vault;
mod waterfall;

use std::env;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Parser, value_parser};

use leaders::LeaderFault;
use members::MemberFault;
use row::Report;
use run::Run;
use support::network::namespaces;

/// The limit of `--heights`. A cosigner lets a key's height rise by only 10,000, plus 20 per
/// second, and one cluster may sign two samples of this size in quick succession.
const MAX_HEIGHTS: i64 = 5_000;

/// Measures how long votes take with real `cosigner` processes on loopback.
#[derive(Parser)]
#[command(name = "vote", bin_name = "cargo bench --bench vote --")]
struct Arguments {
    /// Size of a sample; smaller where a height takes long
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1000,
        value_parser = value_parser!(i64).range(1..=MAX_HEIGHTS)
    )]
    heights: i64,
    /// Measures only the groups whose name contains WORD; can be repeated
    #[arg(long, value_name = "WORD")]
    only: Vec<String>,
    /// Compares the latency, throughput and idle CPU time of these binaries with the first of them instead
    #[arg(long, value_name = "BINARY", num_args = 2.., conflicts_with_all = ["only", "crowd"])]
    compare: Vec<PathBuf>,
    /// Measures automatic placement between distant sites instead, in these scenarios or in all.
    /// The numbers are the round trips in ms between cosigners 1-2, 1-3 and 2-3
    #[arg(
        long,
        value_name = "SCENARIO",
        num_args = 0..,
        value_parser = PossibleValuesParser::new(distance::names()),
        conflicts_with_all = ["only", "crowd", "compare"]
    )]
    distance: Option<Vec<String>>,
    /// Counts what moves in the scenarios of --distance during this many minutes with jitter
    #[arg(
        long,
        value_name = "MINUTES",
        value_parser = value_parser!(u64).range(1..=1440),
        conflicts_with_all = ["only", "crowd", "compare"]
    )]
    steady: Option<u64>,
    /// Makes one cosigner fail this often behind a relay instead, with a real node
    #[arg(long, value_name = "N", conflicts_with_all = ["only", "crowd", "compare", "distance", "steady"])]
    relay_failures: Option<usize>,
    /// The round trips in ms for --relay-failures, between cosigners 1-2, 1-3 and 2-3
    #[arg(long, value_name = "MS", num_args = 3, default_values_t = [20, 30, 30], requires = "relay_failures")]
    layout: Vec<u64>,
    /// Measures votes with 1 % packet loss between the sites instead
    #[arg(long, conflicts_with_all = ["only", "crowd", "compare", "distance", "steady", "relay_failures"])]
    packet_loss: bool,
    /// Measures how soon votes are fast again after a link drop, pause or disk stall instead, in
    /// the cases whose names contain all these words
    #[arg(
        long,
        value_name = "WORD",
        num_args = 0..,
        conflicts_with_all = ["only", "crowd", "compare", "distance", "steady", "relay_failures", "packet_loss"]
    )]
    recovery: Option<Vec<String>>,
    /// Writes vote.json, vote.txt, vote.md and vote.svg there
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Names the groups and measures nothing
    #[arg(long)]
    list: bool,
    /// Measures what the noise of some chains costs many others instead
    #[arg(long)]
    crowd: bool,
    /// Chains of the crowd
    #[arg(long, value_name = "N", default_value_t = 20, requires = "crowd", value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(3..))]
    chains: usize,
    /// Votes of each validator of the crowd
    #[arg(long, value_name = "N", default_value_t = 1000, requires = "crowd")]
    votes: u64,
    /// Is the other end of the floor's round trips
    #[arg(long, hide = true, value_name = "DIR")]
    echo: Option<PathBuf>,
    /// Comes from cargo
    #[arg(long = "bench", hide = true)]
    _bench: bool,
}

/// Measurements that run together, and that `--only` selects by name.
struct Group {
    name: &'static str,
    measure: fn(&mut Run),
}

const GROUPS: &[Group] = &[
    Group { name: "disk alone", measure: disk::measure },
    Group { name: "shares", measure: healthy::shares },
    Group { name: "bls", measure: healthy::bls },
    Group { name: "raw bytes", measure: raw_bytes::measure },
    Group { name: "key file", measure: healthy::files },
    Group { name: "vault", measure: vault::measure },
    Group { name: "far apart", measure: far::measure },
    Group { name: "trouble: dead", measure: |run| members::measure(run, MemberFault::Dead) },
    Group { name: "trouble: stopped", measure: |run| members::measure(run, MemberFault::Stopped) },
    Group { name: "trouble: far", measure: |run| members::measure(run, MemberFault::Far) },
    Group {
        name: "trouble: slow disk",
        measure: |run| members::measure(run, MemberFault::SlowDisk),
    },
    Group {
        name: "trouble: slow disk of the leader",
        measure: |run| members::measure(run, MemberFault::SlowLeader),
    },
    Group { name: "leader dies", measure: |run| leaders::measure(run, LeaderFault::Dies) },
    Group { name: "leader hangs", measure: |run| leaders::measure(run, LeaderFault::Hangs) },
    Group { name: "leader cut off", measure: |run| leaders::measure(run, LeaderFault::CutOff) },
    // Planned operations: leadership transfers and restarts.
    Group { name: "on purpose", measure: planned::measure },
    // The cosigner that a real CometBFT node is connected to is killed.
    Group { name: "real node", measure: holder::measure },
    Group { name: "relay", measure: relay::measure },
    Group { name: "many chains", measure: many::measure },
    Group { name: "chain check", measure: chain_check::measure },
    Group { name: "start", measure: start::measure },
    Group { name: "waterfall", measure: waterfall::measure },
];

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(directory) = &arguments.echo {
        floor::echo(directory);
    } else if arguments.list {
        for group in GROUPS {
            println!("{}", group.name);
        }
    } else if arguments.crowd {
        let Arguments { chains, votes, .. } = arguments;
        crowd::measure(&crowd::Plan { chains, votes });
    } else if !arguments.compare.is_empty() {
        let mut run = Run::new(arguments.heights);
        let failed = compare::measure(&mut run, &arguments.compare);
        report(run, arguments.out.as_deref());
        return exit_code(&failed);
    } else if arguments.distance.is_some()
        || arguments.steady.is_some()
        || arguments.relay_failures.is_some()
        || arguments.packet_loss
        || arguments.recovery.is_some()
    {
        return measure_distance(&arguments);
    } else {
        return measure(&arguments);
    }
    ExitCode::SUCCESS
}

fn measure(arguments: &Arguments) -> ExitCode {
    let words = &arguments.only;
    let is_wanted = |group: &&Group| {
        words.is_empty() || words.iter().any(|word| group.name.contains(word.as_str()))
    };
    let wanted: Vec<&Group> = GROUPS.iter().filter(is_wanted).collect();
    if wanted.is_empty() {
        eprintln!("no group's name contains {}; --list names all", words.join(" or "));
        return ExitCode::from(2);
    }

    let mut run = Run::new(arguments.heights);
    let mut failed = Vec::new();
    for group in wanted {
        // If one group panics, the other groups' results are still useful.
        let measured = catch_unwind(AssertUnwindSafe(|| (group.measure)(&mut run)));
        if measured.is_err() {
            failed.push(group.name.to_owned());
        }
    }

    report(run, arguments.out.as_deref());
    exit_code(&failed)
}

/// Runs the measurements that give each cosigner its own network namespace. To create those without
/// root, the process first re-executes itself in a new user and network namespace, the hub.
fn measure_distance(arguments: &Arguments) -> ExitCode {
    if !namespaces::is_in_hub() {
        let error = namespaces::rerun_in_hub(env::args_os().skip(1)).exec();
        eprintln!("cannot run unshare, which is part of util-linux: {error}");
        return ExitCode::FAILURE;
    }

    let mut run = Run::new(arguments.heights);
    let failed = if let Some(failures) = arguments.relay_failures {
        let layout = arguments.layout.as_slice().try_into().unwrap();
        relay::failures::measure(&mut run, failures, layout);
        Vec::new()
    } else if let Some(words) = &arguments.recovery {
        distance::recovery::measure(&mut run, words)
    } else if arguments.packet_loss {
        distance::loss::measure(&mut run)
    } else {
        let wanted = arguments.distance.as_deref().unwrap_or_default();
        distance::measure(&mut run, wanted, arguments.steady.map(Duration::from_mins))
    };
    report(run, arguments.out.as_deref());
    exit_code(&failed)
}

fn exit_code(failed: &[String]) -> ExitCode {
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    eprintln!("NOT MEASURED, see above: {}", failed.join("; "));
    ExitCode::FAILURE
}

/// Prints the results, and writes them to `out` if it is given.
fn report(run: Run, out: Option<&Path>) {
    let Run { rows, waterfalls, .. } = run;
    let report = Report { machine: machine::machine(), date: machine::date(), rows, waterfalls };
    println!("{}", table::text(&report));
    if let Some(directory) = out {
        write_report(&report, directory);
    }
}

fn write_report(report: &Report, directory: &Path) {
    fs::create_dir_all(directory).unwrap();
    let files = [
        ("vote.json", serde_json::to_string_pretty(report).unwrap()),
        ("vote.txt", table::text(report)),
        ("vote.md", table::markdown(report)),
        ("vote.svg", picture::svg(report)),
    ];
    for (name, text) in files {
        fs::write(directory.join(name), text).unwrap();
    }
}
