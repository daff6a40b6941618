//! Settings, shares and certificates that a running node does not have yet.
//!
//! Only a start loads them: a second way would have to keep I2, I3 and I8 once more. So the node finishes what it is signing, and its
//! process starts anew in place, with the same process id. For the disk that is a restart like any other.
//!
//! - `changes`: what differs, and whether a start would take it.
//! - `keys`: whether the next process can open the keys.
//! - `members`: the members of a cluster start anew one after the other.
//! - `origin`: the next process gets the settings that were checked, and goes back to the present ones if it cannot start.

mod changes;
mod keys;
mod members;
mod origin;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::control_socket::ControlReply;
use super::status_source::StatusSource;
use crate::ops::{PendingAction, Status};
use crate::types::ChainId;
use changes::{Changes, InUse};
pub use keys::try_keys;
pub(super) use members::{Members, ReloadCall};
pub use origin::Origin;
pub(super) use origin::SettingsText;

/// How often a node that waits for others looks again.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Why a node reads its home again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reload {
    /// Its operator says so.
    Asked,
    /// The same, even if nothing can be signed meanwhile.
    Forced,
    /// It may have got a share of a chain that it does not serve. Nothing happens if it has not.
    ForShares,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    InForce,
    /// The last attempt was refused, and all is as before it.
    Refused(String),
    /// This process will start anew. The text says what has changed, or what it waits for.
    Due {
        /// The chains for which the others must be able to sign meanwhile.
        chains: BTreeSet<ChainId>,
        what: String,
        /// The other cosigners cannot do without this one yet.
        is_waiting: bool,
    },
}

/// Takes the requests to read the home again.
#[derive(Clone)]
pub(super) struct Reloader {
    in_use: Arc<InUse>,
    state: watch::Sender<State>,
    /// `None` for a node alone.
    members: Option<Members>,
    /// Whether it is about to start anew, as the other members are told.
    wants_turn: Arc<AtomicBool>,
    /// The names of the keys that do not work now.
    failing_keys: watch::Sender<BTreeSet<String>>,
}

impl Reloader {
    pub(super) fn new(origin: &Origin, members: Option<Members>) -> Self {
        let state = origin.refusal().map_or(State::InForce, |why| State::Refused(why.to_owned()));
        let in_use = Arc::new(InUse::of(origin));
        Self {
            in_use,
            state: watch::Sender::new(state),
            members,
            wants_turn: Arc::default(),
            failing_keys: watch::Sender::default(),
        }
    }

    pub(super) fn note_failing_keys(&self, own: &Status) {
        self.failing_keys.send_replace(keys::failing_keys(own));
    }

    /// Whether `cosigner.toml` has changes for which no reload was requested, other than the removal of this chain.
    pub(super) async fn has_unrequested_edits(&self, removed: &ChainId) -> bool {
        let is_requested = matches!(*self.state.borrow(), State::Due { .. });
        let (in_use, removed) = (Arc::clone(&self.in_use), removed.clone());
        !is_requested
            && spawn_blocking(move || in_use.is_edited_beside(&removed)).await.unwrap_or(true)
    }

    pub(super) fn pending(&self) -> Option<PendingAction> {
        let State::Due { what, is_waiting: true, .. } = self.state.borrow().clone() else {
            return None;
        };
        Some(PendingAction {
            chain_id: None,
            text: format!("a reload is {what}"),
            remedy:
                "the reload will continue automatically. To skip the wait, run `cosigner reload \
                 --force`"
                    .to_owned(),
        })
    }

    /// Reads the home again. If a start would take what has changed, this process starts anew as soon as the others can do without it.
    pub(super) async fn request(&self, reload: Reload) -> ControlReply {
        if reload == Reload::ForShares {
            let in_use = Arc::clone(&self.in_use);
            if !spawn_blocking(move || in_use.has_new_share()).await.unwrap_or(false) {
                return ControlReply::Changed { changed: false };
            }
            // No other member makes this one try again and again what does not work.
            if *self.state.borrow() != State::InForce {
                return self.outcome();
            }
        }
        let state = match self.changes().await {
            Ok(None) => {
                info!("reload: nothing has changed");
                self.state.send_replace(State::InForce);
                return ControlReply::Changed { changed: false };
            }
            Ok(Some(changes)) => {
                info!(changed = %changes.names(), "reload: this cosigner will restart");
                let what = format!("changed: {}", changes.names());
                let chains =
                    if reload == Reload::Forced { BTreeSet::new() } else { changes.chains };
                State::Due { chains, what, is_waiting: false }
            }
            Err(why) => refused(why),
        };
        self.state.send_replace(state);
        self.outcome()
    }

    /// What has become of the last request, also if the process before this one took it.
    pub(super) fn outcome(&self) -> ControlReply {
        match self.state.borrow().clone() {
            State::InForce => ControlReply::Changed { changed: true },
            State::Refused(why) => ControlReply::Unfit { why },
            State::Due { what, .. } => ControlReply::Step { what },
        }
    }

    /// Waits until this process is to start anew, and returns the settings for that.
    pub(super) async fn until_due(&self, node: &StatusSource) -> SettingsText {
        let mut states = self.state.subscribe();
        loop {
            if !matches!(*states.borrow(), State::Due { .. }) {
                self.give_up_turn();
            }
            let due = states.wait_for(|state| matches!(state, State::Due { .. })).await;
            let chains = match due.as_deref() {
                Ok(State::Due { chains, .. }) => chains.clone(),
                _ => BTreeSet::new(),
            };
            drop(due);
            if !chains.is_empty()
                && let Some(why) = self.hindrance(node, &chains).await
            {
                self.state.send_if_modified(|state| state.waits_for(format!("waiting: {why}")));
                tokio::time::sleep(LOOK_AGAIN).await;
                continue;
            }
            // The files may have changed again while it waited.
            let state = match self.changes().await {
                Ok(Some(changes)) => return changes.text,
                Ok(None) => State::InForce,
                Err(why) => refused(why),
            };
            self.state.send_replace(state);
        }
    }

    async fn changes(&self) -> Result<Option<Changes>, String> {
        let (in_use, list) = (Arc::clone(&self.in_use), self.members.as_ref().map(Members::list));
        let failing_keys = self.failing_keys.borrow().clone();
        let changes = spawn_blocking(move || in_use.changes(list.as_deref(), &failing_keys));
        changes.await.map_err(|why| why.to_string())?
    }
}

fn refused(why: String) -> State {
    warn!(why, "reload: failed, the previous configuration is still active");
    State::Refused(why)
}

impl State {
    /// Returns whether that is new.
    fn waits_for(&mut self, why: String) -> bool {
        let Self::Due { what, is_waiting, .. } = self else { return false };
        if *what == why {
            return false;
        }
        info!("reload is {why}");
        (*what, *is_waiting) = (why, true);
        true
    }
}
