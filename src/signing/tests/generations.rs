//! Members that hold several generations of shares of one key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand_core::TryRng as _;

use super::cluster::{Cluster, TestRng, chain, id, precommit, prevote};
use crate::frost::deal::deal;
use crate::protocol::{Failure, KnownSigners, RecoveryBody};
use crate::signing::{ChainKey, Input, Verdict};
use crate::types::{ClusterKey, Incarnation, MemberId, SetupHash, Threshold};

type Keys = BTreeMap<MemberId, Arc<ChainKey>>;

/// The cluster's key, dealt anew.
fn dealt(seed: [u8; 32], t: u16, n: u16, generation: u8) -> Keys {
    let threshold = Threshold::new(t, n).unwrap();
    let dealt = deal(&seed, threshold, &mut TestRng(generation.into(), 0)).unwrap();
    let shares = dealt.verifying_shares.iter();
    let listed = ClusterKey {
        chain: chain(),
        public_key: dealt.public_key.clone(),
        threshold: Some(threshold),
        generation: generation.into(),
        verifying_shares: shares
            .map(|(&member, share)| (member, share.to_bytes().to_vec()))
            .collect(),
    };
    let key = |(me, share)| {
        (me, Arc::new(ChainKey::new(me, &listed, SetupHash([generation; 32]), share).unwrap()))
    };
    dealt.shares.into_iter().map(key).collect()
}

fn first(cluster: &Cluster) -> Keys {
    cluster.nodes.iter().map(|(&me, node)| (me, Arc::clone(&node.key))).collect()
}

impl Cluster {
    fn hold(&mut self, member: MemberId, key: &Keys, others: &[&Keys]) {
        let others = others.iter().map(|keys| Arc::clone(&keys[&member])).collect();
        self.input(
            member,
            Input::Generations { key: Arc::clone(&key[&member]), others, unsettled: None },
        );
    }
}

#[test]
fn members_change_to_new_shares_and_another_threshold_one_after_the_other_while_they_sign() {
    for (t, n, next) in [(2, 3, 2), (2, 3, 3), (3, 5, 4), (5, 5, 3)] {
        let mut cluster = Cluster::new(t, n);
        let (old, new) = (first(&cluster), dealt([3; 32], next, n, 2));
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
        // All have the new shares before one uses them, and use them before one forgets the old ones.
        let steps: [(&Keys, &[&Keys]); 3] = [(&old, &[&new]), (&new, &[&old]), (&new, &[])];
        for (key, others) in steps {
            for member in &members {
                cluster.hold(*member, key, others);
                sign(&mut cluster);
            }
        }
        assert!(cluster.failures.is_empty(), "{:?}", cluster.failures);
    }
}

#[test]
fn generations_have_one_watermark_so_that_no_two_of_them_sign_two_contents() {
    let mut cluster = Cluster::new(2, 3);
    let (old, new) = (first(&cluster), dealt([3; 32], 2, 3, 2));
    let mut rng = TestRng(5, 0);
    for height in 1..200 {
        for member in 1..=3 {
            let (key, other) = if rng.try_next_u32().unwrap().is_multiple_of(2) {
                (&old, &new)
            } else {
                (&new, &old)
            };
            cluster.hold(id(member), key, &[other]);
        }
        // No leader orders them: each member coordinates a content of its own.
        cluster.lead(None);
        let asked: Vec<_> = (1..=3)
            .map(|member| {
                let block = u8::try_from(member).unwrap();
                (id(member), cluster.ask(id(member), precommit(height, block, 6), None))
            })
            .collect();
        cluster.run();
        let replies = asked.into_iter().filter_map(|(at, ticket)| cluster.reply(at, ticket));
        let signed = replies.filter(|reply| matches!(reply.verdict, Verdict::Signed(_))).count();
        assert!(signed <= 1, "{signed} contents at height {height}");
        cluster.pass(Duration::from_secs(2));
    }
}

#[test]
fn shares_that_a_member_has_forgotten_are_refused_and_never_mixed() {
    let mut cluster = Cluster::new(2, 3);
    let (old, new) = (first(&cluster), dealt([3; 32], 2, 3, 2));
    cluster.hold(id(2), &new, &[]);
    assert!(cluster.signs(id(1), prevote(1, 1, 6)), "two members have the old shares");
    cluster.hold(id(3), &new, &[]);
    cluster.ask(id(1), prevote(2, 1, 6), None);
    cluster.run();
    assert!(cluster.failures.contains(&Failure::OtherSetup));
    cluster.hold(id(1), &new, &[&old]);
    assert!(cluster.signs(id(1), prevote(3, 1, 6)));
}

