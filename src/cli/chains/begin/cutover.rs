//! The steps of `begin`: checks the old signer's last sign state, passes the operator's approval of
//! it to the running cosigner, and waits until the key is active.

use std::time::Duration;

use super::search::{Options, check_chain};
use super::warn_of_unresponsive;
use crate::call::CallError;
use crate::cli::chains::chain::unpause::AGREEMENT_TIMEOUT;
use crate::cli::common::approval::confirm;
use crate::cli::common::rpc::ChainRpc;
use crate::cli::common::running::{ask, ask_with_hint, request_failure};
use crate::cli::common::script::wait_for;
use crate::cli::{Failure, Outcome, note, print};
use crate::config::Overrides;
use crate::custody::{Action, HolderReport, HolderReports, LastSigned};
use crate::fs::shell_quote;
use crate::home::Home;
use crate::node::control::{
    Activation, ActivationProgress, ApproveActivation, CutoverRpc, ListProposals, ReportChain,
    WatchCutover, ask_cosigner,
};
use crate::types::{ChainId, MemberId, PublicKey, name_members};
use crate::watermark::{Record, is_floor, peek};

/// The advice to print if the running cosigner does not reply.
const NO_REPLY_ADVICE: &str = "The approval may still have been recorded, so run this command \
    again. Do not start the old signer unless `cosigner approve --withdraw` says that you may";

pub(super) struct Cutover<'a> {
    home: &'a Home,
    me: MemberId,
    chain: &'a ChainId,
    key: &'a PublicKey,
    pub(super) rpc: Option<ChainRpc>,
    /// Whether `--from-chain` was given. Each operator's command then reads its own height from the
    /// chain, and all of them switch to the highest, so that their approvals match.
    is_from_chain: bool,
}

impl<'a> Cutover<'a> {
    pub(super) fn new(
        home: &'a Home,
        (chain, key): (&'a ChainId, &'a PublicKey),
        rpc: Option<ChainRpc>,
        is_from_chain: bool,
    ) -> Result<Self, Failure> {
        let me = home.settings(&Overrides::default())?.node.map_or(MemberId::FIRST, |node| node.id);
        Ok(Self { home, me, chain, key, rpc, is_from_chain })
    }

    /// Refuses a state that the chain contradicts. Returns the RPC to keep checking.
    pub(super) fn check(
        &self,
        last: &LastSigned,
        options: Options,
    ) -> Result<Option<CutoverRpc>, Failure> {
        // After the cutover, the later votes on the chain are the cluster's own.
        let is_over = || {
            self.is_active_above(last)
                || self.holders().is_ok_and(|holders| {
                    holders.has_active_quorum() && holders.highest() >= Some(last.hrs)
                })
        };
        if self.rpc.is_some() && is_over() {
            return Ok(None);
        }
        check_chain(self.rpc.as_ref(), last.hrs, options)
            .or_else(|failure| if is_over() { Ok(None) } else { Err(failure) })
    }

    pub(super) fn confirm(&self, last: &LastSigned, yes: bool) -> Result<(), Failure> {
        if self.is_active_above(last) {
            return Ok(());
        }
        warn_of_ceiling(self.home, self.chain, self.key);
        confirm(self.home, &Action::Activate(self.chain.clone(), last.clone()), yes)
    }

    /// With `--from-chain`, returns a pending proposal to activate the key at a height above
    /// `last`.
    pub(super) fn higher_floor(&self, last: &LastSigned) -> Option<LastSigned> {
        let pending = self.is_from_chain.then(|| ask(self.home, &ListProposals).ok())??;
        pending.into_iter().find_map(|pending| match pending.action {
            Action::Activate(chain, other) if chain == *self.chain => {
                Some(other).filter(|other| is_floor(other.hrs) && other.hrs > last.hrs)
            }
            _ => None,
        })
    }

    /// Submits the approval of `last`, and reports whether the key is active or needs more
    /// approvals.
    pub(super) fn approve(
        &self,
        mut last: LastSigned,
        rpc_to_watch: Option<CutoverRpc>,
    ) -> Result<Outcome, Failure> {
        let chain = self.chain;
        let progress = match self.submit(&last, rpc_to_watch) {
            Ok(Activation::InProgress(progress)) => progress,
            Ok(Activation::Unneeded(_)) => return self.report_active(Outcome::Unchanged),
            Err(failure) => {
                let Some(higher) = self.higher_floor(&last) else {
                    // The key may have been activated here from the peers' reports, at a lower
                    // height. That counts as success, because a height that was read from the chain
                    // is not a signature that the watermark must cover.
                    return if self.is_from_chain && self.active_record().is_some() {
                        self.report_active(Outcome::Changed)
                    } else {
                        Err(failure)
                    };
                };
                let rpc_to_watch = self.check(&higher, Options::default())?;
                return self.approve(higher, rpc_to_watch);
            }
        };
        if progress.is_late() {
            let outcome = Outcome::from_changed(progress.is_raised);
            return report_late_state(progress).map(|()| outcome);
        }

        let ActivationProgress { by, needed, unresponsive, .. } = progress;
        let missing = usize::from(needed).saturating_sub(by.len());
        // Wait briefly if the approvals are complete, or if other operators may be running
        // `--from-chain` at the same moment.
        let is_imminent = missing == 0 || self.is_from_chain;
        let outcome =
            wait_for(if is_imminent { AGREEMENT_TIMEOUT } else { Duration::ZERO }, || {
                // If a still higher height arrives meanwhile, the next round submits that one.
                if let Some(higher) = self.higher_floor(&last)
                    && self.submit(&higher, self.check(&higher, Options::default())?).is_ok()
                {
                    last = higher;
                }
                self.is_complete()
            })?;

        warn_of_unresponsive(&unresponsive);
        let subject = format!("the key of chain {chain}");
        outcome.report(&match missing {
            _ if outcome != Outcome::Pending => {
                format!("approved, and {subject} is active. Start the node if it is not running\n")
            }
            0 => format!(
                "approved, and {subject} is being activated. Start the node if it is not running\n"
            ),
            1 => format!(
                "approved. To activate {subject}, run `cosigner approve` on one more cosigner\n"
            ),
            more => format!(
                "approved. To activate {subject}, run `cosigner approve` on {more} more cosigners\n"
            ),
        })
    }

