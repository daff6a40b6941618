//! A validator that asks for what it is told to ask for, as CometBFT would.

use std::time::Duration;

use cosigner::privval::proto::message::Sum;
use cosigner::privval::{BlockId, Fields, VoteEncoding, VoteKind};
use cosigner::types::{ChainId, PublicKey, Signature, Verifier};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::cluster::CHAIN;
use super::node::{Node, Outcome, RETRY, TRIES, content};

/// What a validator wants signed.
#[derive(Clone, Debug)]
pub struct Ask {
    /// Everything that is signed.
    pub fields: Fields,
    /// What goes with a precommit, on chains with vote extensions.
    pub extension: Option<Vec<u8>>,
    /// What v2 sends with the extension: bytes without replay protection.
    pub non_rp: Option<Vec<u8>>,
}

/// The three kinds of message, in the order of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `proposal`
    Proposal,
    /// `prevote`
    Prevote,
    /// `precommit`
    Precommit,
}

/// All of them.
pub const KINDS: [Kind; 3] = [Kind::Proposal, Kind::Prevote, Kind::Precommit];

impl Kind {
    /// CometBFT's number of the step.
    pub const fn step(self) -> u8 {
        match self {
            Self::Proposal => 1,
            Self::Prevote => 2,
            Self::Precommit => 3,
        }
    }
}

impl Ask {
    /// For the block with this hash, in round 0, now, without an extension.
    pub fn new(kind: Kind, height: i64, block: [u8; 32]) -> Self {
        let block = BlockId::new(Some(block), 1, Some(block));
        let fields = match kind {
            Kind::Proposal => content::proposal(height, 0, block),
            Kind::Prevote => content::vote(VoteKind::Prevote, height, 0, block),
            Kind::Precommit => content::vote(VoteKind::Precommit, height, 0, block),
        };
        Self { fields, extension: None, non_rp: None }
    }
}

/// How an ask ended.
#[derive(Clone, Debug)]
pub enum Ending {
    /// With a signature that is valid.
    Signed(content::Signed),
    /// With a `RemoteSignerError`.
    Refused(String),
    /// With a signature that is not valid for what was asked.
    Invalid(String),
    /// With nothing until the limit, or nobody was there to be asked.
    Silent,
}

/// One validator: listens, takes one cosigner's connection at a time, asks.
pub struct Asker {
    runtime: Runtime,
    node: Node,
    public_key: Option<PublicKey>,
    vote_encoding: VoteEncoding,
    took: Duration,
    retries: u32,
}

impl Asker {
    /// On a free loopback port.
    pub fn listen() -> Self {
        Self::listen_as("tcp://127.0.0.1:0", CHAIN)
    }

    /// On `tcp://` or `unix://`.
    pub fn listen_on(address: &str) -> Self {
        Self::listen_as(address, CHAIN)
    }

    /// On a free loopback port, for another chain.
    pub fn listen_for(chain: &str) -> Self {
        Self::listen_as("tcp://127.0.0.1:0", chain)
    }

