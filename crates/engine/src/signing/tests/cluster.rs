//! The clusters that the tests start from, and the requests that they make. [`Driver`] runs them.

use std::time::Duration;

use super::driver::{Driver, Keys, Observer, Process, SECRET, split_keys, whole_keys};
pub(super) use super::driver::{
    KeyBehaviour, START_TIME, SimCosigner, TestRng, id, incarnation, link,
};
use cosigner_core::privval::{
    BlockId, Dialect, Extension, Fields, Proposal, RawMessage, Version, Vote, VoteEncoding,
    VoteKind,
};
use cosigner_core::types::{
    Algorithm, ChainId, Height, Incarnation, MemberId, Round, Signature, Timestamp,
};
use cosigner_core::watermark::Record;

use crate::protocol::{Answer, AnswerBody, Failure, Message, SignedIncarnation};
use crate::signing::{Conclusion, Input, RawReply};

/// The longest message that a whole key signs, unless a test lifts the limit.
const MESSAGE_LIMIT: Option<usize> = Some(4096);

pub(super) type Cluster = Driver<Traffic>;

/// What the tests need to know about the delivered messages.
#[derive(Default)]
pub(super) struct Traffic {
    /// The failures that cosigners have answered with, except in answers for raw bytes.
    pub(super) failures: Vec<Failure>,
    /// The size of the extension in each delivered message that has one, as (sender, receiver,
    /// bytes). The size is 0 if the message only names the extension by its digest.
    pub(super) carried: Vec<(MemberId, MemberId, usize)>,
}

impl Observer for Traffic {
    fn on_delivery(&mut self, from: MemberId, to: MemberId, message: &Message) {
        if let Message::Answer(Answer { body: AnswerBody::Failed(failure), .. }) = message {
            self.failures.push(*failure);
        }
        if let Some(extension) = message.extension() {
            self.carried.push((from, to, extension.total_bytes()));
        } else if message.names_extension() {
            self.carried.push((from, to, 0));
        }
    }
}

pub(super) fn chain() -> ChainId {
    ChainId::new("test-chain-1").unwrap()
}

/// A prevote or precommit; `block` 0 is nil.
pub(super) fn vote(kind: VoteKind, height: i64, block: u8, seconds: i64) -> Fields {
    Fields::Vote(Vote {
        kind,
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        block_id: block_id(block),
        timestamp: Timestamp::new(seconds, 0).unwrap(),
    })
}

pub(super) fn prevote(height: i64, block: u8, seconds: i64) -> Fields {
    vote(VoteKind::Prevote, height, block, seconds)
}

pub(super) fn precommit(height: i64, block: u8, seconds: i64) -> Fields {
    vote(VoteKind::Precommit, height, block, seconds)
}

pub(super) fn proposal(height: i64, block: u8, seconds: i64) -> Fields {
    Fields::Proposal(Proposal {
        height: Height::new(height).unwrap(),
        round: Round::new(0).unwrap(),
        pol_round: -1,
        block_id: block_id(block),
        timestamp: Timestamp::new(seconds, 0).unwrap(),
    })
}

fn block_id(block: u8) -> Option<BlockId> {
    let hash = Some([block; 32]);
    (block != 0).then_some(BlockId { hash, parts_total: 1, parts_hash: hash })
}

fn ed25519_keys(t: u16, n: u16) -> Keys {
    split_keys(&chain(), Algorithm::Ed25519, &SECRET, (t, n))
}

fn with_dialects(keys: Keys, dialect: impl Fn(MemberId) -> Dialect) -> Keys {
    keys.into_iter().map(|(me, key)| (me, key.with_dialect(dialect(me)))).collect()
}

/// The first process of each member, which has never signed.
fn processes(keys: Keys) -> impl Iterator<Item = Process> {
    keys.into_iter().map(|(me, key)| Process::new(me, key, &Record::never_signed(START_TIME)))
}

impl Cluster {
    /// A connected t-of-n cluster with full nonce pools and cosigner 1 as leader.
    pub(super) fn new(t: u16, n: u16) -> Self {
        Self::connected(processes(ed25519_keys(t, n)))
    }

    /// Like [`Self::new`], but `members` are configured for a v2 chain with non-replay-protected
    /// extensions.
    pub(super) fn v2(t: u16, n: u16, members: &[u64]) -> Self {
        Self::with_dialects(t, n, |me| dialect(me, members))
    }

    /// Like [`Self::new`], with a dialect for each cosigner.
    pub(super) fn with_dialects(t: u16, n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        Self::connected(processes(with_dialects(ed25519_keys(t, n), dialect)))
    }

    /// Like [`Self::new`], with a ceiling on some cosigners.
    pub(super) fn with_ceilings(t: u16, n: u16, ceilings: &[(MemberId, i64)]) -> Self {
        Self::connected(ed25519_keys(t, n).into_iter().map(|(me, key)| {
            let ceiling = ceilings.iter().find(|(member, _)| *member == me);
            let ceiling = ceiling.map(|(_, height)| Height::new(*height).unwrap());
            Process::new(me, key, &Record::never_signed(START_TIME).with_ceiling(ceiling))
        }))
    }

    /// Like [`Self::with_dialects`], with a BLS key.
    pub(super) fn bls(t: u16, n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        let keys = split_keys(&chain(), Algorithm::Bls12381, &SECRET, (t, n));
        Self::connected(processes(with_dialects(keys, dialect)))
    }

