//! Handles signals, and waits for whatever stops or reloads a running cosigner.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use cosigner_engine::log::info;
use futures_util::future::select_all;
use rustix::process::Signal as RawSignal;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::control::Reload;
use crate::error::DaemonError;
use crate::lifecycle::reload::{Reloader, SettingsText};
use crate::runtime::event::StopReason;
use crate::server::control_socket::{ControlHandler, DrainCalls};

/// How long a signal may take from its handler to the task that waits for it.
const SIGNAL_DELIVERY_TIMEOUT: Duration = Duration::from_millis(2);

/// The minimum time between two reloads, or two log lines, that signals cause.
const MIN_SIGNAL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps SIGHUP from killing this process, even while it is still opening its home directory.
/// systemd would not restart it after that signal.
pub fn survive_hangup() {
    // The handler outlives its runtime. If this fails, startup reports the error a moment later.
    if let Ok(runtime) = Builder::new_current_thread().enable_io().build() {
        let _entered = runtime.enter();
        let _ = signal(SignalKind::hangup());
    }
}

/// The signals that a cosigner handles. They are registered first, so that a signal never kills the
/// process in the middle of startup.
pub(crate) struct Signals {
    stop: StopSignals,
    hangup: Signal,
    /// Signals from log rotation, timers and resource limits. By default, each would kill the
    /// process.
    ignored: Vec<(&'static str, Signal)>,
}

struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(crate) fn new() -> io::Result<Self> {
        let others = [
            ("SIGUSR1", RawSignal::USR1),
            ("SIGUSR2", RawSignal::USR2),
            ("SIGALRM", RawSignal::ALARM),
            ("SIGVTALRM", RawSignal::VTALARM),
            ("SIGPROF", RawSignal::PROF),
            ("SIGIO", RawSignal::IO),
            ("SIGPWR", RawSignal::POWER),
            ("SIGXCPU", RawSignal::XCPU),
            ("SIGXFSZ", RawSignal::XFSZ),
        ];
        let kind = |number: RawSignal| SignalKind::from_raw(number.as_raw());
        let others = others.into_iter().map(|(name, number)| Ok((name, signal(kind(number))?)));

        let terminate = signal(SignalKind::terminate())?;
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self {
            stop: StopSignals { terminate, interrupt },
            hangup: signal(SignalKind::hangup())?,
            ignored: others.collect::<io::Result<_>>()?,
        })
    }

    /// Waits for a stop signal, `cosigner drain` or a reload. For a reload, returns the new
    /// settings. Returns an error if the signing engine stops by itself or Raft does not start.
    pub(crate) async fn wait_for_exit(
        &mut self,
        engine: oneshot::Receiver<Option<StopReason>>,
        raft: JoinHandle<Result<Infallible, DaemonError>>,
        drain_calls: &mut DrainCalls,
        commands: &ControlHandler,
    ) -> Result<Option<SettingsText>, DaemonError> {
        let reloader = &commands.keepers.reloader;
        let source = &commands.status;

        tokio::select! {
            () = drain_calls.wait_for_first() => info!("drained: stopping"),
            () = self.stop.next() => {}
            next = reloader.wait_until_restart_is_due(source) => return Ok(Some(next)),
            never = reload_on_hangup(&mut self.hangup, reloader) => match never {},
            never = ignore_signals(&mut self.ignored) => match never {},
            ended = engine => return Err(match ended {
                Ok(Some(StopReason::Superseded { own, begun })) => {
                    DaemonError::Superseded { own, begun }
                }
                Ok(Some(StopReason::NotStarted)) => DaemonError::NotStarted,
                _ => DaemonError::Ended("the signing engine"),
            }),
            ended = raft => return Err(match ended {
                Ok(Err(error)) => error,
                _ => DaemonError::Ended("Raft startup"),
            }),
        }
        Ok(None)
    }

    /// Whether a stop was requested since [`Self::wait_for_exit`] returned. Re-executing the
    /// process would lose that request.
    pub(crate) async fn is_stop_requested(&mut self, drain_calls: &mut DrainCalls) -> bool {
        tokio::select! {
            biased;
            () = drain_calls.wait_for_first() => true,
            () = self.stop.next() => true,
            () = tokio::time::sleep(SIGNAL_DELIVERY_TIMEOUT) => false,
        }
    }
}

impl StopSignals {
    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => info!("SIGTERM: stopping"),
            _ = self.interrupt.recv() => info!("SIGINT: stopping"),
        }
    }
}

async fn reload_on_hangup(hangup: &mut Signal, reloader: &Reloader) -> Infallible {
    loop {
        hangup.recv().await;
        info!("SIGHUP: reloading the configuration");
        // The reloader logs a refusal.
        let _ = reloader.request(Reload::Asked).await;
        tokio::time::sleep(MIN_SIGNAL_INTERVAL).await;
    }
}

/// Logs these signals, and otherwise ignores them.
async fn ignore_signals(signals: &mut [(&'static str, Signal)]) -> Infallible {
    loop {
        let next = signals.iter_mut().map(|(name, signal)| {
            Box::pin(async {
                signal.recv().await;
                *name
            })
        });
        let (name, ..) = select_all(next).await;

        info!("{name}: ignored");
        tokio::time::sleep(MIN_SIGNAL_INTERVAL).await;
    }
}
