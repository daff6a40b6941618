//! The double-sign rule and the file that records what was signed, which are those of `cosigner-core`, and the state files of other
//! programs, in and out.

mod export;
mod import;

#[doc(inline)]
pub use cosigner_core::watermark::*;
pub use export::to_cometbft_state;
pub use import::{Dialect, ImportError, Verify, read_state};
