//! The commands of a playbook, and the effect that each must have if it reports success.

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use cosigner::types::{ChainId, Height, MemberId};
use cosigner::watermark::{Record, Stored};
use cosigner_core::added_key::KeyOrigin;
use cosigner_engine::custody::ReshareRequest;
use cosigner_engine::key_state::{Command, Conclusion, Request};
use cosigner_home::commands::share::{ShareImport, import_while_stopped};
use cosigner_home::commands::state::{self, StoppedHome};
use cosigner_home::config::render_cluster;
use cosigner_home::keystore::{Passphrase, ShareContent, ShareHead, seal_share};
use futures_util::future::{Either, join_all, select};
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use super::Operator;
use crate::command_line::{CommandLine, Outcome};
use crate::image::write_private;
use crate::keys::deal;
use crate::plan::{MS, Micros, SECOND};
use crate::playbook::{is_done, reported_limit, request};
use crate::setup::{HOOKS, chain_table};
use crate::tasks::WorldHandle;
use crate::world::World;

/// The value of `--wait`.
const WAIT: Duration = Duration::from_secs(3);
/// When the operator gives up on a command, for example because its cosigner is not running.
const TIMEOUT: Micros = 6 * SECOND;

pub const PASSPHRASE: Passphrase<'static> =
    Passphrase { text: "correct horse", memory_kib: HOOKS.kdf_memory_kib };

#[derive(Clone, Debug)]
pub enum Step {
    /// Runs on all running cosigners at once.
    Command {
        chain: ChainId,
        command: Command,
        recovery: Option<u64>,
        origin: Option<KeyOrigin>,
    },
    /// Restores the chain's table on every cosigner that has its key, and restarts them.
    Configure(ChainId),
    /// `share import` on a stopped cosigner.
    Import {
        file: ShareFile,
        origin: Option<KeyOrigin>,
    },
    Reshare(ChainId),
    /// `state ceiling` on a stopped cosigner.
    Ceiling {
        chain: ChainId,
        member: MemberId,
        ceiling: Option<i64>,
    },
    /// `state raise` on a stopped cosigner.
    Raise {
        chain: ChainId,
        member: MemberId,
        height: i64,
    },
    ForeignVote(ChainId),
}

#[derive(Clone, Debug)]
pub struct ShareFile {
    pub chain: ChainId,
    pub member: MemberId,
    name: PathBuf,
}

impl Step {
    pub fn command(chain: &ChainId, command: Command) -> Self {
        Self::Command { chain: chain.clone(), command, recovery: None, origin: None }
    }

    pub const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::ForeignVote(_))
    }

    /// The member that this step stops, if it runs on a stopped cosigner.
    pub const fn stopped_member(&self) -> Option<MemberId> {
        match self {
            Self::Import { file: ShareFile { member, .. }, .. }
            | Self::Ceiling { member, .. }
            | Self::Raise { member, .. } => Some(*member),
            _ => None,
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Command { recovery: Some(_), .. } => "begin --recovery",
            Self::Command { command: Command::Begin(_), .. } => "begin",
            Self::Command { command: Command::Pause(_), .. } => "chain pause",
            Self::Command { command: Command::Resume(_), .. } => "resume",
            Self::Command { command: Command::Export { .. }, .. } => "chain export",
            Self::Command { command: Command::Rename(_), .. } => "chain rename",
            Self::Command { .. } => "chain remove",
            Self::Configure(_) => "add a table again",
            Self::Import { .. } => "share import",
            Self::Reshare(_) => "reshare",
            Self::Ceiling { .. } => "state ceiling",
            Self::Raise { .. } => "state raise",
            Self::ForeignVote(_) => "suspension",
        }
    }
}

