//! A directory in which several things appear together, or none of them.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::cli::Failure;
use crate::fs::{sync, sync_directory_of, write_new};

/// The directory that things are made in, beside their final names. What is not finished goes away
/// with this value.
pub(in crate::cli) struct Out {
    directory: PathBuf,
    /// Whether the directory was made here.
    new: bool,
    /// Where to make them; each gets its name in [`Out::finish`].
    pub(in crate::cli) unfinished: PathBuf,
    finished: Vec<PathBuf>,
}

impl Out {
    pub(in crate::cli) fn make(directory: &Path) -> Result<Self, Failure> {
        let new = !directory.exists();
        let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        made.map_err(Failure::could_not("create", directory))?;
        let suffix = hex::encode(random::<8>()?);
        let unfinished = directory.join(format!(".unfinished-{suffix}"));
        let out = Self { directory: directory.to_owned(), new, unfinished, finished: Vec::new() };
        make_directory(&out.unfinished)?;
        Ok(out)
    }

    /// Gives all that was made its name in the directory, in this order.
    pub(in crate::cli) fn finish(mut self, names: &[String]) -> Result<(), Failure> {
        settle(&self.unfinished)?;
        for name in names {
            let to = self.directory.join(name);
            give_name(&self.unfinished.join(name), &to)
                .map_err(Failure::could_not("create", &to))?;
            self.finished.push(to);
        }
        fs::remove_dir(&self.unfinished).map_err(Failure::could_not("remove", &self.unfinished))?;
        sync(&self.directory).map_err(Failure::could_not("sync", &self.directory))?;
        if self.new {
            let named = sync_directory_of(&self.directory);
            named.map_err(Failure::could_not("sync", &self.directory))?;
        }
        // All of it stays.
        (self.new, self.finished) = (false, Vec::new());
        Ok(())
    }
}

/// A name that was taken meanwhile is not taken over.
fn give_name(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        // What has the name is either not a directory or not empty, and stays; or it is an empty
        // directory.
        return fs::rename(from, to);
    }
    // Unlike a rename, a link never replaces a file.
    fs::hard_link(from, to).and_then(|()| fs::remove_file(from))
}

impl Drop for Out {
    fn drop(&mut self) {
        for path in self.finished.iter().chain([&self.unfinished]) {
            let removed =
                if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            match removed {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    crate::cli::note(format_args!(
                        "warning: could not remove {}: {error}. Delete it manually",
                        path.display()
                    ));
                }
                _ => {}
            }
        }
        if self.new {
            // Fails if the directory is not empty: what others have put there stays.
            let _ = fs::remove_dir(&self.directory);
        }
    }
}

pub(super) fn random<const BYTES: usize>() -> Result<[u8; BYTES], Failure> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes)
        .map_err(|why| Failure::failed(format!("could not get random bytes: {why}")))?;
    Ok(bytes)
}

pub(super) fn make_directory(path: &Path) -> Result<(), Failure> {
    DirBuilder::new().mode(0o700).create(path).map_err(Failure::could_not("create", path))
}

pub(in crate::cli) fn write_file(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Failure> {
    write_new(path, content.as_ref()).map_err(Failure::could_not("write", path))
}

/// Makes a finished tree private and durable, from the leaves up.
fn settle(path: &Path) -> Result<(), Failure> {
    let directory = path.is_dir();
    let mode = if directory { 0o700 } else { 0o600 };
    fs::set_permissions(path, Permissions::from_mode(mode))
        .map_err(Failure::could_not("set the permissions of", path))?;
    if directory {
        for entry in fs::read_dir(path).map_err(Failure::could_not("list", path))? {
            settle(&entry.map_err(Failure::could_not("list", path))?.path())?;
        }
    }
    sync(path).map_err(Failure::could_not("sync", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_remains_of_homes_that_were_not_finished() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("out");
        let mut out = Out::make(&directory).unwrap();
        fs::write(out.unfinished.join("secret"), "x").unwrap();
        fs::create_dir(directory.join("cosigner-1")).unwrap();
        fs::write(directory.join("cosigner.toml"), "x").unwrap();
        out.finished.extend(["cosigner-1", "cosigner.toml"].map(|name| directory.join(name)));
        drop(out);
        assert!(!directory.exists());
    }

    #[test]
    fn what_was_there_before_stays_when_it_fails() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("README.md"), "x").unwrap();
        drop(Out::make(root.path()).unwrap());
        let left: Vec<_> = fs::read_dir(root.path()).unwrap().collect();
        assert_eq!(left.len(), 1);
    }

    /// Both names are free when it begins, and one is taken before it ends.
    #[test]
    fn a_name_that_was_taken_meanwhile_is_not_taken_over() {
        for taken in ["state", "cosigner.toml"] {
            let root = tempfile::tempdir().unwrap();
            let out = Out::make(root.path()).unwrap();
            fs::create_dir(out.unfinished.join("state")).unwrap();
            fs::write(out.unfinished.join("state/ours"), "ours").unwrap();
            fs::write(out.unfinished.join("cosigner.toml"), "ours").unwrap();
            let theirs = root.path().join(taken);
            fs::write(&theirs, "theirs").unwrap();
            let finished = out.finish(&["state".to_owned(), "cosigner.toml".to_owned()]);
            assert!(finished.unwrap_err().message.starts_with("could not create"));
            assert_eq!(fs::read_to_string(&theirs).unwrap(), "theirs");
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1, "nothing else is left");
        }
    }
}
