//! Creates several files and directories so that either all of them appear or none does.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use cosigner_core::fs::{sync, sync_directory_of, write_new};

use crate::commands::hooks::Note;
use crate::failure::Failure;

/// An output directory whose new entries are written to a temporary subdirectory first. Dropping it
/// before [`StagedOutput::finish`] has succeeded removes everything that it created.
pub(crate) struct StagedOutput {
    directory: PathBuf,
    /// Whether this value created the directory.
    is_new: bool,
    /// The temporary subdirectory. [`StagedOutput::finish`] moves its entries to their final paths.
    pub(crate) unfinished: PathBuf,
    /// The entries that have already been moved, which are removed again if a later step fails.
    finished: Vec<PathBuf>,
    note: Note,
}

impl StagedOutput {
    pub(crate) fn create(directory: &Path, note: Note) -> Result<Self, Failure> {
        let is_new = !directory.exists();
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.map_err(Failure::could_not("create", directory))?;

        let suffix = getrandom::u64()
            .map_err(|error| Failure::failed(format!("could not get random bytes: {error}")))?;
        let unfinished = directory.join(format!(".unfinished-{suffix:016x}"));
        let out = Self {
            directory: directory.to_owned(),
            is_new,
            unfinished,
            finished: Vec::new(),
            note,
        };
        make_directory(&out.unfinished)?;
        Ok(out)
    }

    /// Makes the staged entries private and durable, and moves them into place in the order of
    /// `names`.
    pub(crate) fn finish(mut self, names: &[String]) -> Result<(), Failure> {
        restrict_and_sync(&self.unfinished)?;
        for name in names {
            let to = self.directory.join(name);
            move_no_replace(&self.unfinished.join(name), &to)
                .map_err(Failure::could_not("create", &to))?;
            self.finished.push(to);
        }

        fs::remove_dir(&self.unfinished).map_err(Failure::could_not("remove", &self.unfinished))?;
        sync(&self.directory).map_err(Failure::could_not("sync", &self.directory))?;
        if self.is_new {
            let synced = sync_directory_of(&self.directory);
            synced.map_err(Failure::could_not("sync", &self.directory))?;
        }

        // Everything succeeded, so leave nothing for `drop` to remove.
        self.is_new = false;
        self.finished.clear();
        Ok(())
    }
}

/// Moves a file or directory, without replacing data that has appeared at `to` in the meantime.
fn move_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        // Renaming a directory fails if the target is a file or a non-empty directory. It can only
        // replace an empty directory.
        return fs::rename(from, to);
    }
    // Unlike a rename, a link never replaces a file.
    fs::hard_link(from, to).and_then(|()| fs::remove_file(from))
}

impl Drop for StagedOutput {
    fn drop(&mut self) {
        for path in self.finished.iter().chain([&self.unfinished]) {
            let removed =
                if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            match removed {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    (self.note)(format_args!(
                        "warning: could not remove {}: {error}. Delete it manually",
                        path.display()
                    ));
                }
                _ => {}
            }
        }

        if self.is_new {
            // This fails if the directory is not empty, so files that others have put there are
            // kept.
            let _ = fs::remove_dir(&self.directory);
        }
    }
}

pub(super) fn make_directory(path: &Path) -> Result<(), Failure> {
    DirBuilder::new().mode(0o700).create(path).map_err(Failure::could_not("create", path))
}

pub(crate) fn write_file(path: &Path, content: impl AsRef<[u8]>) -> Result<(), Failure> {
    write_new(path, content.as_ref()).map_err(Failure::could_not("write", path))
}

/// Sets private permissions on a tree and syncs it. Children are synced before their parent.
fn restrict_and_sync(path: &Path) -> Result<(), Failure> {
    let is_directory = path.is_dir();
    let mode = if is_directory { 0o700 } else { 0o600 };
    fs::set_permissions(path, Permissions::from_mode(mode))
        .map_err(Failure::could_not("set the permissions of", path))?;

    if is_directory {
        for entry in fs::read_dir(path).map_err(Failure::could_not("list", path))? {
            restrict_and_sync(&entry.map_err(Failure::could_not("list", path))?.path())?;
        }
    }

    sync(path).map_err(Failure::could_not("sync", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_output_is_removed_on_drop() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("out");
        let mut out = StagedOutput::create(&directory, |_| {}).unwrap();
        fs::write(out.unfinished.join("secret"), "x").unwrap();
        fs::create_dir(directory.join("cosigner-1")).unwrap();
        fs::write(directory.join("cosigner.toml"), "x").unwrap();
        out.finished.extend(["cosigner-1", "cosigner.toml"].map(|name| directory.join(name)));

        drop(out);
        assert!(!directory.exists());
    }

    #[test]
    fn unfinished_output_leaves_existing_files_in_place() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("README.md"), "x").unwrap();
        drop(StagedOutput::create(root.path(), |_| {}).unwrap());
        let left: Vec<_> = fs::read_dir(root.path()).unwrap().collect();
        assert_eq!(left.len(), 1);
    }

    /// Both names are free at the start, and one is taken before `finish`.
    #[test]
    fn output_does_not_overwrite_a_file_created_concurrently() {
        for taken in ["state", "cosigner.toml"] {
            let root = tempfile::tempdir().unwrap();
            let out = StagedOutput::create(root.path(), |_| {}).unwrap();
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
