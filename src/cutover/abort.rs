//! Undoes an unfinished cutover whose key is still staged.
//!
//! Nothing is undone until the cosigners confirm that the key can no longer become active, and no
//! other signer is seen to have taken over. Nothing is started: the operator gets the commands for the
//! units that may run.

use cosigner_monitor::BlockVote;

use super::cluster::address;
use super::horcrux::{self, Horcrux, Member, Rolling};
use super::marker::{Marker, saved_state_path};
use super::remote::Remote;
use super::request::{Node, Program, Signer};
use super::unit::Unit;
use super::watch::{Verdict, later_vote};
use super::{Result, final_state};
use crate::types::{Hrs, PublicKey};

/// The end of the line with which `approve --withdraw` permits an abort.
pub(crate) const MAY_ABORT: &str =
    "is staged on every cosigner, with no pending approval: its old signer may be started again";

const NONE_IS_RUNNING: &str = "None of the old signer's units is running. Unless another signer has \
    taken over, the validator is NOT VOTING until you start the old signer. Of several tmkms or \
    cosmos/kms, start only the one with the highest state.";

/// Returns the report.
pub(super) fn abort(remote: &mut Remote<'_>, key: &PublicKey) -> Result<String> {
    let request = remote.request;
    let marker = Marker::new(request, true);
    remote.write_marker(&marker)?;
    withdraw(remote)?;
    stop_switched_node(remote, key)?;

    let horcrux =
        (request.program == Program::Horcrux).then(|| horcrux::read(remote)).transpose()?;
    let shared = horcrux.as_ref().filter(|horcrux| horcrux.serves_other_chains());
    let condition = check_no_other_signer(remote, key, shared)?;

    let (mut commands, mut warnings) = (Vec::new(), String::new());
    if let Some((node, signer)) = request.signing_node() {
        check_state_is_unchanged(remote, (node, signer), key)?;
        warnings = restore_key(remote, node, key)?;
        remote.ssh.run(&node.host, &["set_laddr", &node.directory, ""])?;
        remote.ssh.run(&node.host, &["enable_without_start", &signer.unit])?;
        commands.push(systemctl(remote, signer, "restart"));
    } else {
        let mut units = Vec::new();
        for signer in &request.signers {
            units.push(SignerUnit::read(remote, signer, key)?);
        }
        // Two of these would each sign from its own state.
        let is_exclusive = matches!(request.program, Program::Tmkms | Program::Kms);
        let only = is_exclusive.then(|| only_signer(&units)).transpose()?;

        for member in horcrux.iter().flat_map(|horcrux| &horcrux.0) {
            let words = ["restore_shard", member.home(), &member.keys(), request.chain.as_str()];
            remote.ssh.run(&member.signer.host, &words)?;
        }
        for unit @ SignerUnit { signer, .. } in &units {
            let is_standby = only.is_some_and(|only| only != *signer);
            if is_standby && unit.could_start() {
                let Signer { host, unit, .. } = signer;
                remote.note(format_args!(
                    "WARNING: {host}: {unit} stays blocked by its drop-in \
                     zz-cosigner-cutover.conf, because only one signer may run."
                ));
                continue;
            }

            unit.unblock(remote)?;
            if shared.is_none() && !is_standby {
                commands.extend(unit.start_command(remote, is_exclusive));
            }
        }
        if let Some(horcrux) = shared {
            commands = Rolling::new(remote, horcrux).commands()?;
        }
    }

    let mut text =
        format!("The cutover is aborted, and the key of chain {} stays staged.\n", request.chain);
    text += &warnings;
    if !commands.is_empty() {
        text +=
            &format!("The validator may NOT BE VOTING. {condition} these commands, 15 s apart:\n");
        text.extend(commands.iter().map(|command| format!("  {command}\n")));
    } else if !is_any_running(remote)? {
        text += &format!("{NONE_IS_RUNNING}\n");
    } else {
        text += "The old signer is running. Check that the validator is voting.\n";
    }

    remote.check_marker(&marker)?;
    remote.remove_marker()?;
    Ok(text)
}

