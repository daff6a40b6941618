//! Sends commands to a process's engine, as `node::runtime::key_commands` does.

use cosigner::signing::{CommandResult, Input, KeyCommand};

use super::keys::chain;
use super::plan::MS;
use super::tasks::WorldHandle;
use super::world::{Pid, World};

impl World {
    /// Returns the index of the reply in the process's `command_replies`.
    pub fn command(&mut self, pid: Pid, command: KeyCommand) -> usize {
        let replies = &mut self.processes.get_mut(&pid).unwrap().command_replies;
        let index = replies.len();
        replies.push(None);

        self.input(pid, Input::Command { ticket: index as u64, chain: chain().clone(), command });
        index
    }

    pub fn store_command_reply(&mut self, pid: Pid, ticket: u64, result: CommandResult) {
        let Some(process) = self.processes.get_mut(&pid) else { return };
        let earlier = process.command_replies[ticket as usize].replace(result);
        assert!(earlier.is_none(), "command {ticket} was answered twice");
    }
}

/// Sends a command, and waits for its reply.
pub async fn execute(handle: &WorldHandle, pid: Pid, command: KeyCommand) -> CommandResult {
    let index = handle.with(move |world| world.command(pid, command)).await;
    loop {
        match handle.with(move |world| world.processes[&pid].command_replies[index].clone()).await {
            Some(result) => return result,
            None => handle.sleep(MS).await,
        }
    }
}
