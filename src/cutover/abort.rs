//! Undoes an unfinished cutover whose key is still staged.
//!
//! Nothing is undone until the cosigners confirm that the key can no longer become active, and no
//! other signer is seen to have taken over. Nothing is started: the operator gets the commands for the
//! units that were running before.

use super::horcrux::{self, Horcrux, Member};
use super::marker::Marker;
use super::remote::Remote;
use super::request::{Program, Signer, quote};
use super::watch::Verdict;
use super::{Result, final_state};
use crate::fs::shell_quote;
use crate::types::PublicKey;

/// The end of the line with which `approve --withdraw` permits an abort.
pub(crate) const MAY_ABORT: &str =
    "is staged on every cosigner, with no pending approval: its old signer may be started again";

/// Returns the report.
pub(super) fn abort(remote: &mut Remote<'_>, key: &PublicKey) -> Result<String> {
    let request = remote.request;
    let marker = Marker::new(request, true);
    remote.write_marker(&marker)?;
    withdraw(remote)?;

    let horcrux =
        (request.program == Program::Horcrux).then(|| horcrux::read(remote)).transpose()?;
    let shared = horcrux.as_ref().filter(|horcrux| horcrux.serves_other_chains());
    check_no_other_signer(remote, key, shared)?;

    let mut commands = Vec::new();
    if let Some((node, signer)) = request.signing_node() {
        remote.ssh.run(&node.host, &["set_laddr", &node.directory, ""])?;
        remote.ssh.run(&node.host, &["enable_without_start", &signer.unit])?;
        commands.push(systemctl(remote, signer, "restart"));
    } else {
        for member in horcrux.iter().flat_map(|horcrux| &horcrux.0) {
            let words = ["restore_shard", member.home(), &member.keys(), request.chain.as_str()];
            remote.ssh.run(&member.signer.host, &words)?;
        }
        for signer in &request.signers {
            let restart = shared.map(|_| systemctl(remote, signer, "restart"));
            let start = unblock(remote, signer)?;
            commands.extend(restart.or(start));
        }
    }

    remote.check_marker(&marker)?;
    remote.remove_marker()?;
    let mut text =
        format!("The cutover is aborted, and the key of chain {} stays staged.\n", request.chain);
    if !commands.is_empty() {
        text += "The validator may NOT BE VOTING. If no other signer has taken over, run these \
                 commands, 15 s apart:\n";
        text.extend(commands.iter().map(|command| format!("  {command}\n")));
    }
    Ok(text)
}

/// The report if there is no marker. The report of an earlier abort may have been lost.
pub(super) fn without_marker(remote: &mut Remote<'_>) -> Result<String> {
    let request = remote.request;
    let mut text = "No cutover is unfinished. Nothing was changed.\n".to_owned();
    if !is_any_running(remote)? {
        text += "None of the old signer's units is running. Unless another signer has taken over, \
                 the validator is NOT VOTING until you start the old signer, without its standbys.\n";
    } else if request.program == Program::Horcrux {
        text += "After an abort, each Horcrux needs a restart before it signs the chain again.\n";
    }
    Ok(text)
}

fn is_any_running(remote: &mut Remote<'_>) -> Result<bool> {
    let mut is_any_running = false;
    for signer in &remote.request.signers {
        is_any_running |= remote.unit_state(signer)?.is_running();
    }
    Ok(is_any_running)
}

fn withdraw(remote: &mut Remote<'_>) -> Result<()> {
    let request = remote.request;
    let permission = format!("chain {} {MAY_ABORT}", request.chain);

    // The last cosigner answers after all have withdrawn. The exit code also covers other chains.
    let mut answer = String::new();
    for host in &request.cosigners {
        let reply = remote.ssh.call(host, &["withdraw", &request.home])?;
        answer = reply.output + &reply.errors;
    }
    if answer.lines().any(|line| line == permission) {
        return Ok(());
    }
    Err(format!("the cosigners do not permit an abort:\n{}", answer.trim_end()))
}

/// A standby that was not named may have taken over. The old signer would then sign beside it.
fn check_no_other_signer(
    remote: &mut Remote<'_>,
    key: &PublicKey,
    shared: Option<&Horcrux>,
) -> Result<()> {
    let may_be_signing = match shared {
        Some(horcrux) => horcrux.0.iter().any(Member::has_shard),
        None => is_any_running(remote)?,
    };
    let evidence = if may_be_signing {
        final_state::foreign_vote(remote, key)?
    } else {
        match final_state::watch(remote, key)? {
            Verdict::StillSigning(evidence) => Some(evidence),
            Verdict::Stopped(_) => None,
        }
    };

    evidence.map_or(Ok(()), |evidence| {
        Err(format!(
            "ANOTHER SIGNER IS VOTING: {evidence}. The old signer would double-sign beside it. Stop \
             it permanently first. If the chain halts, also copy its state over the old signer's"
        ))
    })
}

/// Returns the command that starts the unit, unless it is running or was a stopped standby.
fn unblock(remote: &mut Remote<'_>, signer: &Signer) -> Result<Option<String>> {
    let Signer { host, unit, .. } = signer;
    let block = remote.fields(host, &["describe_block", unit])?;
    let Some((was_active, was_enabled)) = block.get("before").split_once(' ') else {
        let state = remote.unit_state(signer)?;
        let command = systemctl(remote, signer, "enable --now") + "    # unless it is a standby";
        return Ok((!state.is_running() && !state.is_masked()).then_some(command));
    };

    if was_enabled == "enabled" {
        remote.ssh.run(host, &["enable_without_start", unit])?;
    }
    remote.ssh.run(host, &["unblock_unit", unit])?;
    Ok((!matches!(was_active, "inactive" | "failed")).then(|| systemctl(remote, signer, "start")))
}

fn systemctl(remote: &Remote<'_>, signer: &Signer, action: &str) -> String {
    let sudo = if remote.request.uses_sudo { "sudo " } else { "" };
    let unit = quote(&signer.unit);
    // The other machine's shell removes one level of quotes.
    let unit = if unit == signer.unit { unit } else { shell_quote(&unit) };
    format!("ssh {} {sudo}systemctl {action} {unit}", quote(&signer.host))
}
