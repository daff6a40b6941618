//! The parts of the report that commands print after they have created home directories.

use std::net::Ipv4Addr;
use std::path::{self, Path};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_home::commands::provision::{Cosigner, NewCluster, NewKey, home_of};
use cosigner_net::node::Address;

use super::service::{UNKNOWN_HOST, hosts};
use crate::cli::PACKAGED_HOME;
use crate::cli::address::describe;
use crate::cli::common::network::{key_file_at_cutover, key_file_warning, required_setting_lines};
use crate::cli::common::values::STAGED_HINT;
use crate::fs::shell_quote;
use crate::privval::noise::PeerId;
use crate::types::{Algorithm, Cluster, Member};
use crate::watermark::is_floor;

pub(in crate::cli) fn key_heading(key: &NewKey, in_cluster: bool) -> String {
    let chain = key.chain();
    let public_key = key.public_key();
    let algorithm = match public_key.algorithm() {
        Algorithm::Ed25519 => String::new(),
        other => format!("algorithm   {other}\n"),
    };
    let watermark = match key.record().hrs() {
        _ if key.record().is_staged() => STAGED_HINT.to_owned(),
        Some(hrs) if is_floor(hrs) => {
            format!("{}: nothing at or below this height is signed", hrs.height)
        }
        Some(hrs) if in_cluster => format!("{hrs}: no cosigner signs anything below this"),
        Some(hrs) => format!("{hrs}: nothing below this is signed"),
        None => "never signed: the first signature may be at any height".to_owned(),
    };

    let settings = required_setting_lines(chain);
    format!(
        "chain       {chain}\npublic key  {}\n{algorithm}{}watermark   {watermark}\n{settings}",
        BASE64.encode(public_key.as_bytes()),
        describe(public_key, &key.settings().bech32_prefix())
    )
}

/// Returns a line with the signer's peer ID if a `noise://` node needs it, or else an empty string.
pub(in crate::cli) fn peer_line(key: &NewKey, signer: &PeerId) -> String {
    if key.validators().iter().any(|address| matches!(address, Address::Noise { .. })) {
        return format!(
            "peer id     {signer}: identifies this signer to relays and noise:// nodes\n"
        );
    }
    String::new()
}

/// Returns the address on which a node must listen to be reached at `host`. That is `host` itself
/// for a private or loopback IPv4 address. Otherwise it is `ip`, the loopback or wildcard address,
/// in the IP version of `host`.
fn node_bind_address(ip: &str, host: &str, port: u16) -> String {
    let ip = match (host.contains(':'), ip) {
        (true, "127.0.0.1") => "[::1]",
        (true, _) => "[::]",
        // A public address may belong to a NAT gateway, so that the node cannot listen on it.
        (false, _)
            if host.parse::<Ipv4Addr>().is_ok_and(|ip| ip.is_private() || ip.is_loopback()) =>
        {
            host
        }
        _ => ip,
    };
    format!("{ip}:{port}")
}

/// The `priv_validator_laddr` for the node's config.toml. A `noise://` address pins `signer`.
fn listen_address(key: &NewKey, ip: &str, signer: &PeerId) -> String {
    match key.validators().first() {
        Some(Address::Unix(path)) => format!("unix://{}", path.display()),
        Some(Address::Tcp(at)) => format!("tcp://{}", node_bind_address(ip, at.host(), at.port())),
        Some(Address::Noise { at, .. }) => {
            format!("noise://{signer}@{}", node_bind_address(ip, at.host(), at.port()))
        }
        None => "tcp://0.0.0.0:26659".to_owned(),
    }
}

/// Returns the step that stops the old signer. It is empty for a staged key, whose old signer keeps
/// running until the cutover.
pub(in crate::cli) fn stop_step(key: &NewKey, step: String) -> String {
    if key.record().is_staged() { String::new() } else { step }
}

/// The cutover instructions for a staged key, which come before the node is pointed at the new
/// signer. Empty for any other key.
pub(in crate::cli) fn begin_step(key: &NewKey) -> &'static str {
    if key.record().is_staged() {
        "When you are ready for the cutover, stop the old signer permanently and pass its \
             final state to `cosigner begin`. In a cluster, then run `cosigner approve` on the \
             other cosigners. `cosigner cutover` does all of this for you. "
    } else {
        ""
    }
}

