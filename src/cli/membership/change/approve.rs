//! `approve`, and the confirmation prompt that `propose` shares with it.
//!
//! A new certificate is approved only if the operator enters the verification code that its machine
//! displays. This protects against an altered join request or invitation, provided that the
//! operator reads the code from that machine's own screen.
//!
//! A *cutover* is the switch from an old signer to these cosigners. It ends when `cosigner begin`
//! *activates* the key, after which the old signer must not start again.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::members;
use crate::cli::address::chain_id;
use crate::cli::chains::chain::{self, proposal};
use crate::cli::common::prompt::{is_confirmed, prompt};
use crate::cli::common::running::ask;
use crate::cli::{Failure, chains::begin, note, print};
use crate::custody::{Change, Machine, Role};
use crate::home::{Home, KnownMembers};
use crate::node::control::{
    ApproveChange, ProposedChange, ShowChange, WithdrawActivations, WithdrawChange, Withdrawal,
};
use crate::types::{ChainId, Cluster, MemberId, members_and_verb, name_members};

/// Approve a pending membership change, key activation or `chain` command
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
/// A script cannot review a proposal. In a script, run the same `cosigner propose` or `cosigner
/// begin` command on each cosigner instead.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner approve --home /var/lib/cosigner
  cosigner approve --withdraw

Exit codes: 0 approved; 1 the cosigner is not running; 2 there is nothing to approve, or the
proposal is invalid; 3 a verification code is wrong, or you answered no.

With --withdraw, exit code 3 means that a cutover cannot be aborted. Exit code 0 does not mean that
it is safe to restart the old signer. Check the message for that chain.")]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    answers: Answers,
    /// Approve only what was proposed for this chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id, conflicts_with_all = ["number", "withdraw"])]
    chain_id: Option<ChainId>,
    /// Withdraw this cosigner's approval, and report for each chain whether its old signer may be
    /// started again
    #[arg(long, conflicts_with_all = ["number", "yes"])]
    withdraw: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct Answers {
    /// Pass a new machine's verification code instead of typing it; may be repeated
    #[arg(long, value_name = "DIGITS")]
    number: Vec<String>,
    /// Do not ask for confirmation. Verification codes are still required, and approving a `chain`
    /// command requires --chain-id
    #[arg(long)]
    yes: bool,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    if args.withdraw {
        return withdraw(home);
    }

    let known = members(home)?;
    // Verification codes (`--number`) apply only to membership changes. Without them, a pending
    // activation comes first.
    if args.answers.number.is_empty()
        && begin::approve_proposed(home, args.chain_id.as_ref(), args.answers.yes)?
    {
        return Ok(());
    }

    if let Some(chain) = &args.chain_id {
        if chain::approve::approve_proposed(home, Some(chain), args.answers.yes)? {
            return Ok(());
        }
        return Err(Failure::usage(format!(
            "nothing to approve for chain {chain}: no reachable cosigner has a pending proposal"
        )));
    }

    let pending = ask(home, &ShowChange);
    // A script that expects a membership change must not stop or resume a chain by accident.
    let is_interactive = !args.answers.yes && args.answers.number.is_empty();
    if pending.is_err() && is_interactive && chain::approve::approve_proposed(home, None, false)? {
        return Ok(());
    }

    let ProposedChange { change, by } = pending?;
    note(format_args!("{} approved this change:", members_and_verb(&by, "has", "have")));
    approve(home, &known, change, &args.answers)
}

/// Withdraws this cosigner's approvals of key activations and `chain` commands. If no activation
/// was approved, it also withdraws a membership change. Fails if a cutover cannot be aborted.
fn withdraw(home: &Home) -> Result<(), Failure> {
    // `cutover_chains` have an inactive key here, or had an approved activation. `abort_checks`
    // says for each configured chain whether its old signer may start again.
    let Withdrawal { changed: withdrew_activation, concerned: mut cutover_chains, abort_checks } =
        ask(home, &WithdrawActivations)?;
    let chain_command_report = proposal::withdraw(home);

    // A standalone signer has no membership change to withdraw.
    let withdrew_membership_change =
        !withdrew_activation && home.cluster_toml().exists() && ask(home, &WithdrawChange)?.changed;

    // An operator who withdraws another kind of proposal is not aborting a finished cutover. So
    // ignore the chains whose key is already active on some cosigner (`begun`).
    if !withdrew_activation && (withdrew_membership_change || !chain_command_report.is_empty()) {
        cutover_chains
            .retain(|chain| abort_checks.get(chain).is_none_or(|check| check.begun.is_empty()));
    }

    let summary = match (withdrew_activation, withdrew_membership_change) {
        (true, _) => "approval withdrawn on this cosigner",
        (_, true) => {
            "approval withdrawn. Steps that were already applied are not undone. Check them with \
             `cosigner member list` and `cosigner certificate show`"
        }
        _ if !chain_command_report.is_empty() => {
            "approval withdrawn on this cosigner. Run `cosigner chain list` to see whether the \
             action was already applied"
        }
        _ => "this cosigner has no pending approval",
    };

    let line = |(chain, check)| {
        if cutover_chains.contains(chain) {
            begin::describe_abort(chain, check)
        } else {
            format!("chain {chain} is active: no other signer may use its key\n")
        }
    };
    let lines: String =
        [chain_command_report].into_iter().chain(abort_checks.iter().map(line)).collect();

    let cannot_abort = abort_checks
        .iter()
        .any(|(chain, check)| cutover_chains.contains(chain) && !check.is_safe());
    if cannot_abort {
        Err(Failure::refused(format!("{summary}\n{}", lines.trim_end())))
    } else {
        print(&format!("{summary}\n{lines}"))
    }
}

