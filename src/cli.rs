//! The command line: parses the arguments, runs a command and sets the exit code.
//!
//! Each command has its own module. A command's result goes to standard output, and everything else
//! to standard error. Exit codes: 0 success, 1 runtime failure, 2 invalid usage or configuration, 3
//! refused for safety.

mod address;
mod chains;
mod common;
mod help;
mod inspect;
mod keys;
mod membership;
mod provision;
mod run;
mod setup;
mod state;
mod tools;

use std::ffi::OsString;
use std::fmt::Arguments;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use cosigner_engine::VERSION;
use cosigner_home::failure::Failure;
use cosigner_home::{Home, protect_memory};
use cosigner_monitor::write_exit_message;

use common::script::{self, Outcome};
#[doc(hidden)]
pub use help::all_commands;
use run::relay::Relays;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use {
    crate::cutover::fuzz::fuzz_cutover, membership::change::invitation::fuzz_invitation,
    membership::member::fuzz_join_requests, provision::fuzz_key_list,
};

/// A remote signer for CometBFT validators, with a split or a whole key
#[derive(Debug, Parser)]
#[command(
    name = "cosigner",
    version = VERSION,
    after_help = "\
Where to start:
  cosigner localnet                  try a cluster on this machine
  cosigner split-key --help          set up a cluster for an existing validator key
  cosigner cutover --help            cut over from the old signer
  cosigner propose --help            add, remove or replace a cosigner
  cosigner chain export --help       move a chain to another signer
  cosigner doctor                    find out what is wrong

Exit codes: 0 success; 1 runtime failure; 2 invalid usage or configuration; 3 refused for safety."
)]
struct Cli {
    /// The cosigner's home directory [default: ~/.cosigner, or /var/lib/cosigner if only that exists]
    #[arg(long, global = true, env = "COSIGNER_HOME", value_name = "DIR")]
    home: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    SplitKey(setup::split_key::Args),
    Init(Box<setup::init::Args>),
    Keygen(keys::keygen::Args),
    Start(run::start::Args),
    Status(inspect::status::Args),
    Doctor(inspect::doctor::Args),
    Explain(inspect::explain::Args),
    Leader(run::leader::Args),
    Reload(run::reload::Args),
    Drain(run::drain::Args),
    #[command(subcommand)]
    Relay(run::relay::RelayCommand),
    Invite(membership::change::invitation::Args),
    Join(membership::change::join::Args),
    Propose(membership::change::propose::Args),
    Approve(membership::change::approve::Args),
    Cutover(chains::cutover::Args),
    Begin(chains::begin::Args),
    Resume(chains::resume::Args),
    Reshare(membership::reshare::Args),
    Backup(keys::backup::Args),
    Restore(keys::backup::restore::Args),
    Localnet(tools::localnet::Args),
    Conformance(tools::conformance::Args),
    #[command(subcommand)]
    Chain(chains::chain::ChainCommand),
    #[command(subcommand)]
    Member(membership::member::MemberCommand),
    #[command(subcommand)]
    State(state::StateCommand),
    #[command(subcommand)]
    Share(keys::share::ShareCommand),
    #[command(subcommand)]
    Keys(keys::encryption::KeysCommand),
    #[command(subcommand)]
    Certificate(membership::certificate::CertificateCommand),
    Address(address::Args),
    PeerId(inspect::peer_id::Args),
    #[command(subcommand)]
    Config(ConfigCommand),
    Completions(tools::completions::Args),
    Man(tools::man::Args),
    /// Print the version
    #[command(after_help = "Example:\n  cosigner version")]
    Version,
}

/// Check and show the configuration
#[derive(Debug, Subcommand)]
#[command(after_help = "Example:\n  cosigner config check --home /var/lib/cosigner")]
enum ConfigCommand {
    Check(inspect::check::Args),
    Show(inspect::show::Args),
}

/// The home directory that the package's systemd unit uses.
pub(crate) const PACKAGED_HOME: &str = "/var/lib/cosigner";
/// The home directory in `deploy/kubernetes`, whose volume is mounted at [`PACKAGED_HOME`].
const KUBERNETES_HOME: &str = "/var/lib/cosigner/home";

