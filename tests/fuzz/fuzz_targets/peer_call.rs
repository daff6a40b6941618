//! Fuzzes the JSON that cosigners exchange: calls and their replies, Raft messages, the welcome of a
//! joining cosigner and a peer's status. The control socket's requests have the same encoding.
//! Accepted messages must round-trip, and findings must be derived from any status.

use std::collections::BTreeMap;
use std::sync::Arc;

use cosigner::types::{MemberId, UnixMillis};
use cosigner_daemon::fuzz::{control_request, peer_call, peer_status, raft_message, welcome};
use cosigner_monitor::{View, derive_findings};

/// The seed of a peer's status, which also serves as this cosigner's own.
const OWN_STATUS: &str = include_str!("../corpus/peer_call/status");

fn check_status(json: &str) {
    let [me, peer] = [1, 2].map(|id| MemberId::new(id).unwrap());
    let Ok(status) = peer_status(peer, json) else { return };
    assert_eq!(status.node_id, peer.get(), "a peer that reports for another");

    let own = peer_status(me, &OWN_STATUS[1..]).unwrap();
    derive_findings(&mut View {
        me,
        now: UnixMillis(1_700_000_000_000),
        members: BTreeMap::from([(me, Ok(own)), (peer, Ok(status))]),
        has_asked_peers: true,
        votes: Arc::default(),
        findings: Vec::new(),
    });
}

/// The first byte selects what the rest is: a peer's call (`p`) or a control request (`c`) with its
/// reply in the next line, a Raft message (`r`), a welcome (`w`) or a status (`s`).
pub fn run(input: &[u8]) {
    let Some((kind, json)) = input.split_first() else { return };
    let (call, reply) = json.split_at(json.iter().position(|b| *b == b'\n').unwrap_or(json.len()));

    match kind {
        b'p' => peer_call(call, reply),
        b'c' => control_request(call, reply),
        b'r' => raft_message(json),
        b'w' => welcome(json),
        b's' => check_status(&String::from_utf8_lossy(json)),
        _ => {}
    }
}
