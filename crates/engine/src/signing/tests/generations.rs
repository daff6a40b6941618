//! Resharing: cosigners that hold several generations of shares of one key.
//!
//! All generations have the same public key, and requests tell them apart by their `SetupHash`.
//! `KeyCommand::Adopt` adopts watermarks from peers, and retires the generations below
//! `min_generation`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::frost::deal::deal;
use cosigner_core::types::{ClusterKey, Height, Incarnation, MemberId, SetupHash, Threshold};
use cosigner_core::watermark::{KeyEvent, Record, transition};
use rand_core::TryRng as _;

use super::cluster::{Cluster, START_TIME, TestRng, chain, id, precommit, prevote};
use crate::protocol::{Failure, KnownSigners, PeerKnowledge, RecoveryBody};
use crate::signing::{ChainKey, Input, KeyCommand, SignVerdict};

type Keys = BTreeMap<MemberId, Arc<ChainKey>>;

/// Deals one generation of shares of the key `seed`. The cluster's own key has the seed `[3; 32]`.
fn deal_generation(seed: [u8; 32], t: u16, n: u16, generation: u8) -> Keys {
    let threshold = Threshold::new(t, n).unwrap();
    let dealt = deal(&seed, threshold, &mut TestRng(generation.into(), 0)).unwrap();
    let shares = dealt.verifying_shares.iter();
    let cluster_key = ClusterKey {
        chain: chain(),
        public_key: dealt.public_key.clone(),
        threshold: Some(threshold),
        generation: generation.into(),
        verifying_shares: shares
            .map(|(&member, share)| (member, share.to_bytes().to_vec()))
            .collect(),
    };

    let key = |(me, share)| {
        (me, Arc::new(ChainKey::new(me, &cluster_key, SetupHash([generation; 32]), share).unwrap()))
    };
    dealt.shares.into_iter().map(key).collect()
}

fn initial_keys(cluster: &Cluster) -> Keys {
    cluster.cosigners.iter().map(|(&me, cosigner)| (me, Arc::clone(&cosigner.key))).collect()
}

impl Cluster {
    /// Makes the cosigner coordinate with its share from `key`, and also hold its shares from
    /// `others`.
    fn set_generations(&mut self, member: MemberId, key: &Keys, others: &[&Keys]) {
        let others = others.iter().map(|keys| Arc::clone(&keys[&member])).collect();
        self.input(
            member,
            Input::Generations { key: Arc::clone(&key[&member]), others, unsettled: None },
        );
    }
}

#[test]
fn signing_continues_during_a_rolling_reshare() {
    for (t, n, next) in [(2, 3, 2), (2, 3, 3), (3, 5, 4), (5, 5, 3)] {
        let mut cluster = Cluster::new(t, n);
        let old = initial_keys(&cluster);
        let new = deal_generation([3; 32], next, n, 2);
        let members: Vec<MemberId> = old.keys().copied().collect();

        let mut height = 0;
        let mut sign = |cluster: &mut Cluster| {
            for at in &members {
                height += 1;
                assert!(
                    cluster.signs(*at, prevote(height, 1, 6)),
                    "{t}-of-{n} to {next}, height {height}"
                );
            }
        };

        // Every cosigner has the new shares before any uses them, and uses them before any discards
        // the old ones.
        let steps: [(&Keys, &[&Keys]); 3] = [(&old, &[&new]), (&new, &[&old]), (&new, &[])];
        for (key, others) in steps {
            for member in &members {
                cluster.set_generations(*member, key, others);
                sign(&mut cluster);
            }
        }
        assert!(cluster.observer.failures.is_empty(), "{:?}", cluster.observer.failures);
    }
}

#[test]
fn pause_of_a_leaving_holder_does_not_spread_while_the_next_shares_are_stored() {
    let mut cluster = Cluster::new(3, 4);
    let (old, new) = (initial_keys(&cluster), deal_generation([3; 32], 3, 3, 2));
    new.keys().for_each(|member| cluster.set_generations(*member, &old, &[&new]));

    cluster.command(id(4), KeyCommand::Pause { ceiling: Height::new(6).unwrap(), after: 0 });
    cluster.run();
    assert!(cluster.cosigners[&id(4)].file.record().ceiling().is_some());
    assert!(cluster.signs(id(1), prevote(7, 1, 6)));
}

