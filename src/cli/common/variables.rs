//! Handles `COSIGNER_…` environment variables. An unknown name is probably a typo that leaves a
//! setting unapplied, so it causes a warning. An empty variable counts as unset.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use clap::builder::Resettable;
use clap::{Arg, Command};
use cosigner_home::backend::{Pin, Pkcs11Source, Source};
use cosigner_home::config::{KeySource, Settings, nearest};

const PREFIX: &str = "COSIGNER_";

/// The only flag for which an empty value has a meaning: it disables the listener.
const MAY_BE_EMPTY: &str = "ops_listen";

/// Returns a warning for each `COSIGNER_…` variable that is set but unknown.
pub(in crate::cli) fn unknown_variable_warnings(settings: &Settings) -> Vec<String> {
    // Ignore empty variables, because they carry no setting that could be lost.
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let set = set.filter_map(|(name, _)| name.into_string().ok());
    let mut known = flag_variables(&crate::cli::program());
    known.extend(pin_variables(settings));
    warnings_for(set, &known)
}

fn warnings_for(set: impl Iterator<Item = String>, known: &BTreeSet<String>) -> Vec<String> {
    let unknown: BTreeSet<String> =
        set.filter(|name| name.starts_with(PREFIX) && !known.contains(name)).collect();
    let names = || known.iter().map(String::as_str);
    let warning = |name: String| match nearest(&name, names()) {
        Some(suggestion) => format!("{name} is set but not recognized: did you mean {suggestion}?"),
        None => {
            let all: Vec<&str> = names().collect();
            format!("{name} is set but not recognized. Known variables: {}", all.join(", "))
        }
    };
    unknown.into_iter().map(warning).collect()
}

/// The variables of all flags of a command and its subcommands.
fn flag_variables(command: &Command) -> BTreeSet<String> {
    let own = command.get_arguments().filter_map(|flag| flag.get_env()?.to_str());
    let own = own.map(str::to_owned);
    own.chain(command.get_subcommands().flat_map(flag_variables)).collect()
}

/// The variables that hold a PIN for a chain key or a service key. The operator chooses their
/// names.
fn pin_variables(settings: &Settings) -> impl Iterator<Item = String> {
    let chain_sources = settings.chains.iter().filter_map(|chain| match &chain.key {
        KeySource::Whole(source) => Some(source),
        KeySource::Threshold => None,
    });
    let service_keys = settings.service.iter().flat_map(|service| &service.keys);
    let sources = chain_sources.chain(service_keys.map(|key| &key.source));
    sources.filter_map(|source| match source {
        Source::Pkcs11(Pkcs11Source { pin: Pin::Env(name), .. }) => Some(name.clone()),
        _ => None,
    })
}

/// Makes the flags ignore variables that are set but empty, as Compose files and unit templates
/// often leave them. [`MAY_BE_EMPTY`] is the exception.
pub(in crate::cli) fn without_empty(
    command: Command,
    is_empty: &impl Fn(&OsStr) -> bool,
) -> Command {
    let reset = |flag: Arg| match flag.get_env() {
        Some(name) if is_empty(name) && flag.get_id() != MAY_BE_EMPTY => {
            flag.env(Resettable::Reset)
        }
        _ => flag,
    };
    command.mut_args(reset).mut_subcommands(|inner| without_empty(inner, is_empty))
}

/// Whether an environment variable is set to the empty string.
pub(in crate::cli) fn is_empty(name: &OsStr) -> bool {
    std::env::var_os(name).is_some_and(|value| value.is_empty())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::CommandFactory as _;

    use super::*;

    fn known() -> BTreeSet<String> {
        flag_variables(&crate::cli::program())
    }

    #[test]
    fn every_start_flag_has_a_matching_environment_variable() {
        let program = crate::cli::program();
        let start = program.find_subcommand("start").unwrap();
        let flags = start
            .get_arguments()
            .filter(|flag| !flag.is_hide_set() && flag.get_long() != Some("help"));
        let mut seen = 0;
        for flag in flags {
            let long = flag.get_long().unwrap();
            let expected = format!("{PREFIX}{}", long.to_uppercase().replace('-', "_"));
            assert_eq!(flag.get_env().and_then(|env| env.to_str()), Some(expected.as_str()));
            seen += 1;
        }
        assert!(seen >= 5, "{seen}");
    }

    #[test]
    fn unknown_environment_variable_warns_with_a_suggestion() {
        let set = ["COSIGNER_LOGLEVEL", "COSIGNER_OPS_ADDR", "COSIGNER_HOME", "PATH"];
        let warnings = warnings_for(set.map(str::to_owned).into_iter(), &known());
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].ends_with("did you mean COSIGNER_LOG_LEVEL?"), "{warnings:?}");
        assert!(warnings[1].starts_with("COSIGNER_OPS_ADDR is set"), "{warnings:?}");
        assert!(warnings[1].contains("COSIGNER_HOME, COSIGNER_LOG_FORMAT"), "{warnings:?}");
    }

    #[test]
    fn pin_variable_of_a_chain_key_is_recognised() {
        let text = "[[chain]]\nid = \"c\"\nkey = { backend = \"pkcs11\", module = \"m\", slot = 0, \
                    key_label = \"k\", pin_env = \"COSIGNER_PIN\" }\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap();
        assert_eq!(pin_variables(&settings).collect::<Vec<_>>(), ["COSIGNER_PIN"]);
    }

    #[test]
    fn pin_variable_of_a_service_key_is_recognised() {
        let text = "[service]\n[[service.key]]\nid = \"s\"\nkey = { backend = \"pkcs11\", \
                    module = \"m\", slot = 0, key_label = \"k\", pin_env = \"COSIGNER_PIN\" }\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap();
        assert_eq!(pin_variables(&settings).collect::<Vec<_>>(), ["COSIGNER_PIN"]);
    }

    #[test]
    fn empty_variables_count_as_unset_except_ops_listen() {
        let mut program = without_empty(crate::cli::Cli::command(), &|_| true);
        program.build();
        assert_eq!(flag_variables(&program), ["COSIGNER_OPS_LISTEN".to_owned()].into());
        let mut program = without_empty(crate::cli::Cli::command(), &|_| false);
        program.build();
        assert_eq!(flag_variables(&program), known());
    }
}
