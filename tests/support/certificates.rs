//! Rotates the certificate of a cosigner.

use super::cluster::{Cluster, command};
use super::wait::{self, TIMEOUT};

/// Runs `cosigner certificate` beside a member's node.
pub fn certificate(cluster: &Cluster, id: usize, args: &[&str]) -> Result<String, String> {
    let home = cluster.home(id);
    let done = command().arg("certificate").args(args).arg("--home").arg(home).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if done.status.success() { Ok(text(done.stdout)) } else { Err(text(done.stderr)) }
}

/// What `renew` prints: the next certificate of the member.
pub fn next(cluster: &Cluster, id: usize) -> String {
    let said = certificate(cluster, id, &["renew"]).unwrap();
    let line = said.lines().next().unwrap();
    line.split_once(&format!("cosigner {id}: ")).unwrap().1.to_owned()
}

pub fn others(id: usize) -> impl Iterator<Item = usize> {
    (1..=3).filter(move |other| *other != id)
}

pub fn accept(cluster: &Cluster, id: usize, certificate_of: &str) {
    for other in others(id) {
        certificate(cluster, other, &["accept", &id.to_string(), certificate_of]).unwrap();
    }
}

/// Waits until the other members have stored that this one has only its new certificate.
pub fn wait_renewed(cluster: &Cluster, id: usize, new: &str) {
    let stored = || shown_by_others(cluster, id) == [new, new];
    wait::until(TIMEOUT, || format!("only the new certificate of member {id}"), stored);
}

/// All that the other members show of this one.
pub fn shown_by_others(cluster: &Cluster, id: usize) -> Vec<String> {
    let line = |other| {
        let said = certificate(cluster, other, &["show"]).unwrap();
        let (_, rest) = said.split_once(&format!("member {id}  ")).unwrap();
        rest.split("member ").next().unwrap().trim_end().to_owned()
    };
    others(id).map(line).collect()
}

/// Gives a member another certificate, and restarts it.
pub fn renew(cluster: &mut Cluster, id: usize) {
    let new = next(cluster, id);
    accept(cluster, id, &new);
    certificate(cluster, id, &["use"]).unwrap();
    cluster.restart(id);
    cluster.wait_ready(id);
    cluster.wait_all_linked();
    wait_renewed(cluster, id, &new);
}
