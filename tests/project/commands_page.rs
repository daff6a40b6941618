//! docs/commands.md is what `--help` says of every command, as a page.
//!
//! `COSIGNER_TEST_WRITE_PAGES=1 cargo test --test project commands_page` writes it anew.

use std::fmt::Write as _;
use std::fs;

use clap::{Arg, Command};

use crate::code::root;

const PAGE: &str = "docs/commands.md";

/// Set to anything: then the page is written, not compared.
const WRITE: &str = "COSIGNER_TEST_WRITE_PAGES";

/// Longest line of a usage, where it can be broken.
const WIDTH: usize = 100;

#[test]
fn the_page_about_commands_says_what_help_says() {
    let path = root().join(PAGE);
    let page = page(&cosigner::cli::program());
    if std::env::var_os(WRITE).is_some() {
        fs::write(&path, &page).unwrap();
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == page,
        "{PAGE} is not what --help says; paste this, or have it written:\n\
         {WRITE}=1 cargo test --test project commands_page\n\n{page}"
    );
}

fn page(program: &Command) -> String {
    let mut page = format!(
        "# Commands\n\n\
         <!-- Made from the definitions of the flags: {WRITE}=1 cargo test --test project commands_page -->\n\n\
         Everything here is also in the program: `cosigner COMMAND --help`, and `cosigner man` for manual pages. What stands \
         in `cosigner.toml` is in [settings.md](settings.md).\n\n\
         | command | what it does |\n|---|---|\n"
    );
    let mut commands = Vec::new();
    collect(program, 2, &mut commands);
    for (_, command) in &commands {
        // A command that is only the name of others stands there by these.
        if !command.is_subcommand_required_set() {
            let (name, about) = (name(command), prose(&about(command)));
            writeln!(page, "| [`{name}`](#{}) | {about} |", name.replace(' ', "-")).unwrap();
        }
    }
    page.push_str("\n## Exit codes\n\n| code | meaning |\n|---|---|\n");
    let after = program.get_after_help().unwrap().to_string();
    let codes = after.lines().find_map(|line| line.strip_prefix("Exit codes: ")).unwrap();
    for code in codes.trim_end_matches('.').split("; ") {
        let (number, meaning) = code.split_once(' ').unwrap();
        writeln!(page, "| {number} | {meaning} |").unwrap();
    }
    page.push_str(
        "\nA command's answer goes to standard output, everything else to standard error.\n\n\
         ## Flags of every command\n\n",
    );
    let common: Vec<&Arg> =
        program.get_arguments().filter(|flag| flag.get_id() != "version").collect();
    put_flags(program, &common, &mut page);
    page.push_str(
        "\nA flag wins over its variable, and that over `cosigner.toml`. An empty variable counts as not set. The one exception is \
         `COSIGNER_OPS_LISTEN`, which, when empty, switches health, status and metrics off.\n",
    );
    for (level, command) in &commands {
        put_command(*level, command, &mut page);
    }
    page
}

/// Every command with the level of its heading, those inside another one after it.
fn collect<'c>(parent: &'c Command, level: usize, all: &mut Vec<(usize, &'c Command)>) {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        all.push((level, command));
        collect(command, level + 1, all);
    }
}

/// `state show`.
fn name(command: &Command) -> &str {
    command.get_bin_name().unwrap().strip_prefix("cosigner ").unwrap()
}

fn about(command: &Command) -> String {
    command.get_about().unwrap().to_string()
}

fn put_command(level: usize, command: &Command, page: &mut String) {
    let about = command.get_long_about().map_or_else(|| about(command), ToString::to_string);
    writeln!(page, "\n{} {}\n", "#".repeat(level), name(command)).unwrap();
    let (first, more) = about.split_once("\n\n").unwrap_or((&about, ""));
    writeln!(page, "{}.", prose(first)).unwrap();
    if !command.is_subcommand_required_set() {
        let usage = command.clone().render_usage().to_string();
        let usage = broken(usage.trim().strip_prefix("Usage: ").unwrap());
        writeln!(page, "\n```\n{usage}\n```").unwrap();
    }
    if !more.is_empty() {
        writeln!(page, "\n{}", prose(more)).unwrap();
    }
    let own: Vec<&Arg> = command.get_arguments().filter(|flag| !is_common(flag)).collect();
    let mut headings: Vec<Option<&str>> = Vec::new();
    for heading in own.iter().map(|flag| flag.get_help_heading()) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    for heading in headings {
        let under: Vec<&Arg> =
            own.iter().copied().filter(|flag| flag.get_help_heading() == heading).collect();
        let heading = heading.map_or_else(String::new, |heading| format!("{heading}:\n\n"));
        write!(page, "\n{heading}").unwrap();
        put_flags(command, &under, page);
    }
    if let Some(after) = command.get_after_help() {
        put_after(&after.to_string(), page);
    }
}

/// A flag that stands at the top, once for all commands, or that is for the program's own use.
fn is_common(flag: &Arg) -> bool {
    flag.is_global_set()
        || flag.is_hide_set()
        || ["help", "version"].iter().any(|common| flag.get_id() == common)
}