/// The report if there is no marker. The report of an earlier abort may have been lost.
pub(super) fn without_marker(remote: &mut Remote<'_>) -> Result<String> {
    let request = remote.request;
    // A mistyped directory has no marker either.
    request.nodes.iter().try_for_each(|node| remote.node_settings(node).map(drop))?;

    let advice = if !is_any_running(remote)? {
        NONE_IS_RUNNING
    } else if request.program == Program::Horcrux {
        "After an abort, each Horcrux needs a restart before it signs the chain again."
    } else {
        return Ok("No cutover is unfinished. Nothing was changed.\n".into());
    };
    // A `begin` by hand leaves no marker.
    withdraw(remote)?;
    Ok(format!("No cutover is unfinished, and no approval is pending.\n{advice}\n"))
}

/// A node that has started early is waiting for the cosigners, or its start has restored its files.
fn stop_switched_node(remote: &mut Remote<'_>, key: &PublicKey) -> Result<()> {
    let Some((node, signer)) = remote.request.signing_node() else { return Ok(()) };
    let is_unchanged = remote.has_key(node, key)? && remote.node_settings(node)?.laddr().is_empty();
    if is_unchanged && remote.saved_state(node, key)?.is_none() {
        return Ok(());
    }
    remote.note(format_args!("Stopping the node."));
    remote.stop_node((node, signer), key, None)
}

/// The abort ends with another start, so the early one must have left the state alone. A node that has
/// signed since may have begun from a lower state.
fn check_state_is_unchanged(
    remote: &mut Remote<'_>,
    (node, signer): (&Node, &Signer),
    key: &PublicKey,
) -> Result<()> {
    let Some(saved) = remote.saved_state(node, key)? else { return Ok(()) };
    let own = remote.states_of(std::slice::from_ref(signer), key)?;

    let (Signer { host, file, .. }, path) = (signer, saved_state_path(node));
    if own == saved {
        Ok(())
    } else if own.last() < saved.last() {
        Err(format!(
            "{host}: the node's start has lowered its state, so it could DOUBLE-SIGN. Fix its unit, \
             and copy the content of {path} into {file}. The node may have signed above that state, \
             so whatever the next abort prints, first wait for a new block. If the chain has halted, \
             check in the node's log that it has not signed since the cutover started it"
        ))
    } else {
        Err(format!(
            "{host}: the node has signed with its own key since the cutover started it, and would \
             DOUBLE-SIGN if its start also replaces {file}. Rule that out without starting the \
             node, and then delete {path}"
        ))
    }
}

/// Returns the warnings for the report.
fn restore_key(remote: &mut Remote<'_>, node: &Node, key: &PublicKey) -> Result<String> {
    let Node { host, directory } = node;
    let files = remote.fields(host, &["restore_key", directory, &address(key)])?;
    let missing = files.all("missing").map(|file| {
        format!(
            "WARNING: {host}:{file} is missing. Unless the node's unit provides it, restore it \
             BEFORE the start, or the node resets its state and does not vote.\n"
        )
    });
    let left =
        files.all("left").map(|it| format!("WARNING: {host}:{it} may hold a copy of the key.\n"));
    Ok(missing.chain(left).collect())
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

/// A standby that was not named may have taken over, and the old signer would sign beside it.
/// Returns the words that introduce the start commands.
fn check_no_other_signer(
    remote: &mut Remote<'_>,
    key: &PublicKey,
    shared: Option<&Horcrux>,
) -> Result<&'static str> {
    // The cutover has seen it sign.
    let last = remote.states(key).map_err(needs_state)?.last();
    last.ok_or_else(|| needs_state("the old signer's state has been reset".into()))?;
    let may_be_signing = match shared {
        Some(horcrux) => horcrux.0.iter().any(Member::has_shard),
        None => is_any_running(remote)?,
    };
    let verdict = (!may_be_signing).then(|| final_state::watch(remote, key, None)).transpose()?;

    let (cluster, states) = (remote.cluster()?, remote.states(key)?);
    let blocks = cluster.latest_blocks();
    let evidence = match verdict {
        Some(Verdict::StillSigning(evidence)) => Some(evidence),
        _ => later_vote(blocks, &states),
    };
    if let Some(evidence) = evidence {
        return Err(format!(
            "ANOTHER SIGNER IS VOTING: {evidence}. The old signer would double-sign beside it. Stop \
             it permanently first. If the chain halts, also copy its state over the old signer's"
        ));
    }

    let is_missing =
        blocks.is_some_and(|it| it.vote == BlockVote::Absent && it.height > states.height());
    Ok(if is_missing {
        "If no other signer can take over, run"
    } else {
        "The blocks could NOT show whether another signer has taken over.\nMake sure that none has, \
         and only then run"
    })
}

