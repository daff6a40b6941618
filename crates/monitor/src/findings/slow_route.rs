//! The finding that names what keeps a chain's votes slow.

use super::{Code, Finding};
use crate::status::{BottleneckStatus, SlowRouteStatus};
use crate::view::View;

pub(super) fn finding(view: &View, chain: &str) -> Option<Finding> {
    let slow = view.chain_statuses(chain).filter_map(|(_, chain)| chain.slow_route);
    let SlowRouteStatus { vote_ms, best_ms, bottleneck, delay_ms } =
        slow.max_by_key(|slow| slow.vote_ms)?;

    let (member, cause, remedy) = match bottleneck {
        BottleneckStatus::Cpu(member) => (
            member,
            format!("cosigner {member} is starved of CPU time"),
            "check that machine's load, CPU limit, steal time and swapping",
        ),
        BottleneckStatus::Disk(member) => (
            member,
            format!("cosigner {member} has a slow disk"),
            "find what else is writing to that disk, or move the home directory to a faster one",
        ),
        BottleneckStatus::Link(one, other) => (
            other,
            format!("the link between cosigners {one} and {other} is slow"),
            "check that link for congestion and packet loss",
        ),
    };

    let text = format!(
        "{cause}, which adds {delay_ms} ms. Votes take {vote_ms} ms, although the distance is \
         {best_ms} ms"
    );
    Some(Finding::warning(Code::SlowRoute, text, remedy).with_member(member).with_summary(cause))
}
