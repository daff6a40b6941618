//! The status page, health checks, status, metrics and logs for operators. This crate renders the
//! data that the daemon supplies, and may serve HTTP and write to standard error. It decides nothing
//! about signing, and cannot open a key.

#![allow(missing_docs, reason = "internal to the workspace")]
// `println!` panics on a closed pipe and blocks on a full one. clippy.toml explains the others.
#![cfg_attr(
    not(test),
    deny(
        clippy::print_stdout,
        clippy::print_stderr,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

#[cfg(test)]
#[allow(unreachable_pub)]
#[path = "../../../tests/support/src/code.rs"]
mod code;
mod connections;
mod durations;
mod fault_advice;
mod findings;
mod inventory;
mod line;
mod live;
mod log;
mod log_queue;
mod log_targets;
mod metrics;
mod overview;
mod page;
mod paths;
mod recovery_advice;
mod redundancy;
mod request_stats;
mod server;
mod source;
mod status;
mod view;

pub use connections::serve as serve_router;
pub use durations::{Durations, SharedDurations};
pub use fault_advice::FaultAdvice;
pub use findings::{
    FindingGroup, Timeline, derive_findings, group, group_for_chain, refusal_status,
};
pub use inventory::{Inventory, InventoryChanges, KeyVersion};
pub use line::{write_line, write_raw_line};
pub use log::{LogError, LogStyle, init_log};
pub use log_queue::write_exit_message;
pub use metrics::{CONTENT_TYPE as METRICS_CONTENT_TYPE, Metric, Sample, descriptions};
pub use overview::headline;
pub use paths::PathProofs;
pub use recovery_advice::{RECOVERED_KEY, key_state_code, recovery_advice};
pub use request_stats::{RequestStats, RequestSummary};
pub use server::{STOPPED_PREFIX, serve, serve_stopped};
pub use source::Source;
pub use status::{
    BlockVote, BottleneckStatus, ChainCheckStatus, ChainRow, ChainStatus, ChangeStatus, CheckMode,
    Code, ConnectionStatus, Counts, DenialCode, Finding, KeyFaultStatus, KeyStateCode, LastDenied,
    LastFailed, LastSignState, LastSigned, LatestBlocks, Level, MemberStatus, MisplacedStatus,
    MissingStatus, NO_KEY_REMEDY, NodeState, PendingAction, RawCounts, RawRefusal, ReadinessLine,
    RecoveryStatus, RefusalStatus, RpcStatus, ServiceCounts, ServiceKeyStatus, ServiceStatus,
    SlowRouteStatus, Status, Stop, VoteOutcome, WatermarkStatus,
};
pub use view::View;
