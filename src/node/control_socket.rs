//! The Unix socket in a member's home, through which commands reach the running node. Only the
//! home's own user may open it, and no command asks for a signature.

mod caller;
pub(super) mod line;
#[cfg(test)]
mod tests;

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use zeroize::Zeroizing;

use self::line::{ANSWERING, MOST_BYTES, Near, to_line};
use super::begin_keeper::BeginKeeper;
use super::certificate_keeper::CertificateKeeper;
use super::chain_actions::ChainActions;
use super::chain_check::ChainChecker;
use super::change_keeper::ChangeKeeper;
use super::drain::{give_up_leadership, obstacle};
use super::member_keeper::MemberKeeper;
use super::reload::Reloader;
use super::share_maker::{ShareMaker, carry_out};
use super::status_source::StatusSource;
use crate::home::Home;
use crate::raft::RaftError;
use crate::types::MemberId;
use crate::validator::{Connection, ConnectionState};
use crate::wire_text;

pub(super) use self::caller::Caller;
pub use self::line::{ControlReply, ControlRequest, LeaderAt, MadeShares, NodeCall, ask_node};
pub use crate::custody::Shard;

/// Connections served at the same time; further ones wait.
const CONNECTIONS: usize = 4;
/// How long a client may take to send its request, and to read the reply.
const PASSING: Duration = Duration::from_secs(1);
/// Why a node alone is not drained.
const ALONE: &str =
    "it is a standalone signer, so nothing would be signed until it is started again";
/// Pause after a connection that could not be accepted. File descriptors may have run out, which an
/// immediate retry does not solve.
const PAUSE: Duration = Duration::from_millis(100);

/// The open socket. Dropping it removes the socket and ends its connections.
pub(super) struct ControlSocket {
    path: PathBuf,
    serving: JoinHandle<()>,
}

#[derive(Clone)]
pub(super) struct ControlHandler {
    pub(super) node: StatusSource,
    pub(super) keepers: Keepers,
    /// Takes the connections for [`DrainCalls`].
    pub(super) drain: UnboundedSender<StdUnixStream>,
}

/// What changes a node while it runs. A node alone has no certificates, shares or members.
#[derive(Clone)]
pub(super) struct Keepers {
    pub(super) certificates: Option<CertificateKeeper>,
    pub(super) shares: Option<Arc<ShareMaker>>,
    pub(super) members: Option<MemberKeeper>,
    pub(super) changes: Option<Arc<ChangeKeeper>>,
    pub(super) begins: Arc<BeginKeeper>,
    pub(super) checker: Arc<ChainChecker>,
    pub(super) actions: Arc<ChainActions>,
    pub(super) reloader: Reloader,
}

impl Keepers {
    pub(super) const fn alone(
        begins: Arc<BeginKeeper>,
        checker: Arc<ChainChecker>,
        actions: Arc<ChainActions>,
        reloader: Reloader,
    ) -> Self {
        Self {
            certificates: None,
            shares: None,
            members: None,
            changes: None,
            begins,
            checker,
            actions,
            reloader,
        }
    }
}

/// The connections of `cosigner drain`, which waits until this is dropped.
pub(super) struct DrainCalls {
    queue: UnboundedReceiver<StdUnixStream>,
    taken: Vec<StdUnixStream>,
}

impl DrainCalls {
    pub(super) fn new() -> (UnboundedSender<StdUnixStream>, Self) {
        let (sender, queue) = unbounded_channel();
        (sender, Self { queue, taken: Vec::new() })
    }

    /// Waits for the first one.
    pub(super) async fn begun(&mut self) {
        match self.queue.recv().await {
            Some(call) => self.taken.push(call),
            // The socket could not be opened.
            None => std::future::pending().await,
        }
    }

    /// Reports that the node has finished what it had begun.
    pub(super) fn finished(&mut self) {
        self.taken.extend(std::iter::from_fn(|| self.queue.try_recv().ok()));
        for call in &mut self.taken {
            // The client may have left.
            let _ = call.write_all(to_line(&ControlReply::Drained).as_ref());
        }
    }
}

