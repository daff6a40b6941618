//! Who runs the cosigners: he does what the program and its pages tell him, on any member, one thing after the other.

use std::collections::BTreeSet;
use std::sync::Arc;

use cosigner::custody::{CustodyError, Wish};
use cosigner::types::{ClusterKey, MemberId};

use super::keys::chain;
use super::plan::{MS, Micros, Trouble};
use super::world::{Event, Pid, World};

#[derive(Default)]
pub struct Operator {
    /// What he wants of the shares, until `reshare` has done it.
    wish: Option<Wish>,
    /// On which members he still runs it in this round.
    left: Vec<MemberId>,
    /// The process that carries out his command.
    busy: Option<Pid>,
    /// He wants nothing new before this.
    rests_until: Micros,
}

impl World {
    /// He looks after his cluster, and comes again.
    pub fn operate(&mut self) {
        if self.calm {
            return;
        }
        self.restart_who_joined();
        self.replace_who_left();
        let is_busy = self.operator.busy.is_some_and(|pid| self.processes.contains_key(&pid));
        if !is_busy && self.now >= self.operator.rests_until {
            self.reshare();
        }
        let pause = self.rng.between(5, 100) * MS;
        self.after(pause, Event::Operate);
    }

    /// Step 5 of docs/membership.md; not always at once.
    fn restart_who_joined(&mut self) {
        for seat in 0..self.seats.len() {
            let Some(pid) = self.seats[seat].process else { continue };
            let is_served = self.homes[self.seats[seat].home].keys.is_served;
            if is_served && !self.processes[&pid].serves && self.rng.chance(self.plan.rates.restart)
            {
                self.story.tell(self.now, pid, || "is restarted, to sign for the chain".to_owned());
                self.kill(pid, false);
            }
        }
    }

    /// Who has no share any more, and was stopped, does not start again: a new machine may take its place.
    fn replace_who_left(&mut self) {
        for member in self.plan.members() {
            let seat = self.own_seat(member);
            let home = self.seats[seat].home;
            let has_left = self.homes[home].keys.is_served && !self.homes[home].keys.is_holder();
            let is_down = self.seats[seat].process.is_none() && !self.seats[seat].starting;
            if has_left && is_down && self.may_fail(member) && self.rng.chance(100) {
                self.replace(member);
            }
        }
    }

    /// `cosigner reshare`, on one member after the other until it is done, and again if it ended in the middle.
    fn reshare(&mut self) {
        let wish = match self.operator.wish.clone() {
            Some(wish) => wish,
            None => self.next_wish(),
        };
        if self.operator.left.is_empty() {
            self.operator.left = self.plan.members().into_iter().collect();
        }
        let next = self.rng.below(self.operator.left.len() as u64);
        let member = self.operator.left.swap_remove(usize::try_from(next).unwrap());
        let process = self.processes.values().find(|process| process.member == member);
        let Some((pid, maker)) = process.map(|it| (it.pid, Arc::clone(&it.maker))) else { return };
        self.story.tell(self.now, pid, || format!("begins `reshare` for {wish:?}"));
        self.operator.wish = Some(wish.clone());
        self.operator.busy = Some(pid);
        let outside = self.tasks.outside.clone();
        self.spawn(pid, async move {
            let done = match maker.agree(chain(), &wish).await {
                Ok(_) => maker.renew(chain(), &wish, &|_| {}).await,
                Err(why) => Err(why),
            };
            outside.with(move |world| world.reshared(pid, &done)).await;
        });
    }

    fn reshared(&mut self, pid: Pid, done: &Result<ClusterKey, CustodyError>) {
        self.operator.busy = None;
        match done {
            Ok(key) => {
                let number = key.generation;
                self.story
                    .tell(self.now, pid, || format!("`reshare` is done: generation {number}"));
                self.figures.shares_renewed += 1;
                let wish = self.operator.wish.take();
                self.figures.holders_changed +=
                    u64::from(wish.is_some_and(|it| it.changes_holders()));
                self.operator.left.clear();
                self.rest();
            }
            Err(why) => {
                self.story.tell(self.now, pid, || format!("`reshare` ends: {why}"));
                self.heed(why);
            }
        }
    }

    /// What the program's answer says that he should do.
    fn heed(&mut self, why: &CustodyError) {
        match why {
            CustodyError::Idle(members) => {
                for member in members {
                    let running = self.seats[self.own_seat(*member)].process;
                    if let Some(pid) = running {
                        self.kill(pid, false);
                    }
                }
            }
            CustodyError::WhichThreshold { n, .. } => {
                let wish = self.operator.wish.as_mut();
                let _ = wish.map(|wish| wish.threshold = Some(n / 2 + 1));
                self.operator.left.clear();
            }
            CustodyError::NoWay => {
                self.operator.wish = None;
                self.operator.left.clear();
            }
            _ => {}
        }
    }

    /// After a change the disks of those that stay may go back behind it.
    fn rest(&mut self) {
        let rest = self.rng.between(100, 1000) * MS;
        self.operator.rests_until = self.now + rest;
        if self.has(Trouble::RollBack) && self.rng.chance(600) {
            let at = self.rng.below(rest);
            self.after(at, Event::Do(Box::new(Self::roll_back)));
        }
    }

    /// New shares for the same members, or others: one joins, one leaves, or both.
    fn next_wish(&mut self) -> Wish {
        let newest = self.homes.iter().max_by_key(|home| home.keys.in_force()).unwrap();
        let listed = newest.keys.cluster.keys()[chain()].verifying_shares.keys().copied();
        let holders: BTreeSet<MemberId> = listed.collect();
        let others: Vec<MemberId> = self.plan.members().difference(&holders).copied().collect();
        let holders: Vec<MemberId> = holders.into_iter().collect();
        let mut wish = Wish::default();
        if !self.has(Trouble::Holders) {
            return wish;
        }
        if !others.is_empty() && self.rng.chance(800) {
            wish.with.insert(self.rng.pick(&others));
        }
        if holders.len() > 2 && self.rng.chance(800) {
            let leaving = self.rng.pick(&holders);
            wish.without.insert(leaving);
            // It is taken for dead, and is not.
            if self.rng.chance(700) {
                self.cut_off(leaving);
            }
        }
        wish
    }

    fn cut_off(&mut self, member: MemberId) {
        let own = self.seats[self.own_seat(member)].machine;
        let others = (0..self.machines.len()).filter(|it| *it != own);
        let pairs = others.flat_map(|other| [(own, other), (other, own)]).collect();
        let time = self.rng.between(500, 4000) * MS;
        self.story.tell(self.now, 0, || format!("member {member} is cut off for {} ms", time / MS));
        self.block(pairs, time);
    }
}
