//! Crashes the product's code between any two of its writes.
//!
//! The product announces each write to a file, a database or a boot record with a log event. A
//! crash unwinds the stack from there, which releases the locks as the death of a process would.

use std::cell::RefCell;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};

use cosigner::watermark::SLOT_BYTES;

use super::image::write_private;
use super::random::Rng;

/// A sector is written completely or not at all.
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Copy, Debug)]
pub struct Crash {
    /// How many writes happen first. An action with fewer writes completes.
    pub writes: usize,
    /// The sectors of the last write that do not reach the disk, as a bit mask. Only a watermark's
    /// slot is written in place, so no other write can be torn.
    pub lost_sectors: u8,
}

/// What became of an action.
pub struct Attempt<T> {
    /// `None` after a crash.
    pub result: Option<T>,
    /// The files that it has written, in order.
    pub writes: Vec<PathBuf>,
}

#[derive(Default)]
struct Watch {
    crash: Option<Crash>,
    writes: Vec<PathBuf>,
    /// The content of the last written file before that write, if it may be torn.
    overwritten: Option<Vec<u8>>,
}

/// The payload with which a crash unwinds.
struct Crashed;

thread_local! {
    static WATCH: RefCell<Option<Watch>> = const { RefCell::new(None) };
}

impl Crash {
    /// The death of a process after at most `max_writes`.
    pub fn draw(rng: &mut Rng, max_writes: u64) -> Self {
        Self { writes: rng.between(0, max_writes).try_into().unwrap(), lost_sectors: 0 }
    }
}

pub fn attempt<T>(crash: Option<Crash>, action: impl FnOnce() -> T) -> Attempt<T> {
    WATCH.set(Some(Watch { crash, ..Watch::default() }));
    let result = catch_unwind(AssertUnwindSafe(action));
    let Watch { writes, overwritten, .. } = WATCH.take().unwrap();

    let result = match result {
        Err(panic) if !panic.is::<Crashed>() => resume_unwind(panic),
        result => result.ok(),
    };
    let Some(crash) = crash.filter(|crash| crash.writes == writes.len()) else {
        return Attempt { result, writes };
    };

    if let Some((path, old)) = writes.last().zip(overwritten) {
        tear(path, &old, crash.lost_sectors);
    }
    Attempt { result: None, writes }
}

/// Handles the product's announcement of a write.
pub fn before_write(path: PathBuf) {
    let is_fatal = WATCH.with_borrow_mut(|watch| {
        let Some(watch) = watch.as_mut().filter(|_| !std::thread::panicking()) else {
            return false;
        };
        if watch.crash.is_some_and(|crash| crash.writes == watch.writes.len()) {
            return true;
        }

        let may_tear = watch.crash.is_some_and(|crash| crash.lost_sectors != 0)
            && path.parent().is_some_and(|dir| dir.ends_with("watermarks"));
        watch.overwritten = may_tear.then(|| fs::read(&path).ok()).flatten();
        watch.writes.push(path);
        false
    });

    if is_fatal {
        resume_unwind(Box::new(Crashed));
    }
}

fn tear(path: &Path, old: &[u8], lost_sectors: u8) {
    let mut new = fs::read(path).unwrap();
    let slots = old.chunks(SLOT_BYTES).zip(new.chunks_mut(SLOT_BYTES));
    let mut changed: Vec<_> = slots.filter(|(old, new)| old != new).collect();

    // If both slots have changed, the file was replaced atomically.
    let [(old, slot)] = changed.as_mut_slice() else { return };
    let sectors = old.chunks(SECTOR_BYTES).zip(slot.chunks_mut(SECTOR_BYTES));
    for (_, (old, new)) in sectors.enumerate().filter(|(index, _)| lost_sectors >> index & 1 == 1) {
        new.copy_from_slice(old);
    }
    write_private(path, &new);
}
