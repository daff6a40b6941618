//! Saves the vote history, so that `cosigner explain` can still use it after a restart.
//!
//! A copy is written in the background, so no vote waits for the write.

use std::time::Duration;

use cosigner_engine::history::History;
use cosigner_engine::log::debug;
use cosigner_home::Home;
use cosigner_home::directory::write_history;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{interval, timeout};

/// A crash loses the history since the last save.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Limits the save at shutdown. A hanging disk loses the history, but does not block the exit.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Saves this process's history periodically, and once more at shutdown.
pub(crate) struct HistorySaver {
    history: History,
    home: Home,
    task: JoinHandle<()>,
}

impl HistorySaver {
    pub(crate) fn start(history: &History, home: &Home) -> Self {
        let history = history.clone();
        let home = home.clone();

        let task = tokio::spawn({
            let history = history.clone();
            let home = home.clone();
            async move {
                let mut ticker = interval(SAVE_INTERVAL);
                ticker.tick().await;
                loop {
                    ticker.tick().await;
                    store(history.clone(), home.clone(), false).await;
                }
            }
        });

        Self { history, home, task }
    }

    /// Saves the complete history. Call this after signing has stopped.
    pub(crate) async fn finish(self) {
        self.task.abort();
        let _ = timeout(FINAL_SAVE_TIMEOUT, store(self.history, self.home, true)).await;
    }
}

async fn store(history: History, home: Home, is_complete: bool) {
    let stored = spawn_blocking(move || write_history(&home, &history.to_bytes(is_complete)));
    if let Ok(Err(error)) = stored.await {
        debug!(why = %error, "could not store the history that `cosigner explain` uses after a restart");
    }
}
