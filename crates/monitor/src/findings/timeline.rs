//! Tracks how long each finding has lasted and how many votes were missed meanwhile, and logs it.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_engine::code::join;
use cosigner_engine::history::Vote;
use cosigner_engine::log::{error, info, warn};

use super::readiness::shortfall;
use super::{Code, Finding, FindingGroup, Level, group};
use crate::status::Status;
use crate::view::View;

/// Delays the first log line, so that starting the cosigners one after another logs nothing.
const FIRST_LOG_DELAY_SECS: u64 = 10;
/// While votes are not being signed, the line is repeated because an operator has to act.
const REPEAT_LOG_INTERVAL_SECS: u64 = 60;

/// Votes this far below the counted heights mean that the chain has restarted.
const RESTART_GAP_BLOCKS: i64 = 100;

/// Identifies a finding even when its text changes: the code, the chain and the member.
type FindingKey = (Code, Option<String>, Option<u16>);

#[derive(Clone, Debug, Default)]
pub struct Timeline {
    open: BTreeMap<FindingKey, OpenFinding>,
    /// The findings as the log shows them: merged, and without symptoms.
    logged: BTreeMap<FindingKey, LogTimer>,
    /// Set while too few cosigners can sign.
    quorum_shortfall: Option<LogTimer>,
    missed: BTreeMap<String, MissedVoteCounter>,
    /// The time of the first update, in milliseconds since the Unix epoch.
    started: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct OpenFinding {
    since: u64,
    /// The missed-vote count of the affected chains when the finding first appeared.
    missed: u64,
}

/// When a finding appeared and when it was last logged, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
struct LogTimer {
    since: u64,
    logged: Option<u64>,
}

/// Counts the missed votes of a chain since this process started.
#[derive(Clone, Debug, Default)]
struct MissedVoteCounter {
    /// Missed heights among the recent votes. A block can still change their outcome.
    newest: BTreeSet<i64>,
    /// The number of missed votes that have left the window of recent votes.
    older: u64,
    /// Missed heights below this are already counted in `older`. They can reappear among the recent
    /// votes when an offline cosigner returns.
    counted_below: i64,
}

impl MissedVoteCounter {
    fn update(&mut self, votes: &[Vote], started: u64) {
        let Some((first, last)) = votes.first().zip(votes.last()) else { return };

        // The chain has restarted from a lower height.
        let has_restarted = last.height.saturating_add(RESTART_GAP_BLOCKS) < self.counted_below;
        self.counted_below =
            if has_restarted { first.height } else { self.counted_below.max(first.height) };

        let is_final = |height: &&i64| has_restarted || **height < self.counted_below;
        self.older = self.older.saturating_add(self.newest.iter().filter(is_final).count() as u64);

        // The stored history and the peers also report votes from before this process started.
        let is_recent = |vote: &&Vote| vote.at.is_none_or(|at| at >= started);
        let recent = votes.iter().rev().take_while(is_recent);
        let missed = recent.filter(|vote| vote.missed).map(|vote| vote.height);
        self.newest = missed.filter(|height| *height >= self.counted_below).collect();
    }
}

impl LogTimer {
    /// Whether the finding should be logged now. If so, records that it was logged.
    fn is_due(&mut self, now: u64, is_urgent: bool) -> bool {
        let is_due = match self.logged {
            None => now.abs_diff(self.since) >= FIRST_LOG_DELAY_SECS,
            Some(logged) => is_urgent && now.abs_diff(logged) >= REPEAT_LOG_INTERVAL_SECS,
        };
        if is_due {
            self.logged = Some(now);
        }
        is_due
    }
}

impl Timeline {
    /// Records the current findings. Logs a finding once it has persisted, and again when it ends.
    pub fn update(&mut self, view: &View) {
        let now = view.now.0 / 1000;
        let cannot_sign = view.own().and_then(|own| shortfall(view, own));
        self.log_quorum_shortfall(cannot_sign.as_ref(), view.own().is_some_and(is_isolated), now);

        let mut resolved = std::mem::take(&mut self.open);
        for finding in &view.findings {
            let missed = self.missed(finding.chain_id.as_ref());
            let open = resolved.remove(&finding_key(finding));
            let open = open.unwrap_or(OpenFinding { since: now, missed });
            self.open.entry(finding_key(finding)).or_insert(open);
        }

        // A merged finding has no chain in its key, so it is not logged again for each new chain.
        let mut ended = std::mem::take(&mut self.logged);
        for FindingGroup { cause, symptoms, .. } in group(&view.findings) {
            let key = finding_key(&cause);
            let timer = ended.remove(&key).unwrap_or(LogTimer { since: now, logged: None });
            let is_urgent = cause.level == Level::Problem;
            let is_already_logged = cannot_sign.as_ref() == Some(&cause.remedy);
            if is_already_logged || !self.logged.entry(key).or_insert(timer).is_due(now, is_urgent)
            {
                continue;
            }

            let Finding { code, chain_id: chain, member, .. } = &cause;
            let codes: BTreeSet<_> = symptoms.iter().map(|symptom| &symptom.code).collect();
            let symptoms = (!codes.is_empty()).then(|| join(&Vec::from_iter(codes), ","));
            if is_urgent {
                error!(finding = code.to_string(), chain, member, symptoms, "{cause}");
            } else {
                warn!(finding = code.to_string(), chain, member, symptoms, "{cause}");
            }
        }

        for ((code, chain, member), timer) in
            ended.into_iter().filter(|(_, timer)| timer.logged.is_some())
        {
            // It may only have been merged with others, or become a symptom.
            let is_same = |(known, known_chain, known_member): &FindingKey| {
                (known, *known_member) == (&code, member)
                    && (chain.is_none() || *known_chain == chain)
            };
            if self.open.keys().any(is_same) {
                self.logged.insert((code, chain, member), timer);
                continue;
            }
            info!(finding = code.to_string(), chain, member, "this finding is over");
        }

        let started = *self.started.get_or_insert(view.now.0);
        for (chain, votes) in view.votes.iter() {
            self.missed.entry(chain.clone()).or_default().update(votes, started);
        }
    }

