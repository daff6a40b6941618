//! Who takes, gives and wipes which shares, and what proves a disk.

use std::time::Instant;

use super::state::{
    Answer, Disk, GENERATIONS, Generation, Generations, Mark, Marks, Member, Seat, State,
};

/// What can be taken out of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Any signers of one generation and of the next have a member in common.
    Neighbours,
    /// The next one keeps as many members as sign.
    EnoughStay,
    /// Other members get shares only when all that stay have settled the change before.
    OneChange,
    /// Whoever joins, and whoever settles a change, continues from the highest mark of all others.
    MarksLearnt,
    /// Only a proven member takes part in a change of members.
    ProvenTakesPart,
    /// Only a proven member tells its mark for that.
    ProvenTellsMark,
    /// A generation is put in force only when all its members hold it.
    AllHold,
    /// Earlier shares are wiped only when all members have the new ones in force.
    AllUse,
    /// While the same members can sign as before, n − ⌊n/2⌋ of them have to say so.
    EnoughAnswers,
    /// Else all that can have signed have to answer.
    AllAnswer,
    /// Until a change is settled, so can those that had shares before it.
    FormerAsked,
    /// An answer that names nobody is none of those that say so.
    EmptyDisagrees,
    /// A member that has joined answers with what it holds now, also before it serves the chain.
    JoinedTells,
    /// A state recovery gives up shares that are over.
    FormerOver,
    /// As soon as one member more says so than may lie, and not later.
    NoMoreThanNeeded,
    /// And not earlier.
    OneMoreThanLie,
}

/// Which members hold the shares of a generation, and how many sign.
#[derive(Clone, Copy, Debug)]
pub struct List {
    pub members: &'static [Member],
    pub threshold: usize,
}

impl List {
    /// The members, as a bit each.
    fn bits(&self) -> u8 {
        self.members.iter().fold(0, |all, member| all | 1 << member)
    }

    /// One more than may lie, but no more than answer where as many are down as may be.
    fn limit_tellers(&self) -> usize {
        let count = self.members.len();
        (2 * self.threshold - count).min(count - self.threshold + 1)
    }
}

/// What of a disk goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Files {
    All,
    /// The watermark alone.
    Mark,
}

#[derive(Clone, Copy, Debug)]
pub struct Handover {
    /// One list for each generation.
    pub lists: &'static [List],
    /// How often member 0 may start anew.
    pub reboots: u8,
    /// The first time its disk goes back, if only to what it was a moment ago.
    pub goes_back: Option<Files>,
    /// Whether another member may stop for ever.
    pub stops: bool,
    /// It says and signs whatever suits.
    pub liar: Option<Member>,
    /// All that a change takes is done in one step, and whoever leaves hears nothing of it.
    pub at_once: bool,
    /// It has joined a moment ago, and serves the chain from its next start.
    pub joined: Option<Member>,
    /// It is of a release that answers with what it read at its last start.
    pub is_early_release: bool,
    pub without: Option<Condition>,
    /// When the search is given up.
    pub until: Option<Instant>,
}

/// Stands for sessions without member 0.
const ANY: u8 = 1 << 7;

impl Handover {
    pub const fn until(self, until: Option<Instant>) -> Self {
        Self { until, ..self }
    }

