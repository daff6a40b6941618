//! Ways to a double sign that an exhaustive search has found where one condition of state recovery (I8) is missing.
//!
//! B is the member whose disk goes back or runs twice, x and y are its peers. Each way ends in the question
//! whether the second signature comes about.

use std::time::Duration;

use super::cluster::{Cluster, id, prevote};
use super::process::{Disk, clone_of};
use crate::privval::{Fields, sign_bytes};
use crate::protocol::Message;
use crate::raft::Settled;
use crate::types::MemberId;

/// x, B and y.
fn members() -> [MemberId; 3] {
    [1, 2, 3].map(id)
}

/// m for 1, m' for 2: contents that must never both be signed.
fn m(block: u8) -> Fields {
    prevote(5, block, 6)
}

/// With shares and with approvals.
fn both_kinds() -> [Cluster; 2] {
    let mut both = [Cluster::of_leaders(2, 3), Cluster::whole_of_leaders(3)];
    for cluster in &mut both {
        // Nobody who was superseded is told so: what keeps the second signature away does without.
        cluster.lose = Some(|message| matches!(message, Message::Superseded(_)));
    }
    both
}

#[test]
fn with_one_answer_fewer_than_every_signing_set_intersects_a_disk_is_not_proven() {
    for (t, n) in [(2_u16, 3_u16), (3, 5)] {
        let mut cluster = Cluster::of_leaders(t, n);
        let (b, away) = (id(1), id(u64::from(n)));
        // Too few to sign without B.
        let others: Vec<MemberId> = (2..=u64::from(n - t + 1)).map(id).collect();
        let old = cluster.disk(b);
        for &other in &others {
            cluster.cut(b, other);
        }
        assert!(cluster.signs(b, m(1)));
        cluster.crash(b);
        cluster.boot(b, b, old);
        cluster.join(b, &others);
        assert!(!cluster.is_state_current(b));
        assert!(!cluster.signs(others[0], m(2)), "{t}-of-{n}");
        cluster.join(b, &[away]);
        assert!(cluster.is_state_current(b));
        assert!(!cluster.signs(others[0], m(2)), "{t}-of-{n}");
        assert!(cluster.signs(others[0], prevote(6, 2, 6)), "{t}-of-{n}: above all is free");
    }
}

#[test]
fn who_was_away_when_a_member_began_again_hears_of_it_from_the_others() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = members();
    let old = cluster.disk(b);
    cluster.cut(b, y);
    cluster.cut(x, y);
    cluster.crash(b);
    cluster.trust_disk(b, b, old.clone());
    cluster.join(b, &[x]);
    cluster.pass(Duration::from_secs(6));
    assert!(cluster.signs(b, m(1)));
    cluster.crash(b);
    cluster.join(x, &[y]);
    cluster.cut(x, y);
    // A witness of the old disk is left somewhere, and proves it.
    cluster.restart(b, old);
    cluster.join(b, &[y]);
    assert!(!cluster.signs(y, m(2)));
}

#[test]
fn a_request_of_an_earlier_life_is_refused_however_late_it_comes() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let old = cluster.disk(b);
        cluster.crash(b);
        cluster.boot(b, b, old);
        cluster.hold_back(move |from, to, _| from == b && to == y);
        cluster.join(b, &[x, y]);
        let late = cluster.caught();
        cluster.promise_alone(x, m(1));
        let (clone, copy) = (clone_of(b), cluster.disk(b));
        cluster.boot(clone, b, copy);
        cluster.join(clone, &[x, y]);
        assert!(cluster.is_state_current(clone));
        cluster.promise_alone(y, m(2));

        cluster.connect(b, y);
        cluster.wire.clear();
        cluster.wire.extend(late);
        cluster.run();
        assert!(!cluster.is_state_current(b));
        assert!(!cluster.signs(y, m(2)), "B's earlier incarnation and y");
        assert!(cluster.signs(x, m(1)), "the clone and x");
    }
}

