//! The pages of the manual, and the blocks of commands on them.
//!
//! A block of commands has the language `sh`. Either a test runs it, or a comment above it gives
//! the reason why not: `<!-- not run: needs a YubiHSM -->`.

use std::{fs, thread};

use support::code::root;

/// A fenced block.
pub struct Block {
    /// The file and line, such as `docs/setup.md:31`.
    pub location: String,
    pub language: String,
    pub text: String,
    /// The reason why no test runs this block.
    pub not_run: Option<String>,
}

impl Block {
    pub fn is_run(&self) -> bool {
        self.language == "sh" && self.not_run.is_none()
    }
}

/// The paths of all pages of the manual.
pub fn paths() -> Vec<String> {
    let outside = ["README.md", "SECURITY.md", "CHANGELOG.md", "deploy/kubernetes/README.md"];
    let mut paths = outside.map(str::to_owned).to_vec();
    for directory in ["docs", "docs/migrate", "docs/reference", "docs/internals"] {
        for entry in fs::read_dir(root().join(directory)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if name.ends_with(".md") {
                paths.push(format!("{directory}/{name}"));
            }
        }
    }
    paths
}

pub fn text(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// Parses the fenced blocks of a page.
pub fn blocks(path: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    let mut is_inside = false;
    let mut not_run_reason = None;

    for (line, number) in text(path).lines().zip(1..) {
        if let Some(language) = line.strip_prefix("```") {
            is_inside = !is_inside;
            if is_inside {
                blocks.push(Block {
                    location: format!("{path}:{number}"),
                    language: language.to_owned(),
                    text: String::new(),
                    not_run: not_run_reason.take(),
                });
            }
        } else if is_inside {
            let block = blocks.last_mut().unwrap();
            block.text.push_str(line);
            block.text.push('\n');
        } else {
            let mark =
                line.strip_prefix("<!-- not run: ").and_then(|rest| rest.strip_suffix(" -->"));
            not_run_reason = mark.map(str::to_owned);
        }
    }

    blocks
}

/// Returns the first block of a page that starts with `prefix`, in any language.
#[track_caller]
pub fn block(path: &str, prefix: &str) -> String {
    let found = blocks(path).into_iter().find(|block| block.text.starts_with(prefix));
    found.unwrap_or_else(|| panic!("no block of {path} begins with {prefix:?}")).text
}

/// The runnable blocks of a page. Dropping it fails the test if any block has not been taken.
pub struct Page {
    remaining: Vec<Block>,
}

impl Page {
    pub fn open(path: &str) -> Self {
        Self { remaining: blocks(path).into_iter().filter(Block::is_run).collect() }
    }

    /// The commands among the steps that `cosigner` has printed. Prose is indented less.
    pub fn printed(output: &str) -> Self {
        let lines: Vec<&str> = output.lines().collect();
        let is_indented = |line: &str| line.starts_with("    ");
        let groups = lines.chunk_by(|one, next| is_indented(one) == is_indented(next));
        let blocks = groups.filter(|group| is_indented(group[0])).map(|group| Block {
            location: "a printed step".to_owned(),
            language: "sh".to_owned(),
            text: group.iter().flat_map(|line| [line.trim_start(), "\n"]).collect(),
            not_run: None,
        });

        let is_setting = |block: &Block| block.text.contains(" = ");
        Self { remaining: blocks.filter(|block| !is_setting(block)).collect() }
    }

    /// Removes and returns the next block that starts with `prefix`.
    #[track_caller]
    pub fn take(&mut self, prefix: &str) -> String {
        let found = self.remaining.iter().position(|block| block.text.starts_with(prefix));
        let found = found.unwrap_or_else(|| panic!("no block is left that begins with {prefix:?}"));
        self.remaining.remove(found).text
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        if let (Some(Block { location: place, text, .. }), false) =
            (self.remaining.first(), thread::panicking())
        {
            panic!(
                "{place}: run this in tests/processes/manual.rs, or write why not above it, as in `<!-- not run: needs a YubiHSM -->`:\n{text}"
            );
        }
    }
}
