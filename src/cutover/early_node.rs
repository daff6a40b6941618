//! Starts a node that has signed with its own key file while the key is still staged.
//!
//! A node that starts more than two blocks behind loses about six more in CometBFT's block sync. This
//! one starts during the watch instead, gets its public key from the [keyless](super::keyless) signer,
//! and then waits for the cosigners. The watch lasts until it has asked, so a node that ignores its
//! new setting is found while an abort is still possible.
//!
//! Its key file is swapped for a placeholder, so it does not reset its state. In case its start
//! program restores an earlier one, the state is also saved, and the higher of the two counts.
//! [`RestartedNode`](super::restarted_node::RestartedNode) checks the node again after the activation.

use std::time::{Duration, Instant};

use cosigner_net::node::Address;

use super::Result;
use super::cluster::address;
use super::marker::{Marker, saved_state_path};
use super::node::NodeFacts;
use super::remote::Remote;
use super::request::{Node, Signer};
use super::restarted_node::SET_LADDR;
use super::unit::{Starts, exit_message};
use crate::localnet::throwaway_key;
use crate::types::{Hrs, PublicKey};

/// Limits how long the watch waits for the node, and how long the node waits for the watch. A node
/// asks for each vote 50 times, at least 3 s apart.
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
    is_rerun: bool,
    starts: Starts,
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
        is_rerun: bool,
    ) -> Result<Option<Self>> {
        let Node { host, directory } = &facts.node;
        // A node that exits leaves its Unix socket behind, and accepts only its known peer on Noise.
        let is_possible = matches!(laddr, Address::Tcp(_))
            && remote.request.watch() <= MAX_WAIT
            && remote.ssh.call(host, &["can_start_early", directory])?.code == 0;
        if !is_possible {
            return Ok(None);
        }

        let states = remote.states(key)?;
        for file in &states.0 {
            check_marker(remote)?;
            remote.ssh.run(host, &["save_state", &saved_state_path(&facts.node), &file.content])?;
        }
        if remote.request.moves_key() {
            let (_, placeholder) = throwaway_key().map_err(|error| error.to_string())?;
            let placeholder = placeholder.replace('\n', "");
            check_marker(remote)?;
            remote.ssh.run(host, &["swap_key", directory, &address(key), &placeholder])?;
        }

        remote.note(format_args!("Starting the node."));
        check_marker(remote)?;
        // The first poll finds a start that has failed.
        remote.ssh.call(host, &["start_unit", &signer.unit])?;
        Ok(Some(Self {
            facts,
            signer,
            key,
            laddr: laddr.to_string(),
            last: states.last(),
            is_rerun,
            starts: Starts::default(),
            started: Instant::now(),
            phase: Phase::Starting,
        }))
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

        self.check_running(remote)?;
        if !self.is_starting() {
            return Ok(());
        }
        // A node opens its RPC only once it has a signer.
        if remote.node_report(self.facts)?.is_some() {
            return self.fail(remote, "has started without its new signer");
        }
        if self.started.elapsed() < MAX_WAIT {
            return Ok(());
        }

        // A unit that keeps retrying a node looks like a slow node, but has no database open.
        let words = ["data_user", &self.signer.unit, &self.facts.node.directory];
        if remote.ssh.run(&self.signer.host, &words)?.is_empty() {
            return self.on_exit(remote);
        }
        self.phase = Phase::Running;
        Ok(())
    }

    /// The last check before the activation.
    pub(super) fn check(&mut self, remote: &mut Remote<'_>) -> Result<()> {
        if remote.states(self.key)?.last() != self.last {
            return self.fail(remote, "has signed with its own key file");
        }
        if remote.node_settings(&self.facts.node)?.laddr().is_empty() {
            return self.fail(remote, "has lost its priv_validator_laddr");
        }
        if self.is_stopped() { Ok(()) } else { self.check_running(remote) }
    }

    fn check_running(&mut self, remote: &mut Remote<'_>) -> Result<()> {
        let state = remote.unit_state(self.signer)?;
        self.starts.check(&state, &self.signer.host).or_else(|_| self.on_exit(remote))
    }

    /// A node also exits if the polls are too far apart, so a rerun starts it after the activation.
    fn on_exit(&mut self, remote: &mut Remote<'_>) -> Result<()> {
        self.stop(remote)?;
        let error = exit_message(&self.signer.unit, &self.signer.host);
        if !self.is_rerun {
            return Err(format!("{error}. A rerun activates the key even so"));
        }
        remote.note(format_args!("WARNING: {error}."));
        Ok(())
    }

    fn fail(&mut self, remote: &mut Remote<'_>, problem: &str) -> Result<()> {
        self.stop(remote)?;
        Err(format!(
            "the node {problem}, so it was STOPPED. Make sure that it gets priv_validator_laddr \
             from its config.toml. {SET_LADDR}"
        ))
    }

    pub(super) fn stop(&mut self, remote: &mut Remote<'_>) -> Result<()> {
        self.phase = Phase::Stopped;
        check_marker(remote)?;
        remote.note(format_args!("Stopping the node."));
        remote.stop_node((&self.facts.node, self.signer), self.key, Some(&self.laddr))
    }
}

/// After an abort from another terminal, the node is the old signer again.
fn check_marker(remote: &mut Remote<'_>) -> Result<()> {
    remote.check_marker(&Marker::new(remote.request, false))
}
