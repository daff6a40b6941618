//! Imports, exports and combines shares.

mod combine;
mod export;
mod horcrux;
mod import;
mod live_import;

use std::path::Path;

use crate::failure::{Exit, Failure};
use crate::keystore::ShareFileError;
pub use combine::{CombinedKey, combine_shares};
pub use export::{HorcruxExport, export_shard, export_share};
pub use horcrux::HorcruxShard;
pub use import::{ImportedShare, ShareImport, import_while_stopped, read_for_running};
pub use live_import::{CheckedShards, KeyImport, NewChainKey, RunningMember};

/// Builds the failure for a share file that cannot be opened or created.
fn share_file_failure(path: &Path, error: &ShareFileError) -> Failure {
    let exit = match error {
        ShareFileError::NotAShareFile | ShareFileError::Version | ShareFileError::AsText => {
            Exit::Usage
        }
        ShareFileError::Randomness(_) | ShareFileError::Derive(_) => Exit::Failed,
        ShareFileError::Damaged
        | ShareFileError::Passphrase
        | ShareFileError::Short(_)
        | ShareFileError::TooLong => Exit::Refused,
    };
    Failure::new(exit, format!("{}: {error}", path.display()))
}
