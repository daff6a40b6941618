//! The three messages of the Noise `XX` handshake, without I/O.
//!
//! The sides exchange keys first, then the responder's identity, and then the initiator's. The
//! signer is the initiator, and compares the node with the pinned peer ID before it sends its own
//! identity. A relay and the simulated node in `localnet` are responders.

use std::fmt;

use prost::Message as _;
use snow::HandshakeState;
use zeroize::Zeroizing;

use super::frames::{Opener, Sealer, pair};
use super::{Caller, Identity, NoiseError, PeerId, Purpose};

const PROTOCOL: &str = "Noise_XX_25519_ChaChaPoly_SHA256";
/// An identity signs this prefix followed by the 32-byte static key that it vouches for.
const STATIC_KEY_DOMAIN: &[u8] = b"noise-libp2p-static-key:";
const KEY_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
/// The size of a second message with an empty payload: the ephemeral key, the static key with its
/// tag, and the payload's tag.
const MIN_SECOND_MESSAGE_BYTES: usize = KEY_BYTES + KEY_BYTES + TAG_BYTES + TAG_BYTES;
/// A real second message has about 200 bytes, or slightly more with extensions.
const MAX_SECOND_MESSAGE_BYTES: usize = 4096;
/// Enough for the static key, a signed identity of either key type, and two tags.
const MAX_THIRD_MESSAGE_BYTES: usize = 1024;

/// libp2p's `NoiseHandshakePayload`. Extensions (field 4: early muxers, WebTransport) are never
/// sent, and are skipped when received.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Payload {
    #[prost(bytes = "vec", optional, tag = "1")]
    pub(super) identity_key: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "2")]
    pub(super) identity_sig: Option<Vec<u8>>,
}

/// Our own field in the same message as [`Payload`]. Nodes skip it, and so do 0.3.0 relays.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct PurposeField {
    #[prost(bool, tag = "1000")]
    is_probe: bool,
}

/// The initiator's state after it has written the first message.
pub(super) struct Initiator {
    state: HandshakeState,
    static_key: [u8; KEY_BYTES],
}

/// The initiator's state after it has verified that the responder is the pinned peer.
pub(super) struct VerifiedInitiator {
    state: HandshakeState,
    static_key: [u8; KEY_BYTES],
}

/// Generates fresh keys and the first message, which reveals nothing about our identity.
pub(super) fn initiate() -> Result<(Initiator, Vec<u8>), NoiseError> {
    let (mut state, static_key) = new_session(|builder| builder.build_initiator())?;
    let first = write(&mut state, &[], KEY_BYTES + TAG_BYTES)?;
    Ok((Initiator { state, static_key }, first))
}

