//! A copy of the project in which any guard can be disabled at run time, so that one build serves
//! for all guards. A guard is a safety check in the product's code, listed in `guards.toml` with the
//! tests that must fail without it.
//!
//! The copy has its own target directory, so that a binary with switchable guards can never be
//! mistaken for the real one. It is built with this test's profile, to reuse its dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::list::{Edit, Guard, Test, guards};
use support::code::root;

/// The build takes minutes even on an idle machine.
const BUILD_TIMEOUT: Duration = Duration::from_mins(40);

/// The variable that names the disabled guard, or several joined by `+`. It has no `COSIGNER_`
/// prefix, because the tests hide such variables from the processes that they start.
const DISABLED_GUARD_VARIABLE: &str = "GUARD_TAKEN_OUT";

/// The code that is appended to each `lib.rs` of the copy.
const SWITCH: &str = r#"
/// Whether a guard is disabled.
pub(crate) fn is_guard_disabled(guard: &str) -> bool {
    static OUT: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    OUT.get_or_init(|| std::env::var("GUARD_TAKEN_OUT").ok()).iter().any(|out| out.split('+').any(|it| it == guard))
}
"#;

pub struct Scratch {
    tree: PathBuf,
    target: PathBuf,
    /// The name of the profile's directory in `target`.
    profile_dir: String,
    log: PathBuf,
    /// The name and path of each test binary.
    binaries: Vec<(String, PathBuf)>,
}

/// The result of running some tests.
pub struct TestRun {
    /// The names of the tests that failed.
    pub failed: BTreeSet<String>,
    /// The reason, if the run timed out or the process exited without reporting a failed test.
    pub aborted: Option<&'static str>,
}

impl Scratch {
    /// Copies the working tree with a switch for every guard, and builds the tests of the `chosen`
    /// guards.
    pub fn build(chosen: &[Guard]) -> Self {
        let mut scratch = Self::copy();
        scratch.copy_compiled_dependencies(&our_target());
        let files = chosen.iter().flat_map(|guard| &guard.tests).map(|test| test.file.as_str());
        scratch.build_test_binaries(&files.collect());
        scratch
    }

    /// Copies the working tree with a switch for every guard, without building it.
    pub fn copy() -> Self {
        let place = our_target().join("guards");
        let tree = place.join("tree");
        let target = place.join("target");
        let profile_dir = our_profile_dir();
        let log = place.join("log");
        fs::create_dir_all(&tree).unwrap();
        let scratch = Self { tree, target, profile_dir, log, binaries: Vec::new() };
        scratch.copy_all(&guards());
        scratch
    }

