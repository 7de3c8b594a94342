//! Asks a broker about many topics in one request, over the connections of any client.
//!
//! The `rdkafka` crate needs a separate client for settings, drops the error of each topic, and asks for the metadata of
//! only one topic or of all. A request leaves when it is made, so several requests share one round trip.

use std::collections::HashMap;
use std::ffi::{CStr, CString, c_char};
use std::marker::PhantomData;
use std::time::Duration;

use rdkafka::bindings::{self, rd_kafka_ResourceType_t as ResourceType, rd_kafka_admin_op_t as Operation};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use super::calls::timeout_ms;
use super::creation::multiplied_request_timeout_ms;
use super::owned::OwnedNativePtr;
use super::queue::NativeQueue;
use crate::kafka::metadata::TopicPartitions;
use crate::kafka::settings::KafkaSettings;

/// The broker's answer for each name in a request.
pub type AnswersByName<T> = HashMap<String, Result<T, Code>>;

/// A request that is on its way.
pub struct PendingAdminRequest<'client, T> {
    /// `None` if there was nothing to ask.
    queue: Option<NativeQueue>,
    read: unsafe fn(*mut bindings::rd_kafka_event_t) -> AnswersByName<T>,
    client: PhantomData<&'client ()>,
}

impl<T> PendingAdminRequest<'_, T> {
    /// Blocks until the broker answers.
    ///
    /// # Errors
    /// When the whole request fails.
    pub fn wait(self) -> Result<AnswersByName<T>, Code> {
        let Some(queue) = &self.queue else {
            return Ok(HashMap::new());
        };
        // SAFETY: the queue is valid, and we own the returned event.
        let event = unsafe { bindings::rd_kafka_queue_poll(queue.as_ptr(), multiplied_request_timeout_ms(2)) };
        let event = OwnedNativePtr::new(event, bindings::rd_kafka_event_destroy).ok_or(Code::OperationTimedOut)?;
        // SAFETY: nothing else uses this queue, so the event is the result that `read` was chosen for.
        unsafe {
            code_to_result(bindings::rd_kafka_event_error(event.as_ptr()))?;
            Ok((self.read)(event.as_ptr()))
        }
    }

    /// Like [`Self::wait`], for a request with one name.
    pub fn wait_for_single_answer(self) -> Result<T, Code> {
        self.wait()?.into_values().next().unwrap_or(Err(Code::Unknown))
    }
}

/// Asks for the partitions of topics, which must all differ. The request creates no topic.
pub fn request_topic_partitions<'a>(
    client: &'a Client<impl ClientContext>,
    broker: i32,
    topics: &[&str],
) -> PendingAdminRequest<'a, TopicPartitions> {
    let names = to_c_names(topics);
    let send = || {
        let options = admin_options_for_broker(client, Operation::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS, broker)?;
        let (mut pointers, queue) = (
            Vec::from_iter(names.iter().map(|name| name.as_ptr())),
            NativeQueue::new(client),
        );
        // SAFETY: all objects outlive the calls, which copy the names and the options.
        unsafe {
            let list = bindings::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
            let list = OwnedNativePtr::new(list, bindings::rd_kafka_TopicCollection_destroy)?;
            bindings::rd_kafka_DescribeTopics(client.native_ptr(), list.as_ptr(), options.as_ptr(), queue.as_ptr());
        }
        Some(queue)
    };
    PendingAdminRequest {
        queue: names.first().and_then(|_| send()),
        read: read_topic_partitions,
        client: PhantomData,
    }
}

pub fn request_topic_settings<'a>(
    client: &'a Client<impl ClientContext>,
    broker: i32,
    topics: &[&str],
) -> PendingAdminRequest<'a, KafkaSettings> {
    request_settings(client, broker, ResourceType::RD_KAFKA_RESOURCE_TOPIC, topics)
}

pub fn request_broker_settings(
    client: &Client<impl ClientContext>,
    broker: i32,
) -> PendingAdminRequest<'_, KafkaSettings> {
    request_settings(
        client,
        broker,
        ResourceType::RD_KAFKA_RESOURCE_BROKER,
        &[&broker.to_string()],
    )
}

fn request_settings<'a>(
    client: &'a Client<impl ClientContext>,
    broker: i32,
    kind: ResourceType,
    names: &[&str],
) -> PendingAdminRequest<'a, KafkaSettings> {
    let resources = Vec::from_iter(to_c_names(names).iter().filter_map(|name| {
        // SAFETY: librdkafka copies the name.
        let resource = unsafe { bindings::rd_kafka_ConfigResource_new(kind, name.as_ptr()) };
        OwnedNativePtr::new(resource, bindings::rd_kafka_ConfigResource_destroy)
    }));
    let send = || {
        let options = admin_options_for_broker(client, Operation::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS, broker)?;
        let (mut list, queue) = (
            Vec::from_iter(resources.iter().map(OwnedNativePtr::as_ptr)),
            NativeQueue::new(client),
        );
        // SAFETY: all objects outlive the call, which copies the resources and the options.
        unsafe {
            bindings::rd_kafka_DescribeConfigs(
                client.native_ptr(),
                list.as_mut_ptr(),
                list.len(),
                options.as_ptr(),
                queue.as_ptr(),
            );
        };
        Some(queue)
    };
    PendingAdminRequest {
        queue: resources.first().and_then(|_| send()),
        read: read_settings,
        client: PhantomData,
    }
}

