//! Tests of importing shards that another program has dealt.
//!
//! Each cosigner imports its own shard. After the last import, the cosigners reshare the shards
//! into fresh shares, store them, and then activate them one by one.
//!
//! An import says what the key has signed so far. `Staged` means that the old signer is still
//! running, and that `cosigner begin` supplies its final state. `None` means that the state files
//! show no signature, which is refused unless another shard comes with a state.

use cosigner_core::frost::deal::Dealt;
use cosigner_core::types::{Height, Hrs, Round, Step};

use super::*;
use crate::custody::{Adoption, Shard};

/// The shards that the old signer's dealer created.
fn dealt(seed: u8, t: u16, n: u16) -> Dealt {
    deal(&[seed; 32], Threshold::new(t, n).unwrap(), &mut TestRng(seed.into(), 0)).unwrap()
}

fn signed_up_to(height: i64) -> Option<SigningHistory> {
    let height = Height::new(height).unwrap();
    let round = Round::new(0).unwrap();
    Some(SigningHistory::UpTo(Hrs { height, round, step: Step::Prevote }))
}

/// The shard of member `owner`, addressed to member `recipient`. `t` is the threshold that the
/// operator claims for it. In a correct import, `owner` and `recipient` are the same.
fn shard(
    dealt: &Dealt,
    owner: u16,
    recipient: u16,
    t: u16,
    last_signed: Option<SigningHistory>,
) -> Shard {
    Shard::new(
        &chain(),
        id(recipient),
        t,
        &dealt.public_key,
        &(&dealt.shares[&id(owner)]).into(),
        last_signed,
    )
}

fn public(dealt: &Dealt, owner: u16) -> Bytes {
    Bytes(dealt.verifying_shares[&id(owner)].to_bytes().to_vec())
}

async fn import(world: &World, recipient: u16, shard: Shard) -> Result<Adoption, CustodyError> {
    world.process(id(recipient)).adopt(shard, &ignore_progress).await
}

/// Imports a shard on each of three cosigners, and returns the last result.
async fn import_all(shards: [Shard; 3]) -> (Arc<World>, Result<Adoption, CustodyError>) {
    let world = World::new(None, 3, 1);
    let mut last = Ok(Adoption::Waiting(Vec::new()));
    for (recipient, shard) in (1..).zip(shards) {
        assert!(matches!(last, Ok(Adoption::Waiting(_))), "{last:?}");
        last = import(&world, recipient, shard).await;
    }
    (world, last)
}

#[tokio::test]
async fn last_shard_import_creates_fresh_shares_of_the_same_key() {
    let dealt = dealt(7, 2, 3);
    let world = World::new(None, 3, 1);

    world.crashed.lock().unwrap().insert(id(3));
    let outcome = import(&world, 2, shard(&dealt, 2, 2, 2, signed_up_to(40))).await;
    let missing =
        vec![(id(1), "has not imported the key yet".to_owned()), (id(3), "is gone".to_owned())];
    assert_eq!(outcome, Ok(Adoption::Waiting(missing)));

    world.crashed.lock().unwrap().clear();
    let outcome = import(&world, 1, shard(&dealt, 1, 1, 2, signed_up_to(41))).await;
    assert_eq!(
        outcome,
        Ok(Adoption::Waiting(vec![(id(3), "has not imported the key yet".to_owned())]))
    );

    let last = || shard(&dealt, 3, 3, 2, None);
    let Ok(Adoption::Done(key)) = import(&world, 3, last()).await else { panic!() };
    assert_eq!(world.key(), key);
    assert_eq!(key.public_key, dealt.public_key);

    for (member, disk) in &world.disks {
        let disk = disk.lock().unwrap();
        assert_eq!(disk.initial_history, signed_up_to(41), "the highest imported state must apply");
        let shard = dealt.verifying_shares[member].to_bytes();
        assert_ne!(key.verifying_shares[member], shard);
        assert!(disk.held.values().all(|(key, _)| key.verifying_shares[member] != shard));
    }

    // The operator repeats the import, as after a lost answer.
    let messages = Mutex::new(String::new());
    let progress = |message: String| messages.lock().unwrap().push_str(&message);
    assert_eq!(world.process(id(3)).adopt(last(), &progress).await, Ok(Adoption::Done(key)));
    assert!(messages.lock().unwrap().contains("If the old signer has signed since"));

    let other = self::dealt(8, 2, 3);
    let refused = import(&world, 1, shard(&other, 1, 1, 2, None)).await;
    assert_eq!(refused, Err(CustodyError::HasKey(chain())));
}

