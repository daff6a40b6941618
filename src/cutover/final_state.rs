//! Reads the old signer's states and the chain's blocks for a [`Watch`].

use std::time::Instant;

use super::Result;
use super::early_node::EarlyNode;
use super::remote::Remote;
use super::watch::{Verdict, Watch};
use crate::types::PublicKey;

/// Polls until there is a verdict. A `node` that is starting prolongs the watch.
pub(super) fn watch(
    remote: &mut Remote<'_>,
    key: &PublicKey,
    mut node: Option<&mut EarlyNode<'_>>,
) -> Result<Verdict> {
    let mut watch = Watch::new(remote.request, remote.states(key)?);
    remote.note(format_args!("Watching the old signer's state."));

    let started = Instant::now();
    loop {
        remote.ssh.pause()?;
        node.as_mut().map_or(Ok(()), |node| node.poll(remote))?;
        let elapsed = started.elapsed();
        let cluster = remote.cluster()?;
        // Once the key is active, a vote in a block may be the cosigners' own.
        let blocks = cluster.latest_blocks().filter(|_| cluster.is_staged());

        match watch.observe(elapsed, blocks, remote.states(key)?) {
            Some(Verdict::Stopped(_)) if node.as_ref().is_some_and(|it| it.is_starting()) => {}
            Some(verdict) => return Ok(verdict),
            None => {}
        }
    }
}
