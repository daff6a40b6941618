//! Opens the input and output files that a command line names, and switches from root to the owner
//! of the home directory.
//!
//! Root must not write to the service's home directory, or load a PKCS#11 module that the service's
//! user has chosen. It therefore opens the named files first, and then permanently becomes that
//! user.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::ArgMatches;
use cosigner_home::commands::destination::{Destination, reopen, unwritable};
use cosigner_home::failure::Failure;
use cosigner_home::{Home, protect_memory};
use rustix::fs::{Access, OFlags, access};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use zeroize::Zeroizing;

use super::script::is_json;
use crate::access::user_name;
use crate::fs::{read_text_of, sync_directory_of};

/// How many files of a named directory root opens.
const MAX_DIRECTORY_ENTRIES: usize = 500;

/// The files that were opened as root.
static OPENED: OnceLock<BTreeMap<PathBuf, File>> = OnceLock::new();

/// If root runs a command on another user's home directory, continues as that user. Call this before
/// any thread is started, because Linux changes the user of one thread.
pub(in crate::cli) fn become_owner(home: &Home, matches: &ArgMatches) -> Result<(), Failure> {
    let owner = fs::metadata(home.state()).or_else(|_| fs::metadata(home.keys()));
    let Some(owner) = owner.ok().filter(|owner| geteuid().is_root() && owner.uid() != 0) else {
        return Ok(());
    };

    let mut opened = BTreeMap::new();
    // Any argument may be a path. `--home` and `--join` name home directories, whose files must be
    // opened as their owner.
    for id in matches.ids().map(clap::Id::as_str).filter(|id| !["home", "join"].contains(id)) {
        for path in matches.try_get_raw(id).into_iter().flatten().flatten().map(Path::new) {
            if id == "out" && path != Path::new("-") && path.symlink_metadata().is_err() {
                opened.insert(path.to_owned(), reserve(path).map_err(unwritable(path))?);
            } else if id == "out" {
                opened.extend(reopen_output(path).map(|file| (path.to_owned(), file)));
            } else {
                opened.extend(open_inputs(path));
            }
        }
    }
    OPENED.get_or_init(|| opened);

    let (user, group) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
    set_thread_groups(&groups_of(&user_name(owner.uid())))
        .and_then(|()| set_thread_res_gid(group, group, group))
        .and_then(|()| set_thread_res_uid(user, user, user))
        .map_err(|error| Failure::failed(format!("cannot become the home's owner: {error}")))?;

    // Changing the user resets whether the process may be dumped, and may limit locking.
    let _ = protect_memory();
    Ok(())
}

/// The supplementary groups, which may give access to an HSM.
fn groups_of(user: &str) -> Vec<Gid> {
    let group_of = |line: &str| match line.split(':').collect::<Vec<_>>().as_slice() {
        [_, _, id, members] if members.split(',').any(|member| member == user) => id.parse().ok(),
        _ => None,
    };
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    groups.lines().filter_map(group_of).map(Gid::from_raw).collect()
}

/// Opens a file or a pipe, or the files in a directory. An argument need not be a path at all.
fn open_inputs(path: &Path) -> Vec<(PathBuf, File)> {
    let paths = match fs::metadata(path).map(|metadata| metadata.file_type()) {
        Ok(kind) if kind.is_file() || kind.is_fifo() => vec![path.to_owned()],
        Ok(kind) if kind.is_dir() => files_in(path).unwrap_or_default(),
        _ => Vec::new(),
    };
    let open = |path: PathBuf| File::open(&path).ok().map(|file| (path, file));
    paths.into_iter().take(MAX_DIRECTORY_ENTRIES).filter_map(open).collect()
}

/// Creates an empty output file, because the owner may not be able to do so later.
fn reserve(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
    sync_directory_of(path).map(|()| file)
}

/// Opens an existing output for comparison, or for writing if a failed command has left it empty.
fn reopen_output(path: &Path) -> Option<File> {
    let metadata = path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
    // This is what `reserve` leaves behind: an empty, private file of root with no other link.
    let is_reserved = metadata.len() == 0
        && (metadata.uid(), metadata.nlink(), metadata.mode() & 0o777) == (0, 1, 0o600);
    let flags = OFlags::NOFOLLOW.bits().cast_signed();
    let file =
        OpenOptions::new().read(true).write(is_reserved).custom_flags(flags).open(path).ok()?;
    (file.metadata().ok()?.ino() == metadata.ino()).then_some(file)
}

