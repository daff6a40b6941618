//! Creates the home directories with which a schedule starts, with the product's functions.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{LazyLock, Mutex};

use cosigner::key_share::KeyShare;
use cosigner::types::{ChainId, Cluster, MemberId};
use cosigner::watermark::Record;
use cosigner_daemon::commands::CommandHost;
use cosigner_daemon::raft::{FIRST_GENERATION, create_state};
use cosigner_home::Home;
use cosigner_home::commands::hooks::Hooks;
use cosigner_home::commands::provision::{
    FirstWatermark, NewKey, listed_cosigner, write_one_member, write_standalone_home,
};
use cosigner_home::config::NewChain;
use cosigner_home::failure::Failure;
use cosigner_home::keystore::{Passphrase, StoredKeys};
use cosigner_home::rollback::create_first_watermarks;

use super::image::{Image, recreate, write_private};
use super::keys::{InitialKey, KeyKind, chain, identity, whole_key_file};
use super::machine::{Clock, EPOCH, Machine};
use super::random::Rng;

/// The callbacks of a command line that shows nothing.
pub const HOOKS: &Hooks = &Hooks {
    note: |_| (),
    warn_of_limits: |_| (),
    warn_of_additions: |_, _| (),
    warn_of_activation: |_| (),
    note_recovery_stop: |_, _, _| (),
    warn_of_export: |_, _, _| (),
    open_input: |path| std::fs::File::open(path),
    host: &CommandHost,
    create_raft_state: |store, generation| create_state(store, generation).map_err(Failure::failed),
    first_raft_generation: FIRST_GENERATION,
    // The minimum of Argon2 with four lanes.
    kdf_memory_kib: 32,
};

pub const PASSPHRASE: Passphrase<'static> =
    Passphrase { text: "correct horse", memory_kib: HOOKS.kdf_memory_kib };

const KEY_FILE: &str = "priv_validator_key.json";

/// The images by kind of key, by whether the key is staged, and by member.
type Images = BTreeMap<(KeyKind, bool, MemberId), Image>;

static IMAGES: LazyLock<Mutex<Images>> = LazyLock::new(Mutex::default);

/// The home directory of a member that has never signed. It is created in `scratch` once, and then
/// shared by all schedules.
pub fn first_image(key: &InitialKey, is_staged: bool, me: MemberId, scratch: &Path) -> Image {
    let create = || {
        let rng = Rng::new(me.get().into());
        let machine = Machine::new(scratch, "setup", &Clock::default(), 0, rng);
        let home = Home::on(machine, scratch.join("setup"));
        write_first_home(&home, key, is_staged, me);
        Image::from_directory(home.root())
    };
    IMAGES.lock().unwrap().entry((key.kind, is_staged, me)).or_insert_with(create).clone()
}

fn write_first_home(home: &Home, key: &InitialKey, is_staged: bool, me: MemberId) {
    let public_key = &key.key.public_key;
    let chains: Vec<&ChainId> = (key.cluster.keys().values())
        .filter(|listed| key.is_whole() || listed.verifying_shares.contains_key(&me))
        .map(|listed| &listed.chain)
        .collect();

    if key.cluster.members().len() == 1 {
        recreate(home.root());
        let first = FirstWatermark::never_signed(EPOCH);
        let new_key = NewKey::new(NewChain::split(chain()), public_key.clone(), first);
        write_standalone_home(home, &new_key, HOOKS).unwrap();
        write_private(&home.cosigner_toml(), &[]);
    } else {
        write_empty_member(home, me, &key.cluster);
        let (id, record) = (
            public_key.id(),
            if is_staged { Record::staged(EPOCH) } else { Record::never_signed(EPOCH) },
        );
        create_first_watermarks(home, chains.iter().map(|chain| (*chain, &id, &record))).unwrap();
    }

    let mut settings = home.settings_text().unwrap().to_string();
    for chain in chains {
        settings += &chain_table(chain, key);
        if let Some(share) = key.shares.get(&me) {
            let share = KeyShare::from_bytes(public_key.algorithm(), share).unwrap();
            let keystore = StoredKeys::from_home(home).unwrap().read(None).unwrap();
            keystore.add(&key.cluster, chain, &share).unwrap();
        }
    }
    write_private(&home.cosigner_toml(), settings.as_bytes());
    if key.is_whole() {
        write_private(&home.root().join(KEY_FILE), whole_key_file().as_bytes());
    }
}

/// Replaces a home directory with that of a member that has only the member list.
pub fn write_empty_member(home: &Home, me: MemberId, list: &Cluster) {
    recreate(home.root());
    let cosigner = listed_cosigner(list, me).unwrap();
    write_one_member(home, &cosigner, identity(me), list, HOOKS).unwrap();
    write_minimal_settings(home, me);
}

/// Every start would parse the comments of the product's template.
pub fn write_minimal_settings(home: &Home, me: MemberId) {
    let settings = format!("[node]\nid = {me}\nlisten = \"0.0.0.0:2222\"\n");
    write_private(&home.cosigner_toml(), settings.as_bytes());
}

/// A chain's table in `cosigner.toml`.
pub fn chain_table(chain: &ChainId, key: &InitialKey) -> String {
    let source = if key.is_whole() {
        format!("backend = \"file\", path = \"{KEY_FILE}\"")
    } else {
        "backend = \"threshold\"".to_owned()
    };
    format!("\n[[chain]]\nid = \"{chain}\"\nkey = {{ {source} }}\nraw_bytes = \"sign_bytes\"\n")
}
