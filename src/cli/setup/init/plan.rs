//! Determines the public key for new home directories, from the backend or from `--public-key`.

use cosigner_home::backend::Source;
use cosigner_home::commands::provision::{NewKey, public_key_in};
use cosigner_home::config::KeySource;
use cosigner_home::failure::Failure;

use super::KeyRequest;
use super::key::Paths;

impl KeyRequest<'_> {
    /// Asks the backend for the public key. `written` is the source that `cosigner.toml` will
    /// contain.
    pub(super) fn new_key(
        self,
        written: &Source,
        warnings: &mut Vec<String>,
    ) -> Result<NewKey, Failure> {
        let source = self.key.source(Paths::Absolute)?;
        let algorithm = source.algorithm();
        let pinned = self.public_key.map(|key| key.decode_as(algorithm)).transpose();
        let pinned = pinned.map_err(|error| {
            Failure::usage(format!(
                "--public-key: {error}. If the key is not {algorithm}, set --algorithm"
            ))
        })?;

        let public_key = public_key_in(&source, pinned.as_ref(), warnings)?;
        self.chain.new_key(public_key, KeySource::Whole(written.clone()))
    }
}
