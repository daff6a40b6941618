//! Stores when `begin` and `resume` were first used without a state or height, in
//! `state/first-use-*.json`. With this record, `custody::repeat` keeps a repeated command from
//! lifting a later pause, suspension or handover.

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use super::Home;
use crate::custody::{FirstUse, Form};
use crate::fs::{read_text, replace_private};
use crate::types::{ChainId, KeyId};
use crate::watermark::file_name;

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
pub fn read_first_uses(home: &Home, chain: &ChainId, key: &KeyId) -> Vec<FirstUse> {
    let read = |form| match read_text(&path(home, chain, key, form)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        text => {
            let stored = text.ok().and_then(|text| serde_json::from_str(&text).ok());
            Some(stored.unwrap_or(FirstUse { form, stop: None, at_unix_ms: 0 }))
        }
    };
    Form::ALL.into_iter().filter_map(read).collect()
}

/// Does nothing, and returns `false`, if the form has been used before.
pub fn write_first_use(
    home: &Home,
    chain: &ChainId,
    key: &KeyId,
    first: &FirstUse,
) -> io::Result<bool> {
    // If the command runs on all cosigners at once, this function is called concurrently. The lock
    // keeps a later call from overwriting the first.
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);

    let path = path(home, chain, key, first.form);
    if path.exists() {
        return Ok(false);
    }
    replace_private(&path, &serde_json::to_vec(first)?).map(|()| true)
}
