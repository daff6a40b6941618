//! Leads all cosigners through an operator's request to create, import or reshare a key.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::fs::shell_quote;
use cosigner_core::types::{Algorithm, ChainId, ClusterKey, Threshold, name_members};
use cosigner_core::watermark::Record;
use cosigner_engine::call::{Call, CallError};
use cosigner_engine::custody::{Adoption, CustodyError, ReshareRequest, Shard, ShareStore as _};
use cosigner_engine::log::info;
use cosigner_engine::peer_call;
use cosigner_home::config::rpc_line;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;

use super::announcement::AnnounceKey;
use super::maker::ShareMaker;
use crate::control::{CreatedShares, GenerateKey, ImportShards, Reshare, ShareProgress};
use crate::lifecycle::reload::Reloader;
use crate::runtime::peer_calls::PeerCaller;
use crate::runtime::turn::Turn;

/// A plain reshare needs no operator's approval, unless a cosigner knows different share holders
/// than the rest. This is the remedy for that case.
const STALE_HOLDERS_REMEDY: &str = "If a cosigner's keys/ directory is from before a membership change, replace that cosigner \
     with `cosigner propose --replace`, using an empty home directory (see docs/membership.md)";

/// How long a request waits for those of other cosigners. A faulty peer must not block it forever.
const TURN_TIMEOUT: Duration = Duration::from_secs(300);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a waiting request reports, so that its command does not time out.
const TURN_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Asks whether the receiver is carrying out an operator's request for shares.
#[derive(Serialize, Deserialize)]
pub(crate) struct IsLeading;
peer_call!(IsLeading: "is_leading" => bool, Duration::from_secs(2));

/// Runs the operators' requests one at a time in the whole cluster, because a cosigner can take
/// part in only one DKG or reshare at a time.
pub(crate) struct ShareRequests {
    pub(crate) maker: Arc<ShareMaker>,
    pub(crate) peers: PeerCaller,
    reloader: Reloader,
    turn: Turn,
    running: Mutex<()>,
}

impl ShareRequests {
    pub(crate) fn new(maker: &Arc<ShareMaker>, peers: &PeerCaller, reloader: &Reloader) -> Self {
        let (maker, peers, reloader) = (Arc::clone(maker), peers.clone(), reloader.clone());
        Self { maker, peers, reloader, turn: Turn::default(), running: Mutex::default() }
    }

    pub(crate) async fn is_leading(&self, _: IsLeading) -> Result<bool, CallError> {
        Ok(self.is_running())
    }

    pub(crate) fn is_running(&self) -> bool {
        self.turn.is_wanted()
    }

    pub(crate) async fn run(
        &self,
        request: impl ShareRequest,
        replies: &Replies,
    ) -> Result<(), CallError> {
        let _running = self.running.lock().await;
        let report_step = step_reporter(replies);
        let started = Instant::now();
        let mut next_report = started + TURN_REPORT_INTERVAL;
        while let Err(first) = self.turn.take(&self.peers, &IsLeading).await
            && started.elapsed() < TURN_TIMEOUT
        {
            if Instant::now() > next_report {
                report_step(format!("waiting for a command on cosigner {first}"));
                next_report += TURN_REPORT_INTERVAL;
            }
            sleep(TURN_POLL_INTERVAL).await;
        }

        let result = request.run(self, replies).await;
        // Do this after a failure too, because the next attempt may need these peers.
        self.reloader.wait_until_peers_serve().await.into_iter().for_each(report_step);
        self.turn.give_up();
        result
    }
}

type Replies = UnboundedSender<ShareProgress>;

pub(crate) trait ShareRequest: Call<Reply = ShareProgress> + 'static {
    /// Carries the request out, and reports each step on `replies`.
    fn run(
        self,
        requests: &ShareRequests,
        replies: &Replies,
    ) -> impl Future<Output = Result<(), CallError>> + Send;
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

/// The key with which this process serves a chain. A request that would create it is then a
/// repetition, and needs no peer.
async fn served_key(maker: &ShareMaker, chain: &ChainId) -> Option<ClusterKey> {
    let local = maker.share_store().local_state(chain).await.ok().filter(|local| local.serves)?;
    local.cluster.keys().get(chain).cloned()
}

