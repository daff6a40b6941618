//! Tests of when a cosigner lets go of a node, that is, closes its connection so that the node
//! tries another cosigner. In a cluster, the verdict `NotNow` causes that close.

use std::time::Duration;

use cosigner_core::types::{Height, Hrs, Round, Step};
use cosigner_core::watermark::{Denial, Mark};

use super::cluster::{Cluster, id, precommit, prevote};
use crate::protocol::Message;
use crate::signing::{KEEP_OPEN, KeyCommand, SignVerdict};

const STEP: Duration = Duration::from_millis(50);

/// Asks cosigner `at` for a prevote, and returns its verdict and how long that took.
fn timed(cluster: &mut Cluster, at: u64, height: i64) -> (SignVerdict, Duration) {
    cluster.cosigners.get_mut(&id(at)).unwrap().engine.keep_open(KEEP_OPEN);
    let began = cluster.now;
    let ticket = cluster.ask(id(at), prevote(height, 1, 6), None);
    cluster.run();
    loop {
        if let Some(reply) = cluster.reply(id(at), ticket) {
            return (reply.verdict, cluster.now - began);
        }
        cluster.advance(STEP);
    }
}

fn without_give_up() -> Cluster {
    let mut cluster = Cluster::unconnected(2, 3, None);
    cluster.connect_all();
    cluster.set_leader(Some(id(1)));
    cluster
}

#[test]
fn cut_off_cosigner_lets_go_quickly_at_first_and_then_spares_the_tries_of_the_node() {
    let mut cluster = without_give_up();
    cluster.kill(id(1));
    cluster.kill(id(2));
    cluster.advance(Duration::from_secs(60));

    let (verdict, took) = timed(&mut cluster, 3, 5);
    assert!(matches!(verdict, SignVerdict::NotNow(_)), "{verdict:?}");
    assert!(took < Duration::from_millis(2200), "{took:?}");

    for _ in 0..49 {
        let (verdict, took) = timed(&mut cluster, 3, 5);
        assert!(matches!(verdict, SignVerdict::NotNow(_)), "{verdict:?}");
        assert!(took >= KEEP_OPEN, "{took:?}");
    }
}

#[test]
fn next_outage_after_a_signature_is_again_left_quickly() {
    let mut cluster = without_give_up();
    for height in [5, 7] {
        cluster.drop_filter =
            Some(|message| matches!(message, Message::Forward(_) | Message::ShareRequest(_)));
        let (verdict, took) = timed(&mut cluster, 3, height);
        assert!(
            matches!(verdict, SignVerdict::NotNow(_)) && took < KEEP_OPEN,
            "{verdict:?} {took:?}"
        );

        cluster.drop_filter = None;
        assert!(matches!(timed(&mut cluster, 3, height + 1).0, SignVerdict::Signed(_)));
    }
}

/// Pings get through, so the links stay up and cosigner 3 believes that it has a quorum.
#[test]
fn cosigner_whose_links_pass_only_small_messages_lets_go_every_time() {
    let mut cluster = without_give_up();
    cluster.hold_back(|from, to, message| {
        let is_small =
            matches!(message, Message::Ping(_) | Message::Pong(_) | Message::Standing(_));
        (from == id(3) || to == id(3)) && !is_small
    });

    for height in 1..=5 {
        let (verdict, _) = timed(&mut cluster, 3, height);
        assert!(matches!(verdict, SignVerdict::NotNow(_)), "{verdict:?}");
        assert!(matches!(timed(&mut cluster, 1, height).0, SignVerdict::Signed(_)));
    }
}

#[test]
fn cosigner_that_has_given_up_still_lets_go_regularly() {
    let mut cluster = Cluster::new(2, 3);
    cluster.kill(id(1));
    cluster.kill(id(2));

    let (mut errors, mut let_go) = (0, 0);
    for height in 1..=30 {
        match timed(&mut cluster, 3, height).0 {
            SignVerdict::GivenUp(_) => errors += 1,
            SignVerdict::NotNow(_) => let_go += 1,
            other => panic!("{other:?}"),
        }
        cluster.advance(Duration::from_secs(1));
    }
    assert!(let_go >= 6 && errors >= 20, "{let_go} times let go, {errors} errors");
}

#[test]
fn standalone_signer_keeps_even_its_first_request_open() {
    let mut cluster = Cluster::whole(1);
    cluster.cosigners.get_mut(&id(1)).unwrap().slow_watermark_writes = true;
    let (verdict, took) = timed(&mut cluster, 1, 5);
    assert!(
        matches!(verdict, SignVerdict::GivenUp(_)) && took > Duration::from_secs(3),
        "{verdict:?}"
    );
}

