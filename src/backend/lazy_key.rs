//! A key that is opened at its first use.

use super::{KeyFault, Permit, Signatures, WholeKey};
use crate::types::PublicKey;

type Open = Box<dyn FnMut(&PublicKey) -> Result<Box<dyn WholeKey>, KeyFault> + Send>;

/// A key with a known public key, whose private key has not been opened yet. Each use and each
/// health check tries again until it is open.
pub(super) struct LazyKey {
    public_key: PublicKey,
    open: Open,
    key: Option<Box<dyn WholeKey>>,
}

impl LazyKey {
    pub(super) fn boxed(
        public_key: &PublicKey,
        open: impl FnMut(&PublicKey) -> Result<Box<dyn WholeKey>, KeyFault> + Send + 'static,
    ) -> Box<dyn WholeKey> {
        Box::new(Self { public_key: public_key.clone(), open: Box::new(open), key: None })
    }

    fn opened(&mut self) -> Result<&mut Box<dyn WholeKey>, KeyFault> {
        match &mut self.key {
            Some(key) => Ok(key),
            empty => {
                let key = (self.open)(&self.public_key)?;
                // Check the public key again, whatever has opened the key: a wrong one is never
                // used.
                KeyFault::check_key(Some(&self.public_key), key.public_key())?;
                Ok(empty.insert(key))
            }
        }
    }
}

impl WholeKey for LazyKey {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        self.opened()?.sign(permit)
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        self.opened()?.health()
    }
}
