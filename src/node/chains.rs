//! Prepares the loaded chains for signing: starts the threads of their keys and watermarks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;

use super::chain_check::WatchedChain;
use super::clock::now;
use super::error::NodeError;
use super::event;
use super::key_threads::KeyThread;
use super::writers::{Writer, WriterHandle};
use crate::config::{Bech32Prefix, GiveUp, KeySource};
use crate::history::{Event, History};
use crate::home::{LoadedChain, LoadedKey};
use crate::ops::SharedDurations;
use crate::privval::{Dialect, VoteEncoding};
use crate::rollback::Watermarks;
use crate::signing::{ChainKey, ChainKeyError, Snapshot, Starting, WholeKeyInfo};
use crate::types::{ChainId, Cluster, Hrs, MemberId, PublicKey, Threshold};
use crate::watermark::file_name;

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
    pub(super) watched: Arc<WatchedChain>,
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
    /// A second handle to each writer, by the name of its file.
    pub(super) handles: BTreeMap<String, WriterHandle>,
}

impl ChainParts {
    pub(super) fn new(history: History) -> Self {
        Self { history, ..Self::default() }
    }

    /// Starts the threads of a chain's watermark and whole key. `cluster` is `None` for a node alone.
    pub(super) fn add(
        &mut self,
        me: MemberId,
        cluster: Option<&Cluster>,
        chain: ChainId,
        loaded: LoadedChain,
        watermarks: &Watermarks,
        events: &UnboundedSender<event::Event>,
    ) -> Result<(), NodeError> {
        let LoadedChain { settings, public_key, key, watermark } = loaded;
        let name = file_name(&chain, &public_key.id());
        let (file, record, receipt) = watermarks.open(&chain, public_key.id(), watermark)?;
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
            watched: WatchedChain::new(&settings, &public_key)
                .map_err(|why| NodeError::System(std::io::Error::other(why)))?,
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
        let writer = Writer::start(chain.clone(), file, events.clone(), observe);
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
