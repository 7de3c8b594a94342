//! Looks for evidence that a change which the binlog has only as a statement has written to an outbox.
//!
//! Such a statement hides the rows of its views, triggers and functions too. The catalog shows those only with further privileges,
//! so every statement also casts doubt on all outboxes.

use std::collections::HashMap;

use tailpost_core::event::SelectedAs;
use tailpost_core::position::GapEvidence;
use tailpost_core::report::log_failure;
use tailpost_source::SqlDialect;
use tailpost_table_access::comparison::Moment;

use super::BinlogStreamOptions;
use crate::assemble::LoggedStatement;
use crate::error::MysqlError;
use crate::sql::statement::TableName;

const MAX_CACHED_TABLES: usize = 1000;
const ADVICE: &str = "A session or the server has binlog_format = STATEMENT or MIXED";

/// The texts of the view or of the triggers behind each table's name, for statements that may insert and for the others. A text
/// that the user may not see is empty.
#[derive(Debug, Default)]
pub(super) struct IndirectWriters(HashMap<(String, bool), Vec<String>>);

pub(crate) fn statement_doubt() -> Moment {
    Moment::Doubt(format!("a change was written to the binlog as a statement. {ADVICE}").into())
}

impl IndirectWriters {
    /// Call this after DDL.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) async fn find_moments(
        &mut self,
        statement: &LoggedStatement,
        options: &BinlogStreamOptions,
    ) -> Vec<Moment> {
        let (schema, texts, means) = match &statement.target {
            _ if statement.calls_function => (&statement.schema, &[String::new()][..], "a stored function".to_owned()),
            Some(target) => {
                let means = format!("the view or a trigger of `{target}`");
                (
                    &target.schema,
                    self.texts_of(target, statement.may_insert, options).await,
                    means,
                )
            }
            None => (&statement.schema, &[][..], String::new()),
        };
        let mut moments = vec![statement_doubt()];
        if texts.is_empty() {
            return moments;
        }
        for table in options.report.selected_tables() {
            let (own_schema, name) = table.split_once('.').unwrap_or_default();
            let may_write = |text: &String| may_write(text, schema, (own_schema, name));
            if options.selector.table_role(own_schema, name) == Some(SelectedAs::Outbox) && texts.iter().any(may_write)
            {
                let cause = format!(
                    "a change that may write it through {means} was written to the binlog as a statement, at {}. {ADVICE}",
                    statement.place
                );
                moments.push(Moment::Evidence {
                    table,
                    evidence: GapEvidence {
                        cause: cause.into(),
                        is_certain: false,
                    },
                    place: Some(statement.place.log_coordinates()),
                });
            }
        }
        moments
    }

    async fn texts_of(&mut self, table: &TableName, may_insert: bool, options: &BinlogStreamOptions) -> &[String] {
        let name = (table.to_string(), may_insert);
        if !self.0.contains_key(&name) {
            if self.0.len() >= MAX_CACHED_TABLES {
                self.clear();
            }
            let texts = query_texts(table, may_insert, options).await.unwrap_or_else(|error| {
                log_failure!(
                    debug,
                    error = error,
                    "cannot look for the view or the triggers of a table"
                );
                Vec::new()
            });
            self.0.insert(name.clone(), texts);
        }
        self.0.get(&name).map_or(&[], Vec::as_slice)
    }
}

/// A view counts only if the statement `may_insert`, because an UPDATE or DELETE through a view adds no row by itself.
async fn query_texts(
    table: &TableName,
    may_insert: bool,
    options: &BinlogStreamOptions,
) -> Result<Vec<String>, MysqlError> {
    let [schema, name] = [&table.schema, &table.name].map(|text| SqlDialect::Mysql.quote_literal(text));
    let statement = format!(
        "SELECT VIEW_DEFINITION FROM information_schema.VIEWS WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {name} \
         AND {may_insert} UNION ALL SELECT ACTION_STATEMENT FROM information_schema.TRIGGERS \
         WHERE EVENT_OBJECT_SCHEMA = {schema} AND EVENT_OBJECT_TABLE = {name}"
    );
    let mut client = options.endpoint.connect().await?;
    let rows = client.query("look for a view or a trigger", &statement).await?;
    client.close().await;
    Ok(rows
        .into_iter()
        .map(|mut row| row.pop().flatten().unwrap_or_default())
        .collect())
}

/// Whether SQL in this schema names the outbox. SQL that is hidden, or calls a procedure, may write any outbox of its schema.
fn may_write(text: &str, schema: &str, (outbox_schema, outbox): (&str, &str)) -> bool {
    let words = || text.split(|letter: char| !letter.is_alphanumeric() && !"_$-".contains(letter));
    let has = |wanted: &str| words().any(|word| word.eq_ignore_ascii_case(wanted));
    let is_near = schema.eq_ignore_ascii_case(outbox_schema);
    has(outbox) && (is_near || has(outbox_schema)) || is_near && (text.is_empty() || has("CALL"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trigger_is_evidence_only_for_the_outbox_that_it_may_write() {
        let cases = [
            ("INSERT INTO outbox VALUES (1)", "shop", true),
            ("insert into `shop`.`OUTBOX` values (1)", "crm", true),
            ("INSERT INTO outbox VALUES (1)", "crm", false),
            ("INSERT INTO outbox_audit VALUES (1)", "shop", false),
            ("CALL emit(NEW.id)", "shop", true),
            ("", "shop", true),
            ("", "crm", false),
        ];
        for (text, schema, expected) in cases {
            assert_eq!(
                may_write(text, schema, ("shop", "outbox")),
                expected,
                "{text} in {schema}"
            );
        }
    }
}
