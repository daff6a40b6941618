//! Every step that may be next, and what it does.

use std::fmt;
use std::hash::{Hash, Hasher};

use cosigner_core::watermark::{Event, FileCondition};
use stateright::{Model, Property};

use super::{AnotherSigner, Condition, HIGHEST, List, Member, Way};
use crate::key::{self, Height, Key, apply, subsets};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Loss {
    /// The machine reboots, with its disk as it was.
    Nothing,
    /// The disk goes back to the beginning.
    Older,
    /// The state is lost, and made anew.
    All,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub disks: Vec<Key>,
    /// The same may happen to all members.
    are_alike: bool,
    /// Who has given a share at each height, as a bit each.
    given: [u8; HIGHEST as usize + 1],
    /// The one that has to ask the others, and what its disk has lost.
    asking: Option<(Member, Loss)>,
    recoveries: u8,
    list: usize,
    /// Who has been exported from, as a bit each, and is stopped.
    exported: u8,
    /// The highest export.
    highest: Height,
    /// The other signer has had the key, and the cluster runs again.
    is_back: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Give(Member, Height),
    Export(Member),
    PutBack,
    Raise(Member),
    /// The next members have shares.
    Next,
    Ask(Member, Loss),
    Trust(Member),
    Recover(Vec<Member>, Key),
}

/// Two states are one if they differ in the names of members alone that are alike.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let of = |(member, disk): (Member, &Key)| {
            let given = self.given.map(|givers| givers & 1 << member != 0);
            let loss = self.asking.filter(|(asking, _)| *asking == member).map(|(_, loss)| loss);
            (*disk, given, loss, self.exported & 1 << member != 0)
        };
        let mut members: Vec<_> = self.disks.iter().enumerate().map(of).collect();
        if self.are_alike {
            members.sort_unstable();
        }
        (members, self.recoveries, self.list, self.highest, self.is_back).hash(hasher);
    }
}

