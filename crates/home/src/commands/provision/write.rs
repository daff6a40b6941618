//! Writes new home directories and their initial state.

use std::collections::BTreeMap;
use std::path::Path;

use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{
    CertificatePin, ChainId, Cluster, ClusterKey, KeyId, MemberId, PublicKey, UnixMillis,
};
use cosigner_core::watermark::Record;
use cosigner_engine::protocol::Identity;
use cosigner_net::transport::noise::{self, PeerId};

use super::members::standalone_ops_listen;
use super::out::make_directory;
use super::{Cosigner, DealtKey, NewKey, StagedOutput, check_absent, home_of, write_file};
use crate::commands::hooks::Hooks;
use crate::config::{NewChain, NewCosigner, NewHome, render_cluster};
use crate::directory::Home;
use crate::failure::Failure;
use crate::identities::{NoiseIdentityError, read_noise_identity};
use crate::incarnation_store::{put_incarnation, put_lost, put_owner};
use crate::keystore::Keystore;
use crate::rollback::{StartCount, create_first_watermarks, next_incarnation};
use crate::store::Batch;

/// A new cluster, with one home directory for each cosigner.
pub struct NewCluster<'a> {
    pub out: &'a Path,
    pub cosigners: Vec<Cosigner>,
    pub key: NewKey,
}

impl NewCluster<'_> {
    /// Writes every home directory. Returns the member list, and the peer ID that all cosigners
    /// share because a `noise://` node pins a single signer.
    pub fn write(&self, dealt: DealtKey, hooks: &Hooks) -> Result<(Cluster, PeerId), Failure> {
        let first = FirstKey { key: &self.key, listed: dealt.listed, shares: &dealt.shares };
        write_members(self.out, &self.cosigners, Some(&first), hooks)
    }
}

/// Writes the home directories of a cluster that has no key yet, and returns its member list.
pub fn write_cluster_without_key(
    out: &Path,
    cosigners: &[Cosigner],
    hooks: &Hooks,
) -> Result<Cluster, Failure> {
    write_members(out, cosigners, None, hooks).map(|(list, _)| list)
}

/// The key that a new cluster starts with.
struct FirstKey<'a> {
    key: &'a NewKey,
    listed: ClusterKey,
    shares: &'a BTreeMap<MemberId, KeyShare>,
}

/// Generates an identity and writes a home directory for each cosigner. Without `first`, the
/// cluster has no key yet.
fn write_members(
    out: &Path,
    cosigners: &[Cosigner],
    first: Option<&FirstKey<'_>>,
    hooks: &Hooks,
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

    let out = StagedOutput::create(out, hooks.note)?;
    for (cosigner, identity) in cosigners.iter().zip(&identities) {
        let home = Home::new(&home_of(&out.unfinished, cosigner.id));
        make_directory(home.root())?;
        write_file(&home.identity_json(), noise_identity.render())?;
        write_member(&home, cosigner, identity, &cluster, first, hooks)?;
    }

    let names: Vec<String> =
        cosigners.iter().map(|cosigner| format!("cosigner-{}", cosigner.id)).collect();
    out.finish(&names)?;
    Ok((cluster, *noise_identity.peer_id()))
}

/// Writes the home directory of one cosigner of a cluster that has no key yet. It gets no
/// `noise://` identity, because that must be the same on all cosigners.
pub fn write_one_member(
    home: &Home,
    cosigner: &Cosigner,
    identity: &Identity,
    cluster: &Cluster,
    hooks: &Hooks,
) -> Result<(), Failure> {
    let out = StagedOutput::create(home.root(), hooks.note)?;
    write_member(&home.at(&out.unfinished), cosigner, identity, cluster, None, hooks)?;
    // Move the member list last, because its presence marks the home directory as complete.
    out.finish(&["keys", "state", "cosigner.toml", "cluster.toml"].map(str::to_owned))
}

