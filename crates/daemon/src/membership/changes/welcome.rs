//! The data that the members send to an approved new machine, so that it can create its home
//! directory.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::types::{Cluster, MemberId};
use cosigner_engine::custody::Change;
use cosigner_engine::protocol::{Certificates, Identity};
use cosigner_home::config::{Overrides, render_cluster};
use cosigner_home::directory::NodeAddresses;
use cosigner_home::identities::{read_noise_identity, render_certificates};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use zeroize::ZeroizeOnDrop;

use super::ChangeKeeper;
use crate::runtime::command_channels::command_channels;

/// The request for a [`Welcome`]. It names no incarnation, because a machine without a home
/// directory has none.
pub(crate) const WELCOME: &[u8] = b"\"welcome\"";

/// How long a member may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// A member's reply to an approved machine: everything that the machine needs for its home
/// directory.
#[derive(Serialize, Deserialize)]
pub struct Welcome {
    pub change: Change,
    /// The text of `cluster.toml`.
    pub list: String,
    /// The text of `certificates.toml`.
    pub certificates: String,
    pub validators: NodeAddresses,
    /// The text of `identity.json`, by which `noise://` nodes recognise the cluster.
    pub identity: Option<SecretText>,
}

/// Wiped when dropped.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ZeroizeOnDrop)]
pub struct SecretText(pub String);

impl ChangeKeeper {
    /// Returns `None` unless the caller is a new machine in the locally approved change.
    pub(crate) async fn welcome(&self, from: MemberId) -> Option<Welcome> {
        let change = self.change().filter(|change| change.is_new(from))?;
        let certificates = self.certificates();

        let welcome = self.in_home(move |home| {
            let list = home.cluster()?;
            let settings = home.settings(&Overrides::default())?;
            let validators = settings
                .validators
                .iter()
                .map(|node| (node.chain.clone(), node.address.to_string()));
            let identity = read_noise_identity(&settings.noise_identity, home.root()).ok();

            Ok(Welcome {
                change,
                list: render_cluster(&list),
                certificates: render_certificates(&list, &certificates),
                validators: validators.collect(),
                identity: identity
                    .map(|noise_key| SecretText(noise_key.render().as_str().to_owned())),
            })
        });
        welcome.await.ok()
    }
}

/// Asks all members of `list` except `me`, the new machine. An error explains why a member sent no
/// welcome.
pub fn ask_for_welcomes(
    list: &Cluster,
    me: MemberId,
    identity: &Identity,
) -> Result<BTreeMap<MemberId, Result<Welcome, String>>, String> {
    let channels = command_channels(list, me, identity, Certificates::from_cluster(list))?;
    let ask = async |member| {
        let reply = channels
            .call_peer(member, WELCOME.to_vec(), PEER_TIMEOUT)
            .await
            .map_err(|error| error.to_string());
        let unknown = || format!("cosigner {member} has not approved this machine");
        (
            member,
            reply.and_then(|bytes| {
                serde_json::from_slice(&bytes).ok().flatten().ok_or_else(unknown)
            }),
        )
    };

    let runtime =
        Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    let welcomes =
        runtime.block_on(async { join_all(channels.others().into_iter().map(ask)).await });
    Ok(welcomes.into_iter().collect())
}
