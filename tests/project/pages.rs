//! Reads the project's pages, and keeps their generated parts current.
//!
//! `COSIGNER_TEST_WRITE_PAGES=1 cargo test --test project` regenerates those parts.

use std::fs;
use std::ops::Range;

use support::code::root;

/// If this variable is set, generated text is written instead of compared.
pub const WRITE_PAGES_ENV: &str = "COSIGNER_TEST_WRITE_PAGES";

/// Reads a file, by its path relative to the repository's root.
pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The texts in backticks on one line.
pub fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// Asserts that a page is `generated`, or rewrites it under [`WRITE_PAGES_ENV`].
pub fn assert_page_is_current(path: &str, generated: &str) {
    if read(path) == generated {
        return;
    }

    assert!(
        std::env::var_os(WRITE_PAGES_ENV).is_some(),
        "{path} is out of date; regenerate it:\n{WRITE_PAGES_ENV}=1 cargo test --test project"
    );
    fs::write(root().join(path), generated).unwrap();
}

/// Like [`assert_page_is_current`], for the sections of a page that is otherwise written by hand.
/// Each is given by name and text, and lies between `<!-- Generated: NAME -->` and `<!-- End -->`.
///
/// Pass all sections of a page in one call, because tests run in parallel.
pub fn assert_sections_are_current(path: &str, sections: &[(&str, String)]) {
    let mut page = read(path);
    for (name, text) in sections {
        let range = section(&page, name).unwrap_or_else(|| panic!("{path} lacks section {name}"));
        page.replace_range(range, &format!("\n\n{}\n\n", text.trim_end()));
    }
    assert_page_is_current(path, &page);
}

fn section(page: &str, name: &str) -> Option<Range<usize>> {
    let marker = format!("<!-- Generated: {name} -->");
    let start = page.find(&marker)? + marker.len();
    let length = page[start..].find("<!-- End -->")?;
    Some(start..start + length)
}
