//! One more chain in homes that are stopped: for `split-key --join`, `init --join` and `share import`.
//!
//! Everything is checked before a byte is written. Then, in this order: watermark, share, `cluster.toml`,
//! `cosigner.toml`. With each step a home starts as before until the last one is done, and the same
//! command, run again, goes on where it ended.

mod home;
mod lists;

pub(super) use home::{Addition, Change, Floor, TakenHome};
pub(super) use lists::{check_unused, extended};

use std::collections::BTreeMap;
use std::path::Path;

use super::Failure;
use super::provision::NewKey;
use crate::config::{ConfigError, render_cluster};
use crate::key_share::KeyShare;
use crate::types::{ChainId, ClusterKey, MemberId, Threshold};
use lists::{Joined, joined};

/// Adds a key's chain to the homes of all members, and gives a line for each home. `make` gives the key as the
/// member list has it, and each member's share; a list that has the key already, since the command ended early, is
/// finished as it is.
pub(super) fn add_to_all(
    homes: &[TakenHome],
    key: &NewKey<'_>,
    threshold: Option<Threshold>,
    warnings: &[String],
    make: impl FnOnce() -> Result<(ClusterKey, BTreeMap<MemberId, KeyShare>), Failure>,
) -> Result<String, Failure> {
    let chain = &key.args.chain_id;
    let fits =
        |listed: &ClusterKey| listed.public_key == key.public_key && listed.threshold == threshold;
    let state = joined(homes, chain, fits)?;
    super::warn(warnings);
    let (list, list_text, mut shares) = match state {
        Joined::Begun(home) => (home.list.clone(), home.list_text.clone(), BTreeMap::new()),
        Joined::New(home) => {
            for home in homes {
                home.keystore.check_finished(&home.list).map_err(Failure::refused)?;
            }
            let (listed, shares) = make()?;
            let list = extended(&home.list, listed)?;
            let text = render_cluster(&list);
            (list, text, shares)
        }
    };
    let settings = key.settings().render();
    let mut changes = Vec::with_capacity(homes.len());
    for home in homes {
        changes.push(home.plan(Addition {
            chain,
            list: &list,
            list_text: &list_text,
            settings: &settings,
            share: shares.remove(&home.me),
            floor: Floor::Begin(key.record.clone()),
        })?);
    }
    write_all(&changes)?;
    Ok(changes.iter().map(Change::line).collect())
}

/// `place` is a home or a member list.
pub(super) fn has_already(place: &Path, chain: &ChainId) -> Failure {
    Failure::refused(format!(
        "{} already has chain {chain} with this key. If another signer has used the key in the \
         meantime, stop that signer permanently and stop all cosigners. On each cosigner, put the \
         [[chain]] and [[validator]] tables back into cosigner.toml. Then run `cosigner state \
         import` with the other signer's state file, or `cosigner state raise` with a height that \
         the chain has not reached. Finally, start the cosigners",
        place.display()
    ))
}

pub(super) fn would_be_invalid(chain: &ChainId, why: &ConfigError) -> Failure {
    Failure::usage(format!(
        "adding chain {chain} would make cosigner.toml invalid: {why}. Nothing was changed. Fix \
         the file and try again. If it has the line `validator = []`, remove that line"
    ))
}

/// Carries out one step in all homes, and says in how many it was done if one fails.
fn in_all<'h>(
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

/// Makes every change, step by step in all homes: no home names the chain before all have their shares.
pub(super) fn write_all(changes: &[Change<'_>]) -> Result<(), Failure> {
    in_all(changes, Change::secure)?;
    in_all(changes, Change::write_list)?;
    in_all(changes, Change::write_settings)
}
