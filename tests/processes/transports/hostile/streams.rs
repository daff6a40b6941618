//! Byte streams that break off, stall or flood the signer.

use std::time::Duration;

use cosigner::privval::{Fields, MAX_REQUEST_BYTES};
use support::cluster::CHAIN;

use super::line::{IO_TIMEOUT, NodeConnection, is_timeout};
use super::messages::description;
use super::rig::{Case, MaliciousNode, repeat_for};
use super::wire::{
    bare_vote, block, delimited, ping, prevote, prevote_fields, pub_key_message, time, uvarint,
    vote_message,
};

pub const FLOOD_DURATION: Duration = Duration::from_secs(3);

/// How long the node keeps accepting connections and closing them immediately.
const ACCEPT_AND_CLOSE_DURATION: Duration = Duration::from_secs(3);

fn case(name: &'static str, run: fn(&mut MaliciousNode)) -> Case {
    Case { name, run }
}

/// Sends only a length prefix, and expects the signer to close the connection.
fn assert_length_rejected(bad: &mut MaliciousNode, length: u64) {
    bad.connection().send(&uvarint(length)).unwrap();
    bad.expect_closed();
}

/// Fast cases that end the connection.
pub fn breaks() -> Vec<Case> {
    vec![
        case("a length just above the limit", |bad| {
            assert_length_rejected(bad, MAX_REQUEST_BYTES as u64 + 1)
        }),
        case("a length of 2^32", |bad| assert_length_rejected(bad, 1 << 32)),
        case("a length of 2^63", |bad| assert_length_rejected(bad, 1 << 63)),
        case("a length of 2^64 - 1", |bad| assert_length_rejected(bad, u64::MAX)),
        case("a length of 65 bits", |bad| {
            bad.connection()
                .send(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2])
                .unwrap();
            bad.expect_closed();
        }),
        case("a length without end", |bad| {
            bad.connection().send(&[0x80; 11]).unwrap();
            bad.expect_closed();
        }),
        case("the longest length, and then nothing but the end", |bad| {
            bad.connection().send(&uvarint(MAX_REQUEST_BYTES as u64)).unwrap();
            bad.hang_up();
        }),
        case("the longest message, all zeros", |bad| {
            let zeros = delimited(&vec![0; MAX_REQUEST_BYTES]);
            bad.connection().send(&zeros).unwrap();
            bad.expect_closed();
        }),
        case("an end before anything", |bad| {
            bad.connection();
            bad.hang_up();
        }),
        case("an end at once, before the handshake", |bad| drop(bad.accept_socket())),
        case("an end after the request, before the reply", |bad| {
            let height = bad.heights.unsigned();
            bad.connection().send_message(&vote_message(&prevote(height))).unwrap();
            bad.hang_up();
        }),
        case("an end after the reply", |bad| {
            bad.connection().ask(&ping()).unwrap();
            bad.hang_up();
        }),
        case("accepts and closes, again and again", |bad| {
            let times = repeat_for(ACCEPT_AND_CLOSE_DURATION, || drop(bad.accept_socket()));
            // Expect at most one dial per 150 ms. The lower bound is loose, to allow for a busy
            // machine.
            let max_dials = ACCEPT_AND_CLOSE_DURATION.as_millis() / 150 + 2;
            assert!(
                (3..=max_dials).contains(&u128::from(times)),
                "{times} dials in {ACCEPT_AND_CLOSE_DURATION:?}"
            );
        }),
    ]
}

