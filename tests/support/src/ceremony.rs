//! A fixture for the key ceremony, in which `split-key` or `init` turns a key into home
//! directories. It has a fixed key and the homes made from it, and runs commands as an operator
//! does.
//!
//! Watermarks are written as height/round/step.

// Each test binary uses only part of this module.
#![allow(dead_code)]
// A panic in a helper fails the test, as intended.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use assert_cmd::Command;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use tempfile::TempDir;

use super::cluster;
use super::secret;
use super::wait::TIMEOUT;

pub const CHAIN: &str = "test-chain-1";
pub const ADDRESS: &str = "56475AA75463474C0285DF5DBF2BCAB73DA65135";
pub const VALCONS: &str = "cosmosvalcons12er44f65vdr5cq59mawm7272ku76v5f4lj96wd";

/// A temporary directory with a key file and a state file, from which commands create homes.
pub struct Ceremony {
    pub root: TempDir,
    /// Free ports for three cosigners.
    ports: Vec<u16>,
}

/// The exit code and output of a finished command.
pub struct CommandOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

impl CommandOutput {
    /// Asserts that the command succeeded, and returns its stdout.
    #[track_caller]
    pub fn assert_success(self) -> String {
        assert_eq!(self.code, 0, "{}", self.stderr);
        self.stdout
    }

    /// Asserts that the command exited with `code`, and that its stderr contains all these texts.
    #[track_caller]
    pub fn assert_exit(&self, code: i32, expected: &[&str]) {
        assert_eq!(self.code, code, "{}", self.stderr);
        for text in expected {
            assert!(self.stderr.contains(text), "no {text:?} in: {}", self.stderr);
        }
    }
}

pub fn cosigner(args: &[&str]) -> CommandOutput {
    cosigner_with_stdin("", args)
}

/// Runs `cosigner` with `input` on its standard input.
pub fn cosigner_with_stdin(input: &str, args: &[&str]) -> CommandOutput {
    let mut command = Command::from_std(cluster::command());
    command.args(args).write_stdin(input).timeout(TIMEOUT).output().unwrap().into()
}

/// The key file for the seed 00..1f, in CometBFT's format.
pub fn key_file() -> String {
    let seed: Vec<u8> = (0..32).collect();
    let public =
        hex::decode("03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8").unwrap();
    let private = BASE64.encode([seed, public.clone()].concat());
    let public = BASE64.encode(public);
    format!(
        r#"{{
  "address": "{ADDRESS}",
  "pub_key": {{ "type": "tendermint/PubKeyEd25519", "value": "{public}" }},
  "priv_key": {{ "type": "tendermint/PrivKeyEd25519", "value": "{private}" }}
}}"#
    )
}

