//! Writing the homes: all of them, or none.

use std::collections::BTreeMap;
use std::path::Path;

use super::members::{check_absent, ops_listen_alone};
use super::out::{Out, make_directory, random, write_file};
use super::{Cosigner, NewKey, home_of};
use crate::cli::Failure;
use crate::config::{NewChain, NewHome, NewNode, render_cluster};
use crate::home::{
    Home, NoiseIdentityError, put_incarnation, put_lost, put_owner, read_noise_identity,
};
use crate::key_share::KeyShare;
use crate::keystore::Keystore;
use crate::privval::noise::{self, PeerId};
use crate::protocol::Identity;
use crate::raft::{FIRST_GENERATION, create_state};
use crate::rollback::{StartCount, create_first_watermark, create_first_watermarks};
use crate::store::{Batch, Store};
use crate::types::{
    CertificatePin, ChainId, Cluster, ClusterKey, Incarnation, KeyId, MemberId, PublicKey,
    UnixMillis,
};
use crate::watermark::Record;

/// A cluster to be made, a home for each member.
pub(in crate::cli) struct NewCluster<'a> {
    pub(in crate::cli) out: &'a Path,
    pub(in crate::cli) cosigners: Vec<Cosigner>,
    pub(in crate::cli) key: NewKey<'a>,
}

impl NewCluster<'_> {
    /// Writes every home, and gives back the member list that they share, and who all of them are for a
    /// `noise://` validator, which pins one signer. `listed` is the key as the list has it; of a whole key there
    /// are no shares.
    pub(in crate::cli) fn write(
        &self,
        listed: ClusterKey,
        shares: &BTreeMap<MemberId, KeyShare>,
    ) -> Result<(Cluster, PeerId), Failure> {
        let first = FirstKey { key: &self.key, listed, shares };
        write_members(self.out, &self.cosigners, Some(&first))
    }
}

/// The key that the homes of a cluster begin with.
pub(in crate::cli) struct FirstKey<'a> {
    key: &'a NewKey<'a>,
    listed: ClusterKey,
    shares: &'a BTreeMap<MemberId, KeyShare>,
}

/// Makes all members of a cluster and writes a home for each. Without a key they sign nothing yet.
pub(in crate::cli) fn write_members(
    out: &Path,
    cosigners: &[Cosigner],
    first: Option<&FirstKey<'_>>,
) -> Result<(Cluster, PeerId), Failure> {
    let mut identities = Vec::new();
    for _ in cosigners {
        identities.push(Identity::generate().map_err(Failure::failed)?);
    }
    let members = cosigners.iter().zip(&identities);
    let members = members.map(|(cosigner, identity)| cosigner.listed(identity.pin()));
    let keys = first.iter().map(|first| first.listed.clone()).collect();
    let cluster = Cluster::new(1, members.collect(), keys).map_err(Failure::failed)?;
    let noise_identity = new_noise_identity()?;
    let out = Out::make(out)?;
    for (cosigner, identity) in cosigners.iter().zip(&identities) {
        let home = Home::new(&home_of(&out.unfinished, cosigner.id));
        make_directory(home.root())?;
        write_file(&home.identity_json(), noise_identity.render())?;
        write_member(&home, cosigner, identity, &cluster, first)?;
    }
    let names: Vec<String> = cosigners.iter().map(|it| format!("cosigner-{}", it.id)).collect();
    out.finish(&names)?;
    Ok((cluster, *noise_identity.peer_id()))
}

/// Makes the home of one member of a cluster that has no key yet. Who it is for `noise://` validators is not in it:
/// that has to be the same for all members.
pub(in crate::cli) fn write_one_member(
    home: &Home,
    cosigner: &Cosigner,
    identity: &Identity,
    cluster: &Cluster,
) -> Result<(), Failure> {
    let out = Out::make(home.root())?;
    write_member(&Home::new(&out.unfinished), cosigner, identity, cluster, None)?;
    // The list last: with it the home is whole.
    out.finish(&["keys", "state", "cosigner.toml", "cluster.toml"].map(str::to_owned))
}

