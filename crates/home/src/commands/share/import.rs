//! Imports an encrypted share file, into a running or a stopped cosigner.
//!
//! A share file also carries the member list (`cluster.toml`), and a watermark that may mark the
//! key as staged.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use std::io::Read as _;
use std::path::Path;

use cosigner_core::added_key::{KeyOrigin, was_used};
use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{ChainId, Cluster, ClusterKey, Hrs, MemberId};
use cosigner_core::watermark::{Record, Stored, peek};
use cosigner_engine::chain::RpcUrls;
use cosigner_engine::custody::{Shard, SigningHistory};
use zeroize::Zeroizing;

use super::{KeyImport, NewChainKey, RunningMember, share_file_failure};
use crate::addition::InitialWatermark;
use crate::commands::add_chain::{Addition, Change, LockedHome, already_added, write_all};
use crate::commands::hooks::{Hooks, ReadPassphrase};
use crate::config::{parse_cluster, with_first_id, with_required_settings, with_rpc};
use crate::directory::Home;
use crate::failure::Failure;
use crate::keystore::{MAX_SHARE_FILE_BYTES, Passphrase, ShareHead, open_share, read_head};
use crate::load::KnownMembers;
use crate::settings::AddedChain;

/// A share file, and what the operator has said about it.
pub struct ShareImport<'a> {
    pub file: &'a Path,
    pub passphrase: ReadPassphrase<'a>,
    /// The watermark that replaces the one in the file.
    pub watermark: Option<&'a Record>,
    /// Returns the RPC URLs that replace the ones in the file.
    pub rpc: &'a dyn Fn() -> Result<Option<RpcUrls>, Failure>,
    /// Verifies the IDs that were typed when the keys were split.
    pub check_chains: &'a dyn Fn(&[AddedChain]) -> Result<(), Failure>,
    pub hooks: &'a Hooks,
}

/// A share that was added to a stopped cosigner.
pub struct ImportedShare {
    pub chain: ChainId,
    pub member: MemberId,
    pub watermark: Option<Hrs>,
}

/// The decrypted and validated contents of a share file.
struct OpenedShareFile {
    head: ShareHead,
    list: Cluster,
    list_text: String,
    shares: Vec<OpenedShare>,
}

struct OpenedShare {
    key: ClusterKey,
    share: KeyShare,
    settings: String,
    /// The initial watermark. Files from `share export` have none.
    initial_watermark: Option<Record>,
}

/// Decrypts and validates the share file. `check` verifies that the file is meant for this home
/// directory.
fn open(
    import: &ShareImport<'_>,
    check: impl Fn(&ShareHead) -> Result<(), Failure>,
) -> Result<OpenedShareFile, Failure> {
    let file = read(import.file, import.hooks)?;
    let refused = |error| share_file_failure(import.file, &error);
    // Check the unauthenticated header first, so that a wrong file fails before the passphrase
    // prompt.
    check(&read_head(&file).map_err(refused)?)?;
    let text = &(import.passphrase)()?;
    let passphrase = Passphrase { text, memory_kib: import.hooks.kdf_memory_kib };
    #[expect(clippy::disallowed_methods, reason = "secret exit: an import")]
    let (head, contents) = open_share(&file, passphrase).map_err(refused)?;
    check(&head)?;

    let inconsistent = |problem| {
        Failure::refused(format!(
            "{}: {problem}. The file was written by another program or by a newer release of \
             `cosigner`",
            import.file.display()
        ))
    };
    let list_text = contents.first().map(|first| first.list.clone()).unwrap_or_default();
    let list = parse_cluster(&list_text, import.file)?;
    if list.members_hash() != head.members || list.serial() != head.serial {
        return Err(inconsistent("its member list does not match its header"));
    }
    if contents.len() > 1 && (import.watermark.is_some() || (import.rpc)()?.is_some()) {
        return Err(Failure::usage(format!(
            "{} has several keys, so --state-height and --rpc do not apply",
            import.file.display()
        )));
    }

    let mut shares = Vec::with_capacity(contents.len());
    for content in &contents {
        // The header names the first chain, and each further one is named by its watermark.
        let stored = Stored::from_bytes(&content.floor);
        let chain = stored
            .as_ref()
            .filter(|_| !shares.is_empty())
            .map_or(&head.chain, |stored| &stored.chain);
        let key = list.keys().get(chain).cloned();
        let key = key.ok_or_else(|| inconsistent("its member list does not include its chain"))?;
        let share = KeyShare::from_bytes(key.public_key.algorithm(), &content.share)
            .map_err(|_| inconsistent("its share is invalid"))?;

        let is_for_key =
            |stored: &Stored| stored.chain == key.chain && stored.key == key.public_key.id();
        let initial_watermark = stored.filter(is_for_key).map(|stored| stored.record);
        if initial_watermark.is_none() && (!content.floor.is_empty() || contents.len() > 1) {
            return Err(inconsistent("its watermark does not match its chain and key"));
        }
        check_not_below_file(import.file, import.watermark, initial_watermark.as_ref())?;

        (import.hooks.warn_of_limits)(&key.chain);
        // A file from `share export` carries a cosigner's settings. Leave those unchanged, because
        // they must match the settings of the other cosigners.
        let mut settings = content.settings.clone();
        if initial_watermark.is_some() {
            settings = with_required_settings(&settings, &key.chain)?;
        }
        if let Some(urls) = (import.rpc)()? {
            settings = with_rpc(&settings, &key.chain, &urls)?;
        }
        shares.push(OpenedShare { key, share, settings, initial_watermark });
    }

    // The chain of an exported share is one that its cluster already has.
    let typed = shares.iter().filter_map(|share| {
        let is_staged = share.initial_watermark.as_ref()?.is_staged();
        Some(AddedChain::from_tables(&share.key.chain, &share.settings, is_staged))
    });
    (import.check_chains)(&typed.collect::<Vec<_>>())?;

    Ok(OpenedShareFile { head, list, list_text, shares })
}

