//! Tests how the answers to a state recovery are counted.

use std::collections::{BTreeMap, BTreeSet};

use super::answers::{IgnoreReason, Progress, RecoveryAnswers};
use crate::protocol::{KnownSigners, KnownWatermark, RecoveryAnswer, RecoveryBody};
use crate::types::{CertificatePin, ChainId, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{InactiveReason, Record};

fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

fn incarnation_of(member: u64, number: u64) -> (MemberId, Incarnation) {
    (id(member), incarnation(number))
}

const fn incarnation(number: u64) -> Incarnation {
    Incarnation { number, id: [0; 16] }
}

const ME: u64 = 1;
const ASKED: Incarnation = incarnation(7);

/// An answer from a peer in its first incarnation, which has recorded these (member ID, incarnation
/// number) pairs.
fn peer_answer(incarnations: &[(u64, u64)]) -> RecoveryAnswer {
    let incarnations =
        incarnations.iter().map(|&(member, number)| incarnation_of(member, number)).collect();
    let body = RecoveryBody::Given {
        incarnation: incarnation(1),
        watermarks: Vec::new(),
        incarnations,
        signers: KnownSigners::default(),
        replaced: BTreeMap::new(),
    };
    RecoveryAnswer { asked: ASKED, body }
}

/// The progress after each answer, when two answers are needed and this cosigner has recorded the
/// incarnations in `recorded`.
fn progress_after_each(
    answers: &[(u64, RecoveryAnswer)],
    recorded: &[(u64, u64)],
) -> Vec<Progress> {
    let recorded = recorded.iter().map(|&(member, number)| incarnation_of(member, number));
    let recorded = recorded.collect();
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let progress = |(from, answer): &(u64, RecoveryAnswer)| {
        recovery.add_answer(id(*from), answer.clone(), &recorded)
    };
    answers.iter().map(progress).collect()
}

#[test]
fn recovery_requires_enough_distinct_peers() {
    use Progress::{Enough, Wait};
    let own = peer_answer(&[]);
    assert_eq!(
        progress_after_each(&[(2, peer_answer(&[])), (3, peer_answer(&[]))], &[]),
        [Wait, Enough]
    );
    assert_eq!(
        progress_after_each(&[(2, peer_answer(&[])), (2, peer_answer(&[]))], &[]),
        [Wait, Wait]
    );
    assert_eq!(
        progress_after_each(&[(2, peer_answer(&[])), (ME, own)], &[]),
        [Wait, Wait],
        "its own does not count"
    );
}

#[test]
fn recovery_needs_the_minimum_answers_even_if_all_signers_answered() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let members = [ME, 2].map(id).into();
    recovery.set_signers(KnownSigners { members, is_changing: true, ..KnownSigners::default() }, 1);
    let steps =
        [2, 3].map(|from| recovery.add_answer(id(from), peer_answer(&[]), &BTreeMap::new()));
    assert_eq!(steps, [Progress::Wait, Progress::Enough]);
}

#[test]
fn recovery_ignores_an_answer_addressed_to_another_incarnation() {
    let to = |number| RecoveryAnswer { asked: incarnation(number), ..peer_answer(&[]) };
    assert_eq!(progress_after_each(&[(2, to(7)), (3, to(6))], &[]), [Progress::Wait; 2]);
    assert_eq!(progress_after_each(&[(2, to(7)), (3, to(8))], &[]), [Progress::Wait; 2]);
    let other = RecoveryAnswer { asked: Incarnation { id: [1; 16], ..ASKED }, ..peer_answer(&[]) };
    assert_eq!(progress_after_each(&[(2, to(7)), (3, other)], &[]), [Progress::Wait; 2]);
}

#[test]
fn recovery_ignores_an_answer_from_a_superseded_incarnation() {
    use Progress::{Enough, Wait};
    let stale = (2, peer_answer(&[]));
    let knows = (3, peer_answer(&[(2, 2)]));
    assert_eq!(progress_after_each(&[stale.clone(), knows.clone()], &[]), [Wait, Wait]);
    assert_eq!(progress_after_each(&[knows, stale.clone()], &[]), [Wait, Wait]);

    let other = (3, peer_answer(&[]));
    let last = (4, peer_answer(&[]));
    let all = [stale.clone(), other.clone(), last];
    assert_eq!(
        progress_after_each(&all, &[(2, 2)]),
        [Wait, Wait, Enough],
        "this disk itself knows of it"
    );
    assert_eq!(progress_after_each(&all, &[(2, 1)])[..2], [Wait, Enough]);

    // An answer does not count if another answer knows a later incarnation of its sender.
    let late = [(3, peer_answer(&[(4, 9)])), (4, peer_answer(&[])), (2, peer_answer(&[]))];
    assert_eq!(progress_after_each(&late, &[]), [Wait, Wait, Enough]);
}

