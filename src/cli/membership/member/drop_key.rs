//! `member drop-key`: removes the key of a retired chain from the member list.

use cosigner_home::Home;
use cosigner_home::commands::list_without_key;
use cosigner_home::config::render_cluster;

use crate::cli::address::chain_id;
use crate::cli::common::shared_key::KeyUses;
use crate::cli::state::confirm;
use crate::cli::{Failure, Outcome};
use crate::fs::replace;
use crate::types::ChainId;

/// Remove the key of a retired chain from the member list
///
/// Use this for a whole key, or for a split key with too few shares left. Such a key cannot be
/// reshared, so its cosigners could otherwise never leave the cluster.
///
/// First run `cosigner chain remove`, or remove the chain from cosigner.toml and reload. Then stop
/// each cosigner in turn and run this command on it. The share and the watermark stay in the home
/// directory, but are no longer used for signing.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member drop-key --home /var/lib/cosigner kava-8

Exit codes: 0 done; 1 disk error; 2 the member list has no such key, or its chain is not retired;
3 the cosigner is running, or you did not confirm.")]
pub(in crate::cli) struct Args {
    /// Chain ID
    #[arg(value_name = "CHAIN", value_parser = chain_id)]
    chain: ChainId,
}

pub(super) fn run(home: &Home, Args { chain }: &Args) -> Result<Outcome, Failure> {
    // The watermark shows that the chain ID is not a typing error.
    let watermarks = crate::watermark::list(&home.watermarks()).unwrap_or_default();
    let was_known = watermarks.iter().flatten().any(|stored| stored.chain == *chain);
    if was_known && !home.cluster()?.keys().contains_key(chain) {
        return Outcome::Unchanged
            .report(&format!("The member list has no key for chain {chain}.\n"));
    }

    let _lock = home.lock().map_err(Failure::refused)?;
    let list = home.cluster()?;
    let next = list_without_key(home, list.clone(), chain).map_err(Failure::usage)?;

    if let Some(key) = list.keys().get(chain).filter(|key| key.threshold.is_some()) {
        let consequence = "The dropped shares stay in keys/, and no reshare will replace them";
        KeyUses::from_list(&list).warn(chain, key.public_key.id(), consequence);
    }
    confirm(
        format_args!(
            "This cluster will never sign for chain {chain} with this key again. Type the chain ID \
             to continue: "
        ),
        chain.as_str(),
    )?;

    let path = home.cluster_toml();
    replace(&path, render_cluster(&next).as_bytes()).map_err(Failure::could_not("write", &path))?;
    Outcome::Changed.report(&format!(
        "Removed the key of chain {chain} from the member list. Start this cosigner, then repeat \
         on the next cosigner.\n"
    ))
}
