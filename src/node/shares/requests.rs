//! Leads all cosigners through an operator's request to create, import or reshare a key.

use tokio::sync::mpsc::UnboundedSender;
use tracing::info;

use super::maker::ShareMaker;
use crate::call::{Call, CallError};
use crate::config::rpc_line;
use crate::custody::{Adoption, CustodyError, ReshareRequest, Shard};
use crate::node::control::{CreatedShares, GenerateKey, Reshare, ShareProgress};
use crate::types::{Algorithm, ClusterKey, name_members};

/// A plain reshare needs no operator's approval, unless a cosigner knows different share holders
/// than the rest. This is the remedy for that case.
const STALE_HOLDERS_REMEDY: &str = "If a cosigner's keys/ directory is from before a membership change, replace that cosigner \
     with `cosigner propose --replace`, using an empty home directory (see docs/membership.md)";

type Replies = UnboundedSender<ShareProgress>;

pub(in crate::node) trait ShareRequest:
    Call<Reply = ShareProgress> + 'static
{
    /// Carries the request out, and reports each step on `replies`.
    fn run(
        self,
        maker: &ShareMaker,
        replies: &Replies,
    ) -> impl Future<Output = Result<(), CallError>> + Send;
}

impl From<CustodyError> for CallError {
    fn from(error: CustodyError) -> Self {
        Self::failed(error)
    }
}

fn step_reporter(replies: &Replies) -> impl Fn(String) + Send + Sync {
    // The client may have disconnected.
    |what| drop(replies.send(ShareProgress::Step { what }))
}

fn report_key(replies: &Replies, key: &ClusterKey) {
    let (threshold, members) = key.threshold.map_or((1, 1), |split| (split.t(), split.n()));
    let chain = key.chain.to_string();
    let public_key = key.public_key.base64();
    let shares =
        CreatedShares { chain, public_key, threshold, members, generation: key.generation };
    drop(replies.send(ShareProgress::Shares(shares)));
}

impl ShareRequest for GenerateKey {
    async fn run(self, maker: &ShareMaker, replies: &Replies) -> Result<(), CallError> {
        let Self { chain, threshold, is_bls, rpc } = self;
        let algorithm = if is_bls { Algorithm::Bls12381 } else { Algorithm::Ed25519 };
        let order =
            format!("generate a new {algorithm} key for chain {chain}; threshold {threshold}");
        info!(order, "new shares requested");

        let report_step = step_reporter(replies);
        let key = maker.new_key(&chain, (threshold, algorithm), &report_step).await?;
        if let Some(urls) = &rpc {
            let holders = key.verifying_shares.keys();
            maker.offer_settings(&chain, holders, &rpc_line(urls), &report_step).await;
        }
        report_key(replies, &key);
        Ok(())
    }
}

impl ShareRequest for Shard {
    async fn run(self, maker: &ShareMaker, replies: &Replies) -> Result<(), CallError> {
        info!(order = "import a shard", chain = %self.chain(), "new shares requested");
        let report_step = step_reporter(replies);
        match maker.adopt(self, &report_step).await? {
            Adoption::Done(key) => report_key(replies, &key),
            Adoption::Waiting(missing) => missing
                .iter()
                .for_each(|(member, reason)| report_step(format!("cosigner {member} {reason}"))),
        }
        Ok(())
    }
}

impl ShareRequest for Reshare {
    async fn run(self, maker: &ShareMaker, replies: &Replies) -> Result<(), CallError> {
        info!(order = describe_reshare(&self), "new shares requested");
        let Self { chain, threshold, with, without } = self;
        let request = &ReshareRequest { threshold, add: with, remove: without };
        let report_step = &step_reporter(replies);

        let is_single_chain = chain.is_some();
        if is_single_chain && request.changes_holders() {
            return Err(CallError::failed(
                "a membership change applies to all keys. Run the command without \
             --chain-id",
            ));
        }

        let chains = match chain {
            Some(chain) => vec![chain],
            None => maker.vault().split_chains().await?,
        };

        // Approve all chains first, because the loop below returns at the first chain that has to wait
        // for other operators.
        for chain in &chains {
            maker.approve_reshare(chain, request).await?;
        }

        for chain in chains {
            match maker.reshare(&chain, request, report_step).await {
                Ok(key) => report_key(replies, &key),
                // Such a key no longer signs, and must not block the other keys.
                Err(error @ CustodyError::TooFewHolders { .. })
                    if !is_single_chain && !maker.vault().serves(&chain) =>
                {
                    report_step(format!(
                        "skipped chain {chain}: {error}. If the chain has ended, run `cosigner member \
                     drop-key {chain}` on each cosigner"
                    ))
                }
                Err(error) => {
                    return match error.waits_for_others() {
                        Some(message) if *request != ReshareRequest::default() => {
                            report_step(message);
                            Ok(())
                        }
                        Some(_) => Err(CallError::Failed(format!(
                            "chain {chain}: {error}. {STALE_HOLDERS_REMEDY}"
                        ))),
                        None => Err(CallError::Failed(format!("chain {chain}: {error}"))),
                    };
                }
            }
        }

        Ok(())
    }
}

fn describe_reshare(Reshare { chain, threshold, with, without }: &Reshare) -> String {
    let mut parts = vec![match chain {
        Some(chain) => format!("reshare chain {chain}"),
        None => "reshare all split keys".to_owned(),
    }];
    parts.extend(threshold.map(|threshold| format!("threshold {threshold}")));
    if !with.is_empty() {
        parts.push(format!("add {}", name_members(with)));
    }
    if !without.is_empty() {
        parts.push(format!("remove {}", name_members(without)));
    }
    parts.join("; ")
}
