//! The pages of the manual, and the blocks of commands on them.
//!
//! A block of commands has the language `sh`. A test runs it, or a comment above it says why none does:
//! `<!-- not run: needs a YubiHSM -->`.

use std::{fs, thread};

use crate::support::code::root;

/// A fenced block.
pub struct Block {
    /// Such as `docs/setup.md:31`.
    pub place: String,
    pub language: String,
    pub text: String,
    /// Why no test runs it.
    pub not_run: Option<String>,
}

impl Block {
    pub fn is_run(&self) -> bool {
        self.language == "sh" && self.not_run.is_none()
    }
}

/// Everything that a user reads, by its path.
pub fn paths() -> Vec<String> {
    let mut paths = ["README.md", "SECURITY.md", "CHANGELOG.md"].map(str::to_owned).to_vec();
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

pub fn blocks(path: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    let (mut is_inside, mut above) = (false, None);
    for (line, number) in text(path).lines().zip(1..) {
        if let Some(language) = line.strip_prefix("```") {
            is_inside = !is_inside;
            if is_inside {
                blocks.push(Block {
                    place: format!("{path}:{number}"),
                    language: language.to_owned(),
                    text: String::new(),
                    not_run: above.take(),
                });
            }
        } else if is_inside {
            let block = blocks.last_mut().unwrap();
            block.text.push_str(line);
            block.text.push('\n');
        } else {
            let mark = line.strip_prefix("<!-- not run: ").and_then(|it| it.strip_suffix(" -->"));
            above = mark.map(str::to_owned);
        }
    }
    blocks
}

/// The first block of a page that begins like this: a command, or an example of settings.
#[track_caller]
pub fn block(path: &str, begins: &str) -> String {
    let found = blocks(path).into_iter().find(|block| block.text.starts_with(begins));
    found.unwrap_or_else(|| panic!("no block of {path} begins with {begins:?}")).text
}

/// A page whose commands are run one after the other. Dropped before all of them were, it fails the test.
pub struct Page {
    left: Vec<Block>,
}

impl Page {
    pub fn open(path: &str) -> Self {
        Self { left: blocks(path).into_iter().filter(Block::is_run).collect() }
    }

    /// The next block that begins like this.
    #[track_caller]
    pub fn take(&mut self, begins: &str) -> String {
        let found = self.left.iter().position(|block| block.text.starts_with(begins));
        let found = found.unwrap_or_else(|| panic!("no block is left that begins with {begins:?}"));
        self.left.remove(found).text
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        if let (Some(Block { place, text, .. }), false) = (self.left.first(), thread::panicking()) {
            panic!(
                "{place}: run this in tests/processes/manual.rs, or write why not above it, as in `<!-- not run: needs a YubiHSM -->`:\n{text}"
            );
        }
    }
}
