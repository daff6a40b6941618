//! A retired share is gone from a running cosigner's memory, disk and trace log. Together with a
//! leaked share of the same generation, it would give the key.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cosigner::bls::Bls12381;
use cosigner::frost::Curve as _;
use cosigner::key_share::KeyShare;
use cosigner::types::{Algorithm, ChainId};
use cosigner_home::Home;
use cosigner_home::keystore::Keystore;
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::holders::{all_reshare, join, reshare};
use support::votes::{signs, started};

type Share = [u8; 32];

/// Half of a share is searched for, because a buffer may be partly overwritten.
const PATTERN_BYTES: usize = 16;
const PAGE_BYTES: usize = 4096;

/// How a dealer's part begins on the wire. The parts of one dealer reveal its share.
const PART: &[u8] = br#"{"part":""#;

/// The forms in which the program and its libraries may keep a share.
fn forms(share: &Share) -> Vec<(&'static str, Vec<u8>)> {
    let wide = [[0; 32], *share].concat().try_into().unwrap();
    let low = u128::from_le_bytes(*share.first_chunk().unwrap());
    let limbs = [low, low >> 52].map(|bits| (bits as u64 & ((1 << 52) - 1)).to_le_bytes());

    vec![
        ("bytes", share.to_vec()),
        ("big-endian", share.iter().rev().copied().collect()),
        ("BLS Montgomery form", Bls12381::reduce(&wide).to_bytes().to_vec()),
        ("52-bit limbs", limbs.concat()),
        ("hex", hex::encode(share).into()),
        ("base64", BASE64_STANDARD.encode(share).into()),
        ("debug output", format!("{share:?}").into()),
    ]
}

/// Finds many patterns in one pass.
struct Search {
    names: BTreeMap<Vec<u8>, String>,
    first_two_bytes: Vec<bool>,
}

impl Search {
    fn new(shares: &BTreeMap<Share, String>) -> Self {
        let mut names = BTreeMap::new();
        for (share, name) in shares {
            for (form, bytes) in forms(share) {
                let patterns = bytes.chunks_exact(PATTERN_BYTES);
                names.extend(patterns.map(|it| (it.to_vec(), format!("{name} as {form}"))));
            }
        }

        let mut first_two_bytes = vec![false; 1 << 16];
        for pattern in names.keys().map(Vec::as_slice).chain([PART]) {
            first_two_bytes[usize::from(pattern[0]) << 8 | usize::from(pattern[1])] = true;
        }
        Self { names, first_two_bytes }
    }

    fn find(&self, bytes: &[u8]) -> BTreeSet<&str> {
        let mut found = BTreeSet::new();
        let pages = bytes.chunks(PAGE_BYTES).enumerate();
        for (page, _) in pages.filter(|(_, page)| **page != [0; PAGE_BYTES]) {
            let start = page * PAGE_BYTES;
            for at in start..(start + PAGE_BYTES).min(bytes.len().saturating_sub(PATTERN_BYTES - 1))
            {
                if !self.first_two_bytes[usize::from(bytes[at]) << 8 | usize::from(bytes[at + 1])] {
                    continue;
                }
                found.extend(self.names.get(&bytes[at..at + PATTERN_BYTES]).map(String::as_str));
                let digits = bytes[at..].strip_prefix(PART).and_then(|rest| rest.get(..16));
                if digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) {
                    found.insert("a dealer's part");
                }
            }
        }
        found
    }
}

/// Every writable mapping of a process, with its line in `maps`.
fn memory(pid: u32) -> Vec<(String, Vec<u8>)> {
    let memory = File::open(format!("/proc/{pid}/mem")).expect("only root can read a cosigner");
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let read = |line: &str| {
        let (start, end) = line.split_once(' ').unwrap().0.split_once('-').unwrap();
        let [start, end] = [start, end].map(|hex| u64::from_str_radix(hex, 16).unwrap());
        let mut bytes = vec![0; (end - start) as usize];
        // The process may have unmapped it since.
        let _ = memory.read_exact_at(&mut bytes, start);
        (format!("memory {line}"), bytes)
    };
    maps.lines().filter(|line| line.contains(" rw")).map(read).collect()
}

/// Every regular file below a directory.
fn files(path: &Path) -> Vec<(String, Vec<u8>)> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files(&entry.unwrap().path())).collect(),
        Err(_) => {
            Vec::from_iter(fs::read(path).map(|bytes| (format!("file {}", path.display()), bytes)))
        }
    }
}

/// The share on a cosigner's disk. It is read from a copy, because the cosigner locks `keys/`.
fn stored_share(cluster: &Cluster, id: usize) -> Option<(Share, u32)> {
    let copy = tempfile::tempdir().unwrap();
    let mut cp = Command::new("cp");
    assert!(
        cp.arg("-a")
            .arg(cluster.home(id).join("keys"))
            .arg(copy.path())
            .status()
            .unwrap()
            .success()
    );

    let keystore = Keystore::open(&copy.path().join("keys")).unwrap();
    let held = keystore.current_share(&ChainId::new(CHAIN).unwrap()).unwrap()?;
    Some((*held.share.expose_secret(), held.generation))
}

