//! Since when each finding lasts, how many votes were missed meanwhile, and its lines in the log.

use std::collections::{BTreeMap, BTreeSet};

use tracing::{error, info, warn};

use super::{Finding, Level};
use crate::history::Vote;
use crate::ops::view::View;

/// Seconds before the first line, so that members which are started one after the other cause none.
const FIRST_LINE: u64 = 10;
/// Seconds between further lines while votes are not signed, because an operator has to act.
const AGAIN: u64 = 60;

/// No cosigner reports votes this far below those that were counted, unless the chain has restarted.
const RESTART_GAP_BLOCKS: i64 = 100;

/// What makes a finding the same one, though its text changes: word, chain and member.
type About = (String, Option<String>, Option<u16>);

#[derive(Clone, Debug, Default)]
pub struct Timeline {
    open: BTreeMap<About, Open>,
    /// Since when too few members can sign.
    hindered: Option<Open>,
    missed: BTreeMap<String, Missed>,
    /// When this process first looked, in milliseconds since the Unix epoch.
    started: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Open {
    since: u64,
    /// The missed votes of its chains before.
    missed: u64,
    logged: Option<u64>,
}

/// The missed votes of a chain since this process began.
#[derive(Clone, Debug, Default)]
struct Missed {
    /// Among the newest votes, where a block can still change that.
    newest: BTreeSet<i64>,
    older: u64,
    /// Heights below this one are in `older`. They can return to the newest votes with a cosigner that was offline.
    counted_below: i64,
}

impl Missed {
    fn update(&mut self, votes: &[Vote], started: u64) {
        let Some((first, last)) = votes.first().zip(votes.last()) else { return };
        // The chain has restarted from a lower height.
        let has_restarted = last.height.saturating_add(RESTART_GAP_BLOCKS) < self.counted_below;
        self.counted_below =
            if has_restarted { first.height } else { self.counted_below.max(first.height) };

        let is_final = |height: &&i64| has_restarted || **height < self.counted_below;
        self.older = self.older.saturating_add(self.newest.iter().filter(is_final).count() as u64);

        // The disk and the other cosigners also report votes from before this process.
        let is_recent = |vote: &&Vote| vote.at.is_none_or(|at| at >= started);
        let recent = votes.iter().rev().take_while(is_recent);
        let missed = recent.filter(|vote| vote.missed).map(|vote| vote.height);
        self.newest = missed.filter(|height| *height >= self.counted_below).collect();
    }
}

impl Open {
    fn is_due(&mut self, now: u64, is_urgent: bool) -> bool {
        let is_due = match self.logged {
            None => now.abs_diff(self.since) >= FIRST_LINE,
            Some(logged) => is_urgent && now.abs_diff(logged) >= AGAIN,
        };
        if is_due {
            self.logged = Some(now);
        }
        is_due
    }
}

impl Timeline {
    /// Notes what is found now, and logs what has lasted, or is over.
    pub fn note(&mut self, view: &View) {
        let now = view.now.0 / 1000;
        let cannot_sign = view.own().and_then(|own| own.cannot_sign.as_ref());
        self.log_hindrance(cannot_sign, now);
        let mut over = std::mem::take(&mut self.open);
        for finding in &view.findings {
            let Finding { word, chain_id: chain, member, .. } = finding;
            let new = Open { since: now, missed: self.missed(chain.as_ref()), logged: None };
            let open = self
                .open
                .entry(about(finding))
                .or_insert(over.remove(&about(finding)).unwrap_or(new));
            let is_said = cannot_sign.is_some_and(|why| *why == finding.remedy);
            let is_urgent = finding.level == Level::Problem;
            match (!is_said && open.is_due(now, is_urgent), is_urgent) {
                (true, true) => error!(finding = word, chain, member, "{finding}"),
                (true, false) => warn!(finding = word, chain, member, "{finding}"),
                (false, _) => {}
            }
        }
        for ((word, chain, member), _) in over.into_iter().filter(|(_, open)| open.logged.is_some())
        {
            info!(finding = word, chain, member, "this finding is over");
        }
        let started = *self.started.get_or_insert(view.now.0);
        for (chain, votes) in view.votes.iter() {
            self.missed.entry(chain.clone()).or_default().update(votes, started);
        }
    }

    /// Says of each finding since when it lasts, and how many votes were missed since.
    pub fn date(&self, view: &mut View) {
        for finding in &mut view.findings {
            let (open, missed) =
                (self.open.get(&about(finding)), self.missed(finding.chain_id.as_ref()));
            finding.since = open.map_or(view.now.0 / 1000, |open| open.since);
            finding.missed_votes = open.map_or(0, |open| missed.saturating_sub(open.missed));
        }
    }

    /// Of one chain, or of all.
    fn missed(&self, chain: Option<&String>) -> u64 {
        let all = self.missed.iter().filter(|(id, _)| chain.is_none_or(|chain| chain == *id));
        all.map(|(_, it)| it.older.saturating_add(it.newest.len() as u64)).sum()
    }

    fn log_hindrance(&mut self, why: Option<&String>, now: u64) {
        let Some(why) = why else {
            if self.hindered.take().is_some_and(|open| open.logged.is_some()) {
                info!("enough cosigners can sign again");
            }
            return;
        };
        if self
            .hindered
            .get_or_insert(Open { since: now, missed: 0, logged: None })
            .is_due(now, true)
        {
            error!("nothing can be signed: {why}");
        }
    }
}

fn about(finding: &Finding) -> About {
    (finding.word.clone(), finding.chain_id.clone(), finding.member)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::view::tests::vote;

    #[test]
    fn a_missed_vote_counts_once_although_its_height_leaves_the_newest_votes_and_returns() {
        let votes = |from: i64, to: i64| -> Vec<Vote> {
            let verdict = |height| if height % 1000 == 5 { "never_asked" } else { "signed" };
            (from..=to).map(|height| vote(height, verdict(height))).collect()
        };
        let mut missed = Missed::default();
        let mut count = |from, to| {
            missed.update(&votes(from, to), 0);
            missed.older + missed.newest.len() as u64
        };

        assert_eq!(
            [count(1001, 1010), count(1008, 1011), count(1001, 1012), count(1008, 1013)],
            [1; 4]
        );
        assert_eq!(count(1, 10), 2, "the chain has restarted");
    }
}
