//! Validators that ask for blocks in conflict, at the pace of a fast chain, whatever befalls the cosigners.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use cosigner::privval::{BlockId, Fields, VoteKind};
use cosigner::types::Timestamp;

use crate::support::asker::{Ask, Asker, Ending, KINDS, Kind};
use crate::support::cluster::{Cluster, Shape};
use crate::support::node::content;
use crate::support::rng::Rng;

/// Validators of one cluster, all with the same key. The last one asks for what the first asks for.
pub const VALIDATORS: usize = 3;

/// A validator waits this long for an answer, then goes on as if it had none.
const PATIENCE: Duration = Duration::from_secs(1);

/// Height, round and step.
pub type Place = (i64, i32, u8);

/// What was asked, and what came back.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Requests.
    pub asked: u64,
    /// Answered with a signature that verifies.
    pub signed: u64,
    /// Refused by the double-sign rule.
    pub denied: u64,
    /// Refused because too few members could sign.
    pub failed: u64,
    /// Not answered within a second.
    pub silent: u64,
    /// The contents of all signatures that came back. More than one at one place is a double sign.
    pub contents: BTreeMap<Place, Vec<String>>,
    /// Signatures that do not verify.
    pub invalid: Vec<String>,
}

impl Seen {
    /// Places with signatures of two contents.
    pub fn double_signs(&self) -> Vec<(&Place, &Vec<String>)> {
        self.contents.iter().filter(|(_, contents)| contents.len() > 1).collect()
    }

    fn note(&mut self, place: Place, fields: &Fields, ending: Ending) {
        self.asked += 1;
        match ending {
            Ending::Signed(_) => {
                self.signed += 1;
                let contents = self.contents.entry(place).or_default();
                let content = content_of(fields);
                if !contents.contains(&content) {
                    contents.push(content);
                }
            }
            Ending::Refused(why) if is_denial(&why) => self.denied += 1,
            Ending::Refused(_) => self.failed += 1,
            Ending::Invalid(why) => self.invalid.push(format!("{place:?}: {why}")),
            Ending::Silent => self.silent += 1,
        }
    }
}

/// All that may not differ between two signatures at one place: of a vote all but the time.
fn content_of(fields: &Fields) -> String {
    match fields {
        Fields::Vote(vote) => format!("{:?}", vote.block_id),
        Fields::Proposal(_) => format!("{fields:?}"),
    }
}

fn is_denial(why: &str) -> bool {
    let words = ["regression", "conflicting data", "no SignBytes", "ahead"];
    words.iter().any(|word| why.contains(word))
}

struct Shared {
    began: Instant,
    pace: Duration,
    stop: AtomicBool,
    seen: Mutex<Seen>,
}

impl Shared {
    /// The height of the chain: it goes on whether it gets signatures or not.
    fn height(&self) -> i64 {
        let heights = self.began.elapsed().as_millis() / self.pace.as_millis();
        i64::try_from(heights).unwrap() + 1
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        // Whoever panicked while looking at it has changed nothing.
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// Validators that listen, and do not ask yet.
pub struct Validators(Vec<Asker>);

impl Validators {
    /// Adds them to a cluster that is to be made: the first is dialled by all members, each other one by
    /// half of them.
    pub fn of(mut shape: Shape) -> (Self, Shape) {
        let askers: Vec<Asker> = (0..VALIDATORS).map(|_| Asker::listen()).collect();
        for (number, asker) in askers.iter().enumerate() {
            for id in 1..=shape.members {
                if number == 0 || id % 2 == number % 2 {
                    shape = shape.validator(id, asker.address());
                }
            }
        }
        (Self(askers), shape)
    }

    /// From here on they ask, one height in each `pace`.
    pub fn ask_on(self, cluster: &Cluster, rng: &mut Rng, pace: Duration) -> Load {
        let shared = Arc::new(Shared {
            began: Instant::now(),
            pace,
            stop: AtomicBool::new(false),
            seen: Mutex::default(),
        });
        let threads = self.0.into_iter().enumerate().map(|(number, mut asker)| {
            asker.verify_with(cluster.public_key());
            let block = [u8::try_from(number % (VALIDATORS - 1)).unwrap() + 1; 32];
            let (shared, rng) = (Arc::clone(&shared), rng.fork());
            thread::spawn(move || Validator { asker, block, shared, rng }.run())
        });
        Load { threads: threads.collect(), shared }
    }
}

/// Validators that ask until they are told to stop.
pub struct Load {
    threads: Vec<JoinHandle<()>>,
    shared: Arc<Shared>,
}

impl Load {
    /// What has come back so far.
    pub fn seen(&self) -> MutexGuard<'_, Seen> {
        self.shared.seen()
    }

    /// Ends the asking.
    pub fn finish(mut self) -> Seen {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
        let seen = self.seen();
        seen.clone()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

struct Validator {
    asker: Asker,
    block: [u8; 32],
    shared: Arc<Shared>,
    rng: Rng,
}

impl Validator {
    fn run(mut self) {
        let mut last = 0;
        while !self.shared.stopped() {
            let height = self.shared.height();
            if height == last {
                thread::sleep(self.shared.pace / 10);
                continue;
            }
            last = height;
            for kind in KINDS {
                self.ask(kind, height, 0, Some(self.block));
            }
            match self.rng.below::<u8>(10) {
                // The same once more, at another time, as after a lost answer.
                0..3 => self.ask(Kind::Precommit, height, 0, Some(self.block)),
                // A round that decides nothing.
                3 => {
                    self.ask(Kind::Prevote, height, 1, None);
                    self.ask(Kind::Precommit, height, 1, None);
                }
                // Its log is replayed after a crash, or it has changed its mind.
                4 => {
                    let back: i64 = self.rng.below(20);
                    let kind = self.rng.pick(&KINDS);
                    let block = self.rng.pick(&[Some(self.block), Some([9; 32]), None]);
                    self.ask(kind, (height - back).max(1), 0, block);
                }
                _ => {}
            }
        }
    }

    fn ask(&mut self, kind: Kind, height: i64, round: i32, block: Option<[u8; 32]>) {
        if self.shared.stopped() {
            return;
        }
        let block = block.and_then(|hash| BlockId::new(Some(hash), 1, Some(hash)));
        let fields = match kind {
            // Asked for again it has the same bytes: with another time it would get the old signature.
            Kind::Proposal => content::proposal(height, round, block)
                .with_timestamp(Timestamp::new(1_700_000_000 + height, 0).unwrap()),
            Kind::Prevote => content::vote(VoteKind::Prevote, height, round, block),
            Kind::Precommit => content::vote(VoteKind::Precommit, height, round, block),
        };
        let ask = Ask { fields, extension: None, non_rp: None };
        let ending = self.asker.ask(&ask, PATIENCE);
        let mut seen = self.shared.seen();
        seen.note((height, round, kind.step()), &ask.fields, ending);
    }
}
