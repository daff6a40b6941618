//! Messages that CometBFT would never send, on an otherwise healthy connection.

use cosigner::privval::{BlockId, Fields, VoteKind, proto};
use cosigner::types::{Round, Timestamp};
use prost::Message as _;
use support::cluster::CHAIN;

use super::rig::MaliciousNode;
use super::wire::{
    HASH, NANOS, PARTS, RawProto, SECONDS, bare_vote, block, ping, prevote, prevote_fields,
    prevote_with, proposal, proposal_fields, proposal_message, pub_key_message, time, vote_message,
    vote_request,
};

/// The expected response to a message.
pub enum Expect {
    /// The signer closes the connection.
    Closed,
    /// An error reply that contains this text. The connection stays open.
    ErrorReply(&'static str),
    /// A reply of length zero.
    EmptyReply,
    /// A pong.
    Pong,
    /// A signature over exactly these fields.
    Signed(fn(i64) -> Fields),
    /// Any reply, or a closed connection.
    Harmless,
}

/// A message and its expected response. `body` receives a height at which nothing has been signed.
pub struct Message {
    pub name: &'static str,
    pub body: fn(i64) -> Vec<u8>,
    pub expect: Expect,
}

use Expect::{Closed, EmptyReply, ErrorReply, Harmless, Pong, Signed};

impl Message {
    const fn new(name: &'static str, expect: Expect, body: fn(i64) -> Vec<u8>) -> Self {
        Self { name, body, expect }
    }

