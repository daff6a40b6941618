//! Runs a long-lived task whose failure must not stop signing.

use std::fmt::Display;

use tracing::error;

/// Runs a service. If it fails, logs the error with `meaning` as the message.
pub(in crate::node) async fn run_until_error<E: Display>(
    service: impl Future<Output = Result<(), E>>,
    meaning: &'static str,
) {
    if let Err(error) = service.await {
        error!(why = %error, "{meaning}");
    }
}
