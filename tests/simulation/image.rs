//! A snapshot of a home directory, as a VM or a volume has it.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cosigner_home::Home;

use super::machine::ROOT_SUFFIX;

/// The relative path and the content of each entry, with parents first. A directory has no content.
#[derive(Clone)]
pub struct Image(Arc<Vec<(PathBuf, Option<Vec<u8>>)>>);

impl Image {
    pub fn from_directory(root: &Path) -> Self {
        let mut entries = Vec::new();
        let mut directories = vec![PathBuf::new()];
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(root.join(&directory)).unwrap().map(Result::unwrap) {
                let path = directory.join(entry.file_name());
                if entry.file_type().unwrap().is_dir() {
                    directories.push(path.clone());
                    entries.push((path, None));
                } else {
                    entries.push((path, Some(fs::read(entry.path()).unwrap())));
                }
            }
        }
        Self(Arc::new(entries))
    }

    /// Replaces the home directory, which may be on another machine than the image's.
    pub fn write_to(&self, home: &Home) {
        let root = home.root();
        recreate(root);
        for (path, content) in self.0.iter() {
            match content {
                // This file has an absolute path, which starts with its machine's directory here.
                Some(content) if path == Path::new("state/witness_dir") => {
                    let (_, dir) =
                        str::from_utf8(content).unwrap().split_once(ROOT_SUFFIX).unwrap();
                    let dir = home.machine().path(dir);
                    write_private(&root.join(path), dir.to_str().unwrap().as_bytes());
                }
                Some(content) => write_private(&root.join(path), content),
                None => DirBuilder::new().mode(0o700).create(root.join(path)).unwrap(),
            }
        }
    }
}

/// Leaves an empty, private directory at this path.
pub fn recreate(directory: &Path) {
    if directory.exists() {
        fs::remove_dir_all(directory).unwrap();
    }
    DirBuilder::new().mode(0o700).create(directory).unwrap();
}

pub fn write_private(path: &Path, content: &[u8]) {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path).unwrap().write_all(content).unwrap();
}
