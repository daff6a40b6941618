//! What ends a running node.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use futures_util::future::select_all;
use rustix::process::Signal as Number;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::info;

use super::control_socket::DrainCalls;
use super::error::NodeError;
use super::event::Ending;

/// The signals that stop a node. Registered before everything else, so that a signal never ends the
/// process in the middle of its start.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// What programs send that rotate logs, a terminal that closes, timers, and limits of a service: each would end the
    /// process at once.
    others: Vec<(&'static str, Signal)>,
}

impl Signals {
    pub(super) fn new() -> io::Result<Self> {
        let others = [
            ("SIGHUP", Number::HUP),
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
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            others: others.collect::<io::Result<_>>()?,
        })
    }

    /// Waits for a signal, or for `cosigner drain`. Returns an error if the signing engine ends by
    /// itself or Raft does not start.
    pub(super) async fn until_told(
        mut self,
        ended: oneshot::Receiver<Option<Ending>>,
        raft: JoinHandle<Result<Infallible, NodeError>>,
        drain_calls: &mut DrainCalls,
    ) -> Result<(), NodeError> {
        tokio::select! {
            () = drain_calls.begun() => info!("drained: stopping"),
            _ = self.terminate.recv() => info!("SIGTERM: stopping"),
            _ = self.interrupt.recv() => info!("SIGINT: stopping"),
            never = survive(self.others) => match never {},
            why = ended => return Err(match why {
                Ok(Some(Ending::Superseded { own, begun })) => NodeError::Superseded { own, begun },
                Ok(Some(Ending::NotStarted)) => NodeError::NotStarted,
                _ => NodeError::Ended("the signing engine"),
            }),
            ended = raft => return Err(match ended {
                Ok(Err(why)) => why,
                _ => NodeError::Ended("the start of Raft"),
            }),
        }
        Ok(())
    }
}

/// Says once a second at most that these signals change nothing.
async fn survive(mut signals: Vec<(&'static str, Signal)>) -> Infallible {
    loop {
        let next = signals.iter_mut().map(|(name, signal)| {
            Box::pin(async {
                signal.recv().await;
                *name
            })
        });
        let (name, ..) = select_all(next).await;
        info!("{name}: this node goes on; settings that were changed are in force after a restart");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
