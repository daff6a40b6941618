//! Pausing, resuming and handing over the key of a running cosigner.
//!
//! A pause sets the key's ceiling, and a handover deactivates the key.

use std::sync::Arc;

use cosigner_core::participant::{CommandError, KeyCommand};
use cosigner_core::types::{Height, UnixMillis};
use cosigner_core::watermark::ledger::Occasion;
use cosigner_core::watermark::{KeyState, Record};

use super::cluster::{Cluster, chain, id, precommit};
use super::testimony::{foreign_vote, state_after};
use crate::signing::Input;

fn height(height: i64) -> Height {
    Height::new(height).unwrap()
}

/// Lifts the first pause.
pub(super) fn unpause(above: i64) -> KeyCommand {
    let paused = Record::never_signed(UnixMillis(0)).with_ceiling(Some(height(6)));
    KeyCommand::Unpause { above: Some(height(above)), occasion: Occasion::from_record(&paused) }
}

fn signed_up_to_five() -> Cluster {
    let mut cluster = Cluster::all_leaders(2, 3);
    assert!(cluster.signs(id(1), precommit(5, 1, 6)));
    cluster
}

#[test]
fn a_pause_never_raises_a_ceiling() {
    let mut cluster = signed_up_to_five();
    for (requested, ceiling) in [(20, 20), (30, 20), (10, 10)] {
        let state =
            state_after(&mut cluster, KeyCommand::Pause { ceiling: height(requested), after: 0 });
        assert_eq!(state, KeyState::ActiveUpTo(height(ceiling)));
    }

    let pauses = cluster.cosigners[&id(1)].file.record().ledger().pauses;
    assert_eq!(pauses.approved, 0, "a pause must not count as an approval to lift another");
}

#[test]
fn unpause_raises_the_watermark_within_a_limit() {
    let mut cluster = signed_up_to_five();
    let paused = state_after(&mut cluster, KeyCommand::Pause { ceiling: height(6), after: 0 });
    assert_eq!(state_after(&mut cluster, unpause(1 << 40)), paused);

    cluster.command(id(2), unpause(30));
    assert_eq!(state_after(&mut cluster, unpause(30)), KeyState::Active);
    assert_eq!(cluster.cosigners[&id(1)].file.record().hrs().unwrap().height, height(30));
}

#[test]
fn unpause_does_not_activate_a_handed_over_key() {
    let mut cluster = signed_up_to_five();
    state_after(&mut cluster, KeyCommand::Pause { ceiling: height(6), after: 0 });
    assert_eq!(state_after(&mut cluster, KeyCommand::HandOver { after: 0 }), KeyState::HandedOver);
    assert_eq!(state_after(&mut cluster, unpause(30)), KeyState::HandedOver);

    let handovers = cluster.cosigners[&id(1)].file.record().ledger().handovers;
    assert_eq!(handovers.approved, 0, "it must not count as an approval of `begin` either");
}

#[test]
fn a_running_cosigner_does_not_hand_over_a_suspended_key() {
    let mut cluster = signed_up_to_five();
    assert_eq!(state_after(&mut cluster, foreign_vote(9)), KeyState::Suspended(height(9)));
    assert_eq!(
        state_after(&mut cluster, KeyCommand::HandOver { after: 0 }),
        KeyState::Suspended(height(9))
    );
}

#[test]
fn settled_setup_is_not_reported_while_holders_are_changing() {
    let mut cluster = signed_up_to_five();
    let setup = |cluster: &Cluster| {
        cluster.cosigners[&id(1)].engine.snapshot().chains[&chain()].settled_setup
    };
    let key = Arc::clone(&cluster.cosigners[&id(1)].key);
    assert_eq!(setup(&cluster), Some(key.setup));

    let unsettled = Some([id(1), id(4)].into());
    cluster.input(id(1), Input::Generations { key, others: Vec::new(), unsettled });
    assert_eq!(setup(&cluster), None);
}

#[test]
fn command_is_answered_only_after_its_own_write() {
    let mut cluster = signed_up_to_five();
    cluster.command(id(1), KeyCommand::Pause { ceiling: height(20), after: 0 });
    cluster.command(id(1), KeyCommand::Pause { ceiling: height(10), after: 0 });
    cluster.command(id(1), KeyCommand::Read);

    for expected in [&[][..], &[20], &[10, 10]] {
        let replies = cluster.at(id(1)).command_replies.drain(..);
        let ceilings: Vec<i64> =
            replies.map(|reply| reply.unwrap().ceiling().unwrap().get()).collect();
        assert_eq!(ceilings, expected);
        cluster.complete_watermark_write(id(1));
    }
}

#[test]
fn failed_write_fails_its_command_and_all_later_ones() {
    let mut cluster = signed_up_to_five();
    cluster.command(id(1), KeyCommand::HandOver { after: 0 });

    cluster.input(id(1), Input::WriteFailed { chain: chain() });
    cluster.command(id(1), KeyCommand::Read);

    assert_eq!(cluster.at(id(1)).command_replies, vec![Err(CommandError::NotWritten); 2]);
}

#[test]
fn refused_command_is_answered_with_the_reason() {
    let mut cluster = signed_up_to_five();
    cluster.command(id(1), unpause(1 << 40));
    assert_eq!(cluster.at(id(1)).command_replies, [Err(CommandError::HeightJump)]);

    cluster.reboot(id(1));
    cluster.command(id(1), KeyCommand::HandOver { after: 0 });
    assert_eq!(cluster.at(id(1)).command_replies, [Err(CommandError::Recovering)]);
}
