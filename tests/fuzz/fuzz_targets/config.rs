//! Fuzzes the parser of `cosigner.toml`. It must not panic, and errors must have a message.
//! A standalone signer must have a chain or a service key. Plaintext is served only on loopback.

use std::path::Path;

use cosigner::types::Algorithm;
use cosigner_home::config::{Callers, Settings};

pub fn run(text: &str) {
    match Settings::parse(text, Path::new("cosigner.toml"), Path::new("/home/cosigner")) {
        Ok(settings) => {
            let Some(service) = settings.service else {
                assert!(!settings.chains.is_empty() || settings.node.is_some());
                return;
            };

            assert!(!service.keys.is_empty());
            assert!(service.tls.is_some() || service.listen.ip().to_canonical().is_loopback());
            for key in &service.keys {
                assert!(service.tls.is_some() || key.callers == Callers::Any);
                let pinned = key.public_key.as_ref().map(|key| key.algorithm());
                assert_ne!(pinned, Some(Algorithm::MlDsa65));
            }
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}
