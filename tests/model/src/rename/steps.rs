//! The steps and properties of the model of `chain rename`.
//!
//! The rename adds a chain ID with a staged key, and `begin` activates it. The ID must sign nothing
//! before that, and never two votes at one height. A case may also have a `Goal`, which some run
//! must reach: for example, that an offline cosigner catches up and signs.

use std::fmt;

use cosigner_core::watermark::{KeyEvent, PeerReport, Record};
use stateright::{Model, Property};

use super::state::{Cosigner, Disk, File, NOW, Pending, State, VOTES, Vote, Watermark, apply};
use super::{Condition, Goal, Rename};
use crate::key::{Height, height, reports, subsets, threshold};

/// A step of the cosigner with this index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step(usize, Action);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    ApproveRename,
    WriteWatermark,
    /// It writes the settings and restarts.
    WriteSettings,
    ApproveBegin(Height),
    /// It activates the key with the support of these peers.
    Activate(Vec<usize>),
    /// It activates the key without an approval, because these peers are signing.
    Follow(Vec<usize>),
    Agree(Vote),
    Remove,
    Restart,
    ComeOnline,
    Restore(Disk),
    /// It finishes its state recovery with the answers of these peers.
    Recover(Vec<usize>),
}

/// The peers' records of the ID. A peer without a file reports nothing.
fn reports_of(state: &State, peers: &[usize]) -> Vec<PeerReport> {
    let report = |Disk { file, is_in_settings }| {
        Some(PeerReport { record: file?.record(), is_served: is_in_settings })
    };
    peers.iter().filter_map(|peer| report(state.cosigners[*peer].disk)).collect()
}

impl Rename {
    /// The record that a rename creates.
    fn first_record(&self) -> Record {
        match self.without {
            Some(Condition::StagesKey) => Record::never_signed(NOW),
            Some(Condition::StagedAtGenesis) => Record::staged(NOW),
            _ => Record::staged_at_genesis(NOW),
        }
    }

    /// Whether a cosigner counts towards the threshold of a rename.
    fn supports_rename(&self, cosigner: &Cosigner) -> bool {
        let may_rename = !cosigner.is_recovering || self.renames_during_recovery;
        may_rename && (cosigner.disk.is_in_settings || cosigner.pending.is_some())
    }

    /// The disks to which a cosigner can be restored. Its file is missing, unchanged, or from before
    /// the activation, the first signature or a removal. Its settings may be from another time.
    fn images(&self, state: &State, own: Disk) -> Vec<Disk> {
        let Some(file) = own.file else { return vec![own] };
        let first =
            if self.is_old_id { File::UNUSED } else { File::from_record(&self.first_record()) };

        let mut files = vec![None, Some(first), Some(file)];
        if state.was_activated {
            files.extend([first, file].map(|file| Some(File { is_active: true, ..file })));
        }
        let disks = |file| [false, true].map(|is_in_settings| Disk { file, is_in_settings });
        files.into_iter().flat_map(disks).collect()
    }

    fn actions_of(&self, state: &State, at: usize) -> Vec<Action> {
        let own = &state.cosigners[at];
        if own.is_offline {
            return Vec::from_iter((state.signatures_at(1) > 0).then_some(Action::ComeOnline));
        }

        // Any of the matching peers may be unreachable.
        let peer_sets = |min: usize, matches: &dyn Fn(&Cosigner) -> bool| {
            let peers = state.cosigners.iter().enumerate();
            let peers = peers.filter(|(index, peer)| *index != at && matches(peer));
            let peers: Vec<usize> = peers.map(|(index, _)| index).collect();
            subsets(&peers).filter(|set| set.len() >= min).collect::<Vec<_>>()
        };

        let mut actions = Vec::from_iter(own.pending.map(|_| Action::Restart));
        if own.is_recovering {
            let answering = peer_sets(self.members.div_ceil(2), &|peer| !peer.is_offline);
            actions.extend(answering.into_iter().map(Action::Recover));
            if !self.renames_during_recovery {
                return actions;
            }
        }
        if self.has_restores && !state.cosigners.iter().any(|any| any.is_recovering) {
            actions.extend(self.images(state, own.disk).into_iter().map(Action::Restore));
        }

        if !own.disk.is_in_settings {
            let supporters = state.cosigners.iter().filter(|any| self.supports_rename(any));
            if own.pending == Some(Pending::RenameStarted) {
                actions.push(Action::WriteSettings);
            } else {
                actions.push(Action::ApproveRename);
                actions.extend(
                    (supporters.count() >= self.threshold).then_some(Action::WriteWatermark),
                );
            }
        }

        let Some(file) = own.served() else { return actions };
        actions.extend(self.has_removals.then_some(Action::Remove));
        let votes = VOTES.into_iter().filter(|vote| vote.height <= self.last_height);
        actions.extend(votes.map(Action::Agree));

        // On an active key, `begin --state-height` changes nothing.
        if !file.is_active {
            actions.extend((0..self.last_height).map(Action::ApproveBegin));
            actions.extend(peer_sets(1, &Cosigner::is_signing).into_iter().map(Action::Follow));
        }
        if own.pending.is_some() {
            let supports = |peer: &Cosigner| peer.is_signing() || peer.pending == own.pending;
            actions
                .extend(peer_sets(self.threshold - 1, &supports).into_iter().map(Action::Activate));
        }
        actions
    }

