//! Converts an AWS error to a [`KeyFault`] with a single line of text: the error code and a remedy.

use std::error::Error;
use std::time::Instant;

use aws_sdk_kms::error::{ProvideErrorMetadata, SdkError};
use cosigner_engine::signing::KeyFault;

use super::credentials_cache::CredentialsCache;

/// Longer messages from AWS are truncated.
const MAX_MESSAGE_CHARS: usize = 200;

/// Part of the SDK's error if a FIPS or dual-stack endpoint and a custom endpoint are both set.
const SDK_ENDPOINT_CONFLICT: &str = "and custom endpoint are not supported";

/// Explains that conflict to the operator.
const ENDPOINT_CONFLICT_MESSAGE: &str = "conflicting settings: AWS_USE_FIPS_ENDPOINT (or \
    AWS_USE_DUALSTACK_ENDPOINT, or the AWS profile) lets AWS choose the endpoint, but `endpoint` \
    (or AWS_ENDPOINT_URL) also sets one. Remove one of the two settings. You can also set \
    `endpoint` to a FIPS endpoint";

pub(super) fn from_sdk_error<E>(
    error: &SdkError<E>,
    operation: &str,
    started: Instant,
    credentials_cache: &CredentialsCache,
) -> KeyFault
where
    E: Error + ProvideErrorMetadata + 'static,
{
    let error_chain = causes(error);
    let redacted_causes = || one_line(&credentials_cache.redact(&error_chain));

    match error {
        SdkError::TimeoutError(_) => KeyFault::NoAnswer { waited: started.elapsed() },
        SdkError::DispatchFailure(_) if error_chain.contains(SDK_ENDPOINT_CONFLICT) => {
            KeyFault::Other(ENDPOINT_CONFLICT_MESSAGE.to_owned())
        }
        SdkError::DispatchFailure(failure) if failure.is_timeout() => KeyFault::Unreachable(
            format!("{operation}: the connection timed out ({})", redacted_causes()),
        ),
        SdkError::DispatchFailure(_) => {
            KeyFault::Unreachable(format!("{operation}: {}", redacted_causes()))
        }
        SdkError::ServiceError(service_error) => {
            let code = service_error.err().code().map(one_line);
            let message =
                credentials_cache.redact(service_error.err().message().unwrap_or_default());
            let status = service_error.raw().status().as_u16();
            from_service_error(operation, status, code.as_deref(), &one_line(&message))
        }
        SdkError::ResponseError(response) => {
            let status = response.raw().status().as_u16();
            let text = format!(
                "{operation}: received HTTP {status}, but not a valid KMS response ({})",
                redacted_causes()
            );
            KeyFault::Other(text)
        }
        _ => KeyFault::Other(format!("{operation}: {}", redacted_causes())),
    }
}

fn from_service_error(operation: &str, status: u16, code: Option<&str>, message: &str) -> KeyFault {
    let (fault, advice) = classify(status, code.unwrap_or_default());
    let code = code.unwrap_or("no error code");
    let mut text = format!("{operation}: {code} (HTTP {status})");
    if !advice.is_empty() {
        text = format!("{text}: {advice}");
    }

    // Omit the message of a request signature error. It quotes the signed headers, which include
    // the session token.
    let quotes_headers = code.contains("Signature");
    if !message.is_empty() && !quotes_headers {
        text = format!("{text}. Message from AWS: {message}");
    }
    fault(text)
}

/// Returns the kind of fault for an error code, and a remedy. The codes are listed in the KMS API
/// reference, under "Common errors", Sign and GetPublicKey.
fn classify(status: u16, code: &str) -> (fn(String) -> KeyFault, &'static str) {
    // The documented codes. Any other code is classified by its HTTP status.
    match code {
        "ThrottlingException"
        | "Throttling"
        | "ThrottledException"
        | "LimitExceededException"
        | "TooManyRequestsException"
        | "RequestLimitExceeded" => (KeyFault::Throttled, THROTTLED_ADVICE),
        "ExpiredTokenException" | "ExpiredToken" | "RequestExpired" => (
            KeyFault::Credentials,
            "the credentials have expired. Sign in to AWS again, and cosigner loads the new \
             credentials automatically",
        ),
        "UnrecognizedClientException" | "InvalidClientTokenId" => (
            KeyFault::Credentials,
            "AWS does not recognize the access key. Check the access key and the region",
        ),
        "InvalidSignatureException"
        | "SignatureDoesNotMatch"
        | "IncompleteSignature"
        | "IncompleteSignatureException" => (
            KeyFault::Credentials,
            "the secret key does not match the access key, or the system clock is wrong",
        ),
        "AccessDeniedException" | "AccessDenied" | "NotAuthorized" | "OptInRequired" => (
            KeyFault::Credentials,
            "access is denied. Allow kms:GetPublicKey and kms:Sign on this key, in IAM or in the \
             key policy",
        ),
        "MissingAuthenticationToken" | "MissingAuthenticationTokenException" => {
            (KeyFault::Credentials, "the request contained no credentials")
        }
        "NotFoundException" | "InvalidArnException" => {
            (KeyFault::NotFound, "check `key_id`, the region and the AWS account")
        }
        "DisabledException" => {
            (KeyFault::Other, "the key is disabled. Enable it with `aws kms enable-key`")
        }
        "KMSInvalidStateException" => (
            KeyFault::Other,
            "the key is not usable in its current state (pending deletion or import). Check it \
             with `aws kms describe-key`",
        ),
        "InvalidKeyUsageException" | "UnsupportedOperationException" => (
            KeyFault::Unusable,
            "the key spec must match `algorithm`, and the key usage must be SIGN_VERIFY",
        ),
        _ => match status {
            429 => (KeyFault::Throttled, THROTTLED_ADVICE),
            401 | 403 => (KeyFault::Credentials, "KMS denied access"),
            500..=599 => (KeyFault::Unreachable, "KMS had a server error. Retrying automatically"),
            _ => (KeyFault::Other, ""),
        },
    }
}

const THROTTLED_ADVICE: &str = "the AWS account is exceeding its KMS request quota. Check what else is \
    using the quota, or ask AWS to raise it";

/// Formats an error followed by all of its sources.
pub(super) fn causes(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        text = format!("{text}: {inner}");
        cause = inner.source();
    }
    text
}

/// Converts a text from AWS to one line of limited length.
pub(super) fn one_line(text: &str) -> String {
    let printable = |c: char| if c.is_control() || c.is_whitespace() { ' ' } else { c };
    let words: String = text.chars().map(printable).collect();
    let words = words.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut kept: String = words.chars().take(MAX_MESSAGE_CHARS).collect();
    if kept.len() < words.len() {
        kept.push('…');
    }
    kept
}