#[test]
fn recovery_restarts_above_a_reported_later_own_incarnation() {
    let refused =
        RecoveryAnswer { asked: ASKED, body: RecoveryBody::Refused(incarnation_of(ME, 9)) };
    assert_eq!(progress_after_each(&[(2, refused)], &[]), [Progress::BeginAbove(9)]);
    assert_eq!(
        progress_after_each(&[(2, peer_answer(&[(3, 99), (ME, 8)]))], &[]),
        [Progress::BeginAbove(8)]
    );

    assert_eq!(
        progress_after_each(&[(2, peer_answer(&[(ME, 7)]))], &[]),
        [Progress::Wait],
        "that is the one that asks"
    );

    // A refusal is ignored if it names another member's incarnation or an earlier one.
    for wrong in [incarnation_of(3, 9), incarnation_of(ME, 6)] {
        let refused = RecoveryAnswer { asked: ASKED, body: RecoveryBody::Refused(wrong) };
        assert_eq!(progress_after_each(&[(2, refused)], &[]), [Progress::Wait]);
    }
}

#[test]
fn recovery_collects_every_reported_peer_incarnation() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let recorded = BTreeMap::new();
    recovery.add_answer(id(2), peer_answer(&[(4, 3), (3, 1), (ME, 7)]), &recorded);
    recovery.add_answer(id(3), peer_answer(&[(4, 5)]), &recorded);
    let reported: Vec<_> = recovery.incarnations().collect();
    assert_eq!(reported, [incarnation_of(3, 1), incarnation_of(4, 3), incarnation_of(4, 5)]);
}

#[test]
fn ignored_peer_counts_again_after_a_new_answer() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let recorded = BTreeMap::new();
    recovery.add_answer(id(2), peer_answer(&[]), &recorded);
    let reason = IgnoreReason::Superseded { reported: incarnation(1), known: incarnation(2) };
    recovery.ignore(id(2), reason.clone());
    assert_eq!(recovery.ignored().get(&id(2)), Some(&reason));
    assert_eq!(recovery.add_answer(id(3), peer_answer(&[]), &recorded), Progress::Wait);
    assert_eq!(recovery.add_answer(id(2), peer_answer(&[]), &recorded), Progress::Enough);
}

#[test]
fn recovery_ignores_an_answer_from_a_replaced_cosigner() {
    let recorded = BTreeMap::new();
    let reporting_replaced = |replaced: &[u64]| {
        let mut answer = peer_answer(&[]);
        if let RecoveryBody::Given { replaced: pins, .. } = &mut answer.body {
            pins.extend(replaced.iter().map(|member| (id(*member), CertificatePin([9; 32]))));
        }
        answer
    };

    for (required_reports, from_two, expected) in [
        (1, reporting_replaced(&[3]), Progress::Wait),
        (2, reporting_replaced(&[3]), Progress::Enough),
        (1, reporting_replaced(&[2]), Progress::Enough),
        (1, reporting_replaced(&[]), Progress::Enough),
    ] {
        let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
        recovery.set_signers(KnownSigners::default(), required_reports);
        recovery.add_answer(id(2), from_two, &recorded);
        assert_eq!(recovery.add_answer(id(3), peer_answer(&[]), &recorded), expected);
    }

    // Even enough other answers do not suffice until this cosigner has accepted the new machine.
    // The peers then stop reporting the replacement.
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    recovery.add_answer(id(2), reporting_replaced(&[5]), &recorded);
    assert_eq!(recovery.add_answer(id(3), peer_answer(&[]), &recorded), Progress::Wait);
    assert_eq!(recovery.add_answer(id(2), peer_answer(&[]), &recorded), Progress::Enough);
}

#[test]
fn chain_unknown_to_all_peers_is_reported_once() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let [one, other] = ["one", "other"].map(|name| ChainId::new(name).unwrap());
    assert!(recovery.ignore_all_lacking_chain(&one));
    assert!(!recovery.ignore_all_lacking_chain(&one));
    assert!(recovery.ignore_all_lacking_chain(&other));
}

