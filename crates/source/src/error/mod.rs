//! Why a source ended, whatever its database.

mod fault;
pub(crate) mod ownership;
mod remedies;
mod table;

use std::any::Any;
use std::error::Error;

pub use fault::{Fault, GapKind};
pub use remedies::{Remedies, RemedyKind};
pub use table::TableError;
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::position::RecoveryFlag;
use tailpost_core::report::{Diagnosis, Failure};

pub use crate::error::ownership::OwnershipError;

/// Ends the remedy for a log that may have been restored.
pub const REUSED_IDS: &str = "a restored counter reuses ids, so first give a sink that deduplicates a new `id_prefix`";

/// The error type of one source.
pub trait DatabaseError: Error + Failure + Any + Send + Sync {
    fn fault(&self) -> Fault;

    /// The whole remedy of an error that a flag can pass; empty for any other error.
    fn remedies(&self) -> Remedies;
}

#[derive(Debug, thiserror::Error, Failure)]
#[recovery(self.fault().action)]
pub enum SourceError {
    #[error(transparent)]
    Database(Box<dyn DatabaseError>),
    #[error(transparent)]
    Table(#[from] TableError),
    /// Another instance may have taken over the source since the shared checkpoint was read.
    #[error("another instance may have taken over since the checkpoint was read")]
    TakenOver(#[source] Box<SourceError>),
    #[error("the lock on the source was lost while tailpost was reading the checkpoint")]
    LockLost,
    #[error("cannot take the lock in the checkpoint's store")]
    StoreLock(#[source] DeliveryError),
    #[error("another instance of this pipeline has the lock in the checkpoint's store")]
    StoreLockTaken,
    #[error("the pipeline ended before the source got its start position")]
    Ended,
    #[error(transparent)]
    Ownership(#[from] Box<OwnershipError>),
    #[error("{}. This start has {flag}, but that flag has been used", reason.cause())]
    #[remedy("give {flag}={number} to use it once more")]
    FlagUsed {
        reason: Diagnosis,
        flag: RecoveryFlag,
        number: u32,
    },
    #[error("--dev does not run beside a real pipeline with the same name, and {0}")]
    RealPipeline(String),
    /// An obstacle that the pipeline waits out, such as a halt of `run --dev`.
    #[error("{}", .0.cause())]
    Awaited(Diagnosis),
    /// The pipeline would skip events that nobody has told it to skip.
    #[error("{cause}")]
    #[remedy("{remedies}")]
    Refused { cause: String, remedies: Remedies },
    /// A halt whose text has further advice.
    #[error("{}", text.cause())]
    Explained { text: Diagnosis, may_be_overtaken: bool },
}

impl Error for Box<dyn DatabaseError> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        (**self).source()
    }
}

impl<E: DatabaseError> From<E> for SourceError {
    fn from(error: E) -> Self {
        Self::Database(Box::new(error))
    }
}

impl SourceError {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn fault(&self) -> Fault {
        match self {
            Self::Database(error) => error.fault(),
            Self::Table(error) => error.fault(),
            Self::Ownership(error) => error.fault(),
            Self::TakenOver(_) | Self::LockLost => Fault::RETRY.of_setup().maybe_overtaken(),
            Self::Ended | Self::Awaited(_) | Self::StoreLockTaken => Fault::RETRY.of_setup(),
            Self::StoreLock(error) => {
                let is_temporary = error.kind == DeliveryErrorKind::Unavailable;
                Fault::retry_if(is_temporary).of_setup().denied_if(!is_temporary)
            }
            Self::FlagUsed { .. } | Self::RealPipeline(_) => Fault::HALT,
            Self::Refused { .. } => Fault {
                has_whole_remedy: true,
                ..Fault::HALT
            },
            &Self::Explained { may_be_overtaken, .. } => Fault {
                may_be_overtaken,
                ..Fault::HALT
            },
        }
    }

    /// Whether somebody else's lock has ended the statement. The connection stays usable, and a later attempt can succeed.
    pub fn is_lock_timeout(&self) -> bool {
        self.fault().is_lock_timeout
    }

    pub fn remedies(&self) -> Remedies {
        match self {
            Self::Database(error) => error.remedies(),
            Self::Table(error) => error.remedies(),
            Self::Ownership(error) => error.remedies(),
            Self::TakenOver(cause) => cause.remedies(),
            Self::Refused { remedies, .. } => remedies.clone(),
            _ => Remedies::default(),
        }
    }

    /// The error's text without the ways that give events up.
    pub fn describe_without_flags(&self) -> Diagnosis {
        let mut text = self.diagnosis();
        let remedies = self.remedies();
        if remedies.preferred_flag().is_some() {
            text = text
                .without_remedies()
                .with_remedies(remedies.describe(&[RemedyKind::Resume, RemedyKind::Advice]));
        }
        text
    }

    /// Lets a source look at its own error.
    pub fn own<E: DatabaseError>(&self) -> Option<&E> {
        let Self::Database(error) = self else { return None };
        (&**error as &dyn Any).downcast_ref()
    }

    /// Gives a source its own error back, and returns any other error as it is.
    pub fn into_own<E: DatabaseError>(self) -> Result<E, Self> {
        match self {
            Self::Database(error) if (&*error as &dyn Any).is::<E>() => {
                Ok(*(error as Box<dyn Any>).downcast().expect("the type was checked"))
            }
            other => Err(other),
        }
    }
}
