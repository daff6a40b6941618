//! The cluster that the engine fuzzer attacks: the engines of the honest cosigners 1 and 2, run by
//! `tests/support/src/driver`, and their links to the attacker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cosigner::types::{Height, MemberId, UnixMillis};
use cosigner::watermark::{JumpLimit, Record};
use cosigner_engine::protocol::{LinkId, Message, SettledSignature};
use cosigner_engine::signing::{Effect, Input, SignVerdict};

use super::keys::{ATTACKER, incarnation, key, sign_incarnation};
use super::oracle::{NodeRequest, Oracle, take_released_shares};
use crate::support::driver::{
    Driver, Observer, Process, START_TIME, SimCosigner, id, link, seat_behind,
};

/// Nothing is signed at or below this height.
pub const FLOOR: i64 = 1000;
/// The maximum number of effects that an engine may produce for one input.
const MAX_EFFECTS: usize = 256;
/// The maximum number of internal steps after one input, and of timers in one clock advance.
const MAX_STEPS: usize = 4000;
/// The maximum number of messages to the attacker that are kept for replay.
const MAX_HEARD: usize = 256;

pub struct World {
    driver: Driver<EffectChecker>,
    /// Each honest cosigner's link to the attacker, while it is up.
    attacker_links: BTreeMap<MemberId, LinkId>,
    attacker_connections: u64,
    /// The unanswered requests, by cosigner and ticket.
    asked: BTreeMap<(MemberId, u64), NodeRequest>,
    verdicts: BTreeMap<u64, SignVerdict>,
}

/// Shows every effect to the oracle, collects what the attacker receives, and stands in for Raft.
#[derive(Default)]
struct EffectChecker {
    oracle: Oracle,
    heard: Vec<(MemberId, Message)>,
    replicas: Vec<Arc<Mutex<Option<SettledSignature>>>>,
}

pub fn honest() -> [MemberId; 2] {
    [id(1), id(2)]
}

impl World {
    /// Creates a connected cluster that has exchanged some nonces and is led by member 1.
    pub fn new() -> Self {
        let record = Record::floor(Height::new(FLOOR).unwrap(), START_TIME);
        let processes = honest().map(|me| Process::new(me, Arc::clone(key(me)), &record));
        let mut driver = Driver::<EffectChecker>::start(processes, sign_incarnation);
        driver.max_effects = MAX_EFFECTS;
        driver.max_steps = MAX_STEPS;
        driver.observer.replicas = honest().map(|me| Arc::clone(&driver.at(me).replica)).into();
        driver.link_all();

        let mut world = Self {
            driver,
            attacker_links: BTreeMap::new(),
            attacker_connections: 0,
            asked: BTreeMap::new(),
            verdicts: BTreeMap::new(),
        };
        for at in honest() {
            world.connect_attacker(at, 1);
        }
        for at in honest() {
            world.lead(at, Some(id(1)));
            world.idle(at, 4);
        }
        world.run();
        world
    }

    /// Connects the attacker in its incarnation `number`, on a link with a new ID.
    pub fn connect_attacker(&mut self, at: MemberId, number: u64) {
        self.attacker_connections += 1;
        let peer = id(ATTACKER);
        let link = LinkId(self.attacker_connections * 1000 + link(at, peer).0);
        self.attacker_links.insert(at, link);
        self.driver.input(at, Input::Up { peer, link, incarnation: incarnation(peer, number) });
    }

    pub fn disconnect_attacker(&mut self, at: MemberId) {
        if let Some(link) = self.attacker_links.remove(&at) {
            self.driver.input(at, Input::Down { peer: id(ATTACKER), link });
        }
    }

    pub fn is_up(&self, at: MemberId) -> bool {
        self.attacker_links.contains_key(&at)
    }

    /// Delivers a message from the attacker, if its link is up.
    pub fn send_from_attacker(&mut self, to: MemberId, message: Message) {
        let Some(&link) = self.attacker_links.get(&to) else { return };
        self.driver.observer.oracle.record_share_request(link, &message);
        self.driver.input(to, Input::Message { peer: id(ATTACKER), link, message });
    }

    /// The messages that the honest cosigners have sent to the attacker, each with its sender.
    pub fn heard(&self) -> &[(MemberId, Message)] {
        &self.driver.observer.heard
    }

    pub fn ask(&mut self, at: MemberId, asked: NodeRequest) -> u64 {
        let ticket = match &asked {
            NodeRequest::Vote { fields, extension } => {
                self.driver.ask_for(at, fields.clone(), extension.clone())
            }
            NodeRequest::Raw(message) => self.driver.ask_raw(at, message.clone()),
        };
        self.asked.insert((at, ticket), asked);
        ticket
    }

    pub fn verdict(&self, ticket: u64) -> Option<&SignVerdict> {
        self.verdicts.get(&ticket)
    }

    pub fn unanswered_requests(&self) -> usize {
        self.asked.len()
    }

