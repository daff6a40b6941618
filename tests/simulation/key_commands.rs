//! Sends commands to a process's engine, as `cosigner_daemon::runtime::key_commands` does.

use cosigner::types::ChainId;
use cosigner_engine::signing::{CommandResult, Input, KeyCommand};
use tokio::sync::oneshot;

use super::tasks::WorldHandle;
use super::world::{Pid, World};

pub type CommandReply = oneshot::Sender<CommandResult>;

impl World {
    pub fn command(&mut self, pid: Pid, chain: ChainId, command: KeyCommand, reply: CommandReply) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let ticket = process.command_replies.len() as u64;
        process.command_replies.push(Some(reply));

        self.input(pid, Input::Command { ticket, chain, command });
    }

    pub fn store_command_reply(&mut self, pid: Pid, ticket: u64, result: CommandResult) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let reply = process.command_replies[ticket as usize].take();
        // The caller need not wait for the reply.
        let _ = reply.expect("a command is answered once").send(result);
    }
}

/// Sends a command from one of the process's tasks, and waits for its reply.
pub async fn execute(
    handle: &WorldHandle,
    pid: Pid,
    chain: &ChainId,
    command: KeyCommand,
) -> CommandResult {
    let chain = chain.clone();
    let (reply, result) = oneshot::channel();
    handle.soon(move |world| world.command(pid, chain, command, reply));
    result.await.unwrap()
}