/// The signers that a new key was written for.
#[derive(Clone, Copy)]
pub(in crate::cli) enum Signers<'a> {
    Cluster(&'a [Cosigner]),
    /// With its home directory.
    Standalone(&'a Path),
}

/// The steps that point the node at the new signer, once that is running.
pub(in crate::cli) fn connect_steps(
    key: &NewKey,
    signer: &PeerId,
    signers: Signers<'_>,
) -> [String; 2] {
    let address = listen_address(key, "0.0.0.0", signer);
    let may_be_relay = matches!(key.validators().first(), Some(Address::Noise { .. }));
    let path = if may_be_relay {
        format!(
            "If --validator is a relay, run this on its machine, and follow what it prints:\n  \
             cosigner relay init --chain-id {} --signer {signer}",
            shell_quote(key.chain())
        )
    } else {
        let who = match signers {
            Signers::Cluster(_) => "the cosigners",
            Signers::Standalone(_) => "this signer",
        };
        format!("Allow only {who} to reach the node's signer address, {address}.")
    };

    if key.record().is_staged() {
        let cutover = cutover_step(key, signers, &address, may_be_relay);
        // A firewall before the cutover could lock out an old remote signer.
        return if may_be_relay { [path, cutover] } else { [cutover, path] };
    }
    let set = if may_be_relay { "If --validator is the node itself, set" } else { "Set" };
    let node = format!(
        "{}{set} this in the node's config.toml:\n  priv_validator_laddr = \"{address}\"\n\
         Then start the node.",
        key_file_at_cutover(&[key.chain()])
    );
    [path, node]
}

/// The cutover of a staged key. `address` is what the node needs if it has no relay.
fn cutover_step(key: &NewKey, signers: Signers<'_>, address: &str, may_be_relay: bool) -> String {
    let node = match key.validators().first() {
        Some(Address::Tcp(at) | Address::Noise { at, .. }) if at.loopback().is_none() => at.host(),
        _ => "NODE",
    };
    let (hosts, home) = match signers {
        Signers::Cluster(cosigners) => (hosts(cosigners), Path::new(PACKAGED_HOME)),
        Signers::Standalone(home) => (vec![UNKNOWN_HOST], home),
    };

    let mut flags: Vec<_> = hosts.iter().map(|host| format!("--cosigner root@{host}")).collect();
    if home != Path::new(PACKAGED_HOME) {
        let home = path::absolute(home).unwrap_or_else(|_| home.to_owned());
        flags.push(format!("--home {}", shell_quote(&home.display())));
    }
    let without_relay = if may_be_relay {
        format!("If --validator is the node itself, add --no-relay with its address, {address}. ")
    } else {
        flags.push(format!("--no-relay {}", shell_quote(address)));
        String::new()
    };

    format!(
        "Disable every other signer that has the key, such as a standby node, because two signers \
         can double-sign. Then cut over, with the node's directory and systemd unit:\n  \
         cosigner cutover --chain-id {} --node root@{node} DIR --node-unit UNIT \\\n      {}\n\
         {without_relay}{}For a node with a remote signer, or a cutover by hand with `cosigner \
         begin`, see docs/migrate.md.",
        shell_quote(key.chain()),
        flags.join(" "),
        key_file_warning(&[key.chain()]).unwrap_or_default()
    )
}

/// Describes the key and the cosigners. `more` has further lines about the key.
pub(in crate::cli) fn cluster_heading(
    new: &NewCluster<'_>,
    more: &str,
    (list, signer): &(Cluster, PeerId),
) -> String {
    let heading = key_heading(&new.key, true) + more + &peer_line(&new.key, signer);
    heading + &member_lines(new.out, list)
}

pub(in crate::cli) fn member_lines(out: &Path, list: &Cluster) -> String {
    let line = |member: &Member| {
        let home = home_of(out, member.id);
        let Member { id, address, certificate } = member;
        format!("cosigner {id:<2} {}  {address}  {certificate}\n", home.display())
    };
    list.members().values().map(line).collect()
}

/// Whether this is a test cluster: all cosigners are on this machine, and the key has never signed.
/// For any other key, the operator must see the steps that stop the old signer.
pub(in crate::cli) fn is_trial(new: &NewCluster<'_>) -> bool {
    new.key.record().mark().is_none() && are_all_local(&new.cosigners)
}

pub(in crate::cli) fn are_all_local(cosigners: &[Cosigner]) -> bool {
    cosigners.iter().all(|cosigner| cosigner.address.loopback().is_some())
}

/// The steps for a test cluster, which has nothing to copy and no old signer to stop. `at_stake` is
/// what an attacker gets by compromising this machine.
pub(in crate::cli) fn trial_steps(
    new: &NewCluster<'_>,
    signer: &PeerId,
    at_stake: &str,
    warning: &str,
) -> String {
    let add = match new.key.validators() {
        [] => "- Add a [[validator]] table to each cosigner.toml (see the comment there).\n",
        _ => "",
    };
    let start = start_lines(new.out, &new.cosigners);
    format!(
        "\nAll cosigners are on this machine, so use this cluster only for testing.\n\
         An attacker who compromises the machine gets {at_stake}.\n\
         Next:\n\
         {add}- Start each cosigner in its own terminal:\n\
         {start}- Set this in the node's config.toml, and start the node:\n    \
         priv_validator_laddr = \"{}\"\n\
         - Check the cluster: cosigner status --home {}\n\
         {warning}\n",
        listen_address(&new.key, "127.0.0.1", signer),
        shell_quote(&new.out.join("cosigner-1").display())
    )
}

pub(in crate::cli) fn start_lines(out: &Path, cosigners: &[Cosigner]) -> String {
    let line = |cosigner: &Cosigner| {
        let home = shell_quote(&home_of(out, cosigner.id).display());
        format!("    cosigner start --home {home}\n")
    };
    cosigners.iter().map(line).collect()
}
