//! Checks the diagnosis as a whole, with 20 chains: the order of causes, merging, readiness around
//! stopped chains, and the safety of the advice.

use std::sync::Arc;

use cosigner_engine::code::in_words;
use cosigner_net::node::NodeFault;
use serde_json::json;

use super::{from, lose_third, readyz, view};
use crate::findings::{Code, FindingGroup, Level, Stop, derive_findings, group};
use crate::overview::{headline, overview};
use crate::status::{ChainStatus, ConnectionStatus, NodeState, Status};
use crate::view::View;
use crate::view::tests::vote;

const CHAINS: usize = 20;

/// Three cosigners that sign for c-0 to c-19, at height 50.
fn healthy() -> Vec<Status> {
    let mut all = super::healthy();
    for status in &mut all {
        let ids = || (0..CHAINS).map(|number| format!("c-{number}"));
        let mut chain = status.chains[0].clone();
        chain.watermark = from(json!({ "height": 50, "round": 0, "step": 3 }));
        let node = status.validators[0].clone();
        status.chains = ids().map(|id| ChainStatus { id, ..chain.clone() }).collect();
        status.validators =
            ids().map(|chain_id| ConnectionStatus { chain_id, ..node.clone() }).collect();
    }
    all
}

/// The view of cosigner 1. The first `failing` chains have just missed five votes.
fn diagnose(all: Vec<Status>, failing: usize) -> View {
    let mut view = view(all, vec![]);
    let missed = || (51..56).map(|height| vote(height, "never_asked")).collect();
    view.votes = Arc::new((0..failing).map(|number| (format!("c-{number}"), missed())).collect());
    derive_findings(&mut view);
    view
}

/// Each group as `Level cause(member) < symptom, symptom`.
fn outline(view: &View) -> Vec<String> {
    let line = |FindingGroup { cause, symptoms, .. }: FindingGroup| {
        let member = cause.member.map(|member| format!("({member})")).unwrap_or_default();
        let symptoms: Vec<String> = symptoms.iter().map(|found| found.code.to_string()).collect();
        let line = format!("{:?} {}{member} < {}", cause.level, cause.code, symptoms.join(", "));
        line.trim_end_matches(" < ").to_owned()
    };
    group(&view.findings).into_iter().map(line).collect()
}

fn on_first_chain(all: &mut [Status], change: impl Fn(&mut ChainStatus)) {
    all.iter_mut().for_each(|status| change(&mut status.chains[0]));
}

fn drop_first_chain(status: &mut Status) {
    status.chains.remove(0);
    status.validators.remove(0);
}

type Change = fn(&mut ChainStatus);

/// The ways to stop a chain on purpose.
fn stops() -> [(Stop, Change); 4] {
    [
        (Stop::Paused, |chain| (chain.ceiling, chain.pause_approved) = (Some(50), true)),
        (Stop::Staged, |chain| chain.key_state = Some("staged".into())),
        (Stop::HandedOver, |chain| chain.key_state = Some("handed_over".into())),
        (Stop::Suspended, |chain| chain.suspended_height = Some(50)),
    ]
}

#[test]
fn outage_is_one_finding_that_names_the_offline_cosigner() {
    let mut all = healthy();
    lose_third(&mut all);
    let fence = json!({ "needed": 2, "answered": [1], "missing": [{ "id": 3 }], "failed": false });
    all[1].recovery = from(fence);
    for status in &mut all {
        status.members[1].proven = Some(false);
        status.cannot_sign = Some("too few".into());
    }

    let view = diagnose(all, CHAINS);
    assert_eq!(
        outline(&view),
        ["Problem member_away(3) < below_threshold, votes_missed, state_fenced"]
    );
    assert_eq!((&view.findings[0].code, view.findings.len()), (&Code::MemberAway, 3 + CHAINS));

    let symptom = &group(&view.findings)[0].symptoms[1];
    assert_eq!(symptom.text, "20 chains (c-0, c-1, c-2 and 17 more): votes are being missed");
    assert!(symptom.remedy.contains("`cosigner explain 55 --chain-id c-0`"), "{symptom}");
    assert!(overview(&view).iter().all(|row| row.causes == ["member_away"]));
}

