//! The Unix socket in the home directory, through which commands reach the running cosigner. Only
//! the directory's owner may open it, and no command can request a signature.

mod key_command;
#[cfg(test)]
mod tests;

use std::fs::{self, Permissions};
use std::future::ready;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::MemberId;
use cosigner_engine::call::{Call, CallError, Channel, Incoming};
use cosigner_engine::custody::{SecretJson, Shard};
use cosigner_engine::key_state::Request;
use cosigner_engine::log::{info, warn};
use cosigner_engine::signing::Input;
use cosigner_home::Home;
use cosigner_net::node::{Connection, ConnectionState};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use crate::control::{
    AnnounceAddress, ApproveChange, Caller, CertificateChange, ChainReports, ChangeMembers, Drain,
    DrainProgress, GenerateKey, ImportShard, ImportShards, LeaderAddress, Leadership,
    ListProposals, MAX_REQUEST_BYTES, REQUEST_TIMEOUT, Reload, ReportChain, Reshare, ShareProgress,
    ShortSocketPath, ShowMissed, ShowReload, TAG_GROUPS, TransferLeadership, Withdraw, to_line,
};
use crate::keepers::Keepers;
use crate::lifecycle::drain;
use crate::raft::RaftError;
use crate::runtime::event::EngineEvent;
use crate::shares::requests::ShareRequest;
use crate::status::source::StatusSource;

/// Further connections wait until one of these ends.
const MAX_CONNECTIONS: usize = 4;
/// Commands for a key can wait for hours, so they have their own limit. Further ones are refused.
const MAX_KEY_COMMANDS: usize = 128;
/// How long a client may take to send its request, and to read the reply.
const CLIENT_IO_TIMEOUT: Duration = Duration::from_secs(1);
/// The reason for refusing to drain a standalone signer.
const STANDALONE_DRAIN_REFUSAL: &str =
    "it is a standalone signer, so nothing would be signed until it is started again";
/// The delay after a failed `accept`. File descriptors may have run out, which an immediate retry
/// does not solve.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The open socket. Dropping it removes the socket and ends its connections.
pub(crate) struct ControlSocket {
    path: PathBuf,
    serving: JoinHandle<()>,
}

#[derive(Clone)]
pub(crate) struct ControlHandler {
    pub(crate) status: StatusSource,
    pub(crate) keepers: Keepers,
    /// Takes the connections for [`DrainCalls`].
    pub(crate) drain: UnboundedSender<StdUnixStream>,
    /// Whether a drain has passed its checks. Locked during them.
    pub(crate) is_draining: Arc<Mutex<bool>>,
}

/// The connections of `cosigner drain` commands. Each command waits until this value is dropped.
pub(crate) struct DrainCalls {
    queue: UnboundedReceiver<StdUnixStream>,
    accepted: Vec<StdUnixStream>,
}

impl DrainCalls {
    pub(crate) fn new() -> (UnboundedSender<StdUnixStream>, Self) {
        let (sender, queue) = unbounded_channel();
        (sender, Self { queue, accepted: Vec::new() })
    }

    /// Waits for the first drain command.
    pub(crate) async fn wait_for_first(&mut self) {
        match self.queue.recv().await {
            Some(call) => self.accepted.push(call),
            // The socket could not be opened.
            None => std::future::pending().await,
        }
    }

    /// Reports to all drain commands that the cosigner has finished its pending work.
    pub(crate) fn report_drained(&mut self) {
        self.accepted.extend(std::iter::from_fn(|| self.queue.try_recv().ok()));
        for call in &mut self.accepted {
            // The client may have disconnected.
            let _ = call.write_all(to_line::<Drain>(DrainProgress::Drained).as_ref());
        }
    }
}

impl ControlSocket {
    /// Opens the socket, replacing any that a dead process left behind. Call this on a runtime,
    /// with the home directory's lock held. Returns `None` on failure, because a cosigner can sign
    /// without the socket.
    pub(crate) fn open(home: &Home, handler: ControlHandler) -> Option<Self> {
        let path = home.control_socket();
        match bind(&path) {
            Ok(listener) => {
                let serving = tokio::spawn(serve(listener, handler));
                Some(Self { path, serving })
            }
            Err(error) => {
                let path = path.display();
                warn!(why = %error, %path,
                    "cannot open the control socket: commands such as `cosigner drain` and \
                     `cosigner leader transfer` will not work on this cosigner");
                None
            }
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        self.serving.abort();
        // If this fails, the next start replaces the socket.
        let _ = fs::remove_file(&self.path);
    }
}

fn bind(path: &Path) -> io::Result<UnixListener> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let listener = UnixListener::bind(ShortSocketPath::new(path)?.path())?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// A connection's share of the limits.
struct Slot {
    /// Higher for later connections, so that a delayed approval cannot undo a later withdrawal.
    number: u64,
    permit: OwnedSemaphorePermit,
    key_commands: Arc<Semaphore>,
}

impl Slot {
    /// Counts the connection as a key command from now on.
    fn move_to_key_commands(&mut self) -> Result<(), CallError> {
        self.permit = Arc::clone(&self.key_commands).try_acquire_owned().map_err(|_| {
            CallError::Failed(format!("{MAX_KEY_COMMANDS} commands are already running"))
        })?;
        Ok(())
    }
}

async fn serve(listener: UnixListener, handler: ControlHandler) {
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let key_commands = Arc::new(Semaphore::new(MAX_KEY_COMMANDS));
    let mut callers = JoinSet::new();
    let mut number = 0;

    while let Ok(permit) = Arc::clone(&connections).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                number += 1;
                let slot = Slot { number, permit, key_commands: Arc::clone(&key_commands) };
                callers.spawn(serve_one(stream, slot, handler.clone()));
            }
            Err(error) => {
                warn!(why = %error, "cannot accept a connection on the control socket");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
        while callers.try_join_next().is_some() {}
    }
}

