//! Opens the keys in the settings.

use super::file::{FileKey, FileKeyError};
use super::{KeyFault, Permit, Signatures, Source, WholeKey};
use crate::types::PublicKey;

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
    /// Makes later clones share the PKCS#11 module of this key, because a process can load it only
    /// once.
    pub fn share(&mut self, source: &Source) {
        #[cfg(feature = "pkcs11")]
        if let Source::Pkcs11(token) = source {
            self.modules.get(&token.module);
        }
        #[cfg(not(feature = "pkcs11"))]
        let _ = source;
    }

    /// Opens a key. `expected` is its public key, if that is known. In that case a key that cannot
    /// be reached now is opened too, and [`WholeKey::health`] returns the reason until it can be
    /// reached.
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
            #[cfg(not(all(feature = "pkcs11", feature = "awskms")))]
            other => Err(OpenError::NotBuilt { backend: other.name() }),
        }
    }

    /// Opens a key with a known public key at the start of a node. If the key is in a token, or its
    /// file is missing, it is opened at its first use or health check. A missing or hanging key
    /// therefore affects only its own chain.
    /// Fails if it is already known that the key is the wrong one or cannot be used.
    pub fn open_known(
        &mut self,
        source: &Source,
        expected: &PublicKey,
    ) -> Result<Box<dyn WholeKey>, OpenError> {
        match source {
            Source::File(file) => match FileKey::open(file, Some(expected)) {
                Err(why) if why.may_pass() => {
                    let file = file.clone();
                    Ok(LazyKey::boxed(expected, move |known| {
                        let key = FileKey::open(&file, Some(known)).map_err(FileKeyError::fault)?;
                        Ok(Box::new(key))
                    }))
                }
                opened => Ok(Box::new(opened?)),
            },
            #[cfg(feature = "pkcs11")]
            Source::Pkcs11(token) => {
                let (module, token) = (self.modules.get(&token.module), token.clone());
                Ok(LazyKey::boxed(expected, move |known| {
                    super::pkcs11::open(&token, Some(known), module.clone())
                }))
            }
            other => self.open(other, Some(expected)),
        }
    }
}

impl OpenError {
    /// Whether the error may pass by itself, so that a key with a known public key can be opened
    /// later.
    pub const fn may_pass(&self) -> bool {
        match self {
            Self::NotBuilt { .. } => false,
            Self::File(why) => why.may_pass(),
            Self::Fault { fault, .. } => fault.may_pass(),
        }
    }
}

#[cfg(all(test, not(feature = "pkcs11")))]
mod tests {
    use super::*;
    use crate::backend::{Pin, Pkcs11Source, Token};

    #[test]
    fn a_build_without_the_backend_says_so() {
        let source = Source::Pkcs11(Pkcs11Source {
            algorithm: crate::types::Algorithm::Ed25519,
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

/// A key that is opened at its first use.
type Open = Box<dyn FnMut(&PublicKey) -> Result<Box<dyn WholeKey>, KeyFault> + Send>;

/// A key with a known public key, whose private key has not been opened yet. Each use and each
/// health check tries again until it is open.
pub(super) struct LazyKey {
    public_key: PublicKey,
    open: Open,
    key: Option<Box<dyn WholeKey>>,
}

impl LazyKey {
    pub(super) fn boxed(
        public_key: &PublicKey,
        open: impl FnMut(&PublicKey) -> Result<Box<dyn WholeKey>, KeyFault> + Send + 'static,
    ) -> Box<dyn WholeKey> {
        Box::new(Self { public_key: public_key.clone(), open: Box::new(open), key: None })
    }

    fn opened(&mut self) -> Result<&mut Box<dyn WholeKey>, KeyFault> {
        match &mut self.key {
            Some(key) => Ok(key),
            empty => {
                let key = (self.open)(&self.public_key)?;
                // Check the public key again, whatever has opened the key: a wrong one is never
                // used.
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
        self.opened()?.sign(permit)
    }

    fn health(&mut self) -> Result<(), KeyFault> {
        self.opened()?.health()
    }
}

#[cfg(test)]
mod known_tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::backend::tests_support::{approval, comet_key_file};
    use crate::backend::{FileSource, Permit};
    use crate::types::Algorithm;

    #[test]
    fn a_key_file_that_is_missing_is_found_when_it_comes_if_the_key_is_known() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("key.json");
        let (text, public_key) = comet_key_file(Algorithm::Secp256k1, 7);
        let algorithm = Algorithm::Secp256k1;
        let source = Source::File(FileSource { algorithm, path: path.clone() });
        let put = |text: &str, mode| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        };
        let mut backends = Backends::default();
        assert!(matches!(backends.open(&source, None), Err(OpenError::File(_))));
        let mut key = backends.open_known(&source, &public_key).unwrap();
        assert_eq!(*key.public_key(), public_key);
        assert_eq!(key.health().unwrap_err().word(), "not_found");
        let approved = || approval(&public_key, 5, None).0;
        assert_eq!(key.sign(Permit::Approved(approved())).unwrap_err().word(), "not_found");
        // Half of it, one that others can read, and another one: each is named, none is used.
        put(text.split_at(40).0, 0o600);
        assert_eq!(key.health().unwrap_err().word(), "unfit");
        put(&text, 0o644);
        assert!(key.health().unwrap_err().to_string().contains("chmod 0600"));
        put(&comet_key_file(Algorithm::Secp256k1, 8).0, 0o600);
        assert_eq!(key.health().unwrap_err().word(), "wrong_key");
        put(&text, 0o600);
        key.health().unwrap();
        key.sign(Permit::Approved(approved())).unwrap();
        // In memory now.
        fs::remove_file(&path).unwrap();
        key.health().unwrap();
    }

    #[test]
    fn another_key_in_a_file_that_is_there_is_refused_at_once() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("key.json");
        let algorithm = Algorithm::MlDsa65;
        fs::write(&path, comet_key_file(algorithm, 7).0).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let other = comet_key_file(algorithm, 8).1;
        let source = Source::File(FileSource { algorithm, path });
        let refused = Backends::default().open_known(&source, &other).err().unwrap();
        assert!(matches!(refused, OpenError::File(FileKeyError::WrongKey { .. })));
    }
}