/// Completes a home directory that has only a member list, for a cosigner without shares. The
/// cosigner learns its state from its peers. If it replaces a lost cosigner, `identity` differs
/// from the certificate in the list.
pub fn write_joining(
    home: &Home,
    member: &Cosigner,
    identity: &Identity,
    cluster: &Cluster,
    now: UnixMillis,
    hooks: &Hooks,
) -> Result<(), Failure> {
    let Some(listed) = cluster.members().get(&member.id) else {
        return Err(Failure::usage(format!("cluster.toml has no cosigner {}", member.id)));
    };

    let out = StagedOutput::create(home.root(), hooks.note)?;
    let unfinished = home.at(&out.unfinished);
    write_file(&unfinished.cosigner_toml(), settings_of(member, None).render().as_bytes())?;
    let mut names = vec!["keys".to_owned(), "state".to_owned()];

    // I8: use the current time in milliseconds as the incarnation number. A previous machine with
    // this member ID may have raised its own number unnoticed, and a higher number would supersede
    // this cosigner.
    let batch = first_incarnation(home, member.id, listed.certificate, now.0)?;
    if identity.pin() == listed.certificate {
        // A new cosigner has never signed, so its empty state is accurate and it can answer its
        // peers.
        write_state(&unfinished, batch, later_generation(now, hooks), hooks)?;
    } else {
        // The peers recognise a replacement by its new certificate, as after a certificate
        // rotation.
        write_file(&unfinished.certificate_key(), identity.to_bytes())?;
        write_state(&unfinished, put_lost(batch), later_generation(now, hooks), hooks)?;
        names.push("certificate.key".to_owned());
    }

    Keystore::create(&unfinished, member.id, &identity.to_bytes(), cluster, &[])
        .map_err(Failure::failed)?;

    // Move the settings last, because their presence marks the home directory as complete.
    names.push("cosigner.toml".to_owned());
    out.finish(&names)
}

fn settings_of(cosigner: &Cosigner, chain: Option<NewChain>) -> NewHome {
    let node = Some(NewCosigner { id: cosigner.id, listen: cosigner.address.listen() });
    NewHome { node, ops_listen: cosigner.ops_listen, chain }
}

fn write_member(
    home: &Home,
    cosigner: &Cosigner,
    identity: &Identity,
    cluster: &Cluster,
    first: Option<&FirstKey<'_>>,
    hooks: &Hooks,
) -> Result<(), Failure> {
    let settings = settings_of(cosigner, first.map(|first| first.key.settings()));
    write_file(&home.cosigner_toml(), settings.render().as_bytes())?;
    write_file(&home.cluster_toml(), render_cluster(cluster))?;

    let share =
        first.and_then(|first| Some((&first.listed.chain, first.shares.get(&cosigner.id)?)));
    let shares: Vec<_> = share.into_iter().collect();
    Keystore::create(home, cosigner.id, &identity.to_bytes(), cluster, &shares)
        .map_err(Failure::failed)?;

    make_state(home)?;
    if let Some(FirstKey { key, listed, .. }) = first {
        write_watermark(home, &listed.chain, key.public_key(), key.record())?;
    }
    write_database(home, cosigner.id, identity, hooks)
}

fn new_noise_identity() -> Result<noise::Identity, Failure> {
    noise::Identity::generate().map_err(|error| {
        Failure::failed(format!("could not generate the noise:// identity: {error}"))
    })
}

/// Refuses a home directory that already has settings, a member list, keys or state.
pub fn check_home_unused(home: &Home) -> Result<(), Failure> {
    check_absent([home.cosigner_toml(), home.cluster_toml(), home.keys(), home.state()], "--home")
}

