//! Answers a validator's requests, strictly in order.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::trace;

use super::connection_log::ConnectionLog;
use super::control::Commands;
use super::loss::{Loss, SILENCE, WRITE};
use super::{Address, Sign};
use crate::privval::noise::PeerId;
use crate::privval::{
    Dialect, Echo, Extension, FramingError, MAX_REQUEST_BYTES, MessageReader, RawMessage,
    RawRefused, Reply, ReplyKind, Request, RequestError, SignRequest, VoteEncoding, parse_for,
    write_message,
};
use crate::protocol::Signed;
use crate::signing::{RawVerdict, Verdict};
use crate::types::ChainId;

/// CometBFT closes the connection when it has no reply after 5 s.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(4500);
/// A validator that pins another signer closes the connection within this time. A later close means
/// that the node stops.
const UNWANTED: Duration = Duration::from_secs(2);
/// How long a reply may take to arrive before the connection is reset.
const LINGER: Duration = Duration::from_millis(50);

/// Answers one validator. It stays the same when the validator is redialled.
pub(super) struct Responder<S> {
    pub(super) chain: ChainId,
    pub(super) address: Address,
    pub(super) signer: S,
    pub(super) connection_log: ConnectionLog,
    /// Kept across connections: a validator does not get a new burst by reconnecting.
    rate_limiter: RateLimiter,
    /// What in the validator's last request contradicted the settings.
    misfit: Option<Misfit>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Misfit {
    /// The validator belongs to another chain.
    Chain,
    /// The validator asks for extensions that are turned off here.
    Extension,
    /// The node's votes do not match `vote_encoding`.
    VoteEncoding,
}

impl<S: Sign> Responder<S> {
    pub(super) fn new(chain: ChainId, address: Address, signer: S) -> Self {
        let connection_log = ConnectionLog::new(chain.clone(), address.clone());
        let rate_limiter = RateLimiter::default();
        // That of an earlier connection ends with the first right request of this one.
        let misfit = Some(Misfit::Chain);
        Self { chain, address, signer, connection_log, rate_limiter, misfit }
    }

    /// Another signer has the node's connection, and reports a mismatch if there still is one.
    pub(super) fn forget_misfit(&mut self) {
        if self.misfit.take().is_some() {
            self.signer.misfit(&self.chain, None);
        }
    }

    /// Serves a connection that the validator uses, until it is lost.
    pub(super) async fn serve<R, W>(
        &mut self,
        commands: &mut Commands,
        reader: &mut MessageReader<R>,
        writer: &mut W,
        first: Option<Vec<u8>>,
    ) -> Loss
    where
        R: AsyncRead + Unpin,
        W: AsyncWrite + Unpin,
    {
        // Ignore disconnect requests issued before this connection was accepted.
        commands.disconnect_validators.mark_unchanged();
        let mut next = first;
        let mut replied_at = None;
        loop {
            // Read the next request. At a shutdown give the last reply time to arrive.
            let message = match next.take() {
                Some(message) => message,
                None => match read(commands, reader).await {
                    Ok(message) => message,
                    Err(loss) => {
                        if let (Loss::Shutdown, Some(at)) = (&loss, replied_at) {
                            sleep_until(at + LINGER).await;
                        }
                        return loss;
                    }
                },
            };
            trace!(target: "cosigner::steps", step = "request read");
            // Answer it, unless the validator must turn to another signer.
            let reply = tokio::select! {
                biased;
                _ = commands.disconnect_validators.changed() => return Loss::Disconnected,
                reply = self.answer(message) => reply,
            };
            let reply = match reply {
                Ok(reply) => reply,
                Err(error) => return Loss::Malformed(error),
            };
            // Slow down a validator whose requests are refused.
            if matches!(reply, Reply::Error { .. } | Reply::Empty) {
                self.rate_limiter.refused().await;
            }
            let bytes = reply.encode();
            match timeout(WRITE, write_message(writer, &bytes)).await {
                Ok(Ok(())) => {
                    trace!(target: "cosigner::steps", step = "reply written");
                    replied_at = Some(Instant::now());
                }
                Ok(Err(error)) => return Loss::Write(error),
                Err(_) => return Loss::WriteTimeout,
            }
            self.connection_log.answered();
            // Let the other connections go first, in case this validator asks without pause.
            yield_now().await;
        }
    }

