//! Lets a command call the members of a cluster without a running cosigner.

use std::sync::Arc;

use cosigner_core::types::{Cluster, Incarnation, MemberId};
use cosigner_engine::VERSION;
use cosigner_engine::protocol::{Certificates, Hello, Identity, PROTOCOL};
use cosigner_net::peer::{RaftChannels, Setup, UnsupportedPeers};
use tokio::sync::watch;

/// These channels carry only single calls, so they take no part in signing.
pub(crate) fn command_channels(
    list: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: Certificates,
) -> Result<RaftChannels, String> {
    RaftChannels::new(command_setup(list, me, identity, certificates)?)
        .map_err(|error| error.to_string())
}

pub(crate) fn command_setup(
    list: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: Certificates,
) -> Result<Arc<Setup>, String> {
    let hello = Hello {
        protocol: PROTOCOL,
        software: VERSION.to_owned(),
        serial: list.serial(),
        member_ids: list.members().keys().copied().collect(),
        members_hash: list.members_hash(),
        // A placeholder: incarnations identify signing processes, and a command is not one.
        incarnation: Incarnation { number: 1, id: [0; 16] },
    };

    let setup = Setup {
        me,
        identity: Identity::from_bytes(&identity.to_bytes()).map_err(|error| error.to_string())?,
        rotated: None,
        certificates: watch::Sender::new(certificates),
        cluster: watch::Sender::new(Arc::new(list.clone())),
        hello,
        unsupported: UnsupportedPeers::default(),
    };
    Ok(Arc::new(setup))
}
