//! The steps of the handover model: which are enabled in a state, and what each does.
//!
//! Another signer takes the key over, above a ceiling or above the highest exported watermark. A
//! cosigner in state recovery signs nothing.

use std::fmt;
use std::hash::{Hash, Hasher};

use cosigner_core::watermark::{FileCondition, KeyEvent};
use stateright::{Model, Property};

use super::{AnotherSigner, Condition, HandoverMethod, MAX_HEIGHT, Member, MemberList};
use crate::key::{self, Height, Key, apply, subsets};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DiskLoss {
    /// The machine reboots with its disk intact.
    Nothing,
    /// The disk is rolled back to its initial state.
    RolledBack,
    /// The state is lost and recreated.
    WholeState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The stored record of each cosigner.
    pub disks: Vec<Key>,
    /// Members are interchangeable: the member list never changes, and none is malicious.
    is_symmetric: bool,
    /// For each height, a bit mask of the members that have released a share.
    released: [u8; MAX_HEIGHT as usize + 1],
    /// The cosigner that is in state recovery, and what its disk has lost.
    recovering: Option<(Member, DiskLoss)>,
    /// The number of state recoveries that have started.
    recoveries: u8,
    /// The index of the current member list.
    list_index: usize,
    /// A bit mask of the cosigners that have been stopped and have had their state exported.
    exported: u8,
    /// The highest exported watermark. The other signer signs above it.
    highest_export: Height,
    /// The other signer has had the key, and the cluster is running again.
    has_resumed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    ReleaseShare(Member, Height),
    Export(Member),
    /// The other signer has signed and stopped, and the cluster runs again.
    ResumeCluster,
    /// `state raise` lifts the handover on this cosigner.
    Raise(Member),
    /// The next member list receives shares.
    NextMemberList,
    StartRecovery(Member, DiskLoss),
    TrustDisk(Member),
    /// The recovering cosigner has heard from these peers, and ends up with this key.
    Recover(Vec<Member>, Key),
}

/// Hashes states alike if they differ only in the IDs of interchangeable members.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let summary = |(member, disk): (Member, &Key)| {
            let released = self.released.map(|contributors| contributors & 1 << member != 0);
            let loss =
                self.recovering.filter(|(asking, _)| *asking == member).map(|(_, loss)| loss);
            (*disk, released, loss, self.exported & 1 << member != 0)
        };
        let mut members: Vec<_> = self.disks.iter().enumerate().map(summary).collect();
        if self.is_symmetric {
            members.sort_unstable();
        }
        (members, self.recoveries, self.list_index, self.highest_export, self.has_resumed)
            .hash(hasher);
    }
}

