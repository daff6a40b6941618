//! Assigns member IDs, ports and home directories to the cosigners of a new cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::{fs, io};

use cosigner_core::types::{CertificatePin, Cluster, Member, MemberId, name_members};

use crate::config::HostPort;
use crate::directory::Home;
use crate::failure::Failure;

/// The first port that is tried for the health and status endpoints.
const OPS_PORT: u16 = 2223;

#[derive(Debug)]
pub struct Cosigner {
    pub id: MemberId,
    pub address: HostPort,
    pub ops_listen: SocketAddr,
}

impl Cosigner {
    pub fn listed(&self, certificate: CertificatePin) -> Member {
        Member { id: self.id, address: self.address.to_string(), certificate }
    }
}

/// Assigns member IDs in the order of `addresses`. If two cosigners share a machine, this adds a
/// warning that ends with `consequence`.
pub fn cosigners(
    addresses: &[HostPort],
    consequence: &str,
    warnings: &mut Vec<String>,
) -> Result<Vec<Cosigner>, Failure> {
    let mut cosigners: Vec<Cosigner> = Vec::new();
    for (number, address) in (1_u64..).zip(addresses) {
        if cosigners.iter().any(|other| other.address == *address) {
            return Err(Failure::usage(format!(
                "--cosigner {address} is listed twice. Each cosigner needs its own address"
            )));
        }

        // The threshold check has already refused more cosigners than there are member IDs.
        let Ok(id) = MemberId::new(number) else { break };
        let shared = cosigners.iter().find(|other| same_machine(&other.address, address));
        if let Some(other) = shared
            && address.loopback().is_none()
        {
            warnings.push(format!(
                "cosigners {} and {id} are on the same machine ({}): {consequence}",
                other.id,
                address.host()
            ));
        }

        let ops_listen = ops_listen(address, addresses, &cosigners);
        cosigners.push(Cosigner { id, address: address.clone(), ops_listen });
    }
    Ok(cosigners)
}

/// Picks the lowest port from 2223 that no cosigner on the same machine uses, so that cosigners can
/// share a machine without edits to their settings.
fn ops_listen(address: &HostPort, all: &[HostPort], before: &[Cosigner]) -> SocketAddr {
    let is_same_machine = |other: &HostPort| same_machine(other, address);
    let mut taken: BTreeSet<u16> =
        all.iter().filter(|other| is_same_machine(other)).map(HostPort::port).collect();
    taken.extend(
        before
            .iter()
            .filter(|cosigner| is_same_machine(&cosigner.address))
            .map(|cosigner| cosigner.ops_listen.port()),
    );
    let port = (OPS_PORT..=u16::MAX).find(|port| !taken.contains(port)).unwrap_or(OPS_PORT);
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

fn same_machine(one: &HostPort, other: &HostPort) -> bool {
    one.host() == other.host() || (one.loopback().is_some() && other.loopback().is_some())
}

/// The address at which a standalone signer serves health and status.
pub(super) const fn standalone_ops_listen() -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), OPS_PORT)
}

pub fn home_of(parent: &Path, id: MemberId) -> PathBuf {
    parent.join(format!("cosigner-{id}"))
}

/// Refuses any existing `cosigner-N` in `out`, even one that would not be written. The home
/// directories of two clusters could otherwise be confused.
pub fn check_out(out: &Path) -> Result<(), Failure> {
    let ids = (1..).map_while(|number| MemberId::new(number).ok());
    check_absent(ids.map(|id| home_of(out, id)), "--out")
}

/// Refuses if any of the paths exists, even as a dangling symlink.
pub fn check_absent(paths: impl IntoIterator<Item = PathBuf>, flag: &str) -> Result<(), Failure> {
    for path in paths {
        match fs::symlink_metadata(&path) {
            Ok(_) => {
                return Err(Failure::refused(format!(
                    "{} already exists and will not be overwritten. Choose another {flag}, or move \
                     the existing files away if you are sure that no cosigner is using them",
                    path.display()
                )));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Failure::could_not("access", &path)(error)),
        }
    }
    Ok(())
}

/// Whether `out` already has the home directories of exactly these cosigners, and each `is_set_up`.
pub fn has_homes(out: &Path, cosigners: &[Cosigner], is_set_up: impl Fn(&Home) -> bool) -> bool {
    let addresses = || cosigners.iter().map(|cosigner| cosigner.address.to_string());
    cosigners.iter().map(|cosigner| Home::new(&home_of(out, cosigner.id))).all(|home| {
        let has_members = |list: Cluster| {
            list.members().values().map(|member| member.address.clone()).eq(addresses())
        };
        home.cluster().is_ok_and(has_members) && is_set_up(&home)
    })
}

/// Returns the address of a listed member, and the ops address that its new settings get.
pub fn listed_cosigner(cluster: &Cluster, member: MemberId) -> Result<Cosigner, Failure> {
    let addresses = cluster.members().values().map(|member| member.address.parse::<HostPort>());
    let addresses: Vec<HostPort> = addresses.collect::<Result<_, _>>().map_err(Failure::usage)?;

    // Discard the warnings about shared machines, which were shown when the cosigners were set up.
    let planned = cosigners(&addresses, "", &mut Vec::new())?;
    let cosigner = planned.into_iter().zip(cluster.members().keys()).find(|(_, id)| **id == member);
    let (cosigner, _) = cosigner.ok_or_else(|| {
        let known = name_members(cluster.members().keys());
        Failure::usage(format!("cluster.toml has no cosigner {member}, only {known}"))
    })?;
    Ok(Cosigner { id: member, ..cosigner })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(addresses: &[&str]) -> (Vec<u16>, Vec<String>) {
        let addresses: Vec<HostPort> = addresses.iter().map(|text| text.parse().unwrap()).collect();
        let mut warnings = Vec::new();
        let cosigners = cosigners(&addresses, "both go down", &mut warnings).unwrap();
        (cosigners.iter().map(|cosigner| cosigner.ops_listen.port()).collect(), warnings)
    }

    #[test]
    fn homes_on_one_machine_get_non_conflicting_ports() {
        let (ports, _) = planned(&["10.0.0.1:2222", "10.0.0.2:2222", "10.0.0.3:2222"]);
        assert_eq!(ports, [2223, 2223, 2223]);
        let (ports, _) = planned(&["127.0.0.1:2300", "127.0.0.1:2301", "localhost:2302"]);
        assert_eq!(ports, [2223, 2224, 2225]);
        let (ports, _) = planned(&["127.0.0.1:2222", "127.0.0.1:2223", "127.0.0.1:2224"]);
        assert_eq!(ports, [2225, 2226, 2227]);
        let (ports, _) = planned(&["10.0.0.1:2223", "10.0.0.2:2222"]);
        assert_eq!(ports, [2224, 2223]);
    }

    #[test]
    fn warns_of_two_cosigners_on_one_machine_but_not_of_a_test_on_loopback() {
        let (_, warnings) = planned(&["a.example:1", "b.example:1", "A.example:2"]);
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].contains("1 and 3"), "{warnings:?}");
        assert!(warnings[0].ends_with("both go down"), "{warnings:?}");
        assert!(planned(&["127.0.0.1:1", "127.0.0.1:2"]).1.is_empty());
    }
}