#[test]
fn the_own_disk_is_compared_with_the_answers_and_not_before_them() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let (clone, copy) = (clone_of(b), cluster.disk(b));
        cluster.boot(clone, b, copy);
        cluster.join(clone, &[x, y]);
        cluster.promise_alone(b, m(1));
        cluster.cut(clone, x);
        cluster.cut(x, y);
        assert!(cluster.signs(y, m(2)), "y and the clone");
        cluster.crash(clone);
        cluster.reboot(b);
        cluster.join(b, &[x, y]);
        assert!(cluster.is_state_current(b));
        assert!(!cluster.signs(x, m(1)), "x and B");
    }
}

#[test]
fn an_answer_to_an_earlier_recovery_proves_nothing() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let old = cluster.disk(b);
        cluster.crash(b);
        cluster.boot(b, b, old.clone());
        cluster.hold_back(move |_, to, it| to == b && matches!(it, Message::RecoveryAnswer(_)));
        cluster.join(b, &[x, y]);
        let late: Vec<_> = cluster.held.iter().filter(|(from, _, _)| *from == x).cloned().collect();
        assert!(!late.is_empty());
        cluster.deliver_held();
        cluster.cut(x, y);
        cluster.cut(b, y);
        assert!(cluster.signs(x, m(1)), "x and B");

        cluster.crash(b);
        cluster.boot(b, b, old);
        cluster.hold_back(move |from, _, _| from == x);
        cluster.join(b, &[x, y]);
        cluster.caught();
        cluster.wire.extend(late);
        cluster.run();
        assert!(!cluster.is_state_current(b));
        cluster.cut(b, x);
        assert!(!cluster.signs(y, m(2)), "y and B");
    }
}

#[test]
fn who_dies_before_a_life_is_stored_has_not_answered() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let (clone, copy) = (clone_of(b), cluster.disk(b));
        cluster.nodes.get_mut(&x).unwrap().slow_lives = true;
        cluster.boot(clone, b, copy);
        cluster.join(clone, &[x, y]);
        cluster.crash(x);
        let disk = cluster.disk(x);
        cluster.restart(x, disk);
        cluster.cut(x, y);
        cluster.join(x, &[b]);
        assert!(cluster.signs(x, m(1)), "x, which knows of no later incarnation, and B");
        assert!(!cluster.signs(y, m(2)), "y and the clone");
    }
}

#[test]
fn a_superseded_process_that_still_runs_misleads_nobody() {
    for x_first in [false, true] {
        for mut cluster in both_kinds() {
            let [x, b, y] = members();
            let ys_old = cluster.disk(y);
            let (clone, copy) = (clone_of(b), cluster.disk(b));
            cluster.boot(clone, b, copy);
            cluster.join(clone, &[x, y]);
            cluster.cut(x, y);
            cluster.cut(clone, x);
            assert!(cluster.signs(y, m(1)), "y and the clone");
            cluster.crash(y);
            cluster.boot(y, y, ys_old);
            cluster.join(y, &if x_first { [x, b] } else { [b, x] });
            assert!(!cluster.is_state_current(y));
            assert!(!cluster.signs(x, m(2)), "x and y");
        }
    }
}

#[test]
fn where_answers_differ_no_one_of_them_wins() {
    let b = id(2);
    for ([x, y], x_first) in [[1, 3], [3, 1]].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        for mut cluster in both_kinds() {
            let [x, y] = [x, y].map(id);
            let old = cluster.disk(b);
            cluster.cut(x, y);
            cluster.promise_alone(y, m(2));
            cluster.cut(b, y);
            assert!(cluster.signs(x, m(1)), "x and B");
            cluster.crash(b);
            cluster.boot(b, b, old);
            for peer in if x_first { [x, y] } else { [y, x] } {
                cluster.join(b, &[peer]);
            }
            assert!(cluster.is_state_current(b));
            assert!(!cluster.signs(y, m(2)), "y and B");
        }
    }
}

