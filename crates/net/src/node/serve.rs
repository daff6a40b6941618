//! Answers a node's requests, strictly in order.
//!
//! A request for a chain other than the connection's is refused here. [`Sign`] decides on all other
//! signing requests.

use std::convert::Infallible;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use cosigner_core::privval::{
    Dialect, Echo, Extension, InvalidRequest, RawAllowed, RawMessage, RawRefused, Reply, ReplyKind,
    Request, RequestError, SignRequest, VoteEncoding, parse_for,
};
use cosigner_core::types::{ChainId, Step};
use cosigner_engine::log::trace;
use cosigner_engine::protocol::Signed;
use cosigner_engine::signing::{LetGoPace, NodeEvent, RawVerdict, SignVerdict};
use cosigner_engine::wire_text;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection_log::ConnectionLog;
use super::control::{Commands, Entry};
use super::error::ConnectionError;
use super::fault::{NodeFault, Stage};
use super::give_way::Doubt;
use super::let_go::{NodeChain, Response};
use super::messages::{REPLY_LINGER, read, write};
use super::{
    Address, ConnectionState, Origin, OtherValidator, RelaySignal, Relayed, Sign, relay_pong,
};
use crate::transport::MessageReader;

/// CometBFT closes the connection when it has no reply after 5 s.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(4500);

/// Answers the requests on a node's connection.
pub(super) trait Serve {
    fn log(&mut self) -> &mut ConnectionLog;

    fn report(&self, event: NodeEvent);

    fn doubt(&self) -> Option<Doubt>;

    /// The connection has been in the backlog for longer than a handshake takes.
    fn on_waiting(&mut self) {
        self.log().waiting();
    }

    /// Serves a connection from its first message, until it is lost.
    async fn serve<R, W>(
        &mut self,
        control: (&mut Commands, &Entry),
        reader: &mut MessageReader<R>,
        writer: &mut W,
        first: Vec<u8>,
    ) -> Result<Infallible, ConnectionError>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin;
}

/// Answers one node. It is kept when the node is redialled.
pub(super) struct Responder<S> {
    chain: ChainId,
    address: Address,
    signer: S,
    connection_log: ConnectionLog,
    /// Kept across connections, so that a node does not get a new burst by reconnecting.
    rate_limiter: RateLimiter,
    /// How the node's last request contradicted the settings.
    mismatch: Option<SettingsMismatch>,
    has_met_other_chain: bool,
    /// Identifies a request that contradicts the settings by the hash of its message.
    pace: LetGoPace<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SettingsMismatch {
    /// The node belongs to another chain.
    Chain,
    /// The node asks for extensions that are disabled in the settings.
    Extension,
    /// The node's votes do not match `vote_encoding`.
    VoteEncoding,
}

/// How the other end has been using one connection.
#[derive(Default)]
struct Usage {
    state: Option<ConnectionState>,
    is_relay: bool,
    /// The previous message was [`RelaySignal::SecondOpinion`].
    is_second_opinion: bool,
    node_chain: NodeChain,
}

impl<S: Sign> Serve for Responder<S> {
    fn log(&mut self) -> &mut ConnectionLog {
        &mut self.connection_log
    }

    fn report(&self, event: NodeEvent) {
        self.signer.report_connection(&self.chain, &self.address, event);
    }

    fn doubt(&self) -> Option<Doubt> {
        self.has_met_other_chain.then_some(Doubt::OtherChain)
    }

    /// Also clears a reported mismatch. The signer that is in use reports it if it persists.
    fn on_waiting(&mut self) {
        self.connection_log.waiting();
        if self.mismatch.take().is_some() {
            self.signer.report_mismatch(&self.chain, None);
        }
    }

