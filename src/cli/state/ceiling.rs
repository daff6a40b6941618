//! `state ceiling`.

use super::remembered::check_votes_seen;
use super::{
    ASKS_NEXT, HANDED_OVER, check_meant, height, if_member, key_of, now, open_disk, refused, words,
};
use crate::cli::Failure;
use crate::cli::address::chain_id;
use crate::home::{Home, take_state};
use crate::types::{ChainId, Height};
use crate::watermark::{Event, Record, Refusal, Stored, peek, transition};

/// Set or remove the height above which nothing is signed
///
/// To hand over to another signer without a gap: set the ceiling N here, and begin at N + 1 there. Requests above
/// the ceiling are denied, repeated ones too. /readyz says `ceiling_reached` as soon as anything at height N was
/// signed; that height is finished once the log says `denied` for N + 1. Restarts, `raise` and `import` do not
/// change the ceiling.
///
/// Set the same ceiling on all cosigners of a cluster: those without one continue to sign above it if they
/// are enough, and a leader with one denies for all. After a reboot, a cosigner adopts the lowest ceiling of the others.
/// To remove or raise a ceiling, change it on all cosigners, and on at least a threshold of them before you start any.
/// A ceiling that is left on one cosigner protects nothing, and can still come back to the others.
///
/// Before you remove or raise it, stop for good every signer that was set up to begin above it, also one that has not
/// signed yet: it would sign the same heights. If one has signed, run `cosigner state raise` on all cosigners, too,
/// with a height that the chain has not reached.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  cosigner state ceiling --home /var/lib/cosigner --chain-id cosmoshub-4 --height 21000000
  cosigner state ceiling --chain-id cosmoshub-4 --clear

Stop the node first, and start it again afterwards.",
    group = clap::ArgGroup::new("what").required(true)
)]
pub(in crate::cli) struct Args {
    /// The chain; may be left out if this home has only one
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Nothing above this height is signed
    #[arg(long, value_name = "N", group = "what", value_parser = height)]
    height: Option<Height>,
    /// Remove the ceiling
    #[arg(long, group = "what")]
    clear: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let taken = take_state(home)?;
    let (chain, key) = key_of(&taken, args.chain_id.as_ref())?;
    let dir = home.watermarks();
    let file_error = |error| refused(home, chain, error);
    let record = peek(&dir, chain, &key.id()).map_err(file_error)?.record;
    let next = match transition(Some(&record), Event::SetCeiling(args.height), now()) {
        Err(Refusal::Inactive) => {
            return Err(Failure::refused(format!(
                "chain {chain}: {HANDED_OVER}. A ceiling says nothing of that: nothing was changed"
            )));
        }
        next => next?,
    };

    let has_ceiling = |other: &Stored| other.record.set_ceiling().is_some();
    check_meant(home, args.chain_id.as_ref(), chain, has_ceiling)?;
    // `None` is no ceiling, the highest that there is.
    let is_lifted = record.set_ceiling().is_some_and(|old| args.height.is_none_or(|new| new > old));
    if is_lifted {
        let ceiling = record.set_ceiling().and_then(|it| Record::floor(it, now()).hrs());
        check_votes_seen(home, &taken, (chain, &key.id()), record.hrs().max(ceiling))?;
    }

    open_disk(home, &taken)?.commit(chain, &key.id(), &next)?;

    let mut text = format!(
        "chain {chain}: {}\nceiling before: {}\nceiling now: {}\n",
        words(record.hrs()),
        named(record.set_ceiling()),
        named(args.height),
    );
    let signed = record.hrs().map(|hrs| hrs.height);
    if args.height.is_some_and(|ceiling| signed > Some(ceiling)) {
        text.push_str(
            "WARNING: the watermark is above it, so this cosigner signs nothing at all any more. The next signer must not begin \
             right above this ceiling: it would sign again what was signed since. Give it a height that the chain has not reached.\n",
        );
    }
    if !record.state().is_active() {
        text.push_str(
            "The key is still inactive. `cosigner state show` says how to activate it.\n",
        );
    }
    text.push_str(if_member(&taken, ASKS_NEXT));
    if is_lifted {
        text.push_str(
            "WARNING: a signer that was set up to begin above the former ceiling would sign the same heights. Stop it for good before \
             this cosigner starts, also if it has not signed yet. If it has signed, run `cosigner state raise`, too, with a height that \
             the chain has not reached.\n",
        );
    }
    text.push_str(if_member(
        &taken,
        match is_lifted {
            true => {
                "Run this on all cosigners of this cluster. Change at least a threshold of them before you start any of them, or the \
                 others bring the lower ceiling back.\n"
            }
            false => {
                "Give all cosigners of this cluster the same ceiling: those that differ sign on without this one.\n"
            }
        },
    ));
    crate::cli::print(&text)
}

fn named(ceiling: Option<Height>) -> String {
    ceiling.map_or_else(|| "none".to_owned(), |height| height.to_string())
}