/// The unit of a remote signer.
struct SignerUnit<'r> {
    signer: &'r Signer,
    now: Unit,
    /// Its state and its file's state when it was blocked. `None` if it was not.
    before: Option<(String, String)>,
    last: Option<Hrs>,
}

/// The signer with the highest state. No other may be running or enabled.
fn only_signer<'r>(units: &[SignerUnit<'r>]) -> Result<&'r Signer> {
    let rank =
        |it: &&SignerUnit| (it.last, it.now.can_start(), it.now.is_running(), it.could_start());
    let SignerUnit { signer: only, now, .. } =
        units.iter().max_by_key(rank).ok_or("no signer was named")?;
    if !now.can_start() {
        return Err(format!(
            "{}: {} has the highest state, but is masked or deleted. Unmask or reinstall it, or \
             copy {} over the state of the signer that should run",
            only.host, only.unit, only.file
        ));
    }

    match units.iter().find(|unit| unit.signer != *only && !unit.now.is_held()) {
        Some(SignerUnit { signer: Signer { host, unit, .. }, .. }) => Err(format!(
            "{host}: stop and disable {unit} first. Only one signer may run, and {} on {} has the \
             highest state",
            only.unit, only.host
        )),
        None => Ok(only),
    }
}

impl<'r> SignerUnit<'r> {
    fn read(remote: &mut Remote<'_>, signer: &'r Signer, key: &PublicKey) -> Result<Self> {
        let block = remote.fields(&signer.host, &["describe_block", &signer.unit])?;
        let before = block.get("before").split_once(' ');
        Ok(Self {
            signer,
            before: before.map(|(state, file_state)| (state.to_owned(), file_state.to_owned())),
            now: remote.unit_state(signer)?,
            last: remote.states_of(std::slice::from_ref(signer), key).map_err(needs_state)?.last(),
        })
    }

    fn was_enabled(&self) -> bool {
        self.before.as_ref().is_some_and(|(_, file_state)| file_state == "enabled")
    }

    /// Whether only its block is known to keep it from running.
    fn could_start(&self) -> bool {
        let was_running = |(state, _): &(String, String)| state != "inactive";
        self.was_enabled() || self.before.as_ref().is_some_and(was_running)
    }

    /// `None` if it is running, or is a spare of a cluster and was not running before.
    fn start_command(&self, remote: &Remote<'_>, is_only: bool) -> Option<String> {
        let remark = match &self.before {
            _ if self.now.is_running() || !self.now.can_start() => return None,
            _ if is_only => "",
            Some((state, _)) if state == "inactive" => return None,
            Some(_) => "",
            None => "    # only if it was running before the cutover",
        };
        let action = if self.was_enabled() { "start" } else { "enable --now" };
        Some(systemctl(remote, self.signer, action) + remark)
    }

    fn unblock(&self, remote: &mut Remote<'_>) -> Result<()> {
        let Signer { host, unit, .. } = self.signer;
        if self.was_enabled() {
            remote.ssh.run(host, &["enable_without_start", unit])?;
        }
        if self.before.is_some() {
            remote.ssh.run(host, &["unblock_unit", unit])?;
        }
        Ok(())
    }
}

fn needs_state(error: String) -> String {
    format!(
        "{error}. The old signer must not start without its state, so restore that file. A standby \
         that has never signed can have a copy of the primary's. Otherwise write one whose height \
         is 10 above the latest block of a synced node: the signer votes only from there on"
    )
}

fn systemctl(remote: &Remote<'_>, signer: &Signer, action: &str) -> String {
    let words = ["systemctl"].into_iter().chain(action.split(' ')).chain([signer.unit.as_str()]);
    remote.request.ssh_command(&signer.host, [words.map(str::to_owned).collect()])
}
