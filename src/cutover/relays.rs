//! Finds the relays whose path `doctor` has verified, and the address that they dial.

use std::net::Ipv4Addr;

use cosigner_net::node::Address;
use serde::Deserialize;

use super::Result;
use super::cluster::Cosigner;
use super::node::{NodeFacts, parse_laddr};
use crate::types::{ChainId, HostPort};

#[derive(Deserialize)]
struct DoctorReport {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    check: String,
    level: String,
    text: String,
    relay: Option<Relay>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct Relay {
    chain_id: String,
    /// Where the cosigners reach it.
    address: String,
    /// The `priv_validator_laddr` that its node needs.
    node: String,
}

/// Returns the cosigner's relays. Unless the path `is_direct`, it must dial nothing else.
pub(super) fn verified(
    cosigner: &Cosigner,
    doctor_json: &str,
    chain: &ChainId,
    is_direct: bool,
) -> Result<Vec<Relay>> {
    let unverified = || {
        format!(
            "{} has not verified its path to the node. Run `cosigner doctor` there, or see \
             --no-relay in --help",
            cosigner.host
        )
    };
    let DoctorReport { mut findings } =
        serde_json::from_str(doctor_json).map_err(|_| unverified())?;
    findings.retain(|finding| finding.check == "signer_port");

    let prefix = format!("chain {chain}: ");
    let has_problem =
        findings.iter().any(|it| it.level == "problem" && it.text.starts_with(&prefix));
    let relays = findings.into_iter().filter(|it| it.level == "ok").filter_map(|it| it.relay);
    let relays: Vec<Relay> = relays.filter(|relay| relay.chain_id == chain.as_str()).collect();

    let dialled = cosigner.dialled();
    let is_relay = |address: &String| relays.iter().any(|relay| relay.address == *address);
    if has_problem || dialled.is_empty() || !(is_direct || dialled.iter().all(is_relay)) {
        return Err(unverified());
    }
    Ok(relays)
}

/// The address for a node with its own key file: the `given` one, or the one that all relays dial.
pub(super) fn common_laddr(given: Option<&str>, relays: &[Relay]) -> Result<Address> {
    let first = relays.first().map(|relay| relay.node.as_str());
    let common = first.filter(|first| relays.iter().all(|relay| relay.node == *first));
    parse_laddr(given.or(common).ok_or("the relays dial different addresses. Cut over by hand")?)
}

/// Finds a relay of its own for each node, and adds the relay's host to the node's names.
pub(super) fn assign(relays: &[Relay], nodes: &mut [NodeFacts]) -> Result<()> {
    let is_on = |relay: &Relay, node: &NodeFacts| {
        let ip = relay.listen().and_then(|at| at.host().parse().ok());
        ip.is_some_and(|ip| node.machine.is_local(ip))
    };
    let mut free: Vec<&Relay> = relays.iter().collect();
    // Behind NAT, a relay's address does not show its machine. Such a node gets what is left.
    nodes.sort_by_key(|node| !relays.iter().any(|relay| is_on(relay, node)));

    for node in nodes {
        free.sort_by_key(|relay| !is_on(relay, node));
        let check = |relay: &Relay| {
            node.check_listens_at(&parse_laddr(&relay.node)?)?;
            relay.check_runs_beside(node)
        };
        let Some(index) = free.iter().position(|relay| check(relay).is_ok()) else {
            free.first().map_or(Ok(()), |relay| check(relay))?;
            return Err(format!("{}: the node has no relay of its own", node.node.host));
        };

        let relay = free.remove(index);
        node.names.extend(
            relay.listen().filter(|_| relay.is_beside_node()).map(|at| at.host().to_owned()),
        );
    }
    Ok(())
}

impl Relay {
    fn listen(&self) -> Option<HostPort> {
        match self.address.parse().ok()? {
            Address::Noise { at, .. } | Address::Tcp(at) => Some(at),
            Address::Unix(_) => None,
        }
    }

    /// Whether it dials an address that only its own machine can reach.
    fn is_beside_node(&self) -> bool {
        self.node.parse::<Address>().is_ok_and(|node| match node {
            Address::Noise { at, .. } | Address::Tcp(at) => at.loopback().is_some(),
            Address::Unix(_) => true,
        })
    }

    /// A relay on another machine would dial that machine. Behind a tunnel, its port is unknown.
    pub(super) fn check_runs_beside(&self, node: &NodeFacts) -> Result<()> {
        let at = self.listen().filter(|at| at.loopback().is_none() && self.is_beside_node());
        if at.is_none_or(|at| node.machine.is_in_use((Ipv4Addr::UNSPECIFIED, at.port()).into())) {
            return Ok(());
        }
        Err(format!(
            "the relay at {} dials {}, but nothing listens on its port on {}. Run it there, or see \
             --no-relay in --help",
            self.address, self.node, node.node.host
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::machine::Machine;
    use super::super::node::NodeSettings;
    use super::super::reply::Fields;
    use super::super::request::Node;
    use super::*;

    fn relay(host: &str, node: &str) -> Relay {
        Relay { chain_id: "c".into(), address: format!("tcp://{host}:26661"), node: node.into() }
    }

    /// Port 26661 is 0x6825.
    fn node(ip: &str, laddr: &str, port: &str) -> NodeFacts {
        NodeFacts::new(
            Node { host: format!("root@{ip}"), directory: ".gaia".into() },
            NodeSettings::parse(&format!("priv_validator_laddr = '{laddr}'")).unwrap(),
            Machine::parse(&Fields(format!("ipv4 {ip}\nlistening 00000000:{port}"))),
        )
    }

    #[test]
    fn each_node_needs_its_own_relay() {
        let (any, local) = ("tcp://0.0.0.0:1234", "tcp://127.0.0.1:1234");
        let relays = [relay("10.0.0.2", local), relay("203.0.113.1", local)];
        let mut nodes = vec![node("10.0.0.1", any, "6825"), node("10.0.0.2", any, "6825")];

        assign(&relays, &mut nodes).unwrap();
        assert_eq!(nodes[1].names, ["10.0.0.1", "203.0.113.1"]);
        nodes.push(node("10.0.0.3", any, "6825"));
        assert!(assign(&relays, &mut nodes).unwrap_err().contains("no relay of its own"));
    }

    #[test]
    fn relay_must_reach_the_node() {
        let error = |dialled, port| {
            let mut nodes = [node("10.0.0.1", "tcp://0.0.0.0:1234", port)];
            assign(&[relay("10.0.0.9", dialled)], &mut nodes).err().unwrap_or_default()
        };

        assert_eq!(error("tcp://10.0.0.1:1234", "0016"), "");
        assert!(error("tcp://127.0.0.1:1234", "0016").contains("nothing listens"));
        assert!(error("tcp://127.0.0.1:26659", "6825").contains("new signer dials"));
        assert!(error("tcp://10.0.0.9:1234", "6825").contains("not an IP address"));
    }
}
