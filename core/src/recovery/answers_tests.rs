//! Counting answers to a state recovery.

use std::collections::{BTreeMap, BTreeSet};

use super::answers::{PassedOver, Progress, RecoveryAnswers};
use crate::protocol::{KnownSigners, KnownWatermark, RecoveryAnswer, RecoveryBody};
use crate::types::{CertificatePin, ChainId, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{Elsewhere, Record};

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

/// An answer of a member in its first incarnation that has recorded these.
fn given(incarnations: &[(u64, u64)]) -> RecoveryAnswer {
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

/// What follows from each answer in turn, where two are needed and this member has recorded these.
fn turns(answers: &[(u64, RecoveryAnswer)], recorded: &[(u64, u64)]) -> Vec<Progress> {
    let recorded = recorded.iter().map(|&(member, number)| incarnation_of(member, number));
    let recorded = recorded.collect();
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let progress = |(from, answer): &(u64, RecoveryAnswer)| {
        recovery.answer(id(*from), answer.clone(), &recorded)
    };
    answers.iter().map(progress).collect()
}

#[test]
fn as_many_peers_as_are_needed_must_answer_each_counted_once() {
    use Progress::{Enough, Wait};
    let own = given(&[]);
    assert_eq!(turns(&[(2, given(&[])), (3, given(&[]))], &[]), [Wait, Enough]);
    assert_eq!(turns(&[(2, given(&[])), (2, given(&[]))], &[]), [Wait, Wait]);
    assert_eq!(turns(&[(2, given(&[])), (ME, own)], &[]), [Wait, Wait], "its own does not count");
}

#[test]
fn fewer_answers_than_needed_are_too_few_also_from_all_that_can_have_signed() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let members = [ME, 2].map(id).into();
    recovery
        .know_signers(KnownSigners { members, is_changing: true, ..KnownSigners::default() }, 1);
    let turns = [2, 3].map(|from| recovery.answer(id(from), given(&[]), &BTreeMap::new()));
    assert_eq!(turns, [Progress::Wait, Progress::Enough]);
}

#[test]
fn an_answer_to_another_incarnation_says_nothing() {
    let to = |number| RecoveryAnswer { asked: incarnation(number), ..given(&[]) };
    assert_eq!(turns(&[(2, to(7)), (3, to(6))], &[]), [Progress::Wait; 2]);
    assert_eq!(turns(&[(2, to(7)), (3, to(8))], &[]), [Progress::Wait; 2]);
    let other = RecoveryAnswer { asked: Incarnation { id: [1; 16], ..ASKED }, ..given(&[]) };
    assert_eq!(turns(&[(2, to(7)), (3, other)], &[]), [Progress::Wait; 2]);
}

#[test]
fn an_answer_of_a_superseded_life_does_not_count_whoever_knows_of_the_later_one() {
    use Progress::{Enough, Wait};
    let (stale, knows) = ((2, given(&[])), (3, given(&[(2, 2)])));
    assert_eq!(turns(&[stale.clone(), knows.clone()], &[]), [Wait, Wait]);
    assert_eq!(turns(&[knows, stale.clone()], &[]), [Wait, Wait]);
    let (other, last) = ((3, given(&[])), (4, given(&[])));
    let all = [stale.clone(), other.clone(), last];
    assert_eq!(turns(&all, &[(2, 2)]), [Wait, Wait, Enough], "this disk itself knows of it");
    assert_eq!(turns(&all, &[(2, 1)])[..2], [Wait, Enough]);
    // One that counts no more if a later answer knows better.
    let late = [(3, given(&[(4, 9)])), (4, given(&[])), (2, given(&[]))];
    assert_eq!(turns(&late, &[]), [Wait, Wait, Enough]);
}

#[test]
fn a_later_life_of_its_own_sends_it_above_from_wherever_it_is_told() {
    let refused =
        RecoveryAnswer { asked: ASKED, body: RecoveryBody::Refused(incarnation_of(ME, 9)) };
    assert_eq!(turns(&[(2, refused)], &[]), [Progress::BeginAbove(9)]);
    assert_eq!(turns(&[(2, given(&[(3, 99), (ME, 8)]))], &[]), [Progress::BeginAbove(8)]);
    assert_eq!(
        turns(&[(2, given(&[(ME, 7)]))], &[]),
        [Progress::Wait],
        "that is the one that asks"
    );
    // A refusal with another's incarnation, or an earlier one, is none.
    for wrong in [incarnation_of(3, 9), incarnation_of(ME, 6)] {
        let refused = RecoveryAnswer { asked: ASKED, body: RecoveryBody::Refused(wrong) };
        assert_eq!(turns(&[(2, refused)], &[]), [Progress::Wait]);
    }
}

#[test]
fn every_incarnation_of_another_member_is_passed_on() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let recorded = BTreeMap::new();
    recovery.answer(id(2), given(&[(4, 3), (3, 1), (ME, 7)]), &recorded);
    recovery.answer(id(3), given(&[(4, 5)]), &recorded);
    let told: Vec<_> = recovery.incarnations().collect();
    assert_eq!(told, [incarnation_of(3, 1), incarnation_of(4, 3), incarnation_of(4, 5)]);
}