impl Model for AnotherSigner {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let members =
            self.member_lists.iter().flat_map(|list| list.members).max().map_or(0, |last| last + 1);
        let ceiling = match self.method {
            HandoverMethod::Ceiling(ceiling) => Some(key::height(ceiling)),
            HandoverMethod::Exports => None,
        };
        vec![State {
            disks: vec![Key::NEW.after(KeyEvent::SetCeiling(ceiling)).unwrap(); members],
            is_symmetric: self.member_lists.len() == 1 && self.malicious.is_none(),
            released: Default::default(),
            recovering: None,
            recoveries: 0,
            list_index: 0,
            exported: 0,
            highest_export: 0,
            has_resumed: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let MemberList { members, .. } = self.member_lists[state.list_index];
        let is_running = |member: Member| state.has_resumed || state.exported & 1 << member == 0;
        let is_recovering =
            |member: Member| state.recovering.is_some_and(|(requester, _)| requester == member);
        let honest = || members.iter().copied().filter(|member| Some(*member) != self.malicious);

        for member in honest().filter(|member| !is_recovering(*member) && is_running(*member)) {
            let heights = state.disks[member].watermark + 1..=MAX_HEIGHT;
            steps.extend(heights.map(|height| Step::ReleaseShare(member, height)));
            if state.has_resumed && !state.disks[member].is_active() {
                steps.push(Step::Raise(member));
            }
        }

        if self.method == HandoverMethod::Exports && !state.has_resumed {
            let may_export = |member: &Member| {
                let is_state_current =
                    !is_recovering(*member) || !self.enforces(Condition::NoExportDuringRecovery);
                is_state_current && state.exported & 1 << member == 0
            };
            steps.extend(honest().filter(may_export).map(Step::Export));
            if state.exported.count_ones() as usize
                >= self.required_exports(self.member_lists[state.list_index])
            {
                steps.push(Step::ResumeCluster);
            }
        }

        if let Some((member, loss)) = state.recovering {
            return self.recovery_steps(state, member, loss, steps);
        }

        if state.recoveries < self.max_recoveries {
            let losses: &[DiskLoss] = if self.may_lose_state {
                &[DiskLoss::Nothing, DiskLoss::RolledBack, DiskLoss::WholeState]
            } else {
                &[DiskLoss::Nothing]
            };
            let starts_recovery =
                |member| losses.iter().map(move |loss| Step::StartRecovery(member, *loss));
            steps.extend(
                honest().filter(|candidate| is_running(*candidate)).flat_map(starts_recovery),
            );
        }

        if (state.exported == 0 || state.has_resumed)
            && state.list_index + 1 < self.member_lists.len()
        {
            steps.push(Step::NextMemberList);
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::ReleaseShare(member, height) => {
                state.disks[member] = state.disks[member].after_vote(height)?;
                state.released[usize::from(height)] |= 1 << member;
            }
            Step::Export(member) => {
                state.exported |= 1 << member;
                state.highest_export = state.highest_export.max(state.disks[member].watermark);
                if self.enforces(Condition::ExportSetsHandedOver) {
                    state.disks[member] = state.disks[member].after(KeyEvent::HandOver)?;
                }
            }
            Step::ResumeCluster => state.has_resumed = true,
            Step::Raise(member) => {
                let own = state.disks[member];
                let to = if self.enforces(Condition::RaiseAboveOtherSigner) {
                    MAX_HEIGHT
                } else {
                    own.watermark.max(1)
                };
                let event = KeyEvent::Raise(key::height(to), FileCondition::Current);
                state.disks[member] = own.after(event)?;
            }
            Step::NextMemberList => {
                let previous = self.member_lists[state.list_index];
                state.list_index += 1;
                let members = self.member_lists[state.list_index].members;
                let joined = members.iter().filter(|member| !previous.members.contains(member));
                joined.for_each(|joiner| {
                    state.disks[*joiner] =
                        self.key_after_membership_change(last, None, *joiner, previous)
                });

                // All members settle the change.
                let before = state.clone();
                for member in members {
                    let own = before.disks[*member];
                    state.disks[*member] = self.key_after_membership_change(
                        &before,
                        Some(own),
                        *member,
                        self.member_lists[state.list_index],
                    );
                }

                // Shares of different generations never combine. A cosigner that has agreed to a
                // height releases a new share for it.
                for height in 1..=MAX_HEIGHT {
                    let releases_share =
                        |member: &&Member| releases_again(state.disks[**member], height);
                    let contributors = members.iter().filter(releases_share);
                    state.released[usize::from(height)] =
                        contributors.fold(0, |all, contributor| all | 1 << contributor);
                }
            }
            Step::StartRecovery(member, loss) => {
                state.recoveries += 1;
                state.recovering = Some((member, loss));
                if loss != DiskLoss::Nothing {
                    state.disks[member] = Key::NEW;
                }
            }
            Step::TrustDisk(_) => state.recovering = None,
            Step::Recover(others, disk) => {
                let (member, _) = state.recovering.take()?;
                state.disks[member] = disk;

                // The peers that answered no longer sign with the previous incarnation, so its
                // share stays usable only if one of them has already released a share at that
                // height.
                let answered = others.iter().fold(0, |all, member| all | 1 << member);
                for height in 1..=MAX_HEIGHT {
                    let released = &mut state.released[usize::from(height)];
                    if releases_again(disk, height) {
                        *released |= 1 << member;
                    } else if *released & answered == 0 {
                        *released &= !(1 << member);
                    }
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // Each name describes a violation, and its check returns true if there is none.
            Property::always("both sign a height", |model: &Self, state: &State| {
                let handover_height = match model.method {
                    HandoverMethod::Ceiling(ceiling) => ceiling,
                    HandoverMethod::Exports if state.has_resumed => state.highest_export,
                    HandoverMethod::Exports => MAX_HEIGHT,
                };
                let MemberList { members, threshold } = model.member_lists[state.list_index];
                let malicious = model
                    .malicious
                    .filter(|malicious| members.contains(malicious))
                    .map_or(0, |member| 1 << member);
                let mut above = (handover_height + 1..=MAX_HEIGHT)
                    .map(|height| state.released[usize::from(height)]);
                above.all(|contributors| {
                    ((contributors | malicious).count_ones() as usize) < threshold
                })
            }),
            Property::always("too few sign below the ceiling", |model: &Self, state: &State| {
                let HandoverMethod::Ceiling(ceiling) = model.method else { return true };
                let MemberList { members, threshold } = model.member_lists[state.list_index];
                let signs = |member: &&Member| {
                    Some(**member) != model.malicious && state.disks[**member].permits(ceiling)
                };
                members.iter().filter(signs).count() >= threshold
            }),
        ]
    }
}

impl AnotherSigner {
    /// A cosigner's key after it has heard from all these holders. No cosigner is malicious during
    /// a membership change.
    fn key_after_membership_change(
        &self,
        state: &State,
        own: Option<Key>,
        member: Member,
        list: MemberList,
    ) -> Key {
        let others = list.members.iter().filter(|other| **other != member);
        let keys: Vec<Key> = others.map(|other| state.disks[*other]).collect();
        let keys =
            self.reports_for_product(&keys, list, self.enforces(Condition::NewMemberAdoptsCeiling));
        let records: Vec<_> = keys.into_iter().map(Key::record).collect();
        let threshold = list.threshold();
        let has_share = own.is_some();
        apply(
            own,
            KeyEvent::JoinHolders { records: &records, threshold, min_generation: 0, has_share },
        )
        .unwrap()
    }

    /// The steps that end this cosigner's state recovery: `state trust-disk`, or enough answers
    /// from its peers.
    fn recovery_steps(&self, state: &State, member: Member, loss: DiskLoss, steps: &mut Vec<Step>) {
        let list = self.member_lists[state.list_index];
        // The operator trusts only a disk that is current. If that trust outlasted one start, it
        // could also cover a later rollback.
        if loss == DiskLoss::Nothing
            || (loss == DiskLoss::RolledBack && !self.enforces(Condition::TrustDiskForOneStart))
        {
            steps.push(Step::TrustDisk(member));
        }

        let is_running = |other: &Member| state.has_resumed || state.exported & 1 << other == 0;
        let others =
            list.members.iter().copied().filter(|other| *other != member && is_running(other));
        let others: Vec<Member> = others.collect();
        // n − t + 1 for the lowest valid t, so that the peers overlap with every signing set.
        let needed = list.members.len() - list.members.len() / 2;
        let keeps_limits = match loss {
            DiskLoss::Nothing | DiskLoss::RolledBack => {
                self.enforces(Condition::RolledBackDiskAdoptsCeiling)
            }
            DiskLoss::WholeState => self.enforces(Condition::LostStateAdoptsCeiling),
        };
        let own = (loss != DiskLoss::WholeState).then_some(state.disks[member]);

        for peers in subsets(&others).filter(|peers| peers.len() == needed) {
            for keys in self.possible_reports(state, &peers) {
                let disk = self.recovered(own, &keys, list, keeps_limits);
                steps.push(Step::Recover(peers.clone(), disk));
            }
        }
    }
}

/// Whether the watermark is a vote at this height that the cosigner would sign again.
fn releases_again(key: Key, height: Height) -> bool {
    key.watermark == height && key.after_vote(height).is_some()
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ReleaseShare(member, height) => {
                write!(f, "member {member} releases a share at height {height}")
            }
            Self::Export(member) => {
                write!(f, "member {member} is stopped, and its state is exported")
            }
            Self::ResumeCluster => {
                write!(
                    f,
                    "another signer signs above the highest export; then the cluster runs again"
                )
            }
            Self::Raise(member) => write!(f, "`state raise` on member {member}"),
            Self::NextMemberList => write!(f, "the next members have shares"),
            Self::StartRecovery(member, loss) => {
                let loss = match loss {
                    DiskLoss::Nothing => "the machine reboots",
                    DiskLoss::RolledBack => "the disk is rolled back to its initial state",
                    DiskLoss::WholeState => "the state is lost and recreated",
                };
                write!(f, "member {member}: {loss}")
            }
            Self::TrustDisk(member) => write!(f, "member {member} starts after `state trust-disk`"),
            Self::Recover(others, disk) => {
                let others: Vec<String> = others.iter().map(ToString::to_string).collect();
                write!(f, "it hears from {}: {disk}", others.join(" and "))
            }
        }
    }
}
