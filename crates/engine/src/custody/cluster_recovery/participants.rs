//! Chooses who takes part, when the members have changed between the disks and backups.
//!
//! A backup does not know a machine that joined later, and so cannot authenticate it. The
//! participants are therefore the holders of the newest usable shares, and all machines that know
//! each of them. The others are *left out*: they get no new certificate, and change nothing.
//!
//! What an unauthenticated machine says can prevent a recovery, narrow it or add a stop. It
//! supplies no certificate, share or watermark.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::{CertificatePin, MemberId, name_members};

use super::{KeyPlan, Offer, PlanError, ShareState, offers_by_key, plan_keys};

/// A machine that is running the recovery command.
#[derive(Clone, Debug)]
pub struct Machine {
    pub offer: Offer,
    /// The certificate that it presents. Release 0.4.0 does not report that, but continues only if
    /// all machines know each other.
    pub identity: Option<CertificatePin>,
    /// Whether this is the local cosigner, or a peer that it has dialled and authenticated.
    pub is_verified: bool,
}

pub type Machines = BTreeMap<MemberId, Machine>;

impl Machine {
    /// Whether this machine expects the other one, and can authenticate it.
    pub fn knows(&self, (member, other): (&MemberId, &Self)) -> bool {
        let Offer { participants, previous_certificates, .. } = &self.offer;
        participants.contains(member)
            && other.identity.is_none_or(|pin| previous_certificates.contains(&(*member, pin)))
    }
}

/// The members that any of these machines is waiting for, or has found.
pub fn expected_members(machines: &Machines) -> BTreeSet<MemberId> {
    machines.values().flat_map(|machine| &machine.offer.participants).copied().collect()
}

/// Adds the unverified `visitors` that stand for a missing member. No other visitor counts, so none
/// can disturb a recovery that needs nobody else.
pub fn add_visitors(machines: &mut Machines, mut visitors: Machines) {
    while let Some((member, visitor)) = expected_members(machines)
        .iter()
        .filter(|member| !machines.contains_key(member))
        .find_map(|member| visitors.remove_entry(member))
    {
        machines.insert(member, visitor);
    }
}

pub(super) fn offers_of(machines: &Machines) -> BTreeMap<MemberId, Offer> {
    machines.iter().map(|(member, machine)| (*member, machine.offer.clone())).collect()
}

/// Orders members by how many keys they can sign for, the best first.
pub(super) fn by_current_shares<'m>(
    members: impl Iterator<Item = &'m MemberId>,
    keys: &[KeyPlan],
) -> Vec<MemberId> {
    let mut members = Vec::from_iter(members.copied());
    members.sort_by_key(|member| {
        Reverse(keys.iter().filter(|key| key.share_of(*member) == ShareState::Current).count())
    });
    members
}

/// Returns the participants and the machines that are left out, or `None` while one is missing.
pub(super) fn divide(machines: &Machines) -> Result<Option<(Machines, Machines)>, PlanError> {
    let expected = expected_members(machines);
    for (member, Machine { offer, .. }) in machines {
        let destroyed = &offer.members() - &offer.participants;
        if let Some(disputed) = destroyed.intersection(&expected).next() {
            return Err(PlanError::OtherParticipants(*member, *disputed));
        }
    }
    if !machines.keys().eq(&expected) {
        return Ok(None);
    }

    let (mut participants, mut left_out) = (Machines::new(), Machines::new());
    let ranked = by_current_shares(machines.keys(), &plan_keys(&offers_of(machines), 0));
    for next in ranked.iter().filter_map(|member| machines.get_key_value(member)) {
        let is_known = participants.iter().all(|it| it.1.knows(next) && next.1.knows(it));
        let group = if is_known { &mut participants } else { &mut left_out };
        group.insert(*next.0, next.1.clone());
    }

    // I8: the new certificates cannot stop them from signing among themselves.
    if plan_keys(&offers_of(&left_out), 0).iter().any(|key| key.generation.is_some()) {
        return Err(PlanError::SecondSigner(left_out.into_keys().collect()));
    }
    Ok(Some((participants, left_out)))
}

/// Says who holds which generation, for each key on which the machines differ.
pub fn describe_shares(machines: &Machines) -> String {
    let offers = offers_of(machines);
    let mut lines = String::new();
    for ((chain, _), offered) in offers_by_key(&offers) {
        let held = BTreeSet::from_iter(offered.values().flat_map(|key| &key.shares.held));
        for (generation, threshold) in held {
            let holders = offered.iter().filter(|(_, key)| key.shares.holds(*generation));
            let holders = Vec::from_iter(holders.map(|(member, _)| member));
            let verdict = if holders.len() < usize::from(*threshold) {
                format!("too few, {threshold} are needed")
            } else if holders.len() < offers.len() {
                "usable".to_owned()
            } else {
                continue;
            };
            let (number, holders) = (generation.number, name_members(holders));
            lines += &format!("\n  chain {chain}, generation {number}: {holders} ({verdict})");
        }
    }
    lines
}
