//! Reads the old signer's states and the chain's blocks for a [`Watch`].

use std::time::Instant;

use super::Result;
use super::remote::Remote;
use super::watch::{Verdict, Watch};
use crate::types::PublicKey;

/// Polls until there is a verdict.
pub(super) fn watch(remote: &mut Remote<'_>, key: &PublicKey) -> Result<Verdict> {
    let mut watch = Watch::new(remote.request, remote.states(key)?);
    remote.note(format_args!("Watching the old signer's state."));

    let started = Instant::now();
    loop {
        remote.ssh.pause()?;
        let elapsed = started.elapsed();
        let cluster = remote.cluster()?;
        // Once the key is active, a vote in a block may be the cosigners' own.
        let blocks = cluster.latest_blocks().filter(|_| cluster.is_staged());

        if let Some(verdict) = watch.observe(elapsed, blocks, remote.states(key)?) {
            return Ok(verdict);
        }
    }
}
