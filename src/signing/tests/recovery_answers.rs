//! State recovery (I8): what is answered and when, and what is taken over.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster::{Cluster, WALL, chain, id, prevote};
use super::process::Damage;
use crate::protocol::{
    Failure, KnownSigners, KnownWatermark, Message, RecoveryAnswer, RecoveryBody, SignedIncarnation,
};
use crate::signing::{Input, UnservedKey};
use crate::types::{ChainId, Height, Incarnation, KeyId, MemberId, Threshold, UnixMillis};
use crate::watermark::{Mark, Record};

fn members() -> [MemberId; 3] {
    [1, 2, 3].map(id)
}

fn marks(answer: &RecoveryAnswer) -> Vec<Option<Mark>> {
    match &answer.body {
        RecoveryBody::Given { watermarks, .. } => {
            watermarks.iter().map(|known| known.mark.clone()).collect()
        }
        RecoveryBody::Refused(signed_incarnation) => panic!("refused: {signed_incarnation:?}"),
    }
}

#[test]
fn an_answer_waits_until_what_was_promised_and_the_life_are_on_disk() {
    for disk_first in [false, true] {
        let mut cluster = Cluster::of_leaders(2, 3);
        let [x, b, y] = members();
        let node = cluster.nodes.get_mut(&y).unwrap();
        (node.slow_disk, node.slow_lives) = (true, true);
        cluster.ask(x, prevote(5, 1, 6), None);
        cluster.ask(y, prevote(5, 1, 6), None);
        cluster.run();
        assert_eq!(cluster.nodes[&y].writes.len(), 1);
        cluster.asks(b, y, Incarnation { number: 2, id: [0; 16] });
        assert_eq!(cluster.recovery_answers_of(y), []);
        let mut steps: [fn(&mut Cluster, MemberId); 2] = [Cluster::keep_all, Cluster::write_all];
        if disk_first {
            steps.reverse();
        }
        let [first, second] = steps;
        first(&mut cluster, y);
        assert_eq!(cluster.recovery_answers_of(y), []);
        second(&mut cluster, y);
        let answers = cluster.recovery_answers_of(y);
        assert_eq!(answers.len(), 1);
        let [Some(mark)] = &marks(&answers[0])[..] else { panic!("{answers:?}") };
        assert_eq!(mark.hrs(), prevote(5, 1, 6).hrs());
        // Asked again: all of it is on disk.
        cluster.asks(b, y, Incarnation { number: 2, id: [0; 16] });
        assert_eq!(cluster.recovery_answers_of(y).len(), 1);
    }
}

#[test]
fn who_asks_again_takes_the_place_of_its_own_question_and_of_nobody_elses() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    cluster.nodes.get_mut(&y).unwrap().slow_lives = true;
    for (from, number) in [(x, 2), (b, 4), (x, 3)] {
        cluster.asks(from, y, Incarnation { number, id: [0; 16] });
    }
    cluster.run();
    assert_eq!(cluster.nodes[&y].incarnations.len(), 2, "one write at a time for each member");
    cluster.keep_all(y);
    let answers = cluster.recovery_answers_of(y);
    let mut asked: Vec<u64> = answers.iter().map(|answer| answer.asked.number).collect();
    asked.sort_unstable();
    assert_eq!(asked, [3, 4]);
}

#[test]
fn from_the_question_on_an_earlier_life_gets_nothing_be_it_on_disk_or_not() {
    for mut cluster in [Cluster::of_leaders(2, 2), Cluster::whole_of_leaders(2)] {
        let [x, b, _] = members();
        cluster.nodes.get_mut(&x).unwrap().slow_lives = true;
        cluster.asks(b, x, Incarnation { number: 2, id: [0; 16] });
        cluster.run();
        assert!(!cluster.signs(b, prevote(5, 1, 6)));
        assert_eq!(cluster.nodes[&x].file.record().hrs(), None);
        assert!(cluster.failures.contains(&Failure::SupersededSigner));
    }
}

