//! `begin`, and what `approve` does for it.

mod search;

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use super::address::{chain_id, unknown_chain, which_chain};
use super::rpc::{Chain, UrlParser, run_requests};
use super::running::{ask, ask_or_say, no_reply};
use super::state::{Program, check_meant, height, now, read_state_file};
use super::{Failure, note, print};
use crate::cli::change::approve::is_confirmed;
use crate::custody::{LastSigned, NotTheLast, WayBack};
use crate::home::{Home, consensus_keys};
use crate::node::{
    BeginRequest, Beginning, ControlReply, ControlRequest, CutoverRpc, Withdrawal, ask_node,
};
use crate::rpc::RpcUrl;
use crate::types::{ChainId, Height, MemberId, PublicKey, members_and_verb, name_members};
use crate::watermark::{Elsewhere, Mark, Record, highest, is_floor, peek};
use search::{Options, check_chain};

/// What to do if the running cosigner does not answer.
const WITHOUT_REPLY: &str = "The approval may still have been recorded, so run this command \
    again. Do not start the old signer unless `cosigner approve --withdraw` says that you may";

/// How to do without a file that is refused.
const OTHERWISE: &str = "To continue without the file, use `--state-height H` with a height that \
    the chain has not reached";

/// Activate a staged key using the old signer's final state
///
/// A key that was set up with --state-later is staged: it signs nothing until you activate it. Stop
/// and disable the old signer first, then copy its state file and run this command on one cosigner.
/// Run `cosigner approve` on other cosigners until the approvals reach the threshold. The remaining
/// cosigners activate the key automatically.
///
/// With --rpc, or with `rpc` in the `[[chain]]` table of cosigner.toml, the state is checked
/// against the chain. It is rejected if a block or the open height has a later vote from this
/// validator. It is also rejected if it is more than 1000 blocks old, or older than the node's
/// oldest block. --state-height is rejected if that height already has a block or is more than 1000
/// blocks ahead.
///
/// An RPC error also rejects the state. However, if all RPCs in cosigner.toml are unreachable, the
/// command only warns. The cosigner keeps checking until the key is active, and withdraws
/// its approval if it finds a later vote.
///
/// This command also reactivates a chain that was handed over. In that case, approve on every
/// cosigner. If you find a later state after activation, run this command with it on every cosigner
/// to raise their watermarks.
///
/// A cosigner does not connect to the nodes of a staged key, unless it has served the chain before
/// or a state has been lost.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  cosigner begin --home /var/lib/cosigner --state-file priv_validator_state.json --rpc http://10.0.0.2:26657
  ssh 10.0.0.1 cat .gaia/data/priv_validator_state.json | cosigner begin --state-file -
  cosigner begin --from tmkms --state-file cosmoshub-4-consensus.json
  cosigner begin --state-height 21000010
  cosigner begin --from-chain --rpc http://10.0.0.2:26657

`cosigner state import --help` lists the state files of each signer.
An approval is lost when the cosigner restarts.

Exit codes: 0 approved; 1 the cosigner is not running, or the RPC failed; 2 a file is invalid, or
the cosigners rejected the state; 3 the chain contradicts the state, you answered no, or other
cosigners have already activated the key from an earlier state.",
    group = clap::ArgGroup::new("state").required(true)
)]
pub(super) struct Args {
    /// Chain ID; optional if the home directory has only one chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// The old signer's state file, copied after it stopped, or - for standard input. If it ran on
    /// several machines, pass all their files in one command. The highest state is used
    #[arg(long = "state-file", value_name = "FILE", num_args = 1.., group = "state")]
    state_files: Vec<PathBuf>,
    /// The signer that wrote the state files
    #[arg(long, value_name = "PROGRAM", default_value = "cometbft")]
    from: Program,
    /// Instead of a state file, sign only above this height, which the chain must not have reached
    /// yet
    #[arg(long, value_name = "H", group = "state", value_parser = height)]
    state_height: Option<Height>,
    /// Instead of a state file, wait for five consecutive new blocks without a vote from this
    /// validator, then sign above the open height
    #[arg(long, group = "state")]
    from_chain: bool,
    /// RPC URL of a running node of the chain; may be repeated [default: `rpc` in cosigner.toml]
    #[arg(long, value_name = "URL", value_parser = UrlParser)]
    rpc: Vec<RpcUrl>,
    /// Accept a --state-height that is more than 1000 blocks ahead of the chain
    #[arg(long, requires = "state_height")]
    far_ahead: bool,
    /// Do not check the state against the chain. Use this only if no RPC is available and you are
    /// sure that the state is final
    #[arg(long, conflicts_with_all = ["rpc", "from_chain"])]
    skip_chain_check: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let (chain, key) = chosen_key(home, args.chain_id.as_ref())?;
    let rpc = Chain::find(home, &chain, &key, &args.rpc)?.filter(|_| !args.skip_chain_check);
    let floor = match (args.from_chain, &rpc) {
        (true, Some(rpc)) => Some(run_requests(rpc.wait_until_unused())?),
        (true, None) => {
            return Err(Failure::usage("--from-chain needs --rpc URL, or `rpc` in cosigner.toml"));
        }
        (false, _) => args.state_height,
    };
    let last = LastSigned::of(&chain, &args.mark(home, &chain, &key, floor)?);
    let is_unreached = floor.is_some();
    let options =
        Options { is_given_height: args.state_height.is_some(), may_be_far: args.far_ahead };
    let watched = check_chain(rpc.as_ref(), last.hrs, options)?;

