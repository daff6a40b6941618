//! State recovery (I8) with a member that lies in its answers.

use super::cluster::{Cluster, chain, id, prevote};
use crate::privval::Fields;
use crate::protocol::{KnownWatermark, Message, RecoveryBody};
use crate::types::{ChainId, KeyId, MemberId, UnixMillis};
use crate::watermark::{Mark, Record};

/// m for 1, m' for 2: contents that must never both be signed.
fn m(block: u8) -> Fields {
    prevote(5, block, 6)
}

/// What a liar makes of its answer.
type Lie = fn(&mut Vec<KnownWatermark>);

const LIES: [Lie; 4] = [
    |told| told.clear(),
    |told| told.iter_mut().for_each(|known| known.mark = None),
    |told| told.iter_mut().for_each(|known| known.mark = Some(Mark::signed(m(2)))),
    |told| {
        for number in 0..100 {
            let chain = ChainId::new(format!("nobodys-{number}")).unwrap();
            let record = Record::never_signed(UnixMillis(0));
            told.push(KnownWatermark::of(chain, KeyId::from_bytes([9; 32]), &record, 0));
        }
        told.iter_mut().for_each(|known| known.mark = Some(Mark::bytes_unknown(m(2).hrs())));
    },
];

/// Member 3 tells this lie in every answer.
fn lie(cluster: &mut Cluster, lie: usize) {
    fn tell(message: &mut Message, from: MemberId, lie: usize) {
        if let (Message::RecoveryAnswer(answer), true) = (message, from == id(3))
            && let RecoveryBody::Given { watermarks, .. } = &mut answer.body
        {
            LIES[lie](watermarks);
        }
    }
    cluster.tamper = Some(match lie {
        0 => |message, from, _| tell(message, from, 0),
        1 => |message, from, _| tell(message, from, 1),
        2 => |message, from, _| tell(message, from, 2),
        _ => |message, from, _| tell(message, from, 3),
    });
}

#[test]
fn no_lie_lowers_or_changes_what_a_current_disk_says() {
    for number in 0..LIES.len() {
        for mut cluster in [Cluster::of_leaders(2, 3), Cluster::whole_of_leaders(3)] {
            let [x, b, y] = [1, 2, 3].map(id);
            cluster.cut(x, y);
            cluster.cut(b, y);
            assert!(cluster.signs(x, m(1)), "x and B");
            cluster.crash(b);
            let disk = cluster.disk(b);
            lie(&mut cluster, number);
            cluster.boot(b, b, disk);
            cluster.join(b, &[y, x]);
            assert!(cluster.is_state_current(b));
            let record = cluster.nodes[&b].file.record();
            assert_eq!(record.hrs(), Some(m(1).hrs()));
            let own = (chain(), cluster.key.id);
            assert!(
                !cluster.disk(b).unconfigured_chains.contains_key(&own),
                "no second file of its own chain"
            );
            assert!(!cluster.signs(y, m(2)), "y and B, lie {number}");
        }
    }
}

#[test]
fn one_liar_and_one_disk_that_went_back_sign_nothing_twice_where_two_may_be_faulty() {
    // 4-of-5: 2t > n + 2.
    for number in 0..LIES.len() {
        let mut cluster = Cluster::of_leaders(4, 5);
        let (b, liar, away) = (id(2), id(3), id(5));
        let old = cluster.disk(b);
        for other in [1, 2, 3, 4].map(id) {
            cluster.cut(away, other);
        }
        assert!(cluster.signs(b, m(1)));
        cluster.crash(b);
        lie(&mut cluster, number);
        cluster.boot(b, b, old);
        cluster.join(b, &[liar, away]);
        assert!(!cluster.is_state_current(b), "neither of the two need know what it has signed");
        cluster.join(b, &[id(1)]);
        assert!(cluster.is_state_current(b));
        for peer in [1, 3, 4].map(id) {
            cluster.connect(away, peer);
        }
        cluster.join(b, &[id(4)]);
        assert!(!cluster.signs(away, m(2)), "lie {number}");
    }
}

#[test]
fn a_current_disk_counts_beside_the_answers() {
    let mut cluster = Cluster::of_leaders(3, 4);
    let [b, x, liar, away] = [1, 2, 3, 4].map(id);
    for other in [b, x, liar] {
        cluster.cut(away, other);
    }
    assert!(cluster.signs(b, m(1)));
    cluster.crash(b);
    let disk = cluster.disk(b);
    // It says that it has never signed; the other one has not.
    lie(&mut cluster, 1);
    cluster.boot(b, b, disk);
    cluster.join(b, &[liar, away]);
    assert!(cluster.is_state_current(b));
    assert_eq!(cluster.nodes[&b].file.record().hrs(), Some(m(1).hrs()));
    assert!(!cluster.signs(away, m(2)));
}

#[test]
fn the_first_record_of_a_chain_that_others_say_far_up_is_believed() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let [x, b, y] = [1, 2, 3].map(id);
    let old = cluster.disk(b);
    cluster.cut(b, x);
    cluster.cut(b, y);
    assert!(cluster.signs(x, prevote(9_000_000, 1, 6)));
    cluster.crash(b);
    cluster.boot(b, b, old);
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    let shown = cluster.nodes[&b].engine.snapshot().chains[&chain()].watermark;
    assert_eq!(shown, Some(prevote(9_000_000, 1, 6).hrs()));
}
