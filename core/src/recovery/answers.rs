//! State recovery (I8): which answers a member needs before it may sign, if its disk may have gone
//! back in time. This module is pure: it counts answers and returns the next step.
//!
//! In a 2-of-3 cluster, member 1 may have signed with 2 or with 3, and only that one knows it: both must answer. While holders
//! change, or the answers name other holders than this disk does, all that can have signed must.
//!
//! An exhaustive search (`tests/model` in the repository) has determined the conditions. Each has a test that fails without it.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::{KnownSigners, KnownWatermark, RecoveryAnswer, RecoveryBody};
use crate::types::{
    CertificatePin, ChainId, Hrs, Incarnation, KeyId, MemberId, Threshold, UnixMillis,
};
use crate::watermark::{Elsewhere, Told};

/// The answers to the state recovery of one incarnation.
pub(super) struct RecoveryAnswers {
    me: MemberId,
    /// n − t + 1. With one fewer, a signing set could exist without any member that has answered.
    needed: usize,
    asked: Incarnation,
    /// The members that can have signed, as this one knows them.
    signers: KnownSigners,
    /// How many have to tell that a machine was replaced.
    tellers: usize,
    given: BTreeMap<MemberId, Given>,
    /// Answers that do not count, and why.
    passed_over: BTreeMap<MemberId, PassedOver>,
    /// The unreadable chain that no answer knew.
    unknown: Option<ChainId>,
}

/// The answer of one member.
struct Given {
    incarnation: Incarnation,
    watermarks: Vec<KnownWatermark>,
    incarnations: BTreeMap<MemberId, Incarnation>,
    signers: KnownSigners,
    replaced: BTreeMap<MemberId, CertificatePin>,
}

/// Why the answer of a member does not count.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PassedOver {
    /// It reports a height further above that on this disk than a height may jump. The member may
    /// be dishonest.
    #[error(
        "it reports that chain {chain} has signed at {reported}, which exceeds the allowed height \
         jump from this disk's {own}. If the report is correct, stop this cosigner and run \
         `cosigner state raise --height H`"
    )]
    TooFar {
        /// The chain.
        chain: ChainId,
        /// The reported H/R/S.
        reported: Hrs,
        /// The H/R/S on this disk.
        own: Hrs,
    },
    /// It reports more chains than a cluster has. The member may be dishonest.
    #[error(
        "it reports {reported} chains and keys that are unknown to this cosigner, but the limit is \
         {most}"
    )]
    TooMany {
        /// How many it reports.
        reported: usize,
        /// How many are accepted.
        most: usize,
    },
    /// No answer knows the chain, so the content of the unreadable file is lost.
    #[error(
        "it has no watermark for chain {chain}, and this cosigner's own is unreadable. Stop this \
         cosigner and run `cosigner state raise --height H` with a height that the chain has not \
         reached"
    )]
    Ignorant {
        /// The chain.
        chain: ChainId,
    },
    /// Another machine has taken the place of the one that has answered, and this disk does not know it.
    #[error(
        "the other cosigners report that its machine was replaced, so the old machine must not run \
         again. The new machine's fingerprint is {certificate}. Compare it with \
         `cosigner certificate show --former` on another cosigner, then run \
         `cosigner certificate accept ID CERTIFICATE` here. If the address has changed, update \
         cluster.toml"
    )]
    Replaced {
        /// The certificate of the new machine.
        certificate: CertificatePin,
    },
    /// Another process of that member has begun a later incarnation.
    #[error(
        "it answered as incarnation {reported}, but another process with its member ID has started \
         incarnation {known}"
    )]
    Superseded {
        /// The incarnation that has answered.
        reported: Incarnation,
        /// The highest known incarnation.
        known: Incarnation,
    },
}

/// The next step after an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More answers are needed.
    Wait,
    /// An incarnation with this number is known: begin a new one above it.
    BeginAbove(u64),
    /// There are enough answers: adopt them.
    Enough,
}

/// An empty set says nothing.
fn lacks(members: &BTreeSet<MemberId>, member: MemberId) -> bool {
    !members.is_empty() && !members.contains(&member)
}

impl RecoveryAnswers {
    pub(super) fn new(me: MemberId, needed: usize, asked: Incarnation) -> Self {
        let (given, passed_over) = (BTreeMap::new(), BTreeMap::new());
        let (signers, tellers) = (KnownSigners::default(), 1);
        Self { me, needed, asked, signers, tellers, given, passed_over, unknown: None }
    }

    /// Takes the members that can have signed, as this one knows them now, and how many have to tell what stops it.
    pub(super) fn know_signers(&mut self, signers: KnownSigners, tellers: usize) {
        (self.signers, self.tellers) = (signers, tellers);
    }

