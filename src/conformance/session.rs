//! The simulated node's connections to the signer under test, and the requests sent over them.

use std::io;
use std::time::{Duration, Instant};

use futures_util::future::join;
use prost::Message as _;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::Plan;
use crate::localnet::node::content::{self, Signed};
use crate::localnet::node::{Fault, Node, Outcome, RETRY_INTERVAL, Wire};
use crate::privval::proto::message::Sum;
use crate::privval::proto::public_key::Sum as Key;
use crate::privval::{Fields, proto};
use crate::types::{Algorithm, PublicKey};

/// How long to wait for the signer to connect. The operator may have to start it first.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a second, concurrent connection.
const SECOND_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to retry while the signer sends empty replies, which mean "try again".
const EMPTY_REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to retry a request for raw bytes after empty replies. It is as long as CometBFT
/// retries, and no longer, because a signer without that request also sends empty replies.
const RAW_EMPTY_REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How many connections one request may lose before it counts as unanswered.
const MAX_CONNECTION_LOSSES: u32 = 3;

/// Why a rule has not passed.
pub(super) enum CheckError {
    /// The signer violated the rule.
    Violation(String),
    /// The rule could not be checked.
    Skipped(String),
    /// The signer no longer connects. This ends the run.
    Disconnected(String),
    /// The signer may belong to a real chain. This ends the run.
    Unsafe(String),
}

/// The result of a check. By default, the success value describes what was observed.
pub(super) type CheckResult<T = String> = Result<T, CheckError>;

pub(super) struct Session<'p> {
    pub(super) plan: &'p Plan<'p>,
    /// A connection that has reported the expected key. It is declared before `runtime`, so that it
    /// is dropped first.
    wire: Option<Wire>,
    nodes: Vec<Node>,
    runtime: Runtime,
    /// The signer's key, and the CometBFT versions that can read the format of its reply.
    key: Option<(PublicKey, &'static str)>,
    height: i64,
    pub(super) has_restarted: bool,
    /// How long to retry raw bytes after an empty reply. Zero once such a request has timed out.
    raw_retry_timeout: Duration,
}

impl<'p> Session<'p> {
    pub(super) fn listen(plan: &'p Plan<'p>) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let listen = |address: &String| {
            let node = runtime.block_on(Node::listen(address, plan.chain.as_str()));
            node.map_err(|error| {
                io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
            })
        };
        let nodes: Vec<Node> = plan.listen.iter().map(listen).collect::<Result<_, _>>()?;

        for node in &nodes {
            (plan.on_progress)(&format!(
                "listening on {} as a node of chain {}",
                node.address(),
                plan.chain
            ));
        }

