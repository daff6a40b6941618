//! Member lists: the next edition, and whether homes and lists belong together.

use std::collections::BTreeMap;
use std::path::Path;

use super::{TakenHome, has_already};
use crate::backend::ConsensusKeys;
use crate::cli::Failure;
use crate::types::{ChainId, Cluster, ClusterKey, MemberId, PublicKey, members_and_verb};

/// The next edition of a list, with one more key, or another one for a chain that has one. New shares of the same key are a
/// later generation: members may give none of the earlier ones any more.
pub(in crate::cli) fn extended(list: &Cluster, key: ClusterKey) -> Result<Cluster, Failure> {
    let signers = list.signers();
    let idle: Vec<&MemberId> = list.members().keys().filter(|it| !signers.contains(it)).collect();
    if !idle.is_empty() {
        let have = members_and_verb(idle, "has", "have");
        return Err(Failure::refused(format!(
            "{have} no share of the existing keys, but all keys must be held by the same \
             cosigners. First finish the membership change with `cosigner reshare --add`, or undo \
             it with `cosigner member remove`"
        )));
    }
    let listed = list.keys().get(&key.chain);
    let former = listed.filter(|it| key.threshold.is_some() && it.public_key == key.public_key);
    let generation = former.map_or(0, |it| it.generation.saturating_add(1)).max(key.generation);
    list.with_key(ClusterKey { generation, ..key }).map_err(Failure::refused)
}

/// Refuses a key that this home uses for another chain, and another key for a chain that it serves. Chains that were
/// taken out of `cosigner.toml` do not count.
pub(in crate::cli) fn check_unused(
    home: &Path,
    list: &Cluster,
    serves: impl Fn(&ChainId) -> bool,
    chain: &ChainId,
    key: &PublicKey,
) -> Result<(), Failure> {
    let served = list.keys().iter().filter(|(listed, _)| serves(listed));
    let (own, others): (Vec<_>, Vec<_>) = served.partition(|(listed, _)| *listed == chain);
    if own.iter().any(|(_, listed)| listed.public_key != *key) {
        return Err(serves_otherwise(home, chain));
    }
    // By its point: the same key under the name of another algorithm is the same key.
    let others = others.into_iter().map(|(chain, listed)| (chain, &listed.public_key));
    match ConsensusKeys::new(others).chain_of(key) {
        Some(known) => Err(Failure::refused(format!(
            "{}: this cosigner already uses this key for chain {known}. Each chain needs its own \
             key, or one chain's signer could be used against the other chain. If {known} has \
             ended and continues under a new chain ID, first run `cosigner chain remove --chain-id \
             {known}`. If the cosigners are stopped, remove its [[chain]] and [[validator]] tables \
             from every cosigner.toml instead",
            home.display()
        ))),
        None => Ok(()),
    }
}

fn serves_otherwise(home: &Path, chain: &ChainId) -> Failure {
    Failure::refused(format!(
        "{} already serves chain {chain} with a different key or threshold. If the validator has a \
         new key, first run `cosigner chain remove --chain-id {chain}`. If the cosigners are \
         stopped, remove its [[chain]] and [[validator]] tables from every cosigner.toml instead. \
         The shares of the old key are kept",
        home.display()
    ))
}

/// What the lists of all homes of a cluster say about a chain, with the home that has the newest.
pub(super) enum Joined<'h> {
    /// None has it, or none serves it any more, and all are the same.
    New(&'h TakenHome),
    /// Some have it: it was begun and not finished.
    Begun(&'h TakenHome),
}

/// Looks at the lists of all homes, one of each member. `fits` says whether the key that one has for
/// the chain is the one that is to be added.
pub(super) fn joined<'h>(
    homes: &'h [TakenHome],
    chain: &ChainId,
    fits: impl Fn(&ClusterKey) -> bool,
) -> Result<Joined<'h>, Failure> {
    let mut of_member: BTreeMap<_, &TakenHome> = BTreeMap::new();
    for home in homes {
        if let Some(other) = of_member.insert(home.me, home) {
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
            return Err(different(newest, home));
        }
    }
    let members = newest.list.members();
    if let Some(&absent) = members.keys().find(|member| !of_member.contains_key(member)) {
        return Err(Failure::usage(format!(
            "--join needs the home directories of all {} cosigners, but cosigner {absent} is \
             missing. If they are on other machines, use `cosigner split-key --members \
             cluster.toml` for a split key. For a whole key, see docs/chains.md",
            members.len()
        )));
    }
    let listed = newest.list.keys().get(chain);
    let Some(key) = listed.filter(|key| fits(key)) else {
        if let Some(home) = homes.iter().find(|home| listed.is_some() && home.serves(chain)) {
            return Err(serves_otherwise(home.root(), chain));
        }
        return match homes.iter().find(|home| home.list != newest.list) {
            Some(_) if listed.is_some() => Err(Failure::refused(format!(
                "cluster.toml in {} already has chain {chain} with a different key or threshold, \
                 from an unfinished command. First run that command again with its original key",
                newest.root().display()
            ))),
            Some(other) => Err(different(newest, other)),
            None => Ok(Joined::New(newest)),
        };
    };
    for home in homes.iter().filter(|home| home.list != newest.list) {
        // Nothing but the one step that is being made.
        if extended(&home.list, key.clone())? != newest.list {
            return Err(different(newest, home));
        }
    }
    if homes.iter().all(|home| home.serves(chain)) {
        return Err(has_already(newest.root(), chain));
    }
    Ok(Joined::Begun(newest))
}

fn different(newer: &TakenHome, other: &TakenHome) -> Failure {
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

/// Whether a home takes over a list that comes; `false` if it keeps its own, which has the key as well.
pub(super) fn takes_over(
    home: &TakenHome,
    next: &Cluster,
    chain: &ChainId,
) -> Result<bool, Failure> {
    let (own, root) = (&home.list, home.root().display());
    if own.members_hash() != next.members_hash() {
        return Err(home.other_cluster());
    }
    if next.serial() > own.serial() {
        let is_kept = |known: &&ChainId| *known != chain || home.serves(chain);
        let mut kept = own.keys().keys().filter(is_kept);
        let lost = kept.find(|known| own.key_hash(known) != next.key_hash(known));
        return match lost {
            None => Ok(true),
            Some(lost) => Err(Failure::refused(format!(
                "{root}: the new member list (membership version {}) does not match the current \
                 one for chain {lost}, because it was created from an outdated cluster.toml. Split \
                 the key again with the current cluster.toml",
                next.serial()
            ))),
        };
    }
    let present = own.key_hash(chain);
    if present.is_some() && present == next.key_hash(chain) {
        return Ok(false);
    }
    let present = match present {
        Some(_) => "has a different key or different shares for",
        None => "does not have",
    };
    Err(Failure::refused(format!(
        "{root}: the key was prepared for membership version {}, but this cosigner has version {}, \
         which {present} chain {chain}. Split the key again with the current cluster.toml",
        next.serial(),
        own.serial()
    )))
}
