//! A real CometBFT node with one validator.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::process::{complete, ended, failed, last_lines, start, temporary, wait_for};
use super::throwaway::free_address;
use super::{CHAIN, PATIENCE, Row};
use crate::rpc::get_local;

/// `BlockIDFlag` of a validator that signed the block.
const COMMITTED: i64 = 2;

/// Ends with its files when it is dropped.
pub(super) struct Comet {
    program: PathBuf,
    home: TempDir,
    rpc: SocketAddr,
    signer_address: String,
    process: Option<Child>,
}

impl Comet {
    /// `cometbft init`, with the chain id, addresses and pace of a localnet.
    pub(super) fn init(program: PathBuf, interval: Duration) -> io::Result<Self> {
        let home = temporary(&std::env::temp_dir())?;
        let mut init = Command::new(&program);
        let what = format!("{} init", program.display());
        complete(init.arg("init").arg("--home").arg(home.path()), &what)?;
        let (rpc, p2p, signer) = (free_address()?, free_address()?, free_address()?);
        let config = home.path().join("config");
        let set = edit_genesis(&config.join("genesis.json"));
        let set = set.and_then(|()| edit_config(&config.join("config.toml"), rpc, p2p, interval));
        set.map_err(failed("cannot edit the node's configuration"))?;
        Ok(Self { program, home, rpc, signer_address: format!("tcp://{signer}"), process: None })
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

    /// The cosigners must be dialling already: a node waits 3 s for its signer.
    pub(super) fn start(&mut self) -> io::Result<()> {
        let mut command = Command::new(&self.program);
        command.arg("start").arg("--home").arg(self.home.path()).args(["--proxy_app", "kvstore"]);
        command.args(["--priv_validator_laddr", &self.signer_address]);
        let started = start(&mut command, &self.log());
        self.process = Some(started.map_err(failed("cannot start the node"))?);
        Ok(())
    }

    pub(super) async fn committed(&mut self, height: i64) -> io::Result<Row> {
        let late = format!("no block at height {height}");
        let look = || self.commit(height).map(Ok).or_else(|| self.trouble().map(Err));
        wait_for(PATIENCE, &late, look).await.map_err(|what| {
            let said = last_lines(&self.log(), 15).join("\n");
            io::Error::other(format!("{what}\n{said}"))
        })
    }

    fn trouble(&mut self) -> Option<String> {
        let log = fs::read(self.log()).unwrap_or_default();
        let stopped = String::from_utf8_lossy(&log).contains("CONSENSUS FAILURE");
        let stopped = || stopped.then(|| "the node reported a consensus failure".to_owned());
        ended(self.process.as_mut(), "the node").or_else(stopped)
    }

    fn commit(&self, height: i64) -> Option<Row> {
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
            // Both fail only if it has ended already. A node that misses its signer takes minutes to end by itself.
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
    let pace = format!("{}ms", interval.as_millis());
    for (section, name, value) in [
        ("rpc", "laddr", format!("tcp://{rpc}")),
        ("p2p", "laddr", format!("tcp://{p2p}")),
        ("consensus", "timeout_commit", pace),
    ] {
        let section = config.get_mut(section).and_then(toml::Value::as_table_mut);
        if let Some(section) = section {
            section.insert(name.to_owned(), value.into());
        }
    }
    fs::write(path, config.to_string())
}
