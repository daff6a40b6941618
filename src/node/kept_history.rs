//! Stores what operators may ask about for the next process: from a copy, and never while a vote waits for it.

use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{interval, timeout};
use tracing::debug;

use crate::history::History;
use crate::home::{Home, write_history};

/// How often it is stored: a crash costs what happened since.
const EVERY: Duration = Duration::from_secs(60);
/// How long that may take at the end. A disk that hangs costs this memory, not the end.
const LAST: Duration = Duration::from_secs(1);

/// What this process remembers, and stores now and then.
pub(super) struct KeptHistory {
    history: History,
    home: Home,
    task: JoinHandle<()>,
}

impl KeptHistory {
    pub(super) fn keep(history: &History, home: &Home) -> Self {
        let (history, home) = (history.clone(), home.clone());
        let task = tokio::spawn({
            let (history, home) = (history.clone(), home.clone());
            async move {
                let mut due = interval(EVERY);
                due.tick().await;
                loop {
                    due.tick().await;
                    store(history.clone(), home.clone(), false).await;
                }
            }
        });
        Self { history, home, task }
    }

    /// When no vote is signed any more.
    pub(super) async fn store_last(self) {
        self.task.abort();
        let _ = timeout(LAST, store(self.history, self.home, true)).await;
    }
}

async fn store(history: History, home: Home, is_complete: bool) {
    let stored = spawn_blocking(move || write_history(&home, &history.to_bytes(is_complete)));
    if let Ok(Err(why)) = stored.await {
        debug!(%why, "could not store the history that `cosigner explain` uses after a restart");
    }
}