#[test]
fn a_vote_that_was_asked_for_with_shares_that_are_gone_since_is_signed_with_the_present_ones() {
    let mut cluster = Cluster::new(2, 3);
    let new = dealt([3; 32], 2, 3, 2);
    let asked = cluster.ask(id(1), prevote(1, 1, 6), None);
    for member in 1..=3 {
        cluster.hold(id(member), &new, &[]);
    }
    cluster.run();
    assert!(cluster.failures.contains(&Failure::OtherSetup), "it was asked for with the old ones");
    let reply = cluster.reply(id(1), asked).unwrap();
    assert!(matches!(reply.verdict, Verdict::Signed(_)), "{:?}", reply.verdict);
    assert_eq!(reply.coordinator, id(1), "it has not given the vote to another member");
    cluster.pass(Duration::from_secs(2));
    let seen = &cluster.nodes[&id(3)].engine.snapshot().reachable[&id(1)];
    assert_eq!(seen.key_ready.get(&chain()), Some(&true), "its shares are those of the others");
}

#[test]
fn shares_of_another_key_or_that_could_sign_beside_the_present_ones_are_not_taken() {
    let mut cluster = Cluster::new(2, 3);
    let old = first(&cluster);
    // Of 3 and 5 members two signing sets need have no member in common.
    for other in [dealt([4; 32], 2, 3, 2), dealt([3; 32], 3, 5, 2)] {
        for member in 1..=3 {
            cluster.hold(id(member), &old, &[&other]);
            cluster.hold(id(member), &other, &[&old]);
        }
        for at in 1..=3 {
            let height = i64::from(other[&id(1)].threshold.n()) * 10 + i64::try_from(at).unwrap();
            assert!(
                cluster.signs(id(at), prevote(height, 1, 6)),
                "the shares from before are in force"
            );
            let snapshot = cluster.nodes[&id(at)].engine.snapshot();
            assert_eq!(snapshot.chains[&chain()].threshold.map(Threshold::n), Some(3));
        }
        assert!(cluster.failures.is_empty());
    }
}

#[test]
fn a_member_with_former_shares_lets_another_one_coordinate() {
    let mut cluster = Cluster::new(2, 3);
    let (old, new) = (first(&cluster), dealt([3; 32], 2, 3, 2));
    for member in [2, 3] {
        cluster.hold(id(member), &new, &[]);
    }
    // Member 1 leads, and its disk was put back to before the renewal.
    for (height, at) in [(1, 1), (2, 2), (3, 1), (4, 3)] {
        let reply = cluster.answer(id(at), prevote(height, 1, 6), None);
        assert!(
            matches!(reply.verdict, Verdict::Signed(_)),
            "height {height}: {:?}",
            reply.verdict
        );
    }
    // What it knows to be signed it repeats without a share.
    let repeated = cluster.answer(id(1), prevote(4, 1, 6), None).verdict;
    assert!(matches!(repeated, Verdict::Repeated(_)), "{repeated:?}");
    cluster.pass(Duration::from_secs(2));
    let seen = &cluster.nodes[&id(3)].engine.snapshot().reachable[&id(1)];
    assert_eq!(seen.key_ready.get(&chain()), Some(&false), "nobody relies on it");
    // It gets new shares with the others.
    for member in [1, 2, 3] {
        cluster.hold(id(member), &dealt([3; 32], 2, 3, 3), &[]);
    }
    assert!(cluster.signs(id(1), prevote(5, 1, 6)));
    assert_ne!(old[&id(1)].setup, new[&id(1)].setup);
}

#[test]
fn who_cannot_sign_is_known_before_a_vote_needs_it() {
    let mut cluster = Cluster::new(2, 3);
    let new = dealt([3; 32], 2, 3, 2);
    for member in [1, 3] {
        cluster.hold(id(member), &new, &[]);
    }
    cluster.pass(Duration::from_secs(5));
    let seen = |cluster: &Cluster, by| cluster.nodes[&id(by)].engine.snapshot();
    let why = seen(&cluster, 2).chains[&chain()].unable.clone().unwrap();
    assert!(why.contains("`cosigner reshare` on another cosigner"), "{why}");
    for by in [1, 3] {
        let snapshot = seen(&cluster, by);
        assert_eq!(snapshot.reachable[&id(2)].unable.get(&chain()), Some(&why));
        assert_eq!(snapshot.reachable[&id(4 - by)].unable, BTreeMap::new());
        assert_eq!((&snapshot.chains[&chain()].unable, &snapshot.hindrance), (&None, &None));
    }
    cluster.kill(id(3));
    cluster.pass(Duration::from_secs(1));
    let hindrance = seen(&cluster, 1).hindrance.unwrap().to_string();
    let expected = format!("cosigner 2 cannot sign: {why}; cosigner 3 is down");
    assert!(hindrance.starts_with(&expected), "{hindrance}");
    // It gets a share that fits.
    cluster.hold(id(2), &new, &[]);
    cluster.pass(Duration::from_secs(3));
    assert_eq!(seen(&cluster, 1).hindrance, None);
    assert!(cluster.signs(id(2), prevote(1, 1, 6)));
}

