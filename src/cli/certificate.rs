//! `certificate`: gives a member another certificate while the cluster signs.

use std::fmt::Write as _;

use super::Failure;
use super::leader::member;
use super::reload::reload;
use super::running::change_in_node;
use crate::doctor::refusing_members;
use crate::fs::remove_secret;
use crate::home::{
    Home, HomeError, KnownMembers, create_next_certificate, known_members, read_certificate_key,
    use_next_certificate, write_certificates,
};
use crate::node::{CertificateChange, ControlRequest, Reload};
use crate::protocol::Identity;
use crate::types::{CertificatePin, MemberId, name_members};

/// The certificates by which cosigners recognise each other, and how to renew them
///
/// A member gets a new certificate and key without a stop, in three steps: `renew` on the member, `accept` on each
/// other one, and `use` on the member. Each step can be repeated, and until `use` all can
/// be taken back with `cancel`. Shares, watermarks and cluster.toml stay as they are.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Example:\n  cosigner certificate show --home /var/lib/cosigner")]
pub(super) enum CertificateCommand {
    Show(ShowArgs),
    Renew(RenewArgs),
    Accept(AcceptArgs),
    Use(UseArgs),
    Cancel(CancelArgs),
}

/// Show the certificates of all members, as this one accepts them
///
/// Works while the node runs.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  cosigner certificate show --home /var/lib/cosigner")]
pub(super) struct ShowArgs {
    /// Also show those that each member had before
    #[arg(long)]
    former: bool,
}

/// Make the next certificate of this member
///
/// It is not used yet. Prints what to run on the other members. Run again, it prints the same certificate. Works
/// while the node runs.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  cosigner certificate renew --home /var/lib/cosigner")]
pub(super) struct RenewArgs {}

/// Accept the next certificate of another member, too
///
/// Run it on each other member, with the certificate that `renew` has printed: bring it there yourself, because
/// whoever has the old key could send another one. As soon as the member uses the new certificate, the old one is
/// refused. Works while the node runs, without a restart.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner certificate accept 2 sha256:7d2c…")]
pub(super) struct AcceptArgs {
    /// The number of the renewed member
    #[arg(value_name = "ID", value_parser = member)]
    member: MemberId,
    /// Its next certificate
    #[arg(value_name = "CERTIFICATE")]
    certificate: CertificatePin,
}

/// Use the next certificate of this member
///
/// First asks all other members whether they accept it. A node that runs then starts anew with it, as after `cosigner reload`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner certificate use --home /var/lib/cosigner
  cosigner certificate use --without 3    while member 3 is down; run `accept` there before it starts again")]
pub(super) struct UseArgs {
    /// A member that need not accept the certificate now; may be repeated
    #[arg(long, value_name = "ID", value_parser = member)]
    without: Vec<MemberId>,
}

/// Take a renewal back that has not come to `use`
///
/// Run it on the member, and on each other one that accepts the next certificate.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner certificate cancel      on the member
  cosigner certificate cancel 2    on the others, if it is member 2")]
pub(super) struct CancelArgs {
    /// The number of the member; default: this one
    #[arg(value_name = "ID", value_parser = member)]
    member: Option<MemberId>,
}

pub(super) fn run(home: &Home, command: &CertificateCommand) -> Result<(), Failure> {
    let alone = || Failure::usage("this node signs alone: it shows no certificate to other nodes");
    let known = known_members(home)?.ok_or_else(alone)?;
    if !matches!(command, CertificateCommand::Show(_)) {
        home.check_writer().map_err(Failure::refused)?;
    }
    let said = match command {
        CertificateCommand::Show(args) => show(home, &known, args)?,
        CertificateCommand::Renew(_) => renew(home, &known)?,
        CertificateCommand::Accept(args) => {
            let (member, certificate) = (args.member, args.certificate);
            if member == known.me {
                return Err(Failure::usage(format!(
                    "this is member {member} itself: run this on the other members"
                )));
            }
            let accept = CertificateChange::Accept { member, certificate };
            change(home, &accept)?;
            format!("accepts {certificate} as member {member}, too\n")
        }
        CertificateCommand::Use(args) => use_next(home, &known, &args.without)?,
        CertificateCommand::Cancel(args) => match args.member.filter(|it| *it != known.me) {
            Some(member) => match change(home, &CertificateChange::Cancel { member })? {
                true => format!("accepts only the present certificate of member {member}\n"),
                false => {
                    format!("member {member} has no next certificate here; nothing was changed\n")
                }
            },
            None => cancel_own(home)?,
        },
    };
    super::print(&said)
}

