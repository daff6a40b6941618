//! The chains of the general operator: each has a node, perhaps another signer, and a record of
//! every vote. All chains have the same key, so state that they share by mistake shows as a
//! conflict or an invalid signature.
//!
//! A chain advances without the validator. Its node asks for one block at each new height, and for
//! another block at heights that are already signed. After it has been without a threshold of
//! cosigners, it first replays only old heights, because a new one would raise the watermarks.

use std::collections::BTreeMap;

use async_trait::async_trait;
use cosigner::privval::{Fields, sign_bytes};
use cosigner::types::{ChainId, Height, Hrs, MemberId, Round, Step};
use cosigner_engine::chain::{LaterVote, NodeStatus, RpcError, Search};
use cosigner_engine::key_state::ChainRpc;
use cosigner_engine::signing::{Conclusion, Effect, Input, SignVerdict};

use super::checks::is_above;
use super::keys::{chain, sign_approved};
use super::log_capture::Release;
use super::plan::{MS, Micros};
use super::tasks::WorldHandle;
use super::validators::fields;
use super::world::{NO_PROCESS, Pid, World};

pub const BLOCK_INTERVAL: Micros = 500 * MS;

/// How many blocks without the validator's vote show that no other signer is running.
const QUIET_BLOCKS: i64 = 2;

/// How long a node replays old heights.
pub const REPLAY_BLOCKS: u64 = 3;

const PRECOMMIT: u8 = 2;

#[derive(Default)]
pub struct Chains {
    pub all: BTreeMap<ChainId, Chain>,
    /// The open requests, by ticket.
    requests: BTreeMap<u64, (ChainId, Fields)>,
}

#[derive(Default)]
pub struct Chain {
    pub height: i64,
    votes: BTreeMap<i64, Vote>,
    /// For how many more blocks the node asks for no new height.
    blocks_to_replay: u64,
    /// Another signer is running, and votes at the heights above this one.
    pub other_signer_above: Option<i64>,
    /// A command has reported that the cluster signs nothing above this height, until a `resume`.
    pub paused_above: Option<i64>,
    /// The same for an export or a removal, which only `begin` lifts.
    pub handed_over_above: Option<i64>,
    /// The same for a table that is deleted on so many cosigners that the others cannot sign.
    pub deleted_above: Option<i64>,
    /// The member on which `state reset` has run.
    pub reset_on: Option<MemberId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    Own { block: u8 },
    OfOtherSigner,
}

impl Chain {
    /// The last height that the cluster has signed.
    pub fn last_own_vote(&self) -> i64 {
        let mut own = self.votes.iter().filter(|(_, vote)| **vote != Vote::OfOtherSigner);
        own.next_back().map_or(0, |(height, _)| *height)
    }

    /// The last height that another signer has signed.
    pub fn last_foreign_vote(&self) -> i64 {
        let mut foreign = self.votes.iter().filter(|(_, vote)| **vote == Vote::OfOtherSigner);
        foreign.next_back().map_or(0, |(height, _)| *height)
    }

    /// An operator activates the key.
    pub const fn forget_handover(&mut self) {
        (self.handed_over_above, self.deleted_above) = (None, None);
    }

    fn last_vote(&self) -> i64 {
        self.last_own_vote().max(self.last_foreign_vote())
    }

    fn record(&mut self, height: i64, vote: Vote) -> Result<(), String> {
        let earlier = *self.votes.entry(height).or_insert(vote);
        if earlier != vote {
            return Err(format!("never gets two contents at one step: {earlier:?} and {vote:?}"));
        }

        let limits = [self.paused_above, self.handed_over_above, self.deleted_above];
        let limit = limits.into_iter().flatten().min();
        match limit.filter(|limit| vote != Vote::OfOtherSigner && height > *limit) {
            Some(limit) => Err(format!("signs nothing above the reported stop at {limit}")),
            None => Ok(()),
        }
    }
}

impl World {
    /// Starts a chain, unless it exists.
    pub fn launch_chain(&mut self, id: &ChainId, height: i64) {
        if !self.chains.all.contains_key(id) {
            self.chains.all.insert(id.clone(), Chain { height, ..Chain::default() });
            self.produce_block(id.clone());
        }
    }

    pub fn chain_mut(&mut self, id: &ChainId) -> &mut Chain {
        self.chains.all.get_mut(id).unwrap()
    }

    fn produce_block(&mut self, id: ChainId) {
        let serving = self.processes.values().filter(|own| own.serves(&id)).count();
        let has_signer = serving >= self.threshold();

        let chain = self.chain_mut(&id);
        chain.height += 1;
        chain.blocks_to_replay =
            if has_signer { chain.blocks_to_replay.saturating_sub(1) } else { REPLAY_BLOCKS };
        let (height, is_replaying) =
            (chain.height, chain.blocks_to_replay > 0 && !chain.votes.is_empty());

        // The last vote, or any earlier one.
        let signed: Vec<i64> = chain.votes.keys().copied().collect();
        let is_foreign = chain.other_signer_above.is_some_and(|above| height > above);
        if let Some(last) = signed.last() {
            let any = self.rng.pick(&signed);
            let old_height = self.rng.pick(&[*last, any]);
            self.ask_chain(&id, old_height, 2);
        }

        if is_foreign {
            self.stats.other_signer_votes += 1;
            self.record_vote(&id, height, Vote::OfOtherSigner);
        }

        // The request for the old height gets a head start.
        self.run_after(BLOCK_INTERVAL / 2, move |world| {
            if !is_replaying {
                world.ask_chain(&id, height, 1);
            }
            world.run_after(BLOCK_INTERVAL / 2, |world| world.produce_block(id));
        });
    }

