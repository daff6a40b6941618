//! Parses the cosigners' logs. Timestamps are comparable because all processes share one clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// One line of a log.
pub(crate) struct Line {
    /// The time of day, comparable with [`now`].
    pub(crate) at: Duration,
    fields: Value,
}

impl Line {
    /// Returns `None` for an incomplete line.
    fn parse(text: &str) -> Option<Self> {
        let fields: Value = serde_json::from_str(text).ok()?;
        let at = time_of_day(fields["timestamp"].as_str()?)?;
        Some(Self { at, fields })
    }

    /// The value of a string field.
    pub(crate) fn text(&self, field: &str) -> Option<&str> {
        self.fields[field].as_str()
    }
}

/// The lines of a log, the last one first.
pub(crate) fn newest_first(log: &str) -> impl Iterator<Item = Line> {
    log.lines().rev().filter_map(Line::parse)
}

/// The current time of day in UTC.
pub(crate) fn now() -> Duration {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Duration::new(since.as_secs() % DAY.as_secs(), since.subsec_nanos())
}

/// The time between two times of day, allowing for midnight. `None` if `to` is the earlier one.
pub(crate) fn since(from: Duration, to: Duration) -> Option<Duration> {
    let elapsed = if to >= from { to - from } else { to + DAY - from };
    (elapsed < DAY / 2).then_some(elapsed)
}

/// Parses a timestamp such as `2026-12-17T19:21:06.123456Z`.
fn time_of_day(timestamp: &str) -> Option<Duration> {
    let (_, time) = timestamp.trim_end_matches('Z').split_once('T')?;
    let mut parts = time.split(':').map(|part| part.parse::<f64>().ok());
    let hours = parts.next()??;
    let minutes = parts.next()??;
    let seconds = parts.next()??;
    Some(Duration::from_secs_f64((hours * 60.0 + minutes) * 60.0 + seconds))
}
