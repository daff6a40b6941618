//! Decides which finding explains which, and puts the causes first, so that the operator sees what
//! to fix before its consequences. `Code` describes each finding.

use std::cmp::Reverse;

use super::standing::is_moot_if_tombstoned;
use super::{Code, Finding, Level};

/// Limits the number of findings, regardless of what peers report.
const MAX_FINDINGS: usize = 1000;

/// Returns the causes, most severe first, and then their symptoms. A cause becomes as severe as the
/// worst finding that it explains.
pub(super) fn arrange(mut findings: Vec<Finding>) -> Vec<Finding> {
    findings.sort_by_key(|finding| (Reverse(finding.level), finding.code.clone()));
    findings.truncate(MAX_FINDINGS);
    findings.sort_by(|one, other| one.code.cmp(&other.code));

    // `Code` declares causes before their symptoms, so the findings are now in that order too.
    // `linked` has an entry for each earlier finding, and the `zip` ends with it. Only an earlier
    // finding can therefore be a cause, and no cycle can form.
    let mut linked: Vec<Linked> = Vec::new();
    for (position, symptom) in findings.iter().enumerate() {
        let causes = findings.iter().zip(&linked).filter(|(cause, _)| explains(cause, symptom));
        let mut roots: Vec<usize> = causes.flat_map(|(_, cause)| cause.roots.clone()).collect();
        roots.sort_unstable();
        roots.dedup();

        for root in &roots {
            if let Some(root) = linked.get_mut(*root) {
                root.level = root.level.max(symptom.level);
            }
        }
        let is_symptom = !roots.is_empty();
        let roots = if is_symptom { roots } else { vec![position] };
        linked.push(Linked { position, is_symptom, level: symptom.level, roots });
    }

    // Sort for display. `order` maps each new position to the one that `Linked` uses, so that
    // `caused_by` can refer to the returned list.
    let mut all: Vec<(Linked, Finding)> = linked.into_iter().zip(findings).collect();
    all.sort_by_key(|(linked, _)| (linked.is_symptom, Reverse(linked.level)));
    let order: Vec<usize> = all.iter().map(|(linked, _)| linked.position).collect();

    let finish = |(linked, finding): (Linked, Finding)| {
        let first_root = order.iter().position(|position| linked.roots.contains(position));
        Finding {
            level: linked.level,
            caused_by: first_root.filter(|_| linked.is_symptom),
            ..finding
        }
    };
    all.into_iter().map(finish).collect()
}

/// How one finding relates to the others. Positions refer to the list that is sorted by code.
struct Linked {
    position: usize,
    is_symptom: bool,
    level: Level,
    /// The positions of the causes that nothing else explains. A cause lists itself.
    roots: Vec<usize>,
}

fn explains(cause: &Finding, symptom: &Finding) -> bool {
    let is_other_chain = cause.chain_id.is_some()
        && symptom.chain_id.is_some()
        && cause.chain_id != symptom.chain_id;
    if is_other_chain {
        return false;
    }

    let is_moot = is_moot_if_tombstoned(&symptom.code) || symptom.code == Code::DoubleSignEvidence;
    if cause.code == Code::Tombstoned && is_moot && symptom.chain_id.is_some() {
        return true;
    }

    let is_same_member = cause.member == symptom.member;
    let is_unreachable = cause.code.is_connection_issue() || cause.code == Code::MembersApart;
    match symptom.code {
        Code::ForeignVote | Code::KeySuspended | Code::NotInSet => {
            cause.code == Code::DoubleSignEvidence
        }
        // A home directory from an old backup also has an outdated member list.
        Code::EarlierList => cause.code == Code::HomeObsolete && is_same_member,
        // State recovery needs answers from the peers, and an up-to-date list of whom to ask.
        Code::StateFenced => {
            let is_outdated = matches!(cause.code, Code::HomeObsolete | Code::EarlierList);
            is_unreachable || (is_outdated && is_same_member)
        }
        // Joining and leaving members have no share for a while.
        Code::NoKey | Code::FormerShare | Code::MemberUnable => match cause.code {
            Code::ChangeWaits => true,
            Code::HomeObsolete | Code::StateFailed => is_same_member,
            _ => false,
        },
        Code::BelowThreshold => is_unreachable || disables_a_cosigner(&cause.code),
        Code::NoQuorum => is_unreachable || cause.code == Code::BelowThreshold,
        // Following the remedy of the one refused cosigner would lock out all the others.
        Code::HandshakeRefused => cause.code == Code::IdentityDiffers && symptom.member.is_some(),
        // A relay lets go of another chain's node.
        Code::RelayWithoutNode => cause.code == Code::ValidatorMismatch,
        Code::NoValidator | Code::ValidatorAway => {
            let is_shared = cause.member.is_none() || symptom.member.is_none();
            hides_a_node(&cause.code) && (is_shared || is_same_member)
        }
        // A node falls behind while it waits for a signature.
        Code::NodeBehind => cause.code != Code::NodeBehind && stops_votes(cause),
        Code::ChainUnchecked | Code::StandingUnreadable => cause.code == Code::RpcSilent,
        // The chain check needs the RPC to read a block, and a threshold to judge its vote.
        Code::ChainCheckBlind => {
            matches!(cause.code, Code::RpcSilent | Code::RpcBehind | Code::BelowThreshold)
        }
        Code::VotesStopped if is_inactive_key(cause) => true,
        Code::VotesStopped | Code::VotesMissed => stops_votes(cause),
        _ => false,
    }
}

/// Whether the finding is about a key that the whole cluster has stopped.
const fn is_inactive_key(cause: &Finding) -> bool {
    matches!(cause.code, Code::KeyStaged | Code::CeilingReached) && cause.member.is_none()
}

const fn hides_a_node(code: &Code) -> bool {
    matches!(
        code,
        Code::ValidatorMismatch | Code::RelayAway | Code::HandshakeRefused | Code::RelayWithoutNode
    )
}

const fn disables_a_cosigner(code: &Code) -> bool {
    matches!(
        code,
        Code::StateFailed
            | Code::StateFenced
            | Code::FormerShare
            | Code::MemberUnable
            | Code::WatermarkAhead
    )
}

/// Whether a finding explains missing votes. A mismatch or a lag is only a warning, because another
/// node of the chain may be voting. But if votes are missing, it still explains them.
fn stops_votes(cause: &Finding) -> bool {
    let is_problem = cause.level == Level::Problem && cause.code != Code::VotesMissed;
    is_problem
        || matches!(cause.code, Code::ValidatorMismatch | Code::OtherValidator | Code::NodeBehind)
}
