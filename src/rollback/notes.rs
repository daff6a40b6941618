//! The stale watermarks of a standalone signer, noted on its disk because boot records do not outlast a reboot (I8).

use std::collections::BTreeMap;
use std::fs::metadata;
use std::io;
use std::os::unix::fs::{MetadataExt as _, chown};

use crate::fs::replace_private;
use crate::home::Home;

/// In `state/`: a line for each watermark file, with its name and how often it had been written.
const NOTE: &str = "lost_writes";

/// How often watermark files had been written, of which this disk was found to have older ones. Those that were raised since
/// have higher numbers.
pub(super) fn noted_lost_writes(home: &Home) -> BTreeMap<String, u64> {
    let text = std::fs::read_to_string(home.state().join(NOTE)).unwrap_or_default();
    let entry = |line: &str| {
        let (name, seq) = line.split_once(' ')?;
        Some((name.to_owned(), seq.parse().ok()?))
    };
    text.lines().filter_map(entry).collect()
}

pub(super) fn note_lost_writes(home: &Home, lost: BTreeMap<String, u64>) -> io::Result<()> {
    if lost.is_empty() {
        return Ok(());
    }
    let mut noted = noted_lost_writes(home);
    noted.extend(lost);
    let text: String = noted.iter().map(|(name, seq)| format!("{name} {seq}\n")).collect();
    write_note(home, NOTE, &text)
}

/// Replaces a file in `state/`.
pub(super) fn write_note(home: &Home, name: &str, text: &str) -> io::Result<()> {
    let note = home.state().join(name);
    replace_private(&note, text.as_bytes())?;
    // Root may have run the command: whoever owns the home has to read this.
    let (owner, writer) = (metadata(home.state())?, metadata(&note)?);
    if owner.uid() == writer.uid() {
        Ok(())
    } else {
        chown(&note, Some(owner.uid()), Some(owner.gid()))
    }
}
