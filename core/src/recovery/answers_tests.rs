//! Tests how the answers to a state recovery are counted.
//!
//! Cosigner `ME` may have a rolled-back disk, and asks its peers what was signed. Each answer also
//! names the members that may have signed (`KnownSigners`). The last argument of `set_signers` is
//! how many peers must report a replacement or a departure.

use std::collections::{BTreeMap, BTreeSet};

use super::answers::{IgnoreReason, Progress, RecoveryAnswers};
use crate::protocol::{
    KnownSigners, KnownWatermark, PeerKnowledge, Predecessor, RecoveryAnswer, RecoveryBody,
};
use crate::state_current::{PlannedStop, Resumption};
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
const OWN_INCARNATION: Incarnation = incarnation(7);

/// An answer from a peer in its first incarnation, which has recorded these (member ID, incarnation
/// number) pairs.
fn peer_answer(incarnations: &[(u64, u64)]) -> RecoveryAnswer {
    let incarnations =
        incarnations.iter().map(|&(member, number)| incarnation_of(member, number)).collect();
    let body = RecoveryBody::Given(PeerKnowledge {
        incarnation: incarnation(1),
        watermarks: Vec::new(),
        incarnations,
        signers: KnownSigners::default(),
        replaced: BTreeMap::new(),
        predecessor: None,
        logs: BTreeMap::new(),
    });
    RecoveryAnswer { asked: OWN_INCARNATION, body }
}

/// The progress after each answer, when two answers are needed and this cosigner has recorded the
/// incarnations in `recorded`.
fn progress_after_each(
    answers: &[(u64, RecoveryAnswer)],
    recorded: &[(u64, u64)],
) -> Vec<Progress> {
    let recorded = recorded.iter().map(|&(member, number)| incarnation_of(member, number));
    let recorded = recorded.collect();
    let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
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
        "the cosigner's own answer must not count"
    );
}

#[test]
fn recovery_needs_the_minimum_answers_even_if_all_signers_answered() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
    let members = [ME, 2].map(id).into();
    recovery.set_signers(KnownSigners { members, is_changing: true, ..KnownSigners::default() }, 1);
    let steps =
        [2, 3].map(|from| recovery.add_answer(id(from), peer_answer(&[]), &BTreeMap::new()));
    assert_eq!(steps, [Progress::Wait, Progress::Enough]);
}

#[test]
fn recovery_ignores_an_answer_addressed_to_another_incarnation() {
    let answer_to = |number| RecoveryAnswer { asked: incarnation(number), ..peer_answer(&[]) };
    assert_eq!(
        progress_after_each(&[(2, answer_to(7)), (3, answer_to(6))], &[]),
        [Progress::Wait; 2]
    );
    assert_eq!(
        progress_after_each(&[(2, answer_to(7)), (3, answer_to(8))], &[]),
        [Progress::Wait; 2]
    );
    let other = RecoveryAnswer {
        asked: Incarnation { id: [1; 16], ..OWN_INCARNATION },
        ..peer_answer(&[])
    };
    assert_eq!(progress_after_each(&[(2, answer_to(7)), (3, other)], &[]), [Progress::Wait; 2]);
}

#[test]
fn recovery_ignores_an_answer_from_a_superseded_incarnation() {
    use Progress::{Enough, Wait};
    let stale = (2, peer_answer(&[]));
    let superseding = (3, peer_answer(&[(2, 2)]));
    assert_eq!(progress_after_each(&[stale.clone(), superseding.clone()], &[]), [Wait, Wait]);
    assert_eq!(progress_after_each(&[superseding, stale.clone()], &[]), [Wait, Wait]);

    let other = (3, peer_answer(&[]));
    let last = (4, peer_answer(&[]));
    let all = [stale.clone(), other.clone(), last];
    assert_eq!(
        progress_after_each(&all, &[(2, 2)]),
        [Wait, Wait, Enough],
        "the later incarnation is recorded locally"
    );
    assert_eq!(progress_after_each(&all, &[(2, 1)])[..2], [Wait, Enough]);

    // An answer does not count if another answer knows a later incarnation of its sender.
    let late = [(3, peer_answer(&[(4, 9)])), (4, peer_answer(&[])), (2, peer_answer(&[]))];
    assert_eq!(progress_after_each(&late, &[]), [Wait, Wait, Enough]);
}

