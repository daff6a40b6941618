//! A model checker that searches small clusters for a double sign, and shows that each condition of
//! the protocol is necessary. `README.md` explains what each step stands for.
//!
//! The main model covers signing, restarts and state recovery. Each of the other models covers one
//! procedure, such as a reshare, and is searched by `runner`. A condition is a safety rule: a
//! search without it must find a violation.

mod another_signer;
mod approval;
mod begin;
mod boot_record;
mod chain_check;
mod cluster_recovery;
mod clusters;
mod condition_list;
mod convergence;
mod describe;
mod interned;
mod key;
mod mutation;
mod mutation_cases;
mod planned_stop;
mod properties;
mod protocol;
mod recovery;
mod reduction;
mod removal;
mod rename;
mod repeat;
mod reshare;
mod runner;
mod search;
mod state;
mod steps;
mod suspension;
mod unexplained;

use std::process::ExitCode;
use std::time::Instant;

use another_signer::AnotherSigner;
use begin::Begin;
use chain_check::ChainCheck;
use cluster_recovery::ClusterRecovery;
use clusters::{Cluster, Suite, clusters};
use convergence::Convergence;
use mutation_cases::{Expected, MutationCase, mutation_cases};
use planned_stop::PlannedStop;
use properties::NOT_STUCK;
use removal::Removal;
use rename::Rename;
use repeat::Repeat;
use runner::{Cases as _, Runner};
use search::{Limits, Outcome, Summary, search};
use suspension::Suspension;
use unexplained::Unexplained;

const HELP: &str = "\
Searches every reachable state of a small cluster, in a model of the double-sign rule and state
recovery (docs/recovery.md).

Usage: scripts/model COMMAND [OPTIONS]

Commands:
  check         Search the small clusters exhaustively
  mutations     Disable each safety condition in turn, and check for the expected violation
  deep          Search the large clusters until the time limit

These commands check one procedure, then disable each of its conditions in turn:
  handover      Resharing a key
  signer        Migrating a key to another signer
  approval      Approving a membership change on each cosigner
  begin         Activating a staged key after the old signer has stopped
  removal       Removing a chain while machines reboot and are restored
  convergence   Spreading stops and their liftings between cosigners
  chain-check   Asking the cosigners whether a vote is their own
  unexplained   Keeping a vote that too few cosigners have answered for
  suspension    Suspending and resuming a key while disks are restored
  planned-stop  Resuming after a planned stop while other cosigners are offline
  recover       Recovering a cluster from backups
  repeat        Repeating a `begin` or `resume` command after a later stop
  rename        Adding a new chain ID while cosigners are offline or restored

Options:
  --only TEXT   Run only cases whose name contains TEXT, such as '3-of-4' or 'TagNotChecked'
  --seconds N   Time limit per search (default: none for `check`, 60 for `mutations`,
                120 for `deep`, otherwise 240)
  --threads N   Number of threads (default: 1)
  --story       Print each step of a counterexample

No cluster may reach a state in which:
  - two messages at one height each have t shares or approvals from a single session;
  - a watermark has decreased, except through a rollback;
  - a cosigner with an intact disk has contributed to two messages at one height;
  - only faults remain possible, but a running cosigner is still in state recovery, or nothing is
    signed although all cosigners received the same request.

Additional properties:
  handover         Every remaining member finds enough signers
  signer           The cluster signs nothing that the other signer may sign
  approval         No member deals shares for a change that its operator does not want
  begin            The old signer and the cluster never sign the same height, and enough approvals
                   let the cluster sign
  convergence      A stop holds until a threshold lifts it, and then stays lifted on all cosigners
  removal          The cluster never signs alongside the other signer, and reboots alone never
                   stop the chain
  chain-check      No own vote is judged foreign, and a vote above all watermarks always is
  unexplained      A cosigner does not sign on after a foreign vote, and own votes never stop it
  suspension       A restored disk neither loses a suspension nor brings one back
  planned-stop     The cosigner resumes once the peers that it has named have answered
  recover          No height is signed twice, and the procedure always leads back to signing
  repeat           A repeated command never lifts a later stop, and a fresh command always does
  rename           An ID signs nothing before `begin`, and offline or restored cosigners catch up

Exits with 1 if a property is violated, a search does not finish (except in `deep`), or disabling
a condition does not have the expected result. conditions.toml lists the conditions.

Example: scripts/model mutations --only TagNotChecked --story
";

