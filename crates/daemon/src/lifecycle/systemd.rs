//! Notifies systemd that this cosigner has started, is alive, or is stopping (`Type=notify`,
//! `WatchdogSec=`).

use cosigner_engine::code::join;
use cosigner_engine::log::warn;
use cosigner_monitor::Source;
use sd_notify::{NotifyState, notify, watchdog_enabled};

/// Reports the start. Then feeds the watchdog each time the signing engine answers, so that systemd
/// restarts a cosigner whose engine hangs.
pub(crate) async fn report(source: impl Source) {
    notify_systemd(&[NotifyState::Ready]);
    let Some(limit) = watchdog_enabled() else { return };
    while let Some(status) = source.status().await {
        let ready = if status.ready { "ready".to_owned() } else { join(&status.not_ready, ", ") };
        let text = format!("{}, {ready}", status.role);
        notify_systemd(&[NotifyState::Watchdog, NotifyState::Status(&text)]);
        tokio::time::sleep(limit / 3).await;
    }
}

/// Reports that the cosigner is finishing its current requests, and will then exit.
pub(crate) fn stopping() {
    notify_systemd(&[NotifyState::Stopping]);
}

/// Reports that the process is about to re-execute itself. The new process reports its own start.
pub(crate) fn reloading() {
    let now = NotifyState::monotonic_usec_now().ok();
    let states = [NotifyState::Reloading, NotifyState::Watchdog].into_iter().chain(now);
    notify_systemd(&states.collect::<Vec<_>>());
}

/// Does nothing unless systemd has started this process and asked for notifications.
fn notify_systemd(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        warn!(why = %error, "cannot notify systemd");
    }
}
