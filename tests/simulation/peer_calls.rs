//! Carries calls between processes over the simulated links, as
//! `cosigner_daemon::runtime::peer_calls` does.

use cosigner::types::MemberId;
use cosigner_engine::call::CallError;
use cosigner_engine::signing::Snapshot;
use futures_util::future::BoxFuture;

use super::plan::{MS, Micros};
use super::tasks::WorldHandle;
use super::world::{Pid, Process, World};

/// `answer` gets the called process and the caller's ID, and runs as a task of that process.
pub async fn call_peer<R: Send + 'static>(
    handle: &WorldHandle,
    (pid, to): (Pid, MemberId),
    limit: Micros,
    answer: impl FnOnce(&Process, MemberId) -> BoxFuture<'static, R> + Send + 'static,
) -> Result<R, CallError> {
    let reply = handle.ask(move |world, promise| {
        let Some((conn, side)) = world.link_to(pid, to) else {
            // A machine whose cosigner is only restarting refuses the connection at once.
            let is_dropped = world.playbook.drops_calls && !world.has_route_to(pid, to);
            let delay = if is_dropped { limit } else { MS };
            return world.resolve_after(
                delay,
                promise,
                Err(CallError::no_answer("cannot be reached")),
            );
        };
        let caller = &world.processes[&pid];
        let (from, snapshot) = (caller.member, caller.engine.snapshot());
        world.resolve_after(
            limit,
            promise.clone(),
            Err(CallError::no_answer("has not answered in time")),
        );

        world.send_out_of_band(conn, side, move |world| {
            let called = world.conns[conn].ends[side].pid;
            let Some(process) = world.processes.get(&called) else { return };
            let is_superseded = is_superseded(process, from, &snapshot);
            let (answer, handle) = (answer(process, from), world.tasks.handle.clone());

            world.spawn(called, async move {
                let reply = if is_superseded {
                    Err(CallError::rejected("another process has begun since"))
                } else {
                    Ok(answer.await)
                };
                let deliver = move |world: &mut World| world.resolve(&promise, reply);
                handle.with(move |world| world.send_out_of_band(conn, 1 - side, deliver)).await;
            });
        });
    });
    reply.await
}

/// Whether either side of a call knows that the other is superseded. Such calls are refused
/// (I8).
fn is_superseded(process: &Process, from: MemberId, caller: &Snapshot) -> bool {
    let own = process.engine.snapshot();
    own.incarnations.get(&from) > Some(&caller.incarnation)
        || caller.incarnations.get(&process.member) > Some(&own.incarnation)
}

impl World {
    fn has_route_to(&self, pid: Pid, to: MemberId) -> bool {
        let seats = [self.processes[&pid].seat, self.own_seat(to)];
        let [one, other] = seats.map(|seat| self.seats[seat].machine);
        !self.blocked.contains(&(one, other)) && !self.blocked.contains(&(other, one))
    }

    /// The working link from a process to a member, and that member's side of it.
    pub fn link_to(&self, pid: Pid, to: MemberId) -> Option<(usize, usize)> {
        let is_usable = |conn: &usize| {
            let [one, other] = [0, 1].map(|side| self.conns[*conn].ends[side].pid);
            let is_partitioned = self.is_blocked(one, other) || self.is_blocked(other, one);
            !self.conns[*conn].is_closed && !is_partitioned
        };
        let conn = self.processes[&pid].links.get(&to).copied().filter(is_usable)?;
        Some((conn, usize::from(self.conns[conn].ends[0].pid == pid)))
    }
}
