//! Describes the connections to the nodes for `/status`.

use cosigner_core::types::Height;
use cosigner_engine::signing::{Misplacement, Obstacle, Snapshot};
use cosigner_monitor::{ConnectionStatus, MisplacedStatus};
use cosigner_net::node::{Connection, ConnectionState, Control};

use crate::clock::wall;
use crate::status::source::millis;

pub(super) fn statuses(control: &Control, snapshot: &Snapshot) -> Vec<ConnectionStatus> {
    let status = |connection: &Connection| {
        let connected = connection.state == ConnectionState::Connected;
        let address = connection.address.to_string();
        let chain = snapshot.chains.get(&connection.chain);
        let misplacement = chain.and_then(|chain| chain.misplacements.get(&address));
        ConnectionStatus {
            misplaced: misplacement.map(misplaced_status),
            chain_id: connection.chain.to_string(),
            address,
            connected,
            state: connection.state.name().into(),
            state_seconds: wall().0.saturating_sub(connection.since.0) / 1000,
            fault: connection.fault.clone(),
            is_relay: connection.is_relay,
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
