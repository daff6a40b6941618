//! Describes the connections to the nodes for `/status`.

use std::sync::LazyLock;

use cosigner_core::types::Height;
use cosigner_core::watermark::BootId;
use cosigner_engine::signing::{Misplacement, Obstacle, Snapshot};
use cosigner_monitor::{ConnectionStatus, MisplacedStatus};
use cosigner_net::node::{Address, Connection, ConnectionState, Control};

use crate::clock::wall;
use crate::status::source::millis;

/// The same for all cosigners on one kernel, even if they are in different containers.
static MACHINE: LazyLock<Option<String>> =
    LazyLock::new(|| BootId::present().ok()?.0.get(..8).map(hex::encode));

pub(super) fn statuses(control: &Control, snapshot: &Snapshot) -> Vec<ConnectionStatus> {
    let status = |connection: &Connection| {
        let connected = connection.state == ConnectionState::Connected;
        let address = connection.address.to_string();
        let chain = snapshot.chains.get(&connection.chain);
        let misplacement = chain.and_then(|chain| chain.misplacements.get(&address));
        let is_local = matches!(connection.address, Address::Unix(_))
            || connection.remote.is_some_and(|remote| remote.ip().to_canonical().is_loopback());
        ConnectionStatus {
            misplaced: misplacement.map(misplaced_status),
            chain_id: connection.chain.to_string(),
            address,
            connected,
            state: connection.state.name().into(),
            state_seconds: wall().0.saturating_sub(connection.since.0) / 1000,
            fault: connection.fault.clone(),
            is_relay: connection.is_relay,
            answered: Some(connection.has_answered),
            remote: connection.remote,
            machine: MACHINE.as_ref().filter(|_| is_local).cloned(),
            height: connection.height.filter(|_| connected).map(Height::get),
            other_validator: connection.other_validator.map(|other| other.to_string()),
            since: connected.then_some(connection.since.0 / 1000),
            connects: connection.connects,
            losses: connection.losses,
            lines_left_out: connection.lines_left_out,
        }
    };

    control.connections().iter().map(status).collect()
}

fn misplaced_status(misplacement: &Misplacement) -> MisplacedStatus {
    let (Obstacle::DeadEntry(member) | Obstacle::Unreported(member)) = misplacement.obstacle;
    MisplacedStatus {
        successor: misplacement.successor.get(),
        vote_ms: millis(misplacement.cost),
        successor_vote_ms: millis(misplacement.successor_cost),
        blocked_by: member.get(),
        is_unreported: matches!(misplacement.obstacle, Obstacle::Unreported(_)),
    }
}
