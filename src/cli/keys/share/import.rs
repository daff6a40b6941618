//! `share import`: adds a share from an encrypted file or a Horcrux shard to this cosigner.
//!
//! A share file also carries the member list (`cluster.toml`), whose version number is its
//! *serial*. Its watermark may mark the key as *staged*, so that it signs nothing until `cosigner
//! begin`.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use super::horcrux::{self, Program};
use super::{PassphraseArgs, share_file_failure};
use crate::cli::Outcome;
use crate::cli::address::chain_id;
use crate::cli::common::files;
use crate::cli::common::rpc::NewChainRpc;
use crate::cli::common::values::{now, parse_height};
use crate::cli::keys::add_chain::{Addition, LockedHome, already_added, write_all};
use crate::cli::keys::live_import::{NewChainKey, RunningMember, report_import};
use crate::cli::state::describe_hrs;
use crate::cli::{Failure, common::network};
use crate::config::{parse_cluster, with_required_settings, with_rpc};
use crate::custody::SigningHistory;
use crate::home::{Home, InitialWatermark, KnownMembers};
use crate::key_share::KeyShare;
use crate::keystore::{MAX_SHARE_FILE_BYTES, ShareContent, ShareHead, open_share, read_head};
use crate::node::Shard;
use crate::types::{ChainId, Cluster, ClusterKey, Height, KeyId, MemberId};
use crate::watermark::{Record, Stored, peek};

/// Import this cosigner's share from `split-key --members`, Horcrux or `share export`
///
/// Run this on every cosigner with its own file, as the user that runs the cosigner. All cosigners
/// must be online. After the last import, the cluster reshares the key, so the files no longer
/// match the active shares. It also adds the chain and its nodes to each configuration. The
/// cosigners restart one at a time, and other chains keep signing.
///
/// Stop the cosigner first if the file comes from `cosigner share export`, or if `cosigner
/// split-key` split a key that the cluster already has. In the second case, stop each cosigner in
/// turn and import its file.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner share import --home /var/lib/cosigner cosigner-1.share
  cosigner share import cosigner-1.share --passphrase-file /run/passphrase
  cosigner share import --from horcrux cosmoshub-4_shard.json --chain-id cosmoshub-4 --threshold 2 --state-later

Delete the files once all cosigners have imported their shares.")]
pub(in crate::cli) struct Args {
    /// The share file (cosigner-N.share for cosigner N)
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Sign only above this height, which the chain must not have reached yet. Required for a file
    /// from `share export` if this home directory has no watermark for the chain
    #[arg(long, value_name = "H", group = "floor", value_parser = parse_height)]
    state_height: Option<Height>,
    /// Import another signer's shard. Unless you use --state-later, first stop and disable that
    /// signer on all machines
    #[arg(long, value_name = "PROGRAM", requires_all = ["chain_id", "threshold", "floor"])]
    from: Option<Program>,
    /// With `--from`, the chain that the key signs for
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
    rpc: NewChainRpc,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let watermark_from_flags = args.state_height.map(|height| Record::floor(height, now()));
    // clap ensures that `--from` comes with `--chain-id` and `--threshold`.
    if let (Some(Program::Horcrux), Some(chain), Some(threshold)) =
        (args.from, &args.chain_id, args.threshold)
    {
        let watermark_from_flags =
            watermark_from_flags.or_else(|| args.state_later.then(|| Record::staged(now())));
        let file = &args.file;
        let state_files = &args.state_files;
        return horcrux::Import {
            file,
            chain,
            threshold,
            state_files,
            watermark_from_flags,
            rpc: args.rpc.urls()?,
        }
        .run(home);
    }

    match RunningMember::from_home(home)? {
        Some(running) => import_while_running(&running, args, watermark_from_flags),
        None => import_while_stopped(home, args, watermark_from_flags),
    }
}

/// The decrypted and validated contents of a share file.
struct OpenedShareFile {
    head: ShareHead,
    content: ShareContent,
    list: Cluster,
    key: ClusterKey,
    share: KeyShare,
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
    let (head, mut content) = open_share(&file, &passphrase).map_err(refused)?;
    check(&head)?;

    let inconsistent = |problem| {
        Failure::refused(format!(
            "{}: {problem}. The file was written by another program or by a newer release of \
             `cosigner`",
            args.file.display()
        ))
    };
    let list = parse_cluster(&content.list, &args.file)?;
    if list.members_hash() != head.members || list.serial() != head.serial {
        return Err(inconsistent("its member list does not match its header"));
    }
    let key = list.keys().get(&head.chain).cloned();
    let key = key.ok_or_else(|| inconsistent("its member list does not include its chain"))?;
    let share = KeyShare::from_bytes(key.public_key.algorithm(), &content.share)
        .map_err(|_| inconsistent("its share is invalid"))?;
    let initial_watermark = parse_watermark(&head, &key.public_key.id(), &content.floor)
        .ok_or_else(|| inconsistent("its watermark does not match its chain and key"))?;

    if let (Some(watermark_from_flags), Some(in_file)) = (
        watermark_from_flags.and_then(Record::hrs),
        initial_watermark.as_ref().and_then(Record::hrs),
    ) && in_file > watermark_from_flags
    {
        return Err(Failure::refused(format!(
            "--state-height is below the watermark in {} ({watermark_from_flags} is below {in_file}). Use a \
             height that the chain has not reached",
            args.file.display()
        )));
    }

