//! Simulates a chain with a single validator: a proposal, a prevote and a precommit at each height.

use std::fmt;
use std::time::Duration;

use crate::privval::{Fields, VoteKind};
use crate::types::PublicKey;
use tokio::time::Instant;

use super::content::{self, WrongSignature};
use super::{Fault, Node, Outcome};

#[derive(Clone, Debug)]
pub struct Plan {
    /// The first height.
    pub height: i64,
    /// The number of heights; `None` for no limit.
    pub blocks: Option<u64>,
    /// The delay between heights.
    pub interval: Duration,
    /// Length in bytes of each height's vote extension; `None`: extensions are off.
    pub extension_bytes: Option<usize>,
    /// The key that the signer must have; `None` accepts the first key that it reports.
    pub public_key: Option<PublicKey>,
    /// How long one height may take, including all rounds and reconnections.
    pub height_timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct Block {
    pub height: i64,
    /// The round that all three signatures are from.
    pub round: i32,
    /// The latency of the proposal, prevote and precommit, including retries.
    pub took: [Duration; 3],
    /// The number of retries in all rounds.
    pub retries: u32,
    /// Error replies, each of which cost a round.
    pub refused: u32,
    /// Address of the signer's end of the connection.
    pub signer: String,
}

#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub blocks: u64,
    /// Verified signatures, those of extensions included.
    pub signatures: u64,
    /// The number of retries.
    pub retries: u64,
    /// Error replies.
    pub refused: u64,
    pub connections: u32,
    /// The latency of each request, unsorted.
    pub took: Vec<Duration>,
}

