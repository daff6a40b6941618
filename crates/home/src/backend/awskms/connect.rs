//! The connection to a KMS key: the client with its timeouts, and the checks on its responses.

use std::time::{Duration, Instant};

use aws_config::BehaviorVersion;
use aws_config::identity::IdentityCache;
use aws_sdk_kms::Client;
use aws_sdk_kms::config::retry::RetryConfig;
use aws_sdk_kms::config::timeout::TimeoutConfig;
use aws_sdk_kms::config::{Builder, SharedHttpClient, StalledStreamProtectionConfig};
use aws_sdk_kms::operation::get_public_key::GetPublicKeyOutput;
use aws_sdk_kms::primitives::Blob;
use aws_sdk_kms::types::{KeySpec, KeyUsageType, MessageType, SigningAlgorithmSpec};
use aws_smithy_http_client::tls::Provider;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use cosigner_core::types::{PublicKey, Signature, Verifier};
use cosigner_engine::signing::{KeyFault, Signatures};

use super::credentials_cache::{CredentialsCache, LoadedCredentials};
use super::kind::KeyKind;
use super::{Setup, fault, kind};
use crate::backend::ToSign;
use crate::backend::verified::{from_der, verified, verifier};

/// Timeout for TCP and TLS, which need three round trips. A region that is further away than 100 ms
/// is unsuitable for a validator's key.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// The timeout for one attempt, including a new connection. If an attempt hangs, there is time for
/// another on a new connection within the second that the node waits.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);

/// The timeout for all attempts of a call. The node waits about a second for its answer.
const OPERATION_TIMEOUT: Duration = Duration::from_millis(900);

/// Enough attempts for a lost connection or a throttled request. More would exceed the timeout.
const MAX_ATTEMPTS: u32 = 3;

/// The maximum delay before the second attempt. It doubles before the third.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

pub(super) struct Connection {
    client: Client,
    credentials_cache: CredentialsCache,
    /// The ARN of the key. Signatures use it instead of an alias, which may be moved to another key
    /// at any time.
    arn: String,
    public_key: PublicKey,
    verifier: Verifier,
    kind: KeyKind,
}

/// An HTTPS client that uses ring, like the rest of this program.
pub(super) fn http_client() -> SharedHttpClient {
    aws_smithy_http_client::Builder::new()
        .tls_provider(Provider::Rustls(CryptoMode::Ring))
        .build_https()
}

impl Connection {
    /// Finds the key. Checks that it is the expected one and can sign for a validator.
    pub(super) async fn open(
        credentials_cache: &CredentialsCache,
        loaded: &LoadedCredentials,
        setup: &Setup,
        expected: Option<&PublicKey>,
    ) -> Result<Self, KeyFault> {
        if loaded.config.region().is_none() {
            let text = "no AWS region is set. Set `region` in cosigner.toml, or set AWS_REGION";
            return Err(KeyFault::Other(text.to_owned()));
        }

        let client = client(credentials_cache, loaded, setup);
        let key_id = setup.source.key_id.as_str();
        let response = get_public_key(&client, credentials_cache, key_id, true).await?;
        let kind = KeyKind::from_algorithm(setup.source.algorithm)?;
        let (arn, public_key) = validate_key(&response, &kind)?;

        let is_named = |name: &str| arn == name || arn.ends_with(&format!(":key/{name}"));
        if !key_id.contains("alias/") && !is_named(key_id) {
            return Err(wrong_arn_fault(key_id, &arn));
        }
        KeyFault::check_key(expected, &public_key)?;

        let verifier = verifier(&public_key)?;
        let credentials_cache = credentials_cache.clone();
        Ok(Self { client, credentials_cache, arn, public_key, verifier, kind })
    }

    pub(super) const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// Checks that the key still exists and is still the same.
    pub(super) async fn check_unchanged(&self, may_retry: bool) -> Result<(), KeyFault> {
        let response =
            get_public_key(&self.client, &self.credentials_cache, &self.arn, may_retry).await?;
        let (arn, public_key) = validate_key(&response, &self.kind)?;
        if arn != self.arn {
            return Err(wrong_arn_fault(&self.arn, &arn));
        }
        KeyFault::check_key(Some(&self.public_key), &public_key)
    }

