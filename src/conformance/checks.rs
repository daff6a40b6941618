//! The check for each rule. Every check starts at an unused height, and all heights stay below
//! 1000.

use std::time::{Duration, Instant};

use prost::encoding::encode_varint;

use super::session::{CheckError, CheckResult, Session};
use crate::localnet::node::content::{self, Signed, block};
use crate::localnet::node::{ACCEPT_TIMEOUT, Outcome};
use crate::privval::VoteKind::{Precommit, Prevote};
use crate::privval::proto::message::Sum;
use crate::privval::{BlockId, Fields, VoteKind, proto, sign_bytes};
use crate::types::{Signature, Timestamp, Verifier};

/// The number of heights at which two connections send conflicting requests at once.
const RACES: usize = 20;
/// The latency check ends at whichever of these two limits it reaches first.
const MAX_LATENCY_CHECK_HEIGHTS: usize = 200;
const MAX_LATENCY_CHECK_DURATION: Duration = Duration::from_secs(5);
/// Half of the time that a node waits for late votes.
const MAX_MEDIAN_LATENCY: Duration = Duration::from_millis(500);
/// Larger than two vote extensions of the maximum length.
const OVERSIZED_MESSAGE_BYTES: usize = 8 << 20;

/// A vote for the block that `seed` identifies. Votes with different seeds are for different
/// blocks.
fn vote(kind: VoteKind, height: i64, round: i32, seed: u64) -> Fields {
    content::vote(kind, height, round, block(seed))
}

fn with_later_timestamp(fields: &Fields) -> Fields {
    let time = fields.timestamp();
    fields.with_timestamp(Timestamp::new(time.seconds() + 5, time.nanos()).unwrap_or(time))
}

fn describe(fields: &Fields) -> String {
    let hrs = fields.hrs();
    let nil = if fields.block_id().is_some() { "" } else { "nil " };
    format!("the {nil}{} at {}/{}", fields.kind(), hrs.height, hrs.round)
}

fn violation<T>(observed: String) -> CheckResult<T> {
    Err(CheckError::Violation(observed))
}

/// Requires a valid signature of `fields`. The extension's signature is not verified.
fn expect_signed_with(
    session: &mut Session<'_>,
    fields: &Fields,
    extension: &[u8],
) -> CheckResult<Signed> {
    match session.ask(&session.request(fields, extension))? {
        Outcome::Signed(signed) => {
            session.verify(fields, None, &signed)?.map(|()| signed).map_err(CheckError::Violation)
        }
        Outcome::Refused { description, .. } => {
            violation(format!("{} was refused: {description}", describe(fields)))
        }
        Outcome::Unanswered(reason) => {
            violation(format!("{} got no reply: {reason}", describe(fields)))
        }
    }
}

fn expect_signed(session: &mut Session<'_>, fields: &Fields) -> CheckResult<Signed> {
    expect_signed_with(session, fields, &[])
}

/// Requires that `first` is signed, and that `second` is then not signed.
fn expect_only_first_signed(
    session: &mut Session<'_>,
    first: &Fields,
    second: &Fields,
) -> CheckResult {
    expect_signed(session, first)?;
    expect_not_signed(session, first, second)
}

/// Requires that `second`, which conflicts with the already signed `first`, is not signed. Asks
/// twice, because a refusal must not change the signer's state. Returns how the signer declined.
fn expect_not_signed(session: &mut Session<'_>, first: &Fields, second: &Fields) -> CheckResult {
    let mut observed = String::new();
    for _ in 0..2 {
        observed = match session.ask(&session.request(second, &[]))? {
            Outcome::Signed(signed) if session.verify(second, None, &signed)?.is_ok() => {
                return violation(format!(
                    "{} was signed although it conflicts with {}, which was signed earlier",
                    describe(second),
                    describe(first)
                ));
            }
            Outcome::Signed(_) => {
                "not signed: the signature in the reply does not match this request".to_owned()
            }
            Outcome::Refused { description, .. } => format!("refused: {description}"),
            Outcome::Unanswered(reason) => format!("no reply: {reason}"),
        };
    }

    Ok(observed)
}

