//! Runs the product's commands on a stopped cosigner, and checks the effect that each reports.

use std::fs;
use std::path::Path;

use cosigner::types::{ChainId, Height, Hrs, MemberId, Round, Step};
use cosigner::watermark::{KeyState, Record};
use cosigner_daemon::commands::stopped_home;
use cosigner_engine::sign_state::{Dialect, to_cometbft_state};
use cosigner_home::commands::destination::Destination;
use cosigner_home::commands::state::file::{Reader, StateFiles};
use cosigner_home::commands::state::{self, StoppedHome};
use cosigner_home::failure::Failure;
use cosigner_home::load::lock_state;

use super::crash::attempt;
use super::image::write_private;
use super::keys::chain;
use super::rollbacks::Act;
use super::setup::HOOKS;
use super::world::{NO_PROCESS, World};

const MAX_WRITES_OF_A_COMMAND: u64 = 10;

/// A `state` command that changes one chain's watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateCommand {
    Ceiling(Option<Height>),
    Raise(Height),
    Init(Height),
    /// Of a file whose last vote is the precommit at this height.
    Import(Height),
    Export,
    Reset,
}

impl StateCommand {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ceiling(_) => "state ceiling",
            Self::Raise(_) => "state raise",
            Self::Init(_) => "state init",
            Self::Import(_) => "state import",
            Self::Export => "state export",
            Self::Reset => "state reset",
        }
    }

    /// Whether the command can approve the lifting of a stop.
    pub const fn may_approve(self) -> bool {
        matches!(self, Self::Ceiling(None) | Self::Raise(_) | Self::Import(_))
    }

    /// `file` is the path of the imported or exported state. Returns the exported watermark.
    fn run(
        self,
        home: StoppedHome<'_>,
        chain: &ChainId,
        file: &Path,
    ) -> Result<Option<Hrs>, Failure> {
        match self {
            Self::Ceiling(height) => state::set_ceiling(home, Some(chain), height).map(|_| None),
            Self::Raise(height) => {
                state::raise(home, Some(chain), height, |_| Ok(())).map(|_| None)
            }
            Self::Init(height) => state::init(home, Some(chain), Some(height)).map(|_| None),
            Self::Import(height) => {
                let last = Hrs { height, round: Round::new(0).unwrap(), step: Step::Precommit };
                write_private(file, to_cometbft_state(Some(last), None).as_bytes());

                let read_text = |path: &Path| fs::read_to_string(path).map(Into::into);
                let reader = Reader { dialect: Dialect::CometBft, read_text, note: HOOKS.note };
                let files = StateFiles { paths: &[file.to_owned()], reader };
                state::import(home, Some(chain), files).map(|_| None)
            }
            Self::Export => {
                let out = Destination::New(file, None);
                state::export(home, Some(chain), false, &out, |_, _, _| ()).map(|export| export.hrs)
            }
            Self::Reset => state::reset(home, chain, |_| Ok(())).map(|_| None),
        }
    }

    fn has_effect_on(self, record: &Record) -> bool {
        let height = record.hrs().map(|hrs| hrs.height);
        match self {
            Self::Ceiling(ceiling) => record.configured_ceiling() == ceiling,
            Self::Raise(wanted) | Self::Init(wanted) | Self::Import(wanted) => {
                height == Some(wanted)
            }
            Self::Export => record.state() == KeyState::HandedOver,
            Self::Reset => height.is_none(),
        }
    }
}

impl World {
    /// Returns whether the command has reported success.
    pub fn run_state_command(
        &mut self,
        member: MemberId,
        id: &ChainId,
        command: StateCommand,
    ) -> bool {
        let (seat, file) = (self.own_seat(member), self.root.join("state.json"));
        let record = |world: &Self| world.home_at(seat).watermark_of(id).map(|it| it.record);
        self.stop(seat);
        let before = record(self);

        let result = self.run_stopped(member, command.name(), |home| command.run(home, id, &file));
        // Another signer can start from an exported file, even if the command has crashed.
        let is_exported = fs::remove_file(&file).is_ok() && command == StateCommand::Export;

        let after = record(self);
        let has_effect = after.as_ref().is_some_and(|record| command.has_effect_on(record));
        if (result.is_some() || is_exported) && !has_effect {
            self.report_violation(format!("`{}` has its stated effect", command.name()), None);
        }

        let released = self.oracle.highest_released(member).filter(|_| id == chain());
        if is_exported && result.is_some_and(|exported| exported < released) {
            self.report_violation("an export covers everything that its member has released", None);
        }
        if result.is_some() && after != before && matches!(command, StateCommand::Ceiling(_)) {
            // The next start must ask the peers.
            self.expect_state_current(seat, Some(false));
        }

        // The caller knows whether the command has repaired a standalone signer's disk.
        if !self.plan.is_standalone() {
            self.probe(seat);
        }
        result.is_some()
    }

    /// Like [`Self::run_on_home`], for a `state` command.
    pub fn run_stopped<T>(
        &mut self,
        member: MemberId,
        name: &str,
        command: impl FnOnce(StoppedHome<'_>) -> Result<T, Failure>,
    ) -> Option<T> {
        self.run_on_home(member, name, |home| {
            command(stopped_home(home, &lock_state(home)?, HOOKS.note))
        })
    }

    /// Stops a member, runs a command that may crash, and queues the next start. Returns the result
    /// of a command that has succeeded.
    pub fn run_on_home<T>(
        &mut self,
        member: MemberId,
        name: &str,
        command: impl FnOnce(&cosigner_home::Home) -> Result<T, Failure>,
    ) -> Option<T> {
        let seat = self.own_seat(member);
        self.stop(seat);
        self.allow_state_recovery(seat);
        self.choose_launcher(seat);

        let record = |world: &Self| world.home_at(seat).watermark().map(|stored| stored.record);
        let (before, old_record) = (self.image_for_probe(seat), record(self));
        let (home, crash) =
            (self.home_at(seat).dir.clone(), self.draw_crash(MAX_WRITES_OF_A_COMMAND));
        let result = attempt(crash, || command(&home)).result;

        self.trace.log(self.now, NO_PROCESS, || {
            let outcome = match &result {
                None => format!("dies at {crash:?}"),
                Some(Err(failure)) => self.without_root(&failure.message),
                Some(Ok(_)) => "done".to_owned(),
            };
            format!("member {member} runs `{name}`: {outcome}")
        });
        self.stats.state_commands += 1;
        self.stats.successful_state_commands += u64::from(matches!(result, Some(Ok(_))));

        // A command records no rollback if it finds a file unreadable.
        if old_record.is_some() && record(self) != old_record && !self.plan.is_standalone() {
            self.note_verdict(seat);
            self.note_act(seat, Act::Uncounted, before);
        }
        self.check_disk(self.seats[seat].home);
        result?.ok()
    }

    /// Kills the seat's process, if any, without a power cut, and queues the next start.
    pub fn stop(&mut self, seat: usize) {
        match self.seats[seat].process {
            Some(pid) => self.kill(pid, false),
            None => self.start_later(seat),
        }
    }
}