    async fn serve<R, W>(
        &mut self,
        (commands, entry): (&mut Commands, &Entry),
        reader: &mut MessageReader<R>,
        writer: &mut W,
        first: Vec<u8>,
    ) -> Result<Infallible, ConnectionError>
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        let mut next = Some(first);
        let mut usage = Usage::default();
        let mut replied_at = None;
        let mut follows_precommit = false;
        loop {
            // Read the next request. On shutdown, give the last reply time to arrive.
            let message = match next.take() {
                Some(message) => message,
                None => match read(commands, reader).await {
                    Ok(message) => message,
                    Err(loss) => {
                        if let (ConnectionError::Shutdown, Some(at)) = (&loss, replied_at) {
                            sleep_until(at + REPLY_LINGER).await;
                        }
                        return Err(loss);
                    }
                },
            };
            trace!(target: "cosigner::steps", step = "request read");
            let relayed = self.track_usage(&mut usage, entry, RelaySignal::parse(&message));

            let dialect = self.signer.dialect(&self.chain);
            let request = parse_for(&message, &dialect);
            if let Some(response) = self.let_go(&mut usage, &dialect, &request, &message) {
                response.send(writer).await?;
            }
            // Free the message, which can have megabytes, before the request is signed.
            drop(message);
            request.iter().for_each(|request| self.show_request(entry, request));

            // If this cosigner was asked to leave, close the connection only between heights. A
            // node notices the close at its next request, and retries that request 100 ms later.
            // The request after a precommit is usually for the public key, so no vote is delayed.
            let is_between_heights = follows_precommit || matches!(request, Ok(Request::Ping));
            if is_between_heights && commands.leave.has_changed().unwrap_or(false) {
                return Err(ConnectionError::Left);
            }
            follows_precommit = matches!(&request, Ok(Request::Sign { request, .. })
                if request.fields.hrs().step == Step::Precommit);

            let can_wait = matches!(request, Ok(Request::Sign { .. } | Request::Raw { .. }));
            let answer = self.answer(request, &dialect, relayed.as_ref());
            let reply = match relayed.as_ref().filter(|_| can_wait) {
                None => answer.await?,
                // While a request is open, a relay sends another message only to withdraw it.
                Some(relayed) => tokio::select! {
                    biased;
                    withdrawal = reader.read() => {
                        relayed.withdraw();
                        next = Some(withdrawal?.ok_or(ConnectionError::Closed)?);
                        Reply::Empty
                    }
                    reply = answer => reply?,
                },
            };

            // Slow down a node whose requests are refused.
            if matches!(reply, Reply::Error { .. } | Reply::Empty) {
                self.rate_limiter.refused().await;
            }

            let frame = match reply {
                Reply::Ping if usage.is_relay => {
                    relay_pong::encode(self.signer.route_report(&self.chain).await)
                }
                reply => reply.encode(),
            };
            write(writer, &frame).await?;
            trace!(target: "cosigner::steps", step = "reply written");
            replied_at = Some(Instant::now());
            if usage.state == Some(ConnectionState::Connected) {
                self.connection_log.answered();
            }

            // Let the other connections run, in case this node sends requests back to back.
            yield_now().await;
        }
    }
}

impl<S: Sign> Responder<S> {
    pub(super) fn new(chain: ChainId, address: Address, signer: S) -> Self {
        let connection_log = ConnectionLog::new(chain.clone(), address.clone());
        let rate_limiter = RateLimiter::default();
        // Start with a mismatch, so that the first valid request clears any that an earlier
        // connection has reported.
        let mismatch = Some(SettingsMismatch::Chain);
        Self {
            chain,
            address,
            signer,
            connection_log,
            rate_limiter,
            mismatch,
            has_met_other_chain: false,
            pace: LetGoPace::default(),
        }
    }

    /// Updates the connection's state for a message. `signal` is set if the message is a relay's
    /// signal. Returns `Some` if the message is a request that came through a relay.
    fn track_usage(
        &mut self,
        usage: &mut Usage,
        entry: &Entry,
        signal: Option<RelaySignal>,
    ) -> Option<Relayed> {
        let announces_second_opinion = signal == Some(RelaySignal::SecondOpinion);
        let is_second_opinion =
            std::mem::replace(&mut usage.is_second_opinion, announces_second_opinion);
        usage.is_relay |= signal.is_some();

        let state = match signal {
            Some(RelaySignal::Standby) => Some(ConnectionState::Waiting),
            Some(RelaySignal::NoNode) => Some(ConnectionState::Dialling),
            Some(RelaySignal::SecondOpinion) => None,
            Some(RelaySignal::Late(member)) => {
                self.signer.report_late(member);
                None
            }
            None => (!is_second_opinion).then_some(ConnectionState::Connected),
        };
        if let Some(state) = state.filter(|state| usage.state.replace(*state) != Some(*state)) {
            entry.set(state);
            entry.passed(Stage::Handshake);
            entry.update(|connection| connection.is_relay = Some(usage.is_relay));
            let is_in_use = state == ConnectionState::Connected;
            self.report(if usage.is_relay {
                NodeEvent::Relayed { is_in_use }
            } else {
                NodeEvent::Accepted
            });
            match state {
                ConnectionState::Connected => self.connection_log.connected(),
                ConnectionState::Waiting => self.on_waiting(),
                ConnectionState::Dialling => {
                    entry.update(|connection| connection.fault = Some(NodeFault::RelayWithoutNode));
                    self.connection_log.lost(&ConnectionError::RelayWithoutNode)
                }
            }
        }

        (usage.is_relay && signal.is_none()).then(|| Relayed::new(is_second_opinion))
    }

