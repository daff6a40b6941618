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
    /// Points the node at its new signer. It then ignores its key file, even if it is started by
    /// mistake.
    SetLaddr,
    /// Starts the node with a placeholder key, if something can tell it its public key.
    StartNodeEarly,
    /// Reads the final state, and fails if anything is still signing.
    Watch,
    Activate,
    /// Comes after the activation, because a node that starts without a key resets its state file.
    MoveKey,
    /// Starts the node, unless it is running.
    StartNode,
    AwaitVote,
    RemoveMarker,
}

const STEPS: [Step; 10] = [
    Step::WriteMarker,
    Step::RetireSigners,
    Step::SetLaddr,
    Step::StartNodeEarly,
    Step::Watch,
    Step::Activate,
    Step::MoveKey,
    Step::StartNode,
    Step::AwaitVote,
    Step::RemoveMarker,
];

pub(super) fn plan(program: Program, progress: Progress) -> Vec<Step> {
    let is_node = program == Program::Cometbft;
    let is_staged = progress == Progress::Staged;
    let needs_activation = is_staged || progress == Progress::PartlyActive;
    let is_unfinished = progress != Progress::Finished;

    let is_needed = |step: &Step| match step {
        Step::WriteMarker => is_staged,
        // An earlier run may have started the node.
        Step::RetireSigners => is_staged || (is_node && needs_activation),
        Step::SetLaddr | Step::StartNodeEarly => is_node && is_staged,
        Step::MoveKey | Step::StartNode => is_node && is_unfinished,
        Step::Watch | Step::Activate => needs_activation,
        Step::AwaitVote => true,
        Step::RemoveMarker => is_unfinished,
    };
    STEPS.into_iter().filter(is_needed).collect()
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
            // An earlier run has started it, so this one has not seen it ask for a signer.
            let mut is_node_unknown = self.is_node_started;
            let interrupt = |world: Self| {
                if let Some(left) = interruptions.checked_sub(1) {
                    world.explore(program, left);
                }
            };

            for step in plan(program, self.progress()) {
                match step {
                    Step::WriteMarker => self.has_marker = true,
                    Step::RetireSigners => {
                        assert!(self.has_marker && self.approvals <= is_node.into());
                        (self.is_retired, self.is_node_started) = (true, false);
                        is_node_unknown = false;
                    }
                    Step::Watch => is_watched = self.is_retired && !is_node_unknown,
                    Step::SetLaddr => self.has_laddr = true,
                    Step::Activate => {
                        assert!(is_watched && self.has_laddr == is_node && !self.is_key_moved);
                        interrupt(Self { approvals: 1, ..self });
                        self.approvals = 2;
                    }
                    Step::MoveKey => self.is_key_moved = self.approvals == 2,
                    Step::StartNodeEarly => {
                        assert!(self.has_laddr && self.is_retired && self.approvals == 0);
                        self.is_node_started = true;
                    }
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
