//! Converts requests for signature shares over raw bytes, and their answers, to and from protobuf.
//! Raw bytes are a message other than a vote or proposal that a node wants signed. They have no
//! extensions, so all their signing sets use `Part::Vote`.

use cosigner_core::bls::SignatureShare;
use cosigner_core::privval::{MAX_RAW_BYTES, RawMessage};
use cosigner_core::types::{ChainId, SetupHash, printable};
use cosigner_engine::protocol::{Part, RawAnswer, RawAnswerBody, RawShareRequest};
use pb::raw_answer::Body;
use pb::raw_share_request::Message;

use super::fields::{key, session, text};
use super::sets::{decode_sets, decode_shares, encode_sets, encode_shares};
use super::verdict::{decode_failure, encode_failure};
use super::{MAX_REASON_BYTES, MAX_SETS, WireError, array, check_limit, pb};

pub(super) fn encode_share_request(
    request: RawShareRequest,
) -> Result<pb::RawShareRequest, WireError> {
    check_message(&request.message)?;
    let message = match request.message {
        RawMessage::Plain(bytes) => Message::Plain(bytes),
        RawMessage::Celestia { raw_bytes, unique_id } => {
            Message::Celestia(pb::CelestiaRaw { raw_bytes, unique_id })
        }
    };

    Ok(pb::RawShareRequest {
        session: request.session.0.to_vec(),
        chain: request.chain.as_str().to_owned(),
        key: request.key.as_bytes().to_vec(),
        setup: request.setup.0.to_vec(),
        message: Some(message),
        sets: encode_sets("sets", Part::Vote, &request.sets)?,
    })
}

pub(super) fn decode_share_request(
    request: pb::RawShareRequest,
) -> Result<RawShareRequest, WireError> {
    let message = match request.message.ok_or(WireError::Missing("raw bytes"))? {
        Message::Plain(bytes) => RawMessage::Plain(bytes),
        Message::Celestia(pb::CelestiaRaw { raw_bytes, unique_id }) => {
            RawMessage::Celestia { raw_bytes, unique_id }
        }
    };
    check_message(&message)?;

    Ok(RawShareRequest {
        session: session(&request.session)?,
        chain: ChainId::new(request.chain)?,
        key: key(&request.key)?,
        setup: SetupHash(array("setup hash", &request.setup)?),
        message,
        sets: decode_sets("sets", Part::Vote, request.sets)?,
    })
}

/// Applies the same limits as privval, so that every accepted request can be sent to a peer.
fn check_message(message: &RawMessage) -> Result<(), WireError> {
    check_limit("raw bytes", MAX_RAW_BYTES, message.len())?;
    match message {
        RawMessage::Plain(_) => Ok(()),
        RawMessage::Celestia { unique_id, .. } => {
            check_limit("unique id", MAX_RAW_BYTES, unique_id.len())
        }
    }
}

pub(super) fn encode_answer(answer: RawAnswer) -> Result<pb::RawAnswer, WireError> {
    check_limit("answered sets", MAX_SETS, answer.sets.len())?;

    let body = match answer.body {
        RawAnswerBody::Shares(shares) => {
            Body::Shares(pb::RawShares { shares: encode_shares("shares", Part::Vote, &shares)? })
        }
        RawAnswerBody::BlsShare(share) => Body::BlsShare(share.0.to_vec()),
        RawAnswerBody::Refused(reason) => Body::Refused(printable(&reason, MAX_REASON_BYTES)),
        RawAnswerBody::Failed(failure) => Body::Failed(encode_failure(failure)),
    };
    Ok(pb::RawAnswer { session: answer.session.0.to_vec(), sets: answer.sets, body: Some(body) })
}

pub(super) fn decode_answer(answer: pb::RawAnswer) -> Result<RawAnswer, WireError> {
    check_limit("answered sets", MAX_SETS, answer.sets.len())?;

    let body = match answer.body.ok_or(WireError::Missing("body of an answer"))? {
        Body::Shares(message) => {
            RawAnswerBody::Shares(decode_shares("shares", Part::Vote, &message.shares)?)
        }
        Body::BlsShare(share) => {
            RawAnswerBody::BlsShare(SignatureShare(array("BLS share", &share)?))
        }
        Body::Refused(reason) => RawAnswerBody::Refused(text("reason", MAX_REASON_BYTES, reason)?),
        Body::Failed(value) => RawAnswerBody::Failed(decode_failure(value)?),
    };
    Ok(RawAnswer { session: session(&answer.session)?, sets: answer.sets, body })
}
