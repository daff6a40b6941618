//! Joins each cosigner's chain check to its engine and to its peers, as the daemon's threads do.
//!
//! Nothing runs outside [`Cluster::tick`]. There is no Raft: the lowest connected member leads, and
//! signatures are not replicated. Only the history and the seen votes are stored in real files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cosigner_core::types::{Incarnation, MemberId};
use cosigner_core::watermark::Record;
use cosigner_engine::protocol::{Identity, SignedIncarnation};
use cosigner_engine::signing::Input;
use cosigner_home::Home;
use cosigner_home::config::ChainSettings;
use cosigner_home::directory::write_history;
use cosigner_monitor::{RequestStats, Status, View, derive_findings};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::cosigner::{Cosigner, SentCall};
use super::driver::{Disk, Driver, Keys, Observer, Process, START_TIME, link};
use super::{Nodes, chain_id, starts};
use crate::runtime::event::{EngineEvent, EngineStatus, KnownIncarnations};

pub(super) const TICK: Duration = Duration::from_millis(50);

impl Observer for () {}

pub(super) struct Cluster {
    pub(super) engines: Driver<()>,
    pub(super) running: BTreeMap<MemberId, Cosigner>,
    /// The disks on which these machines will boot. They need state recovery.
    pub(super) boot_disks: BTreeMap<MemberId, Disk>,
    pub(super) elapsed: Duration,
    pub(super) runtime: Rc<Runtime>,
    /// Each link, in both directions.
    links: BTreeSet<(MemberId, MemberId)>,
    /// The calls to frozen cosigners. Dropping one would tell its caller at once.
    unanswered: Vec<SentCall>,
    homes: TempDir,
}

impl Cluster {
    /// A stopped cluster that has never signed.
    pub(super) fn new(keys: Keys) -> Self {
        let record = Record::never_signed(START_TIME);
        let processes = keys.into_iter().map(|(me, key)| Process::new(me, key, &record));
        let mut engines = Driver::start(processes, |member, incarnation| {
            SignedIncarnation::sign(&Identity::generate().unwrap(), member, incarnation).unwrap()
        });
        engines.cosigners.values_mut().for_each(|process| process.alive = false);

        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        Self {
            boot_disks: engines.cosigners.iter().map(|(me, it)| (*me, it.disk.clone())).collect(),
            engines,
            running: BTreeMap::new(),
            elapsed: Duration::ZERO,
            runtime: Rc::new(runtime.unwrap()),
            links: BTreeSet::new(),
            unanswered: Vec::new(),
            homes: TempDir::new().unwrap(),
        }
    }

    pub(super) fn disk(&self, me: MemberId) -> Disk {
        let process = &self.engines.cosigners[&me];
        Disk { watermark: process.bytes.content(), ..process.disk.clone() }
    }

    pub(super) fn start(&mut self, me: MemberId, settings: ChainSettings, nodes: &Nodes) {
        self.start_engine(me);
        let record = self.engines.at(me).engine.snapshot().chains[&chain_id()].record.clone();
        let home = self.home(me);
        fs::create_dir_all(home.state()).unwrap();

        let cosigner = {
            let _context = self.runtime.enter();
            Cosigner::start(me, settings, record.as_ref(), &home, nodes)
        };
        self.engines.input(me, Input::Hold(chain_id(), cosigner.watched.hold()));
        self.running.insert(me, cosigner);
        self.connect(me);
    }

    fn home(&self, me: MemberId) -> Home {
        Home::new(&self.homes.path().join(me.to_string()))
    }

    pub(super) fn save_history(&self, me: MemberId) {
        write_history(&self.home(me), &self.running[&me].watched.history.to_bytes(true)).unwrap();
    }

    fn start_engine(&mut self, me: MemberId) {
        let members = self.engines.members.clone();
        let id = self.engines.new_id();
        let (disk, start) = match self.boot_disks.remove(&me) {
            Some(disk) if members.len() > 1 => {
                let own = Incarnation { number: disk.own.number + 1, id };
                (Disk { own, ..disk }, starts::unproven(members, false))
            }
            disk => (disk.unwrap_or_else(|| self.disk(me)), starts::proven()),
        };

        let process = Process {
            member: me,
            key: Arc::clone(&self.engines.at(me).key),
            disk,
            start,
            // A timeout must not pass for a refusal.
            give_up_after: None,
            keep_open: Duration::ZERO,
            seed: self.engines.id_counter,
        };
        self.engines.spawn(me, process);
        // `run_engines` completes each write, to show it to the chain check.
        self.engines.at(me).slow_watermark_writes = true;
    }

    /// Stops a cosigner without closing its links.
    pub(super) fn freeze(&mut self, me: MemberId) {
        self.running.remove(&me);
        self.engines.at(me).alive = false;
    }

    /// Connects a cosigner to all that are running.
    pub(super) fn connect(&mut self, me: MemberId) {
        for &other in self.running.keys().filter(|other| **other != me) {
            for (at, peer) in [(me, other), (other, me)] {
                let incarnation = self.engines.at(peer).engine.own_incarnation();
                self.engines.input(at, Input::Up { peer, link: link(at, peer), incarnation });
                self.links.insert((at, peer));
            }
        }
        self.elect();
    }

