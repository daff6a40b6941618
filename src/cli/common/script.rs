//! Implements `--json` and `--wait`, which `docs/scripts.md` describes: what a command reports, and
//! how long it waits for other cosigners. The flags are added here to all commands that change
//! something, so that none can lack them.

use std::io::{self, IsTerminal as _};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use cosigner_home::failure::{Exit, Failure};

/// The commands that root runs as the owner of the home directory. Most of them write to it.
const HOME_WRITERS: [&str; 27] = [
    "backup",
    "begin",
    "certificate accept",
    "certificate cancel",
    "certificate renew",
    "certificate use",
    "chain resume",
    "keys decrypt",
    "keys encrypt",
    "member add",
    "member drop-key",
    "member list",
    "member remove",
    "peer-id",
    "propose",
    "resume",
    "share export",
    "share import",
    "state ceiling",
    "state export",
    "state import",
    "state init",
    "state raise",
    "state recover-cluster",
    "state rejoin",
    "state reset",
    "state trust-disk",
];

/// The other commands that change something. They create files, or ask the running cosigner.
const OTHER_CHANGERS: [&str; 21] = [
    "approve",
    "chain export",
    "chain pause",
    "chain remove",
    "chain rename",
    "cutover",
    "drain",
    "init",
    "join",
    "keygen",
    "leader transfer",
    "member address",
    "member join",
    "member new",
    "member replace",
    "relay init",
    "reload",
    "reshare",
    "restore",
    "share combine",
    "split-key",
];

pub(in crate::cli) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_WAIT_SECONDS: u64 = 86_400;

/// What a successful command has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(in crate::cli) enum Outcome {
    /// The goal already held.
    Unchanged,
    Changed,
    /// This cosigner has done its part, and waits for others.
    Pending,
}

impl Outcome {
    pub(in crate::cli) const fn from_changed(is_changed: bool) -> Self {
        if is_changed { Self::Changed } else { Self::Unchanged }
    }

    /// Prints the result of the command.
    pub(in crate::cli) fn report(self, text: &str) -> Result<Self, Failure> {
        crate::cli::print(text).map(|()| self)
    }
}

#[derive(Default)]
struct Options {
    /// With `--json`, what the command has printed.
    message: Option<Mutex<String>>,
    deadline: Option<Instant>,
}

static OPTIONS: OnceLock<Options> = OnceLock::new();

fn options() -> &'static Options {
    OPTIONS.get_or_init(Options::default)
}

fn changes_something(name: &str) -> bool {
    HOME_WRITERS.contains(&name) || OTHER_CHANGERS.contains(&name)
}

/// Whether root must run this command as the owner of the home directory. `config check` and
/// `doctor` change nothing, but open the databases and must see what the service sees.
pub(in crate::cli) fn writes_home(name: &str) -> bool {
    HOME_WRITERS.contains(&name) || matches!(name, "config check" | "doctor")
}

/// Adds `--json` and `--wait` to the subcommands that change something. `name` is empty at the top.
pub(in crate::cli) fn with_flags(command: Command, name: &str) -> Command {
    let command = command.mut_subcommands(|inner| {
        let name = format!("{name} {}", inner.get_name());
        with_flags(inner, name.trim_start())
    });
    if !changes_something(name) {
        return command;
    }

    let json = Arg::new("json")
        .long("json")
        .action(ArgAction::SetTrue)
        .help("Print JSON that says whether anything changed, and whether it is done or pending");
    let wait = Arg::new("wait")
        .long("wait")
        .value_name("SECONDS")
        .value_parser(value_parser!(u64).range(..=MAX_WAIT_SECONDS))
        .help("Wait for the other cosigners, and exit with 1 if the action is still pending");
    command.args([json, wait].map(|flag| flag.help_heading("For scripts")))
}

