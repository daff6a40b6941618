//! What holds for every page: checked without running anything.

use clap::Command;

use super::page::{self, Block};
use crate::support::code::{root, rust_code};

/// Made from the definitions of the commands: usages and examples, none in a language.
const COMMANDS: &str = "docs/reference/commands.md";

/// The `cosigner` commands among those of a block, each without its first word.
fn commands(text: &str) -> Vec<Vec<String>> {
    let text = text.replace("\\\n", " ");
    let lines = text.lines().filter_map(|line| line.split(" # ").next());
    let all = lines.flat_map(|line| line.split([';', '|', '&', '(', ')']));
    let all = all.map(|command| {
        let command =
            command.trim().trim_start_matches("do ").trim_start_matches("sudo -u cosigner ");
        let words = command.split_whitespace().skip_while(|word| word.contains('='));
        words.map(str::to_owned).collect::<Vec<_>>()
    });
    let of_ours = |words: &Vec<String>| words.len() > 1 && words[0] == "cosigner";
    all.filter(of_ours).map(|words| words[1..].to_vec()).collect()
}

/// Why the program does not know a command or one of its flags.
fn unknown(program: &Command, words: &[String]) -> Option<String> {
    let mut command = program;
    let mut left = words.iter().peekable();
    while let Some(inner) = left.peek().and_then(|word| command.find_subcommand(word)) {
        command = inner;
        left.next();
    }
    // Else it is a flag, or stands for something, as COMMAND does.
    let is_name = |word: &&&String| word.starts_with(|c: char| c.is_ascii_lowercase());
    let name = left.peek().filter(is_name);
    if let (Some(name), true) = (name, command.is_subcommand_required_set()) {
        return Some(format!("there is no command {name}"));
    }
    let mut flags = left.filter_map(|word| word.strip_prefix("--")?.split('=').next());
    let is_known = |flag: &str| command.get_arguments().any(|arg| arg.get_long() == Some(flag));
    let flag = flags.find(|flag| !is_known(flag))?;
    Some(format!("{} has no --{flag}", command.get_name()))
}

/// What stands in backticks in the text of a page.
fn spans(page: &str) -> Vec<String> {
    let prose = page.split("```").step_by(2);
    let paragraphs = prose.flat_map(|text| text.split("\n\n")).map(|text| text.replace('\n', " "));
    let quoted =
        |text: String| text.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    paragraphs.flat_map(quoted).collect()
}

#[test]
fn every_command_and_flag_that_a_page_names_exists() {
    let program = cosigner::cli::program();
    let mut wrong = Vec::new();
    let mut seen = 0;
    for path in page::paths() {
        let blocks = page::blocks(&path);
        let is_typed = |block: &&Block| block.language == "sh" || path == COMMANDS;
        let mut typed: Vec<_> =
            blocks.iter().filter(is_typed).flat_map(|it| commands(&it.text)).collect();
        for span in spans(&page::text(&path)) {
            let words: Vec<String> = span.split_whitespace().map(str::to_owned).collect();
            if let Some(script) = words.first().filter(|word| word.starts_with("scripts/")) {
                assert!(root().join(script).exists(), "{path}: there is no {script}");
            }
            typed.extend(commands(&span));
            // Where a page is about a command, it leaves the program's name out.
            if words.len() > 1 && program.find_subcommand(&words[0]).is_some() {
                typed.push(words);
            }
        }
        seen += typed.len();
        wrong.extend(typed.iter().filter_map(|words| {
            Some(format!("{path}: {}: `{}`", unknown(&program, words)?, words.join(" ")))
        }));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(seen > 200, "{seen}");
}

#[test]
fn every_block_has_a_language_and_every_page_with_commands_a_test() {
    let tests = &rust_code(&["tests"])["tests/processes/manual.rs"];
    for path in page::paths().into_iter().filter(|path| path != COMMANDS) {
        let blocks = page::blocks(&path);
        for block in &blocks {
            let place = &block.place;
            assert!(
                !block.language.is_empty(),
                "{place}: begin commands with ```sh, output with ```text"
            );
        }
        let is_tested = tests.contains(&format!("Page::open(\"{path}\")"));
        assert!(
            is_tested || !blocks.iter().any(Block::is_run),
            "{path}: run its commands in tests/processes/manual.rs"
        );
    }
}
