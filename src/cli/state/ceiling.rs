//! `state ceiling`: the arguments and the report. [`set_ceiling`] decides and writes.

use cosigner_daemon::commands::stopped_home;
use cosigner_home::Home;
use cosigner_home::commands::state::{CeilingChange, describe_hrs, set_ceiling};
use cosigner_home::load::lock_state;

use super::{STATE_RECOVERY_NOTE, if_in_cluster, parse_height};
use crate::cli::address::chain_id;
use crate::cli::{Failure, Outcome, note};
use crate::types::{ChainId, Height};

/// Set or remove the ceiling (max height)
///
/// The cosigner denies every request above the ceiling, including repeated ones. To hand over to
/// another signer without a gap, set the ceiling to N here and have the new signer start at N + 1.
/// The status shows `ceiling_reached` after the first signature at height N, but that height is only
/// finished when the log shows `denied` for N + 1. A restart, `state raise` and `state import` do
/// not change the ceiling. For running cosigners, use `cosigner chain pause` and `cosigner resume`
/// instead. A new ceiling that is more than 1000 below the watermark is refused as a typing error.
///
/// Set the same ceiling on every cosigner of a cluster before another signer starts. A ceiling on
/// one cosigner usually spreads when it starts. But the peers can sign without it until then, and
/// they override it if that cosigner has missed a `resume`.
///
/// WARNING: before you remove or raise a ceiling, permanently stop every signer that was set up to
/// start above it, even if it has not signed yet. Otherwise both would sign the same heights. If
/// that signer has signed, also run `cosigner state raise` on every cosigner, with a height that
/// the chain has not reached.
///
/// Removing or raising a ceiling counts as this cosigner's approval. It takes effect on all
/// cosigners once the threshold number have run it.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  cosigner state ceiling --home /var/lib/cosigner --chain-id cosmoshub-4 --height 21000000
  cosigner state ceiling --chain-id cosmoshub-4 --clear

Stop the cosigner first, and start it again afterwards.",
    group = clap::ArgGroup::new("what").required(true)
)]
pub(in crate::cli) struct Args {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Sign nothing above this height
    #[arg(long, value_name = "N", group = "what", value_parser = parse_height)]
    height: Option<Height>,
    /// Remove the ceiling
    #[arg(long, group = "what")]
    clear: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    let stopped = stopped_home(home, &locked, note);
    let CeilingChange { chain, before: record, is_raised_or_removed } =
        set_ceiling(stopped, args.chain_id.as_ref(), args.height)?;

    let mut text = format!(
        "chain {chain}: {}\nceiling before: {}\nceiling now: {}\n",
        describe_hrs(record.hrs()),
        describe_ceiling(record.configured_ceiling()),
        describe_ceiling(args.height),
    );

    let watermark_height = record.hrs().map(|hrs| hrs.height);
    if args.height.is_some_and(|ceiling| watermark_height > Some(ceiling)) {
        text.push_str(
            "WARNING: the watermark is already above this ceiling, so this cosigner will sign \
             nothing for this chain. Do NOT start the new signer just above the ceiling, because \
             it could double-sign heights that are already signed. Give it a height that the chain \
             has not reached.\n",
        );
    }

    if !record.state().is_active() {
        text.push_str(
            "The key is still inactive. Run `cosigner state show` to see how to activate it.\n",
        );
    }

    text.push_str(if_in_cluster(&locked, STATE_RECOVERY_NOTE));
    if is_raised_or_removed {
        text.push_str(
            "WARNING: any signer that was set up to start above the previous ceiling would now \
             sign the same heights, which is a DOUBLE SIGN. Stop it permanently before you start \
             this cosigner, even if it has not signed yet. If it has signed, also run `cosigner \
             state raise --height H` with a height that the chain has not reached.\n",
        );
    }
    text.push_str(if_in_cluster(
        &locked,
        if is_raised_or_removed {
            "The previous ceiling applies until you have run this command on the threshold number \
             of cosigners.\n"
        } else if args.clear {
            "This cosigner had no ceiling, so this does not count towards removing that of \
             others.\n"
        } else {
            "Set the same ceiling on every cosigner of the cluster. Otherwise it may spread to \
             the others, but you cannot rely on that.\n"
        },
    ));
    Outcome::from_changed(record.configured_ceiling() != args.height).report(&text)
}

fn describe_ceiling(ceiling: Option<Height>) -> String {
    ceiling.map_or_else(|| "none".to_owned(), |height| height.to_string())
}
