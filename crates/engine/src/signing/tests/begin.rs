//! Activation of a staged key.
//!
//! The tests make a key inactive with `KeyCommand::Adopt`, which adopts the given watermark
//! records.

use cosigner_core::types::UnixMillis;
use cosigner_core::watermark::ledger::Occasion;
use cosigner_core::watermark::{Mark, PeerReport, Record};

use super::cluster::{Cluster, id, precommit};
use crate::signing::{KeyCommand, SignVerdict};

const NOW: UnixMillis = UnixMillis(1);

fn staged_cluster(t: u16, n: u16) -> Cluster {
    let mut cluster = Cluster::new(t, n);
    for member in 1..=n {
        let records = vec![Record::staged(NOW); usize::from(n) - 1];
        cluster.command(id(member.into()), KeyCommand::Adopt { records, min_generation: 0 });
    }
    cluster.run();
    assert!(record(&cluster, 1).is_staged());
    cluster
}

/// The watermark record on the cosigner's disk.
fn record(cluster: &Cluster, member: u64) -> Record {
    cluster.cosigners[&id(member)].file.record().clone()
}

fn signing_at(height: i64) -> PeerReport {
    Record::at_mark(Mark::signed(precommit(height, 1, 6)), NOW).into()
}

/// Activates a key that was staged.
pub(super) fn begin(height: i64, active: Vec<PeerReport>) -> KeyCommand {
    let occasion = Occasion::from_record(&Record::staged(NOW));
    KeyCommand::Begin { last: Mark::signed(precommit(height, 1, 6)), active, occasion }
}

fn activate(cluster: &mut Cluster, member: u64, height: i64, active: Vec<PeerReport>) {
    cluster.command(id(member), begin(height, active));
    cluster.run();
}

/// An activated key repeats the previous signer's last vote, and otherwise signs only above it.
#[test]
fn activated_key_repeats_the_last_vote_and_signs_only_above_it() {
    let mut cluster = staged_cluster(2, 3);
    let is_denied = |cluster: &mut Cluster, vote| {
        matches!(cluster.answer(id(1), vote, None).verdict, SignVerdict::Denied(_))
    };
    assert!(is_denied(&mut cluster, precommit(900_001, 1, 6)));

    (1..=3).for_each(|member| activate(&mut cluster, member, 900_000, Vec::new()));
    assert!(is_denied(&mut cluster, precommit(899_999, 1, 6)));
    assert!(is_denied(&mut cluster, precommit(900_000, 2, 6)));
    assert!(cluster.signs(id(1), precommit(900_000, 1, 6)));
    assert!(cluster.signs(id(1), precommit(900_001, 1, 6)));

    // A second activation does not raise the watermark of an active key.
    activate(&mut cluster, 1, 900_050, Vec::new());
    assert!(record(&cluster, 1).hrs() <= Some(precommit(900_001, 1, 6).hrs()));
}

/// The watermark of an activated key covers the watermarks of the peers that are already signing.
#[test]
fn activation_covers_the_watermarks_of_active_peers() {
    let mut cluster = staged_cluster(2, 3);
    activate(&mut cluster, 1, 40, vec![signing_at(50)]);
    activate(&mut cluster, 2, 40, Vec::new());
    assert_eq!(
        (record(&cluster, 1).hrs(), record(&cluster, 1).ceiling()),
        (signing_at(50).record.hrs(), None)
    );
}

#[test]
fn staged_key_becomes_active_everywhere_with_the_last_approval() {
    let mut cluster = staged_cluster(3, 5);
    activate(&mut cluster, 1, 50, Vec::new());
    activate(&mut cluster, 2, 51, Vec::new());
    assert!((1..=5).all(|member| !record(&cluster, member).state().is_active()));

    activate(&mut cluster, 3, 49, Vec::new());

    for own in (1..=5).map(|member| record(&cluster, member)) {
        assert_eq!((own.hrs(), own.ceiling()), (signing_at(51).record.hrs(), None));
    }
}
