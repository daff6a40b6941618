//! Tests which shares and stops a cluster recovery continues with.

use cosigner_core::types::{Height, SetupHash};
use cosigner_core::watermark::ledger::Occasion;
use cosigner_core::watermark::{
    FileCondition, InactiveReason, JumpLimit, KeyEvent, Refusal, transition,
};

use super::*;

const NOW: UnixMillis = UnixMillis(1);

fn member(id: u64) -> MemberId {
    MemberId::new(id).unwrap()
}

fn height(height: i64) -> Height {
    Height::new(height).unwrap()
}

fn floor(at: i64) -> Record {
    Record::floor(height(at), NOW)
}

/// A key with a threshold of 2. The first of the `generations` is active.
fn key(chain: &str, generations: &[u32], record: Option<Record>) -> KeyOffer {
    let generation = |number: &u32| Generation { number: *number, setup: SetupHash([0; 32]) };
    let shares = OfferedShares {
        listed: generations.first().map(generation),
        held: generations.iter().map(|number| (generation(number), 2)).collect(),
        ..OfferedShares::default()
    };
    KeyOffer::new(
        ChainId::new(chain).unwrap(),
        KeyId::from_bytes([7; 32]),
        record.as_ref(),
        shares,
        true,
    )
}

/// A machine whose list has the members up to `size`. Each member's certificate is its ID.
fn machine(id: u8, size: u8, keys: Vec<KeyOffer>) -> (MemberId, Machine) {
    let members = (1..=size).map(|id| (member(id.into()), CertificatePin([id; 32])));
    let offer = Offer {
        participants: members.clone().map(|(member, _)| member).collect(),
        certificate: CertificatePin([id + 100; 32]),
        previous_certificates: members.collect(),
        keys,
        member_list: String::new(),
        drops_unmatched: false,
    };
    let identity = Some(CertificatePin([id; 32]));
    (member(id.into()), Machine { offer, identity, is_verified: true })
}

fn offers<const N: usize>(keys: [Vec<KeyOffer>; N]) -> Machines {
    (1..).zip(keys).map(|(id, keys)| machine(id, N.try_into().unwrap(), keys)).collect()
}

/// Machines with these list sizes and generations, whose operators agree to drop shares.
fn of_mixed_ages<const N: usize>(ages: [(u8, u32); N]) -> Machines {
    let with_age =
        |(id, (size, generation))| machine(id, size, vec![key("a", &[generation], None)]);
    let mut all: Machines = (1..).zip(ages).map(with_age).collect();
    all.values_mut().for_each(|machine| machine.offer.drops_unmatched = true);
    all
}

/// Three machines with these generations. Those with generation 1 do not know the new cosigner 3.
fn across_a_replacement(generations: [u32; 3]) -> Machines {
    let new = CertificatePin([33; 32]);
    let mut all = of_mixed_ages(generations.map(|generation| (3, generation)));
    for (machine, _) in all.values_mut().zip(generations).filter(|(_, number)| *number > 1) {
        machine.offer.previous_certificates.insert((member(3), new));
    }
    all.get_mut(&member(3)).unwrap().identity = Some(new);
    all
}

fn offer_of(all: &mut Machines, id: u64) -> &mut Offer {
    &mut all.get_mut(&member(id)).unwrap().offer
}

fn members<const N: usize>(ids: [u64; N]) -> BTreeSet<MemberId> {
    ids.map(member).into()
}

fn plan(machines: &Machines) -> Result<Plan, PlanError> {
    Plan::new(member(1), machines).map(Option::unwrap)
}

/// The recovery ID, and the record that results from these.
fn recovered(records: [Option<Record>; 2]) -> (u64, Record) {
    let plan = plan(&offers(records.map(|record| vec![key("a", &[1], record)]))).unwrap();
    (plan.id, plan.keys[0].record(NOW).record().clone())
}

fn after(record: &Record, event: KeyEvent<'_>) -> Result<Record, Refusal> {
    transition(Some(record), event, NOW).map(|next| next.record().clone())
}

fn is_lifted_by(record: &Record, id: u64) -> bool {
    Occasion::from_recovery_id(record, id).is_some_and(|named| named.permits_begin(record))
}

#[test]
fn plan_needs_the_offers_of_the_same_participants() {
    let mut all = offers([(); 3].map(|()| vec![key("a", &[1], None)]));
    all.remove(&member(3));
    assert!(Plan::new(member(1), &all).unwrap().is_none());

    offer_of(&mut all, 2).participants.remove(&member(3));
    let result = Plan::new(member(1), &all);
    assert_eq!(result.unwrap_err(), PlanError::OtherParticipants(member(2), member(3)));
}

