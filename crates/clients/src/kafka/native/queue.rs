//! An owned handle to a librdkafka event queue.

use std::os::fd::AsRawFd as _;
use std::ptr::NonNull;
use std::sync::Arc;

use rdkafka::bindings;
use rdkafka::client::{Client, ClientContext};
use tokio::net::unix::pipe;

/// A handle to a librdkafka queue. It must be dropped before the client that it belongs to.
pub struct NativeQueue(NonNull<bindings::rd_kafka_queue_t>);

// SAFETY: librdkafka locks its queues itself, so any thread may use and release a handle.
unsafe impl Send for NativeQueue {}
// SAFETY: librdkafka locks its queues itself, so threads may share a handle.
unsafe impl Sync for NativeQueue {}

impl NativeQueue {
    /// An empty queue, for the answers to admin requests.
    pub fn new<C: ClientContext>(client: &Client<C>) -> Self {
        // SAFETY: the handle is valid for as long as the client lives, over this call at least.
        let queue = unsafe { bindings::rd_kafka_queue_new(client.native_ptr()) };
        Self(NonNull::new(queue).expect("librdkafka aborts when it is out of memory, so a new queue is never null"))
    }

    /// The client's main queue, which carries delivery reports and errors.
    pub fn main_queue_of<C: ClientContext>(client: &Client<C>) -> Self {
        // SAFETY: the handle is valid for as long as the client lives, over this call at least.
        let queue = unsafe { bindings::rd_kafka_queue_get_main(client.native_ptr()) };
        Self(NonNull::new(queue).expect("each librdkafka client has a main queue"))
    }

    /// The queue that carries a consumer's records; `None` if the client has no consumer group.
    pub(crate) fn from_consumer<C: ClientContext>(client: &Client<C>) -> Option<Self> {
        // SAFETY: the handle is valid for as long as the client lives, over this call at least.
        let queue = unsafe { bindings::rd_kafka_queue_get_consumer(client.native_ptr()) };
        NonNull::new(queue).map(Self)
    }

    /// The raw pointer, valid until this handle is dropped.
    pub fn as_ptr(&self) -> *mut bindings::rd_kafka_queue_t {
        self.0.as_ptr()
    }

    pub fn is_empty(&self) -> bool {
        // SAFETY: the queue lives.
        unsafe { bindings::rd_kafka_queue_length(self.as_ptr()) == 0 }
    }
}

impl Drop for NativeQueue {
    fn drop(&mut self) {
        // SAFETY: we own the handle, and nothing refers to it any more.
        unsafe { bindings::rd_kafka_queue_destroy(self.as_ptr()) }
    }
}

/// The writing end of a pipe, which the queues of several clients may share.
pub type SignalPipe = Arc<pipe::Sender>;

/// A queue for which librdkafka writes a byte to a pipe, once between two polls.
pub struct SignallingQueue {
    pub queue: NativeQueue,
    _pipe: SignalPipe,
}

impl SignallingQueue {
    pub fn new(queue: NativeQueue, pipe: SignalPipe) -> Self {
        static WAKE: u8 = 1;
        // SAFETY: the queue is valid and the byte is static. The pipe stays open until `drop` has stopped the writes.
        unsafe {
            bindings::rd_kafka_queue_io_event_enable(queue.as_ptr(), pipe.as_raw_fd(), (&raw const WAKE).cast(), 1);
        }
        Self { queue, _pipe: pipe }
    }
}

impl Drop for SignallingQueue {
    fn drop(&mut self) {
        // SAFETY: the queue is valid. With descriptor -1 librdkafka stops writing, so the pipe can be closed.
        unsafe { bindings::rd_kafka_queue_io_event_enable(self.queue.as_ptr(), -1, std::ptr::null(), 0) }
    }
}
