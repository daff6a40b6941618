//! Each finding is there exactly while something is wrong.

use serde_json::{Value, json};

use super::*;
use crate::history::Vote;
use crate::ops::status::{MemberStatus, RpcStatus, Status};
use crate::ops::view::tests::{status, view, vote};
use crate::types::{CertificatePin, MemberId, Refusal, UnixMillis};

fn from<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Three members with chains c and d; the first one has their validators.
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

fn told(view: &View) -> Vec<String> {
    view.findings.iter().map(|it| format!("{:?} {}: {it}", it.level, it.word)).collect()
}

/// This change makes exactly these findings: each begins with its first part, and has the others.
#[track_caller]
fn finds(change: impl FnOnce(&mut Vec<Status>), votes: Vec<Vote>, expected: &[&[&str]]) {
    let mut all = healthy();
    change(&mut all);
    let told = told(&view(all, votes));
    assert_eq!(told.len(), expected.len(), "{told:#?}");
    for (told, parts) in told.iter().zip(expected) {
        assert!(
            told.starts_with(parts[0]) && parts.iter().all(|it| told.contains(it)),
            "{parts:?}: {told}"
        );
    }
}

#[track_caller]
fn one(change: impl FnOnce(&mut Vec<Status>), parts: &[&str]) {
    finds(change, vec![], &[parts]);
}

/// Member 3 gives no answer, and has no link.
fn lose_third(all: &mut Vec<Status>) {
    all.pop();
    all.iter_mut().for_each(|it| it.members[2].connected = false);
}

fn refusal(peer: u64, refusal: Refusal) -> Option<crate::ops::RefusalStatus> {
    Some(refusal_status(MemberId::FIRST, MemberId::new(peer).unwrap(), "b:1", refusal))
}

#[test]
fn nothing_is_found_when_all_is_well_and_what_can_be_lost_is_a_fact() {
    finds(|_| {}, vec![vote(1, "signed"), vote(2, "nil"), vote(3, "forgotten")], &[]);
    let margin = |change: fn(&mut Status)| {
        let mut all = healthy();
        all.iter_mut().for_each(change);
        let view = view(all, vec![]);
        assert_eq!(told(&view), [""; 0]);
        view.own().unwrap().margin().unwrap()
    };
    assert_eq!(margin(|_| {}), "the cluster can lose 1 cosigner");
    assert_eq!(margin(|it| it.chains[1].threshold = 3), "no redundancy left");
    assert_eq!(margin(|it| it.chains[1].holders = vec![1, 2]), "no redundancy left");
    // Without validators it helps others, or waits for its go-live.
    margin(|it| it.validators.clear());
}

#[test]
fn every_reason_of_readyz_has_its_word() {
    type Change = fn(&mut Status);
    fn fence() -> Value {
        json!({ "needed": 2, "answered": [2], "missing": [{ "id": 3 }], "failed": false })
    }
    let table: [(Change, &str); 10] = [
        (|it| it.leader_id = None, "no_quorum\n"),
        (|it| it.cannot_sign = Some("why".into()), "below_threshold: why\n"),
        (
            |it| it.chains[1].key_fault = from(json!({ "cause": "pin", "text": "wrong" })),
            "key_unavailable pin: chain d: wrong\n",
        ),
        (|it| it.chains.iter_mut().for_each(|it| it.state_failed = true), "state_failed\n"),
        (
            |it| (it.fence, it.leader_id) = (from(fence()), None),
            "state_fenced: 1 of 2 responses received, waiting for cosigner 3; start any cosigner \
             that is offline\n",
        ),
        (|it| it.chains[0].ceiling = Some(1), "ceiling_reached\n"),
        (
            |it| it.validators.iter_mut().for_each(|it| it.state = "dialling".into()),
            "no_validator\n",
        ),
        (
            |it| it.chains[0].misfit = Some("it asks for x".into()),
            "validator_mismatch: it asks for x\n",
        ),
        (|it| (it.chains, it.get_key) = (vec![], Some("get one".into())), "no_key: get one\n"),
        (|it| it.chains[0].unable = Some("renew".into()), "former_share: chain c: renew\n"),
    ];
    for ((change, expected), reason) in table.into_iter().zip(NotReady::ALL) {
        let mut all = healthy();
        change(&mut all[0]);
        let view = view(all, vec![]);
        let own = view.own().unwrap();
        assert_eq!((own.ready, own.why_not_ready().as_str()), (false, expected));
        assert_eq!(own.not_ready, [reason.word()]);
        assert!(
            view.findings.iter().any(|it| it.word == reason.word() && it.is_reason_of(1)),
            "{reason}"
        );
    }
}

