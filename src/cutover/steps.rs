//! Carries out the steps of a plan.

use std::time::{Duration, Instant};

use super::advice::Advice;
use super::checks::Setup;
use super::cluster::{Cluster, Cosigner, address};
use super::early_node::EarlyNode;
use super::horcrux::Rolling;
use super::marker::Marker;
use super::plan::Step;
use super::remote::Remote;
use super::request::Program;
use super::restarted_node::RestartedNode;
use super::vote::VoteWait;
use super::watch::{FinalStates, Verdict};
use super::{Result, final_state};

/// How long a running node may take to vote, besides two watches for the blocks.
const VOTE_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a node that has to start and catch up.
const NODE_START_TIMEOUT: Duration = Duration::from_secs(300);
/// How often the wait for a vote prints what is missing.
const REPORT_INTERVAL: Duration = Duration::from_secs(20);

pub(super) struct Steps<'s, 'r> {
    remote: &'s mut Remote<'r>,
    setup: &'s Setup,
    advice: &'s mut Advice,
    final_states: Option<FinalStates>,
    early_node: Option<EarlyNode<'s>>,
    node: Option<RestartedNode<'s>>,
    /// The result for the operator.
    pub(super) report: String,
}

impl<'s, 'r> Steps<'s, 'r> {
    pub(super) fn new(
        remote: &'s mut Remote<'r>,
        setup: &'s Setup,
        advice: &'s mut Advice,
    ) -> Self {
        let report = String::new();
        Self { remote, setup, advice, final_states: None, early_node: None, node: None, report }
    }

    pub(super) fn run(&mut self, step: Step) -> Result<()> {
        let request = self.remote.request;
        let Setup { key, nodes, old_signer, laddr, is_rerun, .. } = self.setup;

        match (step, request.signing_node()) {
            (Step::WriteMarker, _) => {
                *self.advice = Advice::Unfinished;
                self.remote.write_marker(&Marker::new(request, false))?;
            }
            (Step::RetireSigners, _) => {
                old_signer.retire(self.remote, nodes, key)?;
                old_signer.check_retired(self.remote)?;
            }
            (Step::SetLaddr, Some((node, _))) if let Some(laddr) = laddr => {
                self.remote.check_marker(&Marker::new(request, false))?;
                let words = ["set_laddr", &node.directory, &laddr.to_string()];
                self.remote.ssh.run(&node.host, &words)?;
            }
            (Step::StartNodeEarly, Some((_, signer)))
                if let Some((facts, laddr)) = nodes.first().zip(laddr.as_ref()) =>
            {
                self.early_node =
                    EarlyNode::start(self.remote, (facts, signer), key, laddr, *is_rerun)?;
            }
            (Step::Watch, _) => self.final_states = Some(self.watch()?),
            (Step::Activate, _) => self.activate()?,
            (Step::MoveKey, Some((node, _))) if request.moves_key() && !self.is_node_running() => {
                self.remote.ssh.run(&node.host, &["move_key", &node.directory, &address(key)])?;
            }
            (Step::StartNode, Some(node)) => {
                self.node = Some(RestartedNode::start(self.remote, node, key, laddr.is_some())?);
            }
            (Step::SetLaddr | Step::MoveKey | Step::StartNodeEarly | Step::StartNode, _) => {}
            (Step::AwaitVote, _) => self.await_vote()?,
            (Step::RemoveMarker, _) => self.remote.remove_marker()?,
        }
        Ok(())
    }

    fn is_node_running(&self) -> bool {
        self.early_node.as_ref().is_some_and(|node| !node.is_stopped())
    }

    fn watch(&mut self) -> Result<FinalStates> {
        let request = self.remote.request;
        let Setup { key, old_signer, .. } = self.setup;
        let verdict = final_state::watch(self.remote, key, self.early_node.as_mut())?;
        self.early_node.as_mut().map_or(Ok(()), |node| node.check(self.remote))?;

        match verdict {
            Verdict::Stopped(states) if self.is_node_running() => Ok(states),
            Verdict::Stopped(states) => old_signer.check_retired(self.remote).map(|()| states),
            Verdict::StillSigning(evidence) => {
                if !matches!(self.advice, Advice::Active) {
                    *self.advice = Advice::Abort(request.clone().into());
                }
                self.early_node.as_mut().map_or(Ok(()), |node| node.stop(self.remote))?;
                Err(format!(
                    "the old signer is STILL SIGNING: {evidence}. Find the signer that was not \
                     named or stopped, such as a standby"
                ))
            }
        }
    }