#[test]
fn recovery_restarts_above_a_reported_later_own_incarnation() {
    let refused = RecoveryAnswer {
        asked: OWN_INCARNATION,
        body: RecoveryBody::Refused(incarnation_of(ME, 9)),
    };
    assert_eq!(progress_after_each(&[(2, refused)], &[]), [Progress::BeginAbove(9)]);
    assert_eq!(
        progress_after_each(&[(2, peer_answer(&[(3, 99), (ME, 8)]))], &[]),
        [Progress::BeginAbove(8)]
    );

    assert_eq!(
        progress_after_each(&[(2, peer_answer(&[(ME, 7)]))], &[]),
        [Progress::Wait],
        "the current incarnation must not cause a restart"
    );

    // A refusal is ignored if it names another member's incarnation or an earlier one.
    for wrong in [incarnation_of(3, 9), incarnation_of(ME, 6)] {
        let refused = RecoveryAnswer { asked: OWN_INCARNATION, body: RecoveryBody::Refused(wrong) };
        assert_eq!(progress_after_each(&[(2, refused)], &[]), [Progress::Wait]);
    }
}

#[test]
fn recovery_collects_every_reported_peer_incarnation() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
    let recorded = BTreeMap::new();
    recovery.add_answer(id(2), peer_answer(&[(4, 3), (3, 1), (ME, 7)]), &recorded);
    recovery.add_answer(id(3), peer_answer(&[(4, 5)]), &recorded);
    let reported: Vec<_> = recovery.incarnations().collect();
    assert_eq!(reported, [incarnation_of(4, 3), incarnation_of(3, 1), incarnation_of(4, 5)]);
}

#[test]
fn ignored_peer_counts_again_after_a_new_answer() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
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
        if let RecoveryBody::Given(PeerKnowledge { replaced: pins, .. }) = &mut answer.body {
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
        let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
        recovery.set_signers(KnownSigners::default(), required_reports);
        recovery.add_answer(id(2), from_two, &recorded);
        assert_eq!(recovery.add_answer(id(3), peer_answer(&[]), &recorded), expected);
    }

    // Even enough other answers do not suffice until this cosigner has accepted the new machine.
    // The peers then stop reporting the replacement.
    let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
    recovery.add_answer(id(2), reporting_replaced(&[5]), &recorded);
    assert_eq!(recovery.add_answer(id(3), peer_answer(&[]), &recorded), Progress::Wait);
    assert_eq!(recovery.add_answer(id(2), peer_answer(&[]), &recorded), Progress::Enough);
}

#[test]
fn chain_unknown_to_all_peers_is_reported_once() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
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
    let progress_per_peer = |own: KnownSigners, reported: KnownSigners| {
        let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
        recovery.set_signers(own.clone(), 1);
        let same = if own.members.is_empty() { reported.clone() } else { own };
        let same = KnownSigners { is_changing: false, ..same };
        [2, 3, 4, 5].map(|from| {
            let mut answer = peer_answer(&[]);
            if let RecoveryBody::Given(PeerKnowledge { signers, .. }) = &mut answer.body {
                *signers = if from == 2 { reported.clone() } else { same.clone() };
            }
            recovery.add_answer(id(from), answer, &BTreeMap::new())
        })
    };

    let four = || known(&[1, 2, 3, 4], false);
    let table = [
        (four(), KnownSigners::default(), 4, "an empty signer list is not agreement"),
        (four(), four(), 3, "nothing changes"),
        (four(), known(&[1, 2, 3, 4], true), 4, "a peer reports a change in progress"),
        (known(&[1, 2, 3, 4], true), four(), 4, "the local disk shows a change in progress"),
        (four(), known(&[1, 2, 3, 4, 5], false), 4, "only one peer reports a new member"),
        (four(), known(&[1, 2, 3], false), 4, "a peer reports that a member has left"),
        (
            known(&[1, 2, 4, 5], false),
            known(&[1, 2, 4, 5], false),
            4,
            "a peer without a share must not count",
        ),
        (
            KnownSigners::default(),
            known(&[2, 3, 4], false),
            3,
            "the local cosigner has no share yet",
        ),
    ];

    for (own, reported, last_needed_peer, case) in table {
        let expected = [2, 3, 4, 5].map(|from| if from < last_needed_peer { Wait } else { Enough });
        assert_eq!(progress_per_peer(own, reported), expected, "{case}");
    }
}

