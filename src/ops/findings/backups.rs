//! Findings about obsolete backups, and about a cosigner that was restored from one.

use super::{Code, Finding};
use crate::ops::status::Status;
use crate::ops::view::View;

pub(super) fn backup_obsolete(status: &Status) -> Option<Finding> {
    let text = format!(
        "the last backup of cosigner {} is obsolete: {}",
        status.node_id,
        status.backup_obsolete.as_ref()?
    );
    let remedy = "run `cosigner backup --out FILE` on that cosigner, then destroy its older \
                  backups";
    Some(Finding::warning(Code::BackupObsolete, text, remedy).with_member(status.node_id))
}

/// A cosigner restored from an obsolete backup cannot finish state recovery. Without this finding,
/// it would only list the peers that it is waiting for.
pub(super) fn home_obsolete(view: &View, own: &Status) -> Option<Finding> {
    let is_membership_changing = view.statuses().any(|status| status.change.is_some());
    if own.recovery.is_none() || is_membership_changing || own.chains.is_empty() {
        return None;
    }

    // An inventory lists the members and keys of a home directory.
    let own_inventory = own.inventory.as_ref()?;

    // Compare only with cosigners that have finished state recovery and whose member list is at
    // least as new as the local one.
    let current_peers = view.statuses().filter(|status| {
        status.recovery.is_none() && status.member_list_version >= own.member_list_version
    });

    // Warn only if every such peer reports changes, and show those of the last one.
    let changes: Option<Vec<_>> = current_peers
        .map(|status| status.inventory.as_ref()?.changes_since(own_inventory))
        .collect();
    let changes = changes?.pop()?;

    let text = format!(
        "the home directory of cosigner {} is obsolete and may come from an old backup ({changes} \
         in the meantime)",
        own.node_id
    );
    Some(
        Finding::warning(Code::HomeObsolete, text, changes.remedy(own.node_id))
            .with_member(own.node_id),
    )
}