#[test]
fn an_answer_that_is_not_believed_counts_again_when_a_better_one_comes() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let recorded = BTreeMap::new();
    recovery.answer(id(2), given(&[]), &recorded);
    let why = PassedOver::Superseded { reported: incarnation(1), known: incarnation(2) };
    recovery.pass_over(id(2), why.clone());
    assert_eq!(recovery.passed_over().get(&id(2)), Some(&why));
    assert_eq!(recovery.answer(id(3), given(&[]), &recorded), Progress::Wait);
    assert_eq!(recovery.answer(id(2), given(&[]), &recorded), Progress::Enough);
}

#[test]
fn a_machine_in_whose_place_there_is_another_does_not_count() {
    let recorded = BTreeMap::new();
    let told = |replaced: &[u64]| {
        let mut answer = given(&[]);
        if let RecoveryBody::Given { replaced: told, .. } = &mut answer.body {
            told.extend(replaced.iter().map(|member| (id(*member), CertificatePin([9; 32]))));
        }
        answer
    };
    for (tellers, from_two, expected) in [
        (1, told(&[3]), Progress::Wait),
        (2, told(&[3]), Progress::Enough),
        (1, told(&[2]), Progress::Enough),
        (1, told(&[]), Progress::Enough),
    ] {
        let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
        recovery.know_signers(KnownSigners::default(), tellers);
        recovery.answer(id(2), from_two, &recorded);
        assert_eq!(recovery.answer(id(3), given(&[]), &recorded), expected);
    }
    // Nor do enough others, before this member has accepted the new machine: then they tell of it no more.
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    recovery.answer(id(2), told(&[5]), &recorded);
    assert_eq!(recovery.answer(id(3), given(&[]), &recorded), Progress::Wait);
    assert_eq!(recovery.answer(id(2), given(&[]), &recorded), Progress::Enough);
}

#[test]
fn that_nobody_knows_a_chain_is_news_once() {
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let [one, other] = ["one", "other"].map(|name| ChainId::new(name).unwrap());
    assert!(recovery.pass_over_ignorant(&one));
    assert!(!recovery.pass_over_ignorant(&one));
    assert!(recovery.pass_over_ignorant(&other));
}

