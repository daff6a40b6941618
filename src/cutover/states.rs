//! Interprets the old signer's state files, as `begin` will.

use cosigner_engine::sign_state::read_state;
use cosigner_home::commands::state::is_valid_signature;

use super::Result;
use super::request::{Program, Request, Signer};
use crate::types::{Hrs, PublicKey};

pub(super) const STATE_NAME: &str = "priv_validator_state.json";
const SHARE_STATE_NAME: &str = "share_sign_state.json";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StateFile {
    /// The name from which `begin` learns the kind of file.
    pub(super) name: &'static str,
    pub(super) content: String,
    /// `None` if it has never signed.
    pub(super) last: Option<Hrs>,
}

/// The name and the path of each state file of a signer.
pub(super) fn paths(program: Program, signer: &Signer) -> Vec<(&'static str, String)> {
    let mut paths = vec![(STATE_NAME, signer.file.clone())];
    if program == Program::Horcrux {
        let prefix = signer.file.strip_suffix(STATE_NAME).unwrap_or(&signer.file);
        paths.push((SHARE_STATE_NAME, format!("{prefix}{SHARE_STATE_NAME}")));
    }
    paths
}

impl StateFile {
    /// Refuses the file of another program, chain or key.
    pub(super) fn parse(
        name: &'static str,
        content: String,
        request: &Request,
        key: &PublicKey,
    ) -> Result<Self> {
        let verify = |message: &[u8], signature: &[u8]| is_valid_signature(key, message, signature);
        let Request { program, chain, .. } = request;
        let mark =
            read_state(program.dialect(), name, &content, chain, &verify).map_err(|error| {
                format!("is not a {} state file of chain {chain}: {error}", program.name())
            })?;
        Ok(Self { name, content, last: mark.map(|mark| mark.hrs()) })
    }
}

/// The state files of all old signers at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct States(pub(super) Vec<StateFile>);

impl States {
    pub(super) fn last(&self) -> Option<Hrs> {
        self.0.iter().filter_map(|file| file.last).max()
    }

    pub(super) fn height(&self) -> i64 {
        self.last().map_or(0, |last| last.height.get())
    }
}
