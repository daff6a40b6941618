//! The cluster configurations that the main model searches.
//!
//! A killed process keeps its machine's boot record, which can show that the disk is current. After
//! a reboot it needs a state recovery. Deaths are given as `(slot, times)`; see
//! [`crate::state::Slot`]. A `*` in a name marks a search reduced by `answers_once`.

use std::sync::Arc;

use crate::protocol::{Fault, Liveness, Protocol};
use crate::state::Member;

/// The command that searches a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    Check,
    Deep,
}

pub struct Cluster {
    pub name: &'static str,
    pub suite: Suite,
    /// The cluster is expected to get stuck, as `docs/recovery.md` documents.
    pub gets_stuck: bool,
    pub protocol: Protocol,
}

/// A cluster in which nothing fails.
fn cluster(members: usize, threshold: usize) -> Protocol {
    Protocol {
        members,
        threshold,
        uses_approvals: false,
        heights: 1,
        contents: 2,
        deaths: vec![0; members + 1],
        max_total_deaths: u8::MAX,
        kills: false,
        reboots: false,
        faults: Vec::new(),
        faults_may_overlap: false,
        same_machine: false,
        max_recovery_restarts: 2,
        answers_once: false,
        offline: None,
        liveness: Liveness::Signs,
        mutation: None,
        deadline: None,
        search_ended: Arc::default(),
        only_property: None,
        violation_found: Arc::default(),
    }
}

impl Protocol {
    /// Lets the process in each slot be killed the given number of times.
    fn killed(self, deaths: &[(usize, u8)]) -> Self {
        Self { kills: true, ..self.dies(deaths) }
    }

    /// Lets the machine of each slot reboot the given number of times.
    fn rebooted(self, deaths: &[(usize, u8)]) -> Self {
        Self { reboots: true, ..self.dies(deaths) }
    }

    fn dies(mut self, deaths: &[(usize, u8)]) -> Self {
        deaths.iter().for_each(|(slot, times)| self.deaths[*slot] = *times);
        self
    }

    /// Lets each member's process die at most once.
    fn each_dies_once(self) -> Self {
        let all: Vec<(usize, u8)> = (0..self.members).map(|member| (member, 1)).collect();
        self.dies(&all)
    }

    fn rolled_back(mut self, member: Member) -> Self {
        self.faults.push(Fault::RollBack(member));
        self
    }

    fn cloned_from(mut self, member: Member) -> Self {
        self.faults.push(Fault::Clone(member));
        Self { liveness: Liveness::NotRequired, ..self }
    }
}