    /// Reports a key that is already active here. The command is pending until it is also active on
    /// a threshold of cosigners.
    pub(super) fn report_active(&self, if_done: Outcome) -> Result<Outcome, Failure> {
        let is_done = || self.holders().is_ok_and(|holders| is_active_on(self.me, &holders));
        match wait_for(AGREEMENT_TIMEOUT, || Ok(is_done()))? {
            Outcome::Pending => Outcome::Pending.report(
                "the key is already active on this cosigner, but too few cosigners confirm that \
                 they can sign with it. See `cosigner status`\n",
            ),
            _ => if_done.report("the key is already active on this cosigner\n"),
        }
    }

    fn submit(&self, last: &LastSigned, rpc: Option<CutoverRpc>) -> Result<Activation, Failure> {
        keep_watching(self.home, self.chain, rpc)?;
        ask_with_hint(
            self.home,
            &ApproveActivation(self.chain.clone(), last.clone()),
            NO_REPLY_ADVICE,
        )
    }

    /// Whether the key is active here and on a threshold of cosigners. Fails if this cosigner's
    /// approval is gone.
    fn is_complete(&self) -> Result<bool, Failure> {
        let holders = self.holders().map_err(|failure| Failure::failed(failure.message))?;
        let has_no_approval = |report: &HolderReport| {
            !report.is_active() && !report.may_begin && !report.is_activating
        };
        if holders.members(has_no_approval).contains(&self.me) {
            return Err(Failure::refused(
                "the approval was withdrawn or lost before the key became active. The cosigner \
                 withdraws it if the old signer votes again. See its log",
            ));
        }
        Ok(is_active_on(self.me, &holders))
    }

    fn is_active_above(&self, last: &LastSigned) -> bool {
        self.active_record().is_some_and(|own| own.hrs() >= Some(last.hrs))
    }

    pub(super) fn record(&self) -> Option<Record> {
        peek(&self.home.watermarks(), self.chain, &self.key.id()).ok().map(|file| file.record)
    }

    pub(super) fn active_record(&self) -> Option<Record> {
        self.record().filter(|own| own.state().is_active())
    }

    fn holders(&self) -> Result<HolderReports, Failure> {
        Ok(ask(self.home, &ReportChain(self.chain.clone()))?.holders)
    }
}

/// Whether the key is active on `member`, and on a threshold of cosigners.
fn is_active_on(member: MemberId, holders: &HolderReports) -> bool {
    holders.members(HolderReport::is_active).contains(&member) && holders.has_active_quorum()
}

/// Asks the running cosigner to keep checking the chain for later votes until the key is active.
fn keep_watching(home: &Home, chain: &ChainId, rpc: Option<CutoverRpc>) -> Result<(), Failure> {
    let expects_watch = rpc.is_some();
    match ask_cosigner(home, &WatchCutover(chain.clone(), rpc)) {
        Err(error @ CallError::NoAnswer(..)) => {
            return Err(request_failure(home, error, NO_REPLY_ADVICE));
        }
        Err(error) if expects_watch => note(format_args!(
            "WARNING: the running cosigner will not keep checking the chain for later votes: {error}"
        )),
        _ => {}
    }
    Ok(())
}

/// Activating a key does not remove a ceiling that was set before its handover or suspension.
pub(in crate::cli) fn warn_of_ceiling(home: &Home, chain: &ChainId, key: &PublicKey) {
    let stored = peek(&home.watermarks(), chain, &key.id());
    if let Some(ceiling) = stored.ok().and_then(|stored| stored.record.configured_ceiling()) {
        note(format_args!(
            "WARNING: chain {chain} has a ceiling of {ceiling}, so votes above that height will be \
             denied. To remove it, run `cosigner resume --chain-id {quoted_chain}` once the key \
             is active",
            quoted_chain = shell_quote(&chain)
        ));
    }
}

/// Reports a state that was submitted after the key had been activated from an earlier one. Fails
/// as long as a peer may still have the earlier watermark.
fn report_late_state(progress: ActivationProgress) -> Result<(), Failure> {
    let ActivationProgress { chain, last, unresponsive, mut below, .. } = progress;
    print(&format!(
        "chain {chain} was already activated from an earlier state. This cosigner no longer signs \
         anything before {}\n",
        last.hrs
    ))?;

    // `below` lists the active peers whose watermark does not cover this state. An unresponsive
    // peer may be one of them.
    below.extend(unresponsive);
    below.sort_unstable();
    if below.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "{} can still double-sign at heights that the old signer has signed. Stop the node, then \
         run `cosigner begin` with this state there too",
        name_members(&below)
    )))
}