#[test]
fn cosigner_without_a_share_does_not_trust_one_peers_signer_list() {
    use Progress::{Enough, Wait};
    let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
    let answers = [&[2, 9][..], &[2, 3, 4], &[2, 3, 4]].map(|members| {
        let mut answer = peer_answer(&[]);
        if let RecoveryBody::Given(PeerKnowledge { signers, .. }) = &mut answer.body {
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
        let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
        recovery.set_signers(changing(&[ME, 3]), 1);
        let retired = KnownSigners { is_changing: true, ..KnownSigners::default() };
        let steps = [(2, retired), (3, changing(present))].map(|(from, reported)| {
            let mut answer = peer_answer(&[]);
            if let RecoveryBody::Given(PeerKnowledge { signers, .. }) = &mut answer.body {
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
    let mut recovery = RecoveryAnswers::new(id(ME), 1, OWN_INCARNATION);
    let known = |members: &[u64], is_changing| KnownSigners {
        members: members.iter().map(|member| id(*member)).collect(),
        is_changing,
        ..KnownSigners::default()
    };
    recovery.set_signers(known(&[ME, 2], false), 1);

    let reported = [known(&[], true), known(&[ME, 2, 3], true), known(&[ME, 3, 4], true)];
    let steps = (2..).zip(reported).map(|(from, reported)| {
        let mut answer = peer_answer(&[]);
        if let RecoveryBody::Given(PeerKnowledge { signers, .. }) = &mut answer.body {
            *signers = reported;
        }
        recovery.add_answer(id(from), answer, &BTreeMap::new())
    });

    let steps: Vec<Progress> = steps.collect();
    assert_eq!(steps, [Wait, Wait, Enough], "only member 4 reports that member 2 has left");
}

/// Whether one answer shows that a disk which has begun incarnations 5 and 7 is stale.
fn shows_stale_disk(signed: &[(u64, u64)], change: impl FnOnce(&mut PeerKnowledge)) -> bool {
    let mut answer = peer_answer(signed);
    let RecoveryBody::Given(given) = &mut answer.body else { panic!() };
    change(given);
    let mut own = super::IncarnationLog::from(incarnation(5));
    own.begin(OWN_INCARNATION);

    let mut answers = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
    answers.add_answer(id(2), answer, &BTreeMap::new());
    answers.find_stale_disks(&[(id(ME), own)].into())
}

#[test]
fn logged_incarnation_counts_only_up_to_a_signed_one() {
    let is_stale = |signed: &[(u64, u64)], number| {
        shows_stale_disk(signed, |given| given.logs = [(id(ME), incarnation(number).into())].into())
    };

    let verdicts = [4, 5, 6, 7, 8].map(|number| is_stale(&[(ME, 7)], number));
    assert_eq!(verdicts, [false, false, true, false, false]);
    assert!(!is_stale(&[], 6), "the entry may be that of a replaced machine");
}

#[test]
fn predecessor_from_an_older_release_shows_a_stale_disk() {
    let is_stale = |number| {
        let previous = Predecessor { incarnation: incarnation(number), was_seen_running: false };
        shows_stale_disk(&[(ME, 7)], |given| given.predecessor = Some(previous))
    };
    assert_eq!([4, 5, 6].map(is_stale), [false, false, true]);
}

#[test]
fn left_out_report_counts_only_from_a_share_holder() {
    let chain = ChainId::new("c").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let reported_limit = |local_signers: &[u64], holders: &[u64], reason| {
        let mut answer = peer_answer(&[]);
        let RecoveryBody::Given(PeerKnowledge { watermarks, signers, .. }) = &mut answer.body
        else {
            panic!()
        };
        let record = Record::never_signed(UnixMillis(0)).with_inactive_reason(Some(reason));
        watermarks.push(KnownWatermark {
            is_idle: true,
            ..KnownWatermark::from_record(chain.clone(), key, &record, 0)
        });
        signers.members = holders.iter().map(|member| id(*member)).collect();
        let mut answers = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
        let members = local_signers.iter().map(|member| id(*member)).collect();
        answers.set_signers(KnownSigners { members, ..KnownSigners::default() }, 1);
        answers.add_answer(id(2), answer, &BTreeMap::new());
        answers.reports_for(&chain, &key, UnixMillis(0))[0].record.inactive_reason()
    };

    let left_out = InactiveReason::LeftOut;
    let handed_over = InactiveReason::HandedOver;
    assert_eq!(reported_limit(&[1, 3], &[1, 2, 3], left_out), Some(left_out));
    assert_eq!(reported_limit(&[1, 3], &[], left_out), None);
    assert_eq!(reported_limit(&[1, 3], &[], handed_over), Some(handed_over));
    assert_eq!(
        reported_limit(&[1, 2, 3], &[], left_out),
        Some(left_out),
        "the peer has dropped the key"
    );
    assert_eq!(reported_limit(&[], &[], left_out), Some(left_out), "all have dropped the key");
}

/// Member 3 was unreachable when it was removed, and is still running.
#[test]
fn removed_cosigner_does_not_count_as_serving_a_chain() {
    let chain = ChainId::new("c").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let is_served = |present: &[u64], required_reports| {
        let mut answers = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
        answers.set_signers(KnownSigners::default(), required_reports);
        for (from, present) in [(2, present), (3, &[ME, 2, 3])] {
            let mut answer = peer_answer(&[]);
            let RecoveryBody::Given(PeerKnowledge { watermarks, signers, .. }) = &mut answer.body
            else {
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
    assert!(is_served(&[ME, 2, 4], 2), "one report must not suffice if two are required");
}

/// If the operator vouches for a disk, the peers that could report a departure may not have
/// answered.
#[test]
fn peer_without_a_share_does_not_count_as_serving_a_chain() {
    let chain = ChainId::new("c").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let is_served = |present: &[u64], is_retired| {
        let mut answers = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
        let present = present.iter().map(|member| id(*member)).collect();
        answers.set_signers(KnownSigners { present, ..KnownSigners::default() }, 1);
        let mut answer = peer_answer(&[]);
        let RecoveryBody::Given(PeerKnowledge { watermarks, signers, .. }) = &mut answer.body
        else {
            panic!()
        };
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

#[test]
fn stop_is_confirmed_only_while_the_holders_are_the_same() {
    let holders = |members: &[u64], is_changing| KnownSigners {
        members: members.iter().copied().map(id).collect(),
        is_changing,
        ..KnownSigners::default()
    };
    let three = holders(&[1, 2, 3], false);
    let confirmers = [id(2)].into();
    let stop = PlannedStop::new(incarnation(6), &three, &confirmers, &confirmers).unwrap();

    let confirms = |own: &KnownSigners, reported: &KnownSigners| {
        let mut answer = peer_answer(&[]);
        if let RecoveryBody::Given(PeerKnowledge { signers, predecessor, .. }) = &mut answer.body {
            *signers = reported.clone();
            *predecessor =
                Some(Predecessor { incarnation: incarnation(6), was_seen_running: true });
        }
        let mut recovery = RecoveryAnswers::new(id(ME), 2, OWN_INCARNATION);
        recovery.set_signers(own.clone(), 1);
        recovery.add_answer(id(2), answer, &BTreeMap::new());
        recovery.confirms(Resumption { stop, has_boot_record: false })
    };

    assert!(confirms(&three, &three));
    for other in [holders(&[1, 2, 3], true), holders(&[1, 2, 3, 4, 5], false)] {
        assert!(!confirms(&three, &other) && !confirms(&other, &other));
    }
}
