//! A model of a disk that replays a system call trace and produces the states that a power cut may
//! leave.
//!
//! Synced data always survives. Each 512-byte sector keeps some prefix of the unsynced writes to
//! it, independently of the other sectors. Unsynced directory changes (create, rename, remove)
//! survive in order, up to some point.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use support::rng::Rng;
use support::trace::{FileOperation, Trace, TraceEvent};

const SECTOR_BYTES: usize = 512;

/// How much of the unsynced data survives a power cut.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    Nothing,
    All,
    /// Each sector keeps a random prefix of its writes.
    Torn,
}

/// A change to a file that is not durable yet.
#[derive(Clone, Debug)]
struct PendingChange {
    /// The index of the system call in the trace.
    call: usize,
    change: Change,
    returned: bool,
    /// The sync calls that began after this call returned. Only they make the change durable.
    syncs: Vec<usize>,
}

#[derive(Clone, Debug)]
enum Change {
    Write { offset: usize, data: Vec<u8> },
    Length(usize),
}

#[derive(Clone, Debug, Default)]
struct File {
    durable: Vec<u8>,
    pending: Vec<PendingChange>,
}

/// A change to a directory.
#[derive(Clone, Debug)]
enum NameChange {
    Link(PathBuf, usize),
    /// Atomic, as in every current file system.
    Rename(PathBuf, PathBuf),
    Unlink(PathBuf),
}

/// Maps each path to an index into [`Drive::files`].
type Names = BTreeMap<PathBuf, usize>;

/// The files of one directory tree, as the traced system calls change them.
#[derive(Clone, Debug)]
pub struct Drive {
    root: PathBuf,
    directories: Vec<PathBuf>,
    files: Vec<File>,
    names: Names,
    durable_names: Names,
    pending_names: Vec<NameChange>,
    /// The offset of each open file descriptor.
    positions: BTreeMap<u32, usize>,
    /// Models a drive that acknowledges syncs but never makes anything durable.
    ignores_syncs: bool,
}

impl Drive {
    /// Loads the current files under `root`. `as_root` is the path of that directory in the trace.
    pub fn load(root: &Path, as_root: &Path, ignores_syncs: bool) -> Self {
        let mut drive = Self {
            root: as_root.to_owned(),
            directories: Vec::new(),
            files: Vec::new(),
            names: Names::new(),
            durable_names: Names::new(),
            pending_names: Vec::new(),
            positions: BTreeMap::new(),
            ignores_syncs,
        };

        drive.load_directory(root, as_root);
        drive.durable_names = drive.names.clone();
        drive
    }

    fn load_directory(&mut self, from: &Path, to: &Path) {
        self.directories.push(to.to_owned());
        for entry in fs::read_dir(from).unwrap() {
            let entry = entry.unwrap();
            let from = entry.path();
            let to = to.join(entry.file_name());
            let kind = entry.file_type().unwrap();
            if kind.is_dir() {
                self.load_directory(&from, &to);
            } else if kind.is_file() {
                // Other kinds of entry, such as sockets, have no content on the disk.
                let file = File { durable: fs::read(from).unwrap(), pending: Vec::new() };
                self.names.insert(to, self.files.len());
                self.files.push(file);
            }
        }
    }

    fn file(&mut self, path: &Path) -> Option<&mut File> {
        self.names.get(path).map(|&file| &mut self.files[file])
    }

    /// Applies the next event of the trace: the start or the end of a system call.
    pub fn replay(&mut self, trace: &Trace, event: TraceEvent) {
        match event {
            TraceEvent::Begin(call) => self.begin(call, &trace.operations[call]),
            TraceEvent::End(call, returned) => self.end(call, &trace.operations[call], returned),
        }
    }

    fn begin(&mut self, call: usize, operation: &FileOperation) {
        match operation {
            FileOperation::Write { fd, path, at: offset, data, .. }
                if path.starts_with(&self.root) =>
            {
                let position = self.positions.get(fd).copied().unwrap_or_default();
                let offset = offset.map_or(position, |offset| usize::try_from(offset).unwrap());
                let change = Change::Write { offset, data: data.clone() };
                self.add_pending(call, path, change);
            }
            FileOperation::Truncate { path, length } => {
                self.add_pending(call, path, Change::Length(usize::try_from(*length).unwrap()));
            }
            FileOperation::Sync { path } => {
                let has_returned = |pending: &&mut PendingChange| pending.returned;
                if let Some(file) = self.file(path) {
                    file.pending
                        .iter_mut()
                        .filter(has_returned)
                        .for_each(|pending| pending.syncs.push(call));
                }
            }
            _ => {}
        }
    }

