//! Converts placement reports to and from protobuf. In these reports, the cosigners exchange their
//! round-trip times to each other and to the nodes. From them, they decide which cosigner should
//! coordinate a chain and serve each node.

use std::collections::BTreeMap;
use std::time::Duration;

use cosigner_core::types::{ChainId, MemberId};
use cosigner_engine::protocol::{
    ChainReport, ConnectionReport, Delays, LinkTimes, NodeId, NodeReport, PlacementReport,
};

use super::{MAX_SIGNERS, WireError, check_limit, pb};

pub(super) fn encode(report: PlacementReport) -> pb::Placement {
    let distance = |(member, round_trip): (MemberId, Duration)| pb::Distance {
        member: member.get().into(),
        round_trip: short_micros(round_trip),
    };
    let chain = |(chain, report): (ChainId, ChainReport)| pb::ChainPlacement {
        chain: chain.to_string(),
        fit: report.is_fit,
        assigned: report.assigned.map_or(0, |member| member.get().into()),
        nodes: report.nodes.into_iter().take(PlacementReport::MAX_NODES).map(encode_node).collect(),
    };

    pb::Placement {
        distances: report.distances.into_iter().map(distance).collect(),
        chains: report.chains.into_iter().take(PlacementReport::MAX_CHAINS).map(chain).collect(),
        holds_leader: report.holds_leader,
        disk_delay: report.delays.disk.map(short_micros),
        cpu_delay: short_micros(report.delays.cpu),
        stall: Some(short_micros(report.delays.stall)),
        links: report.delays.links.into_iter().map(encode_link).collect(),
    }
}

fn encode_link((member, times): (MemberId, LinkTimes)) -> pb::LinkTimes {
    let [best, typical] = [times.best, times.typical].map(short_micros);
    pb::LinkTimes { member: member.get().into(), best, typical }
}

fn encode_node((id, node): (NodeId, NodeReport)) -> pb::NodePlacement {
    pb::NodePlacement {
        id: id.0,
        connection: node.connection.map(|connection| pb::NodeConnection {
            accepted: connection.is_accepted,
            round_trip: short_micros(connection.distance),
            age: micros(connection.age),
        }),
        lost_age: node.lost_age.map(micros),
        step_back: node.step_back.into_iter().map(|member| member.get().into()).collect(),
    }
}

pub(super) fn decode(report: pb::Placement) -> Result<PlacementReport, WireError> {
    let distance = |distance: pb::Distance| {
        Ok((member(distance.member)?, Duration::from_micros(distance.round_trip.into())))
    };
    let chain = |chain: pb::ChainPlacement| {
        let report = ChainReport {
            is_fit: chain.fit,
            assigned: (chain.assigned != 0).then(|| member(chain.assigned)).transpose()?,
            nodes: decode_map("nodes", PlacementReport::MAX_NODES, chain.nodes, decode_node)?,
        };
        Ok((ChainId::new(chain.chain)?, report))
    };

    Ok(PlacementReport {
        distances: decode_map("distances", MAX_SIGNERS, report.distances, distance)?,
        delays: Delays {
            disk: report.disk_delay.map(|delay| Duration::from_micros(delay.into())),
            cpu: Duration::from_micros(report.cpu_delay.into()),
            stall: Duration::from_micros(report.stall.unwrap_or_default().into()),
            links: decode_map("links", MAX_SIGNERS, report.links, decode_link)?,
        },
        chains: decode_map("chains", PlacementReport::MAX_CHAINS, report.chains, chain)?,
        holds_leader: report.holds_leader,
    })
}

fn decode_link(link: pb::LinkTimes) -> Result<(MemberId, LinkTimes), WireError> {
    let [best, typical] = [link.best, link.typical].map(|time| Duration::from_micros(time.into()));
    Ok((member(link.member)?, LinkTimes { best, typical }))
}

fn decode_node(node: pb::NodePlacement) -> Result<(NodeId, NodeReport), WireError> {
    check_limit("step_back", MAX_SIGNERS, node.step_back.len())?;
    let report = NodeReport {
        connection: node.connection.map(|connection| ConnectionReport {
            is_accepted: connection.accepted,
            distance: Duration::from_micros(connection.round_trip.into()),
            age: Duration::from_micros(connection.age),
        }),
        lost_age: node.lost_age.map(Duration::from_micros),
        step_back: node.step_back.into_iter().map(member).collect::<Result<_, _>>()?,
    };
    Ok((NodeId(node.id), report))
}

/// Of two entries with the same key, the last one counts.
fn decode_map<E, K: Ord, V>(
    field: &'static str,
    limit: usize,
    entries: Vec<E>,
    decode: impl Fn(E) -> Result<(K, V), WireError>,
) -> Result<BTreeMap<K, V>, WireError> {
    check_limit(field, limit, entries.len())?;
    entries.into_iter().map(decode).collect()
}

fn member(id: u32) -> Result<MemberId, WireError> {
    Ok(MemberId::new(id.into())?)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn short_micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use cosigner_engine::protocol::Message;
    use prost::Message as _;

    use super::*;
    use crate::peer::wire::Envelope;
    use crate::peer::wire::codec::Outlined as _;

    /// A report with every list at its limit, and every number at its longest.
    fn largest() -> PlacementReport {
        let members = || (1..=15).map(|number| MemberId::new(number).unwrap());
        let distance = Duration::from_micros(u32::MAX.into());
        let age = Duration::from_micros(u64::MAX);
        let node = NodeReport {
            connection: Some(ConnectionReport { is_accepted: true, distance, age }),
            lost_age: Some(age),
            step_back: members().collect(),
        };
        let nodes = (1..).map(|id| (NodeId(id), node.clone())).take(PlacementReport::MAX_NODES);
        let chain =
            ChainReport { is_fit: true, assigned: members().next(), nodes: nodes.collect() };
        let name = |number| ChainId::new(format!("{number:050}")).unwrap();

        let times = LinkTimes { best: distance / 5, typical: distance };
        let links = members().map(|member| (member, times)).collect();
        PlacementReport {
            delays: Delays { disk: Some(distance), cpu: distance, stall: distance, links },
            distances: members().map(|member| (member, distance)).collect(),
            chains: (0..PlacementReport::MAX_CHAINS).map(|n| (name(n), chain.clone())).collect(),
            holds_leader: true,
        }
    }

    #[test]
    fn largest_report_is_accepted_and_looks_like_a_ping_to_earlier_releases() {
        let (envelope, _) = crate::peer::wire::encode(Message::Placement(largest())).unwrap();
        assert_eq!(Envelope::check(&envelope.encode_to_vec()), Ok(()));
        assert_eq!(envelope.body, Some(pb::envelope::Body::Ping(0)));
        assert_eq!(decode(envelope.placement.unwrap()), Ok(largest()));
    }

    #[test]
    fn report_beyond_its_limits_is_refused() {
        let changes: [fn(&mut pb::Placement); 5] = [
            |report| report.links.push(report.links[0]),
            |report| report.chains.push(report.chains[0].clone()),
            |report| report.chains[0].nodes.push(pb::NodePlacement::default()),
            |report| report.chains[0].assigned = 16,
            |report| report.distances[0].member = 0,
        ];
        for change in changes {
            let mut report = encode(largest());
            change(&mut report);
            assert!(decode(report).is_err());
        }
    }
}
