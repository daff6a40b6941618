//! The double-sign rule, the watermark file, and the state files of other signers.

#[doc(inline)]
pub use cosigner_core::watermark::*;
#[doc(inline)]
pub use cosigner_engine::sign_state::{
    Dialect, ImportError, Verify, read_state, to_cometbft_state,
};