#[test]
fn recovery_waits_for_all_peers_while_share_holders_change() {
    use Progress::{Enough, Wait};
    let known = |members: &[u64], is_changing| KnownSigners {
        members: members.iter().map(|member| id(*member)).collect(),
        is_changing,
        ..KnownSigners::default()
    };

    // Peers 2 to 5 answer in turn, and two answers are needed. Peer 2 reports the signers in
    // `reported`. The others agree with this disk.
    let turns = |own: KnownSigners, reported: KnownSigners| {
        let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
        recovery.set_signers(own.clone(), 1);
        let same = if own.members.is_empty() { reported.clone() } else { own };
        let same = KnownSigners { is_changing: false, ..same };
        [2, 3, 4, 5].map(|from| {
            let mut answer = peer_answer(&[]);
            if let RecoveryBody::Given { signers, .. } = &mut answer.body {
                *signers = if from == 2 { reported.clone() } else { same.clone() };
            }
            recovery.add_answer(id(from), answer, &BTreeMap::new())
        })
    };

    let four = || known(&[1, 2, 3, 4], false);
    let table = [
        (four(), KnownSigners::default(), 4, "who names nobody does not agree"),
        (four(), four(), 3, "nothing changes"),
        (four(), known(&[1, 2, 3, 4], true), 4, "somebody gets a share"),
        (known(&[1, 2, 3, 4], true), four(), 4, "this one knows of it"),
        (
            four(),
            known(&[1, 2, 3, 4, 5], false),
            4,
            "one says that another has joined, and all others agree with this disk",
        ),
        (four(), known(&[1, 2, 3], false), 4, "one has left"),
        (
            known(&[1, 2, 4, 5], false),
            known(&[1, 2, 4, 5], false),
            4,
            "who has no share does not count",
        ),
        (KnownSigners::default(), known(&[2, 3, 4], false), 3, "this one has no share yet"),
    ];

    for (own, reported, enough_with, what) in table {
        let expected = [2, 3, 4, 5].map(|from| if from < enough_with { Wait } else { Enough });
        assert_eq!(turns(own, reported), expected, "{what}");
    }
}

#[test]
fn cosigner_without_a_share_does_not_trust_one_peers_signer_list() {
    use Progress::{Enough, Wait};
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let answers = [&[2, 9][..], &[2, 3, 4], &[2, 3, 4]].map(|members| {
        let mut answer = peer_answer(&[]);
        if let RecoveryBody::Given { signers, .. } = &mut answer.body {
            signers.members = members.iter().map(|member| id(*member)).collect();
        }
        answer
    });

    let steps = (2..)
        .zip(answers)
        .map(|(from, reply)| recovery.add_answer(id(from), reply, &BTreeMap::new()));
    assert_eq!(steps.collect::<Vec<_>>(), [Wait, Wait, Enough]);
}

/// Member 2 has left, and the others have not finished that change yet.
#[test]
fn removed_cosigners_answer_counts_once_the_others_have_reshared() {
    use Progress::{Enough, Wait};
    let all: BTreeSet<MemberId> = [ME, 2, 3].map(id).into();
    let changing = |present: &[u64]| KnownSigners {
        members: all.clone(),
        is_changing: true,
        present: present.iter().map(|member| id(*member)).collect(),
    };

    for (present, expected) in [(&[ME, 3][..], Enough), (&[ME, 2, 3], Wait), (&[], Wait)] {
        let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
        recovery.set_signers(changing(&[ME, 3]), 1);
        let retired = KnownSigners { is_changing: true, ..KnownSigners::default() };
        let steps = [(2, retired), (3, changing(present))].map(|(from, reported)| {
            let mut answer = peer_answer(&[]);
            if let RecoveryBody::Given { signers, .. } = &mut answer.body {
                *signers = reported;
            }
            recovery.add_answer(id(from), answer, &BTreeMap::new())
        });
        assert_eq!(steps, [Wait, expected], "{present:?}");
    }
}

/// Both disks were rolled back to before members 3 and 4 received shares, member 2's disk first.
#[test]
fn recovery_waits_for_signers_unknown_to_a_peer_without_a_share() {
    use Progress::{Enough, Wait};
    let mut recovery = RecoveryAnswers::new(id(ME), 1, ASKED);
    let known = |members: &[u64], is_changing| KnownSigners {
        members: members.iter().map(|member| id(*member)).collect(),
        is_changing,
        ..KnownSigners::default()
    };
    recovery.set_signers(known(&[ME, 2], false), 1);

    let reported = [known(&[], true), known(&[ME, 2, 3], true), known(&[ME, 3, 4], true)];
    let steps = (2..).zip(reported).map(|(from, reported)| {
        let mut answer = peer_answer(&[]);
        if let RecoveryBody::Given { signers, .. } = &mut answer.body {
            *signers = reported;
        }
        recovery.add_answer(id(from), answer, &BTreeMap::new())
    });

    let steps: Vec<Progress> = steps.collect();
    assert_eq!(steps, [Wait, Wait, Enough], "only the last one says that it has left");
}

