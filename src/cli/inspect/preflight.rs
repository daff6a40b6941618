//! The checks that `config check` and `doctor` share. Each command only prints the results.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;

use cosigner_daemon::DaemonError;
use cosigner_home::Home;
use cosigner_home::config::{Overrides, Settings};
use cosigner_home::directory::HomeError;
use cosigner_home::failure::Failure;
use cosigner_home::identities::ServiceIdentity;
use cosigner_home::load::{LoadError, Loaded, load};
use cosigner_home::rollback::{ServiceUser, check_disk_of};

use crate::access::user_name;
use crate::cli::common::values::now;
use crate::cli::run::supervisor;
use crate::fs::shell_quote;

pub(super) const REPLACE_CERTIFICATE: &str = "replace the tls_cert file and run `cosigner reload`";

/// A home directory in which the checks of `start` have found no fault.
pub(super) enum Checked {
    Stopped(Box<Loaded>),
    /// Another process holds this lock, so the keys and the state were not checked.
    InUse(PathBuf),
}

/// Loads the home directory and judges its disk, with the functions that `start` uses.
pub(super) fn check_start(home: &Home, overrides: &Overrides) -> Result<Checked, Failure> {
    let loaded = match load(home, overrides) {
        Err(LoadError::Home(HomeError::InUse { path })) => return Ok(Checked::InUse(path)),
        loaded => loaded?,
    };
    check_disk_of(&loaded)?;

    // A start finds this only when it writes. A home without a chain has no watermarks.
    for directory in [home.state(), home.watermarks()].into_iter().filter(|it| it.exists()) {
        rustix::fs::access(&directory, rustix::fs::Access::WRITE_OK).map_err(|error| {
            Failure::refused(format!("{}: cannot write it: {error}", directory.display()))
        })?;
    }
    Ok(Checked::Stopped(Box::new(loaded)))
}

/// Fails if root could start the packaged home directory, but the service's user could not.
pub(super) fn check_service_user(home: &Home) -> Result<(), Failure> {
    let locked_out =
        ServiceUser::for_root_in(home).filter(|user| home.check_user(user.uid).is_err());
    let Some(user) = locked_out.filter(|_| has_service_without_root()) else { return Ok(()) };

    let (home, user) = (shell_quote(&home.root().display().to_string()), user_name(user.uid));
    Err(Failure::refused(format!(
        "{home} belongs to root, but the service runs as {user}. Run: chown -R {user}: {home}"
    )))
}

/// Whether systemd has the unit, and runs it as another user than root.
fn has_service_without_root() -> bool {
    let shown = Command::new("systemctl").args(["show", "cosigner", "--property=User"]).output();
    shown.is_ok_and(|shown| {
        let user = shown.stdout.trim_ascii().strip_prefix(b"User=");
        user.is_some_and(|user| !matches!(user, b"" | b"root" | b"0"))
    })
}

/// Whether the cosigner could listen on an address. Each text names the setting and the address.
pub(super) enum Port {
    Free(String),
    /// The cosigner waits until the address is assigned to this machine.
    Unassigned(String),
    Unusable(DaemonError),
}

pub(super) fn check_ports(loaded: &Loaded) -> Vec<Port> {
    let listeners = [
        loaded.settings.node.as_ref().map(|node| ("[node] listen", node.listen)),
        loaded.settings.ops_listen.map(|address| ("[ops] listen", address)),
        loaded.service.as_ref().map(|service| ("[service] listen", service.listen)),
    ];
    listeners.into_iter().flatten().map(check_port).collect()
}

fn check_port((setting, address): (&'static str, SocketAddr)) -> Port {
    match TcpListener::bind(address) {
        Ok(_closed_at_once) => Port::Free(format!("{setting} = \"{address}\" is free")),
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Port::Unassigned(format!(
            "{setting} = \"{address}\": {} is not an address of this machine (yet)",
            address.ip()
        )),
        Err(_) if setting == "[ops] listen" && supervisor::is_listening_at(address) => {
            Port::Free(format!("{setting} = \"{address}\" is reserved for this cosigner"))
        }
        Err(source) => Port::Unusable(DaemonError::Listen { what: setting, address, source }),
    }
}

/// Returns a warning if the certificate of `[service]` has expired or will expire soon.
pub(super) fn service_expiry(settings: &Settings) -> Option<String> {
    let tls = settings.service.as_ref()?.tls.as_ref()?;
    ServiceIdentity::read(&tls.certificate, &tls.key).ok()?.expiry_warning(now())
}
