//! Decides when a replacement may be accepted, which cuts its predecessor off. This module does no
//! I/O.

use std::collections::BTreeSet;

use cosigner_core::types::{ChainId, MemberId};
use cosigner_engine::signing::Snapshot;
use cosigner_engine::wire_text::Inability;

/// Whether a holder can sign for a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ability {
    Able,
    /// It is offline, or has not reported yet.
    Unknown,
    /// Its operator has yet to set `rpc`. The replacement will lack one too.
    MissingRpc,
    Unable,
}

/// A chain for which the replacement must wait, if there is one.
pub(super) fn waiting_chain<'e>(
    engine: &'e Snapshot,
    me: MemberId,
    replaced: &BTreeSet<MemberId>,
    leaving: &BTreeSet<MemberId>,
) -> Option<&'e ChainId> {
    let mut chains = engine.chains.iter();
    let waiting = chains.find(|(chain, own)| {
        let ability = |member: &MemberId| {
            let unable = match engine.reachable.get(member) {
                _ if *member == me => own.unable.as_ref(),
                Some(peer) if peer.key_ready.contains_key(*chain) => peer.unable.get(*chain),
                _ if leaving.contains(member) => return Ability::Unable,
                _ => return Ability::Unknown,
            };
            match unable.map(|reason| Inability::parse(reason).is_missing_rpc()) {
                None => Ability::Able,
                Some(true) => Ability::MissingRpc,
                Some(false) => Ability::Unable,
            }
        };

        let remaining = Vec::from_iter(own.holders.difference(replaced).map(ability));
        let replaced = Vec::from_iter(own.holders.intersection(replaced).map(ability));
        own.threshold.is_some_and(|split| must_wait(split.t().into(), &remaining, &replaced))
    });
    waiting.map(|(chain, _)| chain)
}

/// A replaced cosigner that is offline may only be restarting. It counts as lost if the others
/// cannot sign for a reason that the replacement may cure.
fn must_wait(threshold: usize, remaining: &[Ability], replaced: &[Ability]) -> bool {
    let able = |holders: &[Ability]| holders.iter().filter(|it| **it == Ability::Able).count();
    let will_recover = |it: &Ability| matches!(it, Ability::Unknown | Ability::MissingRpc);

    able(remaining) < threshold
        && (able(remaining) + able(replaced) >= threshold || remaining.iter().any(will_recover))
}

#[cfg(test)]
mod tests {
    use super::Ability::{Able, MissingRpc, Unable, Unknown};
    use super::*;

    #[test]
    fn replacement_waits_until_the_others_can_sign_or_nothing_can_be_lost() {
        for (other, replaced, waits) in [
            (Able, Able, false),
            (Able, Unknown, false),
            (MissingRpc, Able, true),
            (Unable, Able, true),
            // The replaced cosigner or this one is restarting.
            (MissingRpc, Unknown, true),
            (Unknown, Unknown, true),
            // The other one does not serve the chain, so only the replacement can help.
            (Unable, Unknown, false),
        ] {
            assert_eq!(must_wait(2, &[Able, other], &[replaced]), waits, "{other:?}, {replaced:?}");
        }
    }
}