fn opened_as_root(path: &Path) -> Option<&'static File> {
    OPENED.get()?.get(path)
}

/// Opens a file that the command line names.
pub(in crate::cli) fn open(path: &Path) -> io::Result<File> {
    reopen(path, opened_as_root(path))
}

pub(in crate::cli) fn read_text(path: &Path) -> io::Result<Zeroizing<String>> {
    read_text_of(open(path)?)
}

/// The regular files in a directory that the command line names, sorted by name.
pub(in crate::cli) fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let opened = OPENED.get().into_iter().flat_map(BTreeMap::keys);
    let mut files: Vec<_> =
        opened.filter(|path| path.parent() == Some(directory)).cloned().collect();
    if files.is_empty() {
        let entries = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
        files.extend(entries.filter(|path| path.is_file()));
    }
    files.sort();
    Ok(files)
}

/// The destination of `--out`. Construct it before the command changes anything, so that an
/// unusable path fails early.
pub(in crate::cli) enum Output<'p> {
    Stdout,
    New(&'p Path),
    /// A file is never overwritten, but it may already have the right content.
    Existing(&'p Path),
}

impl<'p> Output<'p> {
    /// `None` and `-` mean standard output.
    pub(in crate::cli) fn new(path: Option<&'p Path>) -> Result<Self, Failure> {
        let Some(path) = path.filter(|path| *path != Path::new("-")) else {
            if is_json() {
                return Err(Failure::usage("--json uses standard output, so pass --out FILE"));
            }
            return Ok(Self::Stdout);
        };

        if let Some(file) = opened_as_root(path) {
            let is_writable =
                rustix::fs::fcntl_getfl(file).is_ok_and(|flags| flags.contains(OFlags::RDWR));
            return Ok(if is_writable { Self::New(path) } else { Self::Existing(path) });
        }

        // Create nothing yet: a script may take the file's existence as the signal to continue.
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let checked = match path.symlink_metadata() {
            Ok(_) => return Ok(Self::Existing(path)),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ if path.as_os_str().as_encoded_bytes().ends_with(b"/") => {
                Err(io::ErrorKind::IsADirectory.into())
            }
            _ => access(directory.unwrap_or(Path::new(".")), Access::WRITE_OK | Access::EXEC_OK)
                .map_err(Into::into),
        };
        checked.map(|()| Self::New(path)).map_err(unwritable(path))
    }

    /// Like [`Self::new`], for content that must not appear on a terminal.
    pub(in crate::cli) fn for_secret(path: &'p Path) -> Result<Self, Failure> {
        match Self::new(Some(path))? {
            Self::Stdout if io::stdout().is_terminal() => {
                Err(Failure::usage("--out - would write a secret to the terminal. Redirect it"))
            }
            output => Ok(output),
        }
    }

    /// Writes the content durably, with permissions 0600.
    pub(in crate::cli) fn write(&self, content: &[u8]) -> Result<(), Failure> {
        self.destination().write(content)
    }

    pub(in crate::cli) fn destination(&self) -> Destination<'p> {
        match *self {
            Self::Stdout => Destination::Stdout(io::stdout()),
            Self::New(path) => Destination::New(path, opened_as_root(path)),
            Self::Existing(path) => Destination::Existing(path, opened_as_root(path)),
        }
    }

    /// Prints a message for the operator, but never into the streamed content.
    pub(in crate::cli) fn print(&self, text: &str) -> Result<(), Failure> {
        if matches!(self, Self::Stdout) {
            crate::cli::note(format_args!("{}", text.trim_end()));
            return Ok(());
        }
        crate::cli::print(text)
    }
}

/// Refuses `--out -` where the output is a directory.
pub(in crate::cli) fn check_directory(out: &Path) -> Result<(), Failure> {
    if out == Path::new("-") {
        return Err(Failure::usage(
            "--out - is not possible, because this command writes a directory",
        ));
    }
    Ok(())
}
