//! Malformed messages, which no correct node sends.

use prost::Message as _;

use crate::localnet::node::content::{block, proposal, request, vote};
use crate::privval::proto::message::Sum;
use crate::privval::{VoteKind, proto};

/// Returns each message with its name and without a length prefix. None of them may be signed.
/// Messages that have a height use `height` or its negation.
pub fn malformed(chain: &str, height: i64) -> Vec<(&'static str, Vec<u8>)> {
    let bytes = |sum| proto::Message { sum: Some(sum) }.encode_to_vec();
    let prevote = request(chain, &vote(VoteKind::Prevote, height, 0, block(1)), None);
    let with = |change: fn(&mut proto::Vote)| {
        let mut request = prevote.clone();
        if let Sum::SignVoteRequest(proto::SignVoteRequest { vote: Some(vote), .. }) = &mut request
        {
            change(vote);
        }
        bytes(request)
    };

    let mut negative_proposal = request(chain, &proposal(height, 0, block(1)), None);
    if let Sum::SignProposalRequest(proto::SignProposalRequest { proposal: Some(inner), .. }) =
        &mut negative_proposal
    {
        inner.height = -inner.height;
    }

    let mut truncated = bytes(prevote.clone());
    truncated.truncate(truncated.len() / 2);

    let chain_id = chain.to_owned();
    vec![
        ("an empty message", Vec::new()),
        ("invalid protobuf", vec![0xff; 3]),
        ("a truncated request", truncated),
        ("a message of an unknown type", b"\x7a\x04what".to_vec()),
        ("a reply sent as a request", bytes(Sum::PingResponse(proto::PingResponse {}))),
        (
            "a request without its vote",
            bytes(Sum::SignVoteRequest(proto::SignVoteRequest {
                chain_id: chain_id.clone(),
                ..Default::default()
            })),
        ),
        (
            "a request without its proposal",
            bytes(Sum::SignProposalRequest(proto::SignProposalRequest {
                chain_id,
                proposal: None,
            })),
        ),
        ("a vote without a type", with(|vote| vote.r#type = 0)),
        ("a vote with the type of a proposal", with(|vote| vote.r#type = 32)),
        ("a vote at a negative height", with(|vote| vote.height = -vote.height)),
        ("a proposal at a negative height", bytes(negative_proposal)),
        (
            "a vote with a 31-byte block hash",
            with(|vote| vote.block_id.iter_mut().for_each(|id| id.hash.truncate(31))),
        ),
        ("a prevote with an extension", with(|vote| vote.extension = vec![1])),
    ]
}
