//! `explain`: prints the recorded history of a height, or the heights with a missing precommit.

use std::fmt::Write as _;

use cosigner_engine::code::in_words;
use cosigner_engine::history::{
    EventKind, Explanation, Gap, HeightRange, HistoryResponse, MissedVotes, VoteVerdict,
};
use cosigner_home::Home;

use crate::cli::Failure;
use crate::cli::common::running::{RunningArgs, StatusClient};
use crate::fs::shell_quote;

/// Explain why a vote was signed, late or missing
///
/// Prints a verdict for the height, then the events that each reachable cosigner recorded. Each
/// cosigner keeps its last 10,000 votes. Times are in UTC, from each cosigner's own clock. Queries
/// the running cosigner at its [ops] listen address.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner explain 21903455
  cosigner explain 21903455/1 --chain-id cosmoshub-4    round 1 only
  cosigner explain --missed                             heights without a precommit")]
pub(in crate::cli) struct Args {
    /// Explain this height, or one round of it
    #[arg(value_name = "HEIGHT[/ROUND]", value_parser = parse_height_round, required_unless_present = "missed")]
    place: Option<HeightRound>,
    /// List the heights with a missing precommit
    ///
    /// If the chain has `rpc`, the list is based on its blocks. Otherwise it shows the gaps between
    /// signed heights.
    #[arg(long, conflicts_with = "place")]
    missed: bool,
    /// Explain this chain only (required with --json if there are several chains)
    #[arg(long, value_name = "ID")]
    chain_id: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    running: RunningArgs,
}

/// A height and an optional round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HeightRound(i64, Option<i32>);

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let running = StatusClient::new(home, &args.running)?;
    if args.json || args.chain_id.is_some() {
        return crate::cli::print(&report(&running, args, args.chain_id.as_deref())?);
    }

    let chains = running.status()?.chains;
    if let [_] | [] = chains.as_slice() {
        return crate::cli::print(&report(&running, args, None)?);
    }

    for chain in &chains {
        let report = report(&running, args, Some(&chain.id))?;
        // An explanation already starts with its chain ID, so only `--missed` needs a title.
        let title = if args.missed { format!("{}:\n", chain.id) } else { String::new() };
        crate::cli::print(&format!("{title}{report}\n"))?;
    }
    Ok(())
}

/// Queries the running cosigner about `chain`, or about its only chain, and formats the reply.
fn report(running: &StatusClient, args: &Args, chain: Option<&str>) -> Result<String, Failure> {
    let flag = chain
        .map(|chain| format!(" --chain-id {chain}", chain = shell_quote(&chain)))
        .unwrap_or_default();
    let chain = chain.map(|chain| format!("&chain_id={chain}")).unwrap_or_default();
    Ok(match args.place {
        Some(HeightRound(height, round)) => {
            let round = round.map(|round| format!("&round={round}")).unwrap_or_default();
            let text = running.get(&format!("/explain?height={height}{round}{chain}"))?;
            if args.json { text + "\n" } else { format_explanation(&running.parse(&text)?) }
        }
        None => {
            let text = running.get(&format!("/missed?{}", chain.trim_start_matches('&')))?;
            if args.json { text + "\n" } else { format_missed(&running.parse(&text)?, &flag) }
        }
    })
}

/// Parses `HEIGHT` or `HEIGHT/ROUND` for clap.
fn parse_height_round(text: &str) -> Result<HeightRound, String> {
    let (height, round) = match text.split_once('/') {
        Some((height, round)) => (height, Some(round)),
        None => (text, None),
    };
    let invalid = || "expected HEIGHT or HEIGHT/ROUND, such as 21903455 or 21903455/1";
    let height = height.parse().ok().filter(|height| *height > 0).ok_or_else(invalid)?;
    let round = round.map(|round| round.parse::<u16>().map_err(|_| invalid())).transpose()?;
    Ok(HeightRound(height, round.map(i32::from)))
}

fn format_missed(missed: &MissedVotes, chain_flag: &str) -> String {
    let MissedVotes { since, gaps, no_answer, compared, .. } = missed;
    let mut text = String::new();
    for Gap { from, to, verdict, outcome } in gaps {
        let heights = heights(&HeightRange { from: *from, to: *to });
        // An older release reports only the outcome.
        let verdict = verdict.as_ref().map(in_words).or_else(|| outcome.clone());
        let verdict = verdict.unwrap_or_else(|| in_words(&VoteVerdict::NeverAsked));
        // Writing to a String does not fail.
        let _ = writeln!(text, "{heights}  {verdict}");
    }

    let _ = match gaps.last() {
        None => writeln!(text, "no missed precommits since height {since}"),
        Some(Gap { from, .. }) => writeln!(
            text,
            "the list starts at height {since}. For details, run `cosigner explain \
             {from}{chain_flag}`"
        ),
    };

    if let Some(compared) = compared {
        let _ = writeln!(text, "heights compared with blocks: {}", heights(compared));
    }
    for (label, ranges) in [
        ("in the block as nil votes", &missed.nil),
        ("not in the validator set", &missed.not_in_set),
        ("unknown, because they were pruned or could not be read", &missed.unknown),
    ] {
        if !ranges.is_empty() {
            let _ = writeln!(
                text,
                "{label}: {}",
                ranges.iter().map(heights).collect::<Vec<_>>().join(", ")
            );
        }
    }

    for member in no_answer {
        let _ = writeln!(
            text,
            "cosigner {member} did not respond and may have signed more \
                                heights"
        );
    }
    text + &remedy(no_answer)
}

