//! Reads the machines of a Horcrux cluster.

use cosigner_net::node::Address;

use super::{Horcrux, Member, key_directory};
use crate::cutover::Result;
use crate::cutover::remote::Remote;
use crate::cutover::reply::Fields;
use crate::cutover::request::Signer;

pub(in crate::cutover) fn read(remote: &mut Remote<'_>) -> Result<Horcrux> {
    let signers = remote.request.signers.iter();
    signers.map(|signer| read_member(remote, signer)).collect::<Result<_>>().map(Horcrux)
}

/// Where the chain's shard is now.
pub(in crate::cutover) fn shards(remote: &mut Remote<'_>, member: &Member) -> Result<Fields> {
    let words = ["horcrux_shards", &member.keys(), remote.request.chain.as_str()];
    remote.fields(&member.signer.host, &words)
}

fn read_member(remote: &mut Remote<'_>, signer: &Signer) -> Result<Member> {
    let Signer { host, unit, file } = signer;
    let chain = remote.request.chain.as_str();
    let name = format!("state/{chain}_priv_validator_state.json");
    let home = file.strip_suffix(&name).filter(|home| home.is_empty() || home.ends_with('/'));
    let home = home.ok_or_else(|| format!("{host}: {file} is not Horcrux's {name}"))?;

    let settings = remote.fields(host, &["horcrux_settings", unit, &format!("{home}.")])?;
    let shards = remote.fields(host, &["horcrux_shards", &key_directory(&settings), chain])?;

    let entries = settings.all("chainNodes.privValAddr");
    let names = entries.filter_map(|entry| match entry.parse() {
        Ok(Address::Tcp(at)) => Some(at.host().to_owned()),
        _ => None,
    });
    let names: Vec<String> = names.collect();
    let words: Vec<&str> =
        ["addresses_of"].into_iter().chain(names.iter().map(String::as_str)).collect();

    Ok(Member {
        signer: signer.clone(),
        unit: remote.unit_state(signer)?,
        machine: remote.machine(host)?,
        addresses: remote.fields(host, &words)?,
        settings,
        shards,
    })
}
