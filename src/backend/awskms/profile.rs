//! Profiles whose credentials the SDK does not find, or not in a suitable way: those with a
//! `credential_process`, and those of `aws login`.

use aws_config::SdkConfig;
use aws_config::profile::{Profile, ProfileSet};
use aws_config::sts::AssumeRoleProvider;
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials as _;

use super::fault::{causes, one_line};
use super::process;

/// If a profile has one of these fields, its credentials come from there, whatever else it has.
const BEFORE_OURS: [&str; 7] = [
    "credential_source",
    "web_identity_token_file",
    "sso_account_id",
    "sso_region",
    "sso_role_name",
    "sso_start_url",
    "sso_session",
];

/// If a profile has both of these, a role is assumed with them, whatever else the profile has.
const KEYS: [&str; 2] = ["aws_access_key_id", "aws_secret_access_key"];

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

/// Follows the selected profile as the SDK does. Returns `None` if the SDK can find the
/// credentials, or must report the error.
pub(super) fn follow(profiles: &ProfileSet) -> Option<ProfileChain<'_>> {
    let mut profile = profiles.get_profile(profiles.selected_profile())?;
    let mut roles: Vec<&Profile> = Vec::new();
    while has(profile, "role_arn") && !BEFORE_OURS.iter().any(|field| has(profile, field)) {
        roles.push(profile);
        let source = profile.get("source_profile")?;
        if source == profile.name() {
            break;
        }
        profile = profiles.get_profile(source)?;
        let in_a_circle = roles.iter().any(|role| role.name() == profile.name());
        let has_keys = KEYS.iter().all(|field| has(profile, field));
        if in_a_circle || has_keys {
            return None;
        }
    }
    let is_ours = has(profile, "credential_process") || has(profile, "login_session");
    let is_other = BEFORE_OURS.iter().any(|field| has(profile, field));
    (is_ours && !is_other).then_some(ProfileChain { source: profile, roles })
}

fn has(profile: &Profile, field: &str) -> bool {
    profile.get(field).is_some()
}

impl ProfileChain<'_> {
    /// Returns the credentials of the selected profile.
    pub(super) async fn credentials(&self, config: &SdkConfig) -> Result<Credentials, String> {
        let name = self.source.name();
        let process = self.source.get("credential_process");
        let Some(process) = process.filter(|_| !has(self.source, "login_session")) else {
            return Err(format!(
                "profile {name:?} uses `aws login` (login_session), which is not supported. Use an \
                 instance role, access keys or SSO. Alternatively, use another profile with \
                 `credential_process = aws configure export-credentials --profile {name}`"
            ));
        };
        let mut credentials = process::credentials(process)
            .await
            .map_err(|why| format!("the credential_process of profile {name:?} {why}"))?;
        for role in self.roles.iter().rev() {
            credentials = assume(role, credentials, config).await?;
        }
        Ok(credentials)
    }
}

async fn assume(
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
        let (name, why) = (profile.name(), one_line(&causes(&error)));
        format!("cannot assume the role {arn} of profile {name:?}: {why}")
    })
}
