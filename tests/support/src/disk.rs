//! Copies, restores, damages and loses a cosigner's disk, and reads its watermark.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::cluster::{Cluster, command};

/// Copies a directory recursively with its permissions, and replaces `to` if it exists. Special
/// files, such as a running cosigner's socket, are skipped.
pub fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    fs::create_dir(to).unwrap();
    fs::set_permissions(to, fs::metadata(from).unwrap().permissions()).unwrap();

    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let from = entry.path();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&from, &to);
        } else if entry.file_type().unwrap().is_file() {
            fs::copy(&from, &to).unwrap();
        }
    }
}

/// Creates an empty directory that only its owner can access.
pub fn make_private(path: &Path) {
    fs::create_dir(path).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
}

/// Takes a consistent snapshot of part of a running cosigner's home, pausing the process meanwhile.
pub fn snapshot(cluster: &mut Cluster, id: usize, part: &str, name: &str) -> PathBuf {
    let to = cluster.directory().join(name);
    cluster.pause(id);
    copy(&cluster.home(id).join(part), &to);
    cluster.resume(id);
    to
}

/// Restores a snapshot of `state/`.
pub fn restore_state(cluster: &Cluster, id: usize, snapshot: &Path) {
    copy(snapshot, &cluster.home(id).join("state"));
}

/// The only watermark file of a home.
pub fn watermark_file(home: &Path) -> PathBuf {
    let mut files = fs::read_dir(home.join("state/watermarks")).unwrap();
    files.next().unwrap().unwrap().path()
}

/// Flips one bit at each of these byte offsets.
pub fn damage(path: &Path, offsets: &[usize]) {
    let mut bytes = fs::read(path).unwrap();
    for offset in offsets {
        bytes[*offset] ^= 1;
    }
    fs::write(path, bytes).unwrap();
}

/// The height, round and step of a home's only watermark, according to `state show`. Returns zeros
/// if the key has never signed.
pub fn watermark(home: &Path) -> (i64, i64, i64) {
    let output = command().args(["state", "show", "--json", "--home"]).arg(home).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    let mark = &shown[0]["watermark"];
    if mark.is_null() {
        return (0, 0, 0);
    }
    let number = |name: &str| mark[name].as_i64().unwrap();
    (number("height"), number("round"), number("step"))
}

/// Simulates a replacement machine, whose home has only `keys/` and the two configuration files.
pub fn replace_machine(cluster: &Cluster, id: usize) {
    let home = cluster.home(id);
    let old = cluster.directory().join(format!("lost-{id}"));
    fs::rename(home, &old).unwrap();

    make_private(home);
    for name in ["cosigner.toml", "cluster.toml"] {
        fs::copy(old.join(name), home.join(name)).unwrap();
    }
    copy(&old.join("keys"), &home.join("keys"));
    cluster.reboot(id);
}