/// Reads one request and answers it.
async fn serve_one(mut stream: UnixStream, mut slot: Slot, handler: ControlHandler) {
    let reply = match timeout(CLIENT_IO_TIMEOUT, read_line(&mut stream)).await {
        Ok(Ok(line)) => handler.answer(&line, &mut stream, &mut slot).await,
        Ok(Err(error)) => Err(CallError::rejected(error)),
        Err(_) => {
            Err(CallError::Rejected(format!("no request received within {CLIENT_IO_TIMEOUT:?}")))
        }
    };

    let reply = match reply {
        Ok(reply) => reply,
        // The shutdown may be the cause. Without a reply, the command asks the next process.
        Err(CallError::Failed(_)) if handler.keepers.reloader.is_restarting() => return,
        Err(error) => SecretJson::encode(&Channel::ControlSocket.encode_error(error), b"\n"),
    };
    send(&mut stream, &reply).await;
}

async fn send(stream: &mut UnixStream, line: &SecretJson) {
    // The client may have disconnected.
    let _ = timeout(CLIENT_IO_TIMEOUT, stream.write_all(line.as_ref())).await;
}

async fn reply<C: Call, F: Future<Output = Result<C::Reply, CallError>>>(
    request: Incoming<'_>,
    answer: impl FnOnce(C) -> F,
) -> Result<SecretJson, CallError> {
    Ok(to_line::<C>(answer(request.parse()?).await?))
}

/// A component that only the members of a cluster have.
fn in_cluster<K>(keeper: Option<&K>) -> Result<&K, CallError> {
    keeper.ok_or_else(|| {
        CallError::rejected("this is a standalone signer, not a member of a cluster")
    })
}

/// Reads one request. It may contain a key shard, so the buffer is wiped, and is preallocated
/// because reallocation would leave unwiped copies.
async fn read_line(stream: &mut UnixStream) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut line = Zeroizing::new(Vec::with_capacity(MAX_REQUEST_BYTES));
    loop {
        if let Some(end) = line.iter().position(|byte| *byte == b'\n') {
            line.truncate(end);
            return Ok(line);
        }
        if line.len() >= MAX_REQUEST_BYTES || stream.read_buf(&mut *line).await? == 0 {
            let reason = format!("a request must be one line of at most {MAX_REQUEST_BYTES} bytes");
            return Err(io::Error::other(reason));
        }
    }
}

impl ControlHandler {
    /// Handles a request. Returns its final reply, unless that has been sent already.
    async fn answer(
        &self,
        line: &[u8],
        stream: &mut UnixStream,
        slot: &mut Slot,
    ) -> Result<SecretJson, CallError> {
        let call = Incoming(serde_json::from_slice(line).map_err(|_| CallError::Unsupported)?);
        let Keepers { keys, reloader, .. } = &self.keepers;
        let changes = || in_cluster(self.keepers.changes.as_ref());
        let caller = &Caller { number: slot.number, stream };

        match call.tag(&TAG_GROUPS).as_str() {
            GenerateKey::TAG => self.make_shares::<GenerateKey>(call.parse()?, stream).await,
            Reshare::TAG => self.make_shares::<Reshare>(call.parse()?, stream).await,
            ImportShard::TAG => self.import(vec![call.parse::<ImportShard>()?.0], stream).await,
            ImportShards::TAG => self.import(call.parse::<ImportShards>()?.0, stream).await,

            TransferLeadership::TAG => reply(call, |call| self.transfer_leadership(call)).await,
            Drain::TAG => {
                let draining = self.drain(call.parse()?).await?;
                let waiting = stream.as_fd().try_clone_to_owned()?;
                send(stream, &to_line::<Drain>(draining)).await;
                // If the cosigner is already stopping, the client sees only the end of the
                // connection.
                let _ = self.drain.send(waiting.into());
                Ok(SecretJson::default())
            }
            Reload::TAG => reply(call, |call: Reload| reloader.request(call)).await,
            ShowReload::TAG => reply(call, |ShowReload| ready(reloader.outcome())).await,

            ListProposals::TAG => reply(call, |ListProposals| self.keepers.proposals()).await,
            ShowMissed::TAG => reply(call, |ShowMissed(chain)| self.keepers.missed(chain)).await,
            Withdraw::TAG => reply(call, |Withdraw| self.keepers.withdraw(caller)).await,

            Request::TAG => {
                slot.move_to_key_commands()?;
                key_command::run(&self.keepers, call.parse()?, caller).await
            }
            ReportChain::TAG => {
                reply(call, |ReportChain(chain)| ChainReports::collect(keys, chain)).await
            }

            CertificateChange::TAG => {
                let keeper = in_cluster(self.keepers.certificates.as_ref())?;
                reply(call, |call: CertificateChange| keeper.change(call)).await
            }
            ChangeMembers::TAG => {
                let keeper = in_cluster(self.keepers.members.as_ref())?;
                reply(call, |ChangeMembers(change)| keeper.change(change)).await
            }
            ApproveChange::TAG => {
                let keeper = changes()?;
                reply(call, |call| keeper.approve(call)).await
            }
            AnnounceAddress::TAG => {
                let keeper = changes()?;
                reply(call, |call| keeper.announce_address(call)).await
            }
            _ => Err(CallError::Unsupported),
        }
    }

