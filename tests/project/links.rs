//! Checks that every link in the Markdown pages points to an existing file and heading.

use std::fs;
use std::path::{Path, PathBuf};

use support::code::{root, rust_code};

/// All Markdown pages of the project, except those in build output and hidden directories.
fn pages() -> Vec<PathBuf> {
    let mut pages = Vec::new();
    let mut pending = vec![root().to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            if path.is_dir() && name != "target" && !name.starts_with('.') {
                pending.push(path);
            } else if name.ends_with(".md") {
                pages.push(path);
            }
        }
    }
    pages
}

/// A page without its code blocks, in which comments could be mistaken for headings.
fn prose(page: &Path) -> String {
    let text = fs::read_to_string(page).unwrap();
    text.split("```").step_by(2).collect()
}

/// `## Some heading: of **mine**` is linked to as `some-heading-of-mine`.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Whether `file` exists, and has a heading for `fragment` unless that is empty.
fn resolves(file: &Path, fragment: &str) -> bool {
    let is_heading = |line: &str| line.starts_with('#') && anchor(line) == fragment;
    file.exists() && (fragment.is_empty() || prose(file).lines().any(is_heading))
}

#[test]
fn every_page_that_the_source_code_names_exists() {
    let is_path = |c: char| c.is_ascii_alphanumeric() || "/.#-_".contains(c);
    let mut links = 0;
    for (path, code) in rust_code(&["src", "core/src", "crates"]) {
        let words = code.split(|c| !is_path(c)).map(|word| word.trim_end_matches('.'));
        for link in words.filter(|word| word.starts_with("docs/")) {
            let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
            assert!(resolves(&root().join(file), fragment), "{path}: {link}");
            links += 1;
        }
    }
    assert!(links > 30, "only {links} links were found");
}

#[test]
fn every_documentation_link_and_anchor_resolves() {
    let mut links = 0;
    let mut broken = Vec::new();
    for page in pages() {
        let text = prose(&page);
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in targets.filter(|link| !link.contains("://")) {
            let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            if !resolves(&target, fragment) {
                broken.push(format!("{}: {link}", page.display()));
            }
            links += 1;
        }
    }

    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    assert!(links > 100, "only {links} links were found");
}
