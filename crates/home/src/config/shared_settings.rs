//! The settings that a cosigner inherits from another one when it gets its first share of a chain.
//! They describe the chain and its nodes. None of them widens what may be signed, and none holds a
//! credential, because any peer can ask for them.

use std::path::Path;

use cosigner_core::types::ChainId;
use cosigner_engine::chain::RpcUrls;
use zeroize::Zeroizing;

use super::edit::{Assignment, IfSet, with_chain_settings};
use super::new_home::{rpc_assignment, rpc_line};
use super::settings::RawChain;
use super::text::quoted;
use super::{ChainSettings, ConfigError, Settings, effective_settings};

fn shared_names() -> impl Iterator<Item = &'static str> {
    RawChain::SETTINGS.iter().filter(|setting| setting.is_inherited).map(|setting| setting.name)
}

/// The shared settings that the file sets for a chain, as TOML lines.
pub fn shared_settings(text: &str, file: &Path, chain: &ChainId) -> Result<String, ConfigError> {
    let settings = Settings::parse(text, file, file.parent().unwrap_or(file))?;
    let all = effective_settings(&settings, text, file)?;

    let chain_prefix = format!("chain.{}.", quoted(chain));
    let lines = all.iter().filter(|setting| setting.in_file).filter_map(|setting| {
        let name = setting.key.strip_prefix(&chain_prefix)?;
        let is_shared = shared_names().any(|shared| shared == name) && name != "rpc";
        is_shared.then(|| format!("{name} = {}\n", setting.value))
    });

    let configured = settings.chains.iter().find(|configured| configured.id == *chain);
    let rpc = configured.and_then(ChainSettings::rpc_for_peers);
    Ok(lines.chain(rpc.as_ref().map(rpc_line)).collect())
}

/// The file with the inherited `lines` that it does not set itself. `None` if there is nothing to
/// add. Fails if the file has no such chain, or if the result is invalid.
pub fn with_shared_settings(
    text: &str,
    file: &Path,
    chain: &ChainId,
    lines: &str,
) -> Result<Option<Zeroizing<String>>, ConfigError> {
    let offered: toml::Table = lines.parse().unwrap_or_default();
    let assignment = |name| {
        let value = offered.get(name)?;
        // A peer of an earlier release sends its credentials.
        if name == "rpc"
            && let Ok(urls) = value.clone().try_into::<RpcUrls>()
        {
            return Some(rpc_assignment(&urls.for_peers()));
        }
        Some(Assignment::new(name, value.to_string()))
    };
    let assignments: Vec<Assignment> = shared_names().filter_map(assignment).collect();

    let merged = with_chain_settings(text, chain, &assignments, IfSet::Keep)?;
    Settings::parse(&merged, file, file.parent().unwrap_or(file))?;
    Ok((*merged != text).then_some(merged))
}

