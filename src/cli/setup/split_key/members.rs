//! `split-key --members`: adds a chain to a cluster whose home directories are on other machines,
//! by writing an encrypted share file for each cosigner.

use std::collections::BTreeSet;
use std::path::Path;

use super::report::tolerance;
use super::{Args, checked_threshold, read_key, split_and_test};
use crate::backend::ConsensusKeys;
use crate::cli::common::failure::{Exit, Failure};
use crate::cli::common::network::keep_key_file_step;
use crate::cli::keys::add_chain::{already_added, extended};
use crate::cli::provision::{
    NewKey, StagedOutput, begin_step, check_absent, key_heading, next_steps, stop_step, write_file,
};
use crate::config::{ConfigError, render_cluster};
use crate::home::read_cluster;
use crate::keystore::{ShareContent, ShareHead, seal_share};
use crate::types::{ChainId, Cluster, MemberId, PublicKey};
use crate::watermark::{FileError, Stored};

pub(super) fn run(args: &Args, list: &Path) -> Result<String, Failure> {
    let mut warnings = Vec::new();
    let current = read_cluster(list).map_err(|error| member_list_failure(list, &error))?;
    let members: BTreeSet<MemberId> = current.members().keys().copied().collect();
    let n = members.len();
    let threshold = checked_threshold(args, n, &format!("in a cluster of {n} cosigners"))?;
    let names: Vec<String> = members.iter().map(|&id| share_file_name(id)).collect();
    check_absent(names.iter().map(|name| args.out.join(name)), "--out")?;

    let (key, seed) = read_key(args, &mut warnings)?;
    let chain = &args.chain.chain_id;
    if let Some(listed) = current.keys().get(chain)
        && listed.public_key == key.public_key
        && listed.threshold == Some(threshold)
    {
        return Err(already_added(list, chain));
    }
    warnings.extend(conflict_warning(&current, chain, &key.public_key));
    crate::cli::warn(&warnings);

    // Prompt now, because testing the signing sets can take several seconds.
    let passphrase = args.passphrase.read_new().map_err(|failure| match failure.exit {
        // The passphrase file is accessible to other users.
        Exit::Refused => Failure::failed(failure.message),
        _ => failure,
    })?;
    let (listed, shares) = split_and_test(&key, &seed, threshold, &members)?;

    let next = extended(&current, listed)?;
    let id = key.public_key.id();
    let record = key.record.clone();
    let floor = Stored { chain: chain.clone(), key: id, seq: 0, record }
        .to_bytes()
        .map_err(|fault| Failure::failed(FileError { path: args.out.clone(), fault }))?;

    let out = StagedOutput::create(&args.out)?;
    for (&member, share) in &shares {
        let content = ShareContent {
            share: share.to_bytes(),
            floor: floor.clone(),
            list: render_cluster(&next),
            settings: key.settings().render().to_string(),
        };
        let members = next.members_hash();
        let serial = next.serial();
        let head = ShareHead { member, members, serial, chain: chain.clone() };
        let file = seal_share(&head, &content, &passphrase)
            .map_err(|error| Failure::failed(format!("{}: {error}", args.out.display())))?;
        write_file(&out.unfinished.join(share_file_name(member)), file)?;
    }
    out.finish(&names)?;

    let threshold = format!("threshold   {}\n", tolerance(threshold));
    Ok(key_heading(&key, true) + &threshold + &report(args, &next, &key))
}

/// Returns a warning if the member list has a conflicting chain. Every cosigner must remove that
/// chain before it can import its share.
fn conflict_warning(list: &Cluster, chain: &ChainId, key: &PublicKey) -> Option<String> {
    let keys = list.keys().iter().map(|(chain, listed)| (chain, &listed.public_key));
    let keys = ConsensusKeys::new(keys);
    let (conflicting, reason) = match keys.chain_of(key) {
        Some(known) if known != chain => (known, format!("chain {known} already uses this key")),
        _ if list.keys().contains_key(chain) => {
            (chain, format!("chain {chain} has a different key or threshold in this member list"))
        }
        _ => return None,
    };

    Some(format!(
        "{reason}. Before you import the share files, remove chain {conflicting} from all cosigners with \
         `cosigner chain remove --chain-id {conflicting}`"
    ))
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

fn report(args: &Args, list: &Cluster, key: &NewKey<'_>) -> String {
    let mut text = String::new();
    for member in list.members().values() {
        let file = args.out.join(share_file_name(member.id));
        text += &format!("cosigner {:<2} {}  for {}\n", member.id, file.display(), member.address);
    }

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
    let validators = match args.chain.validators.as_slice() {
        [] => {
            "\nThen add a [[validator]] table to its cosigner.toml, as the comment at the end of \
             that file shows, and run `cosigner reload`."
        }
        _ => "",
    };
    let out = args.out.display();
    let t = args.threshold;
    let serial = list.serial();
    let key_file = keep_key_file_step(&args.chain.chain_id).unwrap_or_else(|| {
        "Keep one copy of the key file offline. Delete it from the node and from this machine."
            .to_owned()
    });

    text.push_str(&next_steps(&[
        stop_step(key, format!(
            "Stop the node that has used this key, and keep it stopped until step 4. If it uses a \
             remote signer, stop that signer permanently. If the validator has signed {since}."
        )),
        format!(
            "Copy each file to its cosigner's machine, and import it while the cosigners are \
             running:\n  \
             cosigner share import --home /var/lib/cosigner cosigner-N.share{validators}"
        ),
        format!(
            "These files contain membership version {serial}. Import them on all cosigners before \
             you split another key."
        ),
        format!(
            "{}Set priv_validator_laddr in the node's config.toml, and start the node.",
            begin_step(key)
        ),
        format!(
            "Delete every copy of {out}/cosigner-*.share. With the passphrase, any {t} of them \
             reveal the key. {key_file}"
        ),
    ]));
    text.push_str("Then run `cosigner backup` on each cosigner.\n");
    text
}