    fn renamed(&self, own: Option<File>) -> Option<File> {
        let first = &self.first_record();
        if own.is_none() || !self.enforces(Condition::KeepsWatermark) {
            return Some(File::from_record(first));
        }
        apply(own, KeyEvent::AddKey { first, is_first_generation: true, min_generation: 0 })
    }

    fn activated(&self, mut own: File, last: Height, active: &[PeerReport]) -> Option<File> {
        if !self.enforces(Condition::StagedAtGenesis) && own.record().is_staged() {
            own.watermark = Watermark::Floor(0);
        }
        let last = Record::floor(height(last), NOW);
        apply(Some(own), KeyEvent::Activate { last: last.mark()?, active })
    }

    /// The disk after a state recovery, or `None` if these answers are not enough.
    fn recovered(&self, own: Disk, answers: &[PeerReport]) -> Option<Disk> {
        let is_ignored = !own.is_in_settings && !self.enforces(Condition::LearnsUnknownIds);
        if own.file.is_none() && (answers.is_empty() || is_ignored) {
            // A cosigner that has lost a served chain's watermark waits for a peer that has one.
            return (!own.is_in_settings).then_some(own);
        }

        let answers = reports(answers, threshold(self.threshold, self.members));
        let event = if own.is_in_settings {
            KeyEvent::Recover(answers)
        } else {
            KeyEvent::RecoverUnserved(answers)
        };
        Some(Disk { file: Some(apply(own.file, event)?), ..own })
    }

    fn after(&self, state: &State, Step(at, action): &Step) -> Option<Cosigner> {
        let mut own = state.cosigners[*at];
        let file = own.disk.file;
        let pending = own.pending.take();
        match action {
            Action::ApproveRename => own.pending = Some(Pending::RenameApproved),
            Action::WriteWatermark => {
                own.disk.file = Some(self.renamed(file)?);
                own.pending = Some(Pending::RenameStarted);
            }
            Action::WriteSettings => own.disk.is_in_settings = true,
            Action::ApproveBegin(last) => {
                // The peers can only add reasons to refuse, and need not answer.
                let record = file?.record();
                let is_above = Record::floor(height(*last), NOW).hrs() > record.hrs();
                let is_accepted = record.is_staged() || is_above;
                own.pending = Some(is_accepted.then_some(Pending::BeginApproved(*last))?);
            }
            Action::Activate(peers) => {
                let Some(Pending::BeginApproved(last)) = pending else { return None };
                let mut active = reports_of(state, peers);
                active.retain(|peer| peer.record.state().is_active());
                own.disk.file = Some(self.activated(file?, last, &active)?);
            }
            Action::Follow(peers) => {
                let active = reports_of(state, peers);
                let active = reports(&active, threshold(self.threshold, self.members));
                own.disk.file = Some(apply(file, KeyEvent::Follow(active))?);
            }
            Action::Agree(vote) => own.disk.file = Some(file?.after_vote(*vote)?),
            Action::Remove => {
                own.disk = Disk { file: apply(file, KeyEvent::LeaveOut), is_in_settings: false }
            }
            Action::Restart => {}
            Action::ComeOnline => own.is_offline = false,
            Action::Restore(image) => {
                own.disk = *image;
                own.is_recovering = true;
                if !image.is_in_settings {
                    own.disk.file = apply(image.file, KeyEvent::LeaveOut);
                }
            }
            Action::Recover(peers) => {
                own.disk = self.recovered(own.disk, &reports_of(state, peers))?;
                own.is_recovering = false;
                own.pending = pending;
            }
        }
        Some(own)
    }

