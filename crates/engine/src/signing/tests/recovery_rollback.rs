//! Double-sign scenarios that an exhaustive search found when one condition of state recovery (I8)
//! was removed.
//!
//! B is the cosigner whose disk is rolled back or cloned, and x and y are its peers. Each scenario
//! checks that the second, conflicting signature is not produced.
//!
//! `process.rs` has the helpers that start, reboot and clone a process. `start_without_recovery`
//! treats a disk as current, even if it is stale.

use std::time::Duration;

use cosigner_core::privval::{Fields, sign_bytes};
use cosigner_core::types::MemberId;

use super::cluster::{Cluster, id, prevote};
use super::process::{Disk, clone_of};
use crate::protocol::{Message, SettledSignature};

/// x, B and y.
fn members() -> [MemberId; 3] {
    [1, 2, 3].map(id)
}

/// Prevotes at one step. The votes for blocks 1 and 2 conflict, and must never both be signed.
fn vote_for(block: u8) -> Fields {
    prevote(5, block, 6)
}

/// One cluster with a split key and one with a whole key.
fn both_kinds() -> [Cluster; 2] {
    let mut both = [Cluster::all_leaders(2, 3), Cluster::whole_all_leaders(3)];
    for cluster in &mut both {
        // A superseded process is never notified, because safety must not depend on that message.
        cluster.drop_filter = Some(|message| matches!(message, Message::Superseded(_)));
    }
    both
}

/// State recovery does not complete until the answers overlap with every possible signing set.
#[test]
fn state_recovery_needs_answers_that_intersect_every_signing_set() {
    for (t, n) in [(2_u16, 3_u16), (3, 5)] {
        let mut cluster = Cluster::all_leaders(t, n);
        let b = id(1);
        let cosigning_peer = id(u64::from(n));
        // These peers are too few to sign without B.
        let others: Vec<MemberId> = (2..=u64::from(n - t + 1)).map(id).collect();
        let old = cluster.disk(b);

        for &other in &others {
            cluster.cut(b, other);
        }
        assert!(cluster.signs(b, vote_for(1)));

        cluster.crash(b);
        cluster.start_with_recovery(b, b, old);
        cluster.join(b, &others);
        assert!(!cluster.is_state_current(b));
        assert!(!cluster.signs(others[0], vote_for(2)), "{t}-of-{n}");

        cluster.join(b, &[cosigning_peer]);
        assert!(cluster.is_state_current(b));
        assert!(!cluster.signs(others[0], vote_for(2)), "{t}-of-{n}");
        assert!(cluster.signs(others[0], prevote(6, 2, 6)), "{t}-of-{n}: next height");
    }
}

/// A peer that missed a new incarnation learns of it from the other peers, and refuses the old one.
#[test]
fn peer_learns_a_missed_incarnation_from_other_peers() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = members();
    let old = cluster.disk(b);
    cluster.cut(b, y);
    cluster.cut(x, y);

    cluster.crash(b);
    cluster.trust_disk(b, b, old.clone());
    cluster.join(b, &[x]);
    cluster.advance(Duration::from_secs(6));
    assert!(cluster.signs(b, vote_for(1)));

    cluster.crash(b);
    cluster.join(x, &[y]);
    cluster.cut(x, y);

    // A leftover boot record wrongly proves the old disk.
    cluster.start_without_recovery(b, old);
    cluster.join(b, &[y]);
    assert!(!cluster.signs(y, vote_for(2)));
}

#[test]
fn delayed_recovery_request_of_a_superseded_incarnation_is_refused() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let old = cluster.disk(b);
        cluster.crash(b);
        cluster.start_with_recovery(b, b, old);
        cluster.hold_back(move |from, to, _| from == b && to == y);
        cluster.join(b, &[x, y]);
        let late = cluster.take_held();

        cluster.record_locally(x, vote_for(1));

        let clone = clone_of(b);
        let copy = cluster.disk(b);
        cluster.start_with_recovery(clone, b, copy);
        cluster.join(clone, &[x, y]);
        assert!(cluster.is_state_current(clone));
        cluster.record_locally(y, vote_for(2));

        cluster.connect(b, y);
        cluster.wire.clear();
        cluster.wire.extend(late);
        cluster.run();
        assert!(!cluster.is_state_current(b));
        assert!(!cluster.signs(y, vote_for(2)), "double sign by B's earlier incarnation and y");
        assert!(cluster.signs(x, vote_for(1)), "not signed by the clone and x");
    }
}

