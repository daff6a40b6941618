//! `config show`: prints each effective setting with its value and source.

use std::fmt::Write as _;

use clap::ArgMatches;
use clap::parser::ValueSource;
use cosigner_home::Home;

use crate::cli::Failure;
use crate::cli::common::overrides::OverrideArgs;
use crate::cli::common::variables;

/// Print each setting with its value and source
///
/// The order of precedence is flags, COSIGNER_… environment variables, cosigner.toml, then
/// defaults. PINs are hidden. Changes nothing, and works while the cosigner is running.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner config show --home /var/lib/cosigner
  cosigner config show --log-level debug")]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    overrides: OverrideArgs,
}

/// `matches` are this subcommand's, and show whether a value came from a flag or a variable.
pub(in crate::cli) fn run(home: &Home, args: &Args, matches: &ArgMatches) -> Result<(), Failure> {
    let overrides = args.overrides.overrides();
    crate::cli::warn(&variables::unknown_variable_warnings(&home.settings(&overrides)?));

    let mut lines = vec![(
        "home".to_owned(),
        home.root().display().to_string(),
        origin(matches, "home", "COSIGNER_HOME").unwrap_or("default"),
    )];
    for setting in home.effective_settings(&overrides)? {
        let origin = match setting.key.as_str() {
            "ops.listen" => origin(matches, "ops_listen", "COSIGNER_OPS_LISTEN"),
            "log.level" => origin(matches, "log_level", "COSIGNER_LOG_LEVEL"),
            "log.format" => origin(matches, "log_format", "COSIGNER_LOG_FORMAT"),
            key if key.starts_with("validator.") => {
                origin(matches, "validators", "COSIGNER_VALIDATOR")
            }
            _ => None,
        };
        let file = if setting.in_file { "cosigner.toml" } else { "default" };
        lines.push((setting.key, setting.value, origin.unwrap_or(file)));
    }

    let width = |length: fn(&(String, String, &str)) -> usize| lines.iter().map(length).max();
    let key_width = width(|line| line.0.chars().count()).unwrap_or_default();
    let value_width = width(|line| line.1.chars().count()).unwrap_or_default();
    let mut text = String::new();
    for (key, value, origin) in &lines {
        // Writing to a String does not fail.
        let _ = writeln!(text, "{key:<key_width$}  {value:<value_width$}  {origin}");
    }
    crate::cli::print(&text)
}

/// Returns where a value came from, or `None` if neither the flag nor its variable was set.
fn origin<'v>(matches: &ArgMatches, flag: &str, variable: &'v str) -> Option<&'v str> {
    match matches.value_source(flag)? {
        ValueSource::CommandLine => Some("flag"),
        ValueSource::EnvVariable => Some(variable),
        _ => None,
    }
}