    /// Answers one message. An error means that the connection must be closed.
    async fn answer(&mut self, message: Vec<u8>) -> Result<Reply, RequestError> {
        let dialect = self.signer.dialect(&self.chain);
        let request = parse_for(&message, &dialect);
        // Free the message, which can have megabytes, before the request is signed.
        drop(message);
        // Answer by kind. Each kind that names a chain is first checked against the connection's
        // chain.
        Ok(match request {
            Ok(Request::Ping) => Reply::Ping,
            Ok(Request::PublicKey { chain }) if chain != self.chain.as_str() => {
                self.refuse_chain(ReplyKind::PublicKey, &chain)
            }
            Ok(Request::PublicKey { chain }) => {
                // The chain id was right. That tells nothing about extensions.
                if self.misfit.take_if(|misfit| *misfit == Misfit::Chain).is_some() {
                    self.signer.misfit(&self.chain, None);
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
                self.check_settings(&dialect, &request);
                let verdict =
                    timeout(ANSWER_TIMEOUT, self.signer.sign(self.chain.clone(), request)).await;
                if matches!(verdict, Ok(Verdict::Repeated(_))) {
                    self.rate_limiter.repeated().await;
                }
                let verdict = verdict.unwrap_or_else(|late| Verdict::NotNow(late.to_string()));
                self.reply(*echo, verdict)
            }
            Ok(Request::Raw { chain: Some(chain), .. }) if chain != self.chain.as_str() => {
                self.refuse_chain(ReplyKind::Bytes, &chain)
            }
            Ok(Request::Raw { message, .. }) => self.answer_raw(message).await,
            Ok(Request::Unknown) => Reply::Empty,
            Err(error) => {
                let Some(reply) = error.reply() else { return Err(error) };
                self.connection_log.refused(error.to_string());
                reply
            }
        })
    }

    /// Refuses a request for another chain, logs it, and shows it in the status.
    fn refuse_chain(&mut self, kind: ReplyKind, chain: &str) -> Reply {
        let (at, ours) = (&self.address, self.chain.as_str());
        self.connection_log
            .refused(format!("{kind} request for chain {chain:?} on a connection for {ours}"));
        // A starting node prints this text and exits. No chain id is longer than 50 characters.
        let asked: String = chain.chars().take(50).collect();
        let why = format!(
            "the node at {at} is requesting chain {asked:?}, but this signer has that address \
             configured for {ours:?}. Correct the chain ID or the address in cosigner.toml"
        );
        self.misfit = Some(Misfit::Chain);
        self.signer.misfit(&self.chain, Some(why));
        Reply::error(kind, format!("this signer is configured for chain {ours}, not {asked:?}"))
    }

    /// Reports whether a signing request for the right chain matches the settings.
    fn check_settings(&mut self, dialect: &Dialect, request: &SignRequest) {
        let at = &self.address;
        let has_non_rp = request.extension.as_ref().and_then(Extension::non_rp).is_some();
        let configured = self.signer.vote_encoding(&self.chain);
        let observed = VoteEncoding::of_request(&request.fields);

        if has_non_rp && !dialect.non_rp_extensions {
            let why = RawRefused::NonRpExtensions;
            self.misfit = Some(Misfit::Extension);
            self.signer.misfit(&self.chain, Some(format!("the node at {at}: {why}")));
        } else if let Some(observed) = observed.filter(|observed| *observed != configured) {
            let has = if observed == VoteEncoding::Standard { "have a" } else { "have no" };
            let why = format!(
                "votes from the node at {at} {has} timestamp, so the chain will reject their \
                 signatures. Set vote_encoding = \"{observed}\" on every cosigner and run \
                 `cosigner reload`"
            );
            self.misfit = Some(Misfit::VoteEncoding);
            self.signer.misfit(&self.chain, Some(why));
        } else if observed.is_none() && self.misfit == Some(Misfit::VoteEncoding) {
            // A proposal is the same in every encoding, so it does not clear the mismatch.
        } else if self.misfit.take().is_some() {
            self.signer.misfit(&self.chain, None);
        }
    }

    /// Answers a request for raw bytes, and logs a refusal once.
    async fn answer_raw(&mut self, message: RawMessage) -> Reply {
        let verdict =
            timeout(ANSWER_TIMEOUT, self.signer.sign_raw(self.chain.clone(), message)).await;
        let kind = ReplyKind::Bytes;
        match verdict.unwrap_or_else(|late| RawVerdict::NotNow(late.to_string())) {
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

    fn reply(&mut self, echo: Echo, verdict: Verdict) -> Reply {
        let kind = echo.kind();
        match verdict {
            Verdict::Signed(signed) | Verdict::Repeated(signed) => {
                let Signed { signature, timestamp, extension_signature } = signed;
                echo.signed(signature, timestamp, extension_signature).unwrap_or_else(|error| {
                    self.connection_log.refused(error.to_string());
                    Reply::error(kind, error)
                })
            }
            Verdict::Denied(denial) => Reply::error(kind, denial),
            Verdict::NotNow(_) => Reply::Empty,
            Verdict::GivenUp(reason) => Reply::error(kind, reason),
        }
    }
}

/// Waits for the first request without a deadline. It shows that the validator uses this
/// connection: at some starts CometBFT also accepts a second signer, and keeps it aside until the
/// first one fails.
pub(super) async fn first_request<R: AsyncRead + Unpin>(
    reader: &mut MessageReader<R>,
) -> Result<Vec<u8>, Loss> {
    if !reader.begun().await? {
        return Err(Loss::Closed);
    }
    // The deadline begins with the first byte of the request.
    timeout(SILENCE, reader.read()).await.map_err(|_| Loss::Silent)??.ok_or(Loss::Closed)
}

/// The same after a noise handshake, in which the validator may have refused our identity.
pub(super) async fn first_request_if_wanted<R: AsyncRead + Unpin>(
    reader: &mut MessageReader<R>,
    ours: PeerId,
    at: SocketAddr,
) -> Result<Vec<u8>, Loss> {
    let asked = Instant::now();
    match first_request(reader).await {
        Err(Loss::Closed | Loss::Framing(FramingError::Io(_))) if asked.elapsed() < UNWANTED => {
            Err(Loss::Unwanted { ours, at })
        }
        other => other,
    }
}

pub(super) fn requests<R: AsyncRead + Unpin>(reader: R) -> MessageReader<R> {
    MessageReader::new(reader, MAX_REQUEST_BYTES)
}

async fn read<R: AsyncRead + Unpin>(
    commands: &mut Commands,
    reader: &mut MessageReader<R>,
) -> Result<Vec<u8>, Loss> {
    let Commands { disconnect_validators, shutdown } = commands;
    tokio::select! {
        biased;
        _ = shutdown.wait_for(|begun| *begun) => Err(Loss::Shutdown),
        _ = disconnect_validators.changed() => Err(Loss::Disconnected),
        message = timeout(SILENCE, reader.read()) => match message {
            Ok(message) => message?.ok_or(Loss::Closed),
            Err(_) => Err(Loss::Silent),
        },
    }
}

/// Refusals that are sent at once after a quiet second. CometBFT needs fewer when it replays its
/// log.
const BURST: u32 = 20;
/// Delay of each further refusal, which leaves as many in a second.
const DELAY: Duration = Duration::from_millis(50);
/// Cost of a repeated signature. The second validator of a chain asks for every vote again, but
/// needs fewer than 250 a second.
const REPEAT: Duration = Duration::from_millis(4);

/// Delays refusals and repeated signatures when there are many. A validator that asks as fast as it
/// can would otherwise take the signing engine's time and the log lines of the others. New
/// signatures are never delayed, and CometBFT itself waits 100 ms before it asks again.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    /// When the refusals so far have used up their time.
    free_at: Option<Instant>,
}

impl RateLimiter {
    /// Counts a refusal. Send it when this returns.
    pub(super) async fn refused(&mut self) {
        self.count(DELAY).await;
    }

    /// Counts a repeated signature. Send it when this returns.
    pub(super) async fn repeated(&mut self) {
        self.count(REPEAT).await;
    }

    async fn count(&mut self, cost: Duration) {
        let now = Instant::now();
        let free_at = self.free_at.map_or(now, |at| at.max(now));
        self.free_at = Some(free_at + cost);
        // Sleep only if needed: even a sleep of length zero takes a millisecond.
        if free_at.duration_since(now) >= DELAY * BURST {
            sleep(cost).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::io;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split};
    use tokio::task::JoinHandle;
    use tokio::time::{advance, sleep};

    use super::*;
    use crate::types::PublicKey;
    use crate::validator::Control;

    /// Knows its key and never comes to a verdict.
    #[derive(Clone)]
    struct Stuck;

    impl Sign for Stuck {
        fn public_key(&self, _: &str) -> Option<PublicKey> {
            Some(PublicKey::ed25519([7; 32]))
        }

        async fn sign(&self, _: ChainId, _: SignRequest) -> Verdict {
            std::future::pending().await
        }
    }

    fn begin(control: &Control) -> (DuplexStream, JoinHandle<Loss>) {
        let (node, signer) = duplex(4096);
        let chain = ChainId::new("test-chain-1").unwrap();
        let address: Address = "unix:///nowhere".parse().unwrap();
        let mut commands = control.commands(&chain);
        let mut responder = Responder::new(chain, address, Stuck);
        let served = tokio::spawn(async move {
            let (reader, mut writer) = split(signer);
            let mut reader = requests(reader);
            responder.serve(&mut commands, &mut reader, &mut writer, None).await
        });
        (node, served)
    }

    const PING: [u8; 3] = [2, 0x3a, 0];
    const PONG: [u8; 3] = [2, 0x42, 0];

    #[tokio::test(start_paused = true)]
    async fn gives_a_connection_up_after_eight_seconds_without_a_ping() {
        let control = Control::new();
        let (mut node, served) = begin(&control);
        let began = Instant::now();
        for _ in 0..10 {
            sleep(Duration::from_secs(7)).await;
            node.write_all(&PING).await.unwrap();
            let mut pong = [0; 3];
            node.read_exact(&mut pong).await.unwrap();
            assert_eq!(pong, PONG);
        }
        assert!(matches!(served.await.unwrap(), Loss::Silent));
        assert_eq!(began.elapsed().as_secs(), 10 * 7 + 8);
    }

    #[tokio::test(start_paused = true)]
    async fn says_not_now_before_cometbft_loses_patience() {
        let control = Control::new();
        let (mut node, _served) = begin(&control);
        // SignVoteRequest for a prevote of nil at height 0.
        let mut request = vec![20, 0x1a, 18, 0x0a, 2, 0x08, 1, 0x12, 12];
        request.extend_from_slice(b"test-chain-1");
        let began = Instant::now();
        node.write_all(&request).await.unwrap();
        assert_eq!(node.read_u8().await.unwrap(), 0);
        assert_eq!(began.elapsed(), ANSWER_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn closes_at_once_when_told_to_let_go_while_it_signs() {
        let control = Control::new();
        let (mut node, served) = begin(&control);
        let mut request = vec![20, 0x1a, 18, 0x0a, 2, 0x08, 1, 0x12, 12];
        request.extend_from_slice(b"test-chain-1");
        node.write_all(&request).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        control.disconnect_validators();
        assert!(matches!(served.await.unwrap(), Loss::Disconnected));
        assert_eq!(node.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test(start_paused = true)]
    async fn refuses_no_faster_than_twenty_times_a_second_and_answers_the_rest_at_once() {
        let control = Control::new();
        let (mut node, _served) = begin(&control);
        let began = Instant::now();
        // Messages of length zero ask for nothing.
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
    async fn takes_turns_with_other_connections_request_by_request() {
        let control = Control::new();
        let (mut node, _served) = begin(&control);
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
    async fn the_first_request_has_no_deadline_until_it_has_begun() {
        let (mut node, signer) = duplex(4096);
        let first = tokio::spawn(async move {
            let mut reader = requests(signer);
            first_request(&mut reader).await
        });
        sleep(Duration::from_secs(100_000)).await;
        assert!(!first.is_finished());
        let began = Instant::now();
        node.write_all(&PING[..1]).await.unwrap();
        assert!(matches!(first.await.unwrap(), Err(Loss::Silent)));
        assert_eq!(began.elapsed(), SILENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn lets_the_last_reply_arrive_before_it_closes() {
        let control = Control::new();
        let (mut node, served) = begin(&control);
        node.write_all(&PING).await.unwrap();
        let mut pong = [0; 3];
        node.read_exact(&mut pong).await.unwrap();
        let began = Instant::now();
        control.shut_down();
        assert!(matches!(served.await.unwrap(), Loss::Shutdown));
        assert!(began.elapsed() >= LINGER);
    }

    #[tokio::test(start_paused = true)]
    async fn a_validator_that_closes_after_the_handshake_is_told_whom_to_pin() {
        let ours: PeerId = "12D3KooWA4Xop1JaT3MHxwYMkCepYsv4iPVopMXwCz5iHYdBfeSB".parse().unwrap();
        let at = "10.0.0.1:26659".parse().unwrap();
        let (mut node, signer) = duplex(4096);
        let mut reader = requests(signer);
        node.write_all(&PING).await.unwrap();
        let first = first_request_if_wanted(&mut reader, ours, at).await;
        assert_eq!(first.unwrap(), PING[1..]);
        drop(node);
        let loss = first_request_if_wanted(&mut reader, ours, at).await.unwrap_err();
        let setting = format!("priv_validator_laddr = \"noise://{ours}@10.0.0.1:26659\"");
        assert!(loss.to_string().contains(&setting), "{loss}");

        // One that had put it aside, and stops.
        let (node, signer) = duplex(4096);
        let waiting = async move { first_request_if_wanted(&mut requests(signer), ours, at).await };
        let waiting = tokio::spawn(waiting);
        sleep(Duration::from_secs(100)).await;
        drop(node);
        assert!(matches!(waiting.await.unwrap(), Err(Loss::Closed)));
    }

    /// How long it takes to count this.
    async fn took(counted: impl Future<Output = ()>) -> Duration {
        let began = Instant::now();
        counted.await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_refusals_are_sent_at_once() {
        let mut rate_limiter = RateLimiter::default();
        // The timer's milliseconds begin elsewhere.
        advance(Duration::from_micros(300)).await;
        for _ in 0..3 {
            for _ in 0..BURST {
                assert_eq!(took(rate_limiter.refused()).await, Duration::ZERO);
            }
            advance(Duration::from_secs(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_are_held_back_to_twenty_a_second() {
        let mut rate_limiter = RateLimiter::default();
        let began = Instant::now();
        for _ in 0..10 * BURST {
            rate_limiter.refused().await;
        }
        assert_eq!(began.elapsed(), Duration::from_secs(9));
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_are_held_back_to_two_hundred_and_fifty_a_second() {
        let mut rate_limiter = RateLimiter::default();
        let began = Instant::now();
        for _ in 0..11 * 250 {
            rate_limiter.repeated().await;
        }
        assert_eq!(began.elapsed(), Duration::from_secs(10));
    }

    #[tokio::test(start_paused = true)]
    async fn none_is_held_back_for_long_and_a_quiet_second_makes_good() {
        let mut rate_limiter = RateLimiter::default();
        for _ in 0..10_000 {
            assert!(took(rate_limiter.refused()).await <= DELAY);
        }
        advance(Duration::from_secs(1)).await;
        assert_eq!(took(rate_limiter.refused()).await, Duration::ZERO);
    }
}
