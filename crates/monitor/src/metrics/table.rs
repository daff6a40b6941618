//! The table of metrics, each with the function that reads its series.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use cosigner_core::types::ChainId;
use cosigner_engine::history::InBlock;
use cosigner_engine::signing::Misbehaviour;
use prometheus_client::metrics::MetricType::{self, Counter, Gauge, Histogram};

use super::{Labels, Metric, Row, Sample, Value};
use crate::log_queue::lost_log_lines;
use crate::request_stats::{ChainStats, KindStats};
use crate::status::{ChainStatus, Code, ConnectionStatus, Finding, Level, MemberStatus, Stop};

const CHAIN: Labels = &["chain_id"];

const ROLES: [&str; 4] = ["single", "leader", "follower", "candidate"];

pub(super) static TABLE: LazyLock<[Metric; 53]> = LazyLock::new(|| {
    [
        metric(
            "cosigner_build_info",
            Gauge,
            &["version"],
            "Always 1. The label holds the version of the binary",
            |sample| vec![Row(vec![sample.status.version.clone()], Value::Number(1))],
        ),
        process_gauge(
            "cosigner_start_timestamp_seconds",
            "Start time of the process, in seconds since the Unix epoch",
            |sample| Value::Real(Duration::from_millis(sample.started.0).as_secs_f64()),
        ),
        process_gauge("cosigner_ready", "1 while /readyz returns 200", |sample| {
            flag(sample.status.ready)
        }),
        metric(
            "cosigner_ready_state",
            Gauge,
            &["state"],
            "1 for the state ready, or for each reason code that /readyz is reporting",
            ready_states,
        ),
        metric(
            "cosigner_sign_requests",
            Counter,
            &["chain_id", "kind", "result"],
            "Signing requests from this cosigner's nodes, by result: signed, repeated, denied or \
             failed",
            requests,
        ),
        metric(
            "cosigner_sign_denied",
            Counter,
            &["chain_id", "reason"],
            "Requests denied by double-sign protection, by reason",
            |sample| by_reason(sample, |stats| &stats.denied),
        ),
        metric(
            "cosigner_sign_duration_seconds",
            Histogram,
            &["chain_id", "kind", "phase"],
            "Time to produce a new signature, by phase. total: from a request by this cosigner's \
             node to the response. order: from the request to the first share request. shares: \
             from there to the signature. order and shares cover only requests that this cosigner \
             coordinated",
            durations,
        ),
        metric(
            "cosigner_sign_failed",
            Counter,
            &["chain_id", "reason"],
            "Requests that could not be signed, by reason: no_quorum, disk, key, settings or late",
            |sample| by_reason(sample, |stats| &stats.failed),
        ),
        metric(
            "cosigner_missed_precommits",
            Counter,
            CHAIN,
            "Missed precommits. With rpc: blocks without this validator's precommit, as found by \
             this cosigner. Without rpc: heights with no precommit sent in time, between two \
             heights that had one",
            missed_precommits,
        ),
        metric(
            "cosigner_compared_blocks",
            Counter,
            &["chain_id", "precommit"],
            "Blocks that this cosigner requested from rpc, by this validator's precommit in them: \
             commit, nil, absent, not_in_set or unknown",
            compared_blocks,
        ),
        chain_gauge(
            "cosigner_compared_height",
            "Height of the last block that any cosigner compared with the signed votes. Absent \
             without rpc",
            |chain| chain.compared_height,
        ),
        chain_gauge(
            "cosigner_foreign_vote_height",
            "Height of a vote by this key that the cluster did not sign. 0 unless the key is \
             suspended or such a vote was found recently",
            |chain| {
                let check = &chain.chain_check;
                chain
                    .suspended_height
                    .or(check.foreign_height)
                    .or(check.evidence_height)
                    .or(Some(0))
            },
        ),
        metric(
            "cosigner_standing",
            Gauge,
            &["chain_id", "state"],
            "1 for the validator's standing: active, inactive, jailed, tombstoned, not_registered, \
             rotated or unknown. Absent unless rpc shows a slashing module",
            standings,
        ),
        chain_gauge(
            "cosigner_slashing_missed_blocks",
            "Missed blocks that the chain counts against the validator. Absent unless its standing \
             is active or unknown",
            |chain| chain.standing?.counted_misses()?.try_into().ok(),
        ),
        chain_gauge(
            "cosigner_slashing_allowed_missed_blocks",
            "Missed blocks that the chain allows in its window before it jails a validator",
            |chain| chain.standing?.allowed_missed_blocks.try_into().ok(),
        ),
        chain_gauge(
            "cosigner_jailed_until_timestamp_seconds",
            "End of the jail time, in seconds since the Unix epoch. Absent unless the validator is \
             jailed",
            |chain| chain.standing?.jailed_until,
        ),
        request_counter(
            "cosigner_missed_prevotes",
            "Heights with no prevote sent, between two heights that had one",
            |stats| stats.kinds.get("prevote").map_or(0, |kind| kind.missed),
        ),
        metric(
            "cosigner_nil_votes",
            Counter,
            &["chain_id", "kind"],
            "Nil votes. The node did not see a proposal, or enough votes for it, in time",
            nil_votes,
        ),
        request_counter(
            "cosigner_hedged_sets",
            "Additional signing sets opened after the first, for requests that this cosigner \
             coordinated",
            |stats| stats.hedged_sets,
        ),
        request_counter(
            "cosigner_requests_by_deputies",
            "Requests from this cosigner's nodes that were coordinated by neither the leader \
             nor a cosigner that it assigned",
            |stats| stats.by_deputies,
        ),
        chain_gauge(
            "cosigner_signed_height",
            "Height of the last new signature for this cosigner's nodes",
            |chain| chain.last_signed.as_ref().map(|last| last.height),
        ),
        chain_gauge(
            "cosigner_signed_round",
            "Round of the last new signature for this cosigner's nodes",
            |chain| chain.last_signed.as_ref().map(|last| last.round.into()),
        ),
        metric(
            "cosigner_last_signed_timestamp_seconds",
            Gauge,
            &["chain_id", "kind"],
            "Time of the last new signature for this cosigner's nodes, in seconds since the Unix \
             epoch",
            last_signed,
        ),
        chain_gauge(
            "cosigner_floor_height",
            "Height of this cosigner's watermark, below which nothing is signed. Absent if the key \
             has never signed",
            |chain| chain.watermark.map(|mark| mark.height),
        ),
        chain_gauge("cosigner_floor_round", "Round of this cosigner's watermark", |chain| {
            chain.watermark.map(|mark| mark.round.into())
        }),
        chain_gauge(
            "cosigner_floor_step",
            "Step of this cosigner's watermark: 1 proposal, 2 prevote, 3 precommit",
            |chain| chain.watermark.map(|mark| mark.step.into()),
        ),
        metric(
            "cosigner_floor_persist_seconds",
            Histogram,
            CHAIN,
            "Duration of synchronous watermark writes",
            |sample| {
                let writes = sample.writes.iter();
                writes.map(|(chain, took)| row([chain], Value::Durations(*took))).collect()
            },
        ),
        chain_gauge(
            "cosigner_ceiling_height",
            "Height above which nothing is signed. Absent if no ceiling is set",
            |chain| chain.ceiling,
        ),
        metric(
            "cosigner_chain_state",
            Gauge,
            &["chain_id", "state"],
            "1 for the chain's current state in the cluster: active, paused, unapproved_pause, \
             staged, handed_over, suspended, recovered or removed",
            chain_states,
        ),
        metric(
            "cosigner_vote_outcome",
            Gauge,
            &["chain_id", "outcome"],
            "1 for whether the validator is voting, whoever signs: voting, not_voting, unseen \
             (another signer's votes cannot be seen), outside_set or unknown",
            vote_outcomes,
        ),
        chain_gauge(
            "cosigner_nonces_ready",
            "Nonce commitments available from the cosigner that has the fewest. Absent for a whole \
             key",
            |chain| chain.nonces_ready.and_then(|count| i64::try_from(count).ok()),
        ),
        chain_gauge(
            "cosigner_key_ready",
            "1 while this cosigner can use the chain's whole key. Absent for a split Ed25519 key",
            |chain| chain.nonces_ready.is_none().then_some(chain.key_fault.is_none().into()),
        ),
        metric(
            "cosigner_key_fault",
            Gauge,
            &["chain_id", "cause"],
            "1 while this cosigner cannot use the chain's whole key. The cause is the same as in \
             /readyz",
            key_faults,
        ),
        peer_metric("cosigner_peer_up", Gauge, "1 while the peer is connected", |_, peer| {
            Some(flag(peer.connected))
        }),
        peer_metric(
            "cosigner_peer_rtt_seconds",
            Gauge,
            "Round-trip time of the last ping to the peer",
            |_, peer| peer.rtt_ms.map(|rtt| Value::Real(rtt / 1000.0)),
        ),
        peer_metric(
            "cosigner_peer_lag_heights",
            Gauge,
            "Number of heights by which the peer's watermark is behind this cosigner's, on the \
             chain with the largest lag",
            |_, peer| peer.watermark_lag.map(Value::Number),
        ),
        peer_metric(
            "cosigner_peer_bad_shares",
            Counter,
            "Invalid signature shares from the peer, in requests from this cosigner's nodes that \
             this cosigner coordinated",
            |sample, peer| Some(Value::Count(sample.request_stats.bad_shares(peer.id))),
        ),
        metric(
            "cosigner_member_faults",
            Counter,
            &["member", "kind"],
            "Faults by another cosigner, as observed by this cosigner. See docs/reference/codes.md \
             for the kinds",
            faults,
        ),
        process_gauge(
            "cosigner_members_connected",
            "Connected cosigners, including this cosigner. 0 for a standalone signer",
            |sample| number(sample.status.members.iter().filter(|member| member.connected).count()),
        ),
        metric(
            "cosigner_finding",
            Gauge,
            &["finding", "level", "chain_id", "peer"],
            "1 for each finding in /status. The peer label names the affected cosigner, if any",
            findings,
        ),
        metric(
            "cosigner_disk_free_bytes",
            Gauge,
            &[],
            "Free space on the disk that holds the home directory",
            |sample| {
                sample
                    .status
                    .disk_free_bytes
                    .map(|bytes| Row(vec![], number(bytes)))
                    .into_iter()
                    .collect()
            },
        ),
        peer_metric(
            "cosigner_peer_clock_ahead_seconds",
            Gauge,
            "How far the peer's clock is ahead of this cosigner's",
            |_, peer| {
                let ahead = i32::try_from(peer.clock_ahead_ms?).ok()?;
                Some(Value::Real(f64::from(ahead) / 1000.0))
            },
        ),
        metric(
            "cosigner_role",
            Gauge,
            &["role"],
            "1 for this cosigner's current role: single, leader, follower or candidate",
            |sample| ROLES.map(|role| row([role], flag(sample.status.role == role))).into(),
        ),
        cluster_gauge("cosigner_raft_is_leader", "1 while this cosigner is the leader", |sample| {
            Some(flag(sample.status.is_leader))
        }),
        cluster_gauge(
            "cosigner_raft_leader",
            "Member ID of the leader, or 0 if no leader is known",
            |sample| Some(number(sample.status.leader_id.unwrap_or_default())),
        ),
        cluster_gauge(
            "cosigner_raft_term",
            "Current Raft term, which increases with each \
            election",
            |sample| Some(number(sample.status.term)),
        ),
        cluster_gauge(
            "cosigner_raft_applied_index",
            "Index of the last Raft log entry that this cosigner applied",
            |sample| sample.status.raft_applied.map(number),
        ),
        node_metric(
            "cosigner_validator_connected",
            Gauge,
            "1 while the node has accepted this cosigner's connection",
            |validator| flag(validator.connected),
        ),
        metric(
            "cosigner_validators_connected",
            Gauge,
            CHAIN,
            "Nodes of the chain that have accepted this cosigner's connection",
            validators_connected,
        ),
        node_metric(
            "cosigner_validator_connects",
            Counter,
            "Connections from this cosigner that the node has accepted",
            |validator| Value::Count(validator.connects),
        ),
        node_metric(
            "cosigner_validator_losses",
            Counter,
            "Connections to the node that were lost after it had accepted them",
            |validator| Value::Count(validator.losses),
        ),
        metric(
            "cosigner_log_lines_lost",
            Counter,
            &[],
            "Log lines lost because the log output was blocked or could not be written",
            |_| vec![Row(vec![], Value::Count(lost_log_lines()))],
        ),
        node_metric(
            "cosigner_log_lines_left_out",
            Counter,
            "Log lines about the node that were suppressed by rate limiting",
            |validator| Value::Count(validator.lines_left_out),
        ),
    ]
});

