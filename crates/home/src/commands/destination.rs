//! Writes a command's output, so that an exported key or share never passes through the command.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::Path;

use cosigner_core::fs::{read_up_to, sync_directory_of, write_new};

use crate::failure::Failure;

/// Where an output goes. A file comes with its handle if the command has opened it as root.
pub enum Destination<'p> {
    Stdout(io::Stdout),
    New(&'p Path, Option<&'p File>),
    /// A file is never overwritten, but it may already have the right content.
    Existing(&'p Path, Option<&'p File>),
}

impl Destination<'_> {
    /// Whether the output exists. Fails if it does, unless `is_current` accepts its content.
    pub fn is_written(
        &self,
        max_bytes: usize,
        is_current: impl FnOnce(&[u8]) -> bool,
    ) -> Result<bool, Failure> {
        let Self::Existing(path, opened) = *self else { return Ok(false) };
        let is_file =
            opened.is_some() || path.symlink_metadata().is_ok_and(|metadata| metadata.is_file());
        let content =
            is_file.then(|| reopen(path, opened).and_then(|file| read_up_to(file, max_bytes)));
        match content {
            Some(Ok(Some(content))) if is_current(&content) => Ok(true),
            _ => Err(already_exists(path)),
        }
    }

    /// Writes the content durably, with permissions 0600.
    pub fn write(&self, content: &[u8]) -> Result<(), Failure> {
        match self {
            Self::Stdout(out) => {
                let mut out = out.lock();
                out.write_all(content).and_then(|()| out.flush()).map_err(|error| {
                    Failure::failed(format!("cannot write to standard output: {error}"))
                })
            }
            Self::Existing(path, _) => Err(already_exists(path)),
            Self::New(path, opened) => match *opened {
                // A partial file must not be mistaken for a complete one.
                Some(mut file) => file
                    .write_all(content)
                    .and_then(|()| file.sync_all())
                    .inspect_err(|_| drop(file.set_len(0))),
                None => write_new(path, content).and_then(|()| sync_directory_of(path)),
            }
            .map_err(unwritable(path)),
        }
    }
}

/// Opens a file for reading from its start, through the handle that root has `opened`, if any.
pub fn reopen(path: &Path, opened: Option<&File>) -> io::Result<File> {
    let Some(opened) = opened else { return File::open(path) };
    let mut file = opened.try_clone()?;
    // A pipe cannot be rewound.
    let _ = file.rewind();
    Ok(file)
}

pub fn unwritable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        Failure::failed(format!("--out {}: cannot write the file: {error}", path.display()))
    }
}

fn already_exists(path: &Path) -> Failure {
    Failure::refused(format!(
        "--out {}: the file already exists, and is never overwritten. Choose another name",
        path.display()
    ))
}
