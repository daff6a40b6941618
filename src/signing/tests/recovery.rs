//! State recovery (I8): when a member is proven, and what becomes of one that was superseded.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::cluster::{Cluster, chain, id, prevote};
use super::process::clone_of;
use crate::privval::{Dialect, RawBytes, RawMessage, Version};
use crate::protocol::{AnswerBody, Failure, Message, RecoveryBody, SignedIncarnation};
use crate::signing::RawVerdict;
use crate::types::{CertificatePin, Incarnation, MemberId};

/// With shares and with approvals, in both sizes.
fn all_kinds() -> [Cluster; 4] {
    [
        Cluster::of_leaders(2, 3),
        Cluster::of_leaders(3, 5),
        Cluster::whole_of_leaders(3),
        Cluster::whole_of_leaders(5),
    ]
}

fn others(cluster: &Cluster, than: MemberId) -> Vec<MemberId> {
    cluster.members.iter().copied().filter(|&member| member != than).collect()
}

#[test]
fn a_process_that_its_boot_record_proves_signs_at_once_and_asks_nobody() {
    for mut cluster in all_kinds() {
        let b = id(2);
        assert!(cluster.signs(b, prevote(5, 1, 6)));
        let signed_incarnation = cluster.incarnation_of(b);
        cluster.crash(b);
        let disk = cluster.disk(b);
        cluster.restart(b, disk);
        assert!(cluster.is_state_current(b), "before any link is up");
        assert_eq!(cluster.incarnation_of(b), signed_incarnation);
        cluster.hold_back(|_, _, message| matches!(message, Message::AskRecovery(_)));
        let peers = others(&cluster, b);
        cluster.join(b, &peers);
        assert!(cluster.signs(b, prevote(6, 1, 6)));
        assert_eq!(cluster.caught(), []);
    }
}

#[test]
fn a_member_whose_operator_answers_for_its_disk_waits_for_nobody_and_stops_its_earlier_process() {
    for mut cluster in all_kinds() {
        let (b, copy) = (id(2), clone_of(id(2)));
        assert!(cluster.signs(b, prevote(5, 1, 6)));
        let (signed_incarnation, disk) = (cluster.incarnation_of(b), cluster.disk(b));
        cluster.trust_disk(copy, b, disk);
        cluster.pass(Duration::from_secs(4));
        assert!(!cluster.is_state_current(copy), "others may be about to answer");
        cluster.pass(Duration::from_secs(2));
        assert!(cluster.is_state_current(copy));
        assert!(cluster.incarnation_of(copy) > signed_incarnation);
        let peers = others(&cluster, b);
        cluster.join(copy, &peers);
        assert!(cluster.signs(copy, prevote(6, 1, 6)));
        assert!(cluster.nodes[&copy].superseded.is_none());
        // The one that it is a copy of comes back.
        cluster.join(b, &peers);
        assert!(cluster.nodes[&b].superseded.is_some());
        assert!(!cluster.is_state_current(b));
    }
}

#[test]
fn a_disk_that_its_operator_answers_for_still_learns_from_whoever_is_up() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [a, b, c] = [1, 2, 3].map(id);
    let old = cluster.disk(b);
    assert!(cluster.signs(b, prevote(5, 1, 6)));
    for member in [b, c] {
        cluster.crash(member);
    }
    cluster.trust_disk(b, b, old);
    cluster.join(b, &[a]);
    cluster.pass(Duration::from_secs(6));
    assert!(cluster.is_state_current(b));
    let known = cluster.nodes[&b].engine.snapshot().chains[&chain()].watermark;
    assert_eq!(known, Some(prevote(5, 1, 6).hrs()), "it was put back, and is told so");
}

#[test]
fn after_a_reboot_one_round_trip_proves_it_where_all_others_are_up() {
    for mut cluster in all_kinds() {
        let b = id(2);
        assert!(cluster.signs(b, prevote(5, 1, 6)));
        let signed_incarnation = cluster.incarnation_of(b);
        cluster.reboot(b);
        assert!(!cluster.is_state_current(b));
        let peers = others(&cluster, b);
        cluster.join(b, &peers);
        assert!(cluster.is_state_current(b), "without that any time goes by");
        assert!(cluster.incarnation_of(b) > signed_incarnation);
        assert!(!cluster.signs(b, prevote(5, 2, 6)));
        assert!(cluster.signs(b, prevote(6, 2, 6)));
    }
}

/// As the answer of member 2 reads while member 1 does not know the certificate of member 3.
fn member_2_calls_3_replaced(message: &mut Message, from: MemberId) {
    if let Message::RecoveryAnswer(answer) = message
        && let RecoveryBody::Given { replaced, .. } = &mut answer.body
        && from == id(2)
    {
        replaced.insert(id(3), CertificatePin([9; 32]));
    }
}