impl ShareRequest for GenerateKey {
    async fn run(self, requests: &ShareRequests, replies: &Replies) -> Result<(), CallError> {
        let maker = &requests.maker;
        let announcement = AnnounceKey(self.clone());
        let Self { chain, threshold, is_bls, rpc, .. } = self;
        let algorithm = if is_bls { Algorithm::Bls12381 } else { Algorithm::Ed25519 };
        let order =
            format!("generate a new {algorithm} key for chain {chain}; threshold {threshold}");
        info!(order, "new shares requested");

        let problems = announcement.send(maker.share_store(), &requests.peers).await;
        if !problems.is_empty() {
            return Err(CustodyError::Members(problems).into());
        }

        let report_step = step_reporter(replies);
        let is_wanted = |key: &ClusterKey| {
            key.threshold.map(Threshold::t) == Some(threshold)
                && key.public_key.algorithm() == algorithm
        };
        let key = match maker.new_key(&chain, (threshold, algorithm), &report_step).await {
            Err(error @ (CustodyError::HasKey(_) | CustodyError::Members(_))) => {
                let key = served_key(maker, &chain).await.filter(is_wanted).ok_or(error)?;
                // The cosigner that has generated the key may have withheld these URLs.
                if let Some(urls) = rpc {
                    maker.share_store().set_own_rpc(&chain, urls).await?;
                }
                report_key(replies, &key);
                return Ok(());
            }
            key => key?,
        };

        // A cosigner that restarted during the run has lost the announcement. It can still adopt
        // `rpc`, but the operator must add the other settings.
        if let Some(urls) = &rpc {
            let holders = key.verifying_shares.keys();
            maker.offer_settings(&chain, holders, &rpc_line(&urls.for_peers()), &report_step).await;
        }
        for (member, problem) in announcement.send(maker.share_store(), &requests.peers).await {
            report_step(format!("WARNING: check the settings of cosigner {member}: {problem}"));
        }
        report_key(replies, &key);
        Ok(())
    }
}

impl ShareRequest for ImportShards {
    async fn run(self, requests: &ShareRequests, replies: &Replies) -> Result<(), CallError> {
        let maker = &requests.maker;
        let report_step = step_reporter(replies);
        let is_single_chain = self.0.len() == 1;
        let mut errors = Vec::new();

        // One key's failure does not hold back the others.
        for shard in self.0 {
            let chain = shard.chain().clone();
            info!(order = "import a shard", %chain, "new shares requested");
            let prefix = if is_single_chain { String::new() } else { format!("chain {chain}: ") };
            let report_step = |what| report_step(format!("{prefix}{what}"));

            match import(maker, shard, &report_step).await {
                Ok(Adoption::Done(key)) => report_key(replies, &key),
                Ok(Adoption::Waiting(missing)) => {
                    report_step(CustodyError::Members(missing).to_string())
                }
                Err(error) => {
                    if !is_single_chain {
                        report_step("failed".to_owned());
                    }
                    errors.push(format!("{prefix}{error}"));
                }
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(CallError::Failed(errors.join("\n"))) }
    }
}

/// Imports one shard. If this process already serves the same key, and its watermark needs no
/// change, the import is a repetition. It then succeeds without waiting for the peers.
async fn import(
    maker: &ShareMaker,
    shard: Shard,
    report_step: &(impl Fn(String) + Send + Sync),
) -> Result<Adoption, CustodyError> {
    let past = shard.past();
    let is_repeat = |own: &Record| past.is_none_or(|past| past.is_repeated_by(own));
    let is_same = |key: &ClusterKey| key.public_key.as_bytes() == shard.public_key();
    let served = served_key(maker, shard.chain()).await.filter(is_same);

    match (maker.adopt(shard, report_step).await, served) {
        (
            Ok(Adoption::Waiting(_)) | Err(CustodyError::Members(_) | CustodyError::NotStaged(_)),
            Some(key),
        ) if maker.share_store().record(&key).await?.is_some_and(|own| is_repeat(&own)) => {
            Ok(Adoption::Done(key))
        }
        (adoption, _) => adoption,
    }
}

impl ShareRequest for Reshare {
    async fn run(self, requests: &ShareRequests, replies: &Replies) -> Result<(), CallError> {
        let maker = &requests.maker;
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
            None => maker.share_store().split_chains().await?,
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
                    if !is_single_chain && !maker.share_store().serves(&chain) =>
                {
                    report_step(format!(
                        "skipped chain {chain}: {error}. If the chain has ended, run `cosigner member \
                     drop-key {quoted_chain}` on each cosigner",
                        quoted_chain = shell_quote(&chain)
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
