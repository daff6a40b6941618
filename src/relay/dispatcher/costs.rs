//! What a vote costs through each cosigner: the relay's distance to it, plus what it reports.

use std::time::Duration;

use cosigner_engine::signing::is_clear_gain;

use super::{Dispatcher, LinkId};
use crate::relay::link::Link;

impl Dispatcher {
    pub(super) fn distance(&self, id: LinkId) -> Option<Duration> {
        self.links.get(&id)?.distance()
    }

    /// The cost once placement has followed. A cosigner that does not know its own counts as having
    /// the highest.
    pub(super) fn cost(&self, id: LinkId) -> Option<Duration> {
        let link = self.links.get(&id)?;
        let reported = |link: &Link| link.route?.best_cost;
        let onwards = reported(link).or_else(|| self.links.values().filter_map(reported).max());
        Some(link.steady_distance()? + onwards.unwrap_or_default())
    }

    pub(super) fn is_cheaper(&self, id: LinkId, than: LinkId) -> bool {
        self.cost(than)
            .zip(self.cost(id))
            .is_some_and(|(current, best)| is_clear_gain(current, best))
    }

    /// The time that a vote spends on the network now. Without a report, the cosigner's peers count
    /// as being as far from it as the nearest one is from the relay.
    ///
    /// A report counts for no more than the longest detour through another cosigner, so that a
    /// primary cannot postpone its own hedge.
    pub(super) fn route_distance(&self, id: LinkId) -> Duration {
        let distance = self.distance(id).unwrap_or_default();
        let others = self.links.iter().filter(|(other, _)| **other != id).map(|(_, link)| link);
        let nearest_other = || others.clone().filter_map(Link::distance).min();
        let detour = |link: &Link| Some(distance + link.distance()? + link.route?.distance?);
        let limit = others.clone().filter_map(detour).max().unwrap_or(Duration::MAX);

        let reported = self.links.get(&id).and_then(|link| link.route?.distance);
        distance + reported.or_else(nearest_other).unwrap_or_default().min(limit)
    }
}
