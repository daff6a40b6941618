//! A real CometBFT node with one validator.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use cosigner_net::ports::free_address;
use cosigner_net::rpc::get_local;
use serde_json::Value;
use tempfile::TempDir;

use super::process::{
    describe_exit, last_lines, run_to_completion, spawn_logged, temp_dir_in, wait_for, with_context,
};
use super::{BLOCK_TIMEOUT, CHAIN, Row};

/// `BlockIDFlag` of a validator that signed the block.
const COMMITTED: i64 = 2;

/// A CometBFT process. Dropping this kills it and removes its files.
pub(super) struct Comet {
    binary: PathBuf,
    home: TempDir,
    rpc: SocketAddr,
    signer_address: String,
    process: Option<Child>,
}

impl Comet {
    /// Runs `cometbft init`, and sets the demo's chain ID, addresses and block interval.
    pub(super) fn init(binary: PathBuf, interval: Duration) -> io::Result<Self> {
        let home = temp_dir_in(&std::env::temp_dir())?;
        let mut init = Command::new(&binary);
        let name = format!("{} init", binary.display());
        run_to_completion(init.arg("init").arg("--home").arg(home.path()), &name)?;

        let rpc = free_address()?;
        let p2p = free_address()?;
        let signer = free_address()?;

        let config = home.path().join("config");
        let edited = edit_genesis(&config.join("genesis.json"));
        let edited =
            edited.and_then(|()| edit_config(&config.join("config.toml"), rpc, p2p, interval));
        edited.map_err(with_context("cannot edit the node's configuration"))?;

        Ok(Self { binary, home, rpc, signer_address: format!("tcp://{signer}"), process: None })
    }

    /// Where the node will listen for its signer.
    pub(super) fn signer_address(&self) -> &str {
        &self.signer_address
    }

    pub(super) fn key_file(&self) -> PathBuf {
        self.home.path().join("config/priv_validator_key.json")
    }

    fn log(&self) -> PathBuf {
        self.home.path().join("node.log")
    }

    /// Starts the node. The cosigners must already be dialling, because a node waits only 3 s for
    /// its signer.
    pub(super) fn start(&mut self) -> io::Result<()> {
        let mut command = Command::new(&self.binary);
        command.arg("start").arg("--home").arg(self.home.path()).args(["--proxy_app", "kvstore"]);
        command.args(["--priv_validator_laddr", &self.signer_address]);
        let started = spawn_logged(&mut command, &self.log());
        self.process = Some(started.map_err(with_context("cannot start the node"))?);
        Ok(())
    }

    /// Waits until the block at `height` is committed.
    pub(super) async fn wait_for_commit(&mut self, height: i64) -> io::Result<Row> {
        let timeout_message = format!("no block at height {height}");
        let poll = || self.fetch_commit(height).map(Ok).or_else(|| self.failure().map(Err));
        wait_for(BLOCK_TIMEOUT, &timeout_message, poll).await.map_err(|reason| {
            let log_tail = last_lines(&self.log(), 15).join("\n");
            io::Error::other(format!("{reason}\n{log_tail}"))
        })
    }

    /// Describes why the node has stopped, if it has.
    fn failure(&mut self) -> Option<String> {
        let log = fs::read(self.log()).unwrap_or_default();
        let stopped = String::from_utf8_lossy(&log).contains("CONSENSUS FAILURE");
        let stopped = || stopped.then(|| "the node reported a consensus failure".to_owned());
        describe_exit(self.process.as_mut(), "the node").or_else(stopped)
    }

    fn fetch_commit(&self, height: i64) -> Option<Row> {
        let answer = get_local(self.rpc, &format!("/commit?height={height}")).ok()?;
        let answer: Value = serde_json::from_str(&answer).ok()?;
        let commit = answer.pointer("/result/signed_header/commit")?;
        let round = commit.get("round")?.as_i64()?;
        let flag = commit.pointer("/signatures/0/block_id_flag")?.as_i64()?;
        let remark = if flag == COMMITTED { "" } else { "validator's signature missing" };
        Some(Row { height, round: i32::try_from(round).ok()?, remark: remark.to_owned() })
    }
}

impl Drop for Comet {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            // Both calls fail only if the process has already exited. Kill it, because a node that
            // has lost its signer takes minutes to exit by itself.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn edit_genesis(path: &Path) -> io::Result<()> {
    let mut genesis: Value = serde_json::from_slice(&fs::read(path)?)?;
    if let Some(chain) = genesis.get_mut("chain_id") {
        *chain = CHAIN.into();
    }
    fs::write(path, format!("{genesis:#}"))
}

fn edit_config(
    path: &Path,
    rpc: SocketAddr,
    p2p: SocketAddr,
    interval: Duration,
) -> io::Result<()> {
    let mut config: toml::Table = fs::read_to_string(path)?.parse().map_err(io::Error::other)?;
    let timeout_commit = format!("{}ms", interval.as_millis());

    for (section, name, value) in [
        ("rpc", "laddr", format!("tcp://{rpc}")),
        ("p2p", "laddr", format!("tcp://{p2p}")),
        ("consensus", "timeout_commit", timeout_commit),
    ] {
        let section = config.get_mut(section).and_then(toml::Value::as_table_mut);
        if let Some(section) = section {
            section.insert(name.to_owned(), value.into());
        }
    }

    fs::write(path, config.to_string())
}
