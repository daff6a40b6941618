//! Adds the commit hash to the version of a build between two releases, so that such builds can be
//! distinguished.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=COSIGNER_COMMIT");

    let mut version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    // Skip development builds, where every commit would otherwise trigger a full recompile.
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    if version.contains('-')
        && is_release
        && let Some(commit) = env::var("COSIGNER_COMMIT").ok().or_else(commit)
    {
        version = format!("{version}+{commit}");
    }

    println!("cargo::rustc-env=COSIGNER_VERSION={version}");
}

/// Returns `None` without git or in a source archive. Set `COSIGNER_COMMIT` for such builds.
fn commit() -> Option<String> {
    let head = git(&["rev-parse", "--show-prefix", "--short=8", "HEAD"])?;
    // The first line is empty at a repository's root. If it is a path, this source is vendored in
    // another repository, whose commit is not ours.
    let commit = head.strip_prefix('\n')?.trim().to_owned();

    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(log.trim()).exists() {
        println!("cargo::rerun-if-changed={}", log.trim());
    }

    Some(commit)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .output()
        .ok()
        .filter(|result| result.status.success())?;
    String::from_utf8(output.stdout).ok()
}
