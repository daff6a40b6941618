//! Interprets the machines of a Horcrux cluster: their shards, and the nodes that they dial.

#[cfg(fuzzing)]
pub(super) mod fuzz;
mod read;
mod rolling;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use cosigner_net::node::Address;

use super::Result;
use super::machine::Machine;
use super::node::NodeFacts;
use super::reply::Fields;
use super::request::Signer;
use super::unit::Unit;
use crate::types::ChainId;
pub(super) use read::{read, shards};
pub(super) use rolling::Rolling;

pub(super) struct Horcrux(pub(super) Vec<Member>);

/// One Horcrux process, as it was before this run changed anything.
pub(super) struct Member {
    pub(super) signer: Signer,
    unit: Unit,
    machine: Machine,
    /// The output of `horcrux_settings`.
    settings: Fields,
    /// The output of `horcrux_shards`.
    shards: Fields,
    /// The IP addresses of the hosts in its settings, by name.
    addresses: Fields,
}

/// The directory with the shards.
fn key_directory(settings: &Fields) -> String {
    match settings.get(".keyDir") {
        "" | "null" | "~" => settings.get("home").to_owned(),
        given => Path::new(settings.get("directory")).join(given).to_string_lossy().into(),
    }
}

impl Member {
    pub(super) fn home(&self) -> &str {
        self.settings.get("home")
    }

    pub(super) fn keys(&self) -> String {
        key_directory(&self.settings)
    }

    fn id(&self) -> &str {
        self.shards.get("id")
    }

    pub(super) fn has_shard(&self) -> bool {
        self.shards.has("kept")
    }

    fn check(&self, is_rerun: bool) -> Result<()> {
        let (name, home) = (&self.signer.unit, self.home());
        let runs_home = match self.unit.main_pid() {
            Some(_) => self.settings.all("unit_pid").any(|pid| pid == self.settings.get("pid")),
            None => is_rerun || self.unit.is_running() || self.settings.get("unit_home") == home,
        };
        if !runs_home {
            return Err(format!(
                "unit {name} does not run the Horcrux in {home}. Check the paths, or cut over by hand"
            ));
        }

        // An earlier run has moved a shard only while Horcrux was stopped.
        let is_moved = is_rerun && (self.shards.has("moved") || self.shards.has("target"));
        if self.has_unreadable("keyDir") || !(self.has_shard() || is_moved) {
            return Err(format!(
                "the chain's shard is not in {}. Check the paths, or cut over by hand",
                self.keys()
            ));
        }
        Ok(())
    }

    fn has_unreadable(&self, section: &str) -> bool {
        self.settings.all("other").any(|other| other == section)
    }

    /// The arguments of `move_shard`. An entry with several lines cannot become a comment.
    pub(super) fn move_arguments(&self, chain: &ChainId, nodes: &[NodeFacts]) -> Vec<String> {
        let entries = self.entries_of(nodes).into_iter();
        let entries = entries.filter(|_| !self.has_unreadable("chainNodes")).map(str::to_owned);
        [self.home().to_owned(), self.keys(), chain.to_string()]
            .into_iter()
            .chain(entries)
            .collect()
    }

    /// The entries of `chainNodes` that lead to one of the nodes.
    fn entries_of<'m>(&'m self, nodes: &[NodeFacts]) -> Vec<&'m str> {
        let entries = self.settings.all("chainNodes.privValAddr");
        entries.filter(|entry| nodes.iter().any(|node| self.leads_to(entry, node))).collect()
    }

    fn leads_to(&self, entry: &str, node: &NodeFacts) -> bool {
        let is_same_machine = self.machine.is(&node.machine);
        let (Ok(entry), Ok(laddr)) = (entry.parse(), node.settings.laddr().parse::<Address>())
        else {
            return false;
        };
        let (Address::Tcp(to), Address::Tcp(at)) = (&entry, &laddr) else {
            return is_same_machine && entry == laddr;
        };

        let bound = laddr.socket_address().filter(|_| !laddr.is_every_interface());
        let reaches = |ip: IpAddr| {
            if self.machine.is_local(ip) && !is_same_machine {
                false
            } else if node.machine.is_local(ip) {
                bound.is_none_or(|bound| bound.ip() == ip)
            } else {
                // An address behind NAT is on no interface.
                node.names.iter().any(|name| name == to.host())
            }
        };
        let looked_up = self.addresses.all(to.host()).filter_map(|ip| ip.parse().ok());
        to.port() == at.port() && to.host().parse().into_iter().chain(looked_up).any(reaches)
    }
}

impl Horcrux {
    /// Whether the processes must keep running. A shard counts even if its chain is idle.
    pub(super) fn serves_other_chains(&self) -> bool {
        self.0.iter().any(|member| member.shards.has("other"))
    }

    /// `paths` is the number of nodes that the cosigners dial.
    pub(super) fn check(&self, nodes: &[NodeFacts], paths: usize, is_rerun: bool) -> Result<()> {
        let ids: BTreeSet<&str> = self.0.iter().map(Member::id).collect();
        for member in &self.0 {
            let host = &member.signer.host;
            let listed = member.settings.all("thresholdMode.p2pAddr").count();
            if listed == 0 {
                let home = member.home();
                return Err(format!(
                    "{host}: {home}/config.yaml lists no cosigners. Cut over by hand"
                ));
            }
            member.check(is_rerun).map_err(|error| format!("{host}: {error}"))?;
            if listed != ids.len() || listed != self.0.len() {
                return Err(format!("Horcrux has {listed} machines. Pass --signer once for each"));
            }
        }

        if self.serves_other_chains() {
            self.check_can_restart(nodes, paths, is_rerun)?;
        }
        // An earlier run has removed the entries.
        if is_rerun { Ok(()) } else { self.check_dials(nodes) }
    }

    fn check_can_restart(&self, nodes: &[NodeFacts], paths: usize, is_rerun: bool) -> Result<()> {
        if nodes.len() < paths {
            return Err(format!("the cosigners dial {paths} nodes. Pass --node for each of them"));
        }
        for member @ Member { signer: Signer { host, unit, .. }, .. } in &self.0 {
            if !is_rerun && !member.unit.is_running() {
                return Err(format!(
                    "{host}: unit {unit} is stopped. Start it, so that the other chains keep a quorum"
                ));
            }
            if member.has_unreadable("chainNodes") {
                return Err(format!(
                    "{host}: write each entry of chainNodes as `- privValAddr: ADDRESS` on one \
                     line, or cut over by hand"
                ));
            }
        }
        Ok(())
    }

    /// A process that keeps running would keep the node's only signer connection. That is a Horcrux
    /// with other chains, or a proxy.
    fn check_dials(&self, nodes: &[NodeFacts]) -> Result<()> {
        let may_have_proxy = self.0.iter().any(|it| !it.settings.get(".grpcAddr").is_empty());
        let is_dialled = |node: &&NodeFacts| {
            self.0.iter().any(|member| !member.entries_of(std::slice::from_ref(node)).is_empty())
        };
        match nodes.iter().find(|node| !is_dialled(node)) {
            Some(NodeFacts { node, .. }) if may_have_proxy || self.serves_other_chains() => {
                Err(format!(
                    "no privValAddr of Horcrux leads to the node on {}, which may be behind a proxy \
                     or tunnel. Cut over by hand",
                    node.host
                ))
            }
            _ => Ok(()),
        }
    }
}