    /// Shows in the status that the node belongs to this chain, which height it has reached, and
    /// whether it is voting as another validator.
    fn show_request(&self, entry: &Entry, request: &Request) {
        if named_chain(request).is_some_and(|(_, chain)| chain == self.chain.as_str()) {
            entry.passed(Stage::Request);
            if let Request::Sign { request, echo, .. } = request {
                entry.update(|connection| {
                    connection.height = Some(request.fields.hrs().height);
                    if echo.kind() == ReplyKind::Vote {
                        connection.other_validator = self.other_validator(echo);
                    }
                });
            }
        }
    }

    fn other_validator(&self, echo: &Echo) -> Option<OtherValidator> {
        let key = self.signer.public_key(self.chain.as_str())?;
        OtherValidator::detect(echo.validator_address()?, &key)
    }

    /// Ends the connection if this cosigner's settings rule out a request that another signer may
    /// serve.
    fn let_go(
        &mut self,
        usage: &mut Usage,
        dialect: &Dialect,
        request: &Result<Request, RequestError>,
        message: &[u8],
    ) -> Option<Response> {
        if let Some((kind, chain)) = request.as_ref().ok().and_then(named_chain) {
            let is_other = chain != self.chain.as_str();
            // A relay needs the error. It asks the other cosigners, and then lets go itself.
            if !usage.is_relay && usage.node_chain.observe(chain) {
                self.has_met_other_chain = is_other;
            }
            if is_other {
                let needs_signature = kind != ReplyKind::PublicKey;
                return (self.has_met_other_chain && !usage.is_relay).then(|| {
                    Response::other_chain(self.refuse_chain(kind, chain).encode(), needs_signature)
                });
            }
        }

        if !self.signer.has_peers() || !self.contradicts_settings(dialect, request) {
            return None;
        }
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(message);
        let now = Instant::now().into_std();
        self.pace.replaces_error(hash, now).then(|| {
            self.pace.record_let_go(hash, now);
            Response::LetGo
        })
    }

    fn contradicts_settings(
        &self,
        dialect: &Dialect,
        request: &Result<Request, RequestError>,
    ) -> bool {
        match request {
            Ok(Request::Sign { request, .. }) => self.settings_mismatch(dialect, request).is_some(),
            Ok(Request::Raw { message, .. }) => matches!(
                RawAllowed::new(&self.chain, dialect, message),
                Err(RawRefused::Off { .. })
            ),
            Err(RequestError::Invalid { reason: InvalidRequest::NonRpExtension, .. }) => true,
            _ => false,
        }
    }

