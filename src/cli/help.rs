//! Lists the commands. `--help` shows those of a first setup and the everyday ones on one screen.
//! `cosigner help` and the reference show all of them, by task.

use std::fmt::Write as _;

use clap::Command;

/// The commands of a first setup, in the order in which an operator meets them.
const FIRST_SETUP: &[&str] = &[
    "split-key",
    "init",
    "share import",
    "peer-id",
    "relay",
    "start",
    "doctor",
    "cutover",
    "begin",
];

/// The everyday commands, by task. Only their names fit on the screen.
const EVERYDAY: &[(&str, &[&str])] = &[
    ("Monitor", &["status", "explain"]),
    ("Maintain", &["reload", "drain", "backup", "restore"]),
    ("Change", &["chain", "propose", "approve"]),
];

/// Replaces the purposes that are too long for a line of `--help`.
const SHORT_PURPOSES: &[(&str, &str)] =
    &[("share import", "Import this cosigner's shares, for example from Horcrux")];

/// All top-level commands, under the heading of their task.
const TASKS: &[(&str, &[&str])] = &[
    ("Try it", &["localnet"]),
    (
        "Set up and migrate",
        &["split-key", "init", "keygen", "cutover", "begin", "config", "address", "peer-id"],
    ),
    ("Run", &["start", "reload", "drain", "relay"]),
    ("Monitor", &["status", "doctor", "explain"]),
    ("Manage chains", &["chain", "resume", "share"]),
    (
        "Change the cluster",
        &["invite", "join", "propose", "approve", "reshare", "member", "certificate", "leader"],
    ),
    ("Back up and recover", &["backup", "restore", "state", "keys"]),
    ("Other", &["conformance", "completions", "man", "version"]),
];

/// The subcommands that `propose` and `chain` have superseded. Only the full list shows them.
const LOW_LEVEL: &[(&str, &[&str])] = &[
    ("member", &["add", "join", "remove", "replace"]),
    ("certificate", &["renew", "accept", "use", "cancel"]),
    ("state", &["ceiling", "export"]),
];

/// The commands under one heading.
#[derive(Debug)]
pub struct Group {
    pub heading: &'static str,
    /// Each command's name, such as `chain pause`, and its purpose.
    pub commands: Vec<(String, String)>,
}

/// Every command that can be run, by task. The low-level commands come last.
pub fn all_commands(program: &Command) -> Vec<Group> {
    let mut low_level = Vec::new();
    let mut groups = Vec::new();
    for (heading, names) in TASKS {
        let mut commands = Vec::new();
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            if !command.is_subcommand_required_set() {
                commands.push(row(command));
            }
            for inner in command.get_subcommands() {
                let (name, purpose) = row(inner);
                let list =
                    if is_low_level(command, inner) { &mut low_level } else { &mut commands };
                list.push((format!("{} {name}", command.get_name()), purpose));
            }
        }
        groups.push(Group { heading, commands });
    }

    groups.push(Group { heading: "Low-level (prefer `propose` and `chain`)", commands: low_level });
    groups
}

/// Limits each `--help` to the commands that an operator normally needs.
pub(in crate::cli) fn with_short_lists(mut program: Command) -> Command {
    for (name, _) in LOW_LEVEL {
        program = program.mut_subcommand(name, |parent| {
            let usual = parent.get_subcommands().filter(|inner| !is_low_level(&parent, inner));
            let list = format(&[Group { heading: "Commands", commands: usual.map(row).collect() }]);
            parent.help_template(template(&format!(
                "{list}`cosigner help` also lists the low-level commands.\n\n{OPTIONS}"
            )))
        });
    }

    let setup = FIRST_SETUP.iter().filter_map(|name| {
        let (_, purpose) = row(find(&program, name)?);
        let short = SHORT_PURPOSES.iter().find(|(command, _)| command == name);
        Some(((*name).to_owned(), short.map_or(purpose, |(_, short)| (*short).to_owned())))
    });
    let everyday = EVERYDAY.iter().map(|(task, names)| (format!("{task}:"), names.join(", ")));
    let list = format(&[
        Group { heading: "First setup", commands: setup.collect() },
        Group { heading: "Everyday commands", commands: everyday.collect() },
    ]);
    program.help_template(template(&format!(
        "{list}  cosigner localnet        runs a demo cluster on this machine\n  \
         cosigner help            lists all commands and options\n  \
         cosigner COMMAND --help  explains one command"
    )))
}

/// Finds a command by its full name, such as `share import`.
fn find<'c>(program: &'c Command, name: &str) -> Option<&'c Command> {
    name.split(' ').try_fold(program, Command::find_subcommand)
}

/// Makes the program's help list every command.
pub(in crate::cli) fn with_full_list(program: Command) -> Command {
    let list = format(&all_commands(&program));
    program.help_template(template(&format!("{list}{OPTIONS}")))
}

const OPTIONS: &str = "Options:\n{options}{after-help}";

fn template(body: &str) -> String {
    format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{body}")
}

fn is_low_level(parent: &Command, inner: &Command) -> bool {
    let lists = |names: &[&str]| names.contains(&inner.get_name());
    LOW_LEVEL.iter().any(|(name, names)| *name == parent.get_name() && lists(names))
}

fn row(command: &Command) -> (String, String) {
    let purpose = command.get_about().map(ToString::to_string).unwrap_or_default();
    (command.get_name().to_owned(), purpose)
}

fn format(groups: &[Group]) -> String {
    let rows = groups.iter().flat_map(|group| &group.commands);
    let width = rows.map(|(name, _)| name.len()).max().unwrap_or(0);

    let mut list = String::new();
    for group in groups {
        let _ = writeln!(list, "{}:", group.heading);
        for (name, purpose) in &group.commands {
            let _ = writeln!(list, "  {name:width$}  {purpose}");
        }
        list.push('\n');
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::program;

    fn is_listed(help: &str, name: &str) -> bool {
        help.contains(&format!("\n  {name}  "))
    }

    fn runnable_names(command: &Command) -> Vec<String> {
        let own = command.get_bin_name().and_then(|name| name.strip_prefix("cosigner "));
        let own = own.filter(|_| !command.is_subcommand_required_set()).map(str::to_owned);
        own.into_iter().chain(command.get_subcommands().flat_map(runnable_names)).collect()
    }

    #[test]
    fn help_fits_a_terminal_of_80_by_24_with_the_prompt() {
        let help = program().render_long_help().to_string();

        assert!(help.lines().count() < 24, "{help}");
        assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
        assert!(FIRST_SETUP.iter().all(|name| is_listed(&help, name)), "{help}");
    }

    #[test]
    fn every_everyday_command_exists() {
        let program = program();
        for name in EVERYDAY.iter().flat_map(|(_, names)| *names) {
            assert!(find(&program, name).is_some(), "{name}");
        }
    }

    #[test]
    fn full_list_has_every_command_exactly_once() {
        let groups = all_commands(&program());
        let mut listed: Vec<String> =
            groups.into_iter().flat_map(|group| group.commands).map(|(name, _)| name).collect();
        let mut defined = runnable_names(&program());
        listed.sort_unstable();
        defined.sort_unstable();

        assert_eq!(listed, defined);
    }

    #[test]
    fn low_level_commands_appear_only_in_the_full_help() {
        let full = with_full_list(program()).render_long_help().to_string();
        for (parent, names) in LOW_LEVEL {
            let own = program().find_subcommand_mut(parent).unwrap().render_long_help().to_string();
            for name in *names {
                assert!(is_listed(&full, &format!("{parent} {name}")), "{full}");
                assert!(!is_listed(&own, name), "{own}");
            }
        }
    }
}