/// The file with `urls` in the chain's `rpc`. `None` unless a peer has withheld some of them.
pub fn with_own_rpc(
    text: &str,
    file: &Path,
    chain: &ChainId,
    urls: &RpcUrls,
) -> Result<Option<Zeroizing<String>>, ConfigError> {
    let replace = || with_chain_settings(text, chain, &[rpc_assignment(urls)], IfSet::Replace);
    let settings = Settings::parse(text, file, file.parent().unwrap_or(file))?;
    let configured = settings.chains.iter().find(|configured| configured.id == *chain);
    configured.is_some_and(|own| own.lacks_withheld(urls)).then(replace).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "[node]\nid = 3\nlisten = \"0.0.0.0:2222\"\n\n[[chain]]\nid = \"c\"\nkey = { backend = \"threshold\" }\n";

    #[test]
    fn new_cosigner_inherits_only_the_shared_chain_settings() {
        let file = Path::new("/h/cosigner.toml");
        let chain = ChainId::new("c").unwrap();
        let shared = "give_up_after = \"3s\"\nprivval_version = \"v2\"\nbech32_prefix = \"osmo\"\nrpc = [\"https://a.example\", \"http://b:1\"]\n";
        let others = format!("{NEW}height_jump = {{ most = 9 }}\n{shared}");

        let offered = shared_settings(&others, file, &chain).unwrap();
        assert_eq!(offered, shared);

        let more = format!("{offered}raw_bytes = \"any\"\nheight_jump = {{ most = 9 }}\n");
        let merged = with_shared_settings(NEW, file, &chain, &more).unwrap().unwrap();
        assert_eq!(shared_settings(&merged, file, &chain).unwrap(), shared);
        assert_eq!(merged.len(), NEW.len() + shared.len());

        // The cosigner's own settings are not overwritten.
        for (text, lines) in
            [(merged.as_str(), "bech32_prefix = \"juno\"\n"), (NEW, ""), (NEW, "no")]
        {
            assert_eq!(with_shared_settings(text, file, &chain, lines).unwrap(), None);
        }
        assert!(with_shared_settings(NEW, file, &chain, "privval_version = \"v9\"\n").is_err());
    }

    #[test]
    fn rpc_credentials_are_neither_offered_nor_stored_and_the_mode_stays() {
        let file = Path::new("/h/cosigner.toml");
        let chain = ChainId::new("c").unwrap();
        let private = "rpc = \"https://u:p@a.example\"\nchain_check = \"required\"\n";

        let offered = shared_settings(&format!("{NEW}{private}"), file, &chain).unwrap();
        assert_eq!(
            offered,
            "chain_check = \"required\"\nrpc = \"http://set-your-own-rpc.invalid\"\n"
        );

        for lines in [offered.as_str(), private] {
            let merged = with_shared_settings(NEW, file, &chain, lines).unwrap().unwrap();
            let settings = Settings::parse(&merged, file, Path::new("/h")).unwrap();
            assert!(!merged.contains("a.example") && settings.chains[0].needs_own_rpc);
            // The next new cosigner may inherit from this one.
            assert_eq!(shared_settings(&merged, file, &chain).unwrap(), offered);

            let own = RpcUrls::new(vec!["https://own.example/key".parse().unwrap()]).unwrap();
            let completed = with_own_rpc(&merged, file, &chain, &own).unwrap().unwrap();
            assert!(completed.contains("own.example/key") && !completed.contains(".invalid"));
            assert_eq!(
                with_own_rpc(&completed, file, &chain, &RpcUrls::placeholder()).unwrap(),
                None
            );
        }
    }

    #[test]
    fn own_private_rpc_is_added_only_to_its_public_part() {
        let file = Path::new("/h/cosigner.toml");
        let chain = ChainId::new("c").unwrap();
        let own = ["https://own.example/key", "http://b:1"].map(|url| url.parse().unwrap());
        let own = RpcUrls::new(own.to_vec()).unwrap();
        let completed = |url| with_own_rpc(&format!("{NEW}rpc = \"{url}\"\n"), file, &chain, &own);

        assert!(completed("http://b:1").unwrap().unwrap().contains("own.example/key"));
        assert_eq!(completed("http://other:1").unwrap(), None);
    }

    /// Peers of other releases compare these names and values as text.
    #[test]
    fn cluster_wide_settings_keep_their_released_form() {
        let settings = Settings::parse(NEW, Path::new("f"), Path::new("/h")).unwrap();
        let compared = settings.chains[0].cluster_wide_settings();
        let lines: Vec<_> =
            compared.iter().map(|(name, value)| format!("{name} = {value}")).collect();
        assert_eq!(
            lines,
            [
                "bech32_prefix = \"cosmos\"",
                "chain_check = \"on\"",
                "give_up_after = \"never\"",
                "height_jump = { most = 10000, per_second = 20 }",
                "non_rp_extensions = false",
                "privval_version = \"v1\"",
                "raw_bytes = \"off\"",
                "vote_encoding = \"standard\"",
            ]
        );
    }

    #[test]
    fn hand_written_table_inherits_settings_and_a_missing_one_is_an_error() {
        let file = Path::new("/h/cosigner.toml");
        let [chain, other] = ["c", "d"].map(|id| ChainId::new(id).unwrap());
        let own = NEW.replace("id = \"c\"", "# mine\nid='c'");
        let offered = "bech32_prefix = \"juno\"\n";

        let merged = with_shared_settings(&own, file, &chain, offered).unwrap().unwrap();
        assert_eq!(*merged, own.replace("id='c'\n", &format!("id='c'\n{offered}")));
        assert!(with_shared_settings(&own, file, &other, offered).is_err());
    }

    #[test]
    fn a_setting_from_the_network_table_does_not_block_the_inherited_ones() {
        let file = Path::new("/h/cosigner.toml");
        let chain = ChainId::new("c").unwrap();
        let own = format!("{NEW}bech32_prefix = \"osmo\"\n");
        let offered = "vote_encoding = \"no_timestamp\"\nbech32_prefix = \"juno\"\n";
        let merged = with_shared_settings(&own, file, &chain, offered).unwrap().unwrap();
        assert_eq!(
            shared_settings(&merged, file, &chain).unwrap(),
            "vote_encoding = \"no_timestamp\"\nbech32_prefix = \"osmo\"\n"
        );
    }
}
