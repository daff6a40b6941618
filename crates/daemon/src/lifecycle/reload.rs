//! Reloads the settings, shares and certificates of a running cosigner.
//!
//! Only startup loads them, because a second code path would have to repeat the checks for missing,
//! unwritten and rolled-back watermarks. The cosigner therefore finishes what it is signing and
//! re-executes itself, with the same process ID. For the disk, this is an ordinary restart.
//!
//! - `changes`: finds what has changed, and checks that a start would accept it.
//! - `keys`: checks that the next process can open the keys.
//! - `members`: makes the cosigners of a cluster restart one at a time.
//! - `origin`: passes the checked settings to the next process, which falls back to the previous
//!   ones if it cannot start.
//! - `stamps`: detects changes to the certificate and identity files.

mod changes;
mod keys;
mod members;
mod origin;
mod stamps;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::ChainId;
use cosigner_engine::call::CallError;
use cosigner_engine::log::{info, warn};
use cosigner_home::Home;
use cosigner_home::config::Overrides;
use cosigner_home::settings::SettingsFile;
use cosigner_monitor::{ConnectionStatus, PendingAction, Status};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::paths::PathCheck;
use crate::control::{Changed, Reload, ReloadProgress};
use crate::runtime::blocking::run_blocking;
use crate::runtime::turn::Turn;
use crate::status::source::StatusSource;
use changes::{ActiveConfig, Changes};
pub use keys::try_keys;
use members::SilentPeers;
pub(crate) use members::{ReloadPeers, Serve, WantsTurn};
pub use origin::Origin;
pub(crate) use origin::SettingsText;

/// How often a cosigner checks again while it waits for its peers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a reload waits for an import, DKG or reshare, whose leader may have failed.
const SHARE_RUN_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a reload that removes a chain's last working path waits for another path. A peer that
/// has just restarted may not have dialled its new address yet.
const NEW_PATH_TIMEOUT: Duration = Duration::from_secs(5);

/// How often it checks again. The peers cache their reports for as long.
const PATH_POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// No reload is pending.
    Applied,
    /// The last reload was refused, and the previous configuration is still active.
    Refused(String),
    /// This process is going to restart.
    Pending {
        /// The chains for which the peers must be able to sign during the restart. Empty for a
        /// forced reload, which does not wait for the peers.
        chains: BTreeSet<ChainId>,
        /// What has changed, or what the reload is waiting for.
        what: String,
        /// The peers cannot do without this cosigner yet.
        is_waiting: bool,
    },
}

/// Handles reload requests.
#[derive(Clone)]
pub(crate) struct Reloader {
    active_config: Arc<ActiveConfig>,
    state: watch::Sender<State>,
    /// `None` for a standalone signer.
    members: Option<ReloadPeers>,
    /// Whether this cosigner is about to restart. The peers ask for this.
    turn: Arc<Turn>,
    /// The same for a drain. Both compete with the peers' reloads and drains.
    pub(super) drain_turn: Arc<Turn>,
    /// The names of the keys that are currently failing.
    failing_keys: watch::Sender<BTreeSet<String>>,
    is_restarting: watch::Sender<bool>,
    pub(crate) paths: PathCheck,
    pub(crate) settings: SettingsFile,
    /// When this cosigner stored a share that not all holders have activated yet.
    pub(crate) share_stored_at: watch::Sender<Option<Instant>>,
}

impl Reloader {
    pub(crate) fn new(origin: &Origin, members: Option<ReloadPeers>) -> Self {
        let state =
            origin.refusal().map_or(State::Applied, |reason| State::Refused(reason.to_owned()));
        let active_config = Arc::new(ActiveConfig::from_origin(origin));
        Self {
            active_config,
            state: watch::Sender::new(state),
            members,
            turn: Arc::default(),
            drain_turn: Arc::default(),
            failing_keys: watch::Sender::default(),
            is_restarting: watch::Sender::default(),
            paths: PathCheck::default(),
            settings: SettingsFile::new(&origin.home),
            share_stored_at: watch::Sender::default(),
        }
    }

    pub(crate) fn note_failing_keys(&self, own: &Status) {
        self.failing_keys.send_replace(keys::failing_keys(own));
    }