/// How long an exiting cosigner waits for its last log lines to be read.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Parses the command line, runs the command, and prints its error if it fails.
pub fn main() -> ExitCode {
    // Only `start` reports a limit that forbids locking, which is usual in a login session.
    let _ = protect_memory();
    // Make every file that this process creates private to its owner, including sled's files.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));

    let mut program = common::variables::without_empty(definition(), &common::variables::is_empty);
    // clap prints the same text for `help` and `--help`.
    if std::env::args_os().skip(1).eq(["help"]) {
        program = help::with_full_list(program);
    }

    // On invalid usage, clap exits here with code 2.
    let user_home = std::env::home_dir().filter(|_| !Path::new("~").exists());
    let arguments =
        std::env::args_os().map(|argument| expand_tilde(argument, user_home.as_deref()));
    let matches = program.get_matches_from(arguments);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

    let is_start = matches!(
        cli.command,
        Command::Start(_) | Command::Relay(run::relay::RelayCommand::Start(_))
    );
    let (name, matches) = innermost(&matches);
    script::configure(&name, matches);
    let (json, result) = script::conclude(run(cli, &name, matches));
    let written = io::stdout().write_all(json.unwrap_or_default().as_bytes());
    let (code, text) = match result.and(written.map_err(stdout_failure)) {
        Ok(()) => (ExitCode::SUCCESS, String::new()),
        Err(Failure { exit, message }) => (
            ExitCode::from(exit as u8),
            format!("cosigner: {}\n", replace_control_chars(&truncate_middle(message))),
        ),
    };

    if is_start {
        write_exit_message(&text, LOG_FLUSH_TIMEOUT);
    } else {
        // Ignore write errors: stderr may be closed, and the exit code still reports the failure.
        let _ = io::stderr().write_all(text.as_bytes());
    }
    code
}

/// Expands the `~` in `--out=~/x`, which shells leave unexpanded.
fn expand_tilde(argument: OsString, user_home: Option<&Path>) -> OsString {
    let flag = argument.to_str().filter(|text| text.starts_with("--"));
    let Some(((flag, path), user_home)) =
        flag.and_then(|text| text.split_once("=~/")).zip(user_home)
    else {
        return argument;
    };

    let mut expanded = OsString::from(format!("{flag}="));
    expanded.push(user_home.join(path));
    expanded
}

/// Cuts out the middle of a message that quotes a huge value. The beginning and the end are kept,
/// because they say where the problem is and how to fix it.
fn truncate_middle(message: String) -> String {
    const MAX_CHARS_PER_END: usize = 20_000;
    let omitted = message.chars().count().saturating_sub(2 * MAX_CHARS_PER_END);
    if omitted == 0 {
        return message;
    }

    let first: String = message.chars().take(MAX_CHARS_PER_END).collect();
    let last: String = message.chars().skip(MAX_CHARS_PER_END.saturating_add(omitted)).collect();
    format!("{first} … ({omitted} characters omitted) … {last}")
}

fn definition() -> clap::Command {
    script::with_flags(help::with_short_lists(Cli::command()), "")
}

/// Builds the complete command tree, with full command names, for man pages and completions.
#[doc(hidden)]
pub fn program() -> clap::Command {
    let mut program = definition().disable_help_subcommand(true);
    program.build();
    program
}

