//! Assembles `/status` and `/metrics` from the engine, Raft and the connections to the nodes.
//!
//! The statuses of all cosigners are combined in a [view](cosigner_monitor::View), from which the
//! findings are derived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner_core::types::{
    Algorithm, ChainId, Cluster, Height, Hrs, Member, MemberId, Refusal, UnixMillis,
};
use cosigner_core::watermark::{Epoch, KeyState, Record};
use cosigner_engine::VERSION;
use cosigner_engine::history::{Explanation, MissedVotes, Vote};
use cosigner_engine::protocol::Misbehaviour;
use cosigner_engine::signing::{Bottleneck, ChainSnapshot, RecoverySnapshot, SlowRoute, Snapshot};
use cosigner_home::config::NodeSettings;
use cosigner_monitor::{
    BottleneckStatus, ChainStatus, Code, KeyFaultStatus, MemberStatus, MissingStatus,
    PendingAction, RecoveryStatus, RefusalStatus, RequestSummary, Sample, SlowRouteStatus, Source,
    Status, Timeline, View, WatermarkStatus, derive_findings, key_state_code, refusal_status,
};
use cosigner_net::node::Control;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::chains::KeyFacts;
use crate::clock::wall;
use crate::keepers::Keepers;
use crate::raft::{Raft, Role};
use crate::runtime::event::{EngineEvent, EngineStatus};
use crate::runtime::peer_calls;
use crate::service_host::ServiceView;
use crate::status::backups::HomeFacts;
use crate::status::block_clock::BlockClock;
use crate::status::connections;
use crate::status::explainer::Explainer;
use crate::status::standings::Standings;

/// A signing engine that takes longer to answer is shown as not responding.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct StatusSource {
    pub(crate) me: MemberId,
    /// `None` for a standalone signer.
    pub(crate) cluster: Option<watch::Receiver<Arc<Cluster>>>,
    pub(crate) chains: Arc<BTreeMap<ChainId, KeyFacts>>,
    pub(crate) events: UnboundedSender<EngineEvent>,
    pub(crate) control: Control,
    pub(crate) raft: watch::Receiver<Option<Raft>>,
    pub(crate) service: Option<ServiceView>,
    pub(crate) started: UnixMillis,
    pub(crate) explainer: Explainer,
    /// The disk space that is available to this user in the home directory, in bytes.
    pub(crate) disk_free: watch::Receiver<Option<u64>>,
    pub(crate) backup: watch::Receiver<HomeFacts>,
    /// The chains that `chain remove` had removed when this process started.
    pub(crate) removed_chains: Arc<BTreeSet<ChainId>>,
    /// The validator's bonding and slashing status on each chain.
    pub(crate) standings: Standings,
    pub(crate) keepers: Keepers,
    /// The ID by which nodes recognise this cosigner on `noise://`.
    pub(crate) peer_id: Option<String>,
    pub(crate) nodes: Arc<[NodeSettings]>,
    pub(crate) observed: watch::Receiver<Observed>,
}

impl Source for StatusSource {
    async fn status(&self) -> Option<Status> {
        self.view_of(Some(&self.engine_status().await?)).into_status()
    }

    async fn sample(&self) -> Option<Sample> {
        let engine = self.engine_status().await?;
        let writes =
            |(chain, facts): (&ChainId, &KeyFacts)| (chain.clone(), facts.writes.snapshot());
        let compared =
            |(chain, facts): (&ChainId, &KeyFacts)| Some((chain.clone(), facts.watched.counts()?));

        Some(Sample {
            status: self.view_of(Some(&engine)).into_status()?,
            compared: self.chains.iter().filter_map(compared).collect(),
            faults: engine.snapshot.faults.clone(),
            request_stats: engine.request_stats,
            started: self.started,
            removed_chains: self.removed_chains.iter().cloned().collect(),
            writes: self.chains.iter().map(writes).collect(),
        })
    }

    fn chains(&self) -> Vec<ChainId> {
        self.chains.keys().cloned().collect()
    }

    async fn explain(&self, chain: &ChainId, height: i64, round: Option<i32>) -> Explanation {
        self.explainer.explain(chain, height, round).await
    }

