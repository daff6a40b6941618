//! A hand-written home for a standalone signer with a key file.

// Each test binary uses only part of this module.
#![allow(dead_code)]
// A panic in a helper fails the test, as intended.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::ceremony::{CHAIN, CommandOutput, cosigner_with_stdin, key_file};

pub struct StandaloneHome {
    root: TempDir,
}

impl StandaloneHome {
    /// Creates the home without a watermark.
    pub fn new() -> Self {
        let home = Self { root: tempfile::tempdir().unwrap() };
        set_mode(home.root.path(), 0o700);
        home.write("key.json", &key_file());
        home.write(
            "cosigner.toml",
            &format!(
                "[ops]\nlisten = \"\"\n\n[[chain]]\nid = \"{CHAIN}\"\n\
                 key = {{ backend = \"file\", path = \"key.json\" }}\n"
            ),
        );

        for directory in ["state", "state/watermarks"] {
            fs::create_dir(home.path(directory)).unwrap();
            set_mode(&home.path(directory), 0o700);
        }
        home
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).unwrap();
        set_mode(&self.path(name), 0o600);
        self.path(name).display().to_string()
    }

    /// Runs a `state` subcommand.
    pub fn state(&self, args: &[&str]) -> CommandOutput {
        self.state_with_stdin("", args)
    }

    /// Runs a `state` subcommand with `input` on its standard input.
    pub fn state_with_stdin(&self, input: &str, args: &[&str]) -> CommandOutput {
        let home = self.root.path().display().to_string();
        cosigner_with_stdin(input, &[&["state"], args, &["--home", &home]].concat())
    }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}
