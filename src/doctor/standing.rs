//! Reports the validator's standing on a chain: whether it is in the validator set, close to being
//! jailed, jailed or tombstoned.

use super::{Check, Finding};
use crate::rpc::{RpcUrls, StandingReader, block_on};
use crate::standing::Standing;
use crate::types::{ChainId, PublicKey, UnixMillis};

/// Reads the standing from an RPC. Returns `None` if the chain has no slashing module, or if the
/// RPC fails. `compare_with_chain` already reports a failing RPC.
pub fn read_standing(urls: &RpcUrls, chain: &ChainId, key: &PublicKey) -> Option<Standing> {
    block_on(StandingReader::new(urls, chain, key).ok()?.read()).ok()?.ok()
}

/// Grades the standing. Only a tombstone is a problem, because a validator may join the set after
/// its cosigners have gone live.
pub fn check_standing(chain: &str, standing: &Standing, now: UnixMillis) -> Finding {
    let advice = standing.exclusion(chain, now.0 / 1000).or_else(|| standing.jail_warning(chain));
    let Some(advice) = advice else {
        return Finding::ok(Check::Standing, format!("chain {chain}: the standing is {standing}"));
    };

    let grade = if standing.is_tombstoned() { Finding::problem } else { Finding::warning };
    grade(Check::Standing, format!("chain {chain}: {}", advice.text), advice.remedy)
}
