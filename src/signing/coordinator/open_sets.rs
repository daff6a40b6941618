//! The signing sets of one session: which members were asked for which shares, and what has arrived.
//!
//! Votes and raw bytes collect their shares here in the same way.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::member_table::{MemberTable, Wanted};
use crate::frost::{FrostError, NonceCommitment, RawCommitment, RawShare, SigningPackage};
use crate::protocol::{Part, Signer, SigningSet};
use crate::types::MemberId;
use cosigner_core::key::ChainKey;

#[derive(Default)]
pub(crate) struct OpenSets {
    sets: Vec<OpenSet>,
    next_round: u32,
}

pub(crate) struct OpenSet {
    pub(crate) members: BTreeSet<MemberId>,
    answered: BTreeSet<MemberId>,
    pub(crate) rounds: Vec<Round>,
    /// A member refused, failed or cheated: this set cannot complete.
    dead: bool,
}

/// One FROST signature: one message and one nonce commitment of each signer.
pub(crate) struct Round {
    pub(crate) id: u32,
    pub(crate) part: Part,
    /// The package is computed beside the engine and arrives through [`OpenSets::prepared`].
    pub(crate) awaits_package: bool,
    pub(crate) commitments: BTreeMap<MemberId, NonceCommitment>,
    package: Option<SigningPackage>,
    shares: BTreeMap<MemberId, RawShare>,
}

impl OpenSets {
    /// Opens the best possible set, with a round for each part, and returns its index. `None` if too
    /// few members are able, or if a set of the same members is open.
    pub(crate) fn open(
        &mut self,
        member_table: &mut MemberTable,
        wanted: &Wanted<'_>,
        parts: Vec<Part>,
        now: Instant,
    ) -> Option<usize> {
        let is_open = |members: &BTreeSet<MemberId>| self.live().any(|set| set.members == *members);
        let members = member_table.choose_ready(wanted, parts.len(), is_open, now)?;
        let mut rounds = Vec::with_capacity(parts.len());
        for part in parts {
            let mut commitments = BTreeMap::new();
            for &member in &members {
                commitments.insert(member, member_table.take(member)?);
            }
            let (id, shares) = (self.next_round, BTreeMap::new());
            rounds.push(Round {
                id,
                part,
                awaits_package: false,
                commitments,
                package: None,
                shares,
            });
            self.next_round = self.next_round.wrapping_add(1);
        }
        self.sets.push(OpenSet { members, answered: BTreeSet::new(), rounds, dead: false });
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

    pub(crate) fn asked_in(&self, member: MemberId, round: u32) -> bool {
        self.round(round).is_some_and(|round| round.commitments.contains_key(&member))
    }

    pub(crate) fn round(&self, id: u32) -> Option<&Round> {
        self.sets.iter().flat_map(|set| &set.rounds).find(|round| round.id == id)
    }

    pub(crate) fn known(&self, raw: &RawCommitment) -> Option<NonceCommitment> {
        let rounds = self.sets.iter().flat_map(|set| &set.rounds);
        let mut commitments = rounds.flat_map(|round| round.commitments.values());
        commitments.find(|commitment| commitment.raw() == *raw).cloned()
    }

    /// Ends the sets of the member with these rounds, or all its sets if no round is named. `false`
    /// if there are none.
    pub(crate) fn end(&mut self, member: MemberId, rounds: &[u32]) -> bool {
        let mut was_asked = false;
        for set in self.sets.iter_mut().filter(|set| set.members.contains(&member)) {
            if rounds.is_empty() || set.rounds.iter().any(|round| rounds.contains(&round.id)) {
                set.answered.insert(member);
                set.dead = true;
                was_asked = true;
            }
        }
        was_asked
    }

    /// Takes one share that was asked for. This node's own share brings the round's package.
    pub(crate) fn take_share(
        &mut self,
        member: MemberId,
        round: u32,
        share: RawShare,
        package: Option<SigningPackage>,
    ) {
        let has_round = |set: &&mut OpenSet| set.rounds.iter().any(|it| it.id == round);
        let Some(set) = self.sets.iter_mut().find(has_round) else { return };
        let Some(round) = set.rounds.iter_mut().find(|it| it.id == round) else { return };
        if !round.commitments.contains_key(&member) {
            return;
        }
        round.shares.entry(member).or_insert(share);
        if package.is_some() {
            round.package = package;
        }
        // A member has answered only when it has given a share in every round. One that gives the
        // share of the vote and withholds that of the extension is late.
        if set.rounds.iter().all(|round| round.shares.contains_key(&member)) {
            set.answered.insert(member);
        }
    }

    /// Takes a package that was computed beside the engine.
    pub(crate) fn prepared(&mut self, round: u32, package: SigningPackage) {
        let mut rounds = self.sets.iter_mut().flat_map(|set| &mut set.rounds);
        if let Some(round) = rounds.find(|it| it.id == round) {
            round.package = Some(package);
        }
    }

    /// Aggregates a round if its shares and its package are complete. I5: `frost` returns the
    /// aggregate only after it verified over the message. If it does not, the set has failed, and the
    /// error names the members whose shares are invalid.
    pub(crate) fn aggregate<'m, S>(
        &mut self,
        round: u32,
        key: &ChainKey,
        message: impl FnOnce() -> Option<Cow<'m, [u8]>>,
        add_up: impl FnOnce(&SigningPackage, &BTreeMap<MemberId, RawShare>) -> Result<S, FrostError>,
    ) -> Result<Option<S>, FrostError> {
        for set in &mut self.sets {
            let Some(round) = set.rounds.iter_mut().find(|it| it.id == round) else { continue };
            if !round.is_ready() {
                return Ok(None);
            }
            let aggregate =
                round.make_package(key, message).and_then(|it| add_up(&it, &round.shares));
            if aggregate.is_err() {
                set.dead = true;
                // The same shares, sent again, must not cost another aggregation.
                round.shares.clear();
            }
            return aggregate.map(Some);
        }
        Ok(None)
    }
}

impl Round {
    /// Whether all shares have arrived, and the package if it is computed beside the engine.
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
}

impl Round {
    /// The signing set of a round for the request, with the present incarnation of each
    /// member.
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