    network::warn_of_limits(&head.chain);
    // A file from `share export` carries a cosigner's settings. Leave those unchanged, because they
    // must match the settings of the other cosigners.
    if initial_watermark.is_some() {
        content.settings = with_required_settings(&content.settings, &head.chain);
    }
    if let Some(urls) = args.rpc.urls()? {
        content.settings = with_rpc(&content.settings, &head.chain, &urls);
    }
    Ok(OpenedShareFile { head, content, list, key, share, initial_watermark })
}

fn import_while_running(
    running: &RunningMember<'_>,
    args: &Args,
    watermark_from_flags: Option<Record>,
) -> Result<Outcome, Failure> {
    let KnownMembers { me, cluster, .. } = &running.known;
    let file = args.file.display();
    let OpenedShareFile { head, content, key, share, initial_watermark, .. } =
        open(args, watermark_from_flags.as_ref(), |head| {
            check_member(cluster, *me, head, &args.file)
        })?;

    let chain = &head.chain;
    let existing_key = cluster.keys().get(&head.chain);
    let changes_threshold = existing_key.is_some_and(|existing_key| {
        existing_key.public_key == key.public_key && existing_key.threshold != key.threshold
    });
    // A running cosigner cannot import a file from `share export`, which has no watermark, or a new
    // split of an existing key with a different threshold.
    let (Some(initial_watermark), Some(threshold), false) =
        (initial_watermark, key.threshold, changes_threshold)
    else {
        return Err(Failure::refused(format!(
            "{file} is for a key that the cluster already has. Stop this cosigner, then import the \
             file"
        )));
    };

    // I2: a file this old may predate a period in which the cluster served the chain and then
    // removed it. Its watermark would then be stale.
    if existing_key.is_none() && head.serial <= cluster.serial() {
        return Err(Failure::refused(format!(
            "{file} was created for membership version {}, but this home directory has version \
             {}. Create the file again from the current cluster.toml",
            head.serial,
            cluster.serial()
        )));
    }

    let initial_watermark = watermark_from_flags.unwrap_or(initial_watermark);
    let public_key = &key.public_key;
    let shard = Shard::new(
        chain,
        *me,
        threshold.t(),
        public_key,
        &share,
        Some(SigningHistory::from_record(&initial_watermark)),
    );
    let new = NewChainKey {
        chain,
        public_key,
        first: Some(&initial_watermark),
        tables: Some(&content.settings),
    };
    let next_steps =
        "Now delete all copies of the share files, and run `cosigner backup` on each cosigner.\n";
    report_import(running.submit(&new, shard)?, next_steps)
}

fn import_while_stopped(
    home: &Home,
    args: &Args,
    watermark_from_flags: Option<Record>,
) -> Result<Outcome, Failure> {
    let locked = LockedHome::lock(home.root())?;
    let check = |head: &ShareHead| {
        check_member(&locked.list, locked.me, head, &args.file)?;
        if locked.serves(&head.chain) {
            Err(already_added(locked.root(), &head.chain))
        } else {
            Ok(())
        }
    };
    let OpenedShareFile { head, content, list, key, share, initial_watermark } =
        open(args, watermark_from_flags.as_ref(), check)?;

    // A single cosigner must not activate a staged key by itself.
    if watermark_from_flags.is_some() && initial_watermark.as_ref().is_some_and(Record::is_staged) {
        return Err(Failure::usage(
            "this key is staged, so leave out --state-height. Pass the height to `cosigner begin` \
             instead",
        ));
    }

    let floor = watermark_from_flags
        .map(InitialWatermark::Given)
        .or(initial_watermark.map(InitialWatermark::Initial))
        .unwrap_or(InitialWatermark::Unknown);
    let change = locked.plan(Addition {
        chain: &head.chain,
        list: &list,
        list_text: &content.list,
        settings: &content.settings,
        share: Some(share),
        floor,
    })?;
    write_all(&[change])?;

    let watermark = peek(&home.watermarks(), &head.chain, &key.public_key.id())?.record.hrs();
    Outcome::Changed.report(&report(home, &head, &describe_hrs(watermark)))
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

/// Parses the watermark of a share file. Returns `Some(None)` if the file has none, and `None` if
/// it is invalid or belongs to another chain or key.
fn parse_watermark(head: &ShareHead, key: &KeyId, bytes: &[u8]) -> Option<Option<Record>> {
    if bytes.is_empty() {
        return Some(None);
    }
    let stored = Stored::from_bytes(bytes)?;
    (stored.chain == head.chain && stored.key == *key).then_some(Some(stored.record))
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let file = files::open(path).map_err(Failure::could_not("read", path))?;
    let mut content = Vec::new();
    // Read at most one byte more than a valid file has. An oversized file then fails its checksum.
    let limit = u64::try_from(MAX_SHARE_FILE_BYTES).unwrap_or(u64::MAX).saturating_add(1);
    file.take(limit).read_to_end(&mut content).map_err(Failure::could_not("read", path))?;
    Ok(content)
}

fn report(home: &Home, head: &ShareHead, watermark: &str) -> String {
    let ShareHead { member, chain, .. } = head;
    format!(
        "Added chain {chain} with the share of cosigner {member}: {watermark}\n\
         Next:  cosigner config check --home {home}\n\
         Then start the cosigner, and delete the share file once it is running.\n\
         If other cosigners do not have the chain yet, stop each in turn and import its share.\n",
        home = home.root().display()
    )
}
