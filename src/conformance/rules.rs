//! The rules, in the order in which they are checked.

use super::checks;
use super::session::{CheckResult, Session};

pub struct Rule {
    pub name: &'static str,
    /// Why the rule matters.
    pub rationale: &'static str,
    /// The CometBFT file that the rule comes from.
    pub source: &'static str,
    pub(super) check: fn(&mut Session<'_>) -> CheckResult,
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
        rationale: "a node cannot start without the public key, and this test must only use the key you \
              specified",
        source: CLIENT,
        check: checks::public_key,
    },
    Rule {
        name: "prevote",
        rationale: "a vote only counts if its signature covers the canonical bytes, including the chain \
              ID",
        source: SPEC,
        check: checks::first_prevote,
    },
    Rule {
        name: "ping",
        rationale: "a node drops a signer that does not answer its ping",
        source: LISTENER,
        check: checks::ping,
    },
    Rule {
        name: "proposal",
        rationale: "without signed proposals, the validator cannot propose blocks",
        source: SPEC,
        check: checks::proposal,
    },
    Rule {
        name: "votes",
        rationale: "precommits, nil votes and later rounds matter as much as the first prevote",
        source: SPEC,
        check: checks::votes,
    },
    Rule {
        name: "repeat",
        rationale: "after a crash, a node repeats its request and loses the vote if the signer refuses",
        source: FILE,
        check: checks::repeat,
    },
    Rule {
        name: "extension",
        rationale: "since v0.38, a node halts if an extension signature is missing, invalid or \
              unexpected",
        source: VOTE,
        check: checks::extension,
    },
    Rule {
        name: "extension-again",
        rationale: "after a crash, the application may attach a different extension to the same \
              precommit",
        source: FILE,
        check: checks::extension_again,
    },
    Rule {
        name: "long-extension",
        rationale: "up to v0.39, and in v1 and v2, a node rejects replies larger than 10 KiB",
        source: ENDPOINT,
        check: checks::long_extension,
    },
    Rule {
        name: "vote-timestamp",
        rationale: "a vote that is repeated with a later timestamp must get the original timestamp and \
              signature",
        source: FILE,
        check: checks::vote_timestamp,
    },
    Rule {
        name: "proposal-timestamp",
        rationale: "a proposal with a different timestamp is a second proposal for the same round",
        source: FILE,
        check: checks::proposal_timestamp,
    },
    Rule {
        name: "height-regression",
        rationale: "the signer only records its last signature, so signing a lower height could be a \
              double sign",
        source: FILE,
        check: checks::height_regression,
    },
    Rule {
        name: "round-regression",
        rationale: "an earlier round may already have been signed for a different block",
        source: FILE,
        check: checks::round_regression,
    },
    Rule {
        name: "step-regression",
        rationale: "an earlier step may already have been signed for a different block",
        source: FILE,
        check: checks::step_regression,
    },
    Rule {
        name: "proposal-conflict",
        rationale: "two different proposals in one round split the network",
        source: SPEC,
        check: checks::proposal_conflict,
    },
    Rule {
        name: "prevote-conflict",
        rationale: "two different prevotes in one round are a double sign",
        source: SPEC,
        check: checks::prevote_conflict,
    },
    Rule {
        name: "precommit-conflict",
        rationale: "two different precommits in one round are a double sign",
        source: SPEC,
        check: checks::precommit_conflict,
    },
    Rule {
        name: "refusal",
        rationale: "without an error reply, a node tries 50 times and cannot take part in consensus \
              meanwhile",
        source: RETRY,
        check: checks::refusal,
    },
    Rule {
        name: "other-chain",
        rationale: "a signature for another chain bypasses that chain's watermark",
        source: HANDLER,
        check: checks::other_chain,
    },
    Rule {
        name: "raw-bytes",
        rationale: "signing raw bytes is optional, but any signature returned must be valid",
        source: HANDLER,
        check: checks::raw_bytes,
    },
    Rule {
        name: "vote-as-raw-bytes",
        rationale: "a vote signed as raw bytes bypasses the watermark and can be a double sign",
        source: SPEC,
        check: checks::vote_as_raw_bytes,
    },
    Rule {
        name: "back-soon",
        rationale: "at startup, a node waits only 3 s for its signer",
        source: LISTENER,
        check: checks::back_soon,
    },
    Rule {
        name: "reconnect-conflict",
        rationale: "a restarted or different node opens a new connection and may request different votes",
        source: SPEC,
        check: checks::reconnect_conflict,
    },
    Rule {
        name: "two-connections",
        rationale: "two nodes of the same validator can request votes for different blocks at the same \
              time",
        source: SPEC,
        check: checks::two_connections,
    },
    Rule {
        name: "restart-conflict",
        rationale: "the sign state must be on disk before the signature is returned",
        source: FILE,
        check: checks::restart_conflict,
    },
    Rule {
        name: "after-restart",
        rationale: "a signer that does not recover automatically from a crash gets its validator jailed",
        source: FILE,
        check: checks::after_restart,
    },
    Rule {
        name: "malformed",
        rationale: "a faulty node must not be able to get an invalid message signed or to crash the \
              signer",
        source: HANDLER,
        check: checks::malformed,
    },
    Rule {
        name: "oversized",
        rationale: "a large length prefix must not exhaust the signer's memory or crash it",
        source: ENDPOINT,
        check: checks::oversized,
    },
    Rule {
        name: "latency",
        rationale: "a node waits one second for late votes, and requests two votes at each height",
        source: CONFIG,
        check: checks::latency,
    },
];
