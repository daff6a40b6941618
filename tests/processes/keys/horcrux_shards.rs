//! Importing Horcrux shards into running cosigners, and exporting shares as Horcrux shards.
//!
//! Horcrux is another threshold signer, which calls its key shares "shards".

mod chain_id;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::frost::deal::{Dealt, deal};
use cosigner::frost::{HedgeSecret, SigningPackage, SigningShare, VerifyingKey, commit, sign};
use cosigner::types::{MemberId, Threshold};
use getrandom::SysRng;
use serde_json::{Value, json};
use support::cluster::{Cluster, ClusterSpec, command};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::states::{Precommit, horcrux_shard};
use support::wait::TIMEOUT;

/// The chain whose key is migrated. The clusters already serve another chain.
const MIGRATED_CHAIN: &str = "moved-1";
const SEED: [u8; 32] = [9; 32];

/// The key as Horcrux has split it: 2-of-3.
fn horcrux_key() -> Dealt {
    deal(&SEED, Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap()
}

/// Runs `share import --from horcrux` on a running cosigner. Both variants hold the full output.
fn import(cluster: &Cluster, id: usize, file: &Path, state: &[&str]) -> Result<String, String> {
    let mut import = command();
    import.args(["share", "import", "--from", "horcrux"]).arg(file);
    import.args(["--chain-id", MIGRATED_CHAIN, "--threshold", "2", "--home"]).arg(cluster.home(id));
    let result = import.args(state).output().unwrap();
    let output =
        [result.stderr, result.stdout].map(|bytes| String::from_utf8(bytes).unwrap()).concat();
    if result.status.success() { Ok(output) } else { Err(output) }
}

/// Adds the chain's node to the settings of all cosigners, and restarts them one at a time.
fn add_node_and_restart(cluster: &mut Cluster, address: &str) {
    for id in cluster.ids() {
        let path = cluster.home(id).join("cosigner.toml");
        let text = fs::read_to_string(&path).unwrap().replace("validator = []\n", "");
        let validator =
            format!("\n[[validator]]\nchain_id = \"{MIGRATED_CHAIN}\"\naddress = \"{address}\"\n");
        fs::write(&path, text + &validator).unwrap();
        cluster.terminate(id);
        cluster.start(id);
        cluster.wait_ready(id);
        cluster.wait_peers_connected();
    }
}

/// Exports a cosigner's share as a shard. Returns the file and the command's output.
fn export(cluster: &Cluster, id: usize) -> (PathBuf, String) {
    let out = cluster.directory().join(format!("{id}_shard.json"));
    let mut export = command();
    export
        .args(["share", "export", "--to", "horcrux", "--chain-id", MIGRATED_CHAIN, "--out"])
        .arg(&out);
    let output = export.arg("--home").arg(cluster.home(id)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    (out, String::from_utf8(output.stdout).unwrap())
}

/// Asserts that these shards together produce a valid signature, as they would in Horcrux.
fn assert_shards_sign(files: &[PathBuf], horcrux_key: &Dealt) {
    let key = VerifyingKey::from_public_key(&horcrux_key.public_key).unwrap();
    let hedge = HedgeSecret::random(&mut SysRng).unwrap();
    let mut shares = BTreeMap::new();
    let mut nonces = BTreeMap::new();
    let mut commitments = BTreeMap::new();

    for file in files {
        let shard: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        // The key is protobuf-encoded: field 1, 32 bytes.
        let public_key = [&[0x0a, 0x20], horcrux_key.public_key.as_bytes()].concat();
        assert_eq!(shard["pubKey"], json!(BASE64.encode(public_key)));
        let member = MemberId::new(shard["id"].as_u64().unwrap()).unwrap();
        let share = BASE64.decode(shard["privateShard"].as_str().unwrap()).unwrap();
        let share = SigningShare::from_bytes(&share.try_into().unwrap()).unwrap();
        let (secret, public) = commit(&hedge, &mut SysRng).unwrap();
        shares.insert(member, share);
        nonces.insert(member, secret);
        commitments.insert(member, public);
    }

    let package = SigningPackage::new(&key, &commitments, b"a vote").unwrap();
    let public = shares.iter().map(|(&member, share)| (member, share.verifying_share())).collect();
    let signed = nonces.into_iter().map(|(member, nonces)| {
        (member, sign(nonces, member, &shares[&member], &package).unwrap())
    });
    let signature = package.aggregate(&signed.collect(), &public).unwrap();
    key.verify(b"a vote", &signature).unwrap();
}

#[test]
fn horcrux_shards_import_above_the_old_state_and_export_again() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    cluster.start_all();
    let horcrux_key = horcrux_key();

    let file = |name: &str, text: &str| {
        let path = cluster.directory().join(name);
        fs::write(&path, text).unwrap();
        path
    };
    let shards = [1, 2, 3]
        .map(|id| file(&format!("{MIGRATED_CHAIN}_{id}.json"), &horcrux_shard(&horcrux_key, id)));

    // One Horcrux cosigner has released a partial signature above the cluster's last height.
    let states = [5000, 5001, 4990].map(|height| {
        let last = Precommit::from_seed(SEED, MIGRATED_CHAIN, height, 1);
        let key = file(&format!("{height}_priv_validator_state.json"), &last.horcrux());
        let share = file(&format!("{height}_share_sign_state.json"), &last.share());
        [key, share].map(|path| path.to_str().unwrap().to_owned())
    });

    let import = |cluster: &Cluster, id: usize| {
        let [key, share] = &states[id - 1];
        import(cluster, id, &shards[id - 1], &["--state-file", key, "--state-file", share])
    };

    let error = self::import(&cluster, 1, &shards[1], &["--state-height", "5001"]).unwrap_err();
    assert!(error.contains("shard belongs to cosigner 2, but this is cosigner 1"), "{error}");
    let error = self::import(&cluster, 1, &shards[0], &[]).unwrap_err();
    assert!(error.contains("--state-height"), "{error}");

    let output = import(&cluster, 1).unwrap();
    assert!(
        output.contains(
            "cosigner 2 has not imported the key yet; cosigner 3 has not imported the key yet\n"
        ),
        "{output}"
    );
    import(&cluster, 2).unwrap();

    // A pending shard is only in memory, so a restart loses it.
    cluster.restart(1);
    cluster.wait_ready(1);
    cluster.wait_peers_connected();
    let output = import(&cluster, 3).unwrap();
    assert!(output.contains("cosigner 1 has not imported the key yet"), "{output}");
    let output = import(&cluster, 1).unwrap();
    assert!(output.contains("shares      2-of-3, generation 1\n"), "{output}");
    assert!(output.contains(&horcrux_key.public_key.base64()), "{output}");

    let mut validator = MockNode::listen_for(MIGRATED_CHAIN);
    validator.verify_with(horcrux_key.public_key.clone());
    add_node_and_restart(&mut cluster, &validator.address());

    let mut ask =
        |height, block| validator.ask(&NodeRequest::new(Kind::Precommit, height, block), TIMEOUT);
    for height in [4990, 5000, 5001] {
        let outcome = ask(height, [2; 32]);
        assert!(matches!(outcome, SignOutcome::Refused(_)), "height {height}: {outcome:?}");
    }
    let outcome = ask(5002, [2; 32]);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");

    for id in cluster.ids() {
        cluster.terminate(id);
    }

    let exported = cluster.ids().into_iter().map(|id| export(&cluster, id));
    let (exported, output): (Vec<PathBuf>, Vec<String>) = exported.unzip();
    // One cosigner may not have taken part in the last vote.
    let next = format!("horcrux state set {MIGRATED_CHAIN} 5003\n");
    assert!(output.iter().filter(|text| text.contains(&next)).count() >= 2, "{output:?}");
    assert_shards_sign(&exported[..2], &horcrux_key);
    assert_shards_sign(&exported[1..], &horcrux_key);

    let mut next = Cluster::new(ClusterSpec::new(2, 3));
    next.start_all();
    for (id, shard) in (1..).zip(&exported) {
        let output = self::import(&next, id, shard, &["--state-height", "5003"]).unwrap();
        assert_eq!(output.contains(&horcrux_key.public_key.base64()), id == 3, "{output}");
    }

    // Horcrux may have signed since, so a second export of the same height comes with a warning.
    fs::remove_file(cluster.directory().join("1_shard.json")).unwrap();
    assert!(export(&cluster, 1).1.contains("If another signer has signed since"));
}
