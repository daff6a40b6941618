//! Reads the passphrase of a share file or a backup, from a file or from the terminal.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use cosigner_home::keystore::check_passphrase;
use unicode_normalization::is_nfc;
use zeroize::Zeroizing;

use crate::access::exposed;
use crate::cli::Failure;
use crate::cli::common::files;
use crate::fs::shell_quote;
use crate::types::text_of;

const MAX_PASSPHRASE_BYTES: usize = 1024;

/// Where the passphrase is.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct PassphraseArgs {
    /// Read the passphrase from this file (one line, permissions 0600) instead of prompting for it
    #[arg(long, env = "COSIGNER_PASSPHRASE_FILE", value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl PassphraseArgs {
    /// Reads and validates a passphrase for encrypting a new file. On a terminal, it prompts twice.
    pub(in crate::cli) fn read_new(&self) -> Result<Zeroizing<String>, Failure> {
        let passphrase = match &self.passphrase_file {
            Some(path) => read_passphrase_file(path)?,
            None => {
                let first = prompt_passphrase("Passphrase for the file: ")?;
                check_passphrase(&first).map_err(Failure::usage)?;
                if prompt_passphrase("Repeat the passphrase: ")? != first {
                    return Err(Failure::usage("the passphrases differ. Nothing was written"));
                }
                first
            }
        };

        check_passphrase(&passphrase).map_err(Failure::usage)?;
        warn_of_lookalikes(&passphrase);
        Ok(passphrase)
    }

    pub(in crate::cli) const fn has_file(&self) -> bool {
        self.passphrase_file.is_some()
    }

    /// Reads the passphrase of an existing file.
    pub(in crate::cli) fn read_existing(&self) -> Result<Zeroizing<String>, Failure> {
        match &self.passphrase_file {
            Some(path) => read_passphrase_file(path),
            None => prompt_passphrase("Passphrase for the file: "),
        }
    }
}

/// Warns of a new passphrase that an operator would later type with other bytes. The bytes are never
/// changed, because existing files and earlier releases use them as they are.
pub(in crate::cli) fn warn_of_lookalikes(passphrase: &str) {
    let problems = [
        (passphrase.trim() != passphrase, "starts or ends with whitespace"),
        (!is_nfc(passphrase), "is not in Unicode NFC, as when an accent is a separate character"),
    ];
    for (_, problem) in problems.iter().filter(|(applies, _)| *applies) {
        crate::cli::note(format_args!(
            "warning: the passphrase {problem}. It is used exactly as given, so one that only looks \
             the same will not work"
        ));
    }
}

fn prompt_passphrase(prompt: &str) -> Result<Zeroizing<String>, Failure> {
    let typed = rpassword::prompt_password(prompt).map(Zeroizing::new);
    typed.map_err(|_| {
        Failure::usage(
            "cannot prompt for the passphrase without a terminal. Use `--passphrase-file FILE` or \
             set COSIGNER_PASSPHRASE_FILE",
        )
    })
}

fn read_passphrase_file(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let shown = path.display();
    let failed = |error: io::Error| {
        Failure::usage(format!("--passphrase-file {shown}: cannot be read: {error}"))
    };
    let invalid = || {
        Failure::usage(format!(
            "--passphrase-file {shown}: the passphrase must be one line of UTF-8, at most 1024 \
             bytes long"
        ))
    };

    let file = files::open(path).map_err(failed)?;
    // Check only regular files. Other users cannot open a pipe, such as a shell's `<(…)`.
    if file.metadata().map_err(failed)?.is_file()
        && let Some(mode) = exposed(&file).map_err(failed)?
    {
        return Err(Failure::refused(format!(
            "{shown} is accessible to other users (permissions {mode:04o}). Run: chmod 0600 {}",
            shell_quote(&shown)
        )));
    }

    // Preallocate, because reallocation would leave unwiped copies of the passphrase.
    let mut content = Zeroizing::new(Vec::with_capacity(MAX_PASSPHRASE_BYTES + 2));
    let limit = u64::try_from(MAX_PASSPHRASE_BYTES + 1).unwrap_or(u64::MAX);
    file.take(limit).read_to_end(&mut content).map_err(failed)?;

    let line = text_of(&content).map_err(|_| invalid())?.trim_end_matches(['\n', '\r']);
    if content.len() > MAX_PASSPHRASE_BYTES || line.contains(['\n', '\r', '\0']) {
        return Err(invalid());
    }
    Ok(Zeroizing::new(line.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    fn args(content: &[u8], mode: u32) -> (tempfile::TempDir, PassphraseArgs) {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("passphrase");
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        (root, PassphraseArgs { passphrase_file: Some(path) })
    }

    #[test]
    fn passphrase_file_must_hold_one_valid_line() {
        for content in ["correct horse", "correct horse\r\n\n", "\u{feff}correct horse\r\n"] {
            let (_root, args) = args(content.as_bytes(), 0o600);
            assert_eq!(args.read_new().unwrap().as_str(), "correct horse");
            assert_eq!(args.read_existing().unwrap().as_str(), "correct horse");
        }
        for content in [b"two\nlines here".as_slice(), b"not utf-8 \xff", &[b'x'; 1025]] {
            let (_root, args) = args(content, 0o600);
            let refused = args.read_new().unwrap_err().message;
            assert!(refused.contains("must be one line of UTF-8"), "{refused}");
        }
        let (_root, args) = args(b"short\n", 0o600);
        let refused = args.read_new().unwrap_err().message;
        assert!(refused.contains("at least") && !refused.contains("short"), "{refused}");
    }

    #[test]
    fn world_readable_passphrase_file_is_refused_without_showing_it() {
        let (_root, args) = args(b"correct horse", 0o644);
        let refused = args.read_existing().unwrap_err().message;
        assert!(refused.contains("chmod 0600") && !refused.contains("horse"), "{refused}");
    }
}
