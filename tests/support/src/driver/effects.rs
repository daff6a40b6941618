//! Carries out the effects that the signing engines return, such as messages, writes and calls to a
//! key. Slow work waits in a queue, so that a test can stall it.

use cosigner_core::approvals::Approved;
use cosigner_core::recovery::{IncarnationLog, IncarnationLogs};
use cosigner_core::types::{ChainId, Incarnation, KeyId, MemberId, Signature};
use cosigner_core::watermark::Transition;
use cosigner_engine::protocol::SignedIncarnation;
use cosigner_engine::signing::{Effect, Input, KeyCommand, KeyFault, Signatures};

use super::keys::sign_with_whole_key;
use super::{Driver, Observer, seat_behind};

/// A pending write of an incarnation, of the results of state recovery, or of the boot record.
pub enum RecoveryWrite {
    SignedIncarnation(SignedIncarnation, Option<Incarnation>, IncarnationLog),
    /// Starts an own incarnation with this number.
    Begin(u64),
    Adopt {
        incarnations: Vec<SignedIncarnation>,
        logs: IncarnationLogs,
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    },
    /// Writes the boot record.
    Prove,
}

/// How a whole key responds to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyBehaviour {
    Healthy,
    /// Calls stay in the queue until [`Driver::run_key_calls`].
    Slow,
    /// Fails every time.
    Broken,
    /// Returns a signature over other bytes.
    SignsWrongBytes,
    /// Omits the signature of the non-replay-protected extension.
    OmitsNonRp,
}

impl KeyBehaviour {
    fn sign(self, bytes: &[u8]) -> Result<Signature, KeyFault> {
        match self {
            Self::Broken => Err(KeyFault::Unreachable("gone".to_owned())),
            Self::SignsWrongBytes => Ok(sign_with_whole_key(b"other bytes")),
            Self::Healthy | Self::Slow | Self::OmitsNonRp => Ok(sign_with_whole_key(bytes)),
        }
    }

    fn sign_approved(self, approved: &Approved) -> Result<Signatures, KeyFault> {
        if self == Self::Broken {
            return Err(KeyFault::Unreachable("gone".to_owned()));
        }

        Ok(Signatures {
            vote: approved.vote().map(|vote| self.sign(vote)).transpose()?,
            extension: approved.extension().map(sign_with_whole_key),
            non_rp: approved.non_rp().filter(|_| self != Self::OmitsNonRp).map(sign_with_whole_key),
        })
    }
}

impl<O: Observer> Driver<O> {
    /// Queues or records each effect.
    pub(super) fn apply_effects(&mut self, seat: MemberId, effects: Vec<Effect>) {
        let cosigner = self.cosigners.get_mut(&seat).unwrap();
        self.observer.on_effects(cosigner, &effects);

        for effect in effects {
            match effect {
                Effect::Write { transition, .. } => cosigner.writes.push_back(transition),
                Effect::Send { link, message } => {
                    self.wire.push_back((seat, seat_behind(link), message))
                }
                Effect::UseKey { approved, .. } => cosigner.key_calls.push_back(approved),
                Effect::SignRaw { allowed, .. } => cosigner.raw_key_calls.push_back(allowed),
                Effect::RawReply(reply) => cosigner.raw_replies.push(reply),
                Effect::Compute(task) => cosigner.tasks.push_back(*task),
                Effect::StepDown => cosigner.stepped_down += 1,
                Effect::TransferLeadership(to) => cosigner.transfers.push(to),
                Effect::Reply(reply) => cosigner.replies.push(reply),
                Effect::CommandReply { result, .. } => cosigner.command_replies.push(result),
                Effect::Replicate(settled) => cosigner.replicated.push(settled),
                Effect::Leave { address, .. } => cosigner.left.push(address),
                Effect::StoreIncarnation { signed, predecessor, log } => cosigner
                    .recovery_writes
                    .push_back(RecoveryWrite::SignedIncarnation(signed, predecessor, log)),
                Effect::BeginIncarnation { number } => {
                    cosigner.recovery_writes.push_back(RecoveryWrite::Begin(number))
                }
                Effect::Adopt { incarnations, logs, unconfigured_chains } => {
                    cosigner.recovery_writes.push_back(RecoveryWrite::Adopt {
                        incarnations,
                        logs,
                        unconfigured_chains,
                    });
                }
                Effect::Prove => cosigner.recovery_writes.push_back(RecoveryWrite::Prove),
                Effect::Superseded { begun, .. } => cosigner.superseded = Some(begun),
                Effect::ForgetMembers(members) => {
                    cosigner.disk.incarnations.retain(|member, _| !members.contains(member));
                }
                Effect::RaftGeneration { .. } | Effect::Count(_) => {}
            }
        }
    }