#[test]
fn a_member_asks_for_no_recovery_but_its_own() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    // Signed by b, and sent on by x.
    let later = SignedIncarnation::unsigned(b, Incarnation { number: 2, id: [0; 16] });
    cluster.wire.push_back((x, y, Message::AskRecovery(later)));
    assert_eq!(cluster.recovery_answers_of(y), []);
    let recorded = cluster.nodes[&y].engine.snapshot().incarnations;
    assert_ne!(recorded.get(&b).map(|it| it.number), Some(2));
    assert!(cluster.signs(b, prevote(5, 1, 6)), "the incarnation of b is what it was");
    cluster.crash(b);
    assert!(cluster.signs(x, prevote(6, 1, 6)), "and that of x, too");
    assert_eq!(cluster.failures, []);
}

#[test]
fn a_life_that_comes_while_a_recovery_is_taken_over_waits_for_its_own_write() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    let old = cluster.disk(b);
    assert!(cluster.signs(x, prevote(5, 1, 6)));
    assert!(cluster.signs(y, prevote(6, 1, 6)));
    cluster.crash(b);
    cluster.boot(b, b, old);
    let node = cluster.nodes.get_mut(&b).unwrap();
    (node.slow_disk, node.slow_lives) = (true, true);
    cluster.join(b, &[x, y]);
    // The recovery's own writes are on their way when y begins anew.
    cluster.asks(y, b, Incarnation { number: 2, id: [0; 16] });
    assert_eq!(cluster.recovery_answers_of(b), []);
    assert!(cluster.keep_one(b), "what the state recovery has found");
    cluster.write_all(b);
    assert_eq!(cluster.recovery_answers_of(b), [], "the life of y is not on disk");
    assert!(cluster.keep_one(b), "the incarnation of y");
    assert_eq!(cluster.recovery_answers_of(b).len(), 1);
    assert!(cluster.keep_one(b), "the boot record");
    assert!(cluster.is_state_current(b));
}

#[test]
fn nothing_is_proven_before_all_that_the_recovery_has_found_is_on_disk() {
    for file_first in [false, true] {
        let mut cluster = Cluster::of_leaders(2, 3);
        let [x, b, y] = members();
        let old = cluster.disk(b);
        assert!(cluster.signs(x, prevote(5, 1, 6)));
        cluster.crash(b);
        cluster.boot(b, b, old);
        let node = cluster.nodes.get_mut(&b).unwrap();
        (node.slow_disk, node.slow_lives) = (true, true);
        cluster.join(b, &[x, y]);
        cluster.run();
        if file_first {
            cluster.write_all(b);
            assert_eq!(cluster.nodes[&b].incarnations.len(), 1, "incarnations are not on disk yet");
            assert!(cluster.keep_one(b), "what the state recovery has found");
        } else {
            assert!(cluster.keep_one(b), "what the state recovery has found");
            assert!(!cluster.keep_one(b), "the watermark is not on disk yet");
            cluster.write_all(b);
        }
        assert!(!cluster.is_state_current(b));
        assert!(cluster.keep_one(b), "the boot record");
        assert!(cluster.is_state_current(b));
    }
}

#[test]
fn a_member_that_has_lost_its_state_answers_nobody_before_it_is_proven() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    for member in [b, y] {
        cluster.crash(member);
    }
    let (mut lost, whole) = (cluster.disk(b), cluster.disk(y));
    lost.damage = Some(Damage::Unread);
    cluster.boot(b, b, lost);
    cluster.boot(y, y, whole);
    cluster.nodes.get_mut(&y).unwrap().slow_lives = true;
    cluster.connect(x, b);
    cluster.connect(x, y);
    cluster.connect(b, y);
    assert_eq!(cluster.recovery_answers_of(b), []);
    cluster.keep_all(y);
    cluster.run();
    assert!(cluster.is_state_current(b), "y answers unproven, as it has lost nothing");
    assert!(!cluster.is_state_current(y));
    cluster.nodes.get_mut(&y).unwrap().slow_lives = false;
    cluster.pass(Duration::from_millis(1100));
    assert!(cluster.is_state_current(y), "asked again, it answers");
}

