//! What a member that is new to a chain takes over from another one's `cosigner.toml`: how the chain's addresses and validators look,
//! and when they go on without a vote. None of it decides what may be signed.

use std::path::Path;

use zeroize::Zeroizing;

use super::text::{joined, quoted};
use super::{ConfigError, Settings, effective_settings};
use crate::types::ChainId;

const SHARED: [&str; 3] = ["give_up_after", "privval_version", "bech32_prefix"];

/// Those that the file sets for a chain, as lines of it.
pub fn shared_settings(text: &str, file: &Path, chain: &ChainId) -> Result<String, ConfigError> {
    let settings = Settings::parse(text, file, file.parent().unwrap_or(file))?;
    let all = effective_settings(&settings, text, file)?;
    let of_chain = format!("chain.{}.", quoted(chain));
    let lines = all.iter().filter(|setting| setting.in_file).filter_map(|setting| {
        let name = setting.key.strip_prefix(&of_chain)?;
        SHARED.contains(&name).then(|| format!("{name} = {}\n", setting.value))
    });
    Ok(lines.collect())
}

/// The file with such lines, if it has the chain as it was added to it, and sets none of these itself.
/// Fails if the file cannot be read, or could not be with them.
pub fn with_shared_settings(
    text: &str,
    file: &Path,
    chain: &ChainId,
    lines: &str,
) -> Result<Option<Zeroizing<String>>, ConfigError> {
    let told: toml::Table = lines.parse().unwrap_or_default();
    let known = SHARED.iter().filter_map(|name| Some(format!("{name} = {}\n", told.get(*name)?)));
    let known: String = known.collect();
    let head = format!("\n[[chain]]\nid = {}\n", quoted(chain));
    let place = text.find(&head).map(|at| text.split_at(at + head.len()));
    let Some((before, after)) = place.filter(|_| !known.is_empty()) else { return Ok(None) };
    if !shared_settings(text, file, chain)?.is_empty() {
        return Ok(None);
    }
    let with = joined(&[before, &known, after]);
    Settings::parse(&with, file, file.parent().unwrap_or(file))?;
    Ok(Some(with))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "[node]\nid = 3\nlisten = \"0.0.0.0:2222\"\n\n[[chain]]\nid = \"c\"\nkey = { backend = \"threshold\" }\n";

    #[test]
    fn a_new_member_takes_over_how_a_chain_looks_and_nothing_that_decides_what_is_signed() {
        let (file, chain) = (Path::new("/h/cosigner.toml"), ChainId::new("c").unwrap());
        let said = "give_up_after = \"3s\"\nprivval_version = \"v2\"\nbech32_prefix = \"osmo\"\n";
        let others = format!("{NEW}height_jump = {{ most = 9 }}\n{said}");
        let told = shared_settings(&others, file, &chain).unwrap();
        assert_eq!(told, said);
        let more = format!("{told}raw_bytes = \"any\"\nheight_jump = {{ most = 9 }}\n");
        let with = with_shared_settings(NEW, file, &chain, &more).unwrap().unwrap();
        assert_eq!(shared_settings(&with, file, &chain).unwrap(), said);
        assert_eq!(with.len(), NEW.len() + said.len());
        // What somebody has set here stays.
        for (text, lines) in [(with.as_str(), "bech32_prefix = \"juno\"\n"), (NEW, ""), (NEW, "no")]
        {
            assert_eq!(with_shared_settings(text, file, &chain, lines).unwrap(), None);
        }
        assert!(with_shared_settings(NEW, file, &chain, "privval_version = \"v9\"\n").is_err());
    }
}
