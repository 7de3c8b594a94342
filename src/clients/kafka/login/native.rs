//! Hands a token, or the reason why there is none, to a librdkafka client.

use std::ffi::{CStr, CString, c_char};
use std::time::{SystemTime, UNIX_EPOCH};

use rdkafka::bindings;
use rdkafka::types::RDKafkaRespErr;

/// The address of a librdkafka client, which the holder must stop using before the client is destroyed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct NativeClient(pub(super) *mut bindings::rd_kafka_t);

// SAFETY: librdkafka locks a client's token itself, so any thread may set it.
#[expect(
    unsafe_code,
    reason = "the thread that renews tokens is not the one that made the client"
)]
unsafe impl Send for NativeClient {}
// SAFETY: as for `Send`.
#[expect(unsafe_code, reason = "several threads share a client, and with it this address")]
unsafe impl Sync for NativeClient {}

#[derive(Clone)]
pub(super) struct KafkaToken {
    pub(super) value: String,
    pub(super) end: SystemTime,
    pub(super) extensions: Vec<(String, String)>,
}

fn c_text(text: &str) -> CString {
    CString::new(text.replace('\0', " ")).unwrap_or_default()
}

#[expect(
    unsafe_code,
    reason = "the rdkafka crate sets a token only while a client is polled, and has no extensions"
)]
impl NativeClient {
    /// # Safety
    /// The client must be alive.
    pub(super) unsafe fn set_token(self, token: &KafkaToken) {
        let texts = token.extensions.iter().flat_map(|(name, value)| [name, value]);
        let texts: Vec<CString> = texts.map(|text| c_text(text)).collect();
        let mut extensions: Vec<*const c_char> = texts.iter().map(|text| text.as_ptr()).collect();
        let end = token.end.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let (value, mut error) = (c_text(&token.value), [0_u8; 512]);
        // SAFETY: all texts end with a zero and outlive the call, which copies them. The lengths are those of the arrays.
        let code = unsafe {
            bindings::rd_kafka_oauthbearer_set_token(
                self.0,
                value.as_ptr(),
                i64::try_from(end).unwrap_or(i64::MAX),
                c"tailpost".as_ptr(),
                extensions.as_mut_ptr(),
                extensions.len(),
                error.as_mut_ptr().cast(),
                error.len(),
            )
        };
        if code != RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR {
            let error = CStr::from_bytes_until_nul(&error).unwrap_or_default().to_string_lossy();
            tracing::warn!(%error, "the Kafka client refuses a token");
        }
    }

    /// Makes the client report an authentication error.
    ///
    /// # Safety
    /// The client must be alive.
    pub(super) unsafe fn set_failure(self, why: &str) {
        let why = c_text(why);
        // SAFETY: the text ends with a zero and outlives the call, which copies it.
        unsafe { bindings::rd_kafka_oauthbearer_set_token_failure(self.0, why.as_ptr()) };
    }
}
