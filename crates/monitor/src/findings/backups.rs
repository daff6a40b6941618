//! Findings about obsolete backups, and about a cosigner that was restored from one.

use super::{Code, Finding};
use crate::status::Status;
use crate::view::View;

const MAKE_A_BACKUP: &str = "run `cosigner backup --out FILE` on that cosigner";

pub(super) fn findings(view: &View) -> Vec<Finding> {
    let of_member = |status: &Status| {
        let backup = backup_obsolete(status).or_else(|| backup_missing(view, status));
        let found = [backup, home_obsolete(view, status)];
        let member = status.node_id;
        found.into_iter().flatten().map(move |finding| finding.with_member(member))
    };
    view.statuses().flat_map(of_member).collect()
}

fn backup_obsolete(status: &Status) -> Option<Finding> {
    let text = format!(
        "the last backup of cosigner {} is obsolete: {}",
        status.node_id,
        status.backup_obsolete.as_ref()?
    );
    let remedy = format!("{MAKE_A_BACKUP}, then destroy its older backups");
    Some(Finding::warning(Code::BackupObsolete, text, remedy))
}

/// Reports the only cosigner without a backup, which is usually a replacement.
fn backup_missing(view: &View, status: &Status) -> Option<Finding> {
    let backed_up = view.statuses().filter(|peer| peer.has_backup == Some(true)).count();
    let is_only_one =
        status.has_backup == Some(false) && backed_up > 0 && backed_up + 1 == status.members.len();

    let text = format!("cosigner {} has no backup, unlike the others", status.node_id);
    is_only_one.then(|| Finding::warning(Code::BackupObsolete, text, MAKE_A_BACKUP))
}

/// A cosigner that was restored from an obsolete backup lacks shares, or cannot finish state
/// recovery.
fn home_obsolete(view: &View, status: &Status) -> Option<Finding> {
    let is_stuck = status.recovery.is_some() || status.not_ready.contains(&Code::ShareMissing);
    let is_changing =
        view.statuses().any(|peer| peer.change.is_some()) || !status.pending.is_empty();
    if !is_stuck || is_changing || status.chains.is_empty() {
        return None;
    }

    // Compare only with cosigners that have finished state recovery and whose member list is at
    // least as new.
    let current_peers = view.statuses().filter(|peer| {
        peer.node_id != status.node_id
            && peer.recovery.is_none()
            && peer.member_list_version >= status.member_list_version
    });

    // Warn only if every such peer reports changes, and show those of the last one.
    let inventory = status.inventory.as_ref()?;
    let changes: Option<Vec<_>> =
        current_peers.map(|peer| peer.inventory.as_ref()?.changes_since(inventory)).collect();
    let changes = changes?.pop()?;

    let member = status.node_id;
    let text = format!(
        "the home directory of cosigner {member} is obsolete and may come from an old backup \
         ({changes} in the meantime)"
    );
    Some(Finding::warning(Code::HomeObsolete, text, changes.remedy(member)))
}
