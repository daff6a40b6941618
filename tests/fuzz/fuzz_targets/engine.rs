//! A member that cheats, towards two others that do not: whatever it says and whenever, each of them gives
//! for one content at each height, round and step, what validators get verifies, and when its links are down
//! the two sign what is next.
//!
//! The input is a list of events: a byte says which, the next ones its details. Bytes of the cheat are
//! taken as a link takes them; so that they get far, the nonces, sessions and numbers in them can be
//! replaced by those that it has been told.

mod keys;
mod oracle;
mod say;
#[path = "../../support/starts.rs"]
mod starts;
mod world;

use std::time::Duration;

use cosigner::privval::{BlockId, Extension, Fields, Proposal, RawMessage, Vote, VoteKind};
use cosigner::signing::Verdict;
use cosigner::types::{Height, MemberId, Round, Timestamp};

use keys::{CHEAT, id};
use oracle::Asked;
use say::Mouth;
use world::{FLOOR, World, honest};

/// Most events of one execution.
const MOST_EVENTS: usize = 96;

/// The input, from its front.
pub struct Bytes<'a>(&'a [u8]);

impl<'a> Bytes<'a> {
    fn next(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    /// 0 where there is nothing left.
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
    let (mut world, mut mouth, mut bytes) = (World::new(), Mouth::default(), Bytes(bytes));
    let mut height = FLOOR + 1;
    for _ in 0..MOST_EVENTS {
        let Some(event) = bytes.next() else { break };
        happens(&mut world, &mut mouth, &mut height, event, &mut bytes);
        world.run();
    }
    end(world);
}

/// Bit 7 of an event says at whom.
fn happens(
    world: &mut World,
    mouth: &mut Mouth,
    height: &mut i64,
    event: u8,
    bytes: &mut Bytes<'_>,
) {
    let at = honest()[usize::from(event >> 7)];
    match event & 0x0f {
        0..=3 => mouth.say(world, at, event & 0x40 == 0, bytes),
        4 | 5 => mouth.say_again(world, at, bytes),
        6 => mouth.say_of_lives(world, at, bytes.byte()),
        7 | 8 => {
            let how = bytes.byte();
            *height += i64::from(how & 1);
            world.ask(at, asked(*height, how));
        }
        9 => {
            let times = [1, 5, 20, 60, 260, 500, 1000, 3000];
            world.pass(Duration::from_millis(times[usize::from(bytes.byte() & 7)]));
        }
        10 if world.is_up(at) => world.cheat_down(at),
        10 => world.cheat_up(at, bytes.byte().into()),
        11 => {
            let leader = u64::from(bytes.byte() & 3);
            world.lead(at, (leader > 0).then(|| id(leader)));
        }
        12 => world.set_slow(at, event & 0x40 == 0),
        13 => {
            world.one_write(at);
        }
        14 => world.is_held = event & 0x40 == 0,
        _ => {
            world.one_message();
            world.idle(at, 2);
        }
    }
}

/// What a validator may ask for.
fn asked(height: i64, how: u8) -> Asked {
    let block = (how >> 1) & 3;
    match (how >> 3) & 7 {
        0..=2 => vote(VoteKind::Prevote, height, block, how),
        3..=5 => vote(VoteKind::Precommit, height, block, how),
        6 => {
            let height = Height::new(height).unwrap();
            let (round, pol_round) = (round(how), -1);
            let (block_id, timestamp) = (block_id(block), timestamp(how));
            let proposal = Proposal { height, round, pol_round, block_id, timestamp };
            Asked::Vote { fields: Fields::Proposal(proposal), extension: None }
        }
        _ => Asked::Raw(RawMessage::Plain(vec![b'r'; 8 + usize::from(block)])),
    }
}

fn vote(kind: VoteKind, height: i64, block: u8, how: u8) -> Asked {
    let height = Height::new(height).unwrap();
    let (block_id, timestamp) = (block_id(block), timestamp(how));
    let fields = Fields::Vote(Vote { kind, height, round: round(how), block_id, timestamp });
    let extension = fields.may_carry_extension() && how & 0x08 == 0;
    Asked::Vote { fields, extension: extension.then(|| Extension::new(vec![block; 40])) }
}

fn block_id(block: u8) -> Option<BlockId> {
    let hash = Some([block; 32]);
    (block != 0).then_some(BlockId { hash, parts_total: 1, parts_hash: hash })
}

fn round(how: u8) -> Round {
    Round::new(i32::from(how >> 7)).unwrap()
}

fn timestamp(how: u8) -> Timestamp {
    Timestamp::new(1_700_000_000 + i64::from(how & 0x40), 0).unwrap()
}

/// The cheat is gone, disks and links are well again.
fn end(mut world: World) {
    world.is_held = false;
    for at in honest() {
        world.set_slow(at, false);
        world.cheat_down(at);
        world.lead(at, Some(id(1)));
    }
    world.pass(Duration::from_secs(12));
    assert_eq!(world.open(), 0, "requests without an answer");
    let highest = world.highest();
    for (above, at) in [(1, honest()[0]), (2, honest()[1])] {
        world.idle(at, 4);
        // The cheat may have led one of them ahead as far as a height may jump.
        if world.may_all_rise_to(highest + above) {
            signs(&mut world, at, highest + above);
        }
    }
}

fn signs(world: &mut World, at: MemberId, height: i64) {
    let ticket = world.ask(at, vote(VoteKind::Precommit, height, 1, 0));
    world.pass(Duration::from_secs(1));
    let verdict = world.verdict(ticket);
    let is_signed = matches!(verdict, Some(Verdict::Signed(_) | Verdict::Repeated(_)));
    assert!(is_signed, "{at} without member {CHEAT} at {height}: {verdict:?}");
}
