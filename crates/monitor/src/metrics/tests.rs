//! Tests for the rendered metrics.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::*;
use crate::status::{
    ChainStatus, ConnectionStatus, Counts, LastSigned, MemberStatus, RawCounts, WatermarkStatus,
};

fn chain_status(chain: &str) -> ChainStatus {
    ChainStatus {
        coordinator: None,
        slow_route: None,
        id: chain.to_owned(),
        backend: "file".to_owned(),
        public_key: String::new(),
        address: String::new(),
        valcons: String::new(),
        threshold: 1,
        members: 1,
        holders: vec![1],
        nodes: None,
        reaching_node: vec![],
        reaching_key: None,
        able: vec![1],
        state_failed: false,
        settings: BTreeMap::new(),
        rpc: None,
        chain_check: crate::ChainCheckStatus::default(),
        standing: None,
        standing_error: None,
        pause_approved: false,
        suspended_height: None,
        recovery: None,
        compared_height: None,
        latest_blocks: None,
        outcome: Some(crate::VoteOutcome::Voting),
        serving: vec![],
        is_left_out: false,
        watermark: Some(WatermarkStatus { height: 9_007_199_254_740_993, round: 2, step: 3 }),
        key_state: None,
        stopped: None,
        ceiling: None,
        last_signed: Some(LastSigned {
            height: 7,
            round: 1,
            step: 2,
            kind: "prevote".to_owned(),
            at: 5,
        }),
        last_failed: None,
        unable: None,
        mismatch: None,
        last_denied: None,
        counts: Counts::default(),
        raw: RawCounts::default(),
        raw_refusal: None,
        nonces_ready: None,
        key_fault: None,
    }
}

fn status(chain: &str, validator: &str) -> Status {
    Status {
        version: "1.2.3".to_owned(),
        pending: Vec::new(),
        removed: false,
        inventory: None,
        backup_obsolete: None,
        overview: Vec::new(),
        node_id: 1,
        role: "single".to_owned(),
        leader_id: Some(1),
        term: 0,
        is_leader: true,
        leader_addr: None,
        ready: false,
        not_ready: vec!["no_validator".into()],
        not_ready_lines: Vec::new(),
        has_backup: None,
        recovery: None,
        cannot_sign: None,
        get_key: None,
        findings: vec![],
        raft_failed: None,
        peer_id: None,
        change: None,
        disk_free_bytes: Some(7 << 30),
        members: vec![],
        member_list_version: None,
        chains: vec![chain_status(chain)],
        validators: vec![ConnectionStatus {
            state_seconds: 0,
            fault: None,
            is_relay: None,
            answered: None,
            remote: None,
            machine: None,
            height: None,
            misplaced: None,
            other_validator: None,
            chain_id: chain.to_owned(),
            address: validator.to_owned(),
            connected: false,
            state: "dialling".into(),
            since: None,
            connects: 3,
            losses: 3,
            lines_left_out: 12,
        }],
        service: None,
        last_sign_state: None,
        raft_applied: None,
        raft_voter: None,
    }
}

fn sample(chain: &str, validator: &str) -> Sample {
    let id = ChainId::new(chain).unwrap();
    let mut took = Durations::default();
    took.observe(Duration::from_millis(3));
    Sample {
        status: status(chain, validator),
        compared: BTreeMap::new(),
        request_stats: RequestStats::new([&id], &["height_jump"]),
        faults: BTreeMap::new(),
        started: UnixMillis(1_500),
        removed_chains: Vec::new(),
        writes: BTreeMap::from([(id, took)]),
    }
}