/// A disk that goes back meanwhile has to hear what they signed, though everybody has wiped their shares.
#[test]
fn until_a_change_is_settled_those_that_had_shares_before_it_are_named() {
    let mut cluster = Cluster::new(2, 3);
    let key = Arc::clone(&first(&cluster)[&id(2)]);
    let signers = |cluster: &mut Cluster, number, unsettled| {
        let input = Input::Generations { key: Arc::clone(&key), others: Vec::new(), unsettled };
        cluster.input(id(2), input);
        cluster.asks(id(1), id(2), Incarnation { number, id: [0; 16] });
        let RecoveryBody::Given { signers, .. } = cluster.recovery_answers_of(id(2)).remove(0).body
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
    let former = Some([2, 3, 4].map(id).into());
    assert_eq!(signers(&mut cluster, 2, former), known(&[1, 2, 3, 4], true));
    assert_eq!(signers(&mut cluster, 3, None), known(&[1, 2, 3], false));
}

#[test]
fn a_member_takes_over_what_others_have_signed_and_gives_former_shares_no_more() {
    let mut cluster = Cluster::new(2, 3);
    let (old, new) = (first(&cluster), dealt([3; 32], 2, 3, 2));
    // Members 1 and 2 sign; 3 has taken part in nothing.
    cluster.deaf.insert(id(3));
    assert!(cluster.signs(id(1), precommit(7, 1, 6)));
    cluster.deaf.clear();
    cluster.held.clear();
    let record = |cluster: &Cluster, member| cluster.nodes[&id(member)].file.record().clone();
    assert_eq!(record(&cluster, 3).hrs(), None);
    for member in [1, 2, 3] {
        cluster.hold(id(member), &new, &[&old]);
    }
    let records = vec![record(&cluster, 1)];
    cluster.input(id(3), Input::TakeOver { chain: chain(), records, lowest: 2 });
    cluster.run();
    assert_eq!(record(&cluster, 3).hrs(), Some(precommit(7, 1, 6).hrs()));
    assert_eq!(record(&cluster, 3).lowest(), 2);
    // It gives for the same content there, and for no other one.
    assert!(cluster.signs(id(3), precommit(7, 1, 6)));
    let other = cluster.answer(id(3), precommit(7, 2, 6), None);
    assert!(!matches!(other.verdict, Verdict::Signed(_)), "{:?}", other.verdict);
    // Nor does it give a share of the first generation, if somebody still coordinates with it.
    cluster.failures.clear();
    cluster.hold(id(1), &old, &[&new]);
    cluster.kill(id(2));
    cluster.ask(id(1), precommit(8, 1, 6), None);
    cluster.run();
    assert!(cluster.failures.contains(&Failure::OtherSetup), "{:?}", cluster.failures);
    assert_eq!(record(&cluster, 3).hrs(), Some(precommit(7, 1, 6).hrs()));
}

#[test]
fn a_whole_key_signs_no_more_after_the_holders_of_its_shares_have_changed() {
    for (members, signs) in [(3, false), (1, true)] {
        let mut cluster = Cluster::whole(members);
        assert!(cluster.signs(id(1), precommit(7, 1, 6)));
        for member in 1..=u64::from(members.min(2)) {
            let records = Vec::new();
            cluster.input(id(member), Input::TakeOver { chain: chain(), records, lowest: 2 });
        }
        cluster.run();
        let asked = cluster.ask(id(1), precommit(8, 1, 6), None);
        cluster.pass(Duration::from_secs(2));
        let verdict = cluster.reply(id(1), asked).map(|reply| reply.verdict);
        assert_eq!(matches!(verdict, Some(Verdict::Signed(_))), signs, "{verdict:?}");
        let unable = cluster.nodes[&id(1)].engine.snapshot().chains[&chain()].unable.clone();
        assert_eq!(unable.is_some_and(|why| why.contains("has since been split")), !signs);
    }
}
