//! The key of a chain that has ended keeps nobody from joining or leaving, and does not come back with those who join.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::frost::deal::deal;
use cosigner::keystore::Keystore;
use cosigner::types::{ChainId, Threshold};
use getrandom::SysRng;

use crate::support::asker::Asker;
use crate::support::cli::{run, told};
use crate::support::cluster::{CHAIN, Cluster, Shape, command, edit};
use crate::support::holders::{admit, all_reshare, join, leave, reshare};
use crate::support::states::horcrux_shard;
use crate::support::votes::signs;
use crate::support::wait::TIMEOUT;
use crate::support::{key, secret, wait};

const ENDED: &str = "ended-1";

/// A 2-of-3 cluster that had a second chain, which this command has added, and has started without it.
fn after_the_end(add: &[&str]) -> (Cluster, Asker) {
    let mut asker = Asker::listen();
    let mut cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&asker.address()));
    asker.verify_with(cluster.public_key());
    key::write_throwaway(&cluster.directory().join("ended.json"));
    let added = add_chain(&cluster, &cluster.ids(), add);
    assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    for id in cluster.ids() {
        edit(&cluster, id, |text| {
            let mut all: toml::Table = text.parse().unwrap();
            all["chain"].as_array_mut().unwrap().retain(|it| it["id"].as_str() != Some(ENDED));
            all.to_string()
        });
    }
    cluster.start_all();
    cluster.wait_all_ready();
    (cluster, asker)
}

fn add_chain(cluster: &Cluster, ids: &[usize], add: &[&str]) -> std::process::Output {
    let mut adding = command();
    adding.args(add).arg(cluster.directory().join("ended.json"));
    adding.args(["--chain-id", ENDED, "--state-height", "9", "--join"]);
    adding.args(ids.iter().map(|id| cluster.home(*id))).output().unwrap()
}

/// To members 1, 2 and 4.
fn never_comes_back(cluster: &mut Cluster, add: &[&str]) {
    let ids = [1, 2, 4];
    ids.iter().for_each(|id| cluster.terminate(*id));
    let said = String::from_utf8(add_chain(cluster, &ids, add).stderr).unwrap();
    assert!(said.contains("cannot be added again"), "{said}");
}

const WHOLE: [&str; 4] = ["init", "--backend", "file", "--path"];
const SPLIT: [&str; 4] = ["split-key", "--threshold", "2", "--key-file"];

fn reboot(cluster: &mut Cluster, id: usize) {
    cluster.terminate(id);
    cluster.reboot(id);
    cluster.start(id);
    cluster.wait_ready(id);
}

