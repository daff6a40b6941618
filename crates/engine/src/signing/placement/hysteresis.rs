//! Keeps noisy measurements from moving leadership or a connection back and forth.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cosigner_core::types::MemberId;

use crate::backoff::BackoffPolicy;

/// Spaces out repeated moves, in case the measurements contradict each other.
pub(super) const MOVE_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_secs(5),
    max_delay: Duration::from_secs(600),
    reset_after: Duration::from_secs(600),
};

/// How long a move must be wanted without interruption.
const CONFIRMATION_TIME: Duration = Duration::from_secs(2);
/// For this long after a cosigner has lost a role, giving it back counts as a return.
const RETURN_PERIOD: Duration = Duration::from_secs(30);

/// Decides when a role, such as holding a connection, may move. A return needs no confirmation,
/// because it only undoes a failover. Reversing a return does need one.
#[derive(Default)]
pub(super) struct Hysteresis {
    wanted_since: Option<Instant>,
    last_in_role: BTreeMap<MemberId, Instant>,
    last_return: Option<(MemberId, Instant)>,
}

impl Hysteresis {
    pub(super) fn record_role(&mut self, member: MemberId, now: Instant) {
        self.last_in_role.insert(member, now);
    }

    pub(super) const fn cancel(&mut self) {
        self.wanted_since = None;
    }

    /// Records the successor that the latest plan wants, and returns whether it may take over.
    pub(super) fn allows(&mut self, successor: Option<MemberId>, now: Instant) -> bool {
        self.wanted_since = successor.map(|_| self.wanted_since.unwrap_or(now));
        let is_confirmed = self.wanted_since.is_some_and(|since| now >= since + CONFIRMATION_TIME);
        is_confirmed || successor.is_some_and(|successor| self.record_if_return(successor, now))
    }

    /// Whether a move to this cosigner is a return. If so, it is recorded as the last one.
    pub(super) fn record_if_return(&mut self, to: MemberId, now: Instant) -> bool {
        let is_recent = |at: &Instant| now < *at + RETURN_PERIOD;
        let is_reversal = self.last_return.is_some_and(|(last, at)| last != to && is_recent(&at));
        let is_return = !is_reversal && self.last_in_role.get(&to).is_some_and(is_recent);
        if is_return {
            self.last_return = Some((to, now));
        }
        is_return
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_return_skips_the_confirmation() {
        let [one, two, three] = [1, 2, 3].map(|id| MemberId::new(id).unwrap());
        let (mut role, now) = (Hysteresis::default(), Instant::now());
        role.record_role(one, now);
        role.record_role(two, now);

        assert!(!role.allows(Some(three), now));
        assert!(role.allows(Some(one), now));
        assert!(!role.allows(Some(two), now), "this would reverse the return");
        assert!(role.allows(Some(two), now + CONFIRMATION_TIME));

        role.cancel();
        assert!(!role.allows(Some(one), now + RETURN_PERIOD));
    }
}
