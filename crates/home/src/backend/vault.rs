//! The `vault` backend, for an Ed25519 key in Vault's Transit engine.
//!
//! Every request names the key version that has the expected public key, so a rotation in Vault
//! changes nothing. Vault is not trusted: every signature is verified before it is used. Another
//! program, such as Vault Agent, must log in and keep a valid token in the token file.
//!
//! - `connection`: TLS, timeouts and the two requests.
//! - `transit`: the JSON of those requests and their responses, without I/O.
//! - `token`: the token, and its removal from Vault's messages.

mod connection;
#[cfg(test)]
mod tests;
mod token;
mod transit;

use std::time::{Duration, Instant};

use cosigner_core::types::PublicKey;

use super::blocking::BlockingRuntime;
use super::verified::TEST_MESSAGE;
use super::{KeyFault, Permit, Signatures, ToSign, VaultSource, WholeKey};
use connection::Connection;
use transit::{Batch, MAX_MESSAGE_BYTES};

/// A key counts as healthy for this long after a signature. This is shorter than the HTTP client's
/// idle timeout, so the health checks also keep the connection open.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(10);

const THREAD_NAME: &str = "vault";

pub(super) struct VaultKey {
    runtime: BlockingRuntime,
    source: VaultSource,
    public_key: PublicKey,
    connection: Option<Connection>,
    /// When Vault last signed, or `None` after a fault.
    last_success: Option<Instant>,
}

impl VaultKey {
    /// Connects to Vault. With `expected`, a fault that may be transient is not an error here, and
    /// [`WholeKey::health`] reports it instead.
    pub(super) fn open(
        source: &VaultSource,
        expected: Option<&PublicKey>,
    ) -> Result<Self, KeyFault> {
        let runtime = BlockingRuntime::new(THREAD_NAME)?;
        let opened = runtime.run(Connection::open(source, expected))?;
        let (public_key, connection) = match (opened, expected) {
            (Ok(connection), _) => (connection.public_key().clone(), Some(connection)),
            (Err(fault), Some(expected)) if fault.may_be_transient() => (expected.clone(), None),
            (Err(fault), _) => return Err(fault),
        };
        Ok(Self { runtime, source: source.clone(), public_key, connection, last_success: None })
    }

    /// Connects only on first use, so that a silent server cannot delay the start of other chains.
    pub(super) fn deferred(source: &VaultSource, expected: &PublicKey) -> Result<Self, KeyFault> {
        Ok(Self {
            runtime: BlockingRuntime::new(THREAD_NAME)?,
            source: source.clone(),
            public_key: expected.clone(),
            connection: None,
            last_success: None,
        })
    }

    fn sign_batch(&mut self, batch: Batch<'_>) -> Result<Signatures, KeyFault> {
        let Self { runtime, source, public_key, connection, .. } = self;
        let signed = runtime.run(async {
            let connection = match connection {
                Some(connection) => connection,
                None => connection.insert(Connection::open(source, Some(public_key)).await?),
            };
            connection.sign(source, batch).await
        })?;

        match &signed {
            Ok(_) => self.last_success = Some(Instant::now()),
            Err(fault) if fault.is_request_error() => {}
            // A sealed server keeps its connections open. A new one may reach another server.
            Err(_) => (self.connection, self.last_success) = (None, None),
        }
        signed
    }
}

impl WholeKey for VaultKey {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        self.sign_batch(Batch::new(permit.messages(&self.public_key)?)?)
    }

    /// Signs the test message, because reading the key needs a different permission.
    fn health(&mut self) -> Result<(), KeyFault> {
        if self.last_success.is_some_and(|at| at.elapsed() < HEALTH_CHECK_INTERVAL) {
            return Ok(());
        }
        self.sign_batch(Batch::new([Some(ToSign::Message(TEST_MESSAGE)), None, None])?).map(drop)
    }

    fn message_limit(&self) -> Option<usize> {
        Some(MAX_MESSAGE_BYTES)
    }
}

/// For tests/fuzz: reads Vault's responses to the request for a key, and then to the request to
/// sign `message`. Each response is a status and a body.
#[cfg(fuzzing)]
#[allow(clippy::unwrap_used)]
pub fn fuzz_vault(
    token: &str,
    expected: Option<&PublicKey>,
    message: &[u8],
    responses: [(u16, Vec<u8>); 2],
) -> Result<(PublicKey, Signatures), KeyFault> {
    let [key, signed] = responses.map(|(status, body)| transit::Reply {
        path: "transit/keys/validator".to_owned(),
        token: token::VaultToken::fuzz_new(token),
        response: hyper::Response::builder().status(status).body(body).unwrap(),
    });

    let version = key.key_version(expected)?;
    let batch = Batch::new([Some(ToSign::Message(message)), None, None])?;
    let signatures = signed.signatures(batch, &version)?;
    Ok((version.public_key, signatures))
}