/// Valid streams that are split or batched in unusual ways.
pub fn cuts() -> Vec<Case> {
    vec![
        case("a request in writes of one byte", |bad| {
            let heights = bad.heights.clone();
            let turn = heights.reserve();
            let body = vote_message(&prevote(turn.height()));
            for byte in delimited(&body) {
                bad.connection().send(&[byte]).unwrap();
            }
            let reply = bad.connection().receive().unwrap();
            let fields = Fields::Vote(prevote_fields(turn.height()));
            bad.check_signed(&reply, &fields, None);
        }),
        case("a length in a form longer than it needs", |bad| {
            let body = ping();
            let prefix = [0x80 | u8::try_from(body.len()).unwrap(), 0x80, 0x80, 0];
            bad.connection().send(&[&prefix, body.as_slice()].concat()).unwrap();
            assert_eq!(bad.connection().receive().unwrap(), [0x42, 0]);
        }),
        case("requests in one write, answered in order", in_order),
        case("thousands of pings in one write", |bad| {
            // Each encrypted reply takes a frame of 1 KiB. All of them must fit into the signer's
            // send buffer of at most 4 MiB, or a slow reader runs into the write timeout.
            let mut due = 2000;
            let pings = delimited(&ping()).repeat(due);
            let connection = bad.connection();
            connection.send(&pings).unwrap();
            // The replies drain slowly through this side's small buffer. Send an occasional ping,
            // so that the signer, which has already written them all, does not time out.
            let mut read = 0;
            while read < due {
                assert_eq!(connection.receive().unwrap(), [0x42, 0]);
                read += 1;
                if read % 50 == 0 {
                    connection.send_message(&ping()).unwrap();
                    due += 1;
                }
            }
        }),
    ]
}

fn in_order(bad: &mut MaliciousNode) {
    let heights = bad.heights.clone();
    let turns: Vec<i64> = (0..10).map(|_| heights.unsigned()).collect();
    let turn = heights.reserve();

    let mut sent = Vec::new();
    for _ in &turns {
        sent.extend(delimited(&pub_key_message(CHAIN.as_bytes())));
        // A vote below the final one may be denied, but its reply must still come in order.
        sent.extend(delimited(&vote_message(&prevote(0))));
        sent.extend(delimited(&ping()));
    }
    sent.extend(delimited(&vote_message(&prevote(turn.height()))));
    bad.connection().send(&sent).unwrap();

    for _ in &turns {
        for tag in [2, 4, 8] {
            assert_eq!(bad.connection().receive().unwrap()[0] >> 3, tag);
        }
    }
    let reply = bad.connection().receive().unwrap();
    bad.check_signed(&reply, &Fields::Vote(prevote_fields(turn.height())), None);
}

/// Truncates a valid request at every `step`th byte, and disconnects each time.
pub fn truncated(bad: &mut MaliciousNode, step: usize) {
    let height = bad.heights.unsigned();
    let vote = bare_vote(2, height).message(4, &block()).message(5, &time());
    let request = delimited(&vote_message(&vote.bytes(9, b"extension")));
    for end in (1..request.len()).step_by(step) {
        bad.connection().send(&request[..end]).unwrap();
        bad.hang_up();
    }
    println!("cut off in {} places", (request.len() - 1).div_ceil(step));
}

/// Sends every prefix of a valid request, each with a matching length prefix.
pub fn shortened(bad: &mut MaliciousNode) {
    let body = vote_message(&prevote(bad.heights.unsigned()));
    for end in 0..body.len() {
        bad.connection().send_message(&body[..end]).unwrap();
        // The signer either replies, or closes the connection because the protobuf is invalid.
        if bad.connection().receive().is_err() {
            bad.hang_up();
        }
    }
}

/// Cases that take seconds. Each runs on its own node.
pub fn slow() -> Vec<Case> {
    vec![
        case("a message that crawls", |bad| {
            bad.connection().send(&uvarint(1000)).unwrap();
            let mut sent = 0;
            // The signer gives up after 8 s. A byte every half second does not extend that.
            while bad.connection().send(&[0]).is_ok() {
                sent += 1;
                assert!(sent < 24, "still listening after twelve seconds");
                std::thread::sleep(Duration::from_millis(500));
            }
            assert!(sent > 12, "closed after {sent} half seconds");
            bad.hang_up();
        }),
        case("silence after a ping", |bad| {
            bad.connection().send(&delimited(&ping())).unwrap();
            bad.connection().receive().unwrap();
            bad.expect_closed_after(Duration::from_secs(8));
        }),
        case("a validator that never reads", |bad| {
            let pings = delimited(&ping()).repeat(1000);
            let connection = bad.connection();
            // The signer stops reading when it cannot write, and then closes the connection.
            let started_at = std::time::Instant::now();
            while connection.send(&pings).is_ok() {
                assert!(started_at.elapsed() < IO_TIMEOUT, "still open");
            }
            bad.hang_up();
        }),
    ]
}