#[test]
fn holders_of_the_usable_shares_recover_without_a_machine_that_they_do_not_know() {
    for (generations, holders, left_out) in [([1, 1, 2], [1, 2], 3), ([1, 2, 2], [2, 3], 1)] {
        let all = across_a_replacement(generations);
        let plans = [1, 2, 3].map(|id| Plan::new(member(id), &all).unwrap().unwrap());
        assert!(plans.iter().all(|plan| plan.hash == plans[0].hash));
        assert_eq!(plans[0].participants(), members(holders));
        assert_eq!(plans[0].mismatched(), members([left_out]));
    }

    assert_eq!(
        describe_shares(&across_a_replacement([1, 1, 2])),
        "\n  chain a, generation 1: cosigners 1 and 2 (usable)\
         \n  chain a, generation 2: cosigner 3 (too few, 2 are needed)"
    );
}

#[test]
fn machine_is_left_out_only_if_all_operators_agree() {
    for id in 1..=3 {
        let mut all = across_a_replacement([1, 1, 2]);
        offer_of(&mut all, id).drops_unmatched = false;
        assert_eq!(plan(&all).unwrap_err(), PlanError::LeftOut(members([3])));
    }
}

#[test]
fn unverified_machine_has_no_part_in_the_plan() {
    let mut all = across_a_replacement([1, 1, 2]);
    all.get_mut(&member(3)).unwrap().is_verified = false;
    let before = plan(&all).unwrap();
    offer_of(&mut all, 3).keys = vec![key("a", &[2], Some(floor(9))), key("b", &[1], None)];
    let after = plan(&all).unwrap();
    assert_eq!((after.hash, after.keys.len()), (before.hash, 1));
    assert_eq!(after.keys[0].surviving, before.keys[0].surviving);
    assert_ne!(after.certificate(member(3)), all[&member(3)].offer.certificate);

    // It claims the certificate that the others know.
    all.get_mut(&member(3)).unwrap().identity = Some(CertificatePin([3; 32]));
    assert!(Plan::new(member(1), &all).unwrap().is_none());
}

#[test]
fn machine_that_is_left_out_adds_its_stops() {
    let mut all = across_a_replacement([1, 1, 2]);
    let before = plan(&all).unwrap();
    let paused = after(&floor(9), KeyEvent::SetCeiling(Height::new(30).ok())).unwrap();
    offer_of(&mut all, 3).keys = vec![key("a", &[2], after(&paused, KeyEvent::HandOver).ok())];

    let stopped = plan(&all).unwrap();
    assert_eq!(
        (stopped.keys[0].stop().id, stopped.keys[0].surviving.ceiling),
        (before.id + 1, Some(30))
    );
    assert_ne!(stopped.hash, before.hash);
}

#[test]
fn visitor_counts_only_for_a_member_that_is_missing() {
    let visitors = Machines::from_iter([2, 3, 4, 5].map(|id| machine(id, 4, Vec::new())));
    let mut all = of_mixed_ages([(3, 1); 3]);
    add_visitors(&mut all, visitors.clone());
    assert!(all.values().all(|machine| !machine.offer.keys.is_empty()));

    all.remove(&member(3));
    add_visitors(&mut all, visitors);
    assert!(all.keys().eq(&members([1, 2, 3, 4])) && !all[&member(2)].offer.keys.is_empty());
}

#[test]
fn machines_that_could_sign_together_are_never_left_out() {
    let all = of_mixed_ages([(3, 1), (3, 1), (5, 2), (5, 2), (5, 2)]);
    assert_eq!(plan(&all).unwrap_err(), PlanError::SecondSigner(members([1, 2])));
}

#[test]
fn survivor_with_a_longer_list_adds_its_stops_and_must_join_again() {
    let mut all = of_mixed_ages([(3, 1), (3, 1), (4, 2), (4, 3)]);
    offer_of(&mut all, 3).keys = vec![key("a", &[2], Some(floor(9)))];
    let plan = plan(&all).unwrap();

    assert_eq!(plan.keys[0].surviving.watermark, floor(9).hrs());
    assert_eq!((plan.members(), plan.mismatched()), (members([1, 2, 3]), members([3, 4])));
}

#[test]
fn plan_continues_with_the_newest_complete_generation() {
    let chosen = |held: [&[u32]; 3]| {
        let plan = plan(&offers(held.map(|held| vec![key("a", held, None)])))?;
        Ok(plan.keys[0].record(NOW).record().min_generation())
    };

    assert_eq!(chosen([&[3], &[3], &[2]]), Ok(3));
    assert_eq!(chosen([&[3, 2], &[2, 3], &[2]]), Ok(3));
    assert_eq!(chosen([&[2, 3], &[2, 3], &[2]]), Ok(2));
    assert_eq!(chosen([&[3, 2], &[2], &[]]), Ok(2));
    assert_eq!(chosen([&[1], &[2], &[3]]), Err(PlanError::TooFewShares));
    assert_eq!(
        chosen([&[2], &[2], &[3]]),
        Err(PlanError::UnmatchedShares(member(3), vec![ChainId::new("a").unwrap()]))
    );
}