    /// Signs the messages concurrently. Fails if any of them fails.
    pub(super) async fn sign(
        &self,
        [vote, extension, non_rp]: [Option<ToSign<'_>>; 3],
    ) -> Result<Signatures, KeyFault> {
        let (vote, extension, non_rp) =
            tokio::try_join!(self.sign_one(vote), self.sign_one(extension), self.sign_one(non_rp))?;
        Ok(Signatures { vote, extension, non_rp })
    }

    async fn sign_one(&self, to_sign: Option<ToSign<'_>>) -> Result<Option<Signature>, KeyFault> {
        let Some(to_sign) = to_sign else { return Ok(None) };
        let started = Instant::now();
        let algorithm = self.kind.algorithm;
        let (payload, message_type) = match &to_sign {
            // KMS does not support the Keccak hash of secp256k1eth, so send the hash for both kinds
            // of ECDSA key.
            ToSign::Digest(digest) => (digest.as_slice(), MessageType::Digest),
            ToSign::Message(message) => (*message, MessageType::Raw),
        };

        let response = self
            .client
            .sign()
            .key_id(&self.arn)
            .message(Blob::new(payload))
            .message_type(message_type)
            .signing_algorithm(self.kind.signing.clone())
            .send()
            .await
            .map_err(|error| {
                fault::from_sdk_error(&error, "Sign", started, &self.credentials_cache)
            })?;

        let arn = response.key_id().unwrap_or_default();
        if arn != self.arn {
            return Err(wrong_arn_fault(&self.arn, arn));
        }

        let bytes = response.signature().map(Blob::as_ref).unwrap_or_default();
        // Return only a signature of these bytes by this key (I5).
        let signature = match to_sign {
            ToSign::Digest(_) => verified(&self.verifier, algorithm, &to_sign, &from_der(bytes)?),
            ToSign::Message(_) => verified(&self.verifier, algorithm, &to_sign, bytes),
        };
        signature.map(Some)
    }
}

fn client(
    credentials_cache: &CredentialsCache,
    loaded: &LoadedCredentials,
    setup: &Setup,
) -> Client {
    let timeouts = TimeoutConfig::builder()
        .connect_timeout(CONNECT_TIMEOUT)
        .operation_attempt_timeout(ATTEMPT_TIMEOUT)
        .operation_timeout(OPERATION_TIMEOUT)
        .build();
    let retries = RetryConfig::standard()
        .with_max_attempts(MAX_ATTEMPTS)
        .with_initial_backoff(INITIAL_BACKOFF)
        .with_max_backoff(2 * INITIAL_BACKOFF);

    let mut config = Builder::from(&loaded.config)
        .behavior_version(BehaviorVersion::v2026_01_12())
        .http_client(setup.http.clone())
        .credentials_provider(credentials_cache.clone())
        // The credentials provider already caches.
        .identity_cache(IdentityCache::no_cache())
        .timeout_config(timeouts)
        .retry_config(retries)
        // Responses are small, and the timeouts already cover a stall.
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled());

    if let Some(endpoint) = &setup.source.endpoint {
        config = config.endpoint_url(endpoint);
    }
    Client::from_conf(config.build())
}

async fn get_public_key(
    client: &Client,
    credentials_cache: &CredentialsCache,
    key_id: &str,
    may_retry: bool,
) -> Result<GetPublicKeyOutput, KeyFault> {
    let started = Instant::now();
    let mut call = client.get_public_key().key_id(key_id).customize();
    if !may_retry {
        call = call.config_override(Builder::new().retry_config(RetryConfig::disabled()));
    }
    call.send()
        .await
        .map_err(|error| fault::from_sdk_error(&error, "GetPublicKey", started, credentials_cache))
}

/// Returns the ARN and the public key, if the key can make the signatures that CometBFT needs.
fn validate_key(
    found: &GetPublicKeyOutput,
    kind: &KeyKind,
) -> Result<(String, PublicKey), KeyFault> {
    let algorithm = kind.algorithm;
    let mismatch = |what: &str, expected: &str, found: &str| {
        Err(KeyFault::Unusable(format!(
            "the key's {what} is {found}, but algorithm = \"{algorithm}\" requires {expected}"
        )))
    };

    let spec = found.key_spec().map_or("missing", KeySpec::as_str);
    if spec != kind.spec.as_str() {
        return match kind::matching_algorithms(spec) {
            Some(others) => Err(KeyFault::Unusable(format!(
                "the key spec is {spec}, but algorithm = \"{algorithm}\" requires {}. If this is \
                 the chain's key, set algorithm = {others}. Otherwise correct `key_id`",
                kind.spec.as_str()
            ))),
            None => mismatch("key spec", kind.spec.as_str(), spec),
        };
    }

    let usage = found.key_usage().map_or("missing", KeyUsageType::as_str);
    if usage != KeyUsageType::SignVerify.as_str() {
        return mismatch("key usage", KeyUsageType::SignVerify.as_str(), usage);
    }

    let signing = found.signing_algorithms();
    if !signing.contains(&kind.signing) {
        let names: Vec<&str> = signing.iter().map(SigningAlgorithmSpec::as_str).collect();
        return mismatch("list of signing algorithms", kind.signing.as_str(), &names.join(", "));
    }

    let arn = found.key_id().unwrap_or_default();
    if !arn.starts_with("arn:") || !arn.contains(":key/") {
        let arn = fault::one_line(arn);
        return Err(KeyFault::Other(format!(
            "GetPublicKey returned {arn:?}, which is not a key ARN"
        )));
    }

    let der = found.public_key().map(Blob::as_ref).unwrap_or_default();
    Ok((arn.to_owned(), kind.parse_public_key(der)?))
}

fn wrong_arn_fault(expected: &str, found: &str) -> KeyFault {
    let found = fault::one_line(found);
    KeyFault::Other(format!(
        "KMS responded for key {found:?} instead of {expected:?}. The response was discarded"
    ))
}