#[test]
fn a_replaced_machine_counts_as_soon_as_its_certificate_is_accepted() {
    let mut cluster = Cluster::new(2, 3);
    cluster.tamper = Some(|message, from, _| member_2_calls_3_replaced(message, from));
    cluster.reboot(id(1));
    cluster.join(id(1), &[id(2), id(3)]);
    cluster.pass(Duration::from_secs(5));
    assert!(!cluster.is_state_current(id(1)));
    cluster.tamper = None;
    cluster.pass(Duration::from_secs(5));
    assert!(cluster.is_state_current(id(1)), "without a restart");
}

#[test]
fn a_machine_that_too_few_call_replaced_does_not_count_before_all_have_answered() {
    let mut cluster = Cluster::new(3, 4);
    cluster.tamper = Some(|message, from, _| member_2_calls_3_replaced(message, from));
    cluster.reboot(id(1));
    cluster.join(id(1), &[id(2), id(3)]);
    cluster.pass(Duration::from_secs(5));
    assert!(!cluster.is_state_current(id(1)));
    cluster.join(id(1), &[id(4)]);
    assert!(cluster.is_state_current(id(1)), "one member alone stops nobody");
}

#[test]
fn with_one_other_down_three_members_wait_for_it_and_five_do_not() {
    for mut cluster in all_kinds() {
        let (b, away) = (id(1), *cluster.members.last().unwrap());
        cluster.kill(away);
        cluster.reboot(b);
        let peers = others(&cluster, b);
        let up: Vec<MemberId> = peers.into_iter().filter(|&peer| peer != away).collect();
        cluster.join(b, &up);
        cluster.pass(Duration::from_secs(5));
        assert_eq!(cluster.is_state_current(b), cluster.members.len() == 5);
        if let Some(recovery) = cluster.nodes[&b].engine.snapshot().recovery {
            assert_eq!(recovery.counted.into_iter().collect::<Vec<_>>(), up);
            assert_eq!(recovery.missing.into_iter().collect::<Vec<_>>(), [(away, None)]);
            assert_eq!((recovery.needed, recovery.failed), (2, false));
        }
        let disk = cluster.disk(away);
        cluster.restart(away, disk);
        cluster.join(away, &[b]);
        assert!(cluster.is_state_current(b));
    }
}

#[test]
fn after_a_power_cut_three_members_need_all_and_five_need_four() {
    for mut cluster in all_kinds() {
        let all: Vec<MemberId> = cluster.members.iter().copied().collect();
        assert!(cluster.signs(id(1), prevote(5, 1, 6)));
        for &member in &all {
            cluster.crash(member);
        }
        let enough = if all.len() == 5 { 4 } else { 3 };
        for count in 1..=all.len() {
            let (back, earlier) = (all[count - 1], &all[..count - 1]);
            let disk = cluster.disk(back);
            cluster.boot(back, back, disk);
            cluster.join(back, earlier);
            let state_current =
                all[..count].iter().filter(|&&member| cluster.is_state_current(member)).count();
            assert_eq!(state_current, if count < enough { 0 } else { count }, "{count} are back");
            let height = 5 + i64::try_from(count).unwrap();
            assert_eq!(cluster.signs(id(1), prevote(height, 1, 6)), count >= enough);
        }
        assert!(!cluster.signs(id(2), prevote(5, 2, 6)));
    }
}

#[test]
fn a_stray_clone_supersedes_the_original_which_takes_over_again_when_it_is_started_again() {
    for (mut cluster, is_greeted) in all_kinds().into_iter().zip([true, false, false, true]) {
        let b = id(2);
        let peers = others(&cluster, b);
        let (clone, copy) = (clone_of(b), cluster.disk(b));
        cluster.boot(clone, b, copy);
        cluster.join(clone, &peers);
        assert!(cluster.is_state_current(clone));
        let begun = cluster.incarnation_of(clone);

        // The original's links come up again.
        let is_told: fn(&Message) -> bool = |message| matches!(message, Message::Superseded(_));
        cluster.lose = (!is_greeted).then_some(is_told);
        cluster.join(b, &peers);
        cluster.lose = None;
        if !is_greeted {
            assert!(cluster.is_state_current(b), "it has heard of nothing yet");
            cluster.signs(b, prevote(5, 1, 6));
        }
        assert_eq!(cluster.nodes[&b].superseded, Some(begun));
        assert!(!cluster.is_state_current(b));
        assert!(cluster.nodes[&b].engine.snapshot().recovery.unwrap().failed);

        cluster.reboot(b);
        cluster.join(b, &peers);
        assert!(cluster.is_state_current(b));
        assert!(cluster.incarnation_of(b) > begun);
        assert!(cluster.signs(b, prevote(6, 1, 6)));
        cluster.join(clone, &peers);
        cluster.signs(clone, prevote(7, 1, 6));
        assert_eq!(cluster.nodes[&clone].superseded, Some(cluster.incarnation_of(b)));
    }
}

