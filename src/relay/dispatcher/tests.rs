//! Tests the dispatcher against scripted cosigners, in simulated time.

use std::collections::VecDeque;

use super::*;
use crate::privval::proto::SignBytesResponse;
use crate::privval::{Reply, ReplyKind};

const MS: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq)]
enum Behaviour {
    /// Signs after this many milliseconds.
    Signs(u32),
    Denies,
    OtherChain,
    /// Answers pings, and a request only once it is withdrawn.
    CutOff,
    Frozen,
}

struct Cosigner {
    distance: Duration,
    behaviour: Behaviour,
    /// The messages that it has not answered, with the time at which each was sent.
    inbox: VecDeque<(Instant, Vec<u8>)>,
    requests: usize,
}

struct Rig {
    dispatcher: Dispatcher,
    cosigners: Vec<Cosigner>,
    now: Instant,
    answer: Option<Answer>,
}

/// The reply that signs a request. It contains the request, so that a mix-up shows.
fn signature(request: &[u8]) -> Vec<u8> {
    let response = SignBytesResponse { signature: request.to_vec(), error: None };
    Message { sum: Some(Sum::SignBytesResponse(response)) }.encode_to_vec()
}

impl Cosigner {
    fn reply(&mut self, now: Instant) -> Option<Vec<u8>> {
        let (sent, message) = self.inbox.front()?;
        let (work, reply) = match self.behaviour {
            Behaviour::Frozen => return None,
            _ if message[0] == PING[0] => (0, Reply::Ping.encode()),
            Behaviour::Signs(work) => (work, delimited(&signature(message))),
            Behaviour::Denies => (0, Reply::error(ReplyKind::Bytes, "denied").encode()),
            Behaviour::OtherChain => {
                (0, Reply::error(ReplyKind::Vote, wire_text::other_chain("a", "b")).encode())
            }
            Behaviour::CutOff if self.inbox.len() > 1 => (0, Reply::Empty.encode()),
            Behaviour::CutOff => return None,
        };
        (now >= *sent + self.distance + MS * work).then_some(())?;
        self.inbox.pop_front();
        Some(reply[1..].to_vec())
    }
}

impl Rig {
    /// Cosigners at these distances in milliseconds, once they have been measured.
    fn new(distances: &[u32]) -> Self {
        let cosigner = |distance: &u32| Cosigner {
            distance: MS * *distance,
            behaviour: Behaviour::Signs(1),
            inbox: VecDeque::new(),
            requests: 0,
        };
        let cosigners = distances.iter().map(cosigner).collect();
        let now = Instant::now();
        let mut rig = Self { dispatcher: Dispatcher::default(), cosigners, now, answer: None };

        rig.dispatcher.set_node(true, rig.now);
        (0..distances.len() as u64).for_each(|id| rig.dispatcher.add_link(LinkId(id), now));
        rig.pass(4000);
        rig
    }

    fn pass(&mut self, millis: u32) {
        for _ in 0..millis {
            for action in self.dispatcher.advance(self.now) {
                match action {
                    Action::Send(LinkId(id), frame) => {
                        let cosigner = &mut self.cosigners[usize::try_from(id).unwrap()];
                        cosigner.requests += usize::from(frame[1] != PING[0]);
                        cosigner.inbox.push_back((self.now, frame[1..].to_vec()));
                    }
                    Action::Close(..) => {}
                    Action::Answer(answer) => assert!(self.answer.replace(answer).is_none()),
                }
            }

            self.now += MS;
            for (id, cosigner) in (0..).zip(&mut self.cosigners) {
                while let Some(reply) = cosigner.reply(self.now) {
                    self.dispatcher.on_reply(LinkId(id), &reply, self.now);
                }
            }
        }
    }