#[test]
fn a_member_that_another_has_shown_to_be_old_answers_nobody_before_it_is_proven() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    let old = cluster.disk(b);
    for _ in 0..2 {
        cluster.reboot(b);
        cluster.join(b, &[x, y]);
    }
    cluster.crash(b);
    cluster.boot(b, b, old);
    cluster.join(b, &[x]);
    cluster.asks(x, b, Incarnation { number: 9, id: [0; 16] });
    assert_eq!(cluster.recovery_answers_of(b), []);
    cluster.join(b, &[y]);
    assert!(cluster.is_state_current(b));
    cluster.asks(x, b, Incarnation { number: 9, id: [0; 16] });
    assert_eq!(cluster.recovery_answers_of(b).len(), 1);
}

/// Which of the two is the higher one is chance.
#[test]
fn a_disk_that_has_forgotten_one_incarnation_is_shown_to_be_old() {
    for id in [[0; 16], [255; 16]] {
        let mut cluster = Cluster::of_leaders(2, 3);
        let [x, b, _] = members();
        cluster.reboot(b);
        let number = cluster.incarnation_of(b).number;
        cluster.asks(b, x, Incarnation { number, id });
        cluster.join(b, &[x]);
        assert_eq!(cluster.incarnation_of(b).number, number + 1);
    }
}

#[test]
fn what_others_have_recorded_of_lives_is_taken_over() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    let old = cluster.disk(b);
    cluster.reboot(y);
    cluster.join(y, &[x, b]);
    let signed_incarnation = cluster.incarnation_of(y);
    assert_eq!(cluster.disk(b).incarnations[&y].incarnation(), signed_incarnation);
    cluster.crash(b);
    cluster.boot(b, b, old);
    let known = cluster.disk(b).incarnations.get(&y).map(SignedIncarnation::incarnation);
    assert_ne!(known, Some(signed_incarnation), "it was put back");
    // Only the answers tell it.
    cluster.tamper = Some(|message, _, _| {
        if let Message::Standing(standing) = message {
            standing.recorded.clear();
        }
    });
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    assert_eq!(cluster.disk(b).incarnations[&y].incarnation(), signed_incarnation);
    cluster.asks(y, b, Incarnation { number: 1, id: [0; 16] });
    let answers = cluster.recovery_answers_of(b);
    assert!(matches!(answers[0].body, RecoveryBody::Refused(_)), "{answers:?}");
}

fn unconfigured_chains(name: &str) -> (ChainId, KeyId) {
    (ChainId::new(name).unwrap(), KeyId::from_bytes([8; 32]))
}

fn at(height: i64) -> Record {
    Record::at_mark(Mark::signed(prevote(height, 1, 6)), WALL)
}

#[test]
fn chains_in_no_settings_travel_both_ways() {
    let heights = |cluster: &Cluster, member, name| {
        let disk = cluster.disk(member);
        disk.unconfigured_chains
            .get(&unconfigured_chains(name))
            .and_then(Record::hrs)
            .map(|hrs| hrs.height.get())
    };
    for damage in [None, Some(Damage::Unread)] {
        let mut cluster = Cluster::of_leaders(2, 3);
        let [x, b, y] = members();
        let with = |of: &[(&str, i64)]| {
            of.iter().map(|&(name, height)| (unconfigured_chains(name), at(height))).collect()
        };
        for member in [b, y] {
            cluster.crash(member);
        }
        let (mut of_b, mut of_y) = (cluster.disk(b), cluster.disk(y));
        of_b.damage = damage;
        of_b.unconfigured_chains = with(&[("lower", 4), ("higher", 9), ("own", 5)]);
        of_y.unconfigured_chains = with(&[("lower", 6), ("higher", 8), ("theirs", 7)]);
        cluster.restart(y, of_y);
        cluster.boot(b, b, of_b);
        cluster.join(b, &[x, y]);
        assert!(cluster.is_state_current(b));
        assert_eq!(heights(&cluster, b, "lower"), Some(6));
        assert_eq!(heights(&cluster, b, "higher"), Some(9));
        assert_eq!(heights(&cluster, b, "own"), Some(5));
        assert_eq!(heights(&cluster, b, "theirs"), Some(7), "of which b has never heard");

        // And what b holds is told to others.
        cluster.reboot(y);
        cluster.join(y, &[x, b]);
        assert!(cluster.is_state_current(y));
        assert_eq!(heights(&cluster, y, "higher"), Some(9));
    }
}

