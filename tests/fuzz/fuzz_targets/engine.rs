//! Runs one malicious cosigner against two honest engines. Regardless of what it sends, each honest
//! cosigner must release shares for only one content at each height, round and step, and every
//! signature that a node receives must verify. Once the malicious cosigner is disconnected, the
//! other two must sign the next height.
//!
//! The input is a list of events: one byte selects the event, and the following bytes are its
//! parameters. The malicious cosigner's bytes are decoded as on a real link. To reach deeper code,
//! the nonces, sessions and numbers in them can be replaced with ones that it has received.

mod attacker;
mod keys;
mod oracle;
mod world;

use std::time::Duration;

use cosigner::privval::{BlockId, Extension, Fields, Proposal, RawMessage, Vote, VoteKind};
use cosigner::types::{Height, MemberId, Round, Timestamp};
use cosigner_engine::signing::SignVerdict;

use crate::support::driver::id;
use attacker::Attacker;
use keys::ATTACKER;
use oracle::NodeRequest;
use world::{FLOOR, World, honest};

/// The maximum number of events in one execution.
const MAX_EVENTS: usize = 96;

/// The unread part of the input.
pub struct Bytes<'a>(&'a [u8]);

impl<'a> Bytes<'a> {
    fn next(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    /// The next byte, or 0 at the end of the input.
    fn byte(&mut self) -> u8 {
        self.next().unwrap_or(0)
    }

    fn word(&mut self) -> usize {
        usize::from(u16::from_le_bytes([self.byte(), self.byte()]))
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        taken
    }
}

pub fn run(bytes: &[u8]) {
    oracle::listen();
    let mut world = World::new();
    let mut attacker = Attacker::default();
    let mut bytes = Bytes(bytes);
    let mut height = FLOOR + 1;

    for _ in 0..MAX_EVENTS {
        let Some(event) = bytes.next() else { break };
        apply_event(&mut world, &mut attacker, &mut height, event, &mut bytes);
        world.run();
    }

    check_liveness(world);
}

/// Applies one event. Bits 0 to 3 select its kind, bit 6 is a flag for some kinds, and bit 7
/// selects the honest cosigner that it affects.
fn apply_event(
    world: &mut World,
    attacker: &mut Attacker,
    height: &mut i64,
    event: u8,
    bytes: &mut Bytes<'_>,
) {
    let at = honest()[usize::from(event >> 7)];
    match event & 0x0f {
        0..=3 => attacker.send_decoded(world, at, event & 0x40 == 0, bytes),
        4 | 5 => attacker.replay(world, at, bytes),
        6 => attacker.send_incarnation(world, at, bytes.byte()),
        7 | 8 => {
            let bits = bytes.byte();
            *height += i64::from(bits & 1);
            world.ask(at, request(*height, bits));
        }
        9 => {
            let times = [1, 5, 20, 60, 260, 500, 1000, 3000];
            world.advance_clock(Duration::from_millis(times[usize::from(bytes.byte() & 7)]));
        }
        10 if world.is_up(at) => world.disconnect_attacker(at),
        10 => world.connect_attacker(at, bytes.byte().into()),
        11 => {
            let leader = u64::from(bytes.byte() & 3);
            world.lead(at, (leader > 0).then(|| id(leader)));
        }
        12 => world.set_slow(at, event & 0x40 == 0),
        13 => world.finish_write(at),
        14 => world.set_held(event & 0x40 == 0),
        _ => {
            world.deliver_message();
            world.idle(at, 2);
        }
    }
}

/// Derives a node's request from one input byte. Bits 1 and 2 select the block (0 is nil), bits 3
/// to 5 the kind of request, bit 6 the timestamp, and bit 7 the round. The caller uses bit 0 to
/// advance the height.
fn request(height: i64, bits: u8) -> NodeRequest {
    let block = (bits >> 1) & 3;
    match (bits >> 3) & 7 {
        0..=2 => vote(VoteKind::Prevote, height, block, bits),
        3..=5 => vote(VoteKind::Precommit, height, block, bits),
        6 => {
            let height = Height::new(height).unwrap();
            let round = round(bits);
            let pol_round = -1;
            let block_id = block_id(block);
            let timestamp = timestamp(bits);
            let proposal = Proposal { height, round, pol_round, block_id, timestamp };
            NodeRequest::Vote { fields: Fields::Proposal(proposal), extension: None }
        }
        _ => NodeRequest::Raw(RawMessage::Plain(vec![b'r'; 8 + usize::from(block)])),
    }
}

fn vote(kind: VoteKind, height: i64, block: u8, bits: u8) -> NodeRequest {
    let height = Height::new(height).unwrap();
    let block_id = block_id(block);
    let timestamp = timestamp(bits);
    let fields = Fields::Vote(Vote { kind, height, round: round(bits), block_id, timestamp });
    let extension = fields.may_carry_extension() && bits & 0x08 == 0;
    NodeRequest::Vote { fields, extension: extension.then(|| Extension::new(vec![block; 40])) }
}

fn block_id(block: u8) -> Option<BlockId> {
    let hash = Some([block; 32]);
    (block != 0).then_some(BlockId { hash, parts_total: 1, parts_hash: hash })
}

fn round(bits: u8) -> Round {
    Round::new(i32::from(bits >> 7)).unwrap()
}

fn timestamp(bits: u8) -> Timestamp {
    Timestamp::new(1_700_000_000 + i64::from(bits & 0x40), 0).unwrap()
}

/// Disconnects the malicious cosigner, restores disks and links, and checks that signing continues.
fn check_liveness(mut world: World) {
    world.set_held(false);
    for at in honest() {
        world.set_slow(at, false);
        world.disconnect_attacker(at);
        world.lead(at, Some(id(1)));
    }
    world.advance_clock(Duration::from_secs(12));
    assert_eq!(world.unanswered_requests(), 0, "requests without an answer");

    let highest = world.highest();
    for (above, at) in [(1, honest()[0]), (2, honest()[1])] {
        world.idle(at, 4);
        // The malicious cosigner may have advanced one of the two by the largest permitted height
        // jump.
        if world.may_all_rise_to(highest + above) {
            assert_signs(&mut world, at, highest + above);
        }
    }
}

fn assert_signs(world: &mut World, at: MemberId, height: i64) {
    let ticket = world.ask(at, vote(VoteKind::Precommit, height, 1, 0));
    world.advance_clock(Duration::from_secs(1));
    let verdict = world.verdict(ticket);
    let is_signed = matches!(verdict, Some(SignVerdict::Signed(_) | SignVerdict::Repeated(_)));
    assert!(is_signed, "{at} without member {ATTACKER} at {height}: {verdict:?}");
}