    /// Marks the cosigners that have fallen behind in the way that the goal describes. They are
    /// marked only once, after height 1 is signed and before height 2 is.
    fn note_behind(&self, state: &mut State) {
        let is_between = state.signatures_at(1) > 0 && state.signatures_at(2) == 0;
        if !is_between || state.cosigners.iter().any(|any| any.was_behind) {
            return;
        }

        let is_removed = state.cosigners.iter().all(|any| !any.disk.is_in_settings);
        for own in &mut state.cosigners {
            own.was_behind = match self.goal {
                Some(Goal::OfflineCatchesUp) => own.is_offline,
                Some(Goal::RestoredCatchesUp) => own.is_recovering && own.disk == Disk::default(),
                Some(Goal::SignsAgain) => is_removed,
                None => false,
            };
        }
    }
}

impl Model for Rename {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let file = self.is_old_id.then_some(File::UNUSED);
        let disk = Disk { file, is_in_settings: self.is_old_id };
        let cosigner = |at| {
            let is_offline = self.goal == Some(Goal::OfflineCatchesUp) && at >= self.threshold;
            Cosigner { disk, is_offline, ..Cosigner::default() }
        };

        let cosigners = (0..self.members).map(cosigner).collect();
        vec![State { cosigners, signed: Default::default(), was_activated: self.is_old_id }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for at in 0..self.members {
            steps.extend(self.actions_of(state, at).into_iter().map(|action| Step(at, action)));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let own = self.after(before, &step).filter(|own| *own != before.cosigners[step.0])?;
        let mut state = before.clone();
        state.cosigners[step.0] = own;
        state.was_activated |= matches!(step.1, Action::Activate(_));

        for (vote, is_signed) in VOTES.into_iter().zip(&mut state.signed) {
            let signers = state.cosigners.iter().filter(|any| any.signs(vote));
            *is_signed = *is_signed || signers.count() >= self.threshold;
        }
        self.note_behind(&mut state);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        // The name of an `always` property describes a violation, and its check returns true if
        // there is none.
        let mut properties = vec![
            Property::always("two signatures at one height", |_, state: &State| {
                state.signatures_at(1) < 2
            }),
            Property::always("it signs before `begin`", |_, state: &State| {
                state.was_activated || !state.signed.contains(&true)
            }),
        ];
        properties.extend(self.goal.map(|_| {
            Property::sometimes("a cosigner catches up and signs", |model: &Self, state: &State| {
                let signers = state.cosigners.iter().filter(|any| any.signs(VOTES[2]));
                signers.clone().count() >= model.threshold
                    && signers.clone().any(|any| any.was_behind)
            })
        }));
        properties
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(at, action) = self;
        match action {
            Action::ApproveRename => write!(f, "`chain rename` runs on {at}"),
            Action::WriteWatermark => write!(f, "{at} starts the rename, and writes the watermark"),
            Action::WriteSettings => write!(f, "{at} adds the ID to its settings, and restarts"),
            Action::ApproveBegin(last) => write!(f, "`begin --state-height {last}` runs on {at}"),
            Action::Activate(peers) => write!(f, "{at} activates the key, supported by {peers:?}"),
            Action::Follow(peers) => write!(f, "{at} follows {peers:?}"),
            Action::Agree(vote) => write!(f, "{at} agrees to {vote:?}"),
            Action::Remove => write!(f, "{at} removes the ID"),
            Action::Restart => write!(f, "{at} restarts"),
            Action::ComeOnline => write!(f, "{at} comes online"),
            Action::Restore(disk) => write!(f, "{at} is restored: {disk}"),
            Action::Recover(peers) => write!(f, "{at} recovers its state from {peers:?}"),
        }
    }
}
