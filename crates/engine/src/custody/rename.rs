//! The rules for `cosigner chain rename`, which gives a key a second chain ID. This module does no
//! I/O: `key_state` queries the peers, and `cosigner_daemon::key_state` writes the files.
//!
//! Each cosigner copies its own share, so nothing secret is sent, and a cosigner that was offline or
//! restored can catch up alone. It does so once it has itself heard from a threshold of cosigners
//! that have the same shares, and that either approve the rename or already have the new ID.
//!
//! A rename activates nothing and lowers no watermark. Repeating one is therefore harmless, and its
//! approvals need no ID. After a cluster recovery, the cluster may have lost the new ID's watermark,
//! so one of the approvals must name the recovery.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cosigner_core::added_key::{AddedBy, KeyOrigin};
use cosigner_core::types::{ChainId, MemberId};
use serde::{Deserialize, Serialize};

use super::APPROVAL_TIMEOUT;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    pub from: ChainId,
    pub to: ChainId,
}

/// A rename with the operator's `--recovery` or `--new-since-recovery`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApprovedRename {
    #[serde(flatten)]
    pub rename: Rename,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<KeyOrigin>,
}

/// The renames that the local operator has approved: at most one for each old ID, with its expiry.
#[derive(Default)]
pub struct RenameApprovals(BTreeMap<ChainId, (ApprovedRename, Instant)>);

impl RenameApprovals {
    pub fn approve(&mut self, approval: ApprovedRename, now: Instant) {
        self.0.insert(approval.rename.from.clone(), (approval, now + APPROVAL_TIMEOUT));
    }

    pub fn open(&self, now: Instant) -> Vec<Rename> {
        self.remaining(now).into_iter().map(|(own, _)| own.rename).collect()
    }

    pub fn get(&self, rename: &Rename, now: Instant) -> Option<ApprovedRename> {
        self.remaining(now).into_iter().map(|(own, _)| own).find(|own| own.rename == *rename)
    }

    /// The open approvals, each with the time that it has left.
    pub fn remaining(&self, now: Instant) -> Vec<(ApprovedRename, Duration)> {
        let open = self.0.values().filter(|(_, expiry)| now < *expiry);
        open.map(|(own, expiry)| (own.clone(), expiry.saturating_duration_since(now))).collect()
    }

    pub fn from_remaining(approvals: Vec<(ApprovedRename, Duration)>, now: Instant) -> Self {
        let entry = |(own, left): (ApprovedRename, Duration)| {
            (own.rename.from.clone(), (own, now + left.min(APPROVAL_TIMEOUT)))
        };
        Self(approvals.into_iter().map(entry).collect())
    }

    pub fn remove(&mut self, done: &Rename) {
        self.0.retain(|_, (own, _)| own.rename != *done);
    }
}

/// How far a cosigner has come with a rename.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RenameStage {
    NotApproved,
    Approved,
    /// The new ID is in `cosigner.toml`, and the cosigner has yet to reload.
    Added,
    Served,
}

/// The answer of a cosigner whose disk is proven to be current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenameReport {
    pub stage: RenameStage,
    /// The hash of the holders and shares that the new ID has there, or would get.
    pub setup: [u8; 32],
    /// What its operator's approval or its watermark says about the latest cluster recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<KeyOrigin>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RenameReply {
    Report(RenameReport),
    /// The cosigner cannot add the new ID, for this reason.
    Refused(String),
    /// The cosigner is offline, restarting or in state recovery.
    Unavailable,
}

/// A rename as one cosigner sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenameProgress {
    pub threshold: u16,
    pub own: RenameReport,
    /// The replies of all cosigners, including this one.
    pub replies: Vec<(MemberId, RenameReply)>,
}

impl RenameProgress {
    /// The stages of the cosigners that have the same shares as this cosigner. Stale shares may
    /// have been retired, and must not become usable again under another chain ID (I1).
    fn matching_stages(&self) -> impl Iterator<Item = RenameStage> {
        self.replies.iter().filter_map(|(_, reply)| match reply {
            RenameReply::Report(report) if report.setup == self.own.setup => Some(report.stage),
            _ => None,
        })
    }

    pub fn supporters(&self) -> usize {
        self.matching_stages().filter(|stage| *stage >= RenameStage::Approved).count()
    }

    /// Whether this cosigner may add the new ID.
    pub fn is_agreed(&self) -> bool {
        self.supporters() >= self.threshold.into()
    }

    /// Who answers for the new ID's first state. Peers on version 0.4.0 report no origin, so this
    /// cosigner follows them only if they have the new ID and could sign without it.
    pub fn added_by(&self) -> AddedBy {
        let origins = self.replies.iter().filter_map(|(_, reply)| match reply {
            RenameReply::Report(report) => report.origin,
            _ => None,
        });
        let added = self.matching_stages().filter(|stage| *stage >= RenameStage::Added).count();
        match origins.max() {
            None if added >= self.threshold.into() => AddedBy::Peers,
            origin => AddedBy::Operator(origin),
        }
    }

    pub fn can_be_agreed(&self) -> bool {
        self.matching_stages().count() >= self.threshold.into()
    }

    /// Whether some cosigner already has the new ID.
    pub fn has_started(&self) -> bool {
        self.matching_stages().any(|stage| stage >= RenameStage::Added)
    }