/// Makes the home of a member without shares, around the member list that is in it. The others have to say what its state
/// is. If its machine replaces a lost one, it has another identity than the list.
pub(in crate::cli) fn write_joining(
    home: &Home,
    member: &Cosigner,
    identity: &Identity,
    cluster: &Cluster,
    now: UnixMillis,
) -> Result<(), Failure> {
    let Some(listed) = cluster.members().get(&member.id) else {
        return Err(Failure::usage(format!("cluster.toml has no cosigner {}", member.id)));
    };
    let out = Out::make(home.root())?;
    let unfinished = Home::new(&out.unfinished);
    write_file(&unfinished.cosigner_toml(), settings_of(member, None).render().as_bytes())?;
    let mut names = vec!["keys".to_owned(), "state".to_owned()];
    // I8: far above each incarnation that an earlier machine with this number can begin unheard, which would displace this one.
    let batch = first_incarnation(member.id, listed.certificate, now.0)?;
    if identity.pin() == listed.certificate {
        // It has never signed anything, and can tell the others so.
        write_state(&unfinished, batch, later_generation(now))?;
    } else {
        // The others know it by this certificate from now on, as after a renewal.
        write_file(&unfinished.certificate_key(), identity.to_bytes())?;
        write_state(&unfinished, put_lost(batch), later_generation(now))?;
        names.push("certificate.key".to_owned());
    }
    Keystore::create(&unfinished.keys(), member.id, &identity.to_bytes(), cluster, &[])
        .map_err(Failure::failed)?;
    // The settings last: with them the home is whole.
    names.push("cosigner.toml".to_owned());
    out.finish(&names)
}

fn settings_of(cosigner: &Cosigner, chain: Option<NewChain>) -> NewHome {
    let node = Some(NewNode { id: cosigner.id, listen: cosigner.address.listen() });
    NewHome { node, ops_listen: cosigner.ops_listen, chain }
}

fn write_member(
    home: &Home,
    cosigner: &Cosigner,
    identity: &Identity,
    cluster: &Cluster,
    first: Option<&FirstKey<'_>>,
) -> Result<(), Failure> {
    let settings = settings_of(cosigner, first.map(|first| first.key.settings()));
    write_file(&home.cosigner_toml(), settings.render().as_bytes())?;
    write_file(&home.cluster_toml(), render_cluster(cluster))?;
    let share =
        first.and_then(|first| Some((&first.listed.chain, first.shares.get(&cosigner.id)?)));
    let shares: Vec<_> = share.into_iter().collect();
    Keystore::create(&home.keys(), cosigner.id, &identity.to_bytes(), cluster, &shares)
        .map_err(Failure::failed)?;
    make_state(home)?;
    if let Some(FirstKey { key, listed, .. }) = first {
        write_watermark(home, &listed.chain, &key.public_key, &key.record)?;
    }
    write_database(home, cosigner.id, identity)
}

fn new_noise_identity() -> Result<noise::Identity, Failure> {
    noise::Identity::generate()
        .map_err(|why| Failure::failed(format!("could not generate the noise:// identity: {why}")))
}

/// Refuses a home that has anything of a node in it.
pub(in crate::cli) fn check_alone(home: &Home) -> Result<(), Failure> {
    check_absent([home.cosigner_toml(), home.cluster_toml(), home.keys(), home.state()], "--home")
}

