//! The `vault` backend, for an Ed25519 key in Vault's Transit engine.
//!
//! Every request names the key version that has the expected public key, so a rotation in Vault
//! changes nothing. Vault is not trusted: every signature is verified before it is used. Another
//! program, such as Vault Agent, must log in and keep a valid token in the token file.
//!
//! - `connection`: TLS, timeouts and the two requests.
//! - `failover`: the search for an available server of a cluster.
//! - `transit`: the JSON of the requests and their responses, without I/O.
//! - `token`: the token, and its removal from Vault's messages.

mod connection;
mod failover;
#[cfg(test)]
mod tests;
mod token;
mod transit;

use std::time::{Duration, Instant};

use cosigner_core::types::PublicKey;
use cosigner_net::resolver::Resolver;

use super::blocking::BlockingRuntime;
use super::verified::TEST_MESSAGE;
use super::{KeyFault, Permit, Signatures, ToSign, VaultSource, WholeKey};
use connection::{Connection, resolve};
use failover::{Faults, first_available, is_unavailable};
use transit::{Batch, MAX_MESSAGE_BYTES};

/// A key counts as healthy for this long after a signature. This is shorter than the HTTP client's
/// idle timeout, so the health checks also keep the connection open.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(10);

const THREAD_NAME: &str = "vault";

pub(super) struct VaultKey {
    runtime: BlockingRuntime,
    resolver: Resolver,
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
        Self::open_with(Resolver::System, source, expected)
    }

    fn open_with(
        resolver: Resolver,
        source: &VaultSource,
        expected: Option<&PublicKey>,
    ) -> Result<Self, KeyFault> {
        let runtime = BlockingRuntime::new(THREAD_NAME)?;
        let opened = runtime.run(async {
            let open = |address| Connection::open(source, address, expected);
            first_available(resolve(&resolver, source).await?, Faults::new(), open).await
        })?;

        let (public_key, connection) = match (opened, expected) {
            (Ok(connection), _) => (connection.public_key().clone(), Some(connection)),
            (Err(fault), Some(expected)) if fault.may_be_transient() => (expected.clone(), None),
            (Err(fault), _) => return Err(fault),
        };
        Ok(Self {
            runtime,
            resolver,
            source: source.clone(),
            public_key,
            connection,
            last_success: None,
        })
    }

    /// Connects only on first use, so that a silent server cannot delay the start of other chains.
    pub(super) fn deferred(source: &VaultSource, expected: &PublicKey) -> Result<Self, KeyFault> {
        Ok(Self {
            runtime: BlockingRuntime::new(THREAD_NAME)?,
            resolver: Resolver::System,
            source: source.clone(),
            public_key: expected.clone(),
            connection: None,
            last_success: None,
        })
    }

    fn sign_batch(&mut self, batch: Batch<'_>) -> Result<Signatures, KeyFault> {
        let previous = self.connection.take();
        let outcome = self.runtime.run(self.sign_anywhere(previous, batch))?;
        let (connection, signed) = outcome.inspect_err(|_| self.last_success = None)?;

        match &signed {
            Ok(_) => {
                (self.connection, self.last_success) = (Some(connection), Some(Instant::now()))
            }
            Err(fault) if fault.is_request_error() => self.connection = Some(connection),
            // The next connection reads the key's versions again.
            Err(_) => self.last_success = None,
        }
        signed
    }

    /// Asks the server of the `previous` connection, and the other servers if it is unavailable.
    /// Several servers may sign the batch, which is safe because they all sign the same bytes.
    async fn sign_anywhere(
        &self,
        previous: Option<Connection>,
        batch: Batch<'_>,
    ) -> Result<(Connection, Result<Signatures, KeyFault>), KeyFault> {
        let sign = |connection: Connection| async move {
            match connection.sign(&self.source, batch).await {
                Err(fault) if is_unavailable(&fault) => Err(fault),
                signed => Ok((connection, signed)),
            }
        };

        let mut faults = Faults::new();
        if let Some(connection) = previous {
            let address = connection.address;
            match sign(connection).await {
                Ok(outcome) => return Ok(outcome),
                Err(fault) => faults.insert(address, fault),
            };
        }

        let addresses = resolve(&self.resolver, &self.source).await?;
        first_available(addresses, faults, |address| async move {
            sign(Connection::open(&self.source, address, Some(&self.public_key)).await?).await
        })
        .await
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