    async fn import(
        &self,
        shards: Vec<Shard>,
        stream: &mut UnixStream,
    ) -> Result<SecretJson, CallError> {
        if let Some(service) = &self.status.service {
            shards
                .iter()
                .try_for_each(|shard| service.check_not_service_key(shard.public_key()))?;
        }
        self.make_shares(ImportShards(shards), stream).await
    }

    /// Runs a request that creates shares, and writes its progress to `stream`.
    async fn make_shares<R: ShareRequest>(
        &self,
        request: R,
        stream: &mut UnixStream,
    ) -> Result<SecretJson, CallError> {
        let shares = Arc::clone(in_cluster(self.keepers.shares.as_ref())?);
        let (replies, mut queue) = unbounded_channel();

        // Spawn a task, so that the work continues if the client disconnects.
        let mut task = tokio::spawn(async move { shares.run(request, &replies).await });

        loop {
            tokio::select! {
                biased;
                Some(progress) = queue.recv() => send(stream, &to_line::<R>(progress)).await,
                ended = &mut task => {
                    ended.map_err(CallError::failed)??;
                    return Ok(to_line::<R>(ShareProgress::Finished));
                }
            }
        }
    }

    /// Prepares this cosigner to stop. Without `force`, it refuses if the peers cannot sign without
    /// it, and otherwise transfers leadership.
    async fn drain(&self, Drain { force }: Drain) -> Result<DrainProgress, CallError> {
        info!(force, "drain requested");
        let status = &self.status;

        let mut is_draining = self.is_draining.lock().await;
        let leader = if force || *is_draining {
            status.raft.borrow().as_ref().and_then(|raft| raft.leadership().borrow().leader)
        } else if status.cluster.is_none() {
            return Err(CallError::Failed(STANDALONE_DRAIN_REFUSAL.to_owned()));
        } else {
            drain::prepare(status).await?
        };

        *is_draining = true;

        let leader = leader.filter(|leader| *leader != status.me);
        let connections = status.control.connections();
        let is_connected =
            |connection: &&Connection| connection.state == ConnectionState::Connected;
        let validators = connections.iter().filter(is_connected).count();
        Ok(DrainProgress::Draining { leader: leader.map(MemberId::get), validators })
    }

    async fn transfer_leadership(
        &self,
        TransferLeadership { to }: TransferLeadership,
    ) -> Result<Leadership, CallError> {
        let to = to.map(|to| MemberId::new(to.into())).transpose().map_err(CallError::rejected)?;

        info!(to = to.map(MemberId::get), "leadership transfer requested");
        let raft = self.status.raft.borrow().clone().ok_or_else(|| {
            CallError::failed(
                "this cosigner does not take part in elections until its state recovery is \
                 complete. See /readyz",
            )
        })?;

        let previous = raft.leadership().borrow().leader;
        match timeout(REQUEST_TIMEOUT, raft.transfer_leadership(to)).await {
            Ok(Ok(leader)) => {
                // The receiver is gone if this cosigner is stopping.
                let _ = self.status.events.send(EngineEvent::Input(Input::HoldLeader(leader)));
                let term = raft.leadership().borrow().term;
                Ok(Leadership::Leads {
                    member: leader.get(),
                    term,
                    was_leader: previous == Some(leader),
                })
            }
            Ok(Err(RaftError::NotLeader { leader })) => {
                let with_address = |member: MemberId| {
                    let address = self.status.address_of(member)?;
                    Some(LeaderAddress { member: member.get(), address })
                };
                let leader = leader.and_then(with_address);
                Ok(Leadership::NotLeader { me: self.status.me.get(), leader })
            }
            Ok(Err(error @ RaftError::NotAVoter { .. })) => Err(CallError::rejected(error)),
            Ok(Err(error)) => Err(CallError::failed(error)),
            Err(_) => Err(CallError::Failed(format!(
                "the leadership transfer did not finish within {REQUEST_TIMEOUT:?}"
            ))),
        }
    }
}