#[test]
fn a_chain_that_two_disks_forget_one_after_the_other_is_not_forgotten() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    // Before there was the chain. x and b have signed it since, y has not heard of it.
    let (old_b, old_x) = (cluster.disk(b), cluster.disk(x));
    for member in [x, b] {
        cluster.crash(member);
    }
    let mut of_x = old_x.clone();
    of_x.unconfigured_chains = BTreeMap::from([(unconfigured_chains("younger"), at(7))]);
    cluster.restart(x, of_x);
    cluster.boot(b, b, old_b);
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    cluster.crash(x);
    cluster.boot(x, x, old_x);
    cluster.join(x, &[b, y]);
    assert!(cluster.is_state_current(x));
    for member in [b, x] {
        let told = cluster
            .disk(member)
            .unconfigured_chains
            .get(&unconfigured_chains("younger"))
            .and_then(Record::hrs);
        assert_eq!(told, at(7).hrs(), "member {member}");
    }
}

#[test]
fn an_answer_with_more_unheard_chains_than_are_taken_over_counts_as_not_given_and_is_named() {
    fn tell(answer: &mut Message, many: usize) {
        if let Message::RecoveryAnswer(answer) = answer
            && let RecoveryBody::Given { watermarks, .. } = &mut answer.body
        {
            watermarks.extend((0..many).map(|number| {
                let (chain, key) = unconfigured_chains(&format!("chain-{number}"));
                KnownWatermark::of(chain, key, &Record::never_signed(UnixMillis(0)), 0)
            }));
        }
    }
    for (many, is_believed) in [(256, true), (257, false)] {
        let mut cluster = Cluster::of_leaders(2, 3);
        let [x, b, y] = members();
        cluster.tamper = Some(match is_believed {
            true => |message, _, _| tell(message, 256),
            false => |message, _, _| tell(message, 257),
        });
        cluster.reboot(b);
        cluster.join(b, &[x, y]);
        assert_eq!(cluster.is_state_current(b), is_believed);
        let files = if is_believed { many } else { 0 };
        assert_eq!(cluster.disk(b).unconfigured_chains.len(), files);
        if !is_believed {
            let why = cluster.nodes[&b].engine.snapshot().recovery.unwrap().missing;
            assert!(why[&x].as_ref().unwrap().contains("257 chains"), "{why:?}");
        }
    }
}

#[test]
fn a_member_is_not_stopped_by_what_is_told_of_chains_of_nobody() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    cluster.tamper = Some(|message, _, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given { watermarks, .. } = &mut answer.body
        {
            let (chain, key) = unconfigured_chains("nobodys");
            let mark = Mark::bytes_unknown(prevote(9_000_000, 1, 6).hrs());
            let record = Record::at_mark(mark, UnixMillis(0));
            watermarks.push(KnownWatermark::of(chain, key, &record, 0));
        }
    });
    cluster.reboot(b);
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    assert_eq!(cluster.nodes[&b].engine.snapshot().chains[&chain()].watermark, None);
    assert!(cluster.signs(b, prevote(1, 1, 6)));
}

#[test]
fn nor_by_how_far_another_key_of_its_chain_is_said_to_have_signed() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    assert!(cluster.signs(b, prevote(5, 1, 6)));
    cluster.tamper = Some(|message, _, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given { watermarks, .. } = &mut answer.body
        {
            let (chain, key) = (chain(), KeyId::from_bytes([8; 32]));
            let mark = Mark::bytes_unknown(prevote(9_000_000, 1, 6).hrs());
            let record = Record::at_mark(mark, UnixMillis(0));
            watermarks.push(KnownWatermark::of(chain, key, &record, 0));
        }
    });
    cluster.reboot(b);
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    assert!(cluster.signs(b, prevote(6, 1, 6)));
}