fn run(cli: Cli, name: &str, matches: &ArgMatches) -> Result<Outcome, Failure> {
    let home = cli.home.filter(|home| !home.as_os_str().is_empty());
    // A command that creates a home directory never defaults to the packaged one.
    let is_creating =
        matches!(cli.command, Command::Init(_) | Command::Join(_) | Command::Restore(_));
    let relays = || match home {
        Some(_) => Ok(None),
        None => Relays::instead_of(&home_or_default(None, false)?, matches),
    };
    let home = || {
        let home = home_or_default(home.clone(), is_creating)?;
        if script::writes_home(name) {
            common::files::become_owner(&home, matches)?;
        }
        Ok::<_, Failure>(home)
    };

    match cli.command {
        Command::SplitKey(args) => setup::split_key::run(&args),
        Command::Init(args) => setup::init::run(home, &args, matches),
        Command::Keygen(args) => keys::keygen::run(&home()?, &args),
        Command::Reshare(args) => membership::reshare::run(&home()?, &args),
        Command::Invite(args) => {
            membership::change::invitation::run(&home()?, &args).map(read_only)
        }
        Command::Join(args) => membership::change::join::run(&home()?, &args),
        Command::Propose(args) => membership::change::propose::run(&home()?, &args),
        Command::Approve(args) => membership::change::approve::run(&home()?, &args),
        Command::Cutover(args) => chains::cutover::run(args, matches),
        Command::Begin(args) => chains::begin::run(&home()?, &args),
        Command::Resume(args) => chains::resume::run(&home()?, &args),
        Command::Backup(args) => keys::backup::run(&home()?, &args),
        Command::Restore(args) => keys::backup::restore::run(&home()?, &args),
        Command::Start(args) => run::start::run(&home, &args).map(read_only),
        Command::Status(args) => match relays()? {
            Some(relays) => relays.status(matches).map(read_only),
            None => inspect::status::run(&home()?, &args).map(read_only),
        },
        Command::Doctor(args) => match relays()? {
            Some(relays) => relays.doctor(matches).map(read_only),
            None => inspect::doctor::run(&home()?, &args).map(read_only),
        },
        Command::Explain(args) => inspect::explain::run(&home()?, &args).map(read_only),
        Command::Leader(args) => run::leader::run(&home()?, &args),
        Command::Reload(args) => run::reload::run(&home()?, &args),
        Command::Drain(args) => run::drain::run(&home()?, &args),
        Command::Relay(command) => run::relay::run(command),
        Command::Localnet(args) => tools::localnet::run(args).map(read_only),
        Command::Conformance(args) => tools::conformance::run(&args).map(read_only),
        Command::Chain(command) => chains::chain::run(&home()?, &command),
        Command::Member(command) => membership::member::run(&home()?, &command),
        Command::State(command) => state::run(&home()?, &command),
        Command::Share(command) => keys::share::run(&home()?, &command),
        Command::Keys(command) => keys::encryption::run(&home()?, &command),
        Command::Certificate(command) => membership::certificate::run(&home()?, &command),
        Command::Address(args) => address::run(&home()?, &args).map(read_only),
        Command::PeerId(args) => inspect::peer_id::run(&home()?, &args),
        Command::Config(ConfigCommand::Check(args)) => {
            inspect::check::run(&home()?, &args).map(read_only)
        }
        Command::Config(ConfigCommand::Show(args)) => {
            inspect::show::run(&home()?, &args, matches).map(read_only)
        }
        Command::Completions(args) => tools::completions::run(&args).map(read_only),
        Command::Man(args) => tools::man::run(&args).map(read_only),
        Command::Version => print(&format!("cosigner {VERSION}\n")).map(read_only),
    }
}

/// The outcome of a command that changes nothing.
const fn read_only((): ()) -> Outcome {
    Outcome::Unchanged
}

/// Returns the full name and the matches of the innermost subcommand, such as `config show`.
fn innermost(mut matches: &ArgMatches) -> (String, &ArgMatches) {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
    }
    (names.join(" "), matches)
}

fn home_or_default(given: Option<PathBuf>, is_creating: bool) -> Result<Home, Failure> {
    let user_home = std::env::home_dir().map(|home| home.join(".cosigner"));
    let packaged = (!is_creating).then(|| PathBuf::from(PACKAGED_HOME));
    let path = given.or_else(|| default_home(user_home, packaged));
    let path = path.ok_or_else(|| {
        Failure::usage("cannot find a home directory. Pass --home DIR or set COSIGNER_HOME")
    })?;
    if path == Path::new(KUBERNETES_HOME) { home_on_volume() } else { Ok(Home::new(&path)) }
}

/// Finds the home directory on a Kubernetes volume. It is a subdirectory, because the volume's root
/// may be world-writable. Earlier manifests used the root itself, and the image has no shell with
/// which a manifest could tell the two layouts apart.
fn home_on_volume() -> Result<Home, Failure> {
    let [root, subdirectory] =
        [PACKAGED_HOME, KUBERNETES_HOME].map(|path| Home::new(Path::new(path)));
    let is_in_use = |home: &Home| home.cosigner_toml().exists() || home.state().exists();

    match (is_in_use(&root), is_in_use(&subdirectory)) {
        (false, _) => Ok(subdirectory),
        (true, false) => Ok(root),
        (true, true) => Err(Failure::refused(format!(
            "both {PACKAGED_HOME} and {KUBERNETES_HOME} contain a cosigner.toml or state/. Signing \
             with a stale state can cause a double sign. Keep the home directory that signed last, \
             and move the files of the other off the volume"
        ))),
    }
}

/// Chooses the user's home directory, unless only the packaged one exists.
fn default_home(user_home: Option<PathBuf>, packaged: Option<PathBuf>) -> Option<PathBuf> {
    // An unreadable packaged home counts as in use, so that the user sees the permission error.
    let is_in_use =
        |path: &PathBuf| !matches!(Home::new(path).cosigner_toml().try_exists(), Ok(false));
    if user_home.as_ref().is_some_and(|path| path.exists()) {
        return user_home;
    }
    packaged.filter(is_in_use).or(user_home)
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        note(format_args!("warning: {warning}"));
    }
}

