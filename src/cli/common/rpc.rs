//! The `--rpc` flag.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use cosigner_engine::chain::{RpcUrl, RpcUrls};
use cosigner_engine::key_state::RpcChoice;
use cosigner_home::Home;
use cosigner_home::config::Overrides;

use crate::cli::Failure;
use crate::types::ChainId;

/// Parses `--rpc`. Unlike clap's own parsers, it does not echo an invalid value, which may contain
/// a password.
#[derive(Clone)]
pub(in crate::cli) struct UrlParser;

impl TypedValueParser for UrlParser {
    type Value = RpcUrl;

    fn parse_ref(
        &self,
        command: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<RpcUrl, clap::Error> {
        value.to_string_lossy().parse().map_err(|error| {
            clap::Error::raw(ErrorKind::ValueValidation, format!("--rpc: {error}\n"))
                .with_cmd(command)
        })
    }
}

pub(in crate::cli) fn given_urls(given: &[RpcUrl]) -> Result<Option<RpcUrls>, Failure> {
    let urls = (!given.is_empty()).then(|| RpcUrls::new(given.to_vec()));
    urls.transpose().map_err(|error| Failure::usage(format!("--rpc: {error}")))
}

/// Uses `--rpc`, or else the chain's `rpc`. Returns `None` if there is neither.
pub(in crate::cli) fn chosen_rpc(
    home: &Home,
    chain: &ChainId,
    given: &[RpcUrl],
) -> Result<Option<RpcChoice>, Failure> {
    let mut chains = home.settings(&Overrides::default())?.chains.into_iter();
    let configured =
        chains.find(|settings| settings.id == *chain).and_then(|settings| settings.rpc);
    let urls = given_urls(given)?.or(configured);
    Ok(urls.map(|urls| RpcChoice { urls, is_from_flag: !given.is_empty() }))
}
