//! The commands.
//!
//! One file per command. A command's answer goes to standard output, everything else to standard
//! error. Exit codes: 0 done, 1 failed while running, 2 bad usage or configuration, 3 refused for
//! safety.

mod add_chain;
mod address;
mod backup;
mod begin;
mod bring_key;
mod certificate;
mod chain;
mod chain_table;
mod change;
mod check;
mod completions;
mod conformance;
mod doctor;
mod drain;
mod explain;
mod failure;
mod help;
mod init;
mod keygen;
mod keys;
mod leader;
mod localnet;
mod man;
mod member;
mod network;
mod overrides;
mod peer_id;
mod provision;
mod reload;
mod reshare;
mod resume;
mod rpc;
mod running;
mod share;
mod show;
mod split_key;
mod start;
mod state;
mod status;
mod variables;

use std::ffi::OsString;
use std::fmt::Arguments;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};

use crate::home::Home;
use crate::ops::{VERSION, write_last};
use failure::Failure;
#[doc(hidden)]
pub use help::GROUPS;

/// A remote signer for CometBFT validators, with the key split among several machines or kept whole
/// in a file, a PKCS#11 token or AWS KMS
#[derive(Debug, Parser)]
#[command(
    name = "cosigner",
    version = VERSION,
    after_help = "\
Where to start:
  cosigner localnet                  try a cluster on this machine
  cosigner split-key --help          set up a cluster for an existing validator key
  cosigner begin --help              cut over from the old signer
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
    SplitKey(split_key::Args),
    Init(Box<init::Args>),
    Keygen(keygen::Args),
    Start(start::Args),
    Status(status::Args),
    Doctor(doctor::Args),
    Explain(explain::Args),
    Leader(leader::Args),
    Reload(reload::Args),
    Drain(drain::Args),
    Invite(change::invitation::Args),
    Join(change::join::Args),
    Propose(change::propose::Args),
    Approve(change::approve::Args),
    Begin(begin::Args),
    Resume(resume::Args),
    Reshare(reshare::Args),
    Backup(backup::Args),
    Restore(backup::restore::Args),
    Localnet(localnet::Args),
    Conformance(conformance::Args),
    #[command(subcommand)]
    Chain(chain::ChainCommand),
    #[command(subcommand)]
    Member(member::MemberCommand),
    #[command(subcommand)]
    State(state::StateCommand),
    #[command(subcommand)]
    Share(share::ShareCommand),
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
    Address(address::Args),
    PeerId(peer_id::Args),
    #[command(subcommand)]
    Config(ConfigCommand),
    Completions(completions::Args),
    Man(man::Args),
    /// Print the version
    #[command(after_help = "Example:\n  cosigner version")]
    Version,
}

/// Check and show the configuration
#[derive(Debug, Subcommand)]
#[command(after_help = "Example:\n  cosigner config check --home /var/lib/cosigner")]
enum ConfigCommand {
    Check(check::Args),
    Show(show::Args),
}

/// The home of the package's systemd unit.
const PACKAGED_HOME: &str = "/var/lib/cosigner";

/// How long a node that ends waits for whoever reads its last log lines.
const LAST_LINES: Duration = Duration::from_secs(1);

/// Reads the command line, runs the command, and says how it ended.
pub fn main() -> ExitCode {
    hide_memory();
    // Whatever this process makes, sled's files too, is for its owner alone.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    // Bad usage ends here, with exit code 2.
    let program = variables::without_empty(help::with_groups(Cli::command()), &variables::is_empty);
    let user = std::env::home_dir().filter(|_| !Path::new("~").exists());
    let arguments = std::env::args_os().map(|argument| in_home(argument, user.as_deref()));
    let matches = program.get_matches_from(arguments);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let is_node = matches!(cli.command, Command::Start(_));
    let (code, text) = match run(cli, &matches) {
        Ok(()) => (ExitCode::SUCCESS, String::new()),
        Err(Failure { exit, message }) => {
            (ExitCode::from(exit as u8), format!("cosigner: {}\n", shown(&shortened(message))))
        }
    };
    if is_node {
        write_last(&text, LAST_LINES);
    } else {
        // Nobody may read it, and the exit code says that it failed.
        let _ = io::stderr().write_all(text.as_bytes());
    }
    code
}

