//! Why a sink ended, and whether a new session can help.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use tailpost_clients::http::HttpClientError;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::plural::count_of;
use tailpost_stores::dead_letters::DeadLetterStoreError;

/// Why a sink ended.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    #[error(transparent)]
    Kafka(#[from] KafkaSinkError),
    #[error(transparent)]
    Http(#[from] HttpClientError),
    #[error(transparent)]
    Lines(#[from] OpenOutputFileError),
    #[error(transparent)]
    DeadLetterStore(#[from] DeadLetterStoreError),
    /// A delivery failed and this sink will not retry it. The sink must end, so that later records cannot overtake the
    /// failed record.
    #[error("delivery failed")]
    Delivery(#[from] DeliveryError),
    /// The target refuses a login or a right that has worked, so the pipeline waits for it.
    #[error("{reason}")]
    Denied { reason: String },
    /// Adds the sink's id to the error, in a pipeline with several sinks.
    #[error("sink `{id}`")]
    Of { id: String, source: Box<Self> },
}

impl SinkError {
    /// Whether this instance lost its right to write, because another instance took over or the broker timed it out.
    pub fn is_fenced(&self) -> bool {
        match self {
            Self::Kafka(error) => matches!(error, KafkaSinkError::Fenced { .. }),
            Self::Delivery(error) => error.kind == DeliveryErrorKind::Fenced,
            Self::Of { source, .. } => source.is_fenced(),
            Self::Http(_) | Self::Lines(_) | Self::DeadLetterStore(_) | Self::Denied { .. } => false,
        }
    }

    /// Whether a login, a right or a certificate has failed.
    pub fn is_access_denied(&self) -> bool {
        match self {
            Self::Kafka(error) => !error.is_transient(),
            Self::Delivery(error) => error.kind == DeliveryErrorKind::Refused,
            Self::Of { source, .. } => source.is_access_denied(),
            Self::Http(_) => true,
            Self::Lines(_) | Self::DeadLetterStore(_) | Self::Denied { .. } => false,
        }
    }

    /// Whether the cause is a server, a right or a setting.
    pub fn is_setup_error(&self) -> bool {
        match self {
            Self::Of { source, .. } => source.is_setup_error(),
            Self::Delivery(error) if error.kind == DeliveryErrorKind::PartlyWritten => false,
            _ => !self.is_fenced(),
        }
    }

    /// Whether recreating the sink can fix the error without an operator.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Kafka(error) => error.is_transient(),
            Self::Delivery(error) => !matches!(
                error.kind,
                DeliveryErrorKind::Refused | DeliveryErrorKind::Fatal | DeliveryErrorKind::PartlyWritten
            ),
            Self::Of { source, .. } => source.is_transient(),
            Self::Denied { .. } => true,
            // The HTTP client's setup failed, for example on a certificate file. An operator must fix that.
            Self::Http(_) => false,
            Self::Lines(error) => error.is_transient(),
            Self::DeadLetterStore(error) => error.is_transient(),
        }
    }
}

/// Why the Kafka sink ended.
#[derive(Debug, thiserror::Error)]
pub enum KafkaSinkError {
    #[error("cannot create the Kafka producer: {reason}. Remedy: check client_conf")]
    Client { reason: String },
    #[error("the Kafka producer failed ({reason}) and is replaced by a new one")]
    Fatal { reason: String },
    #[error(
        "the brokers aborted the Kafka transaction of `{transactional_id}` ({reason}): another instance took over, \
         it took longer than transaction.timeout.ms, or another pipeline has the same name or `transactional_id`"
    )]
    Fenced { transactional_id: String, reason: String },
    #[error(
        "a topic accepts batches of at most {batch_size} bytes: the producer restarts with smaller batches, from the \
         end of the last transaction"
    )]
    SmallerBatches { batch_size: u64 },
    #[error("cannot {action}: {reason}")]
    Transaction { action: &'static str, reason: String },
    #[error("{records} got no acknowledgement in time, and will be sent again", records = count_of(.count, "records"))]
    Unacknowledged { count: usize },
    #[error("the last Kafka transaction was not committed; its records will be sent again")]
    Uncommitted,
    #[error("{text}")]
    Refused { text: String },
}

impl KafkaSinkError {
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Fatal { .. }
            | Self::Fenced { .. }
            | Self::SmallerBatches { .. }
            | Self::Transaction { .. }
            | Self::Unacknowledged { .. }
            | Self::Uncommitted => true,
            Self::Client { .. } | Self::Refused { .. } => false,
        }
    }
}

/// The sink's file cannot be opened for appending.
#[derive(Debug, thiserror::Error)]
#[error("cannot open `{}` to append lines", path.display())]
pub struct OpenOutputFileError {
    pub path: PathBuf,
    pub source: io::Error,
}

impl OpenOutputFileError {
    /// Whether a retry can succeed without an operator. True for a full disk; false for missing permissions or a wrong
    /// path.
    pub fn is_transient(&self) -> bool {
        matches!(
            self.source.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::Interrupted
        )
    }
}
