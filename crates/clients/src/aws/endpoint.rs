//! Finds a service's endpoint as the AWS tools do.

use std::time::Duration;

use reqsign_aws_v4::{Credential, Profile, RequestSigner};
use reqsign_core::{Context, Error, SignRequest};
use reqwest::Url;
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::diagnosis;

/// The start of a region's name, its partition and its domain, from botocore's `partitions.json`.
const PARTITIONS: [(&str, &str, &str); 7] = [
    ("cn-", "aws-cn", "amazonaws.com.cn"),
    ("eusc-", "aws-eusc", "amazonaws.eu"),
    ("us-gov-", "aws-us-gov", "amazonaws.com"),
    ("us-iso-", "aws-iso", "c2s.ic.gov"),
    ("us-isob-", "aws-iso-b", "sc2s.sgov.gov"),
    ("eu-isoe-", "aws-iso-e", "cloud.adc-e.uk"),
    ("us-isof-", "aws-iso-f", "csp.hci.ic.gov"),
];

/// The second part of an ARN in this region, and the domain of the region's services.
pub(super) fn arn_partition_and_domain(region: &str) -> (&'static str, &'static str) {
    let known = PARTITIONS.iter().find(|(start, ..)| region.starts_with(start));
    known.map_or(("aws", "amazonaws.com"), |(_, name, domain)| (name, domain))
}

/// A setting such as `ca_bundle`, from the variable `AWS_CA_BUNDLE` or else from the profile.
pub(super) fn env_or_profile_setting(profile: &Profile, name: &str) -> Option<String> {
    let variable = std::env::var(format!("AWS_{}", name.to_uppercase())).ok();
    variable
        .filter(|value| !value.is_empty())
        .or_else(|| profile.get(name).map(str::to_owned))
}

pub(super) fn resolve_service_url(
    service: &str,
    region: &str,
    setting: impl Fn(&str) -> Option<String>,
) -> Result<Url, DeliveryError> {
    let is_on = |name| setting(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let given = setting(&format!("endpoint_url_{service}")).or_else(|| setting("endpoint_url"));
    if let Some(url) = given.filter(|_| !is_on("ignore_configured_endpoint_urls")) {
        let text = diagnosis!("the AWS endpoint is not a URL")
            .with_remedy("correct AWS_ENDPOINT_URL, or `endpoint_url` of the profile");
        return Url::parse(&url)
            .ok()
            .filter(Url::has_host)
            .ok_or_else(|| DeliveryError::refused(text.to_owned()));
    }
    let (partition, domain) = arn_partition_and_domain(region);
    // In GovCloud, the ordinary endpoints are those for FIPS.
    let fips = if is_on("use_fips_endpoint") && partition != "aws-us-gov" {
        "-fips"
    } else {
        ""
    };
    let is_plain = region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let url = Url::parse(&format!("https://{service}{fips}.{region}.{domain}/"));
    url.ok().filter(|_| is_plain).ok_or_else(|| {
        DeliveryError::refused("the AWS region is invalid: expected a name such as `eu-west-1`".to_owned())
    })
}

/// Signs a request to STS for the endpoint that will get it. The library knows only the public endpoints.
#[derive(Debug)]
pub(super) struct StsSigner(pub(super) RequestSigner, pub(super) Url);

impl SignRequest for StsSigner {
    type Credential = Credential;

    async fn sign_request(
        &self,
        context: &Context,
        request: &mut http::request::Parts,
        credential: Option<&Credential>,
        expires_in: Option<Duration>,
    ) -> reqsign_core::Result<()> {
        let mut endpoint = self.1.clone();
        endpoint.set_query(request.uri.query());
        request.uri = endpoint
            .as_str()
            .parse()
            .map_err(|_| Error::config_invalid("the endpoint of STS is invalid"))?;
        self.0.sign_request(context, request, credential, expires_in).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regional_and_fips_endpoints_match_botocore() {
        for (region, fips, host) in [
            ("eusc-de-east-1", false, "sqs.eusc-de-east-1.amazonaws.eu"),
            ("cn-north-1", false, "sqs.cn-north-1.amazonaws.com.cn"),
            ("us-east-1", true, "sqs-fips.us-east-1.amazonaws.com"),
            ("us-gov-west-1", true, "sqs.us-gov-west-1.amazonaws.com"),
        ] {
            let setting = |name: &str| (name == "use_fips_endpoint").then(|| fips.to_string());
            assert_eq!(
                resolve_service_url("sqs", region, setting).unwrap().host_str(),
                Some(host)
            );
        }
        assert_eq!(arn_partition_and_domain("eusc-de-east-1").0, "aws-eusc");
    }
}