    fn listen_as(address: &str, chain: &str) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let node = runtime.block_on(Node::listen(address, chain)).unwrap();
        let vote_encoding = VoteEncoding::Standard;
        Self { runtime, node, public_key: None, vote_encoding, took: Duration::ZERO, retries: 0 }
    }

    /// What a cosigner dials.
    pub fn address(&self) -> String {
        self.node.address()
    }

    /// Connections that it has taken so far.
    pub fn accepted(&self) -> u32 {
        self.node.accepted()
    }

    /// The validator's public key, under which every signature is verified from now on.
    pub fn verify_with(&mut self, public_key: PublicKey) {
        self.public_key = Some(public_key);
    }

    /// Sends and verifies votes as a node with this encoding does.
    pub fn use_vote_encoding(&mut self, encoding: VoteEncoding) {
        self.vote_encoding = encoding;
    }

    /// Asks, and asks again as CometBFT does, until `limit` has passed.
    pub fn ask(&mut self, ask: &Ask, limit: Duration) -> Ending {
        let (chain, extension) = (self.node.chain().to_owned(), ask.extension.as_deref());
        let extension = extension.or(ask.non_rp.as_ref().map(|_| &[][..]));
        let fields = self.vote_encoding.signed_fields(&ask.fields);
        let mut request = content::request(&chain, &fields, extension);
        if let (Sum::SignVoteRequest(asked), Some(raw)) = (&mut request, &ask.non_rp) {
            asked.vote.as_mut().unwrap().non_rp_extension.clone_from(raw);
        }
        let asked = self.node.ask_for(request);
        let Ok(asked) = self.runtime.block_on(async { timeout(limit, asked).await }) else {
            // A late reply would be taken for the next one.
            self.node.hang_up();
            return Ending::Silent;
        };
        self.took = asked.took;
        self.retries += asked.retries;
        match asked.outcome {
            Outcome::Signed(signed) => self.verify(ask, signed),
            Outcome::Refused { description, .. } => Ending::Refused(description),
            Outcome::Unanswered(_) => Ending::Silent,
        }
    }

    /// One request, asked again while the reply is the zero-length one, as CometBFT does.
    pub fn exchange(&mut self, request: &Sum) -> Sum {
        let node = &mut self.node;
        self.runtime.block_on(async {
            for _ in 0..TRIES {
                if let Some(reply) = node.exchange(request.clone()).await.unwrap() {
                    return reply;
                }
                tokio::time::sleep(RETRY).await;
            }
            panic!("no answer to {request:?}")
        })
    }

    /// Asks once, and returns whether the reply is the zero-length one.
    pub fn is_told_to_ask_again(&mut self, ask: &Ask) -> bool {
        let request = content::request(self.node.chain(), &ask.fields, None);
        self.runtime.block_on(self.node.exchange(request)).unwrap().is_none()
    }

    /// Asks for the public key, as a node does at its start.
    pub fn ask_public_key(&mut self, limit: Duration) -> Option<PublicKey> {
        let asked = self.node.public_key();
        self.runtime.block_on(async { timeout(limit, asked).await }).ok()?.ok()
    }

    /// From the first try of the last answered ask to its reply; without the verification.
    pub fn took(&self) -> Duration {
        self.took
    }

    /// Tries beyond the first, of all asks so far.
    pub fn retries(&self) -> u32 {
        self.retries
    }

    fn verify(&self, ask: &Ask, signed: content::Signed) -> Ending {
        let key = self.public_key.as_ref().expect("verify_with comes before ask");
        let (chain, extension) = (self.node.chain(), ask.extension.as_deref());
        if self.vote_encoding != VoteEncoding::Standard {
            let bytes = self.vote_encoding.sign_bytes(&ChainId::new(chain).unwrap(), &ask.fields);
            let signature = Signature::new(key.algorithm(), signed.signature.clone());
            if Verifier::new(key).unwrap().accepts(&bytes, &signature) {
                return Ending::Signed(signed);
            }
            return Ending::Invalid(format!("no signature in the {} encoding", self.vote_encoding));
        }
        // An extension of v2 has two signatures.
        let (mut first, mut extension) = (signed.clone(), extension);
        if let Some(raw) = &ask.non_rp {
            let second =
                Signature::new(key.algorithm(), std::mem::take(&mut first.non_rp_signature));
            if !Verifier::new(key).unwrap().accepts(raw, &second) {
                return Ending::Invalid("wrong signature of the extension's raw bytes".to_owned());
            }
            extension.get_or_insert_default();
        }
        let verified = content::verify(chain, key, &ask.fields, extension, &first);
        match verified {
            Ok(()) => Ending::Signed(signed),
            Err(error) => Ending::Invalid(error.to_string()),
        }
    }
}