    /// Returns the outcome of a request, and its time in milliseconds.
    fn ask(&mut self, number: u8) -> (Outcome, u128) {
        let request = [0x4a, 1, number];
        self.dispatcher.on_request(Request::new(&request, true, true, self.now));

        let Answer { response, outcome, took, .. } = self.wait_for_answer();
        let expected = match outcome {
            Outcome::Success => Response::Reply(delimited(&signature(&request))),
            Outcome::Denied => Response::Reply(Reply::error(ReplyKind::Bytes, "denied").encode()),
            Outcome::Retry => Response::LetGo,
            Outcome::OtherChain => Response::OtherChain { error: None },
        };
        assert_eq!(response, expected);
        (outcome, took.as_millis())
    }

    fn wait_for_answer(&mut self) -> Answer {
        while self.answer.is_none() {
            self.pass(1);
        }
        self.answer.take().unwrap()
    }

    fn requests(&self) -> Vec<usize> {
        self.cosigners.iter().map(|cosigner| cosigner.requests).collect()
    }
}

#[test]
fn only_the_nearest_cosigner_is_asked_while_it_signs() {
    let mut rig = Rig::new(&[130, 0, 20]);
    rig.cosigners[1].behaviour = Behaviour::Signs(20);
    (0..10).for_each(|number| assert_eq!(rig.ask(number), (Outcome::Success, 20)));
    assert_eq!(rig.requests(), [0, 10, 0]);
}

#[test]
fn frozen_primary_delays_one_request_and_is_chosen_again_after_it_thaws() {
    let mut rig = Rig::new(&[0, 20, 130]);
    rig.ask(0);
    rig.cosigners[0].behaviour = Behaviour::Frozen;
    assert_eq!(rig.ask(1), (Outcome::Success, 32 + 21));
    assert_eq!(rig.ask(2), (Outcome::Success, 21));

    // Its late reply arrives during the next request, which `ask` would notice.
    rig.cosigners[0].behaviour = Behaviour::Signs(1);
    assert_eq!(rig.ask(3), (Outcome::Success, 21));
    rig.pass(500);
    assert_eq!(rig.ask(4), (Outcome::Success, 1));
}

#[test]
fn nearest_cosigner_is_primary_again_although_the_coordinator_has_moved_away() {
    let mut rig = Rig::new(&[0, 130]);
    rig.ask(0);
    rig.cosigners[0].behaviour = Behaviour::Frozen;
    rig.cosigners[1].behaviour = Behaviour::Signs(130);
    (1..4).for_each(|number| assert_eq!(rig.ask(number).0, Outcome::Success));

    // Until placement follows, its votes go through the distant cosigner.
    rig.cosigners[0].behaviour = Behaviour::Signs(300);
    rig.pass(1000);
    let distant_requests = rig.requests()[1];
    (4..8).for_each(|number| assert_eq!(rig.ask(number), (Outcome::Success, 300)));
    assert_eq!(rig.requests()[1], distant_requests);
}

#[test]
fn closed_primary_is_replaced_without_waiting() {
    let mut rig = Rig::new(&[0, 20]);
    rig.cosigners[0].behaviour = Behaviour::Frozen;
    rig.dispatcher.on_request(Request::new(&[0x4a, 0], true, true, rig.now));
    rig.pass(1);
    rig.dispatcher.remove_link(LinkId(0));
    rig.pass(1);
    assert_eq!(rig.requests(), [1, 1]);
}

#[test]
fn cut_off_primary_is_tried_less_and_less_often() {
    let mut rig = Rig::new(&[0, 20, 130]);
    rig.cosigners[0].behaviour = Behaviour::CutOff;
    for number in 0..200 {
        let (outcome, took) = rig.ask(number);
        assert!(outcome == Outcome::Success && took < 100, "{outcome:?} after {took} ms");
        rig.pass(200);
    }
    assert!((2..10).contains(&rig.requests()[0]), "{:?}", rig.requests());
}

#[test]
fn denial_waits_for_a_signature_but_not_for_long() {
    let outcome_with = |other| {
        let mut rig = Rig::new(&[0, 20, 130]);
        rig.cosigners[0].behaviour = Behaviour::Denies;
        rig.cosigners[1].behaviour = Behaviour::Denies;
        rig.cosigners[2].behaviour = other;
        rig.ask(0)
    };

    assert_eq!(outcome_with(Behaviour::Signs(500)), (Outcome::Success, 1 + 130 + 500));
    assert_eq!(outcome_with(Behaviour::Denies), (Outcome::Denied, 1 + 130));
    assert_eq!(outcome_with(Behaviour::CutOff), (Outcome::Denied, 1 + 1000));
    assert!(matches!(outcome_with(Behaviour::Frozen), (Outcome::Denied, ..600)));
}

