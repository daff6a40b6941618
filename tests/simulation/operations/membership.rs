//! Adds, replaces and removes members, with the commands that an approved change runs by itself:
//! `member add`, `certificate accept`, `reshare` and `member remove`.
//!
//! A change that fails stays unfinished. The operator continues it later, or withdraws it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cosigner::types::{Cluster, MemberId};
use cosigner_daemon::parts::MemberListUpdater;
use cosigner_daemon::{check_change, list_for, roster_of};
use cosigner_engine::custody::{Change, Machine, Role};
use cosigner_engine::protocol::{Certificates, Identity};
use cosigner_home::commands::provision::{listed_cosigner, write_joining};
use cosigner_home::commands::{MemberChange, NewMember};
use cosigner_home::config::render_cluster;
use cosigner_home::identities::write_certificates;
use cosigner_net::peer::Setup;

use super::Operator;
use super::steps::Step;
use crate::image::{recreate, write_private};
use crate::keys::{address_of, new_identity};
use crate::plan::{NORMAL_SKEW_MS, SECOND};
use crate::random::Rng;
use crate::setup::{HOOKS, write_minimal_settings};
use crate::world::World;

const MIN_MEMBERS: usize = 3;
const MAX_MEMBERS: usize = 5;

/// A restart interrupts a change, and a new holder must restart before the next key is reshared.
const MAX_ATTEMPTS: usize = 4;

/// The seed of a new machine's identity.
#[derive(Clone, Copy, Debug)]
pub struct JoinRequest(u64);

/// The arguments of `cosigner propose`.
#[derive(Clone, Debug)]
pub enum Proposal {
    Add(JoinRequest),
    Replace(BTreeMap<MemberId, JoinRequest>),
    Remove(BTreeSet<MemberId>),
}

#[derive(Clone)]
pub struct ApprovedChange {
    change: Change,
    /// The new machines. Those of a repeated proposal have run `join` long ago.
    waiting: Vec<JoinRequest>,
}

impl JoinRequest {
    fn identity(self) -> Identity {
        new_identity(&mut Rng::new(self.0))
    }
}

impl Proposal {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Add(_) => "propose --add",
            Self::Replace(_) => "propose --replace",
            Self::Remove(_) => "propose --remove",
        }
    }

    fn requests(&self) -> Vec<JoinRequest> {
        match self {
            Self::Add(request) => vec![*request],
            Self::Replace(requests) => requests.values().copied().collect(),
            Self::Remove(_) => Vec::new(),
        }
    }
}

impl Operator {
    pub(super) async fn change_members(&mut self) {
        if self.handle.with(|world| world.initial_key.is_whole()).await {
            return;
        }
        if self.unfinished.is_some() {
            return self.finish_or_withdraw().await;
        }
        if self.replace_lost_members().await {
            return;
        }

        let members = self.members().await;
        let member = self.rng.pick(&members);
        let proposal = match self.rng.below(3) {
            0 | 1 if members.len() < MAX_MEMBERS && self.rng.per_mille(600) => {
                Proposal::Add(JoinRequest(self.rng.next()))
            }
            0 | 1 if members.len() > MIN_MEMBERS => {
                if self.rng.per_mille(500) {
                    self.lose_machine(member).await;
                }
                Proposal::Remove([member].into())
            }
            _ if self.lose_machine(member).await => self.replacement([member].into()),
            _ => return,
        };
        self.run_playbook(vec![Step::Propose(proposal)]).await;
    }

    /// Replaces all listed members that have no machine, or removes them if they have no share.
    /// Returns `false` if there are none.
    pub(super) async fn replace_lost_members(&mut self) -> bool {
        let (list, members) =
            self.handle.with(|world| (world.newest_list(), world.members())).await;
        let lost = list.members().keys().filter(|member| !members.contains(member));
        let (holders, others): (BTreeSet<_>, BTreeSet<_>) =
            lost.partition(|member| list.signers().contains(member));

        let is_any_lost = !holders.is_empty() || !others.is_empty();
        if !others.is_empty() {
            self.run_playbook(vec![Step::Propose(Proposal::Remove(others))]).await;
        }
        if !holders.is_empty() {
            let replacement = self.replacement(holders);
            self.run_playbook(vec![Step::Propose(replacement)]).await;
        }
        is_any_lost
    }

    fn replacement(&mut self, members: BTreeSet<MemberId>) -> Proposal {
        Proposal::Replace(
            members.into_iter().map(|id| (id, JoinRequest(self.rng.next()))).collect(),
        )
    }