fn metric(
    name: &'static str,
    kind: MetricType,
    labels: Labels,
    help: &'static str,
    rows: impl Fn(&Sample) -> Vec<Row> + Send + Sync + 'static,
) -> Metric {
    Metric { name, kind, labels, help, rows: Box::new(rows) }
}

fn process_gauge(name: &'static str, help: &'static str, value: fn(&Sample) -> Value) -> Metric {
    metric(name, Gauge, &[], help, move |sample| vec![Row(vec![], value(sample))])
}

/// A gauge with one series in a cluster, and none for a standalone signer.
fn cluster_gauge(
    name: &'static str,
    help: &'static str,
    value: fn(&Sample) -> Option<Value>,
) -> Metric {
    metric(name, Gauge, &[], help, move |sample| {
        let value = value(sample).filter(|_| !sample.status.members.is_empty());
        value.map(|value| Row(vec![], value)).into_iter().collect()
    })
}

fn chain_gauge(
    name: &'static str,
    help: &'static str,
    value: fn(&ChainStatus) -> Option<i64>,
) -> Metric {
    metric(name, Gauge, CHAIN, help, move |sample| {
        let to_row = |chain: &ChainStatus| Some(row([&chain.id], Value::Number(value(chain)?)));
        sample.status.chains.iter().filter_map(to_row).collect()
    })
}