#[test]
fn fault_on_one_chain_explains_and_marks_no_other() {
    let mut all = healthy();
    lose_third(&mut all);
    all[1].chains[0].unable = Some("it is stale: reshare".into());
    all[0].members[1].unable.insert("c-0".into(), "it is stale: reshare".into());
    all.iter_mut().for_each(|status| status.cannot_sign = Some("too few".into()));

    let view = diagnose(all, 2);
    let expected = [
        "Problem member_away(3) < below_threshold, votes_missed",
        "Problem member_unable(2)",
        "Problem votes_missed",
    ];
    assert_eq!(outline(&view), expected);
    assert_eq!(
        headline(&view.findings, &overview(&view)),
        "The validator is not voting on 2 of 20 chains"
    );
}

#[test]
fn offline_cosigner_does_not_explain_an_unreachable_node() {
    let mut all = healthy();
    lose_third(&mut all);
    all.iter_mut().for_each(|status| status.validators[0].state = NodeState::Dialling);

    let expected = ["Problem validator_away < votes_missed", "Warning member_away(3)"];
    assert_eq!(outline(&diagnose(all, 1)), expected);
}

#[test]
fn chain_stopped_on_purpose_leaves_everyone_ready_and_needs_no_node() {
    for (stop, change) in stops() {
        let mut all = healthy();
        on_first_chain(&mut all, change);
        all.iter_mut().for_each(|status| status.validators[0].state = NodeState::Dialling);
        // The third cosigner did not take part in the last vote.
        all[2].chains[0].watermark = from(json!({ "height": 49, "round": 0, "step": 3 }));

        let view = diagnose(all, 1);
        assert!(view.statuses().all(|status| status.ready), "{stop}");
        let [finding] = view.findings.as_slice() else { panic!("{:#?}", view.findings) };
        assert!(finding.text.contains(&in_words(&stop)), "{finding}");
        assert!(finding.remedy.contains("--chain-id c-0") || stop == Stop::Staged, "{finding}");
        assert_eq!(finding.level == Level::Problem, stop == Stop::Suspended);
        assert_eq!(view.own().unwrap().margin().unwrap(), "the cluster can lose 1 cosigner");
    }
}

#[test]
fn pause_whose_approval_too_few_cosigners_hold_is_a_problem() {
    let diagnose_with = |change: fn(&mut [Status])| {
        let mut all = healthy();
        on_first_chain(&mut all, |chain| chain.ceiling = Some(50));
        change(&mut all);
        let view = diagnose(all, 1);
        assert!(view.statuses().all(|status| status.ready));
        (view.own().unwrap().chains[0].stopped.clone().unwrap(), view.findings[0].clone())
    };

    let (stop, finding) = diagnose_with(|_| {});
    assert_eq!((stop, finding.level), (Stop::UnapprovedPause, Level::Problem));
    assert!(finding.remedy.contains(", run `cosigner chain pause --chain-id c-0`"), "{finding}");

    let (_, finding) = diagnose_with(|all| all[0].version = "0.4.0".into());
    assert!(finding.remedy.contains("finish the upgrade, then run"), "{finding}");

    // The other two may have resumed, and have been restored since.
    let (stop, _) = diagnose_with(|all| all[2].chains[0].pause_approved = true);
    assert_eq!(stop, Stop::UnapprovedPause);

    let (stop, finding) =
        diagnose_with(|all| on_first_chain(&mut all[1..], |chain| chain.pause_approved = true));
    assert_eq!((stop, finding.level), (Stop::Paused, Level::Warning));
}

#[test]
fn cosigner_that_has_stopped_alone_is_not_ready() {
    for (stop, change) in stops() {
        let mut all = healthy();
        change(&mut all[0].chains[0]);

        let view = diagnose(all, 0);
        let ready: Vec<bool> = view.statuses().map(|status| status.ready).collect();
        assert_eq!(ready, [false, true, true], "{stop}");
        assert_eq!(view.own().unwrap().margin().unwrap(), "no redundancy left");
    }
}