#[test]
fn left_out_report_counts_only_from_a_share_holder() {
    let chain = ChainId::new("c").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let reported_limit = |known_here: &[u64], holders: &[u64], elsewhere| {
        let mut answer = peer_answer(&[]);
        let RecoveryBody::Given { watermarks, signers, .. } = &mut answer.body else { panic!() };
        let record = Record::never_signed(UnixMillis(0)).with_inactive_reason(Some(elsewhere));
        watermarks.push(KnownWatermark {
            is_idle: true,
            ..KnownWatermark::from_record(chain.clone(), key, &record, 0)
        });
        signers.members = holders.iter().map(|member| id(*member)).collect();
        let mut answers = RecoveryAnswers::new(id(ME), 2, ASKED);
        let members = known_here.iter().map(|member| id(*member)).collect();
        answers.set_signers(KnownSigners { members, ..KnownSigners::default() }, 1);
        answers.add_answer(id(2), answer, &BTreeMap::new());
        answers.reports_for(&chain, &key, UnixMillis(0))[0].record.inactive_reason()
    };

    let left_out = InactiveReason::LeftOut;
    let handed_over = InactiveReason::HandedOver;
    assert_eq!(reported_limit(&[1, 3], &[1, 2, 3], left_out), Some(left_out));
    assert_eq!(reported_limit(&[1, 3], &[], left_out), None);
    assert_eq!(reported_limit(&[1, 3], &[], handed_over), Some(handed_over));
    assert_eq!(reported_limit(&[1, 2, 3], &[], left_out), Some(left_out), "it has dropped the key");
    assert_eq!(reported_limit(&[], &[], left_out), Some(left_out), "all have");
}

/// Member 3 was unreachable when it was removed, and is still running.
#[test]
fn removed_cosigner_does_not_count_as_serving_a_chain() {
    let chain = ChainId::new("c").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let is_served = |present: &[u64], required_reports| {
        let mut answers = RecoveryAnswers::new(id(ME), 2, ASKED);
        answers.set_signers(KnownSigners::default(), required_reports);
        for (from, present) in [(2, present), (3, &[ME, 2, 3])] {
            let mut answer = peer_answer(&[]);
            let RecoveryBody::Given { watermarks, signers, .. } = &mut answer.body else {
                panic!()
            };
            let record = Record::never_signed(UnixMillis(0));
            watermarks.push(KnownWatermark::from_record(chain.clone(), key, &record, 0));
            signers.present = present.iter().map(|member| id(*member)).collect();
            answers.add_answer(id(from), answer, &BTreeMap::new());
        }
        answers.reports_for(&chain, &key, UnixMillis(0))[1].is_served
    };

    assert!(is_served(&[ME, 2, 3], 1));
    assert!(!is_served(&[ME, 2, 4], 1));
    assert!(is_served(&[ME, 2, 4], 2), "one that may lie cannot say so alone");
}

/// If the operator vouches for a disk, the peers that could report a departure may not have
/// answered.
#[test]
fn peer_without_a_share_does_not_count_as_serving_a_chain() {
    let chain = ChainId::new("c").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let is_served = |present: &[u64], is_retired| {
        let mut answers = RecoveryAnswers::new(id(ME), 2, ASKED);
        let present = present.iter().map(|member| id(*member)).collect();
        answers.set_signers(KnownSigners { present, ..KnownSigners::default() }, 1);
        let mut answer = peer_answer(&[]);
        let RecoveryBody::Given { watermarks, signers, .. } = &mut answer.body else { panic!() };
        let record = Record::never_signed(UnixMillis(0));
        watermarks.push(KnownWatermark::from_record(chain.clone(), key, &record, 0));
        *signers = KnownSigners { is_changing: is_retired, ..KnownSigners::default() };
        answers.add_answer(id(4), answer, &BTreeMap::new());
        answers.reports_for(&chain, &key, UnixMillis(0))[0].is_served
    };

    assert!(is_served(&[ME, 2, 4], false));
    assert!(!is_served(&[ME, 2, 3], false));
    assert!(!is_served(&[ME, 2, 4], true));
}
