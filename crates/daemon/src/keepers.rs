//! The keepers: the components that change a running cosigner. Each owns one kind of change, and
//! handles the operator's commands for it.

mod proposals;

use std::sync::Arc;

use cosigner_engine::key_state::KeyKeeper;

use crate::lifecycle::reload::Reloader;
use crate::membership::certificates::CertificateKeeper;
use crate::membership::changes::ChangeKeeper;
use crate::membership::members::MemberListUpdater;
use crate::runtime::peer_calls::PeerCaller;
use crate::shares::requests::ShareRequests;

/// The components that change a running cosigner. A standalone signer has no certificates, shares
/// or members.
#[derive(Clone)]
pub(crate) struct Keepers {
    pub(crate) certificates: Option<CertificateKeeper>,
    pub(crate) shares: Option<Arc<ShareRequests>>,
    pub(crate) members: Option<MemberListUpdater<PeerCaller>>,
    /// Carries out approved membership changes, using the three components above.
    pub(crate) changes: Option<Arc<ChangeKeeper>>,
    /// Activates, pauses, resumes, exports, renames and removes chains.
    pub(crate) keys: Arc<KeyKeeper>,
    pub(crate) reloader: Reloader,
}

impl Keepers {
    pub(crate) const fn standalone(keys: Arc<KeyKeeper>, reloader: Reloader) -> Self {
        Self { certificates: None, shares: None, members: None, changes: None, keys, reloader }
    }
}
