//! Searches for credentials in the same order as the AWS tools.

use std::sync::Arc;

use aws_config::environment::EnvironmentVariableCredentialsProvider;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials as _;
use aws_credential_types::provider::error::CredentialsError;
use aws_sdk_kms::config::SharedHttpClient;

use super::credentials_cache::{LoadFn, LoadedCredentials};
use super::fault::{causes, one_line};
use super::profile;
use crate::backend::AwsKmsSource;

/// The error if no credentials were found.
const NONE_FOUND: &str = "no credentials were found in the environment, profile, container or \
    instance role. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, set `profile` in \
    cosigner.toml, or attach an instance role";

/// Searches like the AWS tools: the environment, the default profile (keys, SSO, process, roles),
/// web identity, container, instance. If `cosigner.toml` names a profile, only that profile is
/// used, because the operator would not expect a fallback to another identity.
pub(super) fn default_chain(source: &AwsKmsSource, http: &SharedHttpClient) -> LoadFn {
    let region = source.region.clone();
    let profile = source.profile.clone();
    let http = http.clone();
    Arc::new(move || Box::pin(search(region.clone(), profile.clone(), http.clone())))
}

async fn search(
    region: Option<String>,
    profile: Option<String>,
    http: SharedHttpClient,
) -> Result<LoadedCredentials, String> {
    let mut loader = aws_config::defaults(BehaviorVersion::v2026_01_12()).http_client(http.clone());
    if let Some(region) = region {
        loader = loader.region(Region::new(region));
    }
    if let Some(profile) = &profile {
        loader = loader.profile_name(profile);
    }
    let config = loader.load().await;

    let profiles = if profile.is_none() && environment_has_credentials().await {
        None
    } else {
        profile::read(profile.clone()).await
    };
    let found = match profiles.as_ref().and_then(profile::resolve_chain) {
        Some(chain) => chain.credentials(&config).await,
        None => from_sdk(&config, profile.as_deref(), http).await,
    };

    let credentials = found.map_err(|text| match &profile {
        Some(profile) => format!("cannot load credentials from profile {profile:?}: {text}"),
        None => text,
    })?;
    Ok(LoadedCredentials { config, credentials })
}

/// Whether the environment has credentials. They have precedence over the default profile.
async fn environment_has_credentials() -> bool {
    let found = EnvironmentVariableCredentialsProvider::new().provide_credentials().await;
    !matches!(found, Err(CredentialsError::CredentialsNotLoaded(_)))
}

async fn from_sdk(
    config: &SdkConfig,
    profile: Option<&str>,
    http: SharedHttpClient,
) -> Result<Credentials, String> {
    let Some(profile) = profile else {
        let chain = config.credentials_provider().ok_or(NONE_FOUND)?;
        return chain.provide_credentials().await.map_err(|error| match error {
            CredentialsError::CredentialsNotLoaded(_) => NONE_FOUND.to_owned(),
            error => one_line(&causes(&error)),
        });
    };

    let region = config.region().cloned();
    let provider = ProviderConfig::default().with_http_client(http).with_region(region);
    let named = ProfileFileCredentialsProvider::builder().profile_name(profile);
    let found = named.configure(&provider).build().provide_credentials().await;
    found.map_err(|error| one_line(&causes(&error)))
}
