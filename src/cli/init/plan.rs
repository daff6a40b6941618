//! Which key new homes are for: the one that its backend has, or that the operator names.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::KeyRequest;
use super::key::Paths;
use crate::backend::{Backends, FileKeyError, OpenError, SecretFileError, Source, WholeKey};
use crate::cli::failure::{Exit, Failure};
use crate::cli::provision::NewKey;
use crate::config::{KeySource, with_paths};
use crate::home::Home;
use crate::types::PublicKey;

impl<'a> KeyRequest<'a> {
    /// Asks the key's backend which key it is. `written` is what `cosigner.toml` will say of it.
    pub(super) fn new_key(
        self,
        written: &Source,
        warnings: &mut Vec<String>,
    ) -> Result<NewKey<'a>, Failure> {
        let source = self.key.source(Paths::Absolute)?;
        let algorithm = source.algorithm();
        let pinned = self.public_key.map(|key| key.of(algorithm)).transpose();
        let pinned = pinned.map_err(|why| {
            Failure::usage(format!(
                "--public-key: {why}. If the key is not {algorithm}, set --algorithm"
            ))
        })?;
        let mut backends = Backends::default();
        let open = |source: &Source, expected: Option<&PublicKey>| match (source, expected) {
            // It need not be there yet, as for a node that starts.
            (Source::File(_), Some(expected)) => backends.open_known(source, expected),
            _ => backends.open(source, expected),
        };
        let public_key = learn(&source, pinned.as_ref(), open, warnings)?;
        self.chain.begin(public_key, KeySource::Whole(written.clone()))
    }
}

/// What is in the home stays where it is when the home is moved.
pub(super) fn inside(home: &Home, source: &Source) -> Source {
    with_paths(source, |path: &Path| path.strip_prefix(home.root()).unwrap_or(path).to_owned())
}

/// Opens the key, and gives its public key. A key that is known and cannot be reached now is only
/// worth a warning; another one than was named is never taken.
fn learn(
    source: &Source,
    pinned: Option<&PublicKey>,
    open: impl FnOnce(&Source, Option<&PublicKey>) -> Result<Box<dyn WholeKey>, OpenError>,
    warnings: &mut Vec<String>,
) -> Result<PublicKey, Failure> {
    let refused = |why: OpenError| match &why {
        OpenError::File(FileKeyError::File(SecretFileError::Missing { path, .. })) => {
            Failure::usage(format!(
                "{}: not found. Put the validator's key file there, or correct --path. To create \
                 the home directory without the file, pass --public-key BASE64",
                path.display()
            ))
        }
        _ if why.may_pass() && pinned.is_none() => Failure::new(
            Exit::of_key(&why),
            format!(
                "{why}. To create the home directory while the key is unreachable, pass \
                 --public-key BASE64"
            ),
        ),
        _ => Failure::new(Exit::of_key(&why), why),
    };
    let mut key = open(source, pinned).map_err(refused)?;
    let found = key.public_key().clone();
    if let Some(given) = pinned.filter(|given| **given != found) {
        return Err(Failure::refused(format!(
            "--public-key {} does not match the backend's key, {}. Either the backend holds \
             another validator's key, or the flag is wrong",
            BASE64.encode(given.as_bytes()),
            BASE64.encode(found.as_bytes())
        )));
    }
    match key.health() {
        Ok(()) => {}
        Err(fault) if pinned.is_some() && fault.may_pass() => {
            warnings.push(format!(
                "the key's backend {} {fault}. Using --public-key without verifying it. Run \
                 `cosigner config check` before you start the cosigner",
                source.name()
            ));
        }
        Err(fault) => return Err(refused(OpenError::Fault { backend: source.name(), fault })),
    }
    Ok(found)
}

#[cfg(test)]
mod tests;
