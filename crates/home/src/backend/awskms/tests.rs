//! Tests against a mock KMS with scripted responses, and the helpers that they share.

mod credentials;
mod faults;
mod keys;
#[path = "../../../../../tests/support/src/kms_fault.rs"]
mod kms_fault;
mod pace;
#[path = "../../../../../tests/support/src/ports.rs"]
#[allow(dead_code, unreachable_pub)]
mod ports;
mod searches;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use aws_config::{Region, SdkConfig};
use aws_credential_types::Credentials;
use cosigner_core::types::{Algorithm, PublicKey, Signature, Verifier};
use cosigner_engine::signing::{KeyFault, Signatures};

use self::kms_fault::{Answer, Call, MockKms};
use super::credentials_cache::{LoadFn, LoadedCredentials};
use super::{AwsKms, Setup, connect};
use crate::backend::tests_support::approved::{self, ApprovedVote};
use crate::backend::{AwsKmsSource, Permit, WholeKey};

const SEED: [u8; 32] = [42; 32];
const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const TOKEN: &str = "FwoGZXIvYXdzEBYaDHSESSIONTOKEN";

/// The longest that a call may take in these tests: its own timeout, plus slack for a busy machine.
const MAX_CALL_TIME: Duration = Duration::from_secs(5);

fn credentials(end: Option<SystemTime>) -> Credentials {
    Credentials::new(ACCESS_KEY, SECRET, Some(TOKEN.to_owned()), end, "test")
}

fn with_region(credentials: Credentials) -> LoadedCredentials {
    let config = SdkConfig::builder().region(Region::new("us-east-1")).build();
    LoadedCredentials { config, credentials }
}

fn static_credentials() -> LoadFn {
    Arc::new(|| Box::pin(async { Ok(with_region(credentials(None))) }))
}

fn source(endpoint: &str, key_id: &str) -> AwsKmsSource {
    AwsKmsSource {
        algorithm: Algorithm::Ed25519,
        key_id: key_id.to_owned(),
        region: None,
        profile: None,
        endpoint: Some(endpoint.to_owned()),
    }
}

fn setup(kms: &MockKms, key_id: &str) -> Setup {
    let algorithm = kms.public_key().algorithm();
    let source = AwsKmsSource { algorithm, ..source(&kms.endpoint(), key_id) };
    Setup { source, http: connect::http_client(), load: static_credentials() }
}

fn public_key(kms: &MockKms) -> PublicKey {
    kms.public_key()
}

/// Opens a connected key.
fn open(kms: &MockKms) -> AwsKms {
    AwsKms::connect_with(setup(kms, kms_fault::ARN), None).unwrap()
}

/// Returns the fault from opening a key, which must fail.
fn open_fault(kms: &MockKms, expected: Option<&PublicKey>) -> KeyFault {
    AwsKms::connect_with(setup(kms, kms_fault::ARN), expected).err().unwrap()
}

fn case(key: &AwsKms, extension: Option<Vec<u8>>) -> ApprovedVote {
    let dir = tempfile::tempdir().unwrap();
    approved::precommit(dir.path(), key.public_key(), 7, extension)
}

/// Signs a precommit, and asserts that the call returns in time and that a signature is valid.
fn sign(key: &mut AwsKms) -> Result<Signatures, KeyFault> {
    let case = case(key, None);
    let started = Instant::now();
    let signed = key.sign(Permit::Approved(case.approved));
    assert!(started.elapsed() < MAX_CALL_TIME, "took {:?}", started.elapsed());
    if let Ok(signed) = &signed {
        assert!(is_valid_signature(key, &case.vote, signed.vote.as_ref()));
    }
    signed
}

fn is_valid_signature(key: &AwsKms, message: &[u8], signature: Option<&Signature>) -> bool {
    let signature = signature.unwrap();
    assert_eq!(signature.algorithm(), key.public_key().algorithm());
    Verifier::new(key.public_key()).unwrap().accepts(message, signature)
}

/// Asserts that the fault is a single line of readable length, without secrets.
fn assert_readable(fault: &KeyFault) {
    let text = fault.to_string();
    assert!(!text.contains('\n') && text.len() < 700, "{text}");
    for secret in [SECRET, TOKEN] {
        assert!(!text.contains(secret), "{text}");
    }
}

/// Clears the cached fault and the last success, so that the next health check contacts KMS.
fn clear_health_cache(key: &mut AwsKms) {
    key.cached_fault = None;
    key.last_success = None;
}
