//! Finds the chains that a start with edited settings would drop.

use cosigner_core::types::ChainId;
use cosigner_core::watermark::{KeyState, Stored, list};

use crate::config::Settings;
use crate::directory::Home;

/// Returns a warning for each chain that this cosigner has, but that `settings` lacks. The
/// cosigners edit `cosigner.toml` themselves, so a deployed copy is easily out of date.
///
/// Dropping a staged or suspended key does not change the state that it shows. Such a chain
/// therefore gets a warning only if `is_served` says that the cosigner still serves it, and not if
/// it was dropped long ago.
pub fn dropped_chain_warnings(
    home: &Home,
    settings: &Settings,
    is_served: impl Fn(&ChainId) -> bool,
) -> Vec<String> {
    let watermarks = list(&home.watermarks()).unwrap_or_default().into_iter().flatten();
    let unlisted =
        watermarks.filter(|stored| settings.chains.iter().all(|chain| chain.id != stored.chain));

    let warning = |Stored { chain, record, .. }| {
        let consequence = match record.state() {
            KeyState::Active | KeyState::ActiveUpTo(_) => {
                "stops signing for it and marks it as handed over to another signer. Once several \
                 cosigners have done so, restoring the file is not enough: it takes `cosigner \
                 begin` with a threshold of approvals"
            }
            _ if record.is_removed() => return None,
            KeyState::Suspended(_) if is_served(&chain) => {
                "stops serving it. Its key stays suspended, so restore the file before you run \
                 `cosigner resume`. Once several cosigners have dropped it, it must be added \
                 again. See docs/chains.md#re-add-a-chain"
            }
            KeyState::Staged if is_served(&chain) => {
                "stops serving it. Its key stays staged, so restore the file before you run \
                 `cosigner begin`"
            }
            _ => return None,
        };
        Some(format!(
            "cosigner.toml no longer has chain {chain}. With this file, the cosigner {consequence}"
        ))
    };
    unlisted.filter_map(warning).collect()
}
