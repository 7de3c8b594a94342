//! Finds the profile and the region where the AWS tools find them, and keeps the credentials until they must be renewed.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use reqsign_aws_v4::{Credential, IMDSv2RegionProvider, Profile, SharedConfig};
use reqsign_core::Context;
use reqwest::{Client, Url};
use tailpost_config::{AwsIdentity, TlsSettings};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::{Failure, diagnosis};
use tokio::sync::Semaphore;

use super::endpoint::{self, env_or_profile_setting};
use super::sources::CredentialSources;
use crate::credential_context::{CredentialHttpClient, offline_credential_context};
use crate::http as http_client;
use crate::http::HttpClientError;

/// Temporary credentials are renewed this long before their end, or when half of their life is over.
const RENEWAL_MARGIN: Duration = Duration::from_secs(600);
/// Keys without an end are read again after this time, because their file may have changed.
const REREAD_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct CredentialSearch {
    pub(super) region: String,
    pub(super) context: Context,
    pub(super) profile: Profile,
    pub(super) http: Client,
    sts: Url,
    identity: AwsIdentity,
    /// Lets one request at a time renew the credentials.
    renewing: Semaphore,
}

/// The last credentials, and the time from which they are renewed.
#[derive(Default)]
struct LastCredentials(Option<(Credential, SystemTime)>);

impl CredentialSearch {
    /// Fails if there is no region, the profile is unknown, or a certificate file cannot be used.
    pub(super) async fn new(
        identity: &AwsIdentity,
        mut tls: TlsSettings,
        connect_timeout: Duration,
    ) -> Result<Self, DeliveryError> {
        let local = offline_credential_context();
        let profile = load_profile(identity, &local).await?;
        tls.root_cert = tls
            .root_cert
            .or(env_or_profile_setting(&profile, "ca_bundle").map(Into::into));
        let clients = || {
            let http = http_client::client_builder_with_tls(&tls)?.retry(reqwest::retry::never());
            let http = http.connect_timeout(connect_timeout).build()?;
            Ok::<_, HttpClientError>((CredentialHttpClient::new(http.clone())?, http))
        };
        let (mut requests, http) = clients().map_err(|error| DeliveryError::refused(error.diagnosis()))?;
        let region = determine_region(identity, &profile, &local.clone().with_http_send(requests.clone())).await?;
        let sts = endpoint::resolve_service_url("sts", &region, |name| env_or_profile_setting(&profile, name))?;
        requests.sts = Some(sts.clone());
        Ok(Self {
            context: local.with_http_send(requests),
            region,
            profile,
            http,
            sts,
            identity: identity.clone(),
            renewing: Semaphore::new(1),
        })
    }

    /// Valid credentials. The last ones stay in use while their source fails.
    pub(super) async fn resolve_credential(&self) -> Result<Credential, DeliveryError> {
        if let Some(credential) = cached_credential(&self.identity) {
            return Ok(credential);
        }
        let _permit = self.renewing.acquire().await;
        if let Some(credential) = cached_credential(&self.identity) {
            return Ok(credential);
        }
        let sources = CredentialSources {
            context: &self.context,
            region: &self.region,
            sts: &self.sts,
        };
        let profile = load_profile(&self.identity, &self.context).await?;
        let last = self
            .identity
            .memory
            .with_private_cache(|LastCredentials(last)| last.clone())
            .map(|(credential, _)| credential);
        let fetched =
            Box::pin(sources.fetch_credential(&profile, self.identity.profile.is_some(), &self.identity.memory)).await;
        let is_valid = |credential: &Credential| time_until_expiry(credential) != Some(Duration::ZERO);
        let fetched = fetched.and_then(|new| Some(new).filter(is_valid).ok_or_else(|| "they have expired".to_owned()));
        let credential = match (fetched, last.filter(is_valid)) {
            (Ok(new), _) => new,
            (Err(error), Some(last)) => {
                tracing::warn!(error, "cannot renew the AWS credentials; the last ones are still valid");
                last
            }
            // A service that hands out credentials may be away for a moment, so this is no reason to stop.
            (Err(why), None) => {
                return Err(DeliveryError::unavailable(
                    diagnosis!("found no valid AWS credentials ({why})").with_remedy(
                        "fix that source, or give tailpost keys in the environment, a profile, a web identity token, \
                         or the container's or instance's role",
                    ),
                ));
            }
        };
        let keep = time_until_expiry(&credential).map_or(REREAD_INTERVAL, |life| life - RENEWAL_MARGIN.min(life / 2));
        self.identity
            .memory
            .with_private_cache(|LastCredentials(last)| *last = Some((credential.clone(), SystemTime::now() + keep)));
        Ok(credential)
    }
}

