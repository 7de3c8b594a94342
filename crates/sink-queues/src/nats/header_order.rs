//! Puts each header for the server before the event's headers that contain its name.
//!
//! NATS 2.10 takes the first occurrence of a text such as `Nats-Msg-Id` for that header. So it misses the id behind
//! `Orig-Nats-Msg-Id`, and keeps a duplicate. The client library writes its hash map in any order, and has no other way to send
//! headers. Each new map has another order, so we take the first that fits.

use async_nats::{HeaderMap, HeaderName, HeaderValue};

const SERVER_PREFIX: &str = "Nats-";
/// With `n` such headers, one order in `n + 1` fits. This bounds the work for any number of headers.
const MAX_REINSERTED_HEADERS: usize = 100_000;

pub(super) fn with_server_headers_first(mut headers: HeaderMap) -> HeaderMap {
    for _ in 0..MAX_REINSERTED_HEADERS / headers.len().max(1) {
        if !has_hidden_server_header(&headers) {
            break;
        }
        let mut reordered = HeaderMap::new();
        for (name, values) in headers.iter() {
            for value in values {
                reordered.append(name.clone(), value.clone());
            }
        }
        headers = reordered;
    }
    headers
}

fn has_hidden_server_header(headers: &HeaderMap) -> bool {
    let mut earlier = Vec::new();
    headers.iter().any(|(name, values): (&HeaderName, &Vec<HeaderValue>)| {
        let name: &str = name.as_ref();
        if name.starts_with(SERVER_PREFIX) {
            return earlier.iter().any(|text: &&str| text.contains(name));
        }
        let texts = values.iter().map(HeaderValue::as_str).chain([name]);
        earlier.extend(texts.filter(|text| text.contains(SERVER_PREFIX)));
        false
    })
}

#[cfg(test)]
mod tests {
    use tailpost_clients::nats::encode_headers;

    use super::*;

    #[test]
    fn the_first_occurrence_of_the_ids_name_is_the_id() {
        for _ in 0..100 {
            let mut headers = HeaderMap::new();
            headers.insert("Orig-Nats-Msg-Id", "1");
            headers.insert("cause", "Nats-Msg-Id: 2");
            headers.insert("Nats-Msg-Id", "3");
            let text = String::from_utf8(encode_headers(&with_server_headers_first(headers))).unwrap();
            assert!(text.split_once("Nats-Msg-Id").unwrap().1.starts_with(": 3"), "{text}");
        }
    }
}