/// Replaces control characters other than newline and tab with spaces. Text from peers and other
/// programs could otherwise send escape sequences to the terminal.
fn replace_control_chars(text: &str) -> String {
    text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), " ")
}

/// Prints a command's result to stdout. A write error fails the command, because the result is
/// lost.
fn print(text: &str) -> Result<(), Failure> {
    if script::capture(text) {
        return Ok(());
    }
    let mut out = io::stdout().lock();
    out.write_all(replace_control_chars(text).as_bytes())
        .and_then(|()| out.flush())
        .map_err(stdout_failure)
}

/// Prints a line to stderr, ignoring write errors.
fn note(line: Arguments<'_>) {
    let _ = io::stderr().write_all(replace_control_chars(&format!("{line}\n")).as_bytes());
}

fn stdout_failure(error: io::Error) -> Failure {
    Failure::failed(format!("cannot write to standard output: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_untrusted_text_are_replaced() {
        let untrusted = "down\x1b]0;title\x07\u{9b}2J\tsince\r1\n";
        assert_eq!(replace_control_chars(untrusted), "down ]0;title  2J\tsince 1\n");
    }

    #[test]
    fn packaged_home_is_the_default_only_if_the_user_has_no_home() {
        let root = tempfile::tempdir().unwrap();
        let [user_home, packaged] = ["user", "packaged"].map(|name| root.path().join(name));
        let chosen = || default_home(Some(user_home.clone()), Some(packaged.clone())).unwrap();

        std::fs::create_dir(&packaged).unwrap();
        assert_eq!(chosen(), user_home, "the packaged home is empty");
        std::fs::write(packaged.join("cosigner.toml"), "").unwrap();
        assert_eq!(chosen(), packaged);
        std::fs::create_dir(&user_home).unwrap();
        assert_eq!(chosen(), user_home);
    }

    /// Appends `command` and all its subcommands to `all`, recursively.
    fn collect_commands(command: clap::Command, all: &mut Vec<clap::Command>) {
        for inner in command.get_subcommands() {
            collect_commands(inner.clone(), all);
        }
        all.push(command);
    }

    fn commands() -> Vec<clap::Command> {
        let mut all = Vec::new();
        collect_commands(program(), &mut all);
        assert!(all.len() > 15, "{}", all.len());
        all
    }

    #[test]
    fn tilde_after_an_equals_sign_is_expanded() {
        let user = Some(Path::new("/home/ann"));
        for (given, expected) in [
            ("--out=~/homes", "--out=/home/ann/homes"),
            ("--out=./~/homes", "--out=./~/homes"),
            ("~/homes", "~/homes"),
        ] {
            assert_eq!(expand_tilde(given.into(), user), expected);
            assert_eq!(expand_tilde(given.into(), None), given, "none, or `~` is there");
        }
    }

    #[test]
    fn huge_message_is_truncated_in_the_middle() {
        assert_eq!(truncate_middle("x".repeat(40_000)), "x".repeat(40_000));
        let text = truncate_middle(format!("file:3: {}: use info", "é".repeat(3_000_000)));
        assert!(text.starts_with("file:3: é") && text.ends_with("é: use info"), "{text}");
        assert!(text.chars().count() < 40_100 && text.contains("characters omitted"), "{text}");
    }

    #[test]
    fn every_command_has_its_own_example_in_its_help() {
        for command in commands() {
            let name = command.get_bin_name().unwrap_or("cosigner").to_owned();
            let help = command.clone().render_long_help().to_string();
            let example = help.contains("Example:\n") || help.contains("Examples:\n");
            assert!(example || name == "cosigner", "{name} --help has no example:\n{help}");
            let has_own_example = help.lines().any(|line| line.starts_with(&format!("  {name}")));
            assert!(has_own_example, "{name} --help has no example of {name}:\n{help}");
        }
    }

    #[test]
    fn every_command_and_flag_has_help_text() {
        for command in commands() {
            let name = command.get_bin_name().unwrap_or("cosigner").to_owned();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            assert!(!about.is_empty() && !about.ends_with('.'), "{name}");
            for flag in command.get_arguments() {
                let id = flag.get_id();
                let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
                assert!(!help.is_empty(), "{name} {id} says nothing");
                assert!(!help.ends_with('.'), "{name} {id}: {help}");
            }
        }
    }
}
