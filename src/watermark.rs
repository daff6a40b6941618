//! The double-sign rule and the file that records what was signed, which are those of `cosigner-core`, and the state files of other
//! programs, in and out.

mod export;
mod import;

#[doc(inline)]
pub use cosigner_core::watermark::*;
pub use export::to_cometbft_state;
pub use import::{Dialect, ImportError, Verify, read_state};

use crate::types::{Hrs, Round, Step};

/// Whether this is a height that an operator has given, as [`Record::floor`] writes it, and not the step of a signature.
pub(crate) fn is_floor(hrs: Hrs) -> bool {
    hrs.round == Round::MAX && hrs.step == Step::Precommit
}
