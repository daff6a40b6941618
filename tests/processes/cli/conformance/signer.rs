//! A minimal signer for testing `cosigner conformance`. It follows CometBFT's signing rule, but can
//! break any one conformance rule, which `fault` names. Two further faults are not rule names:
//! `knows no raw bytes` and `another key later`.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use cosigner::privval::proto::message::Sum;
use cosigner::privval::{
    BlockId, Fields, Proposal, Vote, VoteKind, extension_sign_bytes, parse_sign_bytes, proto,
    sign_bytes,
};
use cosigner::types::{ChainId, Height, PublicKey, Round, Step, Timestamp};
use ed25519_dalek::{Signer as _, SigningKey};
use prost::Message as _;

use super::CHAIN;

const SEED: [u8; 32] = [5; 32];

pub fn address() -> String {
    hex::encode(
        PublicKey::ed25519(SigningKey::from_bytes(&SEED).verifying_key().to_bytes()).address(),
    )
}

/// A sign request that the signer has received.
#[derive(Clone)]
pub struct ReceivedRequest {
    pub chain: String,
    pub height: i64,
    /// The number of the connection, counted from 1.
    pub connection: usize,
}

#[derive(Default)]
struct State {
    fault: &'static str,
    /// The last signed content per address. Only the `two-connections` fault uses the second entry.
    last: [Option<Fields>; 2],
    extension: Vec<u8>,
    raw_bytes: Vec<u8>,
    has_restarted: bool,
    is_stuck: bool,
    connections: usize,
    requests: Vec<ReceivedRequest>,
}

/// A signer that keeps dialling until it is dropped.
pub struct Signer(Arc<Mutex<State>>);

impl Signer {
    pub fn dial(addresses: &[String], fault: &'static str) -> Self {
        let state = Arc::new(Mutex::new(State { fault, ..State::default() }));
        for (index, address) in addresses.iter().enumerate() {
            let state = Arc::downgrade(&state);
            let path = address["unix://".len()..].to_owned();
            thread::spawn(move || {
                while state.strong_count() > 0 {
                    let has_served = UnixStream::connect(&path)
                        .map(|stream| serve(&state, stream, index))
                        .is_ok();
                    let is_first = state
                        .upgrade()
                        .is_some_and(|shared| shared.lock().unwrap().connections == 1);
                    let is_slow = has_served && is_first && fault == "back-soon";
                    thread::sleep(Duration::from_millis(if is_slow { 3500 } else { 5 }));
                }
            });
        }
        Self(state)
    }

    pub fn restart(&self) {
        let mut state = self.0.lock().unwrap();
        state.has_restarted = true;
        if state.fault == "restart-conflict" {
            state.last = [None, None];
        }
    }

    pub fn requests(&self) -> Vec<ReceivedRequest> {
        self.0.lock().unwrap().requests.clone()
    }
}

fn serve(state: &Weak<Mutex<State>>, mut stream: UnixStream, index: usize) -> io::Result<()> {
    let closed = || io::Error::from(io::ErrorKind::InvalidData);
    loop {
        // Read the varint that gives the length of the message.
        let mut length = 0;
        let mut byte = [0x80];
        for shift in (0..63).step_by(7) {
            if byte[0] >= 0x80 {
                stream.read_exact(&mut byte)?;
                length |= usize::from(byte[0] & 0x7f) << shift;
            }
        }

        let state = state.upgrade().ok_or_else(closed)?;
        let mut state = state.lock().unwrap();
        if length > 2 << 20 {
            state.is_stuck = state.fault == "oversized";
            return Err(closed());
        }

        let mut body = vec![0; length];
        stream.read_exact(&mut body)?;
        let request = proto::Message::decode(body.as_slice())?.sum.ok_or_else(closed)?;

        let index = if state.fault == "two-connections" { index } else { 0 };
        let sum = if state.is_busy(&request) {
            None
        } else {
            Some(state.answer(request, index).ok_or_else(closed)?)
        };

        let reply = proto::Message { sum };
        drop(state);
        stream.write_all(&reply.encode_length_delimited_to_vec())?;
    }
}

