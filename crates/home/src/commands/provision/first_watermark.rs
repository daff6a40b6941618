//! The watermark with which a new key starts. It always comes from the operator (I2).

use std::path::Path;

use cosigner_core::types::{ChainId, Height, PublicKey, UnixMillis};
use cosigner_core::watermark::Record;
use cosigner_engine::sign_state::{Dialect, read_state};

use crate::commands::hooks::Note;
use crate::commands::state::file::check_chain;
use crate::commands::state::is_valid_signature;
use crate::failure::Failure;

pub struct FirstWatermark(pub(super) Record);

impl FirstWatermark {
    pub fn above(height: Height, now: UnixMillis) -> Self {
        Self(Record::floor(height, now))
    }

    pub fn staged(now: UnixMillis) -> Self {
        Self(Record::staged(now))
    }

    pub fn never_signed(now: UnixMillis) -> Self {
        Self(Record::never_signed(now))
    }

    /// Parses the old signer's state file, and refuses one of another key or chain.
    pub fn from_state_file(
        (path, text): (&Path, &str),
        (chain, key): (&ChainId, &PublicKey),
        note: Note,
        now: UnixMillis,
    ) -> Result<Self, Failure> {
        let shown = path.display();
        let verify = |message: &[u8], signature: &[u8]| is_valid_signature(key, message, signature);
        let read = |dialect| read_state(dialect, "", text, chain, &verify);
        // Accept a gno.land file only if its sign bytes verify. Nothing else distinguishes it from
        // the files of signers that number the steps differently.
        let read_as_gno =
            || read(Dialect::Gno).ok().flatten().filter(|mark| mark.fields().is_some());
        let mark = read(Dialect::CometBft)
            .or_else(|error| read_as_gno().map(Some).ok_or(error))
            .map_err(|error| Failure::usage(format!("--state-file {shown}: {error}")))?;
        check_chain(path, mark.as_ref(), chain, &[], note)?;

        // I2: the operator must state explicitly that the key has never signed. A file is not
        // enough.
        let record = match mark {
            Some(mark) => Ok(Record::imported(mark, now)),
            None => Err(Failure::usage(format!(
                "--state-file {shown} says that this key has never signed. If that is true, use \
                 --never-signed instead. Otherwise the file was reset, so find the real state \
                 file, or pass --state-height H with a height a few blocks above the chain's \
                 latest block"
            ))),
        };
        record.map(Self)
    }
}
