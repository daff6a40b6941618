//! What the operator does to a cosigner that he has stopped: `cosigner state …` and `cosigner member replace`.

use cosigner::types::{Height, MemberId};
use cosigner::watermark::{
    self, BootRecord, FileCondition, KeyState, Tag, WatermarkFile, peek, transition,
};

use super::home::forget_memory;
use super::keys::chain;
use super::plan::{MS, Trouble};
use super::start::owner;
use super::world::{Event, Pid, World};

/// A hand-over to another signer, which begins when all members have the limit.
#[derive(Default)]
pub struct HandOver {
    /// The members sign up to this height; without one, they have exported their state.
    ceiling: Option<Height>,
    /// Instead of exporting, they take the chain out of their settings.
    takes_out: bool,
    has_begun: bool,
}

impl World {
    /// `state raise`, above the chain.
    pub fn raise(&mut self) {
        // After an export, or while the old signer signs, that would say that the other signer has stopped, as the command warns.
        let is_exported = self.hand_over.has_begun && self.hand_over.ceiling.is_none();
        if is_exported || (self.has(Trouble::OldSigner) && self.old_signer.last.is_none()) {
            return;
        }
        let (member, above) = (self.any_member(), self.rng.between(1, 3));
        let height = self.highest() + i64::try_from(above).unwrap();
        let event = watermark::Event::Raise(Height::new(height).unwrap(), FileCondition::Current);
        if self.change_watermark(member, event) {
            self.story.tell(self.now, 0, || format!("member {member} is raised to {height}"));
        }
    }

    /// `state ceiling`, `state export` or taking the chain out, on one member after the other. The backups are from before that.
    pub fn hand_over(&mut self) {
        if std::mem::replace(&mut self.hand_over.has_begun, true) {
            return;
        }
        for member in self.plan.members() {
            let home = &self.homes[self.seats[self.own_seat(member)].home];
            self.copies.push((member, home.copy()));
        }
        if self.rng.chance(500) {
            self.hand_over.ceiling = Height::new(self.highest() + 2).ok();
        } else if !self.dealt.is_whole() && !self.has(Trouble::Holders) {
            self.hand_over.takes_out = self.rng.chance(500);
        }
        self.limit_next();
    }

    /// Sets the limit on a member that lacks it, as `state show` says. When none does, the other signer begins.
    fn limit_next(&mut self) {
        if self.calm {
            return;
        }
        let HandOver { ceiling, takes_out, .. } = self.hand_over;
        let lacks = |member: &MemberId| {
            let home = &self.homes[self.seats[self.own_seat(*member)].home];
            match peek(&home.dir, chain(), &self.dealt.key.id) {
                Ok(stored) if ceiling.is_some() => stored.record.set_ceiling() != ceiling,
                Ok(stored) if takes_out => home.keys.is_served || stored.record.state().is_active(),
                Ok(stored) => stored.record.state() != KeyState::HandedOver,
                // Who never had a share has no watermark, or gets it with the next one.
                Err(_) => home.keys.is_served,
            }
        };
        let Some(member) = self.plan.members().into_iter().find(lacks) else {
            let above = ceiling.map_or_else(|| self.highest(), Height::get);
            self.figures.handed_over_keys += 1;
            self.story.tell(self.now, 0, || format!("another signer begins above {above}"));
            self.oracle.elsewhere_above = Some(above);
            return self.roll_back_in_turn();
        };
        let is_set = match ceiling {
            Some(_) => self.change_watermark(member, watermark::Event::SetCeiling(ceiling)),
            None if takes_out => self.take_out(member),
            None => self.change_watermark(member, watermark::Event::HandOver),
        };
        self.story
            .tell(self.now, 0, || format!("member {member} hands over at {ceiling:?}: {is_set}"));
        let pause = self.rng.between(10, 200) * MS;
        self.after(pause, Event::Do(Box::new(Self::limit_next)));
    }

    /// The last member takes the chain out. The others have to keep signing.
    pub fn leave_out(&mut self) {
        let Some(member) = self.plan.members().pop_last() else { return };
        let is_served = self.homes[self.seats[self.own_seat(member)].home].keys.is_served;
        if is_served && self.take_out(member) {
            self.story.tell(self.now, 0, || format!("member {member} leaves the chain out"));
        }
    }

    /// Restarts a member without the chain in its settings.
    fn take_out(&mut self, member: MemberId) -> bool {
        let is_out = self.change_watermark(member, watermark::Event::LeaveOut);
        let home = self.seats[self.own_seat(member)].home;
        self.homes[home].keys.is_served &= !is_out;
        self.figures.taken_out += u64::from(is_out);
        is_out
    }

    /// A limit is lost only if several disks forget it, one after the other.
    fn roll_back_in_turn(&mut self) {
        if !self.calm {
            self.roll_back();
            let pause = self.rng.between(300, 900) * MS;
            self.after(pause, Event::Do(Box::new(Self::roll_back_in_turn)));
        }
    }

