//! A disk as a power cut may leave it.
//!
//! What was synced is there. Of what was written since, each sector of 512 bytes holds what stood in it
//! after any number of those writes, in their order, other sectors regardless. Names that were made,
//! changed or removed since their directory was synced are there up to some instant.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::support::rng::Rng;
use crate::support::trace::{Act, Moment, Trace};

const SECTOR: usize = 512;

/// How much of what was not synced a power cut leaves.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    /// Nothing.
    Nothing,
    /// All.
    All,
    /// Each sector by itself.
    Torn,
}

/// What the drive may lose.
#[derive(Clone, Debug)]
struct Pending {
    call: usize,
    change: Change,
    returned: bool,
    /// Syncs that have begun after it had returned.
    syncs: Vec<usize>,
}

#[derive(Clone, Debug)]
enum Change {
    Write { at: usize, data: Vec<u8> },
    Length(usize),
}

#[derive(Clone, Debug, Default)]
struct File {
    durable: Vec<u8>,
    pending: Vec<Pending>,
}

#[derive(Clone, Debug)]
enum Naming {
    Link(PathBuf, usize),
    /// Both at once, as every file system of today does it.
    Rename(PathBuf, PathBuf),
    Unlink(PathBuf),
}

type Names = BTreeMap<PathBuf, usize>;

/// The files of one directory tree, by a trace of what was done to them.
#[derive(Clone, Debug)]
pub struct Drive {
    root: PathBuf,
    directories: Vec<PathBuf>,
    files: Vec<File>,
    names: Names,
    durable_names: Names,
    namings: Vec<Naming>,
    /// Position of each open file.
    positions: BTreeMap<u32, usize>,
    /// Nothing becomes durable, whatever the process does: a drive that lies.
    lies: bool,
}

impl Drive {
    /// Holds what is below `root` now, `as_root` being where the trace has seen it.
    pub fn load(root: &Path, as_root: &Path, lies: bool) -> Self {
        let mut drive = Self {
            root: as_root.to_owned(),
            directories: Vec::new(),
            files: Vec::new(),
            names: Names::new(),
            durable_names: Names::new(),
            namings: Vec::new(),
            positions: BTreeMap::new(),
            lies,
        };
        drive.read(root, as_root);
        drive.durable_names = drive.names.clone();
        drive
    }

    fn read(&mut self, from: &Path, to: &Path) {
        self.directories.push(to.to_owned());
        for entry in fs::read_dir(from).unwrap() {
            let entry = entry.unwrap();
            let (from, to) = (entry.path(), to.join(entry.file_name()));
            let kind = entry.file_type().unwrap();
            if kind.is_dir() {
                self.read(&from, &to);
            } else if kind.is_file() {
                // A socket has nothing on the disk.
                let file = File { durable: fs::read(from).unwrap(), pending: Vec::new() };
                self.names.insert(to, self.files.len());
                self.files.push(file);
            }
        }
    }

    fn file(&mut self, path: &Path) -> Option<&mut File> {
        self.names.get(path).map(|&file| &mut self.files[file])
    }

    /// What happened next.
    pub fn goes_on(&mut self, trace: &Trace, moment: Moment) {
        match moment {
            Moment::Begin(call) => self.begin(call, &trace.acts[call]),
            Moment::End(call, returned) => self.end(call, &trace.acts[call], returned),
        }
    }

    fn begin(&mut self, call: usize, act: &Act) {
        match act {
            Act::Write { fd, path, at, data, .. } if path.starts_with(&self.root) => {
                let position = self.positions.get(fd).copied().unwrap_or_default();
                let at = at.map_or(position, |at| usize::try_from(at).unwrap());
                let change = Change::Write { at, data: data.clone() };
                self.send(call, path, change);
            }
            Act::Truncate { path, length } => {
                self.send(call, path, Change::Length(usize::try_from(*length).unwrap()));
            }
            Act::Sync { path } => {
                let returned = |it: &&mut Pending| it.returned;
                if let Some(file) = self.file(path) {
                    file.pending.iter_mut().filter(returned).for_each(|it| it.syncs.push(call));
                }
            }
            _ => {}
        }
    }

    fn send(&mut self, call: usize, path: &Path, change: Change) {
        if let Some(file) = self.file(path) {
            file.pending.push(Pending { call, change, returned: false, syncs: Vec::new() });
        }
    }

    fn end(&mut self, call: usize, act: &Act, returned: i64) {
        let failed = returned < 0;
        match act {
            Act::Write { path, fd, at, durable, .. } => {
                if at.is_none() && !failed {
                    *self.positions.entry(*fd).or_default() += usize::try_from(returned).unwrap();
                }
                self.returned(call, path, failed, *durable);
            }
            Act::Truncate { path, .. } => self.returned(call, path, failed, false),
            _ if failed => {}
            Act::Open { path, creates, truncates, appends } => {
                let fd = u32::try_from(returned).unwrap();
                if path.starts_with(&self.root) {
                    self.opened(call, path, *creates, *truncates);
                }
                let length = self.file(path).map_or(0, |file| file.now().len());
                self.positions.insert(fd, if *appends { length } else { 0 });
            }
            Act::Close { fd } => drop(self.positions.remove(fd)),
            Act::Seek { fd } => {
                self.positions.insert(*fd, usize::try_from(returned).unwrap());
            }
            Act::Sync { path } => self.synced(call, path),
            Act::Rename { from, to } => {
                if self.names.contains_key(from) {
                    self.name(Naming::Rename(from.clone(), to.clone()));
                }
            }
            Act::Remove { path } => {
                if self.names.contains_key(path) {
                    self.name(Naming::Unlink(path.clone()));
                }
            }
            Act::MakeDirectory { path } if path.starts_with(&self.root) => {
                panic!("a running member has made the directory {}", path.display())
            }
            Act::MakeDirectory { .. } => {}
        }
    }

