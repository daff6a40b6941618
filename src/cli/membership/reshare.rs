//! `reshare`, and the progress reporting that all commands use when they create shares.

use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_daemon::control::{CreatedShares, Reload, Reshare, ShareProgress, request_shares};
use cosigner_engine::call::{Call, CallError};
use cosigner_home::Home;
use cosigner_home::config::HostPort;

use crate::cli::address::{chain_id, host_port};
use crate::cli::common::running::{across_restarts, request_failure};
use crate::cli::common::script::wait_for;
use crate::cli::common::shared_key::KeyUses;
use crate::cli::common::values::member;
use crate::cli::run::reload::reload;
use crate::cli::{Failure, Outcome};
use crate::types::{ChainId, Cluster, ClusterKey, MemberId, PublicKey};

/// Tells the operator what still works after a failed reshare, and what to do next.
pub(in crate::cli) const RESHARE_FAILURE_HINT: &str =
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
  cosigner reshare                           reshare all split keys
  cosigner reshare --chain-id cosmoshub-4    reshare one chain's key

To add, remove or replace a cosigner, or to change the threshold, see `cosigner propose --help`.")]
pub(in crate::cli) struct Args {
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
    add: Vec<MemberRef>,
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
        value_parser = parse_replacement,
        help_heading = "Advanced (prefer `cosigner propose`)"
    )]
    replace: Vec<(MemberId, MemberRef)>,
}

#[derive(Clone, Debug)]
enum MemberRef {
    Id(MemberId),
    Address(HostPort),
}

impl FromStr for MemberRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match host_port(text) {
            Ok(address) => Ok(Self::Address(address)),
            Err(_) => member(text).map(Self::Id),
        }
    }
}

impl MemberRef {
    fn resolve(&self, home: &Home) -> Result<MemberId, Failure> {
        let address = match self {
            Self::Id(member) => return Ok(*member),
            Self::Address(address) => address.to_string(),
        };

        let list = home.cluster()?;
        let found = list.members().values().find(|member| member.address == address);
        found.map(|member| member.id).ok_or_else(|| {
            Failure::usage(format!(
                "the member list has no cosigner at {address}. Propose adding it, or, to continue \
                 with `reshare`, first run `cosigner member add` on every cosigner. See \
                 docs/membership.md#add-a-cosigner"
            ))
        })
    }
}

fn parse_replacement(text: &str) -> Result<(MemberId, MemberRef), String> {
    let (old, new) = text.split_once('=').ok_or("expected ID=ID or ID=HOST:PORT")?;
    Ok((member(old)?, new.parse()?))
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let chain = args.chain_id.clone();
    if let Ok(list) = home.cluster() {
        KeyUses::from_home(home).warn_of_old_shares(&list, chain.as_ref());
    }
    let (replaced, replacements): (Vec<_>, Vec<_>) = args.replace.iter().cloned().unzip();
    let without = args.remove.iter().chain(&replaced).copied().collect();
    let with = args.add.iter().chain(&replacements).map(|member_ref| member_ref.resolve(home));
    let with = with.collect::<Result<_, Failure>>()?;

    let request = Reshare { chain, threshold: args.threshold, with, without };
    let (outcome, created) = run_share_request(home, &request, RESHARE_FAILURE_HINT)?;
    let outcome = match outcome {
        Outcome::Pending => {
            wait_for(Duration::ZERO, || Ok(is_reached(&request, &home.cluster()?)))?
        }
        outcome => outcome,
    };
    if outcome == Outcome::Pending {
        return outcome.report("No shares have changed.\n");
    }

    let shown: String = created.iter().map(describe_shares).collect();
    outcome.report(&format!(
        "{shown}Now run `cosigner backup` on each cosigner, and delete the old backups.\n"
    ))
}

/// Whether the selected keys have the requested holders and threshold.
fn is_reached(request: &Reshare, list: &Cluster) -> bool {
    let is_selected =
        |key: &&ClusterKey| request.chain.as_ref().is_none_or(|chain| key.chain == *chain);
    list.keys().values().filter(is_selected).all(|key| {
        let Some(threshold) = key.threshold else { return true };
        let holds = |member| key.verifying_shares.contains_key(member);
        request.threshold.is_none_or(|wanted| wanted == threshold.t())
            && request.with.iter().all(holds)
            && !request.without.iter().any(holds)
    })
}

/// Asks the running cosigner to create shares, prints each step, and returns the keys that have
/// them. `after_failure` is appended to errors, and says what still works and what to do next.
pub(in crate::cli) fn run_share_request(
    home: &Home,
    request: &impl Call<Reply = ShareProgress>,
    after_failure: &str,
) -> Result<(Outcome, Vec<CreatedShares>), Failure> {
    run_share_exchange(home, || request_shares(home, request, crate::cli::note), after_failure)
}

/// Like [`run_share_request`], for a request that `exchange` sends.
pub(in crate::cli) fn run_share_exchange(
    home: &Home,
    exchange: impl FnMut() -> Result<Vec<CreatedShares>, CallError>,
    after_failure: &str,
) -> Result<(Outcome, Vec<CreatedShares>), Failure> {
    let list = || home.cluster().ok();
    let before = list();
    let created = across_restarts(exchange).map_err(|error| match error {
        CallError::Failed(reason) => Failure::failed(format!("{reason}. {after_failure}")),
        error => {
            let hint =
                format!("It may still complete the request, so check its log. {after_failure}");
            request_failure(home, error, &hint)
        }
    })?;

    // No shares are created until the request has been made on the other cosigners too.
    if created.is_empty() {
        return Ok((Outcome::Pending, created));
    }
    let has_restarted =
        reload(home, Reload::ForShares).unwrap_or_else(|Failure { message, .. }| {
            crate::cli::note(format_args!(
                "this cosigner is not using its new share yet: {message}"
            ));
            true
        });
    Ok((Outcome::from_changed(has_restarted || list() != before), created))
}

/// Describes a key and its new shares for the operator.
pub(in crate::cli) fn describe_shares(created: &CreatedShares) -> String {
    let CreatedShares { chain, public_key, threshold, members, generation } = created;
    format!(
        "chain       {chain}\npublic key  {public_key}\nshares      {threshold}-of-{members}, generation {generation}\n"
    )
}

pub(in crate::cli) fn public_key_of(created: &CreatedShares) -> Result<PublicKey, Failure> {
    let key =
        BASE64.decode(&created.public_key).ok().and_then(|bytes| PublicKey::splittable(&bytes));
    key.ok_or_else(|| Failure::failed("the running cosigner did not report a valid public key"))
}