impl MaliciousNode {
    fn expect_closed_after(&mut self, limit: Duration) {
        self.connection();
        let started_at = std::time::Instant::now();
        self.expect_closed();
        let took = started_at.elapsed();
        assert!(took > limit / 2 && took < limit * 3 / 2, "closed after {took:?}");
    }
}

/// A request that a node repeats as fast as it can.
pub struct Flood {
    pub name: &'static str,
    pub run: fn(&mut MaliciousNode),
    /// The limit on replies per second, if the replies are refusals.
    pub max_per_second: Option<u64>,
}

/// The signer sends 20 refusals per second after a burst of 20. The rest is a margin for timing.
const MAX_REFUSALS_PER_SECOND: Option<u64> = Some(30);

pub fn floods() -> Vec<Flood> {
    vec![
        Flood {
            name: "messages of length zero",
            run: |bad| assert_eq!(bad.connection().ask(&[]).unwrap(), Vec::<u8>::new()),
            max_per_second: MAX_REFUSALS_PER_SECOND,
        },
        Flood {
            name: "votes that make no sense",
            run: |bad| {
                description(&bad.connection().ask(&vote_message(&prevote(-1))).unwrap());
            },
            max_per_second: MAX_REFUSALS_PER_SECOND,
        },
        Flood {
            name: "old heights",
            run: |bad| {
                description(&bad.connection().ask(&vote_message(&prevote(1))).unwrap());
            },
            max_per_second: MAX_REFUSALS_PER_SECOND,
        },
        Flood { name: "conflicting votes", run: conflict, max_per_second: MAX_REFUSALS_PER_SECOND },
        Flood {
            name: "pings",
            run: |bad| assert_eq!(bad.connection().ask(&ping()).unwrap(), [0x42, 0]),
            max_per_second: None,
        },
        Flood {
            name: "requests for the public key",
            run: |bad| {
                assert_eq!(
                    bad.connection().ask(&pub_key_message(CHAIN.as_bytes())).unwrap()[0],
                    0x12
                )
            },
            max_per_second: None,
        },
        Flood {
            // In an unoptimised build, a busy machine takes seconds to encrypt and decrypt 2 MiB.
            name: "messages of 256 KiB that are refused",
            run: |bad| {
                let vote = prevote(-1).bytes(9, &vec![7; 256 << 10]);
                description(&bad.connection().ask(&vote_message(&vote)).unwrap());
            },
            max_per_second: MAX_REFUSALS_PER_SECOND,
        },
        Flood {
            name: "garbage that closes the connection",
            run: |bad| {
                bad.connection().send_message(&[0xff; 3]).unwrap();
                bad.expect_closed();
            },
            max_per_second: None,
        },
        Flood {
            name: "requests by the thousand without reading",
            run: send_without_reading,
            max_per_second: None,
        },
    ]
}

/// Sends two conflicting votes at one height. The second must be denied.
fn conflict(bad: &mut MaliciousNode) {
    let heights = bad.heights.clone();
    let turn = heights.reserve();
    let fields = Fields::Vote(prevote_fields(turn.height()));
    bad.expect_signed(&vote_message(&prevote(turn.height())), &fields, None);
    let nil = vote_message(&bare_vote(1, turn.height()).message(5, &time()));
    drop(turn);

    let error = description(&bad.connection().ask(&nil).unwrap());
    // The denial is a regression if the honest node has signed a higher height meanwhile.
    assert!(error.contains("conflicting data") || error.contains("regression"), "{error}");
}

/// Sends 100,000 empty messages at once, and reads replies for half a second.
fn send_without_reading(bad: &mut MaliciousNode) {
    let connection: &mut NodeConnection = bad.connection();
    connection.send(&vec![0; 100_000]).unwrap();
    let mut replies = 0;
    let started_at = std::time::Instant::now();
    while started_at.elapsed() < Duration::from_millis(500) {
        match connection.receive() {
            Ok(reply) => assert!(reply.is_empty()),
            Err(error) => panic!("after {replies}: {error}, timeout {}", is_timeout(&error)),
        }
        replies += 1;
    }
    bad.hang_up();
}
