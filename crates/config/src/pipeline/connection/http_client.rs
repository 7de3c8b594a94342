//! Keys that all HTTP clients share: those of the `http` sink, of schema registries and of webhooks.

use reqwest::Url;
use reqwest::header::{HeaderName, HeaderValue};
use secrecy::SecretString;

use crate::key::{
    ConfigKey, ConfigValueParser, DummyValuePattern, TypeTagKey, TypeTagVariant, free_form_mapping_with_reader, keys,
    non_empty_text, secret,
};
use crate::syntax::url::parse_url;

/// How HTTP requests authenticate, apart from a client certificate.
#[derive(Debug, Clone)]
pub enum HttpAuth {
    Basic { username: String, password: SecretString },
    Bearer { token: SecretString },
}

keys! {
    struct BasicAuthKeys {
        /// The user name.
        username: String = username_parser().required(),
        /// The password.
        password: SecretString = secret("text").map(SecretString::from).with_missing_key_hint("the password").required(),
    }
}

keys! {
    struct BearerAuthKeys {
        /// The token.
        token: SecretString = bearer_token_parser().required(),
    }
}

pub(in crate::pipeline) fn define_http_auth_key() -> ConfigKey<Option<HttpAuth>> {
    define_auth_key_with_extra_type(std::convert::identity, None)
}

/// The key `auth`, for a client that may have one more type than `basic` and `bearer`.
pub(in crate::pipeline) fn define_auth_key_with_extra_type<T: 'static>(
    wrap: fn(HttpAuth) -> T,
    further_type: Option<TypeTagVariant<T>>,
) -> ConfigKey<Option<T>> {
    let basic = BasicAuthKeys::section().and_then(|_, _, keys| {
        let (username, password) = (keys.username.value?, keys.password.value?);
        Ok(HttpAuth::Basic { username, password })
    });
    let bearer =
        BearerAuthKeys::section().and_then(|_, _, keys| keys.token.value.map(|token| HttpAuth::Bearer { token }));
    let choices = [
        TypeTagVariant::new(&["basic"], basic.map(wrap)),
        TypeTagVariant::new(&["bearer"], bearer.map(wrap)),
    ];
    let types = TypeTagKey {
        what: "authentication",
        meaning: "The HTTP authentication scheme.",
        choices: choices.into_iter().chain(further_type).collect(),
        unsupported: &["oauth2", "digest", "ntlm"],
        guess: |_| Some("bearer"),
    };
    types
        .into_mapping_parser()
        .optional()
        .with_description("The credentials of each request.")
}

fn username_parser() -> ConfigValueParser<String> {
    const USERNAME: &str = "text without a colon";
    non_empty_text()
        .with_missing_key_hint(USERNAME)
        .and_then(|reader, field, name| {
            if name.contains(':') {
                Err(reader.report_unexpected_value(field, USERNAME, "text with a colon".to_owned()))
            } else {
                Ok(name)
            }
        })
}

fn bearer_token_parser() -> ConfigValueParser<SecretString> {
    secret("text")
        .with_missing_key_hint("the token")
        .and_then(|reader, field, token| match HeaderValue::from_str(&token) {
            Ok(_) if !token.is_empty() => Ok(SecretString::from(token)),
            _ => Err(reader.refuse_value(
                field,
                "the token is empty or not valid in an HTTP header: expected printable text",
            )),
        })
}

/// Headers that HTTP itself needs for a request, which the user may not set.
pub const RESERVED_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The headers to send with each request. Their values can be secrets.
pub(in crate::pipeline) fn headers_parser() -> ConfigValueParser<Vec<(String, SecretString)>> {
    free_form_mapping_with_reader("`{header: text}`", secret("text"), |reader, field, name, values| {
        let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else {
            return Err(reader.refuse_value(field, "the name is not a valid HTTP header name"));
        };
        if RESERVED_HEADERS.contains(&name.as_str()) {
            return Err(reader.refuse_value(field, "the HTTP client sets this header itself: remove it"));
        }
        let value = values.read(reader, field)?;
        match HeaderValue::from_str(&value) {
            Ok(_) => Ok((name.as_str().to_owned(), SecretString::from(value))),
            Err(_) => Err(reader.refuse_value(
                field,
                "the value is not valid in an HTTP header: expected printable text",
            )),
        }
    })
}

/// The message for credentials in the URL of a client that has the key `auth`.
pub(in crate::pipeline) const USE_AUTH: &str =
    "the URL contains credentials: use `auth` instead, which is never logged";

/// A URL without credentials, query or fragment. `if_credentials` is the message for a URL that has credentials.
pub(in crate::pipeline) fn base_url_parser(
    expected: &'static str,
    if_credentials: &'static str,
) -> ConfigValueParser<Url> {
    non_empty_text()
        .with_missing_key_hint(expected)
        .with_dummy_value(DummyValuePattern::HTTP_URL)
        .and_then(move |reader, field, text| match parse_url(&text) {
            Some(url) if !url.username().is_empty() || url.password().is_some() => {
                Err(reader.refuse_value(field, if_credentials))
            }
            Some(url) if url.query().is_none() && url.fragment().is_none() => Ok(url),
            _ => {
                let found = reader.read_text(field)?.describe_for_error();
                Err(reader.report_unexpected_value(field, expected, found))
            }
        })
}
