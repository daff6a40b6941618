//! Remembers across restarts that a relay has served the node at its address.
//!
//! After a reboot, nothing else tells a node's own relay from one with a wrong `--node`. A relay
//! without this record dials late (see [`Doubt`]), which leaves a starting node less margin.

use std::fs;
use std::path::{Path, PathBuf};

use cosigner_net::node::{Address, Doubt};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::fs::replace_private;
use crate::privval::noise::PeerId;

/// The file `PEERID.node`, which holds the address of the served node, or nothing.
#[derive(Clone)]
pub(super) struct NodeRecord {
    path: PathBuf,
    line: String,
}

impl NodeRecord {
    pub(super) fn new(directory: &Path, relay: &PeerId, node: &Address) -> Self {
        Self { path: directory.join(format!("{relay}.node")), line: format!("{node}\n") }
    }

    pub(super) fn read(&self) -> Option<Doubt> {
        let has_served = fs::read_to_string(&self.path).is_ok_and(|text| text == self.line);
        (!has_served).then_some(Doubt::NeverServed)
    }

    /// Writes each change on another thread, so that a slow disk delays no vote.
    pub(super) async fn follow(self, mut changes: watch::Receiver<Option<Doubt>>) {
        while changes.changed().await.is_ok() {
            let (record, doubt) = (self.clone(), *changes.borrow_and_update());
            // This fails only if the relay is stopping.
            let _ = spawn_blocking(move || record.write(doubt)).await;
        }
    }

    fn write(&self, doubt: Option<Doubt>) {
        let text = if doubt.is_none() { self.line.as_str() } else { "" };
        if let Err(error) = replace_private(&self.path, text.as_bytes()) {
            warn!(path = %self.path.display(), why = %error,
                "cannot remember the node, so a restart of the relay will take longer. Set \
                 STATE_DIRECTORY to a writable directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::privval::noise::Identity;

    fn new_relay() -> PeerId {
        *Identity::generate().unwrap().peer_id()
    }

    fn record(directory: &Path, relay: PeerId, port: u16) -> NodeRecord {
        NodeRecord::new(directory, &relay, &format!("tcp://127.0.0.1:{port}").parse().unwrap())
    }

    /// Returns what the relay's next start knows after it has learned `doubt`.
    async fn after(record: &NodeRecord, doubt: Option<Doubt>) -> Option<Doubt> {
        let (sender, changes) = watch::channel(record.read());
        sender.send(doubt).unwrap();
        drop(sender);
        record.clone().follow(changes).await;
        record.read()
    }

    #[tokio::test]
    async fn record_holds_for_one_relay_and_address_until_another_chain_is_there() {
        let (directory, relay) = (tempfile::tempdir().unwrap(), new_relay());
        let own = record(directory.path(), relay, 26659);
        assert_eq!(own.read(), Some(Doubt::NeverServed));
        assert_eq!(after(&own, None).await, None);

        assert_eq!(record(directory.path(), relay, 26658).read(), Some(Doubt::NeverServed));
        assert_eq!(record(directory.path(), new_relay(), 26659).read(), Some(Doubt::NeverServed));
        assert_eq!(after(&own, Some(Doubt::OtherChain)).await, Some(Doubt::NeverServed));
    }

    #[tokio::test]
    async fn relay_that_cannot_write_starts_as_a_new_one() {
        let directory = tempfile::tempdir().unwrap();
        let record = record(&directory.path().join("missing"), new_relay(), 26659);
        assert_eq!(after(&record, None).await, Some(Doubt::NeverServed));
    }
}
