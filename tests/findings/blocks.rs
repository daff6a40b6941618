//! With `rpc`, the blocks say which votes were missed.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};

use super::{Day, PATIENCE, edit, found, get, said};
use crate::support::cluster::{CHAIN, Shape};
use crate::support::wait;

/// What a node's RPC knows, and was asked.
#[derive(Default)]
pub struct Chain {
    /// A letter for each height from 1: commit, nil, absent, not in the set (`-`).
    pub letters: String,
    pub is_catching_up: bool,
    /// Takes connections, and never answers.
    hangs: bool,
    commits_asked: Vec<usize>,
}

/// Serves a chain on loopback until the tests end. Returns its URL.
pub fn serve(chain: &Arc<Mutex<Chain>>, address: String) -> String {
    let (listener, chain) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::clone(chain));
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut unanswered: Vec<TcpStream> = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let mut chain = chain.lock().unwrap();
            match head.first().and_then(|line| line.split(' ').nth(1)).filter(|_| !chain.hangs) {
                Some(path) => {
                    let body = json!({ "result": answer(&mut chain, path, &address) });
                    // The cosigner may have been stopped.
                    let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{body}");
                }
                None => unanswered.push(stream),
            }
        }
    });
    url
}

fn answer(chain: &mut Chain, path: &str, address: &str) -> Value {
    let latest = chain.letters.len();
    let Some(height) = path.split(['?', '&']).find_map(|it| it.strip_prefix("height=")) else {
        let heights = json!({ "latest_block_height": latest.to_string(), "catching_up": chain.is_catching_up });
        return json!({ "node_info": { "network": CHAIN }, "sync_info": heights });
    };
    let height: usize = height.parse().unwrap();
    let letter = chain.letters.as_bytes()[height - 1];
    if path.starts_with("/validators") {
        let address = if letter == b'-' { "00" } else { address };
        return json!({ "validators": [{ "address": address }], "total": "1" });
    }
    chain.commits_asked.push(height);
    let own = match letter {
        b'c' => json!({ "block_id_flag": 2, "validator_address": address }),
        b'n' => json!({ "block_id_flag": 3, "validator_address": address }),
        _ => json!({ "block_id_flag": 1, "validator_address": "" }),
    };
    json!({ "canonical": height < latest, "signed_header": { "commit": { "round": 0, "signatures": [own] } } })
}

/// All members have `rpc`, and the first block is there.
fn begin() -> (Day, Arc<Mutex<Chain>>) {
    let (day, chain) = (Day::prepared(Shape::new(2, 3)), Arc::<Mutex<Chain>>::default());
    chain.lock().unwrap().letters.push_str("cc");
    let url = serve(&chain, hex::encode_upper(day.cluster.public_key().address()));
    for id in day.cluster.ids() {
        edit(&day.cluster, id, |text| {
            text.replace("[[chain]]", &format!("[[chain]]\nrpc = \"{url}\""))
        });
    }
    let day = day.started();
    wait_compared(&day, 1);
    (day, chain)
}

fn wait_compared(day: &Day, height: i64) {
    for id in day.cluster.running() {
        let compared = || Some(day.cluster.try_status(id)?["chains"][0]["compared_height"].clone());
        wait::until(
            PATIENCE,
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
        wait::until(PATIENCE, says, || says().contains("3 of the last 9 votes missed"));
        let explained = day.run(id, &says(), "explain", 0);
        assert!(explained.contains("7: absent\nnot in the block"), "{explained}");
    }
    assert_eq!(missed_by_metric(&day), 3);
    let asked = std::mem::take(&mut chain.lock().unwrap().commits_asked);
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
    for line in
        ["3 to 4  ", "\n7  ", "\n10  ", "compared with the blocks: 1 to 10", "no block: 5\n"]
    {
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
