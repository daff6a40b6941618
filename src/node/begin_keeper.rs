//! Chains that wait for their old signer to stop, until they begin: asks the other members, and tells the engine what
//! [`ApprovedStates`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use super::control_socket::{Caller, ControlReply};
use super::cutover_watch::{CutoverRpc, CutoverWatch, Search};
use super::event::Event;
use super::share_calls::{self, OtherMembers};
use crate::custody::{ApprovedStates, BeginReplies, BeginReply, LastSigned, LateState, WayBack};
use crate::fs::sync;
use crate::history::History;
use crate::home::Home;
use crate::ops::PendingAction;
use crate::signing::{ChainSnapshot, Input, Starting};
use crate::types::{ChainId, KeyId, MemberId, PublicKey, Threshold};
use crate::watermark::{KeyUse, Record, file_name, peek};

/// How often the others are asked while a chain waits.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

/// How long a member may take to answer.
const ANSWER: Duration = Duration::from_secs(1);

/// How long the validators are kept waiting for members that have not followed yet. Such a one gives no shares.
const FOLLOWING: Duration = Duration::from_secs(3);

/// How long a watermark may take to be written, and how often its file is read meanwhile.
const WRITING: Duration = Duration::from_secs(5);
const LOOK_AT_THE_FILE: Duration = Duration::from_millis(10);

/// What an operator asks of his own node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BeginRequest {
    /// Which state have others approved, for a chain that waits here?
    Show,
    /// The same for one chain.
    ShowChain(ChainId),
    /// Keep comparing the approved state with this RPC until the key is activated, or with none.
    Watch(ChainId, Option<CutoverRpc>),
    /// The old signer has stopped for good after this.
    Approve(ChainId, LastSigned),
    Withdraw,
}

/// How far a chain is with its begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Beginning {
    pub chain: ChainId,
    pub last: LastSigned,
    /// The members that have approved this state, or sign already.
    pub by: Vec<MemberId>,
    /// So many sign together.
    pub needed: u16,
    /// So many others sign already.
    pub has_begun: bool,
    /// Holders that have not answered: they may know of a later state.
    pub unheard: Vec<MemberId>,
    /// Those that have begun below this state.
    pub below: Vec<MemberId>,
    /// This member had, too, and has raised its watermark.
    pub is_raised: bool,
}

impl Beginning {
    /// Whether some member had begun below this state.
    pub const fn is_late(&self) -> bool {
        self.is_raised || !self.below.is_empty()
    }
}

/// What a withdrawal has come to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Withdrawal {
    /// Whether an approval was taken back.
    pub changed: bool,
    /// The chains that wait here, or that this member's operator has approved.
    pub concerned: BTreeSet<ChainId>,
    /// Of every chain that this node serves.
    pub ways_back: BTreeMap<ChainId, WayBack>,
}

/// Members of 0.2.0 and before refuse this.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum BeginCall {
    HasBegun(ChainId),
}

pub(super) struct BeginKeeper {
    me: MemberId,
    keys: BTreeMap<ChainId, KeyId>,
    public_keys: BTreeMap<ChainId, PublicKey>,
    /// A search holds the lock of its chain's watch, but not of the map.
    watches: Mutex<BTreeMap<ChainId, Arc<Mutex<CutoverWatch>>>>,
    /// The directory of their files.
    watermarks: PathBuf,
    events: UnboundedSender<Event>,
    history: History,
    /// `None` for a node alone.
    others: Option<OtherMembers>,
    /// Held until the engine has been told: a withdrawal comes before that, or too late.
    approved: Mutex<ApprovedStates>,
    /// The highest [`Caller::number`] of a withdrawal. Used only under the lock of `approved`.
    withdrawn_by: AtomicU64,
    has_approval: Notify,
    /// The inactive chains for which the operator of this cosigner has approved a state.
    half_approved: watch::Sender<Vec<ChainId>>,
    /// The chains whose validators are not dialled: they could take this signer instead of the old one.
    pub(super) not_dialled: watch::Sender<BTreeSet<ChainId>>,
}

fn waits(chain: &ChainSnapshot) -> bool {
    chain.record.as_ref().is_some_and(|record| !record.state().is_active())
}