    async fn missed(&self, chain: &ChainId) -> MissedVotes {
        self.explainer.missed(chain).await
    }

    async fn view(&self) -> View {
        self.view_of(timeout(ENGINE_TIMEOUT, self.engine_status()).await.ok().flatten().as_ref())
    }
}

impl StatusSource {
    pub(crate) async fn engine_status(&self) -> Option<EngineStatus> {
        peer_calls::status(&self.events).await.ok()
    }

    /// The diagnosis of the cluster. `engine` is `None` if the signing engine did not answer.
    pub(crate) fn view_of(&self, engine: Option<&EngineStatus>) -> View {
        let own = engine.map(|engine| self.own_status(engine));
        let own = own.ok_or_else(|| "its signing engine is not responding".to_owned());
        let observed = self.observed.borrow();
        let mut members = observed.others.clone();
        members.insert(self.me, own);
        observed.diagnose(self.me, members)
    }

    /// Builds this cosigner's own status, without the derived fields.
    pub(super) fn own_status(&self, engine: &EngineStatus) -> Status {
        // A standalone signer is its own leader. Until Raft is running, a cluster's leader is
        // unknown.
        let raft = self.raft.borrow().clone();
        let leadership = raft.as_ref().map(|raft| raft.leadership().borrow().clone());
        let is_standalone = self.cluster.is_none();
        let leader = leadership.as_ref().and_then(|leadership| leadership.leader);
        let leader = if is_standalone { Some(self.me) } else { leader };
        let role = match &leadership {
            _ if is_standalone => "single",
            // A learner does not vote; it follows the leader.
            Some(leadership) if leadership.role == Role::Learner => Role::Follower.name(),
            Some(leadership) => leadership.role.name(),
            None => Role::Follower.name(),
        };

        let chains: Vec<ChainStatus> =
            self.chains.iter().map(|(chain, key)| self.chain(chain, key, engine)).collect();
        let HomeFacts { inventory, obsolete, has_backup } = self.backup.borrow().clone();

        let status = Status {
            version: VERSION.to_owned(),
            node_id: self.me.get(),
            role: role.to_owned(),
            leader_id: leader.map(MemberId::get),
            term: leadership.as_ref().map_or(0, |leadership| leadership.term),
            is_leader: leader == Some(self.me),
            leader_addr: leader.and_then(|leader| self.address_of(leader)),
            ready: false,
            not_ready: Vec::new(),
            not_ready_lines: Vec::new(),
            recovery: engine.snapshot.recovery.as_ref().map(recovery_status),
            cannot_sign: engine.snapshot.quorum_shortfall.as_ref().map(ToString::to_string),
            get_key: self.key_advice(engine),
            members: self.members(engine),
            member_list_version: self.cluster.as_ref().map(|list| list.borrow().serial()),
            // CometKMS's field shows the first chain.
            last_sign_state: chains.first().and_then(|chain| chain.watermark),
            chains,
            validators: connections::statuses(&self.control, &engine.snapshot),
            service: self.service.as_ref().map(ServiceView::status),
            raft_applied: raft.as_ref().and_then(|raft| raft.status().applied),
            raft_voter: raft.as_ref().map(|raft| raft.status().is_voter),
            raft_failed: leadership.and_then(|leadership| leadership.failed),
            peer_id: self.peer_id.clone(),
            disk_free_bytes: *self.disk_free.borrow(),
            change: self.keepers.changes.as_ref().and_then(|keeper| keeper.status.borrow().clone()),
            pending: self.pending(engine),
            inventory,
            backup_obsolete: obsolete,
            has_backup,
            removed: self.is_removed(),
            overview: Vec::new(),
            findings: Vec::new(),
        };

        // A reload must know of every key fault or repair that a status has shown.
        self.keepers.reloader.note_failing_keys(&status);
        status
    }

    pub(crate) fn address_of(&self, member: MemberId) -> Option<String> {
        let cluster = self.cluster.as_ref()?.borrow();
        Some(cluster.members().get(&member)?.address.clone())
    }

