//! The certificates that this node accepts from the others. Commands change them, and a renewed
//! member does when it connects; every change is stored in the home.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::control_socket::line::{CertificateChange, ControlReply};
use crate::home::{Home, write_certificates};
use crate::protocol::Certificates;
use crate::types::Cluster;

#[derive(Clone)]
pub(super) struct CertificateKeeper {
    pub(super) home: Home,
    pub(super) cluster: watch::Receiver<Arc<Cluster>>,
    pub(super) certificates: watch::Sender<Certificates>,
    /// One write at a time, so that the newest is the last.
    pub(super) writing: Arc<Mutex<()>>,
}

impl CertificateKeeper {
    /// Stores what renewed members change by connecting, until the runtime ends.
    pub(super) async fn follow(self) {
        let mut changes = self.certificates.subscribe();
        // This start may be the first that shows another certificate than the one before.
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            if let Err(why) = self.store().await {
                warn!(%why,
                    "cannot store rotated certificates: the previous ones will be accepted again \
                     after a restart");
            }
        }
    }

    /// Makes a change, and replies when it is on the disk.
    pub(super) async fn change(&self, change: &CertificateChange) -> ControlReply {
        let mut applied = Ok(false);
        self.certificates.send_if_modified(|certificates| {
            applied = change.apply(certificates);
            applied == Ok(true)
        });
        let changed = match applied {
            Ok(changed) => changed,
            Err(why) => return ControlReply::Unfit { why },
        };
        info!(?change, changed, "certificates changed by a command");
        match self.store().await {
            Ok(()) => ControlReply::Changed { changed },
            Err(why) => {
                let why = format!(
                    "the certificate change is applied but could not be stored, so a restart will \
                     undo it: {why}"
                );
                ControlReply::Failed { why }
            }
        }
    }

    async fn store(&self) -> io::Result<()> {
        let keeper = self.clone();
        let stored = spawn_blocking(move || {
            let Self { home, cluster, certificates, writing } = &keeper;
            let _alone = writing.lock().unwrap_or_else(PoisonError::into_inner);
            let newest = certificates.borrow().clone();
            let cluster = cluster.borrow().clone();
            write_certificates(home, &cluster, &newest)
        });
        stored.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::home::read_certificates;
    use crate::rollback::membership;
    use crate::types::{CertificatePin, MemberId};

    #[tokio::test]
    async fn what_a_command_or_a_renewed_member_changes_is_stored() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Arc::new(membership(dir.path()).cluster);
        let [me, other] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let keeper = CertificateKeeper {
            home: Home::new(dir.path()),
            cluster: watch::Sender::new(Arc::clone(&cluster)).subscribe(),
            certificates: watch::Sender::new(Certificates::first(&cluster)),
            writing: Arc::default(),
        };
        let stored = || read_certificates(&keeper.home, &cluster, me).unwrap();
        let next = CertificatePin([9; 32]);
        let accept =
            CertificateChange::Accept { member: MemberId::new(2).unwrap(), certificate: next };
        for changed in [true, false] {
            assert_eq!(keeper.change(&accept).await, ControlReply::Changed { changed });
            assert!(stored().accepts(other, next));
        }
        let nobody = CertificateChange::Cancel { member: MemberId::new(3).unwrap() };
        assert!(matches!(keeper.change(&nobody).await, ControlReply::Unfit { .. }));

        tokio::spawn(keeper.clone().follow());
        tokio::task::yield_now().await;
        assert!(keeper.certificates.send_if_modified(|known| known.used(other, next)));
        while stored().present(other) != Some(next) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