/// No shell has said what `~` is in `--out=~/x`.
fn in_home(argument: OsString, user: Option<&Path>) -> OsString {
    let flag = argument.to_str().filter(|text| text.starts_with("--"));
    let Some(((flag, path), user)) = flag.and_then(|text| text.split_once("=~/")).zip(user) else {
        return argument;
    };
    let mut whole = OsString::from(format!("{flag}="));
    whole.push(user.join(path));
    whole
}

/// A message that a value of megabytes has got into: only its beginning and its end, which say where and what to do.
fn shortened(message: String) -> String {
    const END: usize = 20_000;
    let left_out = message.chars().count().saturating_sub(2 * END);
    if left_out == 0 {
        return message;
    }
    let first: String = message.chars().take(END).collect();
    let last: String = message.chars().skip(END.saturating_add(left_out)).collect();
    format!("{first} … ({left_out} characters omitted) … {last}")
}

/// The program with all its commands and flags, each with its full name: for pages and completions.
#[doc(hidden)]
pub fn program() -> clap::Command {
    let mut program = help::with_groups(Cli::command()).disable_help_subcommand(true);
    program.build();
    program
}

/// Keys and nonces stay in memory: no core dump, and no look from another process of this user.
fn hide_memory() {
    let none = Rlimit { current: Some(0), maximum: Some(0) };
    // Neither can fail on Linux; and a cosigner that cannot hide still has to sign.
    let _ = setrlimit(Resource::Core, none);
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
}

fn run(cli: Cli, matches: &ArgMatches) -> Result<(), Failure> {
    let home = cli.home.filter(|home| !home.as_os_str().is_empty());
    // A command that creates a home never picks the package's by itself.
    let is_creating =
        matches!(cli.command, Command::Init(_) | Command::Join(_) | Command::Restore(_));
    let home = || home_or_default(home, is_creating);
    match cli.command {
        Command::SplitKey(args) => split_key::run(&args),
        Command::Init(args) => init::run(home, &args),
        Command::Keygen(args) => keygen::run(&home()?, &args),
        Command::Reshare(args) => reshare::run(&home()?, &args),
        Command::Invite(args) => change::invitation::run(&home()?, &args),
        Command::Join(args) => change::join::run(&home()?, &args),
        Command::Propose(args) => change::propose::run(&home()?, &args),
        Command::Approve(args) => change::approve::run(&home()?, &args),
        Command::Begin(args) => begin::run(&home()?, &args),
        Command::Resume(args) => resume::run(&home()?, &args),
        Command::Backup(args) => backup::run(&home()?, &args),
        Command::Restore(args) => backup::restore::run(&home()?, &args),
        Command::Start(args) => start::run(&home()?, &args),
        Command::Status(args) => status::run(&home()?, &args),
        Command::Doctor(args) => doctor::run(&home()?, &args),
        Command::Explain(args) => explain::run(&home()?, &args),
        Command::Leader(args) => leader::run(&home()?, &args),
        Command::Reload(args) => reload::run(&home()?, &args),
        Command::Drain(args) => drain::run(&home()?, &args),
        Command::Localnet(args) => localnet::run(args),
        Command::Conformance(args) => conformance::run(&args),
        Command::Chain(command) => chain::run(&home()?, &command),
        Command::Member(command) => member::run(&home()?, &command),
        Command::State(command) => state::run(&home()?, &command),
        Command::Share(command) => share::run(&home()?, &command),
        Command::Keys(command) => keys::run(&home()?, &command),
        Command::Certificate(command) => certificate::run(&home()?, &command),
        Command::Address(args) => address::run(&home()?, &args),
        Command::PeerId(args) => peer_id::run(&home()?, &args),
        Command::Config(ConfigCommand::Check(args)) => check::run(&home()?, &args),
        Command::Config(ConfigCommand::Show(args)) => {
            show::run(&home()?, &args, innermost(matches))
        }
        Command::Completions(args) => completions::run(&args),
        Command::Man(args) => man::run(&args),
        Command::Version => print(&format!("cosigner {VERSION}\n")),
    }
}

/// The matches of the command itself, `config show` say.
fn innermost(mut matches: &ArgMatches) -> &ArgMatches {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    matches
}

fn home_or_default(given: Option<PathBuf>, is_creating: bool) -> Result<Home, Failure> {
    let of_user = std::env::home_dir().map(|home| home.join(".cosigner"));
    let packaged = (!is_creating).then(|| PathBuf::from(PACKAGED_HOME));
    let path = given.or_else(|| default_home(of_user, packaged));
    let path = path.ok_or_else(|| {
        Failure::usage("cannot find a home directory. Pass --home DIR or set COSIGNER_HOME")
    })?;
    Ok(Home::new(&path))
}