    /// A connected cluster of three, led by cosigner 1, in which each cosigner has its own vote
    /// encoding. The key is split 2-of-3 for `Some(algorithm)`, and whole otherwise.
    pub(super) fn with_vote_encodings(
        split: Option<Algorithm>,
        encodings: [VoteEncoding; 3],
    ) -> Self {
        let keys = match split {
            Some(algorithm) => split_keys(&chain(), algorithm, &SECRET, (2, 3)),
            None => whole_keys(&chain(), 3, None),
        };
        let keys = keys.into_iter().zip(encodings);
        let keys = keys.map(|((me, key), encoding)| (me, key.with_vote_encoding(encoding)));
        Self::connected(processes(keys.collect()))
    }

    /// A connected cluster that uses one whole key, with cosigner 1 as leader. With n = 1, it is a
    /// standalone signer.
    pub(super) fn whole(n: u16) -> Self {
        Self::whole_with_dialects(n, |_| Dialect::default())
    }

    /// Like [`Self::whole`], but the cosigners in `v2` are configured as in [`Self::v2`].
    pub(super) fn whole_v2(n: u16, v2: &[u64]) -> Self {
        Self::whole_with_dialects(n, |me| dialect(me, v2))
    }

    /// Like [`Self::whole`], with a dialect for each cosigner.
    pub(super) fn whole_with_dialects(n: u16, dialect: impl Fn(MemberId) -> Dialect) -> Self {
        Self::connected(processes(with_dialects(whole_keys(&chain(), n, MESSAGE_LIMIT), dialect)))
    }

    /// Like [`Self::whole_v2`], with a key that signs messages of any length.
    pub(super) fn whole_without_limit(n: u16, v2: &[u64]) -> Self {
        let keys = whole_keys(&chain(), n, None);
        Self::connected(processes(with_dialects(keys, |me| dialect(me, v2))))
    }

    /// A t-of-n cluster without links or a leader.
    pub(super) fn unconnected(t: u16, n: u16, give_up_after: Option<Duration>) -> Self {
        let processes = processes(ed25519_keys(t, n));
        let processes = processes.map(|process| Process { give_up_after, ..process });
        Self::start(processes, SignedIncarnation::unsigned)
    }

    fn connected(processes: impl Iterator<Item = Process>) -> Self {
        let mut cluster = Self::start(processes, SignedIncarnation::unsigned);
        cluster.connect_all();
        cluster.set_leader(Some(id(1)));
        cluster
    }

    /// Makes the cosigner serve a different chain from its peers. Call it before any link is up.
    pub(super) fn serve_another_chain(&mut self, member: MemberId) {
        let chain = ChainId::new("another-1").unwrap();
        let threshold = (self.key.threshold.t(), self.key.threshold.n());
        let mut keys = split_keys(&chain, Algorithm::Ed25519, &[4; 32], threshold);

        let key = keys.remove(&member).unwrap();
        let process = Process::new(member, key, &Record::never_signed(self.wall));
        self.spawn(member, Process { give_up_after: None, ..process });
    }

    /// Connects all cosigners, and fills their nonce pools.
    pub(super) fn connect_all(&mut self) {
        self.link_all();
        self.fill_pools();
    }

    /// Lets the first pings pass without delay, so that a later delay is not taken for distance.
    pub(super) fn measure_distances(&mut self) {
        self.advance(Duration::ZERO);
    }

    /// Gives every engine the idle time to generate nonces and send their commitments.
    pub(super) fn fill_pools(&mut self) {
        for seat in self.seats() {
            while self.idle(seat) {}
        }
        self.run();
    }

    /// Stops the cosigner and notifies its peers that the links are down. Messages to it are lost.
    pub(super) fn kill(&mut self, member: MemberId) {
        self.crash(member);
        for me in self.seats().into_iter().filter(|&me| me != member) {
            self.input(me, Input::Down { peer: member, link: link(me, member) });
        }
    }

    /// Submits a node's request to the cosigner `at`. Returns the ticket for [`Self::reply`].
    pub(super) fn ask(&mut self, at: MemberId, fields: Fields, extension: Option<&[u8]>) -> u64 {
        let extension = extension.map(|bytes| Extension::new(bytes.to_vec()));
        self.ask_for(at, fields, extension)
    }

    /// Requests a signature, runs until the cluster is idle, and returns the reply.
    pub(super) fn answer(
        &mut self,
        at: MemberId,
        fields: Fields,
        ext: Option<&[u8]>,
    ) -> Conclusion {
        let ticket = self.ask(at, fields, ext);
        self.run();
        self.reply(at, ticket).expect("no reply")
    }

    /// Requests a signature of raw bytes, runs until the cluster is idle, and returns the reply.
    pub(super) fn answer_raw(&mut self, at: MemberId, message: RawMessage) -> RawReply {
        let ticket = self.ask_raw(at, message);
        self.run();
        self.raw_reply(at, ticket).expect("no reply")
    }

    /// Delivers a state recovery request to `asked`, as if another process of the member `of` had
    /// started `incarnation`.
    pub(super) fn ask_recovery(&mut self, of: MemberId, incarnation: Incarnation, asked: MemberId) {
        let message = Message::AskRecovery(SignedIncarnation::unsigned(of, incarnation));
        self.input(asked, Input::Message { peer: of, link: link(asked, of), message });
        self.run();
    }

    /// Asserts that `signature` is a valid Ed25519 signature of `message` by the cluster's key.
    pub(super) fn assert_verifies(&self, message: &[u8], signature: &[u8; 64]) {
        let signature = Signature::new(Algorithm::Ed25519, *signature);
        assert!(self.key.verifier.accepts(message, &signature));
    }
}

/// The dialect of cosigner `me`: v2 with non-replay-protected extensions if it is listed in `v2`,
/// and the default otherwise.
pub(super) fn dialect(me: MemberId, v2: &[u64]) -> Dialect {
    if v2.contains(&u64::from(me.get())) {
        Dialect { version: Version::V2, non_rp_extensions: true, ..Dialect::default() }
    } else {
        Dialect::default()
    }
}
