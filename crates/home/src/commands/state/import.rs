//! `state import`: raises or creates the watermark from another signer's state files.
//!
//! An import never lowers the watermark (I2), but it can activate a key that was staged or handed
//! over. The files cannot show that their signer has stopped, so the operator must ensure that.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use cosigner_core::types::{ChainId, PublicKey};
use cosigner_core::watermark::{Fault, KeyEvent, Mark, Record, Refusal, highest, peek, transition};

use super::StoppedHome;
use super::describe::{HANDED_OVER_HINT, describe_hrs};
use super::disk::{admit_repair, check_not_recovered, warn_of_confirmers, watermark_failure};
use super::file::StateFiles;
use super::history_check::{check_not_below_history, check_votes_seen};
use super::replicated::last_replicated;
use super::select::{check_unambiguous_chain, select_key};
use crate::failure::Failure;

/// Tells the operator how to continue if a state file is refused.
const WITHOUT_FILE_HINT: &str = "To continue without the file, run `cosigner state raise --height \
     H` (`init` instead of `raise` if there is no watermark). Use a height that the chain has not \
     reached, a few blocks above its latest block";

/// The result of [`import`].
pub struct Import<'t> {
    pub chain: &'t ChainId,
    /// The state in each file.
    pub marks: Vec<Option<Mark>>,
    pub effect: ImportEffect,
    pub is_changed: bool,
}

/// What an import has done to the watermark.
pub enum ImportEffect {
    Unchanged(Option<Mark>),
    Created(Option<Mark>),
    /// The key is active again, at the same watermark.
    TakenBack(Option<Mark>),
    Raised {
        before: Option<Mark>,
        after: Option<Mark>,
    },
}

/// Imports the highest state among the `files`.
pub fn import<'t>(
    stopped: StoppedHome<'t>,
    named: Option<&ChainId>,
    files: StateFiles<'_>,
) -> Result<Import<'t>, Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    let (chain, key) = select_key(locked, named)?;
    check_not_recovered(stopped, chain, &key.id())?;
    let activates_key = peek(&home.watermarks(), chain, &key.id())
        .is_ok_and(|stored| !stored.record.state().is_active());
    check_unambiguous_chain(home, named, chain, |_| activates_key)?;

    let marks = files.read(home, chain, key, WITHOUT_FILE_HINT)?;
    let read_record = || peek(&home.watermarks(), chain, &key.id()).ok().map(|file| file.record);
    let before = read_record();
    let effect = write(stopped, chain, key, highest(marks.clone()))?;
    Ok(Import { chain, marks, effect, is_changed: read_record() != before })
}

/// Raises or creates the watermark.
fn write(
    stopped: StoppedHome<'_>,
    chain: &ChainId,
    key: &PublicKey,
    imported_mark: Option<Mark>,
) -> Result<ImportEffect, Failure> {
    let home = stopped.home;
    let dir = home.watermarks();
    let id = key.id();
    let refused = |source| watermark_failure(home, chain, source);

    // The home directory's lock keeps other processes from writing between this read and the write.
    // Reading changes nothing, so a refusal leaves the disk untouched.
    let stored_record = match peek(&dir, chain, &id) {
        Ok(stored) => stored.record,
        Err(error) if matches!(error.fault, Fault::Missing) => {
            return create(stopped, chain, key, imported_mark);
        }
        Err(error) => return Err(refused(error)),
    };

    let imported_hrs = imported_mark.as_ref().map(Mark::hrs);
    let next = match transition(
        Some(&stored_record),
        KeyEvent::Import(imported_mark.as_ref()),
        home.now(),
    ) {
        Err(Refusal::NotHigher(hrs)) => {
            return Err(Failure::refused(format!(
                "chain {chain}: this cosigner ({}) is ahead of the state files ({}). A watermark \
                 is never lowered. Nothing was imported",
                describe_hrs(Some(hrs)),
                describe_hrs(imported_hrs)
            )));
        }
        Err(Refusal::NeverSigned) => {
            return Err(Failure::refused(format!(
                "chain {chain}: {HANDED_OVER_HINT}. The files say that this key has never signed, \
                 but a node that used a remote signer also writes such a file. Use the state file \
                 of the signer that was used last, or run `cosigner state raise --height H` with a \
                 height that the chain has not reached. Nothing was changed"
            )));
        }
        next => next?,
    };

    if *next.record() == stored_record {
        return Ok(ImportEffect::Unchanged(stored_record.mark().cloned()));
    }

    if !stored_record.state().is_active() {
        check_votes_seen(stopped, (chain, &id), imported_hrs)?;
    }
    stopped.open_disk()?.commit(chain, &id, &next)?;
    warn_of_confirmers(stopped);

    let (before, after) = (stored_record.mark().cloned(), next.record().mark().cloned());
    Ok(if before == after {
        ImportEffect::TakenBack(after)
    } else {
        ImportEffect::Raised { before, after }
    })
}

/// Creates a missing watermark.
fn create(
    stopped: StoppedHome<'_>,
    chain: &ChainId,
    key: &PublicKey,
    imported_mark: Option<Mark>,
) -> Result<ImportEffect, Failure> {
    let Some(mark) = imported_mark else {
        return Err(Failure::refused(format!(
            "chain {chain}: the files say that this key has never signed. If the key has signed, \
             these files were reset and you must find the real ones. If it really has never \
             signed, run `cosigner state init --never-signed`"
        )));
    };

    if let Some(later) =
        last_replicated(stopped, chain, key).filter(|replicated| mark.hrs() < *replicated)
    {
        return Err(Failure::refused(format!(
            "chain {chain}: the files end at {}, but this disk has a later signature from the key, \
             at {later}. Start this cosigner so that it recovers its watermark from its peers. If \
             the other cosigners are lost, run `cosigner state init --height H` with a height that \
             the chain has not reached. Nothing was changed",
            mark.hrs()
        )));
    }
    check_not_below_history(stopped, (chain, &key.id()), Some(mark.hrs()))?;

    let admission = admit_repair(stopped.home, chain, key.id())?;
    let now = stopped.home.now();
    let first = admission.first_record(Record::imported(mark, now), now);
    stopped.open_disk()?.create(chain, &key.id(), &first)?;
    Ok(ImportEffect::Created(first.record().mark().cloned()))
}
