//! State recovery (I8): what a peer answers and when, and what the recovering cosigner adopts.
//!
//! A recovering cosigner announces a higher incarnation, and adopts the watermarks and limits in
//! its peers' answers. The answers also cover chains that have a watermark on disk, but are not in
//! the settings.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::types::{ChainId, Height, Incarnation, KeyId, MemberId, Threshold, UnixMillis};
use cosigner_core::watermark::{Mark, Record};

use super::cluster::{Cluster, START_TIME, chain, id, prevote};
use super::process::Damage;
use crate::protocol::{
    Failure, KnownSigners, KnownWatermark, Message, PeerKnowledge, RecoveryAnswer, RecoveryBody,
    SignedIncarnation,
};
use crate::signing::{Input, UnservedKey};

fn members() -> [MemberId; 3] {
    [1, 2, 3].map(id)
}

fn marks(answer: &RecoveryAnswer) -> Vec<Option<Mark>> {
    match &answer.body {
        RecoveryBody::Given(PeerKnowledge { watermarks, .. }) => {
            watermarks.iter().map(|known| known.mark.clone()).collect()
        }
        RecoveryBody::Refused(signed_incarnation) => panic!("refused: {signed_incarnation:?}"),
    }
}

/// A peer answers only once both its watermark and the new incarnation are durable.
#[test]
fn recovery_answer_waits_for_a_durable_watermark_and_incarnation() {
    for watermark_first in [false, true] {
        let mut cluster = Cluster::all_leaders(2, 3);
        let [peer_1, recovering, peer_2] = members();
        let cosigner = cluster.cosigners.get_mut(&peer_2).unwrap();
        (cosigner.slow_watermark_writes, cosigner.slow_recovery_writes) = (true, true);
        cluster.ask(peer_1, prevote(5, 1, 6), None);
        cluster.ask(peer_2, prevote(5, 1, 6), None);
        cluster.run();
        assert_eq!(cluster.cosigners[&peer_2].writes.len(), 1);

        cluster.queue_recovery_request(recovering, peer_2, Incarnation { number: 2, id: [0; 16] });
        assert_eq!(cluster.recovery_answers_of(peer_2), []);

        let mut steps: [fn(&mut Cluster, MemberId); 2] =
            [Cluster::flush_recovery_writes, Cluster::flush_watermark_writes];
        if watermark_first {
            steps.reverse();
        }
        let [first, second] = steps;
        first(&mut cluster, peer_2);
        assert_eq!(cluster.recovery_answers_of(peer_2), []);

        second(&mut cluster, peer_2);
        let answers = cluster.recovery_answers_of(peer_2);
        assert_eq!(answers.len(), 1);
        let [Some(mark)] = &marks(&answers[0])[..] else { panic!("{answers:?}") };
        assert_eq!(mark.hrs(), prevote(5, 1, 6).hrs());

        // A repeated request is answered immediately, because everything is already on disk.
        cluster.queue_recovery_request(recovering, peer_2, Incarnation { number: 2, id: [0; 16] });
        assert_eq!(cluster.recovery_answers_of(peer_2).len(), 1);
    }
}

/// A new recovery request replaces only the pending request of the same peer.
#[test]
fn new_recovery_request_replaces_only_the_same_peers_request() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    cluster.cosigners.get_mut(&peer_2).unwrap().slow_recovery_writes = true;
    for (from, number) in [(peer_1, 2), (recovering, 4), (peer_1, 3)] {
        cluster.queue_recovery_request(from, peer_2, Incarnation { number, id: [0; 16] });
    }
    cluster.run();
    assert_eq!(
        cluster.cosigners[&peer_2].recovery_writes.len(),
        2,
        "one write at a time for each member"
    );

    cluster.flush_recovery_writes(peer_2);
    let answers = cluster.recovery_answers_of(peer_2);
    let mut asked: Vec<u64> = answers.iter().map(|answer| answer.asked.number).collect();
    asked.sort_unstable();
    assert_eq!(asked, [3, 4]);
}

