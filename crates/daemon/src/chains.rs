//! Prepares the loaded chains for signing: starts the threads of their keys and watermarks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::privval::{Dialect, VoteEncoding};
use cosigner_core::types::{ChainId, Cluster, MemberId, PublicKey, Threshold};
use cosigner_core::watermark::{Record, file_name};
use cosigner_engine::chain::RpcUrls;
use cosigner_engine::history::{History, HistoryEvent};
use cosigner_engine::signing::{
    ChainKey, ChainKeyError, InitialChainState, Snapshot, WholeKeyInfo,
};
use cosigner_home::Home;
use cosigner_home::backend::WholeKey;
use cosigner_home::config::{Bech32Prefix, ChainSettings, GiveUp, KeySource};
use cosigner_home::load::{LoadedChain, LoadedKey};
use cosigner_home::rollback::Watermarks;
use cosigner_monitor::SharedDurations;
use cosigner_net::rpc::ChainReader;
use tokio::sync::mpsc::UnboundedSender;

use crate::chain_check::{RPC_RETRY_TIMEOUT, WatchedChain};
use crate::clock::now;
use crate::error::DaemonError;
use crate::runtime::event;
use crate::runtime::key_threads::KeyThread;
use crate::runtime::writers::{Writer, WriterHandle};
use crate::shares::maker::ServedKey;

/// What `/status` and the node connections need to know about a chain's key.
#[derive(Clone)]
pub(crate) struct KeyFacts {
    pub(crate) public_key: PublicKey,
    /// The threshold when this process started. A reshare may have changed it since.
    pub(crate) initial_threshold: Threshold,
    /// The backend, as named in `cosigner.toml`.
    pub(crate) backend: &'static str,
    pub(crate) is_whole: bool,
    pub(crate) dialect: Dialect,
    pub(crate) vote_encoding: VoteEncoding,
    /// The prefix of its bech32 addresses.
    pub(crate) prefix: Bech32Prefix,
    pub(crate) rpc: Option<RpcUrls>,
    /// How long its watermark writes took.
    pub(crate) writes: SharedDurations,
    /// The settings that should match on all cosigners.
    pub(crate) settings: BTreeMap<String, String>,
    /// The search of the chain for votes from another signer.
    pub(crate) watched: Arc<WatchedChain>,
}

impl KeyFacts {
    /// The current threshold.
    pub(crate) fn threshold(&self, chain: &ChainId, snapshot: &Snapshot) -> Threshold {
        let current = snapshot.chains.get(chain).and_then(|chain| chain.threshold);
        current.unwrap_or(self.initial_threshold)
    }

    pub(crate) fn served(&self) -> ServedKey {
        let (id, encodings) = (self.public_key.id(), (self.dialect, self.vote_encoding));
        ServedKey { id, encodings, lacks_required_rpc: self.watched.lacks_required_rpc() }
    }
}

/// The parts of all chains, grouped by the thread that takes them.
pub(crate) struct ChainParts {
    home: Home,
    pub(crate) facts: BTreeMap<ChainId, KeyFacts>,
    pub(crate) writers: BTreeMap<ChainId, Writer>,
    pub(crate) keys: BTreeMap<ChainId, KeyThread>,
    /// Each chain's initial state for the engine, with its `give_up_after` setting.
    pub(crate) starting: Vec<(InitialChainState, Option<Duration>)>,
    history: History,
    /// A second handle to each writer, by the name of its file.
    pub(crate) handles: BTreeMap<String, WriterHandle>,
}

impl ChainParts {
    pub(crate) fn new(home: &Home, history: History) -> Self {
        Self {
            home: home.clone(),
            facts: BTreeMap::new(),
            writers: BTreeMap::new(),
            keys: BTreeMap::new(),
            starting: Vec::new(),
            history,
            handles: BTreeMap::new(),
        }
    }

