//! Access control for the HTTP endpoints that change a running pipeline, and for the keys on the status page.
//!
//! Anyone who can reach the address may read. If `run` was given a token, a change requires that token and may come
//! from anywhere. Without a token, a change must come from this machine, and not from a web page in a local browser. A
//! custom header is required, which forms and cross-origin scripts cannot set, and the `Host` header reveals DNS
//! rebinding. A local proxy hides the real sender, so requests with its headers are refused. So is a loopback address other
//! than 127.0.0.1 and ::1, from which a service mesh's sidecar connects.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use axum::http::{HeaderMap, StatusCode, Uri, header};
use base64::prelude::{BASE64_STANDARD, Engine};
use secrecy::{ExposeSecret, SecretString};
use sha2::{Digest, Sha256};

/// A header that requests must carry, with any value, if no token is configured.
pub const REQUEST_HEADER: &str = "tailpost-request";

/// The beginnings of the headers that proxies and service meshes add.
const PROXY_HEADERS: [&str; 6] = ["forwarded", "x-forwarded-", "x-real-ip", "via", "x-envoy-", "l5d-"];

/// Decides who may change a pipeline over HTTP.
#[derive(Debug, Clone, Default)]
pub struct ControlAccess {
    pub token: Option<SecretString>,
}

/// The response to a request that is denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DeniedResponse {
    pub(super) code: StatusCode,
    /// The reason for the denial, and the remedy.
    pub(super) text: &'static str,
}

/// Whether a reader of the status page has the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReaderRights {
    NoTokenConfigured,
    LacksToken,
    HasToken,
}

impl ControlAccess {
    /// A browser sends the token as a password. It repeats that login for requests of other sites too, so a password
    /// never allows a change.
    pub(super) fn reader_rights(&self, headers: &HeaderMap) -> ReaderRights {
        let Some(token) = &self.token else {
            return ReaderRights::NoTokenConfigured;
        };
        let given = headers
            .get(header::AUTHORIZATION)
            .map_or(&[][..], |value| value.as_bytes());
        let login = given
            .strip_prefix(b"Basic ")
            .and_then(|encoded| BASE64_STANDARD.decode(encoded).ok());
        let password = login
            .as_ref()
            .and_then(|login| login.splitn(2, |byte| *byte == b':').nth(1));
        match password.or(given.strip_prefix(b"Bearer ")) {
            Some(given) if tokens_match(token.expose_secret().as_bytes(), given) => ReaderRights::HasToken,
            _ => ReaderRights::LacksToken,
        }
    }

    /// Checks that the request may change a pipeline.
    ///
    /// # Errors
    /// The request is denied. The error says what the request lacks.
    pub(super) fn authorize_request(&self, peer: SocketAddr, headers: &HeaderMap) -> Result<(), DeniedResponse> {
        if let Some(given) = headers.get(header::AUTHORIZATION) {
            // A wrong token is always refused, even from this machine.
            let given = given.as_bytes().strip_prefix(b"Bearer ").unwrap_or_default();
            return match &self.token {
                Some(token) if tokens_match(token.expose_secret().as_bytes(), given) => Ok(()),
                Some(_) => Err(unauthorized(
                    "the bearer token does not match the token of `tailpost run --http-token`\n",
                )),
                None => Err(forbidden(
                    "the request has a token, but this process has none: start `tailpost run` with --http-token or \
                     TAILPOST_HTTP_TOKEN\n",
                )),
            };
        }
        let is_passed_on = headers
            .keys()
            .any(|name| PROXY_HEADERS.iter().any(|start| name.as_str().starts_with(start)));
        let is_local =
            [Ipv4Addr::LOCALHOST.into(), IpAddr::from(Ipv6Addr::LOCALHOST)].contains(&peer.ip().to_canonical());
        // A configured token is required even locally, because a proxy that adds no header looks like a local client.
        if self.token.is_some() || !is_local || is_passed_on {
            return Err(match self.token {
                Some(_) => unauthorized(
                    "this request needs the header `Authorization: Bearer TOKEN`: give the token to `tailpost \
                     pause`, `resume`, `give-up` or `reload` with --http-token or TAILPOST_HTTP_TOKEN\n",
                ),
                None => forbidden(
                    "a request from another machine or through a proxy needs a token: start `tailpost run` with \
                     --http-token or TAILPOST_HTTP_TOKEN, and send the token as `Authorization: Bearer TOKEN`\n",
                ),
            });
        }
        if !headers.contains_key(REQUEST_HEADER) {
            return Err(forbidden(
                "this request needs the header `Tailpost-Request: 1`, which protects against requests from web \
                 forms\n",
            ));
        }
        match request_host(headers) {
            Some(host) if is_ip_or_localhost(&host) => Ok(()),
            _ => Err(forbidden(
                "the `Host` header must be localhost or an IP address; other host names are accepted only with a \
                 token (--http-token)\n",
            )),
        }
    }
}

