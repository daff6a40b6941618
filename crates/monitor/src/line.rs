//! Writes one log line for each answered request.

use std::time::Instant;

use cosigner_engine::log::{info, warn};
use cosigner_engine::signing::{Conclusion, RawReply, RawVerdict, SignVerdict};

/// Logs one request: its outcome (`signed`, `repeated`, `denied` or `failed`), its height, round
/// and step, and the duration of each phase. The line never contains a key, a share, a nonce or a
/// vote extension.
pub fn write_line(reply: &Conclusion, answered: Instant) {
    let Conclusion { verdict, trace, coordinator, deputy, .. } = reply;
    // Omit the field unless a deputy coordinated the request: a cosigner that is neither the leader
    // nor assigned by it.
    let deputy = deputy.then_some(true);
    let total_ms = ms(trace.received, answered);

    // Only the coordinator knows the phases and signers. Other cosigners omit these fields.
    let order_ms = trace.ordered.map(|at| ms(trace.received, at));
    let shares_ms = trace.ordered.zip(trace.settled).map(|(from, to)| ms(from, to));
    let signers: Vec<String> = trace.signers.iter().map(ToString::to_string).collect();
    let signers = (!signers.is_empty()).then(|| signers.join(","));
    let signers = signers.as_deref();
    let sets = (trace.sets > 0).then_some(trace.sets);

    let chain = &trace.chain;
    let kind = trace.kind;
    let hrs = trace.hrs;
    let block = trace.block.as_str();

    match verdict {
        SignVerdict::Signed(_) | SignVerdict::Repeated(_) => info!(
            %chain, %kind, %hrs, block, total_ms, order_ms, shares_ms, signers, sets,
            %coordinator, deputy, "{}", verdict.name()
        ),
        // Common denials are normal after a node restarts, or with a second node, so they are not
        // logged as warnings.
        SignVerdict::Denied(denial) if denial.is_common() => info!(
            %chain, %kind, %hrs, block, total_ms, reason = denial.reason(), %denial, %coordinator,
            deputy, "denied"
        ),
        SignVerdict::Denied(denial) => warn!(
            %chain, %kind, %hrs, block, total_ms, reason = denial.reason(), %denial, %coordinator,
            deputy, "denied"
        ),
        SignVerdict::NotNow(reason) => warn!(
            %chain, %kind, %hrs, block, total_ms, why = reason, %coordinator,
            "failed; the validator asks again"
        ),
        SignVerdict::GivenUp(reason) => warn!(
            %chain, %kind, %hrs, block, total_ms, why = reason, %coordinator,
            "failed; the validator goes on without"
        ),
    }
}

/// Logs one signature over raw bytes: their length, a prefix of their SHA-256, and the signers. The
/// line never contains the bytes. The connection to the node logs refusals, once each.
pub fn write_raw_line(reply: &RawReply, answered: Instant) {
    let RawReply { verdict, trace, .. } = reply;
    let (RawVerdict::Signed(_), Some(digest)) = (verdict, trace.digest) else { return };

    let total_ms = ms(trace.received, answered);
    let signers: Vec<String> = trace.signers.iter().map(ToString::to_string).collect();
    let signers = signers.join(",");
    let sha256 = hex::encode(digest.split_at(4).0);
    let sets = (trace.sets > 0).then_some(trace.sets);

    info!(
        chain = %trace.chain, kind = "raw", length = trace.length, sha256, total_ms, signers, sets,
        "{}", verdict.code()
    );
}

fn ms(from: Instant, to: Instant) -> f64 {
    let micros = to.saturating_duration_since(from).as_micros();
    f64::from(u32::try_from(micros).unwrap_or(u32::MAX)) / 1000.0
}
