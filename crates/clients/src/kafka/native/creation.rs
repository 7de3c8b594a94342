//! Creates a topic by calling librdkafka directly, because the `rdkafka` crate drops the broker's explanation of a
//! refusal.

use std::ffi::{CStr, CString, c_char, c_int};
use std::fmt;

use rdkafka::bindings;
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode;

use super::owned::OwnedNativePtr;
use super::queue::NativeQueue;
use crate::kafka::metadata::REQUEST_TIMEOUT;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicCreationMode {
    Real,
    /// The broker only says whether it would create the topic.
    ValidateOnly,
}

#[derive(Debug, Clone, Copy)]
pub struct WantedTopic<'a> {
    pub name: &'a str,
    pub partitions: i32,
    /// -1 for the broker's default.
    pub replication_factor: i32,
    pub settings: &'a [(&'a str, &'a str)],
}

/// Why a topic was not created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicCreationError {
    pub code: RDKafkaErrorCode,
    /// The explanation from the broker or the client; may be empty.
    pub sentence: String,
}

impl TopicCreationError {
    /// Whether the cluster's rules forbid the topic in this form.
    pub fn is_policy_or_config_error(&self) -> bool {
        matches!(
            self.code,
            RDKafkaErrorCode::PolicyViolation | RDKafkaErrorCode::InvalidConfig
        )
    }

    fn invalid_argument(sentence: &str) -> Self {
        Self {
            code: RDKafkaErrorCode::InvalidArgument,
            sentence: sentence.to_owned(),
        }
    }
}

impl fmt::Display for TopicCreationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keep the text on one line, even if the broker sent several.
        let words: Vec<&str> = self.sentence.split_whitespace().collect();
        match words.join(" ").trim_end_matches('.') {
            "" => self.code.fmt(f),
            sentence => write!(f, "{sentence} ({:?})", self.code),
        }
    }
}

/// Asks the cluster to create a topic. This call blocks.
///
/// # Errors
/// When the broker refuses or does not answer. A topic that exists already is an error too.
pub fn create_topic(
    client: &Client<impl ClientContext>,
    wanted: WantedTopic<'_>,
    creation: TopicCreationMode,
) -> Result<(), TopicCreationError> {
    let (topic, options) = (
        build_native_topic_spec(wanted)?,
        create_admin_options(client, creation)?,
    );
    let queue = NativeQueue::new(client);
    // SAFETY: all four objects outlive the calls, and librdkafka copies the topic and the options. We own the returned
    // event.
    let event = unsafe {
        bindings::rd_kafka_CreateTopics(
            client.native_ptr(),
            &mut topic.as_ptr(),
            1,
            options.as_ptr(),
            queue.as_ptr(),
        );
        bindings::rd_kafka_queue_poll(queue.as_ptr(), multiplied_request_timeout_ms(3))
    };
    let event = OwnedNativePtr::new(event, bindings::rd_kafka_event_destroy).ok_or(TopicCreationError {
        code: RDKafkaErrorCode::OperationTimedOut,
        sentence: String::new(),
    })?;
    // SAFETY: the event lives until this function ends, and its result and texts with it. Nothing else uses this queue, so
    // the event is the result of the call above. The list has `count` entries.
    unsafe {
        let event = event.as_ptr();
        result_from_code(
            bindings::rd_kafka_event_error(event),
            bindings::rd_kafka_event_error_string(event),
        )?;
        let mut count = 0;
        let result = bindings::rd_kafka_event_CreateTopics_result(event);
        let topics = bindings::rd_kafka_CreateTopics_result_topics(result, &mut count);
        match count {
            0 => Ok(()),
            _ => result_from_code(
                bindings::rd_kafka_topic_result_error(*topics),
                bindings::rd_kafka_topic_result_error_string(*topics),
            ),
        }
    }
}

