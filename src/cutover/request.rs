//! What the operator has asked for.

use std::time::Duration;

use crate::types::ChainId;
use crate::watermark::Dialect;

/// About two blocks of most chains.
pub(super) const DEFAULT_WATCH_SECONDS: u32 = 12;

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) chain: ChainId,
    /// Their ssh destinations.
    pub(crate) cosigners: Vec<String>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) program: Program,
    pub(crate) signers: Vec<Signer>,
    pub(crate) keeps_key: bool,
    pub(crate) watch_seconds: Option<u32>,
    /// The nodes' `priv_validator_laddr`, if they have no relay.
    pub(crate) direct_laddr: Option<String>,
    /// The cosigners' home directory.
    pub(crate) home: String,
    pub(crate) uses_sudo: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) host: String,
    pub(crate) directory: String,
}

/// One process of the old signer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Signer {
    pub(crate) host: String,
    pub(crate) unit: String,
    /// Its state file.
    pub(crate) file: String,
}

/// The old signer's program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Program {
    /// The node itself, with its own key file.
    #[value(skip)]
    Cometbft,
    Tmkms,
    Horcrux,
    Kms,
    Cometkms,
}

impl Request {
    pub(super) fn watch(&self) -> Duration {
        Duration::from_secs(self.watch_seconds.unwrap_or(DEFAULT_WATCH_SECONDS).into())
    }

    /// The node and its unit, if the node signs with its own key file.
    pub(super) fn signing_node(&self) -> Option<(&Node, &Signer)> {
        self.nodes.first().zip(self.signers.first()).filter(|_| self.program == Program::Cometbft)
    }
}

impl Node {
    pub(crate) fn as_signer(&self, unit: String) -> Signer {
        let file = format!("{}/data/priv_validator_state.json", self.directory);
        Signer { host: self.host.clone(), unit, file }
    }
}

impl Program {
    /// The value of `--from`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Cometbft => "cometbft",
            Self::Tmkms => "tmkms",
            Self::Horcrux => "horcrux",
            Self::Kms => "kms",
            Self::Cometkms => "cometkms",
        }
    }

    pub(super) const fn dialect(self) -> Dialect {
        match self {
            Self::Cometbft => Dialect::CometBft,
            Self::Tmkms => Dialect::Tmkms,
            Self::Horcrux => Dialect::Horcrux,
            Self::Kms => Dialect::Kms,
            Self::Cometkms => Dialect::CometKms,
        }
    }
}
