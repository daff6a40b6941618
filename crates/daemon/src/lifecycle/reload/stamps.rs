//! Detects changes to the certificate and identity files, which only a reload applies.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use cosigner_home::Home;
use cosigner_home::config::Settings;

/// The files that are read only at startup, each with its inode and modification time if it exists.
pub(super) type FileStamps = BTreeMap<PathBuf, Option<(u64, i64, i64)>>;

pub(super) fn stamps(home: &Home, settings: &Settings) -> FileStamps {
    let tls = settings.service.iter().filter_map(|service| service.tls.as_ref());
    let tls = tls.flat_map(|tls| [tls.certificate.clone(), tls.key.clone()]);
    let stamp = |path: PathBuf| {
        let stamp = path.metadata().ok().map(|file| (file.ino(), file.mtime(), file.mtime_nsec()));
        (path, stamp)
    };
    tls.chain([home.certificate_key(), settings.noise_identity.clone()]).map(stamp).collect()
}
