//! `completions`: prints a shell completion script.

use clap_complete::Shell;

use crate::cli::Failure;

/// Print a shell completion script
///
/// Install the script to complete commands and flags with the Tab key.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner completions bash > /usr/share/bash-completion/completions/cosigner
  cosigner completions zsh > /usr/share/zsh/site-functions/_cosigner
  cosigner completions fish > ~/.config/fish/completions/cosigner.fish")]
pub(in crate::cli) struct Args {
    /// Select the shell: bash, zsh, fish, elvish or powershell
    #[arg(value_name = "SHELL", hide_possible_values = true)]
    shell: Shell,
}

pub(in crate::cli) fn run(args: &Args) -> Result<(), Failure> {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut crate::cli::program(), "cosigner", &mut text);
    crate::cli::print(&String::from_utf8_lossy(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completions_for_every_shell_include_commands_and_flags() {
        for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
            let shell: Shell = shell.parse().unwrap();
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut crate::cli::program(), "cosigner", &mut text);
            let text = String::from_utf8(text).unwrap();
            for word in ["split-key", "ceiling", "ops-listen", "never-signed"] {
                assert!(text.contains(word), "{shell}: no {word}");
            }
        }
    }
}