/// Creates one side's handshake state with a fresh static key. Also returns that key's public half.
fn new_session(
    build: impl FnOnce(snow::Builder<'_>) -> Result<HandshakeState, snow::Error>,
) -> Result<(HandshakeState, [u8; KEY_BYTES]), NoiseError> {
    let mut secret = Zeroizing::new([0; KEY_BYTES]);
    getrandom::fill(secret.as_mut_slice()).map_err(NoiseError::Random)?;
    let static_key = x25519_dalek::PublicKey::from(&x25519_dalek::StaticSecret::from(*secret));

    let parameters = PROTOCOL.parse().map_err(NoiseError::Engine)?;
    let builder = snow::Builder::new(parameters).local_private_key(secret.as_slice());
    let state = builder.and_then(build).map_err(NoiseError::Engine)?;
    Ok((state, static_key.to_bytes()))
}

/// Responds to a first message. Returns the responder's state and the second message.
pub(super) fn respond(
    first: &[u8],
    identity: &Identity,
) -> Result<(Responder, Vec<u8>), NoiseError> {
    let (mut state, static_key) = new_session(|builder| builder.build_responder())?;
    let mut payload = vec![0; first.len()];
    state.read_message(first, &mut payload).map_err(|_| NoiseError::Authentication)?;
    let second =
        write(&mut state, &identity_payload(identity, &static_key), MAX_SECOND_MESSAGE_BYTES)?;
    Ok((Responder(state), second))
}

/// The responder's state after it has written the second message.
pub(super) struct Responder(HandshakeState);

impl Responder {
    /// Reads the third message, and returns the initiator's verified identity and both directions.
    pub(super) fn finish(self, third: &[u8]) -> Result<(Caller, Sealer, Opener), NoiseError> {
        let Self(mut state) = self;
        let payload = read(&mut state, third)?;
        let peer = verify_identity(&state, &payload)?;
        let is_probe = PurposeField::decode(payload.as_slice()).is_ok_and(|field| field.is_probe);
        let purpose = if is_probe { Purpose::Probe } else { Purpose::Sign };

        let transport = state.into_stateless_transport_mode().map_err(NoiseError::Engine)?;
        let (sealer, opener) = pair(transport);
        Ok((Caller { peer, purpose }, sealer, opener))
    }
}

/// Decrypts a message that carries the peer's identity, and returns its payload.
fn read(state: &mut HandshakeState, message: &[u8]) -> Result<Vec<u8>, NoiseError> {
    let mut payload = vec![0; message.len()];
    let length = state.read_message(message, &mut payload).map_err(|error| match error {
        snow::Error::Dh => NoiseError::LowOrderKey("static"),
        _ => NoiseError::Authentication,
    })?;
    payload.truncate(length);
    Ok(payload)
}

/// Returns the identity that signed the peer's static key.
fn verify_identity(state: &HandshakeState, payload: &[u8]) -> Result<PeerId, NoiseError> {
    let peer_static_key: [u8; KEY_BYTES] = state
        .get_remote_static()
        .and_then(|key| key.try_into().ok())
        .ok_or(NoiseError::Authentication)?;
    if is_low_order(&peer_static_key) {
        return Err(NoiseError::LowOrderKey("static"));
    }

    let payload = Payload::decode(payload).map_err(NoiseError::Payload)?;
    let (Some(key), Some(signature)) = (payload.identity_key, payload.identity_sig) else {
        return Err(NoiseError::NoIdentity);
    };

    let found = PeerId::from_encoded_key(&key).map_err(NoiseError::IdentityKey)?;
    if !found.has_signed(&[STATIC_KEY_DOMAIN, &peer_static_key].concat(), &signature) {
        return Err(NoiseError::Signature);
    }
    Ok(found)
}

/// Builds the payload that proves our identity by signing `static_key`.
fn identity_payload(identity: &Identity, static_key: &[u8; KEY_BYTES]) -> Vec<u8> {
    let signed = [STATIC_KEY_DOMAIN, static_key].concat();
    let payload = Payload {
        identity_key: Some(identity.peer_id().encoded_key()),
        identity_sig: Some(identity.sign(&signed)),
    };
    payload.encode_to_vec()
}

/// Checks the announced length of the second message before it is read.
pub(super) fn check_length(length: usize) -> Result<(), NoiseError> {
    match length {
        0..MIN_SECOND_MESSAGE_BYTES => Err(NoiseError::TooShort(length)),
        MIN_SECOND_MESSAGE_BYTES..=MAX_SECOND_MESSAGE_BYTES => Ok(()),
        _ => Err(NoiseError::TooLong(length)),
    }
}

impl Initiator {
    /// Reads the second message, which has the responder's keys and identity. The identity must be
    /// `pinned`.
    pub(super) fn read_second_message(
        self,
        message: &[u8],
        pinned: &PeerId,
    ) -> Result<VerifiedInitiator, NoiseError> {
        let Self { mut state, static_key } = self;
        check_length(message.len())?;
        if message.first_chunk().is_none_or(is_low_order) {
            return Err(NoiseError::LowOrderKey("ephemeral"));
        }

        let payload = read(&mut state, message)?;
        let found = verify_identity(&state, &payload)?;
        if found != *pinned {
            return Err(NoiseError::OtherPeer { pinned: *pinned, found });
        }
        Ok(VerifiedInitiator { state, static_key })
    }
}

impl VerifiedInitiator {
    /// Returns the third message, which proves our identity, and both directions of the connection.
    pub(super) fn write_third_message(
        self,
        identity: &Identity,
        purpose: Purpose,
    ) -> Result<(Vec<u8>, Sealer, Opener), NoiseError> {
        let Self { mut state, static_key } = self;
        let mut payload = identity_payload(identity, &static_key);
        payload.extend(PurposeField { is_probe: purpose == Purpose::Probe }.encode_to_vec());
        let third = write(&mut state, &payload, MAX_THIRD_MESSAGE_BYTES)?;

        let transport = state.into_stateless_transport_mode().map_err(NoiseError::Engine)?;
        let (sealer, opener) = pair(transport);
        Ok((third, sealer, opener))
    }
}

/// Builds a length-prefixed handshake message.
fn write(
    state: &mut HandshakeState,
    payload: &[u8],
    capacity: usize,
) -> Result<Vec<u8>, NoiseError> {
    let mut message = vec![0; capacity];
    let length = state.write_message(payload, &mut message).map_err(NoiseError::Engine)?;
    message.truncate(length);
    // The length is at most `capacity`, which fits into a `u16`.
    let length = length as u16;
    Ok([&length.to_be_bytes(), message.as_slice()].concat())
}

/// Whether every secret yields the same shared secret with this key. Every X25519 secret is a
/// multiple of 8, so testing one is enough.
fn is_low_order(key: &[u8; KEY_BYTES]) -> bool {
    let secret = x25519_dalek::StaticSecret::from([1; KEY_BYTES]);
    !secret.diffie_hellman(&x25519_dalek::PublicKey::from(*key)).was_contributory()
}

impl fmt::Debug for Initiator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Initiator").finish_non_exhaustive()
    }
}