#[test]
fn who_has_heard_of_a_new_start_tells_those_that_it_does_not_reach() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let (a, b) = (id(1), id(2));
    let (moved, disk) = (clone_of(a), cluster.disk(a));
    cluster.boot(moved, a, disk);
    cluster.join(moved, &[b]);
    assert_eq!(cluster.nodes[&a].superseded, Some(cluster.incarnation_of(moved)));
}

const RAW: Dialect =
    Dialect { version: Version::V1, non_rp_extensions: false, raw_bytes: RawBytes::SignBytes };

fn is_wanted(message: &Message) -> bool {
    matches!(
        message,
        Message::ShareRequest(_) | Message::RawShareRequest(_) | Message::ApprovalRequest(_)
    )
}

/// Runs and gives what a member has answered to requests for shares and approvals.
fn answers_of(cluster: &mut Cluster, member: MemberId) -> Vec<AnswerBody> {
    cluster.hold_back(move |from, _, it| from == member && matches!(it, Message::Answer(_)));
    cluster.run();
    let bodies = cluster.caught().into_iter().filter_map(|(_, _, message)| match message {
        Message::Answer(answer) => Some(answer.body),
        _ => None,
    });
    bodies.collect()
}

#[test]
fn a_process_that_was_superseded_gives_nothing_more() {
    for mut cluster in [Cluster::of_leaders(2, 2), Cluster::whole_of_leaders(3)] {
        let (x, b) = (id(1), id(2));
        cluster.hold_back(move |_, to, it| to == b && is_wanted(it));
        cluster.ask(x, prevote(5, 1, 6), None);
        cluster.run();
        let wanted = cluster.caught();
        assert_eq!(wanted.len(), 1);
        let begun = Incarnation { number: 2, id: [0; 16] };
        cluster.wire.push_back((x, b, Message::Superseded(SignedIncarnation::unsigned(b, begun))));
        cluster.run();
        assert_eq!(cluster.nodes[&b].superseded, Some(begun));
        cluster.wire.extend(wanted);
        let answers = answers_of(&mut cluster, b);
        assert_eq!(answers, [AnswerBody::Failed(Failure::Fenced)]);
        assert_eq!(cluster.nodes[&b].file.record().hrs(), None);
    }
}

#[test]
fn only_a_higher_life_of_its_own_stops_a_process() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let (x, b) = (id(1), id(2));
    let own = cluster.incarnation_of(b);
    let higher = Incarnation { number: own.number + 1, ..own };
    let lower = Incarnation { number: 0, ..own };
    for signed_incarnation in [
        SignedIncarnation::unsigned(x, higher),
        SignedIncarnation::unsigned(id(3), higher),
        SignedIncarnation::unsigned(b, own),
        SignedIncarnation::unsigned(b, lower),
    ] {
        cluster.wire.push_back((x, b, Message::Superseded(signed_incarnation)));
        cluster.run();
        assert_eq!(cluster.nodes[&b].superseded, None);
        assert!(cluster.is_state_current(b));
    }
    let signed_incarnation = SignedIncarnation::unsigned(b, higher);
    cluster.wire.push_back((x, b, Message::Superseded(signed_incarnation)));
    cluster.run();
    assert_eq!(cluster.nodes[&b].superseded, Some(higher));
}

#[test]
fn a_coordinator_leaves_a_superseded_member_out_and_signs_with_the_others() {
    let raw = Cluster::speaking(3, 5, |_| RAW);
    for (mut cluster, is_raw) in
        [(Cluster::of_leaders(3, 5), false), (raw, true), (Cluster::whole_of_leaders(5), false)]
    {
        let (x, b) = (id(1), id(2));
        let signs = |cluster: &mut Cluster, height| match is_raw {
            false => cluster.signs(x, prevote(height, 1, 6)),
            true => {
                let message = RawMessage::Plain(b"hello, world".to_vec());
                let verdict = cluster.answer_raw(x, message).verdict;
                matches!(verdict, RawVerdict::Signed(_))
            }
        };
        let (clone, copy) = (clone_of(b), cluster.disk(b));
        cluster.boot(clone, b, copy);
        cluster.join(clone, &[3, 4, 5].map(id));
        assert!(cluster.is_state_current(clone), "x was not needed");
        let sent = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&sent);
        cluster.hold_back(move |from, to, message| {
            count.fetch_add(
                usize::from(from == x && to == b && is_wanted(message)),
                Ordering::SeqCst,
            );
            false
        });
        assert!(signs(&mut cluster, 5));
        assert_eq!(sent.load(Ordering::SeqCst), 0, "the others have told x");
        for height in 6..10 {
            assert!(signs(&mut cluster, height));
        }
        assert_eq!(sent.load(Ordering::SeqCst), 0);
        cluster.join(clone, &[x]);
        cluster.kill(id(4));
        cluster.kill(id(5));
        if is_raw {
            // What is left for votes is not spent on raw bytes.
            cluster.fill_pools();
        }
        assert!(signs(&mut cluster, 10), "with its present incarnation");
    }
}
