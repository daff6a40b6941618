//! The exchange of key states between running engines.

use std::time::Duration;

use cosigner_core::types::{Height, UnixMillis};
use cosigner_core::watermark::{KeyState, Record};

use super::begin::begin;
use super::cluster::{Cluster, chain, id, precommit};
use super::commands::unpause;
use crate::protocol::{KnownWatermark, Message};
use crate::signing::{CommandError, KeyCommand};

fn pause(after: u64) -> KeyCommand {
    KeyCommand::Pause { ceiling: Height::new(6).unwrap(), after }
}

fn run_on(cluster: &mut Cluster, members: &[u64], command: impl Fn() -> KeyCommand) {
    members.iter().for_each(|member| cluster.command(id(*member), command()));
    cluster.run();
}

fn unlimited(cluster: &Cluster) -> [bool; 3] {
    [1, 2, 3].map(|member| cluster.cosigners[&id(member)].file.record().state() == KeyState::Active)
}

fn paused() -> Cluster {
    let mut cluster = Cluster::all_leaders(2, 3);
    assert!(cluster.signs(id(1), precommit(5, 1, 6)));
    run_on(&mut cluster, &[1, 2], || pause(0));
    assert_eq!(unlimited(&cluster), [false; 3]);
    cluster
}

#[test]
fn cosigner_that_was_cut_off_catches_up_from_one_peer() {
    let mut cluster = paused();
    [1, 2].into_iter().for_each(|peer| cluster.cut(id(3), id(peer)));
    run_on(&mut cluster, &[1, 2], || unpause(30));
    assert_eq!(unlimited(&cluster), [true, true, false]);

    cluster.kill(id(2));
    cluster.join(id(3), &[id(1)]);

    assert_eq!(unlimited(&cluster), [true; 3]);
    assert!(cluster.signs(id(3), precommit(31, 1, 6)));
}

#[test]
fn approval_is_announced_only_once_it_is_on_disk() {
    let mut cluster = paused();
    cluster.at(id(1)).slow_watermark_writes = true;
    run_on(&mut cluster, &[1, 2], || unpause(30));

    // A new link makes both ends announce their records.
    cluster.cut(id(1), id(3));
    cluster.join(id(1), &[id(3)]);
    assert_eq!(unlimited(&cluster), [false; 3]);

    cluster.flush_watermark_writes(id(1));
    cluster.run();
    assert_eq!(unlimited(&cluster), [true; 3]);
}

fn assert_outdated(cluster: &mut Cluster, command: KeyCommand) {
    cluster.command(id(3), command);
    assert_eq!(cluster.at(id(3)).command_replies.pop(), Some(Err(CommandError::Outdated)));
}

#[test]
fn delayed_command_neither_restores_a_lifted_stop_nor_lifts_a_later_one() {
    let mut cluster = paused();
    run_on(&mut cluster, &[1, 2], || unpause(30));
    assert_outdated(&mut cluster, pause(0));
    run_on(&mut cluster, &[1, 2], || pause(1));
    assert_outdated(&mut cluster, unpause(40));

    run_on(&mut cluster, &[1, 2], || KeyCommand::HandOver { after: 0 });
    run_on(&mut cluster, &[1, 2], || begin(50, Vec::new()));
    assert_outdated(&mut cluster, KeyCommand::HandOver { after: 0 });
    run_on(&mut cluster, &[1, 2], || KeyCommand::HandOver { after: 1 });
    assert_outdated(&mut cluster, begin(60, Vec::new()));
}

#[test]
fn report_beyond_the_height_limit_is_ignored() {
    let mut cluster = paused();
    let far = Record::floor(Height::new(1 << 40).unwrap(), UnixMillis(0));
    let known = KnownWatermark::from_record(chain(), cluster.at(id(1)).key.id, &far, 0);
    let resumed = KnownWatermark { resumed_through: Height::new(9).ok(), ..known };

    cluster.deliver(id(3), id(1), Message::KeyStates(vec![resumed]));
    cluster.advance(Duration::from_secs(2));

    assert_eq!(cluster.at(id(1)).file.record().hrs(), Some(precommit(5, 1, 6).hrs()));
}
