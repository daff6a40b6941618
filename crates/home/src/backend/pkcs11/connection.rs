//! A connection to a token: a session in which the key has been found, compared with the expected
//! public key, and tested.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use cosigner_core::types::{Algorithm, PublicKey, Signature, Verifier};
use cosigner_engine::signing::{KeyFault, Signatures};
use cryptoki::context::{Function, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::eddsa::{EddsaParams, EddsaSignatureScheme};
use cryptoki::object::{AttributeType, ObjectHandle};
use cryptoki::session::Session;
use cryptoki::slot::Slot;

use super::fault::fault;
use super::module::{Epoch, Module, StaleConnection};
use super::recent::RecentAnswers;
use super::{find, pin};
use crate::backend::verified::{TEST_MESSAGE, verified, verifier};
use crate::backend::{Pkcs11Source, ToSign};

/// Every token must sign messages up to this length, because a vote or proposal has at most 182
/// bytes. Longer messages are extensions or raw bytes, which may exceed a token's limit.
const MAX_SHORT_MESSAGE_BYTES: usize = 256;

/// The number of random bytes that a health check requests. Some tokens refuse fewer.
const RANDOM_BYTES: usize = 32;

/// A [`KeySession`] and the initialization of the module (`epoch`) in which it was opened. Dropping
/// it closes the session.
pub(super) struct Connection {
    module: Arc<Module>,
    epoch: Epoch,
    key_session: Option<KeySession>,
}

/// A logged-in session and the key that was found in it.
pub(super) struct KeySession {
    context: Pkcs11,
    session: Session,
    slot: Slot,
    serial: String,
    key: Key,
    recent: RecentAnswers,
}

struct Key {
    handle: ObjectHandle,
    algorithm: Algorithm,
    verifier: Verifier,
}

impl Connection {
    /// Connects, and also returns the public key. `expected` is that key, if known.
    pub(super) fn open(
        module: &Arc<Module>,
        source: &Pkcs11Source,
        expected: Option<&PublicKey>,
    ) -> Result<(Self, PublicKey), KeyFault> {
        let ((key_session, public_key), epoch) =
            module.with_retry(|context| KeySession::open(context, module, source, expected))?;
        Ok((Self { module: Arc::clone(module), epoch, key_session: Some(key_session) }, public_key))
    }

    /// Runs `action` on the session, unless the module has been restarted since the session opened.
    pub(super) fn with_session<T>(
        &mut self,
        action: impl FnOnce(&mut KeySession) -> Result<T, KeyFault>,
    ) -> Result<Result<T, KeyFault>, StaleConnection> {
        let key_session = self.key_session.as_mut().ok_or(StaleConnection)?;
        self.module.with_epoch(&self.epoch, |_| action(key_session))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some(key_session) = self.key_session.take() else { return };
        // Close the session only in the run of the module that opened it. In a later run, its
        // handle may belong to another key's session. An error means that the session no longer
        // exists.
        let _ = self.module.with_epoch(&self.epoch, |_| key_session.session.close());
    }
}

impl KeySession {
    fn open(
        context: &Pkcs11,
        module: &Module,
        source: &Pkcs11Source,
        expected: Option<&PublicKey>,
    ) -> Result<(Self, PublicKey), KeyFault> {
        let (slot, serial) = find::token(context, &source.token)?;

        // This session does not close on drop, and must be closed explicitly. See `Connection`.
        let session = open_session(context, slot).map_err(fault)?;
        let ready = pin::login(context, module, &session, slot, &source.pin)
            .and_then(|()| find::key(&session, source))
            .and_then(|(handle, public_key)| {
                KeyFault::check_key(expected, &public_key)?;
                let algorithm = public_key.algorithm();
                let verifier = verifier(&public_key)?;
                let key = Key { handle, algorithm, verifier };
                key.sign(&session, ToSign::new(algorithm, TEST_MESSAGE))?;
                Ok((key, public_key))
            });

        match ready {
            Ok((key, public_key)) => {
                let context = context.clone();
                let recent = RecentAnswers::default();
                Ok((Self { context, session, slot, serial, key, recent }, public_key))
            }
            Err(fault) => {
                // Ignore an error from closing, so that the original fault is reported.
                let _ = session.close();
                Err(fault)
            }
        }
    }

    /// Signs a request's messages, unless one of them is known to fail.
    pub(super) fn sign_all(
        &mut self,
        messages: [Option<ToSign<'_>>; 3],
    ) -> Result<Signatures, KeyFault> {
        for to_sign in messages.into_iter().flatten() {
            self.recent.check_not_refused(to_sign, Instant::now())?;
        }
        Signatures::sign_each(messages, |to_sign| self.sign(to_sign))
    }

    /// Signs a message or a digest. Returns only a signature that verifies (I5).
    fn sign(&mut self, to_sign: ToSign<'_>) -> Result<Signature, KeyFault> {
        let signed = self.key.sign(&self.session, to_sign);
        match (&signed, to_sign) {
            (Ok(_), _) => self.recent.record_signature(Instant::now()),
            (Err(fault @ KeyFault::TooLong { .. }), ToSign::Message(message)) => {
                self.recent.record_refusal(message, fault, Instant::now());
                self.replace_session()?;
            }
            (Err(_), _) => {}
        }
        signed
    }

    /// Replaces the session. According to the standard, CKR_BUFFER_TOO_SMALL leaves the signing
    /// operation active, which blocks the next one. Closing the session is the only way to end it
    /// that works with every module.
    fn replace_session(&mut self) -> Result<(), KeyFault> {
        let new_session = open_session(&self.context, self.slot).map_err(fault)?;
        // Open the new session before closing the old one: closing the last session logs out.
        let _ = mem::replace(&mut self.session, new_session).close();
        Ok(())
    }

    /// Checks that the token and the key still exist, without signing if possible. The session
    /// state is not enough, because SoftHSM2 still returns it after the token is gone.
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

        // A module may answer both queries from its cache although the device is dead. Random
        // numbers come from the token itself (CKF_RNG).
        let random = self.session.generate_random_slice(&mut [0; RANDOM_BYTES]).map_err(fault);
        if self.recent.needs_test_signature(random, Instant::now()) {
            self.sign(ToSign::new(self.key.algorithm, TEST_MESSAGE))?;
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
    fn sign(&self, session: &Session, to_sign: ToSign<'_>) -> Result<Signature, KeyFault> {
        let output = match &to_sign {
            ToSign::Digest(digest) => session.sign(&Mechanism::Ecdsa, self.handle, digest),
            ToSign::Message(message) => {
                let mechanism = Mechanism::Eddsa(EddsaParams::new(EddsaSignatureScheme::Ed25519));
                session.sign(&mechanism, self.handle, message)
            }
        };

        let output = output.map_err(|error| match (error, &to_sign) {
            (Error::Pkcs11(value, Function::Sign), ToSign::Message(message))
                if may_be_length_error(&value) && message.len() > MAX_SHORT_MESSAGE_BYTES =>
            {
                // The token does not report its limit. All we know is that it is below this length.
                KeyFault::TooLong { length: message.len(), limit: message.len() - 1 }
            }
            (other, _) => fault(other),
        })?;

        verified(&self.verifier, self.algorithm, &to_sign, &output)
    }
}

/// Whether a token may have refused a message because of its length. The standard specifies only
/// CKR_DATA_LEN_RANGE for that.
const fn may_be_length_error(value: &RvError) -> bool {
    matches!(value, RvError::BufferTooSmall | RvError::DataLenRange | RvError::ArgumentsBad)
}
