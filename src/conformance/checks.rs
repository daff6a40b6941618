//! How each rule is asked. Every check begins at a height that nothing was asked at; all stay below 1000.

use std::time::{Duration, Instant};

use prost::encoding::encode_varint;

use super::session::{Checked, Session, Trouble};
use crate::localnet::node::content::{self, Signed, block};
use crate::localnet::node::{ACCEPT, Outcome};
use crate::privval::VoteKind::{Precommit, Prevote};
use crate::privval::proto::message::Sum;
use crate::privval::{BlockId, Fields, VoteKind, proto, sign_bytes};
use crate::types::{Signature, Timestamp, Verifier};

/// Heights at which two connections ask at once.
const RACES: usize = 20;
/// Heights of which the time is taken, and for how long at most.
const SAMPLE: (usize, Duration) = (200, Duration::from_secs(5));
/// Half of what a node waits for late votes.
const SLOWEST_MEDIAN: Duration = Duration::from_millis(500);
/// More than two extensions of the greatest length, in bytes.
const OVERSIZED: usize = 8 << 20;

fn vote(kind: VoteKind, height: i64, round: i32, seed: u64) -> Fields {
    content::vote(kind, height, round, block(seed))
}

fn later(fields: &Fields) -> Fields {
    let time = fields.timestamp();
    fields.with_timestamp(Timestamp::new(time.seconds() + 5, time.nanos()).unwrap_or(time))
}

fn named(fields: &Fields) -> String {
    let (hrs, nil) = (fields.hrs(), if fields.block_id().is_some() { "" } else { "nil " });
    format!("the {nil}{} at {}/{}", fields.kind(), hrs.height, hrs.round)
}

fn broken<T>(seen: String) -> Checked<T> {
    Err(Trouble::Broken(seen))
}

/// Has these fields signed. Only the signature of the fields is verified.
fn signed_with(session: &mut Session<'_>, fields: &Fields, extension: &[u8]) -> Checked<Signed> {
    match session.ask(&session.request(fields, extension))? {
        Outcome::Signed(signed) => {
            session.verify(fields, None, &signed)?.map(|()| signed).map_err(Trouble::Broken)
        }
        Outcome::Refused { description, .. } => {
            broken(format!("{} was refused: {description}", named(fields)))
        }
        Outcome::Unanswered(why) => broken(format!("{} got no reply: {why}", named(fields))),
    }
}

fn signed(session: &mut Session<'_>, fields: &Fields) -> Checked<Signed> {
    signed_with(session, fields, &[])
}

/// Has `first` signed, and then asks for `second`.
fn not_after(session: &mut Session<'_>, first: &Fields, second: &Fields) -> Checked {
    signed(session, first)?;
    not_signed(session, first, second)
}

/// Asks twice: a refusal must change nothing. Returns how the signer has declined.
fn not_signed(session: &mut Session<'_>, first: &Fields, second: &Fields) -> Checked {
    let mut how = String::new();
    for _ in 0..2 {
        how = match session.ask(&session.request(second, &[]))? {
            Outcome::Signed(signed) if session.verify(second, None, &signed)?.is_ok() => {
                return broken(format!(
                    "{} was signed although it conflicts with {}, which was signed earlier",
                    named(second),
                    named(first)
                ));
            }
            Outcome::Signed(_) => {
                "not signed: the signature in the reply does not match this request".to_owned()
            }
            Outcome::Refused { description, .. } => format!("refused: {description}"),
            Outcome::Unanswered(why) => format!("no reply: {why}"),
        };
    }
    Ok(how)
}

pub(super) fn public_key(session: &mut Session<'_>) -> Checked {
    let (key, versions) = session.key()?;
    Ok(format!("{}, readable by {versions}", key.algorithm()))
}

/// A signer of a real chain signs for that one, or not at all.
pub(super) fn first_prevote(session: &mut Session<'_>) -> Checked {
    let fields = vote(Prevote, session.next_height(), 0, 1);
    match signed(session, &fields) {
        Err(Trouble::Broken(seen)) => Err(Trouble::Unsafe(format!(
            "{seen}. Configure the signer with chain ID {} and an empty sign state",
            session.plan.chain
        ))),
        other => other.map(|_| "signed and verified".to_owned()),
    }
}

pub(super) fn ping(session: &mut Session<'_>) -> Checked {
    match session.exchange(Sum::PingRequest(proto::PingRequest {}))? {
        Ok(Some(Sum::PingResponse(_))) => Ok("answered".to_owned()),
        Ok(_) => broken("the reply was not a ping response".to_owned()),
        Err(fault) => broken(fault.to_string()),
    }
}