    /// Whether a cosigner that is online cannot add the new ID as this one would.
    pub fn has_objection(&self) -> bool {
        let online = self.replies.iter().filter(|(_, reply)| *reply != RenameReply::Unavailable);
        online.count() > self.matching_stages().count()
    }

    /// The cosigners that have answered, and have yet to add the new ID.
    pub fn lacking(&self) -> impl Iterator<Item = MemberId> {
        self.stages().filter(|(_, stage)| *stage < RenameStage::Added).map(|(member, _)| member)
    }

    /// How many cosigners serve the new ID.
    pub fn served(&self) -> usize {
        self.stages().filter(|(_, stage)| *stage == RenameStage::Served).count()
    }

    /// Whether only a threshold is online, and has added the new ID. None of them may then reload
    /// while the old ID is signing.
    pub fn is_held_up(&self) -> bool {
        let is_added = self.is_agreed() && self.lacking().next().is_none() && !self.has_objection();
        is_added
            && !self.unavailable().is_empty()
            && self.supporters() == usize::from(self.threshold)
    }

    pub fn is_finished(&self) -> bool {
        self.served() == self.replies.len()
    }

    pub fn unavailable(&self) -> Vec<MemberId> {
        let replies = self.replies.iter().filter(|(_, reply)| *reply == RenameReply::Unavailable);
        replies.map(|(member, _)| *member).collect()
    }

    /// Whether a threshold of cosigners serve the new ID, and none that is online lacks it.
    pub fn has_worked(&self) -> bool {
        self.is_agreed() && self.served() + self.unavailable().len() == self.replies.len()
    }

    fn stages(&self) -> impl Iterator<Item = (MemberId, RenameStage)> {
        self.replies.iter().filter_map(|(member, reply)| match reply {
            RenameReply::Report(report) => Some((*member, report.stage)),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::RenameStage::{Added, Approved, NotApproved, Served};
    use super::*;

    fn report(stage: RenameStage, shares: u8) -> RenameReply {
        RenameReply::Report(RenameReport { stage, setup: [shares; 32], origin: None })
    }

    /// A 2-of-3 cluster, as cosigner 1 sees it. Its shares are number 0.
    fn progress(stage: RenameStage, peers: [RenameReply; 2]) -> RenameProgress {
        let members = (1..).map(|id| MemberId::new(id).unwrap());
        let replies = members.zip([report(stage, 0)].into_iter().chain(peers)).collect();
        RenameProgress {
            threshold: 2,
            own: RenameReport { stage, setup: [0; 32], origin: None },
            replies,
        }
    }

    #[test]
    fn rename_needs_a_threshold_that_approves_it_or_has_the_new_id() {
        let offline = || RenameReply::Unavailable;
        assert!(!progress(Approved, [report(NotApproved, 0), offline()]).is_agreed());
        assert!(!progress(NotApproved, [report(Served, 0), offline()]).is_agreed());
        assert!(progress(Approved, [report(Approved, 0), offline()]).is_agreed());
        assert!(progress(NotApproved, [report(Served, 0), report(Added, 0)]).is_agreed());
    }

    #[test]
    fn rename_has_worked_once_a_threshold_and_all_online_cosigners_serve_it() {
        let offline = || RenameReply::Unavailable;
        assert!(progress(Served, [report(Served, 0), offline()]).has_worked());

        let refusal = RenameReply::Refused(String::new());
        for peers in [
            [offline(), offline()],
            [report(Added, 0), offline()],
            [report(Served, 1), offline()],
            [report(Served, 0), report(Added, 0)],
            [report(Served, 0), refusal],
        ] {
            assert!(!progress(Served, peers.clone()).has_worked(), "{peers:?}");
        }
    }

    #[test]
    fn cosigners_with_other_shares_do_not_support_a_rename() {
        let stale = progress(Approved, [report(Served, 1), report(Approved, 1)]);
        assert!(!stale.is_agreed() && !stale.can_be_agreed() && stale.has_objection());
    }

    #[test]
    fn new_id_gets_the_safest_origin_that_any_cosigner_reports() {
        let naming = |origin| {
            RenameReply::Report(RenameReport {
                stage: Approved,
                setup: [0; 32],
                origin: Some(origin),
            })
        };
        let (lost, new) = (KeyOrigin::LostIn(7), KeyOrigin::NewSince(7));
        let added_by = |peers| progress(Approved, peers).added_by();

        assert_eq!(added_by([naming(lost), naming(new)]), AddedBy::Operator(Some(lost)));
        assert_eq!(added_by([report(Served, 0), report(Approved, 0)]), AddedBy::Operator(None));
        assert_eq!(added_by([report(Served, 0), report(Added, 0)]), AddedBy::Peers);
    }

    #[test]
    fn rename_approval_expires_and_is_replaced_by_the_next_for_its_chain() {
        let rename = |to| {
            let [from, to] = ["a", to].map(|name| ChainId::new(name).unwrap());
            Rename { from, to }
        };
        let now = Instant::now();
        let mut approvals = RenameApprovals::default();
        for to in ["b", "c"] {
            approvals.approve(ApprovedRename { rename: rename(to), origin: None }, now);
        }

        let reloaded_at = now + APPROVAL_TIMEOUT / 2;
        let approvals =
            RenameApprovals::from_remaining(approvals.remaining(reloaded_at), reloaded_at);

        assert_eq!(approvals.open(now), [rename("c")]);
        assert_eq!(approvals.open(now + APPROVAL_TIMEOUT), []);
    }
}