#[derive(Debug, thiserror::Error)]
pub enum DriveError {
    /// The signer returned an invalid signature.
    #[error(transparent)]
    Wrong(#[from] WrongSignature),
    #[error("the signer's key is {found:?}, not {expected:?}")]
    Key {
        /// The configured key, or the one that the signer reported earlier.
        expected: PublicKey,
        /// The key that the signer reports now.
        found: PublicKey,
    },
    #[error("no block at height {height} within {} s. Last error: {reason}", timeout.as_secs())]
    Stalled { height: i64, timeout: Duration, reason: String },
}

/// Runs the plan, and calls `on_block` for every finished height. The blocks that `summary` already
/// counts are included in `plan.blocks`.
pub async fn drive(
    node: &mut Node,
    plan: &Plan,
    summary: &mut Summary,
    mut on_block: impl FnMut(&Block),
) -> Result<(), DriveError> {
    let mut key = plan.public_key.clone();
    let mut height = plan.height;
    while plan.blocks.is_none_or(|blocks| summary.blocks < blocks) {
        let started_at = Instant::now();
        let mut round = 0;
        let mut refused = 0;
        let mut failures =
            Failures { retries: 0, last_error: "no signer has connected".to_owned() };

        let took = loop {
            let step = one_round(node, plan, &mut key, (height, round), &mut failures);
            let remaining = plan.height_timeout.saturating_sub(started_at.elapsed());
            let reason = match tokio::time::timeout(remaining, step).await {
                Ok(Ok(took)) => break took,
                Ok(Err(RoundError::Stop(error))) => return Err(error),
                Ok(Err(RoundError::Refused(reason))) => {
                    refused += 1;
                    // On a larger chain, the round would pass without this validator's vote.
                    tokio::time::sleep(Duration::from_millis(500)).await;
                    reason
                }
                Ok(Err(RoundError::Unanswered(reason))) => reason,
                Err(_) => failures.last_error.clone(),
            };

            summary.connections = node.accepted();
            if started_at.elapsed() >= plan.height_timeout {
                return Err(DriveError::Stalled { height, timeout: plan.height_timeout, reason });
            }
            round += 1;
        };

        let signer = node.wire().map(|wire| wire.signer.clone()).unwrap_or_default();
        let extensions = u64::from(plan.extension_bytes.is_some());
        let retries = failures.retries;
        summary.blocks += 1;
        summary.signatures += 3 + extensions;
        summary.retries += u64::from(retries);
        summary.refused += u64::from(refused);
        summary.connections = node.accepted();
        summary.took.extend(took);

        on_block(&Block { height, round, took, retries, refused, signer });
        height += 1;
        node.idle(plan.interval).await;
    }
    Ok(())
}

/// The failed attempts at one height.
struct Failures {
    retries: u32,
    last_error: String,
}

/// Why a round did not finish.
enum RoundError {
    Stop(DriveError),
    Refused(String),
    Unanswered(String),
}

async fn one_round(
    node: &mut Node,
    plan: &Plan,
    key: &mut Option<PublicKey>,
    (height, round): (i64, i32),
    failures: &mut Failures,
) -> Result<[Duration; 3], RoundError> {
    let key = confirm_key(node, key, failures).await?;
    let block = content::block(height.cast_unsigned());
    let extension = plan.extension_bytes.map(|length| vec![0xe7; length]);

    let mut took = [Duration::ZERO; 3];
    for (step, took) in took.iter_mut().enumerate() {
        // Build each message just before it is sent, so that it has its own timestamp.
        let fields: Fields = match step {
            0 => content::proposal(height, round, block.clone()),
            1 => content::vote(VoteKind::Prevote, height, round, block.clone()),
            _ => content::vote(VoteKind::Precommit, height, round, block.clone()),
        };
        let extension = extension.as_deref().filter(|_| fields.may_carry_extension());

        let result = node.ask(&fields, extension).await;
        failures.retries += result.retries;
        *took = result.took;

        match result.outcome {
            Outcome::Signed(signed) => {
                content::verify(node.chain(), &key, &fields, extension, &signed)
                    .map_err(|error| RoundError::Stop(error.into()))?;
            }
            Outcome::Refused { description, .. } => return Err(RoundError::Refused(description)),
            Outcome::Unanswered(reason) => return Err(RoundError::Unanswered(reason)),
        }
    }

    Ok(took)
}

/// Requests the public key, as consensus does at each height, and checks that it has not changed.
async fn confirm_key(
    node: &mut Node,
    known: &mut Option<PublicKey>,
    failures: &mut Failures,
) -> Result<PublicKey, RoundError> {
    let found = loop {
        match node.public_key().await {
            Ok(found) => break found,
            Err(Fault::NoSigner) => {}
            Err(fault) => {
                failures.retries += 1;
                failures.last_error = fault.to_string();
                tokio::time::sleep(super::RETRY_INTERVAL).await;
            }
        }
    };

    match known {
        Some(expected) if *expected != found => {
            let expected = expected.clone();
            Err(RoundError::Stop(DriveError::Key { expected, found }))
        }
        _ => Ok(known.insert(found).clone()),
    }
}

impl Summary {
    /// The latency that this fraction of all requests (such as 0.99) did not exceed.
    pub fn percentile(&self, fraction: f64) -> Duration {
        let mut sorted = self.took.clone();
        sorted.sort_unstable();
        let rank = (fraction * sorted.len() as f64).ceil() as usize;
        sorted.get(rank.saturating_sub(1)).copied().unwrap_or_default()
    }
}

impl fmt::Display for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [proposal, prevote, precommit] = self.took.map(milliseconds);
        let Self { height, round, retries, refused, signer, .. } = self;

        write!(f, "height={height} round={round} ")?;
        write!(
            f,
            "proposal_ms={proposal:.2} prevote_ms={prevote:.2} precommit_ms={precommit:.2} "
        )?;
        write!(f, "retries={retries} refused={refused}")?;
        if signer.is_empty() { Ok(()) } else { write!(f, " signer={signer}") }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { blocks, signatures, retries, refused, connections, .. } = self;
        write!(f, "summary blocks={blocks} signatures={signatures} ")?;
        write!(f, "retries={retries} refused={refused} connections={connections} ")?;
        let [p50, p90, p99] =
            [0.5, 0.9, 0.99].map(|fraction| milliseconds(self.percentile(fraction)));
        write!(f, "p50_ms={p50:.2} p90_ms={p90:.2} p99_ms={p99:.2}")
    }
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