/// Writes the home of a node alone: settings, watermark, and who it is for `noise://` validators, which it gives
/// back. There is no other cosigner, so there is neither an identity for them nor Raft.
pub(in crate::cli) fn write_alone(home: &Home, key: &NewKey<'_>) -> Result<PeerId, Failure> {
    // One that is in the home already, for example from cosmos/kms, stays.
    let (noise_identity, is_new) = match read_noise_identity(&home.identity_json(), home.root()) {
        Ok(identity) => (identity, false),
        Err(NoiseIdentityError::Missing { .. }) => (new_noise_identity()?, true),
        Err(error) => return Err(Failure::usage(error)),
    };
    let chain = NewChain { public_key: Some(key.public_key.clone()), ..key.settings() };
    let settings = NewHome { node: None, ops_listen: ops_listen_alone(), chain: Some(chain) };
    let out = Out::make(home.root())?;
    let unfinished = Home::new(&out.unfinished);
    make_state(&unfinished)?;
    write_watermark(&unfinished, &key.args.chain_id, &key.public_key, &key.record)?;
    StartCount::first().and_then(|first| first.write(&unfinished)).map_err(Failure::failed)?;
    write_file(&unfinished.cosigner_toml(), settings.render().as_bytes())?;
    let mut names = vec!["state".to_owned()];
    if is_new {
        write_file(&unfinished.identity_json(), noise_identity.render())?;
        names.push("identity.json".to_owned());
    }
    // The settings last: with them the home is whole.
    names.push("cosigner.toml".to_owned());
    out.finish(&names)?;
    Ok(*noise_identity.peer_id())
}

/// Writes the state of a standalone signer that is restored from a backup.
pub(in crate::cli) fn write_standalone_state(
    home: &Home,
    watermarks: &[(ChainId, KeyId, Record)],
) -> Result<(), Failure> {
    make_state(home)?;
    let watermarks = watermarks.iter().map(|(chain, key, record)| (chain, key, record));
    create_first_watermarks(home, watermarks).map_err(Failure::failed)?;
    StartCount::first().and_then(|first| first.write(home)).map_err(Failure::failed)
}

fn make_state(home: &Home) -> Result<(), Failure> {
    make_directory(&home.state())?;
    make_directory(&home.watermarks())
}

fn write_watermark(
    home: &Home,
    chain: &ChainId,
    key: &PublicKey,
    record: &Record,
) -> Result<(), Failure> {
    create_first_watermark(home, chain, &key.id(), record).map_err(Failure::failed)
}

/// Whose state it is, this disk's first incarnation (I8), and an empty Raft state.
fn write_database(home: &Home, me: MemberId, identity: &Identity) -> Result<(), Failure> {
    let state = Store::create(&home.state_db())?;
    state.commit_blocking(first_incarnation(me, identity.pin(), 1)?)?;
    create_state(&state, FIRST_GENERATION).map_err(Failure::failed)
}

fn first_incarnation(
    me: MemberId,
    certificate: CertificatePin,
    number: u64,
) -> Result<Batch, Failure> {
    let incarnation = Incarnation { number, id: random()? };
    Ok(put_incarnation(put_owner(Batch::new(), me, certificate), incarnation))
}

pub(in crate::cli) fn write_empty_state(
    home: &Home,
    me: MemberId,
    certificate: CertificatePin,
    now: UnixMillis,
) -> Result<(), Failure> {
    // One of two voters is no majority, and could admit no new one. It is in every majority, so the other may forget its votes.
    let is_one_of_two = home.cluster()?.members().len() == 2;
    let raft_generation = if is_one_of_two { FIRST_GENERATION } else { later_generation(now) };
    write_state(home, put_lost(first_incarnation(me, certificate, 1)?), raft_generation)
}

/// The Raft generation of a state that the cluster did not begin with: the other cosigners take a member with a later one for a new
/// voter, and refuse an earlier one.
fn later_generation(now: UnixMillis) -> u64 {
    // Never the first, even if the clock was never set: that one would found a cluster of its own.
    now.0.max(FIRST_GENERATION + 1)
}

fn write_state(home: &Home, first: Batch, raft_generation: u64) -> Result<(), Failure> {
    make_state(home)?;
    let state = Store::create(&home.state_db())?;
    create_state(&state, raft_generation).map_err(Failure::failed)?;
    Ok(state.commit_blocking(first)?)
}