/// # Safety
/// `sentence` is null or a C string that lives over the call.
unsafe fn result_from_code(
    code: bindings::rd_kafka_resp_err_t,
    sentence: *const c_char,
) -> Result<(), TopicCreationError> {
    let code = RDKafkaErrorCode::from(code);
    if code == RDKafkaErrorCode::NoError {
        return Ok(());
    }
    // SAFETY: the caller guarantees that a non-null `sentence` is a valid C string.
    let sentence = (!sentence.is_null()).then(|| unsafe { CStr::from_ptr(sentence) }.to_string_lossy().into_owned());
    Err(TopicCreationError {
        code,
        sentence: sentence.unwrap_or_default(),
    })
}

fn build_native_topic_spec(
    wanted: WantedTopic<'_>,
) -> Result<OwnedNativePtr<bindings::rd_kafka_NewTopic_t>, TopicCreationError> {
    let c_text = |text: &str| {
        CString::new(text).map_err(|_| {
            TopicCreationError::invalid_argument("the topic's name or one of its settings contains a zero byte")
        })
    };
    let name = c_text(wanted.name)?;
    let mut reason = [0_u8; 256];
    // SAFETY: librdkafka copies the name, and writes no more than the given length into `reason`.
    let topic = unsafe {
        bindings::rd_kafka_NewTopic_new(
            name.as_ptr(),
            wanted.partitions,
            wanted.replication_factor,
            reason.as_mut_ptr().cast(),
            reason.len(),
        )
    };
    let topic = OwnedNativePtr::new(topic, bindings::rd_kafka_NewTopic_destroy).ok_or_else(|| {
        TopicCreationError::invalid_argument(
            &CStr::from_bytes_until_nul(&reason)
                .unwrap_or_default()
                .to_string_lossy(),
        )
    })?;
    for (name, value) in wanted.settings {
        let (name, value) = (c_text(name)?, c_text(value)?);
        // SAFETY: the topic lives, and librdkafka copies both texts.
        unsafe {
            let code = bindings::rd_kafka_NewTopic_set_config(topic.as_ptr(), name.as_ptr(), value.as_ptr());
            result_from_code(code, std::ptr::null())?;
        }
    }
    Ok(topic)
}

fn create_admin_options(
    client: &Client<impl ClientContext>,
    creation: TopicCreationMode,
) -> Result<OwnedNativePtr<bindings::rd_kafka_AdminOptions_t>, TopicCreationError> {
    let operation = bindings::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_CREATETOPICS;
    // SAFETY: the client lives over the call.
    let options = unsafe { bindings::rd_kafka_AdminOptions_new(client.native_ptr(), operation) };
    let options = OwnedNativePtr::new(options, bindings::rd_kafka_AdminOptions_destroy)
        .ok_or_else(|| TopicCreationError::invalid_argument("the Kafka client cannot create topics"))?;
    let setters = [
        bindings::rd_kafka_AdminOptions_set_operation_timeout,
        bindings::rd_kafka_AdminOptions_set_request_timeout,
        bindings::rd_kafka_AdminOptions_set_validate_only,
    ];
    let values = [
        multiplied_request_timeout_ms(1),
        multiplied_request_timeout_ms(2),
        c_int::from(creation == TopicCreationMode::ValidateOnly),
    ];
    for (set, value) in setters.into_iter().zip(values) {
        let mut reason: [c_char; 256] = [0; 256];
        // SAFETY: the options live, and librdkafka writes a C string of no more than the given length into `reason`.
        unsafe {
            result_from_code(
                set(options.as_ptr(), value, reason.as_mut_ptr(), reason.len()),
                reason.as_ptr(),
            )?;
        };
    }
    Ok(options)
}

/// A timeout of `requests` times [`REQUEST_TIMEOUT`], in milliseconds. The client waits one [`REQUEST_TIMEOUT`] longer than the broker,
/// and this module one longer than the client.
pub(super) fn multiplied_request_timeout_ms(requests: u32) -> c_int {
    c_int::try_from((REQUEST_TIMEOUT * requests).as_millis()).unwrap_or(c_int::MAX)
}
