//! Pins the JSON of the calls and replies that released binaries exchange. Do not update the
//! fixtures to match a change: a cosigner must run in one cluster with the previous release.

use cosigner_engine::call;
use cosigner_engine::call::{Call, CallError, Channel, Incoming};
use cosigner_engine::custody::{self, CallReply};
use cosigner_engine::key_state::calls::*;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::to_raw_value;

use crate::chain_check::calls::*;
use crate::control::*;
use crate::lifecycle::reload::{Serve, WantsTurn};
use crate::membership::changes::{Leave, Moved, ShowProgress};

#[derive(Debug, Deserialize)]
struct Exchange {
    call: Value,
    replies: Vec<Value>,
}

fn exchanges(lines: &str) -> impl Iterator<Item = Exchange> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap())
}

fn to_json(message: impl Serialize) -> Value {
    serde_json::to_value(message).unwrap()
}

impl Exchange {
    /// Whether the call is a `C`, and it and its replies are written again as they were read.
    fn is<C: Call>(&self, channel: Channel, groups: &[&str]) -> bool {
        let raw = to_raw_value(&self.call).unwrap();
        let round_trips = |json: &Value| {
            let reply = call::decode_reply::<C>(json.to_string().as_bytes());
            to_json(channel.encode::<C>(&reply)) == *json
        };
        Incoming(&raw).tag(groups) == C::TAG
            && to_json(call::encode(&Incoming(&raw).parse::<C>().unwrap())) == self.call
            && self.replies.iter().all(round_trips)
    }
}

macro_rules! is_one_of {
    ($exchange:expr, $channel:expr, $groups:expr, [$($call:ty),* $(,)?]) => {
        $($exchange.is::<$call>($channel, $groups))||*
    };
}

#[test]
fn released_peer_calls_are_read_and_written_unchanged() {
    for exchange in exchanges(include_str!("released_calls/peer.jsonl")) {
        if let Ok(step) = custody::Call::deserialize(&exchange.call) {
            assert_eq!(to_json(step), exchange.call);
            for reply in &exchange.replies {
                assert_eq!(to_json(CallReply::deserialize(reply).unwrap()), *reply);
            }
            continue;
        }

        let is_known = is_one_of!(
            exchange,
            Channel::Peer,
            &[],
            [
                ReportActivation,
                ReportKey,
                OpenProposals,
                ApplyProposal,
                RemoveHere,
                Testify,
                TestifyStep,
                Examine,
                ShowSightings,
                Vouch,
                ResumeKey,
                ShowProgress,
                Moved,
                Leave,
                WantsTurn,
                Serve,
            ]
        );
        assert!(is_known, "{exchange:?}");
    }
}

#[test]
fn released_control_requests_are_read_and_written_unchanged() {
    for exchange in exchanges(include_str!("released_calls/control.jsonl")) {
        let is_known = is_one_of!(
            exchange,
            Channel::ControlSocket,
            &TAG_GROUPS,
            [
                TransferLeadership,
                Drain,
                Reload,
                ShowReload,
                ChangeMembers,
                CertificateChange,
                AnnounceAddress,
                ApproveChange,
                ReportChain,
                GenerateKey,
                ImportShard,
                Reshare,
            ]
        );
        assert!(is_known, "{exchange:?}");
    }
}

#[test]
fn a_release_that_lacks_a_call_is_recognised_on_both_channels() {
    for channel in [Channel::Peer, Channel::ControlSocket] {
        let json = to_json(channel.encode_error(CallError::Unsupported)).to_string();
        assert_eq!(call::decode_reply::<Leave>(json.as_bytes()), Err(CallError::Unsupported));
    }
}