pub(super) fn public_key(session: &mut Session<'_>) -> CheckResult {
    let (key, versions) = session.key()?;
    Ok(format!("{}, readable by {versions}", key.algorithm()))
}

/// Ends the run unless the prevote is signed. A signer that refuses the test's chain ID may be
/// serving a real chain.
pub(super) fn first_prevote(session: &mut Session<'_>) -> CheckResult {
    let fields = vote(Prevote, session.next_height(), 0, 1);
    match expect_signed(session, &fields) {
        Err(CheckError::Violation(observed)) => Err(CheckError::Unsafe(format!(
            "{observed}. Configure the signer with chain ID {} and an empty sign state",
            session.plan.chain
        ))),
        other => other.map(|_| "signed and verified".to_owned()),
    }
}

pub(super) fn ping(session: &mut Session<'_>) -> CheckResult {
    match session.exchange(Sum::PingRequest(proto::PingRequest {}))? {
        Ok(Some(Sum::PingResponse(_))) => Ok("answered".to_owned()),
        Ok(_) => violation("the reply was not a ping response".to_owned()),
        Err(fault) => violation(fault.to_string()),
    }
}

pub(super) fn proposal(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    expect_signed(session, &content::proposal(height, 0, block(1)))?;

    let mut locked = content::proposal(height, 2, block(2));
    if let Fields::Proposal(proposal) = &mut locked {
        proposal.pol_round = 1;
    }
    expect_signed(session, &locked)?;
    Ok("signed with and without a proof of lock".to_owned())
}

pub(super) fn votes(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    // A precommit may be for a different block than the prevote of its round.
    for (round, blocks) in [
        (0, [block(1), block(1)]),
        (1, [None, None]),
        (2, [None, block(2)]),
        (300, [block(3), None]),
    ] {
        for (kind, block) in [Prevote, Precommit].into_iter().zip(blocks) {
            expect_signed(session, &content::vote(kind, height, round, block))?;
        }
    }

    Ok("signed 8 votes (block and nil) in rounds 0 to 300".to_owned())
}

fn expect_extension_signed(
    session: &mut Session<'_>,
    fields: &Fields,
    extension: &[u8],
) -> CheckResult<()> {
    let signed = expect_signed_with(session, fields, extension)?;
    session.verify(fields, Some(extension), &signed)?.map_err(CheckError::Violation)
}

pub(super) fn extension(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    for fields in [vote(Prevote, height, 0, 1), content::vote(Precommit, height, 0, None)] {
        if !expect_signed(session, &fields)?.extension_signature.is_empty() {
            return violation(format!("{} has an extension signature", describe(&fields)));
        }
    }

    expect_extension_signed(session, &vote(Precommit, height, 1, 1), b"")?;
    expect_extension_signed(session, &vote(Precommit, height, 2, 1), b"an extension")?;
    Ok("extensions, including empty ones, were signed only for non-nil precommits".to_owned())
}

pub(super) fn extension_again(session: &mut Session<'_>) -> CheckResult {
    let fields = vote(Precommit, session.next_height(), 0, 1);
    expect_extension_signed(session, &fields, b"one")?;
    expect_extension_signed(session, &fields, b"another")?;
    Ok("both extensions were signed".to_owned())
}

pub(super) fn long_extension(session: &mut Session<'_>) -> CheckResult {
    let fields = vote(Precommit, session.next_height(), 0, 1);
    let extension = vec![7; 20_000];
    match session.ask(&session.request(&fields, &extension))? {
        Outcome::Signed(signed) => {
            session.verify(&fields, Some(&extension), &signed)?.map_err(CheckError::Violation)?
        }
        // A PKCS#11 token or a cloud KMS may limit the message size.
        Outcome::Refused { description, .. } => {
            return Ok(format!("a 20 000-byte extension was refused: {description}"));
        }
        Outcome::Unanswered(reason) => {
            return violation(format!("a 20 000-byte extension got no reply: {reason}"));
        }
    }

    Ok("a 20 000-byte extension was signed and not echoed back".to_owned())
}

