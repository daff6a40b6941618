//! Imports and exports the state files of other signers.

mod export;
mod import;

pub use export::to_cometbft_state;
pub use import::{Dialect, ImportError, Verify, read_state};
