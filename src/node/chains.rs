//! Prepares the loaded chains for signing: starts the threads of their keys and watermarks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;

use super::block_check::BlockCheck;
use super::clock::{now, wall};
use super::error::NodeError;
use super::event;
use super::key_threads::KeyThread;
use super::writers::{Held, Writer, WriterHandle};
use crate::config::{Bech32Prefix, GiveUp, KeySource};
use crate::history::{Event, History};
use crate::home::{LoadedChain, LoadedKey, LoadedWatermark};
use crate::ops::SharedDurations;
use crate::privval::{Dialect, VoteEncoding};
use crate::signing::{ChainKey, ChainKeyError, Snapshot, Start, Starting, WholeKeyInfo};
use crate::types::{ChainId, Cluster, Hrs, MemberId, PublicKey, Threshold};
use crate::watermark::{FileError, ReadFile, Record, WatermarkFile, Watermarked, file_name};

/// What `/status` and the validators' connections need to know about a chain's key.
#[derive(Clone)]
pub(super) struct KeyFacts {
    pub(super) public_key: PublicKey,
    /// How many shares or approvals a signature needed at the start, and of how many members.
    pub(super) first_threshold: Threshold,
    /// The backend, as named in `cosigner.toml`.
    pub(super) backend: &'static str,
    pub(super) is_whole: bool,
    pub(super) dialect: Dialect,
    pub(super) vote_encoding: VoteEncoding,
    /// The prefix of its bech32 addresses.
    pub(super) prefix: Bech32Prefix,
    /// How long its watermark writes took.
    pub(super) writes: SharedDurations,
    /// The settings that all members should have alike.
    pub(super) settings: BTreeMap<String, String>,
    /// `None` without `rpc`.
    pub(super) block_check: Option<BlockCheck>,
}

impl KeyFacts {
    /// How many shares or approvals a signature needs now, and of how many members.
    pub(super) fn threshold(&self, chain: &ChainId, snapshot: &Snapshot) -> Threshold {
        let now = snapshot.chains.get(chain).and_then(|chain| chain.threshold);
        now.unwrap_or(self.first_threshold)
    }
}

/// The parts of all chains, grouped by the thread that takes them.
#[derive(Default)]
pub(super) struct ChainParts {
    pub(super) facts: BTreeMap<ChainId, KeyFacts>,
    pub(super) writers: BTreeMap<ChainId, Writer>,
    pub(super) keys: BTreeMap<ChainId, KeyThread>,
    pub(super) starting: Vec<(Starting, Option<Duration>)>,
    pub(super) history: History,
    /// Whether this start asks the other members what was signed.
    is_recovering: bool,
    /// A second handle to each writer, by the name of its file.
    pub(super) handles: BTreeMap<String, WriterHandle>,
}

/// I8: what is signed from now on must count as later than every copy of the file, or the boot record would prove such a copy.
fn begin(
    file: ReadFile,
    may_be_older: bool,
) -> Result<(WatermarkFile, Record, Watermarked), FileError> {
    if may_be_older { file.begin_after(wall()) } else { file.begin() }
}

impl ChainParts {
    pub(super) fn new(history: History, start: &Start) -> Self {
        let is_recovering = matches!(start, Start::StateRecovery(_));
        Self { history, is_recovering, ..Self::default() }
    }

    /// Starts the threads of a chain's watermark and whole key. `cluster` is `None` for a node alone.
    pub(super) fn add(
        &mut self,
        me: MemberId,
        cluster: Option<&Cluster>,
        chain: ChainId,
        loaded: LoadedChain,
        watermarks: &Path,
        events: &UnboundedSender<event::Event>,
    ) -> Result<(), NodeError> {
        let LoadedChain { settings, public_key, key, watermark } = loaded;
        // A damaged or missing watermark gets its record from state recovery (I2): until then
        // nothing is signed.
        let name = file_name(&chain, &public_key.id());
        let (held, record, receipt) = match watermark {
            LoadedWatermark::Whole(file) => {
                let (file, record, receipt) = begin(file, cluster.is_none() || self.is_recovering)?;
                (Held::Whole(Box::new(file)), Some(record), Some(receipt))
            }
            LoadedWatermark::Damaged { best, repair } => (Held::Damaged(repair), best, None),
            LoadedWatermark::Absent => {
                let (dir, chain, key) = (watermarks.to_owned(), chain.clone(), public_key.id());
                (Held::Absent { dir, chain, key }, None, None)
            }
        };
        // A share stays with the engine. A whole key gets a thread, because its calls can block.
        let key = match key {
            LoadedKey::Share(share) => {
                let listed = cluster.and_then(|cluster| cluster.keys().get(&chain));
                let listed = listed.ok_or_else(|| ChainKeyError::Whole(chain.clone()))?;
                ChainKey::new(me, listed, share.key_hash, share.share)?
            }
            LoadedKey::Whole { key, approvals, setup } => {
                let members = match cluster {
                    Some(cluster) => cluster.members().keys().copied().collect(),
                    None => BTreeSet::from([me]),
                };
                let (chain, message_limit) = (chain.clone(), key.message_limit());
                let info = WholeKeyInfo {
                    chain: chain.clone(),
                    public_key: public_key.clone(),
                    approvals,
                    setup,
                    members,
                    message_limit,
                };
                let thread = KeyThread::start(chain.clone(), key, events.clone());
                self.keys.insert(chain, thread.map_err(NodeError::System)?);
                ChainKey::whole(info)?
            }
        };
        let key = key.with_dialect(settings.dialect).with_vote_encoding(settings.vote_encoding);
        let backend = match &settings.key {
            KeySource::Threshold => "threshold",
            KeySource::Whole(source) => source.name(),
        };
        // What is shown in `/status`.
        let writes = SharedDurations::default();
        let facts = KeyFacts {
            settings: settings.alike_on_all(),
            block_check: settings.rpc.map(|rpc| BlockCheck::new(chain.clone(), &public_key, rpc)),
            public_key,
            first_threshold: key.threshold,
            backend,
            is_whole: key.is_whole(),
            dialect: key.dialect,
            vote_encoding: key.vote_encoding,
            prefix: settings.bech32_prefix,
            writes: writes.clone(),
        };
        self.facts.insert(chain.clone(), facts);
        // What the engine starts with.
        let give_up_after = match settings.give_up_after {
            GiveUp::After(limit) => Some(limit),
            GiveUp::Never => None,
        };
        let height_jump = settings.height_jump;
        let starting = Starting { key: Arc::new(key), record, receipt, height_jump };
        self.starting.push((starting, give_up_after));
        // Start the writer. The engine hands it each record before a share may leave (I3).
        let observe = observe(self.history.clone(), chain.clone(), writes);
        let writer = Writer::start(chain.clone(), held, events.clone(), observe);
        let writer = writer.map_err(NodeError::System)?;
        self.handles.insert(name, writer.handle());
        self.writers.insert(chain, writer);
        Ok(())
    }
}

/// Counts and remembers the writes of a chain's watermark.
fn observe(
    history: History,
    chain: ChainId,
    writes: SharedDurations,
) -> impl Fn(Option<Hrs>, Duration) {
    move |hrs, took| {
        writes.observe(took);
        if let Some(hrs) = hrs {
            history.add(&chain, &Event::of_write(hrs, took, now()));
        }
    }
}
