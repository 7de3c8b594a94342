//! Reads a message's headers. The `rdkafka` crate panics if a name is not UTF-8, and any producer can write such a name.

use std::ffi::CStr;
use std::{ptr, slice};

use bytes::Bytes;
use rdkafka::bindings;
use rdkafka::message::BorrowedMessage;
use rdkafka::types::RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR as NO_ERROR;
use tailpost_core::record::{Header, HeaderList};

/// Invalid bytes in a name become U+FFFD.
pub(crate) fn read_message_headers(message: &BorrowedMessage<'_>) -> HeaderList {
    let mut list = ptr::null_mut();
    // SAFETY: the message is valid while it is borrowed.
    if unsafe { bindings::rd_kafka_message_headers(message.ptr(), &raw mut list) } != NO_ERROR {
        return HeaderList::new();
    }
    let copy = |index| {
        let (mut name, mut value, mut size) = (ptr::null(), ptr::null(), 0);
        // SAFETY: the message owns the list. After a success, `name` ends with a NUL, and `value` is null or has `size` bytes.
        unsafe {
            let code = bindings::rd_kafka_header_get_all(list, index, &raw mut name, &raw mut value, &raw mut size);
            (code == NO_ERROR).then(|| Header {
                name: CStr::from_ptr(name).to_string_lossy().into(),
                value: (!value.is_null()).then(|| Bytes::copy_from_slice(slice::from_raw_parts(value.cast(), size))),
            })
        }
    };
    (0..).map_while(copy).collect()
}
