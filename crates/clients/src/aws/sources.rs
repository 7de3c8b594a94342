//! Fetches AWS credentials from the first source that is configured.
//!
//! A configured source that fails is an error. The library's own chain would go on to another identity.

use std::time::Duration;

use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider, Profile, ProfileCredentialProvider,
    RequestSigner, SSOCredentialProvider, SharedConfig, StaticCredentialProvider,
};
use reqsign_core::{Context, ProvideCredential, Signer};
use tailpost_core::client_cache::ClientCache;
use tailpost_core::report::error_text::{error_chain, one_line_excerpt};
use tokio::time::timeout;

/// Shorter than a delivery attempt, so that the last credentials can still serve that attempt.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);
/// The most roles between a profile and its first credentials.
const MAX_ROLES: usize = 8;
const CONTAINER: [&str; 2] = [
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

pub(super) struct CredentialSources<'a> {
    pub(super) context: &'a Context,
    pub(super) region: &'a str,
    pub(super) sts: &'a reqwest::Url,
}

/// Whether credentials have come from the AWS configuration files.
#[derive(Default)]
struct ProfileHasWorked(bool);

impl CredentialSources<'_> {
    /// As with `aws --profile`, a profile that the pipeline file names wins over the environment.
    pub(super) async fn fetch_credential(
        &self,
        profile: &Profile,
        is_named: bool,
        memory: &ClientCache,
    ) -> Result<Credential, String> {
        let is_set = |name: &str| self.context.env_var(name).is_some_and(|value| !value.is_empty());
        if !is_named && is_set("AWS_ACCESS_KEY_ID") {
            return self
                .fetch_from_provider("the environment", EnvCredentialProvider::new())
                .await;
        }
        if let Some(credential) = self.fetch_from_profile(profile.clone()).await? {
            memory.with_private_cache(|ProfileHasWorked(has_worked)| *has_worked = true);
            return Ok(credential);
        }
        // A file is empty for a moment while a tool rewrites it.
        if memory.with_private_cache(|ProfileHasWorked(has_worked)| *has_worked) {
            return Err(format!("profile `{}` has none any more", profile.name()));
        }
        if is_set("AWS_WEB_IDENTITY_TOKEN_FILE") {
            return self
                .fetch_from_web_identity(AssumeRoleWithWebIdentityCredentialProvider::new())
                .await;
        }
        let source = if CONTAINER.into_iter().any(is_set) {
            "EcsContainer"
        } else {
            "Ec2InstanceMetadata"
        };
        self.fetch_from_credential_source(source).await
    }

    async fn fetch_from_provider(
        &self,
        source: &str,
        provider: impl ProvideCredential<Credential = Credential>,
    ) -> Result<Credential, String> {
        let found = timeout(FETCH_TIMEOUT, Box::pin(provider.provide_credential(self.context))).await;
        let found = found.map_err(|_| format!("{source} gave none within {FETCH_TIMEOUT:?}"))?;
        let found = found.map_err(|error| format!("{source}: {}", one_line_excerpt(error_chain(&error).as_bytes())))?;
        found
            .filter(|found| !found.access_key_id.is_empty() && !found.secret_access_key.is_empty())
            .ok_or_else(|| format!("{source} has none"))
    }

    /// `source` is a value of a profile's `credential_source`.
    async fn fetch_from_credential_source(&self, source: &str) -> Result<Credential, String> {
        match source {
            "Environment" => {
                self.fetch_from_provider("the environment", EnvCredentialProvider::new())
                    .await
            }
            "EcsContainer" => {
                self.fetch_from_provider("the container's endpoint", ECSCredentialProvider::new())
                    .await
            }
            "Ec2InstanceMetadata" => {
                self.fetch_from_provider("the instance's metadata service", IMDSv2CredentialProvider::new())
                    .await
            }
            _ => Err("`credential_source` is not Environment, EcsContainer or Ec2InstanceMetadata".to_owned()),
        }
    }

    /// The endpoint of STS is chosen when the request is sent.
    async fn fetch_from_web_identity(
        &self,
        provider: AssumeRoleWithWebIdentityCredentialProvider,
    ) -> Result<Credential, String> {
        self.fetch_from_provider(
            "the web identity",
            provider
                .with_region(self.region.to_owned())
                .with_regional_sts_endpoint(),
        )
        .await
    }

    /// `None` if the profile names no source of credentials.
    async fn fetch_from_profile(&self, mut profile: Profile) -> Result<Option<Credential>, String> {
        let mut roles = Vec::new();
        let mut credential = loop {
            let name = profile.name().to_owned();
            // A profile may be its own source, if it has keys.
            let is_source = !roles.is_empty() && profile.get("aws_access_key_id").is_some();
            let Some(role) = profile.get("role_arn").filter(|_| !is_source) else {
                match self.fetch_without_assuming_role(&profile).await? {
                    Some(credential) => break credential,
                    None if roles.is_empty() => return Ok(None),
                    None => return Err(format!("the source profile `{name}` has none")),
                }
            };
            if let Some(file) = profile.get("web_identity_token_file") {
                let provider = AssumeRoleWithWebIdentityCredentialProvider::with_config(role.to_owned(), file.into());
                break self
                    .fetch_from_web_identity(provider.with_role_session_name(role_session_name(&profile)))
                    .await?;
            }
            roles.push(profile.clone());
            profile = match (profile.get("credential_source"), profile.get("source_profile")) {
                (Some(source), None) => break self.fetch_from_credential_source(source).await?,
                (None, Some(source)) if roles.len() < MAX_ROLES => SharedConfig::new()
                    .with_profile(source)
                    .load(self.context)
                    .await
                    .map_err(|error| error.to_string())?,
                _ => {
                    return Err(format!(
                        "profile `{name}` needs one `source_profile` or `credential_source`, without a cycle"
                    ));
                }
            };
        };
        for role in roles.iter().rev() {
            credential = self.assume_role(role, &credential).await?;
        }
        Ok(Some(credential))
    }

    async fn fetch_without_assuming_role(&self, profile: &Profile) -> Result<Option<Credential>, String> {
        let (name, source) = (profile.name(), &format!("profile `{}`", profile.name()));
        let has = |key| profile.get(key).is_some();
        Ok(Some(if has("aws_access_key_id") {
            self.fetch_from_provider(source, ProfileCredentialProvider::new().with_profile(name))
                .await?
        } else if has("sso_session") || has("sso_start_url") {
            self.fetch_from_provider(source, SSOCredentialProvider::new().with_profile(name))
                .await?
        } else if let Some(command) = profile.get("credential_process") {
            self.fetch_from_provider(source, ProcessCredentialProvider::new().with_command(command))
                .await?
        } else if has("login_session") {
            return Err(format!("{source} has `login_session`, which tailpost does not support"));
        } else {
            return Ok(None);
        }))
    }

    async fn assume_role(&self, profile: &Profile, credential: &Credential) -> Result<Credential, String> {
        let mut keys = StaticCredentialProvider::new(&credential.access_key_id, &credential.secret_access_key);
        if let Some(token) = &credential.session_token {
            keys = keys.with_session_token(token);
        }
        let signer = Signer::new(
            self.context.clone(),
            keys,
            super::endpoint::StsSigner(RequestSigner::new("sts", self.region), self.sts.clone()),
        );
        let mut role =
            AssumeRoleCredentialProvider::new(profile.get("role_arn").unwrap_or_default().to_owned(), signer)
                .with_role_session_name(role_session_name(profile))
                .with_region(self.region.to_owned())
                .with_regional_sts_endpoint();
        if let Some(id) = profile.get("external_id") {
            role = role.with_external_id(id.to_owned());
        }
        if let Some(seconds) = profile.get("duration_seconds") {
            role = role.with_duration_seconds(seconds.parse().map_err(|_| "`duration_seconds` is no number")?);
        }
        self.fetch_from_provider(&format!("the role of profile `{}`", profile.name()), role)
            .await
    }
}

/// The default is the library's, which a trust policy may name.
fn role_session_name(profile: &Profile) -> String {
    profile.get("role_session_name").unwrap_or("reqsign").to_owned()
}
