//! `state recover-cluster`: asks for the operator's confirmation, and prints the next steps. All
//! decisions are made in [`cosigner_engine::custody::cluster_recovery`].

use std::collections::BTreeSet;

use cosigner_daemon::cluster_recovery::{Missing, recover_cluster};
use cosigner_engine::custody::cluster_recovery::{KeyOffer, KeyPlan, Offer, Plan, ShareState};
use cosigner_home::Home;
use cosigner_home::load::lock_state;

use super::confirm;
use crate::cli::common::script::keeps_waiting;
use crate::cli::common::values::member;
use crate::cli::{Failure, Outcome, note};
use crate::fs::shell_quote;
use crate::types::{MemberId, members_and_verb, name_members};

const CONFIRMATION_WORD: &str = "recover";

/// Recover a cluster from a threshold of disks or backups
///
/// Use this command if state recovery cannot finish, for example because two of three machines were
/// restored from backups. Stop all cosigners, then run it on each of them. The commands wait for
/// each other on the peer port. If one of them fails, run all of them again.
///
/// The cosigners get new certificates, so they refuse the previous machines. They keep the highest
/// watermarks and all pauses. Every key is stopped until you run `cosigner begin --recovery ID`
/// with the ID that this command prints. No key is ever assembled.
///
/// WARNING: a threshold of the previous machines can still sign among themselves. Also, a recovered
/// key skips the height that is open, so its chain must be able to advance without this validator.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner state recover-cluster --home /var/lib/cosigner
  cosigner state recover-cluster --destroyed 3

Exit codes: 0 recovered; 1 a cosigner did not take part in time, or a disk error; 2 bad usage; 3 a
cosigner is running, the shares are too few or obsolete, or you did not confirm.")]
pub(in crate::cli) struct Args {
    /// Continue without this member, whose machine can never start again; may be repeated
    #[arg(long, value_name = "ID", value_parser = member)]
    destroyed: Vec<MemberId>,
    /// Continue without shares that too few cosigners have. Their chain uses older shares if a
    /// threshold of those exists, and is removed otherwise. Also leave out any cosigner that
    /// cannot take part because the members have changed since a backup
    #[arg(long)]
    drop_unmatched_shares: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    let destroyed = args.destroyed.iter().copied().collect();
    let confirm = |participants: &_| confirm_recovery(participants, &destroyed);

    let mut reported = Missing::new();
    let report_missing = |missing: &Missing| {
        for (member, reason) in missing.iter().filter(|(it, _)| !reported.contains_key(it)) {
            note(format_args!("waiting for the same command on cosigner {member} ({reason})"));
        }
        reported.clone_from(missing);
        keeps_waiting(true)
    };

    let drops_unmatched = args.drop_unmatched_shares;
    let plan =
        recover_cluster(home, &locked, &destroyed, drops_unmatched, confirm, report_missing)?;
    let is_left_out = locked.settings.node.iter().any(|own| plan.left_out.contains_key(&own.id));
    Outcome::from_changed(!is_left_out).report(&next_steps(&plan))
}

fn confirm_recovery(
    participants: &BTreeSet<MemberId>,
    destroyed: &BTreeSet<MemberId>,
) -> Result<(), Failure> {
    let absent = if destroyed.is_empty() {
        String::new()
    } else {
        format!("\n  - Nothing is left of {}.", name_members(destroyed))
    };
    confirm(
        format_args!(
            "This stops every key on {}. A key signs again only after its chain has advanced \
             without it.\n\
             This can cause a DOUBLE SIGN unless all of these are true:{absent}\n  - No previous \
             machine, and no copy of one, can ever start again. The recovered cosigners refuse \
             them, but any threshold of them is still a second signer.\n  - No other signer has a \
             chain that you will activate. A backup does not record a handover or a pause.\n\
             Are all true? Type {CONFIRMATION_WORD} to confirm: ",
            name_members(participants)
        ),
        CONFIRMATION_WORD,
    )
}