    pub fn keeps(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    pub fn members(&self) -> usize {
        let all = self.lists.iter().flat_map(|list| list.members);
        all.max().map_or(0, |highest| highest + 1)
    }

    pub fn all(
        &self,
        state: &State,
        generation: Generation,
        of: impl Fn(&Seat) -> Generations,
    ) -> bool {
        let mut members = self.lists[generation].members.iter();
        members.all(|member| of(&state.seats[*member]).has(generation))
    }

    /// Whether others have shares than in the generation before.
    pub fn is_change(&self, generation: Generation) -> bool {
        generation > 0 && self.lists[generation].bits() != self.lists[generation - 1].bits()
    }

    /// Whether anybody continues from the marks of those that hold this generation and no other.
    fn asks_marks(&self, generation: Generation) -> bool {
        let members = |generation: Generation| self.lists.get(generation).map_or(0, List::bits);
        self.is_change(generation) || members(generation + 1) & !members(generation) != 0
    }

    /// Whether a member gives shares of a generation now.
    pub fn gives(&self, state: &State, member: Member, generation: Generation) -> bool {
        let seat = &state.seats[member];
        let is_used = generation == 0
            || self.all(state, generation, |seat| seat.has_held)
            || !self.keeps(Condition::AllHold);
        seat.disk.held.has(generation)
            && !seat.has_stopped
            && !seat.is_idle
            && is_used
            && (member != 0 || state.is_proven)
    }

    /// Whether a member has part in a change now.
    pub fn takes_part(&self, state: &State, member: Member) -> bool {
        member != 0 || state.is_proven || !self.keeps(Condition::ProvenTakesPart)
    }

    /// What follows at once: what each member would tell the others, and every share that it would give for its mark.
    pub fn tell_all(&self, state: &mut State) {
        for member in 0..state.seats.len() {
            let takes_part = self.takes_part(state, member);
            let tells_mark = takes_part || !self.keeps(Condition::ProvenTellsMark);
            self.tell(&mut state.seats[member], takes_part, tells_mark);
        }
        for generation in 0..self.lists.len() {
            let next = generation + 1;
            let is_over = next == self.lists.len() || self.all(state, next, |seat| seat.has_held);
            if is_over && self.all(state, generation, |seat| seat.has_settled) {
                // Nobody asks for these marks any more.
                state.seats.iter_mut().for_each(|seat| seat.told[generation] = Marks::default());
            }
            let gives = |member: &Member| self.gives(state, *member, generation);
            let givers: Vec<Member> = (0..state.seats.len()).filter(gives).collect();
            givers.into_iter().for_each(|member| give(state, member, generation));
        }
        for content in 0..2 {
            state.signed[content] |=
                (0..self.lists.len()).any(|generation| self.signs(state, generation, content));
        }
        forget(state);
    }

    fn tell(&self, seat: &mut Seat, takes_part: bool, tells_mark: bool) {
        let Seat { disk, told, has_held, has_used, has_settled, has_stopped, .. } = seat;
        if *has_stopped {
            return;
        }
        for generation in (1..self.lists.len()).filter(|it| disk.held.has(*it)) {
            *has_held = has_held.and(generation);
            if disk.in_force >= generation {
                *has_used = has_used.and(generation);
            }
        }
        let present = disk.in_force;
        if disk.held == Generations::only(present) {
            if tells_mark && self.asks_marks(present) {
                told[present] = told[present].and(disk.mark);
            }
            if takes_part && disk.is_settled {
                *has_settled = has_settled.and(present);
            }
        }
    }

    /// Whether enough shares fit into one session.
    fn signs(&self, state: &State, generation: Generation, content: usize) -> bool {
        let [first, others @ ..] = state.seats.as_slice() else { return false };
        let List { members, threshold } = self.lists[generation];
        let liars = usize::from(self.liar.is_some_and(|liar| members.contains(&liar)));
        let count = |lives: u8| {
            let gives = |seat: &&Seat| seat.given[generation][content] & lives != 0;
            others.iter().filter(gives).count() + liars
        };
        let own = first.given[generation][content];
        let mut with_first = (0..7).filter(|life| own & 1 << life != 0);
        count(ANY) >= threshold || with_first.any(|life| count(1 << life) + 1 >= threshold)
    }

    /// The marks with which a member may take a share of a generation.
    pub fn may_take(&self, state: &State, member: Member, generation: Generation) -> Marks {
        let own = state.seats[member].disk;
        let [last, next] = [generation - 1, generation].map(|it| self.lists[it]);
        // As many as sign make the new shares out of those in force.
        let deals = |it: &&Member| {
            let stays = next.members.contains(it) || !self.keeps(Condition::EnoughStay);
            stays && state.seats[**it].has_used.has(generation - 1)
        };
        if last.members.iter().filter(deals).count() < last.threshold {
            return Marks::default();
        }
        let is_free = !self.is_change(generation) && next.threshold >= last.threshold;
        if is_free || !self.keeps(Condition::OneChange) {
            return Marks::one(own.mark);
        }
        let is_settled = |it: &Member| {
            !last.members.contains(it) || state.seats[*it].has_settled.has(generation - 1)
        };
        let joins = !last.members.contains(&member);
        let is_fit = match joins {
            true => own.held.is_empty(),
            false => own.is_settled && own.held == Generations::only(generation - 1),
        };
        let mut others = next.members.iter().filter(|other| **other != member);
        if !is_fit || !self.takes_part(state, member) || !others.all(is_settled) {
            return Marks::default();
        }
        if joins { self.learnt(state, member, generation - 1) } else { Marks::one(own.mark) }
    }

    /// The marks from which a member may continue when all of a generation have told theirs, and hold no other.
    pub fn learnt(&self, state: &State, member: Member, generation: Generation) -> Marks {
        let own = Marks::one(state.seats[member].disk.mark);
        let others = self.lists[generation].members.iter().filter(|other| **other != member);
        let told = others.map(|other| state.seats[*other].told[generation]);
        let learnt = told.fold(own, Marks::with);
        let nothing = learnt == Marks::default();
        if nothing || self.keeps(Condition::MarksLearnt) { learnt } else { own }
    }

    /// The mark from which all continue after a change that is made in one step; `None` if it cannot be made.
    pub fn changed(&self, state: &State, generation: Generation) -> Option<Mark> {
        let [last, next] = [generation - 1, generation].map(|it| self.lists[it]);
        let joins = next.bits() & !last.bits() != 0;
        let told = last.members.iter().filter(|it| joins || next.members.contains(it));
        let holds = |it: &&Member| state.seats[**it].disk.held == Generations::only(generation - 1);
        if !state.is_proven || !told.clone().all(|it| holds(&it)) {
            return None;
        }
        Some(told.fold(Mark::Nothing, |mark, it| mark.with(state.seats[*it].disk.mark)))
    }

    /// What a member answers to a state recovery.
    pub fn answer(&self, seat: &Seat) -> Answer {
        let Seat { disk, is_idle, .. } = seat;
        let nothing = Answer {
            mark: Mark::Nothing,
            known: Generations::default(),
            is_changing: false,
            over: 0,
        };
        if *is_idle && (self.is_early_release || !self.keeps(Condition::JoinedTells)) {
            return nothing;
        }
        let is_left = disk.held.is_empty();
        let mut known = if is_left { disk.held } else { disk.held.and(disk.in_force) };
        let changes = (0..=disk.in_force).rev().find(|it| self.is_change(*it));
        if let Some(change) =
            changes.filter(|_| !disk.is_settled && self.keeps(Condition::FormerAsked))
        {
            known = known.and(change - 1);
        }
        let has_others = (0..self.lists.len())
            .any(|it| known.has(it) && self.lists[it].bits() != self.signers(known));
        let is_changing = is_left && disk.in_force > 0 || has_others || !disk.is_settled;
        let over = if is_changing { disk.in_force } else { changes.unwrap_or(0) };
        Answer { mark: disk.mark, known, is_changing, over }
    }

    /// The members of some generations, as a bit each.
    fn signers(&self, known: Generations) -> u8 {
        let known = (0..self.lists.len()).filter(|it| known.has(*it));
        known.fold(0, |all, it| all | self.lists[it].bits())
    }

    /// What member 0 may learn: a mark, and before which generation its shares are over, for each choice of answers that
    /// prove its disk.
    pub fn proofs(&self, state: &State) -> Vec<(Mark, Generation)> {
        let own = self.answer(&state.seats[0]);
        let lie = Answer { mark: Mark::Nothing, is_changing: false, over: 0, ..own };
        let mut all: Vec<Vec<(Member, Answer)>> = vec![Vec::new()];
        for (member, seat) in state.seats.iter().enumerate().skip(1) {
            let lies = [lie, Answer { over: self.lists.len(), ..lie }];
            let is_liar = self.liar == Some(member);
            let answers = lies.iter().filter(|_| is_liar).chain(&seat.answer);
            let with = |answer: &Answer| {
                let answer = *answer;
                all.iter().map(move |told| [told.as_slice(), &[(member, answer)]].concat())
            };
            let more: Vec<_> = answers.flat_map(with).collect();
            all.extend(more);
        }
        all.retain(|told| self.is_enough(&own, told));
        let mut proofs: Vec<_> =
            all.iter().map(|told| self.adopt(&state.seats[0].disk, told)).collect();
        proofs.sort_unstable();
        proofs.dedup();
        proofs
    }

    fn is_enough(&self, own: &Answer, told: &[(Member, Answer)]) -> bool {
        let signers = self.signers(own.known);
        let count = signers.count_ones() as usize;
        let agrees = |(member, answer): &&(Member, Answer)| {
            let named = self.signers(answer.known);
            let is_same =
                named == signers || (named == 0 && !self.keeps(Condition::EmptyDisagrees));
            is_same && !answer.is_changing && signers & 1 << member != 0
        };
        let few = count - count / 2 - usize::from(!self.keeps(Condition::EnoughAnswers));
        if !own.is_changing && told.iter().filter(agrees).count() >= few {
            return true;
        }
        if !self.keeps(Condition::AllAnswer) {
            return told.len() >= few;
        }
        let known = told.iter().fold(signers, |all, (_, answer)| all | self.signers(answer.known));
        let heard = told.iter().fold(1, |all, (member, _)| all | 1 << member);
        known != 0 && known & !heard == 0
    }

    fn adopt(&self, own: &Disk, told: &[(Member, Answer)]) -> (Mark, Generation) {
        let mark = told.iter().fold(own.mark, |mark, (_, answer)| mark.with(answer.mark));
        let mut over: Vec<Generation> = told.iter().map(|(_, answer)| answer.over).collect();
        over.sort_unstable_by(|one, other| other.cmp(one));
        let held = (0..self.lists.len()).filter(|it| own.held.has(*it));
        let tellers = held.map(|it| self.lists[it].limit_tellers()).min().unwrap_or(1);
        let tellers = match () {
            () if !self.keeps(Condition::FormerOver) => usize::MAX,
            () if !self.keeps(Condition::NoMoreThanNeeded) => tellers + 1,
            () if !self.keeps(Condition::OneMoreThanLie) => 1,
            () => tellers,
        };
        (mark, over.get(tellers - 1).copied().unwrap_or(0))
    }
}

/// A member gives the shares for what it has agreed to, to every session that it accepts.
fn give(state: &mut State, member: Member, generation: Generation) {
    let State { seats, lives, signed, .. } = state;
    let Seat { disk: Disk { mark: Mark::Content(content), life, .. }, given, .. } =
        &mut seats[member]
    else {
        return;
    };
    let content = usize::from(*content);
    if signed[content] {
        return;
    }
    for (place, named) in lives.iter().enumerate() {
        let is_accepted = if member == 0 { named == life } else { named >= life };
        if is_accepted {
            given[generation][content] |= 1 << place | ANY;
        }
    }
}

/// Leaves out what can make no difference any more, so that fewer states differ.
fn forget(state: &mut State) {
    let State { seats, lives, signed, .. } = state;
    let Some((first, others)) = seats.split_first_mut() else { return };
    let present = 1 << (lives.len() - 1);
    for generation in 0..GENERATIONS {
        for (content, is_signed) in signed.iter().enumerate() {
            let own = &mut first.given[generation][content];
            *own = if *is_signed { 0 } else { *own };
            for other in &mut *others {
                // A life that is over gives nothing more.
                let given = &mut other.given[generation][content];
                *given = if *is_signed { 0 } else { *given & (*own | present | ANY) };
            }
        }
    }
}
