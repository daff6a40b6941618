//! An executor for the product's async code. Everything that a task awaits is a simulation event.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use super::plan::{MS, Micros};
use super::world::{Pid, World};

const POLL_INTERVAL: Micros = 50 * MS;

type TaskId = u64;
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
/// An action that a task has requested. It runs as an event.
type Action = Box<dyn FnOnce(&mut World, TaskId) + Send>;

/// The running tasks, each owned by a process.
#[derive(Default)]
pub struct Tasks {
    running: BTreeMap<TaskId, (Pid, Task)>,
    last_id: TaskId,
    /// The tasks that a lock or a channel has woken.
    woken: Arc<Mutex<BTreeSet<TaskId>>>,
    pub handle: WorldHandle,
}

struct TaskWaker(TaskId, Arc<Mutex<BTreeSet<TaskId>>>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.1.lock().unwrap().insert(self.0);
    }
}

/// The handle through which a task accesses the world.
#[derive(Clone, Default)]
pub struct WorldHandle {
    actions: Arc<Mutex<Vec<Action>>>,
    now: Arc<AtomicU64>,
}

/// An answer that a task waits for.
pub struct Promise<T> {
    task: TaskId,
    answer: Arc<Mutex<Option<T>>>,
}

impl<T> Clone for Promise<T> {
    fn clone(&self) -> Self {
        Self { task: self.task, answer: Arc::clone(&self.answer) }
    }
}

impl WorldHandle {
    /// Runs `start` on the world, and waits until it resolves the promise. Only the first answer
    /// counts.
    pub async fn ask<T: Send + 'static>(
        &self,
        start: impl FnOnce(&mut World, Promise<T>) + Send + 'static,
    ) -> T {
        let answer = Arc::new(Mutex::new(None));
        let promised = Arc::clone(&answer);
        let action =
            move |world: &mut World, task| start(world, Promise { task, answer: promised });
        self.actions.lock().unwrap().push(Box::new(action));
        poll_fn(|_| answer.lock().unwrap().take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Runs an action on the world and returns its result.
    pub async fn with<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut World) -> T + Send + 'static,
    ) -> T {
        self.ask(|world, promise| {
            let result = action(world);
            world.resolve(&promise, result);
        })
        .await
    }

    /// Runs an action on the world, without waiting for it.
    pub fn soon(&self, action: impl FnOnce(&mut World) + Send + 'static) {
        self.actions.lock().unwrap().push(Box::new(|world, _| action(world)));
    }

    pub fn now(&self) -> Micros {
        self.now.load(Ordering::Relaxed)
    }

    pub async fn sleep(&self, duration: Micros) {
        self.ask(move |world, promise| world.resolve_after(duration, promise, ())).await;
    }

    /// Returns `false` if the condition does not hold in time.
    pub async fn wait_until(
        &self,
        timeout: Micros,
        holds: impl Fn(&World) -> bool + Clone + Send + 'static,
    ) -> bool {
        let deadline = self.now() + timeout;
        loop {
            let holds = holds.clone();
            let has_held = self.with(move |world| holds(world)).await;
            if has_held || self.now() > deadline {
                return has_held;
            }
            self.sleep(POLL_INTERVAL).await;
        }
    }
}

impl World {
    /// Spawns a task that runs alongside the process's engine and ends with the process.
    pub fn spawn(&mut self, pid: Pid, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.last_id += 1;
        let id = self.tasks.last_id;
        self.tasks.running.insert(id, (pid, Box::pin(task)));
        self.poll_task(id);
    }

    pub fn end_tasks(&mut self, pid: Pid) {
        self.tasks.running.retain(|_, (owner, _)| *owner != pid);
    }

    pub fn poll_woken_tasks(&mut self) {
        loop {
            let Some(id) = self.tasks.woken.lock().unwrap().pop_first() else { return };
            self.poll_task(id);
        }
    }

    /// Polls a task, then schedules each action that it requested after a random delay.
    fn poll_task(&mut self, id: TaskId) {
        let Some((pid, mut task)) = self.tasks.running.remove(&id) else { return };
        self.tasks.handle.now.store(self.now, Ordering::Relaxed);
        let waker = Waker::from(Arc::new(TaskWaker(id, Arc::clone(&self.tasks.woken))));
        if task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            self.tasks.running.insert(id, (pid, task));
        }

        let actions = std::mem::take(&mut *self.tasks.handle.actions.lock().unwrap());
        for action in actions {
            let stalls = self.plan.is_race() && self.rng.per_mille(40);
            let longest = if stalls { 200 * MS } else { 2000 };
            let delay = self.rng.between(10, if self.faults_ended { 100 } else { longest });
            let action = move |world: &mut Self| {
                if world.tasks.running.contains_key(&id) {
                    action(world, id);
                }
            };
            self.run_after(delay, action);
        }
    }

    pub fn resolve<T>(&mut self, promise: &Promise<T>, answer: T) {
        *promise.answer.lock().unwrap() = Some(answer);
        self.poll_task(promise.task);
    }

    pub fn resolve_after<T: 'static>(&mut self, delay: Micros, promise: Promise<T>, answer: T) {
        let resolve = move |world: &mut Self| world.resolve(&promise, answer);
        self.run_after(delay, resolve);
    }
}

/// How long a cosigner waits for a peer to answer a reshare call.
pub const CALL_TIMEOUT: Micros = 500 * MS;
