//! Runs a command of [`cosigner_engine::key_state`] over its connection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use cosigner_engine::call::CallError;
use cosigner_engine::custody::SecretJson;
use cosigner_engine::key_state::{Operator, Progress, Prompt, Request, Requester};
use rustix::net::{SendFlags, Shutdown, send, shutdown};
use tokio::time::sleep;

use crate::control::{Caller, to_line};
use crate::keepers::Keepers;
use crate::runtime::peer_calls::stopping;

/// Well below the time for which a command waits for a reply.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

struct CommandLine<'c> {
    caller: &'c Caller<'c>,
    /// A command line reads nothing while it waits for its operator.
    is_prompting: AtomicBool,
}

/// Returns the last line for the command.
pub(super) async fn run(
    keepers: &Keepers,
    request: Request,
    caller: &Caller<'_>,
) -> Result<SecretJson, CallError> {
    let line = CommandLine { caller, is_prompting: AtomicBool::new(false) };
    let mut command = Box::pin(keepers.keys.execute(request, &line));

    let result = loop {
        tokio::select! {
            result = &mut command => break result,
            () = sleep(HEARTBEAT_INTERVAL) => if !line.is_prompting.load(Ordering::Relaxed) {
                line.report(Progress::Heartbeat);
            },
        }
    };
    if result.is_err() && keepers.reloader.is_restarting() {
        return Err(stopping());
    }
    Ok(to_line::<Request>(Progress::Finished(result)))
}

impl Requester for CommandLine<'_> {
    fn number(&self) -> u64 {
        self.caller.number
    }

    fn has_ended(&self) -> bool {
        self.caller.has_ended()
    }
}

#[async_trait]
impl Operator for CommandLine<'_> {
    fn report(&self, progress: Progress) {
        let (stream, line) = (self.caller.stream, to_line::<Request>(progress));
        let sent = send(stream, line.as_ref(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        if sent != Ok(line.as_ref().len()) {
            // This fails only if the connection has ended already.
            let _ = shutdown(stream, Shutdown::Both);
        }
    }

    async fn ask(&self, prompt: Prompt) -> Option<bool> {
        self.report(Progress::Prompt(prompt));
        self.is_prompting.store(true, Ordering::Relaxed);

        let mut answer = [0];
        let length = loop {
            self.caller.stream.readable().await.ok()?;
            match self.caller.stream.try_read(&mut answer) {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                read => break read.ok()?,
            }
        };
        self.is_prompting.store(false, Ordering::Relaxed);
        (length == 1).then_some(answer == [1])
    }
}
