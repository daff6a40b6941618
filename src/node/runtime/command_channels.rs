//! Lets a command call the members of a cluster without a running cosigner.

use std::sync::Arc;

use tokio::sync::watch;

use crate::ops::VERSION;
use crate::peer::{RaftChannels, Setup, UnsupportedPeers};
use crate::protocol::{Certificates, Hello, Identity, PROTOCOL};
use crate::types::{Cluster, Incarnation, MemberId};

/// These channels carry only single calls, so they take no part in signing.
pub(in crate::node) fn command_channels(
    list: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: Certificates,
) -> Result<RaftChannels, String> {
    RaftChannels::new(command_setup(list, me, identity, certificates)?)
        .map_err(|error| error.to_string())
}

pub(in crate::node) fn command_setup(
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
