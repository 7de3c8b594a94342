//! A table as the catalog describes it, in the same terms for all databases.

use bytes::Bytes;
use tailpost_config::UniqueIndex;
use tailpost_core::report::Diagnosis;

#[derive(Debug, Clone, Default)]
pub struct FoundTable {
    pub schema: String,
    pub name: String,
    /// The columns that the log can have, in the table's order.
    pub columns: Vec<FoundColumn>,
    /// The names of the generated columns that the log lacks.
    pub unlogged_columns: Vec<String>,
    /// Read together with the samples.
    pub unique_indexes: Vec<UniqueIndex>,
    /// Whether the table inherits from another table, which then stands for both.
    pub is_child: bool,
    /// Whether the samples are missing for lack of a privilege.
    pub is_read_denied: bool,
    /// Whether the table has the primary key, and on MySQL the engine, that a backfill needs.
    pub allows_backfill: bool,
    /// Whether the server's statistics show that rows were deleted. False proves nothing.
    pub has_deleted_rows: bool,
    /// A column of the partition key that a poller or the application is likely to update.
    pub updated_partition_column: Option<String>,
    /// Whether this is a collection of MongoDB.
    pub has_documents: bool,
    /// A problem with the values in the samples.
    pub warning: Option<Diagnosis>,
}

#[derive(Debug, Clone)]
pub struct FoundColumn {
    pub name: String,
    pub stored_as: StoredType,
    pub is_nullable: bool,
    /// Whether a key or an index keeps this column unique by itself.
    pub is_unique: bool,
    /// Whether the server counts the column up, and never gives a number twice.
    pub is_counter: bool,
    /// The column's default without quotes and casts; `None` if it has none.
    pub default: Option<String>,
    /// The values of an enum.
    pub labels: Vec<String>,
    /// The start of the column's value in a few rows. `None` is NULL.
    pub samples: Vec<Option<Bytes>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredType {
    Json,
    /// PostgreSQL's `hstore`.
    Map,
    /// `char`, `varchar` or an enum.
    ShortText,
    LongText,
    Binary,
    /// PostgreSQL's `oid`, which refers to content outside the table.
    LargeObject,
    /// Also `BINARY(16)`.
    Uuid,
    Integer,
    Boolean,
    /// An SQL array of texts.
    TextArray,
    BinaryArray,
    /// A time whose zone is known.
    Instant,
    /// A time without a zone.
    LocalTime,
    Other,
}

/// The rows of a table that are equal in a poller's marks.
#[derive(Debug, Clone)]
pub struct RowGroup {
    pub status: Option<String>,
    pub has_time: bool,
    pub rows: u64,
}

impl RowGroup {
    /// No more rows of a table are counted.
    pub const MAX_ROWS: u64 = 100_000;

    /// Reads a row of [`FoundTable::row_groups_sql`].
    pub fn from_cells(cells: &[Option<Bytes>]) -> Option<Self> {
        let text = |at: usize| Some(String::from_utf8_lossy(cells.get(at)?.as_ref()?).trim_end().to_owned());
        Some(Self {
            status: text(0),
            has_time: text(1)? == "1",
            rows: text(2)?.parse().ok()?,
        })
    }
}

impl FoundTable {
    pub fn full_name(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    pub fn has_samples(&self) -> bool {
        self.columns.iter().any(|column| !column.samples.is_empty())
    }

    /// The list's entry for a row of the catalog. The rows of one table must follow each other.
    pub fn reuse_last_or_append_table(tables: &mut Vec<Self>, schema: String, name: String) -> &mut Self {
        if tables
            .last()
            .is_none_or(|table| table.schema != schema || table.name != name)
        {
            tables.push(Self {
                schema,
                name,
                ..Self::default()
            });
        }
        tables.last_mut().expect("the list has the table")
    }

    /// The query for a few rows: the newest, if an index gives them cheaply. `start_of` cuts a quoted column short.
    pub fn sample_rows_sql(&self, quote: fn(&str) -> String, start_of: fn(&str, StoredType) -> String) -> String {
        const ROWS: usize = 20;
        let qualified = |column: &FoundColumn| format!("t.{}", quote(&column.name));
        let cells: Vec<_> = self
            .columns
            .iter()
            .map(|column| start_of(&qualified(column), column.stored_as))
            .collect();
        let counter = self.columns.iter().find(|column| column.is_counter && column.is_unique);
        let order = counter
            .map(|column| format!("ORDER BY {} DESC", qualified(column)))
            .unwrap_or_default();
        format!(
            "SELECT {} FROM {}.{} t {order} LIMIT {ROWS}",
            cells.join(", "),
            quote(&self.schema),
            quote(&self.name)
        )
    }

    /// The query that counts the first rows that meet the condition by their status, and by whether they have a time.
    pub fn row_groups_sql(
        &self,
        quote: fn(&str) -> String,
        status: Option<&str>,
        time: Option<&str>,
        condition: &str,
    ) -> String {
        let [status, time] = [status, time].map(|name| name.map_or_else(|| "NULL".to_owned(), quote));
        format!(
            "SELECT /*+ MAX_EXECUTION_TIME(5000) */ status, has_time, count(*) FROM (SELECT CAST({status} AS CHAR(64)) AS status, \
             CASE WHEN {time} IS NULL THEN 0 ELSE 1 END AS has_time FROM {}.{} WHERE ({condition}\n) LIMIT {}) t \
             GROUP BY 1, 2 ORDER BY 3 DESC LIMIT 40",
            quote(&self.schema),
            quote(&self.name),
            RowGroup::MAX_ROWS
        )
    }

    pub fn push_sample_row(&mut self, row: Vec<Option<Bytes>>) {
        self.columns
            .iter_mut()
            .zip(row)
            .for_each(|(column, cell)| column.samples.push(cell));
    }
}

impl FoundColumn {
    /// A sample has at most this many characters.
    pub const SAMPLE_LENGTH: usize = 16_384;

    /// Reads a default such as `'NEW'::text`, `'NEW'` or `0`.
    pub fn parse_default(expression: &str) -> Option<String> {
        let literal = expression.split("::").next()?.trim_matches('\'');
        (!["", "NULL"].contains(&literal)).then(|| literal.to_owned())
    }

    /// The samples that are not NULL, and that were not cut short.
    pub fn whole_samples(&self) -> impl Iterator<Item = &Bytes> {
        let samples = self.samples.iter().flatten();
        samples.filter(|value| value.len() < Self::SAMPLE_LENGTH)
    }

    /// The samples that are not NULL.
    pub fn non_null_samples(&self) -> impl Iterator<Item = &[u8]> {
        self.samples.iter().flatten().map(|value| &value[..])
    }

    /// Whether some values were seen, and all meet the condition.
    pub fn all_samples_match(&self, condition: impl Fn(&[u8]) -> bool) -> bool {
        self.non_null_samples().next().is_some() && self.non_null_samples().all(condition)
    }
}
