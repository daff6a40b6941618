//! Installed as its users do: from the repository's address, and from a package. The program then runs where there is
//! no checkout.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::support::code::root;

/// Run without what cargo tells this test, which would name the programs of the working tree.
fn run(command: &mut Command) -> String {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_BIN_EXE_") || text.starts_with("CARGO_PKG_") {
            command.env_remove(&name);
        }
    }
    let done = command.output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{command:?}: {}\n{said}", done.status);
    String::from_utf8_lossy(&done.stdout).into_owned()
}

/// `cargo`, which finds dependencies that are built already.
fn cargo(arguments: &[&str]) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root().join("target"), PathBuf::from);
    cargo.args(arguments).current_dir(root()).env("CARGO_TARGET_DIR", target.join("installed"));
    cargo
}

/// Installs, quickly built, and lets the result show some blocks.
fn install_and_try(from: &[&str]) {
    let place = TempDir::new().unwrap();
    let mut install = cargo(&["install", "--locked", "--debug", "--root"]);
    run(install.arg(place.path()).args(from));
    let elsewhere = TempDir::new().unwrap();
    let program = place.path().join("bin/cosigner");
    let mut localnet = Command::new(program);
    localnet.args(["localnet", "--blocks", "5", "--interval", "50"]);
    let said = run(localnet.current_dir(elsewhere.path()).env("HOME", elsewhere.path()));
    assert!(said.contains("blocks=5 "), "{said}");
}

#[test]
#[ignore = "builds the program anew; step: install"]
fn from_the_repository_without_naming_a_package() {
    install_and_try(&["--git", &format!("file://{}", root().display())]);
}

/// The files below a directory, by their paths there.
fn files(of: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    let mut waiting = vec![of.to_owned()];
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                waiting.push(path);
            } else {
                found.insert(path.strip_prefix(of).unwrap().to_owned());
            }
        }
    }
    found
}

/// Links of a page to files, without anchors.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let ends = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    ends.filter_map(|link| link.split('#').next())
        .filter(|link| !link.is_empty() && !link.contains("://"))
}

#[test]
#[ignore = "builds the program anew; step: install"]
fn from_a_package_that_holds_what_it_needs_and_nothing_else() {
    // This verifies both, too: each is built from its package alone.
    run(&mut cargo(&[
        "package",
        "--locked",
        "--allow-dirty",
        "--workspace",
        "--exclude",
        "cosigner-agreement",
    ]));
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root().join("target"), PathBuf::from);
    let name = format!("cosigner-{}", env!("CARGO_PKG_VERSION"));
    let unpacked = TempDir::new().unwrap();
    let core = format!("cosigner-core-{}", env!("CARGO_PKG_VERSION"));
    for name in [&name, &core] {
        let archive = target.join(format!("installed/package/{name}.crate"));
        run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(unpacked.path()));
    }
    let package = unpacked.path().join(name);
    let files = files(&package);
    let kinds: BTreeSet<&str> =
        files.iter().map(|file| file.iter().next().unwrap().to_str().unwrap()).collect();
    let expected = [
        ".cargo_vcs_info.json",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "Cargo.lock",
        "Cargo.toml",
        "Cargo.toml.orig",
        "LICENSE",
        "README.md",
        "SECURITY.md",
        "build.rs",
        "docs",
        "examples",
        "proto",
        "src",
        "tests",
    ];
    assert_eq!(kinds, expected.into());
    for page in files.iter().filter(|file| file.extension().is_some_and(|it| it == "md")) {
        let text = fs::read_to_string(package.join(page)).unwrap();
        for link in links(&text) {
            let there = package.join(page).parent().unwrap().join(link).exists()
                || link.ends_with("core/README.md");
            assert!(there, "{}: {link} is not in the package", page.display());
        }
    }
    // No registry has this version of the core yet.
    let patch = format!("patch.crates-io.cosigner-core.path={:?}", unpacked.path().join(core));
    fs::copy(root().join("Cargo.lock"), package.join("Cargo.lock")).unwrap();
    run(cargo(&["update", "--workspace", "--config", &patch, "--manifest-path"])
        .arg(package.join("Cargo.toml")));
    install_and_try(&["--path", package.to_str().unwrap(), "--config", &patch]);
}
