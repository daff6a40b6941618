//! Parses a cluster's system calls from `strace` output, and counts those that one vote needs.

use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The member ID and name of each thread, by thread ID.
pub type Threads = BTreeMap<String, (usize, String)>;

/// One system call.
#[derive(Debug)]
pub struct Call {
    member: usize,
    thread: String,
    /// When the call began, in µs.
    at: u64,
    /// The call with its arguments and return value.
    text: String,
}

/// The category in which a call is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Blocks until data is on disk.
    Sync,
    /// Reads from a socket.
    Read,
    /// Writes to a socket.
    Write,
    /// Polls for events, and may sleep until one arrives.
    Wait,
    /// Wakes a thread.
    Wake,
    Other,
}

/// How many calls of each kind there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Synchronous writes to disk.
    pub syncs: usize,
    /// Reads from sockets.
    pub reads: usize,
    /// Writes to sockets.
    pub writes: usize,
    /// `epoll_wait`, asleep or not.
    pub waits: usize,
    /// Threads woken.
    pub wakes: usize,
}

impl Call {
    /// The name of the thread that made the call.
    pub fn thread(&self) -> &str {
        &self.thread
    }

    /// The call with its arguments and return value.
    pub fn text(&self) -> &str {
        &self.text
    }

    fn kind(&self) -> Kind {
        let mentions = |fragment: &str| self.text.contains(fragment);
        match self.text.split('(').next().unwrap_or_default() {
            "fsync" | "fdatasync" => Kind::Sync,
            "pwritev2" if mentions("DSYNC") => Kind::Sync,
            "futex" if mentions("FUTEX_WAKE") => Kind::Wake,
            "write" if mentions("eventfd") => Kind::Wake,
            "read" | "readv" | "recvfrom" | "recvmsg" if mentions("<TCP") => Kind::Read,
            "write" | "writev" | "sendto" | "sendmsg" if mentions("<TCP") => Kind::Write,
            name if name.starts_with("epoll_") => Kind::Wait,
            _ => Kind::Other,
        }
    }
}

/// Parses the output of `strace -f -ttt -yy` into the calls of these threads, in the order in which
/// they began.
pub fn parse(text: &str, threads: &Threads) -> Vec<Call> {
    let mut calls: Vec<Call> = Vec::new();
    // The index of each thread's latest call.
    let mut last: BTreeMap<&str, usize> = BTreeMap::new();
    for line in text.lines() {
        let Some((thread_id, rest)) = line.split_once(' ') else { continue };
        let Some((at, entry)) = rest.trim_start().split_once(' ') else { continue };
        let Some((member, thread)) = threads.get(thread_id) else { continue };

        if entry.starts_with("<... ") {
            // The rest of a call whose line was interrupted by other threads.
            let call = last.get(thread_id).and_then(|&call| calls.get_mut(call));
            if let (Some(call), Some((_, end))) = (call, entry.split_once(" resumed>")) {
                call.text.push_str(end);
            }
        } else if !entry.starts_with(['+', '-']) {
            last.insert(thread_id, calls.len());
            let text = entry.trim_end_matches("<unfinished ...>").to_owned();
            let at = at.replace('.', "").parse().unwrap();
            calls.push(Call { member: *member, thread: thread.clone(), at, text });
        }
    }
    calls
}

/// Groups the calls by vote. A vote starts with the read of a request from the node at
/// `node_address`, and ends with the write of the reply.
pub fn votes(calls: Vec<Call>, node_address: &str) -> Vec<Vec<Call>> {
    let connection = format!("->{node_address}]");
    let mut votes = Vec::new();
    let mut vote: Option<Vec<Call>> = None;
    for call in calls {
        let kind = call.text.contains(&connection).then(|| call.kind());
        if vote.is_none() && kind == Some(Kind::Read) && !call.text.contains("EAGAIN") {
            vote = Some(Vec::new());
        }
        if let Some(mut vote_calls) = vote.take() {
            vote_calls.push(call);
            match kind {
                Some(Kind::Write) => votes.push(vote_calls),
                _ => vote = Some(vote_calls),
            }
        }
    }
    votes
}

