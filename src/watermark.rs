//! The double-sign rule and the watermark file, re-exported from `cosigner-core`, plus the import
//! and export of other signers' state files.

mod export;
mod import;

#[doc(inline)]
pub use cosigner_core::watermark::*;
pub use export::to_cometbft_state;
pub use import::{Dialect, ImportError, Verify, read_state};

use crate::types::{Hrs, Round, Step};

/// Whether `hrs` is a height that an operator has set, as [`Record::floor`] writes it, rather than
/// the position of a signature.
pub(crate) fn is_floor(hrs: Hrs) -> bool {
    hrs.round == Round::MAX && hrs.step == Step::Precommit
}
