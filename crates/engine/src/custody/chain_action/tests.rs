//! Tests of the approval rules for chain actions, and of the conditions for an export.

use cosigner_core::types::{Height, Round, Step};

use super::*;

fn proposal(id: u64, action: ChainAction) -> ChainProposal {
    ChainProposal { id, chain: ChainId::new("c").unwrap(), action }
}

fn hrs(height: i64) -> Hrs {
    Hrs { height: Height::new(height).unwrap(), round: Round::new(0).unwrap(), step: Step::Prevote }
}

pub(in crate::custody) fn report(state: HolderState, height: i64) -> HolderReport {
    let watermark = Some(hrs(height));
    let setup = Some([1; 32]);
    HolderReport {
        state,
        ceiling: None,
        watermark,
        seen: None,
        setup,
        may_begin: false,
        approved: None,
        applied: None,
        suspended_at: None,
        handover_epoch: 0,
        handover_rank: None,
        first_uses: Vec::new(),
        is_resuming: false,
        is_pause_unapproved: false,
        is_activating: false,
    }
}

pub(in crate::custody) fn two_of_three(reports: [Option<HolderReport>; 3]) -> HolderReports {
    let members = (1..).map(|id| MemberId::new(id).unwrap());
    HolderReports { threshold: 2, holders: members.zip(reports).collect() }
}

fn approving(proposals: [Option<&ChainProposal>; 3]) -> HolderReports {
    let active = report(HolderState::Active, 5);
    two_of_three(
        proposals
            .map(|proposal| Some(HolderReport { approved: proposal.cloned(), ..active.clone() })),
    )
}

#[test]
fn proposal_executes_once_and_needs_a_threshold_of_matching_approvals() {
    let [resume, earlier] = [1, 2].map(|id| proposal(id, ChainAction::Resume(None)));
    let mut approvals = ChainApprovals::default();
    let now = Instant::now();
    assert!(!approvals.take(&resume, &approving([Some(&resume), Some(&earlier), None]), now));

    let agreed = approving([Some(&resume), None, Some(&resume)]);
    assert!(approvals.take(&resume, &agreed, now));
    assert!(!approvals.take(&resume, &agreed, now));
}

#[test]
fn approval_ends_on_expiry_withdrawal_or_another_executed_proposal() {
    let resume = proposal(1, ChainAction::Resume(None));
    let pause = proposal(2, ChainAction::Pause(None));
    let mut approvals = ChainApprovals::default();
    let now = Instant::now();
    let chain = &resume.chain;

    approvals.approve(resume.clone(), Occasion::default(), now);
    assert_eq!(approvals.approved(chain, now), Some(&resume));
    assert_eq!(approvals.approved(chain, now + APPROVAL_TIMEOUT), None);
    assert_eq!(approvals.withdraw(now), std::slice::from_ref(&resume));
    assert_eq!(approvals.approved(chain, now), None);

    approvals.approve(resume.clone(), Occasion::default(), now);
    assert!(approvals.take(&pause, &approving([None, Some(&pause), Some(&pause)]), now));
    assert_eq!(approvals.approved(chain, now), None);

    approvals.approve(resume.clone(), Occasion::default(), now);
    assert!(approvals.take(&resume, &approving([Some(&resume), Some(&resume), None]), now));
    assert!(approvals.open(now).is_empty() && approvals.approved(chain, now).is_some());
    assert_eq!(approvals.approved(chain, now + GRACE_PERIOD), None);
}

#[test]
fn approvals_of_one_resume_under_two_ids_move_to_the_lower_id() {
    let [lower, higher] = [1, 2].map(|id| proposal(id, ChainAction::Resume(Some(9))));
    let [first, second] = [1, 2].map(|id| MemberId::new(id).unwrap());

    let split = approving([Some(&higher), Some(&lower), None]);
    assert!(split.is_waiting_for(first, &higher));
    assert!(!split.is_waiting_for(second, &lower));
    assert_eq!(split.proposal(&higher.chain, higher.action), lower);

    let other_height = proposal(1, ChainAction::Resume(Some(8)));
    let apart = approving([Some(&higher), Some(&other_height), None]);
    assert!(!apart.is_waiting_for(first, &higher));
    assert!(!approving([None; 3]).is_waiting_for(first, &higher));
}

#[test]
fn dropped_approval_of_a_resume_is_repeated_only_after_another_resume() {
    let own = proposal(1, ChainAction::Resume(Some(9)));
    let (lower, pause) =
        (proposal(2, ChainAction::Resume(Some(8))), proposal(3, ChainAction::Pause(None)));
    let me = MemberId::new(1).unwrap();

    let dropped = approving([None, Some(&own), None]);
    assert!(dropped.may_repeat_resume(me, &own, Some(&lower)));
    for executed in [None, Some(&pause), Some(&own)] {
        assert!(!dropped.may_repeat_resume(me, &own, executed), "{executed:?}");
    }

    assert!(approving([Some(&own), None, None]).may_repeat_resume(me, &own, None));
    let replaced = approving([Some(&pause), Some(&own), None]);
    assert!(!replaced.may_repeat_resume(me, &own, Some(&lower)));
}

