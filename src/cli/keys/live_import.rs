//! Sends imported keys to the running cosigner, for `share import` and `init --join`.

use std::time::Duration;

use cosigner_core::added_key::KeyOrigin;
use cosigner_daemon::control::{CreatedShares, ImportRequest, ReportChain};
use cosigner_home::Home;
use cosigner_home::commands::share::{KeyImport, NewChainKey, RunningMember};

use crate::cli::common::hooks::HOOKS;
use crate::cli::common::running::ask_across_restarts;
use crate::cli::common::script::wait_for;
use crate::cli::keys::origin::note_recovery_stop;
use crate::cli::membership::reshare::{describe_shares, run_share_exchange};
use crate::cli::{Failure, Outcome, note};
use crate::types::ChainId;

/// Prints the result of an import. `next_steps` follow a completed one.
pub(in crate::cli) fn report_import(
    (outcome, created): (Outcome, Vec<CreatedShares>),
    next_steps: &str,
) -> Result<Outcome, Failure> {
    let shares: String = created.iter().map(describe_shares).collect();
    outcome.report(&match outcome {
        Outcome::Pending => {
            "Import accepted. The shares are created after the import on the last cosigner.\n\
             Until then, the import is held only in memory. Repeat it if this cosigner restarts or \
             reloads.\n"
                .to_owned()
        }
        Outcome::Changed => shares + next_steps,
        Outcome::Unchanged => {
            shares
                + "Already imported, so nothing was changed. `cosigner chain list` shows whether a \
                      key is staged or active.\n"
        }
    })
}

/// Sends the keys to the running cosigner. Also returns a description of the shares, if this import
/// was the last one.
pub(in crate::cli) fn submit(
    running: &RunningMember<'_>,
    imports: Vec<KeyImport>,
    origin: Option<KeyOrigin>,
) -> Result<(Outcome, Vec<CreatedShares>), Failure> {
    let home = running.home();
    let (keys, shards) = running.check(imports, origin, HOOKS)?;

    let is_staged = |key: &NewChainKey| running.is_staged(key);
    let failure_advice = if keys.iter().all(is_staged) {
        "The cosigners will not sign with this key before `cosigner begin`, unless an \
         earlier run provided its state. Fix the problem, then run the same command again"
    } else {
        "The cosigners may start signing with this key at any time, so keep the old signer \
         stopped. Fix the problem, then run the same command again"
    };

    let request = ImportRequest::new(shards);
    let (mut outcome, created) =
        run_share_exchange(home, || request.send(home, note), failure_advice)?;
    if created.len() < keys.len() {
        let is_done = || Ok(keys.iter().all(|key| is_served_by_all(home, &key.chain)));
        outcome = wait_for(Duration::ZERO, is_done)?;
    }
    if outcome != Outcome::Pending && keys.iter().any(is_staged) {
        note(format_args!(
            "the key is staged. It signs nothing until `cosigner cutover` or `cosigner begin` \
             activates it"
        ));
    }
    keys.iter().for_each(|key| note_recovery_stop(home, &key.chain, &key.public_key.id()));
    Ok((outcome, created))
}

fn is_served_by_all(home: &Home, chain: &ChainId) -> bool {
    let reports = ask_across_restarts(home, &ReportChain(chain.clone()));
    reports.is_ok_and(|reports| reports.holders.unreachable().is_empty())
}
