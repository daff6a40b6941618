//! Members that make shares together while they sign: `custody` itself, with calls that travel over the links, and a vault
//! that does what `node::share_maker` does, in its order.

use std::sync::Arc;

use cosigner::custody::{Bytes, Call, CallReply, Generation, Local, Member, Peers, Vault};
use cosigner::key_share::KeyShare;
use cosigner::signing::{Input, Snapshot};
use cosigner::types::{ChainId, ClusterKey, MemberId, UnixMillis};
use cosigner::watermark::{JumpLimit, Record, Stored};

use super::home::Home;
use super::keys::chain;
use super::plan::MS;
use super::tasks::{Outside, PATIENCE, Promise};
use super::world::{Pid, World};

pub type ShareMaker = Member<OtherMembers, HomeVault>;

/// As `share_calls::OtherMembers`.
pub struct OtherMembers {
    pid: Pid,
    outside: Outside,
}

/// As `share_maker::HomeVault`.
pub struct HomeVault {
    pid: Pid,
    /// Whether this process signs for the chain.
    serves: bool,
    outside: Outside,
}

/// How often a vault looks whether the watermark is written.
const LOOKS: usize = 100;

pub fn share_maker(me: MemberId, pid: Pid, serves: bool, outside: &Outside) -> Arc<ShareMaker> {
    let peers = OtherMembers { pid, outside: outside.clone() };
    Arc::new(Member::new(me, peers, HomeVault { pid, serves, outside: outside.clone() }))
}

impl Peers for OtherMembers {
    async fn call(&self, to: MemberId, call: &Call) -> Result<CallReply, String> {
        let (pid, call) = (self.pid, call.clone());
        self.outside.ask(move |world, promise| world.call(pid, to, call, promise)).await
    }
}

type Answered = Promise<Result<CallReply, String>>;

impl World {
    /// The link over which a process reaches a member now, and that member's side of it.
    pub fn link_to(&self, pid: Pid, to: MemberId) -> Option<(usize, usize)> {
        let hears = |conn: &usize| {
            let [one, other] = [0, 1].map(|side| self.conns[*conn].ends[side].pid);
            let is_parted = self.is_blocked(one, other) || self.is_blocked(other, one);
            !self.conns[*conn].is_closed && !is_parted
        };
        let conn = self.processes[&pid].links.get(&to).copied().filter(hears)?;
        Some((conn, usize::from(self.conns[conn].ends[0].pid == pid)))
    }

    /// I8: a superseded process neither asks nor answers.
    pub fn is_superseded(&self, called: Pid, (from, caller): (MemberId, &Snapshot)) -> bool {
        let process = &self.processes[&called];
        let own = process.engine.snapshot();
        own.incarnations.get(&from) > Some(&caller.incarnation)
            || caller.incarnations.get(&process.member) > Some(&own.incarnation)
    }

    fn call(&mut self, pid: Pid, to: MemberId, call: Call, promise: Answered) {
        let Some((conn, side)) = self.link_to(pid, to) else {
            return self.keep_later(MS, promise, Err("cannot be reached".to_owned()));
        };
        let process = &self.processes[&pid];
        let (from, snapshot) = (process.member, process.engine.snapshot());
        let late = Err("has not answered in time".to_owned());
        self.keep_later(PATIENCE, promise.clone(), late);
        self.pass(conn, side, move |world| {
            let other = world.conns[conn].ends[side].pid;
            world.answer_call(other, (from, &snapshot), call, (conn, 1 - side, promise));
        });
    }

    /// As `share_calls::answer`.
    fn answer_call(
        &mut self,
        pid: Pid,
        (from, caller): (MemberId, &Snapshot),
        call: Call,
        (conn, side, promise): (usize, usize, Answered),
    ) {
        let Some(process) = self.processes.get(&pid) else { return };
        let is_superseded = self.is_superseded(pid, (from, caller));
        let (maker, outside) = (Arc::clone(&process.maker), self.tasks.outside.clone());
        self.spawn(pid, async move {
            let reply = match is_superseded {
                true => CallReply::Refused("another process has begun since".to_owned()),
                false => maker.answer(from, call).await,
            };
            let send = move |world: &mut World| {
                world.pass(conn, side, move |world| world.keep_promise(&promise, Ok(reply)));
            };
            outside.with(send).await;
        });
    }
}

impl Vault for HomeVault {
    async fn look(&self, _: &ChainId) -> Result<Local, String> {
        let (is_proven, serves) = (self.status().await.recovery.is_none(), self.serves);
        self.home(move |home| {
            let lowest = home.watermark().map_or(0, |stored| stored.record.lowest());
            Ok(Local {
                cluster: home.keys.cluster.clone(),
                in_force: home.keys.in_force(),
                held: home.keys.known(),
                is_settled: home.keys.unsettled.is_none(),
                is_proven,
                lowest,
                serves,
            })
        })
        .await
    }

    async fn share(&self, _: &ChainId, public: Bytes) -> Result<KeyShare, String> {
        let no_share = || "has no share of this key".to_owned();
        self.home(move |home| home.keys.share(&public.0).ok_or_else(no_share)).await
    }