impl Operator {
    /// Returns whether the step has reported success.
    pub(super) async fn perform(&mut self, step: &Step, is_repeated: bool) -> bool {
        let owned = step.clone();
        let is_allowed = self.handle.with(move |world| world.begin_step(&owned, is_repeated)).await;
        if !is_allowed {
            return false;
        }

        let has_succeeded = match step.clone() {
            Step::Command { chain, command, recovery, origin } => {
                let request = Request {
                    chain,
                    recovery_id: recovery,
                    origin,
                    wait: Some(WAIT),
                    ..request(&command, !is_repeated)
                };
                self.run_on_all(request).await
            }
            Step::Configure(chain) => self.handle.with(move |world| world.configure(&chain)).await,
            Step::Reshare(chain) => self.reshare(chain).await,
            step => self.handle.with(move |world| world.perform_at_once(&step)).await,
        };

        let suffix = if is_repeated { ", repeated" } else { "" };
        self.count(format!("{}{suffix}", step.name()), has_succeeded).await;
        has_succeeded
    }

    async fn run_on_all(&mut self, request: Request) -> bool {
        let spread = self.rng.pick(&[MS, 50 * MS, 500 * MS]);
        let starts_other_signer = self.rng.per_mille(600);

        let runs = self.members.iter().map(|&member| {
            let (handle, request, delay) = (&self.handle, request.clone(), self.rng.below(spread));
            async move {
                handle.sleep(delay).await;
                let chain = request.chain.clone();
                let is_configured =
                    move |world: &mut World| world.home_of(member).is_configured(&chain);
                let was_configured = handle.with(is_configured).await;

                let run = CommandLine::default().run(handle.clone(), member, request.clone());
                let Some(outcome) = within(handle, TIMEOUT, run).await else { return false };

                let is_done = is_done(&outcome);
                let note = move |world: &mut World| {
                    if was_configured {
                        world.check_removal(member, &request, &outcome);
                    }
                    world.note_outcome(&request, &outcome, starts_other_signer);
                };
                handle.with(note).await;
                is_done
            }
        });

        join_all(runs).await.contains(&true)
    }

    async fn reshare(&mut self, chain: ChainId) -> bool {
        let (member, (reply, result)) = (self.rng.pick(&self.members), oneshot::channel());
        self.handle.soon(move |world| {
            let Some(pid) = world.seats[world.own_seat(member)].process else { return };
            let maker = world.processes[&pid].share_maker();
            world.spawn(pid, async move {
                let request = ReshareRequest::default();
                let is_done = maker.approve_reshare(&chain, &request).await.is_ok()
                    && maker.reshare(&chain, &request, &|_| {}).await.is_ok();
                let _ = reply.send(is_done);
            });
        });

        let is_done = within(&self.handle, TIMEOUT, result).await == Some(Ok(true));
        self.handle.with(World::reload_where_due).await;
        is_done
    }
}

