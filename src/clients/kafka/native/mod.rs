//! All direct calls of librdkafka, behind safe functions.
#![expect(
    unsafe_code,
    reason = "the rdkafka crate lacks these calls; each file says why they are needed"
)]

pub(crate) mod calls;
pub(crate) mod creation;
pub(crate) mod describe;
pub(crate) mod headers;
mod owned;
pub(crate) mod polling;
pub(crate) mod queue;
pub(crate) mod token;
pub(crate) mod topic_handle;
pub(crate) mod tuning;