#[test]
fn agreed_removal_is_valid_once_within_the_grace_period() {
    let mut approvals = ChainApprovals::default();
    let now = Instant::now();
    for (id, later, expected) in [(1, Duration::ZERO, true), (2, GRACE_PERIOD, false)] {
        let remove = proposal(id, ChainAction::Remove);
        assert!(approvals.take(&remove, &approving([Some(&remove), Some(&remove), None]), now));
        assert_eq!(approvals.take_removal(&remove.chain, now + later), expected);
        assert!(!approvals.take_removal(&remove.chain, now));
    }
}

#[test]
fn final_state_is_the_highest_and_requires_all_holders_handed_over() {
    let handed_over = |height| report(HolderState::HandedOver, height);
    let with_third =
        |third| two_of_three([Some(handed_over(7)), Some(handed_over(9)), third]).final_state();
    let third = || vec![MemberId::new(3).unwrap()];

    assert_eq!(with_third(Some(handed_over(8))), Ok(Some(hrs(9))));
    assert_eq!(with_third(None), Err(ExportError::Unreachable(third())));
    for (state, error) in [
        (HolderState::Active, ExportError::NotHandedOver(third())),
        (HolderState::LeftOut, ExportError::NotHandedOver(third())),
        (HolderState::Staged, ExportError::Staged(third())),
        (HolderState::Suspended, ExportError::Suspended(third())),
    ] {
        assert_eq!(with_third(Some(report(state, 8))), Err(error));
    }

    let may_begin = HolderReport { may_begin: true, ..handed_over(8) };
    assert_eq!(with_third(Some(may_begin)), Err(ExportError::MayBegin(third())));

    let with_setup = |setup| Some(HolderReport { setup, ..handed_over(8) });
    assert_eq!(with_third(with_setup(Some([2; 32]))), Err(ExportError::SharesChanging));
    let all_changing = two_of_three([None; 3].map(with_setup));
    assert_eq!(all_changing.final_state(), Err(ExportError::SharesChanging));
}

#[test]
fn simultaneous_proposals_are_one_and_differ_from_executed_ones() {
    let chain = ChainId::new("c").unwrap();
    let pause = ChainAction::Pause(None);
    let idle = report(HolderState::Active, 5);
    let first = approving([None; 3]).proposal(&chain, pause);
    let later_height = Some(report(HolderState::Active, 6));
    assert_eq!(two_of_three([later_height, None, None]).proposal(&chain, pause), first);

    let executed = HolderReport { applied: Some(first.id), approved: Some(first.clone()), ..idle };
    let after = two_of_three([(); 3].map(|()| Some(executed.clone())));
    assert_ne!(after.proposal(&chain, pause), first);

    let random = proposal(u64::MAX, pause);
    assert_eq!(approving([None, Some(&random), None]).proposal(&chain, pause), random);
}

#[test]
fn export_is_not_joined_once_its_handover_was_lifted() {
    let export = proposal(1, ChainAction::Export);
    let next = |state| {
        let approved = Some(export.clone());
        let executed = HolderReport { applied: Some(export.id), approved, ..report(state, 5) };
        let restarted = report(HolderState::Active, 5);
        two_of_three([Some(executed.clone()), Some(executed), Some(restarted)])
            .proposal(&export.chain, export.action)
    };

    assert_eq!(next(HolderState::HandedOver), export);
    assert_ne!(next(HolderState::Active), export);
}

#[test]
fn approval_is_dropped_once_its_goal_holds() {
    let resume = proposal(1, ChainAction::Resume(None));
    let paused = HolderReport { ceiling: Some(6), ..report(HolderState::Active, 5) };
    let mut approvals = ChainApprovals::default();
    let now = Instant::now();
    approvals.approve(resume.clone(), Occasion::default(), now);

    approvals.drop_if_reached(&resume.chain, &two_of_three([Some(paused), None, None]), now);
    assert_eq!(approvals.open(now).len(), 1);
    approvals.drop_if_reached(&resume.chain, &approving([None; 3]), now);
    assert_eq!(approvals.open(now), []);
}

#[test]
fn pause_is_not_reached_while_its_ceiling_lacks_approvals() {
    let approved = HolderReport { ceiling: Some(6), ..report(HolderState::Active, 5) };
    let unapproved = HolderReport { is_pause_unapproved: true, ..approved.clone() };
    let is_reached = |report: HolderReport| {
        two_of_three([Some(report.clone()), Some(report), None])
            .has_reached(ChainAction::Pause(None))
    };
    assert!(is_reached(approved) && !is_reached(unapproved));
}
