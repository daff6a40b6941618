//! The Unix socket in the home directory, through which commands reach the running cosigner. Only
//! the directory's owner may open it, and no command can request a signature.

#[cfg(test)]
mod tests;

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use zeroize::Zeroizing;

use crate::home::Home;
use crate::node::control::{
    Caller, ControlReply, ControlRequest, LeaderAddress, MAX_REQUEST_BYTES, REQUEST_TIMEOUT,
    ShortSocketPath, to_line,
};
use crate::node::keepers::Keepers;
use crate::node::lifecycle::drain::{ClusterHealth, drain_obstacle, give_up_leadership};
use crate::node::runtime::event::Event;
use crate::node::shares::maker::run_share_request;
use crate::node::status::source::StatusSource;
use crate::raft::RaftError;
use crate::signing::Input;
use crate::types::{Algorithm, MemberId, name_members};
use crate::validator::{Connection, ConnectionState};
use crate::wire_text;

/// Further connections wait until one of these ends.
const MAX_CONNECTIONS: usize = 4;
/// How long a client may take to send its request, and to read the reply.
const CLIENT_IO_TIMEOUT: Duration = Duration::from_secs(1);
/// The reason for refusing to drain a standalone signer.
const STANDALONE_DRAIN_REFUSAL: &str =
    "it is a standalone signer, so nothing would be signed until it is started again";
/// The delay after a failed `accept`. File descriptors may have run out, which an immediate retry
/// does not solve.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The open socket. Dropping it removes the socket and ends its connections.
pub(in crate::node) struct ControlSocket {
    path: PathBuf,
    serving: JoinHandle<()>,
}

#[derive(Clone)]
pub(in crate::node) struct ControlHandler {
    pub(in crate::node) node: StatusSource,
    pub(in crate::node) keepers: Keepers,
    /// Takes the connections for [`DrainCalls`].
    pub(in crate::node) drain: UnboundedSender<StdUnixStream>,
}

/// The connections of `cosigner drain` commands. Each command waits until this value is dropped.
pub(in crate::node) struct DrainCalls {
    queue: UnboundedReceiver<StdUnixStream>,
    accepted: Vec<StdUnixStream>,
}

impl DrainCalls {
    pub(in crate::node) fn new() -> (UnboundedSender<StdUnixStream>, Self) {
        let (sender, queue) = unbounded_channel();
        (sender, Self { queue, accepted: Vec::new() })
    }

    /// Waits for the first drain command.
    pub(in crate::node) async fn wait_for_first(&mut self) {
        match self.queue.recv().await {
            Some(call) => self.accepted.push(call),
            // The socket could not be opened.
            None => std::future::pending().await,
        }
    }

    /// Reports to all drain commands that the cosigner has finished its pending work.
    pub(in crate::node) fn report_drained(&mut self) {
        self.accepted.extend(std::iter::from_fn(|| self.queue.try_recv().ok()));
        for call in &mut self.accepted {
            // The client may have disconnected.
            let _ = call.write_all(to_line(&ControlReply::Drained).as_ref());
        }
    }
}