        Ok(Self {
            plan,
            wire: None,
            nodes,
            runtime,
            key: None,
            height: 0,
            has_restarted: false,
            raw_retry_timeout: RAW_EMPTY_REPLY_TIMEOUT,
        })
    }

    /// Returns a height that no request has used yet.
    pub(super) const fn next_height(&mut self) -> i64 {
        self.height += 1;
        self.height
    }

    pub(super) fn key(&mut self) -> CheckResult<(PublicKey, &'static str)> {
        if self.key.is_none() {
            self.connect()?;
        }
        self.key.clone().ok_or_else(|| {
            CheckError::Disconnected("the signer's public key is unknown".to_owned())
        })
    }

    pub(super) fn hang_up(&mut self) {
        self.wire = None;
    }

    /// Waits for a connection, unless there already is one.
    pub(super) fn connect(&mut self) -> CheckResult<()> {
        self.wire = Some(self.take_connection()?);
        Ok(())
    }

    fn take_connection(&mut self) -> CheckResult<Wire> {
        self.wire.take().map_or_else(|| self.accept(0, CONNECT_TIMEOUT), Ok)
    }

    /// Accepts the next connection that reports the expected key. Any other key ends the run.
    fn accept(&mut self, node_index: usize, timeout: Duration) -> CheckResult<Wire> {
        let deadline = Instant::now() + timeout;
        let mut last_error = "no signer connected".to_owned();
        let Self { nodes, runtime, plan, key, .. } = self;

        while let Some(node) = nodes.get_mut(node_index)
            && Instant::now() < deadline
        {
            let exchanged = runtime.block_on(async {
                let mut wire = node.take_signer().await?;
                let request = proto::PubKeyRequest { chain_id: plan.chain.to_string() };
                Ok((wire.exchange(Sum::PubKeyRequest(request)).await?, wire))
            });

            match exchanged.and_then(|(reply, wire)| Ok((public_key(reply)?, wire))) {
                Ok(((other_key, _), _)) if other_key.address() != plan.key => {
                    return Err(CheckError::Unsafe(format!(
                        "a signer with a different key connected (address {}). No further request \
                         was sent to it",
                        hex::encode_upper(other_key.address())
                    )));
                }
                Ok((reported, wire)) => {
                    *key = Some(reported);
                    return Ok(wire);
                }
                Err(Fault::NoSigner) => {}
                Err(fault) => last_error = fault.to_string(),
            }
        }

        Err(CheckError::Disconnected(format!(
            "no signer returned its public key within {} s: {last_error}",
            timeout.as_secs()
        )))
    }

    /// Sends arbitrary bytes once and reads one reply. Drops the connection if that fails.
    pub(super) fn send(&mut self, bytes: &[u8]) -> CheckResult<Result<Option<Sum>, Fault>> {
        let mut wire = self.take_connection()?;
        let reply = self.runtime.block_on(async {
            wire.send_raw(bytes).await?;
            Ok(proto::Message::decode(wire.receive_raw().await?.as_slice())?.sum)
        });
        self.wire = reply.is_ok().then_some(wire);
        Ok(reply)
    }

    pub(super) fn exchange(&mut self, request: Sum) -> CheckResult<Result<Option<Sum>, Fault>> {
        self.send(&proto::Message { sum: Some(request) }.encode_length_delimited_to_vec())
    }

    /// Builds the request for `fields` as a v0.38 node does.
    pub(super) fn request(&self, fields: &Fields, extension: &[u8]) -> Sum {
        let mut request = content::request(self.plan.chain.as_str(), fields, Some(extension));
        if let Sum::SignVoteRequest(proto::SignVoteRequest { vote: Some(vote), .. }) = &mut request
        {
            vote.validator_address = self.plan.key.to_vec();
        }
        request
    }

    /// Sends a signing request, and retries it on a new connection if the exchange fails.
    pub(super) fn ask(&mut self, request: &Sum) -> CheckResult<Outcome> {
        let mut losses = 0;
        loop {
            let mut wire = self.take_connection()?;
            match self.runtime.block_on(ask_on(&mut wire, request)) {
                Ok(outcome) => {
                    self.wire = Some(wire);
                    return Ok(outcome);
                }
                Err(fault) if losses + 1 == MAX_CONNECTION_LOSSES => {
                    return Ok(Outcome::Unanswered(fault.to_string()));
                }
                Err(_) => losses += 1,
            }
        }
    }

    /// Requests a signature of raw bytes. Returns `None` if the signer gives none.
    pub(super) fn ask_raw(&mut self, bytes: &[u8]) -> CheckResult<Option<Vec<u8>>> {
        let request = proto::SignBytesRequest { value: bytes.to_vec(), ..Default::default() };
        let request = Sum::SignBytesRequest(request);

        let mut wire = self.take_connection()?;
        let reply = self.runtime.block_on(first_reply(&mut wire, &request, self.raw_retry_timeout));
        self.wire = reply.is_ok().then_some(wire);
        if matches!(reply, Ok(None)) {
            self.raw_retry_timeout = Duration::ZERO;
        }

        Ok(match reply {
            Ok(Some(Sum::SignBytesResponse(response))) if !response.signature.is_empty() => {
                Some(response.signature)
            }
            _ => None,
        })
    }

    /// Accepts a second, concurrent connection, on the second address if there is one.
    pub(super) fn second_connection(&mut self) -> CheckResult<Wire> {
        self.connect()?;
        self.accept(self.nodes.len().saturating_sub(1), SECOND_CONNECT_TIMEOUT)
    }

    /// Sends one request on each connection at once. An outcome is `None` if its connection failed.
    pub(super) fn race(
        &mut self,
        second: &mut Wire,
        [one, other]: [&Sum; 2],
    ) -> CheckResult<[Option<Outcome>; 2]> {
        let mut first = self.take_connection()?;
        let (one, other) =
            self.runtime.block_on(join(ask_on(&mut first, one), ask_on(second, other)));
        self.wire = one.is_ok().then_some(first);
        Ok([one.ok(), other.ok()])
    }

    /// Verifies the signature of `fields` as a node would. The extension's signature is verified
    /// only if `extension` is given.
    pub(super) fn verify(
        &mut self,
        fields: &Fields,
        extension: Option<&[u8]>,
        signed: &Signed,
    ) -> CheckResult<Result<(), String>> {
        let (key, _) = self.key()?;
        let extension_signature =
            extension.map(|_| signed.extension_signature.clone()).unwrap_or_default();
        let signed = Signed { extension_signature, non_rp_signature: Vec::new(), ..signed.clone() };
        Ok(content::verify(self.plan.chain.as_str(), &key, fields, extension, &signed)
            .map_err(|error| error.to_string()))
    }
}

