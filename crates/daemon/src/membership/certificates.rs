//! Keeps the peer certificates that this cosigner accepts. They change by command, and when a peer
//! first connects with a rotated certificate. Every change is stored in the home directory.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use cosigner_core::types::Cluster;
use cosigner_engine::call::CallError;
use cosigner_engine::log::{info, warn};
use cosigner_engine::protocol::Certificates;
use cosigner_home::Home;
use cosigner_home::identities::write_certificates;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::control::{CertificateChange, Changed};

#[derive(Clone)]
pub(crate) struct CertificateKeeper {
    pub(crate) home: Home,
    pub(crate) cluster: watch::Receiver<Arc<Cluster>>,
    pub(crate) certificates: watch::Sender<Certificates>,
    /// Serialises the writes, so that the newest certificates are written last.
    pub(crate) writing: Arc<Mutex<()>>,
}

impl CertificateKeeper {
    /// Stores the changes that peers cause by connecting with rotated certificates. Runs until the
    /// runtime ends.
    pub(crate) async fn persist_changes(self) {
        let mut changes = self.certificates.subscribe();
        // Store once at startup, because this may be the first start with a rotated certificate.
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            if let Err(error) = self.store().await {
                warn!(why = %error,
                    "cannot store rotated certificates: the previous ones will be accepted again \
                     after a restart");
            }
        }
    }

    /// Applies a change, and replies once it is on disk.
    pub(crate) async fn change(&self, change: CertificateChange) -> Result<Changed, CallError> {
        let mut applied = Ok(false);
        self.certificates.send_if_modified(|certificates| {
            applied = change.apply(certificates);
            applied == Ok(true)
        });
        let changed = applied.map_err(CallError::Rejected)?;

        info!(change = describe(&change).as_str(), changed, "certificates changed by a command");
        self.store().await.map_err(|error| {
            CallError::Failed(format!(
                "the certificate change is applied but could not be stored, so a restart will undo \
                 it: {error}"
            ))
        })?;
        Ok(Changed { changed })
    }

    async fn store(&self) -> io::Result<()> {
        let keeper = self.clone();
        let stored = spawn_blocking(move || {
            let Self { home, cluster, certificates, writing } = &keeper;
            let _guard = writing.lock().unwrap_or_else(PoisonError::into_inner);
            let newest = certificates.borrow().clone();
            let cluster = cluster.borrow().clone();
            write_certificates(home, &cluster, &newest)
        });
        stored.await.map_err(io::Error::other)?
    }
}

/// Describes a change for the log.
fn describe(change: &CertificateChange) -> String {
    match change {
        CertificateChange::Accept { member, certificate } => {
            format!("accept {certificate} for cosigner {member}")
        }
        CertificateChange::Cancel { member } => {
            format!("cancel the next certificate of cosigner {member}")
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use cosigner_core::types::{CertificatePin, Member, MemberId};
    use cosigner_home::identities::read_certificates;

    use super::*;

    pub(crate) fn cluster_of_two() -> Cluster {
        let members = [1, 2].map(|id: u8| Member {
            id: MemberId::new(id.into()).unwrap(),
            address: format!("10.0.0.{id}:2222"),
            certificate: CertificatePin([id; 32]),
        });
        Cluster::new(1, members.into(), Vec::new()).unwrap()
    }

    #[tokio::test]
    async fn certificate_changes_from_commands_and_rotations_are_persisted() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Arc::new(cluster_of_two());
        let [me, other] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let keeper = CertificateKeeper {
            home: Home::new(dir.path()),
            cluster: watch::Sender::new(Arc::clone(&cluster)).subscribe(),
            certificates: watch::Sender::new(Certificates::from_cluster(&cluster)),
            writing: Arc::default(),
        };
        let stored = || read_certificates(&keeper.home, &cluster, me).unwrap();

        let next = CertificatePin([9; 32]);
        let accept =
            CertificateChange::Accept { member: MemberId::new(2).unwrap(), certificate: next };
        for changed in [true, false] {
            assert_eq!(keeper.change(accept.clone()).await, Ok(Changed { changed }));
            assert!(stored().accepts(other, next));
        }

        let unknown_member = CertificateChange::Cancel { member: MemberId::new(3).unwrap() };
        assert!(matches!(keeper.change(unknown_member).await, Err(CallError::Rejected(_))));

        tokio::spawn(keeper.clone().persist_changes());
        tokio::task::yield_now().await;
        assert!(keeper.certificates.send_if_modified(|known| known.record_use(other, next)));
        while stored().current(other) != Some(next) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