/// Asks each leader once for the ends of its partitions, which it can tell only after opening them. This call blocks.
pub fn check_partition_leaders_ready(
    client: &Client<impl ClientContext>,
    topic: &str,
    partitions: usize,
    timeout: Duration,
) -> Result<(), Code> {
    let mut list = TopicPartitionList::new();
    for partition in (0..).take(partitions) {
        list.add_partition_offset(topic, partition, Offset::End)
            .map_err(|_| Code::InvalidArgument)?;
    }
    // SAFETY: the client and the list outlive the call.
    code_to_result(unsafe {
        bindings::rd_kafka_offsets_for_times(client.native_ptr(), list.ptr(), timeout_ms(timeout))
    })
}

/// Leaves out a name with a zero byte, which then gets no answer.
fn to_c_names(names: &[&str]) -> Vec<CString> {
    names.iter().filter_map(|name| CString::new(*name).ok()).collect()
}

fn admin_options_for_broker(
    client: &Client<impl ClientContext>,
    operation: Operation,
    broker: i32,
) -> Option<OwnedNativePtr<bindings::rd_kafka_AdminOptions_t>> {
    let mut reason: [c_char; 256] = [0; 256];
    let (reason, room) = (reason.as_mut_ptr(), reason.len());
    // SAFETY: the client and the options live, and librdkafka writes no more than `room` bytes into `reason`.
    unsafe {
        let options = bindings::rd_kafka_AdminOptions_new(client.native_ptr(), operation);
        let options = OwnedNativePtr::new(options, bindings::rd_kafka_AdminOptions_destroy)?;
        // A value that is refused leaves the default, which works too.
        bindings::rd_kafka_AdminOptions_set_request_timeout(
            options.as_ptr(),
            multiplied_request_timeout_ms(1),
            reason,
            room,
        );
        bindings::rd_kafka_AdminOptions_set_broker(options.as_ptr(), broker, reason, room);
        Some(options)
    }
}

/// # Safety
/// `event` is a living result of `DescribeTopics`.
unsafe fn read_topic_partitions(event: *mut bindings::rd_kafka_event_t) -> AnswersByName<TopicPartitions> {
    // SAFETY: each list and text lives as long as the event.
    unsafe {
        let result = bindings::rd_kafka_event_DescribeTopics_result(event);
        let topics = c_array_as_slice(|count| bindings::rd_kafka_DescribeTopics_result_topics(result, count));
        let answers = topics.iter().filter_map(|&topic| {
            let partitions = c_array_as_slice(|count| bindings::rd_kafka_TopicDescription_partitions(topic, count));
            let replicas =
                |partition| c_array_as_slice(|count| bindings::rd_kafka_TopicPartitionInfo_replicas(partition, count));
            let shape = TopicPartitions {
                partitions: partitions.len(),
                is_replicated: partitions.iter().any(|&partition| replicas(partition).len() > 1),
            };
            // This call reads a null pointer as no error.
            let code = bindings::rd_kafka_error_code(bindings::rd_kafka_TopicDescription_error(topic));
            Some((
                copy_c_text(bindings::rd_kafka_TopicDescription_name(topic))?,
                code_to_result(code).map(|()| shape),
            ))
        });
        answers.collect()
    }
}

/// # Safety
/// `event` is a living result of `DescribeConfigs`.
unsafe fn read_settings(event: *mut bindings::rd_kafka_event_t) -> AnswersByName<KafkaSettings> {
    // SAFETY: each list and text lives as long as the event.
    unsafe {
        let result = bindings::rd_kafka_event_DescribeConfigs_result(event);
        let resources = c_array_as_slice(|count| bindings::rd_kafka_DescribeConfigs_result_resources(result, count));
        let answers = resources.iter().filter_map(|&resource| {
            let entries = c_array_as_slice(|count| bindings::rd_kafka_ConfigResource_configs(resource, count));
            let settings = entries.iter().filter_map(|&entry| {
                copy_c_text(bindings::rd_kafka_ConfigEntry_name(entry))
                    .zip(copy_c_text(bindings::rd_kafka_ConfigEntry_value(entry)))
            });
            let answer = match code_to_result(bindings::rd_kafka_ConfigResource_error(resource)) {
                Ok(()) if !entries.is_empty() => Ok(KafkaSettings(settings.collect())),
                Err(
                    code @ (Code::UnknownTopicOrPartition
                    | Code::RequestTimedOut
                    | Code::NetworkException
                    | Code::BrokerNotAvailable
                    | Code::LeaderNotAvailable
                    | Code::NotController),
                ) => Err(code),
                // Services that hide their settings refuse in many ways.
                _ => Err(Code::TopicAuthorizationFailed),
            };
            Some((copy_c_text(bindings::rd_kafka_ConfigResource_name(resource))?, answer))
        });
        answers.collect()
    }
}

/// # Safety
/// `fetch` returns a list that lives for `'a`, and stores its length.
unsafe fn c_array_as_slice<'a, T>(fetch: impl FnOnce(*mut usize) -> *mut T) -> &'a [T] {
    let mut count = 0;
    let list = fetch(&raw mut count);
    // SAFETY: the caller guarantees the length and the lifetime.
    if list.is_null() {
        &[]
    } else {
        unsafe { std::slice::from_raw_parts(list, count) }
    }
}

/// # Safety
/// `text` is null or a C string that lives over the call.
unsafe fn copy_c_text(text: *const c_char) -> Option<String> {
    // SAFETY: the caller guarantees a valid text.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned())
}

fn code_to_result(code: bindings::rd_kafka_resp_err_t) -> Result<(), Code> {
    match Code::from(code) {
        Code::NoError => Ok(()),
        code => Err(code),
    }
}
