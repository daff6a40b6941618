//! With `rpc`, the blocks say which votes were missed.

use std::sync::{Arc, Mutex};

use super::{Day, TIMEOUT, found, get, said};
use crate::support::cluster::Shape;
use crate::support::rpc::{Chain, serve, set_rpc};
use crate::support::wait;

/// All members have `rpc`, and the first block is there.
fn begin() -> (Day, Arc<Mutex<Chain>>) {
    let (day, chain) = (Day::prepared(Shape::new(2, 3)), Arc::<Mutex<Chain>>::default());
    chain.lock().unwrap().letters.push_str("cc");
    let url = serve(&chain, hex::encode_upper(day.cluster.public_key().address()));
    for id in day.cluster.ids() {
        set_rpc(&day.cluster, id, &url);
    }
    let day = day.started();
    wait_compared(&day, 1);
    let is_checked = |id| day.cluster.status(id)["chains"][0]["chain_check"]["is_checked"] == true;
    wait::until(
        TIMEOUT,
        || "the first look".into(),
        || day.cluster.ids().into_iter().all(is_checked),
    );
    chain.lock().unwrap().commits_asked.clear();
    (day, chain)
}

fn wait_compared(day: &Day, height: i64) {
    for id in day.cluster.running() {
        let compared = || Some(day.cluster.try_status(id)?["chains"][0]["compared_height"].clone());
        wait::until(
            TIMEOUT,
            || get(&day.cluster, id, "/status"),
            || compared() == Some(height.into()),
        );
    }
}

fn missed_by_metric(day: &Day) -> u64 {
    let of = |id| {
        let metrics = get(&day.cluster, id, "/metrics");
        let line = metrics.lines().find(|it| it.starts_with("cosigner_missed_precommits_total{"));
        line.unwrap().rsplit(' ').next().unwrap().parse::<u64>().unwrap()
    };
    day.cluster.running().into_iter().map(of).sum()
}

#[test]
fn votes_that_were_signed_in_time_and_are_in_no_block_are_missed_everywhere() {
    let (mut day, chain) = begin();
    (2..=9).for_each(|_| day.signs());
    chain.lock().unwrap().letters.push_str("aancacc");
    wait_compared(&day, 8);
    for id in day.cluster.ids() {
        let says = || found(&day.cluster, id, "votes_missed");
        wait::until(TIMEOUT, says, || says().contains("3 of the last 9 votes were missed"));
        let explained = day.run(id, &says(), "explain", 0);
        assert!(explained.contains("7: absent\nnot in the block"), "{explained}");
    }
    assert_eq!(missed_by_metric(&day), 3);
    let mut asked = std::mem::take(&mut chain.lock().unwrap().commits_asked);
    // Several are requested at the same time.
    asked.sort_unstable();
    assert_eq!(
        asked.iter().filter(|it| **it > 1).collect::<Vec<_>>(),
        [&2, &3, &4, &5, &6, &7, &8]
    );

    // Another member goes on where the first one has stopped, and all remember it after a restart.
    day.cluster.kill(1);
    chain.lock().unwrap().letters.push_str("ac");
    wait_compared(&day, 10);
    assert_eq!(missed_by_metric(&day), 1);
    day.cluster.terminate(2);
    day.cluster.terminate(3);
    day.cluster.start(3);
    wait_compared(&day, 10);
    let listed = said(&day.cluster, 3, &["explain", "--missed"]);
    for line in ["3 to 4  ", "\n7  ", "\n10  ", "compared with blocks: 1 to 10", "nil votes: 5\n"] {
        assert!(listed.contains(line), "{line}: {listed}");
    }
}

#[test]
fn a_validator_that_is_not_in_the_set_misses_nothing_and_is_told_so() {
    let (mut day, chain) = begin();
    chain.lock().unwrap().letters.push_str("---");
    assert!(found(&day.cluster, 2, "not_in_set").contains("unjail it"));
    assert_eq!(missed_by_metric(&day), 0);
    chain.lock().unwrap().letters.push_str("cc");
    day.height = 5;
    day.is_well();
}

#[test]
fn a_node_that_hangs_is_shown_and_costs_no_vote() {
    let (mut day, chain) = begin();
    chain.lock().unwrap().hangs = true;
    assert!(found(&day.cluster, 1, "rpc_silent").contains("start that node"));
    // This validator sends no pings, so its connection may have ended meanwhile.
    day.signs();
    let retries = day.asker.retries();
    day.signs();
    assert_eq!(day.asker.retries(), retries);
    chain.lock().unwrap().hangs = false;
    day.is_well();
}
