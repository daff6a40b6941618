//! Determines the public key of a whole key, and the paths by which the settings name it.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::PublicKey;

use crate::backend::{Backends, FileKeyError, OpenError, SecretFileError, Source, WholeKey};
use crate::config::with_paths;
use crate::directory::Home;
use crate::failure::{Exit, Failure};

/// Asks the backend for the public key. `pinned` is the one that the operator expects.
pub fn public_key_in(
    source: &Source,
    pinned: Option<&PublicKey>,
    warnings: &mut Vec<String>,
) -> Result<PublicKey, Failure> {
    let mut backends = Backends::default();
    let open = |source: &Source, expected: Option<&PublicKey>| match (source, expected) {
        // As at startup, the file need not exist yet if the public key is known.
        (Source::File(_), Some(expected)) => backends.open_or_defer(source, expected),
        _ => backends.open(source, expected),
    };
    resolve_public_key(source, pinned, open, warnings)
}

/// Makes paths inside the home directory relative, so that they stay valid when it is moved.
pub fn relative_to_home(home: &Home, source: &Source) -> Source {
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