    /// Answers one request. An error means that the connection must be closed.
    async fn answer(
        &mut self,
        request: Result<Request, RequestError>,
        dialect: &Dialect,
        relayed: Option<&Relayed>,
    ) -> Result<Reply, ConnectionError> {
        // Answer by kind. Each kind that names a chain is first checked against the connection's
        // chain.
        Ok(match request {
            Ok(Request::Ping) => Reply::Ping,
            Ok(Request::PublicKey { chain }) if chain != self.chain.as_str() => {
                self.refuse_chain(ReplyKind::PublicKey, &chain)
            }
            Ok(Request::PublicKey { chain }) => {
                // The chain ID matches. This request says nothing about other mismatches.
                if self.mismatch.take_if(|mismatch| *mismatch == SettingsMismatch::Chain).is_some()
                {
                    self.signer.report_mismatch(&self.chain, None);
                }
                match self.signer.public_key(&chain) {
                    Some(key) => Reply::PublicKey { key, version: dialect.version },
                    None => {
                        let reason = format!("the public key of chain {chain} is not known");
                        self.connection_log.refused(reason);
                        Reply::error(ReplyKind::PublicKey, "not known")
                    }
                }
            }
            Ok(Request::Sign { chain, echo, .. }) if chain != self.chain.as_str() => {
                self.refuse_chain(echo.kind(), &chain)
            }
            Ok(Request::Sign { request, echo, .. }) => {
                self.check_settings(dialect, &request);
                let other_validator = self.other_validator(&echo);
                let origin = Origin { relayed: relayed.cloned(), other_validator };
                let signing = self.signer.sign_from(self.chain.clone(), request, origin);
                let verdict = timeout(ANSWER_TIMEOUT, signing).await;
                if matches!(verdict, Ok(SignVerdict::Repeated(_))) {
                    self.rate_limiter.repeated().await;
                }
                let verdict =
                    verdict.unwrap_or_else(|elapsed| SignVerdict::NotNow(elapsed.to_string()));
                if matches!(verdict, SignVerdict::NotNow(_)) && self.signer.has_peers() {
                    return Err(ConnectionError::CannotSign);
                }
                self.reply(*echo, verdict)
            }
            Ok(Request::Raw { chain: Some(chain), .. }) if chain != self.chain.as_str() => {
                self.refuse_chain(ReplyKind::Bytes, &chain)
            }
            Ok(Request::Raw { message, .. }) => self.answer_raw(message).await,
            Ok(Request::Unknown) => Reply::Empty,
            Err(error) => {
                let Some(reply) = error.reply() else {
                    return Err(ConnectionError::Malformed(error));
                };
                self.connection_log.refused(error.to_string());
                reply
            }
        })
    }

    /// Refuses a request for another chain, logs it, and shows it in the status.
    fn refuse_chain(&mut self, kind: ReplyKind, chain: &str) -> Reply {
        let at = &self.address;
        let ours = self.chain.as_str();
        self.connection_log
            .refused(format!("{kind} request for chain {chain:?} on a connection for {ours}"));

        // No chain ID is longer than 50 characters. A starting node prints the reply below and
        // exits.
        let asked: String = chain.chars().take(50).collect();
        let reason = format!(
            "the node at {at} is requesting chain {asked:?}, but this signer has that address \
             configured for {ours:?}. Correct the address in cosigner.toml, or the relay's --node, \
             or if the chain has a new ID, see `cosigner chain rename --help`"
        );

        self.mismatch = Some(SettingsMismatch::Chain);
        self.signer.report_mismatch(&self.chain, Some(reason));
        Reply::error(kind, wire_text::other_chain(ours, &asked))
    }

    /// How a signing request for the right chain contradicts the settings, and the remedy.
    fn settings_mismatch(
        &self,
        dialect: &Dialect,
        request: &SignRequest,
    ) -> Option<(SettingsMismatch, String)> {
        let at = &self.address;
        let has_non_rp = request.extension.as_ref().and_then(Extension::non_rp).is_some();
        if has_non_rp && !dialect.non_rp_extensions {
            let reason = RawRefused::NonRpExtensions;
            return Some((SettingsMismatch::Extension, format!("the node at {at}: {reason}")));
        }

        let configured = self.signer.vote_encoding(&self.chain);
        let observed = VoteEncoding::from_request(&request.fields);
        let observed = observed.filter(|observed| *observed != configured)?;
        let has = if observed == VoteEncoding::Standard { "have a" } else { "have no" };
        let reason = format!(
            "votes from the node at {at} {has} timestamp, so the chain will reject their \
             signatures. Set vote_encoding = \"{observed}\" on every cosigner and run \
             `cosigner reload`"
        );
        Some((SettingsMismatch::VoteEncoding, reason))
    }

