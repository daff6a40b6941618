//! Pins the JSON of the calls and replies that released binaries exchange. Do not update the
//! fixtures to match a change: a cosigner must run in one cluster with the previous release.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::custody::{BeginReply, Call, CallReply, ChainProposal, HolderReport};
use crate::node::chain_check::{CheckCall, CheckReply};
use crate::node::key_state::activation::BeginCall;
use crate::node::key_state::chain_actions::ActionCall;
use crate::node::lifecycle::reload::{ReloadCall, ReloadReply};
use crate::node::membership::changes::{ChangeCall, ChangeReply};
use crate::node::{ControlReply, ControlRequest};

#[derive(Debug, Deserialize)]
struct Exchange {
    call: Value,
    replies: Vec<Value>,
}

fn exchanges(lines: &str) -> impl Iterator<Item = Exchange> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap())
}

fn round_trips<T: Serialize + DeserializeOwned>(json: &Value) -> bool {
    serde_json::from_str::<T>(&json.to_string())
        .is_ok_and(|parsed| serde_json::to_value(parsed).unwrap() == *json)
}

impl Exchange {
    fn is<C: Serialize + DeserializeOwned, R: Serialize + DeserializeOwned>(&self) -> bool {
        round_trips::<C>(&self.call) && self.replies.iter().all(round_trips::<R>)
    }
}

#[test]
fn released_peer_calls_are_read_and_written_unchanged() {
    let is_known = |exchange: &Exchange| {
        exchange.is::<BeginCall, Option<BeginReply>>()
            || exchange.is::<ActionCall, Option<HolderReport>>()
            || exchange.is::<ActionCall, Vec<ChainProposal>>()
            || exchange.is::<ActionCall, bool>()
            || exchange.is::<ActionCall, Result<(), String>>()
            || exchange.is::<CheckCall, Option<CheckReply>>()
            || exchange.is::<ChangeCall, ChangeReply>()
            || exchange.is::<ReloadCall, ReloadReply>()
            || exchange.is::<Call, CallReply>()
    };
    let all = exchanges(include_str!("released_calls/peer.jsonl"));
    let changed: Vec<_> = all.filter(|exchange| !is_known(exchange)).collect();
    assert!(changed.is_empty(), "{changed:?}");
}

#[test]
fn released_control_requests_are_read_and_written_unchanged() {
    let all = exchanges(include_str!("released_calls/control.jsonl"));
    let changed: Vec<_> =
        all.filter(|exchange| !exchange.is::<ControlRequest, ControlReply>()).collect();
    assert!(changed.is_empty(), "{changed:?}");
}
