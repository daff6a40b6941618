//! Lists the commands of `--help` by task. clap itself can only print one flat list.

use std::fmt::Write as _;

use clap::Command;

/// The commands that serve one task, in the order in which an operator uses them.
#[derive(Clone, Copy, Debug)]
pub struct Group {
    pub heading: &'static str,
    pub commands: &'static [&'static str],
}

/// The top-level commands.
pub const GROUPS: &[Group] = &[
    Group { heading: "Try it", commands: &["localnet"] },
    Group {
        heading: "Set up and migrate",
        commands: &["split-key", "init", "keygen", "begin", "config", "address", "peer-id"],
    },
    Group { heading: "Run", commands: &["start", "reload", "drain", "relay"] },
    Group { heading: "Monitor", commands: &["status", "doctor", "explain"] },
    Group { heading: "Manage chains", commands: &["chain", "resume", "share"] },
    Group {
        heading: "Change the cluster",
        commands: &["invite", "join", "propose", "approve", "reshare"],
    },
    Group { heading: "Back up and recover", commands: &["backup", "restore", "state", "keys"] },
    Group { heading: "Advanced", commands: &["member", "certificate", "leader", "conformance"] },
    Group { heading: "Other", commands: &["completions", "man", "version"] },
];

const SUPERSEDED: &str = "Advanced (prefer `cosigner propose`)";

const MEMBER_GROUPS: &[Group] = &[
    Group { heading: "Commands", commands: &["new", "list", "address", "drop-key"] },
    Group { heading: SUPERSEDED, commands: &["add", "join", "remove", "replace"] },
];

const CERTIFICATE_GROUPS: &[Group] = &[
    Group { heading: "Commands", commands: &["show"] },
    Group { heading: SUPERSEDED, commands: &["renew", "accept", "use", "cancel"] },
];

/// Installs the grouped command lists on the program, and on the commands that have superseded
/// subcommands.
pub(in crate::cli) fn with_groups(program: Command) -> Command {
    list_in_groups(program, GROUPS)
        .mut_subcommand("member", |member| list_in_groups(member, MEMBER_GROUPS))
        .mut_subcommand("certificate", |certificate| {
            list_in_groups(certificate, CERTIFICATE_GROUPS)
        })
}

fn list_in_groups(parent: Command, groups: &[Group]) -> Command {
    let width = parent.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);

    let mut list = String::new();
    for group in groups {
        let _ = writeln!(list, "{}:", group.heading);
        for command in group.commands.iter().filter_map(|name| parent.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {:width$}  {about}", command.get_name());
        }
        list.push('\n');
    }

    parent.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}Options:\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let program = crate::cli::program();
        let member = program.find_subcommand("member").unwrap();
        let certificate = program.find_subcommand("certificate").unwrap();

        for (parent, groups) in
            [(&program, GROUPS), (member, MEMBER_GROUPS), (certificate, CERTIFICATE_GROUPS)]
        {
            let visible = parent.get_subcommands().filter(|command| !command.is_hide_set());
            let mut defined: Vec<&str> = visible.map(Command::get_name).collect();
            let mut listed: Vec<&str> =
                groups.iter().flat_map(|group| group.commands).copied().collect();
            defined.sort_unstable();
            listed.sort_unstable();

            assert_eq!(listed, defined);
        }
    }

    #[test]
    fn superseded_commands_are_listed_under_their_own_heading() {
        let mut program = crate::cli::program();
        let help = program.find_subcommand_mut("member").unwrap().render_help().to_string();
        let (routine, superseded) = help.split_once(SUPERSEDED).unwrap();

        assert!(routine.contains("\n  address ") && !routine.contains("\n  replace "), "{help}");
        assert!(superseded.contains("\n  replace "), "{help}");
    }
}
