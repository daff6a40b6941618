//! Checks that each finding appears exactly while its condition holds.

mod outcome;
#[path = "../../../../tests/support/src/findings/remedy.rs"]
mod remedy;
mod standing;
mod whole;

use cosigner_core::types::{CertificatePin, MemberId, Refusal, UnixMillis};
use cosigner_engine::history::Vote;
use serde_json::{Value, json};

use super::*;
use crate::status::{MemberStatus, RpcStatus, Status};
use crate::view::tests::{status, vote};

/// The view of cosigner 1. Checks the length of its remedies.
fn view(statuses: Vec<Status>, votes: Vec<Vote>) -> View {
    let view = crate::view::tests::view(statuses, votes);
    group(&view.findings).iter().for_each(|group| remedy::assert_short(&group.cause.remedy));
    view.findings.iter().for_each(|finding| remedy::assert_short(&finding.remedy));
    view
}

fn from<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Three cosigners that serve chains c and d. The first is connected to both nodes.
fn healthy() -> Vec<Status> {
    let member = |id: u16| {
        let validator = |chain: &str| {
            json!({ "chain_id": chain, "address": format!("noise://{chain}"), "connected": id == 1,
                    "state": if id == 1 { "connected" } else { "waiting" },
                    "since": null, "connects": 0, "losses": 0, "lines_left_out": 0 })
        };
        let change = json!({ "validators": [validator("c"), validator("d")], "disk_free_bytes": 1_u64 << 30,
                             "peer_id": "p", "members_edition": 3 });
        let mut status = status(id, &[1, 2, 3], &change);
        status.chains[0].settings.insert("privval_version".into(), "v1".into());
        status.chains.push(status.chains[0].clone());
        status.chains[1].id = "d".into();
        status
    };
    (1..=3).map(member).collect()
}

fn readyz(status: &Status) -> String {
    status.not_ready_lines.iter().map(|line| format!("{}\n", line.text)).collect()
}

fn render_findings(view: &View) -> Vec<String> {
    view.findings
        .iter()
        .map(|finding| format!("{:?} {}: {finding}", finding.level, finding.code))
        .collect()
}

/// Asserts that `change` causes exactly the expected findings. Each must start with its first
/// expected part and contain the others.
#[track_caller]
fn assert_findings(change: impl FnOnce(&mut Vec<Status>), votes: Vec<Vote>, expected: &[&[&str]]) {
    let mut all = healthy();
    change(&mut all);
    let findings = render_findings(&view(all, votes));
    assert_eq!(findings.len(), expected.len(), "{findings:#?}");
    for (finding, parts) in findings.iter().zip(expected) {
        assert!(
            finding.starts_with(parts[0]) && parts.iter().all(|part| finding.contains(part)),
            "{parts:?}: {finding}"
        );
    }
}

#[track_caller]
fn assert_one_finding(change: impl FnOnce(&mut Vec<Status>), parts: &[&str]) {
    assert_findings(change, vec![], &[parts]);
}

/// Takes member 3 offline.
fn lose_third(all: &mut Vec<Status>) {
    all.pop();
    all.iter_mut().for_each(|status| status.members[2].connected = false);
}

fn refusal(peer: u64, refusal: Refusal) -> Option<crate::RefusalStatus> {
    Some(refusal_status(MemberId::FIRST, MemberId::new(peer).unwrap(), "b:1", refusal))
}

#[test]
fn healthy_cluster_has_no_findings_and_reports_its_redundancy() {
    assert_findings(|_| {}, vec![vote(1, "signed"), vote(2, "nil"), vote(3, "forgotten")], &[]);
    let margin = |change: fn(&mut Status)| {
        let mut all = healthy();
        all.iter_mut().for_each(change);
        let view = view(all, vec![]);
        assert_eq!(render_findings(&view), [""; 0]);
        view.own().unwrap().margin().unwrap()
    };

    assert_eq!(margin(|_| {}), "the cluster can lose 1 cosigner");
    assert_eq!(margin(|status| status.chains[1].threshold = 3), "no redundancy left");
    assert_eq!(margin(|status| status.chains[1].holders = vec![1, 2]), "no redundancy left");
    // A cosigner without nodes signs for its peers' nodes, or is waiting for the cutover.
    margin(|status| status.validators.clear());
}