#[test]
fn denial_by_a_standby_is_no_failover() {
    let mut rig = Rig::new(&[0, 20]);
    rig.cosigners[0].behaviour = Behaviour::CutOff;
    rig.cosigners[1].behaviour = Behaviour::Denies;
    assert_eq!(rig.ask(0).0, Outcome::Denied);

    rig.cosigners[0].behaviour = Behaviour::Signs(1);
    rig.pass(5);
    assert_eq!(rig.ask(1), (Outcome::Success, 1));
}

#[test]
fn relay_lets_go_of_an_unanswered_node_without_shortening_its_try() {
    for distances in [&[][..], &[0, 0]] {
        let mut rig = Rig::new(distances);
        rig.cosigners.iter_mut().for_each(|cosigner| cosigner.behaviour = Behaviour::Frozen);
        assert_eq!(rig.ask(0), (Outcome::Retry, 5200));

        rig.pass(3000);
        assert!(rig.dispatcher.links.is_empty(), "silent connections are closed");
    }
}

#[test]
fn reply_for_a_node_that_has_left_answers_no_later_request() {
    let mut rig = Rig::new(&[20]);
    rig.dispatcher.on_request(Request::new(&[0x4a, 1, 7], true, true, rig.now));
    rig.pass(5);
    rig.dispatcher.set_node(false, rig.now);
    assert_eq!(rig.wait_for_answer().outcome, Outcome::Retry);
    rig.dispatcher.set_node(true, rig.now);
    assert_eq!(rig.ask(8).0, Outcome::Success);
}

#[test]
fn cosigner_that_answers_nothing_that_was_asked_is_disconnected() {
    let mut rig = Rig::new(&[0, 0]);
    rig.pass(500);
    rig.dispatcher.on_reply(LinkId(0), &signature(b"forged"), rig.now);
    assert_eq!(rig.ask(1).0, Outcome::Success);
    assert_eq!(rig.requests(), [0, 1]);
}

#[test]
fn node_is_wanted_only_while_a_cosigner_is_connected_or_redialling() {
    let rig = Rig::new(&[]);
    assert!(!rig.dispatcher.wants_node(rig.now));

    let mut rig = Rig::new(&[0]);
    rig.dispatcher.remove_link(LinkId(0));
    rig.pass(1900);
    assert!(rig.dispatcher.wants_node(rig.now));
    rig.pass(100);
    assert!(!rig.dispatcher.wants_node(rig.now));
}

#[test]
fn node_belongs_to_another_chain_only_if_every_cosigner_says_so() {
    let outcome_with = |other| {
        let mut rig = Rig::new(&[0, 20]);
        rig.cosigners[0].behaviour = Behaviour::OtherChain;
        rig.cosigners[1].behaviour = other;
        rig.ask(0)
    };

    assert_eq!(outcome_with(Behaviour::OtherChain), (Outcome::OtherChain, 1 + 500));
    assert_eq!(outcome_with(Behaviour::Signs(3000)), (Outcome::Success, 1 + 20 + 3000));
    assert_eq!(outcome_with(Behaviour::Denies), (Outcome::Denied, 1 + 20));
    assert_eq!(outcome_with(Behaviour::CutOff), (Outcome::Retry, 5200));
}

#[test]
fn relay_lets_go_before_a_denial_if_a_cosigner_has() {
    let mut rig = Rig::new(&[10, 20]);
    rig.cosigners[1].behaviour = Behaviour::Denies;
    rig.dispatcher.on_request(Request::new(&[0x4a, 0], true, true, rig.now));
    rig.pass(1);
    rig.dispatcher.remove_link(LinkId(0));

    assert_eq!(rig.wait_for_answer().response, Response::LetGo);
    assert_eq!(rig.ask(0).0, Outcome::Denied);
}
