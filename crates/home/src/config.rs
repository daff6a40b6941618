//! Parses, renders and edits `cosigner.toml` and `cluster.toml`. This module opens no files.
//!
//! Configuration text becomes validated values only here. An error names the file, the line, the
//! problem and the remedy. An unknown key is an error, because silently ignoring a misspelt safety
//! setting is worse than refusing to start.

mod callers;
mod cluster_file;
mod descriptor;
mod duration;
mod edit;
mod effective_settings;
mod error;
mod key_source;
mod keys_secret;
mod log;
mod networks;
mod new_home;
mod read;
mod reference;
mod settings;
mod shared_settings;
mod text;

pub use callers::{Callers, CallersError};
pub use cluster_file::{parse_cluster, render_cluster};
pub use descriptor::ReferenceRow;
pub use duration::GiveUp;
pub use edit::{commented_out_chains, copy_of_chain, with_tables, without_chain};
pub use effective_settings::{EffectiveSetting, effective_settings};
pub use error::ConfigError;
pub(crate) use error::share_without_cluster;
pub use key_source::{BadField, KeyFields, KeySource, Spelling, with_paths};
pub use keys_secret::KeysSecret;
pub use log::{LogFormat, LogLevel};
pub use networks::{
    NETWORKS, Network, NetworkWarning, RequiredSetting, Setting, default_prefix, network_warnings,
    required_settings,
};
pub use new_home::{
    NewChain, NewCosigner, NewHome, rpc_line, validator_table, with_first_id,
    with_required_settings, with_rpc,
};
pub use read::PublicKeyText;
pub use reference::reference_tables;
pub use settings::{
    Bech32Prefix, ChainCheck, ChainSettings, CosignerSettings, LogSettings, NodeSettings,
    OpsListen, Overrides, ServiceKeySettings, ServiceSettings, Settings, TlsFiles,
};
pub use shared_settings::{shared_settings, with_own_rpc, with_shared_settings};
pub use text::{nearest, quoted};

pub use cosigner_core::types::{HostPort, ValueError};
