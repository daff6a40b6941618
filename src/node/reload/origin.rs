//! Where a process has its settings from: `cosigner.toml`, or the process that has started anew as this one.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use tracing::{info, warn};
use zeroize::Zeroizing;

use super::changes::{FileStamps, stamps};
use crate::config::{ConfigError, Overrides, Settings};
use crate::home::Home;
use crate::ops::write_last;

/// The name of the file in memory that the next process gets as its standard input. It has four texts with a zero byte between them: the
/// name of the process, its settings, those to go back to, and why it has gone back.
const HANDED_ON: &str = "cosigner-settings";

/// The program that runs, also if an upgrade has replaced its file: only a restart changes the release.
const PROGRAM: &str = "/proc/self/exe";

/// What `ps` shows. Starting anew would make it `exe`.
const PROCESS_NAME: &str = "/proc/thread-self/comm";

/// How long the process waits for whoever reads its last log lines.
const LAST_LINES: Duration = Duration::from_millis(100);

/// The text of a `cosigner.toml`. There may be a PIN in it.
pub(in crate::node) type SettingsText = Zeroizing<String>;

/// The settings that a node starts with.
pub struct Origin {
    pub(super) home: Home,
    pub(super) overrides: Overrides,
    pub(super) text: SettingsText,
    pub(super) files: FileStamps,
    /// What the process before has run with, until this one has started.
    former: Option<SettingsText>,
    /// Why this process runs with those again.
    refusal: Option<String>,
}

impl Origin {
    /// Takes what the process before has handed on, or else reads `cosigner.toml`.
    pub fn read(home: &Home, overrides: Overrides) -> Result<Self, ConfigError> {
        let handed_on = handed_on().unwrap_or_default();
        let mut parts =
            handed_on.splitn(4, '\0').map(|part| Some(part).filter(|it| !it.is_empty()));
        let [name, text, former, refusal] = std::array::from_fn(|_| parts.next().flatten());
        if let Some(name) = name {
            // Nothing depends on it.
            let _ = fs::write(PROCESS_NAME, name.trim_end());
        }
        let owned = |text: &str| Zeroizing::new(text.to_owned());
        let text = text.map_or_else(|| home.settings_text(), |text| Ok(owned(text)))?;
        let (former, refusal) = (former.map(owned), refusal.map(str::to_owned));
        Ok(Self { home: home.clone(), overrides, text, files: FileStamps::new(), former, refusal })
    }

    /// Checks the settings. Call this before the files are read that they name: a later change of one counts as not in force.
    pub fn settings(&mut self) -> Result<Settings, ConfigError> {
        let settings = self.home.settings_in(&self.text, &self.overrides)?;
        self.files = stamps(&self.home, &settings);
        Ok(settings)
    }

    /// The start has failed. If it was that of a reload, the process starts anew with the settings from before, and this does not return.
    pub fn go_back(&self, why: &str) {
        if let Some(former) = &self.former {
            let failed = start_anew(former, "", why);
            warn!(why = %failed,
                "cannot return to the previous configuration after the failed reload");
        }
    }

    /// The node runs: whatever ends it from now on, ends it.
    pub(in crate::node) fn started(&mut self) {
        match (self.former.take(), &self.refusal) {
            (_, Some(why)) => warn!(
                why,
                "reload: could not start with the new configuration, the previous configuration is \
                 active again"
            ),
            (Some(_), None) => info!("reload: applied"),
            (None, None) => {}
        }
    }

    pub(super) fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// Starts anew with other settings. Returns only if the system refuses.
    pub(in crate::node) fn go_on_with(&self, next: &str) -> io::Error {
        start_anew(next, &self.text, "")
    }
}

/// Replaces this process. Its threads end as if it was killed, and its files, locks and sockets are closed.
fn start_anew(text: &str, former: &str, refusal: &str) -> io::Error {
    let name = fs::read_to_string(PROCESS_NAME).unwrap_or_default();
    let input = match hand_on([&name, text, former, refusal]) {
        Ok(input) => input,
        Err(why) => return why,
    };
    write_last("", LAST_LINES);
    let mut arguments = std::env::args_os();
    Command::new(PROGRAM)
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .stdin(input)
        .exec()
}

/// A `cosigner start` as a child process, which gets these settings in place of the file's.
pub(super) fn child_with_settings(home: &Home, text: &str) -> io::Result<Command> {
    let mut command = Command::new(PROGRAM);
    command.args(["start", "--home"]).arg(home.root()).stdin(hand_on(["", text, "", ""])?);
    Ok(command)
}

/// Refuses where a process cannot start anew, as in a container without `/proc`.
pub(super) fn check_program() -> Result<(), String> {
    let found = fs::metadata(PROGRAM).map(drop);
    found.map_err(|why| {
        format!(
            "{PROGRAM}: {why}. This cosigner cannot restart itself to reload. Restart it manually"
        )
    })
}

fn hand_on(parts: [&str; 4]) -> io::Result<File> {
    let mut file = File::from(memfd_create(HANDED_ON, MemfdFlags::CLOEXEC)?);
    file.write_all(Zeroizing::new(parts.join("\0")).as_bytes())?;
    file.rewind()?;
    Ok(file)
}

/// Reads what was handed on, and empties its file: programs that this one starts get nothing of it.
fn handed_on() -> Option<Zeroizing<String>> {
    let link = fs::read_link("/proc/self/fd/0").ok()?;
    link.to_str()?.strip_prefix("/memfd:")?.strip_prefix(HANDED_ON)?;
    let mut file = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let length = usize::try_from(file.metadata().ok()?.len()).ok()?;
    let mut text = Zeroizing::new(String::with_capacity(length.saturating_add(1)));
    file.read_to_string(&mut text).ok()?;
    file.set_len(0).ok()?;
    Some(text)
}
