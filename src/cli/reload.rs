//! `reload`.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use super::running::no_reply;
use super::{Failure, note, print, shown};
use crate::home::Home;
use crate::node::{ControlReply, ControlRequest, Reload, ask_node};
use crate::wire_text::Refusal;

/// How long the command waits. `systemctl reload` gives it 90 s.
const PATIENCE: Duration = Duration::from_secs(30);

const ASK_AGAIN: Duration = Duration::from_millis(25);

/// Apply changes in cosigner.toml to the running cosigner
///
/// The cosigner checks the file as `config check` does, finishes the requests in progress, and
/// restarts in place with the same process ID, binary, flags and environment variables. Either all
/// changes are applied or none. If nothing has changed, it does not restart.
///
/// A reload also rereads the addresses in cluster.toml, and identity.json, certificate.key and the
/// `[service]` certificate. SIGHUP and `systemctl reload cosigner` trigger the same reload.
///
/// To avoid missed votes, a cosigner waits until the others can sign without it. Cosigners that are
/// reloaded at the same time take turns.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner reload --home /var/lib/cosigner
  cosigner reload --force                     do not wait for the other cosigners

Exit codes: 0 applied; 1 not applied yet, or the cosigner is not running; 2 rejected, and the \
previous configuration is still active.")]
pub(super) struct Args {
    /// Restart even if the other cosigners cannot sign in the meantime
    #[arg(long)]
    force: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let changed = reload(home, if args.force { Reload::Forced } else { Reload::Asked })?;
    print(if changed { "applied\n" } else { "nothing has changed\n" })
}

/// Sends the request, and waits for a cosigner that is restarting, as it does after its first share.
fn request(home: &Home, reload: Reload, deadline: Instant) -> io::Result<ControlReply> {
    let ask = || ask_node(home, &ControlRequest::Reload(reload));
    let mut reply = ask();
    if !reply.as_ref().is_err_and(may_be_restarting) {
        return reply;
    }

    note(format_args!("waiting for the cosigner to start"));
    while reply.is_err() && Instant::now() < deadline {
        std::thread::sleep(ASK_AGAIN);
        reply = ask();
    }
    reply
}

/// A restart leaves the socket in place, whereas a clean stop removes it.
fn may_be_restarting(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::BrokenPipe
            | ErrorKind::UnexpectedEof
    )
}

/// Has the running node read its home again, and waits for that. Returns whether anything had changed.
pub(super) fn reload(home: &Home, reload: Reload) -> Result<bool, Failure> {
    let no_reply = |why| no_reply(home, &why, "Check its log");
    let (began, mut said) = (Instant::now(), String::new());
    let mut reply = Ok(request(home, reload, began + PATIENCE).map_err(no_reply)?);
    loop {
        let (is_late, mut next) = (began.elapsed() > PATIENCE, ControlRequest::Reloaded);
        match reply {
            Ok(ControlReply::Changed { changed: false }) => return Ok(!said.is_empty()),
            // It may have started anew for an earlier request, with the file as it was then.
            Ok(ControlReply::Changed { changed: true }) if !is_late => {
                next = ControlRequest::Reload(reload)
            }
            Ok(ControlReply::Changed { changed: true }) => return Ok(true),
            Ok(ControlReply::Step { what }) if is_late => {
                return Err(Failure::failed(format!(
                    "the reload is not applied yet ({what}). The cosigner will restart by itself \
                     as soon as it can. To skip the wait, run `cosigner reload --force`"
                )));
            }
            Ok(ControlReply::Step { what }) if what != said => {
                note(format_args!("{}", shown(&what)));
                said = what;
            }
            Ok(ControlReply::Step { .. }) => {}
            Ok(ControlReply::Unfit { why })
                if Refusal::from_control_socket(&why) == Refusal::Rejected =>
            {
                return Err(Failure::usage(format!(
                    "{why}\nReload failed. The previous configuration is still active."
                )));
            }
            // Its `/readyz` says so if it has a share that it does not use.
            Ok(_) if reload == Reload::ForShares => return Ok(false),
            Ok(_) => {
                return Err(Failure::failed(
                    "the running cosigner is an older release that cannot reload. Restart it \
                     instead",
                ));
            }
            Err(why) if is_late => return Err(no_reply(why)),
            // It is starting.
            Err(_) => {}
        }
        std::thread::sleep(ASK_AGAIN);
        reply = ask_node(home, &next);
    }
}
