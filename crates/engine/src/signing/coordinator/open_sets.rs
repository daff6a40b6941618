//! The FROST signing sets of one session, and the signature shares that have arrived for them.
//!
//! Votes and raw bytes collect their signature shares here in the same way.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use cosigner_core::frost::{FrostError, NonceCommitment, RawCommitment, RawShare, SigningPackage};
use cosigner_core::key::ChainKey;
use cosigner_core::types::MemberId;

use super::member_table::{MemberTable, SetRequirements};
use crate::protocol::{Part, Signer, SigningSet};

#[derive(Default)]
pub(crate) struct OpenSets {
    sets: Vec<OpenSet>,
    next_instance_id: u32,
}

/// A signing set: t cosigners that have been asked to sign together. It runs one [`FrostInstance`]
/// for each [`Part`], such as a vote and its extension.
///
/// A set is *live* while it can still complete: until one of its members refuses, fails or
/// disconnects.
pub(crate) struct OpenSet {
    pub(crate) members: BTreeSet<MemberId>,
    answered: BTreeSet<MemberId>,
    pub(crate) instances: Vec<FrostInstance>,
    /// A member has refused, has failed or has sent an invalid share, so this set cannot complete.
    dead: bool,
}

/// One run of FROST, which produces one signature. It has one message, and one nonce commitment of
/// each signer. Messages between cosigners call its ID the `set`.
pub(crate) struct FrostInstance {
    pub(crate) id: u32,
    pub(crate) part: Part,
    /// The package is computed off the signing thread, and arrives through
    /// [`OpenSets::set_package`].
    pub(crate) awaits_package: bool,
    pub(crate) commitments: BTreeMap<MemberId, NonceCommitment>,
    package: Option<SigningPackage>,
    shares: BTreeMap<MemberId, RawShare>,
}

impl OpenSets {
    /// Opens the best available set, with one instance per part, and returns its index. Returns
    /// `None` if too few cosigners are available, or if a live set has the same members.
    pub(crate) fn open(
        &mut self,
        member_table: &mut MemberTable,
        requirements: &SetRequirements<'_>,
        parts: Vec<Part>,
        now: Instant,
    ) -> Option<usize> {
        let is_open = |members: &BTreeSet<MemberId>| self.live().any(|set| set.members == *members);
        let members = member_table.choose_ready(requirements, parts.len(), is_open, now)?;

        let mut instances = Vec::with_capacity(parts.len());
        for part in parts {
            let mut commitments = BTreeMap::new();
            for &member in &members {
                commitments.insert(member, member_table.take(member)?);
            }
            instances.push(FrostInstance {
                id: self.next_instance_id,
                part,
                awaits_package: false,
                commitments,
                package: None,
                shares: BTreeMap::new(),
            });
            self.next_instance_id = self.next_instance_id.wrapping_add(1);
        }

        self.sets.push(OpenSet { members, answered: BTreeSet::new(), instances, dead: false });
        self.sets.len().checked_sub(1)
    }

    pub(crate) fn get(&self, index: usize) -> Option<&OpenSet> {
        self.sets.get(index)
    }

    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut OpenSet> {
        self.sets.get_mut(index)
    }

    fn live(&self) -> impl Iterator<Item = &OpenSet> {
        self.sets.iter().filter(|set| !set.dead)
    }

    pub(crate) fn has_live(&self) -> bool {
        self.live().next().is_some()
    }

    pub(crate) fn asked_members(&self) -> impl Iterator<Item = MemberId> {
        self.live().flat_map(|set| &set.members).copied()
    }

    /// Members of live sets that have not answered.
    pub(crate) fn late(&self) -> BTreeSet<MemberId> {
        self.live().flat_map(|set| set.members.difference(&set.answered)).copied().collect()
    }

    pub(crate) fn asked(&self, member: MemberId) -> bool {
        self.sets.iter().any(|set| set.members.contains(&member))
    }

    pub(crate) fn asked_in(&self, member: MemberId, instance_id: u32) -> bool {
        self.instance(instance_id)
            .is_some_and(|instance| instance.commitments.contains_key(&member))
    }

    pub(crate) fn instance(&self, id: u32) -> Option<&FrostInstance> {
        self.sets.iter().flat_map(|set| &set.instances).find(|instance| instance.id == id)
    }

    pub(crate) fn decoded_commitment(&self, raw: &RawCommitment) -> Option<NonceCommitment> {
        let instances = self.sets.iter().flat_map(|set| &set.instances);
        let mut commitments = instances.flat_map(|instance| instance.commitments.values());
        commitments.find(|commitment| commitment.raw() == *raw).cloned()
    }

