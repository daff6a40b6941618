//! Reads `state/first-use-*.json`, where version 0.3.0 kept the first use of `begin` and `resume`.
//! The ledger holds them now, so the files are only read, once at each start.

use std::io;
use std::path::PathBuf;

use cosigner_core::fs::read_text;
use cosigner_core::types::{ChainId, Height, KeyId};
use cosigner_core::watermark::ledger::{Binding, Occasion};
use cosigner_core::watermark::{Record, file_name};
use cosigner_engine::custody::{FirstUse, Form, Stop};
use cosigner_home::Home;

fn path(home: &Home, chain: &ChainId, key: &KeyId, form: Form) -> PathBuf {
    let form = match form {
        Form::BeginFromChain => "begin",
        Form::Resume => "resume",
        Form::ResumeNoOtherSigner => "unpause",
    };
    home.state().join(format!("first-use-{form}-{}", file_name(chain, key))).with_extension("json")
}

/// Returns the first use of each form of command. An unreadable file counts as a use long ago on
/// another occasion, so that the command is treated as a repeat.
pub(super) fn read_first_uses(
    home: &Home,
    chain: &ChainId,
    key: &KeyId,
    record: &Record,
) -> Vec<(Form, Binding)> {
    let read = |form| match read_text(&path(home, chain, key, form)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        text => {
            let stored = text.ok().and_then(|text| serde_json::from_str(&text).ok());
            Some(stored.unwrap_or(FirstUse { form, stop: None, at_unix_ms: 0 }))
        }
    };
    Form::ALL
        .into_iter()
        .filter_map(read)
        .map(|first| (first.form, binding(first, record)))
        .collect()
}

/// A file names its stop by a height. Unless that is the current stop, it may lift none.
fn binding(first: FirstUse, record: &Record) -> Binding {
    let is_at = |own: Option<Height>, height| own.map(Height::get) == Some(height);
    let is_current = match first.stop {
        Some(Stop::Paused(height)) => is_at(record.configured_ceiling(), height),
        Some(Stop::Suspended(height)) => is_at(record.suspended_at(), height),
        Some(Stop::HandedOver(height)) => is_at(record.hrs().map(|hrs| hrs.height), height),
        None => false,
    };

    let current = Binding::new(record, first.at_unix_ms);
    if is_current { current } else { Binding { occasion: Occasion::default(), ..current } }
}
