//! A link is one stream to one peer. This module sends and receives its messages, bounds both
//! queues, and reports the link's events in order.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use cosigner_core::types::MemberId;
use cosigner_engine::protocol::{Certificates, Hello, LinkId, Message, Misbehaviour};
use futures_util::Stream;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError, mpsc, oneshot, watch};
use tonic::{Status, Streaming};

use super::close_reason::CloseReason;
use super::wire::{self, Envelope, WireError};

/// Limits the messages that are waiting to be written to one peer.
const MAX_QUEUED_MESSAGES: usize = 1024;
/// Limits the bytes that are waiting to be written to one peer. The last message may exceed it.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// Limits the received messages of one link that are waiting to be handled.
const MAX_UNREAD_MESSAGES: usize = 256;
/// A longer message takes several permits. All permits of a link together cover 16 MiB.
const BYTES_PER_PERMIT: usize = 64 << 10;
/// A peer that floods its link is reported at most once per interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A handle for sending on a link. Dropping the handles does not close the link, which lasts until
/// either side ends it.
#[derive(Clone)]
pub struct Link {
    /// The peer at the other end, as identified by its certificate.
    pub peer: MemberId,
    pub id: LinkId,
    shared: Arc<Shared>,
}

/// An event on a link. Each link reports `Up` once, then any number of `Message`s, then `Down`
/// once. `Fault` and `UnsupportedRelease` belong to the peer, not to one link.
#[derive(Debug)]
pub enum LinkEvent {
    /// The handshake is complete. Any earlier link to this peer has already been reported as down.
    Up {
        link: Link,
        hello: Hello,
    },
    Message {
        /// The sender, as identified by its certificate.
        peer: MemberId,
        link: LinkId,
        message: Box<Message>,
        /// Drop this when the message has been handled.
        permit: Permit,
    },
    /// A peer has misbehaved. Its link may go down next.
    Fault {
        /// The peer, as identified by its certificate.
        peer: MemberId,
        kind: Misbehaviour,
    },
    /// The peer is running a release that is too old, so its link was refused.
    UnsupportedRelease {
        peer: MemberId,
    },
    Down {
        peer: MemberId,
        link: LinkId,
        reason: String,
    },
}

/// Permits one unread message. A peer that sends faster than its messages are handled runs out of
/// permits, and flow control then slows down only that peer.
#[derive(Debug)]
pub struct Permit {
    _permit: OwnedSemaphorePermit,
}

/// Receives the events. Permits bound the messages; the reconnect backoff bounds links and faults.
pub type EventSink = mpsc::UnboundedSender<LinkEvent>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The link has ended; its `Down` was sent.
    #[error("the connection to cosigner {0} is closed")]
    Closed(MemberId),
    /// The peer is not reading, so its link was closed.
    #[error("cosigner {0} is not reading its messages, so the connection was closed")]
    Full(MemberId),
    /// The message exceeds a limit. The link stays up.
    #[error("cannot send a message to cosigner {peer}: {error}")]
    Unsendable { peer: MemberId, error: WireError },
}

struct Shared {
    events: EventSink,
    queue: mpsc::Sender<(Envelope, usize)>,
    queued_bytes: Arc<AtomicUsize>,
    unread: Arc<Semaphore>,
    phase: Mutex<Phase>,
}

/// Keeps the order of events: a link reports nothing before `Up` or after `Down`.
enum Phase {
    Handshake(StopSenders),
    Up(StopSenders),
    Down,
}

/// The signals that end both directions of a link.
struct StopSenders {
    outgoing: oneshot::Sender<Status>,
    reader: oneshot::Sender<CloseReason>,
}

/// The stream of outgoing messages that tonic polls.
pub(super) struct Outgoing {
    queue: mpsc::Receiver<(Envelope, usize)>,
    queued_bytes: Arc<AtomicUsize>,
    stop: Option<oneshot::Receiver<Status>>,
}

