//! What a peer reports about one of its keys, in state recovery or during a reshare.

use super::rule::Record;

/// A peer's report about one chain and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The peer's record.
    pub record: Record,
    /// Whether the peer signs for the chain. A newly joined member may know the watermark but have
    /// no share yet.
    pub is_served: bool,
}

impl PeerReport {
    /// A share holder's report during a reshare. Such a report does not say whether the holder
    /// signs for the chain. The holder is assumed to sign unless the local record `own` is
    /// inactive, so that a reshare cannot activate a chain that was left out.
    #[must_use]
    pub fn by_holder(record: Record, own: Option<&Record>) -> Self {
        Self { record, is_served: own.is_none_or(|own| own.inactive_reason().is_none()) }
    }
}

impl From<Record> for PeerReport {
    fn from(record: Record) -> Self {
        Self { record, is_served: true }
    }
}