#[test]
fn no_set_and_no_session_with_a_superseded_life_gets_anything() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let (clone, copy) = (clone_of(b), cluster.disk(b));
        cluster.boot(clone, b, copy);
        cluster.join(clone, &[x, y]);
        cluster.cut(x, y);
        cluster.cut(clone, y);
        assert!(cluster.signs(x, m(1)), "x and the clone");
        cluster.join(b, &[y]);
        assert!(!cluster.signs(y, m(2)), "y and B's earlier incarnation, asked at y");
        assert!(!cluster.signs(b, m(2)), "y and B's earlier incarnation, asked at B");
    }
}

#[test]
fn what_is_promised_and_not_yet_written_is_in_the_answer() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let old = cluster.disk(b);
        cluster.nodes.get_mut(&y).unwrap().slow_disk = true;
        cluster.cut(x, y);
        let ticket = cluster.ask(y, m(1), None);
        cluster.run();
        let clone = clone_of(b);
        cluster.boot(clone, b, old);
        cluster.join(clone, &[x, y]);
        assert!(!cluster.is_state_current(clone), "y's answer waits for its disk");
        assert!(!cluster.signs(x, m(2)), "x and the clone");
        cluster.nodes.get_mut(&y).unwrap().slow_disk = false;
        cluster.run();
        assert!(cluster.is_state_current(clone));
        let signed = cluster.reply(y, ticket).is_some();
        assert!(!cluster.signs(x, m(2)), "x and the clone; y and B: {signed}");
    }
}

/// x and B sign m while y is not asked. Returns their disks from before, and the signature as Raft has it.
fn signed_without_y(cluster: &mut Cluster) -> ([Disk; 2], Settled) {
    let [x, b, y] = members();
    let old = [x, b].map(|member| cluster.disk(member));
    cluster.cut(x, y);
    assert!(cluster.signs(x, m(1)));
    assert_eq!(cluster.nodes[&y].file.record().hrs(), None);
    (old, cluster.nodes[&x].replicated[0].clone())
}

/// Beyond what is promised: an old disk counts as proven, as after a false `state trust-disk`, while the only other signer is gone.
#[test]
fn a_member_gives_nothing_against_a_replicated_signature_in_which_it_took_no_part() {
    for (mut cluster, asked) in both_kinds().into_iter().zip([m(2), prevote(4, 2, 6)]) {
        let [x, b, y] = members();
        let ([_, old], settled) = signed_without_y(&mut cluster);
        cluster.crash(x);
        cluster.crash(b);
        cluster.restart(b, old);
        cluster.join(b, &[y]);
        *cluster.nodes[&y].replica.lock().unwrap() = Some(settled);
        assert!(!cluster.signs(b, asked));
        assert!(cluster.signs(b, prevote(6, 2, 6)));
    }
}

/// Beyond what is promised: both signers go back at once.
#[test]
fn a_recovery_hears_of_a_replicated_signature_in_which_no_disk_took_part() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let ([old_x, old_b], settled) = signed_without_y(&mut cluster);
        *cluster.nodes[&y].replica.lock().unwrap() = Some(settled);
        for (member, old) in [(x, old_x), (b, old_b)] {
            cluster.crash(member);
            cluster.boot(member, member, old);
        }
        cluster.join(x, &[b, y]);
        cluster.join(b, &[y]);
        cluster.crash(y);
        cluster.cut(x, y);
        assert!(!cluster.signs(x, m(2)));
        assert!(cluster.signs(x, prevote(6, 2, 6)));
    }
}

#[test]
fn a_replicated_signature_raises_no_watermark_if_it_is_forged_or_the_disk_is_not_proven() {
    let [x, b, y] = members();
    for is_forged in [true, false] {
        let [mut cluster, _] = both_kinds();
        let (_, mut settled) = signed_without_y(&mut cluster);
        match is_forged {
            true => settled.sign_bytes = sign_bytes(&settled.chain, &prevote(900, 1, 6)),
            false => cluster.reboot_unproven(y, &[]),
        }
        *cluster.nodes[&y].replica.lock().unwrap() = Some(settled);
        cluster.crash(x);
        cluster.reboot(b);
        cluster.join(b, &[y]);
        assert_eq!(cluster.nodes[&y].file.record().hrs(), None);
    }
}
