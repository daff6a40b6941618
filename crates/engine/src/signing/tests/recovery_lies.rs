//! State recovery (I8) with a malicious peer that falsifies its answers.
//!
//! After a reboot, cosigner b cannot know whether its disk was rolled back, so it merges its peers'
//! watermarks into its own before it signs. Cosigner 3 is the malicious peer.

use cosigner_core::privval::Fields;
use cosigner_core::types::{ChainId, KeyId, MemberId, UnixMillis};
use cosigner_core::watermark::{Mark, Record};

use super::cluster::{Cluster, chain, id, prevote};
use crate::protocol::{KnownWatermark, Message, PeerKnowledge, RecoveryBody};

/// Prevotes at one step. The votes for blocks 1 and 2 conflict, and must never both be signed.
fn vote_for(block: u8) -> Fields {
    prevote(5, block, 6)
}

/// Falsifies the watermarks in a recovery answer.
type Forgery = fn(&mut Vec<KnownWatermark>);

const FORGERIES: [Forgery; 4] = [
    |watermarks| watermarks.clear(),
    |watermarks| watermarks.iter_mut().for_each(|known| known.mark = None),
    |watermarks| {
        watermarks.iter_mut().for_each(|known| known.mark = Some(Mark::signed(vote_for(2))))
    },
    |watermarks| {
        for number in 0..100 {
            let chain = ChainId::new(format!("nobodys-{number}")).unwrap();
            let record = Record::never_signed(UnixMillis(0));
            watermarks.push(KnownWatermark::from_record(
                chain,
                KeyId::from_bytes([9; 32]),
                &record,
                0,
            ));
        }
        watermarks
            .iter_mut()
            .for_each(|known| known.mark = Some(Mark::bytes_unknown(vote_for(2).hrs())));
    },
];

/// Makes cosigner 3 apply `FORGERIES[forgery]` to every recovery answer.
fn install_forgery(cluster: &mut Cluster, forgery: usize) {
    fn falsify(message: &mut Message, from: MemberId, forgery: usize) {
        if from == id(3)
            && let Message::RecoveryAnswer(answer) = message
            && let RecoveryBody::Given(PeerKnowledge { watermarks, .. }) = &mut answer.body
        {
            FORGERIES[forgery](watermarks);
        }
    }

    cluster.tamper = Some(match forgery {
        0 => |message, from, _| falsify(message, from, 0),
        1 => |message, from, _| falsify(message, from, 1),
        2 => |message, from, _| falsify(message, from, 2),
        _ => |message, from, _| falsify(message, from, 3),
    });
}

#[test]
fn malicious_recovery_answer_cannot_change_a_current_watermark() {
    for number in 0..FORGERIES.len() {
        for mut cluster in [Cluster::all_leaders(2, 3), Cluster::whole_all_leaders(3)] {
            let [x, b, y] = [1, 2, 3].map(id);
            cluster.cut(x, y);
            cluster.cut(b, y);
            assert!(cluster.signs(x, vote_for(1)), "not signed by x and B");

            cluster.crash(b);
            let disk = cluster.disk(b);
            install_forgery(&mut cluster, number);
            cluster.start_with_recovery(b, b, disk);
            cluster.join(b, &[y, x]);

            assert!(cluster.is_state_current(b));
            let record = cluster.cosigners[&b].file.record();
            assert_eq!(record.hrs(), Some(vote_for(1).hrs()));
            let own = (chain(), cluster.key.id);
            assert!(
                !cluster.disk(b).unconfigured_chains.contains_key(&own),
                "no second file of its own chain"
            );
            assert!(!cluster.signs(y, vote_for(2)), "double sign by y and B, forgery {number}");
        }
    }
}

/// A 4-of-5 cluster does not double-sign with one malicious cosigner and one rolled-back disk.
#[test]
fn four_of_five_tolerates_one_byzantine_peer_and_one_rollback() {
    // 4-of-5: 2t > n + 2.
    for number in 0..FORGERIES.len() {
        let mut cluster = Cluster::all_leaders(4, 5);
        let b = id(2);
        let malicious = id(3);
        let offline = id(5);
        let old = cluster.disk(b);

        for other in [1, 2, 3, 4].map(id) {
            cluster.cut(offline, other);
        }
        assert!(cluster.signs(b, vote_for(1)));

        cluster.crash(b);
        install_forgery(&mut cluster, number);
        cluster.start_with_recovery(b, b, old);
        cluster.join(b, &[malicious, offline]);
        assert!(!cluster.is_state_current(b), "two answers must not be enough");

        cluster.join(b, &[id(1)]);
        assert!(cluster.is_state_current(b));

        for peer in [1, 3, 4].map(id) {
            cluster.connect(offline, peer);
        }
        cluster.join(b, &[id(4)]);
        assert!(!cluster.signs(offline, vote_for(2)), "forgery {number}");
    }
}

/// The cosigner's own watermark is merged with the answers, so lower answers cannot erase it.
#[test]
fn own_watermark_is_merged_with_recovery_answers() {
    let mut cluster = Cluster::all_leaders(3, 4);
    let [b, x, malicious, offline] = [1, 2, 3, 4].map(id);
    for other in [b, x, malicious] {
        cluster.cut(offline, other);
    }
    assert!(cluster.signs(b, vote_for(1)));

    cluster.crash(b);
    let disk = cluster.disk(b);
    // The malicious peer claims that it has never signed, and the other peer really has not.
    install_forgery(&mut cluster, 1);
    cluster.start_with_recovery(b, b, disk);
    cluster.join(b, &[malicious, offline]);

    assert!(cluster.is_state_current(b));
    assert_eq!(cluster.cosigners[&b].file.record().hrs(), Some(vote_for(1).hrs()));
    assert!(!cluster.signs(offline, vote_for(2)));
}

/// A cosigner with an empty watermark accepts any height from its peers.
#[test]
fn empty_watermark_accepts_any_height_in_state_recovery() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [x, b, y] = [1, 2, 3].map(id);
    let old = cluster.disk(b);
    cluster.cut(b, x);
    cluster.cut(b, y);
    assert!(cluster.signs(x, prevote(9_000_000, 1, 6)));

    cluster.crash(b);
    cluster.start_with_recovery(b, b, old);
    cluster.join(b, &[x, y]);
    assert!(cluster.is_state_current(b));
    let adopted = cluster.cosigners[&b].engine.snapshot().chains[&chain()].watermark;
    assert_eq!(adopted, Some(prevote(9_000_000, 1, 6).hrs()));
}