    fn name(&mut self, naming: Naming) {
        naming.clone().apply(&mut self.names);
        self.namings.push(naming);
    }

    fn returned(&mut self, call: usize, path: &Path, failed: bool, durable: bool) {
        let lies = self.lies;
        let Some(file) = self.file(path) else { return };
        let Some(index) = file.pending.iter().position(|it| it.call == call) else { return };
        if failed {
            file.pending.remove(index);
        } else if durable && !lies {
            let done = file.pending.remove(index);
            done.change.apply(&mut file.durable, |_| true);
        } else {
            file.pending[index].returned = true;
        }
    }

    fn opened(&mut self, call: usize, path: &Path, creates: bool, truncates: bool) {
        if creates && !self.names.contains_key(path) {
            self.name(Naming::Link(path.to_owned(), self.files.len()));
            self.files.push(File::default());
        } else if truncates {
            self.send(call, path, Change::Length(0));
            self.returned(call, path, false, false);
        }
    }

    fn synced(&mut self, call: usize, path: &Path) {
        if self.lies {
            return;
        }
        if let Some(file) = self.file(path) {
            let (done, left) = std::mem::take(&mut file.pending)
                .into_iter()
                .partition::<Vec<_>, _>(|it| it.syncs.contains(&call));
            file.pending = left;
            done.into_iter().for_each(|it| it.change.apply(&mut file.durable, |_| true));
            return;
        }
        // A directory: its names, and by the order of the journal all that came before them.
        let in_it = |naming: &Naming| naming.path().parent() == Some(path);
        let count = self.namings.iter().rposition(in_it).map_or(0, |last| last + 1);
        let durable: Vec<Naming> = self.namings.drain(..count).collect();
        durable.into_iter().for_each(|naming| naming.apply(&mut self.durable_names));
    }

    /// Whether a write is on its way that may be torn.
    pub fn has_pending(&self) -> bool {
        self.files.iter().any(|file| !file.pending.is_empty())
    }

    /// Writes what is there after a power cut now.
    pub fn cut(&self, cut: Cut, rng: &mut Rng, to: &Path) {
        let mut names = self.durable_names.clone();
        let most = u32::try_from(self.namings.len()).unwrap();
        let kept: usize = match cut {
            Cut::Nothing => 0,
            Cut::All => self.namings.len(),
            Cut::Torn => rng.below(most + 1),
        };
        self.namings[..kept].iter().for_each(|naming| naming.clone().apply(&mut names));
        self.make_directories(to);
        for (path, file) in names {
            write(&self.in_copy(&path, to), &self.files[file].cut(cut, rng));
        }
    }

    fn in_copy(&self, path: &Path, to: &Path) -> PathBuf {
        to.join(path.strip_prefix(&self.root).unwrap())
    }

    fn make_directories(&self, to: &Path) {
        for path in &self.directories {
            let path = self.in_copy(path, to);
            DirBuilder::new().recursive(true).mode(0o700).create(path).unwrap();
        }
    }

    /// What is there if the machine has power all the time; of calls that have not returned, some.
    pub fn keep(&self, rng: &mut Rng, to: &Path) {
        self.make_directories(to);
        for (path, &file) in &self.names {
            let file = &self.files[file];
            let mut content = file.durable.clone();
            for it in &file.pending {
                if it.returned || rng.below::<u8>(2) == 0 {
                    it.change.apply(&mut content, |_| true);
                }
            }
            write(&self.in_copy(path, to), &content);
        }
    }
}

impl File {
    fn now(&self) -> Vec<u8> {
        let mut content = self.durable.clone();
        self.pending.iter().for_each(|it| it.change.apply(&mut content, |_| true));
        content
    }

    fn cut(&self, cut: Cut, rng: &mut Rng) -> Vec<u8> {
        match cut {
            Cut::Nothing => self.durable.clone(),
            Cut::All => self.now(),
            Cut::Torn => {
                let most = u32::try_from(self.pending.len()).unwrap();
                // Of each sector, how many of the writes it has seen.
                let mut seen: BTreeMap<usize, usize> = BTreeMap::new();
                let mut content = self.durable.clone();
                for (index, it) in self.pending.iter().enumerate() {
                    let keeps = |sector: usize| {
                        *seen.entry(sector).or_insert_with(|| rng.below(most + 1)) > index
                    };
                    it.change.apply(&mut content, keeps);
                }
                content
            }
        }
    }
}

impl Change {
    /// In those sectors that keep it; a length is a sector of its own.
    fn apply(&self, content: &mut Vec<u8>, mut keeps: impl FnMut(usize) -> bool) {
        match self {
            Self::Length(length) => {
                if keeps(usize::MAX) {
                    content.resize(*length, 0);
                }
            }
            Self::Write { at, data } => {
                let mut begin = *at;
                while begin < at + data.len() {
                    let end = (begin / SECTOR * SECTOR + SECTOR).min(at + data.len());
                    if keeps(begin / SECTOR) {
                        if content.len() < end {
                            content.resize(end, 0);
                        }
                        content[begin..end].copy_from_slice(&data[begin - at..end - at]);
                    }
                    begin = end;
                }
            }
        }
    }
}

impl Naming {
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