/// It guards the hand-over to another signer.
#[test]
fn a_member_gets_the_lowest_ceiling_of_the_others_whether_its_file_can_be_read_or_not() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    assert!(cluster.signs(b, prevote(5, 1, 6)));
    cluster.tamper = Some(|message, from, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given { watermarks, .. } = &mut answer.body
        {
            let ceiling = Height::new(6 + i64::from(from.get())).ok();
            watermarks.iter_mut().for_each(|told| told.ceiling = ceiling);
        }
    });
    for damage in [None, Some(Damage::Unread)] {
        cluster.crash(b);
        let mut disk = cluster.disk(b);
        disk.damage = damage;
        cluster.boot(b, b, disk);
        cluster.join(b, &[x, y]);
        assert!(cluster.is_state_current(b));
        let ceiling = cluster.nodes[&b].engine.snapshot().chains[&chain()].ceiling;
        assert_eq!(ceiling, Height::new(7).ok());
    }
}

/// Otherwise each disk that goes back would drop it, until too few have it to stop the others.
#[test]
fn a_ceiling_that_too_few_have_told_is_not_dropped_before_all_have_answered() {
    let mut cluster = Cluster::of_leaders(3, 4);
    let [without, b, first, second] = [1, 2, 3, 4].map(id);
    cluster.tamper = Some(|message, from, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given { watermarks, .. } = &mut answer.body
            && from != id(1)
        {
            watermarks.iter_mut().for_each(|told| told.ceiling = Height::new(7).ok());
        }
    });
    cluster.crash(b);
    cluster.boot(b, b, cluster.disk(b));
    cluster.join(b, &[without, first]);
    cluster.pass(Duration::from_secs(6));
    let waiting = cluster.nodes[&b].engine.snapshot().recovery.unwrap();
    assert!(waiting.missing[&second].as_ref().unwrap().contains("ceiling"));
    cluster.join(b, &[second]);
    assert!(cluster.is_state_current(b));
    assert_eq!(cluster.nodes[&b].engine.snapshot().chains[&chain()].ceiling, Height::new(7).ok());
}

/// Others may need its word long before its next start.
#[test]
fn what_is_held_of_a_chain_that_is_not_served_is_told_at_once() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [_, b, y] = members();
    let (chain, key) = unconfigured_chains("joined");
    let answer = |cluster: &mut Cluster, number| {
        cluster.asks(b, y, Incarnation { number, id: [0; 16] });
        let mut answers = cluster.recovery_answers_of(y);
        let RecoveryBody::Given { watermarks, signers, .. } = answers.remove(0).body else {
            panic!("refused")
        };
        (watermarks.into_iter().find(|known| known.chain == chain), signers)
    };
    let (before, signers) = answer(&mut cluster, 2);
    assert_eq!((before, signers.is_changing), (None, false));

    // It joins: four have shares now, and three of them had the former ones.
    let holders = KnownSigners {
        members: [1, 2, 3, 4].map(id).into(),
        is_changing: true,
        present: [1, 2, 3].map(id).into(),
    };
    let unserved = |signers: KnownSigners| UnservedKey {
        chain: chain.clone(),
        key,
        signers,
        threshold: Threshold::new(3, 4).unwrap(),
        generation: 7,
        has_share: true,
    };
    let record = Record::floor(Height::new(9).unwrap(), WALL).with_ceiling(Height::new(70).ok());
    let held = |signers| Input::Unserved(unserved(signers), Some(record.clone().with_lowest(2)));
    cluster.input(y, held(holders.clone()));
    let (told, signers) = answer(&mut cluster, 3);
    let told = told.unwrap();
    assert_eq!(told.mark, record.mark().cloned());
    assert_eq!((told.ceiling, told.lowest), (Height::new(70).ok(), 7), "former shares are over");
    assert!(told.is_idle, "it signs nothing there");
    assert_eq!(signers, holders);
    cluster.input(y, held(KnownSigners { is_changing: false, ..holders }));
    assert_eq!(answer(&mut cluster, 4).0.unwrap().lowest, 2);
}

#[test]
fn a_file_that_says_all_that_is_known_is_not_written_again() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    assert!(cluster.signs(b, prevote(5, 1, 6)));
    cluster.reboot(b);
    cluster.nodes.get_mut(&b).unwrap().slow_disk = true;
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b), "without a write");
}
