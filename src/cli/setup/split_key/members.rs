//! `split-key --members`: adds chains to a cluster whose home directories are on other machines,
//! by writing an encrypted share file for each cosigner.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;

use cosigner_home::config::{ConfigError, parse_cluster, render_cluster};
use cosigner_home::failure::{Exit, Failure};
use cosigner_home::keystore::{
    MAX_SHARE_FILE_BYTES, ShareContent, ShareHead, open_share, seal_share,
};
use cosigner_home::read_cluster;
use zeroize::Zeroizing;

use super::report::tolerance;
use super::{Args, KeyInput, checked_threshold, read_key, split_and_test};
use crate::cli::Outcome;
use crate::cli::common::network::{delete_key_file_step, key_file_at_cutover};
use crate::cli::common::shared_key::KeyUses;
use crate::cli::keys::add_chain::{already_added, extended};
use crate::cli::provision::{
    NewKey, StagedOutput, already_set_up, begin_step, check_absent, key_heading, next_steps,
    stop_step, write_file,
};
use crate::fs::{read_up_to, shell_quote};
use crate::types::{ChainId, Cluster, MemberId, Threshold};
use crate::watermark::{FileError, Stored};

pub(super) fn run(args: &Args, sources: &[KeyInput<'_>], list: &Path) -> Result<Outcome, Failure> {
    let mut warnings = Vec::new();
    let current = read_cluster(list).map_err(|error| member_list_failure(list, &error))?;
    let members: BTreeSet<MemberId> = current.members().keys().copied().collect();
    let n = members.len();
    let threshold = checked_threshold(args, n, &format!("in a cluster of {n} cosigners"))?;

    let (mut keys, mut seeds) = (Vec::new(), Vec::with_capacity(sources.len()));
    for source in sources {
        let (key, seed) = read_key(*source, &mut warnings)?;
        check_distinct(&keys, &key)?;
        warnings.extend(conflict_warning(&current, &source.chain.chain_id));
        keys.push(key);
        seeds.push(seed);
    }

    let names: Vec<String> = members.iter().map(|&id| share_file_name(id)).collect();
    if let Err(exists) = check_absent(names.iter().map(|name| args.out.join(name)), "--out") {
        let is_repeated = args.passphrase.read_existing().is_ok_and(|passphrase| {
            members
                .iter()
                .all(|id| has_file(&args.out, (&current, *id), (&keys, threshold), &passphrase))
        });
        return if is_repeated { already_set_up(&args.out) } else { Err(exists) };
    }
    if let Some(key) = keys.iter().find(|key| is_listed(&current, key, threshold)) {
        return Err(already_added(list, &key.args.chain_id));
    }
    crate::cli::warn(&warnings);
    KeyUses::from_list(&current)
        .warn_of_additions(keys.iter().map(|key| (&key.args.chain_id, &key.public_key)));

    // Prompt now, because testing the signing sets can take several seconds.
    let passphrase = args.passphrase.read_new().map_err(|failure| match failure.exit {
        // The passphrase file is accessible to other users.
        Exit::Refused => Failure::failed(failure.message),
        _ => failure,
    })?;

    let mut next = current;
    let mut files: BTreeMap<MemberId, Vec<ShareContent>> = BTreeMap::new();
    for (key, seed) in keys.iter().zip(&seeds) {
        let (listed, shares) = split_and_test(key, seed, threshold, &members)?;
        next = extended(&next, listed)?;

        let chain = key.args.chain_id.clone();
        let floor = Stored { chain, key: key.public_key.id(), seq: 0, record: key.record.clone() }
            .to_bytes()
            .map_err(|fault| Failure::failed(FileError { path: args.out.clone(), fault }))?;
        for (member, share) in shares {
            // Preallocate, because reallocation would leave unwiped copies of the shares.
            files.entry(member).or_insert_with(|| Vec::with_capacity(keys.len())).push(
                ShareContent {
                    share: share.to_bytes(),
                    floor: floor.clone(),
                    list: String::new(),
                    settings: key.settings().render().to_string(),
                },
            );
        }
    }

    let out = StagedOutput::create(&args.out)?;
    for (&member, contents) in &mut files {
        let Some((first, key)) = contents.first_mut().zip(keys.first()) else { continue };
        first.list = render_cluster(&next);
        let chain = key.args.chain_id.clone();
        let head = ShareHead { member, members: next.members_hash(), serial: next.serial(), chain };
        let file = seal_share(&head, contents, &passphrase)
            .map_err(|error| Failure::failed(format!("{}: {error}", args.out.display())))?;
        write_file(&out.unfinished.join(share_file_name(member)), file)?;
    }
    out.finish(&names)?;

    let headings: String = keys.iter().map(|key| key_heading(key, true)).collect();
    let threshold = format!("threshold   {}\n", tolerance(threshold));
    Outcome::Changed.report(&(headings + &threshold + &report(args, &next, &keys)))
}

fn is_listed(list: &Cluster, key: &NewKey<'_>, threshold: Threshold) -> bool {
    let listed = list.keys().get(&key.args.chain_id);
    listed.is_some_and(|listed| {
        listed.public_key == key.public_key && listed.threshold == Some(threshold)
    })
}

fn check_distinct(earlier: &[NewKey<'_>], key: &NewKey<'_>) -> Result<(), Failure> {
    let chain = &key.args.chain_id;
    if earlier.iter().any(|other| other.args.chain_id == *chain) {
        return Err(Failure::usage(format!("--keys: chain {chain} is listed twice")));
    }
    Ok(())
}

/// Whether an earlier run has written a member's file, with these keys, states and settings.
fn has_file(
    out: &Path,
    (current, member): (&Cluster, MemberId),
    (keys, threshold): (&[NewKey<'_>], Threshold),
    passphrase: &Zeroizing<String>,
) -> bool {
    let path = out.join(share_file_name(member));
    let file = File::open(&path).and_then(|file| read_up_to(file, MAX_SHARE_FILE_BYTES));
    let opened = file.ok().flatten().and_then(|file| open_share(&file, passphrase).ok());
    let Some((head, contents)) = opened else { return false };
    let list = contents.first().and_then(|first| parse_cluster(&first.list, &path).ok());

    let matches = |(key, content): (&NewKey<'_>, &ShareContent)| {
        let is_same_state = |Stored { record, .. }| {
            (record.state(), record.mark()) == (key.record.state(), key.record.mark())
        };
        list.as_ref().is_some_and(|list| is_listed(list, key, threshold))
            && content.settings == *key.settings().render()
            && Stored::from_bytes(&content.floor).is_some_and(is_same_state)
    };
    (head.member, head.members, contents.len()) == (member, current.members_hash(), keys.len())
        && keys.iter().zip(&contents).all(matches)
}

/// Returns a warning if the member list already has the chain.
fn conflict_warning(list: &Cluster, chain: &ChainId) -> Option<String> {
    list.keys().contains_key(chain).then(|| {
        format!(
            "chain {chain} has a different key or threshold in this member list. Before you \
             import the share files, remove it from all cosigners with `cosigner chain remove \
             --chain-id {}`",
            shell_quote(chain)
        )
    })
}

/// Explains why `--members` cannot be read. If the path is a directory or is not named
/// cluster.toml, saying so is clearer than the parse error.
fn member_list_failure(path: &Path, error: &ConfigError) -> Failure {
    let has_expected_name = path.ends_with("cluster.toml");
    let problem = match error {
        _ if path.is_dir() => "is a directory".to_owned(),
        ConfigError::Missing { .. } if !has_expected_name => "not found".to_owned(),
        ConfigError::Text { line, message, .. } if !has_expected_name => {
            format!("not a member list (line {line}: {message})")
        }
        _ => return Failure::usage(format!("--members: {error}")),
    };
    Failure::usage(format!(
        "--members {}: {problem}. Pass the cluster.toml from any cosigner's home directory",
        path.display()
    ))
}

fn share_file_name(member: MemberId) -> String {
    format!("cosigner-{member}.share")
}

fn report(args: &Args, list: &Cluster, keys: &[NewKey<'_>]) -> String {
    let mut text = String::new();
    for member in list.members().values() {
        let file = args.out.join(share_file_name(member.id));
        text += &format!("cosigner {:<2} {}  for {}\n", member.id, file.display(), member.address);
    }

    // The steps for a staged key include the cutover.
    let Some(key) = keys.iter().find(|key| key.record.is_staged()).or(keys.first()) else {
        return text;
    };
    let since = match key.record.mark() {
        Some(_) => {
            "anything above the state that you provided, delete these files and split the key \
             again with its current state file"
        }
        None => {
            "anything for this chain, delete these files and split the key again with its state \
             file"
        }
    };
    let validators = if keys.iter().any(|key| key.args.options.validators.is_empty()) {
        "\nThen add a [[validator]] table to its cosigner.toml, as the comment at the end of \
             that file shows, and run `cosigner reload`."
    } else {
        ""
    };
    let out = args.out.display();
    let t = args.threshold;
    let chains: Vec<&ChainId> = keys.iter().map(|key| &key.args.chain_id).collect();

    text.push_str(&next_steps(&[
        stop_step(key, format!(
            "Stop the node that has used this key, and keep it stopped until step 3. If it uses a \
             remote signer, stop that signer permanently. If the validator has signed {since}."
        )),
        format!(
            "Copy each file to its cosigner's machine, and import it while the cosigners are \
             running:\n  \
             cosigner share import --home /var/lib/cosigner cosigner-N.share{validators}"
        ),
        format!(
            "{}{}Set priv_validator_laddr in the node's config.toml, and start the node.",
            begin_step(key),
            key_file_at_cutover(&chains)
        ),
        format!(
            "Delete every copy of {out}/cosigner-*.share. With the passphrase, any {t} of them \
             reveal the key."
        ),
        delete_key_file_step(&chains),
    ]));
    text.push_str("Then run `cosigner backup` on each cosigner.\n");
    text
}