/// The previous incarnation is refused as soon as the recovery request arrives, even before the new
/// one is stored.
#[test]
fn previous_incarnation_is_refused_before_the_new_one_is_stored() {
    for mut cluster in [Cluster::all_leaders(2, 2), Cluster::whole_all_leaders(2)] {
        let [peer_1, recovering, _] = members();
        cluster.cosigners.get_mut(&peer_1).unwrap().slow_recovery_writes = true;
        cluster.queue_recovery_request(recovering, peer_1, Incarnation { number: 2, id: [0; 16] });
        cluster.run();
        assert!(!cluster.signs(recovering, prevote(5, 1, 6)));
        assert_eq!(cluster.cosigners[&peer_1].file.record().hrs(), None);
        assert!(cluster.observer.failures.contains(&Failure::SupersededSigner));
    }
}

/// A recovery request is ignored unless it comes from the member whose incarnation it announces.
#[test]
fn recovery_request_for_another_member_is_ignored() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    // Cosigner `peer_1` relays an incarnation that `recovering` has signed.
    let later = SignedIncarnation::unsigned(recovering, Incarnation { number: 2, id: [0; 16] });
    cluster.wire.push_back((peer_1, peer_2, Message::AskRecovery(later)));
    assert_eq!(cluster.recovery_answers_of(peer_2), []);

    let recorded = cluster.cosigners[&peer_2].engine.snapshot().incarnations;
    assert_ne!(recorded.get(&recovering).map(|incarnation| incarnation.number), Some(2));
    assert!(cluster.signs(recovering, prevote(5, 1, 6)), "b must not be superseded");
    cluster.crash(recovering);
    assert!(cluster.signs(peer_1, prevote(6, 1, 6)), "x must not be superseded");
    assert_eq!(cluster.observer.failures, []);
}

/// A recovery request that arrives during adoption is answered only after its own incarnation is
/// stored.
#[test]
fn recovery_request_during_adoption_waits_for_its_own_write() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    let old = cluster.disk(recovering);
    assert!(cluster.signs(peer_1, prevote(5, 1, 6)));
    assert!(cluster.signs(peer_2, prevote(6, 1, 6)));

    cluster.crash(recovering);
    cluster.start_with_recovery(recovering, recovering, old);
    let cosigner = cluster.cosigners.get_mut(&recovering).unwrap();
    (cosigner.slow_watermark_writes, cosigner.slow_recovery_writes) = (true, true);
    cluster.join(recovering, &[peer_1, peer_2]);

    // The writes of `recovering`'s own recovery are still pending when `peer_2` starts a new
    // incarnation.
    cluster.queue_recovery_request(peer_2, recovering, Incarnation { number: 2, id: [0; 16] });
    assert_eq!(cluster.recovery_answers_of(recovering), []);

    assert!(
        cluster.complete_recovery_write(recovering),
        "expected a write of the recovery results"
    );
    cluster.flush_watermark_writes(recovering);
    assert_eq!(cluster.recovery_answers_of(recovering), [], "y's incarnation is not on disk yet");
    assert!(cluster.complete_recovery_write(recovering), "expected a write of y's incarnation");
    assert_eq!(cluster.recovery_answers_of(recovering).len(), 1);
    assert!(cluster.complete_recovery_write(recovering), "expected a write of the boot record");
    assert!(cluster.is_state_current(recovering));
}

#[test]
fn state_recovery_completes_only_after_its_results_are_durable() {
    for watermark_first in [false, true] {
        let mut cluster = Cluster::all_leaders(2, 3);
        let [peer_1, recovering, peer_2] = members();
        let old = cluster.disk(recovering);
        assert!(cluster.signs(peer_1, prevote(5, 1, 6)));

        cluster.crash(recovering);
        cluster.start_with_recovery(recovering, recovering, old);
        let cosigner = cluster.cosigners.get_mut(&recovering).unwrap();
        (cosigner.slow_watermark_writes, cosigner.slow_recovery_writes) = (true, true);
        cluster.join(recovering, &[peer_1, peer_2]);
        cluster.run();

        if watermark_first {
            cluster.flush_watermark_writes(recovering);
            assert_eq!(
                cluster.cosigners[&recovering].recovery_writes.len(),
                1,
                "incarnations are not on disk yet"
            );
            assert!(
                cluster.complete_recovery_write(recovering),
                "expected a write of the recovery results"
            );
        } else {
            assert!(
                cluster.complete_recovery_write(recovering),
                "expected a write of the recovery results"
            );
            assert!(
                !cluster.complete_recovery_write(recovering),
                "the watermark is not on disk yet"
            );
            cluster.flush_watermark_writes(recovering);
        }

        assert!(!cluster.is_state_current(recovering));
        assert!(cluster.complete_recovery_write(recovering), "expected a write of the boot record");
        assert!(cluster.is_state_current(recovering));
    }
}