fn heights(HeightRange { from, to }: &HeightRange) -> String {
    if from == to { from.to_string() } else { format!("{from} to {to}") }
}

/// The advice for members that did not respond.
fn remedy(unresponsive: &[u16]) -> String {
    unresponsive.iter().fold(String::new(), |text, member| {
        text + &format!(
            "cosigner {member} is offline or unreachable. Run `cosigner status` to see what to do\n"
        )
    })
}

/// Formats the verdict, then all events sorted by their timestamps.
fn format_explanation(explanation: &Explanation) -> String {
    let Explanation { chain_id, height, verdict, text, members, .. } = explanation;
    let mut output = format!("{chain_id} {height}: {}\n{text}\n", in_words(verdict));

    let mut lines = Vec::new();
    let mut unresponsive = Vec::new();
    for member in members {
        match &member.part {
            HistoryResponse::Remembered(remembered) => {
                for event in &remembered.events {
                    let kind = match event.step {
                        1 => "proposal",
                        2 => "prevote",
                        _ => "precommit",
                    };
                    let what = event.what.as_ref().map(describe_event).unwrap_or_default();
                    let time = time_of_day(event.at);
                    let id = member.member;
                    let round = event.round;
                    lines.push((
                        event.at,
                        format!("{time}  cosigner {id}  {round}/{kind:<9}  {what}"),
                    ));
                }
            }
            HistoryResponse::Unreachable { unreachable } => {
                // `u64::MAX` sorts this line after all events.
                lines.push((u64::MAX, format!("no response: {unreachable}")));
                unresponsive.push(member.member);
            }
        }
    }

    lines.sort();
    if !lines.is_empty() {
        output.push('\n');
    }
    for (_, line) in lines {
        output += &line;
        output.push('\n');
    }

    output + &remedy(&unresponsive)
}

fn describe_event(what: &EventKind) -> String {
    match what {
        EventKind::Answered(answered) => {
            let reason = Some(&answered.reason).filter(|reason| !reason.is_empty());
            let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
            let nil = if answered.nil { " (nil vote)" } else { "" };
            let took = format_micros_as_ms(answered.took_us);
            let coordinator = answered.coordinator;
            format!(
                "request from its node: {}{nil}{reason} after {took}, coordinated by cosigner \
                 {coordinator}",
                answered.outcome
            )
        }
        EventKind::Coordinated(coordinated) => {
            let answers = coordinated.answers.iter().map(|answer| {
                let took =
                    answer.after_us.map_or_else(|| "no response".to_owned(), format_micros_as_ms);
                let refused = Some(&answer.refused).filter(|refused| !refused.is_empty());
                let refused = refused.map(|refused| format!(" {refused}")).unwrap_or_default();
                format!("cosigner {} {took}{refused}", answer.member)
            });
            let answers = answers.collect::<Vec<_>>().join(", ");
            let asked = coordinated.asked_after_us.map_or_else(
                || "sent no requests".to_owned(),
                |after| format!("sent requests after {}", format_micros_as_ms(after)),
            );
            format!("coordinated: {asked}; {answers}")
        }
        EventKind::Written(written) => {
            format!("watermark written in {}", format_micros_as_ms(written.took_us))
        }
    }
}

fn format_micros_as_ms(micros: u32) -> String {
    format!("{}.{} ms", micros / 1000, micros % 1000 / 100)
}

/// Formats Unix milliseconds as `HH:MM:SS.mmm`, in UTC.
fn time_of_day(unix_millis: u64) -> String {
    let part = |unit: u64, modulus: u64| unix_millis / unit % modulus;
    format!(
        "{:02}:{:02}:{:02}.{:03}",
        part(3_600_000, 24),
        part(60_000, 60),
        part(1000, 60),
        part(1, 1000)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_height_may_have_a_round() {
        assert_eq!(parse_height_round("7"), Ok(HeightRound(7, None)));
        assert_eq!(parse_height_round("7/2"), Ok(HeightRound(7, Some(2))));
        for wrong in ["", "0", "-1", "7/", "7/x", "7/-1", "latest"] {
            assert!(parse_height_round(wrong).unwrap_err().contains("21903455/1"), "{wrong}");
        }
    }

    #[test]
    fn time_of_day_is_formatted_with_milliseconds() {
        assert_eq!(time_of_day(1_766_238_896_007), "13:54:56.007");
    }
}