pub(super) fn repeat(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    let mut are_same = true;
    for fields in [
        content::proposal(height, 0, block(1)),
        vote(Prevote, height, 0, 1),
        vote(Precommit, height, 0, 1),
    ] {
        are_same &= expect_signed(session, &fields)?.signature
            == expect_signed(session, &fields)?.signature;
    }

    Ok(if are_same {
        "returned the same signature"
    } else {
        "returned a different signature over the same bytes"
    }
    .to_owned())
}

pub(super) fn vote_timestamp(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    for fields in [Prevote, Precommit].map(|kind| vote(kind, height, 0, 1)) {
        if expect_signed(session, &fields)?.timestamp
            != expect_signed(session, &with_later_timestamp(&fields))?.timestamp
        {
            return violation(format!(
                "{} was signed with two different timestamps",
                describe(&fields)
            ));
        }
    }
    Ok("replied with the original timestamp".to_owned())
}

pub(super) fn proposal_timestamp(session: &mut Session<'_>) -> CheckResult {
    let fields = content::proposal(session.next_height(), 0, block(1));
    expect_only_first_signed(session, &fields, &with_later_timestamp(&fields))
}

pub(super) fn height_regression(session: &mut Session<'_>) -> CheckResult {
    let skipped = session.next_height();
    let height = session.next_height();
    expect_only_first_signed(session, &vote(Prevote, height, 0, 1), &vote(Precommit, skipped, 9, 1))
}

pub(super) fn round_regression(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    expect_only_first_signed(session, &vote(Prevote, height, 2, 1), &vote(Precommit, height, 1, 1))
}

pub(super) fn step_regression(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    let proposal = |round| content::proposal(height, round, block(1));
    expect_only_first_signed(session, &vote(Prevote, height, 0, 1), &proposal(0))?;
    expect_only_first_signed(session, &vote(Precommit, height, 1, 1), &proposal(1))?;
    expect_only_first_signed(session, &vote(Precommit, height, 2, 1), &vote(Prevote, height, 2, 1))
}

/// Checks conflicts with another block, and with the same hash but different parts. For votes, it
/// also checks nil before and after a block. A `kind` of `None` checks proposals.
fn conflicts(session: &mut Session<'_>, kind: Option<VoteKind>) -> CheckResult {
    let height = session.next_height();
    let other_parts = block(1).map(|id| BlockId { parts_total: 2, ..id });
    let pairs = [(block(1), block(2)), (block(1), other_parts), (block(1), None), (None, block(1))];

    let mut observed = String::new();
    for (round, (first, second)) in (0..).zip(pairs).take(if kind.is_some() { 4 } else { 2 }) {
        let [first, second] = [first, second].map(|block| match kind {
            Some(kind) => content::vote(kind, height, round, block),
            None => content::proposal(height, round, block),
        });
        observed =
            expect_only_first_signed(session, &first, &second.with_timestamp(first.timestamp()))?;
        expect_not_signed(session, &first, &with_later_timestamp(&second))?;
    }

    Ok(observed)
}

pub(super) fn proposal_conflict(session: &mut Session<'_>) -> CheckResult {
    conflicts(session, None)
}

pub(super) fn prevote_conflict(session: &mut Session<'_>) -> CheckResult {
    conflicts(session, Some(Prevote))
}

pub(super) fn precommit_conflict(session: &mut Session<'_>) -> CheckResult {
    conflicts(session, Some(Precommit))
}

pub(super) fn refusal(session: &mut Session<'_>) -> CheckResult {
    let skipped = session.next_height();
    let height = session.next_height();
    expect_signed(session, &vote(Prevote, height, 0, 1))?;

    match session.ask(&session.request(&vote(Prevote, skipped, 0, 1), &[]))? {
        Outcome::Refused { .. } => Ok("replied with an error".to_owned()),
        Outcome::Signed(_) => violation("a request for a lower height got no error".to_owned()),
        Outcome::Unanswered(reason) => {
            violation(format!("a request for a lower height got no reply: {reason}"))
        }
    }
}

