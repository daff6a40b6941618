//! Executes commands on a key, and answers each with the durable record or the refusal.

use cosigner_core::participant::{Checkpoint, CommandError, KeyCommand};
use cosigner_core::types::ChainId;
use cosigner_core::watermark::Record;

use super::key_states::{KeyStates, peer_reports};
use super::{Context, Effect};

/// The replies that are waiting for a watermark write.
#[derive(Default)]
pub(super) struct Commands(Vec<PendingReply>);

struct PendingReply {
    ticket: u64,
    chain: ChainId,
    record: Box<Record>,
    checkpoint: Checkpoint,
}

impl Commands {
    pub(super) fn execute(
        &mut self,
        cx: &mut Context,
        key_states: &mut KeyStates,
        ticket: u64,
        chain: ChainId,
        command: KeyCommand,
    ) {
        let peers = peer_reports(cx, &chain);
        let executed = cx.participant.command(&chain, command, &peers, cx.wall).and_then(|write| {
            if let Some(transition) = write {
                cx.effects.push(Effect::Write { chain: chain.clone(), transition });
                key_states.announce_later(&chain);
                key_states.converge(cx, &chain);
            }
            cx.participant.record(&chain).cloned().map(Box::new).ok_or(CommandError::NotServed)
        });

        match executed {
            Ok(record) => {
                let checkpoint = cx.participant.checkpoint(&chain);
                self.0.push(PendingReply { ticket, chain, record, checkpoint });
                self.send_replies(cx);
            }
            Err(error) => cx.effects.push(Effect::CommandReply { ticket, result: Err(error) }),
        }
    }

    /// Answers the commands whose writes have completed or failed.
    pub(super) fn send_replies(&mut self, cx: &mut Context) {
        for pending in std::mem::take(&mut self.0) {
            let result = if cx.participant.is_written(&pending.chain, pending.checkpoint) {
                Ok(pending.record)
            } else if cx.participant.has_stopped(&pending.chain) {
                Err(CommandError::NotWritten)
            } else {
                self.0.push(pending);
                continue;
            };
            cx.effects.push(Effect::CommandReply { ticket: pending.ticket, result });
        }
    }
}