/// Creates a link that is not up yet, its outgoing messages, and the signal that stops its reader.
pub(super) fn new(
    peer: MemberId,
    events: EventSink,
) -> (Link, Outgoing, oneshot::Receiver<CloseReason>) {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let id = LinkId(NEXT.fetch_add(1, Ordering::Relaxed));

    let (queue, queued) = mpsc::channel(MAX_QUEUED_MESSAGES);
    let (stop_outgoing, outgoing_stopped) = oneshot::channel();
    let (stop_reader, reader_stopped) = oneshot::channel();
    let queued_bytes = Arc::new(AtomicUsize::new(0));
    let stops = StopSenders { outgoing: stop_outgoing, reader: stop_reader };
    let outgoing = Outgoing {
        queue: queued,
        queued_bytes: queued_bytes.clone(),
        stop: Some(outgoing_stopped),
    };

    let unread = Arc::new(Semaphore::new(MAX_UNREAD_MESSAGES));
    let phase = Mutex::new(Phase::Handshake(stops));
    let shared = Arc::new(Shared { events, queue, queued_bytes, unread, phase });
    (Link { peer, id, shared }, outgoing, reader_stopped)
}

impl Link {
    /// Queues a message without blocking. After [`LinkError::Closed`] or [`LinkError::Full`], the
    /// link has ended.
    pub fn send(&self, message: Message) -> Result<(), LinkError> {
        let (envelope, bytes) = wire::encode(message)
            .map_err(|error| LinkError::Unsendable { peer: self.peer, error })?;
        if !matches!(*self.shared.phase(), Phase::Up(_)) {
            return Err(LinkError::Closed(self.peer));
        }

        self.enqueue(envelope, bytes).inspect_err(|error| {
            if matches!(error, LinkError::Full(_)) {
                self.end(&CloseReason::NotReading);
            }
        })
    }

    /// Ends the link. Its `Down` follows immediately.
    #[cfg(test)]
    pub fn close(&self) {
        self.end(&CloseReason::Closed);
    }

    /// Queues the hello, the only message that is sent before the link is up.
    pub(super) fn send_hello(&self, hello: &Hello) -> Result<(), LinkError> {
        let envelope = wire::encode_hello(hello);
        let bytes = envelope.encoded_len();
        self.enqueue(envelope, bytes)
    }

