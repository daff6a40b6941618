//! `approve`, and the confirmation prompt that `propose` shares with it.
//!
//! Approving the activation of a key completes a cutover, after which the old signer must not start
//! again.

use std::collections::BTreeSet;
use std::time::Duration;

use cosigner_daemon::commands::verify_change;
use cosigner_daemon::control::{ListProposals, ShowMissed, Withdraw};
use cosigner_daemon::roster_of;
use cosigner_engine::custody::{
    Action, Change, ChoiceError, Machine, Pending, Role, Selection, choose,
};
use cosigner_engine::key_state::{
    Command, Request, StartingPoint, Withdrawal, unresponsive_warning,
};
use cosigner_home::Home;
use cosigner_home::commands::state::chosen_key;
use cosigner_home::directory::read_approval;
use cosigner_home::load::KnownMembers;

use super::members;
use crate::cli::address::chain_id;
use crate::cli::chains::begin;
use crate::cli::chains::request::Client;
use crate::cli::common::approval::confirm;
use crate::cli::common::prompt::prompt;
use crate::cli::common::rpc::chosen_rpc;
use crate::cli::common::running::{ask, ask_across_restarts};
use crate::cli::common::script::wait_for;
use crate::cli::keys::origin::advice_if_recovered;
use crate::cli::{Failure, Outcome, note, print};
use crate::types::{ChainId, MemberId, members_and_verb, name_members};

/// Approve a pending change, key activation or `chain` command
///
/// Shows what another cosigner has proposed and asks you to confirm it. A cosigner never accepts a
/// membership change without its own operator's approval. For each new machine, type the
/// verification code shown **on that machine's own screen** (`number` in the output of `cosigner
/// join`). For a certificate rotation, type the code shown by the cosigner that proposed it.
/// Otherwise, answer `y`.
///
/// A membership change is applied once all cosigners have approved it and are online. `cosigner
/// status` shows which cosigners are missing. Its approval survives a restart of the cosigner, but
/// not a reboot.
///
/// A script cannot review a proposal. In a script, prefer running the proposing command on each
/// cosigner to `approve --yes`. If nothing is pending, `--yes` still succeeds if the last action has
/// completed without this cosigner within ten minutes, its goal holds, and no cosigner has gone
/// offline since.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner approve --home /var/lib/cosigner
  cosigner approve --withdraw

Exit codes: 0 approved, or no longer needed; 1 the cosigner is not running; 2 there is nothing to
approve, or the proposal is invalid; 3 a verification code is wrong, or you answered no.

With --withdraw, exit code 3 means that a cutover cannot be aborted. Exit code 0 does not mean that
it is safe to restart the old signer. Check the message for that chain.")]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    answers: Answers,
    /// Approve only what was proposed for this chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id, conflicts_with_all = ["number", "withdraw"])]
    chain_id: Option<ChainId>,
    /// Withdraw all of this cosigner's approvals, and report for each chain whether its old signer may be
    /// started again
    #[arg(long, conflicts_with_all = ["number", "yes"])]
    withdraw: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct Answers {
    /// Pass a new machine's verification code instead of typing it; may be repeated
    #[arg(long, value_name = "DIGITS")]
    number: Vec<String>,
    /// Do not ask for confirmation. Verification codes are still required. Approving a `chain`
    /// command, or one of several kinds of proposals, requires --chain-id
    #[arg(long)]
    yes: bool,
}

impl Answers {
    fn codes_for(&self, Machine { address, .. }: &Machine) -> Result<Vec<String>, Failure> {
        if !self.number.is_empty() {
            return Ok(self.number.clone());
        }
        let code = prompt(&format!(
            "Type the verification code (`number`) that {address} shows on its own screen: "
        ))?;
        Ok(vec![code])
    }
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    if args.withdraw {
        return withdraw(home);
    }

    let Answers { number, yes } = &args.answers;
    let selection = match &args.chain_id {
        Some(chain) => Selection::Chain(chain),
        None if !number.is_empty() => Selection::Membership,
        None if *yes => Selection::Unseen,
        None => Selection::Reviewed,
    };
    let known = members(home)?;
    // An action that has completed without this cosigner may be reloading it.
    let pending = if *yes { ask_across_restarts } else { ask }(home, &ListProposals)?;
    let chosen = choose(&pending, selection);

    // An older release does not know the call, which leaves the original error.
    if *yes
        && number.is_empty()
        && matches!(chosen, Err(ChoiceError::Nothing | ChoiceError::NothingFor(_)))
        && let Ok(Some((chain, goal))) =
            ask_across_restarts(home, &ShowMissed(args.chain_id.clone()))
    {
        return Outcome::Unchanged.report(&format!(
            "nothing was approved: chain {chain} has just been {goal} without this cosigner\n"
        ));
    }
    let Pending { action, by, unresponsive, .. } = chosen.map_err(Failure::usage)?;
    if let Action::Activate(chain, _) = action {
        check_not_recovered(home, chain)?;
    }