fn sign(bytes: &[u8]) -> Vec<u8> {
    SigningKey::from_bytes(&SEED).sign(bytes).to_bytes().to_vec()
}

fn error(reason: &str) -> Option<proto::RemoteSignerError> {
    Some(proto::RemoteSignerError { code: 0, description: reason.to_owned() })
}

/// Parses height, round, block ID and timestamp. Returns `None` if any of them is malformed.
fn parse_common_fields(
    (height, round): (i64, i32),
    id: Option<&proto::BlockId>,
    time: Option<proto::Timestamp>,
) -> Option<(Height, Round, Option<BlockId>, Timestamp)> {
    let hash =
        |bytes: &[u8]| if bytes.is_empty() { Some(None) } else { bytes.try_into().ok().map(Some) };
    let id = id?;
    let time = time?;
    let parts = id.part_set_header.as_ref()?;
    let block = BlockId::new(hash(&id.hash)?, parts.total, hash(&parts.hash)?);
    Some((
        Height::new(height).ok()?,
        Round::new(round).ok()?,
        block,
        Timestamp::new(time.seconds, time.nanos).ok()?,
    ))
}

impl State {
    /// Whether to send an empty reply. Raw bytes are answered only when the request is repeated,
    /// and never with the fault `knows no raw bytes`.
    fn is_busy(&mut self, request: &Sum) -> bool {
        let Sum::SignBytesRequest(request) = request else { return false };
        std::mem::replace(&mut self.raw_bytes, request.value.clone()) != request.value
            || self.fault == "knows no raw bytes"
    }

    /// Returns the reply, or `None` to close the connection.
    fn answer(&mut self, request: Sum, index: usize) -> Option<Sum> {
        let fault = self.fault;
        Some(match request {
            Sum::PingRequest(_) if fault != "ping" => Sum::PingResponse(proto::PingResponse {}),
            Sum::PubKeyRequest(_) => {
                self.connections += 1;
                if fault == "reconnect-conflict" {
                    self.last = [None, None];
                }
                let is_other =
                    fault == "public-key" || (fault == "another key later" && self.connections > 1);
                let key =
                    SigningKey::from_bytes(if is_other { &[6; 32] } else { &SEED }).verifying_key();
                let pub_key = Some(proto::PublicKey {
                    sum: Some(proto::public_key::Sum::Ed25519(key.to_bytes().to_vec())),
                });
                Sum::PubKeyResponse(proto::PubKeyResponse { pub_key, ..Default::default() })
            }
            Sum::SignBytesRequest(request) => {
                let is_refused =
                    parse_sign_bytes(&request.value).is_ok() && fault != "vote-as-raw-bytes";
                let signature = sign(if fault == "raw-bytes" { b"others" } else { &request.value });
                Sum::SignBytesResponse(if is_refused {
                    proto::SignBytesResponse { signature: Vec::new(), error: error("a vote") }
                } else {
                    proto::SignBytesResponse { signature, error: None }
                })
            }
            Sum::SignVoteRequest(request) => Sum::SignedVoteResponse(
                match self.vote(&request.chain_id, request.vote?, index)? {
                    Ok(vote) => proto::SignedVoteResponse { vote: Some(vote), error: None },
                    Err(_) if fault == "refusal" => return None,
                    Err(reason) => proto::SignedVoteResponse { vote: None, error: error(reason) },
                },
            ),
            Sum::SignProposalRequest(request) => {
                let unsigned = request.proposal?;
                let (height, round, block_id, timestamp) = parse_common_fields(
                    (unsigned.height, unsigned.round),
                    unsigned.block_id.as_ref(),
                    unsigned.timestamp,
                )?;
                let pol_round = if fault == "proposal" { -1 } else { unsigned.pol_round };
                let fields =
                    Fields::Proposal(Proposal { height, round, pol_round, block_id, timestamp });
                let signed = self.sign(&request.chain_id, fields, index);
                let error = signed.as_ref().err().and_then(|reason| error(reason));
                let proposal =
                    signed.ok().map(|(_, signature)| proto::Proposal { signature, ..unsigned });
                Sum::SignedProposalResponse(proto::SignedProposalResponse { proposal, error })
            }
            _ => return None,
        })
    }

