//! What an operator is told while nodes run: by every member, and by commands beside them.

use std::time::Duration;

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::ceremony::cosigner;
use crate::support::cluster::{CHAIN, Cluster, Shape};
use crate::support::wait;

const PATIENCE: Duration = Duration::from_secs(30);

/// Waits until `/readyz` of every member says all of this in one line.
fn every_member_says(cluster: &Cluster, words: &[&str]) {
    for id in cluster.ids() {
        let is_said = || {
            let answer = cluster.get(id, "/readyz");
            let mut lines = answer.iter().flat_map(|answer| answer.body.lines());
            lines.any(|line| words.iter().all(|word| line.contains(word)))
        };
        wait::until(PATIENCE, || format!("member {id} to say {words:?}"), is_said);
    }
}

#[test]
fn every_member_names_both_chain_ids_where_a_validator_is_of_another_chain() {
    let mut wrong = Asker::listen_for("other-chain");
    let mut cluster = Cluster::new(Shape::new(2, 3).validator(2, wrong.address()));
    cluster.start_all();
    assert_eq!(wrong.ask_public_key(PATIENCE), None);
    every_member_says(
        &cluster,
        &["validator_mismatch: ", "\"other-chain\"", &format!("{CHAIN:?}")],
    );
    let shown = cluster.status(1)["chains"][0]["misfit"].to_string();
    assert!(shown.contains(&wrong.address()) && shown.contains("says member 2"), "{shown}");
}

#[test]
fn commands_beside_a_running_node_need_neither_its_lock_nor_for_its_status_a_home() {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator(1, asker.address()));
    asker.verify_with(cluster.public_key());
    cluster.start_all();
    let home = cluster.home(1).display().to_string();
    let checked = cosigner(&["config", "check", "--home", &home]).done();
    assert!(
        checked.contains("ready for the next start") && checked.contains("The cosigner is running")
    );

    let signed = asker.ask(&Ask::new(Kind::Prevote, 1, [1; 32]), PATIENCE);
    assert!(matches!(signed, Ending::Signed(_)), "{signed:?}");
    let ops = cluster.ops(1).to_string();
    let nowhere = ["--home", "/nonexistent", "--ops-listen", &ops];
    let table = cosigner(&[["status"].as_slice(), &nowhere].concat()).done();
    assert!(table.contains("watermark 1/0/2"), "{table}");
}