/// A table with those columns that have something in them.
fn put_flags(command: &Command, flags: &[&Arg], page: &mut String) {
    let rows: Vec<[String; 4]> = flags.iter().map(|flag| row(command, flag)).collect();
    let names = ["flag", "default", "variable", "what it is for"];
    let filled = |column: &usize| rows.iter().any(|row| !row[*column].is_empty());
    let columns: Vec<usize> = (0..names.len()).filter(filled).collect();
    let mut put = |cell: &dyn Fn(usize) -> String| {
        let cells: Vec<String> = columns.iter().map(|column| cell(*column)).collect();
        writeln!(page, "| {} |", cells.join(" | ")).unwrap();
    };
    put(&|column| names[column].to_owned());
    put(&|_| "---".to_owned());
    for row in &rows {
        put(&|column| row[column].replace('|', "\\|"));
    }
}

fn row(command: &Command, flag: &Arg) -> [String; 4] {
    let help = flag.get_long_help().or_else(|| flag.get_help()).unwrap().to_string();
    let help = help.replace("\n\n", " ");
    // Some defaults are no value of clap's, and stand in the text.
    let told = help.strip_suffix(']').and_then(|help| help.split_once(" [default: "));
    let (mut help, told) = told.map_or((prose(&help), None), |(help, it)| (prose(help), Some(it)));
    let values = flag.get_default_values().iter().map(|value| value.to_str().unwrap());
    let takes_value = flag.get_action().takes_values();
    let default = match values.chain(told).next() {
        Some(value) if takes_value => format!("`{value}`"),
        _ if flag.is_required_set() => "required".to_owned(),
        _ => one_of(command, flag),
    };
    if takes_value && !flag.is_hide_possible_values_set() {
        let values = flag.get_possible_values();
        let names: Vec<String> =
            values.iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !names.is_empty() {
            write!(help, ": {}", names.join(", ")).unwrap();
        }
    }
    let variable = flag.get_env().map_or_else(String::new, |name| format!("`{}`", name.display()));
    let short = flag.get_short().map_or_else(String::new, |short| format!("`-{short}`, "));
    let long = flag.clone().short(None).to_string();
    [format!("{short}`{long}`"), default, variable, help]
}

/// The other flags of which one has to be there, if this is one of such.
fn one_of(command: &Command, flag: &Arg) -> String {
    let mut groups = command.get_groups().filter(|group| group.is_required_set());
    let group = groups.find(|group| group.get_args().any(|id| id == flag.get_id()));
    let Some(group) = group else { return String::new() };
    let others = group.get_args().filter(|id| *id != flag.get_id());
    let flags = others.filter_map(|id| command.get_arguments().find(|other| other.get_id() == id));
    let names = flags.map(|other| format!("`--{}`", other.get_long().unwrap()));
    format!("required: this or {}", names.collect::<Vec<_>>().join(" or "))
}

/// What stands below the flags: lines that are indented are typed or are a list, others are text.
fn put_after(after: &str, page: &mut String) {
    let is_code = |line: &str| line.starts_with("  ");
    let begins_anew =
        |line: &str| line.is_empty() || is_code(line) || line.starts_with("Exit codes: ");
    let mut lines = after.lines().peekable();
    while let Some(line) = lines.next() {
        if line.is_empty() {
            continue;
        }
        let mut block = vec![line];
        if !is_code(line) {
            while let Some(more) = lines.next_if(|next| !begins_anew(next)) {
                block.push(more);
            }
            writeln!(page, "\n{}", prose(&block.join(" "))).unwrap();
            continue;
        }
        while let Some(more) = lines.next_if(|next| next.is_empty() || is_code(next)) {
            block.push(more);
        }
        let code: Vec<&str> =
            block.iter().map(|line| line.strip_prefix("  ").unwrap_or(line)).collect();
        writeln!(page, "\n```\n{}\n```", code.join("\n").trim_end()).unwrap();
    }
}

/// A usage in several lines if it is long: a flag keeps its value, and a group its flags.
fn broken(usage: &str) -> String {
    let mut lines = vec![String::new()];
    for part in usage.replace(" --", "\n--").replace(" <--", "\n<--").lines() {
        let line = lines.last_mut().unwrap();
        if line.is_empty() {
            line.push_str(part);
        } else if line.len() + part.len() < WIDTH {
            write!(line, " {part}").unwrap();
        } else {
            lines.push(format!("    {part}"));
        }
    }
    lines.join(" \\\n")
}

/// Text of the program as Markdown: flags, files, paths and names as code, pages as links.
fn prose(text: &str) -> String {
    let part = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split(' ').map(word).collect::<Vec<_>>().join(" "),
        _ => format!("`{part}`"),
    };
    let line = |line: &str| line.split('`').enumerate().map(part).collect::<String>();
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

fn word(word: &str) -> String {
    let bare = word.trim_start_matches('(');
    let before = &word[..word.len() - bare.len()];
    let bare = bare.trim_end_matches([',', '.', ';', ':', ')']);
    let after = &word[before.len() + bare.len()..];
    if let Some(page) = bare.strip_prefix("docs/") {
        return format!("{before}[{page}]({page}){after}");
    }
    let begins = ["--", "[", "secp256k1"].iter().any(|begin| bare.starts_with(begin));
    let ends = [".toml", ".json", ".share", ".1"].iter().any(|end| bare.ends_with(end));
    let holds = bare.len() > 1 && (bare.contains(['/', '_']) || bare.contains("::"));
    let is = ["\"\"", "ed25519", "valcons", "valconspub"].contains(&bare);
    if begins || ends || holds || is { format!("{before}`{bare}`{after}") } else { word.to_owned() }
}
