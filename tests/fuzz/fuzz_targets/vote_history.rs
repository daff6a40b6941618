//! Fuzzes the vote history: its file, and the histories and reports that peers send. A restored
//! history must round-trip. `explain` and the list of recent votes must cope with any events, and a
//! peer's text must reach the terminal without control characters.

use std::collections::BTreeMap;

use cosigner::types::{ChainId, MemberId, UnixMillis};
use cosigner_daemon::fuzz::{fuzz_history_answer, recent_votes};
use cosigner_engine::history::{
    Blocks, History, HistoryQuery, HistoryResponse, LiveReport, MemberHistory, explain, missed,
};
use prost::Message as _;

const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

/// Limits the time that one input takes.
const MAX_EXPLAINED_HEIGHTS: usize = 4;

/// The list of recent votes is short, whatever heights a peer reports.
const MAX_RECENT_VOTES: usize = 100;

fn chain() -> ChainId {
    ChainId::new("c").unwrap()
}

/// Returns the texts that `cosigner explain` would print for the heights around the first events.
fn explanations(members: &[MemberHistory], blocks: &Blocks) -> Vec<String> {
    let gaps = missed(members, blocks).gaps;
    assert!(gaps.iter().all(|gap| gap.from <= gap.to));
    assert!(gaps.windows(2).all(|pair| pair[0].to < pair[1].from));

    let events = members.iter().flat_map(|member| match &member.part {
        HistoryResponse::Remembered(recorded) => recorded.events.as_slice(),
        HistoryResponse::Unreachable { .. } => &[],
    });
    let positions = events.take(MAX_EXPLAINED_HEIGHTS).flat_map(|event| {
        [(event.height, Some(event.round)), (event.height.saturating_add(1), None)]
    });
    // The command accepts only valid heights.
    let positions = positions.filter(|(height, _)| *height > 0);
    positions
        .map(|(height, round)| explain("c".to_owned(), height, round, members.into(), blocks).text)
        .collect()
}

fn check_file(file: &[u8]) {
    let history = History::new([&chain()], NOW, &[file.to_vec()]);
    let saved = history.to_bytes(true);
    assert_eq!(History::new([&chain()], NOW, std::slice::from_ref(&saved)).to_bytes(true), saved);

    let query = HistoryQuery { chain: "c".to_owned(), to: i64::MAX, ..HistoryQuery::default() };
    let part = HistoryResponse::Remembered(history.answer(&query));
    explanations(&[MemberHistory { member: 1, part }], &history.blocks(&chain()));
    history.written_above(&chain(), None);
}

fn check_answers(answers: &[u8]) {
    let member =
        |(member, answer)| MemberHistory { member, part: fuzz_history_answer(answer, 0, i64::MAX) };
    let members: Vec<_> = (1..=3).zip(answers.split(|byte| *byte == b'|')).map(member).collect();
    for text in explanations(&members, &Blocks::default()) {
        assert!(!text.chars().any(char::is_control), "{text:?}");
    }
}

fn check_report(encoded: &[u8]) {
    let Ok(report) = LiveReport::decode(encoded) else { return };
    let mut completed = report.recent(NOW);
    completed.complete(report);

    let [me, peer] = [1, 2].map(|id| MemberId::new(id).unwrap());
    let history = History::new([&chain()], NOW, &[]);
    let votes = recent_votes(me, &history, &BTreeMap::from([(peer, Ok(completed))]));
    assert!(votes["c"].len() <= MAX_RECENT_VOTES);
}

/// The first byte selects what the rest is: the file (`f`), the histories of up to three cosigners,
/// which `|` separates (`a`), or a peer's report of its newest votes (`r`).
pub fn run(input: &[u8]) {
    match input.split_first() {
        Some((b'f', file)) => check_file(file),
        Some((b'a', answers)) => check_answers(answers),
        Some((b'r', report)) => check_report(report),
        _ => {}
    }
}
