//! The node's connections to the signer, and one request on them.

use std::io;
use std::time::{Duration, Instant};

use futures_util::future::join;
use prost::Message as _;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::Plan;
use crate::localnet::node::content::{self, Signed};
use crate::localnet::node::{Fault, Node, Outcome, RETRY, Wire};
use crate::privval::proto::message::Sum;
use crate::privval::proto::public_key::Sum as Key;
use crate::privval::{Fields, proto};
use crate::types::{Algorithm, PublicKey};

/// For a signer to dial: somebody may have to start it.
const DIALLING: Duration = Duration::from_secs(30);
/// For a second connection beside the first.
const DIALLING_TWICE: Duration = Duration::from_secs(3);
/// For a signer that says "not now" with an empty reply.
const NOT_NOW: Duration = Duration::from_secs(20);
/// For raw bytes, as long as CometBFT asks: a signer that does not know that request replies to it in the same way.
const NOT_NOW_FOR_RAW: Duration = Duration::from_secs(5);
/// How often a request is sent that only ends its connection.
const MOST_LOSSES: u32 = 3;

/// Why a rule has not passed.
pub(super) enum Trouble {
    Broken(String),
    NotAsked(String),
    /// No signer dials any more.
    Gone(String),
    /// The signer may be one of a real chain.
    Unsafe(String),
}

/// What was seen of a rule that is kept.
pub(super) type Checked<T = String> = Result<T, Trouble>;

pub(super) struct Session<'p> {
    pub(super) plan: &'p Plan<'p>,
    /// A connection that has shown the right key. Before the runtime, so that it is closed first.
    wire: Option<Wire>,
    nodes: Vec<Node>,
    runtime: Runtime,
    /// The key, and in which forms it was told.
    key: Option<(PublicKey, &'static str)>,
    height: i64,
    pub(super) has_restarted: bool,
    /// How long an empty reply to raw bytes is taken for "not now".
    raw_patience: Duration,
}

impl<'p> Session<'p> {
    pub(super) fn listen(plan: &'p Plan<'p>) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let listen = |address: &String| {
            let node = runtime.block_on(Node::listen(address, plan.chain.as_str()));
            node.map_err(|why| {
                io::Error::new(why.kind(), format!("cannot listen on {address}: {why}"))
            })
        };
        let nodes: Vec<Node> = plan.listen.iter().map(listen).collect::<Result<_, _>>()?;
        for node in &nodes {
            (plan.say)(&format!(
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
            raw_patience: NOT_NOW_FOR_RAW,
        })
    }

    /// A height at which nothing has been asked.
    pub(super) const fn next_height(&mut self) -> i64 {
        self.height += 1;
        self.height
    }

    pub(super) fn key(&mut self) -> Checked<(PublicKey, &'static str)> {
        if self.key.is_none() {
            self.connect()?;
        }
        self.key
            .clone()
            .ok_or_else(|| Trouble::Gone("the signer's public key is unknown".to_owned()))
    }

    pub(super) fn hang_up(&mut self) {
        self.wire = None;
    }

    /// Makes sure that there is a connection.
    pub(super) fn connect(&mut self) -> Checked<()> {
        self.wire = Some(self.connected()?);
        Ok(())
    }

    fn connected(&mut self) -> Checked<Wire> {
        self.wire.take().map_or_else(|| self.accept(0, DIALLING), Ok)
    }

    /// The next connection that shows the key. One with another key ends the run.
    fn accept(&mut self, node: usize, patience: Duration) -> Checked<Wire> {
        let (end, mut why) = (Instant::now() + patience, "no signer connected".to_owned());
        let Self { nodes, runtime, plan, key, .. } = self;
        while let Some(node) = nodes.get_mut(node).filter(|_| Instant::now() < end) {
            let shown = runtime.block_on(async {
                let mut wire = node.take_signer().await?;
                let request = proto::PubKeyRequest { chain_id: plan.chain.to_string() };
                Ok((wire.exchange(Sum::PubKeyRequest(request)).await?, wire))
            });
            match shown.and_then(|(reply, wire)| Ok((public_key(reply)?, wire))) {
                Ok(((shown, _), _)) if shown.address() != plan.key => {
                    return Err(Trouble::Unsafe(format!(
                        "a signer with a different key connected (address {}). No further request \
                         was sent to it",
                        hex::encode_upper(shown.address())
                    )));
                }
                Ok((shown, wire)) => {
                    *key = Some(shown);
                    return Ok(wire);
                }
                Err(Fault::NoSigner) => {}
                Err(fault) => why = fault.to_string(),
            }
        }
        Err(Trouble::Gone(format!(
            "no signer returned its public key within {} s: {why}",
            patience.as_secs()
        )))
    }

    /// Sends any bytes once, and reads one reply. Without one, the connection is given up.
    pub(super) fn send(&mut self, bytes: &[u8]) -> Checked<Result<Option<Sum>, Fault>> {
        let mut wire = self.connected()?;
        let reply = self.runtime.block_on(async {
            wire.send_raw(bytes).await?;
            Ok(proto::Message::decode(wire.receive_raw().await?.as_slice())?.sum)
        });
        self.wire = reply.is_ok().then_some(wire);
        Ok(reply)
    }