    /// Reads a file of the copy.
    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.tree.join(file)).unwrap()
    }

    /// Copies the compiled dependencies from our target directory, to avoid building them again.
    fn copy_compiled_dependencies(&self, ours: &Path) {
        let from = ours.join(&self.profile_dir);
        let to = self.target.join(&self.profile_dir);
        if to.exists() || !from.join("deps").exists() {
            return;
        }

        for part in ["deps", "build", ".fingerprint"] {
            fs::create_dir_all(to.join(part)).unwrap();
            for entry in fs::read_dir(from.join(part)).unwrap() {
                let path = entry.unwrap().path();
                let name = path.file_name().unwrap().to_str().unwrap();
                let is_binary = path.is_file() && path.extension().is_none();
                if !name.contains("cosigner") && !is_binary {
                    let copied =
                        Command::new("cp").arg("-a").arg(&path).arg(to.join(part)).status();
                    assert!(copied.unwrap().success(), "cp {}", path.display());
                }
            }
        }
    }

    fn copy_all(&self, guards: &[Guard]) {
        let edits = edits_by_file(guards);
        let files = self.files();
        for file in &files {
            let from = root().join(file);
            let mut content = fs::read(&from).unwrap();
            if let Some(edits) = edits.get(file) {
                content = apply_edits(String::from_utf8(content).unwrap(), edits).into_bytes();
            }
            if file.ends_with("src/lib.rs") {
                content = [b"#![allow(unused)]\n", content.as_slice(), SWITCH.as_bytes()].concat();
            }

            let to = self.tree.join(file);
            // Do not touch an unchanged file, or Cargo would rebuild everything.
            if fs::read(&to).is_ok_and(|existing| existing == content) {
                continue;
            }
            fs::create_dir_all(to.parent().unwrap()).unwrap();
            fs::write(&to, content).unwrap();
            fs::set_permissions(&to, fs::metadata(from).unwrap().permissions()).unwrap();
        }

        self.remove_all_but(&files);
    }

    /// All files that Git tracks or does not ignore.
    fn files(&self) -> BTreeSet<String> {
        let git_output = Command::new("git")
            .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .current_dir(root())
            .output()
            .unwrap();
        assert!(git_output.status.success(), "git ls-files");
        let text = String::from_utf8(git_output.stdout).unwrap();
        let files = text.split('\0').filter(|file| root().join(file).is_file());
        files.map(str::to_owned).collect()
    }

    fn remove_all_but(&self, files: &BTreeSet<String>) {
        let mut pending = vec![self.tree.clone()];
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(&self.tree).unwrap().to_str().unwrap();
                if path.is_dir() {
                    pending.push(path);
                } else if !files.contains(name) {
                    fs::remove_file(path).unwrap();
                }
            }
        }
    }

    fn build_test_binaries(&mut self, files: &BTreeSet<&str>) {
        // Go through rustup, so that a dependency's `rust-toolchain.toml` cannot choose the compiler.
        let mut cargo = Command::new("cargo");
        cargo.args(["test", "--locked", "--no-run", "--target-dir"]).arg(&self.target);
        if self.profile_dir != "debug" {
            cargo.args(["--profile", &self.profile_dir]);
            cargo.env("RUSTC_WORKSPACE_WRAPPER", self.tree.join("scripts/rustc-for-tests"));
        }
        for binary in files.iter().map(|file| binary_of(file)).collect::<BTreeSet<_>>() {
            match binary {
                "lib" => cargo.arg("--lib"),
                name => cargo.args(["--test", name]),
            };
        }
        cargo.env_remove("CARGO_TARGET_DIR").env_remove("RUSTC_BOOTSTRAP");
        cargo.env("CARGO_TERM_COLOR", "never");

        let (exit_status, output) = self.run_bounded(cargo, BUILD_TIMEOUT);
        assert!(exit_status.is_some_and(|status| status.success()), "{output}");

        // Cargo prints `Executable unittests src/lib.rs (PATH)` or `Executable tests/NAME/main.rs
        // (PATH)`.
        for line in output.lines().filter_map(|line| line.trim().strip_prefix("Executable ")) {
            let (source, path) = line.trim_end_matches(')').split_once(" (").unwrap();
            let source = source.trim_end_matches("/main.rs");
            let name = source.rsplit(['/', ' ']).next().unwrap().trim_end_matches(".rs");
            self.binaries.push((name.to_owned(), self.tree.join(path)));
        }
    }

    /// Runs tests from one file, with the `disabled` guard switched off, or with all guards if it
    /// is `None`. `file` is `lib` for unit tests, or the name of a file of process tests.
    pub fn run(
        &self,
        file: &str,
        tests: &[&Test],
        disabled: Option<&str>,
        timeout: Duration,
    ) -> TestRun {
        let mut combined = TestRun { failed: BTreeSet::new(), aborted: None };
        // Each crate has a test binary named `lib`.
        for (_, binary) in self.binaries.iter().filter(|(name, _)| name == binary_of(file)) {
            let TestRun { failed, aborted } = self.run_binary(binary, tests, disabled, timeout);
            combined.failed.extend(failed);
            combined.aborted = combined.aborted.or(aborted);
        }
        combined
    }

    fn run_binary(
        &self,
        program: &Path,
        tests: &[&Test],
        disabled: Option<&str>,
        timeout: Duration,
    ) -> TestRun {
        let mut program = Command::new(program);
        program.args(tests.iter().map(|test| &test.name));
        match disabled {
            Some(guard) => program.env(DISABLED_GUARD_VARIABLE, guard),
            None => program.env_remove(DISABLED_GUARD_VARIABLE),
        };
        let (exit_status, output) = self.run_bounded(program, timeout);

        let failed = output.lines().filter_map(|line| line.strip_suffix(" ... FAILED"));
        let failed = failed.filter_map(|line| line.strip_prefix("test ")?.rsplit("::").next());
        let failed: BTreeSet<String> = failed.map(str::to_owned).collect();
        let aborted = match exit_status {
            None => Some("timed out"),
            Some(status) if !status.success() && failed.is_empty() => Some("the test process died"),
            Some(_) => None,
        };
        TestRun { failed, aborted }
    }

    /// Runs a command, and returns its exit status and output. The status is `None` after a
    /// timeout.
    fn run_bounded(&self, mut command: Command, timeout: Duration) -> (Option<ExitStatus>, String) {
        let log = File::create(&self.log).unwrap();
        // These variables from Cargo name the working tree's binaries, not the copy's.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("CARGO_BIN_EXE_")) {
                command.env_remove(name);
            }
        }
        command.current_dir(&self.tree).stdin(Stdio::null()).process_group(0);
        command.stdout(log.try_clone().unwrap()).stderr(log);

        let mut child = command.spawn().unwrap();
        let deadline = Instant::now() + timeout;
        let exit_status = loop {
            match child.try_wait().unwrap() {
                Some(status) => break Some(status),
                None if Instant::now() > deadline => {
                    let group = rustix::process::Pid::from_child(&child);
                    let _ =
                        rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
                    child.wait().unwrap();
                    break None;
                }
                None => std::thread::sleep(Duration::from_millis(20)),
            }
        };
        (exit_status, String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.target.join(&self.profile_dir).join("cosigner"));
    }
}

fn our_target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or(root().join("target"), PathBuf::from)
}

/// This test's binary is in `PROFILE_DIR/deps/`.
fn our_profile_dir() -> String {
    let binary = std::env::current_exe().unwrap();
    binary.iter().nth_back(2).unwrap().to_str().unwrap().to_owned()
}

/// The test binary that contains the tests of `file`.
fn binary_of(file: &str) -> &'static str {
    match file {
        "lib" => "lib",
        "simulation" => "simulation",
        _ => "processes",
    }
}

pub fn edits_by_file(guards: &[Guard]) -> BTreeMap<String, Vec<Edit>> {
    let mut edits: BTreeMap<String, Vec<Edit>> = BTreeMap::new();
    for edit in guards.iter().flat_map(Guard::edits) {
        edits.entry(edit.file.clone()).or_default().push(edit);
    }
    edits
}

/// Applies all edits, each located in the original text.
pub fn apply_edits(text: String, edits: &[Edit]) -> String {
    let mut positions: Vec<(usize, &Edit)> = Vec::new();
    for edit in edits {
        let mut found = text.match_indices(&edit.old);
        let (Some((offset, _)), None) = (found.next(), found.next()) else {
            panic!("{}: see scripts/guards --check", edit.file)
        };
        positions.push((offset, edit));
    }
    positions.sort_by_key(|(offset, _)| *offset);

    let mut result = String::new();
    let mut from = 0;
    for (offset, edit) in positions {
        assert!(from <= offset, "{}: two guards share code", edit.file);
        result.push_str(&text[from..offset]);
        result.push_str(&edit.new);
        from = offset + edit.old.len();
    }
    result + &text[from..]
}
