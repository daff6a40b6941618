//! `relay answer-key`: `cosigner cutover` runs this on the node's machine.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner_net::node::Address;
use cosigner_net::rpc::block_on;

use crate::cli::Failure;
use crate::cli::address::chain_id;
use crate::cutover::answer_key;
use crate::privval::noise::Identity;
use crate::types::{ChainId, PublicKey};

/// Tell a starting node its public key (`cutover` runs this)
///
/// It signs nothing, and exits within seconds.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  cosigner relay answer-key --chain-id cosmoshub-4 \
    --node tcp://127.0.0.1:26659 --public-key KEY")]
pub(in crate::cli) struct Args {
    /// The chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// The node's priv_validator_laddr
    #[arg(long, value_name = "ADDRESS")]
    node: Address,
    /// The validator's Ed25519 public key, in base64
    #[arg(long, value_name = "KEY", value_parser = public_key)]
    public_key: PublicKey,
}

fn public_key(text: &str) -> Result<PublicKey, &'static str> {
    let bytes = STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.map(PublicKey::ed25519).ok_or("expected 32 bytes in base64")
}

pub(super) fn run(Args { chain_id, node, public_key }: Args) -> Result<(), Failure> {
    let identity = Identity::generate().map_err(Failure::failed)?.into();
    let has_asked =
        block_on(answer_key(chain_id, node, public_key, identity)).map_err(Failure::failed)?;
    has_asked.then_some(()).ok_or_else(|| Failure::failed("no node has asked for the key"))
}