    fn vote(
        &mut self,
        chain: &str,
        mut vote: proto::Vote,
        index: usize,
    ) -> Option<Result<proto::Vote, &'static str>> {
        let fault = self.fault;
        let kind = match vote.r#type {
            1 if vote.extension.is_empty() || fault == "malformed" => VoteKind::Prevote,
            2 => VoteKind::Precommit,
            _ => return None,
        };

        let (height, round, block_id, timestamp) =
            parse_common_fields((vote.height, vote.round), vote.block_id.as_ref(), vote.timestamp)?;
        let block_id = block_id
            .or_else(|| BlockId::new(Some([0; 32]), 1, Some([0; 32])).filter(|_| fault == "votes"));
        let fields = Fields::Vote(Vote { kind, height, round, block_id, timestamp });

        let is_repeat = self.last[index].as_ref().is_some_and(|last| last.hrs() == fields.hrs());
        Some(self.sign(chain, fields, index).map(|(fields, signature)| {
            if !is_repeat || fault != "extension-again" {
                self.extension.clone_from(&vote.extension);
            }
            if fields.may_carry_extension() || fault == "extension" {
                vote.extension_signature = sign(&extension_sign_bytes(
                    &ChainId::new(chain).unwrap(),
                    height,
                    round,
                    &self.extension,
                ));
            }
            if fault != "long-extension" {
                vote.extension.clear();
            }

            let time = fields.timestamp();
            proto::Vote {
                signature,
                timestamp: Some(proto::Timestamp { seconds: time.seconds(), nanos: time.nanos() }),
                ..vote
            }
        }))
    }

    /// Applies the signing rule. Returns the signed content and its signature.
    fn sign(
        &mut self,
        chain: &str,
        fields: Fields,
        index: usize,
    ) -> Result<(Fields, Vec<u8>), &'static str> {
        let fault = self.fault;
        let hrs = fields.hrs();
        self.requests.push(ReceivedRequest {
            chain: chain.to_owned(),
            height: hrs.height.get(),
            connection: self.connections,
        });

        if fault == "latency"
            && self.has_restarted
            && hrs.step == Step::Precommit
            && hrs.round.get() == 0
        {
            thread::sleep(Duration::from_millis(600));
        }
        if self.is_stuck || (fault == "after-restart" && self.has_restarted) {
            return Err("stuck");
        }
        if chain != CHAIN && fault != "other-chain" {
            return Err("another chain");
        }

        let mut fields = fields;
        if let Some(last) = self.last[index].clone().filter(|last| last.hrs() >= hrs) {
            let is_proposal = hrs.step == Step::Propose;
            // Name the rule that signing this request would break. The request is refused unless
            // that rule is this signer's fault. The arms that return `fault` itself are legal
            // repeats, which are thus always signed.
            let broken = match last.hrs() {
                previous if previous.height > hrs.height => "height-regression",
                previous if previous.round > hrs.round => "round-regression",
                previous if previous.step > hrs.step => "step-regression",
                _ if last == fields && fault == "repeat" => return Err("signed already"),
                _ if last == fields => fault,
                _ if last == fields.with_timestamp(last.timestamp()) && is_proposal => {
                    "proposal-timestamp"
                }
                _ if last == fields.with_timestamp(last.timestamp()) => {
                    if fault != "vote-timestamp" {
                        fields = last;
                    }
                    fault
                }
                _ if is_proposal => "proposal-conflict",
                _ if hrs.step == Step::Prevote => "prevote-conflict",
                _ => "precommit-conflict",
            };
            if broken != fault {
                return Err(broken);
            }
        }

        self.last[index] = Some(fields.clone());
        let chain = ChainId::new(if fault == "prevote" { "cosmoshub-4" } else { chain }).unwrap();
        let signature = sign(&sign_bytes(&chain, &fields));
        Ok((fields, signature))
    }
}
