//! The shared flags and reports of the commands that create home directories, such as `split-key`
//! and `init`. [`cosigner_home::commands::provision`] does the writing.

mod flags;
mod key_list;
mod owner;
mod report;
mod service;

use std::fmt::Write as _;
use std::path::Path;

use crate::cli::{Failure, Outcome};
pub(in crate::cli) use flags::{ChainArgs, ChainOptions};
#[cfg(fuzzing)]
pub use key_list::fuzz_key_list;
pub(in crate::cli) use key_list::read_key_list;
pub(in crate::cli) use owner::give_to_service;
pub(in crate::cli) use report::{
    Signers, are_all_local, begin_step, cluster_heading, connect_steps, is_trial, key_heading,
    member_lines, peer_line, start_lines, stop_step, trial_steps,
};
pub(in crate::cli) use service::{
    backup_step, copy_step, restart_step, start_all_step, start_step,
};

/// The width at which steps are wrapped. A longer word or command gets a line of its own.
const MAX_LINE_WIDTH: usize = 96;

/// The operator's first step, because nothing else shows that the key is the right one.
pub(in crate::cli) const COMPARE_ADDRESS_STEP: &str =
    "Check that the address above matches the validator's consensus address on the chain.";

/// Formats a numbered list of steps for the operator, and skips empty steps. Prose is wrapped.
/// Lines that start with a space are commands or settings, and are never wrapped.
pub(in crate::cli) fn next_steps(steps: &[String]) -> String {
    let steps = steps.iter().filter(|step| !step.is_empty());
    let mut text = String::from("\nNext:\n");
    for (step, number) in steps.zip(1..) {
        text.push_str(&wrapped(&format!("{number}. "), step));
    }
    text
}

/// Wraps a step. The first line starts with `prefix`, and the others are indented by its width.
pub(in crate::cli) fn wrapped(prefix: &str, step: &str) -> String {
    let indent = prefix.chars().count();
    let mut text = String::new();
    let mut line = prefix.to_owned();

    for part in step.lines() {
        if part.starts_with(' ') {
            flush_line(&mut text, &mut line, indent);
            // Writing to a String does not fail.
            let _ = writeln!(text, "{:indent$}{part}", "");
            continue;
        }

        for word in part.split(' ').filter(|word| !word.is_empty()) {
            let width = line.chars().count();
            let word_width = word.chars().count();
            if width > indent && width + 1 + word_width > MAX_LINE_WIDTH {
                flush_line(&mut text, &mut line, indent);
            }
            if line.chars().count() > indent {
                line.push(' ');
            }
            line.push_str(word);
        }
    }

    flush_line(&mut text, &mut line, indent);
    text
}

/// Appends `line` to `text` unless it is blank, and starts a new indented line.
fn flush_line(text: &mut String, line: &mut String, indent: usize) {
    if !line.trim().is_empty() {
        text.push_str(line.trim_end());
        text.push('\n');
    }
    *line = " ".repeat(indent);
}

/// The result of a command whose home directories already exist.
pub(in crate::cli) fn already_set_up(place: &Path) -> Result<Outcome, Failure> {
    let place = place.display();
    Outcome::Unchanged
        .report(&format!("{place} is already set up in this way. Nothing was changed.\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_wrapped_between_words_and_commands_stay_whole() {
        let long = format!("  cosigner start --home /{}", "x".repeat(120));
        let prose = "word ".repeat(40);
        let text = next_steps(&[
            format!("{prose}\n{long}\nand {prose}"),
            String::new(),
            "The last.".to_owned(),
        ]);

        assert!(text.starts_with("\nNext:\n1. word word"), "{text}");
        assert!(text.ends_with("\n2. The last.\n"), "{text}");
        assert!(text.contains(&format!("\n   {long}\n   and word")), "{text}");
        assert_eq!(text.matches("word").count(), 80);
        for line in text.lines().filter(|line| !line.contains("cosigner")) {
            assert!(line.chars().count() <= MAX_LINE_WIDTH, "{line}");
            assert_eq!(line.trim_end(), line);
        }
        let short = text.lines().skip(2).filter(|line| line.starts_with("   word"));
        assert!(short.clone().count() >= 2, "{text}");
    }

    #[test]
    fn overlong_word_is_wrapped_onto_its_own_line() {
        let path = "p".repeat(150);
        let text = wrapped("1. ", &format!("Delete {path} here."));
        assert_eq!(text, format!("1. Delete\n   {path}\n   here.\n"));
    }
}
