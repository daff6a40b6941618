//! Refuses peers whose release is too old to run in one cluster with this one.
//!
//! All releases have the same protocol number, so only the software version in a hello identifies
//! them. Raft messages and other calls carry no version. They are refused once the peer's hello has
//! been refused, so a few may pass before that. Signing and state recovery always follow a hello.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::types::MemberId;

/// The oldest release that a peer may run.
const MIN_RELEASE: &str = "0.4.0";

/// How long a refused hello counts. A running peer repeats its hello far sooner. A peer that has
/// stopped must be shown as offline, and its replacement must be able to call before its first hello.
const REFUSAL_RETENTION: Duration = Duration::from_secs(10);

/// A peer whose release is too old.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}. To fix this, {}", self.problem(), self.remedy())]
pub struct UnsupportedRelease {
    peer: MemberId,
    software: String,
}

impl UnsupportedRelease {
    pub fn problem(&self) -> String {
        let Self { peer, software } = self;
        format!(
            "cosigner {peer} is refused because it reports version {software}, and peers must run \
             {MIN_RELEASE} or later"
        )
    }

    pub fn remedy(&self) -> String {
        format!(
            "upgrade cosigner {} to {MIN_RELEASE}. All cosigners must run {MIN_RELEASE} before any \
             is upgraded further",
            self.peer
        )
    }
}

/// Refuses a version that is too old or unreadable.
pub(super) fn check(peer: MemberId, software: &str) -> Result<(), UnsupportedRelease> {
    if Version::parse(software) >= Version::parse(MIN_RELEASE) {
        return Ok(());
    }
    Err(UnsupportedRelease { peer, software: software.to_owned() })
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    numbers: [u64; 3],
    /// A pre-release such as `0.4.0-dev` is older than `0.4.0`.
    is_final: bool,
}

impl Version {
    fn parse(text: &str) -> Option<Self> {
        let without_build = text.split('+').next()?;
        let numbers = without_build.split('-').next()?.split('.');
        let numbers: Vec<u64> = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
        Some(Self { numbers: numbers.try_into().ok()?, is_final: !without_build.contains('-') })
    }
}

/// The peers whose latest hello was refused for its release, and when.
#[derive(Debug, Default)]
pub struct UnsupportedPeers(Mutex<BTreeMap<MemberId, (UnsupportedRelease, Instant)>>);

impl UnsupportedPeers {
    pub(super) fn insert(&self, release: UnsupportedRelease, now: Instant) {
        self.lock().insert(release.peer, (release, now));
    }

    pub(super) fn remove(&self, peer: MemberId) {
        self.lock().remove(&peer);
    }

    pub(super) fn get(&self, peer: MemberId, now: Instant) -> Option<UnsupportedRelease> {
        let (release, refused_at) = self.lock().get(&peer)?.clone();
        (now < refused_at + REFUSAL_RETENTION).then_some(release)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<MemberId, (UnsupportedRelease, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_from_0_4_0_are_supported() {
        let peer = MemberId::new(2).unwrap();
        // Release 0.2.0 also reports 0.1.0. A build without git reports no commit.
        let released = ["0.1.0", "0.3.0-dev", "0.3.0-dev+0a6145bc", "0.3.0", "0.3.0+2e82c075"];
        for software in released.into_iter().chain(["0.4.0-rc.1", "", "1", "1.0.0.0", "1.x.0"]) {
            assert!(check(peer, software).is_err(), "{software}");
        }

        let own = cosigner_engine::VERSION;
        for software in [own, "0.4.0", "0.4.0+a-b", "0.4.1-dev", "0.5.0-rc.1+1a", "0.10.0", "1.0.0"]
        {
            assert_eq!(check(peer, software), Ok(()));
        }
    }

    #[test]
    fn refusal_expires_after_the_peer_has_stopped() {
        let peer = MemberId::new(2).unwrap();
        let peers = UnsupportedPeers::default();
        let now = Instant::now();

        peers.insert(check(peer, "0.1.0").unwrap_err(), now);
        assert!(peers.get(peer, now + REFUSAL_RETENTION / 2).is_some());
        assert_eq!(peers.get(peer, now + REFUSAL_RETENTION), None);
    }
}
