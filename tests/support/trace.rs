//! What a process did to its files, in order, as `strace` has seen it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The calls that change files, and those that make changes durable.
const CALLS: &str = "openat,creat,close,lseek,write,writev,pwrite64,pwritev,pwritev2,fsync,fdatasync,\
     ftruncate,fallocate,rename,renameat,renameat2,link,linkat,unlink,unlinkat,mkdir,mkdirat,rmdir";

/// What a call does.
#[derive(Clone, Debug)]
pub enum Act {
    /// Opens, makes or empties a file.
    Open { path: PathBuf, creates: bool, truncates: bool, appends: bool },
    /// Forgets a position.
    Close { fd: u32 },
    /// Moves the position of a file to where the call returns.
    Seek { fd: u32 },
    /// Writes at a place, or where the position is. `durable`: only then does the call return.
    Write { fd: u32, path: PathBuf, at: Option<u64>, data: Vec<u8>, durable: bool },
    /// Makes durable what was written to a file, or the names in a directory.
    Sync { path: PathBuf },
    /// Sets the length.
    Truncate { path: PathBuf, length: u64 },
    /// Gives a file another name.
    Rename { from: PathBuf, to: PathBuf },
    /// Takes a name away.
    Remove { path: PathBuf },
    /// Makes a directory.
    MakeDirectory { path: PathBuf },
}

/// One instant of the trace. Calls of several threads overlap.
#[derive(Clone, Copy, Debug)]
pub enum Moment {
    /// A call has begun.
    Begin(usize),
    /// It has returned this; negative if it has failed.
    End(usize, i64),
}

/// All of it.
#[derive(Debug, Default)]
pub struct Trace {
    /// The calls, in the order in which they began.
    pub acts: Vec<Act>,
    /// What happened, in order.
    pub moments: Vec<Moment>,
}

/// Has a command traced into a file. What is spawned is the command's own process: signals reach it, and
/// the tracer ends with it.
pub fn traced(inner: &Command, to: &Path) -> Command {
    let trace = format!("trace={CALLS}");
    wrapped(inner, &["-y", "-xx", "-s", "4194304", "-e", &trace], to)
}

/// The same with other options of `strace`.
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

/// Whether `strace` is there and may trace. Says so if not.
pub fn is_possible(what: &str) -> bool {
    let tried = Command::new("strace").args(["-o", "/dev/null", "true"]).status();
    let possible = tried.is_ok_and(|status| status.success());
    if !possible {
        println!("LEFT OUT: {what}, because strace is not installed or may not trace");
    }
    possible
}

impl Trace {
    /// Reads what [`traced`] has written.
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
            // `???` is the call of a thread that was killed before it was looked at.
            if name.starts_with(['+', '-', '?']) {
                continue;
            }
            let (arguments, unfinished) = match arguments.strip_suffix("<unfinished ...>") {
                Some(arguments) => (arguments, true),
                None => {
                    (arguments.rsplit_once(" = ").map_or(arguments, |(before, _)| before), false)
                }
            };
            let Some(act) = act(name, arguments.trim_end()) else { continue };
            let call = trace.acts.len();
            trace.acts.push(act);
            trace.moments.push(Moment::Begin(call));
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
        // A process that was killed has got no answer.
        if let Some(number) = number {
            self.moments.push(Moment::End(call, number));
        }
    }
}

