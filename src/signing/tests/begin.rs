//! A key that waits for its old signer.

use super::cluster::{Cluster, chain, id, precommit};
use crate::signing::{Input, Verdict};
use crate::types::{Height, UnixMillis};
use crate::watermark::{Elsewhere, Mark, Record, Told};

const NOW: UnixMillis = UnixMillis(1);

fn waiting(t: u16, n: u16) -> Cluster {
    let mut cluster = Cluster::new(t, n);
    for member in 1..=n {
        let records = vec![Record::before_begin(NOW); usize::from(n) - 1];
        cluster.input(id(member.into()), Input::TakeOver { chain: chain(), records, lowest: 0 });
    }
    cluster.run();
    assert!(record(&cluster, 1).awaits_begin());
    cluster
}

/// As it is on the member's disk.
fn record(cluster: &Cluster, member: u64) -> Record {
    cluster.nodes[&id(member)].file.record().clone()
}

fn signing_at(height: i64) -> Told {
    Record::at_mark(Mark::signed(precommit(height, 1, 6)), NOW).into()
}

fn begin(cluster: &mut Cluster, member: u64, height: i64, told: Vec<Told>) {
    cluster.input(id(member), Input::Begin(chain(), Mark::signed(precommit(height, 1, 6)), told));
    cluster.run();
}

#[test]
fn a_key_begins_above_the_old_signer_and_signs_only_its_last_vote_again() {
    let mut cluster = waiting(2, 3);
    let is_denied = |cluster: &mut Cluster, vote| {
        matches!(cluster.answer(id(1), vote, None).verdict, Verdict::Denied(_))
    };
    assert!(is_denied(&mut cluster, precommit(900_001, 1, 6)));
    (1..=3).for_each(|member| begin(&mut cluster, member, 900_000, Vec::new()));
    assert!(is_denied(&mut cluster, precommit(899_999, 1, 6)));
    assert!(is_denied(&mut cluster, precommit(900_000, 2, 6)));
    assert!(cluster.signs(id(1), precommit(900_000, 1, 6)));
    assert!(cluster.signs(id(1), precommit(900_001, 1, 6)));
    // A chain that has begun is not raised that way.
    begin(&mut cluster, 1, 900_050, Vec::new());
    assert!(record(&cluster, 1).hrs() <= Some(precommit(900_001, 1, 6).hrs()));
}

#[test]
fn a_member_begins_above_those_that_have_begun() {
    let mut cluster = waiting(2, 3);
    begin(&mut cluster, 1, 40, vec![signing_at(50)]);
    assert_eq!(
        (record(&cluster, 1).hrs(), record(&cluster, 1).ceiling()),
        (signing_at(50).record.hrs(), None)
    );
}

#[test]
fn a_member_follows_only_as_many_as_sign_without_it_and_takes_their_limits() {
    let mut cluster = waiting(3, 5);
    let follow = |cluster: &mut Cluster, told| {
        cluster.input(id(1), Input::Follow(chain(), told));
        cluster.run();
        record(cluster, 1)
    };
    assert!(follow(&mut cluster, vec![signing_at(50); 2]).awaits_begin());
    let ceiling = Height::new(70).ok();
    let limited = signing_at(51).record.with_ceiling(ceiling).into();
    let followed = follow(&mut cluster, vec![signing_at(50), limited, signing_at(49)]);
    assert_eq!((followed.hrs(), followed.ceiling()), (signing_at(51).record.hrs(), ceiling));
}

#[test]
fn a_member_does_not_follow_where_its_own_operator_has_handed_the_chain_over() {
    let mut cluster = Cluster::new(2, 3);
    let records = vec![signing_at(7).record.with_elsewhere(Some(Elsewhere::HandedOver)); 2];
    cluster.input(id(1), Input::TakeOver { chain: chain(), records, lowest: 0 });
    cluster.input(id(1), Input::Follow(chain(), vec![signing_at(9); 2]));
    cluster.run();
    assert_eq!(record(&cluster, 1).elsewhere(), Some(Elsewhere::HandedOver));
}

/// An answer counts however old it is, and may be that of a disk that has gone back.
#[test]
fn no_state_recovery_takes_a_chain_back() {
    let mut cluster = Cluster::of_leaders(2, 3);
    let left_out = Record::never_signed(NOW).with_elsewhere(Some(Elsewhere::LeftOut));
    let records = vec![left_out; 2];
    cluster.input(id(1), Input::TakeOver { chain: chain(), records, lowest: 0 });
    cluster.run();
    cluster.reboot(id(1));
    cluster.join(id(1), &[id(2), id(3)]);
    assert!(cluster.is_state_current(id(1)));
    assert_eq!(record(&cluster, 1).elsewhere(), Some(Elsewhere::LeftOut));
    cluster.input(id(1), Input::Follow(chain(), vec![signing_at(9); 2]));
    cluster.run();
    assert_eq!(record(&cluster, 1).elsewhere(), None);
}
