//! Reads the status that another cosigner has sent.

use cosigner_core::types::MemberId;
use cosigner_monitor::Status;

/// Limits a peer's status. This is many times what 100 chains need.
const MAX_STATUS_BYTES: usize = 512 * 1024;

/// Parses a peer's status.
pub(crate) fn parse_status(member: MemberId, status: &str) -> Result<Status, String> {
    if status.is_empty() {
        return Err("its signing engine is not responding, or its release does not report a \
             status"
            .to_owned());
    }
    if status.len() > MAX_STATUS_BYTES {
        return Err("its status is too long".to_owned());
    }

    let status: Status = serde_json::from_str(status)
        .map_err(|error| format!("its release reports its status in an unknown format: {error}"))?;
    // Override the ID, so that a peer cannot report on behalf of another.
    Ok(Status { node_id: member.get(), ..status })
}
