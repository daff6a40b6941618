//! What ends a running node.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures_util::future::select_all;
use rustix::process::Signal as Number;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::info;

use super::control_socket::{ControlHandler, DrainCalls};
use super::error::NodeError;
use super::event::Ending;
use super::reload::{Reload, Reloader, SettingsText};

/// How long a signal may take from its handler to whoever waits for it.
const DELIVERY: Duration = Duration::from_millis(2);

/// The least time between two reloads, or two log lines, that signals cause.
const PAUSE: Duration = Duration::from_secs(1);

/// SIGHUP does not end this process from now on, also while it opens its home: systemd would not start it again after that.
pub fn survive_hangup() {
    // The handler outlives its runtime. If the system refuses, the start says so a moment later.
    if let Ok(runtime) = Builder::new_current_thread().enable_io().build() {
        let _entered = runtime.enter();
        let _ = signal(SignalKind::hangup());
    }
}

/// The signals of a node. Registered before everything else, so that a signal never ends the
/// process in the middle of its start.
pub(super) struct Signals {
    stop: StopSignals,
    hangup: Signal,
    /// What programs send that rotate logs, timers, and limits of a service: each would end the process at once.
    others: Vec<(&'static str, Signal)>,
}

struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(super) fn new() -> io::Result<Self> {
        let others = [
            ("SIGUSR1", Number::USR1),
            ("SIGUSR2", Number::USR2),
            ("SIGALRM", Number::ALARM),
            ("SIGVTALRM", Number::VTALARM),
            ("SIGPROF", Number::PROF),
            ("SIGIO", Number::IO),
            ("SIGPWR", Number::POWER),
            ("SIGXCPU", Number::XCPU),
            ("SIGXFSZ", Number::XFSZ),
        ];
        let kind = |number: Number| SignalKind::from_raw(number.as_raw());
        let others = others.into_iter().map(|(name, number)| Ok((name, signal(kind(number))?)));
        let (terminate, interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        Ok(Self {
            stop: StopSignals { terminate, interrupt },
            hangup: signal(SignalKind::hangup())?,
            others: others.collect::<io::Result<_>>()?,
        })
    }

    /// Waits for a signal, for `cosigner drain`, or for a reload, whose settings it returns. Returns an error if the signing engine
    /// ends by itself or Raft does not start.
    pub(super) async fn until_told(
        &mut self,
        engine: oneshot::Receiver<Option<Ending>>,
        raft: JoinHandle<Result<Infallible, NodeError>>,
        drain_calls: &mut DrainCalls,
        commands: &ControlHandler,
    ) -> Result<Option<SettingsText>, NodeError> {
        let (reloader, node) = (&commands.keepers.reloader, &commands.node);
        tokio::select! {
            () = drain_calls.begun() => info!("drained: stopping"),
            () = self.stop.next() => {}
            next = reloader.until_due(node) => return Ok(Some(next)),
            never = reload_at_each(&mut self.hangup, reloader) => match never {},
            never = survive(&mut self.others) => match never {},
            why = engine => return Err(match why {
                Ok(Some(Ending::Superseded { own, begun })) => NodeError::Superseded { own, begun },
                Ok(Some(Ending::NotStarted)) => NodeError::NotStarted,
                _ => NodeError::Ended("the signing engine"),
            }),
            ended = raft => return Err(match ended {
                Ok(Err(why)) => why,
                _ => NodeError::Ended("Raft startup"),
            }),
        }
        Ok(None)
    }

    /// Whether the node was told to stop since [`Self::until_told`] has returned. A process that starts anew would forget that.
    pub(super) async fn is_told_to_stop(&mut self, drain_calls: &mut DrainCalls) -> bool {
        tokio::select! {
            biased;
            () = drain_calls.begun() => true,
            () = self.stop.next() => true,
            () = tokio::time::sleep(DELIVERY) => false,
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

async fn reload_at_each(hangup: &mut Signal, reloader: &Reloader) -> Infallible {
    loop {
        hangup.recv().await;
        info!("SIGHUP: reloading the configuration");
        reloader.request(Reload::Asked).await;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Says that these signals change nothing.
async fn survive(signals: &mut [(&'static str, Signal)]) -> Infallible {
    loop {
        let next = signals.iter_mut().map(|(name, signal)| {
            Box::pin(async {
                signal.recv().await;
                *name
            })
        });
        let (name, ..) = select_all(next).await;
        info!("{name}: ignored");
        tokio::time::sleep(PAUSE).await;
    }
}