    fn activate(&mut self) -> Result<()> {
        let request = self.remote.request;
        let states = self.final_states.take().ok_or("the old signer's state was not watched")?;

        let mut failures = Vec::new();
        for host in &request.cosigners {
            self.remote.cosigner(host)?.check_staged_or_active()?;
            if !matches!(self.advice, Advice::Active) {
                self.remote.check_marker(&Marker::new(request, false))?;
            }

            let result = self.remote.begin(host, states.get())?;
            match result.failure(host) {
                // The other cosigners may have a working RPC.
                Some(failure) if !result.is_refused => failures.push(failure),
                Some(failure) => return Err(failure),
                None => self.remote.note(format_args!("{host} has approved.")),
            }
            if result.is_done() {
                *self.advice = Advice::Active;
                return Ok(());
            }
        }

        failures.push("the key is not active yet. See `cosigner status`".into());
        Err(failures.join("\n"))
    }

    fn await_vote(&mut self) -> Result<()> {
        let request = self.remote.request;
        let Setup { key, old_signer, cluster: before, .. } = self.setup;
        let mut wait = VoteWait::new(before.last_vote(), before.shows_blocks());
        let base = if self.node.is_some() { NODE_START_TIMEOUT } else { VOTE_TIMEOUT };
        let timeout = request.vote_timeout.unwrap_or(base + request.watch() * 2);
        self.remote.note(format_args!("Waiting for the cosigners to vote."));

        let started = Instant::now();
        let mut next_report = REPORT_INTERVAL;
        let evidence = loop {
            // A vote in a block could be the node's own, so the node is checked afterwards.
            let cluster = self.reachable_cosigners();
            self.node.as_mut().map_or(Ok(()), |node| node.check(self.remote))?;
            let cluster = cluster?;
            if let Some(evidence) = wait.observe(cluster.last_vote(), cluster.latest_blocks()) {
                break evidence;
            }

            let finding = || format!("{}.{}", wait.describe_failure(), cluster.findings());
            if started.elapsed() >= timeout {
                return Err(format!("THE VALIDATOR IS NOT VOTING: {}", finding()));
            }
            if started.elapsed() >= next_report {
                self.remote.note(format_args!("Still waiting: {}", finding()));
                next_report += REPORT_INTERVAL;
            }
            self.remote.ssh.pause()?;
        };

        self.report = format!("The key of chain {} is active. {evidence}\n", request.chain);
        let keys = old_signer.describe_keys(self.remote, key)?;
        if !keys.is_empty() {
            self.report +=
                &format!("Any copy of the old signer's key can still double-sign:\n{keys}");
        }
        if let Some(horcrux) = old_signer.shared() {
            self.report += &Rolling::new(self.remote, horcrux).idle_warnings()?;
        }
        self.report += match request.program {
            Program::Horcrux => "See docs/migrate/horcrux.md#5-destroy-the-shards\n",
            _ => "See docs/setup.md#8-destroy-the-old-signers-key\n",
        };
        Ok(())
    }

    /// A cosigner that restarts must not end the wait, because the node would be left unwatched.
    fn reachable_cosigners(&mut self) -> Result<Cluster> {
        let mut cosigners = Vec::new();
        for host in &self.remote.request.cosigners {
            match self.remote.cosigner(host) {
                Ok(cosigner) => cosigners.push(cosigner),
                Err(error) if !self.remote.ssh.is_open(host) => return Err(error),
                Err(_) => {}
            }
        }
        cosigners.iter().try_for_each(Cosigner::check_staged_or_active)?;
        Ok(Cluster(cosigners))
    }
}
