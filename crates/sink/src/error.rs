//! Why a sink ended, and whether a new session can help.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, Failure};

/// Why a sink ended.
#[derive(Debug, thiserror::Error, Failure)]
pub enum SinkError {
    #[error(transparent)]
    Kafka(#[from] KafkaSinkError),
    /// The HTTP client cannot be set up.
    #[error("{}", .0.cause())]
    Http(Diagnosis),
    #[error(transparent)]
    Lines(#[from] OpenOutputFileError),
    /// The file of the dead letters cannot be opened.
    #[error("{}", reason.cause())]
    #[retry(*is_temporary)]
    DeadLetterStore { reason: Diagnosis, is_temporary: bool },
    /// A delivery failed and this sink will not retry it. The sink must end, so that later records cannot overtake the
    /// failed record.
    #[error("delivery failed")]
    #[retry(_0.is_transient())]
    Delivery(#[from] DeliveryError),
    /// The target refuses a login or a right, and the pipeline waits for it.
    #[error("{}", reason.cause())]
    #[retry]
    Denied { reason: Diagnosis },
    /// Adds the sink's id to the error, in a pipeline with several sinks.
    #[error("sink `{id}`")]
    #[retry(source.is_transient())]
    Of { id: String, source: Box<Self> },
}

impl SinkError {
    /// Keeps only the text and the action of the store's error, because the contract knows no store.
    pub fn of_dead_letter_store(error: impl Failure) -> Self {
        Self::DeadLetterStore {
            reason: error.diagnosis(),
            is_temporary: error.is_transient(),
        }
    }

    /// Whether this instance lost its right to write, because another instance took over or the broker timed it out.
    pub fn is_fenced(&self) -> bool {
        match self {
            Self::Kafka(error) => matches!(error, KafkaSinkError::Fenced { .. }),
            Self::Delivery(error) => error.kind == DeliveryErrorKind::Fenced,
            Self::Of { source, .. } => source.is_fenced(),
            Self::Http(_) | Self::Lines(_) | Self::DeadLetterStore { .. } | Self::Denied { .. } => false,
        }
    }

    /// Whether a login, a right or a certificate has failed.
    pub fn is_access_denied(&self) -> bool {
        match self {
            Self::Kafka(error) => !error.is_transient(),
            Self::Delivery(error) => error.kind == DeliveryErrorKind::Refused,
            Self::Of { source, .. } => source.is_access_denied(),
            Self::Http(_) => true,
            Self::Lines(_) | Self::DeadLetterStore { .. } | Self::Denied { .. } => false,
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
}

/// Why the Kafka sink ended.
#[derive(Debug, thiserror::Error, Failure)]
pub enum KafkaSinkError {
    #[error("cannot create the Kafka producer: {reason}")]
    #[remedy("check client_conf")]
    Client { reason: String },
    #[error("the Kafka producer failed ({}) and is replaced by a new one", reason.cause())]
    #[retry]
    Fatal { reason: Diagnosis },
    #[error(
        "the brokers aborted the Kafka transaction of `{transactional_id}` ({}): another instance took over, it took \
         longer than transaction.timeout.ms, or another pipeline has the same name or `transactional_id`",
        reason.cause()
    )]
    #[retry]
    Fenced {
        transactional_id: String,
        reason: Diagnosis,
    },
    #[error(
        "a topic accepts batches of at most {batch_size} bytes: the producer restarts with smaller batches, from the \
         end of the last transaction"
    )]
    #[retry]
    SmallerBatches { batch_size: u64 },
    #[error("cannot {action}: {}", reason.cause())]
    #[retry]
    Transaction { action: &'static str, reason: Diagnosis },
    #[error("{records} got no acknowledgement in time, and will be sent again", records = count_of(.count, "records"))]
    #[retry]
    Unacknowledged { count: usize },
    #[error("the last Kafka transaction was not committed; its records will be sent again")]
    #[retry]
    Uncommitted,
    #[error("{}", text.cause())]
    Refused { text: Diagnosis },
}

/// The sink's file cannot be opened for appending.
#[derive(Debug, thiserror::Error, Failure)]
#[error("cannot open `{}` to append lines", path.display())]
#[remedy("{}", remedy_for_open_error(source))]
#[retry(matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::Interrupted))]
pub struct OpenOutputFileError {
    pub path: PathBuf,
    pub source: io::Error,
}

fn remedy_for_open_error(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::WouldBlock => "stop the pipeline first, or use a copy of the file with another `path`",
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "make room on its disk",
        _ => "correct `path` of the sink, or let tailpost's user write the file",
    }
}
