//! The steps that the tests are written in. All waiting is on the paused clock.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use cosigner_core::privval::{BlockId, Fields, Vote, VoteKind, sign_bytes};
use cosigner_core::types::{Algorithm, Height, Round, Timestamp};
use cosigner_engine::signing::SignVerdict;
use cosigner_home::config::{ChainCheck, ChainSettings, GiveUp, KeySource, default_prefix};
use cosigner_monitor::{ChainCheckStatus, ChainStatus, Code};
use ed25519_dalek::{Signer as _, SigningKey};
use futures_util::FutureExt as _;

use super::chain::{Chain, SignedVote};
use super::cluster::Cluster;
use super::driver::{Disk, Keys, SECRET, START_TIME, id, split_keys, whole_keys};
use super::nodes::{MAIN, Nodes, chain_id, urls};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Rig {
    pub(super) cluster: Cluster,
    pub(super) nodes: Nodes,
    /// The cosigner that gets the requests for votes.
    pub(super) asked: u64,
    settings: BTreeMap<u64, ChainSettings>,
}

fn vote(kind: VoteKind, height: i64, block: u8, nanos: i32) -> Fields {
    let hash = Some([block; 32]);
    Fields::Vote(Vote {
        kind,
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        block_id: Some(BlockId { hash, parts_total: 1, parts_hash: hash }),
        timestamp: Timestamp::new(START_TIME.0.cast_signed() / 1000, nanos).unwrap(),
    })
}

pub(super) fn prevote(height: i64, block: u8) -> Fields {
    vote(VoteKind::Prevote, height, block, 0)
}

/// Another signer's precommit. It differs from the cosigners' precommit in its timestamp, and also
/// in its block unless `block` is 1.
pub(super) fn foreign(height: i64, block: u8) -> SignedVote {
    let fields = vote(VoteKind::Precommit, height, block, 1);
    let signature = SigningKey::from_bytes(&SECRET).sign(&sign_bytes(&chain_id(), &fields));
    SignedVote { fields, signature: signature.to_bytes().into() }
}

impl Rig {
    /// A stopped 2-of-3 cluster, in which all cosigners read the main node.
    pub(super) fn split() -> Self {
        Self::new(split_keys(&chain_id(), Algorithm::Ed25519, &SECRET, (2, 3)))
    }

    /// Like [`Self::split`], with a whole key.
    pub(super) fn whole(members: u16) -> Self {
        Self::new(whole_keys(&chain_id(), members, None))
    }

    /// A running cluster in which cosigner 1 reads the blocks while it is cut off, and the others
    /// sign.
    pub(super) fn partitioned() -> Self {
        let mut rig = Self::split().without_rpc(&[2, 3]).started();
        rig.cluster.cut_off(id(1));
        rig.asked = 2;
        rig
    }

    fn new(keys: Keys) -> Self {
        let settings = ChainSettings {
            id: chain_id(),
            first_id: None,
            key: KeySource::Threshold,
            public_key: None,
            give_up_after: GiveUp::Never,
            dialect: Default::default(),
            vote_encoding: Default::default(),
            height_jump: Default::default(),
            bech32_prefix: default_prefix(&chain_id()),
            rpc: Some(urls(&[MAIN])),
            needs_own_rpc: false,
            chain_check: ChainCheck::On,
        };
        let settings = keys.keys().map(|me| (me.get().into(), settings.clone())).collect();
        Self { cluster: Cluster::new(keys), nodes: Nodes::new(), asked: 1, settings }
    }

    pub(super) fn with_mode(mut self, members: &[u64], mode: ChainCheck) -> Self {
        members.iter().for_each(|member| self.settings(*member).chain_check = mode);
        self
    }

    pub(super) fn without_rpc(mut self, members: &[u64]) -> Self {
        members.iter().for_each(|member| self.settings(*member).rpc = None);
        self
    }

    /// Takes effect at the cosigner's next start.
    pub(super) fn set_rpc(&mut self, member: u64, nodes: &[&str]) {
        self.settings(member).rpc = Some(urls(nodes));
    }

    fn settings(&mut self, member: u64) -> &mut ChainSettings {
        self.settings.get_mut(&member).unwrap()
    }

    /// Starts the cosigners, commits their vote in block 2, and waits for their initial checks.
    pub(super) fn started(mut self) -> Self {
        self.start_all();
        self.sign_and_commit(2);
        self.wait_all(|chain| !chain.chain_check.is_waiting);
        self
    }

    pub(super) fn start_all(&mut self) {
        self.start(&self.settings.keys().copied().collect::<Vec<_>>());
    }

    pub(super) fn start(&mut self, members: &[u64]) {
        for member in members {
            self.cluster.start(id(*member), self.settings[member].clone(), &self.nodes);
        }
    }

    pub(super) fn kill(&mut self, members: &[u64]) {
        for member in members {
            self.cluster.freeze(id(*member));
            self.cluster.cut_off(id(*member));
        }
    }

    /// Restarts each cosigner in turn. Unlike a crash, this stores its history.
    pub(super) fn reload(&mut self, members: &[u64]) {
        for &member in members {
            self.cluster.save_history(id(member));
            self.kill(&[member]);
            self.start(&[member]);
        }
    }

