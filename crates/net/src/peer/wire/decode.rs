//! Converts protobuf to validated values.

use cosigner_core::bls::SignatureShare;
use cosigner_core::frost::RawCommitment;
use cosigner_core::types::{ChainId, MemberId, SetupHash, UnixMillis};
use cosigner_engine::protocol::{
    Answer, AnswerBody, Approval, ApprovalRequest, Certificates, Declined, Forward, Forwarded,
    Hello, Message, Part, Report, RequestId, ShareRequest, SignVerdict, Signed,
};
use pb::envelope::Body;

use super::extension::{decode_carried, decode_extension, decode_extension_signature};
use super::fields::{
    decode as decode_fields, decode_incarnation, decode_signature, decode_timestamp, key, members,
    session, text,
};
use super::sets::{decode_sets, decode_shares};
use super::verdict::{decode_denial, decode_failure};
use super::{
    MAX_COMMITMENTS, MAX_REASON_BYTES, MAX_SETS, MAX_SOFTWARE_BYTES, WireError, array, check_limit,
    pb, raw, recovery,
};

pub(super) fn message(body: Body, certificates: &Certificates) -> Result<Message, WireError> {
    Ok(match body {
        Body::Hello(_) => return Err(WireError::Hello),
        Body::ShareRequest(message) => Message::ShareRequest(share_request(message)?),
        Body::ApprovalRequest(message) => Message::ApprovalRequest(approval_request(message)?),
        Body::Answer(message) => Message::Answer(answer(message)?),
        Body::RawShareRequest(message) => {
            Message::RawShareRequest(raw::decode_share_request(message)?)
        }
        Body::RawAnswer(message) => Message::RawAnswer(raw::decode_answer(message)?),
        Body::Commitments(message) => Message::Commitments(commitments(&message.pairs)?),
        Body::NeedCommitments(count) => Message::NeedCommitments(count),
        Body::Forward(message) => Message::Forward(forward(message)?),
        Body::Forwarded(message) => Message::Forwarded(forwarded(message)?),
        Body::AskWatermark(message) => {
            Message::AskWatermark { chain: ChainId::new(message.chain)?, key: key(&message.key)? }
        }
        Body::Watermark(message) => Message::Watermark(report(message)?),
        Body::RecoveryRequest(message) => {
            let signed = message.signed.ok_or(WireError::Missing("incarnation"))?;
            Message::AskRecovery(recovery::decode_signed_incarnation(signed, certificates)?)
        }
        Body::RecoveryAnswer(message) => {
            Message::RecoveryAnswer(recovery::decode_answer(message, certificates)?)
        }
        Body::Standing(message) => {
            Message::Standing(recovery::decode_standing(message, certificates)?)
        }
        Body::Superseded(message) => {
            Message::Superseded(recovery::decode_signed_incarnation(message, certificates)?)
        }
        Body::Ping(number) => Message::Ping(number),
        Body::Pong(number) => Message::Pong(number),
    })
}

pub(super) fn hello(hello: pb::Hello) -> Result<Hello, WireError> {
    Ok(Hello {
        protocol: hello.protocol,
        software: text("software", MAX_SOFTWARE_BYTES, hello.software)?,
        serial: hello.serial,
        members_hash: SetupHash(array("members hash", &hello.members)?),
        incarnation: decode_incarnation(hello.incarnation)?,
        member_ids: recovery::decode_members(hello.present),
    })
}

fn share_request(request: pb::ShareRequest) -> Result<ShareRequest, WireError> {
    let mut sets = decode_sets("sets", Part::Vote, request.sets)?;
    sets.extend(decode_sets("extension sets", Part::Extension, request.extension_sets)?);
    sets.extend(decode_sets("non-rp sets", Part::NonRp, request.non_rp_sets)?);

    Ok(ShareRequest {
        session: session(&request.session)?,
        chain: ChainId::new(request.chain)?,
        key: key(&request.key)?,
        setup: SetupHash(array("setup hash", &request.setup)?),
        fields: decode_fields(request.fields)?,
        extension: request.extension.map(decode_carried).transpose()?,
        sets,
    })
}

fn approval_request(request: pb::ApprovalRequest) -> Result<ApprovalRequest, WireError> {
    let asked = members("asked members", request.asked, |entry| {
        Ok((entry.member, decode_incarnation(entry.incarnation)?))
    })?;

    Ok(ApprovalRequest {
        session: session(&request.session)?,
        chain: ChainId::new(request.chain)?,
        key: key(&request.key)?,
        setup: SetupHash(array("setup hash", &request.setup)?),
        fields: decode_fields(request.fields)?,
        extension: request.extension.map(decode_carried).transpose()?,
        asked,
    })
}

