//! The rules, in the order in which they are asked.

use super::checks;
use super::session::{Checked, Session};

pub struct Rule {
    pub name: &'static str,
    /// What happens if it is broken.
    pub why: &'static str,
    /// Where it comes from.
    pub source: &'static str,
    pub(super) check: fn(&mut Session<'_>) -> Checked,
}

const FILE: &str = "CometBFT privval/file.go";
const SPEC: &str = "CometBFT spec/consensus/signing.md";
const CLIENT: &str = "CometBFT node/setup.go";
const LISTENER: &str = "CometBFT privval/signer_listener_endpoint.go";
const ENDPOINT: &str = "CometBFT privval/signer_endpoint.go";
const RETRY: &str = "CometBFT privval/retry_signer_client.go";
const HANDLER: &str = "CometBFT privval/signer_requestHandler.go";
const VOTE: &str = "CometBFT types/vote.go";
const CONFIG: &str = "CometBFT config/config.go";

pub const RULES: &[Rule] = &[
    Rule {
        name: "public-key",
        why: "a node does not start without its key, and no other key may be asked here",
        source: CLIENT,
        check: checks::public_key,
    },
    Rule {
        name: "prevote",
        why: "no vote counts unless it verifies over the canonical bytes, with the chain id",
        source: SPEC,
        check: checks::first_prevote,
    },
    Rule {
        name: "ping",
        why: "a node drops a signer that does not answer its ping",
        source: LISTENER,
        check: checks::ping,
    },
    Rule {
        name: "proposal",
        why: "the validator's blocks are lost otherwise",
        source: SPEC,
        check: checks::proposal,
    },
    Rule {
        name: "votes",
        why: "precommits, votes for nil and later rounds count as much as the first prevote",
        source: SPEC,
        check: checks::votes,
    },
    Rule {
        name: "repeat",
        why: "a node that has crashed asks again, and loses its vote if that is refused",
        source: FILE,
        check: checks::repeat,
    },
    Rule {
        name: "extension",
        why: "from v0.38, a node stops at an extension signature that is missing, wrong or one too many",
        source: VOTE,
        check: checks::extension,
    },
    Rule {
        name: "extension-again",
        why: "after a crash, the application may give the same precommit another extension",
        source: FILE,
        check: checks::extension_again,
    },
    Rule {
        name: "long-extension",
        why: "up to v0.39, and in v1 and v2, a node reads no reply of more than 10 KiB",
        source: ENDPOINT,
        check: checks::long_extension,
    },
    Rule {
        name: "vote-timestamp",
        why: "the same vote comes back with a later time, and must get the first time and its signature",
        source: FILE,
        check: checks::vote_timestamp,
    },
    Rule {
        name: "proposal-timestamp",
        why: "a proposal with another time is another proposal for the same round",
        source: FILE,
        check: checks::proposal_timestamp,
    },
    Rule {
        name: "height-regression",
        why: "only the last signature is remembered, so anything below it could be a double sign",
        source: FILE,
        check: checks::height_regression,
    },
    Rule {
        name: "round-regression",
        why: "an earlier round may have been signed for another block",
        source: FILE,
        check: checks::round_regression,
    },
    Rule {
        name: "step-regression",
        why: "an earlier step may have been signed for another block",
        source: FILE,
        check: checks::step_regression,
    },
    Rule {
        name: "proposal-conflict",
        why: "two proposals of one round split the network",
        source: SPEC,
        check: checks::proposal_conflict,
    },
    Rule {
        name: "prevote-conflict",
        why: "two prevotes of one round are a double sign",
        source: SPEC,
        check: checks::prevote_conflict,
    },
    Rule {
        name: "precommit-conflict",
        why: "two precommits of one round are a double sign",
        source: SPEC,
        check: checks::precommit_conflict,
    },
    Rule {
        name: "refusal",
        why: "a node that gets no error in reply asks 50 times, and takes no part in consensus meanwhile",
        source: RETRY,
        check: checks::refusal,
    },
    Rule {
        name: "other-chain",
        why: "what is signed for another chain is in no watermark of that chain",
        source: HANDLER,
        check: checks::other_chain,
    },
    Rule {
        name: "raw-bytes",
        why: "raw bytes need not be signed, but a signature of them has to verify",
        source: HANDLER,
        check: checks::raw_bytes,
    },
    Rule {
        name: "vote-as-raw-bytes",
        why: "a vote that is signed as raw bytes passes the watermark, and is a double sign",
        source: SPEC,
        check: checks::vote_as_raw_bytes,
    },
    Rule {
        name: "back-soon",
        why: "a node that starts waits 3 s for its signer",
        source: LISTENER,
        check: checks::back_soon,
    },
    Rule {
        name: "reconnect-conflict",
        why: "a node that is restarted, or another one, comes with a new connection and other votes",
        source: SPEC,
        check: checks::reconnect_conflict,
    },
    Rule {
        name: "two-connections",
        why: "two nodes of one validator can ask for different blocks at the same moment",
        source: SPEC,
        check: checks::two_connections,
    },
    Rule {
        name: "restart-conflict",
        why: "what was signed has to be on the disk before the signature leaves",
        source: FILE,
        check: checks::restart_conflict,
    },
    Rule {
        name: "after-restart",
        why: "a signer that does not go on by itself after a crash gets its validator jailed",
        source: FILE,
        check: checks::after_restart,
    },
    Rule {
        name: "malformed",
        why: "a faulty node must get no signature of nonsense, and must not end the signer",
        source: HANDLER,
        check: checks::malformed,
    },
    Rule {
        name: "oversized",
        why: "a length in a message must not exhaust the signer's memory, or end it",
        source: ENDPOINT,
        check: checks::oversized,
    },
    Rule {
        name: "latency",
        why: "a node waits a second for late votes, and asks for two at each height",
        source: CONFIG,
        check: checks::latency,
    },
];
