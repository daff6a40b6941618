//! Turns Ctrl-C and similar signals into an error, so that the operator learns how far the cutover
//! has come.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

use super::Result;

/// How often every wait looks for a signal, and asks the machines again.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    pub(super) fn catch() -> Result<Self> {
        let flag = Arc::new(AtomicBool::new(false));
        listen(Arc::clone(&flag)).map_err(|error| format!("cannot handle signals: {error}"))?;
        Ok(Self(flag))
    }

    pub(super) fn check(&self) -> Result<()> {
        if self.0.load(Ordering::Relaxed) { Err("interrupted".into()) } else { Ok(()) }
    }
}

fn listen(flag: Arc<AtomicBool>) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let [interrupt, terminate, hangup] = runtime.block_on(async {
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal)
    });
    let (mut interrupt, mut terminate, mut hangup) = (interrupt?, terminate?, hangup?);

    let wait = async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
        flag.store(true, Ordering::Relaxed);
    };
    thread::Builder::new().spawn(move || runtime.block_on(wait)).map(drop)
}
