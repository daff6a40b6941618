//! Determines the public key for new home directories, from the backend or from `--public-key`.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_home::Home;
use cosigner_home::backend::{
    Backends, FileKeyError, OpenError, SecretFileError, Source, WholeKey,
};
use cosigner_home::config::{KeySource, with_paths};
use cosigner_home::failure::{Exit, Failure};

use super::KeyRequest;
use super::key::Paths;
use crate::cli::provision::NewKey;
use crate::types::PublicKey;

impl<'a> KeyRequest<'a> {
    /// Asks the backend for the public key. `written` is the source that `cosigner.toml` will
    /// contain.
    pub(super) fn new_key(
        self,
        written: &Source,
        warnings: &mut Vec<String>,
    ) -> Result<NewKey<'a>, Failure> {
        let source = self.key.source(Paths::Absolute)?;
        let algorithm = source.algorithm();
        let pinned = self.public_key.map(|key| key.decode_as(algorithm)).transpose();
        let pinned = pinned.map_err(|error| {
            Failure::usage(format!(
                "--public-key: {error}. If the key is not {algorithm}, set --algorithm"
            ))
        })?;

        let mut backends = Backends::default();
        let open = |source: &Source, expected: Option<&PublicKey>| match (source, expected) {
            // As at startup, the file need not exist yet if the public key is known.
            (Source::File(_), Some(expected)) => backends.open_or_defer(source, expected),
            _ => backends.open(source, expected),
        };
        let public_key = resolve_public_key(&source, pinned.as_ref(), open, warnings)?;
        self.chain.new_key(public_key, KeySource::Whole(written.clone()))
    }
}

/// Makes paths inside the home directory relative, so that they stay valid when it is moved.
pub(super) fn relative_to_home(home: &Home, source: &Source) -> Source {
    with_paths(source, |path: &Path| path.strip_prefix(home.root()).unwrap_or(path).to_owned())
}

/// Opens the key and returns its public key. A key that differs from `pinned` is always refused. If
/// the key is pinned, a transient fault is only a warning.
fn resolve_public_key(
    source: &Source,
    pinned: Option<&PublicKey>,
    open: impl FnOnce(&Source, Option<&PublicKey>) -> Result<Box<dyn WholeKey>, OpenError>,
    warnings: &mut Vec<String>,
) -> Result<PublicKey, Failure> {
    let refused = |error: OpenError| match &error {
        OpenError::File(FileKeyError::File(SecretFileError::Missing { path, .. })) => {
            Failure::usage(format!(
                "{}: not found. Put the validator's key file there, or correct --path. To create \
                 the home directory without the file, pass --public-key BASE64",
                path.display()
            ))
        }
        _ if error.may_be_transient() && pinned.is_none() => Failure::new(
            Exit::from_open_error(&error),
            format!(
                "{error}. To create the home directory while the key is unreachable, pass \
                 --public-key BASE64"
            ),
        ),
        _ => Failure::new(Exit::from_open_error(&error), error),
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
        Err(fault) if pinned.is_some() && fault.may_be_transient() => {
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
