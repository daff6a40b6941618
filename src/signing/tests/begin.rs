//! Activation of a staged key.
//!
//! `KeyCommand::Begin` activates the key at its previous signer's last vote, and `KeyCommand::Follow`
//! activates it because peers are signing.
//!
//! The tests make a key inactive with `KeyCommand::Adopt`, which adopts the given watermark
//! records.

use super::cluster::{Cluster, id, precommit};
use crate::signing::{KeyCommand, SignVerdict};
use crate::types::{Height, UnixMillis};
use crate::watermark::{InactiveReason, Mark, PeerReport, Record};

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

fn activate(cluster: &mut Cluster, member: u64, height: i64, reports: Vec<PeerReport>) {
    cluster.command(id(member), KeyCommand::Begin(Mark::signed(precommit(height, 1, 6)), reports));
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
    assert_eq!(
        (record(&cluster, 1).hrs(), record(&cluster, 1).ceiling()),
        (signing_at(50).record.hrs(), None)
    );
}

/// A cosigner activates its staged key only if t peers are signing, and then adopts their ceiling.
#[test]
fn staged_key_follows_a_threshold_of_peers_and_adopts_their_ceiling() {
    let mut cluster = staged_cluster(3, 5);
    let follow = |cluster: &mut Cluster, reports| {
        cluster.command(id(1), KeyCommand::Follow(reports));
        cluster.run();
        record(cluster, 1)
    };

    assert!(follow(&mut cluster, vec![signing_at(50); 2]).is_staged());

    let ceiling = Height::new(70).ok();
    let limited = signing_at(51).record.with_ceiling(ceiling).into();
    let followed = follow(&mut cluster, vec![signing_at(50), limited, signing_at(49)]);
    assert_eq!((followed.hrs(), followed.ceiling()), (signing_at(51).record.hrs(), ceiling));
}

/// Peers that are signing do not undo a handover by the local operator.
#[test]
fn active_peers_do_not_undo_a_local_handover() {
    let mut cluster = Cluster::new(2, 3);
    let records =
        vec![signing_at(7).record.with_inactive_reason(Some(InactiveReason::HandedOver)); 2];
    cluster.command(id(1), KeyCommand::Adopt { records, min_generation: 0 });
    cluster.command(id(1), KeyCommand::Follow(vec![signing_at(9); 2]));
    cluster.run();
    assert_eq!(record(&cluster, 1).inactive_reason(), Some(InactiveReason::HandedOver));
}

/// State recovery never reactivates a key, because its answers may be stale or come from a
/// rolled-back disk.
#[test]
fn state_recovery_does_not_reactivate_a_key() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let left_out = Record::never_signed(NOW).with_inactive_reason(Some(InactiveReason::LeftOut));
    let records = vec![left_out; 2];
    cluster.command(id(1), KeyCommand::Adopt { records, min_generation: 0 });
    cluster.run();

    cluster.reboot(id(1));
    cluster.join(id(1), &[id(2), id(3)]);
    assert!(cluster.is_state_current(id(1)));
    assert_eq!(record(&cluster, 1).inactive_reason(), Some(InactiveReason::LeftOut));

    cluster.command(id(1), KeyCommand::Follow(vec![signing_at(9); 2]));
    cluster.run();
    assert_eq!(record(&cluster, 1).inactive_reason(), None);
}