fn next_steps(plan: &Plan) -> String {
    let left_out: String = plan.left_out.iter().map(describe_left_out).collect();
    let chains: String = plan.keys.iter().map(|key| describe_key(key, plan)).collect();
    format!(
        "The cluster is recovered. Recovery ID: {}\n\
         {left_out}\
         Check that all cosigners show this ID, and start {}.\n\
         Then activate each chain that no other signer has. Run its command on each of them:\n\
         {chains}{}\
         Finally, run `cosigner backup` on each cosigner.\n",
        plan.id,
        name_members(&(&plan.participants() - &plan.mismatched())),
        repair_steps(plan)
    )
}

/// The plan cannot rely on this machine's watermarks, so the operator must see them.
fn describe_left_out((member, offer): (&MemberId, &Offer)) -> String {
    let height = |KeyOffer { chain, surviving, .. }: &KeyOffer| {
        Some(format!("  # chain {chain} has signed up to height {}\n", surviving.watermark?.height))
    };
    let heights: String = offer.keys.iter().filter_map(height).collect();
    format!("WARNING: cosigner {member} was left out, and is unchanged.\n{heights}")
}

/// The steps that give every member current shares.
fn repair_steps(plan: &Plan) -> String {
    let (members, mismatched) = (plan.members(), plan.mismatched());
    let usable = &plan.participants() - &mismatched;
    let (replaced, unlisted) = (&members - &usable, &mismatched - &members);

    let recovered = || plan.keys.iter().filter(|key| key.generation.is_some());
    let has_all =
        |member: &MemberId| recovered().all(|key| key.share_of(*member) == ShareState::Current);

    let mut steps = Vec::new();
    if !mismatched.is_empty() {
        let machines = name_members(&mismatched);
        steps.push(format!("Once the chains are signing, empty the home directory of {machines}"));
    }
    if !replaced.is_empty() {
        steps.push(format!("Then replace {} (see docs/membership.md)", name_members(&replaced)));
    } else if !usable.iter().all(has_all) {
        steps.push(usable.into_iter().find(has_all).map_or_else(
            || "Then run `cosigner reshare --chain-id CHAIN` where the share is current".to_owned(),
            |leader| format!("Then run `cosigner reshare` on cosigner {leader}"),
        ));
    }
    if !unlisted.is_empty() {
        let machines = name_members(&unlisted);
        steps.push(format!("Then add {machines} again, if needed (see docs/membership.md)"));
    }
    steps.into_iter().map(|step| step + ".\n").collect()
}

fn describe_key(key: &KeyPlan, plan: &Plan) -> String {
    let (chain, stop) = (shell_quote(&key.chain), key.stop());
    let is_anywhere = |state| key.shares.values().any(|it| *it == state);
    match key.generation {
        None if is_anywhere(ShareState::Renamed) => {
            return format!(
                "  # chain {chain} is newer than a backup. Repeat its `cosigner chain rename`\n"
            );
        }
        None if is_anywhere(ShareState::Unmatched) => {
            return format!("  # WARNING: chain {chain} has too few shares, and was removed\n");
        }
        None => return String::new(),
        Some(_) => {}
    }

    // An operator may paste all these lines into a shell.
    let command = format!("cosigner begin --chain-id {chain} --recovery {} --from-chain", stop.id);
    let mut lines = vec![if stop.was_stopped {
        format!(
            "# WARNING: chain {chain} was staged, handed over, suspended or removed. Only if no \
             other signer has it: {command}"
        )
    } else {
        command
    }];
    if let Some(ceiling) = key.surviving.ceiling {
        lines.push(format!(
            "# chain {chain} keeps its ceiling of {ceiling} until `cosigner resume --stopped-at {ceiling}`"
        ));
    }
    let lacking = key.shares.iter().filter(|(_, state)| **state != ShareState::Current);
    let lacking = &BTreeSet::from_iter(lacking.map(|(member, _)| *member)) - &plan.mismatched();
    if !lacking.is_empty() {
        let subject = members_and_verb(&lacking, "has", "have");
        lines.push(format!("# {subject} no current share of chain {chain} yet, so skip it there"));
    }
    lines.iter().map(|line| format!("  {line}\n")).collect()
}