    fn enqueue(&self, envelope: Envelope, bytes: usize) -> Result<(), LinkError> {
        if self.shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed) > MAX_QUEUED_BYTES {
            return Err(LinkError::Full(self.peer));
        }
        self.shared.queue.try_send((envelope, bytes)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => LinkError::Full(self.peer),
            mpsc::error::TrySendError::Closed(_) => LinkError::Closed(self.peer),
        })
    }

    pub(super) fn report_unsupported_release(&self) {
        // The receiver is gone if this cosigner is stopping.
        let _ = self.shared.events.send(LinkEvent::UnsupportedRelease { peer: self.peer });
    }

    /// Reports the link as up, unless it has ended meanwhile.
    pub(super) fn up(&self, hello: Hello) {
        let mut phase = self.shared.phase();
        match std::mem::replace(&mut *phase, Phase::Down) {
            Phase::Handshake(stops) => {
                *phase = Phase::Up(stops);
                // If the event receiver is gone, `read` detects that and ends the link.
                let _ = self.shared.events.send(LinkEvent::Up { link: self.clone(), hello });
            }
            other => *phase = other,
        }
    }

    /// Ends the link, and reports it as down if it was up. Later calls do nothing.
    pub(super) fn end(&self, close_reason: &CloseReason) {
        let mut phase = self.shared.phase();
        let stops = match std::mem::replace(&mut *phase, Phase::Down) {
            Phase::Handshake(stops) => stops,
            Phase::Up(stops) => {
                let peer = self.peer;
                let link = self.id;
                let reason = close_reason.to_string();
                if let Some(kind) = close_reason.fault() {
                    let _ = self.shared.events.send(LinkEvent::Fault { peer, kind });
                }
                let _ = self.shared.events.send(LinkEvent::Down { peer, link, reason });
                stops
            }
            Phase::Down => return,
        };

        // Either receiver may be gone already.
        let _ = stops.outgoing.send(close_reason.status());
        let _ = stops.reader.send(close_reason.clone());
    }

    /// Validates and delivers the incoming messages until the link ends, and returns why it ended.
    pub(super) async fn read(
        &self,
        inbound: &mut Streaming<Envelope>,
        mut stopped: oneshot::Receiver<CloseReason>,
        certificates: &watch::Sender<Certificates>,
    ) -> CloseReason {
        let mut last_report: Option<Instant> = None;
        loop {
            // Wait for a message, or for the end of the link.
            let received = tokio::select! {
                biased;
                reason = &mut stopped => return reason.unwrap_or(CloseReason::Closed),
                received = inbound.message() => received,
            };
            let envelope = match received {
                Ok(Some(envelope)) => envelope,
                Ok(None) => return CloseReason::Ended,
                Err(status) => return CloseReason::from_status(&status),
            };

            // Validate the message before any other module sees it.
            let weight = 1 + envelope.encoded_len() / BYTES_PER_PERMIT;
            let message = match wire::decode(envelope, &certificates.borrow(), self.peer) {
                Ok(message) => message,
                Err(error) => return CloseReason::MalformedMessage(error),
            };

            if matches!(message, Message::RecoveryAnswer(_)) {
                // Decoding this answer verified up to 15 signatures. Yield, so that a series of
                // answers does not delay the votes on this thread.
                tokio::task::yield_now().await;
            }

            // Acquire permits for the message. If too few are free, stop reading, so that flow
            // control blocks the sender.
            let permits = u32::try_from(weight.min(MAX_UNREAD_MESSAGES)).unwrap_or(1);
            let unread = &self.shared.unread;
            let permit = match unread.clone().try_acquire_many_owned(permits) {
                Ok(permit) => permit,
                Err(TryAcquireError::Closed) => return CloseReason::Closed,
                Err(TryAcquireError::NoPermits) => {
                    if last_report.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                        last_report = Some(Instant::now());
                        self.report_flood();
                    }
                    let permit = tokio::select! {
                        biased;
                        reason = &mut stopped => return reason.unwrap_or(CloseReason::Closed),
                        permit = unread.clone().acquire_many_owned(permits) => permit,
                    };
                    let Ok(permit) = permit else { return CloseReason::Closed };
                    permit
                }
            };

            if !self.deliver(message, Permit { _permit: permit }) {
                return CloseReason::Stopping;
            }
        }
    }

    /// Reports that the peer is sending faster than its messages are handled.
    fn report_flood(&self) {
        let phase = self.shared.phase();
        if matches!(*phase, Phase::Up(_)) {
            let peer = self.peer;
            let kind = Misbehaviour::TooManyRequests;
            // If the event receiver is gone, `read` detects that and ends the link.
            let _ = self.shared.events.send(LinkEvent::Fault { peer, kind });
        }
    }

    /// Reports a message. Returns `false` if the link has ended or the receiver is gone.
    fn deliver(&self, message: Message, permit: Permit) -> bool {
        // Hold the lock while sending, so that no message is reported after `Down`.
        let phase = self.shared.phase();
        let peer = self.peer;
        let link = self.id;
        let message = Box::new(message);
        matches!(*phase, Phase::Up(_))
            && self.shared.events.send(LinkEvent::Message { peer, link, message, permit }).is_ok()
    }
}

impl Shared {
    fn phase(&self) -> MutexGuard<'_, Phase> {
        // Every statement leaves a valid phase, so a poisoned lock can be used.
        self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Stream for Outgoing {
    type Item = Result<Envelope, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(stop) = &mut self.stop else { return Poll::Ready(None) };
        if let Poll::Ready(stopped) = Pin::new(stop).poll(context) {
            self.stop = None;
            return Poll::Ready(stopped.ok().map(Err));
        }

        let next = ready!(self.queue.poll_recv(context));
        Poll::Ready(next.map(|(envelope, bytes)| {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            Ok(envelope)
        }))
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({} to member {})", self.id, self.peer)
    }
}
