//! The settings of a sink of type `http`.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use secrecy::SecretString;
use serde_json::{Value, json};

use super::encoding::{EncodableParts, SinkEncoding, encoding_section};
use crate::document::NodeValue;
use crate::error::FileProblem;
use crate::error::text::describe_value;
use crate::key::{
    ConfigKey, ConfigValueParser, DummyValuePattern, Section, byte_size, describe_text_format, integer, keys,
    keyword_enum, list, mapping, secret, text_parsed_with,
};
use crate::pipeline::connection::http_client::{USE_AUTH, define_http_auth_key, headers_parser};
use crate::pipeline::connection::tls::define_tls_key;
use crate::pipeline::template::{env_variable_in_template_hint, template_with_metadata_parser};
use crate::pipeline::{Envelope, HttpAuth, OrderingConfig, RetryConfig, SinkConfig, SinkPayloadSource, TlsSettings};
use crate::reader::{ConfigField, ConfigReader, ReadResult};
use crate::syntax::template::{Template, TemplatePart};

keys! {
    /// A sink of type `http`, which sends one request per event or per batch of events.
    #[derive(Debug, Clone)]
    pub struct HttpSinkConfig from HttpKeys {
        id: String = super::define_sink_id_key(),
        /// The target's URL. Fields may appear only after the host, and are percent-encoded.
        url: Template =
            template_with_metadata_parser().with_missing_key_hint(URL).with_dummy_value(DummyValuePattern::HTTP_URL).and_then(check_url_template).required(),
        key: Option<Template> = super::define_fallback_record_key(),
        envelope: Envelope = super::define_envelope_key(),
        payload: SinkPayloadSource = super::payload_section(),
        encoding: SinkEncoding = encoding_section(EncodableParts::Value),
        /// The HTTP method.
        method: HttpMethod =
            keyword_enum([("POST", HttpMethod::Post), ("PUT", HttpMethod::Put), ("PATCH", HttpMethod::Patch)]).with_default("POST"),
        /// Fixed headers, which replace an event's headers of the same name.
        headers: Vec<(String, SecretString)> = headers_parser().or_empty(),
        auth: Option<HttpAuth> = define_http_auth_key(),
        // The TLS settings: how to verify the server, and the client certificate.
        tls: TlsSettings = define_tls_key(),
        /// `payload` sends the record's value and headers as they are. `envelope` sends a JSON object with `key`,
        /// `timestamp_ms`, `headers` and `value`.
        body: HttpBodyFormat = keyword_enum([("payload", HttpBodyFormat::Payload), ("envelope", HttpBodyFormat::Envelope)]).with_default("payload"),
        /// Sends several events in one request, without their headers.
        batch: Option<HttpBatch> = mapping(BatchKeys::section().map_to_settings()).optional(),
        /// The most concurrent requests, of which each ordering key has at most one.
        concurrency: Option<usize> = integer(1..=1000).optional()
            .with_documented_default("`8`, unless the target keeps up: then up to `64`"),
        connect_timeout: Duration = super::ordering_and_retry::define_connect_timeout_key(),
        /// The statuses that acknowledge an event.
        success: HttpStatusSet = status_set_parser().with_default(["2xx"]),
        /// The statuses that cause a retry.
        retry_on: HttpStatusSet = define_status_set_key(json!([408, 425, 429, "5xx"])),
        /// The statuses that stop the pipeline; after a first success, 401, 403 and 407 make it wait instead. A status
        /// in none of the three lists rejects the event.
        halt_on: HttpStatusSet = define_status_set_key(json!([401, 403, 407])),
        /// Signs each request as [Standard Webhooks](https://www.standardwebhooks.com) does. It cannot be combined with
        /// `batch`.
        signature: Vec<SecretString> =
            mapping(SignatureKeys::section().and_then(|_, _, keys| keys.secrets.value)).or_empty(),
        ordering: OrderingConfig = super::ordering_and_retry::ordering_section(),
        retry: RetryConfig = super::ordering_and_retry::define_retry_key(),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpMethod {
    Post,
    Put,
    Patch,
}

/// The format of an event in the body of an HTTP request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpBodyFormat {
    /// The body is the record's value, unchanged. The record's headers become request headers.
    Payload,
    /// The body is a JSON object with the record's key, headers and value.
    Envelope,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchFormat {
    /// The request body is a JSON array of events.
    Array,
    /// The request body has one JSON value per line.
    Lines,
}

/// A set of HTTP status codes between 100 and 599.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpStatusSet(Vec<(u16, u16)>);

impl HttpStatusSet {
    /// Builds the set from inclusive ranges of status codes.
    pub fn new(ranges: Vec<(u16, u16)>) -> Self {
        Self(ranges)
    }

    pub fn contains(&self, status: u16) -> bool {
        self.0.iter().any(|&(first, last)| (first..=last).contains(&status))
    }

    /// Returns the lowest status code that is in both sets, if any.
    pub(crate) fn lowest_shared_status(&self, other: &Self) -> Option<u16> {
        (100..600).find(|&status| self.contains(status) && other.contains(status))
    }
}

keys! {
    /// The settings for sending several events in one HTTP request.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct HttpBatch from BatchKeys {
        /// The most events in one request.
        max_events: usize = integer(1..=10_000).required(),
        /// The most bytes of values in one request; a larger event is sent alone.
        max_bytes: u64 = byte_size(1..=1 << 30).with_default("1MiB"),
        /// A JSON array, or one JSON value per line.
        form: BatchFormat =
            keyword_enum([("array", BatchFormat::Array), ("ndjson", BatchFormat::Lines)]).with_default("array").named("as"),
    }
}

keys! {
    struct SignatureKeys {
        /// The secrets, each `whsec_` with base64, or a text of at least 16 bytes. Each adds a signature, so list both
        /// during a rotation.
        secrets: Vec<SecretString> = list("list of texts", signing_secret_parser())
            .reject_empty_list("at least one secret")
            .with_missing_key_hint("a list of secrets")
            .required(),
    }
}

pub(super) fn http_section() -> Section<SinkConfig> {
    HttpKeys::section()
        .with_cross_key_check(refuse_signature_with_batch)
        .with_cross_key_check(check_status_lists_disjoint)
        .map_to_settings()
        .map(|http| SinkConfig::Http(Box::new(http)))
}

fn refuse_signature_with_batch(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut HttpKeys) {
    if let (Ok(Some(_)), Some(at)) = (&keys.batch.value, keys.signature.location()) {
        let message =
            "clashes with `batch`: a signature covers only one event and its id; remove `signature` or `batch`";
        keys.signature.value = Err(reader.refuse_value(at, message));
    }
}

/// Rejects a status that is in two of the lists `success`, `retry_on` and `halt_on`.
fn check_status_lists_disjoint(reader: &mut ConfigReader<'_>, _: &ConfigField<'_>, keys: &mut HttpKeys) {
    let pairs = [
        ("success", &keys.success, &keys.retry_on),
        ("success", &keys.success, &keys.halt_on),
        ("retry_on", &keys.retry_on, &keys.halt_on),
    ];
    let reported = pairs.into_iter().find_map(|(name, first, second)| {
        let status = first
            .value
            .as_ref()
            .ok()?
            .lowest_shared_status(second.value.as_ref().ok()?)?;
        Some(reader.refuse_value(
            second.location()?,
            format!("status {status} is also in `{name}`: put each status in only one list"),
        ))
    });
    if let Some(reported) = reported {
        keys.success.value = Err(reported);
    }
}

const URL: &str = "an http or https URL whose host is the same for all events";

/// Checks the URL template. Event fields may appear only after the host, so that an event can never choose the server
/// that it is sent to.
fn check_url_template(
    reader: &mut ConfigReader<'_>,
    field: &ConfigField<'_>,
    template: Template,
) -> ReadResult<Template> {
    let beginning = match template.parts().first() {
        Some(TemplatePart::Literal(text)) => text.as_str(),
        _ => "",
    };
    let authority = beginning
        .split_once("://")
        .map(|(_, rest)| rest.split(['/', '?', '#']).next().unwrap_or_default());
    // A `/`, `?` or `#` must end the host before the first placeholder. Otherwise the placeholder could extend the
    // host.
    let is_closed = authority.is_some_and(|authority| {
        let whole = beginning.find("://").unwrap_or(0) + "://".len() + authority.len();
        !authority.is_empty() && (template.is_constant() || whole < beginning.len())
    });
    let parsed = reqwest::Url::parse(beginning).ok();
    let is_sound = is_closed
        && parsed
            .as_ref()
            .is_some_and(|url| matches!(url.scheme(), "http" | "https") && url.has_host() && url.fragment().is_none());
    if !is_sound {
        let in_host = template.fields().next().filter(|path| !is_closed && path.len() == 1);
        let problem = FileProblem::Unexpected {
            expected: URL.to_owned(),
            found: describe_value(&field.node.value),
            remedy: in_host.map(|path| env_variable_in_template_hint(&path[0])),
        };
        return Err(reader.report_at_value(field, problem));
    }
    if parsed.is_some_and(|url| !url.username().is_empty() || url.password().is_some()) {
        return Err(reader.refuse_value(field, USE_AUTH));
    }
    Ok(template)
}

/// A list of HTTP statuses and status classes, such as `[200, 2xx]`.
fn status_set_parser() -> ConfigValueParser<HttpStatusSet> {
    const STATUS: &str = "a status from 100 to 599, or a status class such as 2xx";
    let text = text_parsed_with(
        describe_text_format("text", "^([1-5]xx|[1-5][0-9][0-9])$"),
        STATUS,
        |text| {
            let hundred = text.strip_suffix("xx").and_then(|digit| digit.parse::<u16>().ok());
            match (hundred, text.parse::<u16>()) {
                (Some(hundred @ 1..=5), _) => Some((hundred * 100, hundred * 100 + 99)),
                (_, Ok(status @ 100..=599)) => Some((status, status)),
                _ => None,
            }
        },
    );
    let number = integer(100..=599).map(|status: u16| (status, status));
    let status = number.or(text, |value| !matches!(value, NodeValue::Integer(_)));
    list("list of statuses, such as `[200, 3xx]`", status).map(HttpStatusSet::new)
}

/// A list of statuses whose default is shown as it is written in YAML, without quotes.
fn define_status_set_key(default: Value) -> ConfigKey<HttpStatusSet> {
    let shown = format!("`{default}`").replace('"', "").replace(',', ", ");
    status_set_parser().with_default(default).with_documented_default(shown)
}

/// Standard Webhooks writes a secret as `whsec_` followed by base64. Any other text is used as raw bytes.
fn signing_secret_parser() -> ConfigValueParser<SecretString> {
    secret("a secret such as whsec_...").and_then(|reader, field, secret| {
        let bytes = match secret.strip_prefix("whsec_") {
            Some(encoded) => match STANDARD.decode(encoded) {
                Ok(bytes) => bytes.len(),
                Err(_) => return Err(reader.refuse_value(field, "the text after `whsec_` is not valid base64")),
            },
            None => secret.len(),
        };
        if bytes < 16 {
            return Err(reader.refuse_value(
                field,
                "the secret is too short: expected at least 16 bytes; 24 to 64 are recommended",
            ));
        }
        Ok(SecretString::from(secret))
    })
}