impl ControlSocket {
    /// Opens the socket, replacing any that a dead process left behind. Call this on a runtime,
    /// with the home directory's lock held. Returns `None` on failure, because a cosigner can sign
    /// without the socket.
    pub(in crate::node) fn open(home: &Home, handler: ControlHandler) -> Option<Self> {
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

async fn serve(listener: UnixListener, handler: ControlHandler) {
    let mut callers = JoinSet::new();
    let mut number = 0;
    loop {
        tokio::select! {
            accepted = listener.accept(), if callers.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    number += 1;
                    callers.spawn(serve_one(stream, number, handler.clone()));
                }
                Err(error) => {
                    warn!(why = %error, "cannot accept a connection on the control socket");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
            Some(_) = callers.join_next() => {}
        }
    }
}

/// Reads one request and answers it. `number` is higher for later connections, so that a delayed
/// approval cannot undo a later withdrawal.
async fn serve_one(mut stream: UnixStream, number: u64, handler: ControlHandler) {
    let reply = match timeout(CLIENT_IO_TIMEOUT, read_line(&mut stream)).await {
        Ok(Ok(line)) => handler.answer(&line, &mut stream, number).await,
        Ok(Err(error)) => ControlReply::Rejected { why: error.to_string() },
        Err(_) => ControlReply::Rejected {
            why: format!("no request received within {CLIENT_IO_TIMEOUT:?}"),
        },
    };

    // The client may have disconnected.
    let _ = timeout(CLIENT_IO_TIMEOUT, stream.write_all(to_line(&reply).as_ref())).await;
    if matches!(reply, ControlReply::Draining { .. })
        && let Ok(stream) = stream.into_std()
    {
        // If the cosigner is already stopping, the client sees only the end of the connection.
        let _ = handler.drain.send(stream);
    }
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
    /// Handles a request and returns its final reply. Progress replies are written directly to
    /// `stream`.
    async fn answer(&self, line: &[u8], stream: &mut UnixStream, number: u64) -> ControlReply {
        match serde_json::from_slice(line) {
            Ok(
                request @ (ControlRequest::NewKey { .. }
                | ControlRequest::AdoptShard(_)
                | ControlRequest::RenewShares { .. }),
            ) => self.make_shares(request, stream).await,
            Ok(ControlRequest::LeaderTransfer { to }) => self.transfer_leadership(to).await,
            Ok(ControlRequest::Drain { force }) => self.drain(force).await,
            Ok(ControlRequest::Reload(reload)) => self.keepers.reloader.request(reload).await,
            Ok(ControlRequest::Begin(request)) => {
                self.keepers.begins.request(request, &Caller { number, stream }).await
            }
            Ok(ControlRequest::Resume(request)) => self.keepers.checker.request(request).await,
            Ok(ControlRequest::Chain(request)) => {
                self.keepers.actions.request(request, &self.node.raft, &self.node.chains).await
            }
            Ok(ControlRequest::Reloaded) => self.keepers.reloader.outcome(),
            Ok(ControlRequest::Certificate(change)) => match &self.keepers.certificates {
                Some(keeper) => keeper.change(&change).await,
                None => {
                    let reason = "this is a standalone signer, so it has no cluster certificate";
                    ControlReply::Rejected { why: reason.to_owned() }
                }
            },
            Ok(ControlRequest::Members(change)) => match &self.keepers.members {
                Some(keeper) => keeper.change(change).await,
                None => ControlReply::Rejected {
                    why: "this is a standalone signer, not a member of a cluster".to_owned(),
                },
            },
            Ok(ControlRequest::Change(request)) => match &self.keepers.changes {
                Some(keeper) => keeper.request(request).await,
                None => ControlReply::Rejected {
                    why: "this is a standalone signer, not a member of a cluster".to_owned(),
                },
            },
            Err(error) => {
                ControlReply::Rejected { why: wire_text::unknown_control_request(&error) }
            }
        }
    }

    async fn make_shares(&self, request: ControlRequest, stream: &mut UnixStream) -> ControlReply {
        let Some(maker) = self.keepers.shares.clone() else {
            return ControlReply::Rejected {
                why: "this is a standalone signer, so it has no shares".to_owned(),
            };
        };

        match &request {
            ControlRequest::AdoptShard(shard) => {
                if let Some(Err(reason)) = self
                    .node
                    .service
                    .as_ref()
                    .map(|service| service.check_not_service_key(shard.public_key()))
                {
                    return ControlReply::Rejected { why: reason };
                }
                info!(order = "import a shard", chain = %shard.chain(), "new shares requested")
            }
            _ => info!(order = describe_share_request(&request).as_str(), "new shares requested"),
        }

        let (replies, mut queue) = unbounded_channel();
        // Spawn a task, so that the work continues if the client disconnects.
        let reloader = self.keepers.reloader.clone();
        let mut task = tokio::spawn(async move {
            let result = run_share_request(request, &maker, &replies).await;
            // Do this after a failure too, because the next attempt may need these peers.
            for what in reloader.wait_until_peers_serve().await {
                let _ = replies.send(ControlReply::Step { what });
            }
            result
        });

        loop {
            tokio::select! {
                biased;
                Some(reply) = queue.recv() => {
                    let _ = timeout(CLIENT_IO_TIMEOUT, stream.write_all(to_line(&reply).as_ref())).await;
                }
                ended = &mut task => return match ended {
                    Ok(Ok(())) => ControlReply::Finished,
                    Ok(Err(reason)) => ControlReply::Failed { why: reason },
                    Err(error) => ControlReply::Failed { why: error.to_string() },
                },
            }
        }
    }

    /// Prepares this cosigner to stop. Without `force`, it refuses if the peers cannot sign without
    /// it, and otherwise transfers leadership.
    async fn drain(&self, force: bool) -> ControlReply {
        info!(force, "drain requested");
        let node = &self.node;

        let leader = if force {
            node.raft.borrow().as_ref().and_then(|raft| raft.leadership().borrow().leader)
        } else {
            let reason = match node.cluster {
                None => Some(STANDALONE_DRAIN_REFUSAL.to_owned()),
                Some(_) => node
                    .snapshot_with_findings()
                    .await
                    .and_then(|snapshot| drain_obstacle(&node.chains, &snapshot)),
            };
            if let Some(reason) = reason {
                return ControlReply::Failed { why: reason };
            }
            match give_up_leadership(&node.raft).await {
                Ok(leader) => leader,
                Err(error) => return ControlReply::Failed { why: error.to_string() },
            }
        };

        let leader = leader.filter(|leader| *leader != node.me);
        let connections = node.control.connections();
        let is_connected =
            |connection: &&Connection| connection.state == ConnectionState::Connected;
        let validators = connections.iter().filter(is_connected).count();
        ControlReply::Draining { leader: leader.map(MemberId::get), validators }
    }

    async fn transfer_leadership(&self, to: Option<u16>) -> ControlReply {
        let to = match to.map(|to| MemberId::new(to.into())).transpose() {
            Ok(to) => to,
            Err(error) => return ControlReply::Rejected { why: error.to_string() },
        };

        info!(to = to.map(MemberId::get), "leadership transfer requested");
        let raft = self.node.raft.borrow().clone();
        let Some(raft) = raft else {
            let reason = "this cosigner does not take part in elections until its state recovery is \
                 complete. See /readyz";
            return ControlReply::Failed { why: reason.to_owned() };
        };

        match timeout(REQUEST_TIMEOUT, raft.transfer_leadership(to)).await {
            Ok(Ok(leader)) => {
                // The receiver is gone if this cosigner is stopping.
                let _ = self.node.events.send(Event::Input(Input::HoldLeader(leader)));
                let term = raft.leadership().borrow().term;
                ControlReply::Leads { member: leader.get(), term }
            }
            Ok(Err(error)) => self.refusal(&error),
            Err(_) => ControlReply::Failed {
                why: format!("the leadership transfer did not finish within {REQUEST_TIMEOUT:?}"),
            },
        }
    }

    fn refusal(&self, error: &RaftError) -> ControlReply {
        match error {
            RaftError::NotLeader { leader } => {
                let at = |member: MemberId| {
                    Some(LeaderAddress {
                        member: member.get(),
                        address: self.node.address_of(member)?,
                    })
                };
                let leader = leader.and_then(at);
                ControlReply::NotLeader { me: self.node.me.get(), leader }
            }
            RaftError::NotAVoter { .. } => ControlReply::Rejected { why: error.to_string() },
            _ => ControlReply::Failed { why: error.to_string() },
        }
    }
}

/// Describes a DKG or a reshare for the log. It omits RPC URLs, which can contain passwords.
fn describe_share_request(request: &ControlRequest) -> String {
    match request {
        ControlRequest::NewKey { chain, threshold, is_bls, .. } => {
            let algorithm = if *is_bls { Algorithm::Bls12381 } else { Algorithm::Ed25519 };
            format!("generate a new {algorithm} key for chain {chain}; threshold {threshold}")
        }
        ControlRequest::RenewShares { chain, threshold, with, without } => {
            let mut parts = vec![match chain {
                Some(chain) => format!("reshare chain {chain}"),
                None => "reshare all split keys".to_owned(),
            }];
            if let Some(threshold) = threshold {
                parts.push(format!("threshold {threshold}"));
            }
            if !with.is_empty() {
                parts.push(format!("add {}", name_members(with)));
            }
            if !without.is_empty() {
                parts.push(format!("remove {}", name_members(without)));
            }
            parts.join("; ")
        }
        _ => "other".to_owned(),
    }
}
