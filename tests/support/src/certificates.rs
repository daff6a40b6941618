//! Rotates the certificate of a cosigner.

use super::cluster::{Cluster, command};
use super::wait::{self, TIMEOUT};

/// Runs `cosigner certificate` on a cosigner's home. Returns stdout on success, otherwise stderr.
pub fn certificate(cluster: &Cluster, id: usize, args: &[&str]) -> Result<String, String> {
    let home = cluster.home(id);
    let output = command().arg("certificate").args(args).arg("--home").arg(home).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Runs `certificate renew`, and returns the fingerprint of the cosigner's next certificate.
pub fn next(cluster: &Cluster, id: usize) -> String {
    let output = certificate(cluster, id, &["renew"]).unwrap();
    let line = output.lines().next().unwrap();
    line.split_once(&format!("cosigner {id}: ")).unwrap().1.to_owned()
}

/// The IDs of the other two members of a cluster of three.
pub fn others(id: usize) -> impl Iterator<Item = usize> {
    (1..=3).filter(move |other| *other != id)
}

/// Makes the other two cosigners accept a fingerprint for member `id`.
pub fn accept(cluster: &Cluster, id: usize, fingerprint: &str) {
    for other in others(id) {
        certificate(cluster, other, &["accept", &id.to_string(), fingerprint]).unwrap();
    }
}

/// Waits until the other cosigners have stored `new` as the only certificate of member `id`.
pub fn wait_renewed(cluster: &Cluster, id: usize, new: &str) {
    let stored = || shown_by_others(cluster, id) == [new, new];
    wait::until(TIMEOUT, || format!("only the new certificate of member {id}"), stored);
}

/// What `certificate show` prints about member `id` on each of the other cosigners.
pub fn shown_by_others(cluster: &Cluster, id: usize) -> Vec<String> {
    let line = |other| {
        let output = certificate(cluster, other, &["show"]).unwrap();
        let (_, rest) = output.split_once(&format!("member {id}  ")).unwrap();
        rest.split("member ").next().unwrap().trim_end().to_owned()
    };
    others(id).map(line).collect()
}

/// Rotates a cosigner's certificate, and restarts the cosigner.
pub fn renew(cluster: &mut Cluster, id: usize) {
    let new = next(cluster, id);
    accept(cluster, id, &new);
    certificate(cluster, id, &["use"]).unwrap();

    cluster.restart(id);
    cluster.wait_ready(id);
    cluster.wait_peers_connected();
    wait_renewed(cluster, id, &new);
}
