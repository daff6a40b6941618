//! The keepers: the components that change a running cosigner. Each owns one kind of change, and
//! handles the operator's commands for it.

mod proposals;

use std::sync::Arc;

use crate::key_state::KeyKeeper;
use crate::node::lifecycle::reload::Reloader;
use crate::node::membership::certificates::CertificateKeeper;
use crate::node::membership::changes::ChangeKeeper;
use crate::node::membership::members::MemberListUpdater;
use crate::node::shares::requests::ShareRequests;

/// The components that change a running cosigner. A standalone signer has no certificates, shares
/// or members.
#[derive(Clone)]
pub(in crate::node) struct Keepers {
    pub(in crate::node) certificates: Option<CertificateKeeper>,
    pub(in crate::node) shares: Option<Arc<ShareRequests>>,
    pub(in crate::node) members: Option<MemberListUpdater>,
    /// Carries out approved membership changes, using the three components above.
    pub(in crate::node) changes: Option<Arc<ChangeKeeper>>,
    /// Activates, pauses, resumes, exports, renames and removes chains.
    pub(in crate::node) keys: Arc<KeyKeeper>,
    pub(in crate::node) reloader: Reloader,
}

impl Keepers {
    pub(in crate::node) const fn standalone(keys: Arc<KeyKeeper>, reloader: Reloader) -> Self {
        Self { certificates: None, shares: None, members: None, changes: None, keys, reloader }
    }
}