    /// Sends the message and checks the response.
    #[track_caller]
    pub fn check(&self, bad: &mut MaliciousNode) {
        println!("case: {}", self.name);
        let heights = bad.heights.clone();
        if let Signed(fields) = &self.expect {
            let turn = heights.reserve();
            return bad.expect_signed(&(self.body)(turn.height()), &fields(turn.height()), None);
        }

        let body = (self.body)(heights.unsigned());
        match &self.expect {
            Closed => {
                bad.connection().send_message(&body).unwrap();
                bad.expect_closed();
            }
            Harmless => {
                bad.connection().send_message(&body).unwrap();
                if bad.connection().receive().is_err() {
                    bad.hang_up();
                }
            }
            EmptyReply => assert_eq!(bad.ask(&body), Vec::<u8>::new()),
            Pong => assert_eq!(bad.ask(&body), [0x42, 0]),
            ErrorReply(text) => {
                let error = description(&bad.ask(&body));
                assert!(error.contains(text), "{error:?} lacks {text:?}");
            }
            Signed(_) => {}
        }
    }
}

/// Returns the error text of any kind of reply.
#[track_caller]
pub fn description(reply: &[u8]) -> String {
    use proto::message::Sum;
    let error = match proto::Message::decode(reply).unwrap().sum {
        Some(Sum::PubKeyResponse(response)) => response.error,
        Some(Sum::SignedVoteResponse(response)) => response.error,
        Some(Sum::SignedProposalResponse(response)) => response.error,
        Some(Sum::SignBytesResponse(response)) => response.error,
        other => panic!("{other:?}"),
    };
    error.expect("an error").description
}

/// A request for a prevote that `change` has modified.
fn vote(height: i64, change: impl FnOnce(RawProto) -> RawProto) -> Vec<u8> {
    vote_message(&change(prevote(height)))
}

/// A request for a prevote with this block ID.
fn vote_for(height: i64, block: &RawProto) -> Vec<u8> {
    vote_message(&bare_vote(1, height).message(4, block).message(5, &time()))
}

/// A request for a prevote with this timestamp.
fn vote_at(height: i64, time: &RawProto) -> Vec<u8> {
    vote_message(&bare_vote(1, height).message(4, &block()).message(5, time))
}

/// A request for a prevote with these bytes as the chain ID.
fn vote_on_chain(height: i64, chain: &[u8]) -> Vec<u8> {
    RawProto::new().message(3, &RawProto::new().message(1, &prevote(height)).bytes(2, chain)).0
}

fn parts(total: i64, hash: &[u8]) -> RawProto {
    RawProto::new().bytes(1, &HASH).message(2, &RawProto::new().int(1, total).bytes(2, hash))
}

fn plain(height: i64) -> Fields {
    Fields::Vote(prevote_fields(height))
}

fn with_round(height: i64, round: i32) -> Fields {
    prevote_with(height, |vote| vote.round = Round::new(round).unwrap())
}

fn with_time(height: i64, seconds: i64, nanos: i32) -> Fields {
    prevote_with(height, |vote| vote.timestamp = Timestamp::new(seconds, nanos).unwrap())
}

fn with_total(height: i64, total: u32) -> Fields {
    prevote_with(height, |vote| vote.block_id = BlockId::new(Some(HASH), total, Some(PARTS)))
}

/// All cases. They apply to every transport.
pub fn all() -> Vec<Message> {
    let groups = [
        garbage(),
        kinds(),
        blocks(),
        times(),
        numbers(),
        chains(),
        doubled(),
        merged(), //
        extensions(),
    ];
    groups.into_iter().flatten().collect()
}

/// Invalid protobuf, and protobuf that does not match the schema.
fn garbage() -> Vec<Message> {
    let m = Message::new;
    vec![
        m("bytes that are no protobuf", Closed, |_| vec![0xff; 3]),
        m("noise of 1 KiB", Harmless, |height| {
            let mut word = height.cast_unsigned() | 1;
            let mut next = || {
                word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (word >> 56) as u8
            };
            (0..1024).map(|_| next()).collect()
        }),
        m("a message of length zero", EmptyReply, |_| Vec::new()),
        m("an unknown message", EmptyReply, |_| RawProto::new().bytes(15, b"what").0),
        m("unknown fields everywhere", Signed(plain), |height| {
            let unknown = |pb: RawProto| pb.int(99, 7).bytes(100, b"x").key(101, 1).raw(&[0; 8]);
            let vote = unknown(prevote(height).key(103, 5).raw(&[0; 4]));
            unknown(RawProto::new().message(3, &unknown(vote_request(&vote)))).0
        }),
        m("an unknown group", Signed(plain), |height| {
            vote(height, |vote| vote.key(99, 3).int(1, 5).key(99, 4))
        }),
        m("a group without an end", Closed, |height| vote(height, |vote| vote.key(99, 3))),
        m("an end without a group", Closed, |height| vote(height, |vote| vote.key(99, 4))),
        m("groups a thousand deep", Closed, |height| {
            vote(height, |mut vote| {
                for _ in 0..1000 {
                    vote = vote.key(99, 3);
                }
                for _ in 0..1000 {
                    vote = vote.key(99, 4);
                }
                vote
            })
        }),
        m("wire type 6", Closed, |height| vote(height, |vote| vote.key(2, 6))),
        m("wire type 7", Closed, |height| vote(height, |vote| vote.key(99, 7))),
        m("field number 0", Closed, |height| vote(height, |vote| vote.int(0, 1))),
        m("a field number of 33 bits", Closed, |height| {
            vote(height, |vote| vote.key(1 << 33, 0).raw(&[1]))
        }),
        m("a height as bytes", Closed, |height| vote(height, |vote| vote.bytes(2, &[9]))),
        m("a height as fixed64", Closed, |height| {
            vote(height, |vote| vote.key(2, 1).raw(&[9, 0, 0, 0, 0, 0, 0, 0]))
        }),
        m("a type as fixed32", Closed, |height| vote(height, |vote| vote.key(1, 5).raw(&[1; 4]))),
        m("a block id as a number", Closed, |height| vote(height, |vote| vote.int(4, 1))),
        m("a vote as a number", Closed, |_| {
            RawProto::new().message(3, &RawProto::new().int(1, 1)).0
        }),
        m("a chain as a number", Closed, |height| {
            RawProto::new().message(3, &RawProto::new().message(1, &prevote(height)).int(2, 1)).0
        }),
        m("a request as a number", Closed, |_| RawProto::new().int(3, 1).0),
        m("a length within beyond the end", Closed, |height| {
            vote(height, |vote| vote.key(9, 2).raw(&[0xff, 0xff, 0x7f]))
        }),
        m("a length within of 64 bits", Closed, |height| {
            vote(height, |vote| vote.key(9, 2).raw(&[0xff; 9]).raw(&[1]))
        }),
        m("a number of eleven bytes", Closed, |height| {
            vote(height, |vote| vote.key(3, 0).raw(&[0xff; 11]))
        }),
        m("a number in its longest form", Signed(plain), |height| {
            let mut long = [0x80; 10];
            long[9] = 0;
            vote(height, |vote| vote.key(3, 0).raw(&long))
        }),
    ]
}

/// Messages of the wrong kind.
fn kinds() -> Vec<Message> {
    fn typed(height: i64, kind: i64) -> Vec<u8> {
        vote_message(&bare_vote(kind, height).message(4, &block()).message(5, &time()))
    }
    fn proposed(height: i64, kind: i64) -> Vec<u8> {
        proposal_message(&proposal(height).int(1, kind))
    }
    const VOTE: Expect = ErrorReply("is neither 1 (prevote) nor 2 (precommit)");
    const PROPOSAL: Expect = ErrorReply("is not 32");
    let m = Message::new;
    vec![
        m("a public key response as a request", EmptyReply, |_| RawProto::new().bytes(2, &[]).0),
        m("a vote response as a request", EmptyReply, |height| {
            RawProto::new().message(4, &RawProto::new().message(1, &prevote(height))).0
        }),
        m("a proposal response as a request", EmptyReply, |height| {
            RawProto::new().message(6, &RawProto::new().message(1, &proposal(height))).0
        }),
        m("a pong as a request", EmptyReply, |_| RawProto::new().bytes(8, &[]).0),
        m("a raw signature as a request", EmptyReply, |_| RawProto::new().bytes(10, &[]).0),
        m("raw bytes", ErrorReply("raw bytes"), |_| {
            RawProto::new().message(9, &RawProto::new().bytes(1, b"bytes")).0
        }),
        m("a proposal's type in a vote", VOTE, |height| typed(height, 32)),
        m("vote type 0", VOTE, |height| typed(height, 0)),
        m("vote type 3", VOTE, |height| typed(height, 3)),
        m("vote type 33", VOTE, |height| typed(height, 33)),
        m("vote type -1", VOTE, |height| typed(height, -1)),
        m("vote type 2^32 - 1", VOTE, |height| typed(height, 0xffff_ffff)),
        m("proposal type 0", PROPOSAL, |height| proposed(height, 0)),
        m("proposal type 1", PROPOSAL, |height| proposed(height, 1)),
        m("proposal type 33", PROPOSAL, |height| proposed(height, 33)),
        m("proposal type -1", PROPOSAL, |height| proposed(height, -1)),
        m("a vote request without a vote", ErrorReply("contains no vote"), |_| {
            RawProto::new().message(3, &RawProto::new().bytes(2, CHAIN.as_bytes())).0
        }),
        m("a proposal request without a proposal", ErrorReply("contains no proposal"), |_| {
            RawProto::new().message(5, &RawProto::new().bytes(2, CHAIN.as_bytes())).0
        }),
        m("an empty vote", ErrorReply("is neither 1"), |_| vote_message(&RawProto::new())),
        m("a ping with something in it", Pong, |_| RawProto::new().bytes(7, &[0x78, 1]).0),
    ]
}

/// Block IDs that make CometBFT panic, and unusual ones that it accepts.
fn blocks() -> Vec<Message> {
    const LENGTH: Expect = ErrorReply("must have 0 or 32");
    fn hash(height: i64, length: usize) -> Vec<u8> {
        let parts = RawProto::new().int(1, 7).bytes(2, &PARTS);
        vote_for(height, &RawProto::new().bytes(1, &[9; 64][..length]).message(2, &parts))
    }
    fn parts_hash(height: i64, length: usize) -> Vec<u8> {
        vote_for(height, &parts(7, &[9; 64][..length]))
    }
    let m = Message::new;
    vec![
        m("a block hash of 1 byte", LENGTH, |height| hash(height, 1)),
        m("a block hash of 31 bytes", LENGTH, |height| hash(height, 31)),
        m("a block hash of 33 bytes", LENGTH, |height| hash(height, 33)),
        m("a block hash of 64 bytes", LENGTH, |height| hash(height, 64)),
        m("a part-set hash of 1 byte", LENGTH, |height| parts_hash(height, 1)),
        m("a part-set hash of 31 bytes", LENGTH, |height| parts_hash(height, 31)),
        m("a part-set hash of 33 bytes", LENGTH, |height| parts_hash(height, 33)),
        m("a part-set hash of 64 bytes", LENGTH, |height| parts_hash(height, 64)),
        m("a validator address of 19 bytes", ErrorReply("validator address has 19"), |height| {
            vote(height, |vote| vote.bytes(6, &[1; 19]))
        }),
        m("a validator address of 21 bytes", ErrorReply("validator address has 21"), |height| {
            vote(height, |vote| vote.bytes(6, &[1; 21]))
        }),
        m("no parts", Signed(|height| with_total(height, 0)), |height| {
            vote_for(height, &parts(0, &PARTS))
        }),
        m("2^32 - 1 parts", Signed(|height| with_total(height, u32::MAX)), |height| {
            vote_for(height, &parts(0xffff_ffff, &PARTS))
        }),
        m("2^32 + 1 parts are 1, as in Go", Signed(|height| with_total(height, 1)), |height| {
            vote_for(height, &parts(0x1_0000_0001, &PARTS))
        }),
        m(
            "only parts, no hash",
            Signed(|height| {
                prevote_with(height, |vote| vote.block_id = BlockId::new(None, 7, Some(PARTS)))
            }),
            |height| {
                vote_for(
                    height,
                    &RawProto::new().message(2, &RawProto::new().int(1, 7).bytes(2, &PARTS)),
                )
            },
        ),
        m(
            "a block id in which everything is empty is nil",
            Signed(|height| prevote_with(height, |vote| vote.block_id = None)),
            |height| vote_for(height, &RawProto::new().bytes(1, &[]).bytes(2, &[])),
        ),
    ]
}

/// Timestamps at and beyond the limits of the valid range.
fn times() -> Vec<Message> {
    fn at(height: i64, seconds: i64, nanos: i64) -> Vec<u8> {
        vote_at(height, &RawProto::new().int(1, seconds).int(2, nanos))
    }
    const YEARS: Expect = ErrorReply("is outside the years 1 to 9999");
    const NANOSECONDS: Expect = ErrorReply("is not between 0 and 999999999");
    const FIRST: i64 = -62_135_596_800;
    const LAST: i64 = 253_402_300_799;
    let m = Message::new;
    vec![
        m("the last second of int64", YEARS, |height| at(height, i64::MAX, 0)),
        m("the first second of int64", YEARS, |height| at(height, i64::MIN, 0)),
        m("a second before year 1", YEARS, |height| at(height, FIRST - 1, 0)),
        m("a second after year 9999", YEARS, |height| at(height, LAST + 1, 0)),
        m("the first second", Signed(|height| with_time(height, FIRST, 0)), |height| {
            at(height, FIRST, 0)
        }),
        m("the last nanosecond", Signed(|height| with_time(height, LAST, 999_999_999)), |height| {
            at(height, LAST, 999_999_999)
        }),
        m("-1 nanoseconds", NANOSECONDS, |height| at(height, SECONDS, -1)),
        m("10^9 nanoseconds", NANOSECONDS, |height| at(height, SECONDS, 1_000_000_000)),
        m("2^31 - 1 nanoseconds", NANOSECONDS, |height| at(height, SECONDS, i32::MAX.into())),
        m("-2^31 nanoseconds", NANOSECONDS, |height| at(height, SECONDS, i32::MIN.into())),
        m("no time is year 1", Signed(|height| with_time(height, FIRST, 0)), |height| {
            vote_message(&bare_vote(1, height).message(4, &block()))
        }),
        m("an empty time is the epoch", Signed(|height| with_time(height, 0, 0)), |height| {
            vote_at(height, &RawProto::new())
        }),
    ]
}

/// Numbers at the limits of their types.
fn numbers() -> Vec<Message> {
    fn with_pol(height: i64, pol_round: i32) -> Fields {
        let mut proposal = proposal_fields(height);
        proposal.pol_round = pol_round;
        Fields::Proposal(proposal)
    }
    fn pol(height: i64, pol_round: i64) -> Vec<u8> {
        proposal_message(&proposal(height).int(4, pol_round))
    }
    let m = Message::new;
    vec![
        m("height -1", ErrorReply("height -1 is negative"), |_| vote_message(&prevote(-1))),
        m("height -2^63", ErrorReply("is negative"), |_| vote_message(&prevote(i64::MIN))),
        m("height 2^63 - 1", ErrorReply("too far ahead"), |_| vote_message(&prevote(i64::MAX))),
        m("height 0", ErrorReply("height regression"), |_| vote_message(&prevote(0))),
        m("a proposal at height -1", ErrorReply("is negative"), |_| {
            proposal_message(&proposal(-1))
        }),
        m("round -1", ErrorReply("round -1 is negative"), |height| vote(height, |v| v.int(3, -1))),
        m("round 2^32 - 1 is -1, as in Go", ErrorReply("round -1 is negative"), |height| {
            vote(height, |vote| vote.int(3, 0xffff_ffff))
        }),
        m("round -2^31", ErrorReply("is negative"), |height| {
            vote(height, |vote| vote.int(3, i32::MIN.into()))
        }),
        m("round 2^31 - 1", Signed(|height| with_round(height, i32::MAX)), |height| {
            vote(height, |vote| vote.int(3, i32::MAX.into()))
        }),
        m("round 2^32 + 1 is 1, as in Go", Signed(|height| with_round(height, 1)), |height| {
            vote(height, |vote| vote.int(3, 0x1_0000_0001))
        }),
        m("proof-of-lock round -2", ErrorReply("-2 is less than -1"), |height| pol(height, -2)),
        m("proof-of-lock round -2^31", ErrorReply("is less than -1"), |h| pol(h, i32::MIN.into())),
        m("proof-of-lock round 2^31 - 1", Signed(|height| with_pol(height, i32::MAX)), |h| {
            pol(h, i32::MAX.into())
        }),
        m("validator index -2^31", Signed(plain), |height| {
            vote(height, |vote| vote.int(7, i32::MIN.into()))
        }),
        m("validator index 2^31 - 1", Signed(plain), |height| {
            vote(height, |vote| vote.int(7, i32::MAX.into()))
        }),
        m("a signature that is there already", Signed(plain), |height| {
            vote(height, |vote| vote.bytes(8, &[7; 64]).bytes(10, &[7; 64]))
        }),
    ]
}

/// Chain IDs that are invalid or not configured.
fn chains() -> Vec<Message> {
    const LONG: [u8; 51] = [b'x'; 51];
    let m = Message::new;
    vec![
        m("a chain that is no UTF-8", Closed, |height| vote_on_chain(height, &[0xff, 0xfe])),
        m("the key of a chain that is no UTF-8", Closed, |_| pub_key_message(&[0xc3, 0x28])),
        m("an empty chain", ErrorReply("the chain ID is empty"), |height| {
            vote_on_chain(height, b"")
        }),
        m("no chain", ErrorReply("the chain ID is empty"), |height| {
            RawProto::new().message(3, &RawProto::new().message(1, &prevote(height))).0
        }),
        m("the key of an empty chain", ErrorReply("the chain ID is empty"), |_| {
            pub_key_message(b"")
        }),
        m("another chain", ErrorReply("this signer is configured for chain"), |height| {
            vote_on_chain(height, b"other-1")
        }),
        m("the key of another chain", ErrorReply("this signer is configured for chain"), |_| {
            pub_key_message(b"other-1")
        }),
        m("a chain of 51 bytes", ErrorReply("is 51 bytes long"), |height| {
            vote_on_chain(height, &LONG)
        }),
        m("the key of a chain of 51 bytes", ErrorReply("is 51 bytes long"), |_| {
            pub_key_message(&LONG)
        }),
        m("a chain with a line break", ErrorReply("control character"), |height| {
            vote_on_chain(height, b"a\nWARN forged")
        }),
        m("a chain with an escape sequence", ErrorReply("control character"), |_| {
            pub_key_message(b"\x1b[2J")
        }),
        m(
            "our chain with a space behind",
            ErrorReply("this signer is configured for chain"),
            |height| vote_on_chain(height, format!("{CHAIN} ").as_bytes()),
        ),
    ]
}

/// Duplicate fields. The last value counts, both for the double-sign rule and for the signature.
fn doubled() -> Vec<Message> {
    let m = Message::new;
    vec![
        m("two heights, the last one high", Signed(plain), |height| {
            vote_message(&bare_vote(1, 1).int(2, height).message(4, &block()).message(5, &time()))
        }),
        m("two heights, the last one low", ErrorReply("height regression"), |height| {
            vote(height, |vote| vote.int(2, 1))
        }),
        m("two rounds", Signed(|height| with_round(height, 5)), |height| {
            vote(height, |vote| vote.int(3, -1).int(3, 5))
        }),
        m("two types", Signed(plain), |height| vote(height, |vote| vote.int(1, 32).int(1, 1))),
        m(
            "two hashes",
            Signed(|height| {
                prevote_with(height, |vote| {
                    vote.block_id = BlockId::new(Some([3; 32]), 7, Some(PARTS));
                })
            }),
            |height| vote_for(height, &block().bytes(1, &[3; 32])),
        ),
        m("two hashes, the first one too long", Signed(plain), |height| {
            vote_for(height, &RawProto::new().bytes(1, &[3; 99]).raw(&block().0))
        }),
        m("two chains, the last one ours", Signed(plain), |height| {
            let request = RawProto::new().bytes(2, b"other-1").message(1, &prevote(height));
            RawProto::new().message(3, &request.bytes(2, CHAIN.as_bytes())).0
        }),
        m(
            "two chains, the first one ours",
            ErrorReply("this signer is configured for chain"),
            |height| {
                RawProto::new().message(3, &vote_request(&prevote(height)).bytes(2, b"other-1")).0
            },
        ),
        m("two seconds", Signed(|height| with_time(height, 5, 6)), |height| {
            vote_at(height, &time().int(1, 5))
        }),
    ]
}

/// Duplicate nested messages, which protobuf merges.
fn merged() -> Vec<Message> {
    let m = Message::new;
    vec![
        m("two votes", Signed(|height| with_round(height, 3)), |height| {
            let request =
                RawProto::new().message(1, &prevote(height)).message(1, &RawProto::new().int(3, 3));
            RawProto::new().message(3, &request.bytes(2, CHAIN.as_bytes())).0
        }),
        m("two block ids", Signed(plain), |height| {
            let parts = RawProto::new().message(2, &RawProto::new().int(1, 7).bytes(2, &PARTS));
            let vote = bare_vote(1, height).message(4, &RawProto::new().bytes(1, &HASH));
            vote_message(&vote.message(4, &parts).message(5, &time()))
        }),
        m("two part sets", Signed(|height| with_total(height, 9)), |height| {
            vote_for(height, &block().message(2, &RawProto::new().int(1, 9)))
        }),
        m("two times", Signed(plain), |height| {
            let vote = bare_vote(1, height).message(4, &block());
            let seconds = RawProto::new().int(1, SECONDS);
            vote_message(&vote.message(5, &seconds).message(5, &RawProto::new().int(2, NANOS)))
        }),
        m("a vote request in two parts", Signed(plain), |height| {
            let vote = RawProto::new().message(1, &prevote(height));
            let chain = RawProto::new().bytes(2, CHAIN.as_bytes());
            RawProto::new().message(3, &vote).message(3, &chain).0
        }),
        m("a ping, then a vote", Signed(plain), |height| [ping(), vote(height, |v| v)].concat()),
        m("a vote, then a ping", Pong, |height| [vote(height, |v| v), ping()].concat()),
        m(
            "a vote, then a proposal",
            Signed(|height| Fields::Proposal(proposal_fields(height))),
            |height| [vote(height, |v| v), proposal_message(&proposal(height))].concat(),
        ),
    ]
}

/// Vote extensions that are misplaced or oversized.
fn extensions() -> Vec<Message> {
    fn precommit(height: i64, extension: usize) -> Vec<u8> {
        let vote = bare_vote(2, height).message(4, &block()).message(5, &time());
        let request = vote_request(&vote.bytes(9, &vec![7; extension]));
        RawProto::new().message(3, &request.int(3, 1)).0
    }
    const UNEXPECTED: Expect = ErrorReply("unexpected vote extension");
    let m = Message::new;
    vec![
        m("an extension on a prevote", UNEXPECTED, |height| {
            vote(height, |vote| vote.bytes(9, b"extension"))
        }),
        m("an extension on a nil precommit", UNEXPECTED, |height| {
            vote_message(&bare_vote(2, height).message(5, &time()).bytes(9, b"extension"))
        }),
        m("an extension without replay protection", ErrorReply("replay protection"), |height| {
            let vote = bare_vote(2, height).message(4, &block()).message(5, &time());
            vote_message(&vote.bytes(11, b"extension"))
        }),
        m(
            "an extension that is not to be signed",
            Signed(|height| prevote_with(height, |vote| vote.kind = VoteKind::Precommit)),
            |height| precommit(height, 100),
        ),
        m("an extension of 2 MiB", Harmless, |height| {
            let vote = bare_vote(2, height).message(4, &block()).message(5, &time());
            vote_message(&vote.bytes(9, &vec![7; 2 << 20]))
        }),
    ]
}