pub fn clusters() -> Vec<Cluster> {
    let two_of_three = || cluster(3, 2);
    let three_of_four = || cluster(4, 3);
    let whole_key = || Protocol { uses_approvals: true, ..cluster(3, 2) };
    let check = |name, protocol| Cluster { name, suite: Suite::Check, gets_stuck: false, protocol };
    let gets_stuck =
        |name, protocol| Cluster { name, suite: Suite::Check, gets_stuck: true, protocol };
    let deep = |name, protocol| Cluster { name, suite: Suite::Deep, gets_stuck: false, protocol };
    let once = |protocol| Protocol { answers_once: true, ..protocol };
    let one_block = |protocol| Protocol { contents: 1, ..protocol };
    let offline = |protocol: Protocol, member| Protocol { offline: Some(member), ..protocol };
    let max_deaths =
        |max_total_deaths, protocol: Protocol| Protocol { max_total_deaths, ..protocol };
    let on_same_machine = |protocol: Protocol| Protocol { same_machine: true, ..protocol };
    let heights = |protocol: Protocol| Protocol { heights: 2, ..protocol };
    let kills = |protocol: Protocol| protocol.each_dies_once().killed(&[]);
    let reboots = |protocol: Protocol| protocol.each_dies_once().rebooted(&[]);

    vec![
        check("2-of-3, nothing fails", two_of_three()),
        check("2-of-3, one killed", two_of_three().killed(&[(0, 1)])),
        check("2-of-3, each killed", kills(two_of_three())),
        check("2-of-3, one rebooted", max_deaths(1, reboots(two_of_three()))),
        check("2-of-3, one rebooted twice", two_of_three().rebooted(&[(0, 2)])),
        check(
            "2-of-3, one offline, one killed, one block",
            offline(one_block(two_of_three().killed(&[(0, 1)])), 2),
        ),
        gets_stuck(
            "2-of-3, one offline, one rebooted",
            offline(one_block(two_of_three().rebooted(&[(0, 1)])), 2),
        ),
        check("2-of-3, rolled back after a kill", two_of_three().killed(&[(0, 1)]).rolled_back(0)),
        check(
            "2-of-3, rolled back after a reboot",
            two_of_three().rebooted(&[(0, 1)]).rolled_back(0),
        ),
        check("2-of-3, rolled back, killed twice", two_of_three().killed(&[(0, 2)]).rolled_back(0)),
        check(
            "2-of-3, rolled back, rebooted twice",
            two_of_three().rebooted(&[(0, 2)]).rolled_back(0),
        ),
        check(
            "2-of-3, rolled back, killed three times",
            two_of_three().killed(&[(0, 3)]).rolled_back(0),
        ),
        check("2-of-3, rolled back, each killed", kills(two_of_three()).rolled_back(0)),
        deep(
            "2-of-3, rolled back after a kill, a peer rebooted",
            two_of_three().killed(&[(0, 1)]).rebooted(&[(1, 1)]).rolled_back(0),
        ),
        check(
            "2-of-3, rolled back, two heights",
            heights(two_of_three().killed(&[(0, 1)]).rolled_back(0)),
        ),
        check("2-of-3, cloned", two_of_three().cloned_from(0)),
        check(
            "2-of-3, cloned, the original killed",
            two_of_three().killed(&[(0, 1)]).cloned_from(0),
        ),
        check(
            "2-of-3, cloned, the original rebooted",
            two_of_three().rebooted(&[(0, 1)]).cloned_from(0),
        ),
        check(
            "2-of-3, cloned, a peer killed",
            max_deaths(1, two_of_three().killed(&[(1, 1), (2, 1)])).cloned_from(0),
        ),
        check(
            "2-of-3, cloned, a peer rebooted",
            max_deaths(1, two_of_three().rebooted(&[(1, 1), (2, 1)])).cloned_from(0),
        ),
        check(
            "2-of-3, cloned on its machine, one killed",
            on_same_machine(two_of_three().killed(&[(0, 1)]).cloned_from(0)),
        ),
        deep(
            "2-of-3, cloned on its machine, both killed",
            on_same_machine(two_of_three().killed(&[(0, 1), (3, 1)]).cloned_from(0)),
        ),
        check(
            "2-of-3, cloned, then a peer rolled back",
            once(two_of_three().rebooted(&[(1, 1)]).cloned_from(0).rolled_back(1)),
        ),
        check("whole key of 3, each killed", kills(whole_key())),
        check(
            "whole key of 3, rolled back after a kill",
            whole_key().killed(&[(0, 1)]).rolled_back(0),
        ),
        check(
            "whole key of 3, rolled back after a reboot",
            whole_key().rebooted(&[(0, 1)]).rolled_back(0),
        ),
        check(
            "whole key of 3, rolled back, each killed",
            max_deaths(2, kills(whole_key()).rolled_back(0)),
        ),
        check("whole key of 3, cloned", whole_key().cloned_from(0)),
        check("3-of-4, nothing fails", three_of_four()),
        check("3-of-4, each killed", kills(three_of_four())),
        check(
            "3-of-4, one offline, one rebooted, one block",
            offline(one_block(three_of_four().rebooted(&[(0, 1)])), 3),
        ),
        check("3-of-4, rolled back after a kill", three_of_four().killed(&[(0, 1)]).rolled_back(0)),
        check(
            "3-of-4, rolled back after a reboot",
            three_of_four().rebooted(&[(0, 1)]).rolled_back(0),
        ),
        check(
            "3-of-4, rolled back, killed twice",
            three_of_four().killed(&[(0, 2)]).rolled_back(0),
        ),
        check("3-of-4, rolled back, each killed", kills(three_of_four()).rolled_back(0)),
        check("3-of-4, cloned", three_of_four().cloned_from(0)),
        deep("2-of-3, two rebooted", max_deaths(2, reboots(two_of_three()))),
        deep("2-of-3, each rebooted, one block", one_block(reboots(two_of_three()))),
        deep("2-of-3, each rebooted *", once(reboots(two_of_three()))),
        deep(
            "2-of-3, rolled back, two rebooted *",
            max_deaths(2, once(reboots(two_of_three()).rolled_back(0))),
        ),
        deep("2-of-3, rolled back, each rebooted *", once(reboots(two_of_three()).rolled_back(0))),
        deep(
            "2-of-3, rolled back, each killed or rebooted *",
            once(kills(reboots(two_of_three())).rolled_back(0)),
        ),
        deep(
            "2-of-3, rolled back and cloned, killed",
            two_of_three().killed(&[(0, 1)]).rolled_back(0).cloned_from(0),
        ),
        deep(
            "2-of-3, cloned and rolled back, killed",
            two_of_three().killed(&[(0, 1)]).cloned_from(0).rolled_back(0),
        ),
        deep(
            "2-of-3, cloned, both rebooted *",
            once(two_of_three().rebooted(&[(0, 1), (3, 1)]).cloned_from(0)),
        ),
        deep(
            "2-of-3, cloned, the original rebooted twice *",
            once(two_of_three().rebooted(&[(0, 2)]).cloned_from(0)),
        ),
        deep("whole key of 3, each rebooted *", once(reboots(whole_key()))),
        deep(
            "whole key of 3, cloned, the original rebooted",
            whole_key().rebooted(&[(0, 1)]).cloned_from(0),
        ),
        deep("3-of-4, one rebooted", max_deaths(1, reboots(three_of_four()))),
        deep("3-of-4, two rebooted *", max_deaths(2, once(reboots(three_of_four())))),
        deep(
            "3-of-4, rolled back, two killed",
            max_deaths(2, kills(three_of_four()).rolled_back(0)),
        ),
        deep(
            "3-of-4, rolled back, two rebooted *",
            max_deaths(2, once(reboots(three_of_four()).rolled_back(0))),
        ),
        deep(
            "3-of-4, cloned, the original rebooted *",
            once(three_of_four().rebooted(&[(0, 1)]).cloned_from(0)),
        ),
        deep(
            "3-of-4, cloned, a peer rebooted *",
            max_deaths(1, once(three_of_four().rebooted(&[(1, 1), (2, 1), (3, 1)]).cloned_from(0))),
        ),
        deep("3-of-4, each rebooted *", once(reboots(three_of_four()))),
    ]
}

/// More than the protocol tolerates: a second disk is rolled back before the first one's state
/// recovery has finished.
pub fn two_rolled_back() -> Cluster {
    let protocol = cluster(3, 2).killed(&[(0, 1), (1, 1)]).rolled_back(0).rolled_back(1);
    let protocol = Protocol { faults_may_overlap: true, ..protocol };
    Cluster { name: "2-of-3, two rolled back", suite: Suite::Check, gets_stuck: false, protocol }
}

/// A cluster with 2t = n, which the product refuses to create.
pub fn threshold_of_half() -> Cluster {
    Cluster {
        name: "2-of-4, nothing fails",
        suite: Suite::Check,
        gets_stuck: false,
        protocol: cluster(4, 2),
    }
}
