//! A second chain with the same key, as an Interchain Security consumer has. It has its own shares and
//! watermark file, and uses the engines, nonces, boot records and state recovery of the first chain.
//!
//! It is asked for random blocks at the first chain's heights, so any state that the chains share
//! by mistake shows as a conflict, an invalid signature or a denied vote.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use cosigner::privval::{Fields, sign_bytes};
use cosigner::types::{ChainId, Height};
use cosigner_engine::signing::{Conclusion, Effect, Input, SignVerdict};

use super::checks::is_above;
use super::keys::sign_approved;
use super::liveness::LIVENESS_TIMEOUT;
use super::log_capture::Release;
use super::oracle::content_hash;
use super::plan::{MS, Micros};
use super::validators::{fields, prevote};
use super::world::{Pid, World};

pub static CONSUMER: LazyLock<ChainId> = LazyLock::new(|| ChainId::new("consumer-1").unwrap());

#[derive(Default)]
pub struct ConsumerNode {
    requests: BTreeMap<u64, Fields>,
    highest_asked: i64,
    highest_signed: i64,
}

impl World {
    /// Asks any cosigner for a random block at the height and round of the first chain's request.
    pub fn ask_consumer_beside(&mut self, request: &Fields) {
        let [step, block] = [0, 1].map(|_| self.rng.pick(&[0, 1, 2]));
        let (hrs, time) = (request.hrs(), self.request_time());
        if hrs.height.get() <= self.validators.highest {
            self.ask_consumer(fields(hrs.height, hrs.round, step, block, time));
        }
    }

    fn ask_consumer(&mut self, fields: Fields) {
        let Some(pid) = self.random_process() else { return };
        let ticket = self.validators.next_ticket;
        self.validators.next_ticket += 1;
        self.consumer.highest_asked = self.consumer.highest_asked.max(fields.hrs().height.get());
        self.consumer.requests.insert(ticket, fields.clone());
        self.input(pid, Input::Ask { ticket, chain: CONSUMER.clone(), fields, extension: None });
    }

    /// Executes an effect that concerns the consumer, and returns any other.
    pub fn execute_consumer_effect(&mut self, pid: Pid, effect: Effect) -> Option<Effect> {
        match effect {
            Effect::UseKey { chain, approved } if chain == *CONSUMER => {
                let result = Ok(sign_approved(&approved));
                self.run_after(MS, move |world| world.input(pid, Input::KeyUsed { chain, result }));
            }
            Effect::Reply(reply) if self.consumer.requests.contains_key(&reply.ticket) => {
                self.check_consumer_reply(&reply)
            }
            // Raft may never deliver an entry.
            Effect::Replicate(settled) if settled.chain == *CONSUMER => {}
            other => return Some(other),
        }
        None
    }

    pub fn check_consumer_release(&mut self, pid: Pid, release: &Release) {
        let Release { hrs, content, session, set, .. } = release;
        let place = format!("{hrs} of the consumer");
        let durable = self.processes[&pid].disk.durable(&CONSUMER);
        if durable.is_none_or(|durable| is_above(hrs, &durable.to_string())) {
            self.report_violation(
                "a share is released only after its write (I3)",
                Some(place.clone()),
            );
        }

        let member = self.processes[&pid].member;
        self.oracle.released.insert((pid, session.clone(), *set));
        let mut result = self.oracle.record_approval(member, &place, content, session);
        if !self.initial_key.is_whole() && !self.plan.is_bls() {
            result = result.and(self.oracle.record_nonce_use((pid, member), session, *set));
        }
        self.report_if_violated(result, &place);
    }

    fn check_consumer_reply(&mut self, reply: &Conclusion) {
        let request = self.consumer.requests.remove(&reply.ticket).unwrap();
        let (SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = &reply.verdict else {
            return;
        };
        self.stats.consumer_votes += 1;
        self.consumer.highest_signed = self.consumer.highest_signed.max(request.hrs().height.get());

        let place = format!("{} of the consumer", request.hrs());
        let bytes = sign_bytes(&CONSUMER, &request.with_timestamp(signed.timestamp));
        let result = if self.initial_key.key.verifier.accepts(&bytes, &signed.signature) {
            self.oracle.record_signature(&place, &content_hash(&request))
        } else {
            Err("every signature that is given verifies (I5)".to_owned())
        };
        self.report_if_violated(result, &place);
    }

    /// Ends the schedule once the consumer signs its next height, which the first chain has passed.
    pub fn check_consumer_is_live(&mut self) {
        self.ask_consumer_until(self.consumer.highest_asked + 1, self.now + LIVENESS_TIMEOUT);
    }

    fn ask_consumer_until(&mut self, height: i64, deadline: Micros) {
        if self.consumer.highest_signed == height {
            self.done = true;
        } else if self.now > deadline {
            self.report_violation("the consumer signs below the first chain's watermark", None);
        } else {
            self.ask_consumer(prevote(Height::new(height).unwrap(), 2, 0));
            self.run_after(100 * MS, move |world| world.ask_consumer_until(height, deadline));
        }
    }
}
