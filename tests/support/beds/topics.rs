//! The part of a test bed that is the same for all databases: a name, topics, and the application's access.

use super::app::Door;
use crate::support::EditText;
use crate::support::kafka::{Kafka, Reader};

/// A test's name, topics and database access. The name is the prefix of all other names. The topics are deleted at the
/// end.
pub struct Plot {
    pub name: String,
    pub kafka: Kafka,
    /// Opens connections to the database as the application.
    pub door: Door,
}

impl Plot {
    pub(crate) fn new(name: &str, brokers: &str, door: Door) -> Self {
        Self {
            name: name.to_owned(),
            kafka: Kafka::new(brokers),
            door,
        }
    }

    /// The full name of one of the plot's topics.
    pub fn topic(&self, name: &str) -> String {
        format!("{}.{name}", self.name)
    }

    /// The plot's first topic, `<topic>` in a pipeline.
    pub fn events(&self) -> String {
        self.topic("events")
    }

    /// A reader of these topics of the plot, given by their short names.
    pub fn reader(&self, topics: &[&str]) -> Reader {
        self.kafka.reader(&self.topics(topics))
    }

    /// Like `reader`, but reads only committed records.
    pub fn committed_reader(&self, topics: &[&str]) -> Reader {
        self.kafka.committed_reader(&self.topics(topics))
    }

    /// The values of the first topic, once it has exactly this many records.
    pub fn values(&self, count: usize) -> Vec<String> {
        let mut reader = self.committed_reader(&["events"]);
        let records = reader.exactly(count).iter();
        records
            .map(|record| record.value_text().expect("a value").to_owned())
            .collect()
    }

    fn topics(&self, names: &[&str]) -> Vec<String> {
        names.iter().map(|name| self.topic(name)).collect()
    }

    /// Replaces the placeholders that are the same for all databases.
    pub(crate) fn fill(&self, template: &str) -> String {
        template
            .edit_if_present("<name>", &self.name)
            .edit_if_present("<brokers>", &self.kafka.brokers)
            .edit_if_present("<topic>", &self.events())
    }
}

impl Drop for Plot {
    fn drop(&mut self) {
        self.kafka.delete_topics(&format!("{}.", self.name));
    }
}