    /// The unfinished actions that an operator has started on this cosigner.
    fn pending(&self, engine: &EngineStatus) -> Vec<PendingAction> {
        let Keepers { shares, reloader, .. } = &self.keepers;
        let imports = shares.iter().flat_map(|shares| shares.maker.chains_with_shard());
        let imports = imports.filter(|chain| !self.chains.contains_key(chain)).map(|chain| {
            PendingAction {
            chain_id: Some(chain.to_string()),
            text: format!("the key of chain {chain} is imported, but not on all cosigners yet"),
            remedy:
                "run the same command on the other cosigners, each with its own file, before this \
                 cosigner restarts".to_owned(),
        }
        });

        let recovery_stop =
            |chain: &ChainId| engine.snapshot.chains.get(chain)?.record.as_ref()?.recovery_stop();
        let approvals = self.keepers.pending_approvals(|chain| recovery_stop(chain).is_some());
        imports.chain(approvals).chain(reloader.pending_action()).collect()
    }

    fn is_removed(&self) -> bool {
        self.keepers.changes.as_ref().is_some_and(|changes| changes.is_removed())
    }

    /// For a cosigner that serves no chain: advises the operator how to get a key that the cluster
    /// already has.
    fn key_advice(&self, engine: &EngineStatus) -> Option<String> {
        let cluster = self.cluster.as_ref().filter(|_| self.chains.is_empty())?.borrow();
        let mut split = cluster.keys().values().filter(|key| key.threshold.is_some());

        if let Some(chain) = engine.snapshot.unserved.first() {
            return Some(format!(
                "this cosigner has a share for chain {chain} but does not serve it, so if the chain \
                 is new, copy its [[chain]] table from another cosigner and run `cosigner reload`. \
                 If it was moved out or removed, do not re-add it while another signer has the key"
            ));
        }

        let me = self.me;
        let is_holder = split.next()?.verifying_shares.contains_key(&me);
        Some(if is_holder {
            "run `cosigner reshare` on another cosigner".to_owned()
        } else {
            format!("run `cosigner reshare --add {me}` on every cosigner")
        })
    }

    fn members(&self, engine: &EngineStatus) -> Vec<MemberStatus> {
        let own = &engine.snapshot;
        let observed = self.observed.borrow();

        let status = |member: &Member| {
            let peer = own.reachable.get(&member.id);
            let lag = peer.and_then(|peer| {
                let lags = peer.watermarks.iter().filter_map(|(chain, peer_watermark)| {
                    let watermark = own.chains.get(chain)?.watermark?;
                    Some(watermark.height.get().saturating_sub(peer_watermark.height.get()))
                });
                lags.max()
            });

            let is_me = member.id == self.me;
            let version = match peer {
                _ if is_me => Some(VERSION.to_owned()),
                Some(_) => engine.versions.get(&member.id).cloned(),
                None => None,
            };
            let (state_current, incarnation) = match peer {
                _ if is_me => (Some(own.recovery.is_none()), Some(own.incarnation)),
                Some(peer) => (Some(peer.state_current), peer.incarnation),
                None => (None, None),
            };

            MemberStatus {
                id: member.id.get(),
                address: member.address.clone(),
                connected: is_me || peer.is_some(),
                rtt_ms: peer.and_then(|peer| peer.rtt).map(|rtt| rtt.as_secs_f64() * 1000.0),
                proven: state_current,
                incarnation: incarnation.map(|incarnation| incarnation.to_string()),
                version,
                watermark_lag: if is_me { Some(0) } else { lag },
                clock_ahead_ms: peer.and_then(|peer| peer.clock_ahead_ms),
                unable: peer.map_or_else(BTreeMap::new, |peer| {
                    peer.unable
                        .iter()
                        .map(|(chain, reason)| (chain.to_string(), reason.clone()))
                        .collect()
                }),
                refusal: self.refusal(member, &observed.refusals),
                misbehaved: observed.misbehaved.get(&member.id).map(|(kind, _)| kind.to_string()),
            }
        };

        let cluster = self.cluster.as_ref().map(|cluster| cluster.borrow().clone());
        cluster.iter().flat_map(|cluster| cluster.members().values()).map(status).collect()
    }