fn check_not_below_file(
    file: &Path,
    given: Option<&Record>,
    in_file: Option<&Record>,
) -> Result<(), Failure> {
    match given.and_then(Record::hrs).zip(in_file.and_then(Record::hrs)) {
        Some((given, in_file)) if in_file > given => Err(Failure::refused(format!(
            "--state-height is below the watermark in {} ({given} is below {in_file}). Use a \
             height that the chain has not reached",
            file.display()
        ))),
        _ => Ok(()),
    }
}

/// Opens the file, and returns its keys for a running cosigner.
pub fn read_for_running(
    running: &RunningMember<'_>,
    import: &ShareImport<'_>,
) -> Result<Vec<KeyImport>, Failure> {
    let home = running.home();
    let KnownMembers { me, cluster, .. } = &running.known;
    let file = import.file.display();
    let check = |head: &ShareHead| check_member(cluster, *me, head, import.file);
    let OpenedShareFile { head, shares, .. } = open(import, check)?;

    let mut imports = Vec::new();
    for OpenedShare { key, share, settings, initial_watermark } in &shares {
        let ClusterKey { chain, public_key, .. } = key;
        let existing_key = cluster.keys().get(chain);
        // A reshare may have changed the threshold since this file was imported.
        let is_new_split = existing_key.is_some_and(|existing| {
            existing.public_key == *public_key
                && existing.threshold != key.threshold
                && head.serial > cluster.serial()
        });
        // A running cosigner cannot import a file from `share export`, which has no watermark, or a
        // new split of an existing key with a different threshold.
        let (Some(in_file), Some(threshold), false) =
            (initial_watermark, key.threshold, is_new_split)
        else {
            return Err(Failure::refused(format!(
                "{file} is for a key that the cluster already has. Stop this cosigner, then import \
                 the file"
            )));
        };

        // I2: the cluster has had this key before, and the file is no newer than the member list.
        // Its state may therefore be below what the cluster has signed.
        let first = import.watermark.unwrap_or(in_file);
        let was_dropped = existing_key.is_none()
            && peek(&home.watermarks(), chain, &public_key.id())
                .is_ok_and(|stored| was_used(&stored));
        if was_dropped && !first.is_staged() && head.serial <= cluster.serial() {
            return Err(Failure::refused(format!(
                "{file} is older than this cosigner's member list, and the cluster has had the key \
                 of chain {chain} before. Create the file again from the current cluster.toml"
            )));
        }

        let past = Some(SigningHistory::from_record(first));
        #[expect(clippy::disallowed_methods, reason = "secret exit: a live import")]
        let shard = Shard::new(chain, *me, threshold.t(), public_key, share, past);
        let key = NewChainKey {
            chain: chain.clone(),
            public_key: public_key.clone(),
            first: Some(first.clone()),
            tables: Zeroizing::new(settings.clone()),
        };
        imports.push(KeyImport { key, shard });
    }

    Ok(imports)
}

