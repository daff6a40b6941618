//! Opens the configured whole keys, either immediately or on first use.

use cosigner_core::types::PublicKey;

use super::file::{FileKey, FileKeyError};
use super::vault::VaultKey;
use super::{KeyFault, Permit, Signatures, Source, WholeKey};

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(
        "this binary was built without the {backend} backend. Rebuild it with `--features \
         {backend}`, or install a binary that includes the backend"
    )]
    NotBuilt {
        /// The backend, which is also the name of the cargo feature.
        backend: &'static str,
    },
    #[error(transparent)]
    File(#[from] FileKeyError),
    #[error("the key's backend {backend} {fault}")]
    Fault { backend: &'static str, fault: KeyFault },
}

/// Opens keys. Keys that use the same PKCS#11 module share it.
#[derive(Clone, Default)]
pub struct Backends {
    #[cfg(feature = "pkcs11")]
    modules: super::pkcs11::Modules,
}

impl Backends {
    /// Registers the key's PKCS#11 module, so that later clones of `self` share it. A process can
    /// initialize a module only once.
    pub fn register_module(&mut self, source: &Source) {
        #[cfg(feature = "pkcs11")]
        if let Source::Pkcs11(token) = source {
            self.modules.get(&token.module);
        }
        #[cfg(not(feature = "pkcs11"))]
        let _ = source;
    }

    /// Opens a key. `expected` is its public key, if known. With `expected`, a remote key
    /// opens even if it is unreachable, and [`WholeKey::health`] reports the fault until it clears.
    pub fn open(
        &mut self,
        source: &Source,
        expected: Option<&PublicKey>,
    ) -> Result<Box<dyn WholeKey>, OpenError> {
        match source {
            Source::File(file) => Ok(Box::new(FileKey::open(file, expected)?)),
            #[cfg(feature = "pkcs11")]
            Source::Pkcs11(token) => {
                let module = self.modules.get(&token.module);
                super::pkcs11::open(token, expected, module)
                    .map_err(|fault| OpenError::Fault { backend: "pkcs11", fault })
            }
            #[cfg(feature = "awskms")]
            Source::AwsKms(kms) => super::awskms::open(kms, expected)
                .map_err(|fault| OpenError::Fault { backend: "awskms", fault }),
            Source::Vault(vault) => boxed_vault_key(VaultKey::open(vault, expected)),
            #[cfg(not(all(feature = "pkcs11", feature = "awskms")))]
            other => Err(OpenError::NotBuilt { backend: other.name() }),
        }
    }

    /// Opens a key with a known public key at startup. A key in a token, in Vault, or in a missing
    /// or unreadable file, is opened on its first use or health check. A missing or hanging key
    /// therefore affects only its own chain.
    ///
    /// Fails if the key is already known to be wrong or unusable.
    pub fn open_or_defer(
        &mut self,
        source: &Source,
        expected: &PublicKey,
    ) -> Result<Box<dyn WholeKey>, OpenError> {
        match source {
            Source::File(file) => match FileKey::open(file, Some(expected)) {
                Err(error) if error.may_be_transient() => {
                    let file = file.clone();
                    Ok(LazyKey::boxed(expected, move |known| {
                        let key =
                            FileKey::open(&file, Some(known)).map_err(FileKeyError::into_fault)?;
                        Ok(Box::new(key))
                    }))
                }
                opened => Ok(Box::new(opened?)),
            },
            #[cfg(feature = "pkcs11")]
            Source::Pkcs11(token) => {
                let module = self.modules.get(&token.module);
                let token = token.clone();
                Ok(LazyKey::boxed(expected, move |known| {
                    super::pkcs11::open(&token, Some(known), module.clone())
                }))
            }
            Source::Vault(vault) => boxed_vault_key(VaultKey::deferred(vault, expected)),
            other => self.open(other, Some(expected)),
        }
    }
}

fn boxed_vault_key(opened: Result<VaultKey, KeyFault>) -> Result<Box<dyn WholeKey>, OpenError> {
    Ok(Box::new(opened.map_err(|fault| OpenError::Fault { backend: "vault", fault })?))
}

impl OpenError {
    /// Whether the error may clear without a restart, so that a key with a known public key can be
    /// opened later.
    pub const fn may_be_transient(&self) -> bool {
        match self {
            Self::NotBuilt { .. } => false,
            Self::File(error) => error.may_be_transient(),
            Self::Fault { fault, .. } => fault.may_be_transient(),
        }
    }
}

#[cfg(all(test, not(feature = "pkcs11")))]
mod tests {
    use super::*;
    use crate::backend::{Pin, Pkcs11Source, Token};

    #[test]
    fn backend_missing_from_the_build_names_the_cargo_feature() {
        let source = Source::Pkcs11(Pkcs11Source {
            algorithm: cosigner_core::types::Algorithm::Ed25519,
            module: "/nothing.so".into(),
            token: Token::Slot(0),
            key_label: Some("validator".to_owned()),
            key_id: None,
            pin: Pin::Env("PIN".to_owned()),
        });
        let refused = Backends::default().open(&source, None).err().unwrap();
        assert!(matches!(refused, OpenError::NotBuilt { backend: "pkcs11" }));
        assert!(refused.to_string().contains("--features pkcs11"));
    }
}

/// Opens a [`LazyKey`]'s backend, given the expected public key.
type OpenFn = Box<dyn FnMut(&PublicKey) -> Result<Box<dyn WholeKey>, KeyFault> + Send>;

/// A key whose public key is known, but whose backend is opened on first use. Every signature and
/// health check retries until it opens.
pub(super) struct LazyKey {
    public_key: PublicKey,
    open: OpenFn,
    key: Option<Box<dyn WholeKey>>,
}

impl LazyKey {
    pub(super) fn boxed(
        public_key: &PublicKey,
        open: impl FnMut(&PublicKey) -> Result<Box<dyn WholeKey>, KeyFault> + Send + 'static,
    ) -> Box<dyn WholeKey> {
        Box::new(Self { public_key: public_key.clone(), open: Box::new(open), key: None })
    }

    fn get_or_open(&mut self) -> Result<&mut Box<dyn WholeKey>, KeyFault> {
        match &mut self.key {
            Some(key) => Ok(key),
            empty => {
                let key = (self.open)(&self.public_key)?;
                // Do not rely on `open` to compare the public key. A wrong key must never be used.
                KeyFault::check_key(Some(&self.public_key), key.public_key())?;
                Ok(empty.insert(key))
            }
        }
    }
}

impl WholeKey for LazyKey {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault> {
        self.get_or_open()?.sign(permit)
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        self.get_or_open()?.health()
    }
}

#[cfg(test)]
mod known_tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use cosigner_core::types::Algorithm;

    use super::*;
    use crate::backend::tests_support::{approval, comet_key_file};
    use crate::backend::{FileSource, Permit};

    #[test]
    fn missing_file_of_a_known_key_is_loaded_once_it_appears() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("key.json");
        let (text, public_key) = comet_key_file(Algorithm::Secp256k1, 7);
        let algorithm = Algorithm::Secp256k1;
        let source = Source::File(FileSource { algorithm, path: path.clone() });
        let write_key = |text: &str, mode| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        };

        let mut backends = Backends::default();
        assert!(matches!(backends.open(&source, None), Err(OpenError::File(_))));
        let mut key = backends.open_or_defer(&source, &public_key).unwrap();
        assert_eq!(*key.public_key(), public_key);
        assert_eq!(key.health().unwrap_err().reason_code(), "not_found");
        let approved = || approval(&public_key, 5, None).0;
        assert_eq!(key.sign(Permit::Approved(approved())).unwrap_err().reason_code(), "not_found");

        // A truncated file, a world-readable file and a different key are each reported and not
        // used.
        write_key(text.split_at(40).0, 0o600);
        assert_eq!(key.health().unwrap_err().reason_code(), "unfit");
        write_key(&text, 0o644);
        assert!(key.health().unwrap_err().to_string().contains("chmod 0600"));
        write_key(&comet_key_file(Algorithm::Secp256k1, 8).0, 0o600);
        assert_eq!(key.health().unwrap_err().reason_code(), "wrong_key");

        write_key(&text, 0o600);
        key.health().unwrap();
        key.sign(Permit::Approved(approved())).unwrap();

        // The key is now in memory, so the file is no longer needed.
        fs::remove_file(&path).unwrap();
        key.health().unwrap();
    }

    #[test]
    fn existing_file_with_the_wrong_key_is_refused_on_open() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("key.json");
        let algorithm = Algorithm::MlDsa65;
        fs::write(&path, comet_key_file(algorithm, 7).0).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();

        let other = comet_key_file(algorithm, 8).1;
        let source = Source::File(FileSource { algorithm, path });
        let refused = Backends::default().open_or_defer(&source, &other).err().unwrap();
        assert!(matches!(refused, OpenError::File(FileKeyError::WrongKey { .. })));
    }
}
