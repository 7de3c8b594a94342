//! Reads the URL of an HTTP server.

use reqwest::Url;

/// Parses an `http` or `https` URL that has a host. Returns `None` for any other text.
pub fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    (matches!(url.scheme(), "http" | "https") && url.has_host()).then_some(url)
}

pub const PORT_AS_HOST: &str =
    "the URL has a port in place of its host, and that number would be read as an IP address: write `HOST:PORT`";

/// Whether the text is a URL such as `http://9095`, with any scheme. Resolvers take that host for 0.0.35.135.
pub fn host_is_port_number(text: &str) -> bool {
    let authority = text
        .split_once("://")
        .and_then(|(_, rest)| rest.split(['/', '?', '#']).next());
    let host = authority.and_then(|authority| authority.rsplit('@').next());
    host.is_some_and(|host| {
        host.trim()
            .parse::<u32>()
            .is_ok_and(|number| (1..1 << 24).contains(&number))
    })
}
