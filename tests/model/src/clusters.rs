//! The cluster configurations that the main model searches.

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
    /// The cluster is expected to get stuck, as `docs/restarts.md` documents.
    pub blocks: bool,
    pub protocol: Protocol,
}

fn cluster(members: usize, threshold: usize) -> Protocol {
    Protocol {
        members,
        threshold,
        approvals: false,
        heights: 1,
        contents: 2,
        deaths: vec![0; members + 1],
        max_total_deaths: u8::MAX,
        kills: false,
        reboots: false,
        faults: Vec::new(),
        in_any_order: false,
        same_machine: false,
        max_recovery_restarts: 2,
        answers_once: false,
        offline: None,
        liveness: Liveness::Signs,
        mutation: None,
        until: None,
        searched: Arc::default(),
        sought: None,
        found: Arc::default(),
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
        Self { liveness: Liveness::NotAsked, ..self }
    }
}

pub fn clusters() -> Vec<Cluster> {
    let two = || cluster(3, 2);
    let three = || cluster(4, 3);
    let whole = || Protocol { approvals: true, ..cluster(3, 2) };
    let check = |name, protocol| Cluster { name, suite: Suite::Check, blocks: false, protocol };
    let blocks = |name, protocol| Cluster { name, suite: Suite::Check, blocks: true, protocol };
    let deep = |name, protocol| Cluster { name, suite: Suite::Deep, blocks: false, protocol };
    let once = |protocol| Protocol { answers_once: true, ..protocol };
    let one = |protocol| Protocol { contents: 1, ..protocol };
    let offline = |protocol: Protocol, member| Protocol { offline: Some(member), ..protocol };
    let in_all = |max_total_deaths, protocol: Protocol| Protocol { max_total_deaths, ..protocol };
    let here = |protocol: Protocol| Protocol { same_machine: true, ..protocol };
    let heights = |protocol: Protocol| Protocol { heights: 2, ..protocol };
    let kills = |protocol: Protocol| protocol.each_dies_once().killed(&[]);
    let reboots = |protocol: Protocol| protocol.each_dies_once().rebooted(&[]);

    vec![
        check("2-of-3, nothing fails", two()),
        check("2-of-3, one killed", two().killed(&[(0, 1)])),
        check("2-of-3, each killed", kills(two())),
        check("2-of-3, one rebooted", in_all(1, reboots(two()))),
        check("2-of-3, one rebooted twice", two().rebooted(&[(0, 2)])),
        check("2-of-3, one away, one killed, one block", offline(one(two().killed(&[(0, 1)])), 2)),
        blocks("2-of-3, one away, one rebooted", offline(one(two().rebooted(&[(0, 1)])), 2)),
        check("2-of-3, rolled back after a kill", two().killed(&[(0, 1)]).rolled_back(0)),
        check("2-of-3, rolled back after a reboot", two().rebooted(&[(0, 1)]).rolled_back(0)),
        check("2-of-3, rolled back, killed twice", two().killed(&[(0, 2)]).rolled_back(0)),
        check("2-of-3, rolled back, rebooted twice", two().rebooted(&[(0, 2)]).rolled_back(0)),
        check("2-of-3, rolled back, killed three times", two().killed(&[(0, 3)]).rolled_back(0)),
        check("2-of-3, rolled back, each killed", kills(two()).rolled_back(0)),
        deep(
            "2-of-3, rolled back after a kill, a peer rebooted",
            two().killed(&[(0, 1)]).rebooted(&[(1, 1)]).rolled_back(0),
        ),
        check("2-of-3, rolled back, two heights", heights(two().killed(&[(0, 1)]).rolled_back(0))),
        check("2-of-3, cloned", two().cloned_from(0)),
        check("2-of-3, cloned, the original killed", two().killed(&[(0, 1)]).cloned_from(0)),
        check("2-of-3, cloned, the original rebooted", two().rebooted(&[(0, 1)]).cloned_from(0)),
        check(
            "2-of-3, cloned, a peer killed",
            in_all(1, two().killed(&[(1, 1), (2, 1)])).cloned_from(0),
        ),
        check(
            "2-of-3, cloned, a peer rebooted",
            in_all(1, two().rebooted(&[(1, 1), (2, 1)])).cloned_from(0),
        ),
        check(
            "2-of-3, cloned on its machine, one killed",
            here(two().killed(&[(0, 1)]).cloned_from(0)),
        ),
        deep(
            "2-of-3, cloned on its machine, both killed",
            here(two().killed(&[(0, 1), (3, 1)]).cloned_from(0)),
        ),
        check(
            "2-of-3, cloned, then a peer rolled back",
            once(two().rebooted(&[(1, 1)]).cloned_from(0).rolled_back(1)),
        ),
        check("whole key of 3, each killed", kills(whole())),
        check("whole key of 3, rolled back after a kill", whole().killed(&[(0, 1)]).rolled_back(0)),
        check(
            "whole key of 3, rolled back after a reboot",
            whole().rebooted(&[(0, 1)]).rolled_back(0),
        ),
        check("whole key of 3, rolled back, each killed", in_all(2, kills(whole()).rolled_back(0))),
        check("whole key of 3, cloned", whole().cloned_from(0)),
        check("3-of-4, nothing fails", three()),
        check("3-of-4, each killed", kills(three())),
        check(
            "3-of-4, one away, one rebooted, one block",
            offline(one(three().rebooted(&[(0, 1)])), 3),
        ),
        check("3-of-4, rolled back after a kill", three().killed(&[(0, 1)]).rolled_back(0)),
        check("3-of-4, rolled back after a reboot", three().rebooted(&[(0, 1)]).rolled_back(0)),
        check("3-of-4, rolled back, killed twice", three().killed(&[(0, 2)]).rolled_back(0)),
        check("3-of-4, rolled back, each killed", kills(three()).rolled_back(0)),
        check("3-of-4, cloned", three().cloned_from(0)),
        deep("2-of-3, two rebooted", in_all(2, reboots(two()))),
        deep("2-of-3, each rebooted, one block", one(reboots(two()))),
        deep("2-of-3, each rebooted *", once(reboots(two()))),
        deep("2-of-3, rolled back, two rebooted *", in_all(2, once(reboots(two()).rolled_back(0)))),
        deep("2-of-3, rolled back, each rebooted *", once(reboots(two()).rolled_back(0))),
        deep(
            "2-of-3, rolled back, each killed or rebooted *",
            once(kills(reboots(two())).rolled_back(0)),
        ),
        deep(
            "2-of-3, rolled back and cloned, killed",
            two().killed(&[(0, 1)]).rolled_back(0).cloned_from(0),
        ),
        deep(
            "2-of-3, cloned and rolled back, killed",
            two().killed(&[(0, 1)]).cloned_from(0).rolled_back(0),
        ),
        deep(
            "2-of-3, cloned, both rebooted *",
            once(two().rebooted(&[(0, 1), (3, 1)]).cloned_from(0)),
        ),
        deep(
            "2-of-3, cloned, the original rebooted twice *",
            once(two().rebooted(&[(0, 2)]).cloned_from(0)),
        ),
        deep("whole key of 3, each rebooted *", once(reboots(whole()))),
        deep(
            "whole key of 3, cloned, the original rebooted",
            whole().rebooted(&[(0, 1)]).cloned_from(0),
        ),
        deep("3-of-4, one rebooted", in_all(1, reboots(three()))),
        deep("3-of-4, two rebooted *", in_all(2, once(reboots(three())))),
        deep("3-of-4, rolled back, two killed", in_all(2, kills(three()).rolled_back(0))),
        deep(
            "3-of-4, rolled back, two rebooted *",
            in_all(2, once(reboots(three()).rolled_back(0))),
        ),
        deep(
            "3-of-4, cloned, the original rebooted *",
            once(three().rebooted(&[(0, 1)]).cloned_from(0)),
        ),
        deep(
            "3-of-4, cloned, a peer rebooted *",
            in_all(1, once(three().rebooted(&[(1, 1), (2, 1), (3, 1)]).cloned_from(0))),
        ),
        deep("3-of-4, each rebooted *", once(reboots(three()))),
    ]
}

/// More than the protocol tolerates: a second disk is rolled back before the first one's state
/// recovery has finished.
pub fn two_rolled_back() -> Cluster {
    let protocol = cluster(3, 2).killed(&[(0, 1), (1, 1)]).rolled_back(0).rolled_back(1);
    let protocol = Protocol { in_any_order: true, ..protocol };
    Cluster { name: "2-of-3, two rolled back", suite: Suite::Check, blocks: false, protocol }
}

/// A cluster with 2t = n, which the product refuses to create.
pub fn half() -> Cluster {
    Cluster {
        name: "2-of-4, nothing fails",
        suite: Suite::Check,
        blocks: false,
        protocol: cluster(4, 2),
    }
}
