//! A mock CometBFT node that sends signing requests on command and verifies the signatures.

use std::io::ErrorKind;
use std::time::Duration;

use cosigner::privval::proto::message::Sum;
use cosigner::privval::{BlockId, Fields, FramingError, VoteEncoding, VoteKind};
use cosigner::types::{ChainId, PublicKey, Signature, Verifier};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::cluster::CHAIN;
use super::node::{Fault, MAX_ATTEMPTS, Node, Outcome, RETRY_INTERVAL, content};

/// A vote or proposal that the node wants signed.
#[derive(Clone, Debug)]
pub struct NodeRequest {
    pub fields: Fields,
    /// The vote extension of a precommit, on chains that have extensions.
    pub extension: Option<Vec<u8>>,
    /// The extension bytes without replay protection, which CometBFT v2 also sends.
    pub non_rp: Option<Vec<u8>>,
}

/// The three kinds of message, in the order of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Proposal,
    Prevote,
    Precommit,
}

pub const KINDS: [Kind; 3] = [Kind::Proposal, Kind::Prevote, Kind::Precommit];

impl Kind {
    /// CometBFT's number for the step.
    pub const fn step(self) -> u8 {
        match self {
            Self::Proposal => 1,
            Self::Prevote => 2,
            Self::Precommit => 3,
        }
    }
}

impl NodeRequest {
    /// A request for the block with this hash, in round 0, with the current time and no extension.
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

/// The outcome of a signing request.
#[derive(Clone, Debug)]
pub enum SignOutcome {
    /// The reply has a valid signature.
    Signed(content::Signed),
    /// The reply is a `RemoteSignerError`.
    Refused(String),
    /// The reply has a signature that is not valid for the request.
    Invalid(String),
    /// No reply arrived before the timeout, or no cosigner was connected.
    Silent,
}

/// A blocking mock node. Like CometBFT, it listens and serves one cosigner's connection at a time.
pub struct MockNode {
    runtime: Runtime,
    node: Node,
    public_key: Option<PublicKey>,
    vote_encoding: VoteEncoding,
    took: Duration,
    retries: u32,
}

impl MockNode {
    /// Listens on a free loopback port.
    pub fn listen() -> Self {
        Self::listen_for(CHAIN)
    }

    /// Listens on a `tcp://` or `unix://` address.
    pub fn listen_on(address: &str) -> Self {
        Self::listen_as(address, CHAIN)
    }

    /// Listens on a free loopback port, for a chain other than [`CHAIN`].
    pub fn listen_for(chain: &str) -> Self {
        Self::listen_as(&format!("tcp://{}", super::ports::free_address()), chain)
    }

    /// Listens on an address, for any chain.
    pub fn listen_as(address: &str, chain: &str) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let node = runtime.block_on(Node::listen(address, chain)).unwrap();
        let vote_encoding = VoteEncoding::Standard;
        Self { runtime, node, public_key: None, vote_encoding, took: Duration::ZERO, retries: 0 }
    }

    /// The address that cosigners dial.
    pub fn address(&self) -> String {
        self.node.address()
    }

    /// Continues under another chain ID. The port stays bound, so that no other test can take it.
    pub fn restart_as(&mut self, chain: &str) {
        self.node.restart_as(chain);
    }

    /// The number of connections accepted so far.
    pub fn accepted(&self) -> u32 {
        self.node.accepted()
    }

    /// Sets the public key against which all later signatures are verified.
    pub fn verify_with(&mut self, public_key: PublicKey) {
        self.public_key = Some(public_key);
    }

    /// Sends and verifies votes as a node with this encoding does.
    pub fn use_vote_encoding(&mut self, encoding: VoteEncoding) {
        self.vote_encoding = encoding;
    }

    /// Sends a request, and retries as CometBFT does until `limit` has passed.
    pub fn ask(&mut self, ask: &NodeRequest, limit: Duration) -> SignOutcome {
        let chain = self.node.chain().to_owned();
        let extension = ask.extension.as_deref();
        // A request with `non_rp` bytes also needs an ordinary extension, even if it is empty.
        let extension = extension.or(ask.non_rp.as_ref().map(|_| &[][..]));
        let fields = self.vote_encoding.signed_fields(&ask.fields);
        let mut request = content::request(&chain, &fields, extension);
        if let (Sum::SignVoteRequest(vote_request), Some(raw)) = (&mut request, &ask.non_rp) {
            vote_request.vote.as_mut().unwrap().non_rp_extension.clone_from(raw);
        }

        let pending = self.node.ask_for(request);
        let Ok(response) = self.runtime.block_on(async { timeout(limit, pending).await }) else {
            // A late reply would be mistaken for the reply to the next request.
            self.node.hang_up();
            return SignOutcome::Silent;
        };

        self.took = response.took;
        self.retries += response.retries;
        match response.outcome {
            Outcome::Signed(signed) => self.verify(ask, signed),
            Outcome::Refused { description, .. } => SignOutcome::Refused(description),
            Outcome::Unanswered(_) => SignOutcome::Silent,
        }
    }