impl ControlSocket {
    /// Opens the socket and replaces one that a dead process left behind. Call this on a runtime,
    /// with the home's lock held. Returns `None` on failure, because a node signs without it too.
    pub(super) fn open(home: &Home, handler: ControlHandler) -> Option<Self> {
        let path = home.control_socket();
        match bind(&path) {
            Ok(listener) => {
                let serving = tokio::spawn(serve(listener, handler));
                Some(Self { path, serving })
            }
            Err(why) => {
                let path = path.display();
                warn!(%why, %path,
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
        Err(why) if why.kind() != io::ErrorKind::NotFound => return Err(why),
        _ => {}
    }
    let listener = UnixListener::bind(Near::to(path)?.path())?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn serve(listener: UnixListener, handler: ControlHandler) {
    let (mut callers, mut number) = (JoinSet::new(), 0);
    loop {
        tokio::select! {
            accepted = listener.accept(), if callers.len() < CONNECTIONS => match accepted {
                Ok((stream, _)) => {
                    number += 1;
                    callers.spawn(serve_one(stream, number, handler.clone()));
                }
                Err(why) => {
                    warn!(%why, "cannot accept a connection on the control socket");
                    sleep(PAUSE).await;
                }
            },
            Some(_) = callers.join_next() => {}
        }
    }
}

/// Reads one line and answers with one line.
async fn serve_one(mut stream: UnixStream, number: u64, handler: ControlHandler) {
    let reply = match timeout(PASSING, read_line(&mut stream)).await {
        Ok(Ok(line)) => handler.answer(&line, &mut stream, number).await,
        Ok(Err(why)) => ControlReply::Unfit { why: why.to_string() },
        Err(_) => ControlReply::Unfit { why: format!("no request received within {PASSING:?}") },
    };
    // The client may have left.
    let _ = timeout(PASSING, stream.write_all(to_line(&reply).as_ref())).await;
    if matches!(reply, ControlReply::Draining { .. })
        && let Ok(stream) = stream.into_std()
    {
        // If the node is stopping already, the client sees only the end of the connection.
        let _ = handler.drain.send(stream);
    }
}

/// A request may hold a shard: it is read into one buffer that never grows, and is wiped.
async fn read_line(stream: &mut UnixStream) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut line = Zeroizing::new(Vec::with_capacity(MOST_BYTES));
    loop {
        if let Some(end) = line.iter().position(|byte| *byte == b'\n') {
            line.truncate(end);
            return Ok(line);
        }
        if line.len() >= MOST_BYTES || stream.read_buf(&mut *line).await? == 0 {
            let why = format!("a request must be one line of at most {MOST_BYTES} bytes");
            return Err(io::Error::other(why));
        }
    }
}

impl ControlHandler {
    /// Gives the last reply. Those before it go to the stream.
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
                self.keepers.actions.request(request, &self.node).await
            }
            Ok(ControlRequest::Reloaded) => self.keepers.reloader.outcome(),
            Ok(ControlRequest::Certificate(change)) => match &self.keepers.certificates {
                Some(keeper) => keeper.change(&change).await,
                None => {
                    let why = "this is a standalone signer, so it has no cluster certificate";
                    ControlReply::Unfit { why: why.to_owned() }
                }
            },
            Ok(ControlRequest::Members(change)) => match &self.keepers.members {
                Some(keeper) => keeper.change(change).await,
                None => ControlReply::Unfit {
                    why: "this is a standalone signer, not a member of a cluster".to_owned(),
                },
            },
            Ok(ControlRequest::Change(request)) => match &self.keepers.changes {
                Some(keeper) => keeper.request(request).await,
                None => ControlReply::Unfit {
                    why: "this is a standalone signer, not a member of a cluster".to_owned(),
                },
            },
            Err(why) => ControlReply::Unfit { why: wire_text::unknown_control_request(&why) },
        }
    }