    /// Ends every set that includes the member.
    pub(crate) fn end_all_with(&mut self, member: MemberId) {
        self.end(member, &[]);
    }

    /// Ends the member's sets that contain these instances, or all of its sets if no instance is
    /// named. Returns `false` if there is no such set.
    pub(crate) fn end(&mut self, member: MemberId, instance_ids: &[u32]) -> bool {
        let mut was_asked = false;
        for set in self.sets.iter_mut().filter(|set| set.members.contains(&member)) {
            if instance_ids.is_empty()
                || set.instances.iter().any(|instance| instance_ids.contains(&instance.id))
            {
                set.answered.insert(member);
                set.dead = true;
                was_asked = true;
            }
        }
        was_asked
    }

    /// Stores one requested signature share. The local participant's share comes with the
    /// instance's signing package.
    pub(crate) fn add_share(
        &mut self,
        member: MemberId,
        instance_id: u32,
        share: RawShare,
        package: Option<SigningPackage>,
    ) {
        let has_instance =
            |set: &&mut OpenSet| set.instances.iter().any(|instance| instance.id == instance_id);
        let Some(set) = self.sets.iter_mut().find(has_instance) else { return };
        let Some(instance) = set.instances.iter_mut().find(|instance| instance.id == instance_id)
        else {
            return;
        };
        if !instance.commitments.contains_key(&member) {
            return;
        }

        instance.shares.entry(member).or_insert(share);
        if package.is_some() {
            instance.package = package;
        }

        // A member has answered only once it has sent a share for every instance. A member that
        // sends the vote's share but withholds the extension's counts as late.
        if set.instances.iter().all(|instance| instance.shares.contains_key(&member)) {
            set.answered.insert(member);
        }
    }

    /// Stores a package that was computed off the signing thread.
    pub(crate) fn set_package(&mut self, instance_id: u32, package: SigningPackage) {
        let mut instances = self.sets.iter_mut().flat_map(|set| &mut set.instances);
        if let Some(instance) = instances.find(|instance| instance.id == instance_id) {
            instance.package = Some(package);
        }
    }

    /// Aggregates an instance once its signature shares and its package are complete.
    ///
    /// `combine` returns the aggregate only if it verifies over the message (I5). Otherwise the set
    /// has failed, and the error names the members whose shares are invalid.
    pub(crate) fn aggregate<'m, S>(
        &mut self,
        instance_id: u32,
        key: &ChainKey,
        message: impl FnOnce() -> Option<Cow<'m, [u8]>>,
        combine: impl FnOnce(&SigningPackage, &BTreeMap<MemberId, RawShare>) -> Result<S, FrostError>,
    ) -> Result<Option<S>, FrostError> {
        for set in &mut self.sets {
            let Some(instance) =
                set.instances.iter_mut().find(|instance| instance.id == instance_id)
            else {
                continue;
            };
            if !instance.is_ready() {
                return Ok(None);
            }

            let aggregate = instance
                .make_package(key, message)
                .and_then(|package| combine(&package, &instance.shares));
            if aggregate.is_err() {
                set.dead = true;
                // The same shares, sent again, must not cost another aggregation.
                instance.shares.clear();
            }
            return aggregate.map(Some);
        }
        Ok(None)
    }
}

impl FrostInstance {
    /// Whether all shares have arrived, and also the package if a task is computing it.
    fn is_ready(&self) -> bool {
        self.shares.len() >= self.commitments.len()
            && (self.package.is_some() || !self.awaits_package)
    }

    /// Takes the package out, or computes it.
    fn make_package<'m>(
        &mut self,
        key: &ChainKey,
        message: impl FnOnce() -> Option<Cow<'m, [u8]>>,
    ) -> Result<SigningPackage, FrostError> {
        match self.package.take() {
            Some(package) => Ok(package),
            None => key.package(&self.commitments, &message().ok_or(FrostError::NoSigners)?),
        }
    }

    /// The instance's signing set as it appears in a request, with each member's current
    /// incarnation.
    pub(crate) fn signing_set(&self, table: &MemberTable) -> SigningSet {
        let signer = |(&member, commitment): (&MemberId, &NonceCommitment)| {
            let incarnation = table.incarnation(member)?;
            Some((member, Signer { incarnation, commitment: commitment.raw() }))
        };
        SigningSet {
            id: self.id,
            part: self.part,
            signers: self.commitments.iter().filter_map(signer).collect(),
        }
    }
}
