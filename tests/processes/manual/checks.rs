//! Static checks of every page of the manual. They run no commands.

use clap::Command;

use super::page::{self, Block};
use support::code::{root, rust_code};

/// This page is generated from the CLI definitions. Its blocks have no language tag.
const COMMANDS_PAGE: &str = "docs/reference/commands.md";

/// Extracts the `cosigner` commands from shell text, each without the program name.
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

    // clap adds `help` only when it parses a command line.
    let is_cosigner =
        |words: &Vec<String>| words.len() > 1 && words[0] == "cosigner" && words[1] != "help";
    all.filter(is_cosigner).map(|words| words[1..].to_vec()).collect()
}

/// Returns an error message if `words` name a subcommand or flag that does not exist.
fn find_unknown(program: &Command, words: &[String]) -> Option<String> {
    let mut command = program;
    let mut remaining = words.iter().peekable();
    while let Some(inner) = remaining.peek().and_then(|word| command.find_subcommand(word)) {
        command = inner;
        remaining.next();
    }

    // Any other word is a flag, or a placeholder such as COMMAND.
    let is_name = |word: &&&String| word.starts_with(|c: char| c.is_ascii_lowercase());
    let name = remaining.peek().filter(is_name);
    if let (Some(name), true) = (name, command.is_subcommand_required_set()) {
        return Some(format!("there is no command {name}"));
    }

    let mut flags = remaining.filter_map(|word| word.strip_prefix("--")?.split('=').next());
    let is_known = |flag: &str| command.get_arguments().any(|arg| arg.get_long() == Some(flag));
    let flag = flags.find(|flag| !is_known(flag))?;
    Some(format!("{} has no --{flag}", command.get_name()))
}

/// Returns the inline code spans of a page, ignoring fenced blocks.
fn code_spans(page: &str) -> Vec<String> {
    let prose = page.split("```").step_by(2);
    let paragraphs = prose.flat_map(|text| text.split("\n\n")).map(|text| text.replace('\n', " "));
    let quoted =
        |text: String| text.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    paragraphs.flat_map(quoted).collect()
}

#[test]
fn every_documented_command_and_flag_exists() {
    let program = cosigner::cli::program();
    let mut errors = Vec::new();
    let mut seen = 0;

    for path in page::paths() {
        let blocks = page::blocks(&path);
        let is_typed = |block: &&Block| block.language == "sh" || path == COMMANDS_PAGE;
        let mut typed: Vec<_> =
            blocks.iter().filter(is_typed).flat_map(|block| commands(&block.text)).collect();

        for span in code_spans(&page::text(&path)) {
            let words: Vec<String> = span.split_whitespace().map(str::to_owned).collect();
            if let Some(script) = words.first().filter(|word| word.starts_with("scripts/")) {
                assert!(root().join(script).exists(), "{path}: there is no {script}");
            }
            typed.extend(commands(&span));
            // A page about a command may omit the program name.
            if words.len() > 1 && program.find_subcommand(&words[0]).is_some() {
                typed.push(words);
            }
        }

        seen += typed.len();
        errors.extend(typed.iter().filter_map(|words| {
            Some(format!("{path}: {}: `{}`", find_unknown(&program, words)?, words.join(" ")))
        }));
    }

    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(seen > 200, "{seen}");
}

#[test]
fn code_blocks_have_a_language_and_pages_with_commands_have_a_test() {
    let mut tests = rust_code(&["tests/processes"]);
    tests.retain(|path, _| path.starts_with("tests/processes/manual"));
    for path in page::paths().into_iter().filter(|path| path != COMMANDS_PAGE) {
        let blocks = page::blocks(&path);
        for block in &blocks {
            let place = &block.location;
            assert!(
                !block.language.is_empty(),
                "{place}: begin commands with ```sh, output with ```text"
            );
        }

        let is_tested =
            tests.values().any(|code| code.contains(&format!("Page::open(\"{path}\")")));
        assert!(
            is_tested || !blocks.iter().any(Block::is_run),
            "{path}: run its commands in tests/processes/manual.rs"
        );
    }
}
