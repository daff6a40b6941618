//! Starts a node that has signed with its own key file while the key is still staged.
//!
//! A node that starts more than two blocks behind loses about six more in CometBFT's block sync. This
//! one starts during the watch instead, gets its public key from the [keyless](super::keyless) signer,
//! and then waits for the cosigners. The watch lasts until it has asked, so a node that ignores its
//! new setting is found while an abort is still possible.
//!
//! Nothing depends on this start. A node that exits is started again after the activation, and
//! [`RestartedNode`](super::restarted_node::RestartedNode) checks it in either case.

use std::time::{Duration, Instant};

use cosigner_net::node::Address;

use super::Result;
use super::node::NodeFacts;
use super::remote::Remote;
use super::request::Signer;
use super::restarted_node::SET_LADDR;
use crate::types::{Algorithm, Hrs, PublicKey};

/// How long the watch may last for this node's sake, and how long the node may wait for the watch. A
/// node gives up a vote after 150 s.
const MAX_WAIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    /// It has asked for its key, or is so slow that the cosigners will answer it.
    Running,
    Stopped,
}

pub(super) struct EarlyNode<'n> {
    facts: &'n NodeFacts,
    signer: &'n Signer,
    key: &'n PublicKey,
    laddr: String,
    /// Its last vote before this start.
    last: Option<Hrs>,
    pid: Option<u32>,
    started: Instant,
    phase: Phase,
}

impl<'n> EarlyNode<'n> {
    /// Returns `None` if the node has to wait for the activation.
    pub(super) fn start(
        remote: &mut Remote<'_>,
        (facts, signer): (&'n NodeFacts, &'n Signer),
        key: &'n PublicKey,
        laddr: &Address,
    ) -> Result<Option<Self>> {
        // A node that exits leaves its Unix socket behind, and accepts only its known peer on Noise.
        let is_possible = matches!(laddr, Address::Tcp(_))
            && key.algorithm() == Algorithm::Ed25519
            && remote.request.watch() <= MAX_WAIT
            && remote.ssh.call(&signer.host, &["can_answer_key"])?.code == 0;
        if !is_possible {
            return Ok(None);
        }

        let last = remote.states(key)?.last();
        remote.note(format_args!("Starting the node."));
        // The first poll finds a start that has failed.
        remote.ssh.call(&signer.host, &["start_unit", &signer.unit])?;
        let pid = remote.unit_state(signer)?.main_pid();
        let (laddr, started) = (laddr.to_string(), Instant::now());
        Ok(Some(Self { facts, signer, key, laddr, last, pid, started, phase: Phase::Starting }))
    }

    pub(super) fn is_starting(&self) -> bool {
        self.phase == Phase::Starting
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    /// Answers the node if it is asking. Fails if it has started without a remote signer.
    pub(super) fn poll(&mut self, remote: &mut Remote<'_>) -> Result<()> {
        if !self.is_starting() {
            return Ok(());
        }
        let (chain, key) = (&remote.request.chain, self.key.base64());
        let words = ["answer_key", chain.as_str(), &self.laddr, &key];
        if remote.ssh.call(&self.signer.host, &words)?.code == 0 {
            self.phase = Phase::Running;
            return Ok(());
        }

        let unit = remote.unit_state(self.signer)?;
        if !unit.is_running() || unit.main_pid() != self.pid {
            return self.stop(remote);
        }

        // A node opens its RPC only once it has a signer.
        let is_up = remote.node_report(self.facts)?.is_some();
        let is_late = self.started.elapsed() >= MAX_WAIT;
        if is_up || (is_late && remote.node_settings(&self.facts.node)?.laddr().is_empty()) {
            self.stop(remote)?;
            return Err(format!(
                "the node has started without its new signer, so it was STOPPED. Make sure that it \
                 gets priv_validator_laddr from its config.toml. {SET_LADDR}"
            ));
        }
        if is_late {
            self.phase = Phase::Running;
        }
        Ok(())
    }

    /// Fails if the node has signed since its start.
    pub(super) fn check(&mut self, remote: &mut Remote<'_>) -> Result<()> {
        if remote.states(self.key)?.last() == self.last {
            return Ok(());
        }
        self.stop(remote)?;
        Err(format!(
            "the node has signed with its own key file, so it was STOPPED. Make sure that it gets \
             priv_validator_laddr from its config.toml. {SET_LADDR}"
        ))
    }

    pub(super) fn stop(&mut self, remote: &mut Remote<'_>) -> Result<()> {
        self.phase = Phase::Stopped;
        remote.stop_node((&self.facts.node, self.signer), self.key)
    }
}
