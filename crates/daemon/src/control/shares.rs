//! The client side of the requests that create shares.

use std::time::Duration;

use cosigner_engine::call::{Call, CallError};
use cosigner_home::Home;
use cosigner_home::commands::hooks::Note;
use cosigner_home::commands::share::CheckedShards;

use super::{ControlCall, CreatedShares, ImportShards, ShareProgress};

/// The longest wait between two replies of the cosigner. In one step, every cosigner may write to
/// its disk and query all of its peers.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request, reports its steps, and returns a description of the shares that it created.
pub fn request_shares(
    home: &Home,
    request: &impl Call<Reply = ShareProgress>,
    note: Note,
) -> Result<Vec<CreatedShares>, CallError> {
    let mut call = ControlCall::send(home, request)?;
    let mut created = Vec::new();
    loop {
        match call.next(STEP_TIMEOUT)? {
            ShareProgress::Step { what } => note(format_args!("{what}")),
            ShareProgress::Shares(shares) => created.push(shares),
            ShareProgress::Finished => return Ok(created),
        }
    }
}

/// A request to import shards, which can be sent but not read.
pub struct ImportRequest(ImportShards);

impl ImportRequest {
    pub fn new(shards: CheckedShards) -> Self {
        Self(ImportShards(shards.into_shards()))
    }

    pub fn send(&self, home: &Home, note: Note) -> Result<Vec<CreatedShares>, CallError> {
        request_shares(home, &self.0, note)
    }
}
