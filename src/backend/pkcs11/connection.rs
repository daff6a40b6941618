//! A session with a token, in which the key was found, compared and tested.

use std::mem;
use std::sync::Arc;

use cryptoki::context::{Function, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::eddsa::{EddsaParams, EddsaSignatureScheme};
use cryptoki::object::{AttributeType, ObjectHandle};
use cryptoki::session::Session;
use cryptoki::slot::Slot;

use super::fault::fault;
use super::module::{Epoch, Module, Stale};
use super::{find, pin};
use crate::backend::verified::{TEST_MESSAGE, verified, verifier};
use crate::backend::{KeyFault, Pkcs11Source, ToSign};
use crate::types::{Algorithm, PublicKey, Signature, Verifier};

/// No vote or proposal is longer; the longest has 182 bytes. Longer messages are extensions and raw
/// bytes, which may exceed a token's limit. A token that refuses a shorter message is useless.
const SHORT_BYTES: usize = 256;

/// How many random bytes to request. Some tokens refuse fewer.
const RANDOM_BYTES: usize = 32;

/// A connection. It is closed when dropped.
pub(super) struct Connection {
    module: Arc<Module>,
    epoch: Epoch,
    held: Option<Held>,
}

/// The key in its token, with a session that is logged in.
pub(super) struct Held {
    context: Pkcs11,
    session: Session,
    slot: Slot,
    serial: String,
    key: Key,
}

struct Key {
    handle: ObjectHandle,
    algorithm: Algorithm,
    verifier: Verifier,
}

impl Connection {
    /// Connects, and returns the public key too. `expected` is that key, if it is known.
    pub(super) fn open(
        module: &Arc<Module>,
        source: &Pkcs11Source,
        expected: Option<&PublicKey>,
    ) -> Result<(Self, PublicKey), KeyFault> {
        let ((held, public_key), epoch) =
            module.attempt(|context| Held::open(context, module, source, expected))?;
        Ok((Self { module: Arc::clone(module), epoch, held: Some(held) }, public_key))
    }

    /// Uses the key, unless the module was restarted since.
    pub(super) fn with<T>(
        &mut self,
        act: impl FnOnce(&mut Held) -> Result<T, KeyFault>,
    ) -> Result<Result<T, KeyFault>, Stale> {
        let held = self.held.as_mut().ok_or(Stale)?;
        self.module.within(&self.epoch, |_| act(held))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some(held) = self.held.take() else { return };
        // Close the session only in its own run of the module. In a later run its number may belong
        // to another key's session. An error means that the session no longer exists.
        let _ = self.module.within(&self.epoch, |_| held.session.close());
    }
}

impl Held {
    fn open(
        context: &Pkcs11,
        module: &Module,
        source: &Pkcs11Source,
        expected: Option<&PublicKey>,
    ) -> Result<(Self, PublicKey), KeyFault> {
        let (slot, serial) = find::token(context, &source.token)?;
        // This session must be closed explicitly: see `Connection`.
        let session = open_session(context, slot).map_err(fault)?;
        let ready = pin::login(context, module, &session, slot, &source.pin)
            .and_then(|()| find::key(&session, source))
            .and_then(|(handle, public_key)| {
                KeyFault::check_key(expected, &public_key)?;
                let (algorithm, verifier) = (public_key.algorithm(), verifier(&public_key)?);
                let key = Key { handle, algorithm, verifier };
                key.sign(&session, ToSign::of(algorithm, TEST_MESSAGE))?;
                Ok((key, public_key))
            });
        match ready {
            Ok((key, public_key)) => {
                let context = context.clone();
                Ok((Self { context, session, slot, serial, key }, public_key))
            }
            Err(fault) => {
                // Report the first fault.
                let _ = session.close();
                Err(fault)
            }
        }
    }

    /// Signs a message or a digest, as the key requires. Returns only a signature that verifies (I5).
    pub(super) fn sign(&mut self, what: ToSign<'_>) -> Result<Signature, KeyFault> {
        let signed = self.key.sign(&self.session, what);
        if matches!(signed, Err(KeyFault::TooLong { .. })) {
            self.change_session()?;
        }
        signed
    }

    /// Opens a new session. By the standard, CKR_BUFFER_TOO_SMALL leaves a signature unfinished,
    /// which blocks the next one. Only closing the session ends it with every module.
    fn change_session(&mut self) -> Result<(), KeyFault> {
        let other = open_session(&self.context, self.slot).map_err(fault)?;
        // Open the new session before closing the old one: closing the last session logs out.
        let _ = mem::replace(&mut self.session, other).close();
        Ok(())
    }

    /// Checks that the token and the key still exist, if possible without a signature. The session
    /// alone does not show it: SoftHSM2 still returns the state of a session whose token is gone.
    /// So check both.
    pub(super) fn check_health(&mut self) -> Result<(), KeyFault> {
        let token = self.context.get_token_info(self.slot).map_err(fault)?;
        if token.serial_number() != self.serial {
            return Err(KeyFault::Unreachable(format!(
                "the token in slot {} has been replaced (serial {:?}, previously {:?})",
                self.slot,
                token.serial_number(),
                self.serial
            )));
        }
        self.session.get_attributes(self.key.handle, &[AttributeType::Class]).map_err(fault)?;
        // A module may answer both from memory although the device is dead. Random numbers come
        // from the token itself (CKF_RNG). If it returns none, test it with a signature.
        if self.session.generate_random_slice(&mut [0; RANDOM_BYTES]).is_err() {
            self.sign(ToSign::of(self.key.algorithm, TEST_MESSAGE))?;
        }
        Ok(())
    }
}

/// Opens a read-write session, although nothing is written: AWS CloudHSM supports no other. If the
/// token is write-protected, or has no more such sessions, opens a read-only one.
fn open_session(context: &Pkcs11, slot: Slot) -> Result<Session, Error> {
    match context.open_rw_session_no_drop(slot) {
        Err(Error::Pkcs11(RvError::TokenWriteProtected | RvError::SessionCount, _)) => {
            context.open_ro_session_no_drop(slot)
        }
        opened => opened,
    }
}

impl Key {
    /// Returns only a signature that verifies (I5).
    fn sign(&self, session: &Session, what: ToSign<'_>) -> Result<Signature, KeyFault> {
        let made = match &what {
            ToSign::Digest(digest) => session.sign(&Mechanism::Ecdsa, self.handle, digest),
            ToSign::Message(message) => {
                let mechanism = Mechanism::Eddsa(EddsaParams::new(EddsaSignatureScheme::Ed25519));
                session.sign(&mechanism, self.handle, message)
            }
        };
        let made = made.map_err(|error| match (error, &what) {
            (Error::Pkcs11(value, Function::Sign), ToSign::Message(message))
                if is_of_the_length(&value) && message.len() > SHORT_BYTES =>
            {
                // The token does not tell its limit. It is below this length.
                KeyFault::TooLong { length: message.len(), limit: message.len() - 1 }
            }
            (other, _) => fault(other),
        })?;
        verified(&self.verifier, self.algorithm, &what, &made)
    }
}

/// Whether a token may have refused a message because of its length. By the standard only the
/// second value means that.
const fn is_of_the_length(value: &RvError) -> bool {
    matches!(value, RvError::BufferTooSmall | RvError::DataLenRange | RvError::ArgumentsBad)
}