fn needed(chain: &ChainSnapshot) -> u16 {
    chain.threshold.map_or(u16::MAX, Threshold::t)
}

impl BeginKeeper {
    pub(super) fn start<'s>(
        me: MemberId,
        home: &Home,
        chains: impl Iterator<Item = &'s Starting> + Clone,
        events: &UnboundedSender<Event>,
        history: &History,
        others: Option<OtherMembers>,
    ) -> Arc<Self> {
        let may_not_dial = |record: &Record| !record.state().permits(KeyUse::Dial);
        let waiting =
            chains.clone().filter(|chain| chain.record.as_ref().is_some_and(may_not_dial));
        let waiting: BTreeSet<ChainId> = waiting.map(|it| it.key.chain.clone()).collect();
        for chain in &waiting {
            info!(%chain,
                "the key is staged: not connecting to the chain's nodes until `cosigner begin` \
                 activates it");
        }
        let keeper = Arc::new(Self {
            me,
            public_keys: chains
                .clone()
                .map(|it| (it.key.chain.clone(), it.key.public_key.clone()))
                .collect(),
            watches: Mutex::default(),
            keys: chains.map(|it| (it.key.chain.clone(), it.key.id)).collect(),
            watermarks: home.watermarks(),
            events: events.clone(),
            history: history.clone(),
            others,
            approved: Mutex::default(),
            withdrawn_by: AtomicU64::new(0),
            has_approval: Notify::new(),
            half_approved: watch::Sender::default(),
            not_dialled: watch::Sender::new(waiting),
        });
        tokio::spawn(Arc::clone(&keeper).run());
        keeper
    }

    async fn run(self: Arc<Self>) {
        let mut begun_at = BTreeMap::new();
        loop {
            let Ok(chains) = self.chains().await else {
                sleep(LOOK_AGAIN).await;
                continue;
            };
            for (chain, own) in &chains {
                if waits(own) {
                    self.look(chain, own).await;
                    continue;
                }
                if let Some(last) = self.approved.lock().await.note_begun(chain) {
                    let _ = self.events.send(Event::Input(Input::Raise(chain.clone(), last)));
                }
                if self.not_dialled.borrow().contains(chain) {
                    let since = *begun_at.entry(chain.clone()).or_insert_with(Instant::now);
                    let have_all = self.ask_holders(chain, own).await.do_all_sign();
                    if have_all || since.elapsed() >= FOLLOWING {
                        info!(%chain, "the key is active: connecting to the chain's nodes");
                        self.not_dialled.send_modify(|all| drop(all.take(chain)));
                    }
                }
            }
            let approved = self.approved.lock().await;
            let half_approved = chains.keys().filter(|chain| approved.unused(chain).is_some());
            self.half_approved.send_replace(half_approved.cloned().collect());
            drop(approved);

            let is_open = chains.values().any(waits) || !self.not_dialled.borrow().is_empty();
            tokio::select! {
                () = self.has_approval.notified() => {}
                () = sleep(LOOK_AGAIN), if is_open => {}
            }
        }
    }

    /// Whether an approval can still activate the key. If not, any activation has reached the engine.
    pub(super) async fn may_begin(&self, chain: &ChainId) -> bool {
        self.approved.lock().await.unused(chain).is_some()
    }

    pub(super) fn pending(&self) -> Vec<PendingAction> {
        let action = |chain: &ChainId| PendingAction {
            chain_id: Some(chain.to_string()),
            text: format!(
                "`cosigner begin` is approved for chain {chain}, and the key is not active yet"
            ),
            remedy:
                "run `cosigner approve` on the other cosigners. If enough have already approved, \
                 check the log"
                    .to_owned(),
        };
        self.half_approved.borrow().iter().map(action).collect()
    }

    /// Begins a chain that waits, if the others are far enough.
    async fn look(&self, chain: &ChainId, own: &ChainSnapshot) {
        let replies = self.ask_holders(chain, own).await;
        let told = self.keys.get(chain).map(|key| replies.records(chain, key)).unwrap_or_default();
        let is_clear = self.is_chain_clear(chain, &replies, needed(own)).await;
        let approved = self.approved.lock().await;
        let input = match approved.agreed(chain, &replies, needed(own)).filter(|_| is_clear) {
            Some(last) => Input::Begin(chain.clone(), last, told),
            None => Input::Follow(chain.clone(), told),
        };
        // Nobody takes it if this node is stopping.
        let _ = self.events.send(Event::Input(input));
    }

    /// Whether the chain has just shown no vote after the approved state. Such a vote withdraws the
    /// approval.
    async fn is_chain_clear(&self, chain: &ChainId, replies: &BeginReplies, needed: u16) -> bool {
        let (last, is_agreed) = {
            let approved = self.approved.lock().await;
            let Some(last) = approved.unused(chain) else { return false };
            (last.hrs, approved.agreed(chain, replies, needed).is_some())
        };
        // Once a threshold of others sign, later votes are theirs.
        let watch = self.watches.lock().await.get(chain).cloned();
        let Some(watch) = watch.filter(|_| !replies.has_begun(needed)) else { return true };
        let mut watch = watch.lock().await;
        if !is_agreed && !watch.is_due() {
            return false;
        }

        let search = watch.search(last).await;
        let was_failing =
            std::mem::replace(&mut watch.is_failing, matches!(search, Search::Failed(_)));
        match search {
            Search::Clear => return true,
            Search::NoNode(why) => {
                if is_agreed {
                    warn!(%chain, why,
                        "activating the key without checking the chain for later votes: no node in \
                         `rpc` is running");
                }
                return true;
            }
            Search::Found(later) if self.approved.lock().await.withdraw_below(chain, later) => {
                error!(
                    %chain, %last, %later,
                    "approval withdrawn: the old signer voted after the approved state. Stop it \
                     permanently, then run `cosigner begin` again"
                )
            }
            Search::Failed(why) if !was_failing => warn!(
                %chain, why,
                "cannot check the chain for later votes, so the key is not activated yet. See \
                 `cosigner begin --help`"
            ),
            Search::Found(_) | Search::Failed(_) => {}
        }
        false
    }

    async fn watch(&self, chain: ChainId, rpc: Option<CutoverRpc>) -> Result<ControlReply, String> {
        let watch = rpc.zip(self.public_keys.get(&chain));
        let watch = watch.map(|(rpc, key)| CutoverWatch::new(&rpc, &chain, key)).transpose()?;
        let mut watches = self.watches.lock().await;
        match watch {
            Some(watch) => watches.insert(chain, Arc::new(Mutex::new(watch))),
            None => watches.remove(&chain),
        };
        Ok(ControlReply::Changed { changed: true })
    }

    pub(super) async fn answer(&self, BeginCall::HasBegun(chain): BeginCall) -> Option<BeginReply> {
        // Locked first: a member that is just beginning says that it has an approval, or that it has begun.
        let approved = self.approved.lock().await;
        let own = self.chains().await.ok()?.remove(&chain)?;
        Some(approved.reply(&chain, *self.keys.get(&chain)?, own.record?, own.unable.is_none()))
    }

    pub(super) async fn request(&self, request: BeginRequest, caller: &Caller<'_>) -> ControlReply {
        let reply = match request {
            BeginRequest::Show => Ok(self.show(None).await),
            BeginRequest::ShowChain(chain) => Ok(self.show(Some(&chain)).await),
            BeginRequest::Watch(chain, rpc) => self.watch(chain, rpc).await,
            BeginRequest::Approve(chain, last) => self.approve(chain, last, caller).await,
            BeginRequest::Withdraw => Ok(self.withdraw(caller).await),
        };
        reply.unwrap_or_else(|why| ControlReply::Unfit { why })
    }

    /// The highest state that another member has approved, for the first chain that has one.
    async fn show(&self, only: Option<&ChainId>) -> ControlReply {
        let chains = self.chains().await.into_iter().flatten();
        for (chain, own) in
            chains.filter(|(chain, own)| waits(own) && only.is_none_or(|only| only == chain))
        {
            let replies = self.ask_holders(&chain, &own).await;
            if let Some(last) = replies.highest_approved(own.record.as_ref()).cloned() {
                return ControlReply::Beginning(self.beginning(chain, last, &own, &replies));
            }
        }
        ControlReply::Changed { changed: false }
    }

    async fn approve(
        &self,
        chain: ChainId,
        last: LastSigned,
        caller: &Caller<'_>,
    ) -> Result<ControlReply, String> {
        let (replies, given) =
            (self.ask_holders(&chain, &self.chain(&chain).await?).await, last.hrs);
        // It may have begun while the others were asked. Under this lock it does not.
        let mut approved = self.approved.lock().await;
        let own = self.chain(&chain).await?;
        if !waits(&own) {
            drop(approved);
            return self.raise(chain, last, &own, &replies).await;
        }
        // I2: its operator may have been told since, here or by another member, that the old signer can go on. Nobody is told that
        // while this member has an approval, and that one must still rise to a later state.
        let is_given_up =
            caller.has_ended() || caller.number < self.withdrawn_by.load(Ordering::Relaxed);
        if is_given_up && !approved.chains().contains(&chain) {
            let why = "the command exited or the approval was withdrawn before this cosigner processed \
                 it";
            warn!(%chain, last = %given, "the old signer's state was not approved: {why}");
            return Err(format!("{given} is not approved: {why}"));
        }
        let has_begun = replies.has_begun(needed(&own));
        // The node that has shown these blocks may be the old signer, and has stopped with it.
        if let Some(height) =
            self.history.blocks(&chain).vote_after(Some(given)).filter(|_| !has_begun)
        {
            return Err(format!(
                "{given} is not approved: the cosigners have seen a vote from this validator in \
                 block {height}. Stop the old signer permanently, then copy its state again"
            ));
        }
        let last = approved
            .approve(&chain, last, own.record.as_ref(), &replies)
            .map_err(|later| format!("{given} is not approved: {later}"))?;
        info!(%chain, last = %last.hrs, "approved the old signer's state");
        self.has_approval.notify_one();
        let mut beginning = self.beginning(chain, last, &own, &replies);
        beginning.by.push(self.me);
        beginning.by.sort_unstable();
        Ok(ControlReply::Beginning(beginning))
    }

    /// Takes a state that comes after the chain has begun here.
    async fn raise(
        &self,
        chain: ChainId,
        last: LastSigned,
        own: &ChainSnapshot,
        replies: &BeginReplies,
    ) -> Result<ControlReply, String> {
        let is_raised = match own.record.as_ref().map(|own| LateState::of(&chain, &last, own)) {
            Some(LateState::Covered) => false,
            Some(LateState::Raises(mark)) => {
                // Nobody takes it if this node is stopping, and nothing is written then.
                let _ = self.events.send(Event::Input(Input::Raise(chain.clone(), mark)));
                true
            }
            Some(LateState::Doubtful) | None => {
                return Err(format!(
                    "the key of chain {chain} is already active on this cosigner, with a watermark \
                     below {}. If the old signer has signed since the activation, stop it and all \
                     cosigners. Then run `cosigner state import` or `cosigner state raise` on each \
                     cosigner",
                    last.hrs
                ));
            }
        };
        self.written(&chain, &last).await?;
        if is_raised {
            warn!(%chain, last = %last.hrs,
                "raised the watermark: the key had been activated below a state of its old signer");
        }
        let beginning = Beginning { is_raised, ..self.beginning(chain, last, own, replies) };
        Ok(match beginning.is_late() {
            true => ControlReply::Beginning(beginning),
            false => ControlReply::Changed { changed: false },
        })
    }

    /// Waits until the watermark file covers a state, durably: what the engine has agreed to ends with this process (I2).
    async fn written(&self, chain: &ChainId, last: &LastSigned) -> Result<(), String> {
        let look = async || {
            let (dir, key) = (self.watermarks.clone(), *self.keys.get(chain)?);
            let (chain, last) = (chain.clone(), last.clone());
            let synced = spawn_blocking(move || {
                let record = peek(&dir, &chain, &key).ok()?.record;
                (LateState::of(&chain, &last, &record) == LateState::Covered).then_some(())?;
                sync(&dir.join(file_name(&chain, &key))).ok()
            });
            synced.await.ok()?
        };
        let is_there = timeout(WRITING, async {
            while look().await.is_none() {
                sleep(LOOK_AT_THE_FILE).await;
            }
        });
        // What a failed write has left may be read, and yet be on no disk.
        if is_there.await.is_ok() && !self.chain(chain).await?.stopped {
            return Ok(());
        }
        Err(format!(
            "{} was NOT written to disk, so this cosigner would forget it. Keep the validator's \
             node stopped. Repair the disk or free up space, restart the cosigner, and submit this \
             state again",
            last.hrs
        ))
    }

    /// How far the others are with this state.
    fn beginning(
        &self,
        chain: ChainId,
        last: LastSigned,
        own: &ChainSnapshot,
        replies: &BeginReplies,
    ) -> Beginning {
        let (by, needed) = (replies.in_favour(&last), needed(own));
        let others = own.holders.iter().copied().filter(|member| *member != self.me);
        let unheard = others.filter(|member| !replies.0.contains_key(member)).collect();
        let (has_begun, below) =
            (replies.has_begun(needed), replies.begun_below(&last.mark(&chain)));
        Beginning { chain, last, by, needed, has_begun, unheard, below, is_raised: false }
    }

    /// Takes back what has not been carried out here, and only then asks whether an old signer may go on.
    async fn withdraw(&self, caller: &Caller<'_>) -> ControlReply {
        let mut approved = self.approved.lock().await;
        self.withdrawn_by.fetch_max(caller.number, Ordering::Relaxed);
        let chains = self.chains().await.unwrap_or_default();
        let has_begun = |chain: &ChainId| chains.get(chain).is_some_and(|own| !waits(own));
        let mut concerned = approved.chains();
        concerned.extend(self.keys.keys().filter(|chain| !has_begun(chain)).cloned());
        let changed = approved.withdraw(has_begun);
        drop(approved);
        let way_back =
            async |chain: &ChainId| (chain.clone(), self.way_back(chain, chains.get(chain)).await);
        let ways_back = join_all(self.keys.keys().map(way_back)).await.into_iter().collect();
        ControlReply::Withdrawn(Withdrawal { changed, concerned, ways_back })
    }

    async fn way_back(&self, chain: &ChainId, own: Option<&ChainSnapshot>) -> WayBack {
        let mut replies = match own.filter(|own| waits(own)) {
            Some(own) => self.ask_holders(chain, own).await,
            None => BeginReplies(BTreeMap::new()),
        };
        let own_reply = self.answer(BeginCall::HasBegun(chain.clone())).await;
        replies.0.extend(own_reply.map(|reply| (self.me, reply)));
        let holders = own.into_iter().flat_map(|own| own.holders.iter().copied());
        replies.way_back(&holders.chain([self.me]).collect())
    }

    async fn chain(&self, chain: &ChainId) -> Result<ChainSnapshot, String> {
        let own = self.chains().await?.remove(chain);
        own.ok_or_else(|| format!("this cosigner does not serve chain {chain}"))
    }

    /// The chains of this node, if its disk is proven to be current (I8).
    async fn chains(&self) -> Result<BTreeMap<ChainId, ChainSnapshot>, String> {
        let snapshot = share_calls::status(&self.events).await?.snapshot;
        match snapshot.recovery {
            None => Ok(snapshot.chains),
            Some(_) => {
                Err("this cosigner is still in state recovery. Run `cosigner status` to see which \
                 cosigners it is waiting for"
                    .to_owned())
            }
        }
    }

    /// What the other holders of a chain's key say that answer.
    async fn ask_holders(&self, chain: &ChainId, own: &ChainSnapshot) -> BeginReplies {
        let call = BeginCall::HasBegun(chain.clone());
        let ask = async |member: MemberId| {
            let reply: Option<BeginReply> =
                self.others.as_ref()?.ask(member, &call, ANSWER).await.ok()?;
            Some((member, reply?))
        };
        let holders = own.holders.iter().copied().filter(|member| *member != self.me);
        BeginReplies(join_all(holders.map(ask)).await.into_iter().flatten().collect())
    }
}
