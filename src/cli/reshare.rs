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
    "What signed before goes on signing; run the same command again when that is solved";

/// Renew the shares of a key while it signs
///
/// Run it on any member, as the user that runs the node; all members must run. Each gets a new share of the same
/// key, and wipes the former one. No vote waits for it. Shares from before and after do not fit together: who has
/// stolen fewer than the threshold of them has nothing any more. But enough former shares, from backups for
/// example, still are the key: delete these backups, and make new ones of keys/.
///
/// The threshold, and who holds shares, protect the key from a member that was broken into. So run it with the same
/// --threshold, --add, --remove or --replace on every member: the last run does it, and the others end with 0, too.
///
/// After a failure the shares from before go on signing; run the same command again, and it finishes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner reshare --home /var/lib/cosigner
  cosigner reshare --chain-id cosmoshub-4 --threshold 3     run on every member: from now on three sign together
  cosigner reshare --add 4                                  the same: member 4, which has joined, gets a share
  cosigner reshare --remove 4 --remove 5                    the same: these have no share any more
  cosigner reshare --replace 3=10.0.0.14:2222               the same: the member there gets one in the place of member 3")]
pub(super) struct Args {
    /// Only the key of this chain [default: all split keys of the cluster]
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// How many of the cosigners sign together from now on: more than half of them [default: as many as now; after --add or
    /// --remove a bare majority]
    #[arg(long, value_name = "T")]
    threshold: Option<u16>,
    /// A cosigner that has a share from now on, by its number or address in the member list; may be repeated
    #[arg(long, value_name = "ID|HOST:PORT")]
    add: Vec<Named>,
    /// A cosigner that has no share from now on; may be repeated
    #[arg(long, value_name = "ID", value_parser = member)]
    remove: Vec<MemberId>,
    /// The same as --remove ID and --add for another cosigner; may be repeated
    #[arg(long, value_name = "ID=ID|HOST:PORT", value_parser = replacement)]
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
                "no member of the list is at {address}: run `cosigner member add` on every cosigner first"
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
        "{shown}Now run `cosigner backup` on each cosigner, and delete the former backups.\n"
    ))
}

/// Lets the running node make shares, shows each step, and gives what was made. `after_failure` says what goes on then,
/// and what to do.
pub(super) fn follow(
    home: &Home,
    request: &ControlRequest,
    after_failure: &str,
) -> Result<Vec<MadeShares>, Failure> {
    let hint = format!("It may still carry this out: its log shows what it does. {after_failure}");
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
                        "this member does not use its share yet: {}",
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
                    "the node has stopped, or is of an earlier release. {after_failure}"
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
    key.ok_or_else(|| Failure::failed("the node names no public key"))
}
