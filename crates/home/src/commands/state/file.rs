//! Reads the state files of other signers, and refuses those of another chain or key (I2).

mod path;

use std::io;
use std::path::{Path, PathBuf};

use cosigner_core::types::{ChainId, PublicKey};
use cosigner_core::watermark::{Mark, list};
use cosigner_engine::sign_state::{Dialect, read_state};
use zeroize::Zeroizing;

use super::Note;
use super::replicated::is_valid_signature;
use crate::directory::Home;
use crate::failure::{Exit, Failure};

pub(crate) use path::check_chain;

/// No supported signer writes a larger state file.
pub const MAX_STATE_FILE_BYTES: usize = 65_536;

/// How to read a state file.
#[derive(Clone, Copy)]
pub struct Reader {
    pub dialect: Dialect,
    /// A path may stand for standard input, or for a file that was opened as root.
    pub read_text: fn(&Path) -> io::Result<Zeroizing<String>>,
    pub note: Note,
}

/// The state files that the operator has named.
#[derive(Clone, Copy)]
pub struct StateFiles<'p> {
    pub paths: &'p [PathBuf],
    pub reader: Reader,
}

impl StateFiles<'_> {
    /// Calls [`read_state_file`] for each path.
    pub fn read(
        self,
        home: &Home,
        chain: &ChainId,
        key: &PublicKey,
        hint: &str,
    ) -> Result<Vec<Option<Mark>>, Failure> {
        let read = |path: &PathBuf| read_state_file(home, path, self.reader, chain, key, hint);
        self.paths.iter().map(read).collect()
    }
}

/// Reads the last sign state from a file. Returns `None` if the file says that the key has never
/// signed. `hint` explains how to continue without the file.
pub fn read_state_file(
    home: &Home,
    path: &Path,
    reader: Reader,
    chain: &ChainId,
    key: &PublicKey,
    hint: &str,
) -> Result<Option<Mark>, Failure> {
    let shown = path.display();
    let Reader { dialect, read_text, note } = reader;
    let json = read_text(path);
    let json = json.map_err(|error| Failure::usage(format!("cannot read {shown}: {error}")))?;
    if json.len() > MAX_STATE_FILE_BYTES {
        return Err(Failure::usage(format!(
            "{shown}: not a state file (larger than {MAX_STATE_FILE_BYTES} bytes)"
        )));
    }
    if json.trim().is_empty() {
        return Err(Failure::usage(format!(
            "{shown}: the state is empty. Check the file, or the command that should have printed \
             it"
        )));
    }

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let verify = |message: &[u8], signature: &[u8]| is_valid_signature(key, message, signature);
    let mark = read_state(dialect, &name, &json, chain, &verify).map_err(|error| {
        let exit = if error.is_foreign() { Exit::Refused } else { Exit::Usage };
        Failure::new(exit, format!("{shown}: {error}. {hint}"))
    })?;

    let watermarks = list(&home.watermarks()).into_iter().flatten().flatten();
    let known: Vec<ChainId> = watermarks.map(|stored| stored.chain).collect();
    check_chain(path, mark.as_ref(), chain, &known, note)?;
    Ok(mark)
}
