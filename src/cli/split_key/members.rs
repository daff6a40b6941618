//! `split-key --members`: one more chain for a cluster whose homes are elsewhere, in a file for each.

use std::collections::BTreeSet;
use std::path::Path;

use super::report::tolerance;
use super::{Args, deal_and_prove, read_key, threshold};
use crate::backend::ConsensusKeys;
use crate::cli::add_chain::{extended, has_already};
use crate::cli::failure::{Exit, Failure};
use crate::cli::network::keep_key_file_step;
use crate::cli::provision::{
    NewKey, Out, begin_step, check_absent, key_heading, next_steps, stop_step, write_file,
};
use crate::config::{ConfigError, render_cluster};
use crate::home::read_cluster;
use crate::keystore::{ShareContent, ShareHead, seal_share};
use crate::types::{ChainId, Cluster, MemberId, PublicKey};
use crate::watermark::{FileError, Stored};

pub(super) fn run(args: &Args, list: &Path) -> Result<String, Failure> {
    let mut warnings = Vec::new();
    let present = read_cluster(list).map_err(|why| no_list(list, &why))?;
    let members: BTreeSet<MemberId> = present.members().keys().copied().collect();
    let n = members.len();
    let threshold = threshold(args, n, &format!("in a cluster of {n} cosigners"))?;
    let names: Vec<String> = members.iter().map(|&id| name_of(id)).collect();
    check_absent(names.iter().map(|name| args.out.join(name)), "--out")?;
    let (key, seed) = read_key(args, &mut warnings)?;
    let chain = &args.chain.chain_id;
    if let Some(listed) = present.keys().get(chain)
        && listed.public_key == key.public_key
        && listed.threshold == Some(threshold)
    {
        return Err(has_already(list, chain));
    }
    warnings.extend(ended(&present, chain, &key.public_key));
    crate::cli::warn(&warnings);
    // Before the seconds that the proof may take.
    let passphrase = args.passphrase.choose().map_err(|failure| match failure.exit {
        // Others may read its file.
        Exit::Refused => Failure::failed(failure.message),
        _ => failure,
    })?;
    let (listed, shares) = deal_and_prove(&key, &seed, threshold, &members)?;

    let next = extended(&present, listed)?;
    let (id, record) = (key.public_key.id(), key.record.clone());
    let floor = Stored { chain: chain.clone(), key: id, seq: 0, record }
        .to_bytes()
        .map_err(|fault| Failure::failed(FileError { path: args.out.clone(), fault }))?;
    let out = Out::make(&args.out)?;
    for (&member, share) in &shares {
        let content = ShareContent {
            share: share.to_bytes(),
            floor: floor.clone(),
            list: render_cluster(&next),
            settings: key.settings().render().to_string(),
        };
        let (members, serial) = (next.members_hash(), next.serial());
        let head = ShareHead { member, members, serial, chain: chain.clone() };
        let file = seal_share(&head, &content, &passphrase)
            .map_err(|why| Failure::failed(format!("{}: {why}", args.out.display())))?;
        write_file(&out.unfinished.join(name_of(member)), file)?;
    }
    out.finish(&names)?;
    let threshold = format!("threshold   {}\n", tolerance(threshold));
    Ok(key_heading(&key, true) + &threshold + &report(args, &next, &key))
}

/// A warning about the chain that every member has to stop serving before it imports its share; the import refuses
/// otherwise.
fn ended(list: &Cluster, chain: &ChainId, key: &PublicKey) -> Option<String> {
    let keys = list.keys().iter().map(|(chain, listed)| (chain, &listed.public_key));
    let keys = ConsensusKeys::new(keys);
    let (over, why) = match keys.chain_of(key) {
        Some(known) if known != chain => (known, format!("chain {known} already uses this key")),
        _ if list.keys().contains_key(chain) => {
            (chain, format!("chain {chain} has a different key or threshold in this member list"))
        }
        _ => return None,
    };
    Some(format!(
        "{why}. Before you import the share files, remove chain {over} from all cosigners with \
         `cosigner chain remove --chain-id {over}`"
    ))
}

/// Another file than cluster.toml, or a whole home, says so more clearly than what its text lacks.
fn no_list(path: &Path, why: &ConfigError) -> Failure {
    let is_called_so = path.ends_with("cluster.toml");
    let found = match why {
        _ if path.is_dir() => "is a directory".to_owned(),
        ConfigError::Missing { .. } if !is_called_so => "not found".to_owned(),
        ConfigError::Text { line, message, .. } if !is_called_so => {
            format!("not a member list (line {line}: {message})")
        }
        _ => return Failure::usage(format!("--members: {why}")),
    };
    Failure::usage(format!(
        "--members {}: {found}. Pass the cluster.toml from any cosigner's home directory",
        path.display()
    ))
}

fn name_of(member: MemberId) -> String {
    format!("cosigner-{member}.share")
}

fn report(args: &Args, list: &Cluster, key: &NewKey<'_>) -> String {
    let mut text = String::new();
    for member in list.members().values() {
        let file = args.out.join(name_of(member.id));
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
    let (out, t, serial) = (args.out.display(), args.threshold, list.serial());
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
