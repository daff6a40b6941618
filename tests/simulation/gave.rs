//! What the product itself notes: every share and approval before it leaves, and its log where a story is told.

use std::cell::RefCell;
use std::fmt::{self, Write as _};
use std::sync::Once;

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};

/// One share or approval, as the member noted it.
#[derive(Clone, Debug, Default)]
pub struct Gave {
    pub hrs: String,
    /// Hash of the fields without the timestamp, in hex.
    pub content: String,
    /// In hex.
    pub session: String,
    pub set: u32,
    pub kind: String,
    pub what: String,
}

#[derive(Default)]
struct Heard {
    gave: Vec<Gave>,
    /// `None` where nobody listens.
    log: Option<Vec<String>>,
}

thread_local! {
    static HEARD: RefCell<Heard> = RefCell::default();
}

struct Ear;

/// From here on every thread hears what is noted on it.
pub fn listen(with_log: bool) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        tracing::subscriber::set_global_default(Ear).unwrap();
    });
    HEARD.with_borrow_mut(|heard| {
        *heard = Heard { gave: Vec::new(), log: with_log.then(Vec::new) };
    });
}

/// What was given since the last call.
pub fn take_gave() -> Vec<Gave> {
    HEARD.with_borrow_mut(|heard| std::mem::take(&mut heard.gave))
}

/// What was logged since the last call.
pub fn take_log() -> Vec<String> {
    HEARD.with_borrow_mut(|heard| heard.log.as_mut().map(std::mem::take).unwrap_or_default())
}

fn is_gave(metadata: &Metadata<'_>) -> bool {
    metadata.target() == "cosigner::gave"
}

impl Subscriber for Ear {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        let ours = metadata.target().starts_with("cosigner");
        if is_gave(metadata) {
            Interest::always()
        } else if ours && *metadata.level() <= Level::INFO {
            Interest::sometimes()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        is_gave(metadata) || HEARD.with_borrow(|heard| heard.log.is_some())
    }

    fn event(&self, event: &Event<'_>) {
        if is_gave(event.metadata()) {
            let mut gave = Gave::default();
            event.record(&mut gave);
            HEARD.with_borrow_mut(|heard| heard.gave.push(gave));
            return;
        }
        let mut line = Line(String::new());
        event.record(&mut line);
        HEARD.with_borrow_mut(|heard| {
            if let Some(log) = &mut heard.log {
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

impl Gave {
    fn put(&mut self, name: &str, text: String) {
        match name {
            "hrs" => self.hrs = text,
            "content" => self.content = text,
            "session" => self.session = text,
            "kind" => self.kind = text,
            "message" => self.what = text,
            _ => {}
        }
    }
}

impl Visit for Gave {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "set" {
            self.set = u32::try_from(value).unwrap();
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field.name(), format!("{value:?}"));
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