    /// Why this cosigner is rejecting a peer, or the peer is rejecting it.
    fn refusal(
        &self,
        peer: &Member,
        observed: &BTreeMap<MemberId, Refusal>,
    ) -> Option<RefusalStatus> {
        if let Some(release) = self.explainer.others.as_ref()?.unsupported_release(peer.id) {
            let (text, remedy) = (release.problem(), release.remedy());
            return Some(RefusalStatus { word: Code::LinkRefused, text, remedy });
        }
        Some(refusal_status(self.me, peer.id, &peer.address, *observed.get(&peer.id)?))
    }

    fn chain(&self, chain: &ChainId, facts: &KeyFacts, engine: &EngineStatus) -> ChainStatus {
        let RequestSummary { counts, last_signed, last_denied, last_failed } =
            engine.request_stats.summary(chain);
        let snapshot = engine.snapshot.chains.get(chain).cloned().unwrap_or_default();
        let ChainSnapshot {
            watermark,
            ceiling,
            record,
            nonces_ready,
            key_fault,
            mismatch,
            unable,
            stopped,
            holders,
            coordinator,
            slow_route,
            ..
        } = snapshot;

        let threshold = facts.threshold(chain, &engine.snapshot);
        // The heights whose blocks were compared with the signed votes, to detect another signer.
        let blocks =
            self.explainer.memory.history().update_blocks(chain, |blocks| blocks.compared());

        // Hide the compared height if no cosigner has `rpc` set any more, because it is then stale.
        let has_rpc = |status: &ChainStatus| status.id == chain.as_str() && status.rpc.is_some();
        let rpc = facts.watched.rpc_status();
        let is_compared = rpc.is_some()
            || self
                .observed
                .borrow()
                .others
                .values()
                .flatten()
                .any(|peer| peer.chains.iter().any(has_rpc));

        let nodes = self.nodes.iter().filter(|node| node.chain == *chain);
        ChainStatus {
            nodes: Some(nodes.map(|node| node.address.to_string()).collect()),
            holders: holders.iter().map(|member| member.get()).collect(),
            able: Vec::new(),
            reaching_node: Vec::new(),
            reaching_key: facts.is_whole.then(|| self.reaching_key(chain, &engine.snapshot)),
            stopped: None,
            coordinator: coordinator.map(MemberId::get),
            slow_route: slow_route.map(slow_route_status),
            state_failed: stopped,
            settings: facts.settings.clone(),
            rpc,
            chain_check: facts.watched.status(),
            standing: self.standings.get(chain),
            standing_error: self.standings.error(chain),
            recovery: record.as_ref().and_then(|record| record.recovery_stop()),
            suspended_height: record
                .as_ref()
                .and_then(|record| record.suspended_at())
                .map(Height::get),
            compared_height: blocks.flatten().filter(|_| is_compared).map(|heights| heights.to),
            latest_blocks: self.observed.borrow().block_clock.latest(chain).filter(|_| is_compared),
            outcome: None,
            serving: Vec::new(),
            id: chain.to_string(),
            backend: facts.backend.to_owned(),
            public_key: STANDARD.encode(facts.public_key.as_bytes()),
            address: hex::encode_upper(facts.public_key.address()),
            valcons: facts.public_key.valcons(facts.prefix.as_str()),
            threshold: threshold.t(),
            members: threshold.n(),
            watermark: watermark.map(|Hrs { height, round, step }| WatermarkStatus {
                height: height.get(),
                round: round.get(),
                step: step.number(),
            }),
            pause_approved: record.as_ref().is_some_and(|it| it.is_pause_approved(threshold)),
            is_left_out: record.as_ref().is_some_and(is_left_out),
            key_state: record.map(|record| shown_state(&record).into()),
            ceiling: ceiling.map(Height::get),
            key_fault: key_fault.map(|fault| KeyFaultStatus {
                cause: fault.reason_code().to_owned(),
                text: format!("the key's backend {} {fault}", facts.backend),
            }),
            last_signed,
            last_denied,
            last_failed,
            unable,
            mismatch,
            counts,
            raw: engine.request_stats.raw_counts(chain),
            raw_refusal: engine.request_stats.raw_refusal(chain),
            nonces_ready: (!facts.is_whole && facts.public_key.algorithm() == Algorithm::Ed25519)
                .then_some(nonces_ready),
        }
    }

