//! The machines that share their pipelines, as one of these machines sees them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The names of some pipelines.
pub type PipelineNames = BTreeSet<String>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupView {
    pub name: String,
    /// This machine's name in the group.
    pub member: String,
    /// All members by name, as Kafka last described them. Empty while Kafka does not answer.
    pub members: Vec<GroupMember>,
    /// Whether Kafka is assigning the pipelines anew. It does not say who has which pipeline meanwhile.
    pub rebalancing: bool,
    /// Why a pipeline may be running nowhere, or could not be taken over; `None` if the group works.
    pub not_ready_because: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupMember {
    pub name: String,
    /// The address from which the member is connected to Kafka.
    pub host: String,
    pub pipelines: PipelineNames,
}
