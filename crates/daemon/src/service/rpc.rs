//! The three calls of the service. Their status codes and texts are those of cosmos/kms.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::{Algorithm, PublicKey};
use cosigner_engine::log::{info, warn};
use cosigner_home::backend::{DIGEST_BYTES, PayloadError};
use cosigner_net::peer::RefusalLog;
use tokio::sync::oneshot;
use tokio::time::timeout_at;
use tonic::codegen::http;
use tonic::{Code, Request, Response, Status};

use super::MAX_PAYLOAD_BYTES;
use super::connection::{BusyGuard, Connection};
use super::directory::{Directory, Entry, Failure, Job, LookupError, QueueError};
use super::proto::payload::Kind;
use super::proto::signer_service_server::SignerService;
use super::proto::{
    GetKeyRequest, GetKeyResponse, GetKeysRequest, GetKeysResponse, Key, SignRequest, SignResponse,
    SignatureScheme,
};

/// How long a call may take, including the requests before it in the queue.
const SIGN_TIMEOUT: Duration = Duration::from_secs(5);

/// An unknown key ID is truncated to this length in the error.
const MAX_ECHOED_ID_CHARS: usize = 128;

pub(super) struct Rpc {
    directory: Arc<Directory>,
    refused: Arc<RefusalLog>,
}

impl Rpc {
    pub(super) const fn new(directory: Arc<Directory>, refused: Arc<RefusalLog>) -> Self {
        Self { directory, refused }
    }

    /// Finds a key by its ID, if the caller may use it. The guard protects the connection from
    /// eviction until the call ends.
    fn find<T>(&self, request: &Request<T>, id: &str) -> Result<(Arc<Entry>, BusyGuard), Status> {
        let connection = connection(request)?;
        match self.directory.find(connection.caller(), id) {
            Ok(entry) => Ok((Arc::clone(entry), connection.mark_busy())),
            Err(LookupError::NoSuchKey) => {
                let id: String = id.chars().take(MAX_ECHOED_ID_CHARS).collect();
                Err(Status::not_found(format!("key {id:?} not found")))
            }
            Err(LookupError::NotForCaller) => {
                self.refused.log(
                    &connection.address,
                    "the client requested a key that it is not allowed to use",
                );
                Err(Status::permission_denied("there is no such key for this caller"))
            }
        }
    }
}

#[tonic::async_trait]
impl SignerService for Rpc {
    async fn get_key(
        &self,
        request: Request<GetKeyRequest>,
    ) -> Result<Response<GetKeyResponse>, Status> {
        let (entry, _busy) = self.find(&request, &request.get_ref().id)?;
        let key = entry.public_key().map(|public_key| to_proto_key(&entry, &public_key));
        match key {
            Some(key) => Ok(Response::new(GetKeyResponse { key: Some(key) })),
            None => Err(Status::unavailable("the key's backend has not been reached yet")),
        }
    }

    async fn get_keys(
        &self,
        request: Request<GetKeysRequest>,
    ) -> Result<Response<GetKeysResponse>, Status> {
        let connection = connection(&request)?;
        let entries = self.directory.keys_for(connection.caller());
        let keys: Vec<Key> =
            entries.filter_map(|entry| Some(to_proto_key(entry, &entry.public_key()?))).collect();
        let _busy = (!keys.is_empty()).then(|| connection.mark_busy());
        Ok(Response::new(GetKeysResponse { keys }))
    }

