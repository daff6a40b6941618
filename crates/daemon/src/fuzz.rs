//! The entry points through which tests/fuzz reaches the messages that this crate parses.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use cosigner_core::types::MemberId;
use cosigner_engine::call::{self, Call, Channel, Incoming};
use cosigner_engine::custody::{self, CallReply};
use cosigner_engine::history::{History, LiveReport, Vote};
use cosigner_engine::key_state::Request;
use cosigner_engine::key_state::calls::*;
use cosigner_monitor::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::chain_check::calls::*;
use crate::control::*;
use crate::lifecycle::reload::{Serve, WantsTurn};
use crate::membership::changes::{Leave, Moved, ShowProgress, Welcome};
use crate::runtime::peer_calls::Envelope;
use crate::shares::announcement::AnnounceKey;
use crate::shares::requests::IsLeading;
pub use crate::status::explainer::fuzz_history_answer;
use crate::status::{peer_status, responder};

fn to_json(message: &impl Serialize) -> String {
    serde_json::to_string(message).unwrap()
}

/// Parses a message, and checks that it round-trips if it is accepted.
pub(crate) fn parse<T: Serialize + DeserializeOwned>(json: &[u8]) -> Option<T> {
    let message = serde_json::from_slice(json).ok()?;
    let written = to_json(&message);
    assert_eq!(to_json(&serde_json::from_str::<T>(&written).unwrap()), written);
    Some(message)
}

/// Checks that an accepted `C` and an accepted reply to it round-trip.
fn check_exchange<C: Call>(channel: Channel, incoming: Incoming<'_>, reply: &[u8]) {
    if let Ok(parsed) = incoming.parse::<C>() {
        let written = to_json(&call::encode(&parsed));
        let again: C = Incoming(serde_json::from_str(&written).unwrap()).parse().unwrap();
        assert_eq!(to_json(&call::encode(&again)), written);
    }

    let reply = call::decode_reply::<C>(reply);
    if reply.is_ok() {
        let written = to_json(&channel.encode::<C>(&reply));
        let again = call::decode_reply::<C>(written.as_bytes());
        assert_eq!(to_json(&channel.encode::<C>(&again)), written);
    }
}

/// Selects the call by its tag, as the dispatchers do.
macro_rules! check_one_of {
    ($channel:expr, $groups:expr, $incoming:expr, $reply:expr, [$($call:ty),* $(,)?]) => {
        match $incoming.tag($groups).as_str() {
            $(<$call>::TAG => check_exchange::<$call>($channel, $incoming, $reply),)*
            _ => {}
        }
    };
}

/// Reads a call between cosigners, with or without its envelope, and the reply to it.
pub fn peer_call(call: &[u8], reply: &[u8]) {
    let _ = serde_json::from_slice::<Envelope<&RawValue>>(call);
    if parse::<custody::Call>(call).is_some() {
        parse::<CallReply>(reply);
    }

    let Ok(incoming) = serde_json::from_slice(call).map(Incoming) else { return };
    check_one_of!(
        Channel::Peer,
        &[],
        incoming,
        reply,
        [
            AnnounceKey,
            ApplyProposal,
            ApplyRename,
            Examine,
            IsLeading,
            Leave,
            Moved,
            OpenProposals,
            OpenRenames,
            RemoveHere,
            ReportActivation,
            ReportKey,
            ReportRename,
            ResumeKey,
            Serve,
            ShowProgress,
            ShowSightings,
            StoreFirstUse,
            Testify,
            TestifyStep,
            Vouch,
            WantsTurn,
        ]
    );
}

/// Reads a request on the control socket, and the reply to it.
pub fn control_request(request: &[u8], reply: &[u8]) {
    let Ok(incoming) = serde_json::from_slice(request).map(Incoming) else { return };
    check_one_of!(
        Channel::ControlSocket,
        &TAG_GROUPS,
        incoming,
        reply,
        [
            AnnounceAddress,
            ApproveChange,
            CertificateChange,
            ChangeMembers,
            Drain,
            GenerateKey,
            ImportShard,
            ImportShards,
            ListProposals,
            Reload,
            ReportChain,
            Request,
            Reshare,
            ShowMissed,
            ShowReload,
            TransferLeadership,
            Withdraw,
        ]
    );
}

/// Reads a Raft request or reply.
pub fn raft_message(json: &[u8]) {
    crate::raft::fuzz_raft(json);
}

/// Reads a member's reply to a joining cosigner.
pub fn welcome(json: &[u8]) {
    parse::<Welcome>(json);
}

pub fn peer_status(member: MemberId, json: &str) -> Result<Status, String> {
    peer_status::parse_status(member, json)
}

/// The recent votes of each chain, according to this cosigner's history and its peers' reports.
pub fn recent_votes(
    me: MemberId,
    history: &History,
    reports: &BTreeMap<MemberId, Result<LiveReport, String>>,
) -> BTreeMap<String, Vec<Vote>> {
    responder::combine_recent_votes(me, history, reports)
}
