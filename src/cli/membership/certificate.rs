//! `certificate`: shows the members' certificates, or rotates one manually while the cluster is
//! signing.

use std::fmt::Write as _;

use cosigner_daemon::control::{CertificateChange, Reload};
use cosigner_engine::protocol::Identity;
use cosigner_home::Home;
use cosigner_home::commands::rotation::{next_or_new, read_next_certificate, switch_certificate};
use cosigner_home::directory::HomeError;
use cosigner_home::identities::{read_certificate_key, write_certificates};
use cosigner_home::load::{KnownMembers, known_members};

use crate::cli::common::running::request_change;
use crate::cli::common::values::member;
use crate::cli::run::reload::reload;
use crate::cli::{Failure, Outcome};
use crate::doctor::refusing_members;
use crate::fs::remove_secret;
use crate::types::{CertificatePin, MemberId, name_members};

/// Show or manually rotate the certificates that identify the cosigners
///
/// To rotate a certificate, run `cosigner propose --certificate` on its cosigner and `cosigner
/// approve` on the others.
///
/// The low-level commands are for cases where `propose` cannot be used, because a cosigner is
/// offline. Run `renew` on the cosigner, `accept` on each of the others, and then `use` on the
/// cosigner. Each step can be repeated, and `cancel` aborts the rotation before `use`. Signing
/// continues, and shares, watermarks and cluster.toml are not changed.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Example:\n  cosigner certificate show --home /var/lib/cosigner")]
pub(in crate::cli) enum CertificateCommand {
    Show(ShowArgs),
    Renew(RenewArgs),
    Accept(AcceptArgs),
    Use(UseArgs),
    Cancel(CancelArgs),
}

/// Show the certificate fingerprints that this cosigner accepts
///
/// Works while the cosigner is running.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  cosigner certificate show --home /var/lib/cosigner")]
pub(in crate::cli) struct ShowArgs {
    /// Also show each cosigner's previous certificates
    #[arg(long)]
    former: bool,
}

/// Create this cosigner's next certificate
///
/// Prefer `cosigner propose --certificate`. Use this command only if another cosigner is offline.
///
/// Prints the command to run on the other cosigners. The certificate is not used until you run
/// `cosigner certificate use`. Running this command again prints the same certificate. Works while
/// the cosigner is running.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  cosigner certificate renew --home /var/lib/cosigner")]
pub(in crate::cli) struct RenewArgs {}

/// Accept another cosigner's next certificate
///
/// Prefer `cosigner propose --certificate` and `cosigner approve`. Use this command only to
/// continue after `cosigner certificate renew` or `cosigner member replace`, or on a cosigner that
/// has missed a certificate change.
///
/// Run it on each of the other cosigners, with the fingerprint that `renew` printed. Copy the
/// fingerprint yourself, because an attacker with the old key could send a different one. The old
/// certificate is rejected as soon as the cosigner uses the new one. Works while the cosigner is
/// running, without a restart.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner certificate accept 2 sha256:7d2c…")]
pub(in crate::cli) struct AcceptArgs {
    /// Member ID of the cosigner whose certificate is being rotated
    #[arg(value_name = "ID", value_parser = member)]
    member: MemberId,
    /// Fingerprint of its next certificate
    #[arg(value_name = "CERTIFICATE")]
    certificate: CertificatePin,
}

/// Switch this cosigner to its next certificate
///
/// Prefer `cosigner propose --certificate`. Use this command only to finish a rotation that was
/// started with `cosigner certificate renew`.
///
/// First checks that all other cosigners accept the certificate. A running cosigner then restarts
/// with it, as after `cosigner reload`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner certificate use --home /var/lib/cosigner
  cosigner certificate use --without 3    if cosigner 3 is offline

Run `cosigner certificate accept` on a skipped cosigner before you start it again.")]
pub(in crate::cli) struct UseArgs {
    /// Do not require this member ID to accept the certificate yet; may be repeated
    #[arg(long, value_name = "ID", value_parser = member)]
    without: Vec<MemberId>,
}

/// Cancel a certificate rotation before the next certificate is in use
///
/// Run this on the cosigner whose certificate was being rotated, and on every cosigner that has
/// accepted the next certificate. After `cosigner propose --certificate`, first run
/// `cosigner approve --withdraw` on each cosigner.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner certificate cancel      on cosigner 2, whose certificate was being rotated
  cosigner certificate cancel 2    on the other cosigners")]
pub(in crate::cli) struct CancelArgs {
    /// Member ID of the cosigner whose rotation to cancel [default: this cosigner]
    #[arg(value_name = "ID", value_parser = member)]
    member: Option<MemberId>,
}