#[test]
fn cosigner_without_a_share_is_not_ready_unless_the_chain_is_being_removed() {
    let inventory = |chains: usize| {
        let key = |number| (format!("c-{number}"), json!({ "key_id": "k", "generation": 1 }));
        let keys: serde_json::Map<_, _> = (0..chains).map(key).collect();
        from(json!({ "members": {}, "keys": keys }))
    };
    let mut all = healthy();
    for peer in &mut all[1..] {
        peer.inventory = inventory(CHAINS);
        let lacking = peer.chains[1..].iter().map(|chain| (chain.id.clone(), "none".to_owned()));
        peer.members[0].unable = lacking.collect();
    }
    all[0].inventory = inventory(1);
    all[0].chains.truncate(1);
    all[0].validators.truncate(1);

    let view = diagnose(all, 0);
    let own = view.own().unwrap();
    assert_eq!(readyz(own), "share_missing: 19 chains (c-1, c-10, c-11 and 16 more): none\n");
    assert_eq!(own.margin(), None);
    assert_eq!(outline(&view), ["Warning home_obsolete(1) < member_unable"]);

    for removed_on in 1..=2 {
        let mut all = healthy();
        all.iter_mut().for_each(|status| status.inventory = inventory(CHAINS));
        all[..removed_on].iter_mut().for_each(drop_first_chain);
        assert!(diagnose(all, 0).statuses().all(|status| status.ready));
    }
}

#[test]
fn cosigner_is_not_ready_before_it_has_asked_its_peers() {
    let mut view = View { has_asked_peers: false, ..diagnose(healthy(), 0) };
    derive_findings(&mut view);
    assert_eq!(view.own().unwrap().not_ready, [Code::BelowThreshold]);
}

#[test]
fn leftover_of_a_removed_chain_is_the_only_finding_about_it() {
    let mut all = healthy();
    all[1..].iter_mut().for_each(drop_first_chain);
    all[0].chains[0].key_state = Some("handed_over".into());
    for peer in &mut all[0].members[1..] {
        peer.unable.insert("c-0".into(), "it is not serving it: add it".into());
    }

    let view = diagnose(all, 1);
    assert!(view.statuses().all(|status| status.ready));
    assert_eq!(outline(&view), ["Warning settings_differ(1)"]);
    assert!(view.findings[0].remedy.contains("`cosigner chain remove --chain-id c-0`"));
}

#[test]
fn advice_to_start_anything_has_a_precondition_if_another_signer_may_have_the_key() {
    let advice = |change: Change| {
        let mut all = healthy();
        all.truncate(1);
        all[0].members[1..].iter_mut().for_each(|peer| peer.connected = false);
        all[0].cannot_sign = Some("start them".into());
        all[0].validators[0].state = NodeState::Dialling;
        change(&mut all[0].chains[0]);

        let view = diagnose(all, 0);
        let lines = view.own().unwrap().not_ready_lines.iter().map(|line| line.text.clone());
        let all = view.findings.iter().map(|finding| finding.remedy.clone()).chain(lines);
        all.filter(|text| text.contains("start it") || text.contains("start them")).collect()
    };
    let is_guarded = |text: &String| text.contains("no other signer is using the key of chain c-0");

    let plain: Vec<String> = advice(|_| {});
    assert!(plain.len() > 3 && !plain.iter().any(is_guarded), "{plain:#?}");

    let contested: Change = |chain| chain.chain_check.unexplained_height = Some(51);
    let stopped = stops().into_iter().filter(|(stop, _)| *stop != Stop::Staged);
    for change in stopped.map(|(_, change)| change).chain([contested]) {
        let texts = advice(change);
        assert!(texts.len() > 2 && texts.iter().all(is_guarded), "{texts:#?}");
    }
}