#[tokio::test]
async fn key_imported_with_a_state_cannot_be_reimported_as_staged() {
    let dealt = dealt(7, 2, 3);
    let (world, _) =
        import_all([1, 2, 3].map(|owner| shard(&dealt, owner, owner, 2, signed_up_to(5)))).await;
    let again = import(&world, 3, shard(&dealt, 3, 3, 2, Some(SigningHistory::Staged))).await;
    assert_eq!(again, Err(CustodyError::NotStaged(chain())));
}

/// Crashes a cosigner at every possible step of the last import, and tests the cases in which only
/// some cosigners have activated the new shares. Resuming would make the key sign from the first
/// import's state, so an import with a later state fails with `EarlierState`.
#[tokio::test]
async fn interrupted_import_refuses_a_later_state_or_another_key() {
    let other = dealt(8, 2, 3);
    let dealt = dealt(7, 2, 3);
    let own = |owner: u16, past| shard(&dealt, owner, owner, 2, past);
    let mut partial_activations = 0;
    for steps in 0.. {
        let world = World::new(None, 3, 1);
        for owner in 1..=2 {
            import(&world, owner, own(owner, signed_up_to(5))).await.unwrap();
        }

        *world.steps_until_crash.lock().unwrap() = Some(steps);
        if matches!(import(&world, 3, own(3, signed_up_to(5))).await, Ok(Adoption::Done(_))) {
            break;
        }
        world.start_all();

        let active_generation =
            |member: &MemberId| generation(&world.disks[member].lock().unwrap().cluster);
        let count_inactive =
            || world.disks.keys().filter(|id| active_generation(id).is_none()).count();
        let before = count_inactive();
        if before == 0 || before == 3 {
            continue;
        }

        partial_activations += 1;
        for owner in 1..=3 {
            for later in [signed_up_to(6), Some(SigningHistory::Staged)] {
                let refused = import(&world, owner, own(owner, later)).await;
                assert_eq!(refused, Err(CustodyError::EarlierState(chain())));
            }
            let refused =
                import(&world, owner, shard(&other, owner, owner, 2, signed_up_to(5))).await;
            assert_eq!(refused, Err(CustodyError::HasKey(chain())));
        }

        assert_eq!(count_inactive(), before);
        assert!(matches!(import(&world, 1, own(1, signed_up_to(5))).await, Ok(Adoption::Done(_))));
        assert_eq!(count_inactive(), 0);
    }
    assert!(partial_activations > 0);
}

#[tokio::test]
async fn mismatched_shards_are_refused_before_anything_is_stored() {
    let other = dealt(8, 2, 3);
    let dealt = dealt(7, 2, 3);
    let own = |owner: u16| shard(&dealt, owner, owner, 2, signed_up_to(5));
    let with_threshold = |owner: u16, t: u16| shard(&dealt, owner, owner, t, signed_up_to(5));
    // Another chain's shard, whose public key was edited.
    let foreign = Shard::new(
        &chain(),
        id(2),
        2,
        &dealt.public_key,
        &(&other.shares[&id(2)]).into(),
        signed_up_to(5),
    );
    let never = |owner: u16| shard(&dealt, owner, owner, 2, None);
    let three = self::dealt(9, 3, 3);
    let of_three = |owner: u16| shard(&three, owner, owner, 2, signed_up_to(5));

    for (shards, expected) in [
        (
            [own(1), own(2), shard(&other, 3, 3, 2, signed_up_to(5))],
            "belong to different keys: cosigner 1 has",
        ),
        (
            [own(1), foreign, own(3)],
            "do not match: cosigner 2 has the shard of another chain or cosigner",
        ),
        (
            [
                shard(&dealt, 2, 1, 2, signed_up_to(5)),
                shard(&dealt, 1, 2, 2, signed_up_to(5)),
                own(3),
            ],
            "at least one cosigner has",
        ),
        (
            [with_threshold(1, 3), with_threshold(2, 3), with_threshold(3, 3)],
            "the threshold of these shards is 2. Import again on cosigner",
        ),
        ([own(1), with_threshold(2, 3), own(3)], "Import again on cosigner 2 with --threshold 2"),
        ([of_three(1), of_three(2), of_three(3)], "the threshold of these shards is 3"),
        ([never(1), never(2), never(3)], "has never signed"),
    ] {
        let (world, refused) = import_all(shards).await;
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
        assert!(world.disks.values().all(|disk| disk.lock().unwrap().held.is_empty()));
    }

    let world = World::new(None, 3, 1);
    let refused = import(&world, 1, own(2)).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to cosigner 2, but this is cosigner 1"), "{refused}");
}

