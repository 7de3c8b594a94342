//! The application's side, for any database: a connection that writes outbox events in transactions.
//!
//! An event is a message in the log of PostgreSQL, a row of the table `outbox` in MySQL and MariaDB, and a document of the
//! collection `outbox` in MongoDB.

use std::error::Error;

use mongodb::bson::Document;
use mysql_async::Opts;
use postgres::{Client, NoTls};

use crate::support::mongodb::Session;
use crate::support::mysql::Script;
use crate::support::mysql::conn::Conn;
use crate::support::{Db, Emit};

/// The fields of an outbox event. A field that is `None` is left out of the message, and is NULL in the row.
#[derive(Debug, Clone, Default)]
pub struct Event {
    pub id: Option<String>,
    pub aggregate_type: Option<String>,
    pub aggregate_id: Option<String>,
    pub event_type: Option<String>,
    pub topic: Option<String>,
    /// JSON, inserted unchanged.
    pub payload: Option<String>,
}

impl Event {
    /// An event that has only a payload.
    pub fn of(payload: impl Into<String>) -> Self {
        Self {
            payload: Some(payload.into()),
            ..Self::default()
        }
    }

    pub fn key(mut self, aggregate_id: impl Into<String>) -> Self {
        self.aggregate_id = Some(aggregate_id.into());
        self
    }

    pub fn aggregate_type(mut self, aggregate_type: impl Into<String>) -> Self {
        self.aggregate_type = Some(aggregate_type.into());
        self
    }

    pub fn event_type(mut self, event_type: impl Into<String>) -> Self {
        self.event_type = Some(event_type.into());
        self
    }

    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// The names and values of the text columns.
    fn texts(&self) -> [(&'static str, Option<&str>); 5] {
        [
            ("id", self.id.as_deref()),
            ("aggregate_type", self.aggregate_type.as_deref()),
            ("aggregate_id", self.aggregate_id.as_deref()),
            ("event_type", self.event_type.as_deref()),
            ("topic", self.topic.as_deref()),
        ]
    }

    /// The event as the content of a PostgreSQL log message.
    pub fn message(&self) -> String {
        let texts = self.texts().into_iter();
        let texts = texts.filter_map(|(name, text)| Some(format!("\"{name}\": {}", serde_json::json!(text?))));
        let payload = self.payload.iter().map(|payload| format!("\"payload\": {payload}"));
        let members: Vec<String> = texts.chain(payload).collect();
        format!("{{{}}}", members.join(", "))
    }

    fn document(&self) -> Document {
        let fields = self.texts().into_iter().chain([("payload", self.payload.as_deref())]);
        Document::from_iter(fields.filter_map(|(name, text)| Some((name.to_owned(), text?.into()))))
    }

    fn values(&self, literal: fn(Option<&str>) -> String) -> String {
        let texts = self.texts().into_iter().map(|(_, text)| text);
        let literals: Vec<String> = texts.chain([self.payload.as_deref()]).map(literal).collect();
        format!("({})", literals.join(", "))
    }
}

fn mysql_literal(text: Option<&str>) -> String {
    mysql_async::Value::from(text).as_sql(false)
}

fn postgres_literal(text: Option<&str>) -> String {
    text.map_or("NULL".to_owned(), |text| format!("'{}'", text.replace('\'', "''")))
}

/// An error of any database client.
pub type AppError = Box<dyn Error + Send + Sync>;

/// The address and settings for opening connections to a database.
#[derive(Debug, Clone)]
pub struct Door {
    pub db: Db,
    pub url: String,
    /// Statements that each new connection runs first.
    pub settings: String,
}

impl Door {
    pub fn new(db: Db, url: &str) -> Self {
        Self {
            db,
            url: url.to_owned(),
            settings: String::new(),
        }
    }

    /// # Errors
    /// If the connection or one of the `settings` fails.
    pub fn open(&self) -> Result<App, AppError> {
        let mut app = match self.db {
            Db::Postgres => App::Postgres(Box::new(Client::connect(&self.url, NoTls)?)),
            Db::Mysql | Db::Mariadb => App::Mysql(Conn::new(Opts::from_url(&self.url)?)?),
            Db::Mongodb => App::Mongodb(Box::new(Session::open(&self.url)?)),
        };
        if !self.settings.is_empty() {
            app.try_run(&self.settings)?;
        }
        Ok(app)
    }
}

/// A connection. Without [`App::begin`] each call is a transaction of its own.
pub enum App {
    Postgres(Box<Client>),
    Mysql(Conn),
    Mongodb(Box<Session>),
}

impl App {
    /// Runs statements with `;` between them.
    ///
    /// # Panics
    /// When one fails.
    pub fn run(&mut self, statements: &str) {
        self.try_run(statements)
            .unwrap_or_else(|error| panic!("{statements}: {error:?}"));
    }

