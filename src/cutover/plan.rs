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
    Finished,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    WriteMarker,
    StopSigners,
    /// Reads the final state, and fails if anything is still signing.
    Watch,
    /// Points the node at its new signer. It then ignores its key file, even if it is started by
    /// mistake.
    SetLaddr,
    Activate,
    MoveKey,
    StartNode,
    RemoveMarker,
}

pub(super) fn plan(program: Program, progress: Progress) -> Vec<Step> {
    use Step::{
        Activate, MoveKey, RemoveMarker, SetLaddr, StartNode, StopSigners, Watch, WriteMarker,
    };

    let all =
        [WriteMarker, StopSigners, Watch, SetLaddr, Activate, MoveKey, StartNode, RemoveMarker];
    let first = match progress {
        Progress::Staged => WriteMarker,
        Progress::PartlyActive => Watch,
        Progress::Active => MoveKey,
        Progress::Finished => return Vec::new(),
    };

    let applies = |step: &Step| {
        program == Program::Cometbft || !matches!(step, SetLaddr | MoveKey | StartNode)
    };
    all.into_iter().skip_while(|step| *step != first).filter(applies).collect()
}