fn request_counter(
    name: &'static str,
    help: &'static str,
    count: fn(&ChainStats) -> u64,
) -> Metric {
    metric(name, Counter, CHAIN, help, move |sample| {
        let chains = sample.request_stats.chains.iter();
        chains.map(|(chain, stats)| row([chain], Value::Count(count(stats)))).collect()
    })
}

fn peer_metric(
    name: &'static str,
    kind: MetricType,
    help: &'static str,
    value: fn(&Sample, &MemberStatus) -> Option<Value>,
) -> Metric {
    metric(name, kind, &["peer"], help, move |sample| {
        peers(sample).filter_map(|peer| Some(row([peer.id], value(sample, peer)?))).collect()
    })
}

fn node_metric(
    name: &'static str,
    kind: MetricType,
    help: &'static str,
    value: fn(&ConnectionStatus) -> Value,
) -> Metric {
    metric(name, kind, &["chain_id", "addr"], help, move |sample| {
        let to_row = |node: &ConnectionStatus| row([&node.chain_id, &node.address], value(node));
        sample.status.validators.iter().map(to_row).collect()
    })
}

fn row<const N: usize>(labels: [impl ToString; N], value: Value) -> Row {
    Row(labels.map(|label| label.to_string()).into(), value)
}

fn flag(is_set: bool) -> Value {
    Value::Number(is_set.into())
}

