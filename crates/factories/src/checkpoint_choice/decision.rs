//! Decides where a pipeline with a Kafka sink keeps its checkpoint, if its file does not say. This module does no I/O.
//!
//! A checkpoint that exists stays where it is. A new one goes to Kafka, unless Kafka will never take it.

use tailpost_core::report::{Diagnosis, diagnosis};

/// The result of a look at the default topic, and of a trial if it has no checkpoint of the pipeline.
#[derive(Debug, Clone)]
pub(super) enum TopicState {
    HasCheckpoint,
    /// The topic would take a checkpoint.
    Usable,
    /// Kafka or the database refuses the pipeline itself, so a file would not help.
    RefusesClient(Diagnosis),
    /// A person would have to change the cluster or the pipeline file.
    Unfit(Diagnosis),
    /// The user lacks an ACL, or the topic's settings would lose checkpoints.
    Refuses(Diagnosis),
    /// All brokers are there, and yet the topic does not work.
    Fails(Diagnosis),
    /// A server is away, so nothing shows whether there is a checkpoint.
    Unknown(Diagnosis),
}

#[derive(Debug)]
pub(super) struct StoreFacts {
    /// Whether there is a checkpoint file, and the topic is not known to have a later checkpoint.
    pub(super) has_current_file: bool,
    pub(super) topic: TopicState,
    /// Whether the state directory or the database shows that the last run had its checkpoint in Kafka.
    pub(super) has_used_kafka: bool,
    /// Whether the topic has refused or failed for so long that this counts.
    pub(super) has_lasted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreChoice {
    ExistingFile,
    ExistingTopic,
    NewTopic,
    /// Has the reason why the checkpoint cannot be in Kafka.
    NewFile(Diagnosis),
}

/// The reason why a pipeline has no store yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NoChoice {
    Passing(Diagnosis),
    /// Kafka has had the checkpoint, and keeps refusing it. Only `run --once` does not wait for that.
    Denied(Diagnosis),
    Halt(Diagnosis),
}

impl NoChoice {
    pub(crate) fn into_reason(self) -> Diagnosis {
        let (Self::Passing(reason) | Self::Denied(reason) | Self::Halt(reason)) = self;
        reason
    }
}

impl StoreFacts {
    pub(super) fn decide(self) -> Result<StoreChoice, NoChoice> {
        use TopicState::{Fails, HasCheckpoint, Refuses, RefusesClient, Unfit, Unknown, Usable};
        let counts = self.has_lasted || matches!(self.topic, Unfit(_));
        match self.topic {
            _ if self.has_current_file => Ok(StoreChoice::ExistingFile),
            HasCheckpoint => Ok(StoreChoice::ExistingTopic),
            Usable => Ok(StoreChoice::NewTopic),
            RefusesClient(reason) if counts => Err(NoChoice::Halt(reason)),
            Unfit(reason) | Refuses(reason) | Fails(reason) if counts && self.has_used_kafka => {
                let text = diagnosis!("the last run had its checkpoint in Kafka, but now: {reason}");
                Err(NoChoice::Denied(text.with_remedy(
                    "to go on without that checkpoint, set `checkpoint: {type: file}`",
                )))
            }
            Unfit(reason) | Refuses(reason) | Fails(reason) if counts => Ok(StoreChoice::NewFile(reason)),
            RefusesClient(reason) | Unfit(reason) | Refuses(reason) | Fails(reason) | Unknown(reason) => {
                Err(NoChoice::Passing(reason))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TopicState::{Fails, HasCheckpoint, Refuses, RefusesClient, Unfit, Unknown, Usable};
    use super::*;

    #[test]
    fn a_checkpoint_stays_where_it_is_and_a_new_one_goes_to_kafka_if_it_can() {
        let why = || Diagnosis::from("a reason");
        let cases = [
            ("file", HasCheckpoint, "ExistingFile"),
            ("file used", Unknown(why()), "ExistingFile"),
            ("", HasCheckpoint, "ExistingTopic"),
            ("", Usable, "NewTopic"),
            ("used", Usable, "NewTopic"),
            ("", RefusesClient(why()), "Passing"),
            ("lasted", RefusesClient(why()), "Halt"),
            ("", Unfit(why()), "NewFile"),
            ("", Refuses(why()), "Passing"),
            ("", Fails(why()), "Passing"),
            ("lasted", Refuses(why()), "NewFile"),
            ("lasted", Fails(why()), "NewFile"),
            ("lasted", Unknown(why()), "Passing"),
            ("used", Unfit(why()), "Denied"),
            ("used", Refuses(why()), "Passing"),
            ("used lasted", Refuses(why()), "Denied"),
            ("used lasted", Fails(why()), "Denied"),
        ];
        for (words, topic, expected) in cases {
            let facts = StoreFacts {
                has_current_file: words.contains("file"),
                has_used_kafka: words.contains("used"),
                has_lasted: words.contains("lasted"),
                topic: topic.clone(),
            };
            let decided = format!("{:?}", facts.decide());
            assert!(decided.contains(expected), "{words} {topic:?}: {decided}");
        }
    }
}
