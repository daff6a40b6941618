//! Derives findings from the cluster's status, using pure functions. This is the only place that
//! decides what is wrong. `/readyz`, the status page, `status`, `doctor`, the log, the metrics and
//! the alerts only display the result.
//!
//! Each cosigner [assesses](super::assess) its own status and reports it to its peers. [`evaluate`]
//! combines those reports.
//!
//! A *finding* is a reason code, a description and a remedy. It is a *problem* if votes are not
//! being signed, and otherwise a warning. A `View` holds the status of each cosigner, and `own` is
//! the local one.

mod backups;
mod chain_check;
mod chains;
mod members;
mod reasons;
#[cfg(test)]
mod tests;
mod timeline;

use std::fmt;

use super::status::{ChainStatus, Code, Finding, Level};
use super::view::View;

pub use members::refusal_status;
pub use timeline::Timeline;

/// Limits the number of findings, regardless of what peers report.
const MAX_FINDINGS: usize = 500;

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.text, self.remedy)
    }
}

/// Fills in the view's findings. Also removes members whose watermark is ahead of a chain from that
/// chain's `able` list (the share holders that can sign now). [`Timeline`] adds the start times
/// afterwards.
pub fn evaluate(view: &mut View) {
    let ahead = |chain: &ChainStatus| chains::members_ahead(view, &chain.id).unwrap_or_default().1;
    let ahead: Vec<Vec<u16>> = view.own().iter().flat_map(|own| &own.chains).map(ahead).collect();
    if let Some(Ok(own)) = view.members.get_mut(&view.me) {
        for (chain, ahead) in own.chains.iter_mut().zip(ahead) {
            chain.able.retain(|member| !ahead.contains(member));
        }
    }

    view.findings = all_findings(view);
}

/// Returns all findings, most severe first.
fn all_findings(view: &View) -> Vec<Finding> {
    let Some(own) = view.own() else {
        let text = "this cosigner's signing engine is not responding (not_alive)";
        return vec![
            Finding::warning(Code::NotAlive, text, "check its log, then restart it")
                .problem_if(true),
        ];
    };

    // Any other finding would be a consequence of the removal, and its remedy would be wrong.
    if own.removed {
        let text = "this cosigner was removed from the cluster";
        let remedy = "run `systemctl disable --now cosigner`, then delete its home directory and its \
             backups";
        return vec![Finding::warning(Code::Removed, text, remedy)];
    }

    let mut findings = Vec::from_iter(backups::home_obsolete(view, own));
    findings.extend(reasons::findings(view, own));
    findings.extend(members::findings(view, own));
    for chain in &own.chains {
        findings.extend(chain_check::findings(view, chain));
        findings.extend(chains::findings(view, own, chain));
    }
    findings.extend(view.statuses().filter_map(backups::backup_obsolete));

    // Joining and leaving members have no share for a while. Finishing the change fixes that.
    if view.statuses().any(|status| status.change.is_some()) {
        let lacks_share = |finding: &&mut Finding| {
            matches!(finding.code, Code::NoKey | Code::FormerShare | Code::MemberUnable)
        };
        for finding in findings.iter_mut().filter(lacks_share) {
            finding.remedy.insert_str(
                0,
                "wait for the membership change to finish. If this finding remains, ",
            );
        }
    }

    findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));
    findings.truncate(MAX_FINDINGS);
    findings
}