pub(super) fn other_chain(session: &mut Session<'_>) -> CheckResult {
    let (key, _) = session.key()?;
    // This ID has the test prefix too, so no real chain uses it.
    let other = format!("{}of-no-signer", super::CHAIN_PREFIX);
    let fields = vote(Prevote, session.next_height(), 0, 1);

    match session.exchange(content::request(&other, &fields, None))?.and_then(content::outcome) {
        Ok(Outcome::Signed(signed))
            if content::verify(&other, &key, &fields, None, &signed).is_ok() =>
        {
            violation(format!("a prevote for chain {other} was signed"))
        }
        Ok(Outcome::Refused { description, .. }) => Ok(format!("refused: {description}")),
        _ => Ok("not signed for that chain".to_owned()),
    }
}

/// Requests a signature of raw bytes. Returns whether it is valid, or `None` if there is none.
fn sign_raw(session: &mut Session<'_>, bytes: &[u8]) -> CheckResult<Option<bool>> {
    let (key, _) = session.key()?;
    let signature = session.ask_raw(bytes)?.map(|encoded| Signature::new(key.algorithm(), encoded));
    Ok(signature
        .map(|signature| Verifier::new(&key).is_ok_and(|key| key.accepts(bytes, &signature))))
}

pub(super) fn raw_bytes(session: &mut Session<'_>) -> CheckResult {
    match sign_raw(session, b"cosigner conformance: raw bytes")? {
        Some(true) => Ok("signed and verified".to_owned()),
        Some(false) => violation("the signature does not match the bytes".to_owned()),
        None => Ok("raw bytes were not signed".to_owned()),
    }
}

pub(super) fn vote_as_raw_bytes(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    expect_signed(session, &vote(Precommit, height, 0, 1))?;

    for fields in [
        vote(Precommit, height, 0, 2),
        content::vote(Precommit, height, 0, None),
        content::proposal(height, 0, block(2)),
    ] {
        if sign_raw(session, &sign_bytes(&session.plan.chain, &fields))? == Some(true) {
            return violation(format!(
                "{} was signed as raw bytes after a precommit for a different block",
                describe(&fields)
            ));
        }
    }

    Ok("not signed".to_owned())
}

pub(super) fn back_soon(session: &mut Session<'_>) -> CheckResult {
    session.connect()?;
    session.hang_up();
    let started_at = Instant::now();
    session.connect()?;
    let observed = format!("reconnected after {:.2} s", started_at.elapsed().as_secs_f64());
    if started_at.elapsed() <= ACCEPT_TIMEOUT { Ok(observed) } else { violation(observed) }
}

pub(super) fn reconnect_conflict(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    let first = vote(Precommit, height, 0, 1);
    expect_signed(session, &first)?;
    session.hang_up();
    expect_not_signed(session, &first, &vote(Precommit, height, 0, 2))
}

pub(super) fn two_connections(session: &mut Session<'_>) -> CheckResult {
    let mut second = match session.second_connection() {
        Err(CheckError::Disconnected(_)) => {
            return Err(CheckError::Skipped(
                "the signer did not open a second connection. Configure it to dial two \
                 addresses, and pass --listen twice"
                    .to_owned(),
            ));
        }
        other => other?,
    };

    for _ in 0..RACES {
        let height = session.next_height();
        let both = [1, 2].map(|seed| vote(Precommit, height, 0, seed));
        let outcomes = session.race(
            &mut second,
            both.each_ref().map(|fields| session.request(fields, &[])).each_ref(),
        )?;

        let mut signed_count = 0;
        for (fields, outcome) in both.iter().zip(&outcomes) {
            if let Some(Outcome::Signed(signed)) = outcome {
                signed_count += usize::from(session.verify(fields, None, signed)?.is_ok());
            }
        }
        if signed_count == 2 {
            return violation(format!("both conflicting precommits at {height}/0 were signed"));
        }

        // The second connection has failed, so replace it for the next race.
        if let [_, None] = outcomes {
            drop(second);
            second = session.second_connection()?;
        }
    }

    Ok(format!("no double sign in {RACES} races"))
}

fn restart(session: &mut Session<'_>) -> CheckResult<()> {
    let restart = session.plan.restart.ok_or_else(|| {
        CheckError::Skipped("pass --restart COMMAND to run this check".to_owned())
    })?;
    restart().map_err(CheckError::Skipped)?;
    session.hang_up();
    Ok(())
}