#[test]
fn cosigner_with_lost_state_answers_no_recovery_until_proven() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    for member in [recovering, peer_2] {
        cluster.crash(member);
    }
    let mut lost = cluster.disk(recovering);
    let intact = cluster.disk(peer_2);
    lost.damage = Some(Damage::Unreadable);
    cluster.start_with_recovery(recovering, recovering, lost);
    cluster.start_with_recovery(peer_2, peer_2, intact);

    cluster.cosigners.get_mut(&peer_2).unwrap().slow_recovery_writes = true;
    cluster.connect(peer_1, recovering);
    cluster.connect(peer_1, peer_2);
    cluster.connect(recovering, peer_2);
    assert_eq!(cluster.recovery_answers_of(recovering), []);

    cluster.flush_recovery_writes(peer_2);
    cluster.run();
    assert!(cluster.is_state_current(recovering), "y must answer, because its files are intact");
    assert!(!cluster.is_state_current(peer_2));

    cluster.cosigners.get_mut(&peer_2).unwrap().slow_recovery_writes = false;
    cluster.advance(Duration::from_millis(1100));
    assert!(cluster.is_state_current(peer_2), "b must answer the retry");
}

/// A cosigner that a peer has shown to be rolled back answers no recovery request until its disk is
/// current.
#[test]
fn rolled_back_cosigner_answers_no_recovery_until_proven() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    let old = cluster.disk(recovering);
    for _ in 0..2 {
        cluster.reboot(recovering);
        cluster.join(recovering, &[peer_1, peer_2]);
    }

    cluster.crash(recovering);
    cluster.start_with_recovery(recovering, recovering, old);
    cluster.join(recovering, &[peer_1]);
    cluster.queue_recovery_request(peer_1, recovering, Incarnation { number: 9, id: [0; 16] });
    assert_eq!(cluster.recovery_answers_of(recovering), []);

    cluster.join(recovering, &[peer_2]);
    assert!(cluster.is_state_current(recovering));
    cluster.queue_recovery_request(peer_1, recovering, Incarnation { number: 9, id: [0; 16] });
    assert_eq!(cluster.recovery_answers_of(recovering).len(), 1);
}

/// A peer's record of another incarnation with the same number reveals a rollback. IDs are random,
/// so either of the two may be higher.
#[test]
fn conflicting_incarnation_with_the_same_number_reveals_a_rollback() {
    for id in [[0; 16], [255; 16]] {
        let mut cluster = Cluster::all_leaders(2, 3);
        let [peer_1, recovering, _] = members();
        cluster.reboot(recovering);
        let number = cluster.incarnation_of(recovering).number;
        cluster.queue_recovery_request(recovering, peer_1, Incarnation { number, id });
        cluster.join(recovering, &[peer_1]);
        assert_eq!(cluster.incarnation_of(recovering).number, number + 1);
    }
}

/// A recovering cosigner adopts the incarnations that its peers have recorded.
#[test]
fn state_recovery_adopts_incarnations_recorded_by_peers() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    let old = cluster.disk(recovering);
    cluster.reboot(peer_2);
    cluster.join(peer_2, &[peer_1, recovering]);
    let latest = cluster.incarnation_of(peer_2);
    assert_eq!(cluster.disk(recovering).incarnations[&peer_2].incarnation(), latest);

    cluster.crash(recovering);
    cluster.start_with_recovery(recovering, recovering, old);
    let known =
        cluster.disk(recovering).incarnations.get(&peer_2).map(SignedIncarnation::incarnation);
    assert_ne!(known, Some(latest), "the rollback must lose the incarnation");

    // Remove the incarnations from `Standing` messages, so that only recovery answers carry them.
    cluster.tamper = Some(|message, _, _| {
        if let Message::Standing(standing) = message {
            standing.recorded.clear();
        }
    });
    cluster.join(recovering, &[peer_1, peer_2]);
    assert!(cluster.is_state_current(recovering));
    assert_eq!(cluster.disk(recovering).incarnations[&peer_2].incarnation(), latest);

    cluster.queue_recovery_request(peer_2, recovering, Incarnation { number: 1, id: [0; 16] });
    let answers = cluster.recovery_answers_of(recovering);
    assert!(matches!(answers[0].body, RecoveryBody::Refused(_)), "{answers:?}");
}