#[test]
fn every_not_ready_reason_has_a_line_and_a_finding() {
    type Change = fn(&mut Status);
    fn fence() -> Value {
        json!({ "needed": 2, "answered": [2], "missing": [{ "id": 3 }], "failed": false })
    }
    let table: [(Change, &str); Code::REASONS.len()] = [
        (
            |status| (status.leader_id, status.cannot_sign) = (None, Some("why".into())),
            "no_quorum: why\nbelow_threshold\n",
        ),
        (|status| status.cannot_sign = Some("why".into()), "below_threshold: why\n"),
        (
            |status| status.chains[1].key_fault = from(json!({ "cause": "pin", "text": "wrong" })),
            "key_unavailable pin: chain d: wrong\n",
        ),
        (
            |status| status.chains.iter_mut().for_each(|chain| chain.state_failed = true),
            "state_failed\n",
        ),
        (
            |status| (status.recovery, status.leader_id) = (from(fence()), None),
            "state_fenced: 1 of 2 responses received, waiting for cosigner 3; start any cosigner \
             that is offline. If you cannot, stop the waiting one and run `cosigner state \
             trust-disk`, but if its disk was ever restored or copied, recover the cluster \
             instead. See \
             docs/recovery.md#when-the-other-cosigners-are-offline\n",
        ),
        (|status| status.chains[0].key_state = Some("handed_over".into()), "ceiling_reached\n"),
        (
            |status| status.validators.iter_mut().for_each(|node| node.state = "dialling".into()),
            "no_validator\n",
        ),
        (
            |status| status.chains[0].mismatch = Some("it asks for x".into()),
            "validator_mismatch: it asks for x\n",
        ),
        (
            |status| (status.chains, status.get_key) = (vec![], Some("get one".into())),
            "no_key: get one\nshare_missing: chains c and d: it is not serving this chain\n",
        ),
        (|status| status.chains[0].unable = Some("renew".into()), "former_share: chain c: renew\n"),
        (|status| status.chains[0].suspended_height = Some(7), "key_suspended\n"),
        (
            |status| drop(status.chains.pop()),
            "share_missing: chain d: it is not serving this chain\n",
        ),
        (
            |status| {
                let at = |height, round| {
                    json!({ "height": height, "round": round, "step": 3,
                                                 "kind": "precommit", "at": 599 })
                };
                status.chains[0].watermark = from(at(90, i32::MAX));
                status.chains[0].last_signed = from(at(7, 0));
            },
            "watermark_ahead: chain c: it signs nothing until the chain has passed its watermark\n",
        ),
    ];

    for ((change, expected), reason) in table.into_iter().zip(Code::REASONS) {
        let mut all = healthy();
        change(&mut all[0]);
        let view = view(all, vec![]);
        let own = view.own().unwrap();
        assert_eq!((own.ready, readyz(own).as_str()), (false, expected));
        assert_eq!(own.not_ready.len(), expected.lines().count());
        assert_eq!(own.not_ready[0], reason);
        // The peers report a missing share, as `member_unable`.
        let is_found = view.findings.iter().any(|finding| finding.code == reason);
        assert!(is_found || reason == Code::ShareMissing, "{reason}");
    }
}

#[test]
fn missing_leader_is_a_warning_and_leaves_the_cosigners_ready() {
    assert_one_finding(
        |all| all[1].leader_id = None,
        &["Warning no_quorum: cosigner 2 does not know of a leader"],
    );

    let mut all = healthy();
    all.iter_mut().for_each(|status| status.leader_id = None);
    let view = view(all, vec![]);
    assert!(view.statuses().all(|status| status.ready));
    let [finding] = view.findings.as_slice() else { panic!("{:?}", view.findings) };
    assert_eq!((&finding.code, finding.member), (&Code::NoQuorum, None));
}

#[test]
fn slow_route_that_a_peer_reports_names_its_bottleneck() {
    assert_one_finding(
        |all| {
            all[2].chains[0].slow_route = from(json!({
                "vote_ms": 131, "best_ms": 20, "bottleneck": {"link": [3, 2]}, "delay_ms": 200,
            }));
        },
        &["Warning slow_route: chain c: the link between cosigners 3 and 2 is slow"],
    );
}

#[test]
fn connection_that_cannot_be_handed_over_is_a_warning_about_its_holder() {
    assert_one_finding(
        |all| {
            all[2].validators[0].misplaced = from(json!({
                "successor": 1, "vote_ms": 260, "successor_vote_ms": 20,
                "blocked_by": 2, "is_unreported": false,
            }));
        },
        &["Warning placement: chain c: the node at"],
    );
}

