//! Runs a long-lived task whose failure must not stop signing.

use std::fmt::Display;

use cosigner_engine::log::error;

/// Runs a service. If it fails, logs the error with `failure_message` as the message.
pub(crate) async fn run_and_log_error<E: Display>(
    service: impl Future<Output = Result<(), E>>,
    failure_message: &'static str,
) {
    if let Err(error) = service.await {
        error!(why = %error, "{failure_message}");
    }
}