async fn within<T>(
    handle: &WorldHandle,
    limit: Micros,
    task: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(task), pin!(handle.sleep(limit))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

impl World {
    /// Returns `false` if the step is excluded. A new activation ends what earlier commands have
    /// promised, even if it fails, because it may still take effect.
    fn begin_step(&mut self, step: &Step, is_repeated: bool) -> bool {
        self.trace.log(self.now, 0, || format!("operator: {step:?}, repeated: {is_repeated}"));
        if let Some(exclusion) = self.exclusion_of(step, is_repeated) {
            self.count_action(format!("excluded: {exclusion:?}"), false);
            return false;
        }

        match step {
            Step::Command { chain, command: Command::Resume(_), .. } if !is_repeated => {
                self.chain_mut(chain).paused_above = None;
            }
            Step::Command { chain, command: Command::Begin(_), .. } if !is_repeated => {
                self.chain_mut(chain).handed_over_above = None;
            }
            Step::Ceiling { chain, .. } => self.chain_mut(chain).paused_above = None,
            Step::Raise { chain, .. } => self.chain_mut(chain).handed_over_above = None,
            _ => {}
        }
        true
    }

    /// A removal must be a stop on the disk, so that restored and new members learn of it.
    fn check_removal(&mut self, member: MemberId, request: &Request, outcome: &Outcome) {
        if request.command != Command::Remove || !matches!(outcome, Ok(Conclusion::Changed(_))) {
            return;
        }

        let stored = self.home_of(member).watermark_of(&request.chain);
        if !stored.is_some_and(|stored| stored.record.is_removed()) {
            self.report_violation("`chain remove` records the removal that it reports", None);
        }
    }

    /// Holds the cluster to a stop that a command has reported. Another signer may start at once.
    fn note_outcome(&mut self, request: &Request, outcome: &Outcome, starts_other_signer: bool) {
        let chain = self.chain_mut(&request.chain);
        let is_removed = request.command == Command::Remove
            && matches!(outcome, Ok(Conclusion::Changed(_) | Conclusion::PartlyRemoved(_)));
        let Some(limit) = reported_limit(outcome).or(is_removed.then_some(chain.height)) else {
            return;
        };

        match request.command {
            Command::Pause(_) => chain.paused_above = Some(limit),
            _ => chain.handed_over_above = Some(limit),
        }
        if starts_other_signer {
            chain.other_signer_above.get_or_insert(limit);
        }
    }

    fn configure(&mut self, chain: &ChainId) -> bool {
        for member in self.plan.members() {
            let home = self.home_of(member);
            if home.has_key(chain) && !home.is_configured(chain) {
                self.stop(self.own_seat(member));
                self.home_of(member).add_chain(chain, &self.initial_key);
            }
        }
        true
    }

    /// Runs a step that waits for no peer.
    pub(super) fn perform_at_once(&mut self, step: &Step) -> bool {
        let height = |height: &i64| Height::new(*height).unwrap();
        match step {
            Step::Import { file, origin } => self.import(file, *origin),
            Step::Ceiling { chain, member, ceiling } => {
                let ceiling = ceiling.as_ref().map(height);
                let set = |home: StoppedHome<'_>| {
                    state::set_ceiling(home, Some(chain), ceiling).map(drop)
                };
                self.run_stopped(*member, "state ceiling", set).is_some()
            }
            Step::Raise { chain, member, height: to } => {
                let raise =
                    |home: StoppedHome<'_>| state::raise(home, Some(chain), height(to), |_| Ok(()));
                self.run_stopped(*member, "state raise", raise).is_some()
            }
            Step::ForeignVote(chain) => {
                self.show_foreign_vote(chain, self.chains.all[chain].height + 1)
            }
            Step::Command { .. } | Step::Configure(_) | Step::Reshare(_) => {
                panic!("{step:?} waits")
            }
        }
    }

    /// Splits the key for a new chain, with a watermark at the chain's height. The product's
    /// `split-key` would use the system's random numbers.
    pub(super) fn write_share_files(&mut self, chain: &ChainId) -> Vec<ShareFile> {
        let lists = self.homes.iter().filter_map(|home| home.cluster());
        let current = lists.max_by_key(|list| list.serial()).unwrap();
        let (listed, shares) = deal(chain, self.initial_key.kind, &current, &mut self.rng);
        let key = listed.public_key.id();
        let list = current.with_key(listed).unwrap();

        let record =
            Record::floor(Height::new(self.chains.all[chain].height).unwrap(), self.wall(0));
        let floor = Stored { chain: chain.clone(), key, seq: 0, record }.to_bytes().unwrap();

        let write = |(member, share)| {
            let (members, serial) = (list.members_hash(), list.serial());
            let content = ShareContent {
                share: Zeroizing::new(share),
                floor: floor.clone(),
                list: render_cluster(&list),
                settings: chain_table(chain, &self.initial_key),
            };
            let head = ShareHead { member, members, serial, chain: chain.clone() };

            let name = PathBuf::from(format!("{chain}-{member}.share"));
            write_private(
                &self.root.join(&name),
                &seal_share(&head, &[content], PASSPHRASE).unwrap(),
            );
            ShareFile { chain: chain.clone(), member, name }
        };
        shares.into_iter().map(write).collect()
    }

    fn import(&mut self, file: &ShareFile, origin: Option<KeyOrigin>) -> bool {
        let path = self.root.join(&file.name);
        let import = ShareImport {
            file: &path,
            passphrase: &|| Ok(PASSPHRASE.text.to_owned().into()),
            watermark: None,
            rpc: &|| Ok(None),
            check_chains: &|_| Ok(()),
            hooks: HOOKS,
        };
        let run = |home: &cosigner_home::Home| import_while_stopped(home, &import, origin);
        let is_done = self.run_on_home(file.member, "share import", run).is_some();

        if is_done && !self.home_of(file.member).is_configured(&file.chain) {
            self.report_violation("`share import` adds the chain that it reports", None);
        }
        is_done
    }
}
