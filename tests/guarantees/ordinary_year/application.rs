//! The application of a scenario: it runs statements, and knows which events it has written.

use std::collections::BTreeSet;

use mongodb::bson::Document;

use crate::support::beds::app::App;
use crate::support::{Db, EditText};

pub struct Application {
    db: Db,
    /// Further placeholders, and their values.
    pub names: Vec<(&'static str, String)>,
    /// The statements that write an event.
    pub write: &'static str,
    last_number: u64,
    /// The numbers of the events that must arrive.
    pub committed: BTreeSet<u64>,
    /// The numbers of the events in the open transaction. They must arrive in the end.
    pub pending: BTreeSet<u64>,
}

impl Application {
    pub fn new(db: Db, name: &str, write: &'static str) -> Self {
        let texts =
            "aggregate_type varchar(64) NOT NULL, aggregate_id varchar(64) NOT NULL, event_type varchar(64) NOT NULL";
        let (payload, time) = match db {
            Db::Postgres => ("json", "timestamptz NOT NULL DEFAULT now()"),
            _ => ("longtext", "timestamp(6) NOT NULL DEFAULT current_timestamp(6)"),
        };
        Self {
            db,
            names: vec![
                ("<name>", name.to_owned()),
                (
                    "<fields>",
                    "aggregate_type, aggregate_id, event_type, payload".to_owned(),
                ),
                ("<columns>", format!("{texts}, payload {payload} NOT NULL")),
                ("<created_at>", format!("created_at {time}")),
            ],
            write,
            last_number: 0,
            committed: BTreeSet::new(),
            pending: BTreeSet::new(),
        }
    }

    /// Runs statements one by one, so that each is a transaction unless the script begins one.
    ///
    /// | placeholder | stands for |
    /// |---|---|
    /// | `<name>` | the database, and tailpost's user |
    /// | `<publication>`, `<slot>` | those of the pipeline |
    /// | `<columns>`, `<created_at>` | the definitions of the usual columns |
    /// | `<fields>`, `<values>` | the names and the values of these columns, for a new event. MongoDB has only `<values>` |
    /// | `<n>` | the number of that event |
    /// | `<event>` | the statements that write an event |
    /// | `<pending>` | the same, for an event that a later step commits. It has a key of its own |
    /// | `<undone>` | the same, for an event that is rolled back |
    pub fn run(&mut self, connection: &mut App, script: &str) {
        for statement in self.expand(script) {
            match connection {
                App::Mongodb(session) if statement.starts_with('{') => {
                    let command: Document = serde_yaml::from_str(&statement).expect("a command in YAML");
                    let answer = if command.contains_key("renameCollection") {
                        session.administer(command)
                    } else {
                        session.run(command)
                    };
                    assert!(!answer.contains_key("writeErrors"), "{statement}: {answer}");
                }
                _ => connection.run(&statement),
            }
        }
    }

    /// The script's statements without placeholders. Its events count as written.
    pub fn expand(&mut self, script: &str) -> Vec<String> {
        let mut statements = Vec::new();
        for statement in split(script) {
            let text = match statement {
                "<event>" => self.with_event(self.write, None),
                "<pending>" => {
                    let text = self.with_event(self.write, Some("pending"));
                    self.pending.extend(self.committed.pop_last());
                    text
                }
                "<undone>" => {
                    let text = self.with_event(self.write, None);
                    self.committed.pop_last();
                    text
                }
                _ if statement.contains("<values>") => self.with_event(statement, None),
                _ => statement.to_owned(),
            };
            let names = self.names.iter();
            let text = names.fold(text, |text, (name, value)| text.edit_if_present(name, value));
            statements.extend(split(&text).map(str::to_owned));
        }
        statements
    }

    /// The number of a new event that must arrive.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.committed.insert(self.last_number);
        self.last_number
    }

    fn with_event(&mut self, statements: &str, key: Option<&str>) -> String {
        let number = self.next_number();
        let key = key.unwrap_or(["even", "odd"][number as usize % 2]);
        let values = match self.db {
            Db::Mongodb => {
                let now = mongodb::bson::DateTime::now().try_to_rfc3339_string().unwrap();
                format!(
                    "aggregate_type: Order, aggregate_id: {key}, event_type: Placed, payload: {{n: <n>}}, \
                     created_at: {{$date: '{now}'}}"
                )
            }
            _ => format!(r#"'Order', '{key}', 'Placed', '{{"n": <n>}}'"#),
        };
        statements.edit("<values>", &values).edit("<n>", &number.to_string())
    }
}

/// Splits a script at each `;` outside `$$` quotes.
fn split(script: &str) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut previous) = (false, ' ');
    let statements = script.split(move |character| {
        is_quoted ^= character == '$' && previous == '$';
        previous = character;
        character == ';' && !is_quoted
    });
    statements.map(str::trim).filter(|statement| !statement.is_empty())
}
