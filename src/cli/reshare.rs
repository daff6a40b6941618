//! `reshare`, and how all commands that make shares follow the node.

use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::Failure;
use super::address::{chain_id, host_port};
use super::leader::member;
use super::reload::reload;
use super::running::{no_reply, unfit};
use crate::config::HostPort;
use crate::home::Home;
use crate::node::{ControlReply, ControlRequest, MadeShares, NodeCall, Reload};
use crate::types::{ChainId, MemberId, PublicKey};

/// How long the node may take between two replies. All members write to their disks, and ask all others.
const STEP: Duration = Duration::from_secs(60);

/// What goes on after a failure, and what to do.
pub(super) const SIGNS_ON: &str =
    "Any existing shares remain active. Fix the problem, then run the same command again";

/// Replace the shares of a key without interrupting signing
///
/// Run this on any one cosigner, as the user that runs the cosigner. All cosigners must be online.
/// Each receives a new share of the same key and erases its previous share. If the reshare fails,
/// the existing shares remain active. Run the same command again to finish it.
///
/// Old and new shares cannot be combined. Stolen shares become useless, provided the attacker holds
/// fewer than the threshold. A threshold of old shares, such as those in backups, can still
/// reconstruct the key. Run `cosigner backup` on each cosigner afterwards, and delete the old
/// backups.
///
/// To change the threshold or the membership, use `cosigner propose`. The advanced flags are still
/// needed to change only one chain, or to complete a change made with `cosigner member add` or
/// `cosigner member remove`. Run the command with the same flags on every cosigner, so that one
/// compromised cosigner cannot make such a change alone. The last run applies the change, and the
/// earlier runs also exit with code 0.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner reshare --home /var/lib/cosigner
  cosigner reshare --chain-id cosmoshub-4

Advanced (run on every cosigner):
  cosigner reshare --chain-id cosmoshub-4 --threshold 3     set the threshold of one chain to 3
  cosigner reshare --add 4                                  give a share to cosigner 4
  cosigner reshare --remove 4 --remove 5                    revoke the shares of cosigners 4 and 5
  cosigner reshare --replace 3=10.0.0.14:2222               move cosigner 3's share to 10.0.0.14")]
pub(super) struct Args {
    /// Reshare only this chain's key [default: all split keys of the cluster]
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Set the threshold, which must be more than half of the cosigners [default: unchanged, or the
    /// smallest majority after --add or --remove]
    #[arg(long, value_name = "T", help_heading = "Advanced (prefer `cosigner propose`)")]
    threshold: Option<u16>,
    /// Give a share to a cosigner in the member list, by member ID or address; may be repeated
    #[arg(
        long,
        value_name = "ID|HOST:PORT",
        help_heading = "Advanced (prefer `cosigner propose`)"
    )]
    add: Vec<Named>,
    /// Revoke the share of the cosigner with this member ID; may be repeated
    #[arg(
        long,
        value_name = "ID",
        value_parser = member,
        help_heading = "Advanced (prefer `cosigner propose`)"
    )]
    remove: Vec<MemberId>,
    /// Combine --remove for the first cosigner with --add for the second; may be repeated
    #[arg(
        long,
        value_name = "ID=ID|HOST:PORT",
        value_parser = replacement,
        help_heading = "Advanced (prefer `cosigner propose`)"
    )]
    replace: Vec<(MemberId, Named)>,
}

#[derive(Clone, Debug)]
enum Named {
    Id(MemberId),
    At(HostPort),
}

impl FromStr for Named {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match host_port(text) {
            Ok(address) => Ok(Self::At(address)),
            Err(_) => member(text).map(Self::Id),
        }
    }
}

impl Named {
    fn find(&self, home: &Home) -> Result<MemberId, Failure> {
        let address = match self {
            Self::Id(member) => return Ok(*member),
            Self::At(address) => address.to_string(),
        };
        let list = home.cluster()?;
        let found = list.members().values().find(|member| member.address == address);
        found.map(|member| member.id).ok_or_else(|| {
            Failure::usage(format!(
                "the member list has no cosigner at {address}. Add it with `cosigner propose \
                 --add`. To continue with `reshare` instead, first run `cosigner member add` on \
                 every cosigner"
            ))
        })
    }
}

fn replacement(text: &str) -> Result<(MemberId, Named), String> {
    let (former, new) = text.split_once('=').ok_or("expected ID=ID or ID=HOST:PORT")?;
    Ok((member(former)?, new.parse()?))
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let chain = args.chain_id.clone();
    let (former, new): (Vec<_>, Vec<_>) = args.replace.iter().cloned().unzip();
    let without = args.remove.iter().chain(&former).copied().collect();
    let with = args.add.iter().chain(&new).map(|named| named.find(home));
    let with = with.collect::<Result<_, Failure>>()?;
    let request = ControlRequest::RenewShares { chain, threshold: args.threshold, with, without };
    let made = follow(home, &request, SIGNS_ON)?;
    if made.is_empty() {
        return super::print("No shares have changed.\n");
    }
    let shown: String = made.iter().map(show).collect();
    super::print(&format!(
        "{shown}Now run `cosigner backup` on each cosigner, and delete the old backups.\n"
    ))
}

/// Lets the running node make shares, shows each step, and gives what was made. `after_failure` says what goes on then,
/// and what to do.
pub(super) fn follow(
    home: &Home,
    request: &ControlRequest,
    after_failure: &str,
) -> Result<Vec<MadeShares>, Failure> {
    let hint = format!("It may still complete the request, so check its log. {after_failure}");
    let no_reply = |why| no_reply(home, &why, &hint);
    let mut node = NodeCall::begin(home, request).map_err(no_reply)?;
    let mut made = Vec::new();
    loop {
        match node.next(STEP).map_err(no_reply)? {
            Some(ControlReply::Step { what }) => {
                crate::cli::note(format_args!("{}", super::shown(&what)))
            }
            Some(ControlReply::Shares(shares)) => made.push(shares),
            Some(ControlReply::Finished) => {
                if !made.is_empty()
                    && let Err(Failure { message, .. }) = reload(home, Reload::ForShares)
                {
                    crate::cli::note(format_args!(
                        "this cosigner is not using its new share yet: {}",
                        super::shown(&message)
                    ));
                }
                return Ok(made);
            }
            Some(ControlReply::Failed { why }) => {
                return Err(Failure::failed(format!("{why}. {after_failure}")));
            }
            Some(ControlReply::Unfit { why }) => return Err(unfit(why)),
            _ => {
                return Err(Failure::failed(format!(
                    "the cosigner has stopped or is running an older release. {after_failure}"
                )));
            }
        }
    }
}

/// A key whose shares were made.
pub(super) fn show(made: &MadeShares) -> String {
    let MadeShares { chain, public_key, threshold, members, generation } = made;
    format!(
        "chain       {chain}\npublic key  {public_key}\nshares      {threshold}-of-{members}, generation {generation}\n"
    )
}

pub(super) fn key(made: &MadeShares) -> Result<PublicKey, Failure> {
    let key = BASE64.decode(&made.public_key).ok().and_then(|bytes| PublicKey::splittable(&bytes));
    key.ok_or_else(|| Failure::failed("the running cosigner did not report a valid public key"))
}