#[test]
fn every_metric_is_rendered_with_help_type_and_a_valid_name() {
    let text = render(sample("c", "unix:///s")).unwrap();
    for Metric { name, kind, help, .. } in descriptions() {
        let kind = kind.as_str();
        assert!(text.contains(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")), "{name}");
        assert!(name.starts_with("cosigner_") && !name.ends_with("_total"), "{name}");
        assert!(kind != "histogram" || name.ends_with("_seconds"), "{name}");
        assert!(!help.contains(['\n', '\\']) && !help.ends_with('.'), "{name}");
    }
    assert!(text.ends_with("# EOF\n"), "{text}");
}

#[test]
fn metric_values_match_the_status_and_counters() {
    let text = render(sample("c", "unix:///s")).unwrap();
    for line in [
        "cosigner_build_info{version=\"1.2.3\"} 1",
        "cosigner_start_timestamp_seconds 1.5",
        "cosigner_ready 0",
        "cosigner_ready_state{state=\"no_validator\"} 1",
        "cosigner_ready_state{state=\"no_quorum\"} 0",
        "cosigner_sign_requests_total{chain_id=\"c\",kind=\"precommit\",result=\"denied\"} 0",
        "cosigner_sign_denied_total{chain_id=\"c\",reason=\"height_jump\"} 0",
        // Heights stay exact even beyond the precision of a float.
        "cosigner_floor_height{chain_id=\"c\"} 9007199254740993",
        "cosigner_floor_step{chain_id=\"c\"} 3",
        "cosigner_signed_height{chain_id=\"c\"} 7",
        "cosigner_floor_persist_seconds_bucket{le=\"0.0025\",chain_id=\"c\"} 0",
        "cosigner_floor_persist_seconds_bucket{le=\"0.005\",chain_id=\"c\"} 1",
        "cosigner_floor_persist_seconds_bucket{le=\"+Inf\",chain_id=\"c\"} 1",
        "cosigner_floor_persist_seconds_count{chain_id=\"c\"} 1",
        "cosigner_key_ready{chain_id=\"c\"} 1",
        "cosigner_role{role=\"single\"} 1",
        "cosigner_validator_losses_total{chain_id=\"c\",addr=\"unix:///s\"} 3",
        "cosigner_log_lines_left_out_total{chain_id=\"c\",addr=\"unix:///s\"} 12",
    ] {
        assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
    }

    // A standalone signer has no Raft, and no ceiling is set.
    assert!(
        !text.contains("\ncosigner_raft_term ") && !text.contains("\ncosigner_ceiling_height{")
    );
}

#[test]
fn labels_are_escaped() {
    let text = render(sample("a\"b\\c", "unix:///run/a\n\"b")).unwrap();
    let line = r#"cosigner_validator_connected{chain_id="a\"b\\c",addr="unix:///run/a\n\"b"} 0"#;
    assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
}

#[test]
fn replies_are_counted_by_kind_result_and_reason() {
    use cosigner_core::types::{Height, Hrs, MemberId, Round, Step};
    use cosigner_engine::signing::{Conclusion, RequestTrace, SignVerdict};

    let chain = ChainId::new("c").unwrap();
    let mut request_stats = RequestStats::new([&chain], &["height_jump"]);
    let received = Instant::now();
    let id = |number| MemberId::new(number).unwrap();
    let reply = |verdict, sets| Conclusion {
        ticket: 0,
        verdict,
        trace: RequestTrace {
            chain: chain.clone(),
            kind: cosigner_core::privval::Kind::Prevote,
            hrs: Hrs {
                height: Height::new(5).unwrap(),
                round: Round::new(0).unwrap(),
                step: Step::Prevote,
            },
            block: String::new(),
            received,
            ordered: None,
            settled: None,
            signers: vec![],
            sets,
            culprits: vec![id(2)],
            answers: vec![],
        },
        coordinator: id(1),
        deputy: sets == 0,
        cause: cosigner_engine::signing::Cause::NoQuorum,
    };

    for _ in 0..3 {
        let reply = reply(SignVerdict::NotNow("no".to_owned()), 3);
        request_stats.count(&reply, received, |_| None);
        request_stats.count_coordinated(&reply.trace);
    }
    request_stats.count(&reply(SignVerdict::GivenUp("no".to_owned()), 0), received, |_| None);

    // A request from a peer's node.
    let mut trace = reply(SignVerdict::NotNow(String::new()), 1).trace;
    (trace.ordered, trace.settled) = (Some(received), Some(received));
    request_stats.count_coordinated(&trace);

    let text = render(Sample { request_stats, ..sample("c", "unix:///s") }).unwrap();
    for line in [
        "cosigner_sign_requests_total{chain_id=\"c\",kind=\"prevote\",result=\"failed\"} 4",
        "cosigner_sign_requests_total{chain_id=\"c\",kind=\"prevote\",result=\"signed\"} 0",
        "cosigner_sign_failed_total{chain_id=\"c\",reason=\"no_quorum\"} 4",
        "cosigner_sign_failed_total{chain_id=\"c\",reason=\"disk\"} 0",
        "cosigner_hedged_sets_total{chain_id=\"c\"} 6",
        "cosigner_requests_by_deputies_total{chain_id=\"c\"} 1",
        "cosigner_sign_duration_seconds_count{chain_id=\"c\",kind=\"prevote\",phase=\"total\"} 0",
        "cosigner_sign_duration_seconds_count{chain_id=\"c\",kind=\"prevote\",phase=\"shares\"} 1",
    ] {
        assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
    }
}

#[test]
fn fault_counters_exist_for_every_peer_and_kind_from_startup() {
    let mut sample = sample("c", "unix:///s");
    let member = |id| MemberStatus {
        refusal: None,
        misbehaved: None,
        id,
        address: String::new(),
        connected: true,
        rtt_ms: None,
        proven: Some(true),
        incarnation: None,
        version: None,
        watermark_lag: None,
        clock_ahead_ms: None,
        unable: BTreeMap::new(),
    };
    sample.status.members = [1, 2, 3].map(member).to_vec();
    let id = MemberId::new(3).unwrap();
    sample.faults.insert((id, Misbehaviour::WrongShare), 7);

    let text = render(sample).unwrap();
    let lines: Vec<&str> =
        text.lines().filter(|line| line.starts_with("cosigner_member_faults_total{")).collect();
    assert_eq!(lines.len(), 2 * Misbehaviour::ALL.len(), "of the others alone");
    let found = "cosigner_member_faults_total{member=\"3\",kind=\"wrong_share\"} 7";
    assert!(lines.contains(&found), "{text}");
    let fresh = "cosigner_member_faults_total{member=\"2\",kind=\"nonsense\"} 0";
    assert!(lines.contains(&fresh), "{text}");
}