    /// Fills in each finding's start time and the number of votes missed since then.
    pub fn annotate(&self, view: &mut View) {
        for finding in &mut view.findings {
            let open = self.open.get(&finding_key(finding));
            let missed = self.missed(finding.chain_id.as_ref());
            finding.since = open.map_or(view.now.0 / 1000, |open| open.since);
            finding.missed_votes = open.map_or(0, |open| missed.saturating_sub(open.missed));
        }
    }

    /// Returns the missed-vote count of one chain, or of all chains for `None`.
    fn missed(&self, chain: Option<&String>) -> u64 {
        let all = self.missed.iter().filter(|(id, _)| chain.is_none_or(|chain| chain == *id));
        all.map(|(_, counter)| counter.older.saturating_add(counter.newest.len() as u64)).sum()
    }

    fn log_quorum_shortfall(&mut self, reason: Option<&String>, is_isolated: bool, now: u64) {
        let Some(reason) = reason else {
            if self.quorum_shortfall.take().is_some_and(|open| open.logged.is_some()) {
                info!("enough cosigners can sign again");
            }
            return;
        };

        let new = LogTimer { since: now, logged: None };
        if self.quorum_shortfall.get_or_insert(new).is_due(now, true) {
            error!("nothing can be signed: {reason}");
            if is_isolated {
                warn!("neither a leader nor a quorum can be reached");
            }
        }
    }
}

/// Whether a cosigner reaches no other leader, and too few peers for any of its chains.
fn is_isolated(own: &Status) -> bool {
    let peers = || own.members.iter().filter(|member| member.connected && member.id != own.node_id);
    let reaches_leader = peers().any(|peer| own.leader_id == Some(peer.id));
    let reachable = peers().count() + 1;
    !reaches_leader && own.chains.iter().all(|chain| reachable < chain.threshold.into())
}

fn finding_key(finding: &Finding) -> FindingKey {
    (finding.code.clone(), finding.chain_id.clone(), finding.member)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::tests::vote;

    #[test]
    fn missed_vote_counts_once_if_it_reenters_the_recent_window() {
        let votes = |from: i64, to: i64| -> Vec<Vote> {
            let verdict = |height| if height % 1000 == 5 { "never_asked" } else { "signed" };
            (from..=to).map(|height| vote(height, verdict(height))).collect()
        };
        let mut missed = MissedVoteCounter::default();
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
