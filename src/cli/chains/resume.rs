//! `resume`: reactivates a suspended key, or removes the ceiling of a paused chain.

use crate::cli::Outcome;
use crate::cli::address::chain_id;
use crate::cli::chains::begin::{chosen_key, warn_of_ceiling};
use crate::cli::chains::chain::proposal::reports;
use crate::cli::chains::chain::unpause::{self, SignedSince};
use crate::cli::chains::repeat::{Occasion, RepeatArgs};
use crate::cli::common::rpc::{
    ChainRpc, UrlParser, check_near, check_unreached, run_requests, warn_if_stuck,
};
use crate::cli::common::running::ask;
use crate::cli::common::values::parse_height;
use crate::cli::{Failure, note};
use crate::custody::{ChainAction, Form};
use crate::home::Home;
use crate::node::control::{KeyReport, KeyReports, Resume};
use crate::rpc::{RpcError, RpcUrl, most_current};
use crate::types::{ChainId, Height, MemberId, PublicKey, name_members};

/// Resume signing with a suspended or paused key
///
/// Permanently stop every other signer of the key first. Then run this command on one running
/// cosigner.
///
/// A key is suspended when the chain has a vote from it that the cosigners have no record of.
/// Either another signer is using the key, or the cosigners' state was rolled back. The command
/// waits for five new blocks in a row without a vote from the validator. It then resumes the key on
/// all cosigners, above the height that is being decided.
///
/// For a paused chain, the command removes the ceiling in the same way, once the threshold number
/// of operators have approved. If no other signer has used the key since the pause, use
/// --no-other-signer to skip the wait.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner resume --home /var/lib/cosigner
  cosigner resume --chain-id cosmoshub-4 --height 21000010
  cosigner resume --chain-id cosmoshub-4 --no-other-signer

Exit codes: 0 resumed, approved or already signing; 1 the cosigner or the RPC is not responding, or
too few cosigners resumed; 2 the key is staged or handed over; 3 the chain contradicts --height or
--no-other-signer, the command may be meant for an earlier occasion, or you did not confirm.")]
pub(in crate::cli) struct Args {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Resume above this height, which must have no block yet, without waiting for new blocks. Use
    /// it only in a halt that can end without your vote, because the key signs nothing at H
    #[arg(long, value_name = "H", value_parser = parse_height)]
    height: Option<Height>,
    /// Resume a paused chain from its watermark. Use only if no other signer has used the key
    /// since the pause. Needs no RPC, and works in a chain halt
    #[arg(long, conflicts_with = "height")]
    no_other_signer: bool,
    /// Query the chain at this node RPC URL (repeatable) [default: `rpc` in cosigner.toml]
    #[arg(long, value_name = "URL", value_parser = UrlParser)]
    rpc: Vec<RpcUrl>,
    #[command(flatten)]
    repeat: RepeatArgs,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let (chain, key) = chosen_key(home, args.chain_id.as_ref())?;
    let form = if args.no_other_signer { Form::ResumeNoOtherSigner } else { Form::Resume };
    let occasion =
        args.repeat.check(home, (&chain, &key), args.height.is_none().then_some(form))?;
    let before = request(home, &chain, None)?;
    let Some(suspended_at) =
        before.holders.iter().filter_map(|(_, report)| (*report)?.suspended_at).max()
    else {
        return resume_paused(home, &chain, &key, args, &occasion);
    };

    if args.no_other_signer {
        return Err(Failure::refused(format!(
            "chain {chain} is suspended because block {suspended_at} has a vote that the cosigners \
             have no record of, so --no-other-signer does not apply. Stop the other signer \
             permanently, then run this command without that flag"
        )));
    }
    let reports = || before.holders.iter().filter_map(|(_, report)| *report);
    if let Some(height) = reports().filter_map(|report| report.double_sign_height).max() {
        note(format_args!(
            "WARNING: a block has evidence that this key double-signed at height {height}. If the \
             validator was tombstoned, it can never vote again"
        ));
    }

    // The highest block in which any cosigner has seen a vote that it has no record of.
    let seen = reports().filter_map(|report| report.seen_height).fold(suspended_at, i64::max);
    let check_unseen = |height: Height| {
        if height.get() > seen {
            return Ok(height);
        }
        Err(Failure::refused(format!(
            "cannot resume above height {height}: block {seen} already exists and contains a vote \
             that the cosigners have no record of. Use a height that has no block yet, or a node \
             that is not lagging. Nothing was changed"
        )))
    };
    let given_height = args.height.map(check_unseen).transpose()?;

