//! Shards of Horcrux become shares of members that run, and shares become shards.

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

use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape, command};
use crate::support::states::{Precommit, horcrux_shard};
use crate::support::wait::TIMEOUT;

/// The chain whose key moves; the clusters have another one before.
const MOVED: &str = "moved-1";
const SEED: [u8; 32] = [9; 32];

/// The key as Horcrux has dealt it: 2 of 3.
fn dealt() -> Dealt {
    deal(&SEED, Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap()
}

/// Runs `cosigner share import --from horcrux` beside a member's node. All that it says, or why not.
fn import(cluster: &Cluster, id: usize, file: &Path, state: &[&str]) -> Result<String, String> {
    let mut import = command();
    import.args(["share", "import", "--from", "horcrux"]).arg(file);
    import.args(["--chain-id", MOVED, "--threshold", "2", "--home"]).arg(cluster.home(id));
    let done = import.args(state).output().unwrap();
    let said = [done.stderr, done.stdout].map(|bytes| String::from_utf8(bytes).unwrap()).concat();
    if done.status.success() { Ok(said) } else { Err(said) }
}

/// Has all members dial the chain's validator from their next start on, and starts them anew, one after the other.
fn serve(cluster: &mut Cluster, address: &str) {
    for id in cluster.ids() {
        let path = cluster.home(id).join("cosigner.toml");
        let text = fs::read_to_string(&path).unwrap().replace("validator = []\n", "");
        let validator =
            format!("\n[[validator]]\nchain_id = \"{MOVED}\"\naddress = \"{address}\"\n");
        fs::write(&path, text + &validator).unwrap();
        cluster.terminate(id);
        cluster.start(id);
        cluster.wait_ready(id);
        cluster.wait_all_linked();
    }
}

/// Writes a member's share as a shard. Returns what it says, too.
fn export(cluster: &Cluster, id: usize) -> (PathBuf, String) {
    let out = cluster.directory().join(format!("{id}_shard.json"));
    let mut export = command();
    export.args(["share", "export", "--to", "horcrux", "--chain-id", MOVED, "--out"]).arg(&out);
    let done = export.arg("--home").arg(cluster.home(id)).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    (out, String::from_utf8(done.stdout).unwrap())
}

/// Two shards sign together, as Horcrux would have them sign.
fn assert_sign(files: &[PathBuf], dealt: &Dealt) {
    let key = VerifyingKey::from_public_key(&dealt.public_key).unwrap();
    let hedge = HedgeSecret::random(&mut SysRng).unwrap();
    let (mut shares, mut nonces, mut commitments) =
        (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for file in files {
        let shard: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let public_key = [&[0x0a, 0x20], dealt.public_key.as_bytes()].concat();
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
fn shards_become_shares_that_go_on_above_the_old_state_and_shards_again() {
    let mut cluster = Cluster::new(Shape::new(2, 3));
    cluster.start_all();
    let dealt = dealt();
    let file = |name: &str, text: &str| {
        let path = cluster.directory().join(name);
        fs::write(&path, text).unwrap();
        path
    };
    let shards =
        [1, 2, 3].map(|of| file(&format!("{MOVED}_{of}.json"), &horcrux_shard(&dealt, of)));
    // One cosigner has given a share at a height that the cluster has not signed.
    let states = [5000, 5001, 4990].map(|height| {
        let last = Precommit::by(SEED, MOVED, height, 1);
        let key = file(&format!("{height}_priv_validator_state.json"), &last.horcrux());
        let share = file(&format!("{height}_share_sign_state.json"), &last.share());
        [key, share].map(|path| path.to_str().unwrap().to_owned())
    });
    let import = |cluster: &Cluster, id: usize| {
        let [key, share] = &states[id - 1];
        import(cluster, id, &shards[id - 1], &["--state-file", key, "--state-file", share])
    };

    let refused = self::import(&cluster, 1, &shards[1], &["--state-height", "5001"]).unwrap_err();
    assert!(refused.contains("shard belongs to cosigner 2, but this is cosigner 1"), "{refused}");
    let refused = self::import(&cluster, 1, &shards[0], &[]).unwrap_err();
    assert!(refused.contains("--state-height"), "{refused}");
    let said = import(&cluster, 1).unwrap();
    assert!(
        said.contains(
            "cosigner 2 has not imported the key yet\ncosigner 3 has not imported the key yet\n"
        ),
        "{said}"
    );
    import(&cluster, 2).unwrap();
    // A shard waits in memory.
    cluster.restart(1);
    cluster.wait_ready(1);
    cluster.wait_all_linked();
    let said = import(&cluster, 3).unwrap();
    assert!(said.contains("cosigner 1 has not imported the key yet"), "{said}");
    let said = import(&cluster, 1).unwrap();
    assert!(said.contains("shares      2-of-3, generation 1\n"), "{said}");
    assert!(said.contains(&dealt.public_key.base64()), "{said}");

    let mut validator = Asker::listen_for(MOVED);
    validator.verify_with(dealt.public_key.clone());
    serve(&mut cluster, &validator.address());
    let mut ask = |height, block| validator.ask(&Ask::new(Kind::Precommit, height, block), TIMEOUT);
    for height in [4990, 5000, 5001] {
        let ending = ask(height, [2; 32]);
        assert!(matches!(ending, Ending::Refused(_)), "height {height}: {ending:?}");
    }
    let ending = ask(5002, [2; 32]);
    assert!(matches!(ending, Ending::Signed(_)), "{ending:?}");

    for id in cluster.ids() {
        cluster.terminate(id);
    }
    let exported = cluster.ids().into_iter().map(|id| export(&cluster, id));
    let (exported, said): (Vec<PathBuf>, Vec<String>) = exported.unzip();
    // One member may not have been asked for the last vote.
    let next = format!("horcrux state set {MOVED} 5003\n");
    assert!(said.iter().filter(|said| said.contains(&next)).count() >= 2, "{said:?}");
    assert_sign(&exported[..2], &dealt);
    assert_sign(&exported[1..], &dealt);
    let mut next = Cluster::new(Shape::new(2, 3));
    next.start_all();
    for (id, shard) in (1..).zip(&exported) {
        let said = self::import(&next, id, shard, &["--state-height", "5003"]).unwrap();
        assert_eq!(said.contains(&dealt.public_key.base64()), id == 3, "{said}");
    }
    // Horcrux may have signed since: the same height is not named again without a warning.
    fs::remove_file(cluster.directory().join("1_shard.json")).unwrap();
    assert!(export(&cluster, 1).1.contains("If another signer has signed since"));
}