/// The last cosigner is removed while it is offline, and returns with a pause that only it has.
/// Only t holders remain. Cosigner 1 then reboots at each stage of the removal. Returns whether it
/// has adopted the pause.
fn adopts_pause_of_leaving_holder(t: u16, n: u16) -> [bool; 3] {
    [0, 1, 2].map(|stage| {
        let mut cluster = Cluster::new(t, n);
        let (old, new) = (initial_keys(&cluster), deal_generation([3; 32], t, t, 2));
        let stages: [(&Keys, &[&Keys]); 3] = [(&old, &[&new]), (&new, &[&old]), (&new, &[])];
        let (key, others) = stages[stage];

        let leaving = id(n.into());
        for member in new.keys() {
            cluster.cut(*member, leaving);
            cluster.set_generations(*member, key, others);
        }
        cluster.command(leaving, KeyCommand::Pause { ceiling: Height::new(6).unwrap(), after: 0 });
        cluster.run();
        assert!(cluster.cosigners[&leaving].file.record().ceiling().is_some());

        cluster.reboot(id(1));
        cluster.set_generations(id(1), key, others);
        cluster.join(id(1), &Vec::from_iter((2..=n.into()).rev().map(id)));
        assert!(cluster.is_state_current(id(1)), "stage {stage}");
        cluster.cosigners[&id(1)].file.record().ceiling().is_some()
    })
}

#[test]
fn pause_of_a_leaving_holder_does_not_spread_through_state_recovery() {
    assert_eq!(adopts_pause_of_leaving_holder(3, 4), [false; 3]);
    assert_eq!(adopts_pause_of_leaving_holder(4, 6), [false; 3]);
}

#[test]
fn trusted_disk_ignores_the_pause_of_a_former_holder_that_alone_answers() {
    let (mut cluster, new) = cluster_without_share_on_4(3);
    cluster.command(id(4), KeyCommand::Pause { ceiling: Height::new(6).unwrap(), after: 0 });
    cluster.run();
    assert!(cluster.cosigners[&id(4)].file.record().ceiling().is_some());

    cluster.crash(id(1));
    cluster.trust_disk(id(1), id(1), cluster.disk(id(1)));
    cluster.set_generations(id(1), &new, &[]);
    cluster.join(id(1), &[id(4)]);
    cluster.advance(Duration::from_secs(10));
    assert!(cluster.is_state_current(id(1)));
    assert_eq!(cluster.cosigners[&id(1)].file.record().ceiling(), None);
}

/// Cosigner 4 is being removed from 3-of-4. The others have their next shares, with this threshold.
fn cluster_without_share_on_4(t: u16) -> (Cluster, Keys) {
    let mut cluster = Cluster::new(3, 4);
    let new = deal_generation([3; 32], t, 3, 2);
    for member in new.keys() {
        cluster.cut(*member, id(4));
        cluster.set_generations(*member, &new, &[]);
    }
    (cluster, new)
}

#[test]
fn state_recovery_adopts_the_watermark_of_a_former_holder() {
    let (mut cluster, new) = cluster_without_share_on_4(3);
    let signed = Record::floor(Height::new(9).unwrap(), START_TIME);
    cluster.command(id(4), KeyCommand::Adopt { records: vec![signed.clone()], min_generation: 0 });
    cluster.run();

    cluster.reboot(id(1));
    cluster.set_generations(id(1), &new, &[]);
    cluster.join(id(1), &[4, 3, 2].map(id));
    assert!(cluster.is_state_current(id(1)));
    assert_eq!(cluster.cosigners[&id(1)].file.record().hrs(), signed.hrs());
}

