//! Records a process's file operations with `strace`, and parses them in order.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The system calls that change files or make changes durable.
const CALLS: &str = "openat,creat,close,lseek,write,writev,pwrite64,pwritev,pwritev2,fsync,fdatasync,\
     ftruncate,fallocate,rename,renameat,renameat2,link,linkat,unlink,unlinkat,mkdir,mkdirat,rmdir";

/// The effect of a system call on files.
#[derive(Clone, Debug)]
pub enum FileOperation {
    /// Opens, creates or truncates a file.
    Open {
        path: PathBuf,
        creates: bool,
        truncates: bool,
        appends: bool,
    },
    /// Closes a descriptor, which discards its position.
    Close {
        fd: u32,
    },
    /// Moves a descriptor's position to the offset that the call returns.
    Seek {
        fd: u32,
    },
    /// Writes at offset `at`, or else at the current position. If `durable` is set, the call
    /// returns only when the data is on disk.
    Write {
        fd: u32,
        path: PathBuf,
        at: Option<u64>,
        data: Vec<u8>,
        durable: bool,
    },
    /// Makes a file's data or a directory's entries durable.
    Sync {
        path: PathBuf,
    },
    /// Sets a file's length.
    Truncate {
        path: PathBuf,
        length: u64,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    /// Removes a file or directory.
    Remove {
        path: PathBuf,
    },
    MakeDirectory {
        path: PathBuf,
    },
}

/// The start or end of a call, by its index in the trace. Calls of different threads overlap.
#[derive(Clone, Copy, Debug)]
pub enum TraceEvent {
    /// A call has begun.
    Begin(usize),
    /// A call has returned this value, which is negative if it failed.
    End(usize, i64),
}

/// A parsed trace.
#[derive(Debug, Default)]
pub struct Trace {
    /// The calls, in the order in which they began.
    pub operations: Vec<FileOperation>,
    /// The starts and ends of the calls, in order.
    pub events: Vec<TraceEvent>,
}

/// Wraps a command so that its trace is written to `to`. The spawned process is the command itself,
/// so signals reach it, and the tracer exits with it.
pub fn traced(inner: &Command, to: &Path) -> Command {
    let trace = format!("trace={CALLS}");
    wrapped(inner, &["-y", "-xx", "-s", "4194304", "-e", &trace], to)
}

/// Like [`traced`], with custom `strace` options.
pub fn wrapped(inner: &Command, options: &[&str], to: &Path) -> Command {
    let mut outer = Command::new("strace");
    outer.args(["-D", "-f", "-o"]).arg(to).args(options);
    outer.arg(inner.get_program()).args(inner.get_args());
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    outer
}

/// Fails the test unless `strace` is installed and permitted to trace.
pub fn require() {
    let probe = Command::new("strace").args(["-o", "/dev/null", "true"]).status();
    assert!(probe.is_ok_and(|status| status.success()), "strace is missing or may not trace");
}

impl Trace {
    /// Parses the output of [`traced`].
    pub fn parse(text: &str) -> Self {
        let mut trace = Self::default();
        let mut open_calls: BTreeMap<&str, usize> = BTreeMap::new();
        for line in text.lines() {
            let Some((pid, rest)) = line.split_once(' ') else { continue };
            let rest = rest.trim_start();

            if rest.starts_with("<... ") {
                if let Some(call) = open_calls.remove(pid) {
                    trace.end(call, rest);
                }
                continue;
            }

            let Some((name, arguments)) = rest.split_once('(') else { continue };
            // `???` is the call of a thread that was killed before `strace` could inspect it.
            if name.starts_with(['+', '-', '?']) {
                continue;
            }

            let (arguments, unfinished) = match arguments.strip_suffix("<unfinished ...>") {
                Some(arguments) => (arguments, true),
                None => {
                    (arguments.rsplit_once(" = ").map_or(arguments, |(before, _)| before), false)
                }
            };
            let Some(operation) = parse_operation(name, arguments.trim_end()) else { continue };

            let call = trace.operations.len();
            trace.operations.push(operation);
            trace.events.push(TraceEvent::Begin(call));
            if unfinished {
                open_calls.insert(pid, call);
            } else {
                trace.end(call, rest);
            }
        }
        trace
    }

