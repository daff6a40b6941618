//! Moves a validator from its old signer to cosigners that have its key staged.
//!
//! [`checks`] changes nothing. [`plan`] then orders the steps, and [`steps`] carries them out through
//! [`ssh`]. A unit's name proves nothing about what it runs, so the state files must change before
//! the stop, and must not change after it ([`watch`]). A run succeeds only when it has seen a
//! [`vote`].
//!
//! It cannot find a signer that the operator has not named, and that is not signing.

mod abort;
mod advice;
mod checks;
mod cluster;
mod early_node;
mod evidence;
mod final_state;
#[cfg(any(test, fuzzing))]
#[cfg_attr(fuzzing, allow(dead_code, reason = "the fuzzer needs only the request"))]
mod fixtures;
#[cfg(fuzzing)]
pub(crate) mod fuzz;
mod horcrux;
mod interrupt;
mod keyless;
mod machine;
mod marker;
mod node;
mod old_signer;
mod plan;
mod relays;
mod remote;
mod reply;
mod request;
mod restarted_node;
mod settings;
mod ssh;
mod states;
mod steps;
mod unit;
mod vote;
mod watch;

use std::fmt::Arguments;

pub(crate) use abort::MAY_ABORT;
use advice::Advice;
use checks::Checks;
use cluster::Cluster;
pub(crate) use keyless::answer_key;
use marker::Marker;
use plan::{Progress, plan};
use remote::Remote;
pub(crate) use request::{Node, Program, Request, Signer};
use ssh::Connections;
use steps::Steps;

use crate::types::PublicKey;

type Result<T> = std::result::Result<T, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Check,
    CutOver,
    Abort,
}

pub(crate) struct Report {
    pub(crate) is_changed: bool,
    pub(crate) text: String,
}

/// An error ends with what the operator should do next.
pub(crate) fn run(request: &Request, goal: Goal, note: fn(Arguments<'_>)) -> Result<Report> {
    let remote = Remote { request, ssh: Connections::new(request.uses_sudo)?, note };
    let mut run = Run { remote, advice: Advice::Unchanged };
    run.attempt(goal).map_err(|error| {
        let link = if error.ends_with("over by hand") { BY_HAND } else { "" };
        format!("{error}{link}\n{}", run.advice.text(request))
    })
}

const BY_HAND: &str = ". See docs/migrate.md#the-cutover-by-hand";

struct Run<'r> {
    remote: Remote<'r>,
    advice: Advice,
}

impl Run<'_> {
    fn attempt(&mut self, goal: Goal) -> Result<Report> {
        let request = self.remote.request;
        let markers = self.read_markers()?;
        request.cosigners.iter().try_for_each(|host| self.remote.ssh.open(host))?;
        let cluster = self.read_cluster()?;
        let key = cluster.key()?;
        markers.iter().try_for_each(|marker| self.check_marker(marker, &cluster, goal))?;
        request.signers.iter().try_for_each(|signer| self.remote.ssh.open(&signer.host))?;

        let has_marker = !markers.is_empty();
        let progress = match (cluster.is_staged(), has_marker) {
            (true, _) => Progress::Staged,
            (false, false) => Progress::Finished,
            (false, true) if cluster.is_active() => Progress::Active,
            (false, true) => Progress::PartlyActive,
        };
        if goal == Goal::Abort {
            return self.abort(&key, progress, has_marker);
        }

        self.remote.note(format_args!("Checking the setup."));
        // Nothing is stopped until every node has the marker.
        let is_rerun = markers.len() == request.nodes.len();
        let checks = Checks { remote: &mut self.remote, key, is_rerun };
        let setup = if progress == Progress::Staged {
            checks.staged(cluster)
        } else {
            checks.active(cluster, goal)
        }?;
        let mut text = match progress {
            Progress::Finished => "The key was already active. Nothing was changed.\n".to_owned(),
            _ if goal == Goal::Check => format!(
                "The checks have passed for validator {}. Nothing was changed.\n{}",
                cluster::address(&setup.key),
                if has_marker {
                    "The cutover is UNFINISHED. Run it without --check.\n"
                } else {
                    ""
                }
            ),
            _ => String::new(),
        };

        if goal == Goal::CutOver {
            let mut steps = Steps::new(&mut self.remote, &setup, &mut self.advice);
            plan(request.program, progress).into_iter().try_for_each(|step| steps.run(step))?;
            text += &steps.report;
        }
        Ok(Report { is_changed: goal == Goal::CutOver && progress != Progress::Finished, text })
    }

    fn read_markers(&mut self) -> Result<Vec<Marker>> {
        let mut markers = Vec::new();
        for node in &self.remote.request.nodes {
            self.remote.ssh.open(&node.host)?;
            if let Some(marker) = self.remote.marker(node)? {
                self.advice = Advice::Unfinished;
                markers.push(marker);
            }
        }
        Ok(markers)
    }

    fn read_cluster(&mut self) -> Result<Cluster> {
        let mut cosigners = Vec::new();
        for host in &self.remote.request.cosigners {
            let cosigner = self.remote.cosigner(host)?;
            if cosigner.has_activated() {
                self.advice = Advice::Active;
            }
            cosigner.check_staged_or_active()?;
            cosigners.push(cosigner);
        }
        Ok(Cluster(cosigners))
    }

    /// Other signers or state files are refused, because a rerun cannot see them signing.
    fn check_marker(&mut self, marker: &Marker, cluster: &Cluster, goal: Goal) -> Result<()> {
        let request = self.remote.request;
        let is_same = marker.matches(request);
        if is_same && !(marker.is_aborting && cluster.is_staged() && goal != Goal::Abort) {
            return Ok(());
        }

        let original = if is_same { Some(request.clone()) } else { marker.original(request) };
        let error = match &original {
            _ if is_same => "an abort is unfinished".to_owned(),
            Some(original) => {
                format!("the unfinished cutover had other arguments:\n  {}", original.command())
            }
            None => format!("the unfinished cutover had other arguments: {}", marker.arguments()),
        };
        if let Some(original) = original.filter(|_| cluster.is_staged()) {
            self.advice = Advice::Abort(original.into());
        }
        Err(error)
    }

    fn abort(&mut self, key: &PublicKey, progress: Progress, has_marker: bool) -> Result<Report> {
        if progress != Progress::Staged {
            return Err(
                "it is too late to abort. Finish the cutover, and then see docs/migrate/out.md"
                    .into(),
            );
        }
        if !has_marker {
            let text = abort::without_marker(&mut self.remote)?;
            return Ok(Report { is_changed: false, text });
        }

        self.advice = Advice::Abort(self.remote.request.clone().into());
        abort::abort(&mut self.remote, key).map(|text| Report { is_changed: true, text })
    }
}
