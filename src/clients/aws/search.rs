//! Finds the region and the credentials where the AWS tools find them.

use std::sync::Arc;

use reqsign_aws_v4::{DefaultCredentialProvider, IMDSv2RegionProvider, SharedConfig};
use reqsign_core::Context;
use reqwest::Client;

use super::environment::{self, CredentialRequests, LastFailure};
use crate::config::AwsIdentity;
use crate::model::delivery::DeliveryError;
use crate::model::error_text::error_chain;

pub(super) struct CredentialSearch {
    pub(super) region: String,
    pub(super) context: Context,
    pub(super) sources: DefaultCredentialProvider,
    pub(super) last_failure: Arc<LastFailure>,
}

impl CredentialSearch {
    /// `http` sends the requests to STS. Fails if there is no region.
    pub(super) async fn new(identity: &AwsIdentity, http: Client) -> Result<Self, DeliveryError> {
        let requests = CredentialRequests::new(http).map_err(|error| DeliveryError::refused(error_chain(&error)))?;
        let last_failure = requests.last_failure();
        let context = environment::context(requests);
        let mut sources = DefaultCredentialProvider::builder();
        if let Some(profile) = &identity.profile {
            // As with `aws --profile`, a named profile wins over the keys in the environment.
            sources = sources.with_profile(profile).no_env();
        }
        Ok(Self {
            region: region(identity, &context).await?,
            context,
            sources: sources.build(),
            last_failure,
        })
    }
}

/// A service that hands out credentials may be away for a moment, so this is no reason to stop.
pub(super) fn no_credentials(last_failure: &LastFailure, otherwise: &str) -> DeliveryError {
    DeliveryError::unavailable(format!(
        "found no valid AWS credentials ({}), expected them in the environment, a profile, a web identity token, or the \
         container's or instance's role: give tailpost one of these",
        last_failure.take().as_deref().unwrap_or(otherwise)
    ))
}

async fn region(identity: &AwsIdentity, context: &Context) -> Result<String, DeliveryError> {
    if let Some(region) = &identity.region {
        return Ok(region.clone());
    }
    let mut files = SharedConfig::new().with_imds(IMDSv2RegionProvider::new());
    if let Some(profile) = &identity.profile {
        files = files.with_profile(profile);
    }
    let why = match Box::pin(files.resolve_region(context)).await {
        Ok(Some(region)) => return Ok(region),
        Ok(None) => String::new(),
        Err(error) => format!(" ({error})"),
    };
    Err(DeliveryError::refused(format!(
        "found no AWS region{why}, expected one in the pipeline file, the environment or the profile: set `region`"
    )))
}