#[test]
fn while_members_get_shares_or_lose_them_all_must_answer() {
    use Progress::{Enough, Wait};
    let known = |members: &[u64], is_changing| KnownSigners {
        members: members.iter().map(|member| id(*member)).collect(),
        is_changing,
        ..KnownSigners::default()
    };
    // Members 2 to 5 answer one after the other. The first says this of who has shares, the others the same as this disk;
    // two answers are needed.
    let turns = |own: KnownSigners, told: KnownSigners| {
        let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
        recovery.know_signers(own.clone(), 1);
        let same = if own.members.is_empty() { told.clone() } else { own };
        let same = KnownSigners { is_changing: false, ..same };
        [2, 3, 4, 5].map(|from| {
            let mut answer = given(&[]);
            if let RecoveryBody::Given { signers, .. } = &mut answer.body {
                *signers = if from == 2 { told.clone() } else { same.clone() };
            }
            recovery.answer(id(from), answer, &BTreeMap::new())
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
    for (own, told, enough_with, what) in table {
        let expected = [2, 3, 4, 5].map(|from| if from < enough_with { Wait } else { Enough });
        assert_eq!(turns(own, told), expected, "{what}");
    }
}

#[test]
fn who_has_no_share_believes_no_single_member_who_has_one() {
    use Progress::{Enough, Wait};
    let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
    let told = [&[2, 9][..], &[2, 3, 4], &[2, 3, 4]].map(|members| {
        let mut answer = given(&[]);
        if let RecoveryBody::Given { signers, .. } = &mut answer.body {
            signers.members = members.iter().map(|member| id(*member)).collect();
        }
        answer
    });
    let steps = (2..).zip(told).map(|(from, it)| recovery.answer(id(from), it, &BTreeMap::new()));
    assert_eq!(steps.collect::<Vec<_>>(), [Wait, Wait, Enough]);
}

/// Member 2 has left, and the others are not done with that yet.
#[test]
fn who_has_left_answers_as_soon_as_the_others_have_new_shares() {
    use Progress::{Enough, Wait};
    let all: BTreeSet<MemberId> = [ME, 2, 3].map(id).into();
    let changing = |present: &[u64]| KnownSigners {
        members: all.clone(),
        is_changing: true,
        present: present.iter().map(|member| id(*member)).collect(),
    };
    for (present, expected) in [(&[ME, 3][..], Enough), (&[ME, 2, 3], Wait), (&[], Wait)] {
        let mut recovery = RecoveryAnswers::new(id(ME), 2, ASKED);
        recovery.know_signers(changing(&[ME, 3]), 1);
        let over = KnownSigners { is_changing: true, ..KnownSigners::default() };
        let steps = [(2, over), (3, changing(present))].map(|(from, told)| {
            let mut answer = given(&[]);
            if let RecoveryBody::Given { signers, .. } = &mut answer.body {
                *signers = told;
            }
            recovery.answer(id(from), answer, &BTreeMap::new())
        });
        assert_eq!(steps, [Wait, expected], "{present:?}");
    }
}

/// Both disks went back to before members 3 and 4 got shares; that of member 2 first.
#[test]
fn who_has_lost_its_share_does_not_know_who_has_signed_since() {
    use Progress::{Enough, Wait};
    let mut recovery = RecoveryAnswers::new(id(ME), 1, ASKED);
    let known = |members: &[u64], is_changing| KnownSigners {
        members: members.iter().map(|member| id(*member)).collect(),
        is_changing,
        ..KnownSigners::default()
    };
    recovery.know_signers(known(&[ME, 2], false), 1);
    let told = [known(&[], true), known(&[ME, 2, 3], true), known(&[ME, 3, 4], true)];
    let steps = (2..).zip(told).map(|(from, told)| {
        let mut answer = given(&[]);
        if let RecoveryBody::Given { signers, .. } = &mut answer.body {
            *signers = told;
        }
        recovery.answer(id(from), answer, &BTreeMap::new())
    });
    let steps: Vec<Progress> = steps.collect();
    assert_eq!(steps, [Wait, Wait, Enough], "only the last one says that it has left");
}

#[test]
fn only_who_has_a_share_can_have_left_a_chain_out() {
    let (chain, key) = (ChainId::new("c").unwrap(), KeyId::from_bytes([1; 32]));
    let told = |known_here: &[u64], holders: &[u64], elsewhere| {
        let mut answer = given(&[]);
        let RecoveryBody::Given { watermarks, signers, .. } = &mut answer.body else { panic!() };
        let record = Record::never_signed(UnixMillis(0)).with_elsewhere(Some(elsewhere));
        watermarks.push(KnownWatermark {
            is_idle: true,
            ..KnownWatermark::of(chain.clone(), key, &record, 0)
        });
        signers.members = holders.iter().map(|member| id(*member)).collect();
        let mut answers = RecoveryAnswers::new(id(ME), 2, ASKED);
        let members = known_here.iter().map(|member| id(*member)).collect();
        answers.know_signers(KnownSigners { members, ..KnownSigners::default() }, 1);
        answers.answer(id(2), answer, &BTreeMap::new());
        answers.told(&chain, &key, UnixMillis(0))[0].record.elsewhere()
    };
    let (left_out, handed_over) = (Elsewhere::LeftOut, Elsewhere::HandedOver);
    assert_eq!(told(&[1, 3], &[1, 2, 3], left_out), Some(left_out));
    assert_eq!(told(&[1, 3], &[], left_out), None);
    assert_eq!(told(&[1, 3], &[], handed_over), Some(handed_over));
    assert_eq!(told(&[1, 2, 3], &[], left_out), Some(left_out), "it has dropped the key");
    assert_eq!(told(&[], &[], left_out), Some(left_out), "all have");
}

/// Member 3 was cut off when it was removed, and still runs.
#[test]
fn who_has_left_does_not_count_among_those_that_serve_a_chain() {
    let (chain, key) = (ChainId::new("c").unwrap(), KeyId::from_bytes([1; 32]));
    let is_served = |present: &[u64], tellers| {
        let mut answers = RecoveryAnswers::new(id(ME), 2, ASKED);
        answers.know_signers(KnownSigners::default(), tellers);
        for (from, present) in [(2, present), (3, &[ME, 2, 3])] {
            let mut answer = given(&[]);
            let RecoveryBody::Given { watermarks, signers, .. } = &mut answer.body else {
                panic!()
            };
            let record = Record::never_signed(UnixMillis(0));
            watermarks.push(KnownWatermark::of(chain.clone(), key, &record, 0));
            signers.present = present.iter().map(|member| id(*member)).collect();
            answers.answer(id(from), answer, &BTreeMap::new());
        }
        answers.told(&chain, &key, UnixMillis(0))[1].is_served
    };
    assert!(is_served(&[ME, 2, 3], 1));
    assert!(!is_served(&[ME, 2, 4], 1));
    assert!(is_served(&[ME, 2, 4], 2), "one that may lie cannot say so alone");
}

/// Where the operator vouches for a disk, those that could say so need not have answered.
#[test]
fn who_has_no_share_by_this_disk_or_by_its_own_word_does_not_serve_a_chain() {
    let (chain, key) = (ChainId::new("c").unwrap(), KeyId::from_bytes([1; 32]));
    let is_served = |present: &[u64], is_over| {
        let mut answers = RecoveryAnswers::new(id(ME), 2, ASKED);
        let present = present.iter().map(|member| id(*member)).collect();
        answers.know_signers(KnownSigners { present, ..KnownSigners::default() }, 1);
        let mut answer = given(&[]);
        let RecoveryBody::Given { watermarks, signers, .. } = &mut answer.body else { panic!() };
        let record = Record::never_signed(UnixMillis(0));
        watermarks.push(KnownWatermark::of(chain.clone(), key, &record, 0));
        *signers = KnownSigners { is_changing: is_over, ..KnownSigners::default() };
        answers.answer(id(4), answer, &BTreeMap::new());
        answers.told(&chain, &key, UnixMillis(0))[0].is_served
    };
    assert!(is_served(&[ME, 2, 4], false));
    assert!(!is_served(&[ME, 2, 3], false));
    assert!(!is_served(&[ME, 2, 4], true));
}