    /// Returns whether the change is complete.
    pub(super) async fn propose(&mut self, proposal: Proposal, is_repeated: bool) -> bool {
        if self.unfinished.is_some() {
            return false;
        }

        let waiting = if is_repeated { Vec::new() } else { proposal.requests() };
        self.wait_until(World::are_all_running).await;
        let Some(change) = self.handle.with(move |world| world.approve_proposal(&proposal)).await
        else {
            return false;
        };
        self.unfinished = Some(ApprovedChange { change, waiting });
        // Some operators turn to other procedures while a change is waiting for a retry.
        let attempts = self.rng.pick(&[1, MAX_ATTEMPTS, MAX_ATTEMPTS]);
        self.continue_change(attempts).await
    }

    pub(super) async fn finish_or_withdraw(&mut self) {
        let Some(ApprovedChange { change, .. }) = self.unfinished.clone() else { return };
        let is_complete = self.continue_change(MAX_ATTEMPTS).await;
        self.count("continue a membership change", is_complete).await;

        if self.unfinished.take().is_some() {
            self.handle.with(move |world| world.withdraw_change(&change)).await;
        }
    }

    async fn continue_change(&mut self, attempts: usize) -> bool {
        let approved = self.unfinished.clone().unwrap();
        for _ in 0..attempts {
            self.wait_until(World::are_all_running).await;
            if self.attempt_change(&approved).await.is_some() {
                self.unfinished = None;
                self.handle.with(move |world| world.finish_change(&approved.change)).await;
                self.back_up_all().await;
                return true;
            }

            self.handle.with(World::reload_where_due).await;
            self.handle.sleep(SECOND).await;
        }
        false
    }

    async fn attempt_change(&mut self, approved: &ApprovedChange) -> Option<()> {
        let change = &approved.change;
        let owned = change.clone();
        let list = self.handle.with(move |world| world.check_on_members(&owned)).await?;

        let joining = change.machines.iter().filter(|machine| machine.role == Role::Joins);
        let joining = Vec::from_iter(joining.map(new_member));
        if !joining.is_empty() {
            let current = change.before.members.keys().copied().collect();
            self.edit_member_lists(current, MemberChange::Add(joining)).await?;
        }

        let owned = approved.clone();
        self.handle.with(move |world| world.admit_machines(&owned)).await?;
        self.wait_until(World::is_settled).await;

        let leader = change.leader(&list)?;
        for chain in change.thresholds.keys() {
            self.reshare_on(leader, chain.clone(), change.reshare_request(chain)).await?;
        }
        self.handle.with(World::reload_where_due).await;

        if !change.leaving.is_empty() {
            let removal = MemberChange::Remove(change.leaving.iter().copied().collect());
            self.edit_member_lists(change.staying(), removal).await?;
        }
        Some(())
    }

    async fn edit_member_lists(
        &self,
        members: BTreeSet<MemberId>,
        change: MemberChange,
    ) -> Option<()> {
        for member in members {
            let change = change.clone();
            let edit = self.run_in_process(member, move |own| {
                let Setup { cluster, certificates, .. } = &**own.setup();
                let is_done =
                    change.apply(&cluster.borrow(), &certificates.borrow(), member) == Ok(None);
                let updater = MemberListUpdater::new(own.share_maker(), Arc::clone(own.setup()));
                async move { if is_done { Ok(()) } else { updater.change(change).await.map(drop) } }
            });
            edit.await?;
        }
        Some(())
    }
}

fn new_member(machine: &Machine) -> NewMember {
    NewMember { address: machine.address.clone(), certificate: machine.certificate }
}

impl World {
    /// The member list with the highest serial.
    pub(super) fn newest_list(&self) -> Cluster {
        let lists = self.member_homes().filter_map(|home| home.cluster());
        Cluster::clone(&lists.max_by_key(|list| list.serial()).unwrap())
    }

    fn are_all_running(&self) -> bool {
        let is_ready = |member| {
            let process = self.process_of(member);
            process.is_some_and(|own| own.engine.snapshot().recovery.is_none())
        };
        self.members().into_iter().all(is_ready)
    }

    fn certificates_on(&self, member: MemberId) -> Option<Certificates> {
        Some(self.process_of(member)?.setup().certificates.borrow().clone())
    }

    /// Builds the change on a random member, and returns it if all members approve it.
    fn approve_proposal(&mut self, proposal: &Proposal) -> Option<Change> {
        let proposer = self.random_member();
        let known = self.certificates_on(proposer)?;
        let is_addition = matches!(proposal, Proposal::Add(_));
        let list = list_for(&self.home_of(proposer).dir, is_addition).unwrap();

        let machine = |member, role, request: &JoinRequest| Machine {
            member,
            role,
            address: address_of(member),
            certificate: request.identity().pin(),
        };
        let (machines, leaving) = match proposal {
            Proposal::Add(request) => {
                let id = u64::from(list.members().keys().next_back()?.get()) + 1;
                (vec![machine(MemberId::new(id).ok()?, Role::Joins, request)], BTreeSet::new())
            }
            Proposal::Replace(requests) => {
                let replace =
                    |(member, request): (&_, _)| machine(*member, Role::Replaces, request);
                (requests.iter().map(replace).collect(), BTreeSet::new())
            }
            Proposal::Remove(members) => (Vec::new(), members.clone()),
        };

        let size = (list.members().len() + usize::from(is_addition)).checked_sub(leaving.len())?;
        let majority = u16::try_from(size / 2 + 1).ok().filter(|_| size >= MIN_MEMBERS)?;
        let threshold = (!matches!(proposal, Proposal::Replace(_))).then_some(majority);
        let change = Change::new(&list, roster_of(&list, &known), machines, leaving, threshold);
        let change = self.log_refusal("propose", change)?;
        self.check_on_members(&change).map(|_| change)
    }