    // Resume above `--height` if it is given. Otherwise use the watermark of a quorum that is
    // already signing, or else wait until the chain shows that the key is unused.
    let above = match (
        active_quorum_height(&before).filter(|signed| *signed >= seen),
        given_height,
        ChainRpc::find(home, &chain, &key, &args.rpc)?,
    ) {
        (Some(signed), None, _) => signed,
        (_, Some(height), Some(rpc)) => run_requests(check_height(&rpc, height))?,
        (_, Some(height), None) => height.get(),
        (None, None, Some(rpc)) => match occasion.wait_until_unused(&rpc)? {
            Some(height) => check_unseen(height)?.get(),
            None => return Outcome::Changed.report(&format!("chain {chain} is resumed\n")),
        },
        (None, None, None) => {
            return Err(Failure::usage("no `rpc` is configured for this chain. Add --rpc URL"));
        }
    };
    occasion.record()?;
    warn_of_ceiling(home, &chain, &key);
    print_outcome(&chain, above, &request(home, &chain, Some(above))?)
}

fn resume_paused(
    home: &Home,
    chain: &ChainId,
    key: &PublicKey,
    args: &Args,
    occasion: &Occasion<'_>,
) -> Result<Outcome, Failure> {
    let rpc = ChainRpc::find(home, chain, key, &args.rpc)?;
    let is_paused =
        || Ok::<_, Failure>(!reports(home, chain)?.0.has_reached(ChainAction::Resume(None)));
    let since = match (args.height, &rpc) {
        _ if args.no_other_signer => SignedSince::Nothing,
        (Some(height), Some(rpc)) if is_paused()? => {
            SignedSince::UpTo(run_requests(check_height(rpc, height))?)
        }
        (Some(height), _) => SignedSince::UpTo(height.get()),
        (None, _) => SignedSince::Unknown,
    };
    unpause::run(home, chain, since, rpc.as_ref(), occasion)
}

/// Asks the running cosigner to resume the key above a height. With `None`, it only collects the
/// holders' reports.
fn request(home: &Home, chain: &ChainId, above: Option<i64>) -> Result<KeyReports, Failure> {
    ask(home, &Resume { chain: chain.clone(), above })
}

fn holders_where(
    reports: &KeyReports,
    predicate: impl Fn(Option<KeyReport>) -> bool,
) -> Vec<MemberId> {
    reports
        .holders
        .iter()
        .filter(|(_, report)| predicate(*report))
        .map(|(member, _)| *member)
        .collect()
}

/// Returns the highest watermark among the active cosigners, if they reach the threshold. New
/// blocks then contain their votes, so waiting for blocks without a vote would not work.
fn active_quorum_height(reports: &KeyReports) -> Option<i64> {
    let active =
        reports.holders.iter().filter_map(|(_, report)| report.filter(|report| report.is_active));
    if active.clone().count() < usize::from(reports.threshold) {
        return None;
    }
    active.filter_map(|report| report.height).max()
}

/// Checks `--height` against the chain. If the configured RPC does not respond, this only warns,
/// because nodes are often offline during a halt.
async fn check_height(rpc: &ChainRpc, height: Height) -> Result<i64, Failure> {
    let statuses = rpc.reader.ask_nodes(|node| async { node.status }).await;
    match statuses.and_then(|all| most_current(all, |status| status.latest, |_| true)) {
        Ok(status) => {
            warn_if_stuck(&status);
            check_unreached("--height", height, &status)?;
            check_near(
                height,
                &status,
                "stop the cosigners and run `cosigner state raise` on each",
            )?;
        }
        Err(RpcError::Unreachable(error)) if !rpc.is_from_flag => {
            note(format_args!(
                "WARNING: could not check the height against the chain: {}: {error}",
                rpc.urls
            ));
        }
        Err(error) => return Err(rpc.failure(error)),
    }
    Ok(height.get())
}

/// Prints the outcome, and fails if fewer than the threshold number of cosigners are active.
fn print_outcome(chain: &ChainId, above: i64, after: &KeyReports) -> Result<Outcome, Failure> {
    let warnings = [
        (
            holders_where(after, |report| report.is_none()),
            "no answer from",
            "a cosigner resumes by itself when it reconnects",
        ),
        (
            holders_where(after, |report| {
                report.is_some_and(|report| report.suspended_at.is_some())
            }),
            "still suspended on",
            "the height is further ahead than `height_jump` allows",
        ),
        (
            holders_where(after, |report| {
                report.is_some_and(|report| !report.is_active && report.suspended_at.is_none())
            }),
            "not active yet on",
            "a cosigner activates automatically once the threshold number of cosigners are active. \
             If too few are active, run `cosigner begin --from-chain`",
        ),
    ];
    for (members, problem, remedy) in warnings.iter().filter(|(members, ..)| !members.is_empty()) {
        note(format_args!("WARNING: {problem} {}: {remedy}", name_members(members)));
    }

    let active = holders_where(after, |report| report.is_some_and(|report| report.is_active)).len();
    if active < after.threshold.into() {
        return Err(Failure::failed(format!(
            "chain {chain} is active on too few cosigners ({active} active, {} needed)",
            after.threshold
        )));
    }
    Outcome::Changed
        .report(&format!("chain {chain} is resumed: heights above {above} will be signed\n"))
}
