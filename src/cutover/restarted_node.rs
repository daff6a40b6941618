//! Starts a node that has signed with its own key file, and stops it if it does so again.
//!
//! A node's start program can rewrite `config.toml`, and can fetch the key file again. The node then
//! votes beside the active key. Its state file shows those votes, and the watermarks must cover them
//! before the node asks the cosigners for the same heights.

use super::Result;
use super::remote::Remote;
use super::request::{Node, Signer};
use super::states::States;
use super::unit::Starts;
use crate::types::{Hrs, PublicKey};

pub(super) const SET_LADDR: &str =
    "Set it there, and in whatever writes that file. See docs/networks.md";

pub(super) struct RestartedNode<'n> {
    node: &'n Node,
    signer: &'n Signer,
    key: &'n PublicKey,
    /// Its last own vote before this run started it.
    last: Option<Hrs>,
    /// Whether `config.toml` has had `priv_validator_laddr` in this run. Otherwise a flag may provide it.
    had_laddr: bool,
    /// Whether the last poll has found it missing. One poll may see a half-written file.
    is_laddr_missing: bool,
    starts: Starts,
}

impl<'n> RestartedNode<'n> {
    /// Starts the node, unless it is running. `is_laddr_new` if this run has set the address.
    pub(super) fn start(
        remote: &mut Remote<'_>,
        (node, signer): (&'n Node, &'n Signer),
        key: &'n PublicKey,
        is_laddr_new: bool,
    ) -> Result<Self> {
        let has_laddr = !remote.node_settings(node)?.laddr().is_empty();
        let mut states = remote.node_states(signer, key)?;
        let mut is_running = remote.unit_state(signer)?.is_running();
        // The node has signed with its own key while no run was watching.
        if !is_covered(remote, &states)? {
            remote.ssh.run(&node.host, &["disable_unit", &signer.unit])?;
            is_running = false;
            states = remote.node_states(signer, key)?;
            cover(remote, &states)?;
        }

        if !is_running {
            if !has_laddr {
                return Err(format!(
                    "the node was not started, because its config.toml has no \
                     priv_validator_laddr. {SET_LADDR}"
                ));
            }
            remote.note(format_args!("Starting the node."));
        }
        let had_laddr = has_laddr || is_laddr_new;
        if !had_laddr {
            remote.note(format_args!(
                "WARNING: the node's config.toml has no priv_validator_laddr. Unless its unit \
                 provides that, the node will NOT VOTE after a restart."
            ));
        }
        remote.ssh.run(&node.host, &["enable_unit", &signer.unit])?;
        let last = states.last();
        Ok(Self {
            node,
            signer,
            key,
            last,
            had_laddr,
            is_laddr_missing: false,
            starts: Starts::default(),
        })
    }

    /// Fails if the node is not going to vote through the cosigners.
    pub(super) fn check(&mut self, remote: &mut Remote<'_>) -> Result<()> {
        let last = remote.node_states(self.signer, self.key)?.last();
        if last.is_some() && last != self.last {
            self.stop(remote)?;
            return Err(format!(
                "the node has signed with its own key file, so it was STOPPED. Make sure that it \
                 gets priv_validator_laddr from its config.toml. {SET_LADDR}"
            ));
        }

        let is_missing = self.had_laddr && remote.node_settings(self.node)?.laddr().is_empty();
        if std::mem::replace(&mut self.is_laddr_missing, is_missing) && is_missing {
            let has_key = remote.has_key(self.node, self.key)?;
            if has_key {
                self.stop(remote)?;
            }
            let result =
                if has_key { "was STOPPED, because it has its key" } else { "cannot vote" };
            return Err(format!(
                "the node {result}. Its start has removed priv_validator_laddr from its \
                 config.toml. {SET_LADDR}"
            ));
        }

        self.starts.check(&remote.unit_state(self.signer)?, &self.signer.host)
    }

    fn stop(&self, remote: &mut Remote<'_>) -> Result<()> {
        let stopped = remote.ssh.run(&self.node.host, &["disable_unit", &self.signer.unit]);
        stopped
            .map_err(|error| format!("STOP THE NODE NOW: it can sign with its own key. {error}"))?;

        let covered = remote.node_states(self.signer, self.key).and_then(|it| cover(remote, &it));
        covered.map_err(|error| {
            format!("the node was STOPPED, because it could sign with its own key file. {error}")
        })
    }
}

fn is_covered(remote: &mut Remote<'_>, states: &States) -> Result<bool> {
    let Some(last) = states.last() else { return Ok(true) };
    Ok(remote.cluster()?.0.iter().all(|cosigner| cosigner.covers(last)))
}

/// Raises the watermarks to the node's own last vote.
fn cover(remote: &mut Remote<'_>, states: &States) -> Result<()> {
    if is_covered(remote, states)? {
        return Ok(());
    }

    // Each command fails for as long as another cosigner has the lower watermark.
    for host in &remote.request.cosigners {
        remote.begin(host, states)?;
    }
    if is_covered(remote, states)? {
        return Ok(());
    }
    Err(format!(
        "the node has signed at height {} itself, and the watermarks could not be raised to that",
        states.height()
    ))
}