fn next(home: &Home) -> Result<Option<Identity>, Failure> {
    read_certificate_key(&home.next_certificate_key()).map_err(Failure::refused)
}

fn show(home: &Home, known: &KnownMembers, args: &ShowArgs) -> Result<String, Failure> {
    let own_next = next(home)?.map(|it| it.pin());
    let mut text = String::new();
    for (member, certificates) in known.certificates.iter() {
        let (next, here) = match member == known.me {
            true => (own_next, " (this one)"),
            false => (certificates.next, ""),
        };
        // Writing to a String does not fail.
        let _ = writeln!(text, "member {member}{here}  {}", certificates.present);
        if let Some(next) = next {
            let _ = writeln!(text, "  next, not used yet: {next}");
        }
        for former in certificates.former.iter().filter(|_| args.former) {
            let _ = writeln!(text, "  former, refused now: {former}");
        }
    }
    Ok(text)
}

/// The next certificate of this member, which is made if there is none.
pub(super) fn next_or_new(home: &Home) -> Result<Identity, Failure> {
    if let Some(next) = next(home)? {
        return Ok(next);
    }
    let (made, path) =
        (Identity::generate().map_err(Failure::failed)?, home.next_certificate_key());
    create_next_certificate(home, &made).map_err(Failure::could_not("write", &path))?;
    Ok(made)
}

fn renew(home: &Home, known: &KnownMembers) -> Result<String, Failure> {
    let (me, pin) = (known.me, next_or_new(home)?.pin());
    let others = known.cluster.members().keys().filter(|member| **member != me);
    Ok(format!(
        "The next certificate of member {me}: {pin}\n\
         On {}, run:\n  cosigner certificate accept {me} {pin}\n\
         Then run here:\n  cosigner certificate use\n",
        name_members(others)
    ))
}

fn use_next(home: &Home, known: &KnownMembers, without: &[MemberId]) -> Result<String, Failure> {
    let KnownMembers { me, cluster, certificates } = known;
    let Some(next) = next(home)? else {
        return Err(Failure::usage(
            "there is no next certificate: `cosigner certificate renew` makes one. If `use` has run already, at most \
             `cosigner reload` is left",
        ));
    };
    let pin = next.pin();
    // As the next start will read it.
    certificates.clone().set_own(*me, pin, []).map_err(Failure::refused)?;
    let refusing = refusing_members(cluster, *me, &next, certificates).map_err(Failure::failed)?;
    let refusing = refusing.into_iter().filter(|(member, _)| !without.contains(member));
    let refusing: Vec<String> =
        refusing.map(|(member, why)| format!("member {member}: {why}")).collect();
    if !refusing.is_empty() {
        return Err(Failure::failed(format!(
            "not every other member accepts {pin} yet: {}. Run `cosigner certificate accept {me} {pin}` there, then this \
             again; for a member that is down, see --without. Nothing was changed",
            refusing.join("; ")
        )));
    }
    let path = home.certificate_key();
    use_next_certificate(home).map_err(Failure::could_not("write", &path))?;
    let when = match home.lock().map(drop).map_err(|_| reload(home, Reload::Asked)) {
        Ok(()) => format!("This member uses {pin} from its next start on"),
        Err(Ok(_)) => format!("This member uses {pin} now"),
        Err(Err(Failure { message, .. })) => {
            crate::cli::note(format_args!("{}", super::shown(&message)));
            format!("This member uses {pin} as soon as it has started anew")
        }
    };
    Ok(format!(
        "{when}. From then on the others refuse the former certificate.\nBack up {}.\n",
        path.display()
    ))
}

fn cancel_own(home: &Home) -> Result<String, Failure> {
    let path = home.next_certificate_key();
    let removed = remove_secret(&path).map_err(Failure::could_not("delete", &path))?;
    Ok(match removed {
        true => "the next certificate of this member is deleted\n".to_owned(),
        false => "this member has no next certificate; nothing was changed\n".to_owned(),
    })
}

/// Changes what this member accepts: through its node if that runs, which has the change in force then.
fn change(home: &Home, change: &CertificateChange) -> Result<bool, Failure> {
    let _lock = match home.lock() {
        Ok(lock) => lock,
        Err(HomeError::InUse { .. }) => {
            return change_in_node(home, &ControlRequest::Certificate(change.clone()));
        }
        Err(why) => return Err(Failure::refused(why)),
    };
    // Read it again: only now nobody else writes it.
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
