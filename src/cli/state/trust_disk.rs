//! `state trust-disk`.

use super::confirm;
use crate::cli::Failure;
use crate::home::{Home, TakenState, take_state};
use crate::rollback::{StoppedDisk, Verdict};
use crate::watermark::{FileError, list, peek};

const WORD: &str = "trust";

const NOTHING_TO_TRUST: &str = "this state was made from nothing by `cosigner state rejoin`: there is nothing in it to trust. Start \
     this cosigner: the others tell it what it has signed";

/// Let the next start sign without waiting for the other cosigners to say whether this disk is current
///
/// A cosigner signs only if it knows that its disk is current: a restored backup or snapshot does not have what was
/// signed since, and could sign it again. If the machine was not rebooted, a restart knows this by itself. After a
/// reboot it asks the other cosigners, and signs nothing until enough of them have answered (`/readyz`: state_fenced).
///
/// If they are gone for good, or away for too long, and you know that this disk was never put back, copied or
/// restored since this cosigner last signed, this command says so, for one start, if the machine is not rebooted
/// before it. It asks for a typed word. If you are wrong, this cosigner can take part in a double sign, and
/// the validator is slashed and tombstoned.
///
/// Your word is kept in memory, beside the disk, so that no older copy of the disk brings it back.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner state trust-disk --home /var/lib/cosigner

It is better to start the cosigners that are missing: /readyz names them.")]
pub(in crate::cli) struct Args {}

/// Only what is whole can be trusted.
fn check_whole(home: &Home, taken: &TakenState) -> Result<(), Failure> {
    if taken.incarnations.as_ref().is_some_and(|it| it.lost) {
        return Err(Failure::refused(NOTHING_TO_TRUST));
    }
    let unreadable = |error: FileError| {
        Failure::refused(format!(
            "{error}. What cannot be read cannot be trusted. Start this cosigner: the others tell it what it has \
             signed; or run `cosigner state raise` with a height that the chain has not reached"
        ))
    };
    let dir = home.watermarks();
    for chain in &taken.settings.chains {
        let Some(key) = taken.keys.get(&chain.id) else { continue };
        peek(&dir, &chain.id, &key.id()).map_err(unreadable)?;
    }
    // Also those of chains that are not in the settings: state recovery of the others relies on them.
    let all = list(&dir).map_err(unreadable)?;
    all.into_iter().try_for_each(|file| file.map(drop).map_err(unreadable))
}

pub(super) fn run(home: &Home, _: &Args) -> Result<(), Failure> {
    let taken = take_state(home)?;
    if taken.state.is_none() {
        return crate::cli::print(
            "This node signs alone: it has no other cosigner to ask, so its start relies on its own disk in any case. Nothing was changed.\n",
        );
    }
    check_whole(home, &taken)?;
    let disk = StoppedDisk::open(home, &taken)?;
    confirm(
        format_args!(
            "The next start will sign without waiting for the other cosigners to say what this disk may have forgotten.\n\
         If this disk was put back, copied or restored since this cosigner last signed, or a lost watermark was made\n\
         anew below the chain, that can be a double sign: the validator is permanently tombstoned.\n\
         Type {WORD} to go on: "
        ),
        WORD,
    )?;
    match disk.vouch()? {
        Verdict::Current => {}
        Verdict::RolledBack(why) => {
            return Err(Failure::refused(format!(
                "this disk has gone back in time, so it must not be trusted: {why}. Start the other cosigners: they tell this one what \
                 it has signed. Nothing was changed"
            )));
        }
        Verdict::Lost => return Err(Failure::refused(NOTHING_TO_TRUST)),
        Verdict::Unverified { .. } => {
            return Err(Failure::refused(
                "there is no place in memory for your word, where no older copy of this disk brings it back: set witness_dir under \
                 [node] in cosigner.toml to a directory on tmpfs that the node's start finds, too. Nothing was changed",
            ));
        }
    }
    crate::cli::print(
        "The next start trusts this disk, once, and only if this machine does not reboot before it. Later starts ask again \
         unless this machine stayed up in between.\n",
    )
}
