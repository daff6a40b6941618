//! Converts the errors of AWS to one line: the error code, and what to do.

use std::error::Error;
use std::time::Instant;

use aws_sdk_kms::error::{ProvideErrorMetadata, SdkError};

use super::credentials_cache::CredentialsCache;
use crate::backend::KeyFault;

/// Longest text that is accepted from AWS, in characters.
const LONGEST: usize = 200;

/// Part of the SDK's error if a FIPS or dual-stack endpoint and a custom endpoint are both set.
const TWO_ENDPOINTS: &str = "and custom endpoint are not supported";

/// The same error for the operator.
const ONE_ENDPOINT: &str = "conflicting settings: AWS_USE_FIPS_ENDPOINT (or \
    AWS_USE_DUALSTACK_ENDPOINT, or the AWS profile) lets AWS choose the endpoint, but `endpoint` \
    (or AWS_ENDPOINT_URL) also sets one. Remove one of the two settings. You can also set \
    `endpoint` to a FIPS endpoint";

pub(super) fn of<E>(
    error: &SdkError<E>,
    call: &str,
    begun: Instant,
    credentials_cache: &CredentialsCache,
) -> KeyFault
where
    E: Error + ProvideErrorMetadata + 'static,
{
    let all = causes(error);
    let causes = || one_line(&credentials_cache.redact(&all));
    match error {
        SdkError::TimeoutError(_) => KeyFault::NoAnswer { waited: begun.elapsed() },
        SdkError::DispatchFailure(_) if all.contains(TWO_ENDPOINTS) => {
            KeyFault::Other(ONE_ENDPOINT.to_owned())
        }
        SdkError::DispatchFailure(failure) if failure.is_timeout() => {
            KeyFault::Unreachable(format!("{call}: the connection timed out ({})", causes()))
        }
        SdkError::DispatchFailure(_) => KeyFault::Unreachable(format!("{call}: {}", causes())),
        SdkError::ServiceError(said) => {
            let code = said.err().code().map(one_line);
            let message = credentials_cache.redact(said.err().message().unwrap_or_default());
            let status = said.raw().status().as_u16();
            answered(call, status, code.as_deref(), &one_line(&message))
        }
        SdkError::ResponseError(answer) => {
            let status = answer.raw().status().as_u16();
            let text = format!(
                "{call}: received HTTP {status}, but not a valid KMS response ({})",
                causes()
            );
            KeyFault::Other(text)
        }
        _ => KeyFault::Other(format!("{call}: {}", causes())),
    }
}

fn answered(call: &str, status: u16, code: Option<&str>, message: &str) -> KeyFault {
    let (fault, advice) = classify(status, code.unwrap_or_default());
    let code = code.unwrap_or("no error code");
    let mut text = format!("{call}: {code} (HTTP {status})");
    if !advice.is_empty() {
        text = format!("{text}: {advice}");
    }
    // Leave out messages about signatures: they quote the signed headers, which include a session
    // token.
    let quotes = code.contains("Signature");
    if !message.is_empty() && !quotes {
        text = format!("{text}. Message from AWS: {message}");
    }
    fault(text)
}

/// Returns the fault that an error code stands for, and what to do. The codes are in the KMS API reference, under
/// "Common errors", Sign and GetPublicKey.
fn classify(status: u16, code: &str) -> (fn(String) -> KeyFault, &'static str) {
    // The documented codes. Any other code is classified by its HTTP status.
    match code {
        "ThrottlingException"
        | "Throttling"
        | "ThrottledException"
        | "LimitExceededException"
        | "TooManyRequestsException"
        | "RequestLimitExceeded" => (KeyFault::Throttled, THROTTLED),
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
            KeyFault::Unfit,
            "the key spec must match `algorithm`, and the key usage must be SIGN_VERIFY",
        ),
        _ => match status {
            429 => (KeyFault::Throttled, THROTTLED),
            401 | 403 => (KeyFault::Credentials, "KMS denied access"),
            500..=599 => (KeyFault::Unreachable, "KMS had a server error. Retrying automatically"),
            _ => (KeyFault::Other, ""),
        },
    }
}

const THROTTLED: &str = "the AWS account is exceeding its KMS request quota. Check what else is \
    using the quota, or ask AWS to raise it";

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
    let mut kept: String = words.chars().take(LONGEST).collect();
    if kept.len() < words.len() {
        kept.push('…');
    }
    kept
}
