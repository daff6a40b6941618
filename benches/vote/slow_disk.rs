//! Simulates a slow disk by having `strace` delay every watermark write of a running cosigner.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The delay of a disk that is slow, but has not stalled.
pub(crate) const DELAY: Duration = Duration::from_millis(500);

pub(crate) const NO_STRACE: &str = "strace is not installed or may not trace";

/// The name prefix of the threads that write watermarks.
const WRITER_THREAD_PREFIX: &str = "watermark-";

/// The disk stays slow until this is dropped, which also releases a waiting write.
pub(crate) struct SlowDisk(Child);

impl SlowDisk {
    /// Returns once the disk is slow, or `None` if `strace` is missing or is not allowed to trace.
    ///
    /// Only the writer thread is traced. `strace` stops a thread at every system call, so tracing
    /// all threads would slow down the whole cosigner.
    pub(crate) fn attach(pid: u32, delay: Duration) -> Option<Self> {
        let inject = format!("inject=pwritev2:delay_enter={}", delay.as_micros());
        let mut strace = Command::new("strace");
        strace.args([
            "-o",
            "/dev/null",
            "-e",
            "trace=pwritev2",
            "-e",
            &inject,
            "-p",
            &writer_thread_id(pid),
        ]);
        let mut slow = Self(strace.stderr(Stdio::piped()).spawn().ok()?);

        let mut first_line = String::new();
        BufReader::new(slow.0.stderr.take()?).read_line(&mut first_line).ok()?;
        first_line.contains("attached").then_some(slow)
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The ID of the watermark writer thread of a cosigner with one chain.
fn writer_thread_id(pid: u32) -> String {
    let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(Result::unwrap);
    let is_writer = |thread: &fs::DirEntry| {
        let name = fs::read_to_string(thread.path().join("comm"));
        name.is_ok_and(|name| name.starts_with(WRITER_THREAD_PREFIX))
    };
    let writer = threads.find(is_writer).expect("a thread that writes the watermark");
    writer.file_name().into_string().unwrap()
}
