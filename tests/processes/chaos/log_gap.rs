//! The releases that a killed cosigner may not have logged.
//!
//! A cosigner queues its log lines, so that a blocked reader cannot stop signing. SIGKILL loses
//! the lines that are still queued. These are the last ones, and the watermark on disk covers every
//! release (I3), so only the positions between the last logged release and the watermark can be
//! missing. The oracle cannot see which content was released there.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use support::cluster::Cluster;
use support::double_sign_oracle;

use crate::chaos::load::Position;
use crate::chaos::oracle;

/// The positions at which a cosigner may have released a share or approval without logging it.
#[derive(Debug)]
pub struct LogGap {
    member: usize,
    positions: RangeInclusive<Position>,
}

impl LogGap {
    /// Reads the log and the watermark of a cosigner that was killed and has not started again.
    pub fn after_kill(cluster: &Cluster, member: usize) -> Self {
        let watermark = oracle::watermark_position(cluster.home(member)).unwrap_or_default();
        Self::new(member, &cluster.log(member), watermark)
    }

    pub(super) fn new(member: usize, log: &str, watermark: Position) -> Self {
        let whole_lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let last_release =
            whole_lines.rev().find_map(|line| double_sign_oracle::parse(member, line));

        // Several sessions can ask for one position, so the gap includes the last logged one.
        let first = last_release.map_or((0, 0, 0), |release| oracle::parse(&release.hrs));
        Self { member, positions: first..=watermark }
    }
}

/// Whether a quorum may have released at `position`: the `logged` cosigners, and those whose gap
/// includes it.
pub fn may_reach_quorum(
    logged: &BTreeSet<usize>,
    gaps: &[LogGap],
    position: Position,
    quorum: usize,
) -> bool {
    let unlogged = gaps.iter().filter(|gap| gap.positions.contains(&position));
    let members: BTreeSet<&usize> = unlogged.map(|gap| &gap.member).chain(logged).collect();
    members.len() >= quorum
}