    note(format_args!("{} approved {action}:", members_and_verb(by, "has", "have")));
    if let Some(warning) = unresponsive_warning(unresponsive) {
        note(format_args!("{warning}"));
    }

    let run = |chain: &ChainId, command| {
        let request =
            Request { rpc: chosen_rpc(home, chain, &[])?, ..Request::new(chain.clone(), command) };
        Client { yes: *yes, ..Client::new(home) }.run(request)
    };
    match action {
        Action::Activate(chain, last) => {
            run(chain, Command::Begin(StartingPoint::Proposed(last.clone())))
        }
        Action::Chain(proposal) => run(&proposal.chain, Command::Approve(proposal.action)),
        Action::Rename(rename) => run(&rename.from, Command::Rename(rename.to.clone())),
        Action::Membership(change) => approve(home, &known, change.clone(), &args.answers),
        Action::Reshare(_) => Err(Failure::usage("run the same `cosigner reshare` command here")),
    }
}

/// Only a `begin` that names the recovery can activate a recovered key, so its proposal is not
/// offered for approval.
fn check_not_recovered(home: &Home, chain: &ChainId) -> Result<(), Failure> {
    let key = chosen_key(home, Some(chain)).ok();
    key.and_then(|(_, key)| advice_if_recovered(home, chain, &key.id())).map_or(Ok(()), |advice| {
        Err(Failure::refused(format!(
            "chain {chain} needs `begin` instead of `approve` after a cluster recovery: {advice}"
        )))
    })
}

/// Withdraws all approvals of this cosigner. Fails if a cutover cannot be aborted.
fn withdraw(home: &Home) -> Result<Outcome, Failure> {
    let withdrawal = ask(home, &Withdraw)?;
    let Withdrawal { withdrawn, abort_checks, .. } = &withdrawal;

    let mut text: String =
        withdrawn.iter().map(|action| format!("approval withdrawn: {action}\n")).collect();
    text.push_str(if withdrawn.is_empty() {
        "this cosigner has no pending approval\n"
    } else {
        "Steps that were already applied are not undone. Check them with `cosigner status`\n"
    });
    text.extend(abort_checks.iter().map(|(chain, check)| {
        if withdrawal.is_cutover(chain) {
            begin::describe_abort(chain, check)
        } else {
            format!("chain {chain} is active: no other signer may sign for it\n")
        }
    }));

    if withdrawal.cannot_abort() {
        Err(Failure::refused(text.trim_end()))
    } else {
        Outcome::from_changed(!withdrawn.is_empty()).report(&text)
    }
}

/// Shows a change, asks the operator to confirm it, and sends the approval to the running cosigner.
pub(super) fn approve(
    home: &Home,
    known: &KnownMembers,
    change: Change,
    answers: &Answers,
) -> Result<Outcome, Failure> {
    let action = Action::Membership(change.clone());
    // Entering a verification code is the confirmation.
    let review = |needs_code: bool| confirm(home, &action, answers.yes || needs_code);
    let approval = verify_change(known, &change, review, |machine| answers.codes_for(machine))?;

    let mut missing_approvers = change.approvers(&known.cluster, &BTreeSet::new());
    missing_approvers.retain(|member| *member != known.me && !change.is_new(*member));
    // Query the existing approvals first, because this approval may complete the change at once.
    let pending = ask(home, &ListProposals).unwrap_or_default();
    for Pending { by, .. } in pending.iter().filter(|pending| pending.action == action) {
        missing_approvers.retain(|member| !by.contains(member));
    }

    ask(home, &approval)?;
    if let Some(own) = change.machine(known.me).filter(|own| own.role == Role::Renews) {
        let code = change.before.verification_code(&own.address, own.certificate);
        print(&format!("number  {}\n", code.map_err(Failure::failed)?))?;
    }
    match wait_until_complete(home, &change)? {
        Outcome::Pending => Outcome::Pending.report(&approval_message(&missing_approvers)),
        outcome => outcome.report("the change is complete\n"),
    }
}

/// Waits for as long as `--wait` allows. The cosigner deletes its approval when the change ends.
pub(super) fn wait_until_complete(home: &Home, change: &Change) -> Result<Outcome, Failure> {
    wait_for(Duration::ZERO, || {
        if read_approval(home).is_some_and(|approval| approval.change == *change) {
            return Ok(false);
        }
        let KnownMembers { cluster, certificates, .. } = members(home)?;
        if change.has_its_machines(&roster_of(&cluster, &certificates))
            && (change.is_rotation() || change.has_its_holders(&cluster))
        {
            return Ok(true);
        }
        Err(Failure::refused("the approval was withdrawn or discarded. See the cosigner's log"))
    })
}

fn approval_message(missing_approvers: &BTreeSet<MemberId>) -> String {
    if missing_approvers.is_empty() {
        return "approved by all cosigners. The change is starting. Run `cosigner status` to see \
            its progress\n"
            .to_owned();
    }
    format!(
        "approved. Waiting for {}. Run `cosigner approve` there\n",
        name_members(missing_approvers)
    )
}
