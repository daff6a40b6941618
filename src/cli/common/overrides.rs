//! The flags that override `cosigner.toml`.

use clap::Args;
use cosigner_home::config::{LogFormat, LogLevel, OpsListen, Overrides};
use cosigner_net::node::Address as ValidatorAddress;

/// Flags of `start` and `config check`.
#[derive(Debug, Args)]
pub(in crate::cli) struct OverrideArgs {
    /// Connect to the node at tcp://host:port, unix://path or noise://PEERID@host:port; may be
    /// repeated. Replaces the list in cosigner.toml
    #[arg(
        long = "validator",
        env = "COSIGNER_VALIDATOR",
        value_name = "ADDR",
        value_delimiter = ','
    )]
    validators: Vec<ValidatorAddress>,
    /// Serve /livez, /readyz, /healthz, /status and /metrics on this ip:port; "" disables them
    #[arg(long, env = "COSIGNER_OPS_LISTEN", value_name = "ADDR")]
    ops_listen: Option<OpsListen>,
    /// Set the log level: error, warn, info, debug or trace, or per module:
    /// info,cosigner::raft=debug
    #[arg(long, env = "COSIGNER_LOG_LEVEL", value_name = "LEVEL")]
    log_level: Option<LogLevel>,
    /// Set the log format: text or json
    #[arg(long, env = "COSIGNER_LOG_FORMAT", value_name = "FORMAT")]
    log_format: Option<LogFormat>,
}

impl OverrideArgs {
    pub(in crate::cli) fn overrides(&self) -> Overrides {
        Overrides {
            validators: self.validators.clone(),
            ops_listen: self.ops_listen,
            log_level: self.log_level.clone(),
            log_format: self.log_format,
        }
    }
}