    /// Copies all disks.
    pub(super) fn images(&self) -> Vec<Disk> {
        self.settings.keys().map(|member| self.cluster.disk(id(*member))).collect()
    }

    /// Cuts the power of all machines, and replaces their disks.
    pub(super) fn restore(&mut self, images: Vec<Disk>) {
        for (member, image) in (1..).zip(images) {
            self.kill(&[member]);
            self.cluster.boot_disks.insert(id(member), image);
        }
    }

    pub(super) fn chain(&self) -> MutexGuard<'_, Chain> {
        self.nodes.chain()
    }

    /// Passes one request through the gate to the engine.
    #[track_caller]
    pub(super) fn ask_once(&mut self, fields: &Fields) -> SignVerdict {
        let (me, hrs) = (id(self.asked), fields.hrs());
        let watched = Arc::clone(&self.cluster.running[&me].watched);
        let mut gate = self.cluster.runtime.spawn(async move { watched.admit(hrs.height).await });
        if let Err(verdict) = self.wait_some(|_| (&mut gate).now_or_never()).unwrap() {
            return verdict;
        }

        let ticket = self.cluster.engines.ask_for(me, fields.clone(), None);
        let verdict = self.wait_some(|rig| rig.cluster.engines.reply(me, ticket)).verdict;
        if matches!(verdict, SignVerdict::Signed(_)) {
            self.cluster.running.get_mut(&me).unwrap().last_signed = Some(hrs);
        }
        verdict
    }

    /// Repeats a request until it is signed or refused, as a node does.
    #[track_caller]
    pub(super) fn ask(&mut self, fields: &Fields) -> SignVerdict {
        let is_final = |verdict: &SignVerdict| !matches!(verdict, SignVerdict::NotNow(_));
        self.wait_some(|rig| Some(rig.ask_once(fields)).filter(is_final))
    }

    /// Has the cosigners sign a precommit for block 1.
    #[track_caller]
    pub(super) fn sign(&mut self, height: i64) -> SignedVote {
        let fields = vote(VoteKind::Precommit, height, 1, 0);
        match self.ask(&fields) {
            SignVerdict::Signed(signed) | SignVerdict::Repeated(signed) => {
                SignedVote { fields, signature: signed.signature.as_bytes().to_vec() }
            }
            other => panic!("height {height}: {other:?}"),
        }
    }

    /// Returns the error that the node gets for a prevote.
    #[track_caller]
    pub(super) fn refuses(&mut self, height: i64) -> String {
        match self.ask(&prevote(height, 2)) {
            SignVerdict::Denied(denial) => denial.to_string(),
            SignVerdict::GivenUp(reason) => reason,
            other => panic!("height {height}: {other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn sign_and_commit(&mut self, height: i64) {
        let vote = self.sign(height);
        self.commit(vote);
    }

    /// Commits a vote, and waits until its block has been checked.
    #[track_caller]
    pub(super) fn commit(&mut self, vote: SignedVote) {
        let height = vote.fields.hrs().height.get();
        self.chain().commit(vote);
        self.wait_compared(height);
    }

    pub(super) fn status(&self, member: u64) -> ChainStatus {
        self.cluster.status(id(member)).chains.remove(0)
    }

    /// The chain's status on each running cosigner.
    pub(super) fn statuses(&self) -> Vec<ChainStatus> {
        self.cluster.running.keys().map(|me| self.status(me.get().into())).collect()
    }

    pub(super) fn advance(&mut self, seconds: u64) {
        let end = self.cluster.elapsed + Duration::from_secs(seconds);
        while self.cluster.elapsed < end {
            self.cluster.tick();
        }
    }

    #[track_caller]
    fn wait_some<T>(&mut self, mut find: impl FnMut(&mut Self) -> Option<T>) -> T {
        let deadline = self.cluster.elapsed + TIMEOUT;
        loop {
            if let Some(found) = find(self) {
                return found;
            }
            assert!(self.cluster.elapsed < deadline, "timed out: {:?}", self.statuses());
            self.cluster.tick();
        }
    }

    #[track_caller]
    pub(super) fn wait(&mut self, is_true: impl Fn(&Self) -> bool) {
        self.wait_some(|rig| is_true(rig).then_some(()));
    }

    #[track_caller]
    pub(super) fn wait_all(&mut self, is_true: impl Fn(&ChainStatus) -> bool) {
        self.wait(|rig| rig.statuses().iter().all(&is_true));
    }

    #[track_caller]
    pub(super) fn wait_check(&mut self, member: u64, is_true: impl Fn(ChainCheckStatus) -> bool) {
        self.wait(|rig| is_true(rig.status(member).chain_check));
    }

    #[track_caller]
    pub(super) fn wait_state(&mut self, state: &str) {
        self.wait_all(|chain| chain.key_state == Some(state.into()));
    }

    #[track_caller]
    pub(super) fn wait_compared(&mut self, height: i64) {
        self.wait_all(|chain| chain.compared_height >= Some(height));
    }

    /// Returns the text and the remedy of a finding.
    #[track_caller]
    pub(super) fn wait_finding(&mut self, member: u64, code: Code) -> String {
        let finding = self.wait_some(|rig| {
            rig.cluster.view(id(member)).findings.into_iter().find(|finding| finding.code == code)
        });
        format!("{}: {}", finding.text, finding.remedy)
    }
}
