//! Hands a chain over to another signer, but only from a disk that knows what its cosigner has
//! signed (I8). The next signer starts from this disk's state.

use cosigner_core::types::{ChainId, ClusterKey, PublicKey, name_members};
use cosigner_core::watermark::{KeyEvent, Refusal, peek, transition};

use super::StoppedHome;
use super::disk::{check_not_recovered, warn_of_confirmers, watermark_failure};
use super::history_check::check_export;
use crate::directory::Home;
use crate::failure::Failure;
use crate::keystore::StoredKeys;
use crate::load::{LoadError, LockedState};
use crate::rollback::{DiskVerdict, StoppedDisk};

/// A disk from which a chain may be exported. Only [`open_current`] creates one.
pub(crate) struct CurrentDisk<'t> {
    home: &'t Home,
    chain: &'t ChainId,
    disk: StoppedDisk<'t>,
}

impl CurrentDisk<'_> {
    /// Marks the chain as handed over. The cosigner then signs nothing for it until the operator
    /// takes it back with the next signer's state. `warn` is called between the checks and the
    /// write.
    pub(crate) fn hand_over(self, key: &PublicKey, warn: impl FnOnce()) -> Result<(), Failure> {
        let Self { home, chain, disk } = self;
        let dir = home.watermarks();
        let file_error = |error| watermark_failure(home, chain, error);
        let stored = peek(&dir, chain, &key.id()).map_err(file_error)?;
        let next = match transition(Some(&stored.record), KeyEvent::HandOver, home.now()) {
            Err(Refusal::Staged) => {
                return Err(Failure::refused(format!(
                    "chain {chain}: the key is still staged, so this cosigner does not know what \
                     it has signed. Use the state of the signer that was used last. If the key is \
                     active on other cosigners, export from them"
                )));
            }
            next => next?,
        };

        warn();
        Ok(disk.hand_over(chain, &key.id(), &next)?)
    }
}

/// Opens a disk that is proven to be current, or that is merely unverified and that the operator
/// vouches for. An export from a stale disk, or below another signer's vote, would make the next
/// signer start too low.
pub(crate) fn open_current<'t>(
    stopped: StoppedHome<'t>,
    chain: &'t ChainId,
    is_never_restored: bool,
) -> Result<CurrentDisk<'t>, Failure> {
    let disk = open_checked(stopped, chain, is_never_restored)?;
    Ok(CurrentDisk { home: stopped.home, chain, disk })
}

fn open_checked<'t>(
    stopped: StoppedHome<'t>,
    chain: &ChainId,
    is_never_restored: bool,
) -> Result<StoppedDisk<'t>, Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    locked.keys.get(chain).map_or(Ok(()), |key| check_not_recovered(stopped, chain, &key.id()))?;
    let disk = stopped.open_disk()?;
    warn_of_confirmers(stopped);
    let is_standalone = locked.state.is_none();
    if is_standalone {
        disk.check_standalone()?;
    } else {
        check_settled(home, chain)?;
        check_holder(home, locked, chain)?;
        check_generation(home, chain)?;
    }
    check_export(stopped, chain)?;

    let reason = match disk.verdict() {
        verdict if verdict.proves(chain) => return Ok(disk),
        DiskVerdict::RolledBack(evidence) => format!("this disk was rolled back: {evidence}"),
        DiskVerdict::Lost => {
            "this cosigner's state was lost and has not been recovered yet".to_owned()
        }
        _ if is_never_restored => return Ok(disk),
        _ if is_standalone => return Err(unverified_standalone_failure(chain)),
        _ => "this disk is unverified and may have been restored or copied".to_owned(),
    };
    Err(Failure::refused(format!(
        "chain {chain}: {reason}. A stale export can make the new signer double-sign. Run this \
         cosigner together with its peers until `cosigner status` shows it as ready, then stop \
         ALL cosigners, export from each again, and discard the earlier exports. If the other \
         cosigners are lost, skip the export and give the new signer a height that the chain has \
         not reached (--state-height); only if the disk is merely unverified and was never \
         restored, copied or rolled back, add --disk-is-never-restored"
    )))
}

/// Refuses a cosigner without a share of a split key, because only holders learn of signatures.
fn check_holder(home: &Home, locked: &LockedState, chain: &ChainId) -> Result<(), Failure> {
    let cluster = home.cluster()?;
    let cluster_key =
        cluster.keys().get(chain).filter(|cluster_key| cluster_key.threshold.is_some());
    let me = locked.settings.node.as_ref().map(|node| node.id);

    match cluster_key.zip(me) {
        Some((cluster_key, me)) if !cluster_key.verifying_shares.contains_key(&me) => {
            let holders = name_members(cluster_key.verifying_shares.keys());
            Err(Failure::refused(format!(
                "chain {chain}: this cosigner has no share of the key, so it does not know what \
                 was signed. Export from {holders}"
            )))
        }
        _ => Ok(()),
    }
}

/// Refuses a cosigner that has heard of a newer share generation than its own, because it does not
/// learn what is signed with those shares.
fn check_generation(home: &Home, chain: &ChainId) -> Result<(), Failure> {
    let is_outdated = |key: &ClusterKey| {
        let stored = peek(&home.watermarks(), chain, &key.public_key.id());
        stored.is_ok_and(|stored| key.generation < stored.record.min_generation())
    };
    if !home.cluster()?.keys().get(chain).is_some_and(is_outdated) {
        return Ok(());
    }

    Err(Failure::refused(format!(
        "chain {chain}: other cosigners have a newer share generation, and this cosigner does not \
         know what they signed with it. Export from those cosigners"
    )))
}

/// Refuses while the share holders are changing, because the cosigner may not know yet what the
/// previous holders have signed.
fn check_settled(home: &Home, chain: &ChainId) -> Result<(), Failure> {
    let is_split = |key: &ClusterKey| key.threshold.is_some();
    if !home.cluster()?.keys().get(chain).is_some_and(is_split) {
        return Ok(());
    }
    if !StoredKeys::from_home(home)
        .and_then(|keys| keys.is_unsettled(chain))
        .map_err(LoadError::from)?
    {
        return Ok(());
    }

    Err(Failure::refused(format!(
        "chain {chain}: a change of the key's share holders is unfinished, so this cosigner may \
         not know what the previous holders signed. Start this cosigner and finish the change \
         before you export (if you began it with `cosigner reshare`, repeat that command). If the \
         other cosigners are lost, skip the export and give the new signer a height that the \
         chain has not reached (--state-height)"
    )))
}

/// The refusal for a standalone signer whose disk is unverified, because it has not started since
/// the machine booted.
fn unverified_standalone_failure(chain: &ChainId) -> Failure {
    Failure::refused(format!(
        "chain {chain}: this disk has not been verified since the machine booted. If it was \
         restored or copied, it is missing signatures and the new signer could double-sign. Skip \
         the export and give the new signer a height that the chain has not reached \
         (--state-height). Only if this disk was never restored, copied or rolled back, add \
         --disk-is-never-restored"
    ))
}
