//! The protocol of the socket: a request and its replies, each one line of JSON.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::custody::{Change, SecretJson, Shard};
use crate::home::{Home, MemberChange};
use crate::node::begin_keeper::{BeginRequest, Beginning, Withdrawal};
use crate::node::chain_actions::{ChainReply, ChainRequest};
use crate::node::chain_check::{KeyReports, ResumeRequest};
use crate::node::change_keeper::ChangeRequest;
use crate::node::reload::Reload;
use crate::protocol::Certificates;
use crate::rpc::RpcUrls;
use crate::types::{CertificatePin, ChainId, MemberId};

/// Longest request in bytes, with its line end.
pub(super) const MOST_BYTES: usize = 4096;
/// A reply may report on every chain, or on every cosigner.
const MAX_REPLY_BYTES: u64 = 1 << 20;
/// How long the node may take for a request. A change of leader takes a second or two.
pub(super) const ANSWERING: Duration = Duration::from_secs(10);
/// How long a command waits for the reply: longer than the node may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ControlRequest {
    LeaderTransfer {
        /// The new leader; any other member if absent.
        to: Option<u16>,
    },
    Certificate(CertificateChange),
    /// Add members to the list of this one, or remove them.
    Members(MemberChange),
    /// What is proposed once, and approved on each member.
    Change(ChangeRequest),
    /// The old signer of a chain has stopped.
    Begin(BeginRequest),
    /// Resume a suspended key on all its holders.
    Resume(ResumeRequest),
    /// Pause, resume, export or remove a chain on all its holders.
    Chain(ChainRequest),
    /// Make a key with all members. Replies follow until it is there.
    NewKey {
        chain: ChainId,
        threshold: u16,
        /// Ed25519 otherwise.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_bls: bool,
        /// The `rpc` of the new chain on all members.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rpc: Option<RpcUrls>,
    },
    /// Take this member's shard of a key that another program has split. If it is the last one, replies follow until
    /// all members have shares of the key.
    AdoptShard(Shard),
    /// Make new shares of keys with all members. Replies follow until they are in force.
    RenewShares {
        /// The chain; all that have a split key if absent.
        chain: Option<ChainId>,
        /// How many sign from then on; as before if absent.
        threshold: Option<u16>,
        /// Members that have a share from then on, too.
        #[serde(default)]
        with: BTreeSet<MemberId>,
        /// Members that have no share from then on.
        #[serde(default)]
        without: BTreeSet<MemberId>,
    },
    /// Read the home again. A step as the reply says that the process will start anew.
    Reload(Reload),
    /// What has become of that?
    Reloaded,
    /// Transfer leadership, finish, and end the process. The connection stays open until then.
    Drain {
        /// Also if the other members cannot do without this node.
        force: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ControlReply {
    Leads {
        member: u16,
        term: u64,
    },
    /// The certificates, or the members, are as the request wants them.
    #[serde(alias = "certificates")]
    Changed {
        /// Whether they were not before.
        changed: bool,
    },
    /// The change that these members have approved.
    Proposed {
        change: Change,
        by: Vec<MemberId>,
    },
    Beginning(Beginning),
    Withdrawn(Withdrawal),
    Keys(KeyReports),
    Chain(ChainReply),
    /// A step of making shares is done. More replies follow.
    Step {
        what: String,
    },
    /// The shares of a key are made and in force. More replies may follow.
    Shares(MadeShares),
    /// All is done that was asked for.
    Finished,
    /// The node stops. Another reply follows when it has finished.
    Draining {
        leader: Option<u16>,
        /// Connections that validators use; they are closed.
        validators: usize,
    },
    /// The node has finished what it had begun, and its process ends.
    Drained,
    NotLeader {
        me: u16,
        leader: Option<LeaderAt>,
    },
    /// The request is invalid for every node.
    Unfit {
        why: String,
    },
    /// The request failed; a later one may succeed.
    Failed {
        why: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MadeShares {
    pub chain: String,
    /// The validator's public key, in base64.
    pub public_key: String,
    pub threshold: u16,
    pub members: u16,
    pub generation: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaderAt {
    pub member: u16,
    pub address: String,
}

/// A request to the node that runs in a home, and its replies.
#[derive(Debug)]
pub struct NodeCall {
    replies: BufReader<UnixStream>,
}

impl NodeCall {
    pub fn begin(home: &Home, request: &ControlRequest) -> io::Result<Self> {
        let mut stream = UnixStream::connect(Near::to(&home.control_socket())?.path())?;
        stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
        stream.write_all(to_line(request).as_ref())?;
        Ok(Self { replies: BufReader::new(stream) })
    }

    /// Waits for the next reply; `None` if the node has closed the connection.
    /// Fails if nothing comes within `limit`, or it is not a reply.
    pub fn next(&mut self, limit: Duration) -> io::Result<Option<ControlReply>> {
        self.replies.get_ref().set_read_timeout(Some(limit))?;
        let mut line = String::new();
        self.replies.by_ref().take(MAX_REPLY_BYTES).read_line(&mut line)?;
        if line.is_empty() { Ok(None) } else { Ok(Some(serde_json::from_str(&line)?)) }
    }
}

pub fn ask_node(home: &Home, request: &ControlRequest) -> io::Result<ControlReply> {
    let reply = NodeCall::begin(home, request)?.next(REPLY_TIMEOUT)?;
    reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

pub(super) fn to_line(message: &impl Serialize) -> SecretJson {
    SecretJson::of(message, b"\n")
}

/// A short path to a socket, through its opened directory. A socket address holds 107 bytes, and
/// the path of a home can be longer.
pub(super) struct Near {
    path: PathBuf,
    /// Must stay open while the path is used.
    _directory: File,
}

impl Near {
    pub(super) fn to(socket: &Path) -> io::Result<Self> {
        let (Some(directory), Some(name)) = (socket.parent(), socket.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let directory = File::open(directory)?;
        let mut path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        path.push(name);
        Ok(Self { path, _directory: directory })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum CertificateChange {
    Accept {
        member: MemberId,
        certificate: CertificatePin,
    },
    /// Accept a member's unused next certificate no more.
    Cancel {
        member: MemberId,
    },
}

impl CertificateChange {
    /// Makes the change. Returns whether it makes a difference.
    pub fn apply(&self, certificates: &mut Certificates) -> Result<bool, String> {
        let changed = match *self {
            Self::Accept { member, certificate } => certificates.accept(member, certificate),
            Self::Cancel { member } => certificates.cancel(member),
        };
        changed.map_err(|why| why.to_string())
    }
}
