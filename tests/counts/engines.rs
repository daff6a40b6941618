//! Runs three engines in one thread, and counts the messages and allocations of a vote.

use std::collections::BTreeMap;

use allocation_counter::measure;
use cosigner::types::{Algorithm, ChainId, MemberId};
use cosigner::watermark::Record;
use cosigner_engine::protocol::{Identity, Message, SignedIncarnation};
use cosigner_engine::signing::{Effect, KEEP_OPEN, SignVerdict};
use support::driver::{Driver, Observer, Process, SECRET, START_TIME, SimCosigner, id, split_keys};
use support::mock_node::{Kind, NodeRequest};

/// The member ID of the leader.
pub const LEADER: u64 = 1;

/// The cost of one vote.
pub struct VoteCost {
    /// The messages that were sent until the node had its reply.
    pub messages: Vec<String>,
    /// Allocations in the leader's engine.
    pub leader_allocations: u64,
    /// Allocations in the other engines.
    pub follower_allocations: u64,
}

/// A 2-of-3 cluster whose clock stands still.
pub struct Engines(Driver<Counter>);

/// The counts since the last request.
#[derive(Default)]
struct Counter {
    allocations: BTreeMap<MemberId, u64>,
    messages: Vec<String>,
    has_replied: bool,
}

impl Observer for Counter {
    fn around_engine(&mut self, seat: MemberId, call: impl FnOnce()) {
        let counted = measure(call);
        *self.allocations.entry(seat).or_default() += counted.count_total;
    }

    fn on_effects(&mut self, _: &SimCosigner, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Send { message, .. } if !self.has_replied => {
                    self.messages.push(name(message));
                }
                Effect::Reply(_) => self.has_replied = true,
                _ => {}
            }
        }
    }
}

impl Engines {
    /// Creates three engines that are connected to each other and have a leader.
    pub fn connected() -> Self {
        let chain = ChainId::new("counted-1").unwrap();
        let keys = split_keys(&chain, Algorithm::Ed25519, &SECRET, (2, 3));
        let processes = keys.into_iter().map(|(me, key)| Process {
            give_up_after: None,
            keep_open: KEEP_OPEN,
            ..Process::new(me, key, &Record::never_signed(START_TIME))
        });

        let mut engines = Self(Driver::start(processes, |member, incarnation| {
            SignedIncarnation::sign(&Identity::generate().unwrap(), member, incarnation).unwrap()
        }));
        engines.0.link_all();
        engines.settle();
        engines.0.set_leader(Some(id(LEADER)));
        engines
    }

    /// Has the node of `member` request a prevote.
    pub fn vote(&mut self, member: u64, height: i64) -> VoteCost {
        self.settle();
        let driver = &mut self.0;
        driver.observer = Counter::default();

        let fields = NodeRequest::new(Kind::Prevote, height, [9; 32]).fields;
        let ticket = driver.ask_for(id(member), fields, None);
        while !driver.observer.has_replied && driver.step() {}
        let verdict = driver.reply(id(member), ticket).map(|reply| reply.verdict);
        assert!(matches!(verdict, Some(SignVerdict::Signed(_))), "{verdict:?}");

        let Counter { mut allocations, messages, .. } = std::mem::take(&mut driver.observer);
        let leader_allocations = allocations.remove(&id(LEADER)).unwrap();
        VoteCost { messages, leader_allocations, follower_allocations: allocations.values().sum() }
    }

    /// Delivers all messages, and lets every engine prepare its nonces and fetch its peers'
    /// commitments.
    fn settle(&mut self) {
        let mut is_busy = true;
        while is_busy {
            self.0.run();
            is_busy = false;
            for seat in self.0.seats() {
                is_busy |= self.0.idle(seat);
            }
        }
    }
}

/// The name of a message's variant, such as `ShareRequest` or `Answer`.
fn name(message: &Message) -> String {
    let text = format!("{message:?}");
    text.split(['(', ' ']).next().unwrap_or_default().to_owned()
}