#[test]
fn chain_with_too_few_shares_is_dropped_only_if_its_holder_agrees() {
    let old = key("a", &[1], None);
    let new = KeyOffer { key: [8; 32], ..key("b", &[1], Some(floor(9))) };
    let mut all = offers([vec![old.clone(), new.clone()], vec![old]]);
    offer_of(&mut all, 2).drops_unmatched = true;
    assert_eq!(plan(&all).unwrap_err(), PlanError::UnmatchedShares(member(1), vec![new.chain]));

    offer_of(&mut all, 1).drops_unmatched = true;
    let Plan { keys, .. } = plan(&all).unwrap();
    assert_eq!((keys[0].generation.is_some(), keys[1].generation), (true, None));
    assert!(keys[1].record(NOW).record().recovery_stop().is_some());
}

#[test]
fn chain_id_that_a_backup_lacks_is_a_rename_only_if_its_shares_are_copies() {
    let state = |is_copy| {
        let (old, mut new) = (key("a", &[1], None), key("b", &[1], None));
        new.shares.copied_from.extend(old.shares.listed.filter(|_| is_copy));
        plan(&offers([vec![old.clone(), new], vec![old]])).map(|it| it.keys[1].share_of(member(1)))
    };
    assert_eq!(state(true), Ok(ShareState::Renamed));
    assert!(matches!(state(false), Err(PlanError::UnmatchedShares(..))));
}

#[test]
fn dropped_key_is_stopped_and_returns_only_if_a_participant_still_lists_it() {
    let (other, listed) = (key("a", &[1], None), key("b", &[1], None));
    let shares =
        OfferedShares { stored: listed.shares.all().collect(), ..OfferedShares::default() };
    let dropped = KeyOffer { shares, ..listed.clone() };
    let beside = |second: &KeyOffer| {
        let all = offers([&dropped, second].map(|key| vec![other.clone(), key.clone()]));
        plan(&all).unwrap().keys.remove(1)
    };

    assert_eq!(beside(&listed).generation, listed.shares.listed);
    assert_eq!(beside(&dropped).generation, None);
    assert!(beside(&dropped).record(NOW).record().recovery_stop().is_some());
}

#[test]
fn same_backups_get_another_recovery_id_each_time() {
    let mut all = offers([(); 2].map(|()| vec![key("a", &[1], None)]));
    let first = plan(&all).unwrap();
    offer_of(&mut all, 2).certificate = CertificatePin([9; 32]);

    assert_ne!(plan(&all).unwrap().id, first.id);
}

#[test]
fn recovered_key_keeps_the_highest_watermark_and_the_lowest_ceiling() {
    let paused = |at, ceiling| Some(floor(at).with_ceiling(Some(height(ceiling))));
    let (_, record) = recovered([paused(5, 20), paused(9, 30)]);

    assert_eq!((record.hrs(), record.configured_ceiling()), (floor(9).hrs(), Some(height(20))));
    assert!(record.allows_rise_to(height(21_000_000), NOW, JumpLimit::default()));
}

#[test]
fn key_that_was_already_stopped_needs_its_own_recovery_id() {
    let exported = floor(5).with_inactive_reason(Some(InactiveReason::HandedOver));
    for stopped in [exported, Record::staged(NOW)] {
        let (_, once) = recovered([None, Some(stopped)]);
        let (id, twice) = recovered([None, Some(once)]);
        assert!(!is_lifted_by(&twice, id) && is_lifted_by(&twice, id + 1));
    }

    let KeyOffer { chain, key, shares, .. } = key("a", &[1], None);
    assert!(KeyOffer::new(chain, KeyId::from_bytes(key), None, shares, false).surviving.is_stopped);
}

#[test]
fn recovery_id_lifts_its_own_stop_and_no_other() {
    let (earlier_id, record) = recovered([None, None]);
    let (id, record) = recovered([None, Some(record)]);
    assert!(!record.is_staged(), "the old signer of a staged key may start again");
    assert!(!Occasion::from_record(&record).permits_begin(&record));
    assert!(!is_lifted_by(&record, earlier_id) && is_lifted_by(&record, id));

    let last = floor(9);
    let active = after(&record, KeyEvent::Activate { last: last.mark().unwrap(), active: &[] });
    assert!(!is_lifted_by(&after(&active.unwrap(), KeyEvent::HandOver).unwrap(), id));
}

#[test]
fn no_other_command_activates_or_exports_a_recovered_key() {
    let ((_, record), later) = (recovered([None, None]), floor(9));
    for event in [
        KeyEvent::Raise(height(9), FileCondition::Current),
        KeyEvent::Import(later.mark()),
        KeyEvent::Reset,
        KeyEvent::HandOver,
    ] {
        assert_eq!(after(&record, event), Err(Refusal::Inactive), "{event:?}");
    }

    let added = after(&record, KeyEvent::AddChain { first: Some(&later), min_generation: 0 });
    assert_eq!(added.unwrap().recovery_stop(), record.recovery_stop());
}
