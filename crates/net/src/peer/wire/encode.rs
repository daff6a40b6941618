//! Converts validated values to protobuf.

use cosigner_core::frost::RawCommitment;
use cosigner_core::types::printable;
use cosigner_engine::protocol::{
    Answer, AnswerBody, ApprovalRequest, Declined, Forward, Forwarded, Hello, Message, Part,
    Report, ShareRequest, SignVerdict, Signed,
};
use pb::envelope::Body;

use super::extension::{encode_carried, encode_extension, encode_extension_signature};
use super::fields::{
    encode as encode_fields, encode_incarnation, encode_signature, encode_timestamp,
};
use super::sets::{encode_sets, encode_shares};
use super::verdict::{encode_denial, encode_failure};
use super::{
    MAX_COMMITMENTS, MAX_REASON_BYTES, MAX_SETS, MAX_SIGNERS, MAX_SOFTWARE_BYTES, WireError,
    check_limit, pb, placement, raw, recovery,
};

pub(super) fn envelope(message: Message) -> Result<pb::Envelope, WireError> {
    let body = match message {
        Message::Placement(report) => {
            // Earlier releases close the stream on an unknown body, so the report travels next to a
            // ping.
            let placement = Some(placement::encode(report));
            return Ok(pb::Envelope { placement, ..Body::Ping(0).into() });
        }
        Message::KeyStates(keys) => {
            let key_states = Some(recovery::encode_key_states(keys)?);
            return Ok(pb::Envelope { key_states, ..Body::Ping(0).into() });
        }
        Message::ShareRequest(message) => Body::ShareRequest(share_request(message)?),
        Message::ApprovalRequest(message) => Body::ApprovalRequest(approval_request(message)?),
        Message::Answer(message) => Body::Answer(answer(message)?),
        Message::RawShareRequest(message) => {
            Body::RawShareRequest(raw::encode_share_request(message)?)
        }
        Message::RawAnswer(message) => Body::RawAnswer(raw::encode_answer(message)?),
        Message::Commitments(message) => Body::Commitments(commitments(&message)?),
        Message::NeedCommitments(count) => Body::NeedCommitments(count),
        Message::Forward(message) => Body::Forward(forward(message)?),
        Message::Forwarded(message) => Body::Forwarded(forwarded(message)?),
        Message::AskWatermark { chain, key } => Body::AskWatermark(pb::AskWatermark {
            chain: chain.as_str().to_owned(),
            key: key.as_bytes().to_vec(),
        }),
        Message::Watermark(message) => Body::Watermark(report(message)?),
        Message::AskRecovery(signed_incarnation) => {
            let signed = recovery::encode_signed_incarnation(&signed_incarnation)?;
            Body::RecoveryRequest(pb::RecoveryRequest { signed: Some(signed) })
        }
        Message::RecoveryAnswer(message) => Body::RecoveryAnswer(recovery::encode_answer(message)?),
        Message::Standing(message) => Body::Standing(recovery::encode_standing(&message)?),
        Message::Superseded(signed_incarnation) => {
            Body::Superseded(recovery::encode_signed_incarnation(&signed_incarnation)?)
        }
        Message::Ping(number) => Body::Ping(number),
        Message::Pong(number) => Body::Pong(number),
    };
    Ok(body.into())
}

pub(super) fn hello(hello: &Hello) -> pb::Hello {
    pb::Hello {
        protocol: hello.protocol,
        software: printable(&hello.software, MAX_SOFTWARE_BYTES),
        serial: hello.serial,
        members: hello.members_hash.0.to_vec(),
        incarnation: Some(encode_incarnation(hello.incarnation)),
        present: recovery::encode_members(&hello.member_ids),
    }
}

fn share_request(request: ShareRequest) -> Result<pb::ShareRequest, WireError> {
    Ok(pb::ShareRequest {
        session: request.session.0.to_vec(),
        chain: request.chain.as_str().to_owned(),
        key: request.key.as_bytes().to_vec(),
        setup: request.setup.0.to_vec(),
        fields: Some(encode_fields(request.fields)),
        sets: encode_sets("sets", Part::Vote, &request.sets)?,
        extension: request.extension.map(encode_carried).transpose()?,
        extension_sets: encode_sets("extension sets", Part::Extension, &request.sets)?,
        non_rp_sets: encode_sets("non-rp sets", Part::NonRp, &request.sets)?,
    })
}

fn approval_request(request: ApprovalRequest) -> Result<pb::ApprovalRequest, WireError> {
    check_limit("asked members", MAX_SIGNERS, request.asked.len())?;
    let asked = request.asked.iter().map(|(member, incarnation)| pb::AskedMember {
        member: u32::from(member.get()),
        incarnation: Some(encode_incarnation(*incarnation)),
    });

    Ok(pb::ApprovalRequest {
        session: request.session.0.to_vec(),
        chain: request.chain.as_str().to_owned(),
        key: request.key.as_bytes().to_vec(),
        setup: request.setup.0.to_vec(),
        asked: asked.collect(),
        fields: Some(encode_fields(request.fields)),
        extension: request.extension.map(encode_carried).transpose()?,
    })
}