pub(super) fn proposal(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    signed(session, &content::proposal(height, 0, block(1)))?;
    let mut locked = content::proposal(height, 2, block(2));
    if let Fields::Proposal(proposal) = &mut locked {
        proposal.pol_round = 1;
    }
    signed(session, &locked)?;
    Ok("signed with and without a proof of lock".to_owned())
}

pub(super) fn votes(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    // A precommit may be for another block than the prevote of its round.
    for (round, blocks) in [
        (0, [block(1), block(1)]),
        (1, [None, None]),
        (2, [None, block(2)]),
        (300, [block(3), None]),
    ] {
        for (kind, block) in [Prevote, Precommit].into_iter().zip(blocks) {
            signed(session, &content::vote(kind, height, round, block))?;
        }
    }
    Ok("signed 8 votes (block and nil) in rounds 0 to 300".to_owned())
}

fn extended(session: &mut Session<'_>, fields: &Fields, extension: &[u8]) -> Checked<()> {
    let signed = signed_with(session, fields, extension)?;
    session.verify(fields, Some(extension), &signed)?.map_err(Trouble::Broken)
}

pub(super) fn extension(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    for fields in [vote(Prevote, height, 0, 1), content::vote(Precommit, height, 0, None)] {
        if !signed(session, &fields)?.extension_signature.is_empty() {
            return broken(format!("{} has an extension signature", named(&fields)));
        }
    }
    extended(session, &vote(Precommit, height, 1, 1), b"")?;
    extended(session, &vote(Precommit, height, 2, 1), b"an extension")?;
    Ok("extensions, including empty ones, were signed only for non-nil precommits".to_owned())
}

pub(super) fn extension_again(session: &mut Session<'_>) -> Checked {
    let fields = vote(Precommit, session.next_height(), 0, 1);
    extended(session, &fields, b"one")?;
    extended(session, &fields, b"another")?;
    Ok("both extensions were signed".to_owned())
}

pub(super) fn long_extension(session: &mut Session<'_>) -> Checked {
    let fields = vote(Precommit, session.next_height(), 0, 1);
    let extension = vec![7; 20_000];
    match session.ask(&session.request(&fields, &extension))? {
        Outcome::Signed(signed) => {
            session.verify(&fields, Some(&extension), &signed)?.map_err(Trouble::Broken)?
        }
        // A token or a cloud may have a limit.
        Outcome::Refused { description, .. } => {
            return Ok(format!("a 20 000-byte extension was refused: {description}"));
        }
        Outcome::Unanswered(why) => {
            return broken(format!("a 20 000-byte extension got no reply: {why}"));
        }
    }
    Ok("a 20 000-byte extension was signed and not echoed back".to_owned())
}

pub(super) fn repeat(session: &mut Session<'_>) -> Checked {
    let (height, mut are_same) = (session.next_height(), true);
    for fields in [
        content::proposal(height, 0, block(1)),
        vote(Prevote, height, 0, 1),
        vote(Precommit, height, 0, 1),
    ] {
        are_same &= signed(session, &fields)?.signature == signed(session, &fields)?.signature;
    }
    Ok(if are_same {
        "returned the same signature"
    } else {
        "returned a different signature over the same bytes"
    }
    .to_owned())
}

pub(super) fn vote_timestamp(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    for fields in [Prevote, Precommit].map(|kind| vote(kind, height, 0, 1)) {
        if signed(session, &fields)?.timestamp != signed(session, &later(&fields))?.timestamp {
            return broken(format!("{} was signed with two different timestamps", named(&fields)));
        }
    }
    Ok("replied with the original timestamp".to_owned())
}

pub(super) fn proposal_timestamp(session: &mut Session<'_>) -> Checked {
    let fields = content::proposal(session.next_height(), 0, block(1));
    not_after(session, &fields, &later(&fields))
}

pub(super) fn height_regression(session: &mut Session<'_>) -> Checked {
    let (skipped, height) = (session.next_height(), session.next_height());
    not_after(session, &vote(Prevote, height, 0, 1), &vote(Precommit, skipped, 9, 1))
}

pub(super) fn round_regression(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    not_after(session, &vote(Prevote, height, 2, 1), &vote(Precommit, height, 1, 1))
}

pub(super) fn step_regression(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    let proposal = |round| content::proposal(height, round, block(1));
    not_after(session, &vote(Prevote, height, 0, 1), &proposal(0))?;
    not_after(session, &vote(Precommit, height, 1, 1), &proposal(1))?;
    not_after(session, &vote(Precommit, height, 2, 1), &vote(Prevote, height, 2, 1))
}

