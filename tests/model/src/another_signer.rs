//! Models a handover: another signer continues with the key above an agreed ceiling or an exported
//! height, while the cluster keeps its disks. The cluster must never sign a height that the other
//! signer may sign, even if members join or disks lose state.
//!
//! Each height has one block, and a height that both sides sign counts as a double sign. State
//! recovery is one step, because the main model has already checked it.
//!
//! The key's limits are its ceiling and its handed-over flag. A cosigner that joins or recovers
//! learns them from the reports of its peers. This file has the cluster and those reports, and
//! `steps` has the steps and the properties.

mod cases;
mod steps;

use crate::key::{self, Height, Key, apply, peer_reports_of, reports};
use cosigner_core::types::Threshold;
use cosigner_core::watermark::KeyEvent;

type Member = usize;

/// Heights range from 1 to this value.
const MAX_HEIGHT: Height = 2;

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// A cosigner that receives a share adopts the ceiling.
    NewMemberAdoptsCeiling,
    /// A cosigner whose disk was rolled back adopts the ceiling, although its file is intact.
    RolledBackDiskAdoptsCeiling,
    /// A cosigner whose state was lost and recreated (`state rejoin`, `state init`) adopts the
    /// ceiling.
    LostStateAdoptsCeiling,
    /// The peers that report a limit must outnumber the tolerated malicious ones.
    ReportsOutnumberMalicious,
    /// No more reports are required than can arrive while the tolerated number of cosigners is
    /// offline.
    ReportQuorumIsReachable,
    /// `state trust-disk` counts for one start.
    TrustDiskForOneStart,
    /// `state export` is refused while state recovery is pending.
    NoExportDuringRecovery,
    /// If the threshold tolerates a malicious cosigner or a stale disk, the state is exported from
    /// all cosigners.
    ExportFromAll,
    /// An export marks the key as handed over, and the cosigner then signs nothing.
    ExportSetsHandedOver,
    /// The handover counts regardless of the heights that other cosigners have signed.
    HandoverIgnoresPeerHeights,
    /// `state raise` lifts the handover, above everything that the other signer has signed.
    RaiseAboveOtherSigner,
}

/// The members that hold shares, and their threshold.
#[derive(Clone, Copy, Debug)]
pub struct MemberList {
    pub members: &'static [Member],
    pub threshold: usize,
}

/// How the heights are divided between the cluster and the other signer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverMethod {
    /// All cosigners have a ceiling, and the other signer signs above it.
    Ceiling(Height),
    /// The other signer signs above the highest export, and later returns the chain to the cluster.
    Exports,
}

/// A cluster that hands its key over, and the faults that may happen to it.
#[derive(Clone, Copy, Debug)]
pub struct AnotherSigner {
    pub method: HandoverMethod,
    /// The successive lists of share holders.
    pub member_lists: &'static [MemberList],
    /// How many state recoveries may happen, one at a time.
    pub max_recoveries: u8,
    /// Whether a disk may lose state before such a recovery.
    pub may_lose_state: bool,
    /// The malicious cosigner, if there is one.
    pub malicious: Option<Member>,
    pub without: Option<Condition>,
}

impl MemberList {
    fn threshold(&self) -> Threshold {
        key::threshold(self.threshold, self.members.len())
    }

    /// How many cosigners may be malicious without a double sign.
    const fn max_malicious(&self) -> usize {
        2 * self.threshold - self.members.len() - 1
    }

    /// How many cosigners may be offline while the others still sign.
    const fn max_offline(&self) -> usize {
        self.members.len() - self.threshold
    }
}

impl AnotherSigner {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    /// The number of cosigners whose state must be exported: all of them if the threshold tolerates
    /// a malicious one, and otherwise enough that the rest cannot sign.
    fn required_exports(&self, list: MemberList) -> usize {
        let needs_all = list.max_malicious() > 0 && self.enforces(Condition::ExportFromAll);
        if needs_all { list.members.len() } else { list.max_offline() + 1 }
    }

    /// The sets of reports that these peers may send. A malicious peer claims either a handover or
    /// a new key.
    fn possible_reports(&self, state: &steps::State, members: &[Member]) -> Vec<Vec<Key>> {
        let honest = members.iter().filter(|member| Some(**member) != self.malicious);
        let honest: Vec<Key> = honest.map(|member| state.disks[*member]).collect();
        if honest.len() == members.len() {
            return vec![honest];
        }

        let forged_reports = [Key::NEW.after(KeyEvent::HandOver).unwrap(), Key::NEW];
        forged_reports.map(|forged| honest.iter().copied().chain([forged]).collect()).to_vec()
    }

    /// The peers' reports as the product's `transition` gets them. With all conditions in place,
    /// they are unchanged.
    ///
    /// The model cannot remove a condition from the product's code. It distorts the reports
    /// instead, so that the product behaves as if it lacked that condition. `keeps_limits` is false
    /// if the caller's own condition has been removed.
    fn reports_for_product(&self, keys: &[Key], list: MemberList, keeps_limits: bool) -> Vec<Key> {
        let highest_watermark = |is_active: bool| {
            keys.iter().filter(|key| key.is_active() == is_active).map(|key| key.watermark).max()
        };

        let drops_limits = match self.without {
            // Each report is repeated, so that a single peer is believed.
            Some(Condition::ReportsOutnumberMalicious) => {
                return keys.repeat(list.max_malicious() + 1);
            }
            // Limits are ignored unless the reports outnumber the tolerated malicious peers.
            Some(Condition::ReportQuorumIsReachable) => keys.len() <= list.max_malicious(),
            // A handover is ignored if an active peer has a higher watermark.
            Some(Condition::HandoverIgnoresPeerHeights) => {
                highest_watermark(true) > highest_watermark(false)
            }
            _ => !keeps_limits,
        };
        keys.iter().map(|key| if drops_limits { key.without_limits() } else { *key }).collect()
    }

    /// The key after a state recovery in which the peers report `keys`. `own` is `None` if the
    /// local state is lost.
    fn recovered(
        &self,
        own: Option<Key>,
        keys: &[Key],
        list: MemberList,
        keeps_limits: bool,
    ) -> Key {
        let keys = peer_reports_of(&self.reports_for_product(keys, list, keeps_limits));
        apply(own, KeyEvent::Recover(reports(&keys, list.threshold()))).unwrap()
    }
}