    pub(super) fn exchange(&mut self, request: Sum) -> Checked<Result<Option<Sum>, Fault>> {
        self.send(&proto::Message { sum: Some(request) }.encode_length_delimited_to_vec())
    }

    /// The request for these fields, as a node of v0.38 makes it.
    pub(super) fn request(&self, fields: &Fields, extension: &[u8]) -> Sum {
        let mut request = content::request(self.plan.chain.as_str(), fields, Some(extension));
        if let Sum::SignVoteRequest(proto::SignVoteRequest { vote: Some(vote), .. }) = &mut request
        {
            vote.validator_address = self.plan.key.to_vec();
        }
        request
    }

    /// Asks until there is a signature or an error, also on a new connection.
    pub(super) fn ask(&mut self, request: &Sum) -> Checked<Outcome> {
        let mut losses = 0;
        loop {
            let mut wire = self.connected()?;
            match self.runtime.block_on(ask_on(&mut wire, request)) {
                Ok(outcome) => {
                    self.wire = Some(wire);
                    return Ok(outcome);
                }
                Err(fault) if losses + 1 == MOST_LOSSES => {
                    return Ok(Outcome::Unanswered(fault.to_string()));
                }
                Err(_) => losses += 1,
            }
        }
    }

    /// Asks for a signature of raw bytes. `None` if there is none.
    pub(super) fn ask_raw(&mut self, bytes: &[u8]) -> Checked<Option<Vec<u8>>> {
        let request = proto::SignBytesRequest { value: bytes.to_vec(), ..Default::default() };
        let (request, mut wire) = (Sum::SignBytesRequest(request), self.connected()?);
        let reply = self.runtime.block_on(first_reply(&mut wire, &request, self.raw_patience));
        self.wire = reply.is_ok().then_some(wire);
        if matches!(reply, Ok(None)) {
            self.raw_patience = Duration::ZERO;
        }
        Ok(match reply {
            Ok(Some(Sum::SignBytesResponse(it))) if !it.signature.is_empty() => Some(it.signature),
            _ => None,
        })
    }

    /// Another connection beside the present one, at the second address if there is one.
    pub(super) fn second_connection(&mut self) -> Checked<Wire> {
        self.connect()?;
        self.accept(self.nodes.len().saturating_sub(1), DIALLING_TWICE)
    }

    /// Asks on both connections at once. `None` where that has ended the connection.
    pub(super) fn race(
        &mut self,
        second: &mut Wire,
        [one, other]: [&Sum; 2],
    ) -> Checked<[Option<Outcome>; 2]> {
        let mut first = self.connected()?;
        let (one, other) =
            self.runtime.block_on(join(ask_on(&mut first, one), ask_on(second, other)));
        self.wire = one.is_ok().then_some(first);
        Ok([one.ok(), other.ok()])
    }

    /// Whether a reply has a signature of these fields, as the node would take it; with `extension`, of that too.
    pub(super) fn verify(
        &mut self,
        fields: &Fields,
        extension: Option<&[u8]>,
        signed: &Signed,
    ) -> Checked<Result<(), String>> {
        let (key, _) = self.key()?;
        let extension_signature =
            extension.map(|_| signed.extension_signature.clone()).unwrap_or_default();
        let signed = Signed { extension_signature, non_rp_signature: Vec::new(), ..signed.clone() };
        Ok(content::verify(self.plan.chain.as_str(), &key, fields, extension, &signed)
            .map_err(|why| why.to_string()))
    }
}

async fn ask_on(wire: &mut Wire, request: &Sum) -> Result<Outcome, Fault> {
    let reply = first_reply(wire, request, NOT_NOW).await?;
    Ok(content::outcome(reply).unwrap_or_else(|fault| Outcome::Unanswered(fault.to_string())))
}

/// Asks again while the reply is empty, for at most this long.
async fn first_reply(
    wire: &mut Wire,
    request: &Sum,
    patience: Duration,
) -> Result<Option<Sum>, Fault> {
    let end = Instant::now() + patience;
    loop {
        match wire.exchange(request.clone()).await? {
            None if Instant::now() < end => sleep(RETRY).await,
            reply => return Ok(reply),
        }
    }
}

/// The key in either form, and which nodes read that.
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
            // v2 has the number of ML-DSA for it.
            Key::Secp256k1eth(bytes) | Key::Mldsa65(bytes) => (Algorithm::Secp256k1Eth, bytes),
        };
        PublicKey::from_encoding(algorithm, &bytes).ok()
    });
    let new = Algorithm::from_name(&response.pub_key_type).ok();
    match (
        old,
        new.and_then(|algorithm| PublicKey::from_encoding(algorithm, &response.pub_key_bytes).ok()),
    ) {
        (Some(old), Some(new)) if old == new => Ok((old, "all CometBFT versions")),
        (Some(old), None) => Ok((old, "CometBFT v0.34 to v0.40")),
        (None, Some(new)) => Ok((new, "CometBFT v1 and v2")),
        _ => Err(Fault::Unexpected(
            "with no readable public key, or with two different keys".to_owned(),
        )),
    }
}
