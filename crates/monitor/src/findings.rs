//! The diagnosis: pure functions that turn the cosigners' reports into readiness and findings.
//! `/readyz`, the status page, `status`, `doctor`, the log and the metrics only print the result.
//!
//! [`derive_findings`] takes three steps:
//!
//! 1. `readiness` decides which chains are stopped on purpose, who can sign, and who
//!    is ready. `outcome` judges whether each validator is voting.
//! 2. Each other module reports the findings of its subject, one for each chain and cosigner.
//! 3. `causes` links each symptom to its cause, and sorts the causes first.
//!
//! [`group`] then merges and folds the list for people to read.

mod backups;
mod causes;
mod chain_check;
mod chains;
mod groups;
mod members;
mod nodes;
mod outcome;
mod readiness;
mod reasons;
mod slow_route;
mod standing;
mod stops;
#[cfg(test)]
mod tests;
mod timeline;
mod votes;

use super::status::{Code, Finding, Level, Stop};
use super::view::View;

pub use groups::{FindingGroup, group, group_for_chain};
pub use members::refusal_status;
use readiness::derive_readiness;
pub use timeline::Timeline;

/// Fills in the view's findings, and the derived fields of its statuses. [`Timeline`] adds
/// the start times afterwards.
pub fn derive_findings(view: &mut View) {
    derive_readiness(view);
    outcome::derive_outcomes(view);
    view.findings = causes::arrange(all_findings(view));
}

fn all_findings(view: &View) -> Vec<Finding> {
    let Some(own) = view.own() else {
        let text = "this cosigner's signing engine is not responding (not_alive)";
        let remedy = "check its log, then restart it";
        return vec![Finding::warning(Code::NotAlive, text, remedy).problem_if(true)];
    };

    // Any other finding would be a consequence of the removal, and its remedy would be wrong.
    if own.removed {
        let text = "this cosigner was removed from the cluster";
        let remedy = "run `systemctl disable --now cosigner`, then delete its home directory and its \
             backups";
        return vec![Finding::warning(Code::Removed, text, remedy)];
    }

    let mut findings = reasons::findings(view, own);
    findings.extend(members::findings(view, own));
    findings.extend(backups::findings(view));
    findings.extend(stops::findings(view));
    for chain in own.chains.iter().filter(|chain| chain.stopped != Some(Stop::Removed)) {
        let mut found = chain_check::findings(view, chain);
        found.extend(chains::setting_findings(view, chain));
        found.extend(standing::finding(view, &chain.id));
        // A stopped chain needs no node, and starting one could cause a double sign.
        if chain.stopped.is_none() {
            found.extend(nodes::findings(view, own, chain));
            found.extend(slow_route::finding(view, &chain.id));
            found.extend(votes::findings(view, chain));
        } else {
            found.extend(outcome::finding(chain));
            found.extend(standing::staged_outside_set(view, chain));
        }
        findings.extend(found.into_iter().map(|finding| finding.with_chain(&chain.id)));
    }
    standing::replace_moot_remedies(view, &mut findings);
    findings
}
