//! A copy of the project in which each guard can be taken out while the program runs, so that one build does
//! for all. It has a target directory of its own: no program that could be run without its guards ever
//! lies where somebody would look for one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::list::{Edit, Guard, Test, guards};
use crate::code::root;

/// Minutes on a machine that does nothing else.
const LONGEST_BUILD: Duration = Duration::from_mins(40);
/// Tests that a missing guard brings to wait for ever have failed.
const LONGEST_RUN: Duration = Duration::from_mins(2);
/// The run with all guards in place has dozens of tests from one file.
const BASELINE_TIMEOUT: Duration = Duration::from_mins(20);

/// Names the guard that is out, or several with `+` between them; not one of the names that the tests hide from the programs they start.
const VARIABLE: &str = "GUARD_TAKEN_OUT";

/// At the end of each `lib.rs` of the copy.
const SWITCH: &str = r#"
/// Whether a guard is taken out.
pub(crate) fn is_out(guard: &str) -> bool {
    static OUT: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    OUT.get_or_init(|| std::env::var("GUARD_TAKEN_OUT").ok()).iter().any(|out| out.split('+').any(|it| it == guard))
}
"#;

pub struct Scratch {
    tree: PathBuf,
    target: PathBuf,
    log: PathBuf,
    /// Those that hold the tests.
    programs: Vec<(String, PathBuf)>,
}

/// What a run of tests came to.
pub struct Ran {
    /// The names of those that failed.
    pub failed: BTreeSet<String>,
    /// They did not end, or ended the process.
    pub broke: Option<&'static str>,
}

impl Scratch {
    /// The project as it stands in the working tree, with every guard to take out, and the tests of those
    /// that are chosen.
    pub fn build(chosen: &[Guard]) -> Self {
        let mut scratch = Self::copy();
        scratch.borrow_dependencies(&our_target());
        let files = chosen.iter().flat_map(|guard| &guard.tests).map(|test| test.file.as_str());
        scratch.make_programs(&files.collect());
        scratch
    }

    /// The same, not built.
    pub fn copy() -> Self {
        let place = our_target().join("guards");
        let (tree, target) = (place.join("tree"), place.join("target"));
        let (log, programs) = (place.join("log"), Vec::new());
        fs::create_dir_all(&tree).unwrap();
        let scratch = Self { tree, target, log, programs };
        scratch.copy_all(&guards());
        scratch
    }

