//! Runs the functions in `remote/` on other machines, over one SSH connection to each.
//!
//! Each connection keeps one shell open. A firewall that limits logins, or a key that needs a touch,
//! can therefore stop a cutover only before its first change. A lost connection is never reopened.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use super::Result;
use super::interrupt::{self, Interrupt};
use super::reply::{Reply, ReplyParser};
use crate::fs::shell_quote;

const REMOTE_FUNCTIONS: [&str; 7] = [
    include_str!("remote/common.sh"),
    include_str!("remote/files.sh"),
    include_str!("remote/units.sh"),
    include_str!("remote/node.sh"),
    include_str!("remote/signers.sh"),
    include_str!("remote/horcrux.sh"),
    include_str!("remote/cosigner.sh"),
];

/// Long enough to type a password, and for systemd to kill a unit that does not stop.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);
/// A longer line is split. The status of 200 chains is a fraction of this.
const MAX_LINE_BYTES: u64 = 16 << 20;

/// The open connections, by their ssh destination.
pub(super) struct Connections {
    sessions: BTreeMap<String, Session>,
    uses_sudo: bool,
    interrupt: Interrupt,
}

impl Connections {
    pub(super) fn new(uses_sudo: bool) -> Result<Self> {
        Ok(Self { sessions: BTreeMap::new(), uses_sudo, interrupt: Interrupt::catch()? })
    }

    /// Logs in, unless the connection is already open.
    pub(super) fn open(&mut self, host: &str) -> Result<()> {
        if self.sessions.contains_key(host) {
            return Ok(());
        }
        let session = Session::start(host, self.uses_sudo);
        let session = session.map_err(|error| format!("cannot run ssh: {error}"))?;
        self.sessions.insert(host.to_owned(), session);

        self.call(host, &["true"]).map(drop).or_else(|_| {
            self.interrupt.check()?;
            let sudo = if self.uses_sudo { " with sudo" } else { "" };
            Err(format!("{host}: failed to log in and run bash{sudo}"))
        })
    }

    pub(super) fn is_open(&self, host: &str) -> bool {
        self.sessions.contains_key(host)
    }

    /// Runs a function. Fails only if there is no reply.
    pub(super) fn call(&mut self, host: &str, words: &[&str]) -> Result<Reply> {
        self.interrupt.check()?;
        let session = self.sessions.get_mut(host);
        let reply = session.and_then(|session| session.call(words, &self.interrupt));

        reply.ok_or_else(|| {
            self.sessions.remove(host);
            let lost = format!("{host}: the connection was lost");
            // Ctrl-C can end ssh before this process has noticed it.
            self.pause().err().unwrap_or(lost)
        })
    }

    /// Runs a function that must succeed, and returns its output.
    pub(super) fn run(&mut self, host: &str, words: &[&str]) -> Result<String> {
        let reply = self.call(host, words)?;
        if reply.code == 0 {
            return Ok(reply.output);
        }
        let function = words.first().copied().unwrap_or_default();
        Err(match reply.errors.trim() {
            "" => format!("{host}: `{function}` failed with exit code {}", reply.code),
            errors => format!("{host}: {errors}"),
        })
    }

    /// Waits before the next poll.
    pub(super) fn pause(&self) -> Result<()> {
        thread::sleep(interrupt::POLL_INTERVAL);
        self.interrupt.check()
    }
}

struct Session {
    ssh: Child,
    input: ChildStdin,
    lines: Receiver<String>,
    /// Text that precedes the next request.
    preamble: String,
}

impl Session {
    fn start(host: &str, uses_sudo: bool) -> io::Result<Self> {
        let shell = if uses_sudo { "sudo -n bash -s" } else { "bash -s" };
        let mut ssh = Command::new("ssh")
            .args(["-T", "-o", "ServerAliveInterval=5", "--", host, shell])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let pipes = ssh.stdin.take().zip(ssh.stdout.take());
        let (input, output) = pipes.ok_or_else(|| io::Error::other("it has no pipes"))?;

        let (sender, lines) = mpsc::sync_channel(16);
        thread::Builder::new().spawn(move || read_lines(output, &sender))?;
        Ok(Self { ssh, input, lines, preamble: REMOTE_FUNCTIONS.concat() })
    }

    fn call(&mut self, words: &[&str], interrupt: &Interrupt) -> Option<Reply> {
        // No login message or file can contain a random tag.
        let tag = format!("cosigner-{:016x}", getrandom::u64().ok()?);
        let words: Vec<String> = words.iter().map(shell_quote).collect();
        // The braces keep a truncated request from running.
        let request = format!("{{ serve {tag} {}; }}\n", words.join(" "));
        let text = std::mem::take(&mut self.preamble) + &request;
        self.input.write_all(text.as_bytes()).ok()?;

        let mut parser = ReplyParser::new(&tag);
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while Instant::now() < deadline && interrupt.check().is_ok() {
            match self.lines.recv_timeout(interrupt::POLL_INTERVAL) {
                Ok(line) if let Some(reply) = parser.push(&line) => return Some(reply),
                Ok(_) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        None
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // ssh may already have exited. Unlike SIGKILL, this lets it restore the terminal at a prompt.
        let pid = rustix::process::Pid::from_child(&self.ssh);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
}

fn read_lines(output: ChildStdout, sender: &SyncSender<String>) {
    let mut reader = BufReader::new(output);
    loop {
        let mut line = Vec::new();
        let read = reader.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line);
        if !matches!(read, Ok(1..)) || sender.send(String::from_utf8_lossy(&line).into()).is_err() {
            return;
        }
    }
}
