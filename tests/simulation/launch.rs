//! Starts a cosigner from its home directory. The steps are the product's functions, which
//! `cosigner_daemon::start` connects to threads and sockets instead.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cosigner::frost::HedgeSecret;
use cosigner::types::{ChainId, PublicKey};
use cosigner::watermark::{Record, Tag, file_name};
use cosigner_core::provenance::Hold;
use cosigner_daemon::parts::{
    KeeperStorage, RunningHome, ServedKey, StartedDisk, StartedMember, WriteQueue, chain_key,
    first_generations_input,
};
use cosigner_engine::protocol::SettledSignature;
use cosigner_engine::signing::{
    Engine, InitialChainState, Input, KeyFault, Replica, Signatures, Start,
};
use cosigner_home::Home;
use cosigner_home::backend::{Permit, WholeKey};
use cosigner_home::config::Overrides;
use cosigner_home::directory::HomeLock;
use cosigner_home::failure::Failure;
use cosigner_home::load::{Loaded, LoadedChain, LoadedKey, load};
use cosigner_home::rollback::{BootRecordWriter, MemberStart};
use cosigner_home::settings::SettingsFile;

use super::disk_threads::{DiskThreads, Writer};
use super::keys::chain;
use super::random::Rng;

/// The parts of a process that has started.
pub struct Launched {
    pub engine: Engine<Rng>,
    pub disk: DiskThreads,
    /// `None` for a standalone signer.
    pub running_home: Option<RunningHome>,
    pub served: BTreeMap<ChainId, ServedKey>,
    pub replica: Arc<Mutex<Option<SettledSignature>>>,
    pub start: Start,
    /// The watermark of each served chain, if it could be read.
    pub records: BTreeMap<ChainId, Option<Record>>,
    /// The first inputs for the engine.
    pub inputs: Vec<Input>,
    pub locks: Locks,
}

/// What a process keeps only for its locks.
pub struct Locks {
    _home: HomeLock,
    _whole_keys: Vec<Box<dyn WholeKey>>,
    _standalone_boot_record: Option<BootRecordWriter>,
}

pub fn launch(
    home: &Home,
    mut rng: Rng,
    now: Instant,
    give_up_after: Option<Duration>,
) -> Result<Launched, Failure> {
    let Loaded { settings, membership, mut chains, lock, .. } = load(home, &Overrides::default())?;

    let replica = Arc::new(Mutex::new(None::<SettledSignature>));
    let read = Arc::clone(&replica);
    let read: Replica =
        Box::new(move |id, _, _| read.lock().unwrap().clone().filter(|_| id == chain()));

    let (disk, mut member) = match membership.zip(settings.node.as_ref()) {
        Some((membership, own)) => {
            let judged = MemberStart::judge(home, own, &membership, &chains)?;
            let (disk, member) = StartedDisk::for_member(home, own, membership, judged, read)?;
            (disk, Some(member))
        }
        None => (StartedDisk::for_standalone(home, &mut chains, read)?, None),
    };
    let StartedDisk { mut options, watermarks, mut boot_record, boot_record_places } = disk;
    let (me, start) = (options.me, options.start);
    let cluster = member.as_ref().map(|member| member.setup.cluster.borrow().clone());

    let (mut writers, mut whole_keys, mut inputs) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut served = BTreeMap::new();
    for (chain, LoadedChain { settings, public_key, key, watermark }) in chains {
        let (file, record, receipt) = watermarks.open(&chain, public_key.id(), watermark)?;
        let (handle, queue) = WriteQueue::new(chain.clone(), file);
        let (name, slot_receiver) = (file_name(&chain, &public_key.id()), handle.clone());
        boot_record.add_writer(name.clone(), |slot| slot_receiver.attach_boot_record_slot(slot));
        writers.insert(chain.clone(), Writer::new(name, handle, queue, receipt.as_ref()));
        let (id, encodings) = (public_key.id(), (settings.dialect, settings.vote_encoding));
        served.insert(chain, ServedKey { id, encodings, lacks_required_rpc: false });

        let (key, whole) =
            chain_key(me, cluster.as_deref(), &settings, &public_key, limited(key)).unwrap();
        let key = Arc::new(key);
        whole_keys.extend(whole);
        if let Some(member) = &mut member {
            inputs.extend(first_generations_input(me, &key, &mut member.shares).unwrap());
        }

        let (height_jump, hold) = (settings.height_jump, Hold::default());
        let state = InitialChainState { key, record, receipt, height_jump, hold };
        options.chains.push((state, give_up_after));
    }

    let running_home = member.as_ref().map(|member| RunningHome {
        home: home.clone(),
        settings: SettingsFile::new(home),
        cipher: member.shares.cipher.clone(),
        watermarks: watermarks.clone(),
        newly_held: Arc::default(),
    });

    let is_waiting = boot_record.waiting_tag().is_some();
    let (keeper, standalone_boot_record) = match member {
        Some(StartedMember { setup, incarnation_store, .. }) => {
            let home = home.clone();
            let mut keeper =
                KeeperStorage { home, setup, incarnation_store, boot_record, watermarks };
            keeper.start(&start).map_err(Failure::failed)?;
            (Some(keeper), None)
        }
        None => {
            boot_record.begin(&Tag::STANDALONE, 0).map_err(Failure::failed)?;
            (None, Some(boot_record))
        }
    };
    boot_record_places.save(home);

    let states = options.chains.iter().map(|(state, _)| state);
    let records = states.map(|state| (state.key.chain.clone(), state.record.clone())).collect();

    options.hedge = HedgeSecret::random(&mut rng).unwrap();
    options.session_base = rng.next();
    let boot_record_dir: PathBuf = boot_record_places.current.unwrap();
    Ok(Launched {
        engine: Engine::new(options, rng, now, home.now()),
        disk: DiskThreads::new(writers, keeper, boot_record_dir, &start, is_waiting),
        running_home,
        served,
        replica,
        start,
        records,
        inputs,
        locks: Locks {
            _home: lock,
            _whole_keys: whole_keys,
            _standalone_boot_record: standalone_boot_record,
        },
    })
}

/// A key file with the message limit of a KMS, so that some vote extensions are too long.
struct LimitedKey(Box<dyn WholeKey>);

fn limited(key: LoadedKey) -> LoadedKey {
    match key {
        LoadedKey::Whole { key, approvals, setup } => {
            LoadedKey::Whole { key: Box::new(LimitedKey(key)), approvals, setup }
        }
        share => share,
    }
}

impl WholeKey for LimitedKey {
    fn public_key(&self) -> &PublicKey {
        self.0.public_key()
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        self.0.sign(permit)
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        self.0.health()
    }

    fn message_limit(&self) -> Option<usize> {
        Some(4096)
    }
}
