//! Guesses the chain of a state file from its path, because another chain's state could set the
//! watermark too low. Files without sign bytes, such as those of tmkms, do not identify their chain
//! in any other way.
//!
//! A path that names no chain is accepted, and the operator is asked to check the height.

use std::path::Path;

use cosigner_core::types::ChainId;
use cosigner_core::watermark::Mark;

use crate::commands::state::Note;
use crate::failure::Failure;

/// The suffixes that follow the chain ID in the file names of other signers.
const FILE_NAME_SUFFIXES: [&str; 3] =
    ["-consensus.json", "_priv_validator_state.json", "_share_sign_state.json"];

/// Refuses a state file without sign bytes if its path names another chain (I2). `known` lists the
/// chains of the home directory.
pub(crate) fn check_chain(
    path: &Path,
    mark: Option<&Mark>,
    chain: &ChainId,
    known: &[ChainId],
    note: Note,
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
    let mut components = path.iter().rev().filter_map(|component| component.to_str());
    let named = components.find_map(|component| {
        known_chain_in(component, chain, known).or_else(|| unrelated_chain_in(component, chain))
    });
    named.filter(|id| *id != chain.as_str())
}

/// The longest ID, among `chain` and the `known` chains, that is a word of the path component.
fn known_chain_in<'c>(
    component: &str,
    chain: &'c ChainId,
    known: &'c [ChainId],
) -> Option<&'c str> {
    let ids = known.iter().chain([chain]).map(ChainId::as_str);
    ids.filter(|id| contains_word(component, id)).max_by_key(|id| id.len())
}

/// The chain ID in the file name of another signer, unless it differs from `chain` only in its
/// number. A state file keeps its name when an upgrade changes the chain ID.
fn unrelated_chain_in<'f>(file_name: &'f str, chain: &ChainId) -> Option<&'f str> {
    let id = FILE_NAME_SUFFIXES.iter().find_map(|suffix| file_name.strip_suffix(suffix))?;
    let name = without_number(id)?;
    (Some(name) != without_number(chain.as_str())).then_some(id)
}

/// Whether `word` occurs in `text` with no letter or digit directly before or after it.
fn contains_word(text: &str, word: &str) -> bool {
    let mut surroundings = text.split(word).zip(text.split(word).skip(1));
    surroundings.any(|(before, after)| {
        !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
    })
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