/// Cosigners 1 and 3 have paused the chain without 2, and only the operator of 1 lifts the pause.
#[test]
fn former_holder_does_not_answer_in_place_of_a_holder() {
    let (mut cluster, new) = cluster_without_share_on_4(2);
    [1, 3].into_iter().for_each(|peer| cluster.cut(id(2), id(peer)));
    let ceiling = Height::new(6).unwrap();
    for member in [1, 3] {
        cluster.command(id(member), KeyCommand::Pause { ceiling, after: 0 });
    }
    cluster.run();
    cluster.kill(id(3));
    cluster.crash(id(1));
    let file = &mut cluster.at(id(1)).file;
    let cleared = transition(Some(file.record()), KeyEvent::SetCeiling(None), START_TIME).unwrap();
    file.commit(&cleared).unwrap();

    cluster.trust_disk(id(1), id(1), cluster.disk(id(1)));
    cluster.set_generations(id(1), &new, &[]);
    cluster.join(id(1), &[4, 2].map(id));
    cluster.advance(Duration::from_secs(10));
    assert!(cluster.is_state_current(id(1)));
    assert_eq!(cluster.cosigners[&id(1)].file.record().ceiling(), Some(ceiling));
}

/// In 2-of-3, the leaving cosigner may be the only other one that has approved a pause.
#[test]
fn pause_of_a_leaving_holder_counts_while_its_generation_relies_on_one_report() {
    assert_eq!(adopts_pause_of_leaving_holder(2, 3), [true, true, false]);
}

#[test]
fn share_generations_use_one_watermark_and_cannot_double_sign() {
    let mut cluster = Cluster::new(2, 3);
    let old = initial_keys(&cluster);
    let new = deal_generation([3; 32], 2, 3, 2);

    let mut rng = TestRng(5, 0);
    for height in 1..200 {
        for member in 1..=3 {
            let (key, other) = if rng.try_next_u32().unwrap().is_multiple_of(2) {
                (&old, &new)
            } else {
                (&new, &old)
            };
            cluster.set_generations(id(member), key, &[other]);
        }

        // There is no leader, and each cosigner is asked for a different block.
        cluster.set_leader(None);
        let tickets: Vec<_> = (1..=3)
            .map(|member| {
                let block = u8::try_from(member).unwrap();
                (id(member), cluster.ask(id(member), precommit(height, block, 6), None))
            })
            .collect();
        cluster.run();

        let replies = tickets.into_iter().filter_map(|(at, ticket)| cluster.reply(at, ticket));
        let signed =
            replies.filter(|reply| matches!(reply.verdict, SignVerdict::Signed(_))).count();
        assert!(signed <= 1, "{signed} contents at height {height}");
        cluster.advance(Duration::from_secs(2));
    }
}

#[test]
fn request_for_a_discarded_share_generation_is_refused() {
    let mut cluster = Cluster::new(2, 3);
    let old = initial_keys(&cluster);
    let new = deal_generation([3; 32], 2, 3, 2);
    cluster.set_generations(id(2), &new, &[]);
    assert!(cluster.signs(id(1), prevote(1, 1, 6)), "two members have the old shares");

    cluster.set_generations(id(3), &new, &[]);
    cluster.ask(id(1), prevote(2, 1, 6), None);
    cluster.run();
    assert!(cluster.observer.failures.contains(&Failure::OtherSetup));

    cluster.set_generations(id(1), &new, &[&old]);
    assert!(cluster.signs(id(1), prevote(3, 1, 6)));
}

