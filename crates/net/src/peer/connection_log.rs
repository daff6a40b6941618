//! Logs each change of a connection's state once, although cosigners redial several times a second.

use std::time::{Duration, Instant};

use cosigner_core::types::{Edition, MemberId, Outdated};
use cosigner_engine::log::{info, warn};
use cosigner_engine::protocol::Hello;

use super::setup::Setup;

/// The end of a link that lasted this long is logged even if the same reason was logged before.
const MIN_STABLE_DURATION: Duration = Duration::from_secs(10);

/// What was last logged about one peer.
#[derive(Debug, Default)]
pub(super) struct ConnectionLog {
    reason: Option<String>,
    up_logged: bool,
    up_since: Option<Instant>,
}

impl ConnectionLog {
    /// Records that a link came up. Also warns if either side has an outdated member list.
    pub(super) fn up(&mut self, setup: &Setup, peer: MemberId, hello: &Hello) {
        self.up_since = Some(Instant::now());

        if !self.up_logged {
            self.up_logged = true;
            info!(
                %peer, software = hello.software, serial = hello.serial,
                incarnation = %hello.incarnation, "cosigner connected"
            );

            let mine = Edition::from_cluster(&setup.cluster.borrow());
            let theirs = hello.edition();
            let outdated = mine.outdated(setup.me, &theirs).map(|lag| (setup.me, lag));
            let outdated = outdated.or_else(|| Some((peer, theirs.outdated(peer, &mine)?)));
            if let Some((member, Outdated { since, remedy })) = outdated {
                warn!(
                    "cosigner {member} has an earlier edition of the member list: {since}. To fix \
                     this, {remedy}"
                );
            }
        }
    }

    /// Records that a link ended or did not come up. Returns whether this was logged.
    pub(super) fn failed(&mut self, peer: MemberId, reason: &str) -> bool {
        if self.up_since.take().is_some_and(|since| since.elapsed() >= MIN_STABLE_DURATION) {
            self.reason = None;
        }
        if self.reason.as_deref() == Some(reason) {
            return false;
        }

        self.reason = Some(reason.to_owned());
        self.up_logged = false;
        warn!(%peer, reason, "cosigner not connected");
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_a_reason_once_until_it_changes() {
        let peer = MemberId::new(2).unwrap();
        let mut connection_log = ConnectionLog::default();
        assert!(connection_log.failed(peer, "refused"));
        assert!(!connection_log.failed(peer, "refused"));
        assert!(connection_log.failed(peer, "timed out"));
        assert!(connection_log.failed(peer, "refused"));
    }
}
