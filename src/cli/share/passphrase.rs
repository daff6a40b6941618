//! The passphrase of a share's file or of a backup: from a file, or from the terminal.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::access::exposed;
use crate::cli::Failure;
use crate::keystore::check_passphrase;
use crate::types::text_of;

const LONGEST: usize = 1024;

/// Where the passphrase is.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct PassphraseArgs {
    /// Read the passphrase from this file (one line, permissions 0600) instead of prompting for it
    #[arg(long, env = "COSIGNER_PASSPHRASE_FILE", value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl PassphraseArgs {
    /// A passphrase to write with: asked for twice.
    pub(in crate::cli) fn choose(&self) -> Result<Zeroizing<String>, Failure> {
        let passphrase = match &self.passphrase_file {
            Some(path) => in_file(path)?,
            None => {
                let first = ask("Passphrase for the file: ")?;
                check_passphrase(&first).map_err(Failure::usage)?;
                if ask("Repeat the passphrase: ")? != first {
                    return Err(Failure::usage("the passphrases differ. Nothing was written"));
                }
                first
            }
        };
        check_passphrase(&passphrase).map_err(Failure::usage)?;
        Ok(passphrase)
    }

    /// The passphrase that something was written with.
    pub(in crate::cli) fn recall(&self) -> Result<Zeroizing<String>, Failure> {
        match &self.passphrase_file {
            Some(path) => in_file(path),
            None => ask("Passphrase for the file: "),
        }
    }
}

fn ask(prompt: &str) -> Result<Zeroizing<String>, Failure> {
    let typed = rpassword::prompt_password(prompt).map(Zeroizing::new);
    typed.map_err(|_| {
        Failure::usage(
            "cannot prompt for the passphrase without a terminal. Use `--passphrase-file FILE` or \
             set COSIGNER_PASSPHRASE_FILE",
        )
    })
}

fn in_file(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let shown = path.display();
    let failed = |why: io::Error| {
        Failure::usage(format!("--passphrase-file {shown}: cannot be read: {why}"))
    };
    let not_one = || {
        Failure::usage(format!(
            "--passphrase-file {shown}: the passphrase must be one line of UTF-8, at most 1024 \
             bytes long"
        ))
    };
    let file = File::open(path).map_err(failed)?;
    // Other users cannot open a pipe, such as that of a shell's <(…).
    if file.metadata().map_err(failed)?.is_file()
        && let Some(mode) = exposed(&file).map_err(failed)?
    {
        return Err(Failure::refused(format!(
            "{shown} is accessible to other users (permissions {mode:04o}). Run: chmod 0600 {shown}"
        )));
    }
    // With its capacity from the start: growing would leave copies behind.
    let mut content = Zeroizing::new(Vec::with_capacity(LONGEST + 2));
    let most = u64::try_from(LONGEST + 1).unwrap_or(u64::MAX);
    file.take(most).read_to_end(&mut content).map_err(failed)?;
    let line = text_of(&content).map_err(|_| not_one())?.trim_end_matches(['\n', '\r']);
    if content.len() > LONGEST || line.contains(['\n', '\r', '\0']) {
        return Err(not_one());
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
    fn one_line_of_a_private_file_is_the_passphrase() {
        for content in ["correct horse", "correct horse\r\n\n", "\u{feff}correct horse\r\n"] {
            let (_root, args) = args(content.as_bytes(), 0o600);
            assert_eq!(args.choose().unwrap().as_str(), "correct horse");
            assert_eq!(args.recall().unwrap().as_str(), "correct horse");
        }
        for content in [b"two\nlines here".as_slice(), b"not utf-8 \xff", &[b'x'; 1025]] {
            let (_root, args) = args(content, 0o600);
            let refused = args.choose().unwrap_err().message;
            assert!(refused.contains("must be one line of UTF-8"), "{refused}");
        }
        let (_root, args) = args(b"short\n", 0o600);
        let refused = args.choose().unwrap_err().message;
        assert!(refused.contains("at least") && !refused.contains("short"), "{refused}");
    }

    #[test]
    fn a_file_that_others_may_read_is_refused_and_not_shown() {
        let (_root, args) = args(b"correct horse", 0o644);
        let refused = args.recall().unwrap_err().message;
        assert!(refused.contains("chmod 0600") && !refused.contains("horse"), "{refused}");
    }
}
