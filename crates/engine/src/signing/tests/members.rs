//! Membership changes while the cluster is signing.

use std::collections::BTreeSet;

use cosigner_core::types::Incarnation;

use super::cluster::{Cluster, id, link, prevote};
use crate::protocol::{Message, SignedIncarnation};
use crate::signing::Input;

/// A removed member cannot connect, and a new member with its ID does not inherit its incarnation.
#[test]
fn removed_member_is_refused_and_its_incarnation_is_not_inherited() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let [a, b, c] = [1, 2, 3].map(id);
    let own = cluster.incarnation_of(c);

    // The previous member had another certificate, so c would not accept that incarnation as its
    // own.
    cluster.drop_filter = Some(|message| matches!(message, Message::Superseded(_)));
    // Cosigner a knows that the previous member 3 has restarted many times.
    let previous = Incarnation { number: own.number + 7, ..own };
    cluster.ask_recovery(c, previous, a);
    cluster.kill(b);
    assert!(!cluster.signs(a, prevote(5, 1, 6)), "c must count as superseded");

    let known = |cluster: &Cluster| {
        let snapshot = cluster.cosigners[&a].engine.snapshot();
        (snapshot.incarnations.contains_key(&c), snapshot.reachable.contains_key(&c))
    };
    assert_eq!(known(&cluster), (true, true));
    cluster.input(a, Input::Members(BTreeSet::from([a, b])));
    assert_eq!(known(&cluster), (false, false));
    cluster.input(a, Input::Up { peer: c, link: link(a, c), incarnation: previous });
    assert_eq!(known(&cluster), (false, false));

    cluster.input(a, Input::Members(BTreeSet::from([a, b, c])));
    cluster.join(a, &[c]);
    assert!(cluster.signs(a, prevote(6, 1, 6)));
    let stored =
        cluster.cosigners[&a].disk.incarnations.get(&c).map(SignedIncarnation::incarnation);
    assert_ne!(stored, Some(previous), "the incarnation must be removed from disk");
}
