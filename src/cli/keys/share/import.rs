//! `share import`: adds a share from an encrypted file or a Horcrux shard to this cosigner.
//!
//! A share file also carries the member list (`cluster.toml`), and a watermark that may mark the
//! key as staged.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::ArgGroup;
use cosigner_core::added_key::{KeyOrigin, was_used};
use cosigner_engine::custody::{Shard, SigningHistory};
use cosigner_home::config::{parse_cluster, with_first_id, with_required_settings, with_rpc};
use cosigner_home::keystore::{MAX_SHARE_FILE_BYTES, ShareHead, open_share, read_head};
use cosigner_home::{Home, InitialWatermark, KnownMembers};

use super::horcrux::{self, Program};
use super::{PassphraseArgs, share_file_failure};
use crate::cli::address::chain_id;
use crate::cli::common::shared_key::KeyUses;
use crate::cli::common::values::{now, parse_height};
use crate::cli::common::{files, network};
use crate::cli::keys::add_chain::{Addition, Change, LockedHome, already_added, write_all};
use crate::cli::keys::live_import::{NewChainKey, RunningMember, report_import};
use crate::cli::keys::origin::OriginArgs;
use crate::cli::provision::ChainOptions;
use crate::cli::state::describe_hrs;
use crate::cli::{Failure, Outcome};
use crate::key_share::KeyShare;
use crate::types::{ChainId, Cluster, ClusterKey, Height, MemberId};
use crate::watermark::{Record, Stored, peek};

/// Import this cosigner's shares from `split-key --members`, Horcrux or `share export`
///
/// Run this on every cosigner with its own file, which may hold many keys. All cosigners
/// must be online. After the last import, the cluster reshares the key, so the files no longer
/// match the active shares. It also adds the chain and its nodes to each configuration. The
/// cosigners restart one at a time, and other chains keep signing.
///
/// Stop the cosigner first if the file comes from `cosigner share export`, or if `cosigner
/// split-key` split a key that the cluster already has. In the second case, stop each cosigner in
/// turn and import its file.
#[derive(Debug, clap::Args)]
// A share file carries its own nodes and prefix.
#[command(group = ArgGroup::new("for_shards").args(["validators", "bech32_prefix"]).multiple(true).requires("from"))]
#[command(after_help = "\
Examples:
  cosigner share import --home /var/lib/cosigner cosigner-1.share
  cosigner share import cosigner-1.share --passphrase-file /run/passphrase
  cosigner share import --from horcrux cosmoshub-4_shard.json --chain-id cosmoshub-4 --threshold 2 \\
      --state-later --validator tcp://10.0.0.1:26659 --rpc http://10.0.0.2:26657
  cosigner share import --from horcrux /root/.horcrux --threshold 2 --state-later

--validator and --bech32-prefix need --from, because a share file carries these settings.

Delete the .share files once all cosigners have imported them. Keep Horcrux's shards until the
cutover has succeeded.")]
pub(in crate::cli) struct Args {
    /// The share file (cosigner-N.share for cosigner N). With `--from`, a shard or a directory of
    /// shards
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Sign only above this height, which the chain must not have reached yet. Required for a file
    /// from `share export` if this home directory has no watermark for the chain
    #[arg(long, value_name = "H", group = "floor", value_parser = parse_height)]
    state_height: Option<Height>,
    /// Import another signer's shard. Unless you use --state-later, first stop and disable that
    /// signer on all machines
    #[arg(long, value_name = "PROGRAM", requires_all = ["threshold", "floor"])]
    from: Option<Program>,
    /// With `--from`, the chain that the key signs for [default: all shards in the directory]
    #[arg(long, value_name = "CHAIN", requires = "from", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// With `--from`, the threshold of the shards
    #[arg(long, value_name = "T", requires = "from")]
    threshold: Option<u16>,
    /// With `--from`, the old signer's state file, copied after its last signature; may be
    /// repeated. The highest state across all cosigners is used
    #[arg(long = "state-file", value_name = "FILE", group = "floor", requires = "from")]
    state_files: Vec<PathBuf>,
    /// With `--from`, stage the key while the old signer keeps running. Nothing is signed until
    /// `cosigner begin`
    #[arg(long, group = "floor", requires = "from")]
    state_later: bool,
    #[command(flatten)]
    options: ChainOptions,
    #[command(flatten)]
    origin: OriginArgs,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let watermark_from_flags = args.state_height.map(|height| Record::floor(height, now()));
    // clap ensures that `--from` comes with `--threshold`.
    if let (Some(Program::Horcrux), Some(threshold)) = (args.from, args.threshold) {
        let watermark_from_flags =
            watermark_from_flags.or_else(|| args.state_later.then(|| Record::staged(now())));
        let state_files = &args.state_files;
        return horcrux::Import {
            path: &args.file,
            chain: args.chain_id.as_ref(),
            threshold,
            state_files,
            watermark_from_flags,
            options: &args.options,
            origin: args.origin.get(),
        }
        .run(home);
    }

