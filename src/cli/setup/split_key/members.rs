//! `split-key --members`: adds chains to a cluster whose home directories are on other machines,
//! by writing an encrypted share file for each cosigner.

use std::path::Path;

use cosigner_home::commands::provision::{NewKey, ShareFiles, share_file_name};
use cosigner_home::config::ConfigError;
use cosigner_home::failure::{Exit, Failure};
use cosigner_home::settings::read_cluster;

use super::report::tolerance;
use super::{Args, KeyInput, checked_threshold, read_key};
use crate::cli::common::network::{delete_key_file_step, key_file_at_cutover};
use crate::cli::common::shared_key::KeyUses;
use crate::cli::provision::{already_set_up, begin_step, key_heading, next_steps, stop_step};
use crate::cli::{Outcome, note};
use crate::fs::shell_quote;
use crate::types::{ChainId, Cluster};

pub(super) fn run(args: &Args, sources: &[KeyInput<'_>], list: &Path) -> Result<Outcome, Failure> {
    let mut warnings = Vec::new();
    let current = read_cluster(list).map_err(|error| member_list_failure(list, &error))?;
    let n = current.members().len();
    let threshold = checked_threshold(args, n, &format!("in a cluster of {n} cosigners"))?;

    let mut keys = Vec::new();
    // Preallocate, because reallocation would leave unwiped copies of the keys.
    let mut whole_keys = Vec::with_capacity(sources.len());
    for source in sources {
        let whole = read_key(*source, &mut warnings)?;
        check_distinct(&keys, whole.key())?;
        warnings.extend(conflict_warning(&current, &source.chain.chain_id));
        keys.push(whole.key().clone());
        whole_keys.push(whole);
    }

    let new_passphrase = || {
        crate::cli::warn(&warnings);
        KeyUses::from_list(&current)
            .warn_of_additions(keys.iter().map(|key| (key.chain(), key.public_key())));

        args.passphrase.read_new().map_err(|failure| match failure.exit {
            // The passphrase file is accessible to other users.
            Exit::Refused => Failure::failed(failure.message),
            _ => failure,
        })
    };

    let files = ShareFiles {
        out: &args.out,
        list_path: list,
        current: &current,
        threshold,
        whole_keys: &whole_keys,
    };
    let Some(next) = files.write(&|| args.passphrase.read_existing(), &new_passphrase, note)?
    else {
        return already_set_up(&args.out);
    };

    let headings: String = keys.iter().map(|key| key_heading(key, true)).collect();
    let threshold = format!("threshold   {}\n", tolerance(threshold));
    Outcome::Changed.report(&(headings + &threshold + &report(args, &next, &keys)))
}

fn check_distinct(earlier: &[NewKey], key: &NewKey) -> Result<(), Failure> {
    let chain = key.chain();
    if earlier.iter().any(|other| other.chain() == chain) {
        return Err(Failure::usage(format!("--keys: chain {chain} is listed twice")));
    }
    Ok(())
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

fn report(args: &Args, list: &Cluster, keys: &[NewKey]) -> String {
    let mut text = String::new();
    for member in list.members().values() {
        let file = args.out.join(share_file_name(member.id));
        text += &format!("cosigner {:<2} {}  for {}\n", member.id, file.display(), member.address);
    }

    // The steps for a staged key include the cutover.
    let Some(key) = keys.iter().find(|key| key.record().is_staged()).or(keys.first()) else {
        return text;
    };
    let since = match key.record().mark() {
        Some(_) => {
            "anything above the state that you provided, delete these files and split the key \
             again with its current state file"
        }
        None => {
            "anything for this chain, delete these files and split the key again with its state \
             file"
        }
    };
    let validators = if keys.iter().any(|key| key.validators().is_empty()) {
        "\nThen add a [[validator]] table to its cosigner.toml, as the comment at the end of \
             that file shows, and run `cosigner reload`."
    } else {
        ""
    };
    let out = args.out.display();
    let t = args.threshold;
    let chains: Vec<&ChainId> = keys.iter().map(|key| key.chain()).collect();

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
