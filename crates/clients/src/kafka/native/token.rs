//! Hands tokens and the addresses of brokers to librdkafka clients that other threads own.

use std::ffi::{CStr, CString, c_char};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rdkafka::admin::AdminClient;
use rdkafka::bindings;
use rdkafka::bindings::rd_kafka_t;
use rdkafka::client::ClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::producer::{BaseProducer, Producer, ProducerContext, ThreadedProducer};
use rdkafka::types::RDKafkaRespErr;
use tailpost_core::report::Diagnosis;

use super::calls::offer_brokers;

/// The address of a librdkafka client, which the holder must stop using before the client is destroyed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct NativeClient(*mut bindings::rd_kafka_t);

// SAFETY: librdkafka locks a client's token and brokers itself, so any thread may set them.
unsafe impl Send for NativeClient {}
// SAFETY: as for `Send`.
unsafe impl Sync for NativeClient {}

#[derive(Clone)]
pub(crate) struct KafkaToken {
    pub(crate) value: String,
    pub(crate) end: SystemTime,
    pub(crate) extensions: Vec<(String, String)>,
}

fn to_c_string(text: &str) -> CString {
    CString::new(text.replace('\0', " ")).unwrap_or_default()
}

impl NativeClient {
    /// # Safety
    /// The client must be alive.
    unsafe fn has_learnt_brokers(self) -> bool {
        let mut count = 0;
        // SAFETY: the client is alive, and the caller of this function of librdkafka owns the returned array.
        unsafe {
            let ids = bindings::rd_kafka_brokers_learned_ids(self.0, &raw mut count);
            bindings::rd_kafka_mem_free(self.0, ids.cast());
        }
        count > 0
    }

    /// # Safety
    /// The client must be alive.
    unsafe fn set_token_or_failure(self, token: Result<&KafkaToken, &Diagnosis>) {
        // SAFETY: the caller guarantees that the client is alive.
        unsafe {
            match token {
                Ok(token) => self.set_token(token),
                Err(why) => self.set_token_failure(why),
            }
        }
    }

    /// # Safety
    /// The client must be alive.
    unsafe fn set_token(self, token: &KafkaToken) {
        let texts = token.extensions.iter().flat_map(|(name, value)| [name, value]);
        let texts: Vec<CString> = texts.map(|text| to_c_string(text)).collect();
        let mut extensions: Vec<*const c_char> = texts.iter().map(|text| text.as_ptr()).collect();
        let end = token.end.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let (value, mut error) = (to_c_string(&token.value), [0_u8; 512]);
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
    unsafe fn set_token_failure(self, why: &Diagnosis) {
        let why = to_c_string(why.cause());
        // SAFETY: the text ends with a zero and outlives the call, which copies it.
        unsafe { bindings::rd_kafka_oauthbearer_set_token_failure(self.0, why.as_ptr()) };
    }
}

/// A client of the `rdkafka` crate.
pub trait HasNativeClient {
    fn native_client_ptr(&self) -> *mut rd_kafka_t;
}

impl<C: ProducerContext> HasNativeClient for BaseProducer<C> {
    fn native_client_ptr(&self) -> *mut rd_kafka_t {
        self.client().native_ptr()
    }
}

impl<C: ProducerContext + 'static> HasNativeClient for ThreadedProducer<C> {
    fn native_client_ptr(&self) -> *mut rd_kafka_t {
        self.client().native_ptr()
    }
}

impl<C: ConsumerContext> HasNativeClient for BaseConsumer<C> {
    fn native_client_ptr(&self) -> *mut rd_kafka_t {
        self.client().native_ptr()
    }
}

impl<C: ClientContext> HasNativeClient for AdminClient<C> {
    fn native_client_ptr(&self) -> *mut rd_kafka_t {
        self.inner().native_ptr()
    }
}

/// The living clients of one login, or of one cluster.
#[derive(Clone, Default)]
pub(crate) struct LivingClients(Arc<Mutex<Vec<NativeClient>>>);

/// A client that is in lists of [`LivingClients`] until it is destroyed.
pub(crate) struct RegisteredClient<T> {
    client: T,
    native: NativeClient,
    lists: Vec<LivingClients>,
}

impl LivingClients {
    fn lock(&self) -> MutexGuard<'_, Vec<NativeClient>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add<T>(&self, client: &mut RegisteredClient<T>) {
        self.lock().push(client.native);
        client.lists.push(self.clone());
    }

    pub(crate) fn list_without_brokers(&self) -> Vec<NativeClient> {
        let clients = self.lock();
        // SAFETY: the lock keeps the clients alive.
        let is_lost = |client: &NativeClient| unsafe { !client.has_learnt_brokers() };
        clients.iter().copied().filter(is_lost).collect()
    }

    pub(crate) fn offer_brokers_if_still_lost(&self, lost: &[NativeClient], configured: &str, advertised: &str) {
        for client in self.lock().iter().filter(|client| lost.contains(client)) {
            // SAFETY: the lock keeps the clients alive.
            unsafe {
                if !client.has_learnt_brokers() {
                    offer_brokers(client.0, configured, advertised);
                }
            }
        }
    }

    /// Gives each client a token, or the reason why there is none.
    pub(crate) fn set_token_or_failure(&self, token: Result<&KafkaToken, &Diagnosis>) {
        for client in self.lock().iter() {
            // SAFETY: a client leaves the list before it is destroyed, and that needs the lock which this loop holds.
            unsafe { client.set_token_or_failure(token) }
        }
    }
}

impl<T> RegisteredClient<T> {
    pub(crate) fn new(client: T) -> Self
    where
        T: HasNativeClient,
    {
        Self {
            native: NativeClient(client.native_client_ptr()),
            client,
            lists: Vec::new(),
        }
    }

    pub(crate) fn client(&self) -> &T {
        &self.client
    }

    pub(crate) fn set_token_or_failure(&self, token: Result<&KafkaToken, &Diagnosis>) {
        // SAFETY: this value owns the client.
        unsafe { self.native.set_token_or_failure(token) }
    }
}

impl<T> Drop for RegisteredClient<T> {
    fn drop(&mut self) {
        for list in &self.lists {
            list.lock().retain(|client| *client != self.native);
        }
    }
}