pub(in crate::cli) fn run(home: &Home, command: &CertificateCommand) -> Result<Outcome, Failure> {
    let standalone = || Failure::usage("this is a standalone signer, so it has no certificate");
    let known = known_members(home)?.ok_or_else(standalone)?;
    if !matches!(command, CertificateCommand::Show(_)) {
        home.check_writer().map_err(Failure::refused)?;
    }

    let snapshot = || {
        let files = [home.certificate_key(), home.next_certificate_key()];
        (
            files.map(|path| path.exists()),
            known_members(home).ok().flatten().map(|known| known.certificates),
        )
    };
    let before = snapshot();
    let output = match command {
        CertificateCommand::Show(args) => show(home, &known, args)?,
        CertificateCommand::Renew(_) => renew(home, &known)?,
        CertificateCommand::Accept(args) => {
            let member = args.member;
            let certificate = args.certificate;
            if member == known.me {
                return Err(Failure::usage(format!(
                    "this is cosigner {member}. Run this command on the other cosigners"
                )));
            }

            let accept = CertificateChange::Accept { member, certificate };
            apply_change(home, &accept)?;
            format!("now also accepting {certificate} for cosigner {member}\n")
        }
        CertificateCommand::Use(args) => use_next(home, &known, &args.without)?,
        CertificateCommand::Cancel(args) => match args.member.filter(|id| *id != known.me) {
            Some(member) => {
                if apply_change(home, &CertificateChange::Cancel { member })? {
                    format!("accepting only the current certificate of cosigner {member}\n")
                } else {
                    format!("no next certificate for cosigner {member} here. Nothing was changed\n")
                }
            }
            None => cancel_own(home)?,
        },
    };

    Outcome::from_changed(snapshot() != before).report(&output)
}

fn show(home: &Home, known: &KnownMembers, args: &ShowArgs) -> Result<String, Failure> {
    let own_next = read_next_certificate(home)?.map(|identity| identity.pin());

    let mut text = String::new();
    for (member, certificates) in known.certificates.iter() {
        let (next, marker) = if member == known.me {
            (own_next, " (this cosigner)")
        } else {
            (certificates.next, "")
        };
        // Writing to a String does not fail.
        let _ = writeln!(text, "member {member}{marker}  {}", certificates.current);
        if let Some(next) = next {
            let _ = writeln!(text, "  next, not used yet: {next}");
        }
        if args.former {
            for previous in &certificates.previous {
                let _ = writeln!(text, "  former, refused now: {previous}");
            }
        }
    }

    Ok(text)
}

fn renew(home: &Home, known: &KnownMembers) -> Result<String, Failure> {
    let me = known.me;
    let pin = next_or_new(home)?.pin();
    let others = known.cluster.members().keys().filter(|member| **member != me);
    Ok(format!(
        "The next certificate of cosigner {me}: {pin}\n\
         On {}, run:\n  cosigner certificate accept {me} {pin}\n\
         Then run here:\n  cosigner certificate use\n",
        name_members(others)
    ))
}

fn use_next(home: &Home, known: &KnownMembers, without: &[MemberId]) -> Result<String, Failure> {
    let probe =
        |next: &Identity| refusing_members(&known.cluster, known.me, next, &known.certificates);
    let Some(pin) = switch_certificate(home, known, without, probe)? else {
        if let Some(current) =
            read_certificate_key(&home.certificate_key()).map_err(Failure::refused)?
        {
            return Ok(format!(
                "There is no next certificate, and {} is already in place. If the switch has not \
                 been applied yet, run `cosigner reload`.\n",
                current.pin()
            ));
        }
        return Err(Failure::usage(
            "this cosigner has no next certificate. Create one with `cosigner certificate renew`",
        ));
    };

    let path = home.certificate_key();

    // The lock only shows whether the cosigner is running, and is released at once.
    let is_stopped = home.lock().is_ok();
    let outcome = if is_stopped {
        format!("This cosigner will use {pin} from its next start")
    } else {
        match reload(home, Reload::Asked) {
            Ok(_) => format!("This cosigner is now using {pin}"),
            Err(Failure { message, .. }) => {
                crate::cli::note(format_args!("{}", crate::cli::replace_control_chars(&message)));
                format!("This cosigner will use {pin} once it has restarted")
            }
        }
    };

    Ok(format!(
        "{outcome}. From then on, the other cosigners reject the previous certificate.\nBack up {}.\n",
        path.display()
    ))
}

fn cancel_own(home: &Home) -> Result<String, Failure> {
    let path = home.next_certificate_key();
    let removed = remove_secret(&path).map_err(Failure::could_not("delete", &path))?;
    Ok(if removed {
        "deleted this cosigner's next certificate\n".to_owned()
    } else {
        "this cosigner has no next certificate. Nothing was changed\n".to_owned()
    })
}

/// Changes which certificates this member accepts, and returns whether anything changed. If the
/// cosigner is running, it makes the change itself, with immediate effect.
fn apply_change(home: &Home, change: &CertificateChange) -> Result<bool, Failure> {
    let _lock = match home.lock() {
        Ok(lock) => lock,
        Err(HomeError::InUse { .. }) => {
            return request_change(home, change);
        }
        Err(error) => return Err(Failure::refused(error)),
    };

    // Read the certificates again, now that the lock excludes other writers.
    let Some(KnownMembers { cluster, mut certificates, .. }) = known_members(home)? else {
        return Ok(false);
    };

    let changed = change.apply(&mut certificates).map_err(Failure::usage)?;
    if changed {
        let written = write_certificates(home, &cluster, &certificates);
        written.map_err(Failure::could_not("write", &home.certificates_toml()))?;
    }
    Ok(changed)
}