    /// Sends a raw request. Like CometBFT, retries after the zero-length message or a reset.
    pub fn exchange(&mut self, request: &Sum) -> Sum {
        for _ in 0..MAX_ATTEMPTS {
            if let Some(reply) = self.exchange_once(request) {
                return reply;
            }
            self.runtime.block_on(async { tokio::time::sleep(RETRY_INTERVAL).await });
        }
        panic!("no answer to {request:?}")
    }

    /// Sends a raw request once. Returns `None` if the node would retry it.
    pub fn exchange_once(&mut self, request: &Sum) -> Option<Sum> {
        match self.runtime.block_on(self.node.exchange(request.clone())) {
            Ok(reply) => reply,
            Err(Fault::Io(_) | Fault::Framing(FramingError::Io(_))) => None,
            Err(fault) => panic!("{fault}"),
        }
    }

    /// Sends a request once, and returns whether the node would retry it. A standalone signer then
    /// replies with the zero-length message, and a cosigner in a cluster closes the connection.
    pub fn is_asked_to_retry(&mut self, ask: &NodeRequest) -> bool {
        let request = content::request(self.node.chain(), &ask.fields, None);
        match self.runtime.block_on(self.node.exchange(request)) {
            Ok(reply) => reply.is_none(),
            Err(Fault::Io(error) | Fault::Framing(FramingError::Io(error))) => {
                error.kind() == ErrorKind::ConnectionReset
            }
            Err(fault) => panic!("{fault}"),
        }
    }

    /// Requests the public key, as a node does at startup.
    pub fn ask_public_key(&mut self, limit: Duration) -> Option<PublicKey> {
        let pending = self.node.public_key();
        self.runtime.block_on(async { timeout(limit, pending).await }).ok()?.ok()
    }

    /// Waits as a node does between heights: pings its cosigner, or accepts one if it has none.
    pub fn idle(&mut self, duration: Duration) {
        self.runtime.block_on(self.node.idle(duration));
    }

    /// Closes the connection, so that the next request goes to the first cosigner in the backlog.
    pub fn hang_up(&mut self) {
        self.node.hang_up();
    }

    /// The latency of the last answered request, from its first attempt, excluding verification.
    pub fn took(&self) -> Duration {
        self.took
    }

    /// The total number of retries over all requests so far.
    pub fn retries(&self) -> u32 {
        self.retries
    }

    fn verify(&self, ask: &NodeRequest, signed: content::Signed) -> SignOutcome {
        let key = self.public_key.as_ref().expect("call verify_with before ask");
        let chain = self.node.chain();
        let extension = ask.extension.as_deref();

        if self.vote_encoding != VoteEncoding::Standard {
            let bytes = self.vote_encoding.sign_bytes(&ChainId::new(chain).unwrap(), &ask.fields);
            let signature = Signature::new(key.algorithm(), signed.signature.clone());
            if Verifier::new(key).unwrap().accepts(&bytes, &signature) {
                return SignOutcome::Signed(signed);
            }
            return SignOutcome::Invalid(format!(
                "no signature in the {} encoding",
                self.vote_encoding
            ));
        }

        // A v2 extension has two signatures. The second covers the bytes without replay protection.
        let mut first = signed.clone();
        let mut extension = extension;
        if let Some(raw) = &ask.non_rp {
            let second =
                Signature::new(key.algorithm(), std::mem::take(&mut first.non_rp_signature));
            if !Verifier::new(key).unwrap().accepts(raw, &second) {
                return SignOutcome::Invalid(
                    "wrong signature of the extension's raw bytes".to_owned(),
                );
            }
            extension.get_or_insert_default();
        }

        let verified = content::verify(chain, key, &ask.fields, extension, &first);
        match verified {
            Ok(()) => SignOutcome::Signed(signed),
            Err(error) => SignOutcome::Invalid(error.to_string()),
        }
    }
}
