//! Rate limiting for log lines.

use std::time::{Duration, Instant};

/// Allows a few log lines per time window and counts the rest. Use one per source, so that a noisy
/// source cannot suppress the others. The caller supplies the time.
#[derive(Clone, Debug)]
pub struct LineLimit {
    max_lines: u32,
    window: Duration,
    window_start: Option<Instant>,
    written: u32,
    suppressed: u64,
}

/// Whether to write a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Line {
    /// The caller should write the line.
    Write,
    /// The line is suppressed, and has been counted.
    LeaveOut,
}

impl LineLimit {
    /// Allows at most `max_lines` lines in each `window`.
    pub const fn new(max_lines: u32, window: Duration) -> Self {
        Self { max_lines, window, window_start: None, written: 0, suppressed: 0 }
    }

    /// Records a line, and decides whether it may be written.
    pub fn line(&mut self, now: Instant) -> Line {
        if self.window_has_ended(now) {
            self.window_start = Some(now);
            self.written = 0;
        }

        if self.written < self.max_lines {
            self.written += 1;
            Line::Write
        } else {
            self.suppress(now);
            Line::LeaveOut
        }
    }

    /// Counts a line as suppressed, regardless of the limit.
    pub fn suppress(&mut self, now: Instant) {
        self.window_start.get_or_insert(now);
        self.suppressed = self.suppressed.saturating_add(1);
    }

    /// Returns and resets the number of suppressed lines once the current window has ended. Returns
    /// `None` before that, or if no line was suppressed.
    pub fn take_suppressed(&mut self, now: Instant) -> Option<u64> {
        if self.suppressed == 0 || !self.window_has_ended(now) {
            return None;
        }
        self.window_start = None;
        Some(std::mem::take(&mut self.suppressed))
    }

    fn window_has_ended(&self, now: Instant) -> bool {
        self.window_start.is_none_or(|began| now.saturating_duration_since(began) >= self.window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_secs(60);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn line_limit_allows_a_quota_per_window_and_counts_the_rest() {
        let mut limit = LineLimit::new(2, WINDOW);
        let start = Instant::now();
        let mut written = 0;

        for n in 0..600_u32 {
            // Ten lines a second for a minute.
            let now = start + SECOND / 10 * n;
            written += u32::from(limit.line(now) == Line::Write);
            assert_eq!(limit.take_suppressed(now), None, "the window is not over");
        }

        assert_eq!(written, 2);
        assert_eq!(limit.take_suppressed(start + WINDOW), Some(598));
        assert_eq!(limit.take_suppressed(start + WINDOW), None, "the count is reported only once");
        assert_eq!(limit.line(start + WINDOW), Line::Write);
    }

    #[test]
    fn suppressed_line_count_carries_over_into_the_next_window() {
        let mut limit = LineLimit::new(1, WINDOW);
        let start = Instant::now();
        assert_eq!(limit.line(start), Line::Write);
        assert_eq!(limit.line(start), Line::LeaveOut);
        assert_eq!(limit.line(start + WINDOW), Line::Write);
        assert_eq!(limit.take_suppressed(start + WINDOW + SECOND), None);
        assert_eq!(limit.take_suppressed(start + WINDOW + WINDOW), Some(1));
    }

    #[test]
    fn line_limit_reports_nothing_if_no_line_was_suppressed() {
        let mut limit = LineLimit::new(1, WINDOW);
        let start = Instant::now();
        assert_eq!(limit.line(start), Line::Write);
        assert_eq!(limit.take_suppressed(start + WINDOW), None);
        limit.suppress(start);
        assert_eq!(limit.take_suppressed(start + WINDOW), Some(1));
    }

    #[test]
    fn line_limit_holds_when_the_clock_goes_backwards() {
        let mut limit = LineLimit::new(1, WINDOW);
        let start = Instant::now() + WINDOW;
        assert_eq!(limit.line(start), Line::Write);
        assert_eq!(limit.line(start - SECOND), Line::LeaveOut);
    }
}