    /// Sends a cosigner a command for its key. The reply arrives in its `command_replies`.
    pub fn command(&mut self, seat: MemberId, command: KeyCommand) {
        self.input(seat, Input::Command { ticket: 0, chain: self.chain(seat), command });
    }

    /// Completes the cosigner's pending watermark writes.
    pub fn flush_watermark_writes(&mut self, seat: MemberId) {
        while self.complete_watermark_write(seat) {}
    }

    /// Completes the next watermark write. Returns `false` if none is pending.
    pub fn complete_watermark_write(&mut self, seat: MemberId) -> bool {
        let Some(next) = self.at(seat).writes.pop_front() else { return false };
        // The file refuses a lower watermark, and a second content at the same step.
        let receipt = self.at(seat).file.commit(&next).unwrap();
        self.input(seat, Input::Written { chain: self.chain(seat), receipt });
        true
    }

    /// Completes the cosigner's pending recovery writes.
    pub fn flush_recovery_writes(&mut self, seat: MemberId) {
        while self.complete_recovery_write(seat) {}
    }

    /// Completes the next recovery write. Returns `false` if none is pending.
    pub fn complete_recovery_write(&mut self, seat: MemberId) -> bool {
        let Some(write) = self.at(seat).recovery_writes.pop_front() else {
            return false;
        };

        let id = self.new_id();
        let cosigner = self.cosigners.get_mut(&seat).unwrap();
        let input = match write {
            RecoveryWrite::SignedIncarnation(signed_incarnation, predecessor, log) => {
                let member = signed_incarnation.member();
                let incarnation = signed_incarnation.incarnation();
                cosigner.disk.record(&[signed_incarnation]);
                cosigner.disk.replaced.extend(predecessor.map(|old| (incarnation, old)));
                cosigner.disk.logs.insert(member, log);
                Input::IncarnationStored { member, incarnation }
            }
            RecoveryWrite::Begin(number) => {
                cosigner.disk.own = Incarnation { number, id };
                cosigner.disk.logs.entry(cosigner.member).or_default().begin(cosigner.disk.own);
                Input::IncarnationBegun((self.sign)(cosigner.member, cosigner.disk.own))
            }
            RecoveryWrite::Adopt { incarnations, mut logs, unconfigured_chains } => {
                cosigner.adopted_log = logs.remove(&cosigner.member);
                cosigner.disk.logs.extend(logs);
                cosigner.disk.record(&incarnations);
                let unconfigured_chains = unconfigured_chains
                    .into_iter()
                    .map(|(chain, key, next)| ((chain, key), next.record().clone()));
                cosigner.disk.unconfigured_chains.extend(unconfigured_chains);
                Input::Adopted
            }
            RecoveryWrite::Prove => {
                let log = cosigner.adopted_log.take();
                cosigner.disk.logs.extend(log.map(|log| (cosigner.member, log)));
                Input::Proven
            }
        };

        self.input(seat, input);
        true
    }

    /// Runs the cosigner's pending background computations.
    pub fn compute_all(&mut self, seat: MemberId) {
        while let Some(task) = self.at(seat).tasks.pop_front() {
            self.input(seat, Input::Computed(Box::new(task.run())));
        }
    }

    /// Completes the pending calls to the cosigner's whole key.
    pub fn run_key_calls(&mut self, seat: MemberId) {
        while self.run_key_call(seat) {}
    }

    /// Completes the next call to the whole key. Returns `false` if none is pending.
    pub fn run_key_call(&mut self, seat: MemberId) -> bool {
        let chain = self.chain(seat);
        let cosigner = self.at(seat);
        let input = if let Some(approved) = cosigner.key_calls.pop_front() {
            Input::KeyUsed { chain, result: cosigner.key_behaviour.sign_approved(&approved) }
        } else if let Some(allowed) = cosigner.raw_key_calls.pop_front() {
            Input::KeyUsedRaw { chain, result: cosigner.key_behaviour.sign(allowed.as_bytes()) }
        } else {
            return false;
        };

        self.input(seat, input);
        true
    }

    fn chain(&self, seat: MemberId) -> ChainId {
        self.cosigners[&seat].key.chain.clone()
    }
}