    /// Like `run`, but returns the error.
    ///
    /// # Errors
    /// The error of the first statement that fails. Later statements are not run.
    pub fn try_run(&mut self, statements: &str) -> Result<(), AppError> {
        match self {
            Self::Postgres(client) => client.batch_execute(statements)?,
            Self::Mysql(conn) => conn.run(statements)?,
            Self::Mongodb(session) => session.control_transaction(statements)?,
        }
        Ok(())
    }

    /// Runs a query that returns a single text value.
    pub fn text(&mut self, query: &str) -> String {
        match self {
            Self::Postgres(client) => client.query_one(query, &[]).expect("a row").get(0),
            Self::Mysql(conn) => conn.query_first(query).expect("an answer").expect("a row"),
            Self::Mongodb(_) => panic!("MongoDB has no SQL: {query}"),
        }
    }

    pub fn begin(&mut self) {
        self.run("BEGIN");
    }

    pub fn commit(&mut self) {
        self.run("COMMIT");
    }

    pub fn rollback(&mut self) {
        self.run("ROLLBACK");
    }

    /// Adds about this many MB to the log, by writing to a table that no pipeline selects.
    pub fn write_elsewhere(&mut self, megabytes: u32) {
        let rows = match self {
            Self::Postgres(_) => "SELECT n, repeat(md5(n::text), 30) FROM generate_series(1, 1000) n",
            Self::Mysql(_) => {
                "WITH RECURSIVE n (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 1000) \
                 SELECT n, REPEAT(SHA2(n, 256), 15) FROM n"
            }
            Self::Mongodb(session) => return session.write_elsewhere(megabytes),
        };
        self.run("CREATE TABLE neighbour (n int, pad varchar(1000))");
        for _ in 0..megabytes {
            self.run(&format!("INSERT INTO neighbour {rows}"));
        }
    }

    /// Writes an event.
    pub fn emit(&mut self, event: &Event) {
        self.emit_all(std::slice::from_ref(event)).expect("write an event");
    }

    /// Writes an event with another prefix, or into another table that is like `outbox`.
    pub fn emit_to(&mut self, outbox: &str, event: &Event) {
        match self {
            Self::Postgres(client) => {
                Emit::emit(client.as_mut(), outbox, &event.message());
            }
            Self::Mysql(_) | Self::Mongodb(_) => self
                .insert_into(outbox, std::slice::from_ref(event))
                .expect("write an event"),
        }
    }

    /// Writes events in one statement.
    ///
    /// # Errors
    /// If no event was written, or the outcome is unknown.
    pub fn emit_all(&mut self, events: &[Event]) -> Result<(), AppError> {
        match self {
            Self::Postgres(client) => {
                let messages: Vec<String> = events.iter().map(Event::message).collect();
                Emit::emit_all(client.as_mut(), "outbox", &messages)?;
            }
            Self::Mysql(_) | Self::Mongodb(_) => self.insert_all(events)?,
        }
        Ok(())
    }

    /// Writes events as rows of the table `outbox`. On PostgreSQL, the test must have created that table.
    ///
    /// # Errors
    /// If no event was written, or the outcome is unknown.
    pub fn insert_all(&mut self, events: &[Event]) -> Result<(), AppError> {
        self.insert_into("outbox", events)
    }

    /// # Errors
    /// If no event was written, or the outcome is unknown.
    pub fn insert_into(&mut self, table: &str, events: &[Event]) -> Result<(), AppError> {
        let literal = match self {
            Self::Postgres(_) => postgres_literal,
            Self::Mysql(_) => mysql_literal,
            Self::Mongodb(session) => return Ok(session.try_insert(table, events.iter().map(Event::document))?),
        };
        let rows: Vec<String> = events.iter().map(|event| event.values(literal)).collect();
        self.try_run(&format!(
            "INSERT INTO {table} (id, aggregate_type, aggregate_id, event_type, topic, payload) VALUES {}",
            rows.join(", ")
        ))
    }
}
