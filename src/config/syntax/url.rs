//! Reads the URL of an HTTP server.

use reqwest::Url;

/// Parses an `http` or `https` URL that has a host. Returns `None` for any other text.
pub(crate) fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    (matches!(url.scheme(), "http" | "https") && url.has_host()).then_some(url)
}