/// The local watermark does not override an answer with different content at the same step.
#[test]
fn own_watermark_does_not_override_a_conflicting_answer() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let clone = clone_of(b);
        let copy = cluster.disk(b);
        cluster.start_with_recovery(clone, b, copy);
        cluster.join(clone, &[x, y]);

        cluster.record_locally(b, vote_for(1));
        cluster.cut(clone, x);
        cluster.cut(x, y);
        assert!(cluster.signs(y, vote_for(2)), "not signed by y and the clone");

        cluster.crash(clone);
        cluster.reboot(b);
        cluster.join(b, &[x, y]);
        assert!(cluster.is_state_current(b));
        assert!(!cluster.signs(x, vote_for(1)), "double sign by x and B");
    }
}

#[test]
fn answer_to_an_earlier_state_recovery_does_not_count() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let old = cluster.disk(b);
        cluster.crash(b);
        cluster.start_with_recovery(b, b, old.clone());
        cluster.hold_back(move |_, to, message| {
            to == b && matches!(message, Message::RecoveryAnswer(_))
        });
        cluster.join(b, &[x, y]);
        let late: Vec<_> = cluster.held.iter().filter(|(from, _, _)| *from == x).cloned().collect();
        assert!(!late.is_empty());
        cluster.deliver_held();

        cluster.cut(x, y);
        cluster.cut(b, y);
        assert!(cluster.signs(x, vote_for(1)), "not signed by x and B");

        cluster.crash(b);
        cluster.start_with_recovery(b, b, old);
        cluster.hold_back(move |from, _, _| from == x);
        cluster.join(b, &[x, y]);
        cluster.take_held();
        cluster.wire.extend(late);
        cluster.run();

        assert!(!cluster.is_state_current(b));
        cluster.cut(b, x);
        assert!(!cluster.signs(y, vote_for(2)), "double sign by y and B");
    }
}

/// A peer answers only after storing the incarnation, so a crash cannot make it forget one that it
/// has confirmed.
#[test]
fn peer_that_crashes_before_storing_an_incarnation_has_not_answered() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let clone = clone_of(b);
        let copy = cluster.disk(b);
        cluster.cosigners.get_mut(&x).unwrap().slow_recovery_writes = true;
        cluster.start_with_recovery(clone, b, copy);
        cluster.join(clone, &[x, y]);

        cluster.crash(x);
        let disk = cluster.disk(x);
        cluster.start_without_recovery(x, disk);
        cluster.cut(x, y);
        cluster.join(x, &[b]);

        assert!(
            cluster.signs(x, vote_for(1)),
            "not signed by x, which knows of no later incarnation, and B"
        );
        assert!(!cluster.signs(y, vote_for(2)), "double sign by y and the clone");
    }
}

/// An answer from a superseded process does not count towards a peer's state recovery.
#[test]
fn recovery_answer_from_a_superseded_process_does_not_count() {
    for x_first in [false, true] {
        for mut cluster in both_kinds() {
            let [x, b, y] = members();
            let old_y = cluster.disk(y);
            let clone = clone_of(b);
            let copy = cluster.disk(b);
            cluster.start_with_recovery(clone, b, copy);
            cluster.join(clone, &[x, y]);

            cluster.cut(x, y);
            cluster.cut(clone, x);
            assert!(cluster.signs(y, vote_for(1)), "not signed by y and the clone");

            cluster.crash(y);
            cluster.start_with_recovery(y, y, old_y);
            cluster.join(y, &if x_first { [x, b] } else { [b, x] });
            assert!(!cluster.is_state_current(y));
            assert!(!cluster.signs(x, vote_for(2)), "double sign by x and y");
        }
    }
}

/// If answers disagree on the content at a step, their order does not let the conflicting vote
/// through.
#[test]
fn conflicting_recovery_answers_prevent_a_double_sign_in_any_order() {
    let b = id(2);
    for ([x, y], x_first) in
        [[1, 3], [3, 1]].into_iter().flat_map(|pair| [(pair, false), (pair, true)])
    {
        for mut cluster in both_kinds() {
            let [x, y] = [x, y].map(id);
            let old = cluster.disk(b);
            cluster.cut(x, y);
            cluster.record_locally(y, vote_for(2));
            cluster.cut(b, y);
            assert!(cluster.signs(x, vote_for(1)), "not signed by x and B");

            cluster.crash(b);
            cluster.start_with_recovery(b, b, old);
            for peer in if x_first { [x, y] } else { [y, x] } {
                cluster.join(b, &[peer]);
            }

            assert!(cluster.is_state_current(b));
            assert!(!cluster.signs(y, vote_for(2)), "double sign by y and B");
        }
    }
}