#[test]
fn fault_is_a_problem_on_all_cosigners_and_a_warning_on_one() {
    assert_one_finding(
        |all| all[1].chains[1].state_failed = true,
        &["Warning state_failed: chain d: cosigner 2: a watermark"],
    );

    let handed_over = |all: &mut Vec<Status>| {
        all.iter_mut().for_each(|status| status.chains[1].key_state = Some("handed_over".into()))
    };
    assert_one_finding(
        handed_over,
        &[
            "Warning ceiling_reached: chain d: the key was handed over",
            "`cosigner chain remove --chain-id d`",
        ],
    );

    let mismatch = |all: &mut Vec<Status>| {
        all.iter_mut().for_each(|status| {
            status.chains[0].mismatch = Some("it asks for x, says member 2".into())
        });
    };
    assert_one_finding(
        mismatch,
        &["Warning validator_mismatch", "(validator_mismatch): it asks for x"],
    );
    assert_one_finding(|all| drop(all.remove(0)), &["Problem not_alive"]);
}

#[test]
fn offline_or_faulty_cosigner_is_reported_once() {
    assert_one_finding(
        lose_third,
        &[
            "Warning member_away: cosigner 3 at 10.0.0.13:2222 is offline",
            "start it",
            "do not reboot another",
        ],
    );

    let unable = |all: &mut Vec<Status>| {
        all[0].members[1].unable.insert("d".into(), "it has none: get one".into());
        all[1].chains[1].unable = Some("it has none: get one".into());
    };
    assert_one_finding(
        unable,
        &["Warning member_unable: chain d: cosigner 2 cannot sign, because it has none: get one"],
    );

    let unconfigured = |all: &mut Vec<Status>| {
        all[0].chains.pop();
        all[2].members[0].unable.insert("d".into(), "its settings lack it: add it".into());
    };
    assert_one_finding(unconfigured, &["Warning member_unable: chain d: cosigner 1 cannot sign"]);

    assert_one_finding(
        |all| all[1].members[2].connected = false,
        &["Warning members_apart: cosigners 2 and 3 are running but are not connected"],
    );
    assert_one_finding(
        |all| all[2].members[1].misbehaved = Some("it lies".into()),
        &["Warning member_misbehaves: cosigner 2", "it lies"],
    );
}

#[test]
fn refused_connection_is_reported_with_its_reason_and_remedy() {
    let pin = CertificatePin([7; 32]);
    let two = MemberId::new(2).unwrap();
    let table = [
        (
            Refusal::OtherMember(two),
            "wrong_address",
            "home directories of cosigners 2 and 3 are on each other's machines",
        ),
        (Refusal::UnknownHere(pin), "link_refused", "`cosigner certificate accept 3 sha256:0707"),
        (Refusal::UnknownThere(pin), "link_refused", "`cosigner certificate accept 1 sha256:0707"),
        (
            Refusal::FormerHere(two),
            "link_refused",
            "on cosigner 2, run `cosigner certificate renew`",
        ),
        (Refusal::FormerThere, "link_refused", "on cosigner 1, run `cosigner certificate renew`"),
        (Refusal::OtherList, "link_refused", "different member lists"),
    ];

    for (reason, code, expected) in table {
        let refuse = |all: &mut Vec<Status>| {
            lose_third(all);
            all[0].members[2].refusal = refusal(3, reason);
        };
        assert_one_finding(refuse, &[&format!("Warning {code}"), expected]);
    }
}

#[test]
fn cosigner_refused_by_all_peers_is_told_only_to_rotate_its_certificate() {
    let fence = json!({ "needed": 2, "answered": [], "missing": [{ "id": 2 }, { "id": 3 }], "failed": false });
    let change =
        json!({ "fence": fence, "cannot_sign": "start them, or see `cosigner state trust-disk`" });
    let mut own = status(1, &[1], &change);
    own.members[1].refusal = refusal(2, Refusal::FormerThere);
    own.members[2].refusal = refusal(3, Refusal::FormerThere);
    let view = view(vec![own], vec![]);

    let output = readyz(view.own().unwrap()) + &render_findings(&view).concat();
    assert!(
        output.contains("certificate renew")
            && !output.contains("trust-disk")
            && !output.contains("start"),
        "{output}"
    );
}

