//! Builds the messages that the malicious cosigner sends.

use cosigner::frost::RawCommitment;
use cosigner::types::MemberId;
use cosigner_engine::protocol::{
    Declined, Message, PeerKnowledge, RecoveryBody, RequestId, SessionId, SigningSet, Standing,
};
use cosigner_net::peer;

use super::Bytes;
use super::keys::{ATTACKER, CHAIN, MEMBERS, commitment, incarnation, key, signed_incarnation};
use super::world::World;
use crate::support::driver::{SETUP, id};

/// The maximum number of commitments that are generated for one message.
const MAX_FRESH_COMMITMENTS: usize = 16;

#[derive(Default)]
pub struct Attacker {
    /// The number of commitments generated so far.
    commitments_made: u64,
    /// The number of the attacker's latest incarnation.
    own: u64,
}

impl Attacker {
    /// Decodes a message from the input and sends it. With `complete`, first fills in the values
    /// that the attacker knows.
    pub fn send_decoded(
        &mut self,
        world: &mut World,
        to: MemberId,
        complete: bool,
        bytes: &mut Bytes<'_>,
    ) {
        let length = bytes.word() & 0x3ff;
        let Some(mut message) = peer::fuzz_decode(bytes.take(length), &MEMBERS, id(ATTACKER))
        else {
            return;
        };
        if complete {
            self.complete(world, to, &mut message);
        }
        world.send_from_attacker(to, message);
    }

    /// Replays a message that either peer has sent to the attacker. The two lowest bits of
    /// `changes` give the number of bytes to corrupt, and the next bit fills in known values as
    /// `complete` does.
    pub fn replay(&mut self, world: &mut World, to: MemberId, bytes: &mut Bytes<'_>) {
        let index = bytes.word();
        let changes = bytes.byte();
        if world.heard().is_empty() {
            return;
        }

        let back = index % world.heard().len();
        let (_, message) = &world.heard()[world.heard().len() - 1 - back];
        let mut encoded = peer::fuzz_encode(message.clone()).expect("what was sent can be sent");

        for _ in 0..changes & 3 {
            let at = bytes.word() % encoded.len().max(1);
            let mask = bytes.byte();
            if let Some(byte) = encoded.get_mut(at) {
                *byte ^= mask;
            }
        }

        if let Some(mut message) = peer::fuzz_decode(&encoded, &MEMBERS, id(ATTACKER)) {
            if changes & 4 != 0 {
                self.complete(world, to, &mut message);
            }
            world.send_from_attacker(to, message);
        }
    }

    /// Announces a new incarnation, or claims that one is superseded. Of its peers, the attacker
    /// knows only the first incarnation.
    pub fn send_incarnation(&mut self, world: &mut World, to: MemberId, bits: u8) {
        let number = u64::from(bits >> 3);
        let message = match bits & 7 {
            0..=2 => {
                self.own = number;
                Message::AskRecovery(signed_incarnation(id(ATTACKER), number))
            }
            3 => Message::Superseded(signed_incarnation(id(u64::from(bits >> 3 & 1) + 1), 1)),
            4 => Message::Superseded(signed_incarnation(id(ATTACKER), number)),
            _ => Message::Standing(Standing {
                recorded: Vec::new(),
                incarnation: incarnation(id(ATTACKER), number),
                state_current: bits & 1 == 0,
                raft_generation: number,
            }),
        };
        world.send_from_attacker(to, message);
    }

    /// Replaces the fields that the fuzzer would have to guess with values that the attacker knows.
    fn complete(&mut self, world: &World, to: MemberId, message: &mut Message) {
        let key_id = key(to).id;
        match message {
            Message::ShareRequest(request) => {
                (request.chain, request.key, request.setup) = (CHAIN.clone(), key_id, SETUP);
                self.complete_sets(world, to, &mut request.sets);
            }
            Message::RawShareRequest(request) => {
                (request.chain, request.key, request.setup) = (CHAIN.clone(), key_id, SETUP);
                self.complete_sets(world, to, &mut request.sets);
            }
            Message::ApprovalRequest(ask) => {
                (ask.chain, ask.key, ask.setup) = (CHAIN.clone(), key_id, SETUP);
            }
            Message::Answer(answer) => self.complete_session(world, to, &mut answer.session),
            Message::RawAnswer(answer) => self.complete_session(world, to, &mut answer.session),
            Message::Commitments(list) => {
                list.truncate(MAX_FRESH_COMMITMENTS);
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
            Message::AskWatermark { chain, key } => (*chain, *key) = (CHAIN.clone(), key_id),
            Message::Watermark(report) => {
                (report.chain, report.key) = (CHAIN.clone(), key_id);
            }
            Message::RecoveryAnswer(answer) => {
                answer.asked = incarnation(to, 1);
                if let RecoveryBody::Given(PeerKnowledge { incarnation: own, .. }) =
                    &mut answer.body
                {
                    *own = incarnation(id(ATTACKER), self.own);
                }
            }
            _ => {}
        }
    }

    /// Fills in the signers' incarnations and commitments. The recipient gets a commitment that it
    /// has sent to the attacker, if there is one, and the other signers get fresh ones. The first
    /// byte of the fuzzer's value selects among the sent commitments, oldest first, so that
    /// repeating the byte reuses a nonce.
    fn complete_sets(&mut self, world: &World, to: MemberId, sets: &mut [SigningSet]) {
        let received = heard_from(world, to, |message| match message {
            Message::Commitments(list) => Some(list.clone()),
            _ => None,
        });
        let received: Vec<_> = received.into_iter().rev().flatten().collect();

        for (&member, signer) in sets.iter_mut().flat_map(|set| &mut set.signers) {
            let number = if member == id(ATTACKER) { self.own.max(1) } else { 1 };
            signer.incarnation = incarnation(member, number);
            let which = signer.commitment.0[0];
            signer.commitment = match pick(&received, which.into()) {
                Some(received) if member == to => received,
                _ => self.fresh(),
            };
        }
    }

    fn complete_session(&self, world: &World, to: MemberId, session: &mut SessionId) {
        let known = heard_from(world, to, |message| match message {
            Message::ShareRequest(request) => Some(request.session),
            Message::RawShareRequest(request) => Some(request.session),
            _ => None,
        });
        if let Some(known) = pick(&known, session.0[0].into()) {
            *session = known;
        }
    }

    fn fresh(&mut self) -> RawCommitment {
        self.commitments_made += 1;
        commitment(self.commitments_made)
    }
}

/// Extracts values from the messages that `member` has sent to the attacker, newest first.
fn heard_from<T>(
    world: &World,
    member: MemberId,
    extract: impl Fn(&Message) -> Option<T>,
) -> Vec<T> {
    let heard = world.heard().iter().rev().filter(|(from, _)| *from == member);
    heard.filter_map(|(_, message)| extract(message)).collect()
}

fn pick<T: Clone>(items: &[T], which: u64) -> Option<T> {
    let count = u64::try_from(items.len()).ok().filter(|&count| count > 0)?;
    items.get(usize::try_from(which % count).ok()?).cloned()
}
