//! Finds the chains that a start with edited settings would hand over.

use super::Home;
use crate::config::Settings;
use crate::watermark::list;

/// Returns a warning for each chain whose key is active here, but that `settings` lacks. The
/// cosigners edit `cosigner.toml` themselves, so a deployed copy is easily out of date.
pub fn dropped_chain_warnings(home: &Home, settings: &Settings) -> Vec<String> {
    let watermarks = list(&home.watermarks()).unwrap_or_default().into_iter().flatten();
    let dropped = watermarks.filter(|stored| {
        stored.record.state().is_active()
            && settings.chains.iter().all(|chain| chain.id != stored.chain)
    });

    let warning = |chain| {
        format!(
            "cosigner.toml no longer has chain {chain}. With this file, the cosigner stops signing for \
             it and marks it as handed over to another signer. Once several cosigners have done so, \
             restoring the file is not enough: it takes `cosigner begin` with a threshold of approvals"
        )
    };
    dropped.map(|stored| warning(stored.chain)).collect()
}
