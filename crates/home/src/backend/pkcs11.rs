//! The `pkcs11` backend, for a key in a PKCS#11 token.
//!
//! A [`TokenKey`] holds either a connection or the fault that ended it. Any fault except an
//! oversized message disconnects the key. The next call reconnects: it finds the token, opens a
//! session, logs in and finds the key. Before a new connection is used, the key is compared with
//! the expected public key and signs a harmless test message.

mod connection;
mod fault;
mod find;
mod module;
mod pin;
mod recent;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use cosigner_core::types::PublicKey;

use super::{KeyFault, Permit, Pkcs11Source, Signatures, WholeKey};
use connection::{Connection, KeySession};
pub(super) use module::Modules;
use module::{Module, StaleConnection};

struct TokenKey {
    module: Arc<Module>,
    source: Pkcs11Source,
    public_key: PublicKey,
    /// The connection, or the reason why there is none.
    link: Result<Connection, KeyFault>,
}

/// Opens a key. Without `expected`, every [`KeyFault`] is an error. With it, a fault that may be
/// transient returns a disconnected key instead.
pub(super) fn open(
    source: &Pkcs11Source,
    expected: Option<&PublicKey>,
    module: Arc<Module>,
) -> Result<Box<dyn WholeKey>, KeyFault> {
    let (link, public_key) = match (Connection::open(&module, source, expected), expected) {
        (Ok((connection, public_key)), _) => (Ok(connection), public_key),
        (Err(fault), Some(expected)) if fault.may_be_transient() => (Err(fault), expected.clone()),
        (Err(fault), _) => return Err(fault),
    };

    Ok(Box::new(TokenKey { module, source: source.clone(), public_key, link }))
}

impl TokenKey {
    /// Uses the key in its token, and connects first if necessary. Disconnects after a fault,
    /// unless only the request was invalid.
    fn with_session<T>(
        &mut self,
        action: impl Fn(&mut KeySession) -> Result<T, KeyFault>,
    ) -> Result<T, KeyFault> {
        let mut outcome = self.ensure_connected()?.with_session(&action);
        if matches!(outcome, Err(StaleConnection)) {
            // The module was restarted for another key. This key has no fault, so reconnect.
            self.link = Err(KeyFault::Unreachable(StaleConnection.to_string()));
            outcome = self.ensure_connected()?.with_session(&action);
        }

        let result = outcome.unwrap_or_else(|stale| Err(KeyFault::Unreachable(stale.to_string())));
        if let Err(fault) = &result
            && !fault.is_request_error()
        {
            self.link = Err(fault.clone());
        }
        result
    }

    fn ensure_connected(&mut self) -> Result<&mut Connection, KeyFault> {
        if self.link.is_err() {
            let opened = Connection::open(&self.module, &self.source, Some(&self.public_key));
            self.link = opened.map(|(connection, _)| connection);
        }
        self.link.as_mut().map_err(|fault| fault.clone())
    }
}

impl WholeKey for TokenKey {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        let messages = permit.messages(&self.public_key)?;
        self.with_session(|session| session.sign_all(messages))
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        self.with_session(KeySession::check_health)
    }
}