    /// The online cosigners that report no fault of a chain's whole key.
    fn reaching_key(&self, chain: &ChainId, snapshot: &Snapshot) -> Vec<u16> {
        let own = snapshot.chains.get(chain).filter(|own| own.key_fault.is_none()).map(|_| self.me);
        let peers = snapshot.reachable.iter();
        let peers = peers.filter(|(_, peer)| peer.key_ready.get(chain) != Some(&false));
        own.into_iter().chain(peers.map(|(id, _)| *id)).map(MemberId::get).collect()
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn slow_route_status(slow: SlowRoute) -> SlowRouteStatus {
    SlowRouteStatus {
        vote_ms: millis(slow.vote),
        best_ms: millis(slow.best),
        bottleneck: match slow.bottleneck {
            Bottleneck::Cpu(member) => BottleneckStatus::Cpu(member.get()),
            Bottleneck::Disk(member) => BottleneckStatus::Disk(member.get()),
            Bottleneck::Link(one, other) => BottleneckStatus::Link(one.get(), other.get()),
        },
        delay_ms: millis(slow.delay),
    }
}

fn recovery_status(recovery: &RecoverySnapshot) -> RecoveryStatus {
    let missing = |(id, reason): (&MemberId, &Option<String>)| MissingStatus {
        id: id.get(),
        why: reason.clone(),
    };
    RecoveryStatus {
        needed: recovery.needed,
        answered: recovery.counted.iter().map(|id| id.get()).collect(),
        missing: recovery.missing.iter().map(missing).collect(),
        failed: recovery.failed,
        lost: recovery.is_lost,
    }
}

/// What the observer has learned about the cluster, as of its last poll.
#[derive(Clone, Default)]
pub(crate) struct Observed {
    pub(crate) others: BTreeMap<MemberId, Result<Status, String>>,
    /// As in [`View`].
    pub(crate) has_asked_peers: bool,
    pub(crate) votes: Arc<BTreeMap<String, Vec<Vote>>>,
    pub(crate) refusals: BTreeMap<MemberId, Refusal>,
    pub(crate) misbehaved: BTreeMap<MemberId, (Misbehaviour, Instant)>,
    pub(super) block_clock: BlockClock,
    pub(crate) timeline: Timeline,
}

impl Observed {
    /// Derives the findings from the statuses of all members.
    pub(super) fn diagnose(
        &self,
        me: MemberId,
        members: BTreeMap<MemberId, Result<Status, String>>,
    ) -> View {
        let mut view = View {
            me,
            now: wall(),
            members,
            has_asked_peers: self.has_asked_peers,
            votes: Arc::clone(&self.votes),
            findings: Vec::new(),
        };
        derive_findings(&mut view);
        self.timeline.annotate(&mut view);
        view
    }
}

/// A key is still shown as staged while it waits for the peers to confirm its activation. Its
/// watermark has already risen, which would otherwise look like a handover.
///
/// A key that was activated, and stopped again before its first signature, is stored like a staged
/// key. It is shown as handed over, because no old signer is voting for it.
fn shown_state(record: &Record) -> &'static str {
    let is_activating = record.ledger().is_awaiting_activation();
    let was_activated = record.epochs().handover != Epoch::NONE && !is_activating;
    match record.state() {
        KeyState::LeftOut if is_activating => KeyState::Staged.code(),
        KeyState::Staged if was_activated => KeyState::LeftOut.code(),
        _ => key_state_code(record),
    }
}

/// Whether the key is shown as handed over, although nobody has exported it. That includes a
/// removal, which the ledger cannot tell from a chain that most cosigners have left out by accident.
fn is_left_out(record: &Record) -> bool {
    shown_state(record) == KeyState::LeftOut.code() && record.state() != KeyState::HandedOver
}

#[cfg(test)]
mod tests {
    use cosigner_core::watermark::Epochs;

    use super::*;

    #[test]
    fn key_that_is_staged_again_after_its_activation_is_shown_as_handed_over() {
        let staged = Record::staged_at_genesis(UnixMillis(0));
        assert_eq!(shown_state(&staged), "staged");

        let returned = staged.with_epochs(Epochs { handover: Epoch(5), ..Epochs::NONE });
        assert_eq!(shown_state(&returned), "handed_over");
        assert!(is_left_out(&returned));
    }
}