    fn add_pending(&mut self, call: usize, path: &Path, change: Change) {
        if let Some(file) = self.file(path) {
            file.pending.push(PendingChange { call, change, returned: false, syncs: Vec::new() });
        }
    }

    fn end(&mut self, call: usize, operation: &FileOperation, returned: i64) {
        let failed = returned < 0;
        match operation {
            FileOperation::Write { path, fd, at: offset, durable, .. } => {
                if offset.is_none() && !failed {
                    *self.positions.entry(*fd).or_default() += usize::try_from(returned).unwrap();
                }
                self.finish_change(call, path, failed, *durable);
            }
            FileOperation::Truncate { path, .. } => self.finish_change(call, path, failed, false),
            _ if failed => {}
            FileOperation::Open { path, creates, truncates, appends } => {
                let fd = u32::try_from(returned).unwrap();
                if path.starts_with(&self.root) {
                    self.opened(call, path, *creates, *truncates);
                }
                let length = self.file(path).map_or(0, |file| file.current_content().len());
                self.positions.insert(fd, if *appends { length } else { 0 });
            }
            FileOperation::Close { fd } => drop(self.positions.remove(fd)),
            FileOperation::Seek { fd } => {
                self.positions.insert(*fd, usize::try_from(returned).unwrap());
            }
            FileOperation::Sync { path } => self.synced(call, path),
            FileOperation::Rename { from, to } => {
                if self.names.contains_key(from) {
                    self.change_name(NameChange::Rename(from.clone(), to.clone()));
                }
            }
            FileOperation::Remove { path } => {
                if self.names.contains_key(path) {
                    self.change_name(NameChange::Unlink(path.clone()));
                }
            }
            FileOperation::MakeDirectory { path } if path.starts_with(&self.root) => {
                panic!("the model does not support creating the directory {}", path.display())
            }
            FileOperation::MakeDirectory { .. } => {}
        }
    }

    fn change_name(&mut self, name_change: NameChange) {
        name_change.clone().apply(&mut self.names);
        self.pending_names.push(name_change);
    }

    /// Handles the return of a write or truncation. A failed call changes nothing, and a durable
    /// write needs no later sync.
    fn finish_change(&mut self, call: usize, path: &Path, failed: bool, durable: bool) {
        let ignores_syncs = self.ignores_syncs;
        let Some(file) = self.file(path) else { return };
        let Some(index) = file.pending.iter().position(|pending| pending.call == call) else {
            return;
        };

        if failed {
            file.pending.remove(index);
        } else if durable && !ignores_syncs {
            let completed = file.pending.remove(index);
            completed.change.apply(&mut file.durable, |_| true);
        } else {
            file.pending[index].returned = true;
        }
    }

    fn opened(&mut self, call: usize, path: &Path, creates: bool, truncates: bool) {
        if creates && !self.names.contains_key(path) {
            self.change_name(NameChange::Link(path.to_owned(), self.files.len()));
            self.files.push(File::default());
        } else if truncates {
            self.add_pending(call, path, Change::Length(0));
            self.finish_change(call, path, false, false);
        }
    }

    fn synced(&mut self, call: usize, path: &Path) {
        if self.ignores_syncs {
            return;
        }

        if let Some(file) = self.file(path) {
            let (completed, remaining) = std::mem::take(&mut file.pending)
                .into_iter()
                .partition::<Vec<_>, _>(|pending| pending.syncs.contains(&call));
            file.pending = remaining;
            completed
                .into_iter()
                .for_each(|pending| pending.change.apply(&mut file.durable, |_| true));
            return;
        }

        // Syncing a directory makes its name changes durable. The journal is ordered, so all
        // earlier name changes become durable too.
        let is_in_directory = |name_change: &NameChange| name_change.path().parent() == Some(path);
        let count = self.pending_names.iter().rposition(is_in_directory).map_or(0, |last| last + 1);
        let durable: Vec<NameChange> = self.pending_names.drain(..count).collect();
        durable.into_iter().for_each(|name_change| name_change.apply(&mut self.durable_names));
    }