    /// A file of the copy.
    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.tree.join(file)).unwrap()
    }

    /// What was built of other packages need not be built again.
    fn borrow_dependencies(&self, ours: &Path) {
        let (from, to) = (ours.join("debug"), self.target.join("debug"));
        if to.exists() || !from.join("deps").exists() {
            return;
        }
        for part in ["deps", "build", ".fingerprint"] {
            fs::create_dir_all(to.join(part)).unwrap();
            for entry in fs::read_dir(from.join(part)).unwrap() {
                let path = entry.unwrap().path();
                let name = path.file_name().unwrap().to_str().unwrap();
                let is_program = path.is_file() && path.extension().is_none();
                if !name.contains("cosigner") && !is_program {
                    let copied =
                        Command::new("cp").arg("-a").arg(&path).arg(to.join(part)).status();
                    assert!(copied.unwrap().success(), "cp {}", path.display());
                }
            }
        }
    }

    fn copy_all(&self, guards: &[Guard]) {
        let mut edits: BTreeMap<String, Vec<Edit>> = BTreeMap::new();
        for edit in guards.iter().flat_map(Guard::edits) {
            edits.entry(edit.file.clone()).or_default().push(edit);
        }
        let files = self.files();
        for file in &files {
            let from = root().join(file);
            let mut content = fs::read(&from).unwrap();
            if let Some(edits) = edits.get(file) {
                content = edited(String::from_utf8(content).unwrap(), edits).into_bytes();
            }
            if file.ends_with("src/lib.rs") {
                content = [b"#![allow(unused)]\n", content.as_slice(), SWITCH.as_bytes()].concat();
            }
            let to = self.tree.join(file);
            // A file that has not changed keeps its time, or all would be built again.
            if fs::read(&to).is_ok_and(|there| there == content) {
                continue;
            }
            fs::create_dir_all(to.parent().unwrap()).unwrap();
            fs::write(&to, content).unwrap();
            fs::set_permissions(&to, fs::metadata(from).unwrap().permissions()).unwrap();
        }
        self.remove_all_but(&files);
    }

    /// Everything that is, or would be, under version control.
    fn files(&self) -> BTreeSet<String> {
        let listed = Command::new("git")
            .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .current_dir(root())
            .output()
            .unwrap();
        assert!(listed.status.success(), "git ls-files");
        let text = String::from_utf8(listed.stdout).unwrap();
        let files = text.split('\0').filter(|file| root().join(file).is_file());
        files.map(str::to_owned).collect()
    }

    fn remove_all_but(&self, files: &BTreeSet<String>) {
        let mut waiting = vec![self.tree.clone()];
        while let Some(directory) = waiting.pop() {
            for entry in fs::read_dir(directory).unwrap() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(&self.tree).unwrap().to_str().unwrap();
                if path.is_dir() {
                    waiting.push(path);
                } else if !files.contains(name) {
                    fs::remove_file(path).unwrap();
                }
            }
        }
    }

    fn make_programs(&mut self, files: &BTreeSet<&str>) {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["test", "--locked", "--no-run", "--target-dir"]).arg(&self.target);
        for program in files.iter().map(|file| program_of(file)).collect::<BTreeSet<_>>() {
            match program {
                "lib" => cargo.arg("--lib"),
                name => cargo.args(["--test", name]),
            };
        }
        // Debug information only takes time.
        cargo.env_remove("CARGO_TARGET_DIR").env("CARGO_PROFILE_DEV_DEBUG", "0");
        cargo.env("CARGO_TERM_COLOR", "never");
        let (ended, said) = self.run_bounded(cargo, LONGEST_BUILD);
        assert!(ended.is_some_and(|status| status.success()), "{said}");
        // `Executable unittests src/lib.rs (PATH)`, `Executable tests/NAME/main.rs (PATH)`.
        for line in said.lines().filter_map(|line| line.trim().strip_prefix("Executable ")) {
            let (source, path) = line.trim_end_matches(')').split_once(" (").unwrap();
            let source = source.trim_end_matches("/main.rs");
            let name = source.rsplit(['/', ' ']).next().unwrap().trim_end_matches(".rs");
            self.programs.push((name.to_owned(), self.tree.join(path)));
        }
    }

    /// Runs tests of one file, without the guard of this name, or with all of them.
    pub fn run(&self, file: &str, tests: &[&Test], out: Option<&str>) -> Ran {
        let mut all = Ran { failed: BTreeSet::new(), broke: None };
        // Both crates have a library.
        for (_, program) in self.programs.iter().filter(|(name, _)| name == program_of(file)) {
            let Ran { failed, broke } = self.run_program(program, tests, out);
            all.failed.extend(failed);
            all.broke = all.broke.or(broke);
        }
        all
    }

    fn run_program(&self, program: &Path, tests: &[&Test], out: Option<&str>) -> Ran {
        let mut program = Command::new(program);
        program.args(tests.iter().map(|test| &test.name));
        match out {
            Some(guard) => program.env(VARIABLE, guard),
            None => program.env_remove(VARIABLE),
        };
        let timeout = if out.is_some() { LONGEST_RUN } else { BASELINE_TIMEOUT };
        let (ended, said) = self.run_bounded(program, timeout);
        let failed = said.lines().filter_map(|line| line.strip_suffix(" ... FAILED"));
        let failed = failed.filter_map(|line| line.strip_prefix("test ")?.rsplit("::").next());
        let failed: BTreeSet<String> = failed.map(str::to_owned).collect();
        let broke = match ended {
            None => Some("did not end"),
            Some(status) if !status.success() && failed.is_empty() => Some("ended the process"),
            Some(_) => None,
        };
        Ran { failed, broke }
    }

    /// `None` if it did not end in time; and what it said.
    fn run_bounded(&self, mut command: Command, longest: Duration) -> (Option<ExitStatus>, String) {
        let log = File::create(&self.log).unwrap();
        // What cargo tells this test would name the programs of the working tree, not of the copy.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("CARGO_BIN_EXE_")) {
                command.env_remove(name);
            }
        }
        command.current_dir(&self.tree).stdin(Stdio::null()).process_group(0);
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let mut child = command.spawn().unwrap();
        let until = Instant::now() + longest;
        let ended = loop {
            match child.try_wait().unwrap() {
                Some(status) => break Some(status),
                None if Instant::now() > until => {
                    let group = rustix::process::Pid::from_child(&child);
                    let _ =
                        rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
                    child.wait().unwrap();
                    break None;
                }
                None => std::thread::sleep(Duration::from_millis(20)),
            }
        };
        (ended, String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.target.join("debug/cosigner"));
    }
}

fn our_target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or(root().join("target"), PathBuf::from)
}

/// The program that holds a file of tests.
fn program_of(file: &str) -> &'static str {
    if file == "lib" { "lib" } else { "processes" }
}

/// All edits at their places in the text as it was.
fn edited(text: String, edits: &[Edit]) -> String {
    let mut places: Vec<(usize, &Edit)> = Vec::new();
    for edit in edits {
        let mut found = text.match_indices(&edit.old);
        let (Some((at, _)), None) = (found.next(), found.next()) else {
            panic!("{}: see scripts/guards --check", edit.file)
        };
        places.push((at, edit));
    }
    places.sort_by_key(|(at, _)| *at);
    let (mut done, mut from) = (String::new(), 0);
    for (at, edit) in places {
        assert!(from <= at, "{}: two guards share code", edit.file);
        done.push_str(&text[from..at]);
        done.push_str(&edit.new);
        from = at + edit.old.len();
    }
    done + &text[from..]
}