impl Counts {
    /// The typical cost of a vote for these members: the first quartile of each kind of call.
    ///
    /// Noise almost always adds calls: heartbeats, pings, or a second signing set because `strace`
    /// has slowed a cosigner down. Only rarely does one call handle two simultaneous events.
    pub fn typical(votes: &[Vec<Call>], members: &[usize]) -> Self {
        let quartile = |kind: Kind| {
            let is_counted = |call: &&Call| members.contains(&call.member) && call.kind() == kind;
            let mut per_vote: Vec<usize> =
                votes.iter().map(|vote| vote.iter().filter(is_counted).count()).collect();
            per_vote.sort_unstable();
            per_vote[per_vote.len() / 4]
        };
        Self {
            syncs: quartile(Kind::Sync),
            reads: quartile(Kind::Read),
            writes: quartile(Kind::Write),
            waits: quartile(Kind::Wait),
            wakes: quartile(Kind::Wake),
        }
    }
}

/// Formats the vote with the fewest calls as a table. The times are several times longer than
/// without `strace`.
pub fn table(votes: &[Vec<Call>]) -> String {
    let vote = votes.iter().min_by_key(|vote| vote.len()).expect("no vote was seen");
    let began = vote.first().map_or(0, |call| call.at);
    let mut table = String::from("    µs  member  thread           call\n");
    for Call { member, thread, at, text } in vote {
        let at = at.saturating_sub(began);
        let _ = writeln!(table, "{at:6}  {member:6}  {thread:15}  {text}");
    }
    table
}

#[test]
fn only_system_calls_between_request_and_reply_are_counted() {
    let text = "\
7     100.000001 epoll_wait(16<anon_inode:[eventpoll]>, [...], 1024, 59) = 1
7     100.000002 recvfrom(20<TCP:[127.0.0.1:5->127.0.0.1:9]>, \"\"..., 32768, 0, NULL, NULL) = 1044
8     100.000003 futex(0x5e5, FUTEX_WAIT_PRIVATE, 4294967295, NULL <unfinished ...>
7     100.000004 writev(22<TCP:[127.0.0.1:6->127.0.0.1:8]>, [...], 1 <unfinished ...>
9     100.000005 fdatasync(4</elsewhere>) = 0
8     100.000006 <... futex resumed>) = 0
7     100.000007 <... writev resumed>) = 423
8     100.000008 pwritev2(4</watermark>, [...], 1, 0, RWF_DSYNC) = 4096
8     100.000009 write(17<anon_inode:[eventfd]>, \"\"..., 8) = 8
7     100.000010 epoll_wait(16<anon_inode:[eventpoll]>, [...], 1024, 3) = 1
7     100.000011 sendto(20<TCP:[127.0.0.1:5->127.0.0.1:9]>, \"\"..., 1044, MSG_NOSIGNAL, NULL, 0) = 1044
7     100.000012 epoll_wait(16<anon_inode:[eventpoll]>,  <detached ...>
8     100.000013 +++ exited with 0 +++
";

    let thread = |number: &str, member, name: &str| (number.to_owned(), (member, name.to_owned()));
    let threads = Threads::from([thread("7", 1, "signing"), thread("8", 2, "watermark-a")]);
    let votes = votes(parse(text, &threads), "127.0.0.1:9");
    assert_eq!(votes.len(), 1);

    let counts = |syncs, reads, writes, waits, wakes| Counts { syncs, reads, writes, waits, wakes };
    assert_eq!(Counts::typical(&votes, &[1]), counts(0, 1, 2, 1, 0));
    assert_eq!(Counts::typical(&votes, &[2]), counts(1, 0, 0, 0, 1));
    let table = table(&votes);
    assert!(table.contains("     2       1  signing          writev(22<TCP"), "{table}");
    assert!(table.contains("[...], 1 ) = 423\n"), "{table}");
}