fn unauthorized(text: &'static str) -> DeniedResponse {
    let code = StatusCode::UNAUTHORIZED;
    DeniedResponse { code, text }
}

fn forbidden(text: &'static str) -> DeniedResponse {
    let code = StatusCode::FORBIDDEN;
    DeniedResponse { code, text }
}

/// Compares two tokens in constant time, so that the timing does not reveal how much of a token is correct.
fn tokens_match(token: &[u8], given: &[u8]) -> bool {
    let (token, given) = (Sha256::digest(token), Sha256::digest(given));
    let differing = token.iter().zip(given.iter());
    differing.fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
}

fn request_host(headers: &HeaderMap) -> Option<String> {
    let host = headers.get(header::HOST)?.to_str().ok()?;
    let uri: Uri = host.parse().ok()?;
    Some(uri.host()?.trim_matches(['[', ']']).to_owned())
}

/// Whether `host` is safe from DNS rebinding. Only IP addresses and `localhost` are.
fn is_ip_or_localhost(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    fn admit(token: Option<&str>, peer: &str, headers: &[(&str, &str)]) -> u16 {
        let access = ControlAccess {
            token: token.map(SecretString::from),
        };
        let headers = headers.iter().map(|(name, value)| {
            let name: HeaderName = name.parse().unwrap();
            (name, HeaderValue::from_str(value).unwrap())
        });
        match access.authorize_request(peer.parse().unwrap(), &headers.collect()) {
            Ok(()) => 200,
            Err(denied) => denied.code.as_u16(),
        }
    }

    const HERE: [(&str, &str); 2] = [("host", "127.0.0.1:9095"), (REQUEST_HEADER, "1")];

    #[test]
    fn a_local_request_without_a_token_needs_the_control_header_and_a_local_host() {
        for peer in ["127.0.0.1:5000", "[::1]:5000", "[::ffff:127.0.0.1]:5000"] {
            assert_eq!(admit(None, peer, &HERE), 200, "{peer}");
            assert_eq!(admit(Some("secret"), peer, &HERE), 401, "{peer}");
            assert_eq!(admit(None, peer, &HERE[..1]), 403, "as a form sends it");
        }
        for (host, code) in [
            ("localhost:9095", 200),
            ("[::1]:9095", 200),
            ("rebound.example:9095", 403),
            ("localhost.example", 403),
            ("", 403),
        ] {
            assert_eq!(
                admit(None, "127.0.0.1:5000", &[("host", host), (REQUEST_HEADER, "1")]),
                code,
                "{host}"
            );
        }
    }

    #[test]
    fn a_remote_or_proxied_request_needs_the_token() {
        let remote = "10.0.0.7:5000";
        assert_eq!(admit(None, remote, &HERE), 403);
        assert_eq!(admit(Some("secret"), remote, &HERE), 401);
        let [host, request] = HERE;
        assert_eq!(admit(None, "127.0.0.6:5000", &HERE), 403, "Istio's sidecar");
        for header in [
            "forwarded",
            "x-forwarded-for",
            "x-forwarded-proto",
            "x-real-ip",
            "via",
            "l5d-client-id",
        ] {
            let passed_on = [host, request, (header, "10.0.0.7")];
            assert_eq!(admit(None, "127.0.0.1:5000", &passed_on), 403, "{header}");
        }
        for (token, given, code) in [
            (Some("secret"), "Bearer secret", 200),
            (Some("secret"), "Bearer secre", 401),
            (Some("secret"), "Bearer ", 401),
            (Some("secret"), "Basic secret", 401),
            (None, "Bearer ", 403),
        ] {
            for peer in [remote, "127.0.0.1:5000"] {
                let headers = [("host", "tailpost.example"), ("authorization", given)];
                assert_eq!(admit(token, peer, &headers), code, "{token:?} {given} {peer}");
            }
        }
    }
}
