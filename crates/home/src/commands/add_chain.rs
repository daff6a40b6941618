//! Adds a chain to the home directories of stopped cosigners, for `split-key --join`, `init --join`
//! and `share import`.
//!
//! All home directories are checked before the first write.

mod home;
mod lists;

use std::collections::BTreeMap;
use std::path::Path;

use cosigner_core::added_key::KeyOrigin;
use cosigner_core::types::{ChainId, ClusterKey, Threshold};

use crate::addition::InitialWatermark;
use crate::commands::hooks::Hooks;
use crate::commands::provision::{DealtKey, NewKey};
use crate::config::{render_cluster, with_first_id};
use crate::failure::Failure;
pub use home::LockedHome;
pub(crate) use home::{Addition, Change};
use lists::{AdditionProgress, addition_progress};
pub(crate) use lists::{check_same_key, extended};

/// Adds a key's chain to the home directories of all members. Returns one output line for each.
///
/// `create_shares` creates the key's entry in the member list and each member's share. It is not
/// called if an interrupted run has already listed the key. That addition is completed instead.
pub fn add_to_all(
    homes: &[LockedHome],
    key: &NewKey,
    threshold: Option<Threshold>,
    origin: Option<KeyOrigin>,
    warnings: &[String],
    create_shares: impl FnOnce() -> Result<DealtKey, Failure>,
    hooks: &Hooks,
) -> Result<String, Failure> {
    let chain = key.chain();
    let is_same_key = |cluster_key: &ClusterKey| {
        cluster_key.public_key == *key.public_key() && cluster_key.threshold == threshold
    };
    let progress = addition_progress(homes, chain, is_same_key)?;
    for warning in warnings {
        (hooks.note)(format_args!("warning: {warning}"));
    }

    let (list, list_text, mut shares) = match progress {
        AdditionProgress::Interrupted(home) => {
            (home.list.clone(), home.list_text.clone(), BTreeMap::new())
        }
        AdditionProgress::New(home) => {
            for home in homes {
                home.keystore.check_finished(&home.list).map_err(Failure::refused)?;
            }
            (hooks.warn_of_additions)(&home.list, &[(chain, key.public_key())]);
            let DealtKey { listed, shares } = create_shares()?;
            let list = extended(&home.list, listed)?;
            let text = render_cluster(&list);
            (list, text, shares)
        }
    };

    let settings = with_first_id(&key.settings().render(), chain, key.public_key(), &list)?;
    let mut changes = Vec::with_capacity(homes.len());
    for home in homes {
        changes.push(home.plan(Addition {
            chain,
            list: &list,
            list_text: &list_text,
            settings: &settings,
            share: shares.remove(&home.me),
            floor: InitialWatermark::Initial(key.record().clone()),
            origin,
        })?);
    }

    write_all(&changes, hooks)?;
    Ok(changes.iter().map(Change::summary_line).collect())
}

/// The error for a chain that was already added. `place` is the path of a home directory or a
/// member list.
pub(crate) fn already_added(place: &Path, chain: &ChainId) -> Failure {
    Failure::refused(format!(
        "{} already has chain {chain} with this key. If another signer has used the key in the \
         meantime, stop that signer permanently and stop all cosigners. On each cosigner, put the \
         [[chain]] and [[validator]] tables back into cosigner.toml, run `cosigner state import` \
         with the other signer's state file (or raise the watermark to a height that the chain \
         has not reached), and only then start the cosigners",
        place.display()
    ))
}

/// Runs one step in every home directory. On failure, reports how many have completed it.
fn run_step<'h>(
    changes: &[Change<'h>],
    step: impl Fn(&Change<'h>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for (done, change) in changes.iter().enumerate() {
        step(change).map_err(|failure| {
            Failure::failed(format!(
                "{}: {}. This step was completed in {done} of {} home directories, and every \
                 cosigner can still start. Fix the cause, then run the same command again to \
                 continue",
                change.home.root().display(),
                failure.message,
                changes.len()
            ))
        })?;
    }
    Ok(())
}

/// Applies the changes one step at a time across all home directories, so that none of them lists
/// the chain before all have their shares.
pub(crate) fn write_all(changes: &[Change<'_>], hooks: &Hooks) -> Result<(), Failure> {
    run_step(changes, |change| change.write_watermark_and_share(hooks))?;
    run_step(changes, Change::write_list)?;
    run_step(changes, Change::write_settings)
}