struct Arguments {
    command: String,
    only: String,
    seconds: Option<u64>,
    threads: usize,
    story: bool,
}

impl Arguments {
    fn limits(&self) -> Limits {
        let default = match self.command.as_str() {
            // Every case is finite, and the verdict must not depend on the load of the machine.
            "check" => None,
            "mutations" => Some(60),
            "deep" => Some(120),
            _ => Some(240),
        };
        Limits { seconds: self.seconds.or(default), threads: self.threads }
    }
}

fn parse_arguments() -> Result<Option<Arguments>, String> {
    let mut words = std::env::args().skip(1);
    let command = words.next().ok_or("a command is missing")?;
    let mut arguments =
        Arguments { command, only: String::new(), seconds: None, threads: 1, story: false };
    if matches!(arguments.command.as_str(), "-h" | "--help") {
        return Ok(None);
    }

    while let Some(name) = words.next() {
        let mut value = || words.next().ok_or(format!("{name} needs a value"));
        match name.as_str() {
            "--only" => arguments.only = value()?,
            "--seconds" => arguments.seconds = Some(parse_number(&value()?)?),
            "--threads" => {
                arguments.threads = usize::try_from(parse_number(&value()?)?).unwrap_or(1).max(1)
            }
            "--story" => arguments.story = true,
            "-h" | "--help" => return Ok(None),
            _ => return Err(format!("unknown option {name}")),
        }
    }

    Ok(Some(arguments))
}

fn parse_number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text} is not a number"))
}