/// A cosigner does not deal its shard if the leader describes the shard differently.
#[tokio::test]
async fn cosigner_deals_its_shard_only_if_the_description_matches() {
    let dealt = dealt(7, 2, 3);
    let world = World::new(None, 3, 1);
    let mut shards = BTreeMap::new();
    for owner in 1..=2 {
        import(&world, owner, shard(&dealt, owner, owner, 2, signed_up_to(9))).await.unwrap();
    }

    // Import the last shard in a separate cluster, so that it does not complete the import.
    let three = World::new(None, 3, 1);
    import(&three, 3, shard(&dealt, 3, 3, 2, signed_up_to(9))).await.unwrap();
    for (world, owner) in [(&world, 1), (&world, 2), (&three, 3)] {
        let call = Call::Shard { chain: chain() };
        let CallReply::Shard(Some(shard)) = world.process(id(owner)).answer(id(1), call).await
        else {
            panic!()
        };
        shards.insert(id(owner), shard);
    }

    let proposal = |shards| Proposal {
        run: Bytes(vec![1; 16]),
        chain: chain(),
        holders: [1, 2, 3].map(id).into(),
        threshold: 2,
        generation: 1,
        list: members(3).hash_excluding(&chain()),
        is_bls: false,
        dealers: Some([1, 2].map(|owner| (id(owner), public(&dealt, owner))).into()),
        shards: Some(shards),
    };

    let one = world.process(id(1));
    let deal = |shards| one.answer(id(2), Call::Deal(proposal(shards)));
    assert!(matches!(deal(shards.clone()).await, CallReply::Dealt(Some(_))));
    // The description includes the sign state, so importing again with a later one makes the
    // leader's description stale.
    import(&world, 1, shard(&dealt, 1, 1, 2, signed_up_to(10))).await.unwrap();
    assert_refused(deal(shards).await, "Import its shard again");
}

/// Cosigners crash at random steps, and the operators repeat their commands.
async fn schedule(seed: u64) {
    let (t, n) = [(2, 3), (3, 4), (3, 5)][usize::try_from(seed % 3).unwrap()];
    let dealt = dealt(7, t, n);
    let world = World::new(None, n, seed);
    let last = |owner: u16| signed_up_to(100 + i64::from(owner));

    for _ in 0..=world.random(3) {
        *world.steps_until_crash.lock().unwrap() = Some(1 + world.random(200 * u32::from(n)));
        for owner in 1..=n {
            let _ = import(&world, owner, shard(&dealt, owner, owner, t, last(owner))).await;
            world.check();
        }
        world.start_all();
    }

    let mut last_outcome = None;
    for owner in 1..=n {
        let done = import(&world, owner, shard(&dealt, owner, owner, t, last(owner))).await;
        last_outcome = Some(done.unwrap_or_else(|error| panic!("schedule {seed}: {error}")));
    }

    assert_eq!(last_outcome, Some(Adoption::Done(world.key())), "schedule {seed}");
    assert_eq!(world.key().public_key, dealt.public_key);
    for disk in world.disks.values() {
        assert_eq!(disk.lock().unwrap().initial_history, last(n), "schedule {seed}");
    }
}

#[tokio::test]
async fn shard_import_can_be_completed_after_a_crash_at_any_step() {
    let schedules = std::env::var("COSIGNER_SCHEDULES").ok().and_then(|value| value.parse().ok());
    for seed in 0..schedules.unwrap_or(50) {
        schedule(seed).await;
    }
}