    /// Changes a watermark file as a command does: the next start asks the others.
    fn change_watermark(&mut self, member: MemberId, event: watermark::Event<'_>) -> bool {
        let seat = self.own_seat(member);
        self.stop(seat);
        let now = self.wall(seat);
        let home = &mut self.homes[self.seats[seat].home];
        let own = home.watermark().map(|stored| stored.record);
        let Ok(next) = transition(own.as_ref(), event, now) else { return false };
        let Ok((mut file, ..)) = WatermarkFile::open(&home.dir, chain(), &self.dealt.key.id) else {
            return false;
        };
        let boot_records = &self.machines[self.seats[seat].machine].boot_records;
        if let Ok(boot_record) = BootRecord::open(boot_records, &owner(member)) {
            boot_record.disown().unwrap();
        }
        home.incarnations.tag = None;
        let written = file.commit(&next);
        drop(file);
        self.expect(seat, Some(false));
        self.look_at_disk(self.seats[seat].home);
        written.is_ok()
    }

    fn stop(&mut self, seat: usize) {
        match self.seats[seat].process {
            Some(pid) => self.kill(pid, false),
            None => self.start_later(seat),
        }
    }

    /// `state trust-disk`, where a start waits for others and nothing has happened to the disk.
    pub fn trust_disk(&mut self) {
        let waits = |world: &Self, member: MemberId| {
            let process =
                world.seats[world.own_seat(member)].process.map(|it| &world.processes[&it]);
            process.is_some_and(|process| {
                let since = process.fenced_at.is_some_and(|at| at + 300 * MS < world.now);
                since && process.engine.snapshot().recovery.is_some()
            })
        };
        let members = self.plan.members().into_iter();
        let waiting = members.filter(|it| waits(self, *it) && !self.is_faulty(*it));
        let Some(member) = waiting.collect::<Vec<MemberId>>().pop() else { return };
        let seat = self.own_seat(member);
        self.stop(seat);
        let (home, tag) = (self.seats[seat].home, Tag(self.rng.bytes()));
        let boot_records = &self.machines[self.seats[seat].machine].boot_records;
        let Ok(boot_record) = BootRecord::open(boot_records, &owner(member)) else { return };
        let home = &mut self.homes[home];
        let disk = home.sequences(home.incarnations.seq);
        if home.incarnations.lost || boot_record.contradicts(&disk).is_some() {
            return;
        }
        home.incarnations.prove(tag);
        home.incarnations.trusted = true;
        drop(boot_record.begin(&tag, &home.sequences(home.incarnations.seq)).unwrap());
        self.expect(seat, None);
        self.figures.trusted += 1;
        self.story.tell(self.now, 0, || format!("the disk of member {member} is trusted"));
    }

    /// `state rejoin`: `state/` is lost, and `keys/` are not.
    pub fn rejoin(&mut self) {
        let Some(member) = self.fallible() else { return };
        let (seat, own) = (self.own_seat(member), self.rng.incarnation(1));
        self.stop_for_fault(seat, member);
        self.homes[self.seats[seat].home].lose_state(own);
        self.figures.rejoined += 1;
        self.story.tell(self.now, 0, || format!("member {member} has lost its state, and rejoins"));
        self.begin_anew(seat, member);
    }

    /// A machine is lost with its keys.
    pub fn lose_machine(&mut self) {
        match self.fallible() {
            Some(member) if !self.has_stale_share() => self.replace(member),
            _ => {}
        }
    }

    /// `member replace`: an empty machine with the member list of another one. The former machine is destroyed.
    pub fn replace(&mut self, member: MemberId) {
        let (seat, own) = (self.own_seat(member), self.rng.incarnation(1));
        self.stop_for_fault(seat, member);
        let others = self.homes.iter().filter(|home| home.member != member);
        let newest = others.max_by_key(|home| home.keys.cluster.serial()).unwrap();
        let list = newest.keys.cluster.clone();
        self.homes[self.seats[seat].home].empty(list, own);
        // A copy of it that ran there is gone with it.
        let machine = self.seats[seat].machine;
        let there = self.processes.iter().filter(|(_, it)| self.seats[it.seat].machine == machine);
        for pid in there.map(|(pid, _)| *pid).collect::<Vec<Pid>>() {
            self.kill(pid, false);
        }
        forget_memory(&self.machines[machine].boot_records);
        self.figures.replaced += 1;
        self.story.tell(self.now, 0, || format!("a new machine becomes member {member}"));
        self.begin_anew(seat, member);
    }

    fn begin_anew(&mut self, seat: usize, member: MemberId) {
        self.expect(seat, Some(false));
        self.oracle.rolled_back(member, self.seats[seat].home);
        self.start_later(seat);
    }
}
