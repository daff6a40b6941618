//! The chain check of one running cosigner, and its calls to and from the peers.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cosigner_core::types::{Height, Hrs, MemberId};
use cosigner_core::watermark::Record;
use cosigner_engine::call::{Call, CallError, Channel, Incoming};
use cosigner_engine::history::History;
use cosigner_engine::signing::Snapshot;
use cosigner_home::Home;
use cosigner_home::config::ChainSettings;
use cosigner_home::directory::read_histories;
use cosigner_monitor::{Counts, Status, key_state_code};
use prost::bytes::Bytes;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::driver::START_TIME;
use super::{CHAIN, Nodes, chain_id, public_key};
use crate::chain_check::calls::{Examine, ShowSightings, Testify, TestifyStep, Vouch};
use crate::chain_check::{ChainChecker, WatchedChain};
use crate::runtime::event::EngineEvent;
use crate::runtime::peer_calls::{Envelope, PeerCaller, PeerTransport};

pub(super) struct SentCall {
    pub(super) to: MemberId,
    json: Vec<u8>,
    reply: oneshot::Sender<Vec<u8>>,
}

#[async_trait]
impl PeerTransport for UnboundedSender<SentCall> {
    async fn exchange(
        &self,
        to: MemberId,
        json: Vec<u8>,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let (reply, answer) = oneshot::channel();
        self.send(SentCall { to, json, reply }).map_err(CallError::no_answer)?;
        let answer = timeout(limit, answer).await.map_err(CallError::no_answer)?;
        answer.map(Bytes::from).map_err(CallError::no_answer)
    }
}

/// Dropping it ends its tasks, as a crash does.
pub(super) struct Cosigner {
    pub(super) watched: Arc<WatchedChain>,
    pub(super) events: UnboundedReceiver<EngineEvent>,
    pub(super) calls: UnboundedReceiver<SentCall>,
    pub(super) last_signed: Option<Hrs>,
    settings: ChainSettings,
    checker: Arc<ChainChecker<UnboundedSender<SentCall>>>,
    tasks: JoinSet<()>,
}

impl Cosigner {
    pub(super) fn start(
        me: MemberId,
        settings: ChainSettings,
        record: Option<&Record>,
        home: &Home,
        nodes: &Nodes,
    ) -> Self {
        let (engine, events) = unbounded_channel();
        let (transport, calls) = unbounded_channel();
        let history = History::new([&settings.id], START_TIME, &read_histories(home));
        let reader = settings.rpc.as_ref().map(|urls| nodes.reader(urls));
        let key = public_key();
        let watched =
            WatchedChain::new(reader, &settings, &key, record, home, &history, &engine).unwrap();

        let peers = PeerCaller { me, channels: Some(transport), events: engine };
        let checker = Arc::new(ChainChecker::new([Arc::clone(&watched)].into_iter(), &peers));
        let mut tasks = JoinSet::new();
        tasks.spawn({
            let (checker, watched) = (Arc::clone(&checker), Arc::clone(&watched));
            async move { checker.watch(&watched).await }
        });
        Self { watched, events, calls, last_signed: None, settings, checker, tasks }
    }

    pub(super) fn assert_no_panic(&mut self) {
        while let Some(result) = self.tasks.try_join_next() {
            result.unwrap();
        }
    }

    pub(super) fn answer(&mut self, from: MemberId, sent: SentCall) {
        let checker = Arc::clone(&self.checker);
        self.tasks.spawn(async move {
            let envelope: Envelope<&RawValue> = serde_json::from_slice(&sent.json).unwrap();
            let known = checker.peers.incarnations(from).await.unwrap();
            let call = Incoming(envelope.open(known).unwrap());
            let json = match call.tag(&[]).as_str() {
                Testify::TAG => reply(call, |call| checker.testify_to_vote(call)).await,
                TestifyStep::TAG => reply(call, |call| checker.testify_to_step(call)).await,
                Examine::TAG => reply(call, |call| checker.examine_for_peer(call)).await,
                ShowSightings::TAG => reply(call, |call| checker.show_sightings(call)).await,
                Vouch::TAG => reply(call, |call| checker.vouch(call)).await,
                other => panic!("unexpected call: {other}"),
            };
            // The caller may already have its verdict.
            let _ = sent.reply.send(json);
        });
    }

    /// The parts of the status that the chain check and its findings read.
    pub(super) fn status(&self, engine: &Snapshot) -> Status {
        let me = self.checker.me;
        let own = &engine.chains[&chain_id()];
        let (record, threshold) = (own.record.as_ref().unwrap(), own.threshold.unwrap());
        let position = |Hrs { height, round, step }| {
            json!({ "height": height.get(), "round": round.get(), "step": step.number(),
                    "kind": "", "at": 0 })
        };
        let member = |id: &MemberId| {
            let peer = engine.reachable.get(id);
            let is_proven = peer.map_or(engine.recovery.is_none(), |peer| peer.state_current);
            json!({ "id": id.get(), "address": "", "proven": is_proven,
                    "connected": *id == me || peer.is_some() })
        };

        let chain = json!({
            "id": CHAIN, "backend": "", "public_key": "", "address": "", "valcons": "",
            "threshold": threshold.t(), "members": threshold.n(), "holders": own.holders,
            "counts": Counts::default(),
            "settings": self.settings.cluster_wide_settings(),
            "rpc": self.watched.rpc_status(),
            "chain_check": self.watched.status(),
            "compared_height": self.watched.history.blocks(&chain_id()).compared().map(|it| it.to),
            "key_state": key_state_code(record),
            "suspended_height": record.suspended_at().map(Height::get),
            "watermark": own.watermark.map(position),
            "last_signed": self.last_signed.map(position),
            "unable": own.unable,
        });
        let members: Vec<_> = own.holders.iter().map(member).collect();
        let status = json!({
            "version": "", "node_id": me.get(), "role": "", "term": 1, "is_leader": false,
            "ready": true, "not_ready": [], "members": members, "chains": [chain], "validators": [],
        });
        serde_json::from_value(status).unwrap()
    }
}

async fn reply<C: Call, F: Future<Output = Result<C::Reply, CallError>>>(
    call: Incoming<'_>,
    answer: impl FnOnce(C) -> F,
) -> Vec<u8> {
    let reply = answer(call.parse().unwrap()).await;
    serde_json::to_vec(&Channel::Peer.encode::<C>(&reply)).unwrap()
}