    /// Starts the threads of a chain's watermark and whole key. `cluster` is `None` for a
    /// standalone signer.
    pub(crate) fn add(
        &mut self,
        me: MemberId,
        cluster: Option<&Cluster>,
        chain: ChainId,
        loaded: LoadedChain,
        watermarks: &Watermarks,
        events: &UnboundedSender<event::EngineEvent>,
    ) -> Result<(), DaemonError> {
        let LoadedChain { settings, public_key, key, watermark } = loaded;
        let name = file_name(&chain, &public_key.id());
        let (file, record, receipt) = watermarks.open(&chain, public_key.id(), watermark)?;

        // A share stays with the engine. A whole key gets a thread, because its calls can block.
        let (key, whole) = chain_key(me, cluster, &settings, &public_key, key)?;
        if let Some(whole) = whole {
            let thread = KeyThread::start(chain.clone(), whole, events.clone());
            self.keys.insert(chain.clone(), thread.map_err(DaemonError::System)?);
        }

        let backend = match &settings.key {
            KeySource::Threshold => "threshold",
            KeySource::Whole(source) => source.name(),
        };
        let writes = SharedDurations::default();
        let failed = |reason: String| DaemonError::System(std::io::Error::other(reason));
        let reader = |urls| ChainReader::new(urls, RPC_RETRY_TIMEOUT, &chain, &public_key);
        let reader = settings.rpc.as_ref().map(reader).transpose().map_err(failed)?;
        let (stored, home, history) = (record.as_ref(), &self.home, &self.history);
        let watched =
            WatchedChain::new(reader, &settings, &public_key, stored, home, history, events)
                .map_err(failed)?;
        let facts = KeyFacts {
            settings: settings.cluster_wide_settings(),
            watched: Arc::clone(&watched),
            public_key,
            initial_threshold: key.threshold,
            backend,
            is_whole: key.is_whole(),
            dialect: key.dialect,
            vote_encoding: key.vote_encoding,
            prefix: settings.bech32_prefix,
            rpc: settings.rpc,
            writes: writes.clone(),
        };
        self.facts.insert(chain.clone(), facts);

        let give_up_after = match settings.give_up_after {
            GiveUp::After(limit) => Some(limit),
            GiveUp::Never => None,
        };
        let height_jump = settings.height_jump;
        let hold = watched.hold();
        let starting = InitialChainState { key: Arc::new(key), record, receipt, height_jump, hold };
        self.starting.push((starting, give_up_after));

        // Start the writer. The engine hands it each record before a share may leave (I3).
        let observe = write_observer(self.history.clone(), chain.clone(), writes, watched);
        let writer = Writer::start(chain.clone(), file, events.clone(), observe);
        let writer = writer.map_err(DaemonError::System)?;
        self.handles.insert(name, writer.handle.clone());
        self.writers.insert(chain, writer);
        Ok(())
    }
}

/// The key as the engine knows it. A whole key's backend is returned separately.
pub fn chain_key(
    me: MemberId,
    cluster: Option<&Cluster>,
    settings: &ChainSettings,
    public_key: &PublicKey,
    key: LoadedKey,
) -> Result<(ChainKey, Option<Box<dyn WholeKey>>), ChainKeyError> {
    let chain = settings.id.clone();
    let (key, whole) = match key {
        LoadedKey::Share(share) => {
            let cluster_key = cluster.and_then(|cluster| cluster.keys().get(&chain));
            let cluster_key = cluster_key.ok_or(ChainKeyError::Whole(chain))?;
            (ChainKey::new(me, cluster_key, share.key_hash, share.share)?, None)
        }
        LoadedKey::Whole { key, approvals, setup } => {
            let members = match cluster {
                Some(cluster) => cluster.members().keys().copied().collect(),
                None => BTreeSet::from([me]),
            };
            let (public_key, message_limit) = (public_key.clone(), key.message_limit());
            let info = WholeKeyInfo { chain, public_key, approvals, setup, members, message_limit };
            (ChainKey::whole(info)?, Some(key))
        }
    };
    Ok((key.with_dialect(settings.dialect).with_vote_encoding(settings.vote_encoding), whole))
}

/// Returns a callback that records each watermark write in the metrics and the history, and
/// shows it to the chain check.
fn write_observer(
    history: History,
    chain: ChainId,
    writes: SharedDurations,
    watched: Arc<WatchedChain>,
) -> impl Fn(&Record, Duration) {
    move |record, duration| {
        writes.observe(duration);
        watched.note_record(record);
        if let Some(hrs) = record.hrs() {
            history.add(&chain, &HistoryEvent::from_write(hrs, duration, now()));
        }
    }
}
