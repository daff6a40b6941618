//! One thread for what takes milliseconds to compute: hashes of long vote extensions, and BLS signatures.
//!
//! Jobs never wait for anything else, and the queue is bounded: a validator sends one request at a
//! time, a member holds a permit for each unread message, and the engine refuses further long
//! requests.

use std::io;
use std::sync::mpsc;

use tokio::sync::mpsc::UnboundedSender;

use super::event::Event;
use crate::peer::Permit;
use crate::signing::{Input, Task};

/// Does the engine's long computations, in order.
pub(super) struct Compute {
    jobs: mpsc::Sender<Job>,
}

enum Job {
    Task(Box<Task>),
    /// Returned to the engine with the digest of its extension computed.
    Input(Box<Input>, Option<Permit>),
}

impl Compute {
    /// Starts the thread, which ends with this handle. The result of each job goes to `events`.
    pub(super) fn start(events: UnboundedSender<Event>) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        std::thread::Builder::new().name("arithmetic".to_owned()).spawn(move || {
            for job in queue {
                let event = match job {
                    Job::Task(task) => Event::Input(Input::Computed(Box::new(task.run()))),
                    Job::Input(input, permit) => {
                        if let Some(extension) = input.long_extension() {
                            // The extension and all its clones keep the digest.
                            let _ = extension.digest();
                        }
                        Event::Prepared(input, permit)
                    }
                };
                if events.send(event).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { jobs })
    }

    /// Hands a task over. If the thread is gone, the request fails at its deadline.
    pub(super) fn run(&self, task: Box<Task>) {
        // The thread ends early only by a panic, which aborts a release build.
        let _ = self.jobs.send(Job::Task(task));
    }

    /// Hands over an input, to be returned prepared, and the permit of its message, which is held
    /// until then.
    pub(super) fn prepare(&self, input: Box<Input>, permit: Option<Permit>) {
        // As above.
        let _ = self.jobs.send(Job::Input(input, permit));
    }
}