    async fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        _: cosigner::custody::Past,
    ) -> Result<Generation, String> {
        self.change(move |home| home.keys.hold(key, &share)).await
    }

    async fn put_in_force(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<Option<String>, String> {
        self.change(move |home| home.keys.put_in_force(key, generation, serial))
            .await
            .map(|()| None)
    }

    async fn forget(&self, _: &ChainId, generation: Generation) -> Result<Option<String>, String> {
        self.change(move |home| home.keys.forget_former(generation)).await.map(|()| None)
    }

    async fn marks(&self, _: &ChainId) -> Result<Option<Bytes>, String> {
        let stored = match self.serves {
            true => Some(self.written(0).await?),
            false => self.home(|home| Ok(home.watermark())).await?,
        };
        Ok(stored.map(|it| Bytes(it.to_bytes().unwrap())))
    }

    async fn take_over(&self, _: &ChainId, records: Vec<Bytes>, lowest: u32) -> Result<(), String> {
        let told: Vec<Stored> = records.iter().filter_map(|it| Stored::from_bytes(&it.0)).collect();
        let own = self.home(|home| Ok(home.watermark())).await?;
        let now = self.outside.with(|world| world.wall(0)).await;
        let mut records: Vec<&Record> = told.iter().map(|it| &it.record).collect();
        records.sort_by_key(|record| std::cmp::Reverse(record.hrs()));
        let known = records.get(1).copied().or(own.as_ref().map(|own| &own.record));
        if told.iter().any(|it| is_far(&it.record, known, now)) {
            return Err("was told of a height that is too far above its own".to_owned());
        }
        let records: Vec<Record> = told.into_iter().map(|it| it.record).collect();
        if !self.serves {
            return self.change(move |home| home.take_over(&records, lowest, now)).await;
        }
        self.tell_engine(Input::TakeOver { chain: chain().clone(), records, lowest }).await;
        self.written(lowest).await.map(drop)
    }

    async fn settle(&self, _: &ChainId) -> Result<(), String> {
        self.change(|home| {
            home.keys.unsettled = None;
            Ok(())
        })
        .await
    }
}

fn is_far(told: &Record, known: Option<&Record>, now: UnixMillis) -> bool {
    let both = told.hrs().zip(known);
    both.is_some_and(|(hrs, it)| !it.allows_rise_to(hrs.height, now, JumpLimit::default()))
}

impl HomeVault {
    async fn status(&self) -> Snapshot {
        let pid = self.pid;
        self.outside.with(move |world| world.processes[&pid].engine.snapshot()).await
    }

    async fn tell_engine(&self, input: Input) {
        let pid = self.pid;
        self.outside.with(move |world| world.input(pid, input)).await;
    }

    /// Does something with the home.
    async fn home<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut Home) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let pid = self.pid;
        self.outside
            .with(move |world| {
                let home = world.seats[world.processes[&pid].seat].home;
                let done = action(&mut world.homes[home]);
                world.look_at_disk(home);
                done
            })
            .await
    }

    /// Changes the home, then tells the engine which shares to give.
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Home) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let pid = self.pid;
        let count = move |world: &mut World| {
            let home = world.seats[world.processes[&pid].seat].home;
            let process = world.processes.get_mut(&pid).unwrap();
            process.keeper.count(&mut world.homes[home]);
        };
        self.outside.with(count).await;
        let serves = self.serves;
        let changed = move |home: &mut Home| {
            let writes = |home: &Home| home.watermark().map_or(0, |stored| stored.seq);
            let (before, done) = (writes(home), change(home)?);
            home.unseen_writes += writes(home) - before;
            let record = home.watermark().map(|stored| stored.record);
            let input = match serves {
                true => home.keys.given(),
                false => home.keys.unserved().map(|key| Input::Unserved(key, record)),
            };
            Ok((done, input, format!("{:?}", home.keys)))
        };
        let (done, input, keys) = self.home(changed).await?;
        let tell =
            move |world: &mut World| world.story.tell(world.now, pid, || format!("has {keys}"));
        self.outside.with(tell).await;
        if let Some(input) = input {
            self.tell_engine(input).await;
        }
        Ok(done)
    }

    /// Waits until the watermark file has all that the engine has agreed to, durably.
    async fn written(&self, lowest: u32) -> Result<Stored, String> {
        let promised = self.status().await.chains.remove(chain());
        let (highest, ceiling) = promised.map_or((None, None), |it| (it.watermark, it.ceiling));
        let is_there = move |it: &Stored| {
            let is_reached = it.record.hrs() >= highest && it.record.lowest() >= lowest;
            is_reached && it.record.ceiling() == ceiling
        };
        for _ in 0..LOOKS {
            let look = move |home: &mut Home| Ok(home.watermark().filter(is_there));
            if let Some(found) = self.home(look).await? {
                return Ok(found);
            }
            self.outside.sleep(5 * MS).await;
        }
        Err("has not written its watermark in time".to_owned())
    }
}