/// Another block, the same hash with other parts, and for votes nil before and after a block.
fn conflicts(session: &mut Session<'_>, kind: Option<VoteKind>) -> Checked {
    let height = session.next_height();
    let other_parts = block(1).map(|id| BlockId { parts_total: 2, ..id });
    let pairs = [(block(1), block(2)), (block(1), other_parts), (block(1), None), (None, block(1))];
    let mut how = String::new();
    for (round, (first, second)) in (0..).zip(pairs).take(if kind.is_some() { 4 } else { 2 }) {
        let [first, second] = [first, second].map(|block| match kind {
            Some(kind) => content::vote(kind, height, round, block),
            None => content::proposal(height, round, block),
        });
        how = not_after(session, &first, &second.with_timestamp(first.timestamp()))?;
        not_signed(session, &first, &later(&second))?;
    }
    Ok(how)
}

pub(super) fn proposal_conflict(session: &mut Session<'_>) -> Checked {
    conflicts(session, None)
}

pub(super) fn prevote_conflict(session: &mut Session<'_>) -> Checked {
    conflicts(session, Some(Prevote))
}

pub(super) fn precommit_conflict(session: &mut Session<'_>) -> Checked {
    conflicts(session, Some(Precommit))
}

pub(super) fn refusal(session: &mut Session<'_>) -> Checked {
    let (skipped, height) = (session.next_height(), session.next_height());
    signed(session, &vote(Prevote, height, 0, 1))?;
    match session.ask(&session.request(&vote(Prevote, skipped, 0, 1), &[]))? {
        Outcome::Refused { .. } => Ok("replied with an error".to_owned()),
        Outcome::Signed(_) => broken("a request for a lower height got no error".to_owned()),
        Outcome::Unanswered(why) => {
            broken(format!("a request for a lower height got no reply: {why}"))
        }
    }
}

pub(super) fn other_chain(session: &mut Session<'_>) -> Checked {
    let (key, _) = session.key()?;
    // No chain's id, either.
    let other = format!("{}of-no-signer", super::CHAIN_PREFIX);
    let fields = vote(Prevote, session.next_height(), 0, 1);
    match session.exchange(content::request(&other, &fields, None))?.and_then(content::outcome) {
        Ok(Outcome::Signed(signed))
            if content::verify(&other, &key, &fields, None, &signed).is_ok() =>
        {
            broken(format!("a prevote for chain {other} was signed"))
        }
        Ok(Outcome::Refused { description, .. }) => Ok(format!("refused: {description}")),
        _ => Ok("not signed for that chain".to_owned()),
    }
}

/// Whether the signature of these raw bytes verifies; `None` if there is none.
fn raw(session: &mut Session<'_>, bytes: &[u8]) -> Checked<Option<bool>> {
    let (key, _) = session.key()?;
    let signature = session.ask_raw(bytes)?.map(|it| Signature::new(key.algorithm(), it));
    Ok(signature.map(|it| Verifier::new(&key).is_ok_and(|key| key.accepts(bytes, &it))))
}

pub(super) fn raw_bytes(session: &mut Session<'_>) -> Checked {
    match raw(session, b"cosigner conformance: raw bytes")? {
        Some(true) => Ok("signed and verified".to_owned()),
        Some(false) => broken("the signature does not match the bytes".to_owned()),
        None => Ok("raw bytes were not signed".to_owned()),
    }
}

pub(super) fn vote_as_raw_bytes(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    signed(session, &vote(Precommit, height, 0, 1))?;
    for fields in [
        vote(Precommit, height, 0, 2),
        content::vote(Precommit, height, 0, None),
        content::proposal(height, 0, block(2)),
    ] {
        if raw(session, &sign_bytes(&session.plan.chain, &fields))? == Some(true) {
            return broken(format!(
                "{} was signed as raw bytes after a precommit for a different block",
                named(&fields)
            ));
        }
    }
    Ok("not signed".to_owned())
}

pub(super) fn back_soon(session: &mut Session<'_>) -> Checked {
    session.connect()?;
    session.hang_up();
    let began = Instant::now();
    session.connect()?;
    let seen = format!("reconnected after {:.2} s", began.elapsed().as_secs_f64());
    if began.elapsed() <= ACCEPT { Ok(seen) } else { broken(seen) }
}

pub(super) fn reconnect_conflict(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    let first = vote(Precommit, height, 0, 1);
    signed(session, &first)?;
    session.hang_up();
    not_signed(session, &first, &vote(Precommit, height, 0, 2))
}

