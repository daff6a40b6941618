//! The one prompt for all kinds of proposals.

use std::fmt::Write as _;

use cosigner_engine::custody::{Action, ChainAction, Change, Machine, Rename, Role};
use cosigner_home::Home;
use cosigner_home::config::{ChainSettings, Overrides};

use super::prompt::is_confirmed;
use crate::cli::{Failure, note};
use crate::types::{ChainId, Cluster};
use crate::watermark::is_floor;

/// Shows the effects of an action, and asks the operator to confirm it unless `yes` is set.
pub(in crate::cli) fn confirm(home: &Home, action: &Action, yes: bool) -> Result<(), Failure> {
    let (effects, question) = match action {
        Action::Activate(chain, last) => {
            let start = if is_floor(last.hrs) {
                format!("above height {}", last.hrs.height)
            } else {
                format!("after {} (height/round/step)", last.hrs)
            };
            (
                format!("chain {chain}: signing will be allowed {start}"),
                "The validator can double-sign if the old signer has signed anything later, or \
                 ever starts again.\n\
                 Is the old signer stopped and disabled, with nothing signed after this point?",
            )
        }
        Action::Chain(proposal) => describe_chain_action(&proposal.chain, proposal.action),
        Action::Rename(Rename { from, to }) => (
            format!("add the key of chain {from} as a staged key of chain {to}"),
            "The cosigners will reload one at a time. Approve?",
        ),
        Action::Membership(change) => {
            let text = describe_change(change, &home.cluster()?) + rpc_warning(home, change);
            (text, "Approve this change?")
        }
        Action::Reshare(_) => (action.to_string(), "Approve?"),
    };
    note(format_args!("  {}", effects.trim()));
    ask_operator(question, yes)
}

pub(in crate::cli) fn ask_operator(question: &str, yes: bool) -> Result<(), Failure> {
    if yes || is_confirmed(question)? {
        Ok(())
    } else {
        Err(Failure::refused("nothing was approved"))
    }
}

/// Returns the effect of an action, and the confirmation question for the operator.
fn describe_chain_action(chain: &ChainId, action: ChainAction) -> (String, &'static str) {
    const MISSES_BLOCKS: &str = "The validator will miss blocks. Approve?";
    match action {
        ChainAction::Pause(Some(height)) => {
            (format!("pause chain {chain} after height {height}"), MISSES_BLOCKS)
        }
        ChainAction::Pause(None) => (format!("pause chain {chain} now"), MISSES_BLOCKS),
        ChainAction::Resume(Some(height)) => (
            format!("resume chain {chain} above height {height}"),
            "The validator can double-sign if another signer has this chain.\n\
             Is every other signer stopped and disabled, with nothing signed above that height?",
        ),
        ChainAction::Resume(None) => (
            format!("resume chain {chain} from its watermark"),
            "The validator can double-sign if another signer has used this key since the pause, \
             or starts later.\n\
             Are you sure that no other signer has signed or will start?",
        ),
        ChainAction::Export => (
            format!(
                "stop signing for chain {chain} on all cosigners, and export its state for another signer"
            ),
            "The validator will miss blocks until that signer starts. Approve?",
        ),
        ChainAction::Remove => (
            format!("stop signing for chain {chain}, and remove it from all cosigners"),
            MISSES_BLOCKS,
        ),
    }
}

fn rpc_warning(home: &Home, change: &Change) -> &'static str {
    let chains = home.settings(&Overrides::default()).map(|own| own.chains).unwrap_or_default();
    let has_new_machine = !change.is_rotation() && !change.machines.is_empty();
    if !has_new_machine || !chains.iter().any(ChainSettings::withholds_required_rpc) {
        return "";
    }
    "  WARNING: a new cosigner cannot sign until its operator has set `rpc`. Keep all others \
     running until then\n"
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
