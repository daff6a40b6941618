//! `state init`: creates a missing watermark, and never replaces one (I2).

use cosigner_core::types::{ChainId, Height};
use cosigner_core::watermark::{Fault, Record, peek};

use super::StoppedHome;
use super::disk::{admit_repair, is_exactly_at};
use super::history_check::check_not_below_history;
use super::select::select_key;
use crate::failure::Failure;

/// The result of [`init`].
pub struct Init<'t> {
    pub chain: &'t ChainId,
    pub record: Record,
    pub is_changed: bool,
}

/// Without a `height`, the operator declares that the key has never signed.
pub fn init<'t>(
    stopped: StoppedHome<'t>,
    named: Option<&ChainId>,
    height: Option<Height>,
) -> Result<Init<'t>, Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    let (chain, key) = select_key(locked, named)?;
    let record = match height {
        Some(height) => Record::floor(height, home.now()),
        None => Record::never_signed(home.now()),
    };

    let disk = stopped.open_disk()?;
    if is_exactly_at(home, &disk, (chain, &key.id()), &record) {
        return Ok(Init { chain, record, is_changed: false });
    }
    // Check the history only for a missing watermark. `disk.init` refuses an existing one with its
    // own error.
    if peek(&home.watermarks(), chain, &key.id())
        .is_err_and(|error| matches!(error.fault, Fault::Missing))
    {
        check_not_below_history(stopped, (chain, &key.id()), record.hrs())?;
    }
    let first = admit_repair(home, chain, key.id())?.first_record(record.clone(), home.now());
    disk.init(chain, &key.id(), &first)?;
    Ok(Init { chain, record, is_changed: true })
}
