//! The command lines that are repeated. Each [`Condition`] is paired with one that needs it.

use super::{Condition, Form, Repeat, STOPPED_AT, Verb};
use crate::small::{self, Cases};

type Case = small::Case<Repeat>;

const fn case(name: &'static str, verb: Verb, form: Form) -> Case {
    Case { name, protocol: Repeat { verb, form, without: None } }
}

const STATE: Form = Form::State(STOPPED_AT + 1);
const NAMED: Form = Form::StoppedAt(STOPPED_AT);

const BEGIN_STATE: Case = case("begin with a state", Verb::Begin, STATE);
const BEGIN: Case = case("begin --from-chain", Verb::Begin, Form::Remembered);
const BEGIN_NAMED: Case = case("begin --from-chain --stopped-at", Verb::Begin, NAMED);
const RESUME_STATE: Case = case("resume --height", Verb::Resume, STATE);
const RESUME: Case = case("resume", Verb::Resume, Form::Remembered);
const RESUME_NAMED: Case = case("resume --stopped-at", Verb::Resume, NAMED);
const UNUSED: Case = case("resume --no-other-signer", Verb::ResumeUnused, Form::Remembered);
const UNUSED_NAMED: Case = case("resume --no-other-signer --stopped-at", Verb::ResumeUnused, NAMED);

impl Cases for Repeat {
    type Condition = Condition;

    fn cases() -> Vec<Case> {
        let begin = [BEGIN_STATE, BEGIN, BEGIN_NAMED];
        begin
            .into_iter()
            .chain([RESUME_STATE, RESUME, RESUME_NAMED, UNUSED, UNUSED_NAMED])
            .collect()
    }

    fn cases_without_a_condition() -> Vec<(Condition, Case)> {
        vec![
            (Condition::AboveHandover, BEGIN_STATE),
            (Condition::EqualByThreshold, BEGIN_STATE),
            (Condition::EqualBesideThreshold, BEGIN_STATE),
            (Condition::NoStaleSupporter, BEGIN_STATE),
            (Condition::AboveWatermark, RESUME_STATE),
            (Condition::AboveSuspension, RESUME_STATE),
            (Condition::SameStop, BEGIN),
            (Condition::PeersRemember, RESUME),
            (Condition::NamedStop, RESUME_NAMED),
            (Condition::ThresholdAnswers, RESUME_NAMED),
            (Condition::HandoverOfAll, BEGIN_NAMED),
            (Condition::OneStop, UNUSED_NAMED),
        ]
    }

    fn without(self, condition: Condition) -> Self {
        Self { without: Some(condition), ..self }
    }
}