#[test]
fn superseded_incarnation_cannot_take_part_in_signing() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let clone = clone_of(b);
        let copy = cluster.disk(b);
        cluster.start_with_recovery(clone, b, copy);
        cluster.join(clone, &[x, y]);

        cluster.cut(x, y);
        cluster.cut(clone, y);
        assert!(cluster.signs(x, vote_for(1)), "not signed by x and the clone");

        cluster.join(b, &[y]);
        assert!(
            !cluster.signs(y, vote_for(2)),
            "double sign by y and B's earlier incarnation, asked at y"
        );
        assert!(
            !cluster.signs(b, vote_for(2)),
            "double sign by y and B's earlier incarnation, asked at B"
        );
    }
}

/// A recovery answer covers a watermark whose write is still pending.
#[test]
fn recovery_answer_covers_a_pending_watermark_write() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let old = cluster.disk(b);
        cluster.cosigners.get_mut(&y).unwrap().slow_watermark_writes = true;
        cluster.cut(x, y);
        let ticket = cluster.ask(y, vote_for(1), None);
        cluster.run();

        let clone = clone_of(b);
        cluster.start_with_recovery(clone, b, old);
        cluster.join(clone, &[x, y]);
        assert!(!cluster.is_state_current(clone), "y's answer waits for its disk");
        assert!(!cluster.signs(x, vote_for(2)), "double sign by x and the clone");

        cluster.cosigners.get_mut(&y).unwrap().slow_watermark_writes = false;
        cluster.run();
        assert!(cluster.is_state_current(clone));
        let signed = cluster.reply(y, ticket).is_some();
        assert!(
            !cluster.signs(x, vote_for(2)),
            "double sign by x and the clone; y and B: {signed}"
        );
    }
}

/// Has x and B sign block 1 without y. Returns their earlier disks and the replicated signature.
fn signed_without_y(cluster: &mut Cluster) -> ([Disk; 2], SettledSignature) {
    let [x, b, y] = members();
    let old = [x, b].map(|member| cluster.disk(member));
    cluster.cut(x, y);
    assert!(cluster.signs(x, vote_for(1)));
    assert_eq!(cluster.cosigners[&y].file.record().hrs(), None);
    (old, cluster.cosigners[&x].replicated[0].clone())
}

/// Defence beyond the guarantee: a stale disk counts as current, as after a wrong `state
/// trust-disk`, while the only other signer is offline.
#[test]
fn replicated_signature_stops_a_non_signer_from_contradicting_it() {
    for (mut cluster, request) in both_kinds().into_iter().zip([vote_for(2), prevote(4, 2, 6)]) {
        let [x, b, y] = members();
        let ([_, old], settled) = signed_without_y(&mut cluster);

        cluster.crash(x);
        cluster.crash(b);
        cluster.start_without_recovery(b, old);
        cluster.join(b, &[y]);
        *cluster.cosigners[&y].replica.lock().unwrap() = Some(settled);

        assert!(!cluster.signs(b, request));
        assert!(cluster.signs(b, prevote(6, 2, 6)));
    }
}

/// Defence beyond the guarantee: both signers are rolled back at the same time.
#[test]
fn state_recovery_uses_a_replicated_signature_when_both_signers_roll_back() {
    for mut cluster in both_kinds() {
        let [x, b, y] = members();
        let ([old_x, old_b], settled) = signed_without_y(&mut cluster);
        *cluster.cosigners[&y].replica.lock().unwrap() = Some(settled);

        for (member, old) in [(x, old_x), (b, old_b)] {
            cluster.crash(member);
            cluster.start_with_recovery(member, member, old);
        }
        cluster.join(x, &[b, y]);
        cluster.join(b, &[y]);

        cluster.crash(y);
        cluster.cut(x, y);
        assert!(!cluster.signs(x, vote_for(2)));
        assert!(cluster.signs(x, prevote(6, 2, 6)));
    }
}

#[test]
fn replicated_signature_is_not_adopted_if_forged_or_the_disk_is_unproven() {
    let [x, b, y] = members();
    for is_forged in [true, false] {
        let [mut cluster, _] = both_kinds();
        let (_, mut settled) = signed_without_y(&mut cluster);
        if is_forged {
            settled.sign_bytes = sign_bytes(&settled.chain, &prevote(900, 1, 6))
        } else {
            cluster.reboot_into_pending_recovery(y, &[])
        }
        *cluster.cosigners[&y].replica.lock().unwrap() = Some(settled);

        cluster.crash(x);
        cluster.reboot(b);
        cluster.join(b, &[y]);
        assert_eq!(cluster.cosigners[&y].file.record().hrs(), None);
    }
}