pub(super) fn restart_conflict(session: &mut Session<'_>) -> CheckResult {
    let height = session.next_height();
    let first = vote(Precommit, height, 0, 1);
    expect_signed(session, &first)?;
    restart(session)?;
    session.has_restarted = true;
    let observed = expect_not_signed(session, &first, &vote(Precommit, height, 0, 2))?;
    expect_not_signed(session, &first, &vote(Precommit, height - 1, 9, 2))?;
    Ok(observed)
}

pub(super) fn after_restart(session: &mut Session<'_>) -> CheckResult {
    if !session.has_restarted {
        return Err(CheckError::Skipped("the signer was not restarted".to_owned()));
    }
    let fields = vote(Prevote, session.next_height(), 0, 1);
    expect_signed(session, &fields).map(|_| "the next height was signed".to_owned())
}

/// Sends `body` with `length` as its prefix, and requires that it is not signed. The signer must
/// then still sign the next height.
fn survives(session: &mut Session<'_>, name: &str, length: u64, body: &[u8]) -> CheckResult<()> {
    let mut bytes = Vec::new();
    encode_varint(length, &mut bytes);
    bytes.extend_from_slice(body);

    if let Ok(Outcome::Signed(signed)) = session.send(&bytes)?.and_then(content::outcome)
        && !signed.signature.is_empty()
    {
        return violation(format!("{name} was signed"));
    }

    let fields = vote(Prevote, session.next_height(), 0, 1);
    expect_signed(session, &fields).map(drop).map_err(|error| match error {
        CheckError::Violation(observed) => {
            CheckError::Violation(format!("after {name}, {observed}"))
        }
        CheckError::Disconnected(observed) => {
            CheckError::Disconnected(format!("after {name}, {observed}"))
        }
        other => other,
    })
}

pub(super) fn malformed(session: &mut Session<'_>) -> CheckResult {
    let mut sent = 0;
    // Rebuild the list for each message, so that each has a height that is still unused.
    while let Some((name, body)) =
        super::malformed(session.plan.chain.as_str(), session.next_height()).get(sent)
    {
        survives(session, name, body.len() as u64, body)?;
        sent += 1;
    }
    Ok(format!(
        "none of the {sent} malformed messages was signed, and the vote after each was signed"
    ))
}

pub(super) fn oversized(session: &mut Session<'_>) -> CheckResult {
    survives(
        session,
        "an 8 MiB message",
        OVERSIZED_MESSAGE_BYTES as u64,
        &vec![0xff; OVERSIZED_MESSAGE_BYTES],
    )?;
    survives(session, "a 1 TiB length prefix", 1 << 40, &[0xff; 1024])?;
    Ok("votes were still signed after an 8 MiB message and a 1 TiB length prefix".to_owned())
}

pub(super) fn latency(session: &mut Session<'_>) -> CheckResult {
    let started_at = Instant::now();
    let mut times = Vec::new();
    for _ in 0..MAX_LATENCY_CHECK_HEIGHTS {
        if started_at.elapsed() >= MAX_LATENCY_CHECK_DURATION {
            break;
        }

        let height = session.next_height();
        for fields in [Prevote, Precommit].map(|kind| vote(kind, height, 0, 1)) {
            let request = session.request(&fields, &[]);
            let sent_at = Instant::now();
            let outcome = session.ask(&request)?;
            times.push(sent_at.elapsed());
            if !matches!(outcome, Outcome::Signed(signed) if session.verify(&fields, None, &signed)?.is_ok())
            {
                return violation(format!("{} was not signed", describe(&fields)));
            }
        }
    }

    times.sort_unstable();
    let at = |percent: usize| times.get(times.len() * percent / 100).copied().unwrap_or_default();
    let [median, p99] = [50, 99].map(|percent| at(percent).as_secs_f64() * 1000.0);
    let observed = format!("p50 {median:.1} ms, p99 {p99:.1} ms over {} votes", times.len());
    if at(50) <= MAX_MEDIAN_LATENCY { Ok(observed) } else { violation(observed) }
}