    pub(super) fn cut_off(&mut self, me: MemberId) {
        for (at, peer) in self.links.extract_if(.., |(at, peer)| *at == me || *peer == me) {
            self.engines.input(at, Input::Down { peer, link: link(at, peer) });
        }
        self.elect();
    }

    fn elect(&mut self) {
        for me in self.engines.seats() {
            let voters: Vec<MemberId> = self.reached_by(me).collect();
            let has_majority = voters.len() * 2 > self.engines.members.len();
            self.engines.input(me, Input::Leader(has_majority.then(|| voters[0])));
        }
    }

    /// The running cosigners that `me` reaches, including itself.
    fn reached_by(&self, me: MemberId) -> impl Iterator<Item = MemberId> {
        let is_reached = move |peer: &MemberId| *peer == me || self.links.contains(&(me, *peer));
        self.running.keys().copied().filter(is_reached)
    }

    /// Runs everything for one [`TICK`]. The paused clock waits for writes to real files.
    pub(super) fn tick(&mut self) {
        Rc::clone(&self.runtime).block_on(async {
            if self.elapsed.subsec_nanos() == 0 {
                self.running.keys().for_each(|me| self.observe(*me));
            }
            self.engines.advance(TICK);

            let mut end = pin!(sleep(TICK));
            let serve = poll_fn(|context| {
                self.run_engines();
                while self.engines.seats().into_iter().any(|me| self.serve_one(me, context)) {
                    self.run_engines();
                }
                end.as_mut().poll(context)
            });
            serve.await;
        });
        self.elapsed += TICK;
        self.running.values_mut().for_each(Cosigner::assert_no_panic);
    }

    fn run_engines(&mut self) {
        loop {
            self.engines.run();
            let has_write = |me: &&MemberId| !self.engines.cosigners[*me].writes.is_empty();
            let Some(&me) = self.running.keys().find(has_write) else { return };
            self.running[&me].watched.note_record(self.engines.at(me).writes[0].record());
            self.engines.complete_watermark_write(me);
        }
    }

    /// Handles one event or call of a cosigner's chain check. Returns `false` if it has none.
    fn serve_one(&mut self, me: MemberId, context: &mut Context<'_>) -> bool {
        let Some(cosigner) = self.running.get_mut(&me) else { return false };
        if let Poll::Ready(Some(event)) = cosigner.events.poll_recv(context) {
            self.handle_event(me, event);
            return true;
        }

        let Poll::Ready(Some(call)) = cosigner.calls.poll_recv(context) else { return false };
        if self.links.contains(&(me, call.to)) {
            match self.running.get_mut(&call.to) {
                Some(peer) => peer.answer(me, call),
                None => self.unanswered.push(call),
            }
        }
        true
    }

    /// Sending a reply fails if the check has stopped waiting for it.
    fn handle_event(&mut self, me: MemberId, event: EngineEvent) {
        let engine = &mut self.engines.at(me).engine;
        match event {
            EngineEvent::Input(input) => self.engines.input(me, input),
            EngineEvent::Command(_, command, _) => self.engines.command(me, command),
            EngineEvent::Testify(chain, claim, reply) => {
                let _ = reply.send(engine.testify(&chain, &claim));
            }
            EngineEvent::Incarnations(peer, reply) => {
                let (own, peer) = (engine.own_incarnation(), engine.peer_incarnation(peer));
                let _ = reply.send(KnownIncarnations { own, peer });
            }
            EngineEvent::EngineStatus(reply) => {
                let _ = reply.send(EngineStatus {
                    snapshot: engine.snapshot(),
                    versions: BTreeMap::new(),
                    request_stats: RequestStats::default(),
                });
            }
            _ => panic!("the chain check has sent an unexpected event"),
        }
    }

    /// Copies the peers' blocks and shows their statuses, as the daemon does once a second.
    fn observe(&self, me: MemberId) {
        let own = &self.running[&me].watched;
        for peer in self.reached_by(me).filter(|peer| *peer != me) {
            let reported = self.running[&peer].watched.history.blocks(&own.id);
            own.history.update_blocks(&own.id, |blocks| blocks.merge(&reported));
        }
        own.observe(&self.view(me));
    }

    pub(super) fn status(&self, me: MemberId) -> Status {
        // Outside the runtime, tokio's clock is the real one.
        let _context = self.runtime.enter();
        self.running[&me].status(&self.engines.cosigners[&me].engine.snapshot())
    }

    pub(super) fn view(&self, me: MemberId) -> View {
        let offline = self.engines.members.iter().map(|id| (*id, Err("offline".to_owned())));
        let mut members: BTreeMap<_, _> = offline.collect();
        members.extend(self.reached_by(me).map(|id| (id, Ok(self.status(id)))));

        let mut view = View {
            me,
            now: self.engines.wall,
            members,
            has_asked_peers: true,
            votes: Arc::default(),
            findings: Vec::new(),
        };
        derive_findings(&mut view);
        view
    }
}
