//! Installs the binary as users do, from the Git repository and from a package, and runs it outside
//! the checkout.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use support::code::root;

/// Runs `command` without the variables that Cargo sets for this test, because they refer to the
/// binaries of the working tree.
fn run(command: &mut Command) -> String {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_BIN_EXE_") || text.starts_with("CARGO_PKG_") {
            command.env_remove(&name);
        }
    }

    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{stderr}", output.status);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A `cargo` command with a persistent target directory, so that dependencies are reused.
///
/// It is the one in `PATH`, as for a user. Unless rustup starts Cargo, a dependency's
/// `rust-toolchain.toml` would choose that dependency's compiler.
fn cargo(arguments: &[&str]) -> Command {
    let mut cargo = Command::new("cargo");
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root().join("target"), PathBuf::from);
    cargo.args(arguments).current_dir(root()).env("CARGO_TARGET_DIR", target.join("installed"));
    cargo
}

/// Installs a debug build, and checks that it signs five blocks and has the cutover.
fn install_and_try(from: &[&str]) {
    let install_root = TempDir::new().unwrap();
    let mut install = cargo(&["install", "--locked", "--debug", "--root"]);
    run(install.arg(install_root.path()).args(from));

    let working_dir = TempDir::new().unwrap();
    let program = install_root.path().join("bin/cosigner");
    let mut localnet = Command::new(&program);
    localnet.args(["localnet", "--blocks", "5", "--interval", "50"]);
    let output = run(localnet.current_dir(working_dir.path()).env("HOME", working_dir.path()));
    assert!(output.contains("blocks=5 "), "{output}");

    let help = run(Command::new(program).args(["cutover", "--help"]).current_dir(&working_dir));
    assert!(help.contains("--cosigner"), "{help}");
}

#[test]
#[ignore = "builds the program anew; step: install"]
fn cargo_install_from_git_needs_no_package_name() {
    install_and_try(&["--git", &format!("file://{}", root().display())]);
}

/// The relative paths of all files below `base`.
fn files(base: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    let mut pending = vec![base.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else {
                found.insert(path.strip_prefix(base).unwrap().to_owned());
            }
        }
    }
    found
}

/// The local link targets of a Markdown page, without anchors.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let destinations = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    destinations
        .filter_map(|link| link.split('#').next())
        .filter(|link| !link.is_empty() && !link.contains("://"))
}

#[test]
#[ignore = "builds the program anew; step: install"]
fn cargo_install_works_from_the_packaged_crate() {
    // `cargo package` also verifies the crates, by building each from its package alone.
    run(&mut cargo(&[
        "package",
        "--locked",
        "--allow-dirty",
        "--workspace",
        "--exclude",
        "cosigner-agreement",
        "--exclude",
        "cosigner-test-support",
    ]));

    let target = std::env::var_os("CARGO_TARGET_DIR").map_or(root().join("target"), PathBuf::from);
    let name = format!("cosigner-{}", env!("CARGO_PKG_VERSION"));
    let unpacked = TempDir::new().unwrap();
    let crates = ["core", "engine", "net", "monitor", "home", "daemon"]
        .map(|name| (name, format!("cosigner-{name}-{}", env!("CARGO_PKG_VERSION"))));
    for name in crates.iter().map(|(_, archive)| archive).chain([&name]) {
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
        "deploy",
        "docs",
        "examples",
        "proto",
        "src",
        "tests",
    ];
    assert_eq!(kinds, expected.into());

    for page in
        files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "md"))
    {
        let text = fs::read_to_string(package.join(page)).unwrap();
        for link in links(&text) {
            let exists = package.join(page).parent().unwrap().join(link).exists()
                || link.ends_with("core/README.md");
            assert!(exists, "{}: {link} is not in the package", page.display());
        }
    }

    // No registry has this version of the other crates yet.
    let patches = crates.map(|(name, archive)| {
        format!("patch.crates-io.cosigner-{name}.path = {:?}\n", unpacked.path().join(archive))
    });
    let patch = unpacked.path().join("patch.toml").display().to_string();
    fs::write(&patch, patches.concat()).unwrap();
    fs::copy(root().join("Cargo.lock"), package.join("Cargo.lock")).unwrap();
    run(cargo(&["update", "--workspace", "--config", &patch, "--manifest-path"])
        .arg(package.join("Cargo.toml")));
    install_and_try(&["--path", package.to_str().unwrap(), "--config", &patch]);
}
