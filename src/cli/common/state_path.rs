//! Guesses the chain of a state file from its path. Files without sign bytes, such as those of
//! tmkms, do not identify their chain in any other way.

use std::path::Path;

use crate::cli::{Failure, note};
use crate::types::ChainId;
use crate::watermark::Mark;

/// The suffixes that follow the chain ID in the file names of other signers.
const FILE_NAME_SUFFIXES: [&str; 3] =
    ["-consensus.json", "_priv_validator_state.json", "_share_sign_state.json"];

/// Refuses a state file without sign bytes if its path names another chain (I2). `known` lists the
/// chains of the home directory.
pub(in crate::cli) fn check_chain(
    path: &Path,
    mark: Option<&Mark>,
    chain: &ChainId,
    known: &[ChainId],
) -> Result<(), Failure> {
    let Some(mark) = mark.filter(|mark| mark.fields().is_none()) else { return Ok(()) };
    let shown = path.display();
    let height = mark.hrs().height;

    if let Some(other) = other_chain(path, chain, known) {
        return Err(Failure::refused(format!(
            "{shown}: the path suggests that this state file is for chain {other}, not {chain}, \
             and its contents do not identify the chain. If it really is for {chain}, copy it to \
             {chain}.json and use the copy"
        )));
    }

    note(format_args!(
        "{shown}: this file does not identify its chain or key. Check that {chain} was at height \
         {height} when the old signer stopped."
    ));
    Ok(())
}

/// Returns the chain that `path` names, unless that is `chain`. The last path component that names
/// a chain decides.
fn other_chain<'p>(path: &'p Path, chain: &'p ChainId, known: &'p [ChainId]) -> Option<&'p str> {
    let named_by = |part: &'p str| {
        let ids = known.iter().chain([chain]).map(ChainId::as_str);
        let is_word = |id: &&str| {
            let is_boundary = |next: Option<char>| !next.is_some_and(char::is_alphanumeric);
            part.split(id).zip(part.split(id).skip(1)).any(|(before, after)| {
                is_boundary(before.chars().next_back()) && is_boundary(after.chars().next())
            })
        };

        // Accept a name that differs only in its number, because a state file keeps its name when
        // an upgrade changes the chain ID.
        let is_unrelated = |id: &&str| {
            without_number(id).is_some_and(|name| Some(name) != without_number(chain.as_str()))
        };
        let by_suffix = || {
            FILE_NAME_SUFFIXES
                .iter()
                .find_map(|suffix| part.strip_suffix(suffix))
                .filter(is_unrelated)
        };
        ids.filter(is_word).max_by_key(|id| id.len()).or_else(by_suffix)
    };

    let named = path.iter().rev().filter_map(|part| part.to_str()).find_map(named_by);
    named.filter(|id| *id != chain.as_str())
}

/// Strips the number from a chain ID, so that `cosmoshub-4` becomes `cosmoshub`.
fn without_number(id: &str) -> Option<&str> {
    let (name, number) = id.rsplit_once('-')?;
    number.parse::<u64>().ok().map(|_| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_path_that_names_another_chain_is_detected() {
        let id = |text| ChainId::new(text).unwrap();
        let chain = id("kava-9");
        let known = [id("cosmoshub-4"), id("kava-9-test"), id("kava-8")];
        for (path, named) in [
            ("state/cosmoshub-4-consensus.json", Some("cosmoshub-4")),
            ("old.cosmoshub-4.json", Some("cosmoshub-4")),
            ("/opt/cosmoshub-4/state.json", Some("cosmoshub-4")),
            ("kava-9-test.json", Some("kava-9-test")),
            ("kava-8-consensus.json", Some("kava-8")),
            ("/opt/kava-9/juno-1_priv_validator_state.json", Some("juno-1")),
            ("/opt/cosmoshub-4/kava-9.json", None),
            ("kava-7-consensus.json", None),
            ("cosmoshub-40.json", None),
            ("kava-consensus.json", None),
            ("priv_validator_state.json", None),
            ("-", None),
        ] {
            assert_eq!(other_chain(Path::new(path), &chain, &known), named, "{path}");
        }
    }
}