    fn ask_chain(&mut self, id: &ChainId, height: i64, block: u8) {
        let serving = self.processes.values().filter(|own| own.serves(id));
        let serving: Vec<Pid> = serving.map(|own| own.pid).collect();
        if serving.is_empty() {
            return;
        }

        let (pid, ticket) = (self.rng.pick(&serving), self.validators.next_ticket);
        let (height, round) = (Height::new(height).unwrap(), Round::new(0).unwrap());
        let fields = fields(height, round, PRECOMMIT, block, self.request_time());
        self.validators.next_ticket += 1;
        self.chains.requests.insert(ticket, (id.clone(), fields.clone()));
        self.input(pid, Input::Ask { ticket, chain: id.clone(), fields, extension: None });
    }

    fn record_vote(&mut self, id: &ChainId, height: i64, vote: Vote) {
        self.trace.log(self.now, NO_PROCESS, || format!("{id} has a vote at {height}: {vote:?}"));
        if let Err(property) = self.chain_mut(id).record(height, vote) {
            self.report_violation(format!("{id} {property}"), Some(format!("{height}/0/3")));
        }
    }

    /// Executes an effect that concerns these chains, and returns any other.
    pub fn execute_chain_effect(&mut self, pid: Pid, effect: Effect) -> Option<Effect> {
        match effect {
            Effect::Reply(reply) if self.chains.requests.contains_key(&reply.ticket) => {
                self.check_chain_reply(&reply)
            }
            Effect::UseKey { chain: id, approved } if id != *chain() => {
                let result = Ok(sign_approved(&approved));
                self.run_after(MS, move |world| {
                    world.input(pid, Input::KeyUsed { chain: id, result })
                });
            }
            // Raft may never deliver an entry.
            Effect::Replicate(settled) if settled.chain != *chain() => {}
            other => return Some(other),
        }
        None
    }

    fn check_chain_reply(&mut self, reply: &Conclusion) {
        let (id, request) = self.chains.requests.remove(&reply.ticket).unwrap();
        let (SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = &reply.verdict else {
            return;
        };

        let bytes = sign_bytes(&id, &request.with_timestamp(signed.timestamp));
        if !self.initial_key.key.verifier.accepts(&bytes, &signed.signature) {
            self.report_violation("every signature that is given verifies (I5)", None);
        }

        self.stats.chain_votes += 1;
        let block = request.block_id().and_then(|block| block.hash).unwrap()[0];
        self.record_vote(&id, request.hrs().height.get(), Vote::Own { block });
    }

    /// Checks a share or approval for any chain but the first, which `checks` covers.
    pub fn check_release_of_added_chain(&mut self, pid: Pid, release: &Release) {
        let Release { chain, hrs, content, session, set, .. } = release;
        let place = format!("{hrs} of {chain}");

        let process = &self.processes[&pid];
        let (member, durable) =
            (process.member, process.disk.durable(&ChainId::new(chain).unwrap()));
        if durable.is_none_or(|durable| is_above(hrs, &durable.to_string())) {
            let property = "a share is released only after its write (I3)";
            self.report_violation(property, Some(place.clone()));
        }

        self.oracle.released.insert((pid, session.clone(), *set));
        let mut result = self.oracle.record_approval(member, &place, content, session);
        if !self.initial_key.is_whole() {
            result = result.and(self.oracle.record_nonce_use((pid, member), session, *set));
        }
        self.report_if_violated(result, &place);
    }
}

/// The RPC of a chain, which shows every vote.
pub struct ChainNode {
    id: ChainId,
    handle: WorldHandle,
}

impl ChainNode {
    pub fn new(id: &ChainId, handle: &WorldHandle) -> Self {
        Self { id: id.clone(), handle: handle.clone() }
    }

    /// The chain's height, and that of the validator's last vote.
    async fn heights(&self) -> (i64, i64) {
        let id = self.id.clone();
        let read = move |world: &mut World| {
            let chain = world.chain_mut(&id);
            (chain.height, chain.last_vote())
        };
        self.handle.with(read).await
    }
}

#[async_trait]
impl ChainRpc for ChainNode {
    async fn status(&self) -> Result<NodeStatus, RpcError> {
        Ok(NodeStatus {
            chain: self.id.to_string(),
            earliest: 1,
            latest: self.heights().await.0,
            latest_time: None,
            is_catching_up: false,
            date: None,
        })
    }

    async fn vote_after(&self, last: Hrs, _: i64) -> Result<Search, RpcError> {
        let height = Height::new(self.heights().await.1).ok();
        let vote = height.map(|height| Hrs {
            height,
            round: Round::new(0).unwrap(),
            step: Step::Precommit,
        });
        let found = vote.filter(|vote| *vote > last).map_or(LaterVote::None, LaterVote::InBlock);
        Ok(Search { status: self.status().await?, found: Ok(found) })
    }

    async fn quiet_height(&self, _: &(dyn Fn(String) + Sync)) -> Result<i64, RpcError> {
        let (first, _) = self.heights().await;
        loop {
            self.handle.sleep(BLOCK_INTERVAL / 2).await;
            let (height, last_vote) = self.heights().await;
            if height >= first.max(last_vote) + QUIET_BLOCKS {
                return Ok(height);
            }
        }
    }
}