    /// Whether every signature that this member may have taken part in is known to one that has answered.
    pub(super) fn is_enough(&self) -> bool {
        // This disk would go on letting the old machine in, and the next one that goes back could sign with both.
        if self.passed_over.values().any(|why| matches!(why, PassedOver::Replaced { .. })) {
            return false;
        }
        let has_agreed = match self.signers.members.is_empty() && self.somebody_signs() {
            // It has no share: what enough others say together.
            true => self.known_signers().any(|known| self.have_agreed_on(&known.members)),
            false => self.have_agreed_on(&self.signers.members),
        };
        if has_agreed && !self.signers.is_changing {
            return true;
        }
        self.counted().count() >= self.needed && self.somebody_signs() && self.missing().is_empty()
    }

    /// Whether enough members have answered that know no other signers than these.
    fn have_agreed_on(&self, signers: &BTreeSet<MemberId>) -> bool {
        // Who names nobody does not agree: it may be a member that has joined, of a release that tells only what it serves.
        let agrees = |(member, given): &(&MemberId, &Given)| {
            let told = &given.signers;
            let is_signer = signers.is_empty() || signers.contains(member);
            told.members == *signers && !told.is_changing && is_signer
        };
        let needed = match self.signers.members.is_empty() && !signers.is_empty() {
            true => self.needed.max(Threshold::in_every_set(signers.len())),
            false => self.needed,
        };
        self.counted_by_member().filter(agrees).count() >= needed
    }

    /// Whether anybody has said who can have signed.
    fn somebody_signs(&self) -> bool {
        self.known_signers().next().is_some()
    }

    /// Those whose answers are missing where too few agree with this disk: all that can have signed, whoever says so.
    pub(super) fn missing(&self) -> BTreeSet<MemberId> {
        let all = self.known_signers().flat_map(|known| known.members.iter().copied());
        let counted: BTreeSet<MemberId> = self
            .counted()
            .filter(|member| !self.has_lost_its_share(*member))
            .chain([self.me])
            .collect();
        all.filter(|member| !counted.contains(member)).collect()
    }

    /// Whether a member's shares are over, and nobody says that it has left: it does not know who has signed since. Who has no share
    /// of the generation in force has left, also while the others still count it among those that can have signed.
    fn has_lost_its_share(&self, member: MemberId) -> bool {
        self.says_its_shares_are_over(member) && self.tell_that_it_has_left(member) == 0
    }

    fn says_its_shares_are_over(&self, member: MemberId) -> bool {
        let told = self.given.get(&member).map(|given| &given.signers);
        told.is_some_and(|told| told.members.is_empty() && told.is_changing)
    }

    /// Whether a member has no share in force: by its own word or by this disk, for no other need have answered; or by enough others.
    fn holds_no_share(&self, member: MemberId) -> bool {
        let is_told = self.tell_that_it_has_left(member) >= self.tellers;
        is_told || self.says_its_shares_are_over(member) || lacks(&self.signers.present, member)
    }

    /// How many answers say that a member has no share, or none of the generation in force.
    fn tell_that_it_has_left(&self, member: MemberId) -> usize {
        let told = self.counted_answers().map(|given| &given.signers);
        told.filter(|told| lacks(&told.members, member) || lacks(&told.present, member)).count()
    }

    /// Whoever says so: a member that has dropped the key names no signers any more, not even itself.
    fn can_have_signed(&self, member: MemberId) -> bool {
        !self.somebody_signs() || self.known_signers().any(|known| known.members.contains(&member))
    }

    fn known_signers(&self) -> impl Iterator<Item = &KnownSigners> {
        let told = self.counted_answers().map(|given| &given.signers);
        std::iter::once(&self.signers).chain(told).filter(|known| !known.members.is_empty())
    }

    /// Takes an answer. `recorded` holds the incarnations that this member knows. The newest answer
    /// of each peer counts.
    pub(super) fn answer(
        &mut self,
        from: MemberId,
        answer: RecoveryAnswer,
        recorded: &BTreeMap<MemberId, Incarnation>,
    ) -> Progress {
        // An answer to an earlier incarnation proves nothing about this one.
        if answer.asked != self.asked || from == self.me {
            return Progress::Wait;
        }
        let (incarnation, watermarks, incarnations, signers, replaced) = match answer.body {
            RecoveryBody::Refused(later) => return self.above(&[later]),
            RecoveryBody::Given { incarnation, watermarks, incarnations, signers, replaced } => {
                (incarnation, watermarks, incarnations, signers, replaced)
            }
        };
        let progress = self.above(&incarnations);
        if progress != Progress::Wait {
            return progress;
        }
        let incarnations = incarnations.into_iter().collect();
        self.given.insert(from, Given { incarnation, watermarks, incarnations, signers, replaced });
        self.passed_over.remove(&from);
        self.pass_over_superseded(recorded);
        self.pass_over_replaced();
        if self.is_enough() { Progress::Enough } else { Progress::Wait }
    }

