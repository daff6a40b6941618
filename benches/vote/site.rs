//! A running cluster, a validator for each of its members, and how long votes take there.

use std::thread;
use std::time::Duration;

use crate::floor::{Floor, Least};
use crate::row::percentile;
use crate::row::{Goal, Row};
use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape};
use crate::support::delay::Mesh;
use crate::support::wait;

/// From one height to the next.
const BETWEEN_HEIGHTS: Duration = Duration::from_millis(5);

/// A prevote and its precommit.
const VOTES_OF_A_HEIGHT: i64 = 2;

/// Heights before those that count.
const WARM_UP: i64 = 20;

/// How long a vote is asked for before it is lost.
const PATIENCE: Duration = Duration::from_secs(10);

/// Longer than all the deadlines of one request together: broken off it would leave a late reply behind.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);

/// The hash of every block.
const BLOCK: [u8; 32] = [9; 32];

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    /// The validator of member 1 comes first.
    pub(crate) askers: Vec<Asker>,
    /// Between the members, if they are not connected directly.
    pub(crate) mesh: Option<Mesh>,
    floor: Floor,
    /// The number of the next vote.
    next: i64,
}

/// Votes at one validator.
#[derive(Default)]
pub(crate) struct Votes {
    /// In the order in which they were asked for.
    pub(crate) took: Vec<Duration>,
    lost: u32,
    floors: Vec<Least>,
}

impl Site {
    /// Starts a cluster.
    pub(crate) fn start(shape: Shape) -> Self {
        Self::prepared(shape, None, |_| {})
    }

    /// The same, after `configure` has changed the homes.
    pub(crate) fn start_after(shape: Shape, configure: impl FnOnce(&Cluster)) -> Self {
        Self::prepared(shape, None, configure)
    }

    /// The same, with so long a round trip between any two members.
    pub(crate) fn start_apart(shape: Shape, round_trip: Duration) -> Self {
        Self::prepared(shape, Some(round_trip), |_| {})
    }

    fn prepared(shape: Shape, apart: Option<Duration>, configure: impl FnOnce(&Cluster)) -> Self {
        let mut askers: Vec<Asker> = (0..shape.members).map(|_| Asker::listen()).collect();
        let shape = askers
            .iter()
            .enumerate()
            .fold(shape, |shape, (index, asker)| shape.validator(index + 1, asker.address()));
        let mut cluster = Cluster::new(shape);
        let mesh = apart.map(|round_trip| Mesh::between(&cluster, round_trip));
        configure(&cluster);
        cluster.start_all();
        for asker in &mut askers {
            asker.verify_with(cluster.public_key());
        }
        let floor = Floor::new(cluster.directory(), cluster.quorum(), apart.unwrap_or_default());
        Self { cluster, askers, mesh, floor, next: 0 }
    }

    pub(crate) fn leader(&self) -> usize {
        self.cluster.wait_leader()
    }

    /// Votes that count, at the validator of one member, after some that do not.
    pub(crate) fn warm_votes(&mut self, member: usize, heights: i64) -> Votes {
        self.votes(member, WARM_UP);
        self.votes(member, heights)
    }

    /// Votes at the validator of one member, and floors in turn with them.
    pub(crate) fn votes(&mut self, member: usize, heights: i64) -> Votes {
        let mut votes = Votes::default();
        for _ in 0..heights {
            for _ in 0..VOTES_OF_A_HEIGHT {
                match vote(&mut self.askers[member - 1], &nth(self.next)) {
                    Some(took) => votes.took.push(took),
                    None => votes.lost += 1,
                }
                self.next += 1;
            }
            // In the middle of the pause: right after the reply the cosigners still work.
            thread::sleep(BETWEEN_HEIGHTS / 2);
            votes.floors.push(self.floor.measure());
            thread::sleep(BETWEEN_HEIGHTS / 2);
        }
        votes
    }
}

impl Votes {
    /// The vote that so many percent did not take longer than, in ms.
    pub(crate) fn percentile(&self, percent: usize) -> f64 {
        percentile(&self.took, percent)
    }

    /// What a vote takes at least, in ms.
    pub(crate) fn floor(&self) -> f64 {
        let totals: Vec<Duration> = self.floors.iter().copied().map(Least::total).collect();
        percentile(&totals, 50)
    }

    /// What a round trip to the other signers and the synchronous writes take, in ms.
    pub(crate) fn to_peers_and_disk(&self) -> f64 {
        let all: Vec<Duration> = self.floors.iter().map(|floor| floor.to_peers_and_disk).collect();
        percentile(&all, 50)
    }

    /// Of lost votes is only spoken if there are any.
    pub(crate) fn row(&self, name: impl Into<String>) -> Row {
        let row = Row::of_votes(name, &self.took).floor(self.floor());
        if self.lost == 0 { row } else { with_lost(row, self.lost) }
    }
}

pub(crate) fn with_lost(row: Row, lost: u32) -> Row {
    row.figure("lost votes", f64::from(lost), "", Goal::AtMost(0.0))
}

/// Resident memory of the member that has most of it, in MiB.
pub(crate) fn most_memory(cluster: &Cluster) -> f64 {
    let most = cluster.ids().into_iter().map(|id| cluster.resident_kib(id)).max();
    most.unwrap_or_default() as f64 / 1024.0
}

/// The votes of a chain, counted from 0: a prevote, its precommit, the next height's prevote …
pub(crate) fn nth(number: i64) -> Ask {
    let is_prevote = number % VOTES_OF_A_HEIGHT == 0;
    let kind = if is_prevote { Kind::Prevote } else { Kind::Precommit };
    Ask::new(kind, 1 + number / VOTES_OF_A_HEIGHT, BLOCK)
}

/// Asks for one vote as CometBFT does, again and again. `None` if it is lost.
pub(crate) fn vote(asker: &mut Asker, ask: &Ask) -> Option<Duration> {
    match asker.ask(ask, PATIENCE) {
        Ending::Signed(_) => Some(asker.took()),
        Ending::Invalid(why) => panic!("a signature that does not verify: {why}"),
        lost @ (Ending::Refused(_) | Ending::Silent) => {
            eprintln!("lost at {}: {lost:?}", ask.fields.hrs());
            None
        }
    }
}

/// Waits until a validator has a signer that answers: the one that it had may have ended since.
pub(crate) fn settle(asker: &mut Asker) {
    let answers = || asker.ask_public_key(SETTLES_WITHIN).is_some();
    wait::until(SETTLES_WITHIN, || "a signer for a validator".to_owned(), answers);
}