/// Writes the settings, watermark and `noise://` identity of a standalone signer, and returns its
/// peer ID. It has no peers, so it needs neither a certificate nor Raft.
pub fn write_standalone_home(home: &Home, key: &NewKey, hooks: &Hooks) -> Result<PeerId, Failure> {
    // Keep an existing identity, such as one from cosmos/kms.
    let (noise_identity, is_new) = match read_noise_identity(&home.identity_json(), home.root()) {
        Ok(identity) => (identity, false),
        Err(NoiseIdentityError::Missing { .. }) => (new_noise_identity()?, true),
        Err(error) => return Err(Failure::usage(error)),
    };

    let chain = NewChain { public_key: Some(key.public_key().clone()), ..key.settings() };
    let settings = NewHome { node: None, ops_listen: standalone_ops_listen(), chain: Some(chain) };

    let out = StagedOutput::create(home.root(), hooks.note)?;
    let unfinished = home.at(&out.unfinished);
    make_state(&unfinished)?;
    write_watermark(&unfinished, key.chain(), key.public_key(), key.record())?;
    StartCount::first().and_then(|first| first.write(&unfinished)).map_err(Failure::failed)?;
    write_file(&unfinished.cosigner_toml(), settings.render().as_bytes())?;

    let mut names = vec!["state".to_owned()];
    if is_new {
        write_file(&unfinished.identity_json(), noise_identity.render())?;
        names.push("identity.json".to_owned());
    }

    // Move the settings last, because their presence marks the home directory as complete.
    names.push("cosigner.toml".to_owned());
    out.finish(&names)?;
    Ok(*noise_identity.peer_id())
}

/// Writes the state of a standalone signer that is restored from a backup.
pub(crate) fn write_standalone_state(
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
    create_first_watermarks(home, [(chain, &key.id(), record)]).map_err(Failure::failed)
}

/// Writes the state's owner, the disk's first incarnation (I8), and an empty Raft state.
fn write_database(
    home: &Home,
    me: MemberId,
    identity: &Identity,
    hooks: &Hooks,
) -> Result<(), Failure> {
    let state = home.machine().create_store(&home.state_db())?;
    state.commit_blocking(first_incarnation(home, me, identity.pin(), 1)?)?;
    (hooks.create_raft_state)(&state, hooks.first_raft_generation)
}

fn first_incarnation(
    home: &Home,
    me: MemberId,
    certificate: CertificatePin,
    number: u64,
) -> Result<Batch, Failure> {
    let incarnation = next_incarnation(home, number)
        .map_err(|error| Failure::failed(format!("could not get random bytes: {error}")))?;
    Ok(put_incarnation(put_owner(Batch::new(), me, certificate), incarnation))
}

/// Writes an empty state that is marked as lost, so that the cosigner must run state recovery.
pub(crate) fn write_empty_state(
    home: &Home,
    me: MemberId,
    certificate: CertificatePin,
    hooks: &Hooks,
) -> Result<(), Failure> {
    // A later Raft generation makes this cosigner a new voter, which a majority must admit. In a
    // cluster of two, the other cosigner is no majority, so keep the first generation. Forgetting
    // this cosigner's Raft votes is safe there, because the other is part of every majority.
    let is_one_of_two = home.cluster()?.members().len() == 2;
    let now = home.now();
    let raft_generation =
        if is_one_of_two { hooks.first_raft_generation } else { later_generation(now, hooks) };
    let batch = first_incarnation(home, me, certificate, 1)?;
    write_state(home, put_lost(batch), raft_generation, hooks)
}

/// The Raft generation for a state that is created after the cluster. Peers treat a member with a
/// later generation as a new voter, and refuse an earlier generation.
fn later_generation(now: UnixMillis, hooks: &Hooks) -> u64 {
    // Stay above the first generation even if the clock is unset, because a cosigner with the first
    // generation would bootstrap its own cluster.
    now.0.max(hooks.first_raft_generation + 1)
}

fn write_state(
    home: &Home,
    first: Batch,
    raft_generation: u64,
    hooks: &Hooks,
) -> Result<(), Failure> {
    make_state(home)?;
    let state = home.machine().create_store(&home.state_db())?;
    (hooks.create_raft_state)(&state, raft_generation)?;
    Ok(state.commit_blocking(first)?)
}