    /// Records an answer that does not count.
    pub(super) fn pass_over(&mut self, from: MemberId, why: PassedOver) {
        self.given.remove(&from);
        self.passed_over.insert(from, why);
    }

    /// Records that no answer knows a chain whose file cannot be read; `true` if that is new.
    pub(super) fn pass_over_ignorant(&mut self, chain: &ChainId) -> bool {
        for member in self.counted().collect::<Vec<_>>() {
            self.pass_over(member, PassedOver::Ignorant { chain: chain.clone() });
        }
        self.unknown.replace(chain.clone()).as_ref() != Some(chain)
    }

    /// Looks for a later incarnation of this very member: another process has begun it, or this
    /// disk has lost it.
    fn above(&self, incarnations: &[(MemberId, Incarnation)]) -> Progress {
        let later = incarnations.iter().find(|(member, it)| *member == self.me && *it > self.asked);
        later.map_or(Progress::Wait, |(_, later)| Progress::BeginAbove(later.number))
    }

    /// Discards answers of superseded processes: their disks may be outdated.
    fn pass_over_superseded(&mut self, recorded: &BTreeMap<MemberId, Incarnation>) {
        for (&member, &Given { incarnation: reported, .. }) in &self.given {
            let others = self.given.values().filter_map(|given| given.incarnations.get(&member));
            if let Some(&known) =
                others.chain(recorded.get(&member)).max().filter(|it| **it > reported)
            {
                self.passed_over.insert(member, PassedOver::Superseded { reported, known });
            }
        }
    }

    /// Discards answers of machines in whose place there are others: they do not know what those have signed.
    fn pass_over_replaced(&mut self) {
        self.passed_over.retain(|_, why| !matches!(why, PassedOver::Replaced { .. }));
        let named = self.given.values().flat_map(|given| given.replaced.keys());
        for &member in named.filter(|member| **member != self.me) {
            let others = self.given.iter().filter(|(teller, _)| **teller != member);
            let told: Vec<_> = others.filter_map(|(_, it)| it.replaced.get(&member)).collect();
            if let Some(&&certificate) = told.first().filter(|_| told.len() >= self.tellers) {
                self.passed_over.insert(member, PassedOver::Replaced { certificate });
            }
        }
    }

    /// Whether an answer counts although some, but too few, tell that its machine was replaced.
    pub(super) fn has_doubted_machine(&self) -> bool {
        self.counted().any(|member| self.given.values().any(|it| it.replaced.contains_key(&member)))
    }

    /// Members whose answers count.
    pub(super) fn counted(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.counted_by_member().map(|(member, _)| *member)
    }

    /// Answers that do not count, and why.
    pub(super) const fn passed_over(&self) -> &BTreeMap<MemberId, PassedOver> {
        &self.passed_over
    }

    /// Every chain and key in the answers that count.
    pub(super) fn reported_chains(&self) -> BTreeSet<(ChainId, KeyId)> {
        let all = self.counted_answers().flat_map(|given| &given.watermarks);
        all.map(|reported| (reported.chain.clone(), reported.key)).collect()
    }

    /// What the answers that count tell of one chain and key.
    pub(super) fn told(&self, chain: &ChainId, key: &KeyId, now: UnixMillis) -> Vec<Told> {
        let all = self
            .counted_by_member()
            .flat_map(|(member, given)| given.watermarks.iter().map(move |it| (member, it)));
        let of = all.filter(|(_, reported)| reported.chain == *chain && reported.key == *key);
        let told = |(member, reported): (&MemberId, &KnownWatermark)| {
            // A member that has joined counts every chain as left out until it has a share. That says nothing of those who sign.
            let has_no_share = reported.is_idle && !self.can_have_signed(*member);
            let elsewhere =
                reported.elsewhere.filter(|it| !has_no_share || *it != Elsewhere::LeftOut);
            // Who has left may not have heard of it, nor that the others have taken the chain out since.
            let is_idle = reported.is_idle || self.holds_no_share(*member);
            KnownWatermark { elsewhere, is_idle, ..reported.clone() }.told(now)
        };
        of.map(told).collect()
    }

    /// Every incarnation of another member in any answer.
    pub(super) fn incarnations(&self) -> impl Iterator<Item = (MemberId, Incarnation)> + '_ {
        let all = self.given.values().flat_map(|given| &given.incarnations);
        all.filter(|(member, _)| **member != self.me).map(|(member, it)| (*member, *it))
    }

    fn counted_answers(&self) -> impl Iterator<Item = &Given> {
        self.counted_by_member().map(|(_, given)| given)
    }

    fn counted_by_member(&self) -> impl Iterator<Item = (&MemberId, &Given)> {
        self.given.iter().filter(|(member, _)| !self.passed_over.contains_key(member))
    }
}
