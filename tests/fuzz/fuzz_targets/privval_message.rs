//! Fuzzes a node's messages in every dialect. The sign bytes of an accepted request must parse back
//! to the same fields. An accepted extension without replay protection must be safe to sign. Every
//! reply must be within CometBFT's size limit. The signals and answers that a relay and a cosigner
//! add to these messages must round-trip.

use cosigner::privval::{
    Dialect, Echo, ExtensionSignature, RawAllowed, RawBytes, Reply, ReplyKind, Request,
    SignRequest, Version, parse_for, parse_sign_bytes, sign_bytes,
};
use cosigner::types::{Algorithm, ChainId, PublicKey, Signature};
use cosigner_net::node::{RelayDescription, RelaySignal, relay_pong};
use prost::Message as _;

/// The longest reply that CometBFT up to v0.39, v1 and v2 read, in bytes.
const MAX_REPLY_BYTES: usize = 10_240;

/// Dialects that cover every way in which nodes' messages differ.
const DIALECTS: [Dialect; 3] = [
    Dialect { version: Version::V1, non_rp_extensions: false, raw_bytes: RawBytes::Off },
    Dialect { version: Version::V2, non_rp_extensions: true, raw_bytes: RawBytes::SignBytes },
    Dialect { version: Version::V1, non_rp_extensions: false, raw_bytes: RawBytes::Celestia },
];

fn check(reply: &Reply) {
    assert!(reply.encode().len() <= MAX_REPLY_BYTES, "{reply:?}");
}

/// Checks that a request has an extension only where one is allowed, and that its two parts cannot
/// be mistaken for each other or for a vote.
fn check_extension(chain: &ChainId, request: &SignRequest, dialect: &Dialect) {
    let Some(extension) = &request.extension else { return };
    assert!(request.fields.may_carry_extension());
    let bytes = extension.sign_bytes(chain, request.fields.hrs());
    assert!(parse_sign_bytes(&bytes).is_err(), "an extension that is a vote");

    assert_eq!(extension.non_rp().is_some(), dialect.non_rp_extensions);
    if let Some(non_rp) = extension.non_rp() {
        let allowed = RawAllowed::non_rp_extension(dialect, non_rp).unwrap();
        assert!(parse_sign_bytes(allowed.as_bytes()).is_err(), "an extension that is a vote");
        assert_ne!(allowed.as_bytes(), bytes, "an extension that is another's");
    }
}

fn check_signed_reply(echo: Echo, request: &SignRequest) {
    // ML-DSA-65 has the longest signatures.
    let signature = || Signature::new(Algorithm::MlDsa65, [7; 3309]);
    let both = request.extension.as_ref().map(|extension| ExtensionSignature {
        replay_protected: signature(),
        non_rp: extension.non_rp().map(|_| signature()),
    });
    check(&echo.signed(signature(), request.fields.timestamp(), both).unwrap());
}

fn check_dialect(body: &[u8], dialect: &Dialect) {
    match parse_for(body, dialect) {
        Ok(Request::Sign { chain, request, echo }) => {
            let chain = ChainId::new(chain).unwrap();
            let bytes = sign_bytes(&chain, &request.fields);
            let (read, fields) = parse_sign_bytes(&bytes).unwrap();
            assert_eq!((&read, &fields), (&chain, &request.fields));

            check_extension(&chain, &request, dialect);
            check(&Reply::error(echo.kind(), String::from_utf8_lossy(body)));
            check(&Reply::wrong_chain(echo.kind()));
            check_signed_reply(*echo, &request);
        }
        Ok(Request::PublicKey { chain }) => {
            ChainId::new(chain).unwrap();
            for algorithm in Algorithm::ALL {
                let bytes = vec![3; algorithm.public_key_bytes()];
                let Ok(key) = PublicKey::new(algorithm, bytes) else { continue };
                check(&Reply::PublicKey { key, version: dialect.version });
            }
        }
        Ok(Request::Raw { chain, message }) => {
            let chain = chain.map(|chain| ChainId::new(chain).unwrap());
            let chain = chain.unwrap_or_else(|| ChainId::new("test-chain-1").unwrap());
            if let Ok(allowed) = RawAllowed::new(&chain, dialect, &message) {
                assert!(parse_sign_bytes(allowed.as_bytes()).is_err(), "raw bytes that are a vote");
            }
            check(&Reply::SignedBytes(Signature::new(Algorithm::MlDsa65, [7; 3309])));
        }
        Ok(Request::Ping) => check(&Reply::Ping),
        Ok(Request::Unknown) => check(&Reply::error(ReplyKind::Bytes, "unknown")),
        Err(error) => {
            if let Some(reply) = error.reply() {
                check(&reply);
            }
        }
    }
}

fn check_relay_message(body: &[u8]) {
    if let Some(signal) = RelaySignal::parse(body) {
        assert_eq!(signal.encode(), body);
        // Earlier releases must take a signal for a plain ping.
        assert!(matches!(parse_for(body, &DIALECTS[0]), Ok(Request::Ping)));
    }

    if let Some(report) = relay_pong::parse(body) {
        let frame = relay_pong::encode(Some(report));
        // The length prefix of so short a message has one byte.
        assert_eq!(relay_pong::parse(&frame[1..]), Some(report));
    }

    if let Ok(description) = RelayDescription::decode(body) {
        let encoded = description.encode_to_vec();
        assert_eq!(RelayDescription::decode(encoded.as_slice()).ok(), Some(description));
    }
}

pub fn run(body: &[u8]) {
    check_relay_message(body);
    for dialect in &DIALECTS {
        check_dialect(body, dialect);
    }
}
