//! All that the general operator must not do. Each exclusion is a row of "What can cause a double
//! sign" in docs/limits.md.
//!
//! | row | how the operator avoids it |
//! |---|---|
//! | Another signer has the key. | [`Exclusion::OtherSignerIsRunning`] |
//! | Two cosigners are rolled back at the same time. | [`Exclusion::SecondStaleDisk`], except in a cluster recovery |
//! | A chain is deleted by hand on only some cosigners. | Another signer starts only after all have deleted it. |
//! | `state reset` runs on several cosigners. | [`Exclusion::ResetOfLiveChain`] |
//! | A lost key is imported with `--new-since-recovery`. | Only a new chain gets that flag. A repeated playbook keeps its old one. |
//! | A removed, replaced or lost machine runs again. | [`World::destroy`] also destroys its images and backups. |
//! | Memory is restored or duplicated. | An image has only the home directory. |
//! | A file in `state/` is copied from another cosigner. | An image returns only to its own member. |
//! | The two rows about a trusted disk | The operator never runs `state trust-disk`. `commands` does. |
//! | A `state` command runs only on a stopped cosigner, and its image is restored. | No other signer relies on a `state` command. |
//! | A `state` command activates a key on copies. | Commands run only on the disks that are in use. |
//! | A malicious cosigner, a standalone signer, a token | These schedules have none. |

use cosigner::types::MemberId;
use cosigner_engine::key_state::Command;

use super::steps::Step;
use crate::state_commands::StateCommand;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// A key is activated or resumed, or a watermark is set, while another signer is running. A
    /// repeated `begin` or `resume` is allowed, because the cosigners must refuse it.
    OtherSignerIsRunning,
    /// Another member has not recovered from a restore or a loss yet.
    SecondStaleDisk,
    /// `state reset` runs on a second member, although the chain has not restarted. The cluster
    /// must survive the first such mistake.
    ResetOfLiveChain,
}

impl World {
    /// Also counts the exclusion.
    pub(super) fn is_excluded(&mut self, exclusion: Option<Exclusion>) -> bool {
        exclusion.inspect(|it| self.count_action(format!("excluded: {it:?}"), false)).is_some()
    }

    pub(super) fn exclusion_of(&self, step: &Step, is_repeated: bool) -> Option<Exclusion> {
        let (chain, activates) = match step {
            Step::Command { chain, command: Command::Begin(_) | Command::Resume(_), .. } => {
                (chain, !is_repeated)
            }
            Step::State { chain, member, command: StateCommand::Reset } => {
                if self.chains.all[chain].reset_on.is_some_and(|other| other != *member) {
                    return Some(Exclusion::ResetOfLiveChain);
                }
                if let Some(exclusion) = self.exclusion_of_restore(*member) {
                    return Some(exclusion);
                }
                (chain, true)
            }
            Step::State { chain, command, .. } => (chain, *command != StateCommand::Export),
            Step::Import { file, .. } => (&file.chain, true),
            _ => return None,
        };
        let is_running = self.chains.all[chain].other_signer_above.is_some();
        (activates && is_running).then_some(Exclusion::OtherSignerIsRunning)
    }

    pub(super) fn exclusion_of_restore(&self, member: MemberId) -> Option<Exclusion> {
        (!self.is_within_fault_budget(member)).then_some(Exclusion::SecondStaleDisk)
    }
}
