//! One thread for computations that take milliseconds: hashes of long vote extensions, and BLS
//! signatures.
//!
//! Jobs never wait for anything else. The queue is bounded indirectly: a node sends one request at
//! a time, each unread peer message holds a permit, and the engine refuses further long requests.

use std::io;
use std::sync::mpsc;

use cosigner_engine::signing::{Input, Task};
use cosigner_net::peer::Permit;
use tokio::sync::mpsc::UnboundedSender;

use crate::runtime::event::EngineEvent;

/// Runs the engine's long computations, in order.
pub(crate) struct Compute {
    jobs: mpsc::Sender<Job>,
}

enum Job {
    Task(Box<Task>),
    /// Returned to the engine with the digest of its extension computed.
    Input(Box<Input>, Option<Permit>),
}

impl Compute {
    /// Starts the thread, which ends with this handle. The result of each job goes to `events`.
    pub(crate) fn start(events: UnboundedSender<EngineEvent>) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        std::thread::Builder::new().name("arithmetic".to_owned()).spawn(move || {
            for job in queue {
                let event = match job {
                    Job::Task(task) => EngineEvent::Input(Input::Computed(Box::new(task.run()))),
                    Job::Input(input, permit) => {
                        if let Some(extension) = input.long_extension() {
                            // The extension and all its clones keep the digest.
                            let _ = extension.digest();
                        }
                        EngineEvent::Prepared(input, permit)
                    }
                };
                if events.send(event).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { jobs })
    }

    /// Queues a task. If the thread has ended, the request fails at its deadline.
    pub(crate) fn run(&self, task: Box<Task>) {
        // The thread ends early only by a panic, which aborts a release build.
        let _ = self.jobs.send(Job::Task(task));
    }

    /// Queues an input, which returns to the engine as [`EngineEvent::Prepared`]. The permit of its
    /// message is held until then.
    pub(crate) fn prepare(&self, input: Box<Input>, permit: Option<Permit>) {
        // The send fails only after a panic, as in `run`.
        let _ = self.jobs.send(Job::Input(input, permit));
    }
}
