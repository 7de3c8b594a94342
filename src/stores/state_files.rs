//! The names of a pipeline's files in the state folder.

#[derive(Debug, Clone, Copy)]
pub(crate) enum StateFileKind {
    /// The number of uses of a recovery flag after which a start without a flag has followed.
    FlagsRemoved,
    /// The same number, for the starts that systemd or a container made.
    FlagsRemovedInService,
    /// The pipeline has stood by for another instance.
    StoodBy,
    /// The name of the slot that another pipeline was seen reading.
    ForeignSlot,
    /// The position at which a run ended with no event in flight.
    Drained,
    /// The events that a replica of a target lacks, or that a fail-over has lost.
    Failover,
    /// The absolute path of the file that the pipeline last ran from.
    PipelineFile,
    /// Only earlier versions of tailpost write this file. `tailpost remove` deletes it.
    GivenUp,
    /// The registry's ids of the schemas that the pipeline has encoded by.
    SchemaIds,
}

impl StateFileKind {
    pub(in crate::stores) const ALL: [Self; 9] = [
        Self::FlagsRemoved,
        Self::FlagsRemovedInService,
        Self::StoodBy,
        Self::ForeignSlot,
        Self::Drained,
        Self::Failover,
        Self::PipelineFile,
        Self::GivenUp,
        Self::SchemaIds,
    ];

    pub(super) fn file_suffix(self) -> &'static str {
        match self {
            Self::FlagsRemoved => "flags",
            Self::FlagsRemovedInService => "service-flags",
            Self::StoodBy => "stood-by",
            Self::ForeignSlot => "foreign-slot",
            Self::Drained => "drained",
            Self::Failover => "fail-over",
            Self::PipelineFile => "origin",
            Self::GivenUp => "given-up",
            Self::SchemaIds => "schema-ids",
        }
    }
}

/// Percent-encodes a sink's id for use in a file name, so that the id cannot point to another folder.
pub(super) fn encode_for_file_name(sink: &str) -> String {
    let mut name = String::with_capacity(sink.len());
    for byte in sink.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => name.push(char::from(byte)),
            other => name.push_str(&format!("%{other:02x}")),
        }
    }
    name
}
