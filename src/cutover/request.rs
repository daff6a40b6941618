//! What the operator has asked for.

use std::time::Duration;

use cosigner_home::config::Network;

use crate::cli::PACKAGED_HOME;
use crate::fs::shell_quote;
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
    /// How long to wait for the cosigners' vote, instead of the default.
    pub(crate) vote_timeout: Option<Duration>,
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

    pub(super) fn moves_key(&self) -> bool {
        !self.keeps_key && Network::find(&self.chain).is_none_or(|it| !it.node_needs_key_file)
    }

    /// The command line with which the operator runs these commands on `host`, one after the other.
    pub(super) fn ssh_command(
        &self,
        host: &str,
        commands: impl IntoIterator<Item = Vec<String>>,
    ) -> String {
        let sudo = if self.uses_sudo { "sudo " } else { "" };
        let join = |words: Vec<String>| {
            format!("{sudo}{}", words.iter().map(shell_quote).collect::<Vec<_>>().join(" "))
        };
        let script = commands.into_iter().map(join).collect::<Vec<_>>().join(" && ");
        // The other machine's shell removes one level of quotes.
        let is_plain = script.split(' ').all(|word| shell_quote(word) == word);
        format!(
            "ssh {} {}",
            shell_quote(host),
            if is_plain { script } else { shell_quote(&script) }
        )
    }

    /// The command line that makes this request.
    pub(super) fn command(&self) -> String {
        let watch = self.watch_seconds.map(|seconds| seconds.to_string());
        let mut words = vec!["cosigner", "cutover", "--chain-id", self.chain.as_str()];
        words.extend(self.nodes.iter().flat_map(|it| ["--node", &it.host, &it.directory]));
        if let Some((_, signer)) = self.signing_node() {
            words.extend(["--node-unit", &signer.unit]);
        } else {
            words.extend(["--from", self.program.name()]);
            words.extend(
                self.signers.iter().flat_map(|it| ["--signer", &it.host, &it.unit, &it.file]),
            );
        }
        words.extend(self.cosigners.iter().flat_map(|host| ["--cosigner", host]));

        let home = Some(&self.home).filter(|home| *home != PACKAGED_HOME);
        for (flag, value) in [
            ("--watch", watch.as_ref()),
            ("--no-relay", self.direct_laddr.as_ref()),
            ("--home", home),
        ] {
            words.extend(value.into_iter().flat_map(|value| [flag, value]));
        }
        words.extend(self.keeps_key.then_some("--keep-key"));
        words.extend(self.uses_sudo.then_some("--sudo"));
        words.into_iter().map(shell_quote).collect::<Vec<_>>().join(" ")
    }
}

impl Node {
    const STATE_FILE: &str = "/data/priv_validator_state.json";

    pub(super) fn from_signer(signer: &Signer) -> Option<Self> {
        let directory = signer.file.strip_suffix(Self::STATE_FILE)?.to_owned();
        Some(Self { host: signer.host.clone(), directory })
    }

    pub(crate) fn as_signer(&self, unit: String) -> Signer {
        let file = self.directory.clone() + Self::STATE_FILE;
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
