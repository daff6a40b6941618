//! Undoes an unfinished cutover whose key is still staged.
//!
//! Nothing is undone until the cosigners confirm that the key can no longer become active. Nothing is
//! started: the operator gets the commands for the units that were running before.

use super::Result;
use super::horcrux::{self, Horcrux};
use super::marker::Marker;
use super::remote::Remote;
use super::request::{Program, Signer, quote};
use crate::fs::shell_quote;

/// The end of the line with which `approve --withdraw` permits an abort.
pub(crate) const MAY_ABORT: &str =
    "is staged on every cosigner, with no pending approval: its old signer may be started again";

/// Returns the report.
pub(super) fn abort(remote: &mut Remote<'_>) -> Result<String> {
    let request = remote.request;
    let marker = Marker::new(request, true);
    remote.write_marker(&marker)?;
    withdraw(remote)?;

    let mut commands = Vec::new();
    if let Some((node, signer)) = request.signing_node() {
        remote.ssh.run(&node.host, &["set_laddr", &node.directory, ""])?;
        remote.ssh.run(&node.host, &["enable_without_start", &signer.unit])?;
        commands.push(systemctl(remote, signer, "restart"));
    } else {
        let horcrux = (request.program == Program::Horcrux).then(|| restore_shards(remote));
        let is_shared = horcrux.transpose()?.is_some_and(|it| it.serves_other_chains());
        for signer in &request.signers {
            let restart = is_shared.then(|| systemctl(remote, signer, "restart"));
            let start = unblock(remote, signer)?;
            commands.extend(restart.or(start));
        }
    }

    remote.check_marker(&marker)?;
    remote.remove_marker()?;
    let mut text =
        format!("The cutover is aborted, and the key of chain {} stays staged.\n", request.chain);
    if !commands.is_empty() {
        text += "The validator may NOT BE VOTING until you run these commands, 15 s apart:\n";
        text.extend(commands.iter().map(|command| format!("  {command}\n")));
    }
    Ok(text)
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

fn restore_shards(remote: &mut Remote<'_>) -> Result<Horcrux> {
    let horcrux = horcrux::read(remote)?;
    for member in &horcrux.0 {
        let words = ["restore_shard", member.home(), &member.keys(), remote.request.chain.as_str()];
        remote.ssh.run(&member.signer.host, &words)?;
    }
    Ok(horcrux)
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