async fn ask_on(wire: &mut Wire, request: &Sum) -> Result<Outcome, Fault> {
    let reply = first_reply(wire, request, EMPTY_REPLY_TIMEOUT).await?;
    Ok(content::outcome(reply).unwrap_or_else(|fault| Outcome::Unanswered(fault.to_string())))
}

/// Returns the first non-empty reply, or `None` if the replies are still empty after `timeout`.
async fn first_reply(
    wire: &mut Wire,
    request: &Sum,
    timeout: Duration,
) -> Result<Option<Sum>, Fault> {
    let deadline = Instant::now() + timeout;
    loop {
        match wire.exchange(request.clone()).await? {
            None if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            reply => return Ok(reply),
        }
    }
}

/// Extracts the key from the old or new reply format, with the CometBFT versions that can read it.
fn public_key(reply: Option<Sum>) -> Result<(PublicKey, &'static str), Fault> {
    let Some(Sum::PubKeyResponse(response)) = reply else {
        return Err(Fault::Unexpected("to the public key request".to_owned()));
    };
    if let Some(error) = response.error {
        return Err(Fault::Unexpected(format!(
            "{:?}. Check that the signer is configured with this chain ID",
            error.description
        )));
    }

    let old = response.pub_key.and_then(|key| key.sum).and_then(|key| {
        let (algorithm, bytes) = match key {
            Key::Ed25519(bytes) => (Algorithm::Ed25519, bytes),
            Key::Secp256k1(bytes) => (Algorithm::Secp256k1, bytes),
            Key::Bls12381(bytes) => (Algorithm::Bls12381, bytes),
            Key::Mldsa65(bytes) if bytes.len() > 65 => (Algorithm::MlDsa65, bytes),
            // v2 sends secp256k1eth keys under the field number of ML-DSA.
            Key::Secp256k1eth(bytes) | Key::Mldsa65(bytes) => (Algorithm::Secp256k1Eth, bytes),
        };
        PublicKey::from_encoding(algorithm, &bytes).ok()
    });

    let new = Algorithm::from_name(&response.pub_key_type)
        .ok()
        .and_then(|algorithm| PublicKey::from_encoding(algorithm, &response.pub_key_bytes).ok());

    match (old, new) {
        (Some(old), Some(new)) if old == new => Ok((old, "all CometBFT versions")),
        (Some(old), None) => Ok((old, "CometBFT v0.34 to v0.40")),
        (None, Some(new)) => Ok((new, "CometBFT v1 and v2")),
        _ => Err(Fault::Unexpected(
            "with no readable public key, or with two different keys".to_owned(),
        )),
    }
}
