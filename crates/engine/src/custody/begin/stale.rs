//! Rejects an old signer's state that is known to be outdated, before it is approved (I2).
//!
//! The state (`last`) is compared with this cosigner's watermark record (`own`), with what the
//! peers know, and with the other approvals. A state that passes may still be outdated, because the
//! cosigners do not see what another signer signs.

use cosigner_core::types::{Height, Hrs, MemberId};
use cosigner_core::watermark::{InactiveReason, KeyState, Record, is_floor};

use super::replies::{BeginReplies, last_signature};
use crate::custody::LastSigned;

/// Why a state cannot be the old signer's final state.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaleStateError {
    #[error(
        "a cosigner knows of a later signature, {0}. Use the state of the signer that ran last, or \
         pass --state-height with a height that the chain has not reached"
    )]
    Signed(Hrs),
    #[error(
        "this cosigner has already approved a later state, {0}, and the highest state applies. Run \
         `cosigner approve` on the other cosigners. Only if the later state is wrong, first run \
         it here with --withdraw"
    )]
    ApprovedHere(Hrs),
    #[error(
        "cosigner {0} has approved a later state, {1}, and the highest state applies. Run \
         `cosigner approve` on this cosigner. Only if the later state is wrong, run it with \
         --withdraw on cosigner {0} first"
    )]
    ApprovedBy(MemberId, Hrs),
    #[error(
        "this state shows no signature since the key was handed over, so it may be the cosigners' \
         own export, or the state of an earlier `cosigner begin`. Use the state of the signer that \
         ran last. If nothing has signed since, pass \
         --state-height with a height that the chain has not reached, or stop the cosigners and \
         run `cosigner state import` on each"
    )]
    OwnExport,
    #[error(
        "height 0 is only for a chain ID that `cosigner chain rename` has added for the first time. \
         Pass the old signer's state, or --state-height with a height that the chain has not reached"
    )]
    NotRenamed,
}

/// Rejects a state that this cosigner's watermark, or a peer's, shows to be outdated.
pub(super) fn check_against_watermarks(
    last: &LastSigned,
    own: Option<&Record>,
    replies: &BeginReplies,
    threshold: u16,
) -> Result<(), StaleStateError> {
    let known_signature =
        own.and_then(last_signature).max(replies.last_signature_before_activation());
    if let Some(later) = known_signature.filter(|hrs| last.hrs < *hrs) {
        return Err(StaleStateError::Signed(later));
    }

    let Some(own) = own else { return Ok(()) };

    // Height 0 is only for a key that a rename has staged. An imported key is staged with a higher
    // watermark, which the activation would keep, so height 1 would silently be denied.
    let is_imported = own.is_staged() && !own.is_staged_at_genesis();
    if last.hrs.height == Height::GENESIS && is_imported {
        return Err(StaleStateError::NotRenamed);
    }

    // The watermark is then the approved state itself.
    if own.ledger().is_awaiting_activation() {
        return Ok(());
    }
    if is_own_export(last, own, known_signature, replies) {
        return Err(StaleStateError::OwnExport);
    }
    if may_be_repeated_command(last, own, replies, threshold) {
        return Err(StaleStateError::OwnExport);
    }
    Ok(())
}

/// Rejects a state below one that the local operator (`previous`) or a peer's has approved.
pub(super) fn check_against_approvals(
    last: &LastSigned,
    previous: Option<&LastSigned>,
    replies: &BeginReplies,
) -> Result<(), StaleStateError> {
    if let Some(later) = previous.filter(|previous| previous.hrs > last.hrs) {
        return Err(StaleStateError::ApprovedHere(later.hrs));
    }
    if let Some((member, later)) = replies.approval_above(last) {
        return Err(StaleStateError::ApprovedBy(member, later));
    }
    Ok(())
}

/// Whether `last` is what the cosigners themselves exported when they handed the key over. It then
/// omits everything that the other signer has signed since.
fn is_own_export(
    last: &LastSigned,
    own: &Record,
    known_signature: Option<Hrs>,
    replies: &BeginReplies,
) -> bool {
    // A floor is a height that the operator has typed, so it is not an export. If a peer is
    // signing, the local watermark may come from that peer, so a match with `last` proves nothing.
    if is_floor(last.hrs) || replies.is_any_signing() {
        return false;
    }

    let is_handed_over = own.inactive_reason() == Some(InactiveReason::HandedOver);
    is_handed_over && known_signature == Some(last.hrs)
}

/// Whether `last` may come from a repeat of an earlier `begin`, which must not lift a later
/// handover. An activation raises the watermark to its state, so a repeat is never above the
/// watermark.
fn may_be_repeated_command(
    last: &LastSigned,
    own: &Record,
    replies: &BeginReplies,
    threshold: u16,
) -> bool {
    own.hrs() >= Some(last.hrs) && is_handover_in_force(own, replies, threshold)
}

/// Whether the key is handed over or left out here, and fewer than a threshold of peers show that
/// the cluster has the key again.
fn is_handover_in_force(own: &Record, replies: &BeginReplies, threshold: u16) -> bool {
    match own.state() {
        KeyState::HandedOver => replies.count_signing_since_handover(own) < usize::from(threshold),
        // A suspension hides that the key is also left out.
        KeyState::LeftOut | KeyState::Suspended(_) if own.ledger().inactive_since().is_some() => {
            replies.count_active() < usize::from(threshold)
        }
        _ => false,
    }
}