    let record = peek(&home.watermarks(), &chain, &key.id()).ok().map(|it| it.record);
    let exported = record.filter(|it| it.elsewhere() == Some(Elsewhere::HandedOver));
    // The node takes every floor for the operator's word: only here is it known to come from a file.
    let is_own_floor = |own: &Record| is_floor(last.hrs) && own.hrs() == Some(last.hrs);
    if !is_unreached && exported.as_ref().is_some_and(is_own_floor) {
        return Err(Failure::usage(format!(
            "state {} was not approved: {}",
            last.hrs,
            NotTheLast::OwnExport
        )));
    }
    if exported.is_some() && home.cluster_toml().exists() {
        note(format_args!(
            "this chain was handed over, so you must approve on ALL other cosigners, even after \
             the key becomes active. They will not activate it automatically"
        ));
    }
    // In a script, the command itself is the operator's word.
    approve(home, chain, &key, last, watched, !io::stdin().is_terminal())
        .map(|unheard| warn_of(&unheard))
}

impl Args {
    fn mark(
        &self,
        home: &Home,
        chain: &ChainId,
        key: &PublicKey,
        floor: Option<Height>,
    ) -> Result<Mark, Failure> {
        let read =
            |path: &PathBuf| read_state_file(home, path, self.from.into(), chain, key, OTHERWISE);
        let in_files: Vec<Option<Mark>> =
            self.state_files.iter().map(read).collect::<Result<_, _>>()?;
        let given = floor.map(|height| Record::floor(height, now()).mark().cloned());
        highest(in_files.into_iter().chain(given)).ok_or_else(|| {
            Failure::refused(format!(
                "this state says that the key has never signed. It may be the unused file of a \
                 node that has a remote signer. If so, use the remote signer's state file. \
                 {OTHERWISE}"
            ))
        })
    }
}

/// The chain that was named, or the only one: a state that is meant for one chain never begins another.
pub(super) fn chosen_key(
    home: &Home,
    named: Option<&ChainId>,
) -> Result<(ChainId, PublicKey), Failure> {
    let keys = consensus_keys(home)?;
    let only = keys.keys().next().filter(|_| keys.len() == 1);
    let chain = named.or(only).ok_or_else(|| which_chain(keys.keys()))?;
    check_meant(home, named, chain, |_| true)?;
    let key = keys.get(chain).ok_or_else(|| unknown_chain(chain, keys.keys()))?;
    Ok((chain.clone(), key.clone()))
}

/// Approves the state that another member has. Returns whether there was one.
pub(super) fn approve_proposed(
    home: &Home,
    only: Option<&ChainId>,
    yes: bool,
) -> Result<bool, Failure> {
    let request = only.cloned().map_or(BeginRequest::Show, BeginRequest::ShowChain);
    let ControlReply::Beginning(Beginning { chain, last, by, has_begun, unheard, .. }) =
        ask(home, &ControlRequest::Begin(request))?
    else {
        return Ok(false);
    };
    note(format_args!(
        "{} approved activating the key of chain {chain}",
        members_and_verb(&by, "has", "have")
    ));
    warn_of(&unheard);
    let (chain, key) = chosen_key(home, Some(&chain))?;
    let watched = match has_begun {
        true => None,
        false => check_chain(
            Chain::find(home, &chain, &key, &[])?.as_ref(),
            last.hrs,
            Options::default(),
        )?,
    };
    approve(home, chain, &key, last, watched, yes).map(|_| true)
}

