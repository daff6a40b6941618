//! The ways in which a call to a node's RPC can fail.

use http::StatusCode;

/// Why a call failed. No message contains a secret from a URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// No connection could be established.
    #[error("{0}")]
    Unreachable(String),
    #[error("the RPC is rate limiting requests (HTTP 429)")]
    RateLimited,
    #[error("the node has pruned this height")]
    Pruned,
    #[error("the RPC cannot serve a height that it has already reported")]
    Lagging,
    #[error("the commit of block {0} is not final, so a cache or a lagging node has served it")]
    Unfinished(i64),
    /// A proxy cannot reach its node, or limits the rate as nginx does.
    #[error("HTTP {0}")]
    Unavailable(StatusCode),
    /// The node responds, but not about the open height. CometBFT does this while it is waiting for
    /// its signer.
    #[error(
        "the node is not reporting votes for the current height, and may be waiting for a signature"
    )]
    Busy,
    /// The node or its proxy does not offer this call.
    #[error("{0}")]
    Unsupported(String),
    /// The response is not what was requested.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Failed(String),
}

impl RpcError {
    /// Whether the same call may succeed in a moment. For example, a load balancer may have routed
    /// it to a node that is one block behind.
    pub const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::RateLimited | Self::Lagging | Self::Unfinished(_) | Self::Unavailable(_)
        )
    }

    /// Picks the one error that represents all URLs. Callers continue without a node only if all
    /// URLs are unreachable, and skip a call only if none supports it, so those errors rank last.
    pub fn most_significant(errors: impl IntoIterator<Item = Self>) -> Self {
        let rank = |error: &Self| match error {
            Self::RateLimited | Self::Lagging | Self::Unfinished(_) | Self::Unavailable(_) => 0,
            Self::Invalid(_) | Self::Failed(_) | Self::Busy => 1,
            Self::Pruned | Self::Unsupported(_) => 2,
            Self::Unreachable(_) => 3,
        };
        let error = errors.into_iter().min_by_key(rank);
        error.unwrap_or_else(|| Self::Unreachable("no RPC URL is configured".to_owned()))
    }
}