#[test]
fn a_command_that_may_be_meant_for_the_chain_that_is_out_harms_neither_chain() {
    let (mut cluster, mut asker) = after_the_end(&SPLIT);
    signs(&mut asker, 5);
    cluster.terminate(1);
    let state = |args: &[&str]| run(cluster.home(1), &[&["state"], args].concat(), "");
    let asks_which = |args: &[&str]| {
        let (code, said) = state(args);
        assert!(code == 2 && said.contains("several chains found, so pass --chain-id"), "{said}");
    };
    // The other chain is at height 9.
    let export = ["export", "--disk-is-never-restored"];
    asks_which(&export);
    assert_eq!(state(&["raise", "--height", "20"]).0, 0);
    assert_eq!(state(&export).0, 0);

    // Now another signer has the chain that is served.
    let file = cluster.directory().join("state.json");
    fs::write(&file, r#"{"height":"30","round":0,"step":3}"#).unwrap();
    asks_which(&["import", "--from", "cometbft", file.to_str().unwrap()]);
    asks_which(&["raise", "--height", "30"]);
    assert_eq!(state(&["raise", "--height", "30", "--chain-id", CHAIN]).0, 0);
}

#[test]
fn a_whole_key_leaves_the_list_when_members_change() {
    let (mut cluster, mut asker) = after_the_end(&WHOLE);
    join(&mut cluster, &asker.address());
    leave(&mut cluster, &[3]);
    assert!(!fs::read_to_string(cluster.home(1).join("cluster.toml")).unwrap().contains(ENDED));
    // Member 2 was not restarted, and names no signer that has left.
    reboot(&mut cluster, 1);
    signs(&mut asker, 1);
    never_comes_back(&mut cluster, &WHOLE);
    // Also where its watermark does not say any more that it was left out.
    for id in [1, 2, 4] {
        run(cluster.home(id), &["state", "raise", "--chain-id", ENDED, "--height", "9"], "");
    }
    assert!(!told(cluster.home(1), &["state", "show"], "").contains("another signer"));
    let said = String::from_utf8(add_chain(&cluster, &[1, 2, 4], &WHOLE).stderr).unwrap();
    assert!(said.contains("cannot be added again"), "{said}");
}

#[test]
fn a_split_key_with_too_few_shares_is_passed_over_and_can_be_dropped() {
    let (mut cluster, mut asker) = after_the_end(&SPLIT);
    for id in [2, 3] {
        cluster.terminate(id);
        let keys = Keystore::open(&cluster.home(id).join("keys")).unwrap();
        keys.forget_all(&ChainId::new(ENDED).unwrap()).unwrap();
        drop(keys);
        cluster.start(id);
        cluster.wait_ready(id);
    }
    let said = told(cluster.home(1), &["reshare"], "");
    assert!(said.contains(&format!("`cosigner member drop-key {ENDED}`")), "{said}");
    assert!(join(&mut cluster, &asker.address()).1.contains("3-of-4"));
    for id in cluster.ids() {
        cluster.terminate(id);
        told(cluster.home(id), &["member", "drop-key", ENDED], ENDED);
        cluster.start(id);
        cluster.wait_ready(id);
    }
    leave(&mut cluster, &[3]);
    reboot(&mut cluster, 1);
    signs(&mut asker, 1);
    never_comes_back(&mut cluster, &SPLIT);
}

#[test]
fn a_key_whose_shares_were_renewed_does_not_count_its_generations_anew() {
    let (mut cluster, _asker) = after_the_end(&SPLIT);
    reshare(&cluster, 1, &["--chain-id", ENDED]).unwrap();
    for id in cluster.ids() {
        cluster.terminate(id);
        told(cluster.home(id), &["member", "drop-key", ENDED], ENDED);
    }
    let said = String::from_utf8(add_chain(&cluster, &[1, 2, 3], &SPLIT).stderr).unwrap();
    assert!(said.contains("(share generation 2). The key cannot be added again"), "{said}");

    // Nor as shards of Horcrux, which members take while they run.
    let file: serde_json::Value =
        serde_json::from_slice(&fs::read(cluster.directory().join("ended.json")).unwrap()).unwrap();
    let secret = BASE64.decode(file["priv_key"]["value"].as_str().unwrap()).unwrap();
    let dealt =
        deal(secret.first_chunk().unwrap(), Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap();
    cluster.start_all();
    cluster.wait_all_ready();
    let import = |id: usize| {
        let shard = cluster.directory().join(format!("{id}_shard.json"));
        secret::write(&shard, horcrux_shard(&dealt, id));
        let mut import = command();
        import.args([
            "share",
            "import",
            "--from",
            "horcrux",
            "--chain-id",
            ENDED,
            "--threshold",
            "2",
            "--state-height",
            "20",
        ]);
        String::from_utf8(
            import.arg(shard).arg("--home").arg(cluster.home(id)).output().unwrap().stderr,
        )
        .unwrap()
    };
    let [.., said] = [1, 2, 3].map(import);
    assert!(said.contains("cannot be added again"), "{said}");
}

#[test]
fn a_chain_that_all_have_taken_out_stays_out_on_a_machine_that_gets_its_first_share() {
    let (mut cluster, _asker) = after_the_end(&SPLIT);
    let is_out = |cluster: &Cluster, id| {
        let shown = told(cluster.home(id), &["state", "show"], "");
        let mut of_chain = shown.split("chain ").filter(|it| it.starts_with(ENDED));
        let settings = fs::read_to_string(cluster.home(id).join("cosigner.toml")).unwrap();
        of_chain.next().unwrap().contains("handed over") && !settings.contains(ENDED)
    };
    let (new, address) = admit(&mut cluster);
    all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]);
    assert!(is_out(&cluster, new));

    // Its shares are lost, as those of a machine that is replaced, and it gets new ones.
    cluster.terminate(3);
    let keys = Keystore::open(&cluster.home(3).join("keys")).unwrap();
    keys.forget_all(&ChainId::new(ENDED).unwrap()).unwrap();
    drop(keys);
    cluster.start(3);
    let renew = || reshare(&cluster, 1, &["--chain-id", ENDED]);
    wait::until(TIMEOUT, || format!("{:?}", renew()), || renew().is_ok());
    assert!(is_out(&cluster, 3));
}

#[test]
fn a_raise_says_that_it_takes_back_a_chain_that_was_taken_out() {
    let (mut cluster, _asker) = after_the_end(&SPLIT);
    cluster.terminate(1);
    let raise = ["state", "raise", "--chain-id", ENDED, "--height", "20"];
    let said = told(cluster.home(1), &raise, "");
    assert!(said.contains("handed over, staged or suspended, and is now active"), "{said}");
}