/// Returns the holders that have not answered.
fn approve(
    home: &Home,
    chain: ChainId,
    key: &PublicKey,
    last: LastSigned,
    watched: Option<CutoverRpc>,
    yes: bool,
) -> Result<Vec<MemberId>, Failure> {
    match is_floor(last.hrs) {
        true => note(format_args!(
            "  chain {chain}: signing will be allowed above height {}",
            last.hrs.height
        )),
        false => note(format_args!(
            "  chain {chain}: signing will be allowed after {} (height/round/step)",
            last.hrs
        )),
    }
    warn_of_ceiling(home, &chain, key);
    if !yes
        && !is_confirmed(
            "The validator can double-sign if the old signer has signed anything later, or ever \
             starts again.\n\
             Is the old signer stopped and disabled, with nothing signed after this point?",
        )?
    {
        return Err(Failure::refused("nothing was approved"));
    }
    keep_watching(home, &chain, watched)?;
    let request = ControlRequest::Begin(BeginRequest::Approve(chain, last));
    let ControlReply::Beginning(beginning) = ask_or_say(home, &request, WITHOUT_REPLY)? else {
        return print("the key is already active on this cosigner\n").map(|()| Vec::new());
    };
    if beginning.is_late() {
        return came_late(beginning).map(|()| Vec::new());
    }
    let Beginning { chain, by, needed, unheard, .. } = beginning;
    print(&match usize::from(needed).saturating_sub(by.len()) {
        0 => format!(
            "approved. The key of chain {chain} is being activated. Start the node if it is not \
             running\n"
        ),
        1 => format!(
            "approved. To activate the key of chain {chain}, run `cosigner approve` on one more \
             cosigner\n"
        ),
        more => format!(
            "approved. To activate the key of chain {chain}, run `cosigner approve` on {more} more \
             cosigners\n"
        ),
    })?;
    Ok(unheard)
}

/// Has the running cosigner search the chain until the key is active.
fn keep_watching(home: &Home, chain: &ChainId, rpc: Option<CutoverRpc>) -> Result<(), Failure> {
    let is_wanted = rpc.is_some();
    let request = ControlRequest::Begin(BeginRequest::Watch(chain.clone(), rpc));
    let reply = ask_node(home, &request).map_err(|why| no_reply(home, &why, WITHOUT_REPLY))?;
    if is_wanted && !matches!(reply, ControlReply::Changed { .. }) {
        note(format_args!(
            "WARNING: the running cosigner will not keep checking the chain for later votes. It \
             may be running an older release"
        ));
    }
    Ok(())
}

/// Activating a key does not remove a ceiling that was set before its handover.
fn warn_of_ceiling(home: &Home, chain: &ChainId, key: &PublicKey) {
    let stored = peek(&home.watermarks(), chain, &key.id());
    if let Some(ceiling) = stored.ok().and_then(|stored| stored.record.set_ceiling()) {
        note(format_args!(
            "WARNING: chain {chain} has a ceiling of {ceiling}, so votes above that height will be \
             denied. To remove it, run `cosigner resume --chain-id {chain}` once the key is active"
        ));
    }
}

/// Of a state that comes after the chain has begun with an earlier one. Fails while other cosigners may still stand there.
fn came_late(beginning: Beginning) -> Result<(), Failure> {
    let Beginning { chain, last, unheard, mut below, .. } = beginning;
    print(&format!(
        "chain {chain} was already activated from an earlier state. This cosigner no longer signs \
         anything before {}\n",
        last.hrs
    ))?;
    below.extend(unheard);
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

fn warn_of(unheard: &[MemberId]) {
    if !unheard.is_empty() {
        note(format_args!(
            "WARNING: {} not responding. If a later state was submitted there, this state is \
             outdated",
            members_and_verb(unheard, "is", "are")
        ));
    }
}

pub(super) fn withdraw(home: &Home) -> Result<Withdrawal, Failure> {
    match ask(home, &ControlRequest::Begin(BeginRequest::Withdraw))? {
        ControlReply::Withdrawn(withdrawal) => Ok(withdrawal),
        other => Err(Failure::failed(format!("unexpected reply from the cosigner: {other:?}"))),
    }
}

/// A line that says whether the old signer of a chain may be started again.
pub(super) fn way_back(chain: &ChainId, way: &WayBack) -> String {
    let WayBack { begun, approving, unheard, signed } = way;
    if way.is_open() {
        return format!(
            "chain {chain} is staged on every cosigner, with no pending approval: its old signer \
             may be started again\n"
        );
    }
    let mut reasons = Vec::new();
    if !begun.is_empty() {
        reasons.push(format!(
            "It is too late to abort: {} already activated the key.",
            members_and_verb(begun, "has", "have")
        ));
    } else if let Some(signed) = signed {
        let height = signed.height;
        reasons.push(format!(
            "The cosigners may have signed at height {height}, so no signer may continue from an \
             earlier state."
        ));
    }
    if begun.is_empty() && !approving.is_empty() {
        let who = members_and_verb(approving, "has", "have");
        reasons.push(format!(
            "The key can still be activated, because {who} a pending approval. Run `cosigner \
             approve --withdraw` there too."
        ));
    }
    if begun.is_empty() && !unheard.is_empty() {
        let who = members_and_verb(unheard, "is", "are");
        reasons.push(format!(
            "The key may already be active, because {who} not responding for this chain. Run this \
             command again when all cosigners are online. Alternatively, stop and disable all \
             cosigners, and check on each that `cosigner state show` reports the key as staged."
        ));
    }
    format!("chain {chain}: DO NOT START its old signer. {}\n", reasons.join(" "))
}