    /// Reports whether a signing request for the right chain matches the settings.
    fn check_settings(&mut self, dialect: &Dialect, request: &SignRequest) {
        let shows_encoding = VoteEncoding::from_request(&request.fields).is_some();
        if let Some((mismatch, reason)) = self.settings_mismatch(dialect, request) {
            self.mismatch = Some(mismatch);
            self.signer.report_mismatch(&self.chain, Some(reason));
        } else if !shows_encoding && self.mismatch == Some(SettingsMismatch::VoteEncoding) {
            // A proposal is the same in every encoding, so it does not clear the mismatch.
        } else if self.mismatch.take().is_some() {
            self.signer.report_mismatch(&self.chain, None);
        }
    }

    /// Answers a request for raw bytes, and logs a refusal once.
    async fn answer_raw(&mut self, message: RawMessage) -> Reply {
        let verdict =
            timeout(ANSWER_TIMEOUT, self.signer.sign_raw(self.chain.clone(), message)).await;

        let kind = ReplyKind::Bytes;
        match verdict.unwrap_or_else(|elapsed| RawVerdict::NotNow(elapsed.to_string())) {
            RawVerdict::Signed(signature) => Reply::SignedBytes(signature),
            RawVerdict::Refused(reason) => {
                self.connection_log.refused(format!("{kind}: {reason}"));
                Reply::error(kind, reason)
            }
            RawVerdict::NotNow(reason) => {
                self.connection_log.refused(format!("{kind} (the node will retry): {reason}"));
                Reply::Empty
            }
        }
    }

    fn reply(&mut self, echo: Echo, verdict: SignVerdict) -> Reply {
        let kind = echo.kind();
        match verdict {
            SignVerdict::Signed(signed) | SignVerdict::Repeated(signed) => {
                let Signed { signature, timestamp, extension_signature } = signed;
                echo.signed(signature, timestamp, extension_signature).unwrap_or_else(|error| {
                    self.connection_log.refused(error.to_string());
                    Reply::error(kind, error)
                })
            }
            SignVerdict::Denied(denial) => Reply::error(kind, denial),
            SignVerdict::NotNow(_) => Reply::Empty,
            SignVerdict::GivenUp(reason) => Reply::error(kind, reason),
        }
    }
}

/// The chain that a request names, and the kind of its reply.
fn named_chain(request: &Request) -> Option<(ReplyKind, &str)> {
    match request {
        Request::PublicKey { chain } => Some((ReplyKind::PublicKey, chain)),
        Request::Sign { chain, echo, .. } => Some((echo.kind(), chain)),
        Request::Raw { chain, .. } => Some((ReplyKind::Bytes, chain.as_deref()?)),
        Request::Ping | Request::Unknown => None,
    }
}

/// How many refusals are sent without delay after a quiet second. CometBFT needs fewer when it
/// replays its log.
const MAX_REFUSAL_BURST: u32 = 20;
/// The delay of each further refusal, which limits them to 20 a second.
const REFUSAL_DELAY: Duration = Duration::from_millis(50);
/// The cost of a repeated signature. A chain's second node asks for every vote again, but needs
/// fewer than 250 a second.
const REPEAT_DELAY: Duration = Duration::from_millis(4);

/// Delays refusals and repeated signatures when there are many. A node that asks as fast as it can
/// would otherwise use up the signing engine's time and crowd out the other nodes' log lines. New
/// signatures are never delayed, and CometBFT itself waits 100 ms before it asks again.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    /// The time at which the cost of all replies so far is paid off.
    free_at: Option<Instant>,
}

impl RateLimiter {
    /// Counts a refusal. Send it when this returns.
    pub(super) async fn refused(&mut self) {
        self.count(REFUSAL_DELAY).await;
    }

    /// Counts a repeated signature. Send it when this returns.
    pub(super) async fn repeated(&mut self) {
        self.count(REPEAT_DELAY).await;
    }

