//! Interprets the public settings of tmkms, cosmos/kms and CometKMS.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::Result;
use super::reply::Fields;
use crate::types::ChainId;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SignerSettings {
    /// Everything that the process signs for.
    served: BTreeSet<String>,
    /// Where it keeps the state of the chain.
    pub(super) state_files: Vec<PathBuf>,
    pub(super) key_files: Vec<PathBuf>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tmkms {
    chain: Vec<TmkmsChain>,
    validator: Vec<TmkmsValidator>,
    providers: TmkmsProviders,
}

#[derive(Deserialize)]
struct TmkmsChain {
    id: String,
    state_file: Option<String>,
}

#[derive(Deserialize)]
struct TmkmsValidator {
    chain_id: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TmkmsProviders {
    softsign: Vec<TmkmsKey>,
}

#[derive(Deserialize)]
struct TmkmsKey {
    path: Option<String>,
}

impl SignerSettings {
    /// Parses the output of `tmkms_settings`.
    pub(super) fn from_tmkms(text: &str, chain: &ChainId) -> Result<Self> {
        let directory = text.lines().next().and_then(|line| line.strip_prefix("# "));
        let directory = Path::new(directory.unwrap_or_default());
        let tmkms: Tmkms = toml::from_str(text).map_err(|error| {
            format!("the settings of tmkms are unreadable: {}", error.message())
        })?;

        let own = tmkms.chain.into_iter().filter(|entry| entry.id == chain.as_str());
        let default = || format!("{chain}_priv_validator_state.json");
        let state_files = own.map(|entry| entry.state_file.unwrap_or_else(default));
        let key_files = tmkms.providers.softsign.into_iter().filter_map(|key| key.path);
        Ok(Self {
            served: tmkms.validator.into_iter().map(|validator| validator.chain_id).collect(),
            state_files: state_files.map(|file| directory.join(file)).collect(),
            key_files: key_files.map(|file| directory.join(file)).collect(),
        })
    }

    /// Parses the output of `kms_settings`.
    pub(super) fn from_kms(fields: &Fields, chain: &ChainId) -> Self {
        let home = Path::new(fields.get("home"));
        let state_file = match fields.get("chains.state_file") {
            "" => format!("state/{chain}.json"),
            file => file.to_owned(),
        };
        let service = fields.all("grpc.listen").map(|_| "a gRPC service");
        Self {
            served: fields.all("chains.id").chain(service).map(str::to_owned).collect(),
            state_files: vec![home.join(state_file)],
            key_files: fields.all("keys.key_file").map(|file| home.join(file)).collect(),
        }
    }

    /// Parses the output of `cometkms_settings`. The process serves one chain, and its state file
    /// shows which.
    pub(super) fn from_cometkms(fields: &Fields, chain: &ChainId) -> Self {
        let home = Path::new(fields.get("home"));
        Self {
            served: [chain.to_string()].into(),
            state_files: vec![home.join("priv/priv_validator_state.json")],
            key_files: vec![home.join("priv/priv_validator_key.json")],
        }
    }

    pub(super) fn check_serves_only(&self, chain: &ChainId, unit: &str) -> Result<()> {
        let served: Vec<&str> = self.served.iter().map(String::as_str).collect();
        if served == [chain.as_str()] && !self.state_files.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{unit} must serve only {chain}, but its settings list: {}. Cut over by hand",
            if served.is_empty() { "no chain".to_owned() } else { served.join(", ") }
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain() -> ChainId {
        ChainId::new("c-1").unwrap()
    }

    #[test]
    fn tmkms_paths_start_in_its_working_directory() {
        let text = "# /opt\n[[chain]]\nid = 'idle-1'\nstate_file = 'idle.json'\n[[chain]]\n\
                    id = 'c-1'\n[[validator]]\nchain_id = 'c-1'\n[[providers.softsign]]\npath = '/k'";
        let settings = SignerSettings::from_tmkms(text, &chain()).unwrap();

        assert_eq!(settings.check_serves_only(&chain(), "tmkms"), Ok(()));
        assert_eq!(settings.state_files, [Path::new("/opt/c-1_priv_validator_state.json")]);
        assert_eq!(settings.key_files, [Path::new("/k")]);
    }

    #[test]
    fn kms_with_another_chain_or_a_service_is_refused() {
        let check = |text: &str| {
            SignerSettings::from_kms(&Fields(text.into()), &chain())
                .check_serves_only(&chain(), "kms")
        };

        assert_eq!(check("chains.id c-1"), Ok(()));
        for text in ["", "chains.id c-1\nchains.id c-2", "chains.id c-1\ngrpc.listen :9090"] {
            assert!(check(text).is_err(), "{text}");
        }
    }
}