#[test]
fn reason_from_a_newer_release_becomes_a_finding() {
    let mut all = healthy();
    all[1].not_ready = vec!["from_the_future".into()];
    let view = diagnose(all, 0);
    assert_eq!(outline(&view), ["Warning not_ready(2)"]);
    assert!(view.findings[0].text.contains("from_the_future"));
}

#[test]
fn only_cosigner_without_a_backup_is_named() {
    let with = |backups: [bool; 3]| {
        let mut all = healthy();
        all.iter_mut().zip(backups).for_each(|(status, has)| status.has_backup = Some(has));
        outline(&diagnose(all, 0))
    };
    assert_eq!(with([true, true, false]), ["Warning backup_obsolete(3)"]);
    assert_eq!([with([false; 3]), with([true, false, false])], [[""; 0]; 2]);
}

#[test]
fn merged_advice_to_start_nodes_never_covers_a_contested_chain() {
    let mut all = healthy();
    for status in &mut all {
        status.validators[..3].iter_mut().for_each(|node| node.state = NodeState::Dialling);
    }
    all[0].chains[2].chain_check.foreign_height = Some(50);

    let groups = group(&diagnose(all, 0).findings);
    let nodes = groups.iter().filter(|group| group.cause.code == Code::ValidatorAway);
    let guarded: Vec<bool> = nodes.map(|group| group.cause.remedy.starts_with("FIRST")).collect();
    assert_eq!(guarded, [false, true]);
}

#[test]
fn offline_cosigner_is_the_cause_if_another_has_paused_alone() {
    let mut all = healthy();
    lose_third(&mut all);
    all[1].chains[0].ceiling = Some(50);

    let view = diagnose(all, 1);
    assert_eq!(outline(&view)[0], "Problem member_away(3) < below_threshold, votes_missed");
    assert!(view.findings[0].remedy.starts_with("FIRST"), "{}", view.findings[0]);
}

#[test]
fn stale_cosigner_with_one_peer_does_not_blame_that_peer() {
    let mut all = healthy();
    lose_third(&mut all);
    for (status, generation) in all.iter_mut().zip([1, 2]) {
        let keys = json!({ "c-0": { "key_id": "k", "generation": generation } });
        status.inventory = from(json!({ "members": {}, "keys": keys }));
        let other = usize::from(2 - status.node_id);
        status.members[other].unable.insert("c-0".into(), "it is stale: reshare".into());
    }

    let view = diagnose(all, 0);
    assert_eq!(
        outline(&view),
        ["Problem member_away(3) < below_threshold", "Problem former_share(1)"]
    );
    assert_eq!(view.own().unwrap().not_ready, [Code::FormerShare]);
}

#[test]
fn own_vote_in_an_outage_raises_no_suspicion_of_another_signer() {
    let suspects = |responding: usize, height: i64, round: i32| {
        let mut all = healthy();
        all.truncate(responding);
        for status in &mut all {
            status.members[responding..].iter_mut().for_each(|peer| peer.connected = false);
            status.chains[0].watermark = from(json!({ "height": 50, "round": round, "step": 3 }));
        }
        all[0].chains[0].chain_check.unexplained_height = Some(height);
        all[0].chains[0].chain_check.is_answer_overdue = responding > 1;
        let remedies = diagnose(all, 0).findings.into_iter().map(|finding| finding.remedy);
        remedies
            .filter(|it| it.contains("other signer") && !it.starts_with("if the missing"))
            .count()
    };

    assert_eq!(suspects(2, 50, 0), 0, "the watermark covers the vote");
    assert_eq!(suspects(1, 60, 0), 0, "this cosigner is cut off from two that can sign");
    assert_eq!(suspects(2, 51, 0), 2, "the one missing cosigner cannot have signed alone");
    assert_eq!(suspects(2, 50, i32::MAX), 2, "a raised watermark is no signature");
}