fn unconfigured_chain(name: &str) -> (ChainId, KeyId) {
    (ChainId::new(name).unwrap(), KeyId::from_bytes([8; 32]))
}

fn record_at(height: i64) -> Record {
    Record::at_mark(Mark::signed(prevote(height, 1, 6)), START_TIME)
}

/// Watermarks of unconfigured chains are both adopted from peers and reported to them.
#[test]
fn unconfigured_chain_watermarks_are_adopted_and_reported() {
    let heights = |cluster: &Cluster, member, name| {
        let disk = cluster.disk(member);
        disk.unconfigured_chains
            .get(&unconfigured_chain(name))
            .and_then(Record::hrs)
            .map(|hrs| hrs.height.get())
    };

    for damage in [None, Some(Damage::Unreadable)] {
        let mut cluster = Cluster::all_leaders(2, 3);
        let [peer_1, recovering, peer_2] = members();
        let with = |of: &[(&str, i64)]| {
            of.iter().map(|&(name, height)| (unconfigured_chain(name), record_at(height))).collect()
        };
        for member in [recovering, peer_2] {
            cluster.crash(member);
        }

        let mut disk_b = cluster.disk(recovering);
        let mut disk_y = cluster.disk(peer_2);
        disk_b.damage = damage;
        disk_b.unconfigured_chains = with(&[("lower", 4), ("higher", 9), ("own", 5)]);
        disk_y.unconfigured_chains = with(&[("lower", 6), ("higher", 8), ("theirs", 7)]);

        cluster.start_without_recovery(peer_2, disk_y);
        cluster.start_with_recovery(recovering, recovering, disk_b);
        cluster.join(recovering, &[peer_1, peer_2]);
        assert!(cluster.is_state_current(recovering));
        assert_eq!(heights(&cluster, recovering, "lower"), Some(6));
        assert_eq!(heights(&cluster, recovering, "higher"), Some(9));
        assert_eq!(heights(&cluster, recovering, "own"), Some(5));
        assert_eq!(
            heights(&cluster, recovering, "theirs"),
            Some(7),
            "b must adopt an unknown chain"
        );

        // Cosigner `recovering` also reports its records to a recovering peer.
        cluster.reboot(peer_2);
        cluster.join(peer_2, &[peer_1, recovering]);
        assert!(cluster.is_state_current(peer_2));
        assert_eq!(heights(&cluster, peer_2, "higher"), Some(9));
    }
}

/// A chain's watermark survives when the two cosigners that signed it are rolled back in turn.
#[test]
fn watermark_survives_successive_rollbacks_of_both_signers() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    // These disks predate the chain. Cosigners `peer_1` and `recovering` have since signed it, and
    // `peer_2` does not know it.
    let old_b = cluster.disk(recovering);
    let old_x = cluster.disk(peer_1);
    for member in [peer_1, recovering] {
        cluster.crash(member);
    }

    let mut disk_x = old_x.clone();
    disk_x.unconfigured_chains = BTreeMap::from([(unconfigured_chain("younger"), record_at(7))]);
    cluster.start_without_recovery(peer_1, disk_x);
    cluster.start_with_recovery(recovering, recovering, old_b);
    cluster.join(recovering, &[peer_1, peer_2]);
    assert!(cluster.is_state_current(recovering));

    cluster.crash(peer_1);
    cluster.start_with_recovery(peer_1, peer_1, old_x);
    cluster.join(peer_1, &[recovering, peer_2]);
    assert!(cluster.is_state_current(peer_1));

    for member in [recovering, peer_1] {
        let adopted = cluster
            .disk(member)
            .unconfigured_chains
            .get(&unconfigured_chain("younger"))
            .and_then(Record::hrs);
        assert_eq!(adopted, record_at(7).hrs(), "member {member}");
    }
}

