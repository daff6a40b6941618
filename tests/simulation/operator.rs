//! The simulated operator, who follows the manual and the commands' output. The operator runs one
//! command at a time, on any member.

use std::collections::BTreeSet;

use cosigner::types::{ClusterKey, MemberId};
use cosigner_engine::custody::{CustodyError, ReshareRequest};

use super::keys::chain;
use super::plan::{FaultKind, MS, Micros};
use super::world::{NO_PROCESS, Pid, QueuedEvent, World};

#[derive(Default)]
pub struct Operator {
    /// The reshare that the operator wants, until it succeeds.
    request: Option<ReshareRequest>,
    /// The members on which `reshare` has not been tried in this round.
    untried: Vec<MemberId>,
    /// The process that is executing the operator's command.
    busy: Option<Pid>,
    /// The earliest time for the next reshare.
    idle_until: Micros,
}

impl World {
    /// Checks the cluster, runs any commands that are due, and reschedules itself.
    pub fn operate(&mut self) {
        if self.faults_ended {
            return;
        }

        self.restart_new_holders();
        self.replace_removed_holders();
        let is_busy = self.operator.busy.is_some_and(|pid| self.processes.contains_key(&pid));
        if !is_busy && self.now >= self.operator.idle_until {
            self.reshare();
        }

        let delay = self.rng.between(5, 100) * MS;
        self.after(delay, QueuedEvent::Operate);
    }

    /// Restarts members that have received a share (see docs/membership.md), not always at once.
    fn restart_new_holders(&mut self) {
        for seat in 0..self.seats.len() {
            let Some(pid) = self.seats[seat].process else { continue };
            let is_chain_configured = self.home_at(seat).is_chain_configured();
            if is_chain_configured
                && !self.processes[&pid].has_chain_loaded
                && self.rng.per_mille(self.plan.rates.restart)
            {
                self.trace.log(self.now, pid, || "is restarted, to sign for the chain".to_owned());
                self.restart_process(pid);
            }
        }
    }

    /// A stopped member that no longer has a share cannot start again, so a new machine may replace
    /// it.
    fn replace_removed_holders(&mut self) {
        for member in self.plan.members() {
            let seat = self.own_seat(member);
            let has_left = self.home_at(seat).has_left();
            let is_down = self.seats[seat].process.is_none() && !self.seats[seat].starting;
            if has_left && is_down && self.is_within_fault_budget(member) && self.rng.per_mille(100)
            {
                self.replace(member);
            }
        }
    }

    /// Runs `cosigner reshare` on the next member. It is retried until it succeeds, even after an
    /// interruption.
    fn reshare(&mut self) {
        let request = match self.operator.request.clone() {
            Some(request) => request,
            None => self.next_request(),
        };

        if self.operator.untried.is_empty() {
            self.operator.untried = self.plan.members().into_iter().collect();
        }
        let next = self.rng.below(self.operator.untried.len() as u64);
        let member = self.operator.untried.swap_remove(usize::try_from(next).unwrap());
        let process = self.processes.values().find(|process| process.member == member);
        let Some((pid, share_manager)) =
            process.map(|process| (process.pid, process.share_maker()))
        else {
            return;
        };

        self.trace.log(self.now, pid, || format!("begins `reshare` for {request:?}"));
        self.operator.request = Some(request.clone());
        self.operator.busy = Some(pid);

        let handle = self.tasks.handle.clone();
        self.spawn(pid, async move {
            let result = match share_manager.approve_reshare(chain(), &request).await {
                Ok(_) => share_manager.reshare(chain(), &request, &|_| {}).await,
                Err(error) => Err(error),
            };
            handle.with(move |world| world.finish_reshare(pid, &result)).await;
        });
    }

    fn finish_reshare(&mut self, pid: Pid, result: &Result<ClusterKey, CustodyError>) {
        self.operator.busy = None;
        match result {
            Ok(key) => {
                let number = key.generation;
                self.trace.log(self.now, pid, || format!("`reshare` is done: generation {number}"));
                self.stats.reshares += 1;
                let request = self.operator.request.take();
                self.stats.holders_changed +=
                    u64::from(request.is_some_and(|request| request.changes_holders()));
                self.operator.untried.clear();
                self.pause_after_reshare();
            }
            Err(error) => {
                self.trace.log(self.now, pid, || format!("`reshare` ends: {error}"));
                self.follow_advice(error);
            }
        }
    }

    /// Follows the advice in the command's error.
    fn follow_advice(&mut self, error: &CustodyError) {
        match error {
            CustodyError::NotServing(members) => {
                for member in members {
                    let running = self.seats[self.own_seat(*member)].process;
                    if let Some(pid) = running {
                        self.restart_process(pid);
                    }
                }
            }
            CustodyError::AmbiguousThreshold { n, .. } => {
                if let Some(request) = &mut self.operator.request {
                    request.threshold = Some(n / 2 + 1);
                }
                self.operator.untried.clear();
            }
            CustodyError::NoSafePath => {
                self.operator.request = None;
                self.operator.untried.clear();
            }
            _ => {}
        }
    }

    /// Waits before the next reshare. Meanwhile, a disk may be rolled back to before this one.
    fn pause_after_reshare(&mut self) {
        let delay = self.rng.between(100, 1000) * MS;
        self.operator.idle_until = self.now + delay;
        if self.has_fault(FaultKind::RollBack) && self.rng.per_mille(600) {
            let at = self.rng.below(delay);
            self.run_after(at, Self::roll_back);
        }
    }

    /// Picks a reshare that keeps the holders, adds one, removes one, or does both.
    fn next_request(&mut self) -> ReshareRequest {
        let newest = self.homes.iter().max_by_key(|home| home.active_generation()).unwrap();
        let listed = newest.holders().into_iter();
        let holders: BTreeSet<MemberId> = listed.collect();
        let others: Vec<MemberId> = self.plan.members().difference(&holders).copied().collect();
        let holders: Vec<MemberId> = holders.into_iter().collect();

        let mut request = ReshareRequest::default();
        if !self.has_fault(FaultKind::HolderChanges) {
            return request;
        }

        if !others.is_empty() && self.rng.per_mille(800) {
            request.add.insert(self.rng.pick(&others));
        }
        if holders.len() > 2 && self.rng.per_mille(800) {
            let leaving = self.rng.pick(&holders);
            request.remove.insert(leaving);
            // The operator believes that the member is dead, but it is only partitioned.
            if self.rng.per_mille(700) {
                let duration = self.rng.between(500, 4000) * MS;
                self.cut_off(leaving, duration);
            }
        }

        request
    }

    /// Kills the process without a power cut. Its seat then starts a new one.
    fn restart_process(&mut self, pid: Pid) {
        self.kill(pid, false);
    }

    pub fn cut_off(&mut self, member: MemberId, duration: Micros) {
        let own = self.seats[self.own_seat(member)].machine;
        let others = (0..self.machines.len()).filter(|machine| *machine != own);
        let pairs = others.flat_map(|other| [(own, other), (other, own)]).collect();
        self.trace.log(self.now, NO_PROCESS, || {
            format!("member {member} is cut off for {} ms", duration / MS)
        });
        self.block(pairs, duration);
    }
}