/// Shows a change, asks the operator to confirm it, and sends the approval to the running cosigner.
pub(super) fn approve(
    home: &Home,
    known: &KnownMembers,
    change: Change,
    answers: &Answers,
) -> Result<(), Failure> {
    note(format_args!("{}", describe_change(&change, &known.cluster).trim_end()));

    let is_unknown = |machine: &&Machine| {
        machine.member != known.me
            && !known.certificates.accepts(machine.member, machine.certificate)
    };
    let unverified_machines: Vec<&Machine> = change.machines.iter().filter(is_unknown).collect();
    unverified_machines
        .iter()
        .try_for_each(|machine| check_verification_code(&change, machine, &answers.number))?;
    if unverified_machines.is_empty() && !answers.yes && !is_confirmed("Approve this change?")? {
        return Err(Failure::refused("nothing was approved"));
    }

    let mut missing_approvers = change.approvers(&known.cluster, &BTreeSet::new());
    missing_approvers.retain(|member| *member != known.me && !change.is_new(*member));
    // Query the existing approvals first, because this approval may complete the change at once.
    if let Ok(ProposedChange { change: proposed, by }) = ask(home, &ShowChange)
        && proposed == change
    {
        missing_approvers.retain(|member| !by.contains(member));
    }

    ask(home, &ApproveChange(change))?;
    print(&approval_message(&missing_approvers))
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

/// Checks the verification code of a new machine.
///
/// The operator enters the code instead of comparing it by eye. An attacker who proposes their own
/// machine cannot make its code match the genuine machine's.
fn check_verification_code(
    change: &Change,
    machine: &Machine,
    codes: &[String],
) -> Result<(), Failure> {
    let Machine { address, certificate, .. } = machine;
    let digits = |text: &str| text.chars().filter(char::is_ascii_digit).collect::<String>();
    let expected = digits(
        &change
            .before
            .verification_code(address, *certificate)
            .map_err(Failure::failed)?
            .to_string(),
    );

    let codes = if codes.is_empty() {
        &[prompt(&format!(
            "Type the verification code (`number`) that {address} shows on its own screen: "
        ))?][..]
    } else {
        codes
    };

    if codes.iter().any(|code| digits(code) == expected) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "the verification code does not match the machine proposed for {address}. Nothing was \
         approved. If you typed the code correctly, either the join request or the invitation was \
         altered in transit, or the invitation predates a membership change"
    )))
}

/// Describes every effect of a change for the operator.
fn describe_change(change: &Change, list: &Cluster) -> String {
    let mut text = String::new();
    // Writing to a String does not fail.
    for Machine { member, role, address, .. } in &change.machines {
        let old_address = list.members().get(member).map_or("", |listed| &listed.address);
        let _ = match role {
            Role::Joins => {
                writeln!(text, "  add {address} as cosigner {member}, with a share of each key")
            }
            Role::Replaces => writeln!(
                text,
                "  replace cosigner {member} ({old_address}) with {address}, which receives its \
                 shares. The old machine must never run again"
            ),
            Role::Renews => writeln!(
                text,
                "  rotate the certificate of cosigner {member}. Its current certificate will be \
                 rejected"
            ),
        };
    }

    for member in &change.leaving {
        let address = list.members().get(member).map_or("", |listed| &listed.address);
        let _ = writeln!(
            text,
            "  remove cosigner {member} ({address}) and revoke its shares. Stop and disable it \
             afterwards"
        );
    }

    if change.is_rotation() {
        return text;
    }

    for (chain, t) in &change.thresholds {
        let Some(key) = list.keys().get(chain) else { continue };
        let Some(current) = key.threshold else { continue };

        let reshare = change.reshare_request(chain);
        let holders = key
            .verifying_shares
            .keys()
            .filter(|holder| !reshare.add.contains(holder) && !reshare.remove.contains(holder));
        let n = holders.count().saturating_add(reshare.add.len());

        let before = format!("{}-of-{}", current.t(), current.n());
        let after = format!("{t}-of-{n}");
        let _ = if before == after {
            writeln!(text, "  chain {chain}: threshold stays {after}")
        } else {
            writeln!(text, "  chain {chain}: threshold {before} → {after}")
        };
        if usize::from(*t) == n {
            let _ = writeln!(
                text,
                "  WARNING: signing for chain {chain} will stop whenever any cosigner is offline"
            );
        }
    }

    text
}