/// An answer with more than 256 unknown chains is ignored, and the status gives the reason.
#[test]
fn recovery_answer_with_too_many_unknown_chains_is_ignored() {
    fn add_unknown_chains(answer: &mut Message, count: usize) {
        if let Message::RecoveryAnswer(answer) = answer
            && let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &mut answer.body
        {
            watermarks.extend((0..count).map(|number| {
                let (chain, key) = unconfigured_chain(&format!("chain-{number}"));
                KnownWatermark::from_record(chain, key, &Record::never_signed(UnixMillis(0)), 0)
            }));
        }
    }

    for (count, is_accepted) in [(256, true), (257, false)] {
        let mut cluster = Cluster::all_leaders(2, 3);
        let [peer_1, recovering, peer_2] = members();
        cluster.tamper = Some(if is_accepted {
            |message, _, _| add_unknown_chains(message, 256)
        } else {
            |message, _, _| add_unknown_chains(message, 257)
        });

        cluster.reboot(recovering);
        cluster.join(recovering, &[peer_1, peer_2]);

        assert_eq!(cluster.is_state_current(recovering), is_accepted);
        let files = if is_accepted { count } else { 0 };
        assert_eq!(cluster.disk(recovering).unconfigured_chains.len(), files);
        if !is_accepted {
            let missing =
                cluster.cosigners[&recovering].engine.snapshot().recovery.unwrap().missing;
            assert!(missing[&peer_1].as_ref().unwrap().contains("257 chains"), "{missing:?}");
        }
    }
}

/// A reported watermark of an unknown chain does not affect the chains that a cosigner serves.
#[test]
fn unknown_chain_watermark_does_not_affect_served_chains() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    cluster.tamper = Some(|message, _, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &mut answer.body
        {
            let (chain, key) = unconfigured_chain("nobodys");
            let mark = Mark::bytes_unknown(prevote(9_000_000, 1, 6).hrs());
            let record = Record::at_mark(mark, UnixMillis(0));
            watermarks.push(KnownWatermark::from_record(chain, key, &record, 0));
        }
    });

    cluster.reboot(recovering);
    cluster.join(recovering, &[peer_1, peer_2]);
    assert!(cluster.is_state_current(recovering));
    assert_eq!(cluster.cosigners[&recovering].engine.snapshot().chains[&chain()].watermark, None);
    assert!(cluster.signs(recovering, prevote(1, 1, 6)));
}

/// A reported watermark of another key on the same chain does not affect the cosigner's own key.
#[test]
fn watermark_of_another_key_does_not_affect_the_served_key() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    assert!(cluster.signs(recovering, prevote(5, 1, 6)));
    cluster.tamper = Some(|message, _, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &mut answer.body
        {
            let chain = chain();
            let key = KeyId::from_bytes([8; 32]);
            let mark = Mark::bytes_unknown(prevote(9_000_000, 1, 6).hrs());
            let record = Record::at_mark(mark, UnixMillis(0));
            watermarks.push(KnownWatermark::from_record(chain, key, &record, 0));
        }
    });

    cluster.reboot(recovering);
    cluster.join(recovering, &[peer_1, peer_2]);
    assert!(cluster.is_state_current(recovering));
    assert!(cluster.signs(recovering, prevote(6, 1, 6)));
}

/// The ceiling protects the cutover to another signer, so it must survive state recovery.
#[test]
fn state_recovery_adopts_the_lowest_peer_ceiling() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    assert!(cluster.signs(recovering, prevote(5, 1, 6)));
    cluster.tamper = Some(|message, from, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &mut answer.body
        {
            let ceiling = Height::new(6 + i64::from(from.get())).ok();
            watermarks.iter_mut().for_each(|watermark| watermark.ceiling = ceiling);
        }
    });

    for damage in [None, Some(Damage::Unreadable)] {
        cluster.crash(recovering);
        let mut disk = cluster.disk(recovering);
        disk.damage = damage;
        cluster.start_with_recovery(recovering, recovering, disk);
        cluster.join(recovering, &[peer_1, peer_2]);
        assert!(cluster.is_state_current(recovering));
        let ceiling = cluster.cosigners[&recovering].engine.snapshot().chains[&chain()].ceiling;
        assert_eq!(ceiling, Height::new(7).ok());
    }
}

