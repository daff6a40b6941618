//! Reports the validator's standing on a chain: whether it is in the validator set, close to being
//! jailed, jailed or tombstoned.

use std::time::Duration;

use cosigner_engine::chain::{RpcError, RpcUrls};
use cosigner_engine::standing::{Advice, Standing};
use cosigner_monitor::Code;
use cosigner_net::rpc::{ChainReader, StandingError, StandingReader};

use super::{Check, Finding};
use crate::types::{ChainId, PublicKey, UnixMillis};

/// Reads the standing from the first RPC that shows it. Returns `None` if the chain has no slashing
/// module, or if no node of the chain responds, which `compare_with_chain` reports.
pub async fn read_standing(
    rpcs: impl Iterator<Item = RpcUrls>,
    chain: &ChainId,
    key: &PublicKey,
) -> Result<Option<Standing>, RpcError> {
    let mut result = Ok(None);
    for urls in rpcs {
        match read_from(&urls, chain, key).await {
            Ok(standing) => return Ok(Some(standing)),
            Err(StandingError::Unreadable(error)) => result = Err(error),
            Err(StandingError::NoNode(_) | StandingError::NoModule) => {}
        }
    }
    result
}

async fn read_from(
    urls: &RpcUrls,
    chain: &ChainId,
    key: &PublicKey,
) -> Result<Standing, StandingError> {
    let standing = StandingReader::new(urls, chain, key).map_err(RpcError::Failed)?.read().await?;

    let blocks = ChainReader::new(urls, Duration::ZERO, chain, key).map_err(RpcError::Failed)?;
    let is_in_set = blocks.is_in_set(standing.height).await == Ok(Some(true));
    Ok(if is_in_set { standing.in_validator_set() } else { standing })
}

/// Looks for a staged key in the latest validator set, which also works without the Cosmos SDK.
/// Returns `None` if no node of the chain has caught up, which `compare_with_chain` reports.
pub async fn check_staged_key(
    rpcs: impl Iterator<Item = RpcUrls>,
    chain: &ChainId,
    key: &PublicKey,
) -> Option<Finding> {
    let mut unknown = None;
    for urls in rpcs {
        let Ok(blocks) = ChainReader::new(&urls, Duration::ZERO, chain, key) else { continue };
        let status = blocks.status().await.ok().filter(|status| !status.is_catching_up);
        let Some(status) = status else { continue };

        let reason = match blocks.is_in_set(status.latest).await {
            Ok(Some(is_in_set)) => return Some(grade_staged_key(chain, key, is_in_set)),
            Ok(None) => "the node has pruned the set".to_owned(),
            Err(error) => error.to_string(),
        };
        unknown = Some(Finding::warning(
            Check::Standing,
            format!("chain {chain}: cannot tell whether the staged key is a validator's: {reason}"),
            "use an RPC that offers /validators",
        ));
    }
    unknown
}

fn grade_staged_key(chain: &ChainId, key: &PublicKey, is_in_set: bool) -> Finding {
    let subject = format!("chain {chain}: the staged key {}", hex::encode_upper(key.address()));
    if is_in_set {
        return Finding::ok(Check::Standing, format!("{subject} is in the validator set"));
    }

    let finding = Finding::warning(
        Check::Standing,
        format!("{subject} is not in the validator set"),
        "this is expected for a validator that is new, jailed or inactive. Otherwise the key is the \
         wrong one, so do not stop the old signer",
    );
    Finding { code: Some(Code::NotInSet), ..finding }
}

pub fn unreadable_standing(chain: &ChainId, error: &RpcError) -> Finding {
    let Advice { text, remedy, .. } = Advice::unreadable(&error.to_string());
    Finding::warning(Check::Standing, format!("chain {chain}: {text}"), remedy)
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