    /// Returns a member's list, if all members that keep their machine are running and accept the
    /// change.
    fn check_on_members(&self, change: &Change) -> Option<Cluster> {
        let mut list = None;
        for member in change.staying().into_iter().filter(|member| !change.is_new(*member)) {
            let known = self.certificates_on(member)?;
            let home = &self.home_of(member).dir;
            self.log_refusal("approve", check_change(home, member, &known, change))?;
            list = home.cluster().ok();
        }
        list
    }

    /// Accepts the replacements' certificates on all members, and then lets the new machines join.
    fn admit_machines(
        &mut self,
        ApprovedChange { change, waiting }: &ApprovedChange,
    ) -> Option<()> {
        self.check_on_members(change)?;
        let current = Vec::from_iter(change.staying().into_iter().filter(|id| !change.is_new(*id)));
        for member in &current {
            let pid = self.process_of(*member)?.pid;
            self.change_certificates(pid, |known| {
                for machine in change.machines.iter().filter(|it| it.role == Role::Replaces) {
                    known.accept(machine.member, machine.certificate).unwrap();
                }
            });
        }

        for (machine, request) in change.machines.iter().zip(waiting) {
            let is_used = self.homes.iter().any(|home| home.identity == machine.certificate);
            if !is_used && !self.members().contains(&machine.member) {
                self.join(machine.member, &request.identity(), current[0]);
            }
        }
        self.pids().into_iter().for_each(|pid| self.dial_all(pid));
        Some(())
    }

    /// Sets up a new machine with what `cosigner join` gets from this peer.
    fn join(&mut self, member: MemberId, identity: &Identity, peer: MemberId) {
        let (list, known) = (self.home_of(peer).cluster().unwrap(), self.certificates_on(peer));
        let machine = self.add_machine(NORMAL_SKEW_MS);
        let seat = self.add_seat(member, machine, false);
        let home = &mut self.homes[self.seats[seat].home];
        home.identity = identity.pin();

        let dir = &home.dir;
        recreate(dir.root());
        write_private(&dir.cluster_toml(), render_cluster(&list).as_bytes());
        write_certificates(dir, &list, &known.unwrap()).unwrap();
        let cosigner = listed_cosigner(&list, member).unwrap();
        write_joining(dir, &cosigner, identity, &list, dir.now(), HOOKS).unwrap();
        write_minimal_settings(dir, member);

        self.trace.log(self.now, 0, || format!("a new machine joins as member {member}"));
        self.oracle.note_rollback(member, self.seats[seat].home);
        self.start_later(seat);
    }

    fn withdraw_change(&mut self, change: &Change) {
        for pid in self.pids() {
            self.processes[&pid].share_maker().clear_approvals();
            self.change_certificates(pid, |known| {
                for Machine { member, certificate, .. } in &change.machines {
                    if known.get(*member).is_some_and(|pins| pins.next == Some(*certificate)) {
                        known.cancel(*member).unwrap();
                    }
                }
            });
        }
    }

    /// Destroys the machines that have left, and checks the effect of the change.
    fn finish_change(&mut self, change: &Change) {
        for member in &self.members() & &change.leaving {
            self.destroy(member);
        }
        // The settled holders know all that those members have signed.
        self.faulty = self.faulty.filter(|(member, _)| !change.leaving.contains(member));

        let staying = change.staying();
        let has_effect = |member: &MemberId| {
            let home = self.home_of(*member);
            let list = home.cluster().unwrap();
            let has_share = |(chain, threshold): (_, &u16)| {
                let key = &list.keys()[chain];
                let is_holder = |id: &MemberId| key.verifying_shares.contains_key(id);
                key.threshold.unwrap().t() == *threshold
                    && change.reshare_request(chain).add.iter().all(is_holder)
                    && (home.has_key(chain) || !is_holder(member))
            };
            list.members().keys().eq(&staying) && change.thresholds.iter().all(has_share)
        };
        if !staying.iter().all(has_effect) {
            self.report_violation("a completed membership change has its stated effect", None);
        }
    }
}