/// State recovery waits for all peers before it drops a ceiling that too few have reported.
/// Otherwise, each rolled-back disk would lose the ceiling, until too few had it to stop the rest.
#[test]
fn state_recovery_waits_for_all_peers_before_dropping_a_ceiling() {
    let mut cluster = Cluster::all_leaders(3, 4);
    let [peer_without_ceiling, recovering, first, second] = [1, 2, 3, 4].map(id);
    cluster.tamper = Some(|message, from, _| {
        if let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &mut answer.body
            && from != id(1)
        {
            watermarks.iter_mut().for_each(|watermark| watermark.ceiling = Height::new(7).ok());
        }
    });

    cluster.crash(recovering);
    cluster.start_with_recovery(recovering, recovering, cluster.disk(recovering));
    cluster.join(recovering, &[peer_without_ceiling, first]);
    cluster.advance(Duration::from_secs(6));
    let waiting = cluster.cosigners[&recovering].engine.snapshot().recovery.unwrap();
    assert!(waiting.missing[&second].as_ref().unwrap().contains("ceiling"));

    cluster.join(recovering, &[second]);
    assert!(cluster.is_state_current(recovering));
    assert_eq!(
        cluster.cosigners[&recovering].engine.snapshot().chains[&chain()].ceiling,
        Height::new(7).ok()
    );
}

/// A cosigner reports a key that it holds but does not serve yet, because its peers may need that
/// answer long before it restarts.
#[test]
fn recovery_answer_includes_a_held_but_unserved_key() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [_, recovering, peer_2] = members();
    let (chain, key) = unconfigured_chain("joined");
    let answer = |cluster: &mut Cluster, number| {
        cluster.queue_recovery_request(recovering, peer_2, Incarnation { number, id: [0; 16] });
        let mut answers = cluster.recovery_answers_of(peer_2);
        let RecoveryBody::Given(PeerKnowledge { watermarks, signers, .. }) = answers.remove(0).body
        else {
            panic!("refused")
        };
        (watermarks.into_iter().find(|known| known.chain == chain), signers)
    };

    let (before, signers) = answer(&mut cluster, 2);
    assert_eq!((before, signers.is_changing), (None, false));

    // Cosigner `peer_2` joins the holders. Four cosigners now have shares, and three had the
    // previous ones.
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
    let record =
        Record::floor(Height::new(9).unwrap(), START_TIME).with_ceiling(Height::new(70).ok());
    let held =
        |signers| Input::Unserved(unserved(signers), Some(record.clone().with_min_generation(2)));

    cluster.input(peer_2, held(holders.clone()));
    let (reported, signers) = answer(&mut cluster, 3);
    let reported = reported.unwrap();
    assert_eq!(reported.mark, record.mark().cloned());
    assert_eq!(
        (reported.ceiling, reported.min_generation),
        (Height::new(70).ok(), 7),
        "previous generations must be retired"
    );
    assert!(reported.is_idle, "an unserved key must be reported as idle");
    assert_eq!(signers, holders);

    cluster.input(peer_2, held(KnownSigners { is_changing: false, ..holders }));
    assert_eq!(answer(&mut cluster, 4).0.unwrap().min_generation, 2);
}

/// State recovery skips the watermark write if the file already covers all answers.
#[test]
fn state_recovery_skips_the_write_for_an_up_to_date_watermark() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [peer_1, recovering, peer_2] = members();
    assert!(cluster.signs(recovering, prevote(5, 1, 6)));
    cluster.reboot(recovering);
    cluster.cosigners.get_mut(&recovering).unwrap().slow_watermark_writes = true;
    cluster.join(recovering, &[peer_1, peer_2]);
    assert!(cluster.is_state_current(recovering), "without a write");
}
