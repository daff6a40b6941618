//! Tells systemd that this node has started, answers and stops (`Type=notify`, `WatchdogSec=`).

use sd_notify::{NotifyState, notify, watchdog_enabled};
use tracing::warn;

use crate::ops::Source;

/// Reports the start. After that, tells the watchdog each time the signing engine has answered: one that hangs is
/// restarted.
pub(super) async fn report(source: impl Source) {
    tell(&[NotifyState::Ready]);
    let Some(limit) = watchdog_enabled() else { return };
    while let Some(status) = source.status().await {
        let ready = if status.ready { "ready".to_owned() } else { status.not_ready.join(", ") };
        let text = format!("{}, {ready}", status.role);
        tell(&[NotifyState::Watchdog, NotifyState::Status(&text)]);
        tokio::time::sleep(limit / 3).await;
    }
}

/// Reports that the node finishes what is being signed, and then ends.
pub(super) fn stopping() {
    tell(&[NotifyState::Stopping]);
}

/// Reports that the process starts anew. It reports its start again then.
pub(super) fn reloading() {
    let now = NotifyState::monotonic_usec_now().ok();
    let states = [NotifyState::Reloading, NotifyState::Watchdog].into_iter().chain(now);
    tell(&states.collect::<Vec<_>>());
}

/// Does nothing unless systemd has started this process and wants to know.
fn tell(state: &[NotifyState<'_>]) {
    if let Err(why) = notify(state) {
        warn!(%why, "cannot notify systemd");
    }
}
