//! Adapts to the load how long records wait in the producer (linger).
//!
//! During a backlog, records wait for `linger.ms` so that they share fewer, larger requests. Requests are a large part
//! of the cost, above all for the broker. Without a backlog, records should leave at once. `linger.ms` cannot be
//! changed on a running producer, but librdkafka ignores it while `rd_kafka_flush` waits (see `rdkafka.h`). So this
//! module flushes, on a blocking thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use rdkafka::producer::ProducerContext;
use tailpost_clients::kafka::native::calls::flush;

use crate::producer::Producer;

/// Time limit of a flush, which otherwise lasts until all records are acknowledged. After it, the records of a new
/// backlog can linger.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(5);

const NOTHING: u8 = 0;
const FLUSHING: u8 = 1;
/// State: more records were sent since the flush began, so another flush is needed.
const AGAIN: u8 = 2;

/// Makes the producer send its waiting records at once.
#[derive(Debug, Default)]
pub(super) struct FlushTrigger(Arc<AtomicU8>);

impl FlushTrigger {
    /// Starts a flush, so that all queued records leave now. Must be called within a runtime.
    pub(super) fn start_flush<C: ProducerContext + 'static>(&self, producer: &Arc<Producer<C>>) {
        if self.0.swap(AGAIN, Ordering::AcqRel) != NOTHING {
            return;
        }
        let state = Arc::clone(&self.0);
        let producer = Arc::clone(producer);
        tokio::task::spawn_blocking(move || {
            // This thread may be the last owner of the producer. Dropping a producer blocks, which is allowed here.
            while state.swap(FLUSHING, Ordering::AcqRel) == AGAIN {
                // The flush may time out, because it only has to start the sending.
                let _ = flush(&**producer, FLUSH_TIMEOUT);
                if state
                    .compare_exchange(FLUSHING, NOTHING, Ordering::AcqRel, Ordering::Acquire)
                    .is_ok()
                {
                    return;
                }
            }
        });
    }
}