/// Applies the flags of the command that is about to run.
pub(in crate::cli) fn configure(name: &str, matches: &ArgMatches) {
    if changes_something(name) {
        let wait = matches.get_one("wait").copied().map(Duration::from_secs);
        let message = matches.get_flag("json").then(Mutex::default);
        OPTIONS
            .get_or_init(|| Options { message, deadline: wait.map(|wait| Instant::now() + wait) });
    }
}

pub(in crate::cli) fn is_json() -> bool {
    options().message.is_some()
}

/// Whether an operator can answer a question. A terminal alone does not show that, because tools
/// such as Ansible give a script one, so `--json` also rules it out.
pub(in crate::cli) fn is_interactive() -> bool {
    io::stdin().is_terminal() && !is_json()
}

/// Keeps `text` for the JSON. Returns `false` without `--json`.
pub(in crate::cli) fn capture(text: &str) -> bool {
    let Some(message) = &options().message else { return false };
    message.lock().unwrap_or_else(PoisonError::into_inner).push_str(text);
    true
}

/// Whether to keep waiting for other operators. With `--wait`, that is until its time has passed.
/// Otherwise the answer is `by_default`, except that a command with `--json` never waits.
pub(in crate::cli) fn keeps_waiting(by_default: bool) -> bool {
    options().deadline.map_or(by_default && !is_json(), |deadline| Instant::now() < deadline)
}

/// What is left of `--wait`.
pub(in crate::cli) fn remaining_wait() -> Option<Duration> {
    options().deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
}

/// Polls until `is_done`, for as long as `--wait` allows and at least for `minimum`. A runtime
/// failure counts as not done, because a cosigner may be restarting.
pub(in crate::cli) fn wait_for(
    minimum: Duration,
    mut is_done: impl FnMut() -> Result<bool, Failure>,
) -> Result<Outcome, Failure> {
    let started = Instant::now();
    while started.elapsed() < minimum || keeps_waiting(false) {
        match is_done() {
            Ok(true) => return Ok(Outcome::Changed),
            Err(failure) if failure.exit != Exit::Failed => return Err(failure),
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Ok(Outcome::Pending)
}

/// Returns the JSON to print, if any, and the result that decides the exit code.
pub(in crate::cli) fn conclude(
    result: Result<Outcome, Failure>,
) -> (Option<String>, Result<(), Failure>) {
    let json = options().message.as_ref().map(|message| {
        let printed = message.lock().unwrap_or_else(PoisonError::into_inner);
        // A failed command may have completed some steps, so its `changed` is unknown.
        let (changed, state, error) = match &result {
            Ok(Outcome::Unchanged) => (Some(false), "done", ""),
            Ok(Outcome::Changed) => (Some(true), "done", ""),
            Ok(Outcome::Pending) => (Some(true), "pending", ""),
            Err(failure) => (None, "failed", failure.message.as_str()),
        };
        let message = format!("{printed}{error}");
        let json = serde_json::json!({ "changed": changed, "state": state, "message": message.trim_end() });
        format!("{json}\n")
    });

    let result = match result {
        Ok(Outcome::Pending) if options().deadline.is_some() => Err(Failure::failed(
            "the action is still pending after --wait, and may yet complete. See `cosigner status`",
        )),
        other => other.map(drop),
    };
    (json, result)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect(command: &Command, all: &mut Vec<String>) {
        for inner in command.get_subcommands() {
            if !inner.is_subcommand_required_set() {
                all.push(inner.get_bin_name().unwrap().replacen("cosigner ", "", 1));
            }
            collect(inner, all);
        }
    }

    #[test]
    fn every_command_has_the_flags_unless_it_only_reads_or_runs() {
        let mut all = Vec::new();
        collect(&crate::cli::program(), &mut all);
        let (changing, mut others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|name| changes_something(name));
        others.sort();

        assert_eq!(changing.len(), HOME_WRITERS.len() + OTHER_CHANGERS.len());
        assert_eq!(
            others.join(", "),
            "address, certificate show, chain list, completions, config check, config show, \
             conformance, doctor, explain, invite, leader, localnet, man, relay answer-key, \
             relay start, start, state show, status, version"
        );
    }
}
