//! Reads a validator's key file, and splits the key.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use cosigner_core::access::exposed;
use cosigner_core::key_share::split;
use cosigner_core::types::{ClusterKey, MemberId, PublicKey, Threshold};
use getrandom::SysRng;
use zeroize::Zeroizing;

use super::{DealtKey, NewKey};
use crate::backend::KeyFile;
use crate::commands::hooks::Note;
use crate::failure::Failure;

/// No valid key file is this large.
const MAX_KEY_FILE_BYTES: usize = 64 << 10;

/// A validator's private key, which is wiped on drop.
pub struct KeyToSplit {
    key: NewKey,
    seed: Zeroizing<[u8; 32]>,
}

impl KeyToSplit {
    /// Reads a key file. `describe` adds the chain's settings and watermark to the public key.
    pub fn read(
        path: &Path,
        warnings: &mut Vec<String>,
        describe: impl FnOnce(PublicKey) -> Result<NewKey, Failure>,
    ) -> Result<Self, Failure> {
        let shown = path.display();
        let failed =
            |error: io::Error| Failure::usage(format!("cannot read --key-file {shown}: {error}"));
        let file = fs::File::open(path).map_err(failed)?;
        if let Some(mode) = exposed(&file).map_err(failed)? {
            warnings.push(format!(
                "{shown} has permissions {mode:04o}, so other users of this machine may have read \
                 the key"
            ));
        }

        // Preallocate more than can be read, because reallocation would leave unwiped copies of the
        // key.
        let mut content = Zeroizing::new(Vec::with_capacity(MAX_KEY_FILE_BYTES + 1));
        // A longer file is truncated, and then fails to parse.
        file.take(MAX_KEY_FILE_BYTES as u64).read_to_end(&mut content).map_err(failed)?;

        let KeyFile { seed, public_key } = KeyFile::parse(&content)
            .map_err(|error| Failure::usage(format!("--key-file {shown}: {error}")))?;
        Ok(Self { key: describe(public_key)?, seed })
    }

    pub const fn key(&self) -> &NewKey {
        &self.key
    }

    /// Splits the key among `members`, and tests that every signing set can sign.
    pub fn split(
        &self,
        threshold: Threshold,
        members: &BTreeSet<MemberId>,
        note: Note,
    ) -> Result<DealtKey, Failure> {
        let Self { key, seed } = self;
        let mut shown_percent = 0;
        let shares = split(
            key.public_key().algorithm(),
            seed,
            (threshold, members),
            &mut SysRng,
            |done, all| {
                let percent = (done * 100).checked_div(all).unwrap_or(100);
                if done == all || percent >= shown_percent + 10 {
                    shown_percent = percent;
                    note(format_args!("tested {done} of {all} sets of cosigners: all can sign"));
                }
            },
        );
        let (public_key, shares) = shares.map_err(Failure::failed)?;

        let verifying_shares =
            shares.iter().map(|(id, share)| (*id, share.public().clone())).collect();
        let listed =
            ClusterKey { public_key, threshold: Some(threshold), verifying_shares, ..key.listed() };
        Ok(DealtKey { listed, shares })
    }
}