#[test]
fn what_all_say_is_a_problem_and_what_one_says_a_warning_with_its_name() {
    one(
        |all| all[1].chains[1].state_failed = true,
        &["Warning state_failed: cosigner 2: chain d: a watermark"],
    );
    let handed_over =
        |all: &mut Vec<Status>| all.iter_mut().for_each(|it| it.chains[1].ceiling = Some(1));
    one(
        handed_over,
        &["Problem ceiling_reached: chain d: ", "`cosigner begin --chain-id d --state-height H`"],
    );
    let misfit = |all: &mut Vec<Status>| {
        all.iter_mut()
            .for_each(|it| it.chains[0].misfit = Some("it asks for x, says member 2".into()));
    };
    one(misfit, &["Warning validator_mismatch", "(validator_mismatch): it asks for x"]);
    one(|all| drop(all.remove(0)), &["Problem not_alive"]);
}

#[test]
fn a_member_that_is_away_or_cannot_sign_is_named_once() {
    one(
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
    one(
        unable,
        &["Warning member_unable: chain d: cosigner 2 cannot sign, because it has none: get one"],
    );
    let left_out = |all: &mut Vec<Status>| {
        all[0].chains.pop();
        all[2].members[0].unable.insert("d".into(), "its settings lack it: add it".into());
    };
    one(left_out, &["Warning member_unable: chain d: cosigner 1 cannot sign"]);
    one(
        |all| all[1].members[2].connected = false,
        &["Warning members_apart: cosigners 2 and 3 are running but are not connected"],
    );
    one(
        |all| all[2].members[1].misbehaved = Some("it lies".into()),
        &["Warning member_misbehaves: cosigner 2", "it lies"],
    );
}

#[test]
fn a_link_that_is_refused_is_told_in_the_words_of_the_side_that_refuses() {
    let (pin, two) = (CertificatePin([7; 32]), MemberId::new(2).unwrap());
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
    for (why, word, says) in table {
        let refuse = |all: &mut Vec<Status>| {
            lose_third(all);
            all[0].members[2].refusal = refusal(3, why);
        };
        one(refuse, &[&format!("Warning {word}"), says]);
    }
}

#[test]
fn a_member_that_all_refuse_is_told_neither_to_start_them_nor_to_trust_its_disk() {
    let fence = json!({ "needed": 2, "answered": [], "missing": [{ "id": 2 }, { "id": 3 }], "failed": false });
    let change =
        json!({ "fence": fence, "cannot_sign": "start them, or see `cosigner state trust-disk`" });
    let mut own = status(1, &[1], &change);
    own.members[1].refusal = refusal(2, Refusal::FormerThere);
    own.members[2].refusal = refusal(3, Refusal::FormerThere);
    let view = view(vec![own], vec![]);
    let said = view.own().unwrap().why_not_ready() + &told(&view).concat();
    assert!(
        said.contains("certificate renew")
            && !said.contains("trust-disk")
            && !said.contains("start"),
        "{said}"
    );
}

#[test]
fn what_is_wrong_with_the_machine_of_any_member_is_found_here() {
    one(
        |all| all[2].disk_free_bytes = Some(5 << 20),
        &["Warning disk_space: the disk of cosigner 3 has only 5 MiB"],
    );
    one(
        |all| all[0].members[1].clock_ahead_ms = Some(-61_000),
        &["Warning clock_differs", "cosigner 2 is 61 s behind"],
    );
    one(
        |all| all[1].raft_failed = Some("full".into()),
        &["Warning raft_stopped", "cosigner 2 (full)"],
    );
    one(
        |all| all[1].peer_id = Some("q".into()),
        &["Warning identity_differs: identity.json of cosigner 2"],
    );
    let differs = |all: &mut Vec<Status>| {
        drop(all[2].chains[1].settings.insert("privval_version".into(), "v2".into()))
    };
    one(
        differs,
        &["Warning settings_differ: chain d", "cosigner 3", "privval_version = v2 there, v1 here"],
    );
    finds(|all| all[2].chains[1].settings.clear(), vec![], &[]);
    let restored = |all: &mut Vec<Status>| {
        let fourth = MemberStatus { id: 4, ..all[1].members[0].clone() };
        all[1].members.push(fourth);
        all[1].members_edition = Some(2);
    };
    one(
        restored,
        &[
            "Warning earlier_list",
            "cosigner 4 has left since then",
            "on cosigner 2, run `cosigner member remove 4`",
        ],
    );
}

#[test]
fn a_chain_without_its_validator_is_found_beside_one_that_has_it() {
    let away = |it: &mut Status| it.validators[1].state = "dialling".into();
    one(
        |all| all.iter_mut().for_each(away),
        &["Problem validator_away: chain d: the node at noise://d"],
    );
    one(|all| away(&mut all[2]), &["Warning validator_away: cosigner 3: chain d"]);
    let none = |all: &mut Vec<Status>| all.iter_mut().for_each(|it| it.validators.truncate(1));
    one(none, &["Problem validator_away: chain d: no cosigner has a [[validator]]"]);
}

#[test]
fn votes_that_are_missed_denied_or_not_asked_for_are_found() {
    let of = |votes, parts: &[&str]| finds(|_| {}, votes, &[parts]);
    let gap = vec![vote(1, "signed"), vote(2, "never_asked"), vote(3, "signed")];
    of(
        gap,
        &["Warning votes_missed", "1 of the last 3 votes", "`cosigner explain 2 --chain-id c`"],
    );
    of(vec![vote(1, "signed"), vote(2, "no_quorum")], &["Problem votes_missed"]);
    let old = || Vote { at: Some(1), ..vote(1, "signed") };
    of(vec![old()], &["Problem votes_stopped", "for 9 min"]);
    of(vec![old(), Vote { at: None, ..vote(2, "not_in_set") }], &["Problem not_in_set", "jailed"]);
    one(|all| all[0].validators[0].since = Some(60), &["Problem votes_stopped", "for 9 min"]);
    // A block each second, or each six seconds, until 15 s ago.
    let paced = |apart: u64| {
        let at = |height: i64| Some(585_000 - apart * (30 - height.unsigned_abs()));
        (1..=30).map(|height| Vote { at: at(height), ..vote(height, "signed") }).collect()
    };
    of(paced(1000), &["Problem votes_stopped", "for 15 s"]);
    finds(|_| {}, paced(6000), &[]);
    let denied = json!({ "reason": "height_jump", "text": "", "height": 9000, "round": 0, "step": 2, "at": 599 });
    one(
        |all| all[1].chains[0].last_denied = from(denied),
        &["Problem height_jump", "9000", "--chain-id c"],
    );
}

#[test]
fn votes_that_are_signed_but_absent_from_the_newest_blocks_are_a_problem() {
    let compared = |all: &mut Vec<Status>| all[0].chains[0].compared_height = Some(3);
    let votes = |first| {
        let verdicts = [first, "absent", "absent", "signed", "signed"];
        (1..).zip(verdicts).map(|(height, verdict)| vote(height, verdict)).collect()
    };
    finds(compared, votes("signed"), &[&["Warning votes_missed"]]);
    finds(compared, votes("absent"), &[&["Problem votes_missed"]]);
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
    one(refused("\"off\""), &[finding, "reason", "set raw_bytes = \"celestia\""]);
    one(refused("\"celestia\""), &[finding, "check that every cosigner has raw_bytes"]);
}

#[test]
fn raw_bytes_that_an_inactive_key_refuses_name_no_setting() {
    let mut all = healthy();
    all[1].chains[0].key_state = Some("handed_over".into());
    all[1].chains[0].raw_refusal = from(json!({ "form": "celestia", "text": "reason" }));
    let finding = chains::raw_refused(2, &all[1].chains[0]).unwrap().to_string();
    assert!(finding.contains("the key is handed over"), "{finding}");
    assert!(!finding.contains("raw_bytes ="), "{finding}");
}

#[test]
fn an_rpc_is_silent_when_it_has_told_none_of_the_members_that_have_it() {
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
    finds(with(None), vec![], &[]);
    one(with(Some("refused")), &["Warning rpc_silent", "http://n:1 are failing (refused)"]);
}

#[test]
fn a_finding_knows_since_when_it_lasts_and_how_many_votes_were_missed_since() {
    let mut timeline = Timeline::default();
    let mut at = |now: u64, is_away: bool, votes: &[(i64, &str)]| {
        let mut all = healthy();
        if is_away {
            lose_third(&mut all);
        }
        let votes = votes.iter().map(|(height, verdict)| vote(*height, verdict)).collect();
        let mut view = View { now: UnixMillis(now * 1000), ..view(all, votes) };
        timeline.note(&view);
        timeline.date(&mut view);
        view.findings.iter().find(|it| it.word == "member_away").map(|it| it.age(now))
    };
    assert_eq!(at(599, false, &[(1, "absent"), (2, "signed")]), None);
    assert_eq!(at(601, true, &[(1, "absent"), (2, "signed")]).unwrap(), "for 0 s");
    assert_eq!(
        at(609, true, &[(2, "signed"), (3, "absent")]).unwrap(),
        "for 8 s, 1 vote missed in that time"
    );
    assert_eq!(
        at(901, true, &[(7, "absent"), (8, "signed")]).unwrap(),
        "for 5 min, 2 votes missed in that time"
    );
    assert_eq!(at(902, false, &[(8, "signed")]), None);
    assert_eq!(at(903, true, &[(8, "signed")]).unwrap(), "for 0 s");
}

#[test]
fn votes_that_were_missed_before_the_start_do_not_count_for_a_finding() {
    let mut timeline = Timeline::default();
    let mut missed_at = |now: u64, votes: Vec<Vote>| {
        let mut all = healthy();
        lose_third(&mut all);
        let mut view = View { now: UnixMillis(now), ..view(all, votes) };
        timeline.note(&view);
        timeline.date(&mut view);
        view.findings.iter().find(|finding| finding.word == "member_away").unwrap().missed_votes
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
