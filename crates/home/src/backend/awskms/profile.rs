//! Handles the AWS profiles that are not left to the SDK. A `credential_process` is run by the
//! `process` module, and a profile from `aws login` is refused with an explanation.

use aws_config::SdkConfig;
use aws_config::profile::{Profile, ProfileSet};
use aws_config::sts::AssumeRoleProvider;
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials as _;
use cosigner_core::fs::shell_quote;

use super::fault::{causes, one_line};
use super::process;

/// Credential sources that take precedence over the ones that this module handles.
const HIGHER_PRIORITY_FIELDS: [&str; 7] = [
    "credential_source",
    "web_identity_token_file",
    "sso_account_id",
    "sso_region",
    "sso_role_name",
    "sso_start_url",
    "sso_session",
];

/// If a source profile has both fields, the role is assumed with them and other sources are
/// ignored.
const STATIC_KEY_FIELDS: [&str; 2] = ["aws_access_key_id", "aws_secret_access_key"];

/// The chain of profiles from the one with the credentials to the selected one.
pub(super) struct ProfileChain<'p> {
    /// The profile with a `credential_process` or a `login_session`.
    source: &'p Profile,
    /// The profiles whose roles are assumed. The selected profile is the first, and its role is
    /// assumed last.
    roles: Vec<&'p Profile>,
}

/// Reads the profiles. Returns `None` if that fails: the SDK then reports the error.
pub(super) async fn read(selected: Option<String>) -> Option<ProfileSet> {
    let (system, environment, files) = Default::default();
    let selected = selected.map(Into::into);
    aws_config::profile::load(&system, &environment, &files, selected).await.ok()
}

/// Follows the `source_profile` links from the selected profile, as the SDK does. Returns `None` if
/// the SDK should find the credentials or report the error.
pub(super) fn resolve_chain(profiles: &ProfileSet) -> Option<ProfileChain<'_>> {
    let mut profile = profiles.get_profile(profiles.selected_profile())?;
    let mut roles: Vec<&Profile> = Vec::new();

    while has_field(profile, "role_arn")
        && !HIGHER_PRIORITY_FIELDS.iter().any(|field| has_field(profile, field))
    {
        roles.push(profile);
        let source = profile.get("source_profile")?;
        if source == profile.name() {
            break;
        }

        profile = profiles.get_profile(source)?;
        let is_cycle = roles.iter().any(|role| role.name() == profile.name());
        let has_keys = STATIC_KEY_FIELDS.iter().all(|field| has_field(profile, field));
        if is_cycle || has_keys {
            return None;
        }
    }

    let is_handled_here =
        has_field(profile, "credential_process") || has_field(profile, "login_session");
    let has_other_source = HIGHER_PRIORITY_FIELDS.iter().any(|field| has_field(profile, field));
    (is_handled_here && !has_other_source).then_some(ProfileChain { source: profile, roles })
}

fn has_field(profile: &Profile, field: &str) -> bool {
    profile.get(field).is_some()
}

impl ProfileChain<'_> {
    /// Returns the credentials of the selected profile.
    pub(super) async fn credentials(&self, config: &SdkConfig) -> Result<Credentials, String> {
        let name = self.source.name();
        let process = self.source.get("credential_process");
        let Some(process) = process.filter(|_| !has_field(self.source, "login_session")) else {
            return Err(format!(
                "profile {name:?} uses `aws login` (login_session), which is not supported. Use an \
                 instance role, access keys or SSO. Alternatively, use another profile with \
                 `credential_process = aws configure export-credentials --profile {}`",
                shell_quote(name)
            ));
        };

        let mut credentials = process::credentials(process)
            .await
            .map_err(|reason| format!("the credential_process of profile {name:?} {reason}"))?;
        for role in self.roles.iter().rev() {
            credentials = assume_role(role, credentials, config).await?;
        }
        Ok(credentials)
    }
}

async fn assume_role(
    profile: &Profile,
    credentials: Credentials,
    config: &SdkConfig,
) -> Result<Credentials, String> {
    let arn = profile.get("role_arn").unwrap_or_default();
    let mut role = AssumeRoleProvider::builder(arn).configure(config);
    if let Some(id) = profile.get("external_id") {
        role = role.external_id(id);
    }
    if let Some(name) = profile.get("role_session_name") {
        role = role.session_name(name);
    }

    let assumed = role.build_from_provider(credentials).await.provide_credentials().await;
    assumed.map_err(|error| {
        let name = profile.name();
        let reason = one_line(&causes(&error));
        format!("cannot assume the role {arn} of profile {name:?}: {reason}")
    })
}
