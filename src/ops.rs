//! The live page, health, status, metrics and log lines for operators.
//!
//! Nothing here decides what is signed. The `node` module supplies the data.

mod connections;
mod durations;
mod findings;
mod inventory;
mod line;
mod live;
mod log;
mod log_queue;
mod metrics;
mod overview;
mod page;
mod request_stats;
mod server;
mod source;
mod status;
mod view;

pub use durations::{Durations, SharedDurations};
pub use findings::{Timeline, judge, refusal_status};
pub use inventory::{Inventory, InventoryChanges, KeyVersion};
pub use line::{write_line, write_raw_line};
pub use log::{LogError, LogStyle, init_log};
pub use log_queue::write_last;
pub use metrics::{Metric, Sample, descriptions};
pub use request_stats::{Answered, RequestStats};
pub use server::serve;
pub use source::Source;
pub use status::ready::{NotReady, assess};
pub use status::{
    ChainCheckStatus, ChainRow, ChainStatus, ChangeStatus, Counts, Finding, GET_KEY,
    KeyFaultStatus, LastDenied, LastFailed, LastSignState, LastSigned, Level, MemberStatus,
    MissingStatus, PendingAction, RawCounts, RawRefusal, RecoveryStatus, RefusalStatus, RpcStatus,
    ServiceCounts, ServiceKeyStatus, ServiceStatus, Status, ValidatorStatus, WatermarkStatus,
};
pub use view::View;

/// The version of this program. Between two releases it names the commit.
pub const VERSION: &str = env!("COSIGNER_VERSION");