impl Model for AnotherSigner {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let members = self.lists.iter().flat_map(|list| list.members).max().map_or(0, |it| it + 1);
        let ceiling = match self.way {
            Way::Ceiling(ceiling) => Some(key::height(ceiling)),
            Way::Exports => None,
        };
        vec![State {
            disks: vec![Key::NEW.after(Event::SetCeiling(ceiling)).unwrap(); members],
            are_alike: self.lists.len() == 1 && self.liar.is_none(),
            given: Default::default(),
            asking: None,
            recoveries: 0,
            list: 0,
            exported: 0,
            highest: 0,
            is_back: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let List { members, .. } = self.lists[state.list];
        let is_up = |member: Member| state.is_back || state.exported & 1 << member == 0;
        let is_asking = |member: Member| state.asking.is_some_and(|(it, _)| it == member);
        let honest = || members.iter().copied().filter(|member| Some(*member) != self.liar);
        for member in honest().filter(|member| !is_asking(*member) && is_up(*member)) {
            let heights = state.disks[member].mark + 1..=HIGHEST;
            steps.extend(heights.map(|height| Step::Give(member, height)));
            if state.is_back && !state.disks[member].is_active() {
                steps.push(Step::Raise(member));
            }
        }
        if self.way == Way::Exports && !state.is_back {
            let may_export = |member: &Member| {
                let is_proven = !is_asking(*member) || !self.keeps(Condition::ProvenExport);
                is_proven && state.exported & 1 << member == 0
            };
            steps.extend(honest().filter(may_export).map(Step::Export));
            if state.exported.count_ones() as usize >= self.exports(self.lists[state.list]) {
                steps.push(Step::PutBack);
            }
        }
        if let Some((member, loss)) = state.asking {
            return self.recoveries(state, member, loss, steps);
        }
        if state.recoveries < self.recoveries {
            let losses: &[Loss] = match self.forgets {
                true => &[Loss::Nothing, Loss::Older, Loss::All],
                false => &[Loss::Nothing],
            };
            let asks = |member| losses.iter().map(move |loss| Step::Ask(member, *loss));
            steps.extend(honest().filter(|it| is_up(*it)).flat_map(asks));
        }
        if (state.exported == 0 || state.is_back) && state.list + 1 < self.lists.len() {
            steps.push(Step::Next);
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Give(member, height) => {
                state.disks[member] = state.disks[member].after_vote(height)?;
                state.given[usize::from(height)] |= 1 << member;
            }
            Step::Export(member) => {
                state.exported |= 1 << member;
                state.highest = state.highest.max(state.disks[member].mark);
                if self.keeps(Condition::ExportMarks) {
                    state.disks[member] = state.disks[member].after(Event::HandOver)?;
                }
            }
            Step::PutBack => state.is_back = true,
            Step::Raise(member) => {
                let own = state.disks[member];
                let to = if self.keeps(Condition::RaisedAbove) { HIGHEST } else { own.mark.max(1) };
                let event = Event::Raise(key::height(to), FileCondition::Current);
                state.disks[member] = own.after(event)?;
            }
            Step::Next => {
                let former = self.lists[state.list];
                state.list += 1;
                let members = self.lists[state.list].members;
                let joined = members.iter().filter(|member| !former.members.contains(member));
                joined.for_each(|it| state.disks[*it] = self.learn(last, None, *it, former));
                // All settle the change.
                let before = state.clone();
                for member in members {
                    let own = before.disks[*member];
                    state.disks[*member] =
                        self.learn(&before, Some(own), *member, self.lists[state.list]);
                }
                // Shares of different lists never combine; who has agreed to something gives it again.
                for height in 1..=HIGHEST {
                    let gives = |member: &&Member| gives_again(state.disks[**member], height);
                    let givers = members.iter().filter(gives);
                    state.given[usize::from(height)] = givers.fold(0, |all, it| all | 1 << it);
                }
            }
            Step::Ask(member, loss) => {
                state.recoveries += 1;
                state.asking = Some((member, loss));
                if loss != Loss::Nothing {
                    state.disks[member] = Key::NEW;
                }
            }
            Step::Trust(_) => state.asking = None,
            Step::Recover(others, disk) => {
                let (member, _) = state.asking.take()?;
                state.disks[member] = disk;
                // Whoever has answered gives nothing more beside what it gave before.
                let answered = others.iter().fold(0, |all, member| all | 1 << member);
                for height in 1..=HIGHEST {
                    let given = &mut state.given[usize::from(height)];
                    if gives_again(disk, height) {
                        *given |= 1 << member;
                    } else if *given & answered == 0 {
                        *given &= !(1 << member);
                    }
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("both sign a height", |model: &Self, state: &State| {
                let begins = match model.way {
                    Way::Ceiling(ceiling) => ceiling,
                    Way::Exports if state.is_back => state.highest,
                    Way::Exports => HIGHEST,
                };
                let List { members, threshold } = model.lists[state.list];
                let liar = model.liar.filter(|liar| members.contains(liar)).map_or(0, |it| 1 << it);
                let mut above =
                    (begins + 1..=HIGHEST).map(|height| state.given[usize::from(height)]);
                above.all(|givers| ((givers | liar).count_ones() as usize) < threshold)
            }),
            Property::always("too few sign below the ceiling", |model: &Self, state: &State| {
                let Way::Ceiling(ceiling) = model.way else { return true };
                let List { members, threshold } = model.lists[state.list];
                let signs = |member: &&Member| {
                    Some(**member) != model.liar && state.disks[**member].permits(ceiling)
                };
                members.iter().filter(signs).count() >= threshold
            }),
        ]
    }
}

impl AnotherSigner {
    /// What a member knows that has heard all of these holders. Nobody lies while they change.
    fn learn(&self, state: &State, own: Option<Key>, member: Member, list: List) -> Key {
        let others = list.members.iter().filter(|other| **other != member);
        let told: Vec<Key> = others.map(|other| state.disks[*other]).collect();
        let told = self.distorted(&told, list, self.keeps(Condition::JoinsBelow));
        let records: Vec<_> = told.into_iter().map(Key::record).collect();
        let (threshold, has_share) = (list.threshold(), own.is_some());
        apply(own, Event::JoinHolders { records: &records, threshold, lowest: 0, has_share })
            .unwrap()
    }

    /// How the member that asks may be proven.
    fn recoveries(&self, state: &State, member: Member, loss: Loss, steps: &mut Vec<Step>) {
        let list = self.lists[state.list];
        // The operator knows that this disk is current; a second start could have an older one.
        if loss == Loss::Nothing || (loss == Loss::Older && !self.keeps(Condition::TrustOnce)) {
            steps.push(Step::Trust(member));
        }
        let is_up = |other: &Member| state.is_back || state.exported & 1 << other == 0;
        let others = list.members.iter().copied().filter(|other| *other != member && is_up(other));
        let others: Vec<Member> = others.collect();
        let needed = list.members.len() - list.members.len() / 2;
        let limits = match loss {
            Loss::Nothing | Loss::Older => self.keeps(Condition::RecoversBelow),
            Loss::All => self.keeps(Condition::BeginsBelow),
        };
        let own = (loss != Loss::All).then_some(state.disks[member]);
        for some in subsets(&others).filter(|some| some.len() == needed) {
            for told in self.told(state, &some) {
                let disk = self.recovered(own, &told, list, limits);
                steps.push(Step::Recover(some.clone(), disk));
            }
        }
    }
}

fn gives_again(key: Key, height: Height) -> bool {
    key.mark == height && key.after_vote(height).is_some()
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Give(member, height) => {
                write!(f, "member {member} gives a share at height {height}")
            }
            Self::Export(member) => write!(f, "member {member} is stopped, and exported from"),
            Self::PutBack => {
                write!(
                    f,
                    "another signer signs above the highest export; then the cluster runs again"
                )
            }
            Self::Raise(member) => write!(f, "`state raise` on member {member}"),
            Self::Next => write!(f, "the next members have shares"),
            Self::Ask(member, loss) => {
                let loss = match loss {
                    Loss::Nothing => "the machine reboots",
                    Loss::Older => "the disk goes back to the beginning",
                    Loss::All => "the state is lost, and made anew",
                };
                write!(f, "member {member}: {loss}")
            }
            Self::Trust(member) => write!(f, "member {member} starts after `state trust-disk`"),
            Self::Recover(others, disk) => {
                let others: Vec<String> = others.iter().map(ToString::to_string).collect();
                write!(f, "it hears from {}: {disk}", others.join(" and "))
            }
        }
    }
}
