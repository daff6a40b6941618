//! The checks that `config check` and `doctor` share. Each command only prints the results.

use std::io;
use std::net::{SocketAddr, TcpListener};

use cosigner_daemon::DaemonError;
use cosigner_home::config::Settings;
use cosigner_home::{Loaded, ServiceIdentity};

use crate::cli::common::values::now;
use crate::cli::run::supervisor;

pub(super) const REPLACE_CERTIFICATE: &str = "replace the tls_cert file and run `cosigner reload`";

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
