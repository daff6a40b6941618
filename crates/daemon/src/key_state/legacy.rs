//! Translates the control requests and the files of version 0.3.0, and decides nothing itself. The
//! rules for that version's records are in the core, in `watermark::ledger::legacy`.

mod first_uses;
mod requests;

pub(super) use first_uses::{read_first_uses, write_first_use};
pub use requests::*;