    async fn make_shares(&self, request: ControlRequest, stream: &mut UnixStream) -> ControlReply {
        let Some(maker) = self.keepers.shares.clone() else {
            return ControlReply::Unfit {
                why: "this is a standalone signer, so it has no shares".to_owned(),
            };
        };
        match &request {
            ControlRequest::AdoptShard(shard) => {
                if let Some(Err(why)) =
                    self.node.service.as_ref().map(|it| it.check_unoffered(shard.public_key()))
                {
                    return ControlReply::Unfit { why };
                }
                info!(order = "AdoptShard", chain = %shard.chain(), "new shares requested")
            }
            _ => info!(order = ?request, "new shares requested"),
        }
        let (replies, mut queue) = unbounded_channel();
        // What was begun goes on if the client leaves.
        let reloader = self.keepers.reloader.clone();
        let mut made = tokio::spawn(async move {
            let made = carry_out(request, &maker, &replies).await;
            // Also after a failure: the next attempt may need them.
            for what in reloader.let_others_serve().await {
                let _ = replies.send(ControlReply::Step { what });
            }
            made
        });
        loop {
            tokio::select! {
                biased;
                Some(reply) = queue.recv() => {
                    let _ = timeout(PASSING, stream.write_all(to_line(&reply).as_ref())).await;
                }
                ended = &mut made => return match ended {
                    Ok(Ok(())) => ControlReply::Finished,
                    Ok(Err(why)) => ControlReply::Failed { why },
                    Err(why) => ControlReply::Failed { why: why.to_string() },
                },
            }
        }
    }

    /// Prepares the end of this node. Without `force`, it goes on if the other members cannot do
    /// without it.
    async fn drain(&self, force: bool) -> ControlReply {
        info!(force, "drain requested");
        let node = &self.node;
        let leader = if force {
            node.raft.borrow().as_ref().and_then(|it| it.leadership().borrow().leader)
        } else {
            let why = match node.cluster {
                None => Some(ALONE.to_owned()),
                Some(_) => {
                    node.snapshot_with_findings().await.and_then(|it| obstacle(&node.chains, &it))
                }
            };
            if let Some(why) = why {
                return ControlReply::Failed { why };
            }
            match give_up_leadership(&node.raft).await {
                Ok(leader) => leader,
                Err(why) => return ControlReply::Failed { why: why.to_string() },
            }
        };
        let leader = leader.filter(|leader| *leader != node.me);
        let connections = node.control.connections();
        let is_used = |it: &&Connection| it.state == ConnectionState::Connected;
        let validators = connections.iter().filter(is_used).count();
        ControlReply::Draining { leader: leader.map(MemberId::get), validators }
    }

    async fn transfer_leadership(&self, to: Option<u16>) -> ControlReply {
        let to = match to.map(|to| MemberId::new(to.into())).transpose() {
            Ok(to) => to,
            Err(why) => return ControlReply::Unfit { why: why.to_string() },
        };
        info!(to = to.map(MemberId::get), "leadership transfer requested");
        let raft = self.node.raft.borrow().clone();
        let Some(raft) = raft else {
            let why = "this cosigner does not take part in elections until its state recovery is \
                 complete. See /readyz";
            return ControlReply::Failed { why: why.to_owned() };
        };
        match timeout(ANSWERING, raft.hand_over(to)).await {
            Ok(Ok(leader)) => {
                let term = raft.leadership().borrow().term;
                ControlReply::Leads { member: leader.get(), term }
            }
            Ok(Err(why)) => self.refusal(&why),
            Err(_) => ControlReply::Failed {
                why: format!("the leadership transfer did not finish within {ANSWERING:?}"),
            },
        }
    }

    fn refusal(&self, why: &RaftError) -> ControlReply {
        match why {
            RaftError::NotLeader { leader } => {
                let at = |member: MemberId| {
                    Some(LeaderAt { member: member.get(), address: self.node.address_of(member)? })
                };
                let leader = leader.and_then(at);
                ControlReply::NotLeader { me: self.node.me.get(), leader }
            }
            RaftError::NotAVoter { .. } => ControlReply::Unfit { why: why.to_string() },
            _ => ControlReply::Failed { why: why.to_string() },
        }
    }
}
