//! Finds the tables whose rows probably move between partitions.
//!
//! The log has such a move as a DELETE and an INSERT, and nothing tells that INSERT from a new event.

use tailpost_core::report::{Diagnosis, diagnosis};

use super::connection::control::{ControlConnection, column_value};
use super::error::PostgresError;
use super::pgoutput::relation::RelationName;

/// A column of a partition key has an internal dependency on its table, even inside an expression. The query reads the
/// stored expressions as text, because printing them as SQL would wait for the table's lock.
const KEY_COLUMNS: &str = "
SELECT p.partrelid, n.nspname::text, root.relname::text, a.attname::text,
    t.typcategory = 'B' OR t.typcategory = 'D' AND coalesce(p.partexprs::text LIKE '%{NULLTEST%', false)
        OR t.typname IN ('timestamp', 'timestamptz') AND p.partstrat = 'l' AND p.partexprs IS NULL AND NOT a.attnotnull,
    (t.typcategory = 'D' OR t.typname = 'int8') AND coalesce(f.adbin::text NOT LIKE '{CONST%', a.attnotnull)
FROM pg_partitioned_table p JOIN pg_class root ON root.oid = pg_partition_root(p.partrelid)
    JOIN pg_namespace n ON n.oid = root.relnamespace
    JOIN pg_depend d ON (d.classid, d.objid, d.refobjid, d.deptype) = ('pg_class'::regclass, p.partrelid, p.partrelid, 'i')
    JOIN pg_attribute a ON (a.attrelid, a.attnum) = (p.partrelid, d.objsubid) JOIN pg_type t ON t.oid = a.atttypid
    LEFT JOIN pg_attrdef f ON (f.adrelid, f.adnum) = (root.oid, (SELECT attnum FROM pg_attribute WHERE (attrelid, attname) = (root.oid, a.attname)))
ORDER BY 2, 3, 4";

/// Words for a value that changes during a row's life.
const CHANGING: &str =
    "state phase updated update modified attempt attempts retry retries tries locked lease leased claimed";
/// Words for the mark of a finished row. They can also name the time at which the application wrote the event.
const MARKS: &str = "published publish processed processing sent send dispatched dispatch delivered relayed handled \
    consumed completed completion finished done acked acknowledged pending failed archived deleted";

/// A column of a partition key that a poller or the application is likely to update.
#[derive(Debug)]
pub(crate) struct UpdatedPartitionKey {
    /// The table with this key, which can itself be a partition of `root`.
    pub(crate) table_id: u32,
    pub(crate) root: RelationName,
    pub(crate) column: String,
}

impl UpdatedPartitionKey {
    pub(crate) async fn read_all(control: &ControlConnection) -> Result<Vec<Self>, PostgresError> {
        const ACTION: &str = "list the partition keys";
        let mut keys = Vec::new();
        for row in &control.query_rows(ACTION, KEY_COLUMNS, &[]).await? {
            let column: String = column_value(row, 3, ACTION)?;
            // A boolean, or a time whose partitions ask only whether it is set.
            let is_flag: bool = column_value(row, 4, ACTION)?;
            if is_flag || has_name_of_updated_column(&column, column_value(row, 5, ACTION)?) {
                keys.push(Self {
                    table_id: column_value(row, 0, ACTION)?,
                    root: RelationName {
                        schema: column_value(row, 1, ACTION)?,
                        name: column_value(row, 2, ACTION)?,
                    },
                    column,
                });
            }
        }
        Ok(keys)
    }

    pub(crate) fn describe(&self, is_permitted: bool) -> Diagnosis {
        let permit = "if no UPDATE changes that column, set `on_update: skip` in the outbox processor";
        diagnosis!(
            "outbox {} is partitioned by `{}`. An UPDATE that moves a row to another partition is logged as an \
             INSERT, so its event is sent again",
            self.root.quoted(),
            self.column
        )
        .with_remedy(
            "stop the poller and all other updates of that column, or list only the partition for new rows in \
             `outbox.tables`",
        )
        .with_remedies((!is_permitted).then_some(permit))
    }
}

fn has_name_of_updated_column(name: &str, is_time_set_by_insert: bool) -> bool {
    let words = split_into_words(name);
    let has_word_of = |list: &str| {
        let mut pairs = list
            .split(' ')
            .flat_map(|known| words.iter().map(move |word| (known, word)));
        // PostgreSQL folds `isSent` and `sentAt` into one word.
        pairs.any(|(known, word)| {
            matches!(
                word.split_once(known),
                Some(("" | "is" | "last", "" | "at" | "on" | "date" | "time"))
            )
        })
    };
    let is_status = words.iter().any(|word| word.contains("status"));
    let is_id = words.last().is_some_and(|word| word == "id");
    is_status || !is_id && (has_word_of(CHANGING) || has_word_of(MARKS) && !is_time_set_by_insert)
}

fn split_into_words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    for character in name.chars() {
        if character.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(character);
    }
    spaced.split(['_', ' ', '-']).map(str::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pollers_marks_count_as_updated_but_creation_times_ids_and_tenants_do_not() {
        for (names, is_time_set_by_insert, expected) in [
            (
                "status status_id eventstatus STATE published_at ProcessedOnUtc sentat issent retry_count",
                false,
                true,
            ),
            ("updated_at next_attempt_at lastmodified", true, true),
            (
                "created_at occurred_on id tenant_id dispatch_id publisher consent estate aggregate_type",
                false,
                false,
            ),
            ("created_at published_at sent_at", true, false),
        ] {
            for name in names.split(' ') {
                assert_eq!(
                    has_name_of_updated_column(name, is_time_set_by_insert),
                    expected,
                    "{name}"
                );
            }
        }
    }
}
