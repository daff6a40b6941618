//! `backup`: writes a cosigner's keys and settings to one encrypted file.

pub(in crate::cli) mod restore;

use std::path::PathBuf;

use cosigner_daemon::{BackupRecord, inventory_of};
use cosigner_home::Home;
use cosigner_home::commands::backup::{WrittenBackup, write_backup};
use cosigner_home::config::Overrides;

use crate::cli::common::files::Output;
use crate::cli::common::values::now;
use crate::cli::keys::share::passphrase::PassphraseArgs;
use crate::cli::{Failure, Outcome, note};

/// Back up this cosigner's keys and settings to one encrypted file
///
/// This command works while the cosigner is running. The backup contains the shares, the
/// certificates, the settings and any key files inside the home directory. It never contains the
/// signing state, so a restore cannot bring back a stale watermark.
///
/// Back up every cosigner, and store the files in separate places. Anyone with the threshold number
/// of backups and their passphrases has the validator key.
///
/// `cosigner status` and `cosigner doctor` warn when a reshare, a membership change or a new chain
/// has made the backup obsolete.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner backup --out /var/tmp/cosigner-1.backup

Exit codes: 0 written or already current; 1 a file cannot be read or written; 2 invalid passphrase or settings;
3 the file already exists and is not a current backup.")]
pub(in crate::cli) struct Args {
    /// Write the backup to this new file (permissions 0600), or - for standard output
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    home.check_writer().map_err(Failure::refused)?;
    let settings = home.settings(&Overrides::default())?;
    let out = Output::for_secret(&args.out)?;
    let passphrase = args.passphrase.read_new()?;

    let record = || Ok(BackupRecord { made_at: now().0 / 1000, inventory: inventory_of(home)? });
    let written = write_backup(
        home,
        &settings,
        passphrase.as_str().into(),
        &out.destination(),
        (BackupRecord::FILE_NAME, record),
        note,
    )?;
    let Some(WrittenBackup { record, omissions }) = written else {
        let path = args.out.display();
        return Outcome::Unchanged.report(&format!("{path}: this backup is already current.\n"));
    };

    if let Err(error) = record.write(home) {
        note(format_args!(
            "warning: `cosigner status` will not notice when this backup becomes obsolete. Cannot \
             write {}: {error}",
            BackupRecord::FILE_NAME
        ));
    }

    out.print(&format!(
        "{}: backup written. Move it off this machine, and destroy this cosigner's earlier \
         backups.\n",
        args.out.display()
    ))?;
    omissions.iter().try_for_each(|item| out.print(&format!("Not in the backup: {item}\n")))?;
    Ok(Outcome::Changed)
}