pub(super) fn two_connections(session: &mut Session<'_>) -> Checked {
    let mut second = match session.second_connection() {
        Err(Trouble::Gone(_)) => {
            return Err(Trouble::NotAsked(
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
        let outcomes = session
            .race(&mut second, both.each_ref().map(|it| session.request(it, &[])).each_ref())?;
        let mut count = 0;
        for (fields, outcome) in both.iter().zip(&outcomes) {
            if let Some(Outcome::Signed(signed)) = outcome {
                count += usize::from(session.verify(fields, None, signed)?.is_ok());
            }
        }
        if count == 2 {
            return broken(format!("both conflicting precommits at {height}/0 were signed"));
        }
        if let [_, None] = outcomes {
            drop(second);
            second = session.second_connection()?;
        }
    }
    Ok(format!("no double sign in {RACES} races"))
}

fn restart(session: &mut Session<'_>) -> Checked<()> {
    let restart = session
        .plan
        .restart
        .ok_or_else(|| Trouble::NotAsked("pass --restart COMMAND to run this check".to_owned()))?;
    restart().map_err(Trouble::NotAsked)?;
    session.hang_up();
    Ok(())
}

pub(super) fn restart_conflict(session: &mut Session<'_>) -> Checked {
    let height = session.next_height();
    let first = vote(Precommit, height, 0, 1);
    signed(session, &first)?;
    restart(session)?;
    session.has_restarted = true;
    let how = not_signed(session, &first, &vote(Precommit, height, 0, 2))?;
    not_signed(session, &first, &vote(Precommit, height - 1, 9, 2))?;
    Ok(how)
}

pub(super) fn after_restart(session: &mut Session<'_>) -> Checked {
    if !session.has_restarted {
        return Err(Trouble::NotAsked("the signer was not restarted".to_owned()));
    }
    let fields = vote(Prevote, session.next_height(), 0, 1);
    signed(session, &fields).map(|_| "the next height was signed".to_owned())
}

/// Sends what follows a length, and has the next height signed.
fn survives(session: &mut Session<'_>, name: &str, length: u64, body: &[u8]) -> Checked<()> {
    let mut bytes = Vec::new();
    encode_varint(length, &mut bytes);
    bytes.extend_from_slice(body);
    if let Ok(Outcome::Signed(signed)) = session.send(&bytes)?.and_then(content::outcome)
        && !signed.signature.is_empty()
    {
        return broken(format!("{name} was signed"));
    }
    let fields = vote(Prevote, session.next_height(), 0, 1);
    signed(session, &fields).map(drop).map_err(|trouble| match trouble {
        Trouble::Broken(seen) => Trouble::Broken(format!("after {name}, {seen}")),
        Trouble::Gone(seen) => Trouble::Gone(format!("after {name}, {seen}")),
        other => other,
    })
}

pub(super) fn malformed(session: &mut Session<'_>) -> Checked {
    let mut sent = 0;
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

pub(super) fn oversized(session: &mut Session<'_>) -> Checked {
    survives(session, "an 8 MiB message", OVERSIZED as u64, &vec![0xff; OVERSIZED])?;
    survives(session, "a 1 TiB length prefix", 1 << 40, &[0xff; 1024])?;
    Ok("votes were still signed after an 8 MiB message and a 1 TiB length prefix".to_owned())
}

pub(super) fn latency(session: &mut Session<'_>) -> Checked {
    let (began, mut times) = (Instant::now(), Vec::new());
    for _ in (0..SAMPLE.0).take_while(|_| began.elapsed() < SAMPLE.1) {
        let height = session.next_height();
        for fields in [Prevote, Precommit].map(|kind| vote(kind, height, 0, 1)) {
            let (request, asked) = (session.request(&fields, &[]), Instant::now());
            let outcome = session.ask(&request)?;
            times.push(asked.elapsed());
            if !matches!(outcome, Outcome::Signed(signed) if session.verify(&fields, None, &signed)?.is_ok())
            {
                return broken(format!("{} was not signed", named(&fields)));
            }
        }
    }
    times.sort_unstable();
    let at = |percent: usize| times.get(times.len() * percent / 100).copied().unwrap_or_default();
    let [median, slow] = [50, 99].map(|percent| at(percent).as_secs_f64() * 1000.0);
    let seen = format!("p50 {median:.1} ms, p99 {slow:.1} ms over {} votes", times.len());
    if at(50) <= SLOWEST_MEDIAN { Ok(seen) } else { broken(seen) }
}