#[test]
fn ceiling_that_the_peers_do_not_adopt_does_not_stop_signing() {
    let mut cluster = Cluster::with_ceilings(3, 4, &[(id(1), 4)]);
    for (at, height) in [(1, 5), (2, 6)] {
        let (verdict, _) = timed(&mut cluster, at, height);
        assert!(matches!(verdict, SignVerdict::Signed(_)), "at {at}: {verdict:?}");
    }
}

#[test]
fn watermark_that_was_raised_on_the_leader_alone_does_not_stop_signing() {
    let raise = |cluster: &mut Cluster, member| {
        let last = Mark::signed(prevote(100, 1, 6));
        cluster.command(id(member), KeyCommand::Raise(last));
        cluster.run();
    };

    let mut cluster = Cluster::new(2, 3);
    raise(&mut cluster, 1);
    for vote in [prevote(5, 1, 6), precommit(5, 1, 6), prevote(6, 1, 6), precommit(6, 1, 6)] {
        let ticket = cluster.ask(id(1), vote, None);
        cluster.run();
        let verdict = cluster.reply(id(1), ticket).unwrap().verdict;
        assert!(matches!(verdict, SignVerdict::Signed(_)), "{verdict:?}");
    }

    raise(&mut cluster, 2);
    let (verdict, took) = timed(&mut cluster, 1, 7);
    assert!(matches!(verdict, SignVerdict::Denied(_)) && took.is_zero(), "{verdict:?}");
}

#[test]
fn height_to_which_the_leader_alone_was_raised_is_signed_by_its_peers() {
    let mut cluster = Cluster::new(2, 3);
    let raise = |cluster: &mut Cluster, member, height| {
        let height = Height::new(height).unwrap();
        let mark = Mark::bytes_unknown(Hrs { height, round: Round::MAX, step: Step::Precommit });
        cluster.command(id(member), KeyCommand::Raise(mark));
        cluster.run();
    };

    raise(&mut cluster, 1, 5);
    let (verdict, _) = timed(&mut cluster, 1, 5);
    assert!(matches!(verdict, SignVerdict::Signed(_)), "{verdict:?}");

    raise(&mut cluster, 1, 6);
    raise(&mut cluster, 2, 6);
    let (verdict, took) = timed(&mut cluster, 1, 6);
    assert!(matches!(verdict, SignVerdict::Denied(_)) && took.is_zero(), "{verdict:?}");
}

#[test]
fn ceiling_that_leaves_no_signing_set_is_denied_without_letting_go() {
    for limited in [&[1, 2][..], &[1, 2, 3]] {
        let ceilings: Vec<_> = limited.iter().map(|&number| (id(number), 4)).collect();
        let mut cluster = Cluster::with_ceilings(2, 3, &ceilings);
        for at in 1..=3 {
            let (verdict, took) = timed(&mut cluster, at, 5);
            let is_denied = matches!(verdict, SignVerdict::Denied(Denial::CeilingReached { .. }));
            assert!(is_denied && took.is_zero(), "{limited:?}, at {at}: {verdict:?}");
        }
    }
}

#[test]
fn cut_off_cosigner_with_a_ceiling_lets_go_before_it_denies() {
    let mut cluster = Cluster::with_ceilings(2, 3, &[(id(1), 4)]);
    cluster.kill(id(2));
    cluster.kill(id(3));

    for height in [5, 7] {
        let (verdict, took) = timed(&mut cluster, 1, height);
        assert!(
            matches!(verdict, SignVerdict::NotNow(_)) && took.is_zero(),
            "{verdict:?} {took:?}"
        );
        assert!(matches!(timed(&mut cluster, 1, height).0, SignVerdict::Denied(_)));
        assert!(matches!(timed(&mut cluster, 1, height + 1).0, SignVerdict::Denied(_)));
        cluster.advance(KEEP_OPEN);
    }
}

/// The other cosigners may each have kept the node for seconds before it returns.
#[test]
fn node_that_returns_with_the_same_vote_gets_the_denial_however_late() {
    let mut cluster = Cluster::with_ceilings(3, 5, &[(id(1), 4), (id(2), 4)]);
    (3..=5).for_each(|member| cluster.kill(id(member)));

    for at in [1, 2] {
        assert!(matches!(timed(&mut cluster, at, 5).0, SignVerdict::NotNow(_)));
        cluster.advance(KEEP_OPEN);
    }
    let (verdict, _) = timed(&mut cluster, 1, 5);
    assert!(matches!(verdict, SignVerdict::Denied(Denial::CeilingReached { .. })), "{verdict:?}");
}
