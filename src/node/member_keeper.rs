//! Members that join or leave while this node runs.

use std::sync::Arc;

use tokio::sync::Mutex;
use tracing::info;

use super::control_socket::line::ControlReply;
use super::share_maker::ShareMaker;
use crate::home::MemberChange;
use crate::peer::Setup;

/// Changes the member list, in the home and in this process.
#[derive(Clone)]
pub(super) struct MemberKeeper {
    shares: Arc<ShareMaker>,
    /// One change at a time, so that the newest list is the last.
    setup: Arc<Mutex<Arc<Setup>>>,
}

impl MemberKeeper {
    pub(super) fn new(shares: Arc<ShareMaker>, setup: Arc<Setup>) -> Self {
        Self { shares, setup: Arc::new(Mutex::new(setup)) }
    }

    /// Makes a change, and replies when it is on the disk and in force.
    pub(super) async fn change(&self, change: MemberChange) -> ControlReply {
        let setup = self.setup.lock().await;
        info!(?change, "member list change requested");
        let next = match self.shares.vault().change_members(change).await {
            Ok(next) => next,
            Err(why) => return ControlReply::Failed { why },
        };
        let changed = setup.cluster.borrow().members() != next.members();
        if changed {
            self.shares.forget_agreed();
            // The engine knows the members by now. Only then may they connect.
            let mut taken = Ok(());
            setup.certificates.send_if_modified(|known| {
                taken = known.for_list(&next).map(|next| *known = next);
                taken.is_ok()
            });
            if let Err(why) = taken {
                let why = format!(
                    "the member list was updated, but the change is not applied until this \
                     cosigner restarts: {why}"
                );
                return ControlReply::Failed { why };
            }
            setup.cluster.send_replace(Arc::new(next));
        }
        ControlReply::Changed { changed }
    }
}
