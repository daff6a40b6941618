//! `reload`: asks the running cosigner to apply its changed settings, and waits for the result.

use std::time::{Duration, Instant};

use cosigner_daemon::control::{Changed, Reload, ReloadProgress, ShowReload, ask_cosigner};
use cosigner_engine::call::CallError;
use cosigner_home::Home;
use cosigner_home::config::Overrides;
use cosigner_home::settings::dropped_chain_warnings;

use crate::cli::common::prompt::is_confirmed;
use crate::cli::common::running::{across_restarts, is_served, request_failure};
use crate::cli::common::script::{is_interactive, keeps_waiting};
use crate::cli::{Failure, Outcome, note, replace_control_chars, warn};

/// How long the command waits. This is less than the 90 s that `systemctl reload` allows.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Apply changes in cosigner.toml to the running cosigner
///
/// The cosigner checks the file as `config check` does, finishes the requests in progress, and
/// restarts in place with the same process ID, binary, flags and environment variables. Either all
/// changes are applied or none. If nothing has changed, it does not restart.
///
/// A reload also rereads the addresses in cluster.toml, and identity.json, certificate.key and the
/// `[service]` certificate. SIGHUP and `systemctl reload cosigner` trigger the same reload.
///
/// A chain that is missing from the file is handed over. The command names it, and asks first on a
/// terminal.
///
/// To avoid missed votes, a cosigner waits until the others can sign without it. Cosigners that are
/// reloaded at the same time take turns. A reload that would remove the last working path to a
/// chain's node is rejected.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner reload --home /var/lib/cosigner
  cosigner reload --force                     skip both checks

Exit codes: 0 applied; 1 not applied yet, or the cosigner is not running; 2 rejected, and the \
previous configuration is still active; 3 you answered no.")]
pub(in crate::cli) struct Args {
    /// Restart even if the other cosigners cannot sign in the meantime, or if no working path to a
    /// node remains
    #[arg(long)]
    force: bool,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    // The cosigner reports invalid settings itself.
    let settings = home.settings(&Overrides::default());
    let warnings = |next| dropped_chain_warnings(home, &next, |chain| is_served(home, chain));
    let dropped = settings.map(warnings).unwrap_or_default();
    warn(&dropped);
    if !dropped.is_empty() && is_interactive() && !is_confirmed("Drop these chains?")? {
        return Err(Failure::refused(
            "nothing was reloaded. Restore cosigner.toml before the next start",
        ));
    }

    let changed = reload(home, if args.force { Reload::Forced } else { Reload::Asked })?;
    Outcome::from_changed(changed).report(if changed {
        "applied\n"
    } else {
        "nothing has changed\n"
    })
}

/// Asks the running cosigner to reload, and waits until it has. Returns whether anything changed.
///
/// It polls through the restart, and then repeats the request until the cosigner answers that
/// nothing is left to change.
pub(in crate::cli) fn reload(home: &Home, reload: Reload) -> Result<bool, Failure> {
    let started_at = Instant::now();
    let mut last_step = String::new();
    let mut reply = across_restarts(|| ask_cosigner(home, &reload));
    let has_answered = !matches!(reply, Err(CallError::NoAnswer(..)));

    loop {
        // `--wait` can extend the timeout.
        let is_late = started_at.elapsed() > RELOAD_TIMEOUT && !keeps_waiting(false);
        let mut asks_again = false;
        match reply {
            Ok(ReloadProgress::Applied(Changed { changed: false })) => {
                // Nothing is left to apply. If a pending step was seen, a reload came first.
                return Ok(!last_step.is_empty());
            }
            Ok(ReloadProgress::Applied(_)) if is_late => return Ok(true),
            // The restart may have been for an earlier request with an older file.
            Ok(ReloadProgress::Applied(_)) => asks_again = true,
            Ok(ReloadProgress::Pending { what }) if is_late => {
                return Err(Failure::failed(format!(
                    "the reload is not applied yet ({what}). The cosigner will restart by itself \
                     as soon as it can. To skip the wait, run `cosigner reload --force`"
                )));
            }
            Ok(ReloadProgress::Pending { what }) if what != last_step => {
                note(format_args!("{}", replace_control_chars(&what)));
                last_step = what;
            }
            Ok(ReloadProgress::Pending { .. }) => {}
            Err(CallError::Rejected(reason)) => {
                return Err(Failure::usage(format!(
                    "{reason}\nReload failed. The previous configuration is still active."
                )));
            }
            // The cosigner is restarting.
            Err(CallError::NoAnswer(..)) if has_answered && !is_late => {}
            Err(error) => return Err(request_failure(home, error, "Check its log")),
        }

        std::thread::sleep(POLL_INTERVAL);
        reply =
            if asks_again { ask_cosigner(home, &reload) } else { ask_cosigner(home, &ShowReload) };
    }
}