fn answer(answer: pb::Answer) -> Result<Answer, WireError> {
    // The vote and its two kinds of extension each have their own signing sets.
    check_limit("answered sets", 3 * MAX_SETS, answer.sets.len())?;

    let body = match answer.body.ok_or(WireError::Missing("body of an answer"))? {
        pb::answer::Body::Shares(message) => {
            let mut shares = decode_shares("shares", Part::Vote, &message.shares)?;
            shares.extend(decode_shares(
                "extension shares",
                Part::Extension,
                &message.extension_shares,
            )?);
            shares.extend(decode_shares("non-rp shares", Part::NonRp, &message.non_rp_shares)?);
            AnswerBody::Shares(shares)
        }
        pb::answer::Body::BlsShares(pb::BlsShares { shares }) => {
            check_limit("BLS shares", Part::ALL.len(), shares.len())?;
            let shares = shares.iter().map(|share| array("BLS share", share).map(SignatureShare));
            AnswerBody::BlsShares(shares.collect::<Result<_, _>>()?)
        }
        pb::answer::Body::Approval(message) => AnswerBody::Approval(Approval {
            coordinator: MemberId::new(message.coordinator.into())?,
            content: array("approved content", &message.content)?,
            incarnation: decode_incarnation(message.incarnation)?,
        }),
        pb::answer::Body::Denied(denial) => AnswerBody::Denied(decode_denial(denial)?),
        pb::answer::Body::Failed(value) => AnswerBody::Failed(decode_failure(value)?),
    };

    Ok(Answer { session: session(&answer.session)?, sets: answer.sets, body })
}

/// Splits concatenated FROST commitments. Each is a pair of 32-byte points.
fn commitments(pairs: &[u8]) -> Result<Vec<RawCommitment>, WireError> {
    check_limit("commitments", MAX_COMMITMENTS, pairs.len().div_ceil(64))?;
    pairs.chunks(64).map(|pair| Ok(RawCommitment(array("commitment", pair)?))).collect()
}

fn forward(forward: pb::Forward) -> Result<Forward, WireError> {
    Ok(Forward {
        id: RequestId(forward.id),
        chain: ChainId::new(forward.chain)?,
        fields: decode_fields(forward.fields)?,
        extension: forward.extension.map(decode_extension).transpose()?,
        deadline_ms: forward.deadline_ms,
        deputy: forward.deputy,
    })
}

fn forwarded(forwarded: pb::Forwarded) -> Result<Forwarded, WireError> {
    use pb::forwarded::Outcome as Wire;
    let outcome = match forwarded.outcome.ok_or(WireError::Missing("outcome"))? {
        Wire::Signed(message) => Ok(SignVerdict::Signed(signed(message)?)),
        Wire::RepeatedSignature(message) => Ok(SignVerdict::Repeated(signed(message)?)),
        Wire::Denied(denial) => Ok(SignVerdict::Denied(decode_denial(denial)?)),
        Wire::Failed(reason) => Ok(SignVerdict::NotNow(text("reason", MAX_REASON_BYTES, reason)?)),
        Wire::NotLeader(message) => {
            Err(Declined::NotLeader(message.leader.map(|id| MemberId::new(id.into())).transpose()?))
        }
        Wire::KeyUnavailable(reason) => {
            Err(Declined::KeyUnavailable(text("reason", MAX_REASON_BYTES, reason)?))
        }
    };
    Ok(Forwarded { id: RequestId(forwarded.id), outcome })
}

fn signed(signed: pb::Signed) -> Result<Signed, WireError> {
    Ok(Signed {
        signature: decode_signature(signed.signature.ok_or(WireError::Missing("signature"))?)?,
        timestamp: decode_timestamp(signed.timestamp)?,
        extension_signature: decode_extension_signature(
            signed.extension_signature,
            signed.non_rp_signature,
        )?,
    })
}

fn report(report: pb::Report) -> Result<Report, WireError> {
    let mismatch = text("misfit", MAX_REASON_BYTES, report.misfit)?;
    let unable = text("unable", MAX_REASON_BYTES, report.unable)?;
    let setups = report.setups.iter().map(|setup| Ok(SetupHash(array("setup hash", setup)?)));

    Ok(Report {
        chain: ChainId::new(report.chain)?,
        key: key(&report.key)?,
        // Absent fields mean that the peer knows none. If they are present, they must be complete.
        fields: report.fields.map(|fields| decode_fields(Some(fields))).transpose()?,
        signature: report.signature.map(decode_signature).transpose()?,
        key_ready: report.key_ready,
        mismatch: (!mismatch.is_empty()).then_some(mismatch),
        setups: setups.collect::<Result<_, WireError>>()?,
        now: UnixMillis(report.now),
        unserved: report.unserved,
        is_activated: report.has_begun,
        unable: (!unable.is_empty()).then_some(unable),
    })
}
