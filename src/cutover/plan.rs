//! The steps of a cutover, and their order. Every step can be repeated.

use super::request::Program;

/// How far earlier runs have come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The key is staged on every cosigner.
    Staged,
    /// Fewer cosigners than the threshold have activated the key.
    PartlyActive,
    /// The key is active, and the marker still exists.
    Active,
    /// The key is active, and there is no marker.
    Finished,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    WriteMarker,
    /// Leaves the old signer unable to sign the chain.
    RetireSigners,
    /// Reads the final state, and fails if anything is still signing.
    Watch,
    /// Points the node at its new signer. It then ignores its key file, even if it is started by
    /// mistake.
    SetLaddr,
    Activate,
    /// Comes after the activation, because a node that starts without its key resets its state file.
    MoveKey,
    StartNode,
    AwaitVote,
    RemoveMarker,
}

const STEPS: [Step; 9] = [
    Step::WriteMarker,
    Step::RetireSigners,
    Step::Watch,
    Step::SetLaddr,
    Step::Activate,
    Step::MoveKey,
    Step::StartNode,
    Step::AwaitVote,
    Step::RemoveMarker,
];

pub(super) fn plan(program: Program, progress: Progress) -> Vec<Step> {
    let first = match progress {
        Progress::Staged => Step::WriteMarker,
        Progress::PartlyActive => Step::Watch,
        Progress::Active => Step::MoveKey,
        Progress::Finished => return vec![Step::AwaitVote],
    };

    let changes_node =
        |step: &Step| matches!(step, Step::SetLaddr | Step::MoveKey | Step::StartNode);
    let remaining = STEPS.into_iter().skip_while(|step| *step != first);
    remaining.filter(|step| program == Program::Cometbft || !changes_node(step)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the steps change.
    #[derive(Clone, Copy, Default)]
    struct World {
        has_marker: bool,
        is_retired: bool,
        has_laddr: bool,
        approvals: u8,
        is_key_moved: bool,
        is_node_started: bool,
    }

    impl World {
        fn progress(self) -> Progress {
            match self.approvals {
                0 => Progress::Staged,
                _ if !self.has_marker => Progress::Finished,
                1 => Progress::PartlyActive,
                _ => Progress::Active,
            }
        }

        /// Runs the plan, and again from every point at which it can be interrupted.
        fn explore(mut self, program: Program, interruptions: u8) {
            let is_node = program == Program::Cometbft;
            let (mut is_watched, mut has_voted) = (false, false);
            let interrupt = |world: Self| {
                if let Some(left) = interruptions.checked_sub(1) {
                    world.explore(program, left);
                }
            };

            for step in plan(program, self.progress()) {
                match step {
                    Step::WriteMarker => self.has_marker = true,
                    Step::RetireSigners => {
                        assert!(self.has_marker && self.approvals == 0);
                        self.is_retired = true;
                    }
                    Step::Watch => is_watched = self.is_retired,
                    Step::SetLaddr => self.has_laddr = true,
                    Step::Activate => {
                        assert!(is_watched && self.has_laddr == is_node && !self.is_key_moved);
                        interrupt(Self { approvals: 1, ..self });
                        self.approvals = 2;
                    }
                    Step::MoveKey => self.is_key_moved = self.approvals == 2,
                    Step::StartNode => {
                        assert!(self.has_laddr && self.is_key_moved);
                        self.is_node_started = true;
                    }
                    Step::AwaitVote => {
                        has_voted = self.approvals == 2 && self.is_node_started == is_node;
                    }
                    Step::RemoveMarker => self.has_marker = !has_voted,
                }
                interrupt(self);
            }
            assert!(has_voted && !self.has_marker);
        }
    }

    #[test]
    fn every_run_is_safe_and_ends_with_a_vote_however_earlier_runs_were_interrupted() {
        for program in [Program::Cometbft, Program::Tmkms, Program::Horcrux] {
            World::default().explore(program, 3);
        }
    }
}
