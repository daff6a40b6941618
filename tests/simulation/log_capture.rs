//! Captures the product's tracing events: the audit event that precedes each released share or
//! approval, the announcement of each write, and the ordinary log if the schedule is being traced.

use std::cell::RefCell;
use std::fmt::{self, Write as _};
use std::sync::Once;

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};

/// One released share or approval, as the cosigner logged it.
#[derive(Clone, Debug, Default)]
pub struct Release {
    pub chain: String,
    pub hrs: String,
    /// Hash of the fields without the timestamp, in hex.
    pub content: String,
    /// The session ID, in hex.
    pub session: String,
    pub set: u32,
    pub kind: String,
    pub message: String,
}

#[derive(Default)]
struct CapturedEvents {
    releases: Vec<Release>,
    /// `None` unless the schedule is being traced.
    log: Option<Vec<String>>,
}

thread_local! {
    static CAPTURED: RefCell<CapturedEvents> = RefCell::default();
}

struct CaptureSubscriber;

/// Starts capturing the current thread's events, and discards any earlier ones.
pub fn start_capture(with_log: bool) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        tracing::subscriber::set_global_default(CaptureSubscriber).unwrap();
    });
    CAPTURED.with_borrow_mut(|captured| {
        *captured = CapturedEvents { releases: Vec::new(), log: with_log.then(Vec::new) };
    });
}

/// Returns the releases since the last call.
pub fn take_releases() -> Vec<Release> {
    CAPTURED.with_borrow_mut(|captured| std::mem::take(&mut captured.releases))
}

/// Returns the log lines since the last call.
pub fn take_log() -> Vec<String> {
    CAPTURED
        .with_borrow_mut(|captured| captured.log.as_mut().map(std::mem::take).unwrap_or_default())
}

fn is_release(metadata: &Metadata<'_>) -> bool {
    metadata.target() == "cosigner::gave"
}

fn is_write(metadata: &Metadata<'_>) -> bool {
    metadata.target() == "cosigner::write"
}

impl Subscriber for CaptureSubscriber {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        let ours = metadata.target().starts_with("cosigner");
        if is_release(metadata) || is_write(metadata) {
            Interest::always()
        } else if ours && *metadata.level() <= Level::INFO {
            Interest::sometimes()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        is_release(metadata)
            || is_write(metadata)
            || CAPTURED.with_borrow(|captured| captured.log.is_some())
    }

    fn event(&self, event: &Event<'_>) {
        if is_write(event.metadata()) {
            let mut path = PathField::default();
            event.record(&mut path);
            return super::crash::before_write(path.0.into());
        }
        if is_release(event.metadata()) {
            let mut release = Release::default();
            event.record(&mut release);
            CAPTURED.with_borrow_mut(|captured| captured.releases.push(release));
            return;
        }

        let mut line = Line(String::new());
        event.record(&mut line);
        CAPTURED.with_borrow_mut(|captured| {
            if let Some(log) = &mut captured.log {
                log.push(line.0);
            }
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

impl Release {
    fn set_field(&mut self, name: &str, text: String) {
        match name {
            "chain" => self.chain = text,
            "hrs" => self.hrs = text,
            "content" => self.content = text,
            "session" => self.session = text,
            "kind" => self.kind = text,
            "message" => self.message = text,
            _ => {}
        }
    }
}

impl Visit for Release {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "set" {
            self.set = u32::try_from(value).unwrap();
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set_field(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.set_field(field.name(), format!("{value:?}"));
    }
}

#[derive(Default)]
struct PathField(String);

impl Visit for PathField {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "path" {
            self.0 = format!("{value:?}");
        }
    }
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let separator = if self.0.is_empty() { "" } else { ", " };
        let _ = match field.name() {
            "message" => write!(self.0, "{separator}{value:?}"),
            name => write!(self.0, "{separator}{name} {value:?}"),
        };
    }
}
