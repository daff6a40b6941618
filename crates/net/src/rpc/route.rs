//! The RPC routes that the cosigner calls, and the parts of their results that it reads.

use std::time::Duration;

use serde_json::Value;

use super::answers::{VoteSummary, has_address};
use super::http::Limits;
use super::projection::{Items, Shape};

pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) result: Shape,
    pub(super) limits: Limits,
}

/// One call of a route.
pub(super) struct Call<'a> {
    pub(super) route: &'static Route,
    pub(super) parameters: Vec<String>,
    /// The validator's address in hex. Entries about other validators are dropped.
    pub(super) address: &'a str,
    /// Whether the result never changes, so that a proxy may serve it from its cache.
    pub(super) is_cacheable: bool,
}

impl Call<'_> {
    /// The path and query. A node ignores the `nocache` parameter, but a cache misses on it.
    pub(super) fn target(&self, nocache: Option<u128>) -> String {
        let nocache = nocache.map(|unique| format!("nocache={unique:x}"));
        let query: Vec<&str> = self.parameters.iter().chain(&nocache).map(String::as_str).collect();
        let separator = if query.is_empty() { "" } else { "?" };
        format!("{}{separator}{}", self.route.path, query.join("&"))
    }
}

/// JSON encodes transactions in base64, so this admits blocks of 48 MiB.
const BLOCK_LIMITS: Limits = Limits { max_bytes: 64 << 20, timeout: Duration::from_secs(60) };

pub(super) const VALIDATORS_PER_PAGE: usize = 100;

const SCALAR: Shape = Shape::SCALAR;

const BLOCK_ID: Shape = Shape::object(&[
    ("hash", SCALAR),
    ("parts", Shape::object(&[("total", SCALAR), ("hash", SCALAR)])),
]);

/// A vote in evidence, or the part of it that a commit stores for each validator.
const VOTE: Shape = Shape::object(&[
    ("type", SCALAR),
    ("height", SCALAR),
    ("round", SCALAR),
    ("block_id", BLOCK_ID),
    ("block_id_flag", SCALAR),
    ("validator_address", SCALAR),
    ("timestamp", SCALAR),
    ("signature", SCALAR),
]);

const SYNC_INFO: Shape = Shape::object(&[
    ("latest_block_height", SCALAR),
    ("latest_block_time", SCALAR),
    ("earliest_block_height", SCALAR),
    ("catching_up", SCALAR),
]);

pub(super) const STATUS: Route = Route {
    path: "/status",
    result: Shape::object(&[
        ("node_info", Shape::object(&[("network", SCALAR)])),
        ("sync_info", SYNC_INFO),
    ]),
    limits: Limits::DEFAULT,
};

pub(super) const OWN_VALIDATOR: Route = Route {
    path: "/status",
    result: Shape::object(&[("validator_info", Shape::object(&[("address", SCALAR)]))]),
    limits: Limits::DEFAULT,
};

const HEADER: Shape = Shape::object(&[
    ("chain_id", SCALAR),
    ("time", SCALAR),
    ("validators_hash", SCALAR),
    ("evidence_hash", SCALAR),
]);

const OWN_SIGNATURE: Shape = Shape::array(&Items {
    shape: VOTE,
    is_relevant: |vote, address| has_address(vote, "/validator_address", address),
    limit: 1,
});

const SIGNATURES: Shape = Shape::object(&[
    ("height", SCALAR),
    ("round", SCALAR),
    ("block_id", BLOCK_ID),
    ("signatures", OWN_SIGNATURE),
]);

pub(super) const COMMIT: Route = Route {
    path: "/commit",
    result: Shape::object(&[
        ("canonical", SCALAR),
        ("signed_header", Shape::object(&[("header", HEADER), ("commit", SIGNATURES)])),
    ]),
    limits: Limits::DEFAULT,
};

const VALIDATOR_PAGE: Shape = Shape::array(&Items {
    shape: Shape::object(&[("address", SCALAR)]),
    is_relevant: |_, _| true,
    limit: VALIDATORS_PER_PAGE,
});

pub(super) const VALIDATORS: Route = Route {
    path: "/validators",
    result: Shape::object(&[("validators", VALIDATOR_PAGE), ("total", SCALAR)]),
    limits: Limits::DEFAULT,
};

const OWN_EVIDENCE: Items = Items {
    shape: Shape::object(&[("value", Shape::object(&[("vote_a", VOTE), ("vote_b", VOTE)]))]),
    is_relevant: |entry, address| has_address(entry, "/value/vote_a/validator_address", address),
    limit: 4,
};

/// On Sei this is the list itself, and elsewhere an object around it.
const EVIDENCE: Shape =
    Shape { fields: &[("evidence", Shape::array(&OWN_EVIDENCE))], items: Some(&OWN_EVIDENCE) };

pub(super) const BLOCK: Route = Route {
    path: "/block",
    result: Shape::object(&[("block", Shape::object(&[("evidence", EVIDENCE)]))]),
    limits: BLOCK_LIMITS,
};

const OWN_OR_UNREADABLE_VOTES: Shape = Shape::array(&Items {
    shape: SCALAR,
    is_relevant: |vote, address| VoteSummary::parse(vote, address) != VoteSummary::Other,
    limit: 2,
});

const LAST_ROUNDS_WITH_VOTES: Shape = Shape::array(&Items {
    shape: Shape::object(&[
        ("prevotes", OWN_OR_UNREADABLE_VOTES),
        ("precommits", OWN_OR_UNREADABLE_VOTES),
    ]),
    is_relevant: |round, _| {
        let first_votes = ["/prevotes/0", "/precommits/0"].map(|path| round.pointer(path));
        first_votes.into_iter().flatten().any(|vote: &Value| !vote.is_null())
    },
    limit: 2,
});

pub(super) const CONSENSUS_STATE: Route = Route {
    path: "/consensus_state",
    result: Shape::object(&[(
        "round_state",
        Shape::object(&[
            ("height/round/step", SCALAR),
            ("height_vote_set", LAST_ROUNDS_WITH_VOTES),
        ]),
    )]),
    limits: Limits::DEFAULT,
};

pub(super) const ABCI_QUERY: Route = Route {
    path: "/abci_query",
    result: Shape::object(&[(
        "response",
        Shape::object(&[
            ("code", SCALAR),
            ("codespace", SCALAR),
            ("value", SCALAR),
            ("height", SCALAR),
        ]),
    )]),
    // The longest answer is a validator with its description, at about 6 KB. A query can wait
    // for seconds while the application is executing a block.
    limits: Limits { max_bytes: 32 << 10, timeout: Duration::from_secs(10) },
};
