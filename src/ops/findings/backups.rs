//! Backups that are obsolete, and a cosigner that was restored from one.

use super::Finding;
use crate::ops::status::Status;
use crate::ops::view::View;

pub(super) fn obsolete(status: &Status) -> Option<Finding> {
    let text = format!(
        "the last backup of cosigner {} is obsolete: {}",
        status.node_id,
        status.backup_obsolete.as_ref()?
    );
    let remedy = "run `cosigner backup --out FILE` on that cosigner, then destroy its older \
                  backups";
    Some(Finding::warning("backup_obsolete", text, remedy).of_member(status.node_id))
}

/// A home from an obsolete backup cannot finish its state recovery, and would only name the cosigners that it misses.
pub(super) fn restored(view: &View, own: &Status) -> Option<Finding> {
    let is_changing = view.statuses().any(|status| status.change.is_some());
    let ours = own
        .inventory
        .as_ref()
        .filter(|_| own.fence.is_some() && !is_changing && !own.chains.is_empty())?;

    // Only cosigners that have recovered their state and have no earlier member list show the present.
    let current = view
        .statuses()
        .filter(|it| it.fence.is_none() && it.members_edition >= own.members_edition);
    let changes: Option<Vec<_>> =
        current.map(|status| status.inventory.as_ref()?.changes_since(ours)).collect();
    let changes = changes?.pop()?;

    let text = format!(
        "the home directory of cosigner {} is obsolete and may come from an old backup ({changes} \
         in the meantime)",
        own.node_id
    );
    Some(
        Finding::warning("home_obsolete", text, changes.way_forward(own.node_id))
            .of_member(own.node_id),
    )
}
