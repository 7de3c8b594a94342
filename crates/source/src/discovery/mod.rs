//! What `tailpost init` learns about a database: which tables it has, and what it lacks for a pipeline.

mod table;

pub use table::{FoundColumn, FoundTable, RowGroup, StoredType};
use tailpost_core::position::{BinlogCoordinates, ClusterTime};
use tailpost_core::report::Diagnosis;

/// The message prefix or the table's name of a new outbox.
pub const NEW_OUTBOX: &str = "outbox";

pub enum OutboxPlan {
    Table(FoundTable),
    New(NewOutbox),
}

/// An outbox that the administrator is to create: a function in PostgreSQL, and a table in MySQL.
pub struct NewOutbox {
    /// The role that may emit. Without it, PostgreSQL's function is granted to the database's owner.
    pub app_role: Option<String>,
    pub max_event_bytes: usize,
    /// Whether MySQL's table writes only to the binlog.
    pub is_blackhole: bool,
}

/// The parts of a pipeline file's source that depend on the database.
pub struct DiscoveredSourceSettings {
    pub start: FirstStart,
    /// The key under `outbox` that lists `pattern`.
    pub outbox_key: &'static str,
    pub pattern: String,
    /// Whether `pattern` chooses the database, whichever one the DSN names.
    pub pattern_names_database: bool,
    pub galera_node: Option<String>,
    /// False for MySQL without GTIDs.
    pub allows_backfill: bool,
}

/// Where a new pipeline begins. It is never `latest`, which skips events whenever the checkpoint is lost.
#[derive(Debug)]
pub enum FirstStart {
    NewSlot,
    AfterGtids(String),
    InFile(BinlogCoordinates),
    AtClusterTime(ClusterTime),
    /// The log's present end is unknown.
    WholeLog,
}

impl FirstStart {
    /// The key `start` with this position, as one line of YAML; `None` if this is no position.
    pub(crate) fn to_setting(&self) -> Option<String> {
        match self {
            Self::NewSlot | Self::WholeLog => None,
            Self::AfterGtids(gtids) => Some(format!("start: {{gtid: '{gtids}'}}")),
            Self::InFile(place) => Some(format!("start: {{file: '{}', pos: {}}}", place.file, place.pos)),
            Self::AtClusterTime(time) => Some(format!("start: {{cluster_time: '{time}'}}")),
        }
    }
}

/// The work that an administrator must do before a pipeline can run.
#[derive(Default)]
pub struct ServerSetup {
    /// The SQL statements that this server lacks, without their last semicolon.
    pub statements: Vec<String>,
    /// The whole setup, for any server with the same user and tables. It can run twice, and needs no superuser.
    pub script: String,
    /// The shell command that runs a script on this server, up to the file's name.
    pub client: String,
    /// Describes the role that must run a section of the script; `None` if an administrator runs all of it.
    pub owner: Option<String>,
    /// The comment that begins the script's current section, until a missing statement has taken it.
    heading: Option<String>,
    pub other_steps: Vec<Diagnosis>,
    /// SQL that the pipeline can do without, as the reason for it and the statement.
    pub offered: Vec<(&'static str, String)>,
    /// The pipeline's slot, if it exists already.
    pub existing_slot: Option<String>,
    /// Whether the statements let the user read more of the outbox.
    pub grants_reading: bool,
}

impl ServerSetup {
    /// An entry of `offered` as SQL comments, so that an administrator decides about it.
    pub fn format_offer((reason, statement): &(&str, String)) -> String {
        format!(
            "-- Optional: {reason}\n-- {};\n",
            statement.replace(char::is_control, " ")
        )
    }

    pub fn for_client(client: String) -> Self {
        Self {
            client,
            ..Self::default()
        }
    }

    /// `heading` says who must run the following statements.
    pub fn begin_section(&mut self, heading: &str) {
        self.script.extend(["\n-- ", heading, "\n"]);
        self.heading = Some(format!("-- {heading}\n"));
    }

    /// Adds a statement to the script, and to this server's statements if it `is_missing`.
    pub fn add(&mut self, statement: String, is_missing: bool) {
        self.add_to_script(&statement);
        if is_missing {
            self.add_missing(statement);
        }
    }

    /// Adds a statement for this server alone.
    pub fn add_missing(&mut self, statement: String) {
        self.statements
            .push(self.heading.take().unwrap_or_default() + &statement);
    }

    pub fn add_to_script(&mut self, statement: &str) {
        self.script.extend([statement, ";\n"]);
    }
}

impl DiscoveredSourceSettings {
    /// The settings for an outbox table. A new one lies in `database`.
    pub fn for_table(outbox: &OutboxPlan, database: Option<&str>, start: FirstStart) -> Self {
        let parts = match outbox {
            OutboxPlan::Table(table) => [&*table.schema, &table.name],
            OutboxPlan::New(_) => [database.unwrap_or_default(), NEW_OUTBOX],
        };
        // A pattern has no escape, so a wildcard stands for each character that has a meaning in it.
        let allows_dots = matches!(outbox, OutboxPlan::Table(table) if table.has_documents);
        let has_meaning = |symbol| "*%\"`".contains(symbol) || symbol == '.' && !allows_dots;
        Self {
            start,
            outbox_key: "tables",
            pattern: parts.map(|name| name.replace(has_meaning, "?")).join("."),
            pattern_names_database: true,
            galera_node: None,
            allows_backfill: true,
        }
    }
}
