//! A key in a PKCS#11 token.
//!
//! A [`TokenKey`] is connected, or has the reason why it is not. Any fault disconnects it, and the
//! next call connects again: token, session, login, key. After each connect, before its first use,
//! the key is compared with the chain's public key and signs a harmless test message.

mod connection;
mod fault;
mod find;
mod module;
mod pin;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use super::{KeyFault, Permit, Pkcs11Source, Signatures, WholeKey};
use crate::types::PublicKey;
use connection::{Connection, Held};
pub(super) use module::Modules;
use module::{Module, Stale};

struct TokenKey {
    module: Arc<Module>,
    source: Pkcs11Source,
    public_key: PublicKey,
    /// The connection, or the reason why there is none.
    link: Result<Connection, KeyFault>,
}

/// Opens a key. With `expected`, a key that cannot be reached now is opened too, but disconnected.
/// Fails with any [`KeyFault`] without `expected`; with it, only one that does not pass by itself.
pub(super) fn open(
    source: &Pkcs11Source,
    expected: Option<&PublicKey>,
    module: Arc<Module>,
) -> Result<Box<dyn WholeKey>, KeyFault> {
    let (link, public_key) = match (Connection::open(&module, source, expected), expected) {
        (Ok((connection, public_key)), _) => (Ok(connection), public_key),
        (Err(fault), Some(expected)) if fault.may_pass() => (Err(fault), expected.clone()),
        (Err(fault), _) => return Err(fault),
    };
    Ok(Box::new(TokenKey { module, source: source.clone(), public_key, link }))
}

impl TokenKey {
    /// Uses the key in its token, and connects first if necessary. Disconnects after a fault,
    /// unless only the request was invalid.
    fn with_key<T>(
        &mut self,
        act: impl Fn(&mut Held) -> Result<T, KeyFault>,
    ) -> Result<T, KeyFault> {
        let mut done = self.connected()?.with(&act);
        if matches!(done, Err(Stale)) {
            // The module was restarted for another key. Connect again: this key has no fault.
            self.link = Err(KeyFault::Unreachable(Stale.to_string()));
            done = self.connected()?.with(&act);
        }
        let result = done.unwrap_or_else(|stale| Err(KeyFault::Unreachable(stale.to_string())));
        if let Err(fault) = &result
            && !fault.is_of_the_request()
        {
            self.link = Err(fault.clone());
        }
        result
    }

    fn connected(&mut self) -> Result<&mut Connection, KeyFault> {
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
        self.with_key(|held| Signatures::of(messages, |what| held.sign(what)))
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        self.with_key(Held::check_health)
    }
}
