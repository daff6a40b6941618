//! What `status`, `doctor` and the `state` commands say about a key after a cluster recovery.

use cosigner_core::fs::shell_quote;
use cosigner_core::watermark::Record;
use cosigner_core::watermark::ledger::RecoveryStop;

pub const RECOVERED_KEY: &str =
    "a cluster recovery has stopped the key, and its last signature is unknown";

/// The value of `key_state` in JSON output. A recovered key is stored as handed over, but no other
/// signer may continue from its watermark.
pub fn key_state_code(record: &Record) -> &'static str {
    record.recovery_stop().map_or(record.state().code(), |_| "recovered")
}

pub fn recovery_advice(chain: &str, RecoveryStop { id, was_stopped }: RecoveryStop) -> String {
    let warning = if was_stopped {
        ", which was staged, handed over, suspended or removed before the recovery"
    } else {
        ""
    };
    format!(
        "make sure that no other signer has the key{warning}. Then run `cosigner begin --chain-id \
         {chain} --recovery {id} --from-chain` on each cosigner",
        chain = shell_quote(&chain)
    )
}