fn number(count: impl TryInto<i64>) -> Value {
    Value::Number(count.try_into().unwrap_or(i64::MAX))
}

fn peers(sample: &Sample) -> impl Iterator<Item = &MemberStatus> {
    sample.status.members.iter().filter(|member| member.id != sample.status.node_id)
}

fn ready_states(sample: &Sample) -> Vec<Row> {
    let status = &sample.status;
    let reason = |code: Code| row([&code], flag(status.not_ready.contains(&code)));
    let ready = row(["ready"], flag(status.ready));
    std::iter::once(ready).chain(Code::REASONS.map(reason)).collect()
}

/// Returns the series for each chain and request kind. `values` supplies each series' last label
/// and its value.
fn kinds<const N: usize>(
    sample: &Sample,
    values: fn(&KindStats) -> [(&'static str, Value); N],
) -> Vec<Row> {
    let mut rows = Vec::new();
    for (chain, stats) in &sample.request_stats.chains {
        for (kind, kind_stats) in &stats.kinds {
            let values = values(kind_stats).into_iter();
            rows.extend(values.map(|(last, value)| row([chain.as_str(), kind, last], value)));
        }
    }
    rows
}

fn requests(sample: &Sample) -> Vec<Row> {
    kinds(sample, |KindStats { counts, .. }| {
        [
            ("signed", Value::Count(counts.signed)),
            ("repeated", Value::Count(counts.repeated)),
            ("denied", Value::Count(counts.denied)),
            ("failed", Value::Count(counts.failed)),
        ]
    })
}

fn durations(sample: &Sample) -> Vec<Row> {
    kinds(sample, |KindStats { took, .. }| {
        [
            ("total", Value::Durations(took.total)),
            ("order", Value::Durations(took.order)),
            ("shares", Value::Durations(took.shares)),
        ]
    })
}

fn by_reason(sample: &Sample, counts: fn(&ChainStats) -> &BTreeMap<&'static str, u64>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (chain, stats) in &sample.request_stats.chains {
        let counts = counts(stats).iter();
        rows.extend(
            counts.map(|(reason, count)| row([chain.as_str(), reason], Value::Count(*count))),
        );
    }
    rows
}

fn nil_votes(sample: &Sample) -> Vec<Row> {
    let mut rows = Vec::new();
    for (chain, stats) in &sample.request_stats.chains {
        let votes = stats.kinds.iter().filter(|(kind, _)| **kind != "proposal");
        rows.extend(
            votes.map(|(kind, kind_stats)| {
                row([chain.as_str(), kind], Value::Count(kind_stats.nil))
            }),
        );
    }
    rows
}

fn last_signed(sample: &Sample) -> Vec<Row> {
    let mut rows = Vec::new();
    for (chain, stats) in &sample.request_stats.chains {
        for (kind, kind_stats) in &stats.kinds {
            rows.extend(kind_stats.last_at.map(|at| row([chain.as_str(), kind], number(at))));
        }
    }
    rows
}

fn findings(sample: &Sample) -> Vec<Row> {
    let is_known = |chain: &&String| sample.status.chains.iter().any(|served| served.id == **chain);
    let labels = |finding: &Finding| {
        let level = if finding.level == Level::Problem { "problem" } else { "warning" };
        let peer = finding.member.map(|id| id.to_string()).unwrap_or_default();
        let chain = finding.chain_id.as_ref().filter(is_known).cloned().unwrap_or_default();
        [finding.code.to_string(), level.to_owned(), chain, peer]
    };

    let series: BTreeSet<[String; 4]> = sample.status.findings.iter().map(labels).collect();
    series.into_iter().map(|labels| row(labels, Value::Number(1))).collect()
}

/// If blocks are being compared, only they count, so that a cluster counts no vote twice.
fn missed_precommits(sample: &Sample) -> Vec<Row> {
    let to_row = |(chain, stats): (&ChainId, &ChainStats)| {
        let mut chains = sample.status.chains.iter();
        let is_compared =
            chains.any(|served| served.id == chain.as_str() && served.compared_height.is_some());
        let missed = if is_compared {
            sample.compared.get(chain).and_then(|counts| counts.get(&InBlock::Absent)).copied()
        } else {
            stats.kinds.get("precommit").map(|kind| kind.missed)
        };
        row([chain], Value::Count(missed.unwrap_or(0)))
    };

    sample.request_stats.chains.iter().map(to_row).collect()
}

fn compared_blocks(sample: &Sample) -> Vec<Row> {
    let to_row = |(chain, found): (&ChainId, &BTreeMap<InBlock, u64>)| {
        let count = |vote| Value::Count(found.get(&vote).copied().unwrap_or(0));
        InBlock::ALL.map(|vote| row([chain.as_str(), vote.code()], count(vote)))
    };
    sample.compared.iter().flat_map(to_row).collect()
}

fn validators_connected(sample: &Sample) -> Vec<Row> {
    let count = |chain: &ChainStatus| {
        let connected = sample.status.validators.iter().filter(|validator| validator.connected);
        connected.filter(|validator| validator.chain_id == chain.id).count()
    };
    let chains = sample.status.chains.iter();
    chains.map(|chain| row([&chain.id], number(count(chain)))).collect()
}

/// Returns a series for each peer and kind of misbehaviour. All start at 0, so that the first fault
/// shows as an increase.
fn faults(sample: &Sample) -> Vec<Row> {
    let count = |member: u16, kind: Misbehaviour| {
        let mut recorded = sample.faults.iter();
        let found = recorded.find(|((id, recorded), _)| id.get() == member && *recorded == kind);
        found.map_or(0, |(_, count)| *count)
    };
    let kinds = peers(sample).flat_map(|peer| Misbehaviour::ALL.map(|kind| (peer.id, kind)));
    kinds
        .map(|(id, kind)| row([&id.to_string(), kind.name()], Value::Count(count(id, kind))))
        .collect()
}

fn chain_states(sample: &Sample) -> Vec<Row> {
    let removed = sample.removed_chains.iter().map(|chain| (chain.as_str(), Some(&Stop::Removed)));
    let served = sample.status.chains.iter().map(|chain| (&*chain.id, chain.stopped.as_ref()));

    let to_row = |(chain, stop): (&str, Option<&Stop>)| {
        row([chain, &stop.map_or("active".to_owned(), ToString::to_string)], Value::Number(1))
    };
    // A served chain replaces a removed one with the same ID.
    removed.chain(served).collect::<BTreeMap<_, _>>().into_iter().map(to_row).collect()
}

fn vote_outcomes(sample: &Sample) -> Vec<Row> {
    let to_row = |chain: &ChainStatus| {
        Some(row([&chain.id, &chain.outcome.as_ref()?.to_string()], Value::Number(1)))
    };
    sample.status.chains.iter().filter_map(to_row).collect()
}

fn standings(sample: &Sample) -> Vec<Row> {
    let to_row = |chain: &ChainStatus| {
        Some(row([chain.id.as_str(), chain.standing?.state.code()], Value::Number(1)))
    };
    sample.status.chains.iter().filter_map(to_row).collect()
}

fn key_faults(sample: &Sample) -> Vec<Row> {
    let faults = sample.status.chains.iter().filter_map(|chain| {
        Some(row([&chain.id, &chain.key_fault.as_ref()?.cause], Value::Number(1)))
    });
    faults.collect()
}
