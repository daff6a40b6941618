//! docs/reference/commands.md lists every command with the first line of its `--help`.

use std::fmt::Write as _;

use clap::Command;
use cosigner::cli::all_commands;

use crate::pages::{WRITE_PAGES_ENV, assert_page_is_current};

#[test]
fn commands_page_matches_the_help_output() {
    assert_page_is_current("docs/reference/commands.md", &page(&cosigner::cli::program()));
}

fn page(program: &Command) -> String {
    let mut page = format!(
        "# Commands\n\n\
         <!-- Generated: {WRITE_PAGES_ENV}=1 cargo test --test project commands_page -->\n\n\
         For flags and examples, run `cosigner COMMAND --help`. Results go to standard output, and everything else to standard error.\n\
         See also the [exit codes](codes.md#exit-codes).\n\n\
         The home directory is `--home DIR`. The default is `~/.cosigner`, or `/var/lib/cosigner` if only that one has been set up.\n\
         `init`, `join` and `restore` never choose `/var/lib/cosigner` by themselves.\n"
    );

    for group in all_commands(program) {
        write!(page, "\n## {}\n\n| command | purpose |\n|---|---|\n", group.heading).unwrap();
        for (name, purpose) in group.commands {
            writeln!(page, "| `{name}` | {purpose} |").unwrap();
        }
    }
    page
}
