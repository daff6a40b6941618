//! What the cheat says.

use cosigner::frost::RawCommitment;
use cosigner::peer::{self};
use cosigner::protocol::{
    Declined, Message, RecoveryBody, RequestId, SessionId, SigningSet, Standing,
};
use cosigner::types::{MemberId, SetupHash};

use super::Bytes;
use super::keys::{CHAIN, CHEAT, MEMBERS, commitment, id, incarnation, key, signed_incarnation};
use super::world::World;

/// Commitments of one message that are made anew.
const MOST_FRESH: usize = 16;

#[derive(Default)]
pub struct Mouth {
    /// Pairs of points that were made for it.
    made: u64,
    /// The incarnation that it has begun last.
    own: u64,
}

impl Mouth {
    /// Whatever the bytes are, as they are or with what the cheat knows in their place.
    pub fn say(&mut self, world: &mut World, to: MemberId, complete: bool, bytes: &mut Bytes<'_>) {
        let length = bytes.word() & 0x3ff;
        let Some(mut message) = peer::fuzz_decode(bytes.take(length), &MEMBERS, id(CHEAT)) else {
            return;
        };
        if complete {
            self.complete(world, to, &mut message);
        }
        world.say(to, message);
    }

    /// Something that it has heard, from whomever, perhaps with bytes changed.
    pub fn say_again(&mut self, world: &mut World, to: MemberId, bytes: &mut Bytes<'_>) {
        let (index, changes) = (bytes.word(), bytes.byte());
        if world.heard.is_empty() {
            return;
        }
        let back = index % world.heard.len();
        let (_, message) = &world.heard[world.heard.len() - 1 - back];
        let mut encoded = peer::fuzz_encode(message.clone()).expect("what was sent can be sent");
        for _ in 0..changes & 3 {
            let (at, by) = (bytes.word() % encoded.len().max(1), bytes.byte());
            if let Some(byte) = encoded.get_mut(at) {
                *byte ^= by;
            }
        }
        if let Some(mut message) = peer::fuzz_decode(&encoded, &MEMBERS, id(CHEAT)) {
            if changes & 4 != 0 {
                self.complete(world, to, &mut message);
            }
            world.say(to, message);
        }
    }

    /// It begins anew, or says who else has: of the others it has no more than their first incarnation.
    pub fn say_of_lives(&mut self, world: &mut World, to: MemberId, how: u8) {
        let number = u64::from(how >> 3);
        let message = match how & 7 {
            0..=2 => {
                self.own = number;
                Message::AskRecovery(signed_incarnation(id(CHEAT), number))
            }
            3 => Message::Superseded(signed_incarnation(id(u64::from(how >> 3 & 1) + 1), 1)),
            4 => Message::Superseded(signed_incarnation(id(CHEAT), number)),
            _ => Message::Standing(Standing {
                recorded: Vec::new(),
                incarnation: incarnation(id(CHEAT), number),
                state_current: how & 1 == 0,
                raft_generation: number,
            }),
        };
        world.say(to, message);
    }

    /// Puts what the cheat knows into the place of what it would have to guess.
    fn complete(&mut self, world: &World, to: MemberId, message: &mut Message) {
        let (its_key, setup) = (key(to).id, SetupHash([1; 32]));
        match message {
            Message::ShareRequest(order) => {
                (order.chain, order.key, order.setup) = (CHAIN.clone(), its_key, setup);
                self.complete_sets(world, to, &mut order.sets);
            }
            Message::RawShareRequest(order) => {
                (order.chain, order.key, order.setup) = (CHAIN.clone(), its_key, setup);
                self.complete_sets(world, to, &mut order.sets);
            }
            Message::ApprovalRequest(ask) => {
                (ask.chain, ask.key, ask.setup) = (CHAIN.clone(), its_key, setup);
            }
            Message::Answer(answer) => self.complete_session(world, to, &mut answer.session),
            Message::RawAnswer(answer) => self.complete_session(world, to, &mut answer.session),
            Message::Commitments(list) => {
                list.truncate(MOST_FRESH);
                for commitment in list {
                    *commitment = self.fresh();
                }
            }
            Message::Forward(forward) => forward.chain = CHAIN.clone(),
            Message::Forwarded(forwarded) => {
                let ids = heard_from(world, to, |message| match message {
                    Message::Forward(forward) => Some(forward.id),
                    _ => None,
                });
                let RequestId(index) = forwarded.id;
                if let Some(id) = pick(&ids, index) {
                    forwarded.id = id;
                }
                if let Err(Declined::NotLeader(Some(leader))) = &mut forwarded.outcome {
                    *leader = id(index % 3 + 1);
                }
            }
            Message::AskWatermark { chain, key } => (*chain, *key) = (CHAIN.clone(), its_key),
            Message::Watermark(report) => {
                (report.chain, report.key) = (CHAIN.clone(), its_key);
            }
            Message::RecoveryAnswer(answer) => {
                answer.asked = incarnation(to, 1);
                if let RecoveryBody::Given { incarnation: own, .. } = &mut answer.body {
                    *own = incarnation(id(CHEAT), self.own);
                }
            }
            _ => {}
        }
    }

    /// Each signer's own nonce, if it was ever told; the byte that stands there says which, the oldest first, so
    /// that what is named twice is the same.
    fn complete_sets(&mut self, world: &World, to: MemberId, sets: &mut [SigningSet]) {
        let told = heard_from(world, to, |message| match message {
            Message::Commitments(list) => Some(list.clone()),
            _ => None,
        });
        let told: Vec<_> = told.into_iter().rev().flatten().collect();
        for (&member, signer) in sets.iter_mut().flat_map(|set| &mut set.signers) {
            let number = if member == id(CHEAT) { self.own.max(1) } else { 1 };
            signer.incarnation = incarnation(member, number);
            let which = signer.commitment.0[0];
            signer.commitment = match pick(&told, which.into()) {
                Some(told) if member == to => told,
                _ => self.fresh(),
            };
        }
    }

    fn complete_session(&self, world: &World, to: MemberId, session: &mut SessionId) {
        let known = heard_from(world, to, |message| match message {
            Message::ShareRequest(order) => Some(order.session),
            Message::RawShareRequest(order) => Some(order.session),
            _ => None,
        });
        if let Some(known) = pick(&known, session.0[0].into()) {
            *session = known;
        }
    }

    fn fresh(&mut self) -> RawCommitment {
        self.made += 1;
        commitment(self.made)
    }
}

/// Newest first.
fn heard_from<T>(world: &World, member: MemberId, what: impl Fn(&Message) -> Option<T>) -> Vec<T> {
    let heard = world.heard.iter().rev().filter(|(from, _)| *from == member);
    heard.filter_map(|(_, message)| what(message)).collect()
}

fn pick<T: Clone>(of: &[T], which: u64) -> Option<T> {
    let count = u64::try_from(of.len()).ok().filter(|&count| count > 0)?;
    of.get(usize::try_from(which % count).ok()?).cloned()
}
