//! A removed chain stays removed, whatever else happens to the cosigners.

use std::{fs, thread};

use cosigner::types::ChainId;
use cosigner::watermark;
use cosigner_home::config::without_chain;
use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::findings::get;
use support::holders::reload;
use support::rig::Rig;
use support::script::{changes_all, script};
use support::second_chain::{SECOND, SecondChain, add_chains};
use support::votes::signs;
use support::wait::{self, TIMEOUT};

use super::rename::wait_proven;
use crate::rollback::backups::{backup, lose_machine, restore};

/// The chains in a cosigner's `cosigner.toml`.
fn configured(cluster: &Cluster, id: usize) -> Vec<String> {
    let text = fs::read_to_string(cluster.home(id).join("cosigner.toml")).unwrap();
    let settings: toml::Table = text.parse().unwrap();
    let chains = settings.get("chain").and_then(toml::Value::as_array).into_iter().flatten();
    chains.map(|chain| chain["id"].as_str().unwrap().to_owned()).collect()
}

fn wait_serving(cluster: &Cluster, id: usize, count: usize) {
    let status = || cluster.try_status(id).unwrap_or_default();
    let is_served = || status()["chains"].as_array().is_some_and(|chains| chains.len() == count);
    wait::until(TIMEOUT, || status().to_string(), is_served);
    wait_proven(cluster, id);
}

#[test]
fn restore_reshare_and_resume_do_not_bring_back_a_suspended_chain() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    backup(&rig.cluster, 3, "3.backup");
    let height = rig.watermark() + 2;
    rig.commit(rig.foreign(height, 9));
    rig.wait_state("suspended");

    let cluster = &mut rig.cluster;
    changes_all(cluster, "chain remove");
    cluster.ids().into_iter().for_each(|id| wait_serving(cluster, id, 0));
    lose_machine(cluster, 3);
    assert_eq!(restore(cluster, 3, "3.backup", &[]).0, 0);
    cluster.start(3);
    wait_proven(cluster, 3);

    run_ok(cluster.home(1), &["reshare"], "");
    assert_eq!([1, 2].map(|id| configured(cluster, id).len()), [0, 0]);
    assert_eq!(rig.status(3)["key_state"], "suspended");
    rig.run_with_blocks(3, &["resume", "--height", &(height + 50).to_string()]);
    assert_ne!(rig.status(3)["key_state"], "active");
}

/// `removed` silences the alerts, so only the command may cause it.
#[test]
fn chain_that_is_commented_out_by_hand_is_not_reported_as_removed() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    cluster.start_all();
    let served = fs::read_to_string(cluster.home(1).join("cosigner.toml")).unwrap();
    let commented = without_chain(&served, &ChainId::new(CHAIN).unwrap()).unwrap();
    let is_removed_with = |settings: &str, chains| {
        edit(&cluster, 1, |_| settings.to_owned());
        reload(&cluster, 1);
        wait_serving(&cluster, 1, chains);
        get(&cluster, 1, "/metrics").contains("state=\"removed\"} 1")
    };

    changes_all(&cluster, "chain remove");
    cluster.ids().into_iter().for_each(|id| wait_serving(&cluster, id, 0));
    let without_comments = commented.parse::<toml::Table>().unwrap().to_string();
    assert!(is_removed_with(&without_comments, 0));

    is_removed_with(&served, 1);
    assert!(!is_removed_with(&commented, 0));
}

#[test]
fn removal_during_the_import_of_another_chain_keeps_both_edits() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let _node = add_chains(&cluster, &["ended-1"]);
    let mut second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-height", "5"]);
    cluster.start_all();
    // Removing an exported chain needs no approval, which the import's reloads would discard.
    let out = cluster.directory().display();
    changes_all(&cluster, &format!("chain export --chain-id ended-1 --out {out}/{{}}.json"));
    for id in [1, 2] {
        assert_eq!(second.import(&cluster, id).0, 0);
    }

    // The import adds its chain to every file just after the cosigners have stored their shares.
    let removal = "chain remove --chain-id ended-1";
    let has_stored =
        |id| fs::read_dir(cluster.home(id).join("state/watermarks")).unwrap().count() > 2;
    let (file, passphrase) = (second.path("second/cosigner-3.share"), second.path("passphrase"));
    let import = format!("share import {file} --passphrase-file {passphrase}");
    thread::scope(|scope| {
        scope.spawn(|| script(cluster.home(3), &import));
        wait::until(TIMEOUT, || cluster.log(3), || cluster.ids().into_iter().all(has_stored));
        let removed = script(cluster.home(2), &format!("{removal} --wait 60"));
        assert_eq!(removed.code, 0, "{removed:?}");
    });

    for id in cluster.ids() {
        wait::until(TIMEOUT, || cluster.log(id), || configured(&cluster, id) == [CHAIN, SECOND]);
    }
    signs(&mut second.mock_node, 6);
}

#[test]
fn chain_that_most_have_deleted_does_not_return_with_a_missed_activation() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    cluster.start_all();
    let out = cluster.directory().display().to_string();
    changes_all(&cluster, &format!("chain export --out {out}/{{}}.json"));
    cluster.kill(1);
    changes_all(&cluster, "begin --state-height 20 --skip-chain-check");
    cluster.kill(2);
    cluster.kill(3);

    let served = fs::read_to_string(cluster.home(1).join("cosigner.toml")).unwrap();
    let chain = ChainId::new(CHAIN).unwrap();
    for id in [1, 2] {
        edit(&cluster, id, |text| without_chain(&text, &chain).unwrap().to_string());
        cluster.start(id);
        wait_serving(&cluster, id, 0);
        cluster.kill(id);
    }

    edit(&cluster, 1, |_| served);
    cluster.start(1);
    cluster.start(3);
    let record = || {
        let files = watermark::list(&cluster.home(1).join("state/watermarks")).unwrap();
        files.into_iter().flatten().next().unwrap().record
    };
    wait::until(TIMEOUT, || cluster.log(1), || record().ledger().handovers.lifted > 0);
    assert!(!record().state().is_active());
}