/// The last credentials, unless they must be renewed.
fn cached_credential(identity: &AwsIdentity) -> Option<Credential> {
    let (credential, renewal) = identity
        .memory
        .with_private_cache(|LastCredentials(last)| last.clone())?;
    (SystemTime::now() < renewal).then_some(credential)
}

/// Makes the next request renew the credentials, because a server has refused them.
pub fn force_credential_renewal(identity: &AwsIdentity) {
    identity.memory.with_private_cache(|LastCredentials(last)| {
        if let Some((_, renewal)) = last {
            *renewal = UNIX_EPOCH;
        }
    });
}

/// The time until the credentials end; `None` if they have no end.
fn time_until_expiry(credential: &Credential) -> Option<Duration> {
    let end = Duration::from_secs(credential.expires_in?.as_second().try_into().unwrap_or(0));
    Some(end.saturating_sub(UNIX_EPOCH.elapsed().unwrap_or_default()))
}

async fn load_profile(identity: &AwsIdentity, context: &Context) -> Result<Profile, DeliveryError> {
    let given = identity
        .profile
        .clone()
        .or_else(|| context.env_var("AWS_PROFILE"))
        .or_else(|| context.env_var("AWS_DEFAULT_PROFILE"))
        .filter(|name| !name.is_empty());
    let name = given.as_deref().unwrap_or("default");
    if name != "default" && !has_profile(context, name).await {
        return Err(DeliveryError::refused(
            diagnosis!("the AWS configuration files have no profile `{name}`")
                .with_remedy("correct `profile` or AWS_PROFILE, or let tailpost's user read those files"),
        ));
    }
    let profile = SharedConfig::new().with_profile(name).load(context).await;
    profile.map_err(|error| {
        DeliveryError::refused(diagnosis!("{error}").with_remedy("correct the AWS configuration files"))
    })
}

/// The library takes an unknown profile for an empty one.
async fn has_profile(context: &Context, name: &str) -> bool {
    for (variable, path, heading) in [
        ("AWS_CONFIG_FILE", "~/.aws/config", format!("[profile {name}]")),
        ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", format!("[{name}]")),
    ] {
        let path = context.expand_home_dir(context.env_var(variable).as_deref().unwrap_or(path));
        let text = context
            .file_read_as_string(&path.unwrap_or_default())
            .await
            .unwrap_or_default();
        if text.lines().any(|line| line.trim_start().starts_with(&heading)) {
            return true;
        }
    }
    false
}

async fn determine_region(
    identity: &AwsIdentity,
    profile: &Profile,
    context: &Context,
) -> Result<String, DeliveryError> {
    if let Some(region) = &identity.region {
        return Ok(region.clone());
    }
    let files = SharedConfig::new()
        .with_imds(IMDSv2RegionProvider::new())
        .with_profile(profile.name());
    let why = match Box::pin(files.resolve_region(context)).await {
        Ok(Some(region)) => return Ok(region),
        Ok(None) => String::new(),
        Err(error) => format!(" ({error})"),
    };
    Err(DeliveryError::refused(
        diagnosis!("found no AWS region{why}, expected one in the pipeline file, the environment or the profile")
            .with_remedy("set `region`"),
    ))
}
