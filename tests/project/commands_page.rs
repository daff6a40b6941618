//! docs/reference/commands.md lists every command with the first line of its `--help`.

use std::fmt::Write as _;

use clap::Command;
use cosigner::cli::GROUPS;

use crate::pages::{WRITE_PAGES_ENV, assert_page_is_current};

#[test]
fn commands_page_matches_the_help_output() {
    assert_page_is_current("docs/reference/commands.md", &page(&cosigner::cli::program()));
}

fn page(program: &Command) -> String {
    let mut page = format!(
        "# Commands\n\n\
         <!-- Generated: {WRITE_PAGES_ENV}=1 cargo test --test project commands_page -->\n\n\
         For flags, environment variables and examples, run `cosigner COMMAND --help` or `man cosigner-COMMAND`.\n\n\
         - The home directory is `--home DIR` or `COSIGNER_HOME`. The default is `~/.cosigner`, or `/var/lib/cosigner` if only that one\n  \
         has a `cosigner.toml`. Commands that create a home directory (`init`, `join`, `restore`) never choose `/var/lib/cosigner` by themselves.\n\
         - A flag overrides its environment variable, which overrides [`cosigner.toml`](settings.md). An empty variable counts as\n  \
         unset, except that an empty `COSIGNER_OPS_LISTEN` turns off health, status and metrics.\n\
         - Results go to standard output, and everything else to standard error. See also the [exit codes](codes.md#exit-codes).\n"
    );

    for group in GROUPS {
        write!(page, "\n## {}\n\n| command | purpose |\n|---|---|\n", group.heading).unwrap();
        for name in group.commands {
            write_rows(program.find_subcommand(name).unwrap(), &mut page);
        }
    }
    page
}

/// Writes a row for the command, unless it only groups others, and one for each subcommand.
fn write_rows(command: &Command, page: &mut String) {
    if !command.is_subcommand_required_set() {
        let name = command.get_bin_name().unwrap().strip_prefix("cosigner ").unwrap();
        writeln!(page, "| `{name}` | {} |", command.get_about().unwrap()).unwrap();
    }

    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        write_rows(subcommand, page);
    }
}
