//! The command lines that are repeated. Each [`Condition`] is paired with one that needs it.

use super::{Condition, Repeat, STOPPED_AT, StopBinding, Verb};
use crate::runner::{self, Cases};

type Case = runner::Case<Repeat>;

const fn case(name: &'static str, verb: Verb, binding: StopBinding) -> Case {
    Case { name, protocol: Repeat { verb, binding, without: None } }
}

const BY_STATE: StopBinding = StopBinding::State(STOPPED_AT + 1);
const BY_STOP_HEIGHT: StopBinding = StopBinding::StoppedAt(STOPPED_AT);

const BEGIN_STATE: Case = case("begin with a state", Verb::Begin, BY_STATE);
const BEGIN: Case = case("begin --from-chain", Verb::Begin, StopBinding::Remembered);
const BEGIN_STOPPED_AT: Case = case("begin --from-chain --stopped-at", Verb::Begin, BY_STOP_HEIGHT);
const RESUME_STATE: Case = case("resume --height", Verb::Resume, BY_STATE);
const RESUME: Case = case("resume", Verb::Resume, StopBinding::Remembered);
const RESUME_STOPPED_AT: Case = case("resume --stopped-at", Verb::Resume, BY_STOP_HEIGHT);
const NO_OTHER_SIGNER: Case =
    case("resume --no-other-signer", Verb::ResumeNoOtherSigner, StopBinding::Remembered);
const NO_OTHER_SIGNER_STOPPED_AT: Case =
    case("resume --no-other-signer --stopped-at", Verb::ResumeNoOtherSigner, BY_STOP_HEIGHT);

impl Cases for Repeat {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        let begin = [BEGIN_STATE, BEGIN, BEGIN_STOPPED_AT];
        begin
            .into_iter()
            .chain([
                RESUME_STATE,
                RESUME,
                RESUME_STOPPED_AT,
                NO_OTHER_SIGNER,
                NO_OTHER_SIGNER_STOPPED_AT,
            ])
            .collect()
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::BeginAboveWatermark, BEGIN_STATE),
            (Condition::EqualHandedOverNeedsThreshold, BEGIN_STATE),
            (Condition::EqualLeftOutNeedsThreshold, BEGIN_STATE),
            (Condition::NoStaleSupporter, BEGIN_STATE),
            (Condition::ResumeAboveWatermark, RESUME_STATE),
            (Condition::ResumeAboveSuspension, RESUME_STATE),
            (Condition::BoundToFirstStop, BEGIN),
            (Condition::PeersRememberFirstUse, RESUME),
            (Condition::MatchesStoppedAt, RESUME_STOPPED_AT),
            (Condition::HandoverHeightFromAllHolders, BEGIN_STOPPED_AT),
            (Condition::RefusesAmbiguousStop, NO_OTHER_SIGNER_STOPPED_AT),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
