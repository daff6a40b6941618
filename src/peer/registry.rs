//! The members that are connected to this one. Each has one stream: its newest.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use tracing::warn;

use super::close_reason::CloseReason;
use super::connection_log::ConnectionLog;
use super::io::{AbortHandle, MemberStream};
use super::link::Link;
use super::reconnect_backoff::{Admission, ReconnectBackoff};
use super::setup::Setup;
use crate::protocol::{Hello, Misbehaviour};
use crate::types::{CertificatePin, MemberId};

/// Most connections with one certificate at the same time: signing, Raft, and lost ones that are still
/// open. While a member renews its certificate it has two, and whoever has the former one's key must not
/// hold up the renewal.
const CONNECTIONS: usize = 8;

/// Two machines with one home may push each other out several times a second.
const LOG_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Registry {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    stopped: bool,
    callers: BTreeMap<MemberId, Caller>,
}

#[derive(Default)]
struct Caller {
    link: Option<Link>,
    connection_log: ConnectionLog,
    by_certificate: BTreeMap<CertificatePin, Connections>,
    /// From where it connected last, and with which certificate.
    address: Option<(IpAddr, CertificatePin)>,
    /// When it was last logged that this is another address.
    moved: Option<Instant>,
}

#[derive(Default)]
struct Connections {
    reconnect_backoff: ReconnectBackoff,
    open: Vec<Weak<AbortHandle>>,
}

impl Registry {
    /// Registers a connection, so that it can be aborted. If there are too many with this certificate, the oldest
    /// one is.
    pub(super) fn connected(&self, stream: &MemberStream) {
        let mut state = self.lock();
        if state.stopped {
            stream.abort_handle.abort();
            return;
        }
        let member = stream.caller.member;
        let caller = state.callers.entry(member).or_default();
        if let Some(from) = stream.from()
            && let Some((before, certificate)) =
                caller.address.replace((from, stream.caller.certificate))
            && (before != from && certificate == stream.caller.certificate)
            && caller.moved.is_none_or(|at| at.elapsed() >= LOG_EVERY)
        {
            caller.moved = Some(Instant::now());
            warn!(
                "cosigner {member} is now connecting from {from}, previously from {before}. If you \
                 did not move it, a copy of its home directory is running at one of these \
                 addresses. Stop that copy permanently"
            );
        }
        let open = &mut caller.by_certificate.entry(stream.caller.certificate).or_default().open;
        open.retain(|handle| handle.strong_count() > 0);
        open.push(Arc::downgrade(&stream.abort_handle));
        if open.len() > CONNECTIONS {
            abort(&open.remove(0));
        }
    }

    /// Admits or refuses a member's new stream.
    pub(super) fn admit(&self, member: MemberId, certificate: CertificatePin) -> Admission {
        let mut state = self.lock();
        let caller = state.callers.entry(member).or_default();
        let connections = caller.by_certificate.entry(certificate).or_default();
        connections.reconnect_backoff.admit(Instant::now())
    }

    /// Reports a link as up, after the member's earlier link was reported as down.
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
    pub(super) fn down(&self, link: &Link, certificate: CertificatePin, ending: &CloseReason) {
        let mut state = self.lock();
        link.end(ending);
        let caller = state.callers.entry(link.peer).or_default();
        if ending.fault().is_some_and(Misbehaviour::is_malformed) {
            let connections = caller.by_certificate.entry(certificate).or_default();
            connections.reconnect_backoff.sent_malformed(Instant::now());
        }
        if caller.link.as_ref().is_none_or(|current| current.id == link.id) {
            caller.link = None;
            caller.connection_log.failed(link.peer, &ending.to_string());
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
            caller.by_certificate.values().flat_map(|it| &it.open).for_each(abort);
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