    /// Whether `cosigner.toml` has changes for which no reload was requested, apart from the
    /// tables of this chain.
    pub(crate) async fn has_unrequested_edits(&self, chain: &ChainId) -> bool {
        let (this, chain) = (self.clone(), chain.clone());
        let is_edited = move || {
            let active = &this.active_config;
            this.settings.read(|text, is_own| !is_own && active.is_edited_except(text, &chain))
        };
        !self.is_pending() && spawn_blocking(is_edited).await.map_or(true, |it| it.unwrap_or(false))
    }

    /// Edits `cosigner.toml` for a command that is going to request a reload. Returns whether the
    /// file has changed.
    pub(crate) async fn edit_settings(
        &self,
        change: impl FnOnce(&Home, &str) -> Result<Option<SettingsText>, CallError> + Send + 'static,
    ) -> Result<bool, CallError> {
        let this = self.clone();
        let edit = move || {
            this.settings.edit(|home, current| match change(home, current)? {
                Some(_) if this.is_restarting() => Err(CallError::NotReady),
                next => Ok(next),
            })
        };
        run_blocking(edit).await
    }

    /// The flags and variables that the next process will also have.
    pub(crate) fn overrides(&self) -> Overrides {
        self.active_config.overrides.clone()
    }

    pub(crate) fn is_pending(&self) -> bool {
        matches!(*self.state.borrow(), State::Pending { .. })
    }

    /// Whether this process is shutting down in order to restart.
    pub(crate) fn is_restarting(&self) -> bool {
        *self.is_restarting.borrow()
    }