#[test]
fn local_problems_of_any_cosigner_appear_in_the_findings() {
    assert_one_finding(
        |all| all[2].disk_free_bytes = Some(5 << 20),
        &["Warning disk_space: the disk of cosigner 3 has only 5 MiB"],
    );
    assert_one_finding(
        |all| all[0].members[1].clock_ahead_ms = Some(-61_000),
        &["Warning clock_differs", "cosigner 2 is 61 s behind"],
    );
    assert_one_finding(
        |all| all[1].raft_failed = Some("full".into()),
        &["Warning raft_stopped", "cosigner 2 (full)"],
    );
    assert_one_finding(
        |all| all[1].peer_id = Some("q".into()),
        &["Warning identity_differs: identity.json of cosigner 2"],
    );

    let differs = |all: &mut Vec<Status>| {
        drop(all[2].chains[1].settings.insert("privval_version".into(), "v2".into()))
    };
    assert_one_finding(
        differs,
        &["Warning settings_differ: chain d", "cosigner 3", "privval_version = v2 there, v1 here"],
    );
    assert_findings(|all| all[2].chains[1].settings.clear(), vec![], &[]);

    let restored = |all: &mut Vec<Status>| {
        let fourth = MemberStatus { id: 4, ..all[1].members[0].clone() };
        all[1].members.push(fourth);
        all[1].member_list_version = Some(2);
    };
    assert_one_finding(
        restored,
        &[
            "Warning earlier_list",
            "cosigner 4 has left since then",
            "on cosigner 2, run `cosigner member remove 4`",
        ],
    );
}

#[test]
fn chain_without_a_node_is_reported_even_if_another_has_one() {
    let unreachable = |status: &mut Status| status.validators[1].state = "dialling".into();
    assert_one_finding(
        |all| all.iter_mut().for_each(unreachable),
        &["Problem validator_away: chain d: the node at noise://d"],
    );
    assert_one_finding(
        |all| unreachable(&mut all[2]),
        &["Warning validator_away: chain d: cosigner 3"],
    );
    let none =
        |all: &mut Vec<Status>| all.iter_mut().for_each(|status| status.validators.truncate(1));
    assert_one_finding(none, &["Problem validator_away: chain d: no cosigner has a [[validator]]"]);
}

#[test]
fn missed_denied_and_stopped_votes_are_reported() {
    let check = |votes, parts: &[&str]| assert_findings(|_| {}, votes, &[parts]);
    let with_gaps = |heights: i64, gaps: i64| -> Vec<Vote> {
        let verdict =
            |height| if height % 2 == 0 && height <= 2 * gaps { "absent" } else { "signed" };
        (1..=heights).map(|height| vote(height, verdict(height))).collect()
    };
    check(
        with_gaps(100, 6),
        &["Warning votes_missed", "6 of the last 100 votes", "`cosigner explain 12 --chain-id c`"],
    );
    for occasional in [with_gaps(100, 5), with_gaps(5, 2), with_gaps(2, 1)] {
        assert_findings(|_| {}, occasional, &[]);
    }
    check(vec![vote(1, "signed"), vote(2, "no_quorum")], &["Problem votes_missed"]);

    let old = || Vote { at: Some(1), ..vote(1, "signed") };
    check(vec![old()], &["Problem votes_stopped", "for 9 min"]);
    check(
        vec![old(), Vote { at: None, ..vote(2, "not_in_set") }],
        &["Problem not_in_set", "jailed"],
    );
    assert_one_finding(
        |all| all[0].validators[0].since = Some(60),
        &["Problem votes_stopped", "for 9 min"],
    );

    // One block every second or every six seconds, until 15 s ago.
    let paced = |interval: u64| {
        let at = |height: i64| Some(585_000 - interval * (30 - height.unsigned_abs()));
        (1..=30).map(|height| Vote { at: at(height), ..vote(height, "signed") }).collect()
    };
    check(paced(1000), &["Problem votes_stopped", "for 15 s"]);
    assert_findings(|_| {}, paced(6000), &[]);

    let denied = json!({ "reason": "height_jump", "text": "", "height": 9000, "round": 0, "step": 2, "at": 599 });
    assert_one_finding(
        |all| all[1].chains[0].last_denied = from(denied),
        &["Problem height_jump", "9000", "--chain-id c"],
    );
}

#[test]
fn signed_votes_absent_from_the_latest_blocks_are_a_problem() {
    let compared = |all: &mut Vec<Status>| all[0].chains[0].compared_height = Some(3);
    let votes = |first| {
        let verdicts = [first, "absent", "absent", "signed", "signed"];
        (1..).zip(verdicts).map(|(height, verdict)| vote(height, verdict)).collect()
    };
    assert_findings(compared, votes("signed"), &[]);
    assert_findings(compared, votes("absent"), &[&["Problem votes_missed"]]);
}