fn answer(answer: Answer) -> Result<pb::Answer, WireError> {
    check_limit("answered sets", 3 * MAX_SETS, answer.sets.len())?;

    let body = match answer.body {
        AnswerBody::Shares(shares) => pb::answer::Body::Shares(pb::Shares {
            shares: encode_shares("shares", Part::Vote, &shares)?,
            extension_shares: encode_shares("extension shares", Part::Extension, &shares)?,
            non_rp_shares: encode_shares("non-rp shares", Part::NonRp, &shares)?,
        }),
        AnswerBody::BlsShares(shares) => {
            check_limit("BLS shares", Part::ALL.len(), shares.len())?;
            pb::answer::Body::BlsShares(pb::BlsShares {
                shares: shares.iter().map(|share| share.0.to_vec()).collect(),
            })
        }
        AnswerBody::Approval(approval) => pb::answer::Body::Approval(pb::Approval {
            coordinator: u32::from(approval.coordinator.get()),
            content: approval.content.to_vec(),
            incarnation: Some(encode_incarnation(approval.incarnation)),
        }),
        AnswerBody::Denied(denial) => pb::answer::Body::Denied(encode_denial(denial)),
        AnswerBody::Failed(failure) => pb::answer::Body::Failed(encode_failure(failure)),
    };

    Ok(pb::Answer { session: answer.session.0.to_vec(), sets: answer.sets, body: Some(body) })
}

fn commitments(commitments: &[RawCommitment]) -> Result<pb::Commitments, WireError> {
    check_limit("commitments", MAX_COMMITMENTS, commitments.len())?;
    let mut pairs = Vec::with_capacity(64 * commitments.len());
    for commitment in commitments {
        pairs.extend_from_slice(&commitment.0);
    }
    Ok(pb::Commitments { pairs })
}

fn forward(forward: Forward) -> Result<pb::Forward, WireError> {
    Ok(pb::Forward {
        id: forward.id.0,
        chain: forward.chain.as_str().to_owned(),
        fields: Some(encode_fields(forward.fields)),
        extension: forward.extension.map(encode_extension).transpose()?,
        deadline_ms: forward.deadline_ms,
        deputy: forward.deputy,
    })
}

fn forwarded(forwarded: Forwarded) -> Result<pb::Forwarded, WireError> {
    use pb::forwarded::Outcome as Wire;
    let outcome = match forwarded.outcome {
        Ok(SignVerdict::Signed(message)) => Wire::Signed(signed(&message)?),
        Ok(SignVerdict::Repeated(message)) => Wire::RepeatedSignature(signed(&message)?),
        Ok(SignVerdict::Denied(denial)) => Wire::Denied(encode_denial(denial)),
        Ok(SignVerdict::NotNow(reason) | SignVerdict::GivenUp(reason)) => {
            Wire::Failed(printable(&reason, MAX_REASON_BYTES))
        }
        Err(Declined::NotLeader(leader)) => {
            Wire::NotLeader(pb::NotLeader { leader: leader.map(|id| u32::from(id.get())) })
        }
        Err(Declined::KeyUnavailable(reason)) => {
            Wire::KeyUnavailable(printable(&reason, MAX_REASON_BYTES))
        }
    };

    Ok(pb::Forwarded { id: forwarded.id.0, outcome: Some(outcome) })
}

fn signed(signed: &Signed) -> Result<pb::Signed, WireError> {
    let (extension_signature, non_rp_signature) =
        encode_extension_signature(signed.extension_signature.as_ref())?;
    Ok(pb::Signed {
        signature: Some(encode_signature(&signed.signature)?),
        timestamp: Some(encode_timestamp(signed.timestamp)),
        extension_signature,
        non_rp_signature,
    })
}

fn report(report: Report) -> Result<pb::Report, WireError> {
    Ok(pb::Report {
        misfit: printable(report.mismatch.as_deref().unwrap_or_default(), MAX_REASON_BYTES),
        chain: report.chain.as_str().to_owned(),
        key: report.key.as_bytes().to_vec(),
        fields: report.fields.map(encode_fields),
        signature: report.signature.as_ref().map(encode_signature).transpose()?,
        key_ready: report.key_ready,
        now: report.now.0,
        unserved: report.unserved,
        has_begun: report.is_activated,
        setups: report.setups.iter().map(|setup| setup.0.to_vec()).collect(),
        unable: printable(report.unable.as_deref().unwrap_or_default(), MAX_REASON_BYTES),
    })
}