    /// Whether any file has an unsynced change that a power cut could tear.
    pub fn has_pending(&self) -> bool {
        self.files.iter().any(|file| !file.pending.is_empty())
    }

    /// Writes to `to` the files that a power cut at this instant leaves.
    pub fn cut(&self, cut: Cut, rng: &mut Rng, to: &Path) {
        let mut names = self.durable_names.clone();
        let pending_count = u32::try_from(self.pending_names.len()).unwrap();
        let surviving_count: usize = match cut {
            Cut::Nothing => 0,
            Cut::All => self.pending_names.len(),
            Cut::Torn => rng.below(pending_count + 1),
        };
        self.pending_names[..surviving_count]
            .iter()
            .for_each(|name_change| name_change.clone().apply(&mut names));

        self.make_directories(to);
        for (path, file) in names {
            write(&self.path_in_copy(&path, to), &self.files[file].cut(cut, rng));
        }
    }

    fn path_in_copy(&self, path: &Path, to: &Path) -> PathBuf {
        to.join(path.strip_prefix(&self.root).unwrap())
    }

    fn make_directories(&self, to: &Path) {
        for path in &self.directories {
            let path = self.path_in_copy(path, to);
            DirBuilder::new().recursive(true).mode(0o700).create(path).unwrap();
        }
    }

    /// Writes to `to` the files as they are without a power loss. Each call that has not returned
    /// is applied or not at random.
    pub fn snapshot(&self, rng: &mut Rng, to: &Path) {
        self.make_directories(to);
        for (path, &file) in &self.names {
            let file = &self.files[file];
            let mut content = file.durable.clone();
            for pending in &file.pending {
                if pending.returned || rng.below::<u8>(2) == 0 {
                    pending.change.apply(&mut content, |_| true);
                }
            }
            write(&self.path_in_copy(path, to), &content);
        }
    }
}

impl File {
    /// The content with all pending changes applied.
    fn current_content(&self) -> Vec<u8> {
        let mut content = self.durable.clone();
        self.pending.iter().for_each(|pending| pending.change.apply(&mut content, |_| true));
        content
    }

    fn cut(&self, cut: Cut, rng: &mut Rng) -> Vec<u8> {
        match cut {
            Cut::Nothing => self.durable.clone(),
            Cut::All => self.current_content(),
            Cut::Torn => {
                let pending_count = u32::try_from(self.pending.len()).unwrap();
                // For each sector, the number of pending changes that reached it.
                let mut kept_writes: BTreeMap<usize, usize> = BTreeMap::new();
                let mut content = self.durable.clone();
                for (index, pending) in self.pending.iter().enumerate() {
                    let keeps = |sector: usize| {
                        *kept_writes.entry(sector).or_insert_with(|| rng.below(pending_count + 1))
                            > index
                    };
                    pending.change.apply(&mut content, keeps);
                }
                content
            }
        }
    }
}

impl Change {
    /// Applies the change to the sectors for which `keeps` returns true. The file length counts as
    /// a sector of its own.
    fn apply(&self, content: &mut Vec<u8>, mut keeps: impl FnMut(usize) -> bool) {
        match self {
            Self::Length(length) => {
                if keeps(usize::MAX) {
                    content.resize(*length, 0);
                }
            }
            Self::Write { offset, data } => {
                let mut begin = *offset;
                while begin < offset + data.len() {
                    let end = (begin / SECTOR_BYTES * SECTOR_BYTES + SECTOR_BYTES)
                        .min(offset + data.len());
                    if keeps(begin / SECTOR_BYTES) {
                        if content.len() < end {
                            content.resize(end, 0);
                        }
                        content[begin..end].copy_from_slice(&data[begin - offset..end - offset]);
                    }
                    begin = end;
                }
            }
        }
    }
}

impl NameChange {
    fn path(&self) -> &Path {
        match self {
            Self::Link(path, _) | Self::Rename(_, path) | Self::Unlink(path) => path,
        }
    }

    fn apply(self, names: &mut Names) {
        match self {
            Self::Link(path, file) => drop(names.insert(path, file)),
            Self::Rename(from, to) => {
                if let Some(file) = names.remove(&from) {
                    names.insert(to, file);
                }
            }
            Self::Unlink(path) => drop(names.remove(&path)),
        }
    }
}

fn write(path: &Path, content: &[u8]) {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.unwrap().write_all(content).unwrap();
}