#[test]
fn refused_raw_bytes_name_the_setting() {
    let refused = |configured: &'static str| {
        move |all: &mut Vec<Status>| {
            for status in all.iter_mut() {
                status.chains[0].settings.insert("raw_bytes".into(), configured.into());
            }
            all[1].chains[0].raw_refusal = from(json!({ "form": "celestia", "text": "reason" }));
        }
    };

    let finding = "Warning raw_bytes_refused: chain c: cosigner 2";
    assert_one_finding(refused("\"off\""), &[finding, "reason", "set raw_bytes = \"celestia\""]);
    assert_one_finding(
        refused("\"celestia\""),
        &[finding, "check that every cosigner has raw_bytes"],
    );
}

#[test]
fn raw_bytes_refused_by_an_inactive_key_suggest_no_setting() {
    let mut all = healthy();
    all[1].chains[0].key_state = Some("handed_over".into());
    all[1].chains[0].raw_refusal = from(json!({ "form": "celestia", "text": "reason" }));
    let finding = chains::raw_refused(2, &all[1].chains[0]).unwrap().to_string();
    assert!(finding.contains("the key is handed over"), "{finding}");
    assert!(!finding.contains("raw_bytes ="), "{finding}");
}

#[test]
fn rpc_is_reported_silent_only_if_it_fails_for_every_cosigner() {
    let rpc = |silent: Option<&str>| {
        Some(RpcStatus {
            url: "http://n:1".into(),
            silent: silent.map(str::to_owned),
            ..RpcStatus::default()
        })
    };
    let with = |second| {
        move |all: &mut Vec<Status>| {
            (all[0].chains[0].rpc, all[1].chains[0].rpc) = (rpc(Some("refused")), rpc(second))
        }
    };

    assert_findings(with(None), vec![], &[]);
    assert_one_finding(
        with(Some("refused")),
        &["Warning rpc_silent", "http://n:1 are failing (refused)"],
    );
}

#[test]
fn finding_tracks_its_duration_and_missed_votes() {
    let mut timeline = Timeline::default();
    let mut at = |now: u64, is_offline: bool, votes: &[(i64, &str)]| {
        let mut all = healthy();
        if is_offline {
            lose_third(&mut all);
        }
        let votes = votes.iter().map(|(height, verdict)| vote(*height, verdict)).collect();
        let mut view = View { now: UnixMillis(now * 1000), ..view(all, votes) };
        timeline.update(&view);
        timeline.annotate(&mut view);
        view.findings
            .iter()
            .find(|finding| finding.code == Code::MemberAway)
            .map(|finding| format!("{}, {} missed", finding.age(now), finding.missed_votes))
    };

    assert_eq!(at(599, false, &[(1, "absent"), (2, "signed")]), None);
    assert_eq!(at(601, true, &[(1, "absent"), (2, "signed")]).unwrap(), "for 0 s, 0 missed");
    assert_eq!(at(609, true, &[(2, "signed"), (3, "absent")]).unwrap(), "for 8 s, 1 missed");
    assert_eq!(at(901, true, &[(7, "absent"), (8, "signed")]).unwrap(), "for 5 min, 2 missed");
    assert_eq!(at(902, false, &[(8, "signed")]), None);
    assert_eq!(at(903, true, &[(8, "signed")]).unwrap(), "for 0 s, 0 missed");
}

#[test]
fn votes_missed_before_startup_do_not_count_towards_a_finding() {
    let mut timeline = Timeline::default();
    let mut missed_at = |now: u64, votes: Vec<Vote>| {
        let mut all = healthy();
        lose_third(&mut all);
        let mut view = View { now: UnixMillis(now), ..view(all, votes) };
        timeline.update(&view);
        timeline.annotate(&mut view);
        view.findings.iter().find(|finding| finding.code == Code::MemberAway).unwrap().missed_votes
    };
    let timed = |height, verdict, at| Vote { at, ..vote(height, verdict) };

    assert_eq!(missed_at(600_000, Vec::new()), 0);
    let history = vec![
        timed(1, "absent", None),
        timed(2, "absent", Some(590_000)),
        timed(3, "signed", Some(591_000)),
        timed(4, "absent", Some(600_500)),
    ];
    assert_eq!(missed_at(601_000, history), 1);
}