    pub fn lead(&mut self, at: MemberId, leader: Option<MemberId>) {
        self.driver.input(at, Input::Leader(leader));
    }

    /// Stalls or resumes a cosigner's watermark writes.
    pub fn set_slow(&mut self, at: MemberId, is_slow: bool) {
        self.driver.at(at).slow_watermark_writes = is_slow;
    }

    /// Finishes one stalled write, if there is any.
    pub fn finish_write(&mut self, at: MemberId) {
        self.driver.complete_watermark_write(at);
    }

    /// Holds back or releases the messages between members 1 and 2.
    pub fn set_held(&mut self, is_held: bool) {
        if is_held {
            self.driver.unresponsive.extend(honest());
        } else {
            self.driver.unresponsive.clear();
            self.driver.wire.extend(self.driver.held.drain(..));
        }
    }

    /// Delivers the oldest held message, if there is any.
    pub fn deliver_message(&mut self) {
        if !self.driver.held.is_empty() {
            let (from, to, message) = self.driver.held.remove(0);
            self.driver.deliver(from, to, message);
        }
    }

    /// Lets an engine do up to `steps` pieces of idle work.
    pub fn idle(&mut self, at: MemberId, steps: usize) {
        for _ in 0..steps {
            self.driver.idle(at);
        }
    }

    /// The highest height that either cosigner has agreed to sign.
    pub fn highest(&self) -> i64 {
        self.records().filter_map(Record::hrs).map(|hrs| hrs.height.get()).max().unwrap()
    }

    /// Whether the height jump limit lets both cosigners sign at this height.
    pub fn may_all_rise_to(&self, height: i64) -> bool {
        let height = Height::new(height).unwrap();
        let wall = self.driver.wall;
        self.records().all(|record| record.allows_rise_to(height, wall, JumpLimit::default()))
    }

    fn records(&self) -> impl Iterator<Item = &Record> {
        self.driver.cosigners.values().map(|cosigner| cosigner.file.record())
    }

    /// Runs until no task, write or message can make progress.
    pub fn run(&mut self) {
        self.driver.run();
        self.check_replies();
    }

    /// Advances both clocks by `time`, and fires each timer in order.
    pub fn advance_clock(&mut self, time: Duration) {
        let end = UnixMillis(self.driver.wall.0 + u64::try_from(time.as_millis()).unwrap());
        self.driver.advance(time);
        self.driver.wall = end;
        self.check_replies();
    }

    fn check_replies(&mut self) {
        let oracle = &mut self.driver.observer.oracle;
        for (&at, cosigner) in &mut self.driver.cosigners {
            let mut request = |ticket| self.asked.remove(&(at, ticket)).expect("one answer each");
            for reply in cosigner.replies.drain(..) {
                oracle.check_reply(&request(reply.ticket), &reply.verdict);
                self.verdicts.insert(reply.ticket, reply.verdict);
            }
            for reply in cosigner.raw_replies.drain(..) {
                oracle.check_raw_reply(&request(reply.ticket), &reply.verdict);
            }
        }
    }
}

impl Observer for EffectChecker {
    fn on_effects(&mut self, cosigner: &SimCosigner, effects: &[Effect]) {
        let durable = cosigner.file.record().hrs();
        for share in take_released_shares() {
            self.oracle.check_released_share(cosigner.member, &share, durable);
        }
        for effect in effects {
            self.check_effect(cosigner.member, effect);
        }
    }
}

impl EffectChecker {
    fn check_effect(&mut self, at: MemberId, effect: &Effect) {
        match effect {
            Effect::Send { link, message } if seat_behind(*link) == id(ATTACKER) => {
                self.oracle.check_message(*link, message);
                if self.heard.len() < MAX_HEARD {
                    self.heard.push((at, message.clone()));
                }
            }
            Effect::Replicate(settled) => {
                self.oracle.check_settled(settled);
                self.replicate(settled);
            }
            Effect::StoreIncarnation { signed, .. } => {
                let member = signed.member();
                let is_first = signed.incarnation() == incarnation(member, 1);
                assert!(is_first || member == id(ATTACKER), "{member} has never restarted");
            }
            Effect::BeginIncarnation { .. } | Effect::Adopt { .. } | Effect::Prove => {
                panic!("{at} runs state recovery although its disk is current")
            }
            Effect::Superseded { begun, .. } => panic!("{at} is superseded by {begun}"),
            Effect::UseKey { .. } | Effect::SignRaw { .. } | Effect::StepDown => {
                panic!("the key is split")
            }
            _ => {}
        }
    }

    fn replicate(&self, settled: &SettledSignature) {
        let hrs = |entry: &SettledSignature| entry.hrs().ok();
        for replica in &self.replicas {
            let mut replica = replica.lock().unwrap();
            if replica.as_ref().and_then(hrs) < hrs(settled) {
                *replica = Some(settled.clone());
            }
        }
    }
}
