//! What the members tell a machine that their operators have approved, so that it can make its home.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use zeroize::ZeroizeOnDrop;

use super::{ChangeKeeper, text};
use crate::config::{Overrides, render_cluster};
use crate::custody::Change;
use crate::home::{Validators, read_noise_identity, render_certificates};
use crate::node::command_channels::command_channels;
use crate::protocol::{Certificates, Identity};
use crate::types::{Cluster, MemberId};

/// The question. A machine without a home has no incarnation to name.
pub(in crate::node) const WELCOME: &[u8] = b"\"welcome\"";

/// How long a member may take to answer.
const ANSWER: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub struct Welcome {
    pub change: Change,
    /// The text of `cluster.toml`.
    pub list: String,
    /// That of `certificates.toml`.
    pub certificates: String,
    pub validators: Validators,
    /// That of `identity.json`, by which `noise://` validators know the cluster.
    pub identity: Option<SecretText>,
}

/// Wiped when dropped.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ZeroizeOnDrop)]
pub struct SecretText(pub String);

impl ChangeKeeper {
    /// `None` for all but the new machines of the change that is approved here.
    pub(in crate::node) async fn welcome(&self, from: MemberId) -> Option<Welcome> {
        let change = self.change().filter(|change| change.is_new(from))?;
        let certificates = self.certificates();
        let welcome = self.in_home(move |home| {
            let (list, settings) = (
                home.cluster().map_err(text)?,
                home.settings(&Overrides::default()).map_err(text)?,
            );
            let validators =
                settings.validators.iter().map(|it| (it.chain.clone(), it.address.to_string()));
            let identity = read_noise_identity(&settings.noise_identity, home.root()).ok();
            Ok(Welcome {
                change,
                list: render_cluster(&list),
                certificates: render_certificates(&list, &certificates),
                validators: validators.collect(),
                identity: identity.map(|it| SecretText(it.render().as_str().to_owned())),
            })
        });
        welcome.await.ok()
    }
}

/// Asks all other members of a list in which this machine is `me`. An error says why one has told nothing.
pub fn ask_for_welcomes(
    list: &Cluster,
    me: MemberId,
    identity: &Identity,
) -> Result<BTreeMap<MemberId, Result<Welcome, String>>, String> {
    let channels = command_channels(list, me, identity, Certificates::first(list))?;
    let ask = async |member| {
        let reply = channels.make_shares(member, WELCOME.to_vec(), ANSWER).await.map_err(text);
        let unknown = || format!("cosigner {member} has not approved this machine");
        (
            member,
            reply.and_then(|it| serde_json::from_slice(&it).ok().flatten().ok_or_else(unknown)),
        )
    };
    let runtime = Builder::new_current_thread().enable_all().build().map_err(text)?;
    let all = runtime.block_on(async { join_all(channels.others().into_iter().map(ask)).await });
    Ok(all.into_iter().collect())
}
