//! Warnings and setup steps for known networks, which commands print when they add a chain.

use cosigner_home::config::{
    ChainSettings, Network, RequiredSetting, network_warnings, required_settings,
};

use crate::cli::{Failure, warn};
use crate::types::{Algorithm, ChainId};

/// Refuses a network that cannot be served, and prints the limits of any other. Call it before the
/// key is read or created.
pub(in crate::cli) fn check_supported(chain: &ChainId) -> Result<(), Failure> {
    if let Some(Network { name, refusal: Some(reason), .. }) = Network::find(chain) {
        return Err(Failure::usage(format!(
            "chain {chain} is {name}, which is not supported: {reason}. Leave the key on its \
             node. Nothing was written"
        )));
    }
    warn_of_limits(chain);
    Ok(())
}

/// Prints the limits of a chain's network. Commands that open what a user has stored call this
/// instead of [`check_supported`], because they must not refuse it.
pub(in crate::cli) fn warn_of_limits(chain: &ChainId) {
    let Some(network) = Network::find(chain) else { return };
    let name = network.name;
    let refusal = network.refusal.map(|reason| format!("{name} is not supported: {reason}"));
    let limits = network.limits.iter().map(|limit| format!("{name}: {limit}"));
    warn(&refusal.into_iter().chain(limits).collect::<Vec<_>>());
}

/// Warns if the chain's network needs a key file, which a distributed key generation never makes.
pub(in crate::cli) fn warn_of_missing_key_file(chain: &ChainId) {
    if let Some(Network { name, node_needs_key_file: true, .. }) = Network::find(chain) {
        warn(&[format!(
            "{name} needs a key file on the node, but `cosigner keygen` does not create one. Do \
             not register this key. Create a key on the node, and split it with `cosigner \
             split-key`"
        )]);
    }
}

/// Warns if the chain's network uses another kind of key.
pub(in crate::cli) fn warn_of_algorithm(chain: &ChainId, algorithm: Algorithm) {
    if let Some(Network { name, algorithm: Some(expected), .. }) = Network::find(chain)
        && *expected != algorithm
    {
        warn(&[format!("{name} uses {expected} consensus keys, but this key is {algorithm}")]);
    }
}

/// The settings that a new chain got from its network, for the report of a command.
pub(in crate::cli) fn required_setting_lines(chain: &ChainId) -> String {
    let line = |RequiredSetting { setting, reason }: &RequiredSetting| {
        format!("setting     {setting}: {reason}\n")
    };
    required_settings(chain).iter().map(line).collect()
}

/// One line for each difference between the chains' settings and what their networks need.
pub(in crate::cli) fn setting_warnings(chains: &[ChainSettings]) -> Vec<String> {
    chains.iter().flat_map(network_warnings).map(|warning| warning.to_string()).collect()
}

/// The name of the first of these chains' networks whose node cannot do without its key file.
fn network_needing_key_file(chains: &[&ChainId]) -> Option<&'static str> {
    let mut networks = chains.iter().filter_map(|chain| Network::find(chain));
    networks.find(|network| network.node_needs_key_file).map(|network| network.name)
}

/// The warning for a node that keeps its key file. Ends with a space.
pub(in crate::cli) fn key_file_warning(chains: &[&ChainId]) -> Option<String> {
    network_needing_key_file(chains).map(|name| {
        format!(
            "Leave the key file on the node, because {name} needs it there. Never start that node \
             without priv_validator_laddr: it would vote with the key file, and could double-sign. "
        )
    })
}

/// What to do with the node's key file before the node starts again. Ends with a space.
pub(in crate::cli) fn key_file_at_cutover(chains: &[&ChainId]) -> String {
    key_file_warning(chains).unwrap_or_else(|| {
        "If the node has the key file, move it out of its config directory. ".to_owned()
    })
}

/// The last set-up step. Until the new signer has voted, the old copies are the way back.
pub(in crate::cli) fn delete_key_file_step(chains: &[&ChainId]) -> String {
    let exception = network_needing_key_file(chains)
        .map_or_else(String::new, |name| format!(" Also keep the copy on the node of {name}."));
    format!(
        "Once the chain's blocks contain the new signer's votes, delete the copies of the key \
         file that no signer uses, except for one offline backup.{exception}"
    )
}
