//! Moves a validator from its old signer to cosigners that have its key staged.
//!
//! Safety depends on the order of the steps in [`plan`]. A unit's name proves nothing about what it
//! runs, so the state files must also change before the stop, and must not change after it.

mod checks;
mod cluster;
mod interrupt;
mod machine;
mod marker;
mod node;
mod plan;
mod relays;
mod remote;
mod reply;
mod request;
mod settings;
mod ssh;
mod states;
mod steps;
mod unit;

use std::fmt::Arguments;

use checks::Checks;
use plan::{Progress, Step, plan};
use remote::Remote;
pub(crate) use request::{Node, Program, Request, Signer};
use ssh::Connections;
use steps::Steps;

type Result<T> = std::result::Result<T, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Check,
    CutOver,
}

pub(crate) struct Report {
    pub(crate) is_changed: bool,
    pub(crate) text: String,
}

const UNCHANGED: &str = "This run has changed nothing. Fix the error and run the command again.";
const UNFINISHED: &str = "The cutover is unfinished, and the validator may be missing blocks. DO \
    NOT START the old signer.\nFix the error and run the same command again, or see \"Abort the \
    cutover\" in docs/migrate.md.";
const ACTIVE: &str = "The key is ACTIVE on the cosigners. If an old signer is running, stop it NOW, \
    and never start it again.\nFix the error and run the same command again.";

/// An error ends with what the operator should do next.
pub(crate) fn run(request: &Request, goal: Goal, note: fn(Arguments<'_>)) -> Result<Report> {
    let mut remote = Remote { request, ssh: Connections::new(request.uses_sudo)? };
    let mut advice = UNCHANGED;
    attempt(&mut remote, goal, note, &mut advice).map_err(|error| format!("{error}\n{advice}"))
}

fn attempt(
    remote: &mut Remote<'_>,
    goal: Goal,
    note: fn(Arguments<'_>),
    advice: &mut &str,
) -> Result<Report> {
    let request = remote.request;
    let mut is_rerun = false;
    for node in &request.nodes {
        remote.ssh.open(&node.host)?;
        let Some(started) = remote.marker(node)? else { continue };
        (is_rerun, *advice) = (true, UNFINISHED);
        if started != marker::content(request) {
            return Err(format!("the unfinished cutover had other arguments: {started}"));
        }
    }
    let signers = request.signers.iter().map(|signer| &signer.host);
    request.cosigners.iter().chain(signers).try_for_each(|host| remote.ssh.open(host))?;

    let cluster = remote.cluster()?;
    let key = &cluster.key()?;
    let mut checks = Checks { remote, key, note };
    let (progress, laddr) = if cluster.is_staged() {
        (Progress::Staged, Some(checks.staged(&cluster, is_rerun)?))
    } else {
        *advice = ACTIVE;
        checks.active()?;
        let rerun = if cluster.is_active() { Progress::Active } else { Progress::PartlyActive };
        (if is_rerun { rerun } else { Progress::Finished }, None)
    };

    let chain = &request.chain;
    if progress == Progress::Finished {
        let text = format!("The key of chain {chain} is already active. Nothing was changed.\n");
        return Ok(Report { is_changed: false, text });
    }
    if goal == Goal::Check {
        let address = cluster::address(key);
        let text =
            format!("The checks have passed for validator {address}. Nothing was changed.\n");
        return Ok(Report { is_changed: false, text });
    }

    let mut steps = Steps { remote, key, note, laddr, final_states: None };
    for step in plan(request.program, progress) {
        steps.run(step)?;
        if step == Step::WriteMarker {
            *advice = UNFINISHED;
        }
    }
    let text = format!(
        "The key of chain {chain} is active. Never start the old signer again.\nCheck that \
         `cosigner status` shows signed votes. Then see \"Destroy the old signer's key\" in \
         docs/setup.md.\n"
    );
    Ok(Report { is_changed: true, text })
}