/// A request that was in flight during a reshare is retried with the new shares.
#[test]
fn request_in_flight_during_a_reshare_is_retried_with_new_shares() {
    let mut cluster = Cluster::new(2, 3);
    let new = deal_generation([3; 32], 2, 3, 2);
    let ticket = cluster.ask(id(1), prevote(1, 1, 6), None);
    for member in 1..=3 {
        cluster.set_generations(id(member), &new, &[]);
    }
    cluster.run();

    assert!(
        cluster.observer.failures.contains(&Failure::OtherSetup),
        "the old shares must be refused"
    );
    let reply = cluster.reply(id(1), ticket).unwrap();
    assert!(matches!(reply.verdict, SignVerdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.coordinator, id(1), "the request must not fail over");

    cluster.advance(Duration::from_secs(2));
    let view = &cluster.cosigners[&id(3)].engine.snapshot().reachable[&id(1)];
    assert_eq!(view.key_ready.get(&chain()), Some(&true), "the leader's key must be ready");
}

/// A cosigner rejects a generation of another key, or one whose signing sets might not overlap with
/// the current ones.
#[test]
fn generation_with_another_key_or_disjoint_quorums_is_rejected() {
    let mut cluster = Cluster::new(2, 3);
    let old = initial_keys(&cluster);
    // A 2-of-3 signing set and a 3-of-5 signing set can be disjoint.
    for other in [deal_generation([4; 32], 2, 3, 2), deal_generation([3; 32], 3, 5, 2)] {
        for member in 1..=3 {
            cluster.set_generations(id(member), &old, &[&other]);
            cluster.set_generations(id(member), &other, &[&old]);
        }

        for at in 1..=3 {
            let height = i64::from(other[&id(1)].threshold.n()) * 10 + i64::try_from(at).unwrap();
            assert!(
                cluster.signs(id(at), prevote(height, 1, 6)),
                "the previous shares must stay in use"
            );
            let snapshot = cluster.cosigners[&id(at)].engine.snapshot();
            assert_eq!(snapshot.chains[&chain()].threshold.map(Threshold::n), Some(3));
        }
        assert!(cluster.observer.failures.is_empty());
    }
}

#[test]
fn leader_with_a_stale_share_lets_a_peer_coordinate() {
    let mut cluster = Cluster::new(2, 3);
    let old = initial_keys(&cluster);
    let new = deal_generation([3; 32], 2, 3, 2);
    for member in [2, 3] {
        cluster.set_generations(id(member), &new, &[]);
    }

    // Cosigner 1 is the leader, and its disk was rolled back to before the reshare.
    for (height, at) in [(1, 1), (2, 2), (3, 1), (4, 3)] {
        let reply = cluster.answer(id(at), prevote(height, 1, 6), None);
        assert!(
            matches!(reply.verdict, SignVerdict::Signed(_)),
            "height {height}: {:?}",
            reply.verdict
        );
    }

    // It needs no share to repeat a signature that it knows.
    let repeated = cluster.answer(id(1), prevote(4, 1, 6), None).verdict;
    assert!(matches!(repeated, SignVerdict::Repeated(_)), "{repeated:?}");

    cluster.advance(Duration::from_secs(2));
    let view = &cluster.cosigners[&id(3)].engine.snapshot().reachable[&id(1)];
    assert_eq!(view.key_ready.get(&chain()), Some(&false), "the stale share must be reported");

    // The next reshare gives it a usable share.
    for member in [1, 2, 3] {
        cluster.set_generations(id(member), &deal_generation([3; 32], 2, 3, 3), &[]);
    }
    assert!(cluster.signs(id(1), prevote(5, 1, 6)));
    assert_ne!(old[&id(1)].setup, new[&id(1)].setup);
}

/// The status of every cosigner shows a peer's stale share before any vote needs that peer.
#[test]
fn status_reports_a_stale_share_before_a_vote_needs_it() {
    let mut cluster = Cluster::new(2, 3);
    let new = deal_generation([3; 32], 2, 3, 2);
    for member in [1, 3] {
        cluster.set_generations(id(member), &new, &[]);
    }
    cluster.advance(Duration::from_secs(5));

    let view = |cluster: &Cluster, by| cluster.cosigners[&id(by)].engine.snapshot();
    let reason = view(&cluster, 2).chains[&chain()].unable.clone().unwrap();
    assert!(reason.contains("`cosigner reshare` on another cosigner"), "{reason}");
    for by in [1, 3] {
        let snapshot = view(&cluster, by);
        assert_eq!(snapshot.reachable[&id(2)].unable.get(&chain()), Some(&reason));
        assert_eq!(snapshot.reachable[&id(4 - by)].unable, BTreeMap::new());
        assert_eq!((&snapshot.chains[&chain()].unable, &snapshot.quorum_shortfall), (&None, &None));
    }

    cluster.kill(id(3));
    cluster.advance(Duration::from_secs(1));
    let shortfall = view(&cluster, 1).quorum_shortfall.unwrap().to_string();
    let expected = format!("cosigner 2 cannot sign: {reason}; cosigner 3 is down");
    assert!(shortfall.starts_with(&expected), "{shortfall}");

    // Cosigner 2 gets a share of the current generation.
    cluster.set_generations(id(2), &new, &[]);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(view(&cluster, 1).quorum_shortfall, None);
    assert!(cluster.signs(id(2), prevote(1, 1, 6)));
}

/// Recovery answers list the previous holders until a change of holders is settled. A cosigner that
/// is rolled back meanwhile must learn what they signed, even though the old shares have been
/// wiped.
#[test]
fn recovery_answers_list_previous_holders_until_the_change_settles() {
    let mut cluster = Cluster::new(2, 3);
    let key = Arc::clone(&initial_keys(&cluster)[&id(2)]);
    let signers = |cluster: &mut Cluster, number, unsettled| {
        let input = Input::Generations { key: Arc::clone(&key), others: Vec::new(), unsettled };
        cluster.input(id(2), input);
        cluster.queue_recovery_request(id(1), id(2), Incarnation { number, id: [0; 16] });
        let RecoveryBody::Given(PeerKnowledge { signers, .. }) =
            cluster.recovery_answers_of(id(2)).remove(0).body
        else {
            panic!("refused")
        };
        signers
    };

    let known = |members: &[u64], is_changing| KnownSigners {
        members: members.iter().map(|member| id(*member)).collect(),
        is_changing,
        present: [1, 2, 3].map(id).into(),
    };

    let previous_holders = Some([2, 3, 4].map(id).into());
    assert_eq!(signers(&mut cluster, 2, previous_holders), known(&[1, 2, 3, 4], true));
    assert_eq!(signers(&mut cluster, 3, None), known(&[1, 2, 3], false));
}

/// After a change of holders, a cosigner adopts its peers' watermark and refuses the previous
/// generation.
#[test]
fn holder_change_adopts_peer_watermarks_and_retires_old_shares() {
    let mut cluster = Cluster::new(2, 3);
    let old = initial_keys(&cluster);
    let new = deal_generation([3; 32], 2, 3, 2);

    // Cosigners 1 and 2 sign without cosigner 3.
    cluster.unresponsive.insert(id(3));
    assert!(cluster.signs(id(1), precommit(7, 1, 6)));
    cluster.unresponsive.clear();
    cluster.held.clear();
    let record = |cluster: &Cluster, member| cluster.cosigners[&id(member)].file.record().clone();
    assert_eq!(record(&cluster, 3).hrs(), None);

    for member in [1, 2, 3] {
        cluster.set_generations(id(member), &new, &[&old]);
    }
    let records = vec![record(&cluster, 1)];
    cluster.command(id(3), KeyCommand::Adopt { records, min_generation: 2 });
    cluster.run();
    assert_eq!(record(&cluster, 3).hrs(), Some(precommit(7, 1, 6).hrs()));
    assert_eq!(record(&cluster, 3).min_generation(), 2);

    // At the adopted watermark, cosigner 3 signs only the same content.
    assert!(cluster.signs(id(3), precommit(7, 1, 6)));
    let other = cluster.answer(id(3), precommit(7, 2, 6), None);
    assert!(!matches!(other.verdict, SignVerdict::Signed(_)), "{:?}", other.verdict);

    // It also refuses a coordinator that still uses the first generation.
    cluster.observer.failures.clear();
    cluster.set_generations(id(1), &old, &[&new]);
    cluster.kill(id(2));
    cluster.ask(id(1), precommit(8, 1, 6), None);
    cluster.run();
    assert!(
        cluster.observer.failures.contains(&Failure::OtherSetup),
        "{:?}",
        cluster.observer.failures
    );
    assert_eq!(record(&cluster, 3).hrs(), Some(precommit(7, 1, 6).hrs()));
}

#[test]
fn clustered_whole_key_stops_signing_after_a_holder_change() {
    for (members, signs) in [(3, false), (1, true)] {
        let mut cluster = Cluster::whole(members);
        assert!(cluster.signs(id(1), precommit(7, 1, 6)));

        for member in 1..=u64::from(members.min(2)) {
            let records = Vec::new();
            cluster.command(id(member), KeyCommand::Adopt { records, min_generation: 2 });
        }
        cluster.run();

        let ticket = cluster.ask(id(1), precommit(8, 1, 6), None);
        cluster.advance(Duration::from_secs(2));
        let verdict = cluster.reply(id(1), ticket).map(|reply| reply.verdict);
        assert_eq!(matches!(verdict, Some(SignVerdict::Signed(_))), signs, "{verdict:?}");
        let unable = cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].unable.clone();
        assert_eq!(unable.is_some_and(|reason| reason.contains("has since been split")), !signs);
    }
}
