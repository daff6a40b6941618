//! `chain remove`: removes a chain from the settings of all running cosigners.

use cosigner_engine::key_state::{Command, Conclusion, Request};
use cosigner_home::Home;
use cosigner_home::commands::state::chosen_key;
use cosigner_home::config::Overrides;

use crate::cli::address::chain_id;
use crate::cli::chains::request::Client;
use crate::cli::{Failure, Outcome};
use crate::types::ChainId;
use crate::watermark::list;

/// Remove a chain from all cosigners
///
/// Each cosigner comments out the chain's tables in its cosigner.toml and reloads. The cosigners
/// reload one at a time, so other chains keep signing. Shares and watermarks are kept. Removing an
/// exported chain needs no further approval. Neither does a chain that only this cosigner still
/// has, for example after a restore.
///
/// After `cosigner chain rename`, removing the old ID passes its nodes to the new ID, on each
/// cosigner where that has none.
///
/// Removing a chain does not make it safe to start another signer. To migrate a chain, run
/// `cosigner chain export` first.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner chain remove --chain-id cosmoshub-4

Exit codes: 0 approved, or removed from all online cosigners; 1 an online cosigner still has the
chain, or the chain may still sign; 3 you answered no.")]
pub(in crate::cli) struct Args {
    /// Chain ID; optional if the home directory has only one chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    // A standalone signer knows a removed chain only from its watermark.
    let mut watermarks = list(&home.watermarks()).unwrap_or_default().into_iter().flatten();
    let known = watermarks.find(|stored| Some(&stored.chain) == args.chain_id.as_ref());
    let chain = match known {
        Some(stored) => stored.chain,
        None => chosen_key(home, args.chain_id.as_ref())?.0,
    };
    if !is_configured(home, &chain)? {
        // The file does not show whether this cosigner or a peer is still serving the chain.
        let has_peers = home.cluster_toml().exists() && home.control_socket().exists();
        let offline = if has_peers { finish(home, &chain)? } else { None };
        return Outcome::Unchanged.report(&format!(
            "chain {chain} is not in this cosigner's settings\n{}",
            offline.unwrap_or_default()
        ));
    }
    Client::new(home).run(Request::new(chain, Command::Remove))
}

/// Removes the chain wherever that needs no approvals. Returns a message if a cosigner is offline.
pub(super) fn finish(home: &Home, chain: &ChainId) -> Result<Option<String>, Failure> {
    match Client::new(home).send(Request::new(chain.clone(), Command::FinishRemoval))? {
        Conclusion::PartlyRemoved(text) => Ok(Some(text)),
        _ => Ok(None),
    }
}

pub(super) fn is_configured(home: &Home, chain: &ChainId) -> Result<bool, Failure> {
    Ok(home.settings(&Overrides::default())?.chains.iter().any(|known| known.id == *chain))
}
