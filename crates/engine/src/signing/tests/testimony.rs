//! What a cosigner says about a vote on the chain, and when it acts on a foreign one.
//!
//! A vote with the validator's signature that this cluster did not sign suspends the key. A
//! cosigner may therefore deny having signed a vote only if it knows that it never agreed to it.
//! `Testimony` describes the possible answers.

use std::collections::BTreeMap;

use cosigner_core::privval::{VoteEncoding, sign_bytes};
use cosigner_core::provenance::{Claim, ForeignVote, Hold, SignedVote, Statement, Testimony};
use cosigner_core::types::{Algorithm, Height, PublicKey, Signature, UnixMillis, Verifier};
use cosigner_core::watermark::{KeyState, Record};
use ed25519_dalek::{Signer as _, SigningKey};

use super::begin::begin;
use super::cluster::{Cluster, chain, id, precommit};
use crate::signing::{Input, KeyCommand};

/// The testimony of cosigner 1 about a precommit for block 1.
fn testimony(cluster: &Cluster, height: i64, seconds: i64) -> Testimony {
    let claim = Claim::Vote(precommit(height, 1, seconds), VoteEncoding::default());
    cluster.cosigners[&id(1)].engine.testify(&chain(), &claim).unwrap().testimony
}

pub(super) fn foreign_vote(height: i64) -> KeyCommand {
    let key = SigningKey::from_bytes(&[7; 32]);
    let fields = precommit(height, 2, 6);
    let verifier = Verifier::new(&PublicKey::ed25519(key.verifying_key().to_bytes())).unwrap();
    let signature = key.sign(&sign_bytes(&chain(), &fields)).to_bytes();
    let signature = Signature::new(Algorithm::Ed25519, signature);
    let vote =
        SignedVote::verify(&chain(), &verifier, VoteEncoding::default(), &fields, &signature);

    let denial = Statement {
        member: id(1),
        incarnations: BTreeMap::new(),
        testimony: Testimony::Denied,
        setup: [0; 32],
        threshold: 1,
    };
    let proof = ForeignVote::prove(&vote.unwrap(), &denial, &BTreeMap::new()).unwrap();
    KeyCommand::Suspend(Box::new(proof))
}

fn resume(height: i64) -> KeyCommand {
    KeyCommand::Resume(Height::new(height).unwrap())
}

/// Returns the key state on the disk of cosigner 1 after the command.
pub(super) fn state_after(cluster: &mut Cluster, command: KeyCommand) -> KeyState {
    cluster.command(id(1), command);
    cluster.run();
    cluster.cosigners[&id(1)].file.record().state()
}

#[test]
fn a_restarted_cosigner_does_not_deny_what_it_signed_before() {
    let mut cluster = Cluster::all_leaders(2, 3);
    assert!(cluster.signs(id(1), precommit(5, 1, 6)));
    assert_eq!(testimony(&cluster, 5, 6), Testimony::Agreed);
    assert_eq!(testimony(&cluster, 5, 7), Testimony::Denied);

    let disk = cluster.disk(id(1));
    cluster.crash(id(1));
    cluster.start_without_recovery(id(1), disk);
    assert_eq!(testimony(&cluster, 5, 6), Testimony::Agreed, "the watermark has its content");
    assert_eq!(testimony(&cluster, 4, 6), Testimony::Covered);
    assert_eq!(testimony(&cluster, 6, 6), Testimony::Denied);
}

#[test]
fn restored_cosigner_never_denies_a_vote_lost_in_the_rollback() {
    let mut cluster = Cluster::all_leaders(2, 3);
    let image = cluster.disk(id(1));
    assert!(cluster.signs(id(1), precommit(5, 1, 6)) && cluster.signs(id(1), precommit(6, 1, 6)));

    cluster.crash(id(1));
    cluster.start_with_recovery(id(1), id(1), image);
    assert_eq!(testimony(&cluster, 5, 6), Testimony::Unknown);
    cluster.join(id(1), &[id(2), id(3)]);
    assert_eq!(testimony(&cluster, 5, 6), Testimony::Covered);
}