    fn end(&mut self, call: usize, line: &str) {
        let returned = line.rsplit_once(" = ").map_or("-1", |(_, returned)| returned);
        let number = returned.split([' ', '<']).next().and_then(|number| number.parse().ok());
        // The call of a killed process has no return value.
        if let Some(number) = number {
            self.events.push(TraceEvent::End(call, number));
        }
    }
}

/// Parses a call into a file operation, or returns `None` if it does not concern a file.
fn parse_operation(name: &str, arguments: &str) -> Option<FileOperation> {
    let arguments = arguments.strip_suffix(')').unwrap_or(arguments);
    let parts: Vec<&str> = arguments.split(", ").collect();
    let strings: Vec<Vec<u8>> = arguments.split('"').skip(1).step_by(2).map(unescape).collect();
    let path_argument = |index: usize| strings.get(index).map(|name| as_path(name));
    let path = || parts.first().and_then(|fd| path_of(fd));
    let fd = || parts.first()?.split('<').next()?.parse().ok();
    let number = |from_end: usize| parts.get(parts.len().checked_sub(from_end)?)?.parse().ok();

    Some(match name {
        "openat" | "creat" => {
            let has = |flag: &str| name == "creat" || arguments.contains(flag);
            let appends = arguments.contains("O_APPEND");
            let creates = has("O_CREAT");
            let truncates = has("O_TRUNC");
            FileOperation::Open { path: path_argument(0)?, creates, truncates, appends }
        }
        "close" => FileOperation::Close { fd: fd()? },
        "lseek" => FileOperation::Seek { fd: fd()? },
        "write" | "writev" | "pwrite64" | "pwritev" | "pwritev2" => {
            let at = match name {
                "pwrite64" | "pwritev" => Some(number(1)?),
                "pwritev2" => Some(number(2)?),
                _ => None,
            };
            let durable = arguments.ends_with("RWF_DSYNC");
            FileOperation::Write { fd: fd()?, path: path()?, at, data: strings.concat(), durable }
        }
        "fsync" | "fdatasync" => FileOperation::Sync { path: path()? },
        "ftruncate" => FileOperation::Truncate { path: path()?, length: number(1)? },
        "rename" | "renameat" | "renameat2" => {
            FileOperation::Rename { from: path_argument(0)?, to: path_argument(1)? }
        }
        "unlink" | "unlinkat" | "rmdir" => FileOperation::Remove { path: path_argument(0)? },
        "mkdir" | "mkdirat" => FileOperation::MakeDirectory { path: path_argument(0)? },
        other => panic!("the process has called {other}, which this test does not know"),
    })
}

/// Extracts the path from a descriptor such as `4<\x2f…>`.
fn path_of(descriptor: &str) -> Option<PathBuf> {
    let (_, path) = descriptor.split_once('<')?;
    Some(as_path(&unescape(path.split('>').next()?)))
}

fn as_path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(String::from_utf8_lossy(bytes).into_owned())
}

/// Decodes `\x2f\x74…`. Anything else, such as `socket:[7]`, is returned unchanged.
fn unescape(text: &str) -> Vec<u8> {
    let digits: String = text.split("\\x").collect();
    hex::decode(digits).unwrap_or_else(|_| text.as_bytes().to_vec())
}

#[test]
fn interleaved_system_calls_are_parsed_in_order() {
    let text = "\
7   pwritev2(4<\\x2f\\x61>, [{iov_base=\"\\x01\\x02\", iov_len=2}], 1, 4096, RWF_DSYNC <unfinished ...>
8   write(2<\\x2f\\x6c>, \"\\x68\\x69\", 2) = 2
7   <... pwritev2 resumed>)             = 2
8   openat(AT_FDCWD<\\x2f>, \"\\x2f\\x62\", O_WRONLY|O_CREAT|O_CLOEXEC, 0600) = 5<\\x2f\\x62>
8   fdatasync(5<\\x2f\\x62> <unfinished ...>
8   +++ killed by SIGKILL +++
";

    let trace = Trace::parse(text);
    let [first, second, opened, synced] = trace.operations.as_slice() else { panic!("{trace:?}") };
    assert!(
        matches!(first, FileOperation::Write { fd: 4, at: Some(4096), data, durable: true, .. } if *data == [1, 2])
    );
    assert!(
        matches!(second, FileOperation::Write { at: None, data, durable: false, .. } if data == b"hi")
    );
    assert!(
        matches!(opened, FileOperation::Open { path, creates: true, .. } if path == Path::new("/b"))
    );
    assert!(matches!(synced, FileOperation::Sync { path } if path == Path::new("/b")));

    let order: Vec<(bool, usize)> = trace
        .events
        .iter()
        .map(|event| match event {
            TraceEvent::Begin(call) => (true, *call),
            TraceEvent::End(call, _) => (false, *call),
        })
        .collect();
    let begins = true;
    let ends = false;
    assert_eq!(
        order,
        [(begins, 0), (begins, 1), (ends, 1), (ends, 0), (begins, 2), (ends, 2), (begins, 3)]
    );
}