impl Ceremony {
    pub fn new() -> Self {
        let ports = (0..3).map(|_| super::ports::free()).collect();
        let ceremony = Self { root: tempfile::tempdir().unwrap(), ports };
        ceremony.write("key.json", &key_file());
        ceremony.write("state.json", r#"{"height":"12345","round":2,"step":3}"#);
        ceremony
    }

    pub fn path(&self, name: &str) -> String {
        self.root.path().join(name).display().to_string()
    }

    pub fn write(&self, name: &str, text: &str) {
        secret::write(self.path(name), text);
    }

    pub fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index])
    }

    /// The arguments of a valid 2-of-3 `split-key`.
    pub fn args(&self) -> Vec<String> {
        let mut args: Vec<String> =
            ["split-key", "--chain-id", CHAIN, "--threshold", "2"].map(str::to_owned).to_vec();
        for (flag, name) in
            [("--key-file", "key.json"), ("--state-file", "state.json"), ("--out", "out")]
        {
            args.extend([flag.to_owned(), self.path(name)]);
        }

        for index in 0..3 {
            args.extend(["--cosigner".to_owned(), self.address(index)]);
        }
        args.extend(["--validator".to_owned(), "tcp://127.0.0.1:26659".to_owned()]);
        args
    }

    pub fn split(&self) -> CommandOutput {
        run(&self.args())
    }

    /// Runs `split-key` with the value of one flag replaced.
    pub fn split_with(&self, flag: &str, value: &str) -> CommandOutput {
        run(&with(self.args(), flag, value))
    }

    pub fn home(&self, id: usize) -> PathBuf {
        self.root.path().join("out").join(format!("cosigner-{id}"))
    }

    pub fn check(&self, id: usize) -> CommandOutput {
        let home = self.home(id).display().to_string();
        cosigner(&["config", "check", "--home", &home, "--ops-listen", ""])
    }

    /// Runs `start` with extra flags.
    pub fn start(&self, id: usize, extra: &[&str]) -> CommandOutput {
        let home = self.home(id).display().to_string();
        cosigner(&[&["start", "--home", &home, "--ops-listen", ""], extra].concat())
    }

    /// Runs a `state` subcommand on a home.
    pub fn state(&self, id: usize, args: &[&str]) -> CommandOutput {
        let home = self.home(id).display().to_string();
        cosigner(&[&["state"], args, &["--home", &home]].concat())
    }

    pub fn edit(&self, id: usize, file: &str, from: &str, to: &str) {
        let path = self.home(id).join(file);
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains(from), "{from:?} is not in {text}");
        fs::write(&path, text.replacen(from, to, 1)).unwrap();
    }

    pub fn watermark(&self, id: usize) -> PathBuf {
        let mut files = fs::read_dir(self.home(id).join("state/watermarks")).unwrap();
        files.next().unwrap().unwrap().path()
    }

    /// The arguments of a valid `init` with a key file. With 0 `cosigners`, it creates a standalone
    /// signer.
    pub fn init_args(&self, cosigners: usize) -> Vec<String> {
        let mut args: Vec<String> =
            ["init", "--chain-id", CHAIN, "--backend", "file"].map(str::to_owned).to_vec();
        for (flag, name) in [("--path", "key.json"), ("--state-file", "state.json")] {
            args.extend([flag.to_owned(), self.path(name)]);
        }

        let destination = if cosigners == 0 { ["--home", "home"] } else { ["--out", "out"] };
        args.extend([destination[0].to_owned(), self.path(destination[1])]);
        for index in 0..cosigners {
            args.extend(["--cosigner".to_owned(), self.address(index)]);
        }
        args.extend(["--validator".to_owned(), "tcp://127.0.0.1:26659".to_owned()]);
        args
    }

    #[track_caller]
    pub fn assert_nothing_written(&self) {
        let names: BTreeSet<String> = fs::read_dir(self.root.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        assert!(!names.contains("out") && !names.contains("home"), "{names:?}");
    }
}

/// Replaces the value of `flag`.
pub fn with(mut args: Vec<String>, flag: &str, value: &str) -> Vec<String> {
    let index = args.iter().position(|arg| arg == flag).unwrap();
    args[index + 1] = value.to_owned();
    args
}

/// Removes `flag` and its value.
pub fn without(mut args: Vec<String>, flag: &str) -> Vec<String> {
    let index = args.iter().position(|arg| arg == flag).unwrap();
    args.drain(index..index + 2);
    args
}

/// Appends arguments.
pub fn and(mut args: Vec<String>, extra: &[&str]) -> Vec<String> {
    args.extend(extra.iter().map(|&arg| arg.to_owned()));
    args
}

/// Lists `path` and everything below it as (path, is a directory, permission bits).
pub fn modes(path: &Path) -> Vec<(PathBuf, bool, u32)> {
    let metadata = fs::metadata(path).unwrap();
    let mode = metadata.permissions().mode() & 0o7777;
    let mut entries = vec![(path.to_owned(), metadata.is_dir(), mode)];
    if metadata.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            entries.extend(modes(&entry.unwrap().path()));
        }
    }
    entries
}

pub fn run(args: &[String]) -> CommandOutput {
    cosigner(&args.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Creates three homes whose watermarks start at 12345/2/3, with unknown content.
pub fn split() -> Ceremony {
    let ceremony = Ceremony::new();
    ceremony.split().assert_success();
    ceremony
}

/// The output of `state show --json` for the first chain of home 1.
pub fn state_show_json(ceremony: &Ceremony) -> Value {
    let text = ceremony.state(1, &["show", "--json"]).assert_success();
    serde_json::from_str::<Value>(&text).unwrap()[0].clone()
}

/// Creates a standalone signer as home 1, with its watermark at 12345/2/3.
pub fn standalone_home() -> Ceremony {
    let ceremony = Ceremony::new();
    fs::create_dir(ceremony.path("out")).unwrap();
    run(&with(ceremony.init_args(0), "--home", &ceremony.path("out/cosigner-1"))).assert_success();
    ceremony
}