#[test]
fn an_activated_key_does_not_deny_the_votes_of_its_previous_signer() {
    let mut cluster = Cluster::new(2, 3);
    let records = vec![Record::staged(UnixMillis(1)); 2];
    let staged = state_after(&mut cluster, KeyCommand::Adopt { records, min_generation: 0 });
    assert_eq!(staged, KeyState::Staged);

    cluster.command(id(2), begin(50, Vec::new()));
    assert_eq!(state_after(&mut cluster, begin(50, Vec::new())), KeyState::Active);
    assert_eq!(testimony(&cluster, 49, 6), Testimony::Covered);
    assert_eq!(testimony(&cluster, 51, 6), Testimony::Denied);
}

#[test]
fn a_late_verdict_does_not_suspend_a_key_that_was_resumed_above_the_vote() {
    let mut cluster = Cluster::new(2, 3);
    assert!(!state_after(&mut cluster, foreign_vote(9)).is_active());
    assert_eq!(state_after(&mut cluster, resume(20)), KeyState::Active);

    assert_eq!(state_after(&mut cluster, foreign_vote(10)), KeyState::Active);
    assert_eq!(state_after(&mut cluster, foreign_vote(20)), KeyState::Active);
    assert!(!state_after(&mut cluster, foreign_vote(21)).is_active());
}

fn hold_on(cluster: &mut Cluster, members: &[u64], hold: Hold) {
    members.iter().for_each(|member| cluster.input(id(*member), Input::Hold(chain(), hold)));
}

#[test]
fn unexplained_vote_withholds_shares_and_approvals_and_is_not_forwarded() {
    let unexplained = Hold { unexplained: Height::new(4).ok(), ..Hold::default() };
    for (mut cluster, holding, asked) in [
        (Cluster::new(2, 3), &[2, 3][..], 1),
        (Cluster::whole(3), &[2, 3], 1),
        (Cluster::new(2, 3), &[2], 2),
    ] {
        hold_on(&mut cluster, holding, unexplained);
        assert!(!cluster.signs(id(asked), precommit(5, 1, 6)), "{holding:?}");
        hold_on(&mut cluster, holding, Hold::default());
        assert!(cluster.signs(id(asked), precommit(6, 1, 6)), "{holding:?}");
    }
}

#[test]
fn vote_in_doubt_stops_only_the_steps_up_to_it() {
    for (holding, asked) in [(&[2][..], 2), (&[2, 3], 1)] {
        let mut cluster = Cluster::new(2, 3);
        let in_doubt = Some(precommit(5, 1, 6).hrs());
        hold_on(&mut cluster, holding, Hold { in_doubt, ..Hold::default() });

        let is_signed = [5, 6].map(|height| cluster.signs(id(asked), precommit(height, 1, 6)));
        assert_eq!(is_signed, [false, true], "{holding:?}");
    }
}

#[test]
fn nothing_is_signed_at_or_below_a_seen_vote_or_at_a_held_height() {
    let mut cluster = Cluster::new(2, 3);
    let highest_seen = Some(precommit(5, 1, 6).hrs());
    let hold = Hold { highest_seen, held_height: Height::new(6).ok(), ..Hold::default() };
    hold_on(&mut cluster, &[2, 3], hold);

    let is_signed = [4, 5, 6, 7].map(|height| cluster.signs(id(1), precommit(height, 1, 6)));
    assert_eq!(is_signed, [false, false, false, true]);
}

#[test]
fn key_is_not_resumed_at_an_implausible_height() {
    let mut cluster = Cluster::new(2, 3);
    let suspended = state_after(&mut cluster, foreign_vote(9));
    assert_eq!(suspended, KeyState::Suspended(Height::new(9).unwrap()));
    assert_eq!(state_after(&mut cluster, resume(1 << 40)), suspended);
}
