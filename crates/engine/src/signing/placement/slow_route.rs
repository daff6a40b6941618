//! Notices that votes stay much slower than the distances allow, and finds the cause in the
//! cosigners' reports. Without a measured cause, nothing is reported: a remote key and a large
//! extension are slow on every route.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cosigner_core::types::MemberId;

use super::survey::Survey;
use crate::protocol::Delays;
use crate::signing::cost::{MAX_NORMAL_DELAY, is_much_slower};
use crate::signing::samples::Samples;

/// How long votes must be slow. Placement has then had time to find another route.
const MIN_SLOW_TIME: Duration = Duration::from_secs(30);
/// Without a vote for this long, the times are outdated.
const MAX_VOTE_AGE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowRoute {
    /// The median vote at this cosigner, and the distance of the best route from it.
    pub vote: Duration,
    pub best: Duration,
    pub bottleneck: Bottleneck,
    /// What the bottleneck adds.
    pub delay: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bottleneck {
    Cpu(MemberId),
    Disk(MemberId),
    Link(MemberId, MemberId),
}

/// The route that votes would take if nothing were slow.
pub(super) struct BestRoute {
    pub(super) holder: MemberId,
    pub(super) coordinator: MemberId,
    pub(super) signers: BTreeSet<MemberId>,
    pub(super) distance: Duration,
}

/// The times of a chain's votes, on the cosigner that its node is using.
#[derive(Debug, Default)]
pub(crate) struct VoteTimes {
    votes: Samples,
    voted_at: Option<Instant>,
    slow_since: Option<Instant>,
    pub(crate) slow_route: Option<SlowRoute>,
}

impl VoteTimes {
    pub(crate) fn record(&mut self, took: Duration, now: Instant) {
        self.votes.record(took);
        self.voted_at = Some(now);
    }

    /// Updates `slow_route`.
    pub(super) fn check(
        &mut self,
        best: impl FnOnce() -> Option<BestRoute>,
        survey: &Survey<'_>,
        now: Instant,
    ) {
        let is_voting = self.voted_at.is_some_and(|at| now < at + MAX_VOTE_AGE);
        let vote = self.votes.median().filter(|_| is_voting);
        let slow = vote.and_then(|vote| Some((vote, best()?)));
        let slow = slow.filter(|(vote, best)| is_much_slower(*vote, best.distance));

        self.slow_since = slow.as_ref().map(|_| self.slow_since.unwrap_or(now));
        let has_lasted = self.slow_since.is_some_and(|since| now >= since + MIN_SLOW_TIME);
        self.slow_route = slow.filter(|_| has_lasted).and_then(|(vote, best)| {
            let (delay, bottleneck) = best.bottleneck(survey)?;
            Some(SlowRoute { vote, best: best.distance, bottleneck, delay })
        });
    }
}

impl BestRoute {
    /// A starved process also measures slow writes and pings, so a CPU is blamed first.
    fn bottleneck(&self, survey: &Survey<'_>) -> Option<(Duration, Bottleneck)> {
        let delays = |member: MemberId| Some((member, &survey.0.get(&member)?.delays));
        let signers = self.signers.iter().copied().filter_map(delays);
        let all = signers.clone().chain(delays(self.holder));
        let link = |(member, delays): (MemberId, &Delays)| {
            let times = delays.links.get(&self.coordinator)?;
            Some((
                times.typical.saturating_sub(times.best),
                Bottleneck::Link(self.coordinator, member),
            ))
        };

        let cpu = all.clone().map(|(member, delays)| (delays.cpu, Bottleneck::Cpu(member))).max();
        let disk =
            signers.filter_map(|(id, delays)| Some((delays.disk?, Bottleneck::Disk(id)))).max();
        let link = all.filter_map(link).max();
        [cpu, disk.max(link)].into_iter().flatten().find(|(delay, _)| *delay >= MAX_NORMAL_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{LinkTimes, PlacementReport};

    const MS: Duration = Duration::from_millis(1);

    fn id(number: u64) -> MemberId {
        MemberId::new(number).unwrap()
    }

    /// The bottleneck after a minute of votes, whose best route is 20 ms from cosigner 1 to 2.
    fn blamed(vote: u32, member: u64, [cpu, disk, link]: [u32; 3]) -> Option<Bottleneck> {
        let links = [(id(1), LinkTimes { best: MS * 20, typical: MS * (20 + link) })].into();
        let delays = Delays { cpu: MS * cpu, stall: Duration::ZERO, disk: Some(MS * disk), links };
        let report = PlacementReport { delays, ..PlacementReport::default() };
        let survey = Survey([(id(member), &report)].into());
        let best = || {
            let signers = [id(1), id(2)].into();
            Some(BestRoute { holder: id(1), coordinator: id(1), signers, distance: MS * 20 })
        };

        let (mut times, start) = (VoteTimes::default(), Instant::now());
        for now in (0..60).map(|second| start + Duration::from_secs(second)) {
            times.record(MS * vote, now);
            times.check(best, &survey, now);
        }
        Some(times.slow_route?.bottleneck)
    }

    #[test]
    fn slow_votes_are_blamed_on_a_measured_delay_of_the_best_route() {
        assert_eq!(blamed(130, 2, [1, 500, 3]), Some(Bottleneck::Disk(id(2))));
        assert_eq!(blamed(130, 2, [1, 2, 200]), Some(Bottleneck::Link(id(1), id(2))));
        assert_eq!(blamed(130, 2, [140, 200, 180]), Some(Bottleneck::Cpu(id(2))));

        assert_eq!(blamed(130, 2, [1, 2, 3]), None, "no cause");
        assert_eq!(blamed(130, 3, [500; 3]), None, "not on the route");
        assert_eq!(blamed(30, 2, [500; 3]), None, "the detour is short");
    }
}