    async fn sign(&self, request: Request<SignRequest>) -> Result<Response<SignResponse>, Status> {
        let started = Instant::now();
        let (entry, _busy) = self.find(&request, &request.get_ref().key_id)?;
        let payload = request.into_inner().payload.and_then(|payload| payload.kind);
        let bytes = payload.as_ref().map(|Kind::Generic(bytes)| bytes.len());
        let result = sign(&entry, payload, started).await;
        entry.count_request(result.is_ok());

        let total_ms = started.elapsed().as_secs_f64() * 1000.0;
        let key = entry.facts.id.as_str();
        let scheme = scheme(entry.facts.algorithm).as_str_name();
        match &result {
            Ok(_) => info!(key, scheme, bytes, total_ms, "service signed"),
            Err(error) => {
                let code = error.code();
                warn!(key, scheme, bytes, total_ms, ?code, why = error.message(), "service failed");
            }
        }

        result.map(|signature| Response::new(SignResponse { signature }))
    }
}

fn connection<T>(request: &Request<T>) -> Result<&Arc<Connection>, Status> {
    let connection = request.extensions().get::<Arc<Connection>>();
    connection.ok_or_else(|| Status::unauthenticated("a call without a connection"))
}

async fn sign(entry: &Entry, payload: Option<Kind>, started: Instant) -> Result<Vec<u8>, Status> {
    let Some(Kind::Generic(payload)) = payload else {
        return Err(Status::invalid_argument("payload is missing, or of a kind not known here"));
    };
    if payload.len() > MAX_PAYLOAD_BYTES {
        return Err(too_long(MAX_PAYLOAD_BYTES));
    }
    if entry.facts.algorithm == Algorithm::Secp256k1Eth && payload.len() != DIGEST_BYTES {
        return Err(Status::invalid_argument(PayloadError::NotADigest.to_string()));
    }

    let deadline = started + SIGN_TIMEOUT;
    let (reply, signed) = oneshot::channel();
    match entry.queue(Job { payload, deadline, reply }) {
        Ok(()) => {}
        Err(QueueError::Full) => {
            return Err(Status::resource_exhausted("too many requests wait for this key"));
        }
        Err(QueueError::Stopped) => return Err(Status::unavailable("the service is stopping")),
    }

    match timeout_at(deadline.into(), signed).await {
        Ok(Ok(Ok(signature))) => Ok(signature),
        Ok(Ok(Err(Failure::Key(problem)))) => Err(unusable(problem.cause)),
        Ok(Ok(Err(Failure::TooLong { limit }))) => Err(too_long(limit)),
        Ok(Ok(Err(Failure::Payload(text)))) => Err(Status::invalid_argument(text)),
        Ok(Err(_)) => Err(Status::unavailable("the service is stopping")),
        Err(_) => Err(unusable("no_answer")),
    }
}

/// Gives the caller only the reason code, because the explanation names files, hosts and accounts.
fn unusable(cause: &str) -> Status {
    Status::internal(format!("sign: the key cannot be used now: {cause}"))
}

fn too_long(limit: usize) -> Status {
    Status::invalid_argument(format!("payload is longer than the {limit} bytes that are signed"))
}

/// Replaces tonic's status for an oversized message with the status for an oversized payload.
pub(super) fn map_oversized_message<B: Default>(response: http::Response<B>) -> http::Response<B> {
    let status = Status::from_header_map(response.headers());
    match status.map(|status| status.code()) {
        Some(Code::OutOfRange) => too_long(MAX_PAYLOAD_BYTES).into_http(),
        _ => response,
    }
}

fn to_proto_key(entry: &Entry, public_key: &PublicKey) -> Key {
    Key {
        id: entry.facts.id.clone(),
        pubkey: public_key.as_bytes().to_vec(),
        scheme: scheme(entry.facts.algorithm).into(),
    }
}

/// The protocol's name for an algorithm. It has none for ML-DSA or BLS.
const fn scheme(algorithm: Algorithm) -> SignatureScheme {
    match algorithm {
        Algorithm::Ed25519 => SignatureScheme::Ed25519,
        Algorithm::Secp256k1 => SignatureScheme::EcdsaSecp256k1,
        Algorithm::Secp256k1Eth => SignatureScheme::EcdsaSecp256k1eth,
        Algorithm::MlDsa65 | Algorithm::Bls12381 => SignatureScheme::Unknown,
    }
}
