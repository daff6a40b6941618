//! Sets up logging to standard error, as text or JSON.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

use super::log_queue::log_queue;
use super::log_targets::with_current_paths;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStyle {
    /// Plain text, for people and journald.
    Text,
    /// One JSON object for each line.
    Json,
}

/// The default log levels of libraries. More verbose levels do not help an operator, but directives
/// can enable them. openraft logs an offline peer as an error, while our own log already reports
/// offline peers, the leader and whether Raft has stopped. At `trace`, the AWS crates log entire
/// requests, including session tokens and vote extensions.
const LIBRARY_LOG_LEVELS: &str =
    "openraft=off,sled=warn,h2=warn,hyper=warn,tonic=warn,rustls=warn,aws=error";

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("[log] level: {0}")]
    Level(#[from] ParseError),
    #[error("cannot start logging: {0}")]
    System(#[from] std::io::Error),
}

/// Starts logging. `directives` is a level, or levels per module (`info,cosigner::peer=debug`).
pub fn init_log(directives: &str, style: LogStyle) -> Result<(), LogError> {
    let directives = with_current_paths(directives);
    let filter = EnvFilter::builder().parse(format!("{LIBRARY_LOG_LEVELS},{directives}"))?;
    let log = log_queue()?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(move || log)
        .log_internal_errors(false)
        .with_ansi(false)
        .with_target(true);

    match style {
        LogStyle::Text => builder.init(),
        LogStyle::Json => builder.json().flatten_event(true).init(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[test]
    fn aws_request_traces_are_never_logged() {
        let filter = EnvFilter::builder().parse(format!("{LIBRARY_LOG_LEVELS},trace")).unwrap();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let writer = Arc::clone(&seen);
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(move || CapturedOutput(Arc::clone(&writer)))
            .finish();

        tracing::subscriber::with_default(subscriber, || {
            tracing::trace!(target: "aws_smithy_runtime::client::orchestrator", "whole request");
            tracing::trace!(target: "aws_sigv4::http_request::sign", "whole request");
            tracing::trace!(target: "cosigner::peer", "ours");
        });

        let text = String::from_utf8(seen.lock().unwrap().clone()).unwrap();
        assert!(text.contains("ours") && !text.contains("whole request"), "{text}");
    }

    struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for CapturedOutput {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
}
