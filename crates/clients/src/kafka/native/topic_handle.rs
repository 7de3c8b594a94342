//! Sends records through a handle to their topic.
//!
//! The `rdkafka` crate sends by the topic's name. For each record, librdkafka then locks the whole client and searches a
//! list of all its topics.

use std::ffi::CString;
use std::ops::Deref;
use std::ptr;
use std::sync::Arc;

use bytes::Bytes;
use rdkafka::bindings::{self, rd_kafka_vtype_t as Field, rd_kafka_vu_s__bindgen_ty_1 as Value};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use tailpost_core::record::{Header, Record};

use super::owned::OwnedNativePtr;
use super::token::HasNativeClient;

/// Lets librdkafka choose the partition.
const ANY_PARTITION: i32 = -1;

/// A topic of one producer, whose opaque values are numbers. The handle keeps the producer alive.
pub struct TopicHandle {
    // Declared first, so that the topic is dropped before its producer.
    topic: OwnedNativePtr<bindings::rd_kafka_topic_t>,
    client: *mut bindings::rd_kafka_t,
    _producer: Arc<dyn Send + Sync>,
}

// SAFETY: librdkafka locks its clients and topics itself.
unsafe impl Send for TopicHandle {}
// SAFETY: as for `Send`.
unsafe impl Sync for TopicHandle {}

impl TopicHandle {
    /// # Errors
    /// When the name is not valid.
    pub fn new<P>(producer: &Arc<P>, name: &str) -> Result<Self, KafkaError>
    where
        P: Deref<Target: HasNativeClient> + Send + Sync + 'static,
    {
        let invalid = || KafkaError::MessageProduction(RDKafkaErrorCode::InvalidTopic);
        let (client, name) = (producer.native_client_ptr(), CString::new(name).map_err(|_| invalid())?);
        // SAFETY: the client lives, and librdkafka copies the name.
        let topic = unsafe { bindings::rd_kafka_topic_new(client, name.as_ptr(), ptr::null_mut()) };
        let topic = OwnedNativePtr::new(topic, bindings::rd_kafka_topic_destroy).ok_or_else(invalid)?;
        Ok(Self {
            topic,
            client,
            _producer: Arc::<P>::clone(producer),
        })
    }

    /// Puts a copy of the record into the producer's queue. Its delivery report has `opaque`. Without a
    /// `partition`, librdkafka chooses one.
    ///
    /// # Errors
    /// When the producer does not take the record.
    pub fn send(&self, record: &Record, partition: Option<i32>, opaque: usize) -> Result<(), KafkaError> {
        let headers = to_native_headers(&record.headers);
        let field = |vtype, u| bindings::rd_kafka_vu_t { vtype, u };
        let fields = [
            field(
                Field::RD_KAFKA_VTYPE_RKT,
                Value {
                    rkt: self.topic.as_ptr(),
                },
            ),
            field(
                Field::RD_KAFKA_VTYPE_PARTITION,
                Value {
                    i32_: partition.unwrap_or(ANY_PARTITION),
                },
            ),
            field(
                Field::RD_KAFKA_VTYPE_MSGFLAGS,
                Value {
                    i: bindings::RD_KAFKA_MSG_F_COPY,
                },
            ),
            field(
                Field::RD_KAFKA_VTYPE_KEY,
                Value {
                    mem: pointer_and_length(record.key.as_ref()),
                },
            ),
            field(
                Field::RD_KAFKA_VTYPE_VALUE,
                Value {
                    mem: pointer_and_length(record.value.as_ref()),
                },
            ),
            field(
                Field::RD_KAFKA_VTYPE_OPAQUE,
                Value {
                    ptr: ptr::without_provenance_mut(opaque),
                },
            ),
            field(
                Field::RD_KAFKA_VTYPE_TIMESTAMP,
                Value {
                    i64_: record.timestamp_ms,
                },
            ),
            field(
                Field::RD_KAFKA_VTYPE_HEADERS,
                Value {
                    headers: headers.as_ref().map_or(ptr::null_mut(), OwnedNativePtr::as_ptr),
                },
            ),
        ];
        // SAFETY: each value has the type of its field, and librdkafka copies the key and the payload.
        let error = unsafe { bindings::rd_kafka_produceva(self.client, fields.as_ptr(), fields.len()) };
        let Some(error) = OwnedNativePtr::new(error, bindings::rd_kafka_error_destroy) else {
            // The message owns the headers now.
            std::mem::forget(headers);
            return Ok(());
        };
        // SAFETY: the error lives until this function ends.
        Err(KafkaError::MessageProduction(
            unsafe { bindings::rd_kafka_error_code(error.as_ptr()) }.into(),
        ))
    }
}

/// `None` becomes a null pointer, which Kafka tells apart from no bytes.
fn pointer_and_length(bytes: Option<&Bytes>) -> bindings::rd_kafka_vu_s__bindgen_ty_1__bindgen_ty_1 {
    bindings::rd_kafka_vu_s__bindgen_ty_1__bindgen_ty_1 {
        ptr: bytes.map_or(ptr::null_mut(), |bytes| bytes.as_ptr().cast_mut().cast()),
        size: bytes.map_or(0, Bytes::len),
    }
}

fn to_native_headers(headers: &[Header]) -> Option<OwnedNativePtr<bindings::rd_kafka_headers_t>> {
    headers.first()?;
    // SAFETY: the list is ours, and librdkafka copies each name and value by its length.
    unsafe {
        let list = OwnedNativePtr::new(
            bindings::rd_kafka_headers_new(headers.len()),
            bindings::rd_kafka_headers_destroy,
        )?;
        for Header { name, value } in headers {
            let value = pointer_and_length(value.as_ref());
            bindings::rd_kafka_header_add(
                list.as_ptr(),
                name.as_ptr().cast(),
                name.len().cast_signed(),
                value.ptr,
                value.size.cast_signed(),
            );
        }
        Some(list)
    }
}
