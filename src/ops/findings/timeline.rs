//! Since when each finding lasts, how many votes were missed meanwhile, and its lines in the log.

use std::collections::{BTreeMap, BTreeSet};

use tracing::{error, info, warn};

use super::{Finding, Level};
use crate::ops::view::View;

/// Seconds before the first line, so that members which are started one after the other cause none.
const FIRST_LINE: u64 = 10;
/// Seconds between further lines while votes are not signed, because an operator has to act.
const AGAIN: u64 = 60;

/// What makes a finding the same one, though its text changes: word, chain and member.
type About = (String, Option<String>, Option<u16>);

#[derive(Clone, Debug, Default)]
pub struct Timeline {
    open: BTreeMap<About, Open>,
    /// Since when too few members can sign.
    hindered: Option<Open>,
    missed: BTreeMap<String, Missed>,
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
        for (chain, votes) in view.votes.iter() {
            let Missed { newest, older } = self.missed.entry(chain.clone()).or_default();
            let first = votes.first().map_or(i64::MIN, |vote| vote.height);
            *older = older.saturating_add(newest.range(..first).count() as u64);
            *newest = votes.iter().filter(|vote| vote.missed).map(|vote| vote.height).collect();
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
                info!("enough members can sign again");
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
