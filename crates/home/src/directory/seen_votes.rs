//! Stores the votes of a key that the chain check has seen, and that are not known to be the
//! cosigners' own. Each chain and key has a JSON file in `state/`, which is created when the first
//! such vote is seen.

use std::io;
use std::path::{Path, PathBuf};

use cosigner_core::fs::{read_text, replace_private};
use cosigner_core::privval::{Fields, parse_sign_bytes, sign_bytes};
use cosigner_core::provenance::{SignedVote, is_before_reset};
use cosigner_core::types::{ChainId, Hrs, KeyId};
use cosigner_core::watermark::{Record, file_name};
use cosigner_engine::custody::Bytes;
use serde::{Deserialize, Serialize};

use super::Home;

/// A vote with its signature, as it is stored and sent to peers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EncodedVote {
    /// Always in the standard encoding, regardless of the chain's vote encoding.
    sign_bytes: Bytes,
    signature: Bytes,
}

impl EncodedVote {
    pub fn new(chain: &ChainId, vote: &SignedVote) -> Self {
        let signature = Bytes(vote.signature().as_bytes().to_vec());
        Self { sign_bytes: Bytes(sign_bytes(chain, vote.fields())), signature }
    }

    pub fn fields(&self) -> Option<Fields> {
        Some(parse_sign_bytes(&self.sign_bytes.0).ok()?.1)
    }

    pub fn signature(&self) -> &[u8] {
        &self.signature.0
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredVotes {
    /// The votes for which too few cosigners have said whether they signed them.
    pub unexplained: Vec<EncodedVote>,
    /// The highest vote about which the cosigners are no longer being asked.
    pub settled: Option<EncodedVote>,
    /// Two conflicting votes that a block has shown as evidence.
    pub double_sign: Option<[EncodedVote; 2]>,
}

impl StoredVotes {
    pub fn highest(&self) -> Option<Hrs> {
        let votes = self.unexplained.iter().chain(&self.settled);
        votes.filter_map(|vote| Some(vote.fields()?.hrs())).max()
    }
}

#[derive(Clone)]
pub struct SeenVotesFile(PathBuf);

impl SeenVotesFile {
    pub fn new(home: &Home, chain: &ChainId, key: &KeyId) -> Self {
        let name = format!("seen-votes-{}", file_name(chain, key));
        Self(home.state().join(name).with_extension("json"))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Reads the votes. If `record` shows a `state reset`, votes from before the reset are omitted,
    /// because they belong to the previous chain.
    pub fn read(&self, record: Option<&Record>) -> io::Result<StoredVotes> {
        let mut votes: StoredVotes = match read_text(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => StoredVotes::default(),
            text => serde_json::from_str(&text?)?,
        };

        let is_obsolete = |vote: &EncodedVote| {
            record.zip(vote.fields()).is_some_and(|(record, vote)| is_before_reset(record, &vote))
        };
        votes.unexplained.retain(|vote| !is_obsolete(vote));
        votes.settled.take_if(|vote| is_obsolete(vote));
        votes.double_sign.take_if(|[vote, _]| is_obsolete(vote));
        Ok(votes)
    }

    pub fn write(&self, votes: &StoredVotes) -> io::Result<()> {
        replace_private(&self.0, &serde_json::to_vec(votes)?)
    }
}