/// Remembers every share that the cluster has had.
#[derive(Default)]
struct Shares(BTreeMap<Share, String>);

impl Shares {
    /// Asserts that each cosigner has its current share in memory and on disk, and no other.
    #[track_caller]
    fn assert_only_current(&mut self, cluster: &Cluster, generation: u32) {
        let mut current = BTreeMap::new();
        for id in cluster.running() {
            let Some((share, stored)) = stored_share(cluster, id) else { continue };
            assert_eq!(stored, generation, "a generation must not pass unseen");
            let name = format!("share {id} of generation {generation}");
            self.0.insert(share, name.clone());
            current.insert(id, name);
        }

        let search = Search::new(&self.0);
        let mut leaks = Vec::new();
        for id in cluster.running() {
            let log = vec![("log".to_owned(), cluster.log(id).into_bytes())];
            let mut has_current = Vec::new();
            for (place, bytes) in [memory(cluster.pid(id)), files(cluster.home(id)), log].concat() {
                for found in search.find(&bytes) {
                    if place != "log" && current.get(&id).is_some_and(|it| found.starts_with(it)) {
                        has_current.push(place.clone());
                    } else {
                        leaks.push(format!("cosigner {id} has {found} in {place}"));
                    }
                }
            }

            for kind in ["memory", "file"] {
                let is_found = has_current.iter().any(|place| place.starts_with(kind));
                assert_eq!(
                    is_found,
                    current.contains_key(&id),
                    "the current share of {id} in {kind}"
                );
            }
        }
        assert!(leaks.is_empty(), "generation {generation}: {leaks:#?}");
    }
}

/// No vote follows a change before the search, because it would overwrite stacks and buffers.
fn retired_shares_are_destroyed(algorithm: Algorithm) {
    let spec = ClusterSpec::new(2, 3).algorithm(algorithm).log_level("trace");
    let (mut cluster, mut node) = started(spec);
    let mut shares = Shares::default();
    shares.assert_only_current(&cluster, 1);

    // The first share was loaded at the start, and the second one was dealt.
    for generation in [2, 3] {
        reshare(&cluster, 1, &[]).unwrap();
        shares.assert_only_current(&cluster, generation);
        signs(&mut node, generation.into());
    }

    let (new, _) = join(&mut cluster, &node.address());
    shares.assert_only_current(&cluster, 4);
    signs(&mut node, 4);

    // The cosigner that leaves keeps running. The others are all needed, and so all sign.
    all_reshare(&cluster, &[1, 2, 3, new], &["--remove", "1", "--threshold", "3"]);
    assert_eq!(stored_share(&cluster, 1), None);
    shares.assert_only_current(&cluster, 5);
    signs(&mut node, 5);

    all_reshare(&cluster, &[2, 3, new], &["--threshold", "2"]);
    shares.assert_only_current(&cluster, 6);
    signs(&mut node, 6);
}

#[test]
#[ignore = "needs root; step: users"]
fn retired_ed25519_shares_are_destroyed() {
    retired_shares_are_destroyed(Algorithm::Ed25519);
}

#[test]
#[ignore = "needs root; step: users"]
fn retired_bls_shares_are_destroyed() {
    retired_shares_are_destroyed(Algorithm::Bls12381);
}

/// A crash between the deletion and the rewrite of `keys/` leaves the share in the database file.
#[test]
fn start_wipes_a_share_whose_deletion_was_not_followed_by_a_purge() {
    let mut cluster = Cluster::new(ClusterSpec::without_key(3));
    let keys = cluster.home(1).join("keys");
    let other = Cluster::new(ClusterSpec::new(2, 3));
    let list = Home::new(other.home(1)).cluster().unwrap();
    let chain = ChainId::new(CHAIN).unwrap();
    let (share, _) = stored_share(&other, 1).unwrap();

    let own = Home::new(cluster.home(1)).cluster().unwrap();
    let with_key = own.with_key(list.keys()[&chain].clone()).unwrap();
    let keystore = Keystore::open(&keys).unwrap();
    let held = KeyShare::from_bytes(Algorithm::Ed25519, &share).unwrap();
    keystore.add(&with_key, &chain, &held).unwrap();
    keystore.forget_all(&chain).unwrap();
    drop(keystore);
    // Unlike a cosigner, this process has not restricted its umask.
    assert!(Command::new("chmod").args(["-R", "go="]).arg(&keys).status().unwrap().success());

    let search = Search::new(&[(share, "the share".to_owned())].into());
    let is_on_disk = || files(&keys).iter().any(|(_, bytes)| !search.find(bytes).is_empty());
    assert!(is_on_disk());

    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.wait_peers_connected();
    assert!(!is_on_disk());
}
