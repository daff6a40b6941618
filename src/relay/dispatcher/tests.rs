//! Tests the dispatcher against scripted cosigners, in simulated time.

use std::collections::VecDeque;

use cosigner_engine::signing::RouteReport;

use super::*;
use crate::privval::proto::SignBytesResponse;
use crate::privval::{Reply, ReplyKind};

const MS: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq)]
enum Behaviour {
    /// Signs after this many milliseconds.
    Signs(u32),
    Denies,
    /// Answers with an error that no watermark has caused.
    GivesUp,
    OtherChain,
    /// Answers pings, and a request only once it is withdrawn.
    CutOff,
    Frozen,
}

struct Cosigner {
    distance: Duration,
    behaviour: Behaviour,
    route: Option<RouteReport>,
    /// The cosigners that it was told are late, each with the number of its requests until then.
    late: Vec<(u16, usize)>,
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

fn denial() -> Vec<u8> {
    Reply::error(ReplyKind::Bytes, "conflicting data").encode()
}

impl Cosigner {
    fn reply(&mut self, now: Instant) -> Option<Vec<u8>> {
        let (sent, message) = self.inbox.front()?;
        let (work, reply) = match self.behaviour {
            Behaviour::Frozen => return None,
            _ if message[0] == PING[0] => (0, relay_pong::encode(self.route)),
            Behaviour::Signs(work) => (work, delimited(&signature(message))),
            Behaviour::Denies => (0, denial()),
            Behaviour::GivesUp => (0, Reply::error(ReplyKind::Bytes, "no quorum").encode()),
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
    /// Cosigners at these distances in milliseconds, once they have been measured. They
    /// report no route.
    fn new(distances: &[u32]) -> Self {
        let cosigner = |distance: &u32| Cosigner {
            distance: MS * *distance,
            behaviour: Behaviour::Signs(1),
            route: None,
            late: Vec::new(),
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

    /// Makes the cosigners a 2-of-3 cluster, in which they sign in these times and report them.
    fn with_routes(mut self, costs: [u32; 3]) -> Self {
        for ((number, cosigner), cost) in (1..).zip(&mut self.cosigners).zip(costs) {
            let (member, time) = (MemberId::new(number).unwrap(), Some(MS * cost));
            cosigner.route =
                Some(RouteReport { member, best_cost: time, distance: time, final_denials: 2 });
            cosigner.behaviour = Behaviour::Signs(cost);
        }
        self.pass(1500);
        self
    }

    fn pass(&mut self, millis: u32) {
        for _ in 0..millis {
            for action in self.dispatcher.advance(self.now) {
                match action {
                    Action::Send(LinkId(id), frame) => {
                        let cosigner = &mut self.cosigners[usize::try_from(id).unwrap()];
                        cosigner.requests += usize::from(frame[1] != PING[0]);
                        if let Some(RelaySignal::Late(member)) = RelaySignal::parse(&frame[1..]) {
                            cosigner.late.push((member.get(), cosigner.requests));
                        }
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
            Outcome::Denied => Response::Reply(denial()),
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
    assert_eq!(rig.ask(1), (Outcome::Success, 57 + 21));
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
    assert_eq!(rig.ask(9), (Outcome::Success, 260));
    rig.pass(100);
    (4..8).for_each(|number| assert_eq!(rig.ask(number), (Outcome::Success, 300)));
    assert_eq!(rig.dispatcher.primary, Some(LinkId(0)));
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
fn cut_off_primary_delays_one_request_and_returns_within_a_second_of_its_repair() {
    let mut rig = Rig::new(&[0, 20, 30]).with_routes([20, 30, 30]);
    rig.cosigners[0].behaviour = Behaviour::CutOff;
    assert_eq!(rig.ask(0).0, Outcome::Success);
    for number in 1..=200 {
        rig.pass(200);
        assert_eq!(rig.ask(number), (Outcome::Success, 50));
    }
    assert!(rig.requests()[0] <= 51, "one request per second: {:?}", rig.requests());

    rig.cosigners[0].behaviour = Behaviour::Signs(20);
    rig.pass(1000);
    (0..3).for_each(|number| assert_eq!(rig.ask(number), (Outcome::Success, 20)));
}

#[test]
fn fastest_route_wins_over_the_nearest_cosigner() {
    let mut rig = Rig::new(&[30, 45, 45]);
    rig.ask(0);
    let mut rig = rig.with_routes([70, 2, 2]);
    (1..10).for_each(|number| assert_eq!(rig.ask(number), (Outcome::Success, 47)));
    assert_eq!(rig.requests()[0], 2);
}

#[test]
fn cosigners_hear_of_a_late_primary_before_they_are_asked() {
    for quiet_time in [0, 2000] {
        let mut rig = Rig::new(&[0, 20, 30]).with_routes([20, 30, 30]);
        rig.cosigners[2].route = None;
        rig.pass(1000);
        rig.cosigners[0].behaviour = Behaviour::Frozen;
        rig.pass(quiet_time);
        (0..10).for_each(|number| assert_eq!(rig.ask(number).0, Outcome::Success));

        assert_eq!(rig.cosigners[1].late, [(1, 0)]);
        assert_eq!(rig.cosigners[2].late, [], "it holds no share");
    }
}

#[test]
fn denial_is_passed_on_once_too_few_signers_remain() {
    let outcome_with = |second, member| {
        let mut rig = Rig::new(&[0, 20, 130]).with_routes([20, 20, 130]);
        rig.cosigners[0].behaviour = Behaviour::Denies;
        rig.cosigners[1].behaviour = second;
        rig.cosigners[1].route.as_mut().unwrap().member = MemberId::new(member).unwrap();
        rig.ask(0)
    };

    assert_eq!(outcome_with(Behaviour::Denies, 2), (Outcome::Denied, 1 + 20));
    assert_eq!(outcome_with(Behaviour::GivesUp, 2), (Outcome::Success, 1 + 260));
    // Two connections of one cosigner are one denial.
    assert_eq!(outcome_with(Behaviour::Denies, 1), (Outcome::Success, 1 + 260));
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

#[test]
fn primary_cannot_postpone_its_hedge_by_reporting_a_long_route() {
    let mut rig = Rig::new(&[1, 20, 30]).with_routes([20, 20, 30]);
    rig.cosigners[0].route.as_mut().unwrap().distance = Some(MS * 2000);
    rig.cosigners[0].behaviour = Behaviour::Signs(1900);
    rig.pass(1500);

    let (outcome, took) = rig.ask(1);
    assert_eq!((outcome, rig.cosigners[0].requests), (Outcome::Success, 1));
    assert!(took < 200, "{took} ms");
}
