//! Interprets what the cosigners report.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner_home::failure::Exit;
use cosigner_monitor::{
    ChainStatus, Code, KeyStateCode, LatestBlocks, Level, Status, Stop, group_for_chain,
};
use serde::Deserialize;

use super::Result;
use super::reply::Reply;
use crate::types::{Algorithm, ChainId, Hrs, PublicKey, Step};

/// A height, round and step.
pub(super) type Position = (i64, i32, u8);

const MAX_SHOWN_FINDINGS: usize = 3;

/// What one cosigner says about the chain.
pub(super) struct Cosigner {
    pub(super) host: String,
    status: Status,
    chain: ChainStatus,
}

impl Cosigner {
    pub(super) fn parse(host: &str, json: &str, id: &ChainId) -> Result<Self> {
        let status: Status = serde_json::from_str(json)
            .map_err(|error| format!("{host}: its status is unreadable: {error}"))?;
        let chain = status.chain(id.as_str()).cloned();
        let chain = chain.ok_or_else(|| format!("{host}: chain {id} is unknown there"))?;
        Ok(Self { host: host.to_owned(), status, chain })
    }

    /// `begin` would lift any other stop too, which is not this command's decision.
    pub(super) fn check_staged_or_active(&self) -> Result<()> {
        let ChainStatus { id, ceiling, stopped, .. } = &self.chain;
        let is_usable = self.is_staged() || (self.is_active() && ceiling.is_none());
        if is_usable && matches!(stopped, None | Some(Stop::Staged)) {
            return Ok(());
        }
        Err(format!(
            "{}: chain {id} is paused, suspended or handed over. See `cosigner status` there",
            self.host
        ))
    }

    fn is_staged(&self) -> bool {
        self.chain.key_state == Some(KeyStateCode::Staged)
    }

    /// Also true for a key that was stopped afterwards.
    pub(super) fn has_activated(&self) -> bool {
        self.is_active() || self.chain.key_state == Some(KeyStateCode::Suspended)
    }

    fn is_active(&self) -> bool {
        self.chain.key_state == Some(KeyStateCode::Active)
    }

    fn cluster_size(&self) -> usize {
        self.status.members.len().max(1)
    }

    /// The nodes and relays that the running process will dial.
    pub(super) fn dialled(&self) -> &[String] {
        self.chain.nodes.as_deref().unwrap_or_default()
    }

    /// Whether the watermark is at least at this state. A key that is still staged will get the
    /// watermark of its peers.
    pub(super) fn covers(&self, state: Hrs) -> bool {
        let watermark = self.chain.watermark.map(|mark| (mark.height, mark.round, mark.step));
        self.is_staged()
            || watermark >= Some((state.height.get(), state.round.get(), state.step.number()))
    }

    fn key(&self) -> Option<PublicKey> {
        let bytes = STANDARD.decode(&self.chain.public_key).ok()?;
        let keys = Algorithm::ALL.map(|algorithm| PublicKey::new(algorithm, bytes.as_slice()));
        keys.into_iter().flatten().find(|key| address(key) == self.chain.address)
    }
}

/// The validator's address, as nodes and key files show it.
pub(super) fn address(key: &PublicKey) -> String {
    hex::encode_upper(key.address())
}

/// The result of `begin --json`.
#[derive(Default, Deserialize)]
pub(super) struct BeginResult {
    state: String,
    message: String,
    /// Whether the state is at fault, so that no other cosigner should be asked.
    #[serde(skip)]
    pub(super) is_refused: bool,
}

impl BeginResult {
    pub(super) fn parse(Reply { code, output, errors }: Reply) -> Self {
        let parsed =
            serde_json::from_str(&output).unwrap_or(Self { message: errors, ..Self::default() });
        Self { is_refused: code > Exit::Failed as u8, ..parsed }
    }

    pub(super) fn is_done(&self) -> bool {
        self.state == "done"
    }

    pub(super) fn failure(&self, host: &str) -> Option<String> {
        let is_approved = self.is_done() || self.state == "pending";
        (!is_approved).then(|| format!("{host}: begin failed: {}", self.message.trim_end()))
    }
}

pub(super) struct Cluster(pub(super) Vec<Cosigner>);

impl Cluster {
    /// Returns the validator's key, if these are all cosigners of one cluster.
    pub(super) fn key(&self) -> Result<PublicKey> {
        let ids: BTreeSet<u16> = self.0.iter().map(|cosigner| cosigner.status.node_id).collect();
        let key = self.0.first().and_then(Cosigner::key).filter(|key| {
            let is_member = |cosigner: &Cosigner| {
                cosigner.cluster_size() == ids.len() && cosigner.key().as_ref() == Some(key)
            };
            ids.len() == self.0.len() && self.0.iter().all(is_member)
        });
        key.ok_or_else(|| "pass --cosigner once for every cosigner of one cluster".into())
    }

    pub(super) fn is_staged(&self) -> bool {
        self.0.iter().all(Cosigner::is_staged)
    }

    /// Whether enough cosigners have activated the key to sign with it.
    pub(super) fn is_active(&self) -> bool {
        let active = self.0.iter().filter(|cosigner| cosigner.is_active()).count();
        self.0.first().is_some_and(|first| active >= first.chain.threshold.into())
    }

    /// How many nodes a cosigner dials.
    pub(super) fn paths(&self) -> usize {
        self.0.iter().map(|cosigner| cosigner.dialled().len()).max().unwrap_or_default()
    }

    /// Whether a cosigner has an `rpc`, and is new enough to report its blocks.
    pub(super) fn shows_blocks(&self) -> bool {
        self.0.iter().any(|Cosigner { chain, .. }| chain.rpc.is_some() && chain.outcome.is_some())
    }

    pub(super) fn latest_blocks(&self) -> Option<&LatestBlocks> {
        let all = self.0.iter().filter_map(|cosigner| cosigner.chain.latest_blocks.as_ref());
        all.max_by_key(|blocks| (blocks.height, !blocks.is_from_history))
    }

    /// The last vote that a node has received from the cosigners.
    pub(super) fn last_vote(&self) -> Option<Position> {
        let signed = self.0.iter().filter_map(|cosigner| cosigner.chain.last_signed.as_ref());
        let votes = signed.filter(|last| last.step != Step::Propose.number());
        votes.map(|last| (last.height, last.round, last.step)).max()
    }

    /// The most severe findings about the chain, each after a newline.
    pub(super) fn findings(&self) -> String {
        let Some(Cosigner { status, chain, .. }) = self.0.first() else {
            return "\n  No cosigner is running.".into();
        };
        let mut groups = group_for_chain(&status.findings, &chain.id);
        groups
            .retain(|group| group.cause.chain_id.is_some() || group.cause.level == Level::Problem);

        let causes = groups.iter().map(ToString::to_string);
        let not_ready = status.not_ready_lines.iter().filter(|_| groups.is_empty());
        let lines = causes.chain(not_ready.map(|line| line.text.clone())).take(MAX_SHOWN_FINDINGS);
        lines.map(|line| format!("\n  {line}")).collect()
    }

    pub(super) fn check_ready(&self) -> Result<()> {
        let is_ready = |cosigner: &&Cosigner| {
            // Another chain's node may be offline.
            cosigner.status.not_ready.iter().all(|code| *code == Code::NoValidator)
                && cosigner.chain.able.len() == cosigner.cluster_size()
        };
        self.0.iter().find(|cosigner| !is_ready(cosigner)).map_or(
            Ok(()),
            |Cosigner { host, .. }| {
                Err(format!("the cosigners are not ready to sign. See `cosigner status` on {host}"))
            },
        )
    }
}