/// The call as it concerns files; `None` for one that does not.
fn act(name: &str, arguments: &str) -> Option<Act> {
    let arguments = arguments.strip_suffix(')').unwrap_or(arguments);
    let parts: Vec<&str> = arguments.split(", ").collect();
    let strings: Vec<Vec<u8>> = arguments.split('"').skip(1).step_by(2).map(unescape).collect();
    let named = |index: usize| strings.get(index).map(|name| as_path(name));
    let path = || parts.first().and_then(|fd| path_of(fd));
    let fd = || parts.first()?.split('<').next()?.parse().ok();
    let number = |from_end: usize| parts.get(parts.len().checked_sub(from_end)?)?.parse().ok();
    Some(match name {
        "openat" | "creat" => {
            let has = |flag: &str| name == "creat" || arguments.contains(flag);
            let appends = arguments.contains("O_APPEND");
            let (creates, truncates) = (has("O_CREAT"), has("O_TRUNC"));
            Act::Open { path: named(0)?, creates, truncates, appends }
        }
        "close" => Act::Close { fd: fd()? },
        "lseek" => Act::Seek { fd: fd()? },
        "write" | "writev" | "pwrite64" | "pwritev" | "pwritev2" => {
            let at = match name {
                "pwrite64" | "pwritev" => Some(number(1)?),
                "pwritev2" => Some(number(2)?),
                _ => None,
            };
            let durable = arguments.ends_with("RWF_DSYNC");
            Act::Write { fd: fd()?, path: path()?, at, data: strings.concat(), durable }
        }
        "fsync" | "fdatasync" => Act::Sync { path: path()? },
        "ftruncate" => Act::Truncate { path: path()?, length: number(1)? },
        "rename" | "renameat" | "renameat2" => Act::Rename { from: named(0)?, to: named(1)? },
        "unlink" | "unlinkat" | "rmdir" => Act::Remove { path: named(0)? },
        "mkdir" | "mkdirat" => Act::MakeDirectory { path: named(0)? },
        other => panic!("the process has called {other}, which this test does not know"),
    })
}

/// `4<\x2f…>`.
fn path_of(descriptor: &str) -> Option<PathBuf> {
    let (_, path) = descriptor.split_once('<')?;
    Some(as_path(&unescape(path.split('>').next()?)))
}

fn as_path(bytes: &[u8]) -> PathBuf {
    PathBuf::from(String::from_utf8_lossy(bytes).into_owned())
}

/// `\x2f\x74…`; anything else, such as `socket:[7]`, stays as it is.
fn unescape(text: &str) -> Vec<u8> {
    let digits: String = text.split("\\x").collect();
    hex::decode(digits).unwrap_or_else(|_| text.as_bytes().to_vec())
}

#[test]
fn calls_of_several_threads_are_read_in_the_order_of_their_ends() {
    let text = "\
7   pwritev2(4<\\x2f\\x61>, [{iov_base=\"\\x01\\x02\", iov_len=2}], 1, 4096, RWF_DSYNC <unfinished ...>
8   write(2<\\x2f\\x6c>, \"\\x68\\x69\", 2) = 2
7   <... pwritev2 resumed>)             = 2
8   openat(AT_FDCWD<\\x2f>, \"\\x2f\\x62\", O_WRONLY|O_CREAT|O_CLOEXEC, 0600) = 5<\\x2f\\x62>
8   fdatasync(5<\\x2f\\x62> <unfinished ...>
8   +++ killed by SIGKILL +++
";
    let trace = Trace::parse(text);
    let [first, said, opened, synced] = trace.acts.as_slice() else { panic!("{trace:?}") };
    assert!(
        matches!(first, Act::Write { fd: 4, at: Some(4096), data, durable: true, .. } if *data == [1, 2])
    );
    assert!(matches!(said, Act::Write { at: None, data, durable: false, .. } if data == b"hi"));
    assert!(matches!(opened, Act::Open { path, creates: true, .. } if path == Path::new("/b")));
    assert!(matches!(synced, Act::Sync { path } if path == Path::new("/b")));
    let order: Vec<(bool, usize)> = trace
        .moments
        .iter()
        .map(|moment| match moment {
            Moment::Begin(call) => (true, *call),
            Moment::End(call, _) => (false, *call),
        })
        .collect();
    let (begins, ends) = (true, false);
    assert_eq!(
        order,
        [(begins, 0), (begins, 1), (ends, 1), (ends, 0), (begins, 2), (ends, 2), (begins, 3)]
    );
}