    /// The status entry of a reload that is waiting for its peers.
    pub(crate) fn pending_action(&self) -> Option<PendingAction> {
        let State::Pending { what, is_waiting: true, .. } = self.state.borrow().clone() else {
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

    /// Reads the home directory again. If a start would accept the changes, this process restarts
    /// as soon as the peers can do without it.
    pub(crate) async fn request(&self, reload: Reload) -> Result<ReloadProgress, CallError> {
        // `ForShares` reloads only if a new share has added a chain or its `rpc` to `cosigner.toml`.
        if reload == Reload::ForShares {
            let this = self.clone();
            let has_new_share =
                move || this.settings.read(|_, is_own| this.active_config.has_new_share(is_own));
            if !matches!(spawn_blocking(has_new_share).await, Ok(Ok(true))) {
                return Ok(ReloadProgress::Applied(Changed { changed: false }));
            }
            // A peer must not be able to make this cosigner retry a failed reload over and over.
            if *self.state.borrow() != State::Applied {
                return self.outcome();
            }
        }

        let state = match self.changes().await {
            Ok(None) => {
                info!("reload: nothing has changed");
                self.state.send_replace(State::Applied);
                return Ok(ReloadProgress::Applied(Changed { changed: false }));
            }
            Ok(Some(changes)) => {
                info!(changed = %changes.names(), "reload: this cosigner will restart");
                changes.warnings.iter().for_each(|warning| warn!("reload: {warning}"));
                let what = format!("changed: {}", changes.names());
                let chains =
                    if reload == Reload::Forced { BTreeSet::new() } else { changes.chains };
                State::Pending { chains, what, is_waiting: false }
            }
            Err(error) => refused(&error),
        };

        // The restart task may overwrite the published state at once, so do not read it back.
        self.state.send_replace(state.clone());
        state.into_outcome()
    }

    /// The result of the last request, even if the previous process received it. This does not
    /// remember whether the request changed anything, so `changed` is always true.
    pub(crate) fn outcome(&self) -> Result<ReloadProgress, CallError> {
        self.state.borrow().clone().into_outcome()
    }

    /// Waits until this process should restart, and returns the settings for the next one.
    pub(crate) async fn wait_until_restart_is_due(&self, source: &StatusSource) -> SettingsText {
        let mut states = self.state.subscribe();
        let mut silent_peers = SilentPeers::default();
        let mut needs_path_since = None;
        loop {
            // Any other step starts the wait for a path again.
            let waited_since = needs_path_since.take();
            let state = states.borrow_and_update().clone();
            let State::Pending { chains, .. } = state else {
                self.turn.give_up();
                silent_peers.clear();
                // This cannot fail, because `self` holds the sender.
                let _ = states.changed().await;
                continue;
            };

            let stored_at = *self.share_stored_at.borrow();
            let obstacle = if chains.is_empty() {
                None
            } else if stored_at.is_some_and(|at| at.elapsed() < SHARE_RUN_TIMEOUT) {
                // A restart would interrupt that command, and leave its new key out.
                Some("new shares are being activated".to_owned())
            } else {
                self.restart_obstacle(source, &chains, &mut silent_peers).await
            };
            if let Some(reason) = obstacle {
                self.state
                    .send_if_modified(|state| state.set_waiting(format!("waiting: {reason}")));
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }

            // The files may have changed again during the wait.
            let changes = match self.changes().await {
                Ok(Some(changes)) => changes,
                other => {
                    self.state
                        .send_replace(other.map_or_else(|it| refused(&it), |_| State::Applied));
                    continue;
                }
            };

            // This cosigner has the turn, so no peer's reload can remove a path meanwhile.
            let removal = |path: &ConnectionStatus| {
                !chains.is_empty() && changes.removes(path, source.peer_id.as_deref())
            };
            match self.paths.last_path(source, removal).await {
                None if self.begin_restart(&changes.text).await => return changes.text,
                // Do not refuse a newer request, which may be forced.
                Some(last) if !states.has_changed().unwrap_or(false) => {
                    let since = waited_since.unwrap_or_else(Instant::now);
                    needs_path_since = Some(since);
                    self.keep_path(&last, since).await;
                }
                _ => {}
            }
        }
    }

    /// Waits briefly for another path to a node, or refuses the reload if that has taken too long.
    async fn keep_path(&self, last: &ConnectionStatus, since: Instant) {
        // A peer's reload may add the path that is missing.
        self.turn.give_up();

        let ConnectionStatus { chain_id, address, .. } = last;
        let reason = format!("{address} is the last working path to a node of chain {chain_id}");
        if since.elapsed() < NEW_PATH_TIMEOUT {
            self.state.send_if_modified(|state| state.set_waiting(format!("waiting: {reason}")));
            tokio::time::sleep(PATH_POLL_INTERVAL).await;
        } else {
            self.state.send_replace(refused(&CallError::Rejected(format!(
                "{reason}, and the reload would remove it. Keep it beside the new address until \
                 that works, or run `cosigner reload --force`. See \
                 docs/operation.md#change-a-nodes-address"
            ))));
        }
    }

    /// Ends all edits, because the next process would miss them. Returns `false` if the file no
    /// longer has the `checked` text.
    async fn begin_restart(&self, checked: &SettingsText) -> bool {
        let (this, checked) = (self.clone(), checked.clone());
        let begin =
            move || this.settings.read(|text, _| this.is_restarting.send_replace(text == *checked));
        let _ = spawn_blocking(begin).await;
        self.is_restarting()
    }

    async fn changes(&self) -> Result<Option<Changes>, CallError> {
        let active_config = Arc::clone(&self.active_config);
        let list = self.members.as_ref().map(ReloadPeers::list);
        let failing_keys = self.failing_keys.borrow().clone();
        run_blocking(move || active_config.changes(list.as_deref(), &failing_keys)).await
    }
}

fn refused(error: &CallError) -> State {
    let reason = error.to_string();
    warn!(why = reason, "reload: failed, the previous configuration is still active");
    State::Refused(reason)
}

impl State {
    fn into_outcome(self) -> Result<ReloadProgress, CallError> {
        match self {
            Self::Applied => Ok(ReloadProgress::Applied(Changed { changed: true })),
            Self::Refused(reason) => Err(CallError::Rejected(reason)),
            Self::Pending { what, .. } => Ok(ReloadProgress::Pending { what }),
        }
    }

    /// Records what a pending reload is waiting for. Returns whether that has changed.
    fn set_waiting(&mut self, reason: String) -> bool {
        let Self::Pending { what, is_waiting, .. } = self else { return false };
        if *what == reason {
            return false;
        }
        info!("reload is {reason}");
        *what = reason;
        *is_waiting = true;
        true
    }
}
