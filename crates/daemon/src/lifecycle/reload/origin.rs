//! Where a process gets its settings: from `cosigner.toml`, or from the previous process in a
//! reload.
//!
//! A reload re-executes the binary, and passes both the new and the previous settings in an
//! in-memory file. If the new process cannot start, it re-executes itself with the previous ones.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use cosigner_engine::key_state::KeeperHandoff;
use cosigner_engine::log::{info, warn};
use cosigner_home::Home;
use cosigner_home::config::{ConfigError, Overrides, Settings};
use cosigner_monitor::write_exit_message;
use rustix::fs::{MemfdFlags, memfd_create};
use zeroize::Zeroizing;

use super::stamps::{FileStamps, stamps};

/// The name of the in-memory file that the next process gets as its standard input. It holds five
/// texts, separated by zero bytes: the process name, the settings, the settings to fall back to,
/// the reason for a fallback that has happened, and the [`KeeperHandoff`] as JSON.
const HANDOFF_FILE_NAME: &str = "cosigner-settings";

/// The running binary, even if an upgrade has replaced its file. A reload thus never changes the
/// release.
const BINARY_PATH: &str = "/proc/self/exe";

/// Holds the name that `ps` shows. Re-executing would change it to `exe`.
const PROCESS_NAME_PATH: &str = "/proc/thread-self/comm";

/// How long the process waits for its last log lines to be read.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

/// The text of a `cosigner.toml`. It may contain a PIN.
pub(crate) type SettingsText = Zeroizing<String>;

/// The settings that a cosigner starts with.
pub struct Origin {
    pub(super) home: Home,
    pub(super) overrides: Overrides,
    pub(super) text: SettingsText,
    pub(super) files: FileStamps,
    /// The previous process's settings. They are kept as a fallback until startup has succeeded.
    previous: Option<SettingsText>,
    /// Why the reload failed, if this process has fallen back to the previous settings.
    refusal: Option<String>,
    pub(crate) keeper: KeeperHandoff,
}

impl Origin {
    /// Takes the settings that the previous process has passed on, or else reads `cosigner.toml`.
    pub fn read(home: &Home, overrides: Overrides) -> Result<Self, ConfigError> {
        let handoff = read_handoff().unwrap_or_default();
        let mut parts =
            handoff.splitn(5, '\0').map(|part| Some(part).filter(|text| !text.is_empty()));
        let [name, text, previous, refusal, keeper] =
            std::array::from_fn(|_| parts.next().flatten());

        if let Some(name) = name {
            // The name is cosmetic, so a failure is ignored.
            let _ = fs::write(PROCESS_NAME_PATH, name.trim_end());
        }

        let owned = |text: &str| Zeroizing::new(text.to_owned());
        let text = text.map_or_else(|| home.settings_text(), |text| Ok(owned(text)))?;
        let previous = previous.map(owned);
        let refusal = refusal.map(str::to_owned);
        Ok(Self {
            home: home.clone(),
            overrides,
            text,
            files: FileStamps::new(),
            previous,
            refusal,
            keeper: keeper.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default(),
        })
    }

    /// Parses and checks the settings. Call this before reading the files that they name, so that a
    /// reload detects any later change to one of them.
    pub fn settings(&mut self) -> Result<Settings, ConfigError> {
        let settings = self.home.settings_in(&self.text, &self.overrides)?;
        self.files = stamps(&self.home, &settings);
        Ok(settings)
    }

    /// Handles a failed start. If it was part of a reload, the process re-executes itself with the
    /// previous settings, and this function does not return.
    pub fn fall_back(&self, reason: &str) {
        if let Some(previous) = &self.previous {
            let error = reexec(previous, "", reason, &self.keeper);
            warn!(why = %error,
                "cannot return to the previous configuration after the failed reload");
        }
    }

    /// Records that startup has succeeded. From now on, a failure ends the process without a
    /// fallback.
    pub(crate) fn started(&mut self) {
        match (self.previous.take(), &self.refusal) {
            (_, Some(reason)) => warn!(
                why = reason,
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

    /// Re-executes the process with the `next` settings. Returns only if that fails.
    pub(crate) fn restart_with(&self, next: &str, keeper: &KeeperHandoff) -> io::Error {
        reexec(next, &self.text, "", keeper)
    }
}

/// Replaces this process. Its threads end as if it were killed, and its files, locks and sockets
/// are closed.
fn reexec(text: &str, previous: &str, refusal: &str, keeper: &KeeperHandoff) -> io::Error {
    let keeper = serde_json::to_string(keeper).unwrap_or_default();
    let name = fs::read_to_string(PROCESS_NAME_PATH).unwrap_or_default();
    let input = match write_handoff([&name, text, previous, refusal, &keeper]) {
        Ok(input) => input,
        Err(error) => return error,
    };

    write_exit_message("", LOG_FLUSH_TIMEOUT);
    let mut arguments = std::env::args_os();
    Command::new(BINARY_PATH)
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .stdin(input)
        .exec()
}

/// A `cosigner start` as a child process, which gets these settings in place of the file's.
pub(super) fn child_with_settings(home: &Home, text: &str) -> io::Result<Command> {
    let mut command = Command::new(BINARY_PATH);
    command
        .args(["start", "--home"])
        .arg(home.root())
        .stdin(write_handoff(["", text, "", "", ""])?);
    Ok(command)
}

/// Fails if the process cannot re-execute itself, as in a container without `/proc`.
pub(super) fn check_binary() -> Result<(), String> {
    let found = fs::metadata(BINARY_PATH).map(drop);
    found.map_err(|error| {
        format!(
            "{BINARY_PATH}: {error}. This cosigner cannot restart itself to reload. Restart it \
             manually"
        )
    })
}

fn write_handoff(parts: [&str; 5]) -> io::Result<File> {
    let mut file = File::from(memfd_create(HANDOFF_FILE_NAME, MemfdFlags::CLOEXEC)?);
    file.write_all(Zeroizing::new(parts.join("\0")).as_bytes())?;
    file.rewind()?;
    Ok(file)
}

/// Reads the handoff file if it is the standard input. Then empties it, so that child processes
/// cannot read the settings.
fn read_handoff() -> Option<Zeroizing<String>> {
    let link = fs::read_link("/proc/self/fd/0").ok()?;
    link.to_str()?.strip_prefix("/memfd:")?.strip_prefix(HANDOFF_FILE_NAME)?;

    let mut file = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let length = usize::try_from(file.metadata().ok()?.len()).ok()?;
    let mut text = Zeroizing::new(String::with_capacity(length.saturating_add(1)));
    file.read_to_string(&mut text).ok()?;

    file.set_len(0).ok()?;
    Some(text)
}