    async fn count(&mut self, cost: Duration) {
        let now = Instant::now();
        let free_at = self.free_at.map_or(now, |at| at.max(now));
        self.free_at = Some(free_at + cost);

        // Sleep only if needed: even a sleep of length zero takes a millisecond.
        if free_at.duration_since(now) >= REFUSAL_DELAY * MAX_REFUSAL_BURST {
            sleep(cost).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::io;

    use cosigner_core::types::PublicKey;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split};
    use tokio::task::JoinHandle;
    use tokio::time::{advance, sleep};

    use super::*;
    use crate::node::Control;
    use crate::node::messages::{first_request, request_reader};

    /// A signer that knows its key but never reaches a verdict.
    #[derive(Clone)]
    struct StuckSigner {
        has_peers: bool,
    }

    impl Sign for StuckSigner {
        fn public_key(&self, _: &str) -> Option<PublicKey> {
            Some(PublicKey::ed25519([7; 32]))
        }

        fn has_peers(&self) -> bool {
            self.has_peers
        }

        async fn sign(&self, _: ChainId, _: SignRequest) -> SignVerdict {
            std::future::pending().await
        }
    }

    /// Spawns a responder, and returns the node's end of its connection.
    fn spawn_responder(control: &Control) -> (DuplexStream, JoinHandle<ConnectionError>) {
        spawn_responder_for(control, StuckSigner { has_peers: false })
    }

    fn spawn_responder_for(
        control: &Control,
        stuck: StuckSigner,
    ) -> (DuplexStream, JoinHandle<ConnectionError>) {
        let (node, signer) = duplex(4096);
        let chain = ChainId::new("test-chain-1").unwrap();
        let address: Address = "unix:///nowhere".parse().unwrap();
        let (entry, mut commands) = control.register(&chain, &address, Default::default());
        let mut responder = Responder::new(chain, address, stuck);

        let served = tokio::spawn(async move {
            let (reader, mut writer) = split(signer);
            let mut reader = request_reader(reader);
            let first = first_request(&mut reader).await.unwrap();
            let control = (&mut commands, &entry);
            let Err(loss) = responder.serve(control, &mut reader, &mut writer, first).await;
            loss
        });
        (node, served)
    }

    const PING: [u8; 3] = [2, 0x3a, 0];
    const PONG: [u8; 3] = [2, 0x42, 0];

    #[tokio::test(start_paused = true)]
    async fn connection_closes_after_eight_seconds_without_a_ping() {
        let control = Control::new();
        let (mut node, served) = spawn_responder(&control);
        let began = Instant::now();

        for _ in 0..10 {
            sleep(Duration::from_secs(7)).await;
            node.write_all(&PING).await.unwrap();
            let mut pong = [0; 3];
            node.read_exact(&mut pong).await.unwrap();
            assert_eq!(pong, PONG);
        }

        assert!(matches!(served.await.unwrap(), ConnectionError::Silent));
        assert_eq!(began.elapsed().as_secs(), 10 * 7 + 8);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_sign_request_gets_an_empty_reply_at_the_answer_timeout() {
        let control = Control::new();
        let (mut node, _served) = spawn_responder(&control);
        // SignVoteRequest for a prevote of nil at height 0.
        let mut request = vec![20, 0x1a, 18, 0x0a, 2, 0x08, 1, 0x12, 12];
        request.extend_from_slice(b"test-chain-1");

        let began = Instant::now();
        node.write_all(&request).await.unwrap();
        assert_eq!(node.read_u8().await.unwrap(), 0);
        assert_eq!(began.elapsed(), ANSWER_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_sign_request_closes_the_connection_if_peers_can_take_over() {
        let control = Control::new();
        let (mut node, served) = spawn_responder_for(&control, StuckSigner { has_peers: true });
        // This prevote has a timestamp, as the default vote encoding requires.
        let mut request = vec![24, 0x1a, 22, 0x0a, 6, 0x08, 1, 0x2a, 2, 0x08, 1, 0x12, 12];
        request.extend_from_slice(b"test-chain-1");
        node.write_all(&request).await.unwrap();

        let began = Instant::now();
        assert!(matches!(served.await.unwrap(), ConnectionError::CannotSign));
        assert_eq!(began.elapsed(), ANSWER_TIMEOUT);
        assert_eq!(node.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test(start_paused = true)]
    async fn relay_signals_set_the_state_and_withdraw_an_open_request() {
        let control = Control::new();
        let (mut node, _served) = spawn_responder(&control);
        let signal = |signal: RelaySignal| cosigner_core::privval::delimited(&signal.encode());
        let request = [&[20, 0x1a, 18, 0x0a, 2, 0x08, 1, 0x12, 12][..], b"test-chain-1"].concat();
        let mut state_after = async |message: &[u8], reply: &[u8]| {
            node.write_all(message).await.unwrap();
            let mut received = vec![0; reply.len()];
            node.read_exact(&mut received).await.unwrap();
            assert_eq!(received, reply);
            sleep(Duration::from_millis(1)).await;
            control.connections()[0].state.name()
        };

        let began = Instant::now();
        assert_eq!(state_after(&signal(RelaySignal::NoNode), &PONG).await, "dialling");
        assert_eq!(state_after(&signal(RelaySignal::Standby), &PONG).await, "waiting");
        assert_eq!(state_after(&request, &[]).await, "connected");
        assert_eq!(state_after(&signal(RelaySignal::Standby), &[0, 2, 0x42, 0]).await, "waiting");
        assert!(began.elapsed() < ANSWER_TIMEOUT);

        assert_eq!(state_after(&signal(RelaySignal::SecondOpinion), &PONG).await, "waiting");
        assert_eq!(state_after(&request, &[]).await, "waiting");
        assert_eq!(control.connections()[0].losses, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_are_rate_limited_but_pings_are_not() {
        let control = Control::new();
        let (mut node, _served) = spawn_responder(&control);
        let began = Instant::now();

        // An empty message is an unknown request, which counts as a refusal.
        for _ in 0..100 {
            node.write_all(&[0]).await.unwrap();
            assert_eq!(node.read_u8().await.unwrap(), 0);
        }
        assert_eq!(began.elapsed(), Duration::from_secs(4));

        for _ in 0..100 {
            node.write_all(&PING).await.unwrap();
            let mut pong = [0; 3];
            node.read_exact(&mut pong).await.unwrap();
        }
        assert_eq!(began.elapsed(), Duration::from_secs(4));
    }

    #[tokio::test]
    async fn connection_yields_after_each_request() {
        let control = Control::new();
        let (mut node, _served) = spawn_responder(&control);
        node.write_all(&PING.repeat(1000)).await.unwrap();

        let mut turns = 0;
        let others = async {
            loop {
                turns += 1;
                yield_now().await;
            }
        };
        let mut pongs = [0; 3000];

        tokio::select! {
            read = node.read_exact(&mut pongs) => assert_eq!(read.unwrap(), 3000),
            () = others => {}
        }
        assert!(turns >= 1000, "{turns} turns during 1000 answers");
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_lingers_so_the_last_reply_can_arrive() {
        let control = Control::new();
        let (mut node, served) = spawn_responder(&control);
        node.write_all(&PING).await.unwrap();
        let mut pong = [0; 3];
        node.read_exact(&mut pong).await.unwrap();

        let began = Instant::now();
        control.shut_down();
        assert!(matches!(served.await.unwrap(), ConnectionError::Shutdown));
        assert!(began.elapsed() >= REPLY_LINGER);
    }

    /// Measures how long a future takes.
    async fn time_taken(future: impl Future<Output = ()>) -> Duration {
        let began = Instant::now();
        future.await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn small_burst_of_refusals_is_not_delayed() {
        let mut rate_limiter = RateLimiter::default();
        // Move off the timer's millisecond boundary, where even a zero sleep would take time.
        advance(Duration::from_micros(300)).await;
        for _ in 0..3 {
            for _ in 0..MAX_REFUSAL_BURST {
                assert_eq!(time_taken(rate_limiter.refused()).await, Duration::ZERO);
            }
            advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_are_limited_to_twenty_per_second() {
        let mut rate_limiter = RateLimiter::default();
        let began = Instant::now();
        for _ in 0..10 * MAX_REFUSAL_BURST {
            rate_limiter.refused().await;
        }
        assert_eq!(began.elapsed(), Duration::from_secs(9));
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_requests_are_limited_to_250_per_second() {
        let mut rate_limiter = RateLimiter::default();
        let began = Instant::now();
        for _ in 0..11 * 250 {
            rate_limiter.repeated().await;
        }
        assert_eq!(began.elapsed(), Duration::from_secs(10));
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_delay_is_bounded_and_resets_after_an_idle_second() {
        let mut rate_limiter = RateLimiter::default();
        for _ in 0..10_000 {
            assert!(time_taken(rate_limiter.refused()).await <= REFUSAL_DELAY);
        }
        advance(Duration::from_secs(1)).await;
        assert_eq!(time_taken(rate_limiter.refused()).await, Duration::ZERO);
    }
}
