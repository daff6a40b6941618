//! Tracks the peers that have dialled this cosigner. Only the newest stream of each peer is kept.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use cosigner_core::types::{CertificatePin, MemberId};
use cosigner_engine::log::warn;
use cosigner_engine::protocol::{Hello, Misbehaviour};

use super::close_reason::CloseReason;
use super::connection_log::ConnectionLog;
use super::io::{AbortHandle, MemberStream};
use super::link::Link;
use super::reconnect_backoff::{Admission, ReconnectBackoff};
use super::setup::Setup;

/// Limits the concurrent connections for signing and Raft, including dead ones that are still open.
/// The limit applies per certificate, because a peer has two during a rotation, and an attacker
/// with the old key must not be able to block the rotation.
const MAX_CONNECTIONS_PER_CERTIFICATE: usize = 8;

/// Two machines that run copies of one home directory can displace each other several times a
/// second, so address changes are logged at most once per interval.
const ADDRESS_CHANGE_LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Registry {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    stopped: bool,
    callers: BTreeMap<MemberId, CallerState>,
}

#[derive(Default)]
struct CallerState {
    link: Option<Link>,
    connection_log: ConnectionLog,
    by_certificate: BTreeMap<CertificatePin, Connections>,
    /// The source address and the certificate of the peer's last connection.
    address: Option<(IpAddr, CertificatePin)>,
    /// When an address change was last logged.
    address_change_logged_at: Option<Instant>,
}

#[derive(Default)]
struct Connections {
    reconnect_backoff: ReconnectBackoff,
    open: Vec<Weak<AbortHandle>>,
}

impl Registry {
    /// Registers a connection, so that it can be aborted later. If its certificate now has too many
    /// connections, the oldest is aborted.
    pub(super) fn connected(&self, stream: &MemberStream) {
        let mut state = self.lock();
        if state.stopped {
            stream.abort_handle.abort();
            return;
        }

        let member = stream.caller.member;
        let caller = state.callers.entry(member).or_default();
        if let Some(from) = stream.remote_ip()
            && let Some((before, certificate)) =
                caller.address.replace((from, stream.caller.certificate))
            && (before != from && certificate == stream.caller.certificate)
            && caller
                .address_change_logged_at
                .is_none_or(|at| at.elapsed() >= ADDRESS_CHANGE_LOG_INTERVAL)
        {
            caller.address_change_logged_at = Some(Instant::now());
            warn!(
                "cosigner {member} is now connecting from {from}, previously from {before}. If you \
                 did not move it, a copy of its home directory is running at one of these \
                 addresses. Stop that copy permanently"
            );
        }

        let open = &mut caller.by_certificate.entry(stream.caller.certificate).or_default().open;
        open.retain(|handle| handle.strong_count() > 0);
        open.push(Arc::downgrade(&stream.abort_handle));
        if open.len() > MAX_CONNECTIONS_PER_CERTIFICATE {
            abort(&open.remove(0));
        }
    }

    /// Admits or refuses a peer's new stream.
    pub(super) fn admit(&self, member: MemberId, certificate: CertificatePin) -> Admission {
        let mut state = self.lock();
        let caller = state.callers.entry(member).or_default();
        let connections = caller.by_certificate.entry(certificate).or_default();
        connections.reconnect_backoff.admit(Instant::now())
    }

    /// Reports a link as up, after it has reported the peer's earlier link as down.
    pub(super) fn up(&self, setup: &Setup, link: &Link, hello: Hello) {
        let mut state = self.lock();
        if state.stopped {
            return link.end(&CloseReason::Stopping);
        }

        let caller = state.callers.entry(link.peer).or_default();
        if let Some(earlier) = caller.link.replace(link.clone()) {
            earlier.end(&CloseReason::Replaced);
        }

        caller.connection_log.up(setup, link.peer, &hello);
        link.up(hello);
    }

    /// Ends a link and reports it as down, if it was up.
    pub(super) fn down(&self, link: &Link, certificate: CertificatePin, reason: &CloseReason) {
        let mut state = self.lock();
        link.end(reason);
        let caller = state.callers.entry(link.peer).or_default();

        if reason.fault().is_some_and(Misbehaviour::is_malformed) {
            let connections = caller.by_certificate.entry(certificate).or_default();
            connections.reconnect_backoff.sent_malformed(Instant::now());
        }

        if caller.link.as_ref().is_none_or(|current| current.id == link.id) {
            caller.link = None;
            caller.connection_log.failed(link.peer, &reason.to_string());
        }
    }

    /// Ends all links and connections, and refuses new ones.
    pub(super) fn stop(&self) {
        let mut state = self.lock();
        state.stopped = true;
        for caller in state.callers.values_mut() {
            if let Some(link) = caller.link.take() {
                link.end(&CloseReason::Stopping);
            }
            caller
                .by_certificate
                .values()
                .flat_map(|connections| &connections.open)
                .for_each(abort);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn abort(connection: &Weak<AbortHandle>) {
    if let Some(connection) = connection.upgrade() {
        connection.abort();
    }
}
