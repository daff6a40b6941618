//! Applies membership changes to a running cosigner.

use std::sync::Arc;

use cosigner_core::types::name_members;
use cosigner_engine::call::CallError;
use cosigner_engine::custody::Peers;
use cosigner_engine::log::info;
use cosigner_home::commands::MemberChange;
use cosigner_net::peer::Setup;
use tokio::sync::Mutex;

use crate::control::Changed;
use crate::shares::maker::ShareMaker;

/// Changes the member list, both on disk and in this process.
#[derive(Clone)]
pub struct MemberListUpdater<P> {
    shares: Arc<ShareMaker<P>>,
    /// The lock serialises changes, so that the newest list is applied last.
    setup: Arc<Mutex<Arc<Setup>>>,
}

impl<P: Peers> MemberListUpdater<P> {
    pub fn new(shares: Arc<ShareMaker<P>>, setup: Arc<Setup>) -> Self {
        Self { shares, setup: Arc::new(Mutex::new(setup)) }
    }

    /// Applies a change, and replies when it is on disk and active.
    pub async fn change(&self, change: MemberChange) -> Result<Changed, CallError> {
        let setup = self.setup.lock().await;
        info!(change = describe(&change).as_str(), "member list change requested");

        // The share store saves the list and notifies the signing engine.
        let next = self.shares.share_store().change_members(change).await?;

        let changed = setup.cluster.borrow().members() != next.members();
        if changed {
            self.shares.clear_approvals();

            // New members may connect only now that the engine knows them.
            let mut result = Ok(());
            setup.certificates.send_if_modified(|known| {
                result = known.for_cluster(&next).map(|next| *known = next);
                result.is_ok()
            });
            if let Err(error) = result {
                let error = format!(
                    "the member list was updated, but the change is not applied until this \
                     cosigner restarts: {error}"
                );
                return Err(CallError::Failed(error));
            }

            setup.cluster.send_replace(Arc::new(next));
        }

        Ok(Changed { changed })
    }
}

/// Describes a change for the log.
fn describe(change: &MemberChange) -> String {
    match change {
        MemberChange::Add(members) => {
            let requests: Vec<String> =
                members.iter().map(|new| format!("{} {}", new.address, new.certificate)).collect();
            format!("add {}", requests.join(", "))
        }
        MemberChange::Remove(members) => format!("remove {}", name_members(members)),
        MemberChange::Move(member, address) => format!("move cosigner {member} to {address}"),
    }
}