fn break_relays(all: &mut [Status], chains: usize, fault: &NodeFault) {
    for node in all.iter_mut().flat_map(|status| &mut status.validators[..chains]) {
        (node.state, node.connected) = (NodeState::Dialling, false);
        (node.fault, node.is_relay) = (Some(fault.clone()), Some(true));
    }
}

#[test]
fn each_fault_of_a_relay_is_one_cause_with_its_own_remedy() {
    for (fault, code, remedy) in [
        (NodeFault::NotListening, "relay_away", "start the relay"),
        (NodeFault::Unreachable, "relay_away", "check the firewall and the relay's machine"),
        (NodeFault::OtherIdentity, "handshake_refused", "compare the address"),
        (NodeFault::IdentityRefused, "handshake_refused", "--chain-id c-0 --signer p`"),
        (NodeFault::RelayWithoutNode, "relay_without_node", "priv_validator_laddr"),
        (NodeFault::OtherChain, "validator_mismatch", "correct the address"),
    ] {
        for (chains, symptom) in [(2, "validator_away"), (CHAINS, "no_validator")] {
            let mut all = healthy();
            break_relays(&mut all, chains, &fault);
            let view = diagnose(all, chains);
            assert_eq!(outline(&view), [format!("Problem {code} < {symptom}, votes_missed")]);
            assert!(view.findings[0].remedy.contains(remedy), "{}", view.findings[0]);
        }
    }
}

#[test]
fn advice_to_start_a_relay_has_a_precondition_on_a_contested_chain() {
    let mut all = healthy();
    break_relays(&mut all, 1, &NodeFault::NotListening);
    all[0].chains[0].chain_check.foreign_height = Some(50);
    let finding = diagnose(all, 0).findings.into_iter().find(|it| it.code == Code::RelayAway);
    assert!(finding.unwrap().remedy.starts_with("FIRST"));
}

#[test]
fn firewall_before_one_cosigner_is_a_warning_that_names_it() {
    let mut all = healthy();
    break_relays(&mut all[2..], 1, &NodeFault::Unreachable);
    assert_eq!(outline(&diagnose(all, 0)), ["Warning relay_away(3) < validator_away"]);
}

#[test]
fn wrong_chain_is_forgotten_once_a_peer_serves_that_address() {
    let mut all = healthy();
    all[2].validators[0].fault = Some(NodeFault::OtherChain);
    assert_eq!(outline(&diagnose(all, 0)), [""; 0]);
}

#[test]
fn node_that_uses_no_cosigner_never_reads_as_healthy() {
    let after = |seconds| {
        let mut all = healthy();
        for node in all.iter_mut().map(|status| &mut status.validators[0]) {
            (node.state, node.connected, node.state_seconds) = (NodeState::Waiting, false, seconds);
        }
        diagnose(all, 0)
    };

    let view = after(1);
    assert_eq!(headline(&view.findings, &overview(&view)), "Signing on only 19 of 20 chains");
    assert_eq!(outline(&after(30)), ["Problem node_occupied"]);
}

#[test]
fn lagging_node_is_named_as_the_cause_of_missed_votes() {
    let at_height = |height, failing| {
        let mut all = healthy();
        all[0].validators[0].height = Some(50);
        all[0].chains[0].compared_height = Some(height);
        diagnose(all, failing)
    };

    assert_eq!(outline(&at_height(60, 0)), [""; 0]);
    let view = at_height(90, 1);
    assert_eq!(outline(&view), ["Problem node_behind < votes_missed"]);
    assert!(view.findings[0].text.contains("the node at noise://c is 40 blocks behind"));
}

#[test]
fn printed_commands_quote_the_chain_id() {
    for (_, change) in stops().into_iter().filter(|(stop, _)| *stop != Stop::Staged) {
        let mut all = healthy();
        on_first_chain(&mut all, change);
        on_first_chain(&mut all, |chain| chain.id = "a $b".into());
        let remedy = &diagnose(all, 0).findings[0].remedy;
        assert!(remedy.contains("--chain-id 'a $b'") && !remedy.contains("-id a"), "{remedy}");
    }
}
