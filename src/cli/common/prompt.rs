//! Asks the operator a question on the terminal.

use std::io::{self, BufRead as _, Read as _, Write as _};

use crate::cli::{Failure, note};

const MAX_ANSWER_BYTES: u64 = 256;

/// Asks a yes-or-no question. Anything but "y" or "yes" means no.
pub(in crate::cli) fn is_confirmed(question: &str) -> Result<bool, Failure> {
    Ok(["y", "yes"].contains(&prompt(&format!("{question} [y/N] "))?.to_lowercase().as_str()))
}

pub(in crate::cli) fn prompt(question: &str) -> Result<String, Failure> {
    let failed =
        |error| Failure::failed(format!("the prompt failed: {error}. Nothing was approved"));
    io::stderr().write_all(question.as_bytes()).map_err(failed)?;

    let mut answer = String::new();
    if io::stdin().lock().take(MAX_ANSWER_BYTES).read_line(&mut answer).map_err(failed)? == 0 {
        // At the end of input no newline was echoed, so end the prompt's line here.
        note(format_args!(""));
    }
    Ok(answer.trim().to_owned())
}