/// Adds the file's keys to a stopped cosigner. Returns the shares that it did not have yet.
pub fn import_while_stopped(
    home: &Home,
    import: &ShareImport<'_>,
    origin: Option<KeyOrigin>,
) -> Result<Vec<ImportedShare>, Failure> {
    let locked = LockedHome::lock(home.clone())?;
    let check = |head: &ShareHead| check_member(&locked.list, locked.me, head, import.file);
    let mut file = open(import, check)?;

    // Check all shares before the first write.
    for share in file.shares.iter().filter(|share| locked.serves(&share.key.chain)) {
        let ClusterKey { chain, public_key, .. } = &share.key;
        let first = import.watermark.or(share.initial_watermark.as_ref());
        // A chain that is already served is accepted only as a repetition of the same import.
        let is_repeated = |stored: Stored| {
            first.is_none_or(|first| {
                SigningHistory::from_record(first).is_repeated_by(&stored.record)
            })
        };
        // A file with a newer list is a new split of the key.
        if file.head.serial > locked.list.serial()
            || !peek(&home.watermarks(), chain, &public_key.id()).is_ok_and(is_repeated)
        {
            return Err(already_added(locked.root(), chain));
        }
    }

    file.shares.retain(|share| !locked.serves(&share.key.chain));
    for share in &file.shares {
        plan(&locked, &file, share, import.watermark, origin)?;
    }
    let added = file.shares.iter().map(|share| (&share.key.chain, &share.key.public_key));
    (import.hooks.warn_of_additions)(&locked.list, &Vec::from_iter(added));
    drop(locked);

    // Each addition builds on the files that the previous one has written.
    let mut imported = Vec::new();
    for share in &file.shares {
        let locked = LockedHome::lock(home.clone())?;
        write_all(&[plan(&locked, &file, share, import.watermark, origin)?], import.hooks)?;
        let ClusterKey { chain, public_key, .. } = &share.key;
        let watermark = peek(&home.watermarks(), chain, &public_key.id())?.record.hrs();
        imported.push(ImportedShare { chain: chain.clone(), member: file.head.member, watermark });
    }
    Ok(imported)
}

fn plan<'h>(
    locked: &'h LockedHome,
    file: &OpenedShareFile,
    OpenedShare { key, share, settings, initial_watermark }: &OpenedShare,
    given: Option<&Record>,
    origin: Option<KeyOrigin>,
) -> Result<Change<'h>, Failure> {
    let floor = match (given, initial_watermark) {
        // A single cosigner must not activate a staged key by itself.
        (Some(_), Some(in_file)) if in_file.is_staged() => {
            return Err(Failure::usage(
                "this key is staged, so leave out --state-height. Pass the height to `cosigner \
                 begin` instead",
            ));
        }
        (Some(given), _) => InitialWatermark::Given(given.clone()),
        (None, Some(in_file)) => InitialWatermark::Initial(in_file.clone()),
        (None, None) => InitialWatermark::Unknown,
    };

    let share = share.duplicate();
    // An exported share has no watermark, and its tables show whether its chain was renamed.
    let new_tables = with_first_id(settings, &key.chain, &key.public_key, &locked.list)?;
    let settings = if initial_watermark.is_some() { new_tables.as_str() } else { settings };

    let OpenedShareFile { list, list_text, .. } = file;
    locked.plan(Addition {
        chain: &key.chain,
        list,
        list_text,
        settings,
        share: Some(share),
        floor,
        origin,
    })
}

/// Checks that the file is meant for this cosigner and this cluster.
fn check_member(
    list: &Cluster,
    me: MemberId,
    head: &ShareHead,
    path: &Path,
) -> Result<(), Failure> {
    let path = path.display();
    if head.members != list.members_hash() {
        return Err(Failure::refused(format!(
            "{path}: this file is for a different cluster. Its cosigners or their certificates do \
             not match this home directory"
        )));
    }
    if head.member != me {
        return Err(Failure::refused(format!(
            "{path}: this share belongs to cosigner {}, but this is cosigner {me}. Import \
             cosigner-{me}.share here, and import this file on its own cosigner",
            head.member,
        )));
    }
    Ok(())
}

fn read(path: &Path, hooks: &Hooks) -> Result<Vec<u8>, Failure> {
    let file = (hooks.open_input)(path).map_err(Failure::could_not("read", path))?;
    let mut content = Vec::new();
    // Read at most one byte more than a valid file has. An oversized file then fails its checksum.
    let limit = u64::try_from(MAX_SHARE_FILE_BYTES).unwrap_or(u64::MAX).saturating_add(1);
    file.take(limit).read_to_end(&mut content).map_err(Failure::could_not("read", path))?;
    Ok(content)
}