    match RunningMember::from_home(home)? {
        Some(running) => import_while_running(home, &running, args, watermark_from_flags.as_ref()),
        None => import_while_stopped(home, args, watermark_from_flags.as_ref()),
    }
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
    args: &Args,
    watermark_from_flags: Option<&Record>,
    check: impl Fn(&ShareHead) -> Result<(), Failure>,
) -> Result<OpenedShareFile, Failure> {
    let file = read(&args.file)?;
    let refused = |error| share_file_failure(&args.file, &error);
    // Check the unauthenticated header first, so that a wrong file fails before the passphrase
    // prompt.
    check(&read_head(&file).map_err(refused)?)?;
    let passphrase = args.passphrase.read_existing()?;
    let (head, contents) = open_share(&file, &passphrase).map_err(refused)?;
    check(&head)?;

    let inconsistent = |problem| {
        Failure::refused(format!(
            "{}: {problem}. The file was written by another program or by a newer release of \
             `cosigner`",
            args.file.display()
        ))
    };
    let list_text = contents.first().map(|first| first.list.clone()).unwrap_or_default();
    let list = parse_cluster(&list_text, &args.file)?;
    if list.members_hash() != head.members || list.serial() != head.serial {
        return Err(inconsistent("its member list does not match its header"));
    }
    if contents.len() > 1 && (watermark_from_flags.is_some() || args.options.rpc()?.is_some()) {
        return Err(Failure::usage(format!(
            "{} has several keys, so --state-height and --rpc do not apply",
            args.file.display()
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
        check_not_below_file(&args.file, watermark_from_flags, initial_watermark.as_ref())?;

        network::warn_of_limits(&key.chain);
        // A file from `share export` carries a cosigner's settings. Leave those unchanged, because
        // they must match the settings of the other cosigners.
        let mut settings = content.settings.clone();
        if initial_watermark.is_some() {
            settings = with_required_settings(&settings, &key.chain)?;
        }
        if let Some(urls) = args.options.rpc()? {
            settings = with_rpc(&settings, &key.chain, &urls)?;
        }
        shares.push(OpenedShare { key, share, settings, initial_watermark });
    }
    Ok(OpenedShareFile { head, list, list_text, shares })
}

fn check_not_below_file(
    file: &Path,
    given: Option<&Record>,
    in_file: Option<&Record>,
) -> Result<(), Failure> {
    match given.and_then(Record::hrs).zip(in_file.and_then(Record::hrs)) {
        Some((given, in_file)) if in_file > given => Err(Failure::refused(format!(
            "--state-height is below the watermark in {} ({given} is below {in_file}). Use a height \
             that the chain has not reached",
            file.display()
        ))),
        _ => Ok(()),
    }
}

fn import_while_running(
    home: &Home,
    running: &RunningMember<'_>,
    args: &Args,
    watermark_from_flags: Option<&Record>,
) -> Result<Outcome, Failure> {
    let KnownMembers { me, cluster, .. } = &running.known;
    let file = args.file.display();
    let check = |head: &ShareHead| check_member(cluster, *me, head, &args.file);
    let OpenedShareFile { head, shares, .. } = open(args, watermark_from_flags, check)?;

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
        let first = watermark_from_flags.unwrap_or(in_file);
        let was_dropped = existing_key.is_none()
            && peek(&home.watermarks(), chain, &public_key.id())
                .is_ok_and(|stored| was_used(&stored));
        if was_dropped && !first.is_staged() && head.serial <= cluster.serial() {
            return Err(Failure::refused(format!(
                "{file} is older than this cosigner's member list, and the cluster has had the key of \
                 chain {chain} before. Create the file again from the current cluster.toml"
            )));
        }

        let past = Some(SigningHistory::from_record(first));
        let shard = Shard::new(chain, *me, threshold.t(), public_key, share, past);
        imports
            .push((NewChainKey { chain, public_key, first: Some(first), tables: settings }, shard));
    }

    let next_steps =
        "Now delete all copies of the share files, and run `cosigner backup` on each cosigner.\n";
    report_import(running.submit(imports, args.origin.get())?, next_steps)
}

fn import_while_stopped(
    home: &Home,
    args: &Args,
    watermark_from_flags: Option<&Record>,
) -> Result<Outcome, Failure> {
    let locked = LockedHome::lock(home.root())?;
    let check = |head: &ShareHead| check_member(&locked.list, locked.me, head, &args.file);
    let mut file = open(args, watermark_from_flags, check)?;

    // Check all shares before the first write.
    for share in file.shares.iter().filter(|share| locked.serves(&share.key.chain)) {
        let ClusterKey { chain, public_key, .. } = &share.key;
        let first = watermark_from_flags.or(share.initial_watermark.as_ref());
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
    let origin = args.origin.get();
    file.shares.retain(|share| !locked.serves(&share.key.chain));
    for share in &file.shares {
        plan(&locked, &file, share, watermark_from_flags, origin)?;
    }
    let added = file.shares.iter().map(|share| (&share.key.chain, &share.key.public_key));
    KeyUses::from_list(&locked.list).warn_of_additions(added);
    drop(locked);
    if file.shares.is_empty() {
        return report_import((Outcome::Unchanged, Vec::new()), "");
    }

    // Each addition builds on the files that the previous one has written.
    let mut text = String::new();
    for share in &file.shares {
        let locked = LockedHome::lock(home.root())?;
        write_all(&[plan(&locked, &file, share, watermark_from_flags, origin)?])?;
        let ClusterKey { chain, public_key, .. } = &share.key;
        let watermark =
            describe_hrs(peek(&home.watermarks(), chain, &public_key.id())?.record.hrs());
        text += &format!(
            "Added chain {chain} with the share of cosigner {}: {watermark}\n",
            file.head.member
        );
    }
    Outcome::Changed.report(&format!(
        "{text}Next:  cosigner config check --home {}\n\
         Then start the cosigner, and delete the share file once it is running.\n\
         If other cosigners do not have the chain yet, stop each in turn and import its share.\n",
        home.root().display()
    ))
}

fn plan<'h>(
    locked: &'h LockedHome,
    file: &OpenedShareFile,
    OpenedShare { key, share, settings, initial_watermark }: &OpenedShare,
    watermark_from_flags: Option<&Record>,
    origin: Option<KeyOrigin>,
) -> Result<Change<'h>, Failure> {
    let floor = match (watermark_from_flags, initial_watermark) {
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

    let share =
        KeyShare::from_bytes(share.algorithm(), &share.to_bytes()).map_err(Failure::refused)?;
    // An exported share has no watermark, and its tables already show whether its chain was renamed.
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

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let file = files::open(path).map_err(Failure::could_not("read", path))?;
    let mut content = Vec::new();
    // Read at most one byte more than a valid file has. An oversized file then fails its checksum.
    let limit = u64::try_from(MAX_SHARE_FILE_BYTES).unwrap_or(u64::MAX).saturating_add(1);
    file.take(limit).read_to_end(&mut content).map_err(Failure::could_not("read", path))?;
    Ok(content)
}