/// The user's own home, unless only the packaged one exists.
fn default_home(of_user: Option<PathBuf>, packaged: Option<PathBuf>) -> Option<PathBuf> {
    // Another user may not look into the packaged home, and should be told so.
    let is_in_use =
        |path: &PathBuf| !matches!(Home::new(path).cosigner_toml().try_exists(), Ok(false));
    if of_user.as_ref().is_some_and(|path| path.exists()) {
        return of_user;
    }
    packaged.filter(is_in_use).or(of_user)
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        note(format_args!("warning: {warning}"));
    }
}

/// What a terminal may be given: texts of other programs and members could write on it with control characters.
fn shown(text: &str) -> String {
    text.replace(|it: char| it.is_control() && !matches!(it, '\n' | '\t'), " ")
}

/// Writes a command's answer. It is lost if nobody reads it, which is an error.
fn print(text: &str) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(shown(text).as_bytes()).and_then(|()| out.flush()).map_err(no_output)
}

/// Says a line beside the answer. A command goes on where nobody reads that.
fn note(line: Arguments<'_>) {
    let _ = io::stderr().write_all(format!("{line}\n").as_bytes());
}

fn no_output(why: io::Error) -> Failure {
    Failure::failed(format!("cannot write to standard output: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_programs_do_not_write_on_the_terminal() {
        let said = "down\x1b]0;title\x07\u{9b}2J\tsince\r1\n";
        assert_eq!(shown(said), "down ]0;title  2J\tsince 1\n");
    }

    #[test]
    fn the_packaged_home_is_the_default_only_while_the_user_has_none() {
        let root = tempfile::tempdir().unwrap();
        let [of_user, packaged] = ["user", "packaged"].map(|name| root.path().join(name));
        let chosen = || default_home(Some(of_user.clone()), Some(packaged.clone())).unwrap();

        std::fs::create_dir(&packaged).unwrap();
        assert_eq!(chosen(), of_user, "the packaged home is empty");
        std::fs::write(packaged.join("cosigner.toml"), "").unwrap();
        assert_eq!(chosen(), packaged);
        std::fs::create_dir(&of_user).unwrap();
        assert_eq!(chosen(), of_user);
    }

    /// The program and all its commands.
    fn every(command: clap::Command, all: &mut Vec<clap::Command>) {
        for inner in command.get_subcommands() {
            every(inner.clone(), all);
        }
        all.push(command);
    }

    fn commands() -> Vec<clap::Command> {
        let mut all = Vec::new();
        every(program(), &mut all);
        assert!(all.len() > 15, "{}", all.len());
        all
    }

    #[test]
    fn a_path_behind_an_equals_sign_begins_in_the_users_home_directory_too() {
        let user = Some(Path::new("/home/ann"));
        for (given, meant) in [
            ("--out=~/homes", "--out=/home/ann/homes"),
            ("--out=./~/homes", "--out=./~/homes"),
            ("~/homes", "~/homes"),
        ] {
            assert_eq!(in_home(given.into(), user), meant);
            assert_eq!(in_home(given.into(), None), given, "none, or `~` is there");
        }
    }

    #[test]
    fn a_message_of_megabytes_is_shown_without_its_middle() {
        assert_eq!(shortened("x".repeat(40_000)), "x".repeat(40_000));
        let text = shortened(format!("file:3: {}: use info", "é".repeat(3_000_000)));
        assert!(text.starts_with("file:3: é") && text.ends_with("é: use info"), "{text}");
        assert!(text.chars().count() < 40_100 && text.contains("characters omitted"), "{text}");
    }

    #[test]
    fn the_help_of_every_command_has_an_example_that_begins_with_it() {
        for command in commands() {
            let name = command.get_bin_name().unwrap_or("cosigner").to_owned();
            let help = command.clone().render_long_help().to_string();
            let example = help.contains("Example:\n") || help.contains("Examples:\n");
            assert!(example || name == "cosigner", "{name} --help has no example:\n{help}");
            let shown = help.lines().any(|line| line.starts_with(&format!("  {name}")));
            assert!(shown, "{name} --help has no example of {name}:\n{help}");
        }
    }

    #[test]
    fn every_command_and_flag_says_what_it_is_for() {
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
