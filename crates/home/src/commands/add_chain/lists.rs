//! Adds a key to a member list (`cluster.toml`), and checks that home directories and member lists
//! belong together.

use std::collections::BTreeMap;
use std::path::Path;

use cosigner_core::fs::shell_quote;
use cosigner_core::types::{ChainId, Cluster, ClusterKey, MemberId, PublicKey, members_and_verb};

use super::{LockedHome, already_added};
use crate::failure::Failure;

/// Returns the next version of `list`, with `key` added or replacing the chain's current key.
///
/// New shares of the same key get a later generation, because the members may have retired the
/// earlier ones.
pub(crate) fn extended(list: &Cluster, key: ClusterKey) -> Result<Cluster, Failure> {
    let signers = list.signers();
    let without_share: Vec<&MemberId> =
        list.members().keys().filter(|member| !signers.contains(member)).collect();
    if !without_share.is_empty() {
        let have = members_and_verb(without_share, "has", "have");
        return Err(Failure::refused(format!(
            "{have} no share of the existing keys, but all keys must be held by the same \
             cosigners. First finish the membership change with `cosigner reshare --add`. To undo \
             it instead, see `member remove` in docs/reference/commands.md"
        )));
    }

    let listed = list.keys().get(&key.chain);
    let previous =
        listed.filter(|listed| key.threshold.is_some() && listed.public_key == key.public_key);
    let generation =
        previous.map_or(0, |listed| listed.generation.saturating_add(1)).max(key.generation);
    list.with_key(ClusterKey { generation, ..key }).map_err(Failure::refused)
}

/// Refuses a different key for a chain that this cosigner serves.
pub(crate) fn check_same_key(
    home: &Path,
    list: &Cluster,
    chain: &ChainId,
    key: &PublicKey,
) -> Result<(), Failure> {
    match list.keys().get(chain) {
        Some(listed) if listed.public_key != *key => Err(different_key_failure(home, chain)),
        _ => Ok(()),
    }
}

fn different_key_failure(home: &Path, chain: &ChainId) -> Failure {
    Failure::refused(format!(
        "{} already serves chain {chain} with a different key or threshold. If the validator has a \
         new key, first run `cosigner chain remove --chain-id {quoted_chain}`. If the cosigners \
         are stopped, remove its [[chain]] and [[validator]] tables from every cosigner.toml \
         instead. The shares of the old key are kept",
        home.display(),
        quoted_chain = shell_quote(&chain)
    ))
}

/// How far the addition of a chain has progressed in a cluster. Each variant holds the home
/// directory with the newest member list.
pub(super) enum AdditionProgress<'h> {
    /// All member lists are identical. They do not have this key, and no cosigner serves the chain
    /// with another one.
    New(&'h LockedHome),
    /// An interrupted run has already added the key to some member lists.
    Interrupted(&'h LockedHome),
}

/// Compares the member lists in `homes`, which must hold one home directory of each member.
/// `is_same_key` says whether a listed key is the one that is being added.
pub(super) fn addition_progress<'h>(
    homes: &'h [LockedHome],
    chain: &ChainId,
    is_same_key: impl Fn(&ClusterKey) -> bool,
) -> Result<AdditionProgress<'h>, Failure> {
    let mut by_member: BTreeMap<_, &LockedHome> = BTreeMap::new();
    for home in homes {
        if let Some(other) = by_member.insert(home.me, home) {
            return Err(Failure::usage(format!(
                "{} and {} both belong to cosigner {}. List each cosigner's home directory once",
                other.root().display(),
                home.root().display(),
                home.me
            )));
        }
    }

    let newest = homes.iter().max_by_key(|home| home.list.serial());
    let newest = newest
        .ok_or_else(|| Failure::usage("--join needs the home directories of all cosigners"))?;
    for home in homes {
        if home.list.members_hash() != newest.list.members_hash() {
            return Err(lists_differ(newest, home));
        }
    }

    let members = newest.list.members();
    if let Some(&absent) = members.keys().find(|member| !by_member.contains_key(member)) {
        return Err(Failure::usage(format!(
            "--join needs the home directories of all {} cosigners, but cosigner {absent} is \
             missing. If they are on other machines, use `cosigner split-key --members \
             cluster.toml` for a split key. For a whole key, see docs/chains.md",
            members.len()
        )));
    }

    let listed = newest.list.keys().get(chain);
    let Some(key) = listed.filter(|key| is_same_key(key)) else {
        if let Some(home) = homes.iter().find(|home| listed.is_some() && home.serves(chain)) {
            return Err(different_key_failure(home.root(), chain));
        }
        return match homes.iter().find(|home| home.list != newest.list) {
            Some(_) if listed.is_some() => Err(Failure::refused(format!(
                "cluster.toml in {} already has chain {chain} with a different key or threshold, \
                 from an unfinished command. First run that command again with its original key",
                newest.root().display()
            ))),
            Some(other) => Err(lists_differ(newest, other)),
            None => Ok(AdditionProgress::New(newest)),
        };
    };

    for home in homes.iter().filter(|home| home.list != newest.list) {
        // An older list may differ from the newest only by this addition.
        if extended(&home.list, key.clone())? != newest.list {
            return Err(lists_differ(newest, home));
        }
    }

    if homes.iter().all(|home| home.serves(chain)) {
        return Err(already_added(newest.root(), chain));
    }
    Ok(AdditionProgress::Interrupted(newest))
}

fn lists_differ(newer: &LockedHome, other: &LockedHome) -> Failure {
    Failure::refused(format!(
        "{} and {} have different cluster.toml files (membership versions {} and {}). The file \
         must be identical on all cosigners. Finish the change that created the newer file, or \
         copy the newer file over the older one",
        newer.root().display(),
        other.root().display(),
        newer.list.serial(),
        other.list.serial()
    ))
}

/// Returns whether a home directory should adopt the list `next`. Returns `false` if its own list
/// is at least as new and already has the key.
pub(super) fn adopts_list(
    home: &LockedHome,
    next: &Cluster,
    chain: &ChainId,
) -> Result<bool, Failure> {
    let own = &home.list;
    let root = home.root().display();
    if own.members_hash() != next.members_hash() {
        return Err(home.other_cluster());
    }

    if next.serial() > own.serial() {
        let must_stay_unchanged = |known: &&ChainId| *known != chain || home.serves(chain);
        let mut protected_chains = own.keys().keys().filter(must_stay_unchanged);
        let changed_chain =
            protected_chains.find(|known| own.key_hash(known) != next.key_hash(known));
        return match changed_chain {
            None => Ok(true),
            Some(changed_chain) => Err(Failure::refused(format!(
                "{root}: the new member list (membership version {}) does not match the current \
                 one for chain {changed_chain}, because it was created from an outdated \
                 cluster.toml. Split the key again with the current cluster.toml",
                next.serial()
            ))),
        };
    }

    let own_key_hash = own.key_hash(chain);
    if own_key_hash.is_some() && own_key_hash == next.key_hash(chain) {
        return Ok(false);
    }

    let difference = match own_key_hash {
        Some(_) => "has a different key or different shares for",
        None => "does not have",
    };
    Err(Failure::refused(format!(
        "{root}: the key was prepared for membership version {}, but this cosigner has version {}, \
         which {difference} chain {chain}. Split the key again with the current cluster.toml",
        next.serial(),
        own.serial()
    )))
}
