//! Selects the chain that a command applies to, and refuses a dangerous default (I2).

use std::collections::BTreeSet;

use cosigner_core::fs::shell_quote;
use cosigner_core::types::{ChainId, PublicKey};
use cosigner_core::watermark::{Stored, list};

use crate::directory::Home;
use crate::failure::Failure;
use crate::load::{LockedState, consensus_keys};

/// Returns the named chain, or the only chain, with its key. An ambiguous choice is refused, so
/// that a state meant for one chain never activates another.
pub fn chosen_key(home: &Home, named: Option<&ChainId>) -> Result<(ChainId, PublicKey), Failure> {
    let keys = consensus_keys(home)?;
    let only = if keys.len() == 1 { keys.keys().next() } else { None };
    let chain = named.or(only).ok_or_else(|| ambiguous_chain(keys.keys()))?;
    check_unambiguous_chain(home, named, chain, |_| true)?;
    let key = keys.get(chain).ok_or_else(|| unknown_chain(chain, keys.keys()))?;
    Ok((chain.clone(), key.clone()))
}

/// Returns the selected chain and its key. Without `--chain-id`, selects the only configured chain,
/// or else the only chain that has a key.
pub(super) fn select_key<'c>(
    locked: &'c LockedState,
    named: Option<&ChainId>,
) -> Result<(&'c ChainId, &'c PublicKey), Failure> {
    let keys = &locked.keys;
    let only = match (locked.settings.chains.as_slice(), keys.len()) {
        ([served], _) => Some(&served.id),
        (_, 1) => keys.keys().next(),
        _ => None,
    };
    let chain = named.or(only).ok_or_else(|| ambiguous_chain(keys.keys()))?;

    keys.get_key_value(chain).ok_or_else(|| {
        let mut unknown = unknown_chain(chain, keys.keys());
        // Only a standalone signer has no state database.
        if locked.state.is_none() {
            unknown.message.push_str(
                ". If the chain was removed, first add its [[chain]] table back to cosigner.toml",
            );
        }
        unknown
    })
}

/// Requires `--chain-id` if a wrong default would be dangerous, because the operator may mean a
/// chain that was removed from the settings.
///
/// Fails if [`select_key`] chose `chain` by default and `would_harm` holds for the watermark of
/// another chain.
pub(super) fn check_unambiguous_chain(
    home: &Home,
    named: Option<&ChainId>,
    chain: &ChainId,
    would_harm: impl Fn(&Stored) -> bool,
) -> Result<(), Failure> {
    let all: Vec<Stored> = list(&home.watermarks())?.into_iter().flatten().collect();
    if named.is_none() && all.iter().any(|other| other.chain != *chain && would_harm(other)) {
        let chains: BTreeSet<&ChainId> = all.iter().map(|stored| &stored.chain).collect();
        return Err(ambiguous_chain(chains.into_iter()));
    }
    Ok(())
}

/// The error for an unknown chain ID. It lists the known chains.
pub fn unknown_chain<'c>(chain: &ChainId, known: impl Iterator<Item = &'c ChainId>) -> Failure {
    match names(known) {
        known if known.is_empty() => no_chain(),
        known => Failure::usage(format!(
            "--chain-id {chain}: unknown chain. This cosigner has: {known}",
            chain = shell_quote(&chain)
        )),
    }
}

/// The error that asks the operator to choose one of several chains.
fn ambiguous_chain<'c>(known: impl Iterator<Item = &'c ChainId>) -> Failure {
    match names(known) {
        known if known.is_empty() => no_chain(),
        known => {
            Failure::usage(format!("several chains found, so pass --chain-id with one of: {known}"))
        }
    }
}

pub fn no_chain() -> Failure {
    Failure::usage("this cosigner has no chain yet, so it has no key or watermark")
}

fn names<'c>(chains: impl Iterator<Item = &'c ChainId>) -> String {
    chains.map(ChainId::as_str).collect::<Vec<_>>().join(", ")
}