fn main() -> ExitCode {
    let arguments = match parse_arguments() {
        Ok(Some(arguments)) => arguments,
        Ok(None) => {
            print!("{HELP}");
            return ExitCode::SUCCESS;
        }
        Err(reason) => {
            eprintln!("{reason}\n\n{HELP}");
            return ExitCode::from(2);
        }
    };

    let Summary { passed, count } = match arguments.command.as_str() {
        "check" => {
            let clusters = check(&arguments, Suite::Check);
            clusters.and(run_procedures(&arguments, |runner| {
                reshare::check(reshare::quick(), runner);
                AnotherSigner::check(runner);
                approval::check(runner);
                Begin::check(runner);
                Removal::check(runner);
                Convergence::check(runner);
                ChainCheck::check(runner);
                Unexplained::check(runner);
                Suspension::check(runner);
                PlannedStop::check(runner);
                Repeat::check(runner);
                Rename::check(runner);
                ClusterRecovery::check(runner);
            }))
        }
        "deep" => check(&arguments, Suite::Deep),
        "mutations" => mutations(&arguments),
        "handover" => run_procedures(&arguments, reshare::run),
        "signer" => run_procedures(&arguments, AnotherSigner::run),
        "approval" => run_procedures(&arguments, approval::run),
        "begin" => run_procedures(&arguments, Begin::run),
        "removal" => run_procedures(&arguments, Removal::run),
        "convergence" => run_procedures(&arguments, Convergence::run),
        "chain-check" => run_procedures(&arguments, ChainCheck::run),
        "unexplained" => run_procedures(&arguments, Unexplained::run),
        "suspension" => run_procedures(&arguments, Suspension::run),
        "planned-stop" => run_procedures(&arguments, PlannedStop::run),
        "recover" => run_procedures(&arguments, ClusterRecovery::run),
        "repeat" => run_procedures(&arguments, Repeat::run),
        "rename" => run_procedures(&arguments, Rename::run),
        other => {
            eprintln!("unknown command {other}\n\n{HELP}");
            return ExitCode::from(2);
        }
    };

    if count == 0 {
        println!("nothing in `{}` has {:?} in its name", arguments.command, arguments.only);
    }

    let are_listed = [
        condition_list::is_complete("fence", mutation_cases().iter().map(|case| case.mutation)),
        condition_list::is_complete("handover", reshare::conditions()),
        condition_list::is_complete("another-signer", AnotherSigner::conditions()),
        condition_list::is_complete("approval", approval::conditions()),
        condition_list::is_complete("begin", Begin::conditions()),
        condition_list::is_complete("removal", Removal::conditions()),
        condition_list::is_complete("convergence", Convergence::conditions()),
        condition_list::is_complete("chain-check", ChainCheck::conditions()),
        condition_list::is_complete("unexplained", Unexplained::conditions()),
        condition_list::is_complete("suspension", Suspension::conditions()),
        condition_list::is_complete("planned-stop", PlannedStop::conditions()),
        condition_list::is_complete("recover", ClusterRecovery::conditions()),
        condition_list::is_complete("repeat", Repeat::conditions()),
        condition_list::is_complete("rename", Rename::conditions()),
    ];

    let succeeded = passed && count > 0 && !are_listed.contains(&false);
    if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Searches the clusters of one suite with every condition in place.
fn check(arguments: &Arguments, suite: Suite) -> Summary {
    let limits = arguments.limits();
    let chosen =
        |cluster: &Cluster| cluster.suite == suite && cluster.name.contains(&arguments.only);

    let started = Instant::now();
    let mut passed = true;
    let mut states = 0;
    let mut count = 0;

    println!("{:<52} {:>9} {:>5} {:>7}  result", "cluster", "states", "depth", "seconds");
    for cluster in clusters().into_iter().filter(chosen) {
        let outcome = search(cluster.protocol, None, &limits);
        let (result, is_as_expected) = judge(&outcome, cluster.gets_stuck, suite);

        println!(
            "{:<52} {:>9} {:>5} {:>7.1}  {result}",
            cluster.name, outcome.states, outcome.depth, outcome.seconds
        );
        if !is_as_expected || (arguments.story && outcome.found.is_some()) {
            outcome.print_trace();
        }

        passed &= is_as_expected;
        states += outcome.states;
        count += 1;
    }

    println!("{count} clusters, {states} states, {:.0} s", started.elapsed().as_secs_f64());
    Summary { passed, count }
}

/// Searches the models of procedures that `run` selects.
fn run_procedures(arguments: &Arguments, run: impl Fn(&Runner)) -> Summary {
    let runner = Runner::new(&arguments.only, arguments.limits(), arguments.story);
    run(&runner);
    runner.finish()
}

/// Describes the outcome of a search, and returns whether that outcome is the expected one.
fn judge(outcome: &Outcome, gets_stuck: bool, suite: Suite) -> (String, bool) {
    match &outcome.found {
        Some(found) if gets_stuck && found.property == NOT_STUCK => {
            ("waits for the offline cosigner".to_owned(), true)
        }
        Some(found) => (format!("BROKEN: {}", found.property), false),
        None if !outcome.finished => ("holds as far as searched".to_owned(), suite == Suite::Deep),
        None if !outcome.has_signed => ("NOTHING IS SIGNED".to_owned(), false),
        None if gets_stuck => ("DOES NOT WAIT".to_owned(), false),
        None => ("holds, exhausted".to_owned(), true),
    }
}

/// Removes each condition in turn, and checks that the expected violation follows.
fn mutations(arguments: &Arguments) -> Summary {
    let limits = arguments.limits();
    let started = Instant::now();
    let mut passed = true;
    let mut count = 0;

    println!(
        "{:<30} {:<52} {:>8} {:>5} {:>7}  result",
        "without", "cluster", "states", "steps", "seconds"
    );
    for MutationCase { mutation, cluster, expected } in mutation_cases() {
        let name = format!("{mutation:?}");
        if !name.contains(&arguments.only) {
            continue;
        }

        count += 1;
        let mut all = clusters()
            .into_iter()
            .chain([clusters::threshold_of_half(), clusters::two_rolled_back()]);
        let Some(found) = all.find(|other| other.name == cluster) else {
            println!("{name:<30} there is no cluster {cluster:?}");
            passed = false;
            continue;
        };

        let outcome = search(found.protocol, Some((mutation, expected)), &limits);
        let (result, is_as_expected) = match (expected, &outcome.found) {
            (Expected::Holds, None) if outcome.finished => ("holds without it, exhausted", true),
            (Expected::Holds, None) => ("NOT EXHAUSTED", false),
            (Expected::Holds, Some(_)) => ("VIOLATED AFTER ALL", false),
            (_, None) => ("NO VIOLATION", false),
            (Expected::DoubleSign, Some(_)) => ("two signatures", true),
            (Expected::Stuck, Some(_)) => ("stuck", true),
        };

        let steps = outcome.found.as_ref().map_or(0, |found| found.steps.len());
        println!(
            "{name:<30} {cluster:<52} {:>8} {steps:>5} {:>7.1}  {result}",
            outcome.states, outcome.seconds
        );
        if arguments.story {
            outcome.print_trace();
        }

        passed &= is_as_expected;
    }

    println!("{count} conditions, {:.0} s", started.elapsed().as_secs_f64());
    Summary { passed, count }
}
